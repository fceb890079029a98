//! Reads one group's part of the log, for openraft and for those who use what openraft passes on.
//!
//! openraft limits its reads by their number of entries, or not at all: it collects all that was committed at once before it
//! applies any, and every follower that is behind has a read of its own. So it gets *stubs*, which have an entry's id and no content.
//! The state machine and the network read the content themselves, a few bytes at a time, when they are ready for it.

use std::{
    fmt::Debug,
    io,
    ops::{Bound, Range, RangeBounds},
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use bytes::Bytes;
use futures::{Stream, stream};
use openraft::{EntryPayload, OptionalSend, RaftLogReader};
use watertable_core::model::id::{GroupId, Position};
use watertable_log::Log;
use watertable_storage::aside;

use super::type_config::{Entry, Proposal, TypeConfig, Vote, decode_entry, decode_vote, log_id};

/// Bytes of entries in one read, unless a single entry has more. A link of 100 Mbit/s carries them in 20 ms.
pub(super) const CHUNK_BYTES: usize = 256 * 1024;
/// Of a partition's entries that are to be applied, openraft gets stubs for only this many: the last ones. It needs a stub to find
/// an entry's proposer, and a partition has only a few proposals open.
pub(super) const STUBS_MAX: usize = 4096;

/// For how long a read of damaged entries waits for their repair, and the pause between its attempts. To openraft, a failed
/// read is the end of the group.
const REPAIR_TIMEOUT: Duration = Duration::from_secs(60);
const REPAIR_PAUSE: Duration = Duration::from_millis(100);

/// Reads one group's part of the log.
#[derive(Clone)]
pub(crate) struct LogReader {
    pub(super) log: Log,
    pub(super) group: GroupId,
    /// The index after the last entry submitted. If the log lacks an entry below it, the disk refused that entry:
    /// reading it is an error, not the end of the log.
    pub(super) submitted_end: Arc<AtomicU64>,
}

/// Whether an entry lacks its content. No proposal is empty.
pub(super) fn is_stub(entry: &Entry) -> bool {
    matches!(&entry.payload, EntryPayload::Normal(Proposal(bytes)) if bytes.is_empty())
}

fn stub(at: Position) -> Entry {
    Entry { log_id: log_id(at), payload: EntryPayload::Normal(Proposal(Bytes::new())) }
}

/// Whether an error says that the log's files could not be read.
pub(super) fn is_unreadable(error: &io::Error) -> bool {
    let cause = error.get_ref().and_then(|cause| cause.downcast_ref());
    cause.is_some_and(watertable_log::Error::is_unreadable)
}

impl RaftLogReader<TypeConfig> for LogReader {
    /// openraft looks for memberships in this way, and for ids.
    async fn try_get_log_entries<RB>(&mut self, range: RB) -> Result<Vec<Entry>, io::Error>
    where
        RB: RangeBounds<u64> + Clone + Debug + OptionalSend,
    {
        // It gives a range in this form only when it wants the id of an entry. That entry may be damaged, and a group that starts
        // cannot wait for a repair, because repairs need the catalog's group.
        if matches!((range.start_bound(), range.end_bound()), (Bound::Included(first), Bound::Included(last)) if first == last)
        {
            return self.stubs(self.present(range)?);
        }
        self.outline(self.present(range)?).await
    }

    /// The entries to be applied. openraft tells the proposer of a membership what that was.
    async fn entries_stream<RB>(&mut self, range: RB) -> impl Stream<Item = io::Result<Entry>> + OptionalSend
    where
        RB: RangeBounds<u64> + Clone + Debug + OptionalSend,
    {
        let stubs = async {
            let Range { start, end } = self.present(range)?;
            let is_limited = self.group != GroupId::CATALOG;
            let skipped_end = if is_limited { end.saturating_sub(STUBS_MAX as u64) } else { 0 };
            self.outline(start.max(skipped_end)..end).await
        };
        let stubs = stubs.await;
        let (stubs, error) = stubs.map_or_else(|error| (Vec::new(), Some(error)), |stubs| (stubs, None));
        stream::iter(stubs.into_iter().map(Ok).chain(error.map(Err)))
    }

    /// The entries for a follower. Those that are in memory anyway come with their content.
    async fn limited_get_log_entries(&mut self, start: u64, end: u64) -> Result<Vec<Entry>, io::Error> {
        let range = self.present(start..end)?;
        if self.log.is_in_tail(self.group, range.start)
            && let Ok(entries) = self.read_chunk(range.clone())
        {
            return Ok(entries);
        }
        self.stubs(range)
    }

    async fn read_vote(&mut self) -> Result<Option<Vote>, io::Error> {
        let vote = self.log.state(self.group).and_then(|state| state.vote);
        vote.map(|bytes| decode_vote(&bytes)).transpose()
    }
}

impl LogReader {
    /// Trims the log without waiting for the result. Only for entries that openraft has scheduled to purge.
    pub(crate) fn trim(&self, upto: Position) {
        aside(|| self.log.trim(self.group, upto, Box::new(drop)));
    }

    /// The last position in the log.
    pub(super) fn last(&self) -> Option<Position> {
        self.log.state(self.group)?.last
    }

    /// Reads the first entries of a range: at least one, and else at most [`CHUNK_BYTES`].
    pub(super) fn read_chunk(&self, range: Range<u64>) -> io::Result<Vec<Entry>> {
        let read = || self.log.read_before_damage(self.group, range.start, range.end, CHUNK_BYTES);
        let read = if self.log.is_in_tail(self.group, range.start) { read() } else { aside(read) };
        let read = read.map_err(io::Error::other)?;
        if read.is_empty() {
            return Err(self.missing(range.start));
        }
        read.into_iter().map(|(at, bytes)| decode_entry(at, bytes)).collect()
    }

    /// Like [`read_chunk`](Self::read_chunk). A failed read makes the node repair its log, and this waits for that.
    pub(super) async fn read_patiently(&self, range: Range<u64>) -> io::Result<Vec<Entry>> {
        let mut waited = Duration::ZERO;
        loop {
            let read = self.read_chunk(range.clone());
            let may_be_repaired = read.as_ref().is_err_and(is_unreadable) && !self.log.is_beyond_repair();
            if !may_be_repaired || waited >= REPAIR_TIMEOUT {
                return read;
            }
            tokio::time::sleep(REPAIR_PAUSE).await;
            waited += REPAIR_PAUSE;
        }
    }

    /// The entries of a range, with stubs in place of the proposals.
    async fn outline(&self, mut unread: Range<u64>) -> io::Result<Vec<Entry>> {
        let mut entries = Vec::new();
        while !unread.is_empty() {
            if !entries.is_empty() {
                tokio::task::yield_now().await; // other groups run on this thread
            }
            for mut entry in self.read_patiently(unread.clone()).await? {
                unread.start = entry.log_id.index + 1;
                if let EntryPayload::Normal(Proposal(content)) = &mut entry.payload {
                    *content = Bytes::new();
                }
                entries.push(entry);
            }
        }
        Ok(entries)
    }

    /// Never reads the disk.
    fn stubs(&self, range: Range<u64>) -> io::Result<Vec<Entry>> {
        let stub_of = |index| {
            let term = self.log.term_of(self.group, index).map_err(io::Error::other)?;
            Ok(stub(Position::new(term.ok_or_else(|| self.missing(index))?, index)))
        };
        range.map(stub_of).collect()
    }

    fn missing(&self, index: u64) -> io::Error {
        io::Error::other(format!("the log of group {} has no entry {index}", self.group))
    }

    /// The part of a range that is in the log. Errors: the disk has refused some of it.
    fn present(&self, range: impl RangeBounds<u64>) -> io::Result<Range<u64>> {
        // Loaded before the state, so that the state includes everything submitted by then.
        let submitted_end = self.submitted_end.load(Ordering::Acquire);
        let Some(state) = self.log.state(self.group) else { return Ok(0..0) };
        let start = match range.start_bound() {
            Bound::Included(start) => *start,
            Bound::Excluded(before) => before + 1,
            Bound::Unbounded => 0,
        };
        let end = match range.end_bound() {
            Bound::Included(last) => last.saturating_add(1),
            Bound::Excluded(end) => *end,
            Bound::Unbounded => u64::MAX,
        };
        let logged_end = state.last.map_or(0, |last| last.index + 1);
        if logged_end < end.min(submitted_end) {
            let group = self.group;
            return Err(io::Error::other(format!(
                "the disk refused entries of group {group} from {logged_end} on"
            )));
        }
        Ok(start.max(state.first_index)..end.min(logged_end))
    }
}
