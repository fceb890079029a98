//! A replica of a stopped node, as it will be once its whole log is applied. Reading it changes nothing.

use std::{
    collections::BTreeMap,
    io,
    ops::{Bound, ControlFlow},
    sync::Arc,
};

use bytes::Bytes;
use watertable_core::{
    catalog::{Catalog, Partition},
    model::id::GroupId,
    partition::{
        Control, Space, Span, Traces, View, Visit,
        entry::{self, Body, Entry},
        range_of,
    },
    stream::last_before,
};
use watertable_log::Log;
use watertable_raft::{are_items_ahead, read_partition_state};
use watertable_storage::{self as storage, Items};

use crate::node::time_of;

/// Bytes of log that are read at once.
const READ_BYTES: usize = 2 * 1024 * 1024;
/// Locks or decisions that are read at once.
const PAGE_LEN: usize = 1000;

/// A replica that this node has. As a [`View`] it serves point reads of locks and decisions.
pub(super) struct OfflineReplica {
    pub partition: Partition,
    /// The time of its last entry, ms since 1970; 0 if none has a time.
    pub now_ms: u64,
    /// The newest revision of its table's indexes that it knows.
    pub index_revision: u64,
    /// Whether its log has a seal.
    pub is_sealed: bool,
    /// Whether it has given its items to its children, or never had any.
    pub is_hollow: bool,
    log: Log,
    items: Arc<dyn Items>,
    /// The locks and decisions that are in the log and not yet in the items.
    unapplied: BTreeMap<Bytes, Option<Bytes>>,
}

/// The replica that has a partition's items: its own, or that of an ancestor which has not given birth here yet.
pub(super) fn owner<'a>(
    catalog: &Catalog,
    replicas: &'a BTreeMap<GroupId, OfflineReplica>,
    partition: &Partition,
) -> Option<&'a OfflineReplica> {
    let mut line =
        [partition.group].into_iter().chain(catalog.tables.get(&partition.table)?.ancestors(partition.group));
    line.find_map(|group| replicas.get(&group)).filter(|replica| !replica.is_hollow)
}

impl OfflineReplica {
    /// `None`: this node lacks the group's log, or the items from which the log continues.
    pub(crate) fn open(partition: &Partition, log: &Log, items: &Arc<dyn Items>) -> io::Result<Option<Self>> {
        let group = partition.group;
        let logged = log.state(group).filter(|state| state.last.is_some() || state.floor.is_some());
        if logged.is_none() && log.unknown_loss().is_none() {
            return Ok(None);
        }
        let state = read_partition_state(&*items.view().map_err(io::Error::other)?, group)?;
        let is_usable = match &logged {
            Some(logged) => state.applied.map(|at| at.index) >= logged.floor.map(|floor| floor.index),
            // The lost end of the log had all of the group's entries. Its log begins again after the flushed items.
            None => state.applied.is_some(),
        };
        if !is_usable {
            return Ok(None);
        }
        let (mut now_ms, mut index_revision) = (state.now_ms, state.indexing.indexes.revision);
        let (mut unapplied, mut is_sealed, is_hollow) =
            (BTreeMap::new(), state.sealed.is_some(), state.is_hollow);
        if !are_items_ahead(group, &state, log)? {
            let from = state.applied.max(state.items_at).map_or(0, |at| at.index + 1);
            for_each_entry(log, group, from, |entry| {
                now_ms = entry.now_ms;
                unapplied.extend(entry.side_effects.writes);
                is_sealed |= matches!(entry.body, Body::Control(Control::Split { .. }));
                if let Body::Control(Control::Indexes(indexes)) = entry.body {
                    index_revision = index_revision.max(indexes.revision);
                }
                Ok(())
            })?;
        }
        let (partition, log, items) = (partition.clone(), log.clone(), items.clone());
        Ok(Some(Self { partition, now_ms, index_revision, is_sealed, is_hollow, log, items, unapplied }))
    }

    pub(crate) fn traces(&self) -> Traces<'_, Self> {
        Traces { view: self, first_hash: self.partition.range.first, now_ms: self.now_ms }
    }

    /// Whether a stored key is in one of this replica's spaces.
    pub(crate) fn has_key(&self, space: Space, key: &Bytes) -> bool {
        let (first, end) = self.span(space);
        *key >= first && end.is_none_or(|end| *key < end)
    }

    fn span(&self, space: Space) -> Span {
        range_of(space, self.partition.table, self.partition.range)
    }

    /// Visits all locks, or all decisions.
    pub(crate) fn for_each_in(
        &self,
        space: Space,
        mut visit: impl FnMut(&Bytes, &Bytes) -> io::Result<()>,
    ) -> io::Result<()> {
        let (first, end) = self.span(space);
        let to = end.as_deref().map_or(Bound::Unbounded, Bound::Excluded);
        let mut from = Bound::Included(first);
        loop {
            let mut page = Vec::new();
            let mut take = |key: &[u8], value: &[u8]| {
                page.push((Bytes::copy_from_slice(key), Bytes::copy_from_slice(value)));
                if page.len() < PAGE_LEN { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
            };
            let read = self.items.range(from.as_ref().map(Bytes::as_ref), to, false, &mut take);
            read.map_err(io::Error::other)?;
            let Some((last, _)) = page.last() else { break };
            from = Bound::Excluded(last.clone());
            for (key, value) in page.iter().filter(|(key, _)| !self.unapplied.contains_key(key)) {
                visit(key, value)?;
            }
        }
        let newer = self.unapplied.iter().filter(|(key, _)| self.has_key(space, key));
        newer.filter_map(|(key, value)| Some((key, value.as_ref()?))).try_for_each(|(key, it)| visit(key, it))
    }

    /// Visits the entries of the log from a time on, ms since 1970.
    pub(crate) fn for_each_entry_since(
        &self,
        since_ms: u64,
        visit: impl FnMut(Entry) -> io::Result<()>,
    ) -> io::Result<()> {
        let group = self.partition.group;
        let Some((first, last)) = self.index_range() else { return Ok(()) };
        let before = last_before(first, last, since_ms, |index| time_of(&self.log, group, index));
        for_each_entry(&self.log, group, before.map_err(io::Error::other)?.map_or(first, |it| it + 1), visit)
    }

    /// The time up to which the log lacks entries whose effects are in the items, ms since 1970; `None` if it is complete.
    pub(crate) fn truncated_until_ms(&self) -> io::Result<Option<u64>> {
        let group = self.partition.group;
        let state = read_partition_state(&*self.items.view().map_err(io::Error::other)?, group)?;
        if are_items_ahead(group, &state, &self.log)? {
            return Ok(Some(self.now_ms));
        }
        let floor = self.log.state(group).and_then(|state| state.floor);
        // The first entry holds only the first members.
        let Some(floor) = floor.filter(|floor| floor.index > 0) else { return Ok(None) };
        let oldest = self.log.read(group, floor.index + 1, u64::MAX, READ_BYTES).map_err(io::Error::other)?;
        Ok(Some(oldest.iter().find_map(|(_, payload)| entry::time_of(payload)).unwrap_or(self.now_ms)))
    }

    /// The first and the last index in the log, unless that is empty.
    fn index_range(&self) -> Option<(u64, u64)> {
        let state = self.log.state(self.partition.group)?;
        Some((state.first_index, state.last?.index)).filter(|(first, last)| first <= last)
    }
}

impl View for OfflineReplica {
    type Error = storage::Error;

    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, storage::Error> {
        self.unapplied.get(key).map_or_else(|| self.items.get(key), |value| Ok(value.clone()))
    }

    /// Shows only what is applied; see [`OfflineReplica::for_each_in`].
    fn range(
        &self,
        from: Bound<&[u8]>,
        to: Bound<&[u8]>,
        reverse: bool,
        visit: &mut Visit<'_>,
    ) -> Result<(), storage::Error> {
        self.items.range(from, to, reverse, visit)
    }
}

/// Visits the entries of a log from an index on, except Raft's own.
fn for_each_entry(
    log: &Log,
    group: GroupId,
    mut from: u64,
    mut visit: impl FnMut(Entry) -> io::Result<()>,
) -> io::Result<()> {
    loop {
        let entries = log.read(group, from, u64::MAX, READ_BYTES).map_err(io::Error::other)?;
        let Some((last, _)) = entries.last() else { return Ok(()) };
        from = last.index + 1;
        for (_, payload) in entries.into_iter().filter(|(_, payload)| entry::time_of(payload).is_some()) {
            visit(Entry::decode(payload).map_err(io::Error::other)?)?;
        }
    }
}
