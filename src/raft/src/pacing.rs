//! Cuts the requests for one follower into chunks, and lets each go when the way to its node has room (`peers::Credit`).
//!
//! A request that waits here has no content (`log_reader`). So a node with many partitions behind costs its leaders no more
//! memory than one with a single partition.

use std::{
    io,
    pin::Pin,
    sync::{
        Arc, OnceLock,
        atomic::{AtomicU64, Ordering},
    },
};

use futures::{FutureExt, Stream, StreamExt, stream};
use openraft::raft::AppendEntriesRequest;
use watertable_core::model::id::NodeId;
use watertable_net::peers::{Credit, Lane, Peers};
use watertable_wire::rpc::wire::peer::message::Body;

use super::{
    leadership::Leadership,
    log_reader::{CHUNK_BYTES, LogReader, is_stub, is_unreadable},
    network::APPEND_TIMEOUT,
    protocol,
    throttle::Throttle,
    type_config::{Entry, TypeConfig, payload_bytes},
};

type Request = AppendEntriesRequest<TypeConfig>;

/// About what an entry takes in a message besides its content, bytes.
const ENTRY_OVERHEAD: usize = 16;
/// Entries of more bytes are not sent to a follower whose log may not match.
const UNPROBED_BYTES_MAX: usize = 4 * 1024;

/// A request that may be sent now.
pub(super) struct Chunk {
    pub request: Request,
    /// Absent if it has no entries.
    pub credit: Option<Credit>,
}

/// Paces one group's requests to one follower.
pub(super) struct Pacer {
    peers: Peers,
    follower: NodeId,
    log: LogReader,
    throttle: Arc<Throttle>,
    leadership: Arc<OnceLock<Leadership>>,
    /// The commit index when the first entries were sent.
    history_end: OnceLock<u64>,
    /// The index of the last entry whose damage was logged.
    reported_damage: AtomicU64,
}

impl Pacer {
    pub(super) fn new(
        peers: Peers,
        follower: NodeId,
        log: LogReader,
        throttle: Arc<Throttle>,
        leadership: Arc<OnceLock<Leadership>>,
    ) -> Self {
        let reported_damage = AtomicU64::new(u64::MAX);
        Self { peers, follower, log, throttle, leadership, history_end: OnceLock::new(), reported_damage }
    }

    pub(super) fn is_for_voter(&self) -> bool {
        self.leadership.get().is_none_or(|leadership| leadership.is_voter(self.follower.0))
    }

    /// The chunks of the requests, in order. Nothing may be sent after an error.
    pub(super) fn chunks<'a>(
        &'a self,
        requests: impl Stream<Item = Request> + Unpin + 'a,
    ) -> impl Stream<Item = io::Result<Chunk>> + 'a {
        stream::try_unfold((requests.peekable(), None), move |(mut requests, rest)| async move {
            let request = match rest {
                None => requests.next().await,
                // When openraft searches for the end of a follower's log, it gives one request, and counts only the first response.
                Some(_) if matches!(Pin::new(&mut requests).peek().now_or_never(), Some(None)) => None,
                rest => rest,
            };
            let Some(request) = request else { return Ok(None) };
            let (chunk, rest) = self.first_chunk(request).await?;
            Ok(Some((chunk, (requests, rest))))
        })
    }

    /// Also returns what is left of the request.
    async fn first_chunk(&self, mut request: Request) -> io::Result<(Chunk, Option<Request>)> {
        if request.entries.is_empty() {
            return Ok((Chunk { request, credit: None }, None));
        }
        if request.prev_log_id.is_none() && is_large(&request.entries) {
            self.ensure_running(&request).await?;
        }
        let is_throttled = self.is_history_for_learner(&request);
        if is_throttled {
            self.throttle.wait().await;
        }
        let has_stubs = request.entries.iter().any(is_stub);
        let estimate = if has_stubs { CHUNK_BYTES } else { bytes_of(&request.entries) };
        let credit = self.peers.credit(self.follower, lane_of(&request), estimate).await;
        let mut credit = credit.map_err(io::Error::other)?;
        let rest = if has_stubs { self.fill(&mut request)? } else { None };
        let bytes = bytes_of(&request.entries);
        credit.resize(bytes);
        if is_throttled {
            self.throttle.charge(bytes);
        }
        Ok((Chunk { request, credit: Some(credit) }, rest))
    }

    /// The first entries of a log match any follower, so they get no probe. But a node that is behind with its catalog has no such
    /// replica yet. It would drop them, and they would hold up the catalog's entries.
    async fn ensure_running(&self, request: &Request) -> io::Result<()> {
        let empty =
            Request { vote: request.vote, prev_log_id: None, entries: Vec::new(), leader_commit: None };
        let body = Body::Append(protocol::append_to_wire(empty));
        match self.peers.request(self.follower, self.log.group, body, APPEND_TIMEOUT).await {
            Ok(Body::AppendAnswer(_)) => Ok(()),
            Ok(_) => Err(io::Error::other("unexpected kind of response")),
            Err(error) => Err(io::Error::other(error)),
        }
    }

    /// Whether a request counts against the rate of moves: the old entries that a learner catches up with. Newer
    /// ones do not, or it might never catch up with a busy partition.
    fn is_history_for_learner(&self, request: &Request) -> bool {
        let end = *self.history_end.get_or_init(|| request.leader_commit.map_or(0, |at| at.index));
        request.entries[0].log_id.index <= end && !self.is_for_voter()
    }

    /// Reads the content of a request's first entries, and splits the others off.
    fn fill(&self, request: &mut Request) -> io::Result<Option<Request>> {
        // Raft keeps trying a node that is down.
        if !self.peers.reaches(self.follower) {
            return Err(io::Error::other("the node of the follower does not respond"));
        }
        let start = request.entries[0].log_id.index;
        let read = self.log.read_chunk(start..start + request.entries.len() as u64);
        let entries = read.inspect_err(|error| self.report_damage(start, error))?;
        replace_front(request, entries)
    }

    fn report_damage(&self, index: u64, error: &io::Error) {
        if is_unreadable(error) && self.reported_damage.swap(index, Ordering::Relaxed) != index {
            let group = self.log.group.0;
            tracing::warn!(group, index, %error, "could not read an entry for a follower; retrying");
        }
    }
}

fn bytes_of(entries: &[Entry]) -> usize {
    entries.iter().map(|entry| payload_bytes(entry) + ENTRY_OVERHEAD).sum()
}

fn is_large(entries: &[Entry]) -> bool {
    entries.iter().any(is_stub) || bytes_of(entries) > UNPROBED_BYTES_MAX
}

/// A request without entries that finds out whether the follower would take this one. `None`: trying costs no more.
pub(super) fn probe_for(request: &Request) -> Option<Request> {
    let Request { vote, prev_log_id, ref entries, leader_commit } = *request;
    (is_large(entries) && prev_log_id.is_some()).then(|| Request {
        vote,
        prev_log_id,
        entries: Vec::new(),
        leader_commit,
    })
}

/// The lane for the first chunk of a request with entries. It is live if no committed entry follows it.
fn lane_of(request: &Request) -> Lane {
    let with_content = request.entries.iter().take_while(|entry| !is_stub(entry));
    let reached = with_content.last().unwrap_or(&request.entries[0]);
    if Some(reached.log_id) >= request.leader_commit { Lane::Live } else { Lane::CatchUp }
}

/// Makes `entries` the only ones of a request, in place of its first ones. Returns a request with its others.
fn replace_front(request: &mut Request, entries: Vec<Entry>) -> io::Result<Option<Request>> {
    // Another leader may have replaced them since the request was made.
    if !entries.iter().zip(&request.entries).all(|(read, named)| read.log_id == named.log_id) {
        return Err(io::Error::other("the log has changed"));
    }
    let rest = Request {
        vote: request.vote,
        prev_log_id: entries.last().map(|entry| entry.log_id),
        entries: request.entries.split_off(entries.len()),
        leader_commit: request.leader_commit,
    };
    request.entries = entries;
    Ok((!rest.entries.is_empty()).then_some(rest))
}

#[cfg(test)]
mod tests {
    use std::ops::Range;

    use openraft::EntryPayload;
    use watertable_core::model::id::Position;

    use super::*;
    use crate::type_config::{Proposal, log_id, vote};

    fn entries(term: u64, indexes: Range<u64>, content: &'static [u8]) -> Vec<Entry> {
        let payload = EntryPayload::Normal(Proposal(content.into()));
        let entry = |index| Entry { log_id: log_id(Position::new(term, index)), payload: payload.clone() };
        indexes.map(entry).collect()
    }

    fn request(entries: Vec<Entry>, committed: u64) -> Request {
        let at = |index| Some(log_id(Position::new(1, index)));
        let prev_log_id = at(entries[0].log_id.index - 1);
        Request { vote: vote(1, 1, true), prev_log_id, entries, leader_commit: at(committed) }
    }

    #[test]
    fn only_the_end_of_the_log_is_live() {
        assert_eq!(lane_of(&request(entries(1, 5..8, b"x"), 4)), Lane::Live);
        assert_eq!(lane_of(&request(entries(1, 5..8, b"x"), 7)), Lane::Live, "a lazy follower's batch");
        assert_eq!(lane_of(&request(entries(1, 5..8, b"x"), 8)), Lane::CatchUp);
        assert_eq!(lane_of(&request(entries(1, 5..8, b""), 4)), Lane::Live);
        assert_eq!(lane_of(&request(entries(1, 5..8, b""), 7)), Lane::CatchUp, "they may be many chunks");
    }

    #[test]
    fn the_rest_of_a_request_follows_its_first_chunk() {
        let mut first = request(entries(1, 5..9, b""), 20);
        let mut rest = replace_front(&mut first, entries(1, 5..7, b"x")).unwrap().unwrap();
        assert_eq!(first.entries, entries(1, 5..7, b"x"));
        assert_eq!(rest.prev_log_id, Some(first.entries[1].log_id));
        assert_eq!(rest.entries, entries(1, 7..9, b""));
        assert!(replace_front(&mut rest.clone(), entries(2, 7..9, b"x")).is_err());
        assert!(replace_front(&mut rest, entries(1, 7..9, b"x")).unwrap().is_none());
    }
}
