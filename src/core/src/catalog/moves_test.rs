//! Tests of the states of a move.

use super::*;
use crate::catalog::{Command, MemberCommand};

const GROUP: GroupId = GroupId(1);

/// Five nodes, and one partition on the first three.
fn cluster() -> Catalog {
    let mut catalog = Catalog::sample(&[""; 3]);
    catalog.add_sample_table(1);
    catalog.add_sample_node("");
    catalog.add_sample_node("");
    assign(&mut catalog, &[1, 2, 3]);
    catalog
}

fn nodes(ids: &[u64]) -> Vec<NodeId> {
    ids.iter().copied().map(NodeId).collect()
}

/// Returns whether the assignment was accepted.
fn assign(catalog: &mut Catalog, to: &[u64]) -> bool {
    let from = catalog.partitions[&GROUP].replicas.clone();
    let assignments = vec![Assignment { group: GROUP, from, to: nodes(to), reason: Reason::Count }];
    catalog.execute(Command::Moves(MoveCommand::Assign { assignments, now_ms: 5 }));
    catalog.partitions[&GROUP].replicas == nodes(to)
}

fn settle(catalog: &mut Catalog, epoch: u64) {
    let committed = Position::new(2, 10 * epoch);
    catalog.execute(Command::Moves(MoveCommand::Settle { group: GROUP, epoch, committed }));
}

fn release(catalog: &mut Catalog, node: u64, epoch: u64) {
    let groups = [(GROUP, epoch)].into();
    catalog.execute(Command::Moves(MoveCommand::Release { node: NodeId(node), groups }));
}

/// What each of the five nodes is to the partition.
fn roles(catalog: &Catalog) -> String {
    let partition = &catalog.partitions[&GROUP];
    let role = |node| match node {
        _ if partition.is_incoming(node) => "incoming",
        _ if partition.replicas.contains(&node) => "holds",
        _ if partition.is_outgoing(node) => "outgoing",
        _ if partition.lists(node) => "obsolete",
        _ => "-",
    };
    [1, 2, 3, 4, 5].map(NodeId).map(role).join(" ")
}

#[test]
fn a_node_gets_a_partition_back_only_after_it_has_deleted_it() {
    let mut catalog = cluster();
    assert!(assign(&mut catalog, &[1, 2, 4]));
    assert_eq!(roles(&catalog), "holds holds outgoing incoming -");
    assert_eq!(catalog.partitions[&GROUP].initial_members, 0);
    settle(&mut catalog, 1);
    assert_eq!(roles(&catalog), "holds holds obsolete holds -");
    assert_eq!(catalog.partitions[&GROUP].placement.fence, Some(Position::new(2, 10)));
    assert!(!assign(&mut catalog, &[1, 2, 3]));
    release(&mut catalog, 3, 1);
    assert!(assign(&mut catalog, &[1, 2, 3]));
    settle(&mut catalog, 2);
    assert!(assign(&mut catalog, &[1, 2, 5]));
    settle(&mut catalog, 3);
    release(&mut catalog, 3, 1);
    assert_eq!(roles(&catalog), "holds holds obsolete obsolete holds", "the release was a late copy");
}

#[test]
fn only_a_survivor_is_free_of_the_fence_and_only_until_it_has_settled() {
    let fences = |catalog: &Catalog| {
        [1, 2].map(|node| Some(catalog.partitions[&GROUP].fence_for(NodeId(node))?.index))
    };
    let mut catalog = cluster();
    assign(&mut catalog, &[1, 2, 4]);
    settle(&mut catalog, 1);
    let recover = MoveCommand::Recover { group: GROUP, epoch: 1, survivor: Some(NodeId(1)), now_ms: 9 };
    catalog.execute(Command::Moves(recover));
    assert_eq!(fences(&catalog), [None, Some(10)]);
    settle(&mut catalog, 2);
    assert_eq!(fences(&catalog), [Some(20); 2]);
}

#[test]
fn a_leader_that_has_not_seen_a_move_taken_back_does_not_settle_it() {
    let mut catalog = cluster();
    assign(&mut catalog, &[1, 2, 4]);
    assign(&mut catalog, &[1, 2, 3]);
    settle(&mut catalog, 1);
    assert_eq!(roles(&catalog), "holds holds holds outgoing -");
    settle(&mut catalog, 2);
    assert_eq!(roles(&catalog), "holds holds holds obsolete -");
}

#[test]
fn assignments_that_are_wrong_or_out_of_date_change_nothing() {
    let mut catalog = cluster();
    catalog.execute(Command::Member(MemberCommand::Leave { node: NodeId(5) }));
    let before = catalog.clone();
    for to in [&[][..], &[1, 2, 2], &[1, 2, 9], &[1, 2, 5]] {
        assign(&mut catalog, to);
    }
    let stale = Assignment { group: GROUP, from: nodes(&[2, 1, 3]), to: nodes(&[4]), reason: Reason::Lost };
    catalog.execute(Command::Moves(MoveCommand::Assign { assignments: vec![stale], now_ms: 5 }));
    catalog.execute(Command::Member(MemberCommand::Relocate));
    assert_eq!(catalog, before);
}

#[test]
fn another_preferred_leader_is_no_move() {
    let mut catalog = cluster();
    assert!(assign(&mut catalog, &[3, 1, 2]));
    assert_eq!(catalog.partitions[&GROUP].placement, Placement::default());
    assert_eq!(catalog.shares[&NodeId(3)].leads, 1);
}

#[test]
fn a_stray_replica_is_deleted_only_after_the_leader_has_confirmed_the_members() {
    let mut catalog = cluster();
    for node in [1, 5].map(NodeId) {
        catalog.execute(Command::Moves(MoveCommand::ReportStrays { node, groups: vec![GROUP], now_ms: 5 }));
    }
    assert_eq!(roles(&catalog), "holds holds holds - outgoing");
    settle(&mut catalog, 1);
    assert_eq!(roles(&catalog), "holds holds holds - obsolete");
}

#[test]
fn a_leaving_node_is_forgotten_only_after_its_replicas_are_copied() {
    let mut catalog = cluster();
    catalog.report_sample_leader(GROUP, NodeId(1));
    catalog.execute(Command::Member(MemberCommand::Leave { node: NodeId(3) }));
    assign(&mut catalog, &[1, 2, 4]);
    let forget = Command::Member(MemberCommand::Forget { node: NodeId(3) });
    assert!(matches!(catalog.apply(forget.clone()), Outcome::Refused(_)));
    settle(&mut catalog, 1);
    catalog.execute(forget);
    assert_eq!(roles(&catalog), "holds holds - holds -");
}
