//! Tests of the catalog's consumers.

use proptest::prelude::*;

use super::*;
use crate::catalog::{Command, LeaderReport, Options};
use crate::model::{AttributeName, KeyAttribute, KeySchema, KeyType, StreamViewType, id::GroupId};

fn shard_key(stream_ms: u64, group: u64) -> ShardKey {
    ShardKey { stream_ms, group: GroupId(group) }
}

fn name() -> TableName {
    TableName::parse("orders").expect("valid")
}

fn report(catalog: &mut Catalog, group: u64, shards: &[(u64, u64, Option<u64>)]) {
    let newest_stream_ms = shards.last().map_or(0, |shard| shard.0);
    let (group, node) = (GroupId(group), NodeId(1));
    let report = LeaderReport {
        group,
        node,
        term: 1,
        shards: shards.to_vec(),
        newest_stream_ms,
        trimmed: None,
        lineage: Default::default(),
    };
    catalog.apply(Command::Report(vec![report]));
}

/// A catalog with one table, whose stream is on, and the `stream_ms` of that stream.
fn with_stream(partitions: u32) -> (Catalog, u64) {
    let mut catalog = Catalog::default();
    let (address, zone) = ("n1:1".to_owned(), String::new());
    catalog.apply(Command::Bootstrap {
        cluster_id: "c".to_owned(),
        secret: [7; 32],
        address,
        zone,
        format: 0,
    });
    let partition = KeyAttribute { name: AttributeName::parse("id").expect("valid"), kind: KeyType::S };
    catalog.apply(Command::CreateTable {
        name: name(),
        key_schema: KeySchema { partition, sort: None },
        partitions,
        stream: Some(StreamViewType::KeysOnly),
        retention_ms: 1000,
        options: Options::default(),
        now_ms: 100,
    });
    let stream_ms = catalog.table(&name()).expect("exists").streams[0].stream_ms;
    (1..=partitions.into()).for_each(|group| report(&mut catalog, group, &[(stream_ms, 1, None)]));
    (catalog, stream_ms)
}

fn key() -> ConsumerKey {
    (TableId(1), "search".to_owned())
}

fn joining(member: u64, start: ConsumerStart) -> Join {
    Join {
        is_exclusive: false,
        is_guest: false,
        filters: None,
        has_projection: false,
        table: name(),
        name: key().1,
        member,
        node: NodeId(1),
        streams: Some(Streams::Since(0)),
        start,
        positions: BTreeMap::new(),
        now_ms: 200,
        transactions: false,
    }
}

fn change(catalog: &mut Catalog, command: ConsumerCommand) -> Outcome {
    catalog.apply(Command::Consumer(command))
}

fn join(catalog: &mut Catalog, member: u64) -> Outcome {
    change(catalog, ConsumerCommand::Join(Box::new(joining(member, ConsumerStart::TrimHorizon))))
}

fn leave(catalog: &mut Catalog, member: u64) {
    change(catalog, ConsumerCommand::Leave { key: key(), member, positions: Vec::new() });
}

fn consumer(catalog: &Catalog) -> &Consumer {
    &catalog.consumers[&key()]
}

fn at(index: u64) -> ShardPosition {
    ShardPosition::after_entry(index - 1)
}

fn progress(catalog: &Catalog, shard: ShardKey, position: ShardPosition) -> ConsumerProgress {
    let ConsumerShard { epoch, owner, .. } = consumer(catalog).shards[&shard];
    ConsumerProgress {
        key: key(),
        shard,
        member: owner.expect("it has an owner"),
        epoch,
        position,
        number: 0,
    }
}

#[test]
fn reports_of_a_deleted_consumer_do_not_move_its_successor() {
    let (mut catalog, stream_ms) = with_stream(1);
    let shard = shard_key(stream_ms, 1);
    join(&mut catalog, 7);
    let old = progress(&catalog, shard, at(9));
    change(&mut catalog, ConsumerCommand::Delete { key: key(), now_ms: None });
    join(&mut catalog, 8);
    let positions = vec![(shard, old.epoch, at(9))];
    assert_eq!(consumer(&catalog).shards[&shard].epoch, old.epoch, "only the member tells them apart");
    change(&mut catalog, ConsumerCommand::Leave { key: key(), member: 7, positions });
    change(&mut catalog, ConsumerCommand::Progress(vec![old]));
    assert_eq!(consumer(&catalog).shards[&shard].position, ShardPosition::after_entry(1));
}

#[test]
fn a_shard_goes_to_its_assignee_when_its_owner_releases_it() {
    let (mut catalog, stream_ms) = with_stream(2);
    assert_eq!(join(&mut catalog, 7), Outcome::Joined { table: TableId(1), created: true });
    assert!(consumer(&catalog).shards.values().all(|shard| shard.owner == Some(7)));
    assert_eq!(join(&mut catalog, 8), Outcome::Joined { table: TableId(1), created: false });
    let moving: Vec<ShardKey> = consumer(&catalog)
        .shards
        .iter()
        .filter(|(_, shard)| shard.assignee == Some(8))
        .map(|(shard, _)| *shard)
        .collect();
    assert_eq!(moving, [shard_key(stream_ms, 2)], "one of two");
    assert_eq!(consumer(&catalog).shards[&moving[0]].owner, Some(7), "the owner has not released it");
    let late = progress(&catalog, moving[0], at(3));
    let release = progress(&catalog, moving[0], at(9));
    change(&mut catalog, ConsumerCommand::Release(release));
    let shard = &consumer(&catalog).shards[&moving[0]];
    assert_eq!((shard.owner, &shard.position), (Some(8), &at(9)));
    change(&mut catalog, ConsumerCommand::Progress(vec![late]));
    assert_eq!(consumer(&catalog).shards[&moving[0]].position, at(9), "a report of another epoch is ignored");
    leave(&mut catalog, 7);
    assert!(consumer(&catalog).shards.values().all(|shard| shard.owner == Some(8)), "nothing is left behind");
    leave(&mut catalog, 8);
    assert!(consumer(&catalog).shards.values().all(|shard| shard.owner.is_none()));
    join(&mut catalog, 9);
    let shard = &consumer(&catalog).shards[&moving[0]];
    assert_eq!((shard.owner, &shard.position), (Some(9), &at(9)), "where the others stopped");
}

#[test]
fn a_shard_waits_for_its_ancestor() {
    let (mut catalog, stream_ms) = with_stream(1);
    join(&mut catalog, 7);
    catalog.apply(Command::UpdateStream { name: name(), stream: None, now_ms: 300 });
    report(&mut catalog, 1, &[(stream_ms, 1, Some(20))]);
    catalog.apply(Command::UpdateStream {
        name: name(),
        stream: Some(StreamViewType::NewImage),
        now_ms: 400,
    });
    let next_ms = catalog.table(&name()).expect("exists").streams[1].stream_ms;
    report(&mut catalog, 1, &[(stream_ms, 1, Some(20)), (next_ms, 30, None)]);
    let (first, second) = (shard_key(stream_ms, 1), shard_key(next_ms, 1));
    assert!(!consumer(&catalog).shards.contains_key(&second), "the first is not done");
    let done = progress(&catalog, first, ShardPosition::Done);
    change(&mut catalog, ConsumerCommand::Progress(vec![done]));
    assert_eq!(consumer(&catalog).shards[&first].owner, None);
    assert_eq!(consumer(&catalog).shards[&second].owner, Some(7));
    assert_eq!(consumer(&catalog).shards[&second].position, ShardPosition::after_entry(30));
}

#[test]
fn only_a_consumer_without_members_can_be_repositioned() {
    let (mut catalog, stream_ms) = with_stream(1);
    let shard = shard_key(stream_ms, 1);
    join(&mut catalog, 7);
    let to_position = |member| Join {
        positions: BTreeMap::from([(shard, at(5))]),
        streams: Some(Streams::Since(7)),
        ..joining(member, ConsumerStart::Position)
    };
    let refused = change(&mut catalog, ConsumerCommand::Join(Box::new(to_position(8))));
    assert!(matches!(refused, Outcome::Refused(Refusal::Invalid(_))), "{refused:?}");
    assert_eq!(consumer(&catalog).members.len(), 1);
    assert_eq!(consumer(&catalog).streams, Streams::Since(0), "what is refused changes nothing");
    let old = progress(&catalog, shard, at(9));
    leave(&mut catalog, 7);
    change(&mut catalog, ConsumerCommand::Join(Box::new(to_position(8))));
    assert_eq!(consumer(&catalog).streams, Streams::Since(7));
    assert_eq!(consumer(&catalog).shards[&shard].position, at(5));
    change(&mut catalog, ConsumerCommand::Progress(vec![old]));
    assert_eq!(consumer(&catalog).shards[&shard].position, at(5), "a late report does not undo it");
    let missing = Join { streams: None, name: "other".to_owned(), ..joining(9, ConsumerStart::Latest) };
    let refused = change(&mut catalog, ConsumerCommand::Join(Box::new(missing)));
    assert!(matches!(refused, Outcome::Refused(Refusal::NoConsumer { .. })), "{refused:?}");
}

proptest! {
    /// Whichever members join and leave: every shard belongs to a member, and the shares planned for the members
    /// (`assignee`) differ by at most one shard.
    #[test]
    fn shards_are_shared_out_evenly(
        partitions in 1u32..9,
        steps in proptest::collection::vec((0u64..6, any::<bool>(), any::<bool>()), 1..40),
    ) {
        let (mut catalog, _) = with_stream(partitions);
        join(&mut catalog, 100);
        for (member, joins, releases) in steps {
            if joins { join(&mut catalog, member); } else { leave(&mut catalog, member); }
            let shards = consumer(&catalog).shards.clone();
            let moving = shards.iter().filter(|(_, shard)| shard.owner != shard.assignee);
            for (shard, _) in moving.filter(|_| releases) {
                let release = progress(&catalog, *shard, ShardPosition::At(None));
                change(&mut catalog, ConsumerCommand::Release(release));
            }
            let consumer = consumer(&catalog);
            let members = &consumer.members;
            let mut shares: BTreeMap<u64, usize> = members.keys().map(|member| (*member, 0)).collect();
            for shard in consumer.shards.values() {
                prop_assert!(shard.owner.is_some_and(|owner| members.contains_key(&owner)));
                let assignee = shard.assignee.expect("there are members");
                *shares.get_mut(&assignee).expect("assignees are members") += 1;
                prop_assert!(!releases || shard.owner == shard.assignee);
            }
            let (least, most) = (shares.values().min().expect("some"), shares.values().max().expect("some"));
            prop_assert!(most - least <= 1, "{shares:?}");
        }
    }
}

#[test]
fn a_later_stream_joins_the_current_incarnation() {
    let (mut catalog, stream_ms) = with_stream(1);
    catalog.format = format::PROGRESS;
    let shard = shard_key(stream_ms, 1);
    let incarnation =
        |catalog: &Catalog, shard| ConsumerShard::incarnation(consumer(catalog).shards[&shard].epoch);
    let mut incarnations = Vec::new();
    for member in [7, 8] {
        let positions = BTreeMap::from([(shard, ShardPosition::Done)]);
        let put = Join { positions, ..joining(member, ConsumerStart::Position) };
        change(&mut catalog, ConsumerCommand::Join(Box::new(put)));
        if member == 7 {
            catalog.apply(Command::UpdateStream { name: name(), stream: None, now_ms: 300 });
            report(&mut catalog, 1, &[(stream_ms, 1, Some(9))]);
            catalog.apply(Command::UpdateStream {
                name: name(),
                stream: Some(StreamViewType::KeysOnly),
                now_ms: 400,
            });
            let newest_ms = catalog.table(&name()).expect("exists").streams[1].stream_ms;
            report(&mut catalog, 1, &[(stream_ms, 1, Some(9)), (newest_ms, 10, None)]);
        }
        let later = shard_key(catalog.table(&name()).expect("exists").streams[1].stream_ms, 1);
        assert_eq!(incarnation(&catalog, later), incarnation(&catalog, shard));
        incarnations.push(incarnation(&catalog, later));
        leave(&mut catalog, member);
    }
    assert_ne!(incarnations[0], incarnations[1], "older checkpoints belong to another reader");
}

#[test]
fn an_exclusive_member_replaces_the_others_and_stays_alone() {
    let (mut catalog, stream_ms) = with_stream(1);
    let shard = shard_key(stream_ms, 1);
    join(&mut catalog, 7);
    let positions = BTreeMap::from([(shard, at(5))]);
    let exclusive = Join { positions, is_exclusive: true, ..joining(8, ConsumerStart::Position) };
    change(&mut catalog, ConsumerCommand::Join(Box::new(exclusive)));
    let state = consumer(&catalog).shards[&shard].clone();
    assert_eq!((state.owner, state.had_previous_owner(), state.position), (Some(8), true, at(5)));
    assert!(matches!(join(&mut catalog, 9), Outcome::Refused(_)));
    leave(&mut catalog, 8);
    assert!(matches!(join(&mut catalog, 9), Outcome::Joined { .. }));
}

#[test]
fn a_member_is_refused_if_its_filter_would_skip_records_of_the_consumer() {
    let admits = |own: &[&str], other: &[&str]| {
        let (mut catalog, _) = with_stream(1);
        let mut join = |member, patterns: &[&str]| {
            let filters = Some(patterns.iter().map(ToString::to_string).collect());
            let join = Join { filters, ..joining(member, ConsumerStart::TrimHorizon) };
            matches!(change(&mut catalog, ConsumerCommand::Join(Box::new(join))), Outcome::Joined { .. })
        };
        assert!(join(1, own));
        join(2, other)
    };
    assert!(admits(&["a"], &["a"]) && admits(&["a"], &["b", "a"]) && admits(&["a"], &[]));
    assert!(!admits(&[], &["a"]) && !admits(&["a"], &["b"]) && !admits(&["a", "b"], &["a"]));
}

#[test]
fn a_program_widens_the_filter_of_its_consumer_and_a_look_does_not() {
    let (mut catalog, _) = with_stream(1);
    let mut admits = |member, patterns: Option<&[&str]>, is_guest| {
        let filters = patterns.map(|patterns| patterns.iter().map(ToString::to_string).collect());
        let join = Join { filters, is_guest, ..joining(member, ConsumerStart::TrimHorizon) };
        matches!(change(&mut catalog, ConsumerCommand::Join(Box::new(join))), Outcome::Joined { .. })
    };
    assert!(admits(1, None, false), "as in version 0.5");
    assert!(!admits(2, Some(&["a"]), true), "the consumer's filter is not known");
    assert!(admits(3, Some(&["a"]), false) && admits(4, Some(&[]), true) && admits(5, Some(&["a"]), true));
    assert!(admits(6, Some(&[]), false) && !admits(7, Some(&["a"]), true));
}

#[test]
fn a_look_with_a_projection_is_refused_if_a_program_gets_all_attributes() {
    let (mut catalog, _) = with_stream(1);
    let mut admits = |member, has_projection, is_guest| {
        let reading = joining(member, ConsumerStart::TrimHorizon);
        let join = Join { filters: Some(Vec::new()), has_projection, is_guest, ..reading };
        matches!(change(&mut catalog, ConsumerCommand::Join(Box::new(join))), Outcome::Joined { .. })
    };
    assert!(admits(1, false, true) && admits(2, true, true), "no program reads it");
    assert!(admits(3, false, false) && !admits(4, true, true) && admits(5, false, true));
    assert!(admits(6, true, false) && admits(7, true, true));
}

/// The catalog of [`with_stream`] after its table was deleted while the consumer had unread records.
fn with_deleted_table() -> Catalog {
    let (mut catalog, stream_ms) = with_stream(1);
    catalog.format = format::NEWEST;
    join(&mut catalog, 1);
    leave(&mut catalog, 1);
    catalog.apply(Command::DeleteTable { name: name(), now_ms: 300 });
    report(&mut catalog, 1, &[(stream_ms, 1, Some(9))]);
    assert!(catalog.table(&name()).is_none());
    catalog
}

#[test]
fn the_loss_of_a_deleted_table_stays_until_it_is_dismissed() {
    let mut catalog = with_deleted_table();
    let streams = catalog.tables.values_mut().flat_map(|table| &mut table.streams);
    streams.flat_map(|stream| stream.shards.values_mut()).for_each(|shard| shard.trimmed = true);
    catalog.apply(Command::Reap { now_ms: 5000 });
    assert_eq!(consumer(&catalog).lost_ms, Some(5000));
    assert!(catalog.table_with_consumer(&name(), "search").is_some_and(|table| table.streams.is_empty()));
    assert!(!catalog.needs_reaping(6000));

    change(&mut catalog, ConsumerCommand::DismissLoss { key: key() });
    assert!(catalog.needs_reaping(6000));
    catalog.apply(Command::Reap { now_ms: 6000 });
    assert!(catalog.tables.is_empty() && catalog.consumers.is_empty() && catalog.partitions.is_empty());
}

#[test]
fn a_new_table_of_the_same_name_does_not_hide_the_consumer_of_a_deleted_one() {
    let mut catalog = with_deleted_table();
    catalog.apply(Command::CreateTable {
        name: name(),
        key_schema: catalog.tables[&TableId(1)].key_schema.clone(),
        partitions: 1,
        stream: Some(StreamViewType::KeysOnly),
        retention_ms: 1000,
        options: Options::default(),
        now_ms: 400,
    });
    let new = catalog.table(&name()).expect("it exists").id;
    let meant = |catalog: &Catalog| catalog.table_with_consumer(&name(), "search").map(|table| table.id);
    assert_eq!(meant(&catalog), Some(TableId(1)));
    assert_eq!(join(&mut catalog, 2), Outcome::Joined { table: new, created: true });
    assert_eq!(meant(&catalog), Some(new));
}
