//! Finds the archived changes that a table's triggers and consumers had not got at the moment of a restore.
//!
//! The chunks of a log have the changes, and the checkpoints of the readers between them. A [`Search`] takes two passes:
//!
//! 1. **Backward** from the moment, children before parents. The first checkpoint that it meets for a reader and a shard says
//!    how far that reader was. It ends where the slowest reader was, or at the last change that had expired.
//! 2. **Forward** from there, parents before children. It turns each change that a reader still lacked into a [`DueChange`].
//!
//! Where the evidence leaves a doubt, a change counts as due. A reader then gets it twice, with the same event id.

mod findings;
mod reader;

use std::{collections::BTreeMap, ops::RangeInclusive};

use bytes::Bytes;

use self::reader::{Position, Reader};
use crate::{
    archive::entries_of,
    catalog::{
        ConsumerShard, ShardKey, ShardPosition, ShardProgress,
        archive::{Archive, ArchivedShard, Readers, RestoredReaders, Span},
    },
    model::{
        Corrupt,
        id::{DueTicket, GroupId, HistoryId, TableId},
    },
    partition::{Checkpoint, Control, DueChange, Entry, ReaderId, Space, entry::Body, item_key, stored_in},
    stream::{Cursor, event_id, label_of},
};

/// What the archive has of a partition's log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ArchivedLog {
    /// Its entries.
    pub span: Span,
    /// From when on it has all changes, ms since 1970. `None`: it continues the log of its parent.
    pub begins_ms: Option<u64>,
    /// The partition that its partition was split from, if the archive has that.
    pub parent: Option<GroupId>,
    /// Where the records before `span` end, if that is known.
    pub earlier_records_end: Option<Cursor>,
}

impl ArchivedLog {
    /// Whether a reader at this cursor may be waiting for records that lie before the archived entries.
    fn may_lack_records_for(&self, cursor: Cursor) -> bool {
        let has_earlier_records = self.earlier_records_end.is_some_and(|end| end <= cursor);
        cursor.index <= self.span.after && !has_earlier_records
    }
}

/// The logs of a history, parents first.
pub fn archived_logs(archive: &Archive, id: HistoryId) -> Vec<ArchivedLog> {
    let Some(history) = archive.histories.get(&id) else { return Vec::new() };
    let mut logs = Vec::new();
    // Children have higher numbers than their parents.
    for (group, member) in &history.members {
        let progress = archive.progress.get(&(id, *group));
        let log = progress.map(|progress| progress.log).unwrap_or_default();
        let after = archive.kept_after(id, *group).unwrap_or(0).max(log.start);
        let first_base = progress.and_then(|progress| progress.bases.first());
        let begins_ms = first_base.map_or(history.began_ms, |base| base.from_ms);
        logs.push(ArchivedLog {
            span: Span { group: *group, after, last: log.chunked },
            begins_ms: member.parent.is_none().then_some(begins_ms),
            parent: member.parent,
            // Chunks that have been deleted since may have had later records.
            earlier_records_end: log.earlier_records_end.filter(|_| after == log.start),
        });
    }
    logs
}

/// What a search is about.
#[derive(Clone, Copy, Debug)]
pub struct Scope {
    /// The id that the table had.
    pub source: TableId,
    /// The id of the restored table.
    pub target: TableId,
    /// The stream that was on at the moment.
    pub stream_ms: u64,
    /// The moment, as a stamp of the logs.
    pub time_ms: u64,
    /// How long the table keeps the records that its readers have not read.
    pub retention_ms: u64,
    /// Whether the moment is about the latest that the archive has, so that the manifest is of the same time.
    pub is_latest: bool,
}

impl Scope {
    /// Changes with an earlier stamp had expired at the moment. Readers can get records a tenth longer than the retention.
    fn horizon_ms(self) -> u64 {
        self.time_ms.saturating_sub(self.retention_ms + self.retention_ms / 10)
    }
}

/// Adds the shards that the catalog has forgotten since the moment. They count as finished, at an unknown time.
fn add_forgotten_shards(archived: &mut Readers, scope: Scope, logs: &[ArchivedLog]) {
    for log in logs {
        let key = ShardKey { stream_ms: scope.stream_ms, group: log.span.group };
        if archived.shards.contains_key(&key) {
            continue;
        }
        let shard = ArchivedShard {
            opened: 0,
            closed: None,
            parent: log.parent,
            reader_salt: key.group.0.into(),
            follows_pause: false,
        };
        archived.shards.insert(key, shard);
        for trigger in archived.triggers.iter_mut().filter(|trigger| trigger.created_ms <= scope.time_ms) {
            trigger.shards.insert(key, ShardProgress { is_done: true, ..ShardProgress::default() });
        }
        for consumer in
            archived.consumers.values_mut().filter(|consumer| consumer.created_ms <= scope.time_ms)
        {
            let epoch = u64::from(consumer.incarnation().unwrap_or(0)) << 32;
            let state = ConsumerShard {
                epoch,
                owner: None,
                assignee: None,
                position: ShardPosition::Done,
                gap_at: None,
                recovered_at: None,
            };
            consumer.shards.insert(key, state);
        }
    }
}

/// The search for the changes that were due.
#[derive(Debug)]
pub struct Search {
    scope: Scope,
    /// The index of a reader is its [slot](DueTicket::slot).
    readers: Vec<Reader>,
    /// The shards in each partition's log, oldest first.
    shards: BTreeMap<GroupId, Vec<(ShardKey, ArchivedShard)>>,
    /// The slots and shards that each id of a checkpoint may stand for.
    owners: BTreeMap<ReaderId, Vec<(usize, ShardKey)>>,
    /// For each log, the index of the last entry whose changes had expired.
    expired: BTreeMap<GroupId, u64>,
    /// Why some readers are not restored.
    notes: Vec<String>,
}

impl Search {
    /// A search that has read nothing yet.
    pub fn new(scope: Scope, mut archived: Readers, logs: &[ArchivedLog]) -> Self {
        add_forgotten_shards(&mut archived, scope, logs);
        let triggers = archived.triggers.into_iter().map(Reader::of_trigger);
        let consumers =
            archived.consumers.into_iter().map(|(name, consumer)| Reader::of_consumer(name, consumer));
        let mut search = Self {
            scope,
            readers: Vec::new(),
            shards: BTreeMap::new(),
            owners: BTreeMap::new(),
            expired: BTreeMap::new(),
            notes: Vec::new(),
        };
        for reader in triggers.chain(consumers) {
            match reader.obstacle(scope) {
                Some(why) => search.notes.push(format!("{reader} is not restored: {why}")),
                None => search.readers.push(reader),
            }
        }
        assert!(search.readers.len() <= u128::BITS as usize, "a table has at most 70 triggers and consumers");
        for (key, shard) in archived.shards {
            search.shards.entry(key.group).or_default().push((key, shard));
            for (slot, reader) in search.readers.iter().enumerate() {
                let Some(id) = reader.checkpoint_id(scope.source, key) else { continue };
                let id = ReaderId { id: id ^ shard.reader_salt, stream_ms: key.stream_ms };
                search.owners.entry(id).or_default().push((slot, key));
            }
        }
        search
    }

    /// The first index of a log that matters, by what has been read so far. `None`: the log does not matter.
    pub fn first_needed(&self, group: GroupId) -> Option<u64> {
        let shards = self.shards.get(&group)?;
        let positions = shards.iter().flat_map(|(key, shard)| self.positions(*key, shard));
        let slowest = positions.map(|(_, position)| position.slowest().index).min()?;
        Some(slowest.max(self.expired.get(&group).map_or(0, |index| index + 1)))
    }

    /// The first pass: reads the entries at `indexes` of a chunk. Chunks must come from the last to the first.
    pub fn read_backward(
        &mut self,
        group: GroupId,
        chunk: Bytes,
        indexes: RangeInclusive<u64>,
    ) -> Result<(), Corrupt> {
        for (index, payload) in entries_of(chunk)?.into_iter().rev() {
            if self.expired.contains_key(&group) {
                break;
            }
            if !indexes.contains(&index) {
                continue;
            }
            let entry = Entry::decode(payload)?;
            for (id, checkpoint, time_ms) in entry.checkpoints().into_iter().rev() {
                if time_ms <= self.scope.time_ms {
                    self.note_checkpoint(group, id, checkpoint);
                }
            }
            if entry.now_ms < self.scope.horizon_ms() {
                self.note_expired(group, index, &entry);
            }
        }
        Ok(())
    }

    fn note_checkpoint(&mut self, log: GroupId, id: ReaderId, checkpoint: &Checkpoint) {
        // The checkpoints of a consumer in a split partition's shard are in the log of a descendant.
        let lineage: Vec<GroupId> = self.lineage(log).collect();
        let owners = self.owners.get(&id).into_iter().flatten();
        let Some((slot, shard)) = owners.copied().find(|(_, shard)| lineage.contains(&shard.group)) else {
            return;
        };
        let earlier =
            if self.readers[slot].has_checkpoint(shard) { Vec::new() } else { self.shards_before(shard) };
        self.readers[slot].note_checkpoint(shard, checkpoint, earlier);
    }

    fn note_expired(&mut self, group: GroupId, index: u64, entry: &Entry) {
        let Some((shard, _)) = self.shard_at(group, index) else { return };
        let at = |ordinal: usize| Cursor { index, ordinal: ordinal as u32 };
        match &entry.body {
            Body::Changes(changes) => {
                let Some(last) = entry.record_count().checked_sub(1) else { return };
                // Entries without a salt are from before format 17, when chunks had no checkpoints.
                let has_checkpoints = changes.salt().is_some();
                for reader in &mut self.readers {
                    reader.note_expired(shard, at(last), has_checkpoints);
                }
                self.expired.insert(group, index);
            }
            Body::Control(Control::Due(due)) => {
                for reader in &mut self.readers {
                    let is_for_reader = |change: &DueChange| reader.admits(change, due.attempt);
                    if let Some(last) = due.changes.iter().rposition(is_for_reader) {
                        reader.note_expired(shard, at(last), true);
                    }
                }
            }
            Body::IndexChanges(..) | Body::Control(_) => {}
        }
    }

    /// The second pass: the due changes among the entries at `indexes` of a chunk, in order.
    pub fn due_in(
        &self,
        group: GroupId,
        chunk: Bytes,
        indexes: RangeInclusive<u64>,
    ) -> Result<Vec<DueChange>, Corrupt> {
        let mut positions: BTreeMap<ShardKey, Vec<(usize, Position)>> = BTreeMap::new();
        let mut due = Vec::new();
        for (index, payload) in entries_of(chunk)?.into_iter().filter(|(index, _)| indexes.contains(index)) {
            let Some((key, shard)) = self.shard_at(group, index) else { continue };
            let entry = Entry::decode(payload)?;
            if entry.now_ms < self.scope.horizon_ms() {
                continue;
            }
            let positions = positions.entry(key).or_insert_with(|| self.positions(key, &shard).collect());
            for (cursor, mut change) in self.records_of(group, index, entry)? {
                let lacking = positions.iter().filter(|(_, position)| position.lacks(cursor, &change));
                change.readers &= lacking.fold(0, |readers, (slot, _)| readers | 1 << slot);
                if change.readers != 0 {
                    change.key = stored_in(Space::Items, self.scope.target, item_key(&change.key));
                    due.push(change);
                }
            }
        }
        Ok(due)
    }

    /// The records of an entry that count at the moment. Each names the readers that could see it.
    fn records_of(
        &self,
        group: GroupId,
        index: u64,
        entry: Entry,
    ) -> Result<Vec<(Cursor, DueChange)>, Corrupt> {
        let Entry { now_ms, body, side_effects, .. } = entry;
        let mut records = Vec::new();
        match body {
            Body::Changes(changes) => {
                let salt = changes.salt();
                for (ordinal, change) in (0..).zip(changes) {
                    let change = change?;
                    if side_effects.time_of_change(ordinal, now_ms) > self.scope.time_ms {
                        continue;
                    }
                    let cursor = Cursor { index, ordinal };
                    let record = DueChange {
                        readers: u128::MAX,
                        event_id: event_id(group, cursor, salt),
                        existed: change.version_before.is_some(),
                        new: change.new_image(),
                        key: change.key,
                        old: change.old,
                        is_expiry: change.is_expiry,
                        transaction: side_effects.transaction_at(ordinal),
                        committed_ms: side_effects.committed_ms_at(ordinal).unwrap_or(now_ms),
                        writer: change.writer,
                    };
                    records.push((cursor, record));
                }
            }
            // The source was itself restored, and its readers had not caught up since.
            Body::Control(Control::Due(due)) => {
                for (ordinal, change) in (0..).zip(due.changes) {
                    let admitted = self
                        .readers
                        .iter()
                        .enumerate()
                        .filter(|(_, reader)| reader.admits(&change, due.attempt));
                    let readers = admitted.fold(0, |readers, (slot, _)| readers | 1 << slot);
                    records.push((Cursor { index, ordinal }, DueChange { readers, ..change }));
                }
            }
            Body::IndexChanges(..) | Body::Control(_) => {}
        }
        Ok(records)
    }

    /// The readers to restore, once `attempt` has logged all due changes.
    pub fn restored(&self, logs: &[ArchivedLog], attempt: u64) -> RestoredReaders {
        let mut restored = RestoredReaders { notes: self.notes.clone(), ..RestoredReaders::default() };
        for (slot, reader) in (0..).zip(&self.readers) {
            let shards = self.shards.values().flatten();
            let positions: Vec<(ShardKey, Position)> = shards
                .filter_map(|(key, shard)| Some((*key, reader.position(*key, shard, self.scope)?)))
                .collect();
            let findings = reader.findings(&positions, self.doubt(logs, &positions), self.scope);
            restored.notes.extend(findings.notes().iter().map(|note| format!("{reader} {note}")));
            let resumption = findings.resumption(DueTicket { attempt, slot });
            reader.add_to(&mut restored, resumption);
        }
        restored
    }

    /// Why the archive may not have all changes that were due at some positions; `None`: it has them.
    fn doubt(&self, logs: &[ArchivedLog], positions: &[(ShardKey, Position)]) -> Option<String> {
        positions.iter().find_map(|(shard, position)| {
            let Some(log) = logs.iter().find(|log| log.span.group == shard.group) else {
                return Some(
                    "the archive does not have the part of the stream that it was reading".to_owned(),
                );
            };
            let begins_ms = log.begins_ms.filter(|begins_ms| *begins_ms > self.scope.horizon_ms())?;
            let may_lack_records = log.may_lack_records_for(position.slowest());
            may_lack_records.then(|| format!("the archive has none from before {}Z", label_of(begins_ms)))
        })
    }

    /// The slots and positions of the readers that had not finished a shard.
    fn positions(&self, key: ShardKey, shard: &ArchivedShard) -> impl Iterator<Item = (usize, Position)> {
        let readers = self.readers.iter().enumerate();
        readers.filter_map(move |(slot, reader)| Some((slot, reader.position(key, shard, self.scope)?)))
    }

    /// The shard that an entry lies in; `None`: the stream was off.
    fn shard_at(&self, group: GroupId, index: u64) -> Option<(ShardKey, ArchivedShard)> {
        let has_index =
            |shard: &ArchivedShard| shard.opened < index && shard.closed.is_none_or(|closed| index <= closed);
        self.shards.get(&group)?.iter().copied().rfind(|(_, shard)| has_index(shard))
    }

    /// A partition and its ancestors.
    fn lineage(&self, group: GroupId) -> impl Iterator<Item = GroupId> {
        std::iter::successors(Some(group), |group| self.shards.get(group)?.first()?.1.parent)
    }

    /// The shards that a reader finishes before it begins this one.
    fn shards_before(&self, later: ShardKey) -> Vec<ShardKey> {
        let shards = self.lineage(later.group).filter_map(|group| self.shards.get(&group)).flatten();
        shards.map(|(key, _)| *key).filter(|key| key.group != later.group || *key < later).collect()
    }
}

#[cfg(test)]
#[path = "undelivered_test.rs"]
mod tests;
