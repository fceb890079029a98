//! Each test writes a log and the records of its readers, and says which changes a restore finds due.

use super::*;
use crate::{
    archive::push_entry,
    catalog::{
        Consumer, ConsumerShard, ConsumerStart, ShardPosition, ShardProgress, StartingPosition, Streams,
        Trigger,
    },
    delivery::{CopyProgress, LaneProgress, Settings},
    model::{
        format,
        id::{TransactionId, TriggerId},
    },
    partition::{
        Change, DueChanges, SideEffects, TransactionPart,
        entry::{Encoder, encode_control},
    },
};

const SOURCE: TableId = TableId(1);
const TARGET: TableId = TableId(9);
const STREAM_MS: u64 = 5;
const PARENT: GroupId = GroupId(1);
const CHILD: GroupId = GroupId(2);
const TRIGGER: TriggerId = TriggerId(0x7700);
const CONSUMER: &str = "billing";
/// Changes before 890 have expired.
const MOMENT_MS: u64 = 1000;
const RETENTION_MS: u64 = 100;
const ATTEMPT: u64 = 42;

fn shard(group: GroupId) -> ShardKey {
    ShardKey { stream_ms: STREAM_MS, group }
}

fn at(index: u64) -> Option<Cursor> {
    Some(Cursor { index, ordinal: 0 })
}

/// The hash of an item is the code of its name, so `a` and `b` are in different lanes.
fn key(table: TableId, name: char) -> Bytes {
    stored_in(Space::Items, table, &[&u64::from(name).to_be_bytes()[..], &[name as u8]].concat())
}

fn change(name: char) -> Change {
    let stored = Some(Bytes::from_static(b"12345678item"));
    Change {
        key: key(SOURCE, name),
        growth: 0,
        version_before: None,
        call: None,
        old: None,
        stored,
        is_expiry: false,
        writer: None,
    }
}

fn lanes(indexes: &[u64]) -> ShardProgress {
    ShardProgress {
        lanes: indexes.iter().map(|index| LaneProgress::at(at(*index))).collect(),
        ..ShardProgress::default()
    }
}

fn consumer_checkpoint(group: GroupId, index: u64, number: u64) -> (ReaderId, Checkpoint) {
    let id = ConsumerShard::reader_id(SOURCE, CONSUMER, 0) ^ u128::from(group.0);
    let position = format::encode(&ShardPosition::At(at(index))).into();
    (ReaderId { id, stream_ms: STREAM_MS }, Checkpoint { epoch: 1, position, number })
}

/// Every shard is opened at index 0, and the entries of a log are numbered from 1.
#[derive(Default)]
struct Scene {
    readers: Readers,
    logs: BTreeMap<GroupId, Vec<Bytes>>,
    /// How many of the parent's first entries the archive lacks.
    missing: u64,
    /// Where the records in those entries end.
    missing_records_end: Option<Cursor>,
    /// Whether the archive goes on long after the moment.
    is_earlier: bool,
}

impl Scene {
    fn new(groups: &[GroupId]) -> Self {
        let mut scene = Self::default();
        for group in groups {
            let parent = (*group == CHILD).then_some(PARENT);
            let archived = ArchivedShard {
                opened: 0,
                closed: None,
                parent,
                reader_salt: group.0.into(),
                follows_pause: false,
            };
            scene.readers.shards.insert(shard(*group), archived);
            scene.logs.insert(*group, Vec::new());
        }
        scene
    }

    fn trigger(&mut self) -> &mut Trigger {
        let shards = self.readers.shards.keys().map(|shard| (*shard, lanes(&[1]))).collect();
        self.readers.triggers.push(Trigger {
            id: TRIGGER,
            table: SOURCE,
            streams: Streams::Since(STREAM_MS),
            target: "http://function".to_owned(),
            function: None,
            settings: Settings::default(),
            enabled: true,
            start: StartingPosition::Latest,
            created_ms: 0,
            updated_ms: 0,
            revision: 0,
            shards,
            tags: [("Name".to_owned(), "verify".to_owned())].into(),
            lost_ms: None,
            dropped: None,
            recovered_ms: None,
            lacks_secrets: false,
            due: None,
            former_ids: Vec::new(),
        });
        self.readers.triggers.last_mut().unwrap()
    }

    fn consumer(&mut self, epoch: u64, position: ShardPosition) -> &mut Consumer {
        let state =
            ConsumerShard { epoch, owner: None, assignee: None, position, gap_at: None, recovered_at: None };
        let consumer = Consumer {
            streams: Streams::Since(STREAM_MS),
            start: ConsumerStart::Latest,
            created_ms: 0,
            members: BTreeMap::new(),
            shards: self.readers.shards.keys().map(|shard| (*shard, state.clone())).collect(),
            transactions: false,
            has_missed_stream: false,
            due: None,
            sink: None,
            sink_retry_count: None,
            lost_ms: None,
            filters: None,
            wants_all_attributes: false,
        };
        self.readers.consumers.entry(CONSUMER.to_owned()).or_insert(consumer)
    }

    fn log(&mut self, group: GroupId, entry: Bytes) {
        self.logs.get_mut(&group).unwrap().push(entry);
    }

    /// Logs one entry for each of the named items.
    fn write(&mut self, group: GroupId, time_ms: u64, names: &str) {
        for name in names.chars() {
            let mut encoder = Encoder::new(1, time_ms).with_salt(Some(7));
            encoder.push(&change(name));
            self.log(group, encoder.finish());
        }
    }

    fn store(&mut self, group: GroupId, time_ms: u64, (reader, checkpoint): (ReaderId, Checkpoint)) {
        self.log(group, encode_control(1, time_ms, &Control::Progress(vec![(reader, Some(checkpoint))])));
    }

    fn deliver(&mut self, group: GroupId, time_ms: u64, progress: &ShardProgress) {
        let reader = ReaderId { id: TRIGGER.0 ^ u128::from(group.0), stream_ms: STREAM_MS };
        let checkpoint =
            Checkpoint { epoch: progress.epoch, position: format::encode(progress).into(), number: 0 };
        self.store(group, time_ms, (reader, checkpoint));
    }

    /// Runs both passes, with one chunk for each entry.
    fn search(&self) -> (Vec<DueChange>, RestoredReaders) {
        let scope = Scope {
            source: SOURCE,
            target: TARGET,
            stream_ms: STREAM_MS,
            time_ms: MOMENT_MS,
            retention_ms: RETENTION_MS,
            is_latest: !self.is_earlier,
        };
        let log_of = |(group, entries): (&GroupId, &Vec<Bytes>)| {
            let span = Span {
                group: *group,
                after: if *group == PARENT { self.missing } else { 0 },
                last: entries.len() as u64,
            };
            ArchivedLog {
                span,
                begins_ms: (*group == PARENT).then_some(900),
                parent: (*group == CHILD).then_some(PARENT),
                earlier_records_end: self.missing_records_end,
            }
        };
        let logs: Vec<ArchivedLog> = self.logs.iter().map(log_of).collect();
        let mut search = Search::new(scope, self.readers.clone(), &logs);
        let chunk = |group: GroupId, index: u64| {
            let mut chunk = Vec::new();
            push_entry(&mut chunk, index, &self.logs[&group][index as usize - 1]);
            Bytes::from(chunk)
        };
        for Span { group, after, last } in logs.iter().rev().map(|log| log.span) {
            for index in (after + 1..=last).rev() {
                if search.first_needed(group).is_some_and(|first| first <= index) {
                    search.read_backward(group, chunk(group, index), index..=index).unwrap();
                }
            }
        }
        let mut due = Vec::new();
        for Span { group, after, last } in logs.iter().map(|log| log.span) {
            let first = search.first_needed(group).unwrap_or(u64::MAX);
            for index in first.max(after + 1)..=last {
                due.extend(search.due_in(group, chunk(group, index), index..=index).unwrap());
            }
        }
        (due, search.restored(&logs, ATTEMPT))
    }

    /// The names of the items whose changes are due for a reader, in order.
    fn due_for(&self, slot: u8) -> String {
        let (due, _) = self.search();
        let of_reader =
            due.iter().filter(|change| change.is_for(DueTicket { attempt: ATTEMPT, slot }, ATTEMPT));
        of_reader.map(|change| char::from(*change.key.last().unwrap())).collect()
    }

    fn consumer_has_gap(&self) -> bool {
        let (_, restored) = self.search();
        restored.consumers[0].2.has_gap
    }

    fn notes(&self) -> String {
        let (_, restored) = self.search();
        restored.notes.join("; ")
    }
}

#[test]
fn a_trigger_gets_what_follows_its_checkpoint_up_to_the_moment() {
    let mut scene = Scene::new(&[PARENT]);
    scene.trigger();
    scene.write(PARENT, 950, "abc");
    scene.deliver(PARENT, 960, &lanes(&[2]));
    scene.write(PARENT, MOMENT_MS, "d");
    scene.write(PARENT, MOMENT_MS + 1, "e");
    scene.deliver(PARENT, MOMENT_MS + 2, &lanes(&[7]));
    assert_eq!(scene.due_for(0), "bcd");
    assert_eq!(scene.notes(), "");
}

#[test]
fn a_due_change_keeps_its_event_id_and_time_and_gets_a_key_of_the_new_table() {
    let mut scene = Scene::new(&[PARENT]);
    scene.trigger();
    scene.write(PARENT, 950, "a");
    let (due, _) = scene.search();
    assert_eq!(due[0].event_id, event_id(PARENT, at(1).unwrap(), Some(7)));
    assert_eq!((due[0].committed_ms, &due[0].key), (950, &key(TARGET, 'a')));
}

#[test]
fn each_lane_and_each_reader_has_its_own_position() {
    let mut scene = Scene::new(&[PARENT]);
    scene.trigger();
    scene.consumer(1, ShardPosition::At(at(1)));
    scene.write(PARENT, 950, "abcd");
    scene.deliver(PARENT, 960, &lanes(&[1, 5]));
    scene.store(PARENT, 960, consumer_checkpoint(PARENT, 3, 0));
    assert_eq!(scene.due_for(0), "bd");
    assert_eq!(scene.due_for(1), "cd");
}

#[test]
fn a_rewind_outranks_earlier_checkpoints() {
    let mut scene = Scene::new(&[PARENT, CHILD]);
    scene.trigger().shards.values_mut().for_each(|progress| progress.epoch = 1 << 32);
    scene.write(PARENT, 950, "ab");
    scene.write(CHILD, 960, "c");
    scene.deliver(CHILD, 970, &lanes(&[2]));
    assert_eq!(scene.due_for(0), "abc");
}

#[test]
fn a_parent_comes_first_unless_the_reader_has_begun_its_child() {
    let mut scene = Scene::new(&[PARENT, CHILD]);
    scene.trigger();
    scene.write(PARENT, 950, "ab");
    scene.write(CHILD, 960, "cd");
    assert_eq!(scene.due_for(0), "abcd");
    scene.deliver(CHILD, 970, &lanes(&[2]));
    assert_eq!(scene.due_for(0), "d");
}

#[test]
fn a_consumer_s_checkpoint_in_a_split_shard_is_found_in_the_child_s_log() {
    let mut scene = Scene::new(&[PARENT, CHILD]);
    scene.consumer(1, ShardPosition::At(at(1)));
    scene.write(PARENT, 950, "ab");
    scene.write(CHILD, 960, "c");
    scene.store(CHILD, 970, consumer_checkpoint(PARENT, 2, 0));
    assert_eq!(scene.due_for(0), "bc");
}

#[test]
fn a_consumer_that_has_left_is_where_the_manifest_says_unless_it_acknowledges_in_transactions() {
    for (has_transactions, due) in [(false, "c"), (true, "bc")] {
        let mut scene = Scene::new(&[PARENT]);
        scene.consumer(2, ShardPosition::At(at(3))).transactions = has_transactions;
        scene.write(PARENT, 950, "abc");
        scene.store(PARENT, 960, consumer_checkpoint(PARENT, 2, 1));
        assert_eq!(scene.due_for(0), due);
    }
}

#[test]
fn a_transaction_and_its_acknowledgement_count_at_their_commit() {
    for (committed_ms, due) in [(MOMENT_MS, "b"), (MOMENT_MS + 1, "a")] {
        let mut scene = Scene::new(&[PARENT]);
        scene.consumer(1, ShardPosition::At(at(1))).transactions = true;
        scene.write(PARENT, 950, "a");
        let (reader, checkpoint) = consumer_checkpoint(PARENT, 2, 1);
        let part = TransactionPart {
            transaction: TransactionId(3),
            first: 0,
            count: 1,
            total: 2,
            committed_ms: Some(committed_ms),
        };
        let side_effects = SideEffects {
            parts: vec![part],
            readers: vec![(reader, checkpoint)],
            readers_committed_ms: vec![(reader, committed_ms)],
            ..SideEffects::default()
        };
        let mut encoder = Encoder::new(1, MOMENT_MS + 5);
        encoder.push_step(&[change('b')], side_effects);
        scene.log(PARENT, encoder.finish());
        assert_eq!(scene.due_for(0), due);
    }
}

#[test]
fn a_shard_that_was_finished_only_after_the_moment_is_still_due() {
    let mut scene = Scene::new(&[PARENT]);
    scene.is_earlier = true;
    scene.trigger().shards.values_mut().for_each(|progress| progress.is_done = true);
    scene.consumer(2, ShardPosition::Done);
    scene.write(PARENT, 950, "abc");
    assert_eq!([scene.due_for(0), scene.due_for(1)], ["abc", "abc"]);
    scene.deliver(PARENT, 960, &lanes(&[2]));
    scene.store(PARENT, 960, consumer_checkpoint(PARENT, 3, 0));
    assert_eq!([scene.due_for(0), scene.due_for(1)], ["bc", "c"]);
}

#[test]
fn a_shard_that_the_catalog_has_forgotten_since_is_still_due() {
    let mut scene = Scene::new(&[PARENT]);
    scene.trigger().shards.clear();
    scene.readers.shards.clear();
    scene.write(PARENT, 950, "abc");
    scene.deliver(PARENT, 960, &lanes(&[2]));
    assert_eq!(scene.due_for(0), "bc");
}

#[test]
fn a_checkpoint_that_is_repeated_for_the_archive_counts() {
    let mut scene = Scene::new(&[PARENT]);
    scene.consumer(1, ShardPosition::At(at(1))).transactions = true;
    scene.write(PARENT, 950, "abc");
    let known = Control::KnownCheckpoints { as_of_ms: 950, known: vec![consumer_checkpoint(PARENT, 3, 1)] };
    scene.log(PARENT, encode_control(1, MOMENT_MS + 1, &known));
    assert_eq!(scene.due_for(0), "c");
}

#[test]
fn a_late_checkpoint_of_a_lower_version_does_not_count() {
    let mut scene = Scene::new(&[PARENT]);
    scene.consumer(1, ShardPosition::At(at(1))).transactions = true;
    scene.write(PARENT, 950, "abc");
    scene.store(PARENT, 960, consumer_checkpoint(PARENT, 3, 2));
    scene.store(PARENT, 970, consumer_checkpoint(PARENT, 2, 1));
    assert_eq!(scene.due_for(0), "c");
}

#[test]
fn changes_that_had_expired_are_a_gap_only_for_a_reader_that_lacked_them() {
    let mut scene = Scene::new(&[PARENT]);
    scene.trigger();
    scene.consumer(1, ShardPosition::At(at(1)));
    scene.write(PARENT, 800, "ab");
    scene.store(PARENT, 810, consumer_checkpoint(PARENT, 3, 0));
    scene.write(PARENT, 950, "c");
    assert_eq!([scene.due_for(0), scene.due_for(1)], ["c", "c"]);
    assert_eq!(scene.notes(), "trigger verify has a gap: changes had expired before it got them");
}

#[test]
fn a_reader_that_was_before_the_beginning_of_the_archive_is_named() {
    let mut scene = Scene::new(&[PARENT]);
    scene.trigger();
    scene.write(PARENT, 950, "abc");
    scene.missing = 1;
    assert_eq!(scene.due_for(0), "bc");
    assert!(scene.notes().starts_with("trigger verify may lack changes"), "{}", scene.notes());
    scene.deliver(PARENT, 960, &lanes(&[2]));
    assert_eq!(scene.notes(), "");
}

#[test]
fn a_reader_that_had_every_record_before_the_archive_began_is_not_named() {
    let mut scene = Scene::new(&[PARENT]);
    scene.trigger();
    scene.write(PARENT, 950, "a");
    scene.deliver(PARENT, 951, &lanes(&[2]));
    scene.deliver(PARENT, 960, &lanes(&[2]));
    scene.missing = 2;
    scene.missing_records_end = Some(Cursor { index: 1, ordinal: 1 });
    assert_eq!(scene.notes(), "");
    scene.missing_records_end = Some(Cursor { index: 2, ordinal: 1 });
    assert!(scene.notes().starts_with("trigger verify may lack changes"), "{}", scene.notes());
}

#[test]
fn changes_that_an_earlier_restore_has_brought_stay_due_for_their_readers_only() {
    let mut scene = Scene::new(&[PARENT]);
    scene.trigger();
    scene.write(PARENT, 950, "ab");
    let (changes, _) = scene.search();

    let mut again = Scene::new(&[PARENT]);
    again.trigger().due = Some(DueTicket { attempt: ATTEMPT, slot: 0 });
    again.consumer(1, ShardPosition::At(at(1)));
    for attempt in [ATTEMPT - 1, ATTEMPT] {
        again.log(
            PARENT,
            encode_control(1, 960, &Control::Due(DueChanges { attempt, changes: changes.clone() })),
        );
    }
    again.write(PARENT, 970, "c");
    assert_eq!([again.due_for(0), again.due_for(1)], ["abc", "c"]);
    let (due, _) = again.search();
    assert_eq!(due[0].event_id, changes[0].event_id);
}

#[test]
fn a_copy_begins_again_only_if_it_was_not_complete() {
    let mut scene = Scene::new(&[PARENT]);
    scene.trigger().shards.values_mut().for_each(|progress| progress.copy = Some(CopyProgress::new(11)));
    let copy_salt = |scene: &Scene| scene.search().1.triggers[0].1.copy_salt;
    assert_eq!(copy_salt(&scene), Some(11));
    scene.deliver(PARENT, 960, &lanes(&[1]));
    assert_eq!(copy_salt(&scene), None);
}

#[test]
fn a_copy_has_new_event_ids_if_changes_may_be_missing() {
    let mut scene = Scene::new(&[PARENT]);
    scene.trigger().shards.values_mut().for_each(|progress| progress.copy = Some(CopyProgress::new(11)));
    scene.write(PARENT, 950, "ab");
    scene.missing = 1;
    let copy_salt = scene.search().1.triggers[0].1.copy_salt;
    assert!(copy_salt.is_some_and(|salt| salt != 11), "{copy_salt:?}");
    assert!(scene.notes().contains("may not have finished its copy"), "{}", scene.notes());
}

#[test]
fn a_consumer_whose_copy_may_have_ended_after_the_moment_begins_it_again() {
    let begins_copy = |start: ConsumerStart, created_ms: u64, has_checkpoint: bool| {
        let mut scene = Scene::new(&[PARENT]);
        scene.is_earlier = true;
        let consumer = scene.consumer(2, ShardPosition::At(at(9)));
        (consumer.start, consumer.created_ms) = (start, created_ms);
        if has_checkpoint {
            scene.store(PARENT, 960, consumer_checkpoint(PARENT, 1, 0));
        }
        scene.search().1.consumers[0].2.copy_salt.is_some()
    };
    assert!(begins_copy(ConsumerStart::Snapshot, MOMENT_MS + 1, false));
    assert!(begins_copy(ConsumerStart::Snapshot, 950, false));
    assert!(!begins_copy(ConsumerStart::Snapshot, 950, true));
    assert!(!begins_copy(ConsumerStart::Latest, MOMENT_MS + 1, false));
}

#[test]
fn a_consumer_that_may_lack_changes_reports_a_gap() {
    let mut scene = Scene::new(&[PARENT]);
    scene.consumer(1, ShardPosition::At(at(1)));
    scene.write(PARENT, 950, "ab");
    assert!(!scene.consumer_has_gap());
    scene.missing = 1;
    assert!(scene.consumer_has_gap());
}

#[test]
fn a_consumer_keeps_the_gap_that_it_had_not_been_told_of() {
    let mut scene = Scene::new(&[PARENT]);
    scene.consumer(1, ShardPosition::At(Some(Cursor::AFTER_GAP)));
    assert_eq!(scene.notes(), "consumer billing has a gap: changes had expired before it got them");

    let mut scene = Scene::new(&[PARENT]);
    scene.readers.shards.values_mut().for_each(|shard| shard.follows_pause = true);
    scene.consumer(1, ShardPosition::At(at(1)));
    scene.write(PARENT, 950, "ab");
    assert!(!scene.consumer_has_gap(), "the pause was before the consumer's first stream");
    scene.readers.consumers.get_mut(CONSUMER).unwrap().streams = Streams::Since(STREAM_MS - 1);
    assert!(scene.consumer_has_gap());
    assert_eq!(scene.notes(), "consumer billing has a gap: the stream was off for a time");
    scene.store(PARENT, 960, consumer_checkpoint(PARENT, 2, 0));
    assert!(!scene.consumer_has_gap(), "its first batch has told of the pause");
}

#[test]
fn a_reader_that_cannot_go_on_in_the_new_stream_is_named() {
    let mut scene = Scene::new(&[PARENT]);
    scene.trigger().streams = Streams::Only(STREAM_MS - 1);
    let consumer = scene.consumer(1, ShardPosition::At(at(1)));
    (consumer.transactions, consumer.created_ms) = (true, MOMENT_MS + 1);
    let (_, restored) = scene.search();
    assert_eq!((restored.triggers.len(), restored.consumers.len()), (0, 0));
    assert!(restored.notes[0].starts_with("trigger verify is not restored"));
    assert!(restored.notes[1].starts_with("consumer billing is not restored"));
}
