//! The calls whose writes were applied recently. The state machine records them; the leader looks up retries.
//!
//! A replica that starts reads its calls from the last three minutes of its log, backwards. If it meets damage there, it
//! starts all the same, because the repair of the log needs the replica. It then knows only the later calls, until the rest can
//! be read.

use std::{io, sync::Arc};

use parking_lot::{Mutex, MutexGuard};
use watertable_core::{
    model::id::GroupId,
    partition::{self, RecentCalls, entry},
    stream::CLOCK_OFFSET_MS_MAX,
};
use watertable_log::Log;

/// Log entries per read when a replica starts. The log is read from its end backwards.
const ENTRIES_PER_READ: u64 = 16;

/// The calls whose writes were applied recently. Clones share them.
#[derive(Clone, Default)]
pub struct SharedCalls(Arc<Shared>);

#[derive(Default)]
struct Shared {
    calls: Mutex<RecentCalls>,
    /// Present while damage keeps some recent entries from being read.
    unread: Mutex<Option<Unread>>,
}

/// The part of a log whose calls are yet to be read.
#[derive(Clone, Copy)]
struct Unread {
    /// The index of the group's first entry, which may be trimmed.
    first: u64,
    /// The index after the last unread entry.
    end: u64,
    /// No unread entry is younger than this, ms since 1970.
    newest_ms: u64,
    /// Entries that are older than this are not needed, ms since 1970.
    oldest_ms: u64,
}

impl From<RecentCalls> for SharedCalls {
    fn from(calls: RecentCalls) -> Self {
        Self(Arc::new(Shared { calls: Mutex::new(calls), unread: Mutex::default() }))
    }
}

impl SharedCalls {
    /// Reads the calls of the last [`RecentCalls::RETENTION_MS`] from the log, up to the last entry applied.
    pub(super) fn read(log: &Log, group: GroupId, state: &partition::State) -> io::Result<Self> {
        let Some(applied) = state.applied else { return Ok(Self::default()) };
        let everything = Unread {
            first: state.birth.map_or(0, |birth| birth.index + 1),
            end: applied.index + 1,
            newest_ms: state.now_ms,
            oldest_ms: state.now_ms.saturating_sub(RecentCalls::RETENTION_MS),
        };
        let (calls, unread) = read_backwards(log, group, everything)?;
        Ok(Self(Arc::new(Shared { calls: Mutex::new(calls), unread: Mutex::new(unread) })))
    }

    /// Locks the calls. Hold the lock only briefly: applying entries needs it.
    pub fn lock(&self) -> MutexGuard<'_, RecentCalls> {
        self.0.calls.lock()
    }

    /// Whether damage of the log hides recent calls. If so, a write whose call is not found may still be a retry.
    pub fn are_some_hidden(&self) -> bool {
        self.unread().is_some()
    }

    /// Treats the hidden calls like those that are too old to be remembered.
    pub fn forget_hidden(&self) {
        *self.unread() = None;
    }

    /// Reads the hidden calls, as far as the log is repaired. This blocks, and only one task may call it.
    pub fn read_hidden(&self, log: &Log, group: GroupId, now_ms: u64) -> io::Result<()> {
        let Some(rest) = *self.unread() else { return Ok(()) };
        let is_expired = now_ms > rest.newest_ms + RecentCalls::RETENTION_MS + CLOCK_OFFSET_MS_MAX;
        let are_later_calls_forgotten = self.lock().knows_since() > rest.newest_ms;
        if is_expired || are_later_calls_forgotten {
            self.forget_hidden();
            return Ok(());
        }
        let (earlier, still_unread) = read_backwards(log, group, rest)?;
        // The calls come first, so that they can be found as soon as none counts as hidden.
        self.lock().add_earlier(earlier);
        *self.unread() = still_unread;
        Ok(())
    }

    fn unread(&self) -> MutexGuard<'_, Option<Unread>> {
        self.0.unread.lock()
    }
}

/// Returns the calls that can be read, and what is left unread because of damage.
fn read_backwards(log: &Log, group: GroupId, mut rest: Unread) -> io::Result<(RecentCalls, Option<Unread>)> {
    let floor = log.state(group).and_then(|state| state.floor).map_or(0, |floor| floor.index + 1);
    let mut calls = RecentCalls::ending_at(rest.newest_ms);
    let mut has_met_damage = false;
    while rest.end > floor && rest.newest_ms >= rest.oldest_ms && !calls.is_full() {
        let from = floor.max(rest.end.saturating_sub(ENTRIES_PER_READ));
        let entries = match log.read(group, from, rest.end, usize::MAX) {
            Err(error) if error.is_unreadable() => {
                has_met_damage = true;
                break;
            }
            entries => entries.map_err(io::Error::other)?,
        };
        let first_ms = entries.iter().find_map(|(_, entry)| entry::time_of(entry));
        rest.end = from;
        rest.newest_ms = first_ms.map_or(rest.newest_ms, |first_ms| first_ms.min(rest.newest_ms));
        for (at, bytes) in entries.into_iter().filter(|(_, entry)| entry::time_of(entry).is_some()) {
            let recorded = entry::Entry::decode(bytes)
                .and_then(|entry| partition::record_calls(at.index, entry, &mut calls));
            recorded.map_err(|error| io::Error::other(format!("entry {at}: {error}")))?;
        }
    }
    let has_read_all = rest.end == rest.first;
    calls.extend_back_to(if has_read_all { 0 } else { rest.newest_ms });
    Ok((calls, has_met_damage.then_some(rest)))
}

#[cfg(test)]
mod tests {
    use std::path::{Path, PathBuf};

    use watertable_core::{
        model::id::{CallId, Position},
        partition::Change,
    };
    use watertable_log::{MemoryFiles, Options, Writing};

    use super::*;

    const GROUP: GroupId = GroupId(7);
    const ENTRIES: u64 = 100;
    /// The time of entry 0. Each entry is 1 ms younger than the one before it.
    const START_MS: u64 = 1_000_000;
    const NOW_MS: u64 = START_MS + ENTRIES;
    const DAMAGED_ENTRY: u64 = 40;

    fn key(index: u64) -> String {
        format!("key of entry {index:03}")
    }

    /// An entry whose one change has the entry's index as its call.
    fn entry(index: u64) -> bytes::Bytes {
        let mut encoder = entry::Encoder::new(1, START_MS + index);
        encoder.push(&Change {
            key: key(index).into(),
            growth: 0,
            version_before: Some(1),
            call: Some(CallId(index.into())),
            old: None,
            stored: None,
            is_expiry: false,
            writer: None,
        });
        encoder.finish()
    }

    /// A replica that has started on a log with one flipped bit.
    struct Started {
        files: MemoryFiles,
        log: Log,
        flipped: (PathBuf, u64),
        calls: SharedCalls,
    }

    impl Started {
        fn new() -> Self {
            let files = MemoryFiles::new();
            let options = Options {
                segment_bytes: 1 << 20,
                tail_bytes_max: 0,
                writing: Writing::Inline,
                ..Options::default()
            };
            let log = Log::open(Arc::new(files.clone()), "/log", options).unwrap();
            for index in 0..ENTRIES {
                log.append(GROUP, vec![(Position::new(1, index), entry(index))], Box::new(Result::unwrap));
            }
            let flipped = place_of(&files, key(DAMAGED_ENTRY).as_bytes());
            files.flip(&flipped.0, flipped.1).unwrap();
            let applied = Some(Position::new(1, ENTRIES - 1));
            let state = partition::State { applied, now_ms: NOW_MS, ..partition::State::default() };
            let calls = SharedCalls::read(&log, GROUP, &state).unwrap();
            Self { files, log, flipped, calls }
        }

        fn is_complete_at(&self, now_ms: u64) -> bool {
            self.calls.read_hidden(&self.log, GROUP, now_ms).unwrap();
            !self.calls.are_some_hidden()
        }

        fn knows(&self, index: u64) -> bool {
            self.calls.lock().find(CallId(index.into())) == Some((index, 0))
        }
    }

    fn place_of(files: &MemoryFiles, text: &[u8]) -> (PathBuf, u64) {
        let mut place = None;
        files.visit_contents(Path::new("/log"), |path, offset, contents| {
            if let Some(at) = contents.windows(text.len()).position(|window| window == text) {
                place = Some((path.to_owned(), offset + at as u64));
            }
        });
        place.unwrap()
    }

    #[test]
    fn calls_that_damage_has_hidden_are_read_after_the_repair() {
        let started = Started::new();
        assert!(started.knows(ENTRIES - 1), "the calls after the damage are known at once");
        assert!(!started.is_complete_at(NOW_MS));
        assert!(!started.knows(DAMAGED_ENTRY));

        started.files.flip(&started.flipped.0, started.flipped.1).unwrap();
        assert!(started.is_complete_at(NOW_MS));
        assert!((0..ENTRIES).all(|index| started.knows(index)));
        assert_eq!(started.calls.lock().knows_since(), 0);
    }

    #[test]
    fn damage_stops_to_matter_once_the_hidden_calls_are_too_old_for_a_retry() {
        let started = Started::new();
        let last_retry_ms = START_MS + DAMAGED_ENTRY + RecentCalls::RETENTION_MS;
        assert!(!started.is_complete_at(last_retry_ms));
        let later_ms = NOW_MS + RecentCalls::RETENTION_MS + CLOCK_OFFSET_MS_MAX;
        assert!(started.is_complete_at(later_ms));
    }
}
