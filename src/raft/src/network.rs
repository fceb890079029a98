//! openraft's network over `rpc`.

use std::{
    future::{Future, ready},
    sync::{Arc, OnceLock},
    time::Duration,
};

use futures::{FutureExt, Stream, StreamExt, TryFutureExt, stream};
use openraft::{
    AnyError, EmptyNode, OptionalSend, RaftNetworkFactory, RaftNetworkV2,
    base::{BoxFuture, BoxStream},
    errors::{RPCError, ReplicationClosed, StreamingError, Unreachable},
    network::RPCOption,
    raft::{
        AppendEntriesRequest, AppendError, AppendResult, SnapshotResponse, TransferLeaderRequest,
        TransferLeaderResponse, VoteRequest, VoteResponse,
    },
};
use tokio::sync::watch;
use watertable_core::model::id::{GroupId, NodeId};
use watertable_net::peers::Peers;
use watertable_wire::rpc::wire::peer::{OfferSnapshotRequest, message::Body};

use super::{
    backlog::Backlogs,
    backoff::Backoff,
    commits::Unread,
    damaged::DamagedMembers,
    lazy::{Batcher, Ranking},
    leadership::Leadership,
    lease::AckTracker,
    protocol::{self, Bounds},
    rival::{Candidate, Rival},
    snapshot::{Snapshot, SnapshotData},
    throttle::Throttle,
    type_config::{TypeConfig, Vote, payload_bytes},
};

/// Most append requests in flight to one replica.
const PIPELINE_DEPTH: usize = 32;
/// How long a replica may take to pull and install a snapshot.
const SNAPSHOT_TIMEOUT: Duration = Duration::from_secs(24 * 3600);
/// How long an append or a vote may take: longer than a heartbeat, since it waits for the receiver's disk.
const APPEND_TIMEOUT: Duration = Duration::from_secs(3);

type RpcResult<T> = Result<T, RPCError<TypeConfig>>;

/// Makes one group's connections.
#[derive(Clone)]
pub(super) struct NetworkFactory {
    pub peers: Peers,
    pub group: GroupId,
    /// Records the followers' acknowledgements, for the lease.
    pub acks: AckTracker,
    pub backlogs: Backlogs,
    pub damaged: DamagedMembers,
    pub backoff: Backoff,
    pub rival: Rival,
    /// Has one receiver for each replica that is receiving a snapshot from this one.
    pub offers: watch::Sender<()>,
    pub ranking: Ranking,
    pub throttle: Arc<Throttle>,
    /// Set once the member has started.
    pub leadership: Arc<OnceLock<Leadership>>,
}

/// One group's connection to one replica.
pub(super) struct Network {
    peers: Peers,
    group: GroupId,
    target: NodeId,
    acks: AckTracker,
    backlogs: Backlogs,
    damaged: DamagedMembers,
    backoff: Backoff,
    rival: Rival,
    offers: watch::Sender<()>,
    batcher: Batcher,
    throttle: Arc<Throttle>,
    leadership: Arc<OnceLock<Leadership>>,
    /// The commit index when the first entries were sent.
    history_end: OnceLock<u64>,
}

impl RaftNetworkFactory<TypeConfig> for NetworkFactory {
    type Network = Network;

    async fn new_client(&mut self, target: u64, _: &EmptyNode) -> Self::Network {
        let Self {
            peers,
            group,
            acks,
            backlogs,
            damaged,
            backoff,
            rival,
            offers,
            ranking,
            throttle,
            leadership,
        } = self.clone();
        let (target, history_end) = (NodeId(target), OnceLock::new());
        let batcher = Batcher { follower: target, ranking, unread: Unread::default() };
        Network {
            peers,
            group,
            target,
            acks,
            backlogs,
            damaged,
            backoff,
            rival,
            offers,
            batcher,
            throttle,
            leadership,
            history_end,
        }
    }
}

impl Network {
    fn request(
        &self,
        body: Body,
        timeout: Duration,
    ) -> impl Future<Output = RpcResult<Body>> + Send + 'static {
        let pending = self.peers.request(self.target, self.group, body, timeout);
        pending.map(|result| result.map_err(|error| RPCError::Unreachable(Unreachable::new(&error))))
    }

    fn is_voter(&self) -> bool {
        self.leadership.get().is_none_or(|it| it.is_voter(self.target.0))
    }

    /// How many bytes of a request count against the rate of moves: the old entries that a learner catches up with. Newer
    /// ones do not, or it might never catch up with a busy partition.
    fn history_bytes(&self, request: &AppendEntriesRequest<TypeConfig>) -> usize {
        let Some(first) = request.entries.first() else { return 0 };
        let end = *self.history_end.get_or_init(|| request.leader_commit.map_or(0, |at| at.index));
        if first.log_id.index > end || self.is_voter() {
            return 0;
        }
        request.entries.iter().map(payload_bytes).sum()
    }

    async fn request_vote(
        &self,
        request: VoteRequest<TypeConfig>,
        pre_vote: bool,
        option: RPCOption,
    ) -> RpcResult<VoteResponse<TypeConfig>> {
        let body = Body::Vote(protocol::vote_request_to_wire(request, pre_vote));
        match self.request(body, if pre_vote { option.hard_ttl() } else { APPEND_TIMEOUT }).await? {
            Body::VoteAnswer(response) => Ok(protocol::vote_response_from_wire(response)),
            _ => Err(unexpected()),
        }
    }

    fn append(
        &self,
        request: AppendEntriesRequest<TypeConfig>,
    ) -> impl Future<Output = RpcResult<AppendResult<TypeConfig>>> + Send + 'static {
        let (term, sent) = (request.vote.leader_id.term, self.acks.stamp());
        let (acks, backlogs) = (self.acks.clone(), self.backlogs.clone());
        let damaged = self.damaged.clone();
        let Batcher { follower, ranking, unread } = self.batcher.clone();
        let ranked = request.entries.last().filter(|_| self.is_voter()).map(|entry| entry.log_id.index);
        let bounds = Bounds::of(&request);
        let pending = self.request(Body::Append(protocol::append_to_wire(request)), APPEND_TIMEOUT);
        pending.map(move |response| {
            let Body::AppendAnswer(response) = response? else { return Err(unexpected()) };
            unread.set(response.is_unread);
            backlogs.record(follower, response.has_backlog);
            damaged.record(follower, response.is_damaged);
            let result = protocol::append_result_from_wire(response.result.ok_or_else(unexpected)?, bounds);
            if !matches!(result, Err(AppendError::HigherVote(_))) {
                acks.record(term, follower.0, sent);
            }
            if let Some(index) = ranked.filter(|_| result == Ok(bounds.last)) {
                ranking.record(follower, index);
            }
            Ok(result)
        })
    }
}

fn unexpected() -> RPCError<TypeConfig> {
    RPCError::Unreachable(Unreachable::new(&AnyError::error("unexpected kind of response")))
}

impl RaftNetworkV2<TypeConfig> for Network {
    type SnapshotData = SnapshotData;

    async fn append_entries(
        &mut self,
        request: AppendEntriesRequest<TypeConfig>,
        _: RPCOption,
    ) -> RpcResult<AppendResult<TypeConfig>> {
        self.append(request).await
    }

    /// Pipelines the requests. The stream ends at the first response that is not a full success.
    fn stream_append<'s, S>(
        &'s mut self,
        input: S,
        _: RPCOption,
    ) -> BoxFuture<'s, RpcResult<BoxStream<'s, RpcResult<AppendResult<TypeConfig>>>>>
    where
        S: Stream<Item = AppendEntriesRequest<TypeConfig>> + OptionalSend + Unpin + 'static,
    {
        let this = &*self;
        let mut is_first = true;
        let batched = Box::pin(self.batcher.clone().apply(input));
        let needed = self.batcher.unread.clone().skip_notifications(batched);
        let responses = needed
            .filter_map(move |request| {
                // After the first request, one without entries is only a commit notification. If it is lost, the next
                // heartbeat replaces it.
                if std::mem::take(&mut is_first) || !request.entries.is_empty() {
                    return ready(Some(request));
                }
                this.peers.notify(this.target, this.group, Body::Append(protocol::append_to_wire(request)));
                ready(None)
            })
            .then(move |request| match this.history_bytes(&request) {
                0 => ready(request).left_future(),
                bytes => this.throttle.admit(bytes).map(|()| request).boxed().right_future(),
            })
            .map(move |request| {
                let last = Bounds::of(&request).last;
                // Queued here, in order; only the response is awaited later.
                this.append(request).map_ok(move |result| (result == Ok(last), result))
            })
            .buffered(PIPELINE_DEPTH);
        let responses: BoxStream<'s, RpcResult<_>> = Box::pin(responses);
        let until_failure = stream::unfold(Some(responses), |state| async move {
            let mut responses = state?;
            match responses.next().await? {
                Ok((is_whole, result)) => Some((Ok(result), is_whole.then_some(responses))),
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
    ) -> RpcResult<VoteResponse<TypeConfig>> {
        self.request_vote(request, false, option).await
    }

    async fn pre_vote(
        &mut self,
        request: VoteRequest<TypeConfig>,
        option: RPCOption,
    ) -> RpcResult<VoteResponse<TypeConfig>> {
        if self.backlogs.has_own() {
            let error = AnyError::error("this member has not applied its log yet");
            return Err(RPCError::Unreachable(Unreachable::new(&error)));
        }
        if self.backoff.is_pausing(self.peers.local_node().node, self.group) {
            let error = AnyError::error("the last election may still be under way");
            return Err(RPCError::Unreachable(Unreachable::new(&error)));
        }
        let own = Candidate::of(&request);
        let sent = tokio::time::Instant::now();
        let response = self.request_vote(request, true, option).await?;
        if response.vote_granted && self.rival.outranks(own, sent) {
            tracing::debug!(group = self.group.0, "gave way to another candidate");
            let error = AnyError::error("another member stands for election, too");
            return Err(RPCError::Unreachable(Unreachable::new(&error)));
        }
        Ok(response)
    }

    /// Offers a snapshot, which the replica then pulls. openraft's snapshot has only metadata.
    async fn full_snapshot(
        &mut self,
        vote: Vote,
        _: Snapshot,
        cancel: impl Future<Output = ReplicationClosed> + OptionalSend + 'static,
        _: RPCOption,
    ) -> Result<SnapshotResponse<TypeConfig>, StreamingError<TypeConfig>> {
        let offer = OfferSnapshotRequest {
            group: self.group.0,
            vote: Some(protocol::vote_to_wire(&vote)),
            from: self.peers.local_node().node.0,
        };
        let failed = |error: &dyn std::fmt::Display| {
            StreamingError::Unreachable(Unreachable::new(&AnyError::error(error.to_string())))
        };
        let mut client = self.peers.client(self.target).map_err(|error| failed(&error))?;
        let mut request = tonic::Request::new(offer);
        request.set_timeout(SNAPSHOT_TIMEOUT);
        tracing::info!(group = self.group.0, to = self.target.0, "snapshot offered");
        let _offer = self.offers.subscribe(); // until the snapshot is installed, or the transfer has failed
        tokio::select! {
            response = client.offer_snapshot(request) => {
                let response = response.map_err(|status| failed(&status))?.into_inner();
                Ok(SnapshotResponse::new(protocol::vote_from_wire(response.vote)))
            }
            closed = cancel => Err(StreamingError::Closed(closed)),
        }
    }

    async fn transfer_leader(
        &mut self,
        request: TransferLeaderRequest<TypeConfig>,
        option: RPCOption,
    ) -> RpcResult<TransferLeaderResponse<TypeConfig>> {
        let body = Body::Transfer(protocol::transfer_to_wire(&request));
        match self.request(body, option.hard_ttl()).await? {
            Body::TransferAnswer(response) => Ok(protocol::transfer_response_from_wire(&request, response)),
            _ => Err(unexpected()),
        }
    }
}
