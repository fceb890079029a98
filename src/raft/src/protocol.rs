//! Converts Raft's messages between openraft's types and those of the wire.

use bytes::Bytes;
use openraft::{
    Entry,
    raft::{
        AppendEntriesRequest, AppendError, AppendResult, ConflictHint, TransferLeaderError,
        TransferLeaderRequest, TransferLeaderResponse, VoteRequest, VoteResponse,
    },
};
use watertable_core::model::id::Position;
use watertable_wire::rpc::wire::peer::{self, append_answer};

use super::type_config::{LogId, TypeConfig, Vote, decode_entry, encode_entry, log_id, position, vote};

pub(super) fn vote_to_wire(vote: &Vote) -> peer::VoteState {
    peer::VoteState { term: vote.leader_id.term, node: vote.leader_id.voted_for, committed: vote.committed }
}

pub(super) fn vote_from_wire(state: Option<peer::VoteState>) -> Vote {
    let state = state.unwrap_or_default();
    vote(state.term, state.node, state.committed)
}

fn log_id_to_wire(log_id: &LogId) -> peer::LogPosition {
    let at = position(log_id);
    peer::LogPosition { term: at.term, index: at.index }
}

fn log_id_from_wire(at: peer::LogPosition) -> LogId {
    log_id(Position::new(at.term, at.index))
}

pub(super) fn append_to_wire(request: AppendEntriesRequest<TypeConfig>) -> peer::Append {
    let entry_to_wire = |entry: Entry<_, _>| peer::LogEntry {
        term: position(&entry.log_id).term,
        index: entry.log_id.index,
        payload: encode_entry(&entry.payload),
    };
    peer::Append {
        vote: Some(vote_to_wire(&request.vote)),
        previous: request.prev_log_id.as_ref().map(log_id_to_wire),
        entries: request.entries.into_iter().map(entry_to_wire).collect(),
        committed: request.leader_commit.as_ref().map(log_id_to_wire),
    }
}

pub(super) fn append_from_wire(append: peer::Append) -> std::io::Result<AppendEntriesRequest<TypeConfig>> {
    // A copy: the log's tail may keep an entry for a day, and would pin the whole buffer that it arrived in.
    let entry_from_wire = |entry: peer::LogEntry| {
        decode_entry(Position::new(entry.term, entry.index), Bytes::copy_from_slice(&entry.payload))
    };
    Ok(AppendEntriesRequest {
        vote: vote_from_wire(append.vote),
        prev_log_id: append.previous.map(log_id_from_wire),
        entries: append.entries.into_iter().map(entry_from_wire).collect::<Result<_, _>>()?,
        leader_commit: append.committed.map(log_id_from_wire),
    })
}

/// The entry before those of an append, and the last one. They are the same if it has no entries.
#[derive(Clone, Copy)]
pub(super) struct Bounds {
    previous: Option<LogId>,
    pub last: Option<LogId>,
}

impl Bounds {
    pub(super) fn of(request: &AppendEntriesRequest<TypeConfig>) -> Self {
        let previous = request.prev_log_id;
        Self { previous, last: request.entries.last().map(|entry| entry.log_id).or(previous) }
    }
}

pub(super) fn append_result_to_wire(result: AppendResult<TypeConfig>, bounds: Bounds) -> peer::AppendAnswer {
    let hint = match &result {
        Err(AppendError::Conflict { hint: Some(hint), .. }) => {
            Some(peer::ConflictHint { positions: hint.log_ids.iter().map(log_id_to_wire).collect() })
        }
        _ => None,
    };
    let result = match result {
        Ok(last) if last == bounds.last => append_answer::Result::Success(true),
        Ok(Some(last)) => append_answer::Result::Partial(log_id_to_wire(&last)),
        // No entry of the request is durable: the response is the same as if the follower lacked the previous entry.
        Ok(None) | Err(AppendError::Conflict { .. }) => append_answer::Result::Conflict(true),
        Err(AppendError::HigherVote(vote)) => append_answer::Result::HigherVote(vote_to_wire(&vote)),
    };
    peer::AppendAnswer { result: Some(result), hint, ..peer::AppendAnswer::default() }
}

pub(super) fn append_result_from_wire(
    answer: peer::AppendAnswer,
    bounds: Bounds,
) -> Option<AppendResult<TypeConfig>> {
    Some(match answer.result? {
        append_answer::Result::Success(_) => Ok(bounds.last),
        append_answer::Result::Partial(last) => Ok(Some(log_id_from_wire(last))),
        append_answer::Result::Conflict(_) => {
            let log_ids = answer.hint.map(|hint| hint.positions.into_iter().map(log_id_from_wire).collect());
            let hint = log_ids.map(ConflictHint::new);
            bounds.previous.map_or(Ok(None), |log_id| Err(AppendError::Conflict { log_id, hint }))
        }
        append_answer::Result::HigherVote(vote) => Err(AppendError::HigherVote(vote_from_wire(Some(vote)))),
    })
}

pub(super) fn vote_request_to_wire(request: VoteRequest<TypeConfig>, pre_vote: bool) -> peer::Vote {
    peer::Vote {
        vote: Some(vote_to_wire(&request.vote)),
        last: request.last_log_id.as_ref().map(log_id_to_wire),
        pre_vote,
        leadership_transfer: request.leadership_transfer_from.is_some(),
    }
}

/// `own`: the receiver's vote. A transfer ends only the lease of the leader that began it, and the wire does not name that
/// leader. But it is the one of the term before the candidate's, and a term has only one.
pub(super) fn vote_request_from_wire(request: peer::Vote, own: Vote) -> VoteRequest<TypeConfig> {
    let vote = vote_from_wire(request.vote);
    let is_successor = own.committed && own.leader_id.term + 1 == vote.leader_id.term;
    VoteRequest {
        vote,
        last_log_id: request.last.map(log_id_from_wire),
        leadership_transfer_from: (request.leadership_transfer && is_successor).then_some(own),
    }
}

pub(super) fn vote_response_to_wire(response: &VoteResponse<TypeConfig>) -> peer::VoteAnswer {
    peer::VoteAnswer {
        vote: Some(vote_to_wire(&response.vote)),
        granted: response.vote_granted,
        last: response.last_log_id.as_ref().map(log_id_to_wire),
    }
}

pub(super) fn vote_response_from_wire(response: peer::VoteAnswer) -> VoteResponse<TypeConfig> {
    VoteResponse::new(vote_from_wire(response.vote), response.last.map(log_id_from_wire), response.granted)
}

pub(super) fn transfer_to_wire(request: &TransferLeaderRequest<TypeConfig>) -> peer::Transfer {
    peer::Transfer {
        from: Some(vote_to_wire(request.from_leader())),
        to: *request.to_node_id(),
        last: request.last_log_id().map(log_id_to_wire),
    }
}

pub(super) fn transfer_from_wire(request: peer::Transfer) -> TransferLeaderRequest<TypeConfig> {
    TransferLeaderRequest::new(vote_from_wire(request.from), request.to, request.last.map(log_id_from_wire))
}

pub(super) fn transfer_response_to_wire(
    response: TransferLeaderResponse<TypeConfig>,
) -> peer::TransferAnswer {
    match response {
        Ok(()) => peer::TransferAnswer { accepted: true, ..Default::default() },
        Err(TransferLeaderError::VoteChanged { actual, .. }) => {
            peer::TransferAnswer { vote: Some(vote_to_wire(&actual)), ..Default::default() }
        }
        Err(TransferLeaderError::LogNotFlushed { actual, .. }) => {
            peer::TransferAnswer { last: actual.as_ref().map(log_id_to_wire), ..Default::default() }
        }
    }
}

pub(super) fn transfer_response_from_wire(
    request: &TransferLeaderRequest<TypeConfig>,
    response: peer::TransferAnswer,
) -> TransferLeaderResponse<TypeConfig> {
    if response.accepted {
        return Ok(());
    }
    Err(match response.vote {
        Some(actual) => TransferLeaderError::VoteChanged {
            expected: *request.from_leader(),
            actual: vote_from_wire(Some(actual)),
        },
        None => TransferLeaderError::LogNotFlushed {
            expected: request.last_log_id().copied(),
            actual: response.last.map(log_id_from_wire),
        },
    })
}
