//! What really happened: every change that was committed while a stream was on, whatever was trimmed or deleted later.
//!
//! The oracle sees each entry when the first replica applies it, as TigerBeetle's state checker does. It works out the
//! shards and their lineage by itself, and asks no node for them. The invariants hold its records against what the
//! clients were told.

use std::{collections::BTreeMap, ops::Range};

use watertable_client::{self as client, SequenceNumber};
use watertable_core::{
    model::{
        HashRange, KeySchema, StreamViewType,
        codec::decode_item,
        id::{GroupId, TableId, TransactionInfo},
    },
    partition::{Change, CommittedEntry, Control, Entry, entry::Body, item_key},
    stream::{Cursor, EraId, EventName, Mark, Numbering, RecordBuilder, ShardId},
};

use crate::history::{Lifetime, Micros, NEVER, ShardStory};

/// The committed logs of all partitions.
#[derive(Clone, Default)]
pub struct Oracle {
    logs: BTreeMap<GroupId, Log>,
}

/// A stream, and how its records look.
pub struct StreamSpec<'a> {
    pub table: TableId,
    /// Identifies the stream.
    pub stream_ms: u64,
    pub key_schema: &'a KeySchema,
    /// How the records of a partition are numbered.
    pub numbering: &'a dyn Fn(GroupId) -> Numbering,
}

#[derive(Clone)]
struct Log {
    table: TableId,
    /// The index of the newest entry.
    last_index: u64,
    newest_stream_ms: u64,
    /// Oldest first.
    shards: Vec<Shard>,
    seal: Option<Seal>,
    /// Where its stream ended for readers that are not registered.
    trims: Horizons,
    /// Where it ended for all readers.
    removals: Horizons,
    /// The term of each entry with changes, also outside of shards, by its index.
    changes: BTreeMap<u64, u64>,
    /// The era of the newest entry.
    era: EraId,
}

/// Each index up to which a horizon has moved, and when; rising.
#[derive(Clone, Default)]
struct Horizons(Vec<(u64, Micros)>);

impl Horizons {
    fn advance(&mut self, to: u64, now: Micros) {
        if self.0.last().is_none_or(|(last, _)| *last < to) {
            self.0.push((to, now));
        }
    }

    /// When the horizon passed an entry; `NEVER`: it has not.
    fn passed(&self, index: u64) -> Micros {
        let step = self.0.get(self.0.partition_point(|(to, _)| *to < index));
        step.map_or(NEVER, |(_, at)| *at)
    }
}

#[derive(Clone)]
struct Seal {
    /// The hashes of the children.
    ranges: Vec<HashRange>,
    now_ms: u64,
    index: u64,
}

#[derive(Clone)]
struct Shard {
    id: ShardId,
    parent: Option<ShardId>,
    stream_ms: u64,
    view_type: StreamViewType,
    opened: Mark,
    closed: Option<Mark>,
    changes: Vec<Committed>,
}

#[derive(Clone)]
struct Committed {
    cursor: Cursor,
    era: EraId,
    salt: Option<u64>,
    created_ms: u64,
    committed_ms: u64,
    change: Change,
    transaction: Option<TransactionInfo>,
    at: Micros,
}

impl Oracle {
    /// Notes an entry that a replica applies, unless another one has done so before.
    ///
    /// # Panics
    /// If the entry before it was never applied.
    pub fn on_commit(&mut self, commit: CommittedEntry<'_>, now: Micros) {
        let CommittedEntry { group, index, .. } = commit;
        match self.logs.get(&group) {
            Some(log) if index <= log.last_index => return,
            Some(log) => assert_eq!(index, log.last_index + 1, "group {group} has skipped an entry"),
            None => drop(self.logs.insert(group, self.first_log(commit))),
        }
        let log = self.logs.get_mut(&group).expect("it was just added");
        log.last_index = index;
        if let Some(Entry { body: Body::Changes(_) | Body::IndexChanges(..), term, .. }) = commit.entry {
            log.changes.insert(index, *term);
        }
        match commit.entry {
            Some(entry @ Entry { body: Body::Changes(_), .. }) => log.add_changes(entry, now),
            Some(Entry { body: Body::Control(control), now_ms, .. }) => {
                log.control(commit, control, *now_ms, now)
            }
            Some(Entry { body: Body::IndexChanges(..), .. }) | None => {}
        }
    }

    /// The log of a partition before its first entry. The child of a split continues its parent's open shard.
    fn first_log(&self, commit: CommittedEntry<'_>) -> Log {
        let CommittedEntry { group, table, range, index, .. } = commit;
        let mut sealed = self.logs.values().filter_map(|log| Some((log, log.seal.as_ref()?)));
        let parent = sealed.find(|(log, seal)| log.table == table && seal.ranges.contains(&range));
        let first = parent.and_then(|(log, seal)| {
            let last =
                log.shards.last().filter(|last| last.closed.is_some_and(|it| it.index == seal.index))?;
            Some(last.child(group, Mark { index: seal.index + 1, era: log.era }, seal.now_ms))
        });
        Log {
            table,
            last_index: index,
            newest_stream_ms: parent.map_or(0, |(log, _)| log.newest_stream_ms),
            shards: first.into_iter().collect(),
            seal: None,
            trims: Horizons::default(),
            removals: Horizons::default(),
            changes: BTreeMap::new(),
            era: parent.map(|(log, _)| log.era).unwrap_or_default(),
        }
    }

    /// The first committed entry with changes among the entries of one term.
    pub fn first_change(&self, group: GroupId, term: u64, indexes: Range<u64>) -> Option<u64> {
        let mut changes = self.logs.get(&group)?.changes.range(indexes);
        changes.find(|(_, of)| **of == term).map(|(index, _)| *index)
    }

    /// The first entry with changes that a partition ever had.
    pub fn oldest_change(&self, group: GroupId) -> Option<u64> {
        self.logs.get(&group)?.changes.keys().next().copied()
    }

    /// When an entry was trimmed for all readers; `NEVER`: it was not.
    pub fn removed_at(&self, group: GroupId, index: u64) -> Micros {
        self.logs.get(&group).map_or(NEVER, |log| log.removals.passed(index))
    }

    /// When the first and the last record were trimmed, if any was.
    pub fn trims(&self) -> Option<(Micros, Micros)> {
        let times = self.logs.values().flat_map(|log| {
            let records = log.shards.iter().flat_map(|shard| &shard.changes);
            records.map(|record| log.trims.passed(record.cursor.index)).filter(|at| *at != NEVER)
        });
        times.clone().min().zip(times.max())
    }

    /// All shards that a stream ever had, parents first, with all their records. Adds when each record was committed and
    /// trimmed to `lifetimes`.
    pub fn shards(
        &self,
        stream: &StreamSpec<'_>,
        lifetimes: &mut BTreeMap<String, Lifetime>,
    ) -> Vec<ShardStory> {
        let mut stories = Vec::new();
        for log in self.logs.values().filter(|log| log.table == stream.table) {
            for shard in log.shards.iter().filter(|shard| shard.stream_ms == stream.stream_ms) {
                let story = shard.story(stream);
                for (record, committed) in story.records.iter().zip(&shard.changes) {
                    let trimmed = log.trims.passed(committed.cursor.index);
                    let removed = log.removals.passed(committed.cursor.index);
                    lifetimes.insert(
                        record.event_id.clone(),
                        Lifetime { committed: committed.at, trimmed, removed },
                    );
                }
                stories.push(story);
            }
        }
        stories
    }
}

impl Log {
    fn open_shard(&mut self) -> Option<&mut Shard> {
        self.shards.last_mut().filter(|shard| shard.closed.is_none())
    }

    fn add_changes(&mut self, entry: &Entry, at: Micros) {
        let index = self.last_index;
        let era = self.era;
        let (Some(shard), Body::Changes(changes)) = (self.open_shard(), &entry.body) else { return };
        for (ordinal, change) in (0..).zip(changes.clone()) {
            shard.changes.push(Committed {
                cursor: Cursor { index, ordinal },
                era,
                salt: changes.salt(),
                created_ms: entry.now_ms,
                committed_ms: entry.side_effects.time_of_change(ordinal, entry.now_ms),
                change: change.expect("a committed change decodes"),
                transaction: entry.side_effects.transaction_at(ordinal),
                at,
            });
        }
    }

    fn control(&mut self, commit: CommittedEntry<'_>, control: &Control, now_ms: u64, now: Micros) {
        let CommittedEntry { group, range, index, .. } = commit;
        let mark = Mark { index, era: self.era };
        match *control {
            Control::Era(era) => self.era = era,
            Control::OpenShard { stream_ms, view_type }
                if self.open_shard().is_none() && stream_ms > self.newest_stream_ms =>
            {
                self.newest_stream_ms = stream_ms;
                self.shards.push(Shard {
                    id: ShardId { created_ms: stream_ms, group },
                    parent: None,
                    stream_ms,
                    view_type,
                    opened: mark,
                    closed: None,
                    changes: Vec::new(),
                });
            }
            Control::CloseShard { stream_ms } => {
                if let Some(shard) = self.open_shard().filter(|shard| shard.stream_ms == stream_ms) {
                    shard.closed = Some(mark);
                }
            }
            Control::Rollover => {
                if let Some(shard) = self.open_shard() {
                    shard.closed = Some(mark);
                    let child = shard.child(group, mark, now_ms);
                    self.shards.push(child);
                }
            }
            Control::Split { ref cuts } => {
                if let Some(shard) = self.open_shard() {
                    shard.closed = Some(mark);
                }
                let ranges = range.cut(cuts).expect("the cuts lie in the partition");
                self.seal = Some(Seal { ranges, now_ms, index });
            }
            Control::Trim { index: to, .. } => {
                self.trims.advance(to, now);
                self.removals.advance(to, now);
            }
            Control::Expire(expiry) => self.trims.advance(expiry.index, now),
            _ => {}
        }
    }
}

impl Shard {
    /// The shard that continues this one in a partition.
    fn child(&self, group: GroupId, opened: Mark, now_ms: u64) -> Self {
        Self {
            id: ShardId { created_ms: now_ms.max(self.id.created_ms + 1), group },
            parent: Some(self.id),
            opened,
            closed: None,
            changes: Vec::new(),
            ..*self
        }
    }

    fn story(&self, stream: &StreamSpec<'_>) -> ShardStory {
        let builder = RecordBuilder {
            group: self.id.group,
            numbering: (stream.numbering)(self.id.group),
            view_type: self.view_type,
            key_schema: stream.key_schema.clone(),
        };
        let number =
            |mark, ordinal| SequenceNumber::new(builder.numbering.number_at(mark, ordinal).to_string());
        ShardStory {
            id: self.id.to_string(),
            parent: self.parent.map(|parent| parent.to_string()),
            starting: number(self.opened, self.parent.is_some().into()),
            ending: self.closed.map(|closed| number(closed, 0)),
            records: self.changes.iter().map(|committed| committed.record(&builder)).collect(),
        }
    }
}

impl Committed {
    /// The record as a client gets it.
    fn record(&self, builder: &RecordBuilder) -> client::Record {
        let Self { cursor, created_ms, change, .. } = self;
        let existed = change.version_before.is_some();
        let record = builder
            .record(
                *cursor,
                *created_ms,
                item_key(&change.key),
                existed,
                change.old.clone(),
                change.new_image(),
            )
            .expect("a committed change decodes");
        let number = builder.numbering.number_at(Mark { index: cursor.index, era: self.era }, cursor.ordinal);
        let item = |encoded: &[u8]| decode_item(encoded).expect("a committed item decodes");
        client::Record {
            event_id: format!("{:032x}", builder.event_id(*cursor, self.salt)),
            event_name: match record.event_name {
                EventName::Insert => client::EventName::Insert,
                EventName::Modify => client::EventName::Modify,
                EventName::Remove => client::EventName::Remove,
            },
            sequence_number: SequenceNumber::new(number.to_string()),
            created_ms: *created_ms,
            keys: item(&record.keys),
            new_image: record.new_image.as_deref().map(item),
            old_image: record.old_image.as_deref().map(item),
            size_bytes: record.size_bytes as u64,
            writer: None,
            is_expiry: change.is_expiry,
            committed_ms: self.committed_ms,
            transaction: self.transaction.map(|it| (it.transaction.to_string(), it.changes)),
        }
    }
}

#[cfg(test)]
mod tests {
    use watertable_core::{
        model::{KeyAttribute, KeyType},
        partition::entry::encode_control,
    };

    use super::*;
    use crate::history::name;

    const TABLE: TableId = TableId(1);
    const CUT: u64 = 1 << 63;

    fn commit(oracle: &mut Oracle, group: u64, range: HashRange, index: u64, control: Option<Control>) {
        let entry = control.map(|it| Entry::decode(encode_control(1, 100 * index, &it)).expect("it decodes"));
        oracle.on_commit(
            CommittedEntry { group: GroupId(group), table: TABLE, range, index, entry: entry.as_ref() },
            index,
        );
    }

    #[test]
    fn shards_descend_by_rollovers_and_splits_and_outlast_their_trim() {
        let mut oracle = Oracle::default();
        let open = Control::OpenShard { stream_ms: 7, view_type: StreamViewType::KeysOnly };
        let trim = Control::Trim { index: 2, changes_end: None, before_ms: None };
        let controls = [open, Control::Rollover, Control::Split { cuts: vec![CUT] }, trim];
        // The second replica adds nothing.
        for _ in 0..2 {
            for (index, control) in (0..).zip(&controls) {
                commit(&mut oracle, 1, HashRange::FULL, index, Some(control.clone()));
            }
        }
        for (group, range) in (2..).zip(HashRange::FULL.cut(&[CUT]).expect("two halves")) {
            commit(&mut oracle, group, range, 4, None);
        }
        let key_schema =
            KeySchema { partition: KeyAttribute { name: name("id"), kind: KeyType::S }, sort: None };
        let numbering = |group| Numbering::new(group, 0);
        let stream =
            StreamSpec { table: TABLE, stream_ms: 7, key_schema: &key_schema, numbering: &numbering };
        let shards = oracle.shards(&stream, &mut BTreeMap::new());
        let id = |created_ms, group| ShardId { created_ms, group: GroupId(group) }.to_string();
        let lineage: Vec<_> = shards.into_iter().map(|it| (it.id, it.parent, it.ending.is_some())).collect();
        let expected = [
            (id(7, 1), None, true),
            (id(100, 1), Some(id(7, 1)), true),
            (id(200, 2), Some(id(100, 1)), false),
            (id(200, 3), Some(id(100, 1)), false),
        ];
        assert_eq!(lineage, expected);
        assert_eq!([2, 3].map(|index| oracle.removed_at(GroupId(1), index)), [3, NEVER]);
    }
}
