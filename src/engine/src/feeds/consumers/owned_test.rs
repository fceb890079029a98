//! Tests that what a consumer is sent adds up to the table, whatever happens between its reads.

use std::collections::{BTreeMap, BTreeSet};

use proptest::prelude::*;
use watertable_core::{
    catalog::{ConsumerStart, Options, Shard},
    delivery::Filter,
    model::{
        AttributeName, AttributeValue, HashRange, Item, KeyAttribute, KeySchema, KeyType, TableName, codec,
        id::{GroupId, NodeId, TableId},
    },
    partition::stored_key,
    stream::EventName,
};

use super::{super::position::TablePosition, *};

const GROUP: GroupId = GroupId(7);
const TABLE: TableId = TableId(1);
const STREAM_MS: u64 = 10;

fn schema() -> KeySchema {
    let name = AttributeName::parse("id").expect("valid");
    KeySchema { partition: KeyAttribute { name, kind: KeyType::S }, sort: None }
}

fn item(id: u8, value: u64) -> (Bytes, Bytes) {
    let mut item = Item::default();
    item.insert(AttributeName::parse("id").expect("valid"), AttributeValue::S(id.to_string()));
    item.insert(AttributeName::parse("value").expect("valid"), AttributeValue::S(value.to_string()));
    let key = stored_key(TABLE, &schema().key_of_item(&item).expect("it has its key"));
    (key, codec::encoded(&item))
}

/// A partition: its items, and the log of their changes, one per entry; entry 1 opened the shard.
#[derive(Default)]
struct FakePartition {
    items: BTreeMap<Bytes, Bytes>,
    log: Vec<LoggedChange>,
}

impl FakePartition {
    fn last(&self) -> u64 {
        1 + self.log.len() as u64
    }

    fn write(&mut self, id: u8, is_there: bool) {
        let index = self.last() + 1;
        let (key, new) = item(id, index);
        let old =
            if is_there { self.items.insert(key.clone(), new.clone()) } else { self.items.remove(&key) };
        if is_there || old.is_some() {
            let new = is_there.then_some(new);
            self.log.push(LoggedChange {
                index,
                ordinal: 0,
                now_ms: 1,
                key,
                existed: old.is_some(),
                old,
                new,
                is_expiry: false,
                committed_ms: None,
                salt: None,
                era: Default::default(),
                writer: None,
                event_id: None,
                transaction: None,
            });
        }
    }

    fn respond(&self, request: ReadRequest) -> ReadResponse {
        match request {
            ReadRequest::Copy(CopyRequest { after, items_max, min_index: at_least }) => {
                assert!(at_least <= self.last(), "nobody has entry {at_least}");
                let rest = self.items.iter().filter(|(key, _)| Some(*key) > after.as_ref());
                let items: Vec<_> = rest.map(|(key, item)| (key.clone(), item.clone())).collect();
                let (is_last, index) = (items.len() <= items_max, self.last());
                let items = items.into_iter().take(items_max).collect();
                ReadResponse::Copied(Ok(CopyPage { index, items, is_last, is_sealed: false, mark: None }))
            }
            ReadRequest::Changes(PageRequest { cursor, records_max, .. }) => {
                let from = cursor.unwrap_or(Cursor { index: 2, ordinal: 0 });
                let later =
                    self.log.iter().filter(|change| Cursor { index: change.index, ordinal: 0 } >= from);
                let changes: Vec<_> = later.take(records_max).cloned().collect();
                let next = changes.last().map_or(from.index.max(self.last() + 1), |last| last.index + 1);
                ReadResponse::Changes(Ok(Page {
                    records: changes,
                    next: Some(Cursor { index: next, ordinal: 0 }),
                    mark: None,
                }))
            }
        }
    }
}

fn table(parent: Option<ShardId>) -> Table {
    let shard = Shard {
        opened: 1,
        closed: None,
        trimmed: false,
        is_held: false,
        listed_from: Default::default(),
        parent,
        changes_end: None,
        eras: Default::default(),
        rollovers: Vec::new(),
    };
    let stream = Stream {
        stream_ms: STREAM_MS,
        view_type: StreamViewType::NewImage,
        ended_ms: None,
        shards: BTreeMap::from([(GROUP, shard)]),
        skipped: Default::default(),
        retired: BTreeMap::new(),
    };
    Table {
        archiving: Default::default(),
        recoveries: 0,
        forks: Vec::new(),
        backlog: Default::default(),
        vector_indexes: Default::default(),
        id: TABLE,
        name: TableName::parse("orders").expect("valid"),
        key_schema: schema(),
        created_ms: 1,
        retention_ms: 1000,
        partitions: vec![GROUP],
        streams: vec![stream],
        deleted_ms: None,
        options: Options::default(),
        indexes: BTreeMap::new(),
        index_revision: 0,
        expiry: None,
        index_of: None,
        parents: Default::default(),
    }
}

#[test]
fn a_position_at_the_end_of_a_retired_grandparent_has_a_gap() {
    let shard = |group| ShardKey { stream_ms: STREAM_MS, group };
    let table = table(Some(shard(GroupId(5)).id()));
    for (finished, start) in [(5, None), (3, Some(ShardPosition::At(Some(Cursor::AFTER_GAP))))] {
        let position = TablePosition {
            table: TABLE,
            positions: [(shard(GroupId(finished)), ShardPosition::Done)].into(),
        };
        assert_eq!(position.among(&table, Streams::Since(0)).remove(&shard(GROUP)), start);
    }
}

fn owned(assigned: &ConsumerShard, delivery: Delivery) -> OwnedShard {
    let table = table(None);
    let partition = Partition {
        group: GROUP,
        table: TABLE,
        range: HashRange::FULL,
        generation: 0,
        replicas: vec![NodeId(1)],
        initial_members: 0,
        placement: Default::default(),
        leader: None,
        format: 0,
        split: None,
    };
    OwnedShard::new(
        Streams::Since(STREAM_MS),
        &table,
        &table.streams[0],
        &partition,
        Numbering::new(GROUP, 0),
        assigned,
        delivery,
    )
}

/// A program that applies what it is sent to its own copy of the table.
struct Program {
    owned: OwnedShard,
    options: OpenConsumer,
    copy: BTreeMap<Bytes, Bytes>,
    /// The number of the last batch.
    last: u64,
    /// A read that was begun, with its response: the source may have changed since.
    reading: Option<ReadResponse>,
}

impl Program {
    fn new(position: ShardPosition, delivery: Delivery) -> Self {
        let first = ConsumerShard {
            epoch: 1,
            owner: Some(1),
            assignee: Some(1),
            position,
            gap_at: None,
            recovered_at: None,
        };
        let options = OpenConsumer {
            table: TableName::parse("orders").expect("valid"),
            name: "copy".to_owned(),
            start: ConsumerStart::Snapshot,
            position: None,
            filter: Filter::default(),
            patterns: Vec::new(),
            projection: None,
            credit: 1,
            positions: false,
            transactions: false,
            resolved_interval_ms: 0,
            is_exclusive: false,
            is_guest: false,
            delivery,
            until_idle: false,
        };
        Self { owned: owned(&first, delivery), options, copy: BTreeMap::new(), last: 0, reading: None }
    }

    /// Ends the current read, and begins the next.
    fn read(&mut self, partition: &FakePartition, credit: u64) {
        self.finish_read();
        self.reading =
            self.owned.next_read(credit, &mut all_turns()).map(|request| partition.respond(request));
    }

    fn finish_read(&mut self) {
        if let Some(read) = self.reading.take() {
            self.owned.on_read(read, &self.options, 1, &mut all_turns()).expect("it can be read");
        }
    }

    /// The next batch, if one is ready once all pauses are over.
    fn pull(&mut self, credit: u64) -> Option<OutgoingBatch> {
        if !self.owned.is_ready(credit, Instant::now() + Duration::from_secs(60)) {
            return None;
        }
        self.last += 1;
        self.owned.send(self.last, credit, usize::MAX)
    }

    fn step(&mut self, partition: &FakePartition, credit: u64) {
        self.finish_read();
        while let Some(OutgoingBatch { records, has_gap, attempt, .. }) = self.pull(credit) {
            if has_gap {
                self.copy.clear(); // the copy begins again
            }
            assert!(attempt > 1 || records.len() as u64 <= credit, "more than the program wants");
            for record in records {
                match record.new_image.filter(|_| record.event_name != EventName::Remove) {
                    Some(image) => drop(self.copy.insert(record.keys, image)),
                    None => drop(self.copy.remove(&record.keys)),
                }
            }
        }
        self.read(partition, credit);
    }

    /// Another member continues where this one's acknowledgements end.
    fn hand_over(&mut self, epoch: u64) {
        let position = self.owned.acknowledged.clone();
        self.owned = owned(
            &ConsumerShard {
                epoch,
                owner: Some(epoch),
                assignee: Some(epoch),
                position,
                gap_at: None,
                recovered_at: None,
            },
            self.options.delivery,
        );
        self.reading = None;
    }
}

#[derive(Clone, Debug)]
enum Event {
    Write(u8, bool),
    Step(u64),
    Read(u64),
    Acknowledge,
    GiveBack,
    Shed,
    PassOn,
}

fn event() -> impl Strategy<Value = Event> {
    prop_oneof![
        4 => (0..6_u8, any::<bool>()).prop_map(|(id, is_there)| Event::Write(id, is_there)),
        4 => (1..4_u64).prop_map(Event::Step),
        2 => (1..4_u64).prop_map(Event::Read),
        1 => Just(Event::Acknowledge),
        1 => Just(Event::GiveBack),
        1 => Just(Event::Shed),
        1 => Just(Event::PassOn),
    ]
}

proptest! {
    #[test]
    fn a_copy_and_the_changes_after_it_add_up_to_the_table(
        before in proptest::collection::vec(0..6_u8, 0..6),
        events in proptest::collection::vec(event(), 0..60),
        delivery in prop_oneof![Just(Delivery::Push), Just(Delivery::Pull), Just(Delivery::Sequential)],
    ) {
        let mut partition = FakePartition::default();
        before.into_iter().for_each(|id| partition.write(id, true));
        let position = ShardPosition::Copying { after: None, next: None };
        let mut program = Program::new(position, delivery);
        let mut epoch = 1;
        for event in events {
            match event {
                Event::Write(id, is_there) => partition.write(id, is_there),
                Event::Step(credit) => program.step(&partition, credit),
                Event::Acknowledge => program.owned.acknowledge(program.last),
                Event::Read(credit) => program.read(&partition, credit),
                Event::GiveBack => program.owned.give_back(program.last, Instant::now()),
                Event::Shed if program.owned.may_shed() => program.owned.shed(),
                Event::Shed => {}
                Event::PassOn => {
                    epoch += 1;
                    program.hand_over(epoch);
                }
            }
        }
        let end = Some(Cursor { index: partition.last() + 1, ordinal: 0 });
        for _ in 0..200 {
            program.step(&partition, 2);
            program.owned.acknowledge(program.last);
        }
        prop_assert_eq!(&program.owned.acknowledged, &ShardPosition::At(end));
        let items: BTreeSet<&Bytes> = partition.items.values().collect();
        let copied: BTreeSet<&Bytes> = program.copy.values().collect();
        prop_assert_eq!(items, copied);
    }
}

fn stream_reader(delivery: Delivery) -> Program {
    Program::new(ShardPosition::after_entry(1), delivery)
}

/// Writes items, and lets the program read after each.
fn trickle(program: &mut Program, partition: &mut FakePartition, ids: std::ops::Range<u8>) {
    for id in ids {
        partition.write(id, true);
        program.read(partition, 10);
    }
    program.finish_read();
}

#[test]
fn a_batch_grows_until_it_is_pulled_or_full() {
    let sizes = [Delivery::Push, Delivery::Pull, Delivery::Sequential].map(|delivery| {
        let mut program = stream_reader(delivery);
        trickle(&mut program, &mut FakePartition::default(), 0..15);
        program.pull(100).map(|batch| batch.records.len())
    });
    assert_eq!(sizes, [Some(1), Some(10), Some(10)]);
}

#[test]
fn a_gap_behind_a_waiting_page_is_told_after_that_page() {
    let mut program = stream_reader(Delivery::Pull);
    let mut partition = FakePartition::default();
    trickle(&mut program, &mut partition, 0..2);
    program.owned.next_read(10, &mut all_turns()).expect("the page has room");
    program.reading = Some(ReadResponse::Changes(Err(Error::Trimmed)));
    program.read(&partition, 10);
    assert_eq!(program.pull(10).map(|batch| (batch.records.len(), batch.has_gap)), Some((2, false)));
    trickle(&mut program, &mut partition, 2..3);
    assert!(program.pull(10).is_some_and(|batch| batch.has_gap));
}

#[test]
fn a_batch_that_is_given_back_comes_again_before_later_records() {
    let mut program = stream_reader(Delivery::Sequential);
    let mut partition = FakePartition::default();
    trickle(&mut program, &mut partition, 0..2);
    let first = program.pull(10).expect("there are records");
    trickle(&mut program, &mut partition, 2..5);
    assert!(program.pull(10).is_none(), "the first batch has no answer");

    let now = Instant::now();
    program.owned.give_back(1, now);
    assert!(!program.owned.is_ready(10, now), "there is a pause first");
    let again = program.pull(10).expect("it comes again");
    assert_eq!((again.records, again.attempt), (first.records, 2));

    program.owned.acknowledge(1);
    assert!(program.pull(10).is_none(), "only the current attempt can be acknowledged");
    program.owned.acknowledge(2);
    assert_eq!(program.pull(10).map(|batch| (batch.records.len(), batch.attempt)), Some((3, 1)));
}

#[test]
fn a_shard_stays_with_a_running_handler_beyond_the_deadline() {
    let now = Instant::now();
    let leaving = |delivery| {
        let mut program = stream_reader(delivery);
        trickle(&mut program, &mut FakePartition::default(), 0..2);
        program.pull(10).expect("there are records");
        program.owned.set_leaving(true, now);
        program.owned
    };
    assert!(leaving(Delivery::Pull).is_release_due(now));
    let mut sequential = leaving(Delivery::Sequential);
    assert!(!sequential.is_release_due(now));
    sequential.give_back(1, now);
    assert!(sequential.is_release_due(now));
    assert!(!sequential.is_ready(10, now + Duration::from_secs(60)), "the next owner retries the batch");
}

/// A sequential member that is behind by several large pages.
fn behind() -> (Program, FakePartition) {
    let mut partition = FakePartition::default();
    (0..3000).for_each(|number| partition.write(number as u8, true));
    (stream_reader(Delivery::Sequential), partition)
}

fn read_page(program: &mut Program, partition: &FakePartition) {
    program.read(partition, 1000);
    program.finish_read();
}

#[test]
fn a_failing_shard_holds_only_its_batch() {
    let (mut program, partition) = behind();
    read_page(&mut program, &partition);
    let first = program.owned.send(1, 1000, 100).expect("there are records");
    assert!((1..=100).contains(&program.owned.kept_bytes()));
    assert!(program.owned.held_bytes() >= SMALL_PAGE_BYTES, "the rest of the page");

    program.owned.give_back(1, Instant::now());
    read_page(&mut program, &partition);
    assert_eq!(program.owned.held_bytes(), 0);
    assert_eq!(program.owned.send(2, 1000, 1).expect("it comes again").records, first.records);

    program.owned.acknowledge(2);
    read_page(&mut program, &partition);
    let next = program.owned.send(3, 1000, 1).expect("a record may exceed the limit");
    let following = &partition.log[first.records.len()];
    assert_eq!(next.records.iter().map(|record| &record.new_image).collect::<Vec<_>>(), [&following.new]);
}

#[test]
fn batches_are_small_while_several_pages_have_failed_or_memory_is_short() {
    let (mut program, partition) = behind();
    read_page(&mut program, &partition);
    program.pull(1000).expect("there are records");
    let count = 5 * PAGE_BYTES / program.owned.kept_bytes();
    let memory = crate::node::ResponseMemory::new(100);
    let is_small =
        |owned, count| turns::batch_bytes_max(std::iter::repeat_n(owned, count), &memory) < usize::MAX;
    let mut failing = behind().0;
    read_page(&mut failing, &partition);
    failing.pull(1000).expect("there are records");
    failing.owned.give_back(1, Instant::now());

    assert!(!is_small(&program.owned, count) && !is_small(&failing.owned, 1));
    assert!(is_small(&failing.owned, count));
    let _others = memory.charge(50);
    assert!(is_small(&program.owned, 1));
}

#[test]
fn a_page_that_was_shed_is_read_again_only_when_it_can_be_sent() {
    let (mut program, partition) = behind();
    read_page(&mut program, &partition);
    program.owned.shed();
    let mut without_demand = all_turns();
    without_demand.has_demand = false;
    assert!(program.owned.next_read(1000, &mut without_demand).is_none());
    assert!(program.owned.next_read(1000, &mut all_turns()).is_some());
}

#[test]
fn records_that_the_filter_drops_are_not_held() {
    let (mut program, partition) = behind();
    let pattern = r#"{"dynamodb": {"Keys": {"id": {"S": ["1"]}}}}"#;
    program.options.filter = Filter::parse(&[pattern.to_owned()]).expect("valid");
    read_page(&mut program, &partition);
    assert!((1..SMALL_PAGE_BYTES).contains(&program.owned.held_bytes()));
}

fn all_turns() -> Turns {
    Turns::free(std::iter::empty(), &crate::node::ResponseMemory::new(usize::MAX), true)
}
