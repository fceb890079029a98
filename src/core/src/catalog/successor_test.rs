//! Tests of nodes that take over from a dead member at their address.

use super::*;
use crate::{
    catalog::{Assignment, Command, MoveCommand, Reason},
    model::id::Position,
};

const OLD: NodeId = NodeId(3);
const NEW: NodeId = NodeId(4);

fn nodes(ids: &[u64]) -> BTreeSet<NodeId> {
    ids.iter().copied().map(NodeId).collect()
}

fn all_but(dead: NodeId) -> impl Fn(NodeId) -> bool {
    move |node| node != dead
}

fn take_address(catalog: &mut Catalog, node: NodeId, of: NodeId) {
    let address = catalog.nodes[&of].address.clone();
    catalog.execute(Command::Move { node, address, zone: String::new() });
}

/// Three nodes with one partition, and a fourth node at the address of the third.
fn cluster() -> Catalog {
    let mut catalog = Catalog::sample(&["", "", ""]);
    catalog.add_sample_table(1);
    catalog.add_sample_node("");
    take_address(&mut catalog, NEW, OLD);
    catalog
}

fn begin_move(catalog: &mut Catalog) {
    let group = GroupId(catalog.last_group);
    let from = catalog.partitions[&group].replicas.clone();
    let to = vec![NodeId(1), NodeId(2), NEW];
    let assignments = vec![Assignment { group, from, to, reason: Reason::Lost }];
    catalog.execute(Command::Moves(MoveCommand::Assign { assignments, now_ms: 0 }));
}

fn settle_move(catalog: &mut Catalog) {
    let group = GroupId(catalog.last_group);
    let epoch = catalog.partitions[&group].placement.epoch;
    catalog.execute(Command::Moves(MoveCommand::Settle { group, epoch, committed: Position::new(1, 1) }));
}

#[test]
fn of_two_nodes_at_one_address_the_live_one_is_the_successor() {
    let catalog = cluster();
    assert_eq!(catalog.successor_of(OLD, all_but(OLD)), Some(NEW));
    assert_eq!(catalog.successor_of(NEW, all_but(NEW)), Some(OLD), "the old data directory is back");
    assert_eq!(catalog.successor_of(OLD, |_| true), None);
    assert_eq!(catalog.successor_of(OLD, |node| node < OLD), None, "both are down");
    assert_eq!(catalog.successor_of(NodeId(2), all_but(NodeId(2))), None);
}

#[test]
fn a_member_that_has_moved_is_no_successor_of_a_node_with_the_same_partition() {
    let mut catalog = cluster();
    take_address(&mut catalog, NodeId(1), NodeId(2));
    assert_eq!(catalog.successor_of(NodeId(2), all_but(NodeId(2))), None);
}

#[test]
fn a_takeover_is_complete_when_the_replicas_have_settled_and_the_vote_has_moved() {
    let mut catalog = cluster();
    let awaits = |catalog: &Catalog, voters: &[u64]| catalog.awaits_takeover(NEW, &nodes(voters));
    assert!(awaits(&catalog, &[1, 2, 4]));
    assert!(!catalog.awaits_takeover(NodeId(1), &nodes(&[1, 2, 3])), "it has another address");
    begin_move(&mut catalog);
    assert!(awaits(&catalog, &[1, 2, 4]), "the replica is still being copied");
    settle_move(&mut catalog);
    assert!(awaits(&catalog, &[1, 2, 3]));
    assert!(!awaits(&catalog, &[1, 2, 4]));
}

#[test]
fn a_replaced_node_is_removed_only_when_nothing_is_left_on_it() {
    let mut catalog = cluster();
    let voters = nodes(&[1, 2, 4]);
    let absent = nodes(&[3]);
    begin_move(&mut catalog);
    assert!(!catalog.may_remove_predecessor(OLD, &voters, &absent));
    settle_move(&mut catalog);
    assert!(!catalog.may_remove_predecessor(OLD, &nodes(&[1, 2, 3]), &absent), "it still votes");
    assert!(!catalog.may_remove_predecessor(OLD, &voters, &nodes(&[])), "it is up");
    assert!(catalog.may_remove_predecessor(OLD, &voters, &absent));
    catalog.execute(Command::Member(MemberCommand::Leave { node: NodeId(1) }));
    assert!(!catalog.may_remove_predecessor(OLD, &voters, &absent), "another node is leaving");
}

#[test]
fn removing_a_node_that_has_left_succeeds_and_changes_nothing() {
    let mut catalog = Catalog::sample(&["", "", "", ""]);
    let leave = |node| Command::Member(MemberCommand::Leave { node });
    catalog.execute(leave(OLD));
    catalog.execute(Command::Member(MemberCommand::Forget { node: OLD }));
    assert_eq!(catalog.apply(leave(OLD)), Outcome::Done);
    assert!(catalog.leaving.is_empty());
    for unknown in [NodeId(0), NodeId(5)] {
        assert_eq!(catalog.apply(leave(unknown)), Outcome::Refused(Refusal::NoNode(unknown)));
    }
}
