//! Tests of where new partitions go.

use super::*;

fn spread(catalog: &Catalog, of: fn(&Share) -> usize) -> (usize, usize) {
    let counts = || catalog.nodes.keys().map(|node| catalog.shares.get(node).map_or(0, of));
    (counts().min().unwrap_or(0), counts().max().unwrap_or(0))
}

#[test]
fn one_large_table_and_many_small_ones_give_even_shares() {
    for nodes in 3..=8 {
        for (tables, partitions) in [(1, 100), (100, 1), (25, 4)] {
            let mut catalog = Catalog::sample(&vec![""; nodes]);
            (0..tables).for_each(|_| catalog.add_sample_table(partitions));
            let what = format!("{nodes} nodes, {tables} tables: {:?}", catalog.shares);
            assert_eq!(
                spread(&catalog, |it| it.replicas),
                (300 / nodes, 300_usize.div_ceil(nodes)),
                "{what}"
            );
            let (fewest, most) = spread(&catalog, |it| it.leads);
            assert!(most - fewest <= 2, "{what}");
        }
    }
}

#[test]
fn zones_come_before_even_shares() {
    let mut catalog = Catalog::sample(&["a", "a", "a", "b", "c"]);
    catalog.add_sample_table(30);
    let held: Vec<usize> = catalog.shares.values().map(|share| share.replicas).collect();
    assert_eq!(held, [10, 10, 10, 30, 30]);
}

#[test]
fn absent_nodes_are_chosen_last_and_never_as_a_majority() {
    let mut catalog = Catalog::sample(&[""; 4]);
    let mut place = |absent: &[u64]| {
        let absent: BTreeSet<NodeId> = absent.iter().copied().map(NodeId).collect();
        let chosen = catalog.first_replicas(GroupId(1), Some(&absent), &mut Shares::new());
        chosen.iter().map(|node| absent.contains(node)).collect::<Vec<_>>()
    };
    assert_eq!(place(&[2]), [false; 3]);
    assert_eq!(place(&[1, 2]), [false, false, true]);
    assert_eq!(place(&[1, 2, 3]), [false]);
}

#[test]
fn shares_are_counted_when_the_format_rises_and_follow_deletions() {
    use crate::catalog::Command;
    let mut catalog = Catalog::sample(&[""; 3]);
    catalog.format = format::MOVES - 1;
    catalog.formats.insert(NodeId(3), catalog.format);
    catalog.add_sample_table(6);
    assert_eq!(catalog.shares, Shares::new(), "an older node would not count them");
    catalog.execute(Command::SetNodeFormat { node: NodeId(3), format: format::MOVES });
    assert_eq!(spread(&catalog, |it| it.replicas), (6, 6));
    catalog.execute(Command::DeleteTable { name: "table1".parse().expect("a name"), now_ms: 200 });
    assert_eq!(catalog.shares, Shares::new());
}

#[test]
fn placement_before_format_9_stays_as_it_was() {
    let mut catalog = Catalog::sample(&[""; 5]);
    catalog.format = format::MOVES - 1;
    catalog.formats.insert(NodeId(1), catalog.format);
    catalog.add_sample_table(100);
    let held: Vec<usize> = catalog.nodes.keys().map(|node| catalog.replicas_on(*node)).collect();
    assert_eq!(held, [59, 81, 54, 59, 47], "as a program of format 8 places them");
}

#[test]
fn groups_grow_when_it_is_worth_it() {
    let sizes = |members, max| {
        (0..5).map(|candidates| target_group_size(members, candidates, max)).collect::<Vec<_>>()
    };
    assert_eq!(sizes(0, 3), [0, 1, 1, 3, 3]);
    assert_eq!(sizes(1, 5), [1, 1, 3, 3, 5]);
    assert_eq!(sizes(2, 5), [2, 3, 3, 5, 5], "of two voters it gets rid as soon as it can");
    assert_eq!(sizes(3, 3), [3; 5]);
    assert_eq!(sizes(4, 5), [4, 5, 5, 5, 5]);
}
