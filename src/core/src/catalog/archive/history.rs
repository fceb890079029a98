//! Histories: the spans of time for which the archive has every change of a table.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::xxh3_64;

use super::{Archive, ArchiveFault, Definition, FormerSettings, Landmark, RecordId, Size};
use crate::{
    catalog::{Catalog, Refusal, Stream, Table, TableStatus},
    model::{
        HashRange, TableName, format,
        id::{GroupId, HistoryId, NodeId, TableId},
    },
    stream::{CLOCK_OFFSET_MS_MAX, Cursor},
};

/// Bases are at most about this far apart, ms, if the partition changes much.
const BASE_SPACING_MS: u64 = 24 * 60 * 60 * 1000;
/// A log that has outgrown its items gets a new base only once it has this many bytes.
const BASE_LOG_BYTES_MIN: u64 = 64 << 20;

/// What the archive does for a table.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Archiving {
    /// The history that its changes go into.
    pub history: Option<HistoryId>,
    pub recovery: Option<Recovery>,
    /// Whether the older records of its streams are only in the archive.
    pub has_long_streams: bool,
    /// If they became so by a change of the retention: when, ms since 1970. The archive need not have older records. Since
    /// format 12.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub long_since_ms: Option<u64>,
    /// The job that fills it. Until that ends, clients cannot use it.
    pub filled_by: Option<RecordId>,
    /// Whether it has been given point-in-time recovery as the failure table of a trigger. Since format 17.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub was_enrolled: bool,
}

impl Archiving {
    pub fn is_initial(&self) -> bool {
        *self == Self::default()
    }
}

/// The setting of point-in-time recovery.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Recovery {
    /// When it was turned on.
    pub since_ms: u64,
    /// How far it reaches back.
    pub period_ms: u64,
}

/// A history of a table.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct History {
    pub folder: String,
    pub began_ms: u64,
    /// Why the table's history before this one has ended.
    pub gap: Option<String>,
    /// The latest one.
    pub definition: Definition,
    pub recovery: Option<Recovery>,
    /// How long changes are kept for readers of streams; 0: not at all.
    pub retention_ms: u64,
    /// The table's partitions, and the ancestors that they need.
    pub members: BTreeMap<GroupId, Member>,
    /// The backups and jobs that wait for more of it.
    pub waiting: BTreeSet<RecordId>,
    pub end: Option<End>,
    /// Whether its chunks begin where the logs were cut when it began. The history before it has the earlier records of its
    /// streams. Since format 13, as are all that follow.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub continues_stream: bool,
    /// Oldest first.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub former_settings: Vec<FormerSettings>,
    /// Oldest first.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub landmarks: Vec<Landmark>,
}

/// A partition in a history.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Member {
    pub range: HashRange,
    /// Absent if its own bases reach as far back as anything is kept.
    pub parent: Option<GroupId>,
    pub is_split: bool,
}

/// Why a history ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum End {
    /// The table is deleted, and its last changes are being archived.
    Deleting,
    Deleted,
    Interrupted,
}

/// What the archive has of a partition.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Progress {
    pub log: Archived,
    /// Oldest first.
    pub bases: Vec<Base>,
    /// How many items of the first base are copied, while it is not complete.
    pub copied: u64,
}

/// How far a partition's log is archived.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Archived {
    /// The chunks begin after this index.
    pub start: u64,
    /// Whether the history has begun in this log, not in an ancestor's.
    pub is_root: bool,
    /// The last index of the last chunk.
    pub chunked: u64,
    /// No entry after that one, up to this one, has changes.
    pub scanned: u64,
    /// The stamp of that entry.
    pub stamp_ms: u64,
    /// The chunks have every change that counts at this time or before.
    pub covered_ms: u64,
    /// Whether nothing follows: the partition is split, or its table deleted.
    pub is_final: bool,
    /// The bytes of all chunks so far.
    pub bytes: u64,
    /// The partition's size at `scanned`.
    pub size: Size,
    /// Where the records end that the log had up to `start`, if that is known. A reader that has got there needs none of the entries
    /// that the archive lacks. Since format 17.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub earlier_records_end: Option<Cursor>,
}

/// A copy of a partition's items, made page by page while they changed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Base {
    /// No page is older than this index of the log.
    pub start: u64,
    /// Tells it from other attempts at the same index.
    pub attempt: u64,
    pub pages: u64,
    /// The earliest time for which it can be used.
    pub from_ms: u64,
    /// The changes after `start`, up to this index, have old images and may have to be undone. Only the first base of a
    /// history has any: the later ones are used from their end on.
    pub undo_until: u64,
    /// [`Archived::bytes`] at its start.
    pub log_bytes: u64,
}

/// What the leader of a partition has archived.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ProgressUpdate {
    Log(Archived),
    Base(Base),
    Copied(u64),
}

impl History {
    pub(super) fn new(
        folder: String,
        began_ms: u64,
        definition: Definition,
        members: BTreeMap<GroupId, Member>,
    ) -> Self {
        Self {
            folder,
            began_ms,
            gap: None,
            definition,
            recovery: None,
            retention_ms: 0,
            members,
            waiting: BTreeSet::new(),
            end: None,
            continues_stream: false,
            former_settings: Vec::new(),
            landmarks: Vec::new(),
        }
    }

    /// Whether partitions still add to it, if it is this cluster's.
    pub fn is_open(&self) -> bool {
        matches!(self.end, None | Some(End::Deleting))
    }

    /// The table's present partitions.
    pub fn leaves(&self) -> impl Iterator<Item = GroupId> {
        self.members.iter().filter(|(_, member)| !member.is_split).map(|(group, _)| *group)
    }

    /// A partition and its ancestors, its parent first.
    pub fn lineage(&self, group: GroupId) -> impl Iterator<Item = GroupId> {
        std::iter::successors(Some(group), |group| self.members.get(group)?.parent)
    }

    /// How long changes are kept. Triggers need records a little longer than the retention.
    fn kept_ms(&self) -> u64 {
        self.recovery.map_or(0, |it| it.period_ms).max(self.retention_ms + self.retention_ms / 10)
    }

    /// How far apart the bases of a busy partition are. Changes outlast the period by up to that long.
    fn base_spacing_ms(&self) -> u64 {
        BASE_SPACING_MS.min(self.kept_ms() / 2)
    }

    /// Whether a partition should get a new base. A base shortens restores, and lets older chunks be deleted.
    ///
    /// A partition in which the history began always needs a first base. Otherwise, while the partition's log is open and the
    /// history keeps changes at all, a base is due in any of these cases:
    ///
    /// - The chunks since the last base are larger than both the items and `BASE_LOG_BYTES_MIN`.
    /// - The last base is older than a day or half the period, whichever is shorter, and the chunks since then are more than
    ///   half the size of the items. The child of a split gets its first base at that age, whatever the size of its chunks.
    /// - The last base is older than the period plus a tenth, and the partition has changed since.
    ///
    /// The period is `Self::kept_ms`.
    pub fn is_base_due(&self, progress: &Progress, born_ms: u64) -> bool {
        let Progress { log, bases, .. } = progress;
        let (since_ms, bytes) = bases.last().map_or((born_ms, 0), |base| (base.from_ms, base.log_bytes));
        let age_ms = log.stamp_ms.saturating_sub(since_ms);
        let is_old = age_ms > self.base_spacing_ms();
        let grown = log.bytes.saturating_sub(bytes);
        // The base before it has expired by then, so a quiet partition has no more than two.
        let is_overdue = age_ms > self.kept_ms() + self.kept_ms() / 10;
        let is_worthwhile = grown > log.size.bytes.max(BASE_LOG_BYTES_MIN)
            || (is_old && (2 * grown > log.size.bytes || bases.is_empty()))
            || (is_overdue && grown > 0);
        (log.is_root && bases.is_empty()) || (is_worthwhile && !log.is_final && self.kept_ms() > 0)
    }

    /// Forgets the ancestors that no partition needs, and returns them.
    fn prune(&mut self) -> Vec<GroupId> {
        let needed: BTreeSet<GroupId> = self.leaves().flat_map(|leaf| self.lineage(leaf)).collect();
        self.members.extract_if(.., |group, _| !needed.contains(group)).map(|(group, _)| group).collect()
    }
}

impl Progress {
    /// Adds a base. Of those in between, one for each `spacing_ms` is enough, unless a log may have holes.
    fn add_base(&mut self, base: Base, spacing_ms: u64, has_flaws: bool) {
        if self.bases.last().is_none_or(|last| last.start < base.start) {
            self.bases.push(base);
        }
        if let [.., before, _, after, _] = self.bases[..]
            && !has_flaws
            && after.from_ms.saturating_sub(before.from_ms) <= spacing_ms
        {
            self.bases.remove(self.bases.len() - 3);
        }
    }
}

impl Archive {
    /// This cluster's histories that partitions still add to.
    pub fn open_histories(&self) -> impl Iterator<Item = (HistoryId, &History)> {
        let open = self.histories.iter().filter(|(_, it)| it.is_open() && it.folder == self.folder);
        open.map(|(id, history)| (*id, history))
    }

    /// A history that partitions still add to.
    pub fn open_history(&self, id: HistoryId) -> Option<&History> {
        self.histories.get(&id).filter(|history| history.is_open() && history.folder == self.folder)
    }

    pub(super) fn remove_history(&mut self, id: HistoryId) {
        let Some(history) = self.histories.remove(&id) else { return };
        history.members.keys().for_each(|group| drop(self.progress.remove(&(id, *group))));
        if history.folder == self.folder {
            self.mark_unswept(id, history.members.into_keys());
        }
    }

    fn prune(&mut self, id: HistoryId) {
        let pruned = self.histories.get_mut(&id).map(History::prune).unwrap_or_default();
        pruned.iter().for_each(|group| drop(self.progress.remove(&(id, *group))));
        self.mark_unswept(id, pruned);
    }

    fn detach(&mut self, id: HistoryId, group: GroupId) {
        if self.histories.get(&id).and_then(|it| it.members.get(&group)?.parent).is_some() {
            let member = self.histories.get_mut(&id).and_then(|history| history.members.get_mut(&group));
            member.into_iter().for_each(|member| member.parent = None);
            self.prune(id);
        }
    }

    /// Changes this cluster's histories of a table that have ended, and removes those that nothing needs afterwards.
    pub(super) fn change_ended(&mut self, table: TableId, change: impl Fn(&mut History)) {
        let is_of_table = |it: &History| it.definition.table == table && it.folder == self.folder;
        let ended = self.histories.iter().filter(|(_, it)| is_of_table(it) && it.end.is_some());
        for id in ended.map(|(id, _)| *id).collect::<Vec<_>>() {
            let Some(history) = self.histories.get_mut(&id) else { continue };
            change(history);
            if history.kept_ms() == 0 && !history.is_open() {
                self.remove_history(id);
            }
        }
    }

    /// Gives up bases, ancestors and histories that are too old.
    pub(super) fn expire_histories(&mut self, now_ms: u64) {
        let (histories, folder) = (self.histories.clone(), self.folder.clone());
        // No manifest has those that a former folder keeps only for their streams.
        for (id, history) in histories.iter().filter(|(_, it)| it.folder != folder && it.recovery.is_none()) {
            if self.newest_stamp_ms(*id) + history.kept_ms() + CLOCK_OFFSET_MS_MAX < now_ms {
                self.remove_history(*id);
            }
        }
        for (id, history) in histories.iter().filter(|(_, it)| it.folder == folder && it.waiting.is_empty()) {
            let oldest_ms = now_ms.saturating_sub(history.kept_ms() + CLOCK_OFFSET_MS_MAX);
            let stamps = history.members.keys().filter_map(|group| self.progress.get(&(*id, *group)));
            if !history.is_open() && stamps.map(|it| it.log.stamp_ms).max() < Some(oldest_ms) {
                self.remove_history(*id);
                continue;
            }
            for group in history.members.keys().copied() {
                let bases = self.progress.get(&(*id, group)).map_or(&[][..], |progress| &progress.bases);
                let Some(first) = bases.iter().rposition(|base| base.from_ms <= oldest_ms) else { continue };
                let has_parent = history.members[&group].parent.is_some();
                if let Some(progress) =
                    (first > 0 || has_parent).then(|| self.progress.get_mut(&(*id, group))).flatten()
                {
                    progress.bases.drain(..first);
                    self.detach(*id, group);
                    self.mark_unswept(*id, [group]);
                }
            }
        }
    }
}

impl Catalog {
    /// A table that can be archived: it exists, and is not being created.
    pub fn archivable(&self, name: &TableName) -> Result<&Table, Refusal> {
        let table = self.table(name).filter(|table| self.status(table) != TableStatus::Creating);
        table.ok_or_else(|| ArchiveFault::no_table(name))
    }

    pub(super) fn set_recovery(
        &mut self,
        name: &TableName,
        period_ms: Option<u64>,
        now_ms: u64,
    ) -> Result<(), Refusal> {
        let (id, now_ms) = (self.archivable(name)?.id, self.fresh_ms(now_ms));
        let Some(table) = self.tables.get_mut(&id) else { return Ok(()) };
        let since_ms = table.archiving.recovery.map_or(now_ms, |recovery| recovery.since_ms);
        table.archiving.recovery = period_ms.map(|period_ms| Recovery { since_ms, period_ms });
        self.archive.change_ended(id, |history| {
            history.recovery =
                history.recovery.zip(period_ms).map(|(it, period_ms)| Recovery { period_ms, ..it });
        });
        Ok(())
    }

    pub(super) fn note_begun(&mut self, id: HistoryId, time_ms: u64) {
        let table = self.archive.open_history(id).map(|history| history.definition.table);
        if let Some(recovery) = table.and_then(|id| self.tables.get_mut(&id)?.archiving.recovery.as_mut()) {
            recovery.since_ms = recovery.since_ms.max(time_ms);
        }
    }

    /// The history of a table; begins one if it has none.
    pub(super) fn history_of(&mut self, id: TableId) -> Option<HistoryId> {
        let table = self.tables.get(&id).filter(|_| !self.archive.folder.is_empty())?;
        if table.archiving.history.is_some() || table.deleted_ms.is_some() {
            return table.archiving.history;
        }
        let partitions = table.partitions.iter().filter_map(|group| self.partitions.get(group));
        let members =
            partitions.map(|it| (it.group, Member { range: it.range, parent: None, is_split: false }));
        let folder = self.archive.folder.clone();
        let history = History::new(folder, self.last_ms, self.definition(table), members.collect());
        self.archive.version += 1;
        let key = HistoryId(xxh3_64(format!("{} {}", history.folder, self.archive.version).as_bytes()));
        self.archive.histories.insert(key, history);
        self.set_history(id, Some(key));
        Some(key)
    }

    /// Partitions learn of their history as they do of indexes.
    fn set_history(&mut self, id: TableId, history: Option<HistoryId>) {
        if let Some(table) = self.tables.get_mut(&id) {
            table.archiving.history = history;
            table.index_revision += 1;
        }
    }

    /// Begins, updates or ends the history of a table that has changed.
    pub(super) fn follow_history(&mut self, id: TableId) {
        let Some(table) = self.tables.get(&id).cloned() else {
            return self.archive.change_ended(id, |history| history.retention_ms = 0);
        };
        let has_records = table.archiving.has_long_streams && !table.streams.iter().all(Stream::is_discarded);
        let is_kept = has_records || table.archiving.recovery.is_some();
        let Some(key) = table.archiving.history.or_else(|| is_kept.then(|| self.history_of(id))?) else {
            return;
        };
        let Some(mut history) = self.archive.histories.get(&key).cloned() else { return };
        if !is_kept && history.waiting.is_empty() {
            self.archive.remove_history(key);
            self.set_history(id, None);
            return self.forget_if_spent(id);
        }
        let was_deleted = history.end.is_some();
        if !was_deleted {
            let definition = self.definition(&table);
            if self.format >= format::AUDITS {
                history.keep_settings(&definition);
            }
            (history.definition, history.recovery) = (definition, table.archiving.recovery);
            history.end = table.deleted_ms.map(|_| End::Deleting);
        }
        history.retention_ms = if has_records { table.retention_ms } else { 0 };
        if self.archive.histories.get(&key) != Some(&history) {
            self.archive.histories.insert(key, history);
        }
        if let Some(deleted_ms) = table.deleted_ms.filter(|_| !was_deleted) {
            self.archive.add_system_backup(key, deleted_ms);
            let lacks_leader = |group| self.partitions.get(group).is_none_or(|it| it.leader.is_none());
            if table.partitions.iter().any(lacks_leader) {
                self.interrupt(key, "the table was deleted before it was ready");
            }
        }
    }

    /// Forgets a deleted table that was kept only for its history.
    fn forget_if_spent(&mut self, id: TableId) {
        let is_spent = |it: &Table| it.deleted_ms.is_some() && it.streams.iter().all(Stream::is_discarded);
        if self.tables.get(&id).is_some_and(is_spent) {
            self.forget_table(id);
            self.archive.change_ended(id, |history| history.retention_ms = 0);
        }
    }

    /// Adds the children of a split to their table's history.
    pub(in crate::catalog) fn archive_children(
        &mut self,
        table: TableId,
        parent: GroupId,
        children: &[GroupId],
    ) {
        let key = self.tables.get(&table).and_then(|table| table.archiving.history);
        let Some(history) = key.and_then(|key| self.archive.histories.get_mut(&key)) else { return };
        history.members.entry(parent).and_modify(|member| member.is_split = true);
        for child in children.iter().filter_map(|child| self.partitions.get(child)) {
            history
                .members
                .insert(child.group, Member { range: child.range, parent: Some(parent), is_split: false });
        }
    }

    pub(super) fn report_archived(
        &mut self,
        node: NodeId,
        updates: Vec<(HistoryId, GroupId, ProgressUpdate)>,
    ) {
        let mut histories = BTreeSet::new();
        for (id, group, update) in updates {
            let is_member = self.archive.open_history(id).is_some_and(|it| it.members.contains_key(&group));
            let is_holder =
                self.partitions.get(&group).is_some_and(|it| !it.placement.obsolete.contains_key(&node));
            if !is_member || !is_holder {
                continue;
            }
            histories.insert(id);
            let has_flaws = self.archive.flaws.contains_key(&id);
            // All nodes must keep the same bases, and older versions know only one spacing.
            let spacing_ms = if self.format >= format::BASE_SPACING {
                self.archive.histories[&id].base_spacing_ms()
            } else {
                BASE_SPACING_MS
            };
            match (update, self.archive.progress.get_mut(&(id, group))) {
                (ProgressUpdate::Log(log), Some(known)) => {
                    if log.scanned >= known.log.scanned && !known.log.is_final {
                        known.log = Archived { covered_ms: log.covered_ms.max(known.log.covered_ms), ..log };
                    }
                }
                (ProgressUpdate::Log(log), None) => {
                    self.archive.progress.insert((id, group), Progress { log, bases: Vec::new(), copied: 0 });
                    if log.is_root {
                        self.archive.detach(id, group); // the parent was sealed before the history began
                    }
                }
                (ProgressUpdate::Base(base), Some(known)) => {
                    let count = known.bases.len();
                    known.add_base(base, spacing_ms, has_flaws);
                    if known.bases.len() <= count {
                        self.archive.mark_unswept(id, [group]);
                    }
                }
                (ProgressUpdate::Copied(items), Some(known)) => known.copied = items,
                (ProgressUpdate::Base(_) | ProgressUpdate::Copied(_), None) => {}
            }
        }
        histories.into_iter().for_each(|id| self.settle(id));
    }

    /// Completes what has waited for a history, and ends the history if that was all it was for.
    pub(super) fn settle(&mut self, id: HistoryId) {
        let Some(history) = self.archive.open_history(id) else { return };
        let table = history.definition.table;
        let is_final =
            |group: &GroupId| self.archive.progress.get(&(id, *group)).is_some_and(|it| it.log.is_final);
        if history.end.is_some()
            && history.members.keys().all(is_final)
            && self.archive.restorable(id).is_some()
        {
            self.end_history(id, End::Deleted, "the table was deleted");
            // The partitions keep the history that they have logged: their streams continue in it.
            self.tables.get_mut(&table).into_iter().for_each(|table| table.archiving.history = None);
            return self.forget_if_spent(table);
        }
        self.complete_cuts(id, None);
        self.follow_history(table);
    }

    fn end_history(&mut self, id: HistoryId, end: End, why: &str) {
        let Some(history) = self.archive.histories.get_mut(&id) else { return };
        history.end = Some(end);
        let (table, is_empty) = (history.definition.table, self.archive.restorable(id).is_none());
        self.complete_cuts(id, Some(why));
        if let Some(history) = self.archive.histories.get_mut(&id).filter(|_| is_empty) {
            history.recovery = None;
        }
        self.archive.change_ended(table, |_| {});
    }

    pub(super) fn interrupt(&mut self, id: HistoryId, why: &str) {
        let Some(table) = self.archive.open_history(id).map(|history| history.definition.table) else {
            return;
        };
        self.end_history(id, End::Interrupted, why);
        self.begin_anew(table, why);
    }

    /// After a partition has lost entries: they may be in the archive, and other entries get their indexes.
    pub(in crate::catalog) fn restart_archiving(&mut self, table: TableId, why: &str, now_ms: u64) {
        let Some(archiving) = self.tables.get(&table).map(|table| table.archiving.clone()) else { return };
        if let Some(history) = archiving.history {
            self.fresh_ms(now_ms);
            self.interrupt(history, why);
        }
        if let Some(job) = archiving.filled_by {
            self.end_job(job, Some(super::Failure::internal(why)), now_ms);
        }
    }

    pub(super) fn begin_anew(&mut self, table: TableId, why: &str) {
        self.set_history(table, None);
        self.follow_history(table);
        let key = self.tables.get(&table).and_then(|table| table.archiving.history);
        if let Some(history) = key.and_then(|key| self.archive.histories.get_mut(&key)) {
            history.gap = Some(why.to_owned());
        }
        self.forget_if_spent(table);
    }
}
