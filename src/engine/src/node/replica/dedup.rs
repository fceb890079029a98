//! Deduplicates retried writes: the client got no response, or a node between it and the leader lost the connection.

use std::{
    collections::{HashMap, VecDeque},
    sync::Arc,
};

use bytes::Bytes;
use parking_lot::{Mutex, MutexGuard};
use watertable_core::{
    model::id::{CallId, GroupId},
    partition::{
        Change, ItemWriteOutput, Write,
        entry::{Body, Entry, decompress},
        rebuild_output,
    },
    stream::CLOCK_OFFSET_MS_MAX,
};
use watertable_log::Log;
use watertable_raft::SharedCalls;

use crate::node::Error;

/// How many responses without a change are remembered.
const RESPONSES_MAX: usize = 1024;
/// How many bytes of items are remembered with them.
const ITEMS_BYTES_MAX: usize = 4 * 1024 * 1024;

/// The response to a write.
pub(crate) type WriteResult = Result<ItemWriteOutput, Error>;

/// The recent calls of a partition's ancestors: a write may be repeated across a split. `None` while they are being
/// fetched. Clones share them.
#[derive(Clone, Default)]
pub(crate) struct InheritedCalls(Arc<Mutex<Option<Vec<CallsOf>>>>);

/// A group, and the calls in its log.
pub(crate) type CallsOf = (GroupId, SharedCalls);

impl InheritedCalls {
    pub(crate) fn lock(&self) -> MutexGuard<'_, Option<Vec<CallsOf>>> {
        self.0.lock()
    }
}

/// The entry of one group that was read last, decompressed. The retries of an entry's writes arrive together.
#[derive(Default)]
pub(crate) struct EntryCache(Option<(u64, Bytes)>);

impl EntryCache {
    /// `None`: the entry is trimmed or unreadable.
    fn read(&mut self, log: &Log, group: GroupId, index: u64) -> Option<Bytes> {
        if self.0.as_ref().is_none_or(|(cached, _)| *cached != index) {
            let (_, entry) = log.read(group, index, index + 1, usize::MAX).ok()?.into_iter().next()?;
            self.0 = Some((index, decompress(entry).ok()?));
        }
        self.0.as_ref().map(|(_, entry)| entry.clone())
    }
}

/// Finds the earlier response to a retried write.
///
/// A write that changed something is found by its call id among the applied changes, on whichever replica leads now,
/// and its response is rebuilt from the log. A write that was rejected or changed nothing is in no log, so the leader
/// caches its response for the rest of the term: a late attempt must change nothing once the client has that response.
pub(crate) struct Deduplicator {
    log: Log,
    own: CallsOf,
    inherited: InheritedCalls,
    responses: HashMap<CallId, WriteResult>,
    order: VecDeque<CallId>,
    /// Bytes of the items in `responses`.
    items_bytes: usize,
}

impl Deduplicator {
    pub(crate) fn new(log: Log, own: CallsOf, inherited: InheritedCalls) -> Self {
        Self { log, own, inherited, responses: HashMap::new(), order: VecDeque::new(), items_bytes: 0 }
    }

    /// The earlier response to this write, if there is one. `now_ms` is by the clock that stamps entries.
    /// [`Error::Unknown`] if the write may have been applied so long ago that its call is forgotten.
    /// [`Error::Damaged`] if its call may be in a part of the log that is yet to be repaired.
    pub(crate) fn find(&self, write: &Write, now_ms: u64) -> Option<WriteResult> {
        let call = write.call?;
        if let Some(result) = self.responses.get(&call.id) {
            return Some(result.clone());
        }
        let inherited = self.inherited.lock();
        let Some(inherited) = &*inherited else { return Some(Err(Error::splitting())) };
        let mut known_since_ms = 0;
        // This is asked first, because the hidden calls may be added at any moment.
        let are_calls_hidden = self.own.1.are_some_hidden();
        for (group, calls) in [&self.own].into_iter().chain(inherited) {
            let calls = calls.lock();
            if let Some((index, ordinal)) = calls.find(call.id) {
                let entry = EntryCache::default().read(&self.log, *group, index);
                return Self::output_from_log(entry, ordinal, call.id, write).transpose();
            }
            known_since_ms = known_since_ms.max(calls.knows_since());
        }
        if are_calls_hidden {
            return Some(Err(Error::Damaged));
        }
        // The attempt may have been stamped by a slow clock.
        let first_attempt_ms = now_ms.saturating_sub(call.tried_ms + CLOCK_OFFSET_MS_MAX);
        (call.tried_ms > 0 && first_attempt_ms < known_since_ms).then_some(Err(Error::Unknown))
    }

    /// The response to this write if its change is in an entry up to `applied`. Unlike [`Self::find`], this may be called while an
    /// entry is in flight.
    pub(crate) fn find_applied(
        &self,
        write: &Write,
        applied: u64,
        cache: &mut EntryCache,
    ) -> Option<WriteResult> {
        let (group, calls) = &self.own;
        let id = write.call?.id;
        let (index, ordinal) = calls.lock().find(id).filter(|(index, _)| *index <= applied)?;
        Self::output_from_log(cache.read(&self.log, *group, index), ordinal, id, write).transpose()
    }

    /// Rebuilds the response from change `ordinal` of an entry, if that change belongs to this write.
    fn output_from_log(
        entry: Option<Bytes>,
        ordinal: u32,
        id: CallId,
        write: &Write,
    ) -> Result<Option<ItemWriteOutput>, Error> {
        let Some(entry) = entry else {
            // The entry is trimmed or unreadable: the write was applied, but its response is lost.
            let returns_nothing = write.returns == Default::default() && !write.reports_size;
            return if returns_nothing { Ok(Some(ItemWriteOutput::default())) } else { Err(Error::Unknown) };
        };
        let corrupt = |error| Error::internal("could not decode an entry", &error);
        let Body::Changes(mut changes) = Entry::decode(entry).map_err(corrupt)?.body else { return Ok(None) };
        let change: Option<Change> = changes.nth(ordinal as usize).transpose().map_err(corrupt)?;
        let change = change.filter(|change| change.call == Some(id) && change.key == write.key);
        change.map(|change| rebuild_output(write, &change).map_err(corrupt)).transpose()
    }

    /// Caches the response to a write that left no change in the log.
    pub(crate) fn record(&mut self, id: CallId, result: &WriteResult) {
        if !matches!(result, Ok(_) | Err(Error::ConditionFailed { .. } | Error::Invalid(_))) {
            return;
        }
        self.items_bytes += item_bytes(result);
        match self.responses.insert(id, detach(result)) {
            Some(replaced) => self.items_bytes -= item_bytes(&replaced),
            None => self.order.push_back(id),
        }
        while self.order.len() > RESPONSES_MAX || self.items_bytes > ITEMS_BYTES_MAX {
            let Some(oldest) = self.order.pop_front() else { return };
            self.items_bytes -= self.responses.remove(&oldest).map_or(0, |result| item_bytes(&result));
        }
    }

    /// Forgets all responses when a term ends.
    pub(crate) fn clear(&mut self) {
        self.responses.clear();
        self.order.clear();
        self.items_bytes = 0;
    }
}

/// Copies the item of a response, which would otherwise pin a much larger entry or block.
fn detach(result: &WriteResult) -> WriteResult {
    let copy = |item: &Option<Bytes>| item.as_deref().map(Bytes::copy_from_slice);
    match result {
        Ok(output) => Ok(ItemWriteOutput { image: copy(&output.image), ..output.clone() }),
        Err(Error::ConditionFailed { item }) => Err(Error::ConditionFailed { item: copy(item) }),
        Err(error) => Err(error.clone()),
    }
}

/// Bytes of the item in a response.
fn item_bytes(result: &WriteResult) -> usize {
    let item = match result {
        Ok(output) => output.image.as_ref(),
        Err(Error::ConditionFailed { item }) => item.as_ref(),
        Err(_) => None,
    };
    item.map_or(0, |item| item.len())
}
