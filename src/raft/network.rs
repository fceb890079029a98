//! openraft's network over `rpc`.

use std::{
    future::{Future, ready},
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicUsize, Ordering},
    },
    time::Duration,
};

use futures::{FutureExt, Stream, StreamExt, stream};
use openraft::{
    AnyError, EmptyNode, OptionalSend, RaftNetworkFactory, RaftNetworkV2,
    base::{BoxFuture, BoxStream},
    errors::{RPCError, ReplicationClosed, StreamingError, Unreachable},
    network::RPCOption,
    raft::{
        AppendEntriesRequest, AppendEntriesResponse, SnapshotResponse, StreamAppendResult,
        TransferLeaderRequest, TransferLeaderResponse, VoteRequest, VoteResponse,
    },
};

use super::{
    lease::Answered,
    protocol,
    snapshot::Received,
    type_config::{TypeConfig, Vote},
};
use crate::{
    model::id::{GroupId, NodeId},
    rpc::{
        Error, Peers,
        wire::peer::{OfferSnapshotRequest, message::Body},
    },
};

/// Most append requests in flight to one replica.
const PIPELINE: usize = 32;
/// How long a replica may take to pull and install a snapshot.
const SNAPSHOT_DEADLINE: Duration = Duration::from_secs(3600);
/// How long an append may take: longer than a heartbeat, since it waits for the receiver's disk.
const APPEND_DEADLINE: Duration = Duration::from_secs(3);
/// How long a group under steady load waits for an entry that can carry the news of a commit.
const COMMIT_PATIENCE: Duration = Duration::from_millis(20);

/// Makes one group's connections.
#[derive(Clone)]
pub struct Networks {
    /// Connections to the nodes.
    pub peers: Peers,
    /// The group.
    pub group: GroupId,
    /// Records the answers of the followers, for the lease.
    pub answered: Answered,
    /// How many replicas are receiving a snapshot from this one.
    pub offers: Arc<AtomicUsize>,
    /// Whether the leader expects to propose another entry right after its last.
    pub is_steady: Arc<AtomicBool>,
}

/// One group's connection to one replica.
pub struct Network {
    peers: Peers,
    group: GroupId,
    target: NodeId,
    answered: Answered,
    offers: Arc<AtomicUsize>,
    is_steady: Arc<AtomicBool>,
}

/// Counts an offered snapshot until the replica has installed it or the transfer has failed.
struct Offer(Arc<AtomicUsize>);

impl Offer {
    fn new(offers: &Arc<AtomicUsize>) -> Self {
        offers.fetch_add(1, Ordering::AcqRel);
        Self(offers.clone())
    }
}

impl Drop for Offer {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::AcqRel);
    }
}

impl RaftNetworkFactory<TypeConfig> for Networks {
    type Network = Network;

    async fn new_client(&mut self, target: u64, _: &EmptyNode) -> Self::Network {
        let Self { peers, group, answered, offers, is_steady } = self.clone();
        Network { peers, group, target: NodeId(target), answered, offers, is_steady }
    }
}

impl Network {
    fn request(
        &self,
        body: Body,
        deadline: Duration,
    ) -> impl Future<Output = Result<Body, RPCError<TypeConfig>>> + Send + 'static {
        let asked = self.peers.request(self.target, self.group, body, deadline);
        asked.map(|result| result.map_err(unreachable))
    }

    fn append(
        &self,
        request: AppendEntriesRequest<TypeConfig>,
    ) -> impl Future<Output = Result<AppendEntriesResponse<TypeConfig>, RPCError<TypeConfig>>> + Send + 'static
    {
        let (term, sent) = (request.vote.leader_id.term, self.answered.send());
        let (answered, target) = (self.answered.clone(), self.target.0);
        let asked = self.request(Body::Append(protocol::append_out(request)), APPEND_DEADLINE);
        asked.map(move |answer| {
            let Body::AppendAnswer(answer) = answer? else { return Err(unexpected()) };
            let answer = protocol::append_answer_in(answer).ok_or_else(unexpected)?;
            if !matches!(answer, AppendEntriesResponse::HigherVote(_)) {
                answered.note(term, target, sent);
            }
            Ok(answer)
        })
    }
}

/// After each commit, openraft sends a request without entries. It costs nearly as much as one with entries. Under steady
/// load, it is left out if the next request comes soon: that one starts at the same position, and says what is committed,
/// too. openraft goes by the positions in answers, so it needs none for the request that is left out.
fn with_fewer_commits(
    requests: impl Stream<Item = AppendEntriesRequest<TypeConfig>> + Unpin,
    is_steady: Arc<AtomicBool>,
) -> impl Stream<Item = AppendEntriesRequest<TypeConfig>> {
    stream::unfold((requests.fuse(), is_steady), |(mut requests, is_steady)| async move {
        let mut request = requests.next().await?;
        if request.entries.is_empty() && is_steady.load(Ordering::Relaxed) {
            let next = tokio::time::timeout(COMMIT_PATIENCE, requests.next()).await;
            request = next.ok().flatten().unwrap_or(request);
        }
        Some((request, (requests, is_steady)))
    })
}

fn unreachable(error: Error) -> RPCError<TypeConfig> {
    RPCError::Unreachable(Unreachable::new(&error))
}

fn unexpected() -> RPCError<TypeConfig> {
    RPCError::Unreachable(Unreachable::new(&AnyError::error("unexpected kind of answer")))
}

impl RaftNetworkV2<TypeConfig> for Network {
    type SnapshotData = Received;

    async fn append_entries(
        &mut self,
        request: AppendEntriesRequest<TypeConfig>,
        _: RPCOption,
    ) -> Result<AppendEntriesResponse<TypeConfig>, RPCError<TypeConfig>> {
        self.append(request).await
    }

    /// Sends requests as they come, without waiting for answers; ends at the first answer that is not a full success.
    fn stream_append<'s, S>(
        &'s mut self,
        input: S,
        _: RPCOption,
    ) -> BoxFuture<
        's,
        Result<
            BoxStream<'s, Result<StreamAppendResult<TypeConfig>, RPCError<TypeConfig>>>,
            RPCError<TypeConfig>,
        >,
    >
    where
        S: Stream<Item = AppendEntriesRequest<TypeConfig>> + OptionalSend + Unpin + 'static,
    {
        let this = &*self;
        let mut is_first = true;
        let answers = with_fewer_commits(input, self.is_steady.clone())
            .filter_map(move |request| {
                // Behind another request, one without entries only tells of a commit. If it is lost, the next heartbeat does.
                if std::mem::take(&mut is_first) || !request.entries.is_empty() {
                    return ready(Some(request));
                }
                this.peers.notify(this.target, this.group, Body::Append(protocol::append_out(request)));
                ready(None)
            })
            .map(move |request| {
                let previous = request.prev_log_id;
                let last = request.entries.last().map(|entry| entry.log_id).or(previous);
                // Queued here, in order; only the answer is awaited later.
                let asked = this.append(request);
                async move {
                    let answer = asked.await?;
                    let partial = matches!(&answer, AppendEntriesResponse::PartialSuccess(at) if *at != last);
                    Ok((answer.into_stream_result(previous, last), partial))
                }
            })
            .buffered(PIPELINE);
        let until_failure = stream::unfold(Some(Box::pin(answers)), |state| async move {
            let mut answers = state?;
            match answers.next().await? {
                Ok((result, partial)) => {
                    let goes_on = result.is_ok() && !partial;
                    Some((Ok(result), goes_on.then_some(answers)))
                }
                Err(error) => Some((Err(error), None)),
            }
        });
        let until_failure: BoxStream<'s, _> = Box::pin(until_failure);
        Box::pin(ready(Ok(until_failure)))
    }

    async fn vote(
        &mut self,
        request: VoteRequest<TypeConfig>,
        option: RPCOption,
    ) -> Result<VoteResponse<TypeConfig>, RPCError<TypeConfig>> {
        let body = Body::Vote(protocol::request_vote_out(request, false));
        match self.request(body, option.hard_ttl()).await? {
            Body::VoteAnswer(answer) => Ok(protocol::vote_answer_in(answer)),
            _ => Err(unexpected()),
        }
    }

    async fn pre_vote(
        &mut self,
        request: VoteRequest<TypeConfig>,
        option: RPCOption,
    ) -> Result<VoteResponse<TypeConfig>, RPCError<TypeConfig>> {
        let body = Body::Vote(protocol::request_vote_out(request, true));
        match self.request(body, option.hard_ttl()).await? {
            Body::VoteAnswer(answer) => Ok(protocol::vote_answer_in(answer)),
            _ => Err(unexpected()),
        }
    }

    /// Offers a snapshot, which the replica then pulls. openraft's snapshot is only a description, without data.
    async fn full_snapshot(
        &mut self,
        vote: Vote,
        _: openraft::type_config::alias::SnapshotOf<TypeConfig, Received>,
        cancel: impl Future<Output = ReplicationClosed> + OptionalSend + 'static,
        _: RPCOption,
    ) -> Result<SnapshotResponse<TypeConfig>, StreamingError<TypeConfig>> {
        let offer = OfferSnapshotRequest {
            group: self.group.0,
            vote: Some(protocol::vote_out(&vote)),
            from: self.peers.me().node.0,
        };
        let gone = |error: &dyn std::fmt::Display| {
            StreamingError::Unreachable(Unreachable::new(&AnyError::error(error.to_string())))
        };
        let mut client = self.peers.client(self.target).map_err(|error| gone(&error))?;
        let mut request = tonic::Request::new(offer);
        request.set_timeout(SNAPSHOT_DEADLINE);
        let group = self.group;
        tracing::info!(group = group.0, to = self.target.0, "snapshot offered");
        let _offer = Offer::new(&self.offers);
        tokio::select! {
            answer = client.offer_snapshot(request) => {
                let answer = answer.map_err(|status| gone(&status))?.into_inner();
                Ok(SnapshotResponse::new(protocol::vote_in(answer.vote)))
            }
            closed = cancel => Err(StreamingError::Closed(closed)),
        }
    }

    async fn transfer_leader(
        &mut self,
        request: TransferLeaderRequest<TypeConfig>,
        option: RPCOption,
    ) -> Result<TransferLeaderResponse<TypeConfig>, RPCError<TypeConfig>> {
        let body = Body::Transfer(protocol::transfer_out(&request));
        match self.request(body, option.hard_ttl()).await? {
            Body::TransferAnswer(answer) => Ok(protocol::transfer_answer_in(&request, answer)),
            _ => Err(unexpected()),
        }
    }
}

#[cfg(test)]
mod tests {
    use openraft::EntryPayload;
    use tokio::time::{Instant, sleep_until};

    use super::*;
    use crate::{
        model::id::Position,
        raft::type_config::{Entry, log_id, vote},
    };

    /// Takes requests that come at these times, ms, with or without an entry. Returns when which of them is sent.
    async fn sent(is_steady: bool, requests: &[(u64, bool)]) -> Vec<(u128, u64)> {
        let begun = Instant::now();
        let request = |(number, (at_ms, has_entry)): (u64, &(u64, bool))| {
            let id = log_id(Position::new(1, number));
            let entries = has_entry.then_some(Entry { log_id: id, payload: EntryPayload::Blank });
            let (vote, entries) = (vote(1, 1, true), entries.into_iter().collect());
            let request = AppendEntriesRequest { vote, prev_log_id: None, entries, leader_commit: Some(id) };
            // No real time passes until the request is due: the clock is paused.
            sleep_until(begun + Duration::from_millis(*at_ms)).map(|()| request)
        };
        let requests = Box::pin(stream::iter((0..).zip(requests)).then(request));
        let sent = with_fewer_commits(requests, Arc::new(is_steady.into()));
        sent.map(|sent| (begun.elapsed().as_millis(), sent.leader_commit.unwrap().index)).collect().await
    }

    #[tokio::test(start_paused = true)]
    async fn steady_load_sends_a_commit_with_the_next_entry_or_a_little_later() {
        let requests = [(0, true), (2, false), (3, true), (5, false), (50, true), (52, false)];
        assert_eq!(sent(true, &requests).await, [(0, 0), (3, 2), (25, 3), (50, 4), (52, 5)]);
        assert_eq!(sent(false, &requests).await, [(0, 0), (2, 1), (3, 2), (5, 3), (50, 4), (52, 5)]);
    }
}
