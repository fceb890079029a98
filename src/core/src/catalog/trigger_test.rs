//! Tests of the catalog's triggers.

use super::*;
use crate::catalog::{Command, LeaderReport, Options};
use crate::delivery::BatchProgress;
use crate::model::{AttributeName, KeyAttribute, KeySchema, KeyType, StreamViewType, id::GroupId};

const GROUP: GroupId = GroupId(1);

fn shard(stream_ms: u64) -> ShardKey {
    ShardKey { stream_ms, group: GROUP }
}

fn name() -> TableName {
    TableName::parse("orders").expect("valid")
}

/// A catalog with a table of one partition, whose stream is on, and the `stream_ms` of that stream.
fn with_stream() -> (Catalog, u64) {
    let mut catalog = Catalog::default();
    catalog.apply(Command::Bootstrap {
        cluster_id: "c".to_owned(),
        secret: [7; 32],
        address: "n1:1".to_owned(),
        zone: String::new(),
        format: 0,
    });
    let partition = KeyAttribute { name: AttributeName::parse("id").expect("valid"), kind: KeyType::S };
    catalog.apply(Command::CreateTable {
        name: name(),
        key_schema: KeySchema { partition, sort: None },
        partitions: 1,
        stream: Some(StreamViewType::KeysOnly),
        retention_ms: 1000,
        options: Options::default(),
        now_ms: 100,
    });
    let stream_ms = catalog.table(&name()).expect("exists").streams[0].stream_ms;
    report(&mut catalog, &[(stream_ms, 1, None)], None);
    (catalog, stream_ms)
}

fn report(catalog: &mut Catalog, shards: &[(u64, u64, Option<u64>)], trimmed: Option<u64>) {
    let newest_stream_ms =
        catalog.tables.values().flat_map(|it| it.streams.last()).map(|it| it.stream_ms).max();
    let report = LeaderReport {
        group: GROUP,
        node: NodeId(1),
        term: 1,
        shards: shards.to_vec(),
        newest_stream_ms: newest_stream_ms.unwrap_or(0),
        trimmed,
        lineage: Default::default(),
    };
    catalog.apply(Command::Report(vec![report]));
}

fn new(id: u128, stream_ms: u64, target: &str) -> NewTrigger {
    NewTrigger {
        id: TriggerId(id),
        table: name(),
        streams: Streams::Since(stream_ms),
        target: target.to_owned(),
        function: None,
        settings: Settings::default(),
        enabled: true,
        start: StartingPosition::Latest,
        starts: BTreeMap::from([(shard(stream_ms), ShardStart::At(Cursor { index: 5, ordinal: 0 }))]),
        now_ms: 200,
        tags: BTreeMap::new(),
    }
}

fn change(catalog: &mut Catalog, command: TriggerCommand) -> Outcome {
    catalog.apply(Command::Trigger(command))
}

fn create(catalog: &mut Catalog, new: NewTrigger) -> Outcome {
    change(catalog, TriggerCommand::Create(Box::new(new)))
}

fn claim(catalog: &mut Catalog, id: u128, stream_ms: u64, node: u64) -> ShardProgress {
    let claim = TriggerCommand::Claim { id: TriggerId(id), shard: shard(stream_ms), node: NodeId(node) };
    match change(catalog, claim) {
        Outcome::Claimed(claim) => claim.progress,
        outcome => panic!("not claimed: {outcome:?}"),
    }
}

fn store_progress(
    catalog: &mut Catalog,
    id: u128,
    stream_ms: u64,
    progress: &ShardProgress,
) -> ShardProgress {
    let shard = shard(stream_ms);
    let report = ProgressReport { id: TriggerId(id), shard, progress: progress.clone() };
    assert_eq!(change(catalog, TriggerCommand::Progress(vec![report])), Outcome::Done);
    catalog.triggers[&TriggerId(id)].shards[&shard].clone()
}

fn lanes(indexes: &[u64]) -> Vec<LaneProgress> {
    let lane = |index: &u64| LaneProgress::at(Some(Cursor { index: *index, ordinal: 0 }));
    indexes.iter().map(lane).collect()
}

#[test]
fn only_the_last_claim_can_store_progress() {
    let (mut catalog, stream_ms) = with_stream();
    assert_eq!(create(&mut catalog, new(1, stream_ms, "http://a")), Outcome::Trigger(TriggerId(1)));
    let first = claim(&mut catalog, 1, stream_ms, 1);
    assert_eq!((first.epoch, &first.lanes), (1, &lanes(&[5])));
    let moved = ShardProgress { lanes: lanes(&[8]), ..first.clone() };
    assert_eq!(store_progress(&mut catalog, 1, stream_ms, &moved), moved);
    let second = claim(&mut catalog, 1, stream_ms, 2);
    assert_eq!((second.epoch, second.node, &second.lanes), (2, Some(NodeId(2)), &lanes(&[8])));
    let late = ShardProgress { lanes: lanes(&[9]), ..first };
    assert_eq!(store_progress(&mut catalog, 1, stream_ms, &late), second, "it was claimed by another since");
}

#[test]
fn a_rewind_voids_claims() {
    let (mut catalog, stream_ms) = with_stream();
    create(&mut catalog, new(1, stream_ms, "http://a"));
    let claimed = claim(&mut catalog, 1, stream_ms, 1);
    let rewind = TriggerCommand::Rewind { id: TriggerId(1), starts: BTreeMap::new(), now_ms: 300 };
    assert_eq!(change(&mut catalog, rewind), Outcome::Trigger(TriggerId(1)));
    let stored =
        store_progress(&mut catalog, 1, stream_ms, &ShardProgress { lanes: lanes(&[50]), ..claimed });
    assert_eq!(stored.lanes, [LaneProgress::default()], "at the trim horizon");
    assert_eq!(catalog.triggers[&TriggerId(1)].updated_ms, 300);
}

#[test]
fn a_late_claim_does_not_outrank_the_progress_in_the_log() {
    let (mut catalog, stream_ms) = with_stream();
    catalog.apply(Command::SetNodeFormat { node: NodeId(1), format: format::TURNS });
    create(&mut catalog, NewTrigger { starts: BTreeMap::new(), ..new(1, stream_ms, "http://a") });
    assert_eq!([2, 1].map(|node| claim(&mut catalog, 1, stream_ms, node).epoch), [1, 1]);
}

#[test]
fn lanes_are_joined_when_their_number_changes() {
    let (mut catalog, stream_ms) = with_stream();
    create(&mut catalog, new(1, stream_ms, "http://a"));
    let claimed = claim(&mut catalog, 1, stream_ms, 1);
    let mut progress = ShardProgress { lanes: lanes(&[9, 7, 8]), ..claimed };
    progress.lanes[0].pending.push(BatchProgress {
        to: Cursor { index: 12, ordinal: 0 },
        attempts: 1,
        calls: 1,
    });
    store_progress(&mut catalog, 1, stream_ms, &progress);
    let update = |from, to| TriggerCommand::Update {
        id: TriggerId(1),
        target: None,
        settings: Some(Box::new(SettingsChange { from, to })),
        enabled: None,
        tags: BTreeMap::new(),
        now_ms: 300,
    };
    let larger = Settings { batch_size: 7, ..Settings::default() };
    change(&mut catalog, update(Settings::default(), larger.clone()));
    assert_eq!(catalog.triggers[&TriggerId(1)].shards[&shard(stream_ms)], progress, "as many as before");
    let wider = Settings { parallel: 2, ..larger.clone() };
    let refused = change(&mut catalog, update(Settings::default(), wider.clone()));
    assert_eq!(
        refused,
        Outcome::Refused(Refusal::TriggerChanged(TriggerId(1))),
        "it is based on older settings"
    );
    assert_eq!(catalog.triggers[&TriggerId(1)].settings, larger);
    change(&mut catalog, update(larger.clone(), wider.clone()));
    assert_eq!(change(&mut catalog, update(larger, wider)), Outcome::Trigger(TriggerId(1)), "repeated");
    let last = ShardProgress { lanes: lanes(&[9, 8, 8]), ..progress.clone() };
    assert_eq!(
        store_progress(&mut catalog, 1, stream_ms, &last),
        last,
        "a running delivery may still report"
    );
    let joined = claim(&mut catalog, 1, stream_ms, 1);
    assert_eq!(joined.lanes, lanes(&[8]), "the lowest");
    assert_eq!(
        store_progress(&mut catalog, 1, stream_ms, &progress),
        joined,
        "the old lanes do not come back"
    );
}

#[test]
fn a_stream_feeds_a_function_once() {
    let (mut catalog, stream_ms) = with_stream();
    create(&mut catalog, new(1, stream_ms, "http://a"));
    let Outcome::Refused(refusal) = create(&mut catalog, new(2, stream_ms, "http://a")) else {
        panic!("twice")
    };
    let id = "00000000-0000-0000-0000-000000000001";
    let arn = "arn:aws:dynamodb:us-east-1:000000000000:table/orders/stream/1970-01-01T00:00:00.100";
    assert_eq!(
        refusal.to_string(),
        format!(
            "The event source arn (\" {arn} \") and function (\" http://a \") provided mapping already exists. Please \
             update or delete the existing mapping with UUID {id}"
        )
    );
    assert_eq!(create(&mut catalog, new(3, stream_ms, "http://b")), Outcome::Trigger(TriggerId(3)));
    for other in 4.. {
        match create(&mut catalog, new(other, stream_ms, &format!("http://{other}"))) {
            Outcome::Trigger(_) => {}
            refused => {
                assert_eq!(catalog.triggers.len(), TRIGGERS_PER_TABLE_MAX, "{refused:?}");
                break;
            }
        }
    }
    assert!(matches!(
        create(&mut catalog, new(5, stream_ms + 1, "http://a")),
        Outcome::Refused(Refusal::NoTable(_))
    ));
}

#[test]
fn a_later_stream_waits_for_the_earlier_one() {
    let (mut catalog, first_ms) = with_stream();
    create(&mut catalog, new(1, first_ms, "http://a"));
    for stream in [None, Some(StreamViewType::NewImage)] {
        assert!(matches!(
            catalog.apply(Command::UpdateStream { name: name(), stream, now_ms: 500 }),
            Outcome::Table(_)
        ));
        report(&mut catalog, &[(first_ms, 1, Some(9))], None);
    }
    let second_ms = catalog.table(&name()).expect("exists").streams[1].stream_ms;
    report(&mut catalog, &[(first_ms, 1, Some(9)), (second_ms, 10, None)], None);
    let may_begin = |catalog: &Catalog, stream_ms| {
        let table = catalog.table(&name()).expect("exists");
        catalog.triggers[&TriggerId(1)].readable_shards(table).contains(&shard(stream_ms))
    };
    assert!(may_begin(&catalog, first_ms));
    assert!(!may_begin(&catalog, second_ms));
    let claimed = claim(&mut catalog, 1, first_ms, 1);
    store_progress(&mut catalog, 1, first_ms, &ShardProgress { is_done: true, ..claimed });
    assert!(may_begin(&catalog, second_ms));
    assert_eq!(claim(&mut catalog, 1, second_ms, 1).lanes, [LaneProgress::default()], "from its beginning");
    let only = NewTrigger { streams: Streams::Only(first_ms), ..new(2, first_ms, "http://b") };
    create(&mut catalog, only);
    let table = catalog.table(&name()).expect("exists");
    assert_eq!(catalog.triggers[&TriggerId(2)].streams.shards(table).collect::<Vec<_>>(), [shard(first_ms)]);
}

#[test]
fn triggers_are_removed_with_their_streams() {
    let (mut catalog, stream_ms) = with_stream();
    create(&mut catalog, new(1, stream_ms, "http://a"));
    catalog.apply(Command::DeleteTable { name: name(), now_ms: 600 });
    report(&mut catalog, &[(stream_ms, 1, Some(9))], None);
    assert_eq!(catalog.triggers.len(), 1, "what is left of the stream is delivered");
    report(&mut catalog, &[], Some(9));
    catalog.apply(Command::Reap { now_ms: 5000 });
    assert_eq!((catalog.tables.len(), catalog.triggers.len()), (0, 0));
}

/// The progress of a shard that gave records up at `at_ms`.
fn given_up(at_ms: u64) -> ShardProgress {
    ShardProgress { trouble: Some(Trouble::new("no".to_owned(), at_ms)), ..ShardProgress::default() }
}

/// The time of the trouble that a trigger with these shards shows.
fn trouble_ms(shards: &[ShardProgress]) -> Option<u64> {
    let (mut catalog, stream_ms) = with_stream();
    create(&mut catalog, new(1, stream_ms, "http://a"));
    let mut trigger = catalog.triggers[&TriggerId(1)].clone();
    let keys = (1..).map(|group| ShardKey { stream_ms, group: GroupId(group) });
    trigger.shards = keys.zip(shards.iter().cloned()).collect();
    trigger.trouble().map(|trouble| trouble.at_ms)
}

#[test]
fn records_that_a_finished_shard_gave_up_are_trouble_while_others_go_on() {
    assert_eq!(trouble_ms(&[given_up(300), given_up(200)]), Some(300));
    let done = ShardProgress { is_done: true, ..given_up(300) };
    assert_eq!(trouble_ms(&[done.clone(), given_up(200)]), Some(300));
    let delivered = ShardProgress { delivered_ms: Some(301), ..ShardProgress::default() };
    assert_eq!(trouble_ms(&[done.clone(), delivered]), None);
    assert_eq!(trouble_ms(&[done]), None);
}

#[test]
fn discarded_records_are_no_trouble_after_a_later_delivery() {
    let delivered = |at_ms| ShardProgress { delivered_ms: Some(at_ms), ..ShardProgress::default() };
    assert_eq!(trouble_ms(&[given_up(300), delivered(299)]), Some(300));
    assert_eq!(trouble_ms(&[given_up(300), delivered(301)]), None);
    let waiting = ShardProgress { oldest_ms: Some(100), ..given_up(300) };
    assert_eq!(trouble_ms(&[waiting, delivered(301)]), Some(300), "its records still wait");
    let mut tried = given_up(300);
    tried.trouble.as_mut().expect("there").attempts = 1;
    assert_eq!(trouble_ms(&[tried, delivered(301)]), Some(300), "it is tried again");
}

#[test]
fn redriven_records_are_no_trouble() {
    let (mut catalog, stream_ms) = with_stream();
    create(&mut catalog, new(1, stream_ms, "http://a"));
    let claimed = claim(&mut catalog, 1, stream_ms, 1);
    let progress = ShardProgress { epoch: claimed.epoch, lanes: lanes(&[8]), ..given_up(300) };
    store_progress(&mut catalog, 1, stream_ms, &progress);
    assert!(catalog.triggers[&TriggerId(1)].trouble().is_some());
    // The command comes from a node with a slow clock: 250 is before the trouble at 300.
    let redriven = TriggerCommand::Redriven { id: TriggerId(1), now_ms: 250 };
    assert_eq!(change(&mut catalog, redriven), Outcome::Done);
    assert_eq!(catalog.triggers[&TriggerId(1)].trouble(), None);
    store_progress(&mut catalog, 1, stream_ms, &ShardProgress { lanes: lanes(&[9]), ..progress.clone() });
    assert_eq!(catalog.triggers[&TriggerId(1)].trouble(), None, "the delivery only moved on");
    store_progress(&mut catalog, 1, stream_ms, &ShardProgress { trouble: given_up(400).trouble, ..progress });
    assert!(catalog.triggers[&TriggerId(1)].trouble().is_some(), "more is given up");
}

#[test]
fn tags_are_set_and_removed_one_by_one() {
    let (mut catalog, first_ms) = with_stream();
    let tagged =
        NewTrigger { tags: BTreeMap::from([("a".to_owned(), "1".to_owned())]), ..new(1, first_ms, "f") };
    assert_eq!(create(&mut catalog, tagged), Outcome::Trigger(TriggerId(1)));
    let tag = |tags: &[(&str, Option<&str>)]| TriggerCommand::Update {
        id: TriggerId(1),
        target: None,
        settings: None,
        enabled: None,
        tags: tags.iter().map(|(key, value)| ((*key).to_owned(), value.map(str::to_owned))).collect(),
        now_ms: 9,
    };
    let revision = catalog.triggers[&TriggerId(1)].revision;
    change(&mut catalog, tag(&[("a", None), ("b", Some("2"))]));
    let trigger = &catalog.triggers[&TriggerId(1)];
    assert_eq!(trigger.tags, BTreeMap::from([("b".to_owned(), "2".to_owned())]));
    assert_eq!(trigger.revision, revision, "deliveries go on");
    let many: Vec<String> = (0..TAGS_MAX).map(|n| n.to_string()).collect();
    let many: Vec<_> = many.iter().map(|key| (key.as_str(), Some("x"))).collect();
    assert!(
        matches!(change(&mut catalog, tag(&many)), Outcome::Refused(Refusal::Invalid(_))),
        "one too many"
    );
}

#[test]
fn a_function_fails_from_its_first_failure_after_a_delivery() {
    let first = Trouble::new("no".to_owned(), 1000);
    let second = Trouble::new("no".to_owned(), 5000).following(Some(&first));
    let third = Trouble::new("no".to_owned(), 9000).following(Some(&second));
    let failing_ms = |trouble: &Trouble, oldest_ms, now_ms| {
        ShardProgress { trouble: Some(trouble.clone()), oldest_ms, ..ShardProgress::default() }
            .failing_ms(now_ms)
    };
    assert_eq!(failing_ms(&third, Some(1), 1_000_000), 999_000);
    assert_eq!(failing_ms(&third, None, 10_000), 9000);
    assert_eq!(failing_ms(&third, None, 1_000_000), 0, "its last record was given up long ago");
    let over = Trouble { is_over: true, ..third };
    assert_eq!(failing_ms(&over, Some(1), 10_000), 0);
    assert_eq!(failing_ms(&Trouble::new("no".to_owned(), 9500).following(Some(&over)), Some(1), 10_000), 500);
}

#[test]
fn a_stream_that_expires_without_a_record_is_no_loss() {
    let is_lost = |changes_end| {
        let (mut catalog, stream_ms) = with_stream();
        catalog.format = format::NEWEST;
        create(
            &mut catalog,
            NewTrigger { streams: Streams::Since(stream_ms), ..new(1, stream_ms, "http://a") },
        );
        for stream in catalog.tables.values_mut().flat_map(|table| &mut table.streams) {
            stream.ended_ms = Some(600);
            for shard in stream.shards.values_mut() {
                shard.opened = 4;
                shard.closed = Some(9);
                shard.trimmed = true;
                shard.changes_end = changes_end;
            }
        }
        catalog.apply(Command::Reap { now_ms: 5000 });
        assert!(catalog.tables.values().all(|table| table.streams.is_empty()));
        catalog.triggers[&TriggerId(1)].lost_ms.is_some()
    };
    assert!(!is_lost(Some(Cursor::after_entry(4))));
    assert!(is_lost(Some(Cursor { index: 5, ordinal: 1 })));
    assert!(is_lost(None), "an unknown end is no evidence");
}
