//! Partition 1 rolls over at index 10 and is split at 20. Its child 2 rolls over at 30, and its child 3 is split at 40.
//!
//! ```text
//!   FIRST ── PARENT ─┬─ LEFT ── ROLLED
//!                    └─ RIGHT ─┬─ UPPER
//!                              └─ LOWER
//! ```

use super::*;
use crate::{model::StreamViewType, stream::Rollover};

const fn id(created_ms: u64, group: u64) -> ShardId {
    ShardId { created_ms, group: GroupId(group) }
}

const FIRST: ShardId = id(1, 1);
const PARENT: ShardId = id(100, 1);
const LEFT: ShardId = id(200, 2);
const RIGHT: ShardId = id(200, 3);
const ROLLED: ShardId = id(300, 2);
const UPPER: ShardId = id(400, 4);
const LOWER: ShardId = id(400, 5);

fn at(index: u64) -> Cursor {
    Cursor { index, ordinal: 0 }
}

fn stream() -> Stream {
    let shard = |opened, closed, rollovers: &[(u64, u64)], parent| Shard {
        opened,
        closed,
        rollovers: rollovers
            .iter()
            .map(|&(index, created_ms)| Rollover { index, created_ms, era: Default::default() })
            .collect(),
        parent,
        ..Shard::default()
    };
    let shards = [
        shard(1, Some(20), &[(10, 100)], None),
        shard(21, None, &[(21, 200), (30, 300)], Some(PARENT)),
        shard(21, Some(40), &[(21, 200)], Some(PARENT)),
        shard(41, None, &[(41, 400)], Some(RIGHT)),
        shard(41, None, &[(41, 400)], Some(RIGHT)),
    ];
    Stream { shards: (1..).map(GroupId).zip(shards).collect(), ..Stream::new(1, StreamViewType::KeysOnly) }
}

fn tree(stream: &Stream) -> ShardTree<'_> {
    let spans = stream.shards.keys().flat_map(|group| stream.spans(*group));
    ShardTree { stream, listed: spans.filter(|span| span.is_listed).map(|span| (span.id, span)).collect() }
}

fn retire(stream: &mut Stream, group: u64, changes_end: Option<u64>) {
    let shard = stream.shards.remove(&GroupId(group)).expect("it is there");
    stream.retired.insert(GroupId(group), Shard { changes_end: changes_end.map(at), ..shard });
}

fn positions(indexes: &[(ShardId, u64)]) -> Positions {
    indexes.iter().map(|(id, index)| (*id, at(*index))).collect()
}

fn resume(stream: &Stream, indexes: &[(ShardId, u64)], shard: ShardId) -> Result<Option<u64>, Gap> {
    let tree = tree(stream);
    Ok(tree.resume(&positions(indexes), &tree.listed[&shard])?.map(|cursor| cursor.index))
}

fn ids(spans: Vec<ShardSpan>) -> Vec<ShardId> {
    spans.into_iter().map(|span| span.id).collect()
}

#[test]
fn a_position_finishes_the_ancestors_and_begins_the_descendants() {
    let stream = stream();
    assert_eq!(resume(&stream, &[(PARENT, 15)], FIRST), Ok(Some(10)));
    assert_eq!(resume(&stream, &[(PARENT, 15)], PARENT), Ok(Some(15)));
    assert_eq!(resume(&stream, &[(PARENT, 20)], RIGHT), Ok(Some(22)));
    assert_eq!(resume(&stream, &[(LEFT, 30)], ROLLED), Ok(Some(31)));
    assert_eq!(resume(&stream, &[(LEFT, 25)], RIGHT), Ok(None), "a sibling says nothing");
}

#[test]
fn a_position_in_a_retired_ancestor_is_a_gap_if_records_followed_it() {
    let mut stream = stream();
    retire(&mut stream, 1, Some(16));
    assert_eq!(ids(tree(&stream).roots()), [LEFT, RIGHT]);
    assert_eq!(resume(&stream, &[(PARENT, 16)], RIGHT), Ok(Some(22)));
    assert_eq!(resume(&stream, &[(PARENT, 15)], RIGHT), Err(Gap));
    assert_eq!(resume(&stream, &[(FIRST, 9)], RIGHT), Err(Gap));
    assert_eq!(resume(&stream, &[(FIRST, 9), (LEFT, 25)], RIGHT), Ok(Some(22)), "it has finished the parent");
}

#[test]
fn every_retired_partition_on_the_way_counts() {
    for (changes_end, expected) in [(Some(0), Ok(Some(42))), (Some(35), Err(Gap)), (None, Err(Gap))] {
        let mut stream = stream();
        retire(&mut stream, 1, Some(16));
        retire(&mut stream, 3, changes_end);
        assert_eq!(resume(&stream, &[(PARENT, 16)], UPPER), expected);
        assert_eq!(resume(&stream, &[(PARENT, 16), (LEFT, 25)], UPPER), expected);
    }
}

#[test]
fn a_position_before_a_trimmed_rollover_is_left_to_the_replicas() {
    let mut stream = stream();
    retire(&mut stream, 1, Some(16));
    stream.shards.entry(GroupId(2)).and_modify(|shard| shard.listed_from = 30);
    assert_eq!(resume(&stream, &[(LEFT, 25)], ROLLED), Ok(Some(25)));
    assert_eq!(resume(&stream, &[(PARENT, 16)], ROLLED), Ok(Some(16)));
}

#[test]
fn an_ancestor_that_is_forgotten_is_a_gap_unless_it_is_finished() {
    let mut stream = stream();
    [1, 3].iter().for_each(|group| drop(stream.shards.remove(&GroupId(*group))));
    assert_eq!(resume(&stream, &[(PARENT, 16)], LEFT), Err(Gap));
    assert_eq!(resume(&stream, &[(PARENT, 16)], UPPER), Err(Gap));
    assert_eq!(resume(&stream, &[(PARENT, 16), (LOWER, 50)], UPPER), Ok(Some(42)));
}

#[test]
fn the_shards_of_a_retired_partition_are_forgotten_if_it_was_trimmed() {
    let mut stream = stream();
    assert_eq!(stream.forgotten(RIGHT), None);
    retire(&mut stream, 3, Some(35));
    assert_eq!(stream.forgotten(RIGHT), None, "it was lost");
    stream.retired.entry(GroupId(3)).and_modify(|shard| shard.trimmed = true);
    for known in [RIGHT, id(stream.stream_ms, 3)] {
        assert_eq!(stream.forgotten(known), Some(ForgottenShard::Retired { end: at(35) }));
    }
    assert_eq!(stream.forgotten(id(100, 3)), None, "it is no younger than its parent");
    assert_eq!(stream.forgotten(id(201, 3)), None, "it is younger than its children's parent");
    assert_eq!(stream.forgotten(id(200, 9)), None, "there is no such partition");
}

#[test]
fn a_shard_before_the_known_rollovers_is_forgotten_once_they_are_trimmed() {
    let forgotten = |rollovers: [(u64, u64); 2], listed_from, id| {
        let mut stream = stream();
        let rollovers = rollovers
            .map(|(index, created_ms)| Rollover { index, created_ms, era: Default::default() })
            .into();
        let shard = Shard { rollovers, listed_from, ..stream.shards[&GroupId(2)].clone() };
        stream.shards.insert(GroupId(2), shard);
        stream.forgotten(id)
    };
    assert_eq!(forgotten([(30, 300), (50, 500)], 50, LEFT), Some(ForgottenShard::RolledOver));
    assert_eq!(forgotten([(30, 300), (50, 500)], 30, LEFT), None);
    assert_eq!(forgotten([(30, 300), (50, 500)], 50, id(400, 2)), None, "it would be known");
    assert_eq!(forgotten([(21, 200), (30, 300)], 30, id(150, 2)), None, "its first is still known");
}

#[test]
fn successors_are_found_beyond_trimmed_children() {
    let mut stream = stream();
    assert_eq!(ids(tree(&stream).successors(PARENT)), [LEFT, RIGHT]);
    stream.shards.entry(GroupId(2)).and_modify(|shard| shard.listed_from = 30);
    retire(&mut stream, 3, Some(35));
    assert_eq!(ids(tree(&stream).roots()), [FIRST]);
    assert_eq!(ids(tree(&stream).successors(FIRST)), [PARENT]);
    assert_eq!(ids(tree(&stream).successors(PARENT)), [ROLLED, UPPER, LOWER]);
    assert_eq!(resume(&stream, &[(PARENT, 20)], UPPER), Err(Gap));
}

#[test]
fn a_lineage_without_a_listed_shard_is_checked_too() {
    let mut stream = stream();
    stream.shards.retain(|group, _| group.0 == 1);
    stream.shards.values_mut().for_each(|shard| shard.trimmed = true);
    retire(&mut stream, 1, Some(16));
    assert_eq!(tree(&stream).check_ends(&positions(&[(PARENT, 15)])), Err(Gap));
    assert_eq!(tree(&stream).check_ends(&positions(&[(PARENT, 16)])), Ok(()));
}

#[test]
fn a_start_is_placed_once_in_each_lineage() {
    let stream = stream();
    let tree = tree(&stream);
    assert_eq!(ids(tree.unplaced(&Positions::new(), u64::MAX)), [ROLLED, UPPER, LOWER]);
    assert_eq!(ids(tree.unplaced(&positions(&[(LEFT, 25)]), u64::MAX)), [UPPER, LOWER]);
    let unplaced = tree.unplaced(&Positions::new(), 250);
    assert_eq!(ids(unplaced.clone()), [LEFT, RIGHT, ROLLED, UPPER, LOWER]);
    let starts = [(2, 33), (3, 27), (4, 45), (5, 42)].map(|(group, index)| (GroupId(group), at(index)));
    let mut placed = Positions::new();
    tree.place(&mut placed, &unplaced, &starts.into());
    assert_eq!(placed, positions(&[(RIGHT, 27), (ROLLED, 33)]));
}
