use super::*;
use crate::{
    catalog::{
        Command, ConsumerCommand, ConsumerStart, Join, LeaderReport, Lineage, MoveCommand, NewTrigger,
        Options, ShardStart, StartingPosition, Streams, TriggerCommand, WentBack,
    },
    delivery::Settings,
    model::{
        KeyAttribute, KeySchema, KeyType, StreamViewType, TableName, format,
        id::{NodeId, TriggerId},
    },
    stream::Eras,
};

const STREAM_MS: u64 = 5;
const FORKED: ShardKey = ShardKey { stream_ms: STREAM_MS, group: GroupId(1) };
const OTHER: ShardKey = ShardKey { stream_ms: STREAM_MS, group: GroupId(2) };

fn name() -> TableName {
    TableName::parse("users").expect("a name")
}

fn at(index: u64) -> ShardPosition {
    ShardPosition::At(Some(Cursor { index, ordinal: 0 }))
}

/// A cluster of one node, with a table of two partitions whose shards are open.
fn catalog() -> Catalog {
    let mut catalog = Catalog::default();
    catalog.apply(Command::Bootstrap {
        cluster_id: "c".to_owned(),
        secret: [1; 32],
        address: "a".to_owned(),
        zone: String::new(),
        format: format::NEWEST,
    });
    let partition = KeyAttribute { name: "k".parse().expect("a name"), kind: KeyType::S };
    catalog.apply(Command::CreateTable {
        name: name(),
        key_schema: KeySchema { partition, sort: None },
        partitions: 2,
        stream: Some(StreamViewType::KeysOnly),
        retention_ms: 1000,
        options: Options::default(),
        now_ms: STREAM_MS,
    });
    report(&mut catalog, FORKED, None);
    report(&mut catalog, OTHER, None);
    catalog
}

fn report(catalog: &mut Catalog, shard: ShardKey, closed: Option<u64>) {
    catalog.apply(Command::Report(vec![LeaderReport {
        group: shard.group,
        node: NodeId(1),
        term: 1,
        shards: vec![(STREAM_MS, 3, closed)],
        newest_stream_ms: STREAM_MS,
        trimmed: None,
        lineage: Default::default(),
    }]));
}

fn fork(catalog: &mut Catalog, last_index: u64, now_ms: u64) -> Table {
    catalog.apply(Command::Moves(MoveCommand::Fork {
        last_indexes: [(FORKED.group, last_index)].into(),
        now_ms,
    }));
    catalog.table(&name()).expect("a table").clone()
}

#[test]
fn only_positions_beyond_what_survived_are_lost() {
    let table = fork(&mut catalog(), 10, 100);
    assert!(!table.has_lost(Timeline::FIRST, FORKED, &at(11)));
    assert!(table.has_lost(
        Timeline::FIRST,
        FORKED,
        &ShardPosition::At(Some(Cursor { index: 11, ordinal: 1 }))
    ));
    assert!(table.has_lost(Timeline::FIRST, FORKED, &ShardPosition::Done));
    assert!(!table.has_lost(Timeline::FIRST, OTHER, &at(50)));
    assert!(!table.has_lost(table.timeline(), FORKED, &at(50)));
}

#[test]
fn the_end_of_a_shard_that_was_closed_before_the_fork_is_kept() {
    let mut catalog = catalog();
    report(&mut catalog, FORKED, Some(8));
    assert!(!fork(&mut catalog, 10, 100).has_lost(Timeline::FIRST, FORKED, &ShardPosition::Done));
}

#[test]
fn positions_in_lost_partitions_and_lost_timelines_are_lost() {
    let table = fork(&mut catalog(), 10, 100);
    assert!(table.has_lost(Timeline::FIRST, ShardKey { group: GroupId(3), ..FORKED }, &at(4)));
    assert!(table.has_lost(Timeline(50), OTHER, &at(4)));
}

#[test]
fn each_fork_raises_the_generation_of_later_records_only() {
    let mut catalog = catalog();
    fork(&mut catalog, 10, 100);
    assert_eq!(fork(&mut catalog, 10, 200).timeline(), Timeline(100), "a repeated command changes nothing");
    assert_eq!(fork(&mut catalog, 20, 7).timeline(), Timeline(101), "the clock may be behind");
    let generation =
        |shard: ShardKey, index| catalog.numbering(STREAM_MS, shard.group).number(index, 0).generation;
    assert_eq!([10, 11, 20, 21].map(|index| generation(FORKED, index)), [0, 1, 1, 2]);
    assert_eq!(generation(OTHER, 21), 0);
}

#[test]
fn an_empty_replacement_begins_a_timeline_and_numbers_above_its_forks() {
    let mut catalog = catalog();
    fork(&mut catalog, 10, 100);
    catalog.apply(Command::Moves(MoveCommand::Recover {
        group: FORKED.group,
        epoch: 0,
        survivor: None,
        now_ms: 200,
    }));
    let table = catalog.table(&name()).expect("a table");
    assert_eq!(table.timeline(), Timeline(200));
    assert_eq!(catalog.numbering(STREAM_MS, table.partitions[0]).number(1, 0).generation, 3);
}

fn join_at(catalog: &mut Catalog, index: u64) {
    catalog.apply(Command::Consumer(ConsumerCommand::Join(Box::new(Join {
        filters: None,
        has_projection: false,
        table: name(),
        name: "reader".to_owned(),
        member: 1,
        node: NodeId(1),
        streams: Some(Streams::Since(STREAM_MS)),
        start: ConsumerStart::Latest,
        positions: [(FORKED, at(index)), (OTHER, at(index))].into(),
        now_ms: 9,
        transactions: false,
        is_exclusive: false,
        is_guest: false,
    }))));
}

fn report_lineage(catalog: &mut Catalog, term: u64, lineage: Lineage) {
    catalog.apply(Command::Report(vec![LeaderReport {
        group: FORKED.group,
        node: NodeId(1),
        term,
        shards: vec![(STREAM_MS, 3, None)],
        newest_stream_ms: STREAM_MS,
        trimmed: None,
        lineage,
    }]));
}

#[test]
fn a_log_that_is_older_than_the_catalog_takes_its_readers_back() {
    let mut catalog = catalog();
    join_at(&mut catalog, 30);
    let table = catalog.table(&name()).expect("a table").id;
    assert!(!catalog.has_readers_beyond(table, FORKED, 29));
    assert!(catalog.has_readers_beyond(table, FORKED, 28));

    let went_back = Some(WentBack { last_index: 10, now_ms: 100 });
    report_lineage(&mut catalog, 0, Lineage { went_back, ..Lineage::default() });
    let shard = &catalog.consumers[&(table, "reader".to_owned())].shards[&FORKED];
    assert_eq!((&shard.position, shard.owes_fork_gap()), (&at(11), true));
    assert!(!catalog.has_readers_beyond(table, FORKED, 10));
}

#[test]
fn a_lower_term_counts_only_with_an_era_that_the_catalog_does_not_know() {
    let after = |eras: &Eras, index, now_ms| {
        let mut eras = eras.clone();
        eras.begin(eras.current().next(now_ms), index);
        eras
    };
    let first = after(&Eras::default(), 4, 10);
    let (lost, restored) = (after(&first, 9, 20), after(&first, 7, 30));
    let mut catalog = catalog();
    let mut term_after = |term, eras: &Eras| {
        report_lineage(&mut catalog, term, Lineage { eras: eras.outline(), ..Lineage::default() });
        catalog.partitions[&FORKED.group].leader.map(|(_, term)| term)
    };
    assert_eq!(term_after(5, &lost), Some(5));
    assert_eq!(term_after(1, &first), Some(5), "a deposed leader's report is late");
    assert_eq!(term_after(2, &restored), Some(2));
}

#[test]
fn readers_beyond_the_fork_are_moved_back_and_told() {
    let mut catalog = catalog();
    let beyond = Cursor { index: 30, ordinal: 0 };
    catalog.apply(Command::Trigger(TriggerCommand::Create(Box::new(NewTrigger {
        id: TriggerId(1),
        table: name(),
        streams: Streams::Since(STREAM_MS),
        target: "http://function".to_owned(),
        function: None,
        settings: Settings::default(),
        enabled: true,
        start: StartingPosition::Latest,
        starts: [(FORKED, ShardStart::At(beyond)), (OTHER, ShardStart::At(beyond))].into(),
        now_ms: 9,
        tags: BTreeMap::new(),
    }))));
    join_at(&mut catalog, 30);
    let table = fork(&mut catalog, 10, 100);

    let trigger = &catalog.triggers[&TriggerId(1)];
    assert_eq!(trigger.shards[&FORKED].cursor(), at(11).cursor());
    assert_eq!(trigger.shards[&OTHER].cursor(), Some(beyond));
    assert_eq!(trigger.trouble().map(|trouble| trouble.error.as_str()), Some(TRIGGER_TROUBLE));

    let shards = &catalog.consumers[&(table.id, "reader".to_owned())].shards;
    assert_eq!((&shards[&FORKED].position, shards[&FORKED].owes_fork_gap()), (&at(11), true));
    assert_eq!((&shards[&OTHER].position, shards[&OTHER].owes_fork_gap()), (&at(30), false));
    assert!(!ConsumerShard { position: at(12), ..shards[&FORKED].clone() }.owes_fork_gap());
}

#[test]
fn a_consumer_that_the_catalog_has_before_the_fork_stays_there_and_is_told_of_the_recovery_but_of_no_gap() {
    let mut catalog = catalog();
    join_at(&mut catalog, 5);
    let table = fork(&mut catalog, 10, 100);
    let shards = &catalog.consumers[&(table.id, "reader".to_owned())].shards;
    assert_eq!((&shards[&FORKED].position, shards[&FORKED].owes_fork_gap()), (&at(5), false));
    assert!(shards[&FORKED].owes_recovery_notice());
    assert!(!shards[&OTHER].owes_recovery_notice());
}
