//! Tests of the catalog's state machine.

use super::*;
use crate::catalog::{Billing, LeaderReport, TAGS_MAX, Throughput};
use crate::model::{AttributeName, KeyAttribute, KeyType};

fn name(text: &str) -> TableName {
    TableName::parse(text).expect("valid")
}

fn founded(nodes: usize) -> Catalog {
    let mut catalog = Catalog::default();
    let found = Command::Bootstrap {
        cluster_id: "c".to_owned(),
        secret: [7; 32],
        address: "n1:1".to_owned(),
        zone: String::new(),
        format: 0,
    };
    assert_eq!(catalog.apply(found.clone()), Outcome::Node(NodeId(1)));
    assert_eq!(catalog.apply(found), Outcome::Refused(Refusal::AlreadyBootstrapped));
    for id in 2..=nodes as u64 {
        let join = Command::Join { address: format!("n{id}:1"), zone: String::new(), nonce: id, format: 2 };
        assert_eq!(catalog.apply(join.clone()), Outcome::Node(NodeId(id)));
        assert_eq!(catalog.apply(join), Outcome::Node(NodeId(id)), "asking again is the same request");
    }
    catalog
}

fn create(catalog: &mut Catalog, table: &str, partitions: u32, streamed: Option<StreamViewType>) -> Outcome {
    let mut command = create_command(table, partitions);
    if let Command::CreateTable { stream, .. } = &mut command {
        *stream = streamed;
    }
    catalog.apply(command)
}

/// Reports a leader for every partition, and the shards that the catalog wants.
fn settle(catalog: &mut Catalog, table: &str) {
    let table = catalog.table(&name(table)).expect("exists").clone();
    settle_table(catalog, &table);
}

fn settle_table(catalog: &mut Catalog, table: &Table) {
    let shards: Vec<_> =
        table.streams.iter().map(|stream| (stream.stream_ms, 3, stream.ended_ms.map(|_| 9))).collect();
    report_all(catalog, table, 5, &shards, None);
}

/// Reports for every partition that all its streams are trimmed.
fn trim_table(catalog: &mut Catalog, table: &Table) {
    report_all(catalog, table, 5, &[], Some(9));
}

fn report_all(
    catalog: &mut Catalog,
    table: &Table,
    term: u64,
    shards: &[(u64, u64, Option<u64>)],
    trimmed: Option<u64>,
) {
    let newest_stream_ms = table.streams.iter().map(|stream| stream.stream_ms).max().unwrap_or(0);
    for group in &table.partitions {
        let shards = shards.to_vec();
        let report = LeaderReport {
            group: *group,
            node: NodeId(1),
            term,
            shards,
            newest_stream_ms,
            trimmed,
            lineage: Default::default(),
        };
        assert_eq!(catalog.apply(Command::Report(vec![report])), Outcome::Done);
    }
}

fn status(catalog: &Catalog, table: &str) -> (TableStatus, Vec<StreamStatus>) {
    let table = catalog.table(&name(table)).expect("exists");
    (catalog.status(table), table.streams.iter().map(|stream| table.stream_status(stream)).collect())
}

fn stream(catalog: &mut Catalog, table: &str, stream: Option<StreamViewType>, now_ms: u64) -> Outcome {
    catalog.apply(Command::UpdateStream { name: name(table), stream, now_ms })
}

#[test]
fn a_table_lives() {
    use StreamStatus::{Disabled, Disabling, Enabled, Enabling};
    let mut catalog = founded(3);
    assert_eq!(create(&mut catalog, "airports", 4, None), Outcome::Table(TableId(1)));
    assert_eq!(
        create(&mut catalog, "airports", 4, None),
        Outcome::Refused(Refusal::TableExists(name("airports")))
    );
    assert_eq!(status(&catalog, "airports"), (TableStatus::Creating, vec![]));
    let busy = stream(&mut catalog, "airports", Some(StreamViewType::KeysOnly), 200);
    assert!(matches!(busy, Outcome::Refused(Refusal::TableBusy { .. })));
    settle(&mut catalog, "airports");
    assert_eq!(status(&catalog, "airports"), (TableStatus::Active, vec![]));
    assert_eq!(
        stream(&mut catalog, "airports", None, 200),
        Outcome::Refused(Refusal::StreamDisabled(name("airports")))
    );

    stream(&mut catalog, "airports", Some(StreamViewType::KeysOnly), 200);
    assert_eq!(status(&catalog, "airports"), (TableStatus::Updating, vec![Enabling]));
    settle(&mut catalog, "airports");
    assert_eq!(status(&catalog, "airports"), (TableStatus::Active, vec![Enabled]));
    assert_eq!(
        stream(&mut catalog, "airports", Some(StreamViewType::NewImage), 300),
        Outcome::Refused(Refusal::StreamEnabled(name("airports")))
    );

    stream(&mut catalog, "airports", None, 400);
    assert_eq!(status(&catalog, "airports"), (TableStatus::Updating, vec![Disabling]));
    settle(&mut catalog, "airports");
    // The clock went back; the new stream gets a later label nevertheless.
    stream(&mut catalog, "airports", Some(StreamViewType::NewImage), 10);
    let table = catalog.table(&name("airports")).expect("exists");
    assert!(table.streams[1].stream_ms > table.streams[0].stream_ms);
    assert_eq!(status(&catalog, "airports"), (TableStatus::Updating, vec![Disabled, Enabling]));
    settle(&mut catalog, "airports");
    assert_eq!(status(&catalog, "airports"), (TableStatus::Active, vec![Disabled, Enabled]));
}

#[test]
fn a_stream_that_is_given_up_goes_with_its_deleted_table_or_once_it_is_trimmed() {
    let mut catalog = founded(1);
    let discard = |catalog: &mut Catalog, table: &Table| {
        let command =
            Command::DiscardStream { name: table.name.clone(), stream_ms: table.streams[0].stream_ms };
        assert_eq!(catalog.apply(command), Outcome::Done);
    };
    create(&mut catalog, "airports", 2, Some(StreamViewType::NewImage));
    settle(&mut catalog, "airports");
    let table = catalog.tables[&TableId(1)].clone();
    discard(&mut catalog, &table);
    assert_eq!(catalog.tables[&TableId(1)], table, "it is on");
    stream(&mut catalog, "airports", None, 500);
    settle(&mut catalog, "airports");
    discard(&mut catalog, &table);
    catalog.apply(Command::Reap { now_ms: 600 });
    assert!(catalog.tables[&TableId(1)].streams[0].is_discarded(), "it has records yet");
    trim_table(&mut catalog, &table);
    catalog.apply(Command::Reap { now_ms: 600 });
    assert_eq!(catalog.tables[&TableId(1)].streams, []);

    create(&mut catalog, "flights", 2, Some(StreamViewType::NewImage));
    settle(&mut catalog, "flights");
    let table = catalog.tables[&TableId(2)].clone();
    catalog.apply(Command::DeleteTable { name: name("flights"), now_ms: 700 });
    discard(&mut catalog, &table);
    assert!(!catalog.tables.contains_key(&TableId(2)));
    assert_eq!(catalog.partitions.len(), 2);
}

#[test]
fn a_stream_that_was_ended_in_the_future_goes_once_it_is_trimmed() {
    const YEAR_MS: u64 = 365 * 24 * 3_600_000;
    let mut catalog = founded(1);
    create(&mut catalog, "airports", 1, Some(StreamViewType::NewImage));
    settle(&mut catalog, "airports");
    catalog.apply(Command::DeleteTable { name: name("airports"), now_ms: YEAR_MS });
    let table = catalog.tables[&TableId(1)].clone();
    settle_table(&mut catalog, &table);
    catalog.apply(Command::Reap { now_ms: 5000 });
    assert!(catalog.tables.contains_key(&TableId(1)), "there are records yet");
    trim_table(&mut catalog, &table);
    catalog.apply(Command::Reap { now_ms: 5000 });
    assert!(!catalog.tables.contains_key(&TableId(1)));
}

#[test]
fn a_deleted_table_stays_until_its_streams_are_old() {
    let mut catalog = founded(1);
    create(&mut catalog, "airports", 2, Some(StreamViewType::NewImage));
    settle(&mut catalog, "airports");
    let deleted = catalog.apply(Command::DeleteTable { name: name("airports"), now_ms: 500 });
    assert_eq!(deleted, Outcome::Table(TableId(1)));
    assert_eq!(catalog.table(&name("airports")), None);
    assert_eq!(create(&mut catalog, "airports", 1, None), Outcome::Table(TableId(2)), "the name is free");
    let table = catalog.tables[&TableId(1)].clone();
    settle_table(&mut catalog, &table);
    let table = &catalog.tables[&TableId(1)];
    assert_eq!(table.stream_status(&table.streams[0]), StreamStatus::Disabled);
    catalog.apply(Command::Reap { now_ms: 1400 });
    assert!(catalog.tables.contains_key(&TableId(1)));
    catalog.apply(Command::Reap { now_ms: 1600 });
    assert!(catalog.tables.contains_key(&TableId(1)), "there are records yet");
    let table = catalog.tables[&TableId(1)].clone();
    trim_table(&mut catalog, &table);
    catalog.apply(Command::Reap { now_ms: 1400 });
    assert!(catalog.tables.contains_key(&TableId(1)));
    catalog.apply(Command::Reap { now_ms: 1600 });
    assert!(!catalog.tables.contains_key(&TableId(1)));
    assert_eq!(catalog.partitions.len(), 1, "its partitions went with it");
}

#[test]
fn partitions_cover_all_hashes_once() {
    let mut catalog = founded(3);
    create(&mut catalog, "airports", 7, None);
    let table = catalog.table(&name("airports")).expect("exists");
    for hash in (0..1000).map(|at: u64| at.wrapping_mul(0x9e37_79b9_7f4a_7c15)).chain([0, u64::MAX]) {
        let holding = catalog.partitions.values().filter(|partition| partition.range.contains(hash)).count();
        assert_eq!(holding, 1);
        assert!(catalog.partition_of(table, hash).is_some());
    }
    assert!(catalog.partitions.values().all(|partition| partition.replicas.len() == 3));
}

#[test]
fn an_older_leader_is_not_believed() {
    let mut catalog = founded(3);
    create(&mut catalog, "airports", 1, None);
    let report = |node, term| {
        Command::Report(vec![LeaderReport {
            group: GroupId(1),
            node: NodeId(node),
            term,
            shards: vec![],
            newest_stream_ms: 0,
            trimmed: None,
            lineage: Default::default(),
        }])
    };
    catalog.apply(report(2, 7));
    catalog.apply(report(1, 6));
    assert_eq!(catalog.partitions[&GroupId(1)].leader, Some((NodeId(2), 7)));
}

#[test]
fn a_late_report_of_an_earlier_leader_changes_nothing() {
    let mut catalog = founded(3);
    create(&mut catalog, "airports", 1, Some(StreamViewType::NewImage));
    settle(&mut catalog, "airports");
    let before = catalog.clone();
    report_all(&mut catalog, before.table(&name("airports")).expect("exists"), 4, &[], Some(9));
    assert_eq!(catalog, before);
}

#[test]
fn a_shard_that_was_trimmed_before_it_was_reported_is_closed() {
    let mut catalog = founded(3);
    create(&mut catalog, "airports", 1, Some(StreamViewType::NewImage));
    settle(&mut catalog, "airports");
    stream(&mut catalog, "airports", None, 400);
    let report = |newest_stream_ms| {
        Command::Report(vec![LeaderReport {
            group: GroupId(1),
            node: NodeId(1),
            term: 6,
            shards: vec![],
            newest_stream_ms,
            trimmed: Some(7),
            lineage: Default::default(),
        }])
    };
    let stream_ms = catalog.table(&name("airports")).expect("exists").streams[0].stream_ms;
    catalog.apply(report(stream_ms - 1));
    assert_eq!(status(&catalog, "airports"), (TableStatus::Updating, vec![StreamStatus::Disabling]));
    catalog.apply(report(stream_ms));
    assert_eq!(status(&catalog, "airports"), (TableStatus::Active, vec![StreamStatus::Disabled]));
}

/// Applies a command as the catalog's leader logs it while the nodes `absent` are not alive.
fn take(catalog: &mut Catalog, absent: &[u64], command: Command) -> Outcome {
    let absent = absent.iter().copied().map(NodeId).collect();
    catalog.apply(Command::WithLiveness { absent, command: Box::new(command) })
}

fn create_command(table: &str, partitions: u32) -> Command {
    let partition = KeyAttribute { name: AttributeName::parse("id").expect("valid"), kind: KeyType::S };
    Command::CreateTable {
        name: name(table),
        key_schema: KeySchema { partition, sort: None },
        partitions,
        stream: None,
        retention_ms: 1000,
        options: Options::default(),
        now_ms: 100,
    }
}

fn replicas(catalog: &Catalog) -> Vec<Vec<u64>> {
    let ids = |partition: &Partition| partition.replicas.iter().map(|node| node.0).collect();
    catalog.partitions.values().map(ids).collect()
}

#[test]
fn nothing_is_done_before_the_cluster_is_founded() {
    let key = AccessKey { created_ms: 5, ..AccessKey::default() };
    for command in [
        Command::Join { address: "n2:1".to_owned(), zone: String::new(), nonce: 2, format: 2 },
        create_command("airports", 1),
        Command::PutAccessKey { id: "WT1".to_owned(), key },
        Command::Replicate,
    ] {
        let mut catalog = Catalog::default();
        assert_eq!(take(&mut catalog, &[], command), Outcome::Refused(Refusal::NotBootstrapped));
        assert_eq!(catalog, Catalog::default());
    }
}

#[test]
fn a_log_of_an_older_version_means_what_it_meant() {
    let mut catalog = Catalog::default();
    assert_eq!(create(&mut catalog, "early", 1, None), Outcome::Table(TableId(1)));
    let found = Command::Bootstrap {
        cluster_id: "c".to_owned(),
        secret: [7; 32],
        address: "n1:1".to_owned(),
        zone: String::new(),
        format: 0,
    };
    assert_eq!(take(&mut catalog, &[], found), Outcome::Node(NodeId(1)));
    let busy = catalog.apply(Command::DeleteTable { name: name("early"), now_ms: 500 });
    assert!(matches!(busy, Outcome::Refused(Refusal::TableBusy { .. })));
    create(&mut catalog, "later", 1, None);
    settle(&mut catalog, "later");
    for nonce in [2, 3] {
        catalog.apply(Command::Join { address: String::new(), zone: String::new(), nonce, format: 2 });
        catalog.apply(Command::Replicate);
        assert_eq!(replicas(&catalog)[1].len(), nonce as usize);
    }
    // The table was created before there were nodes; its partition gets replicas now.
    assert_eq!(replicas(&catalog)[0], [0; 0]);
    take(&mut catalog, &[], Command::Replicate);
    let early = &catalog.partitions[&GroupId(1)];
    assert_eq!((early.replicas.len(), early.initial_members), (3, 3));
}

#[test]
fn replicas_are_never_two() {
    let mut catalog = founded(2);
    take(&mut catalog, &[], create_command("airports", 8));
    settle(&mut catalog, "airports");
    let before = replicas(&catalog);
    assert!(before.iter().all(|replicas| replicas.len() == 1), "{before:?}");
    assert_eq!(
        before.iter().filter(|replicas| **replicas == [1]).count(),
        4,
        "both nodes hold some: {before:?}"
    );
    let grow = |catalog: &mut Catalog, absent: &[u64]| take(catalog, absent, Command::Replicate);
    grow(&mut catalog, &[]);
    assert_eq!(replicas(&catalog), before);
    catalog.apply(Command::Join { address: String::new(), zone: String::new(), nonce: 3, format: 2 });
    grow(&mut catalog, &[3]);
    assert_eq!(replicas(&catalog), before, "the third node is not there yet");
    grow(&mut catalog, &[]);
    for (replicas, before) in replicas(&catalog).iter().zip(&before) {
        assert_eq!((replicas.len(), replicas[0]), (3, before[0]), "{replicas:?}");
    }
    assert!(catalog.partitions.values().all(|partition| partition.initial_members == 1));
    catalog.apply(Command::Join { address: String::new(), zone: String::new(), nonce: 4, format: 2 });
    let three = replicas(&catalog);
    grow(&mut catalog, &[]);
    assert_eq!(replicas(&catalog), three, "a fourth adds nothing");
}

#[test]
fn two_replicas_of_an_older_version_become_three() {
    let mut catalog = founded(2);
    create(&mut catalog, "airports", 1, None);
    settle(&mut catalog, "airports");
    assert_eq!(replicas(&catalog)[0].len(), 2);
    take(&mut catalog, &[], Command::Replicate);
    assert_eq!(replicas(&catalog)[0].len(), 2);
    catalog.apply(Command::Join { address: String::new(), zone: String::new(), nonce: 3, format: 2 });
    take(&mut catalog, &[], Command::Replicate);
    assert_eq!((replicas(&catalog)[0].len(), replicas(&catalog)[0][2]), (3, 3));
}

#[test]
fn new_tables_are_placed_on_nodes_that_are_alive() {
    // Absent nodes of five; then the replicas of each partition, and how many of them are on absent nodes.
    for (absent, count, absent_max) in
        [(&[4, 5][..], 3, 0), (&[1, 2, 4][..], 3, 1), (&[1, 2, 4, 5][..], 1, 0)]
    {
        let mut catalog = founded(5);
        take(&mut catalog, absent, create_command("airports", 16));
        for replicas in replicas(&catalog) {
            let dead = replicas.iter().filter(|node| absent.contains(node)).count();
            assert_eq!((replicas.len(), dead), (count, absent_max), "{absent:?}: {replicas:?}");
            assert!(
                !absent.contains(&replicas[0]),
                "{absent:?}: {replicas:?} is to be led by an absent node"
            );
        }
    }
}

#[test]
fn a_table_that_never_got_into_use_can_be_deleted() {
    let mut catalog = founded(3);
    let delete = |catalog: &mut Catalog, table| {
        take(catalog, &[], Command::DeleteTable { name: name(table), now_ms: 500 })
    };
    take(&mut catalog, &[], create_command("plain", 2));
    assert_eq!(delete(&mut catalog, "plain"), Outcome::Table(TableId(1)));
    assert_eq!((catalog.tables.len(), catalog.partitions.len()), (0, 0));
    create(&mut catalog, "streamed", 2, Some(StreamViewType::NewImage));
    assert_eq!(delete(&mut catalog, "streamed"), Outcome::Table(TableId(2)));
    assert_eq!(catalog.table(&name("streamed")), None);
    catalog.apply(Command::Reap { now_ms: 1400 });
    assert_eq!(catalog.tables.len(), 1, "its stream may be read for a while");
    catalog.apply(Command::Reap { now_ms: 1600 });
    assert_eq!((catalog.tables.len(), catalog.partitions.len()), (0, 0));
}

#[test]
fn options_and_tags_are_changed_within_their_limits() {
    let mut catalog = founded(1);
    assert_eq!(create(&mut catalog, "airports", 1, None), Outcome::Table(TableId(1)));
    settle(&mut catalog, "airports");
    let options = |catalog: &Catalog| catalog.table(&name("airports")).expect("exists").options.clone();
    let update = |catalog: &mut Catalog, change| {
        catalog.apply(Command::UpdateOptions { name: name("airports"), change, now_ms: 700 })
    };
    let booked = |read| Billing::Provisioned(Throughput { read, write: 2 });
    let billing = |billing| OptionsChange { billing: Some(billing), ..OptionsChange::default() };
    assert_eq!(update(&mut catalog, billing(booked(1))), Outcome::Table(TableId(1)));
    let same = update(&mut catalog, billing(booked(1)));
    assert!(
        matches!(&same, Outcome::Refused(Refusal::Invalid(text)) if text.contains("will not change")),
        "{same:?}"
    );
    assert_eq!(update(&mut catalog, billing(booked(3))), Outcome::Table(TableId(1)));
    assert_eq!(options(&catalog).on_demand_ms, None);
    update(&mut catalog, billing(Billing::OnDemand));
    assert_eq!((options(&catalog).billing, options(&catalog).on_demand_ms), (Billing::OnDemand, Some(700)));
    // Tags: a change that would exceed the limit changes nothing.
    let tag = |catalog: &mut Catalog, from: usize, to: usize, remove: &[&str]| {
        let set = (from..to).map(|at| (format!("t{at}"), "v".to_owned())).collect();
        let remove = remove.iter().map(|key| (*key).to_owned()).collect();
        catalog.apply(Command::Tag { name: name("airports"), set, remove })
    };
    assert_eq!(tag(&mut catalog, 0, TAGS_MAX, &[]), Outcome::Table(TableId(1)));
    assert!(matches!(tag(&mut catalog, TAGS_MAX, TAGS_MAX + 1, &[]), Outcome::Refused(Refusal::Invalid(_))));
    assert_eq!(options(&catalog).tags.len(), TAGS_MAX);
    assert_eq!(tag(&mut catalog, TAGS_MAX, TAGS_MAX + 1, &["t0", "nowhere"]), Outcome::Table(TableId(1)));
    assert_eq!((options(&catalog).tags.len(), options(&catalog).tags.contains_key("t0")), (TAGS_MAX, false));
    // A protected table cannot be deleted.
    let protect = |yes| OptionsChange { deletion_protected: Some(yes), ..OptionsChange::default() };
    update(&mut catalog, protect(true));
    let delete =
        |catalog: &mut Catalog| catalog.apply(Command::DeleteTable { name: name("airports"), now_ms: 800 });
    assert_eq!(delete(&mut catalog), Outcome::Refused(Refusal::TableProtected));
    update(&mut catalog, protect(false));
    assert_eq!(delete(&mut catalog), Outcome::Table(TableId(1)));
}

#[test]
fn access_keys_are_kept_and_forgotten_and_never_shown() {
    let mut catalog = founded(1);
    let key = AccessKey {
        secret: crate::catalog::SecretText("sesame".to_owned()),
        created_ms: 5,
        ..AccessKey::default()
    };
    let put = Command::PutAccessKey { id: "WT1".to_owned(), key };
    assert!(!format!("{put:?}").contains("sesame"), "{put:?}");
    assert_eq!(catalog.apply(put), Outcome::Done);
    assert_eq!(catalog.access_keys["WT1"].secret.0, "sesame");
    let delete = || Command::DeleteAccessKey { id: "WT1".to_owned() };
    assert_eq!(catalog.apply(delete()), Outcome::Done);
    assert_eq!(catalog.apply(delete()), Outcome::Refused(Refusal::NoAccessKey("WT1".to_owned())));
}

#[test]
fn changes_of_throughput_are_remembered() {
    const DAY_MS: u64 = 86_400_000;
    let mut options = Options::default();
    let mut book = |read, write, now_ms| {
        let billing = Some(Billing::Provisioned(Throughput { read, write }));
        let change = OptionsChange { billing, ..OptionsChange::default() };
        options = options.changed(change, now_ms).expect("it is another throughput");
        (options.increased_ms, options.decreased_ms, options.decreases_on(now_ms))
    };
    assert_eq!(book(5, 5, 1), (None, None, 0));
    assert_eq!(book(6, 5, 2), (Some(2), None, 0));
    assert_eq!(book(7, 4, 3), (Some(3), Some(3), 1));
    assert_eq!(book(1, 1, 4), (Some(3), Some(4), 2));
    assert_eq!(book(1, 2, DAY_MS), (Some(DAY_MS), Some(4), 0));
    assert_eq!(book(1, 1, DAY_MS + 1), (Some(DAY_MS), Some(DAY_MS + 1), 1));
}
