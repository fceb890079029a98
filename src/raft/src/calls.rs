//! The calls whose writes were applied recently. The state machine records them; the leader looks up retries.

use std::{
    io,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
};

use watertable_core::{
    model::id::GroupId,
    partition::{self, RecentCalls, entry},
};
use watertable_log::Log;

/// Log entries per read when a replica starts. The log is read from its end backwards.
const ENTRIES_PER_READ: u64 = 16;
/// No more is read after this many bytes: the node's start waits for it.
const BYTES_MAX: usize = 64 * 1024 * 1024;

/// The calls whose writes were applied recently. Clones share them.
#[derive(Clone, Default)]
pub struct SharedCalls(Arc<Mutex<RecentCalls>>);

impl From<RecentCalls> for SharedCalls {
    fn from(calls: RecentCalls) -> Self {
        Self(Arc::new(Mutex::new(calls)))
    }
}

impl SharedCalls {
    /// Locks the calls. Hold the lock only briefly: applying entries needs it.
    pub fn lock(&self) -> MutexGuard<'_, RecentCalls> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Reads the calls of the last [`RecentCalls::RETENTION_MS`] from the log, up to the last entry applied.
pub(super) fn read_recent_calls(
    log: &Log,
    group: GroupId,
    state: &partition::State,
) -> io::Result<RecentCalls> {
    let Some(applied) = state.applied else { return Ok(RecentCalls::default()) };
    let floor = log.state(group).and_then(|state| state.floor).map_or(0, |floor| floor.index + 1);
    let (mut from, mut bytes, mut recent) = (applied.index + 1, 0, Vec::new());
    let mut since_ms = state.now_ms;
    while from > floor && bytes < BYTES_MAX && state.now_ms - since_ms < RecentCalls::RETENTION_MS {
        let end = from;
        from = floor.max(end.saturating_sub(ENTRIES_PER_READ));
        let entries = log.read(group, from, end, usize::MAX).map_err(io::Error::other)?;
        let first = entries.iter().find_map(|(_, entry)| entry::time_of(entry));
        since_ms = first.unwrap_or(since_ms).min(since_ms);
        bytes += entries.iter().map(|(_, entry)| entry::uncompressed_len(entry)).sum::<usize>();
        recent.push(entries);
    }
    let first = state.birth.map_or(0, |birth| birth.index + 1);
    let mut calls = if from == first { RecentCalls::default() } else { RecentCalls::since(since_ms) };
    for (at, bytes) in recent.into_iter().rev().flatten() {
        if entry::time_of(&bytes).is_some() {
            let recorded = entry::Entry::decode(bytes)
                .and_then(|entry| partition::record_calls(at.index, entry, &mut calls));
            recorded.map_err(|error| io::Error::other(format!("entry {at}: {error}")))?;
        }
    }
    Ok(calls)
}
