//! openraft's network over `rpc`.

use std::{
    future::{Future, ready},
    io,
    sync::{Arc, OnceLock},
    time::Duration,
};

use futures::{FutureExt, Stream, StreamExt, future::OptionFuture, stream};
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
use parking_lot::Mutex;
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
    log_reader::LogReader,
    pacing::{Chunk, Pacer, probe_for},
    protocol::{self, Bounds},
    rival::{Candidate, Rival},
    snapshot::{Snapshot, SnapshotData},
    throttle::Throttle,
    type_config::{LogId, TypeConfig, Vote},
};

/// Most append requests in flight to one replica.
const PIPELINE_DEPTH: usize = 32;
/// How long a replica may take to pull and install a snapshot.
const SNAPSHOT_TIMEOUT: Duration = Duration::from_secs(24 * 3600);
/// How long a vote may take, or an append that has arrived: longer than a heartbeat, since it waits for the receiver's disk.
pub(super) const APPEND_TIMEOUT: Duration = Duration::from_secs(3);

type Request = AppendEntriesRequest<TypeConfig>;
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
    pub log: LogReader,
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
    pacer: Pacer,
    /// Up to where the replica's log matched, by its last response in a stream.
    matched: Mutex<Option<LogId>>,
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
            log,
            throttle,
            leadership,
        } = self.clone();
        let target = NodeId(target);
        let batcher = Batcher { follower: target, ranking, unread: Unread::default() };
        let pacer = Pacer::new(peers.clone(), target, log, throttle, leadership);
        let matched = Mutex::default();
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
            pacer,
            matched,
        }
    }
}

impl Network {
    async fn request(&self, body: Body, timeout: Duration) -> RpcResult<Body> {
        self.peers.request(self.target, self.group, body, timeout).await.map_err(unreachable)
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

    /// The requests of a stream that get responses.
    fn answered<'a>(
        &'a self,
        first: Option<Request>,
        others: impl Stream<Item = Request> + 'a,
    ) -> impl Stream<Item = Request> + 'a {
        let is_doubtful = |first: &&Request| first.prev_log_id != *self.matched.lock();
        if let Some(probe) = first.as_ref().filter(is_doubtful).and_then(probe_for) {
            // openraft begins another stream after the response.
            return stream::iter([probe]).left_stream();
        }
        let others = others.filter_map(|request| {
            if !request.entries.is_empty() {
                return ready(Some(request));
            }
            // It is only a commit notification. If it is lost, the next heartbeat replaces it.
            self.peers.notify(self.target, self.group, Body::Append(protocol::append_to_wire(request)));
            ready(None)
        });
        stream::iter(first).chain(others).right_stream()
    }

    /// Queues a chunk. The future returns whether the follower has taken all of it, and the response.
    fn append(
        &self,
        Chunk { request, credit }: Chunk,
    ) -> impl Future<Output = RpcResult<(bool, AppendResult<TypeConfig>)>> + Send + use<> {
        let (term, sent) = (request.vote.leader_id.term, self.acks.stamp());
        let (acks, backlogs) = (self.acks.clone(), self.backlogs.clone());
        let damaged = self.damaged.clone();
        let Batcher { follower, ranking, unread } = self.batcher.clone();
        let ranked =
            request.entries.last().filter(|_| self.pacer.is_for_voter()).map(|entry| entry.log_id.index);
        let bounds = Bounds::of(&request);
        let body = Body::Append(protocol::append_to_wire(request));
        let Self { peers, target, group, .. } = self;
        let pending = match credit {
            Some(credit) => {
                peers.request_with_credit(*target, *group, body, credit, APPEND_TIMEOUT).left_future()
            }
            None => peers.request(*target, *group, body, APPEND_TIMEOUT).right_future(),
        };
        pending.map(move |response| {
            let Body::AppendAnswer(response) = response.map_err(unreachable)? else {
                return Err(unexpected());
            };
            unread.set(response.is_unread);
            backlogs.record(follower, response.has_backlog);
            damaged.record(follower, response.is_damaged);
            let result = protocol::append_result_from_wire(response, bounds).ok_or_else(unexpected)?;
            if !matches!(result, Err(AppendError::HigherVote(_))) {
                acks.record(term, follower.0, sent);
            }
            let is_whole = result == Ok(bounds.last);
            if let Some(index) = ranked.filter(|_| is_whole) {
                ranking.record(follower, index);
            }
            Ok((is_whole, result))
        })
    }
}

fn unreachable<E: std::error::Error + 'static>(error: E) -> RPCError<TypeConfig> {
    RPCError::Unreachable(Unreachable::new(&error))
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
        // A partial success is a valid response.
        let chunk = std::pin::pin!(self.pacer.chunks(stream::iter([request]))).next().await;
        let chunk = chunk.expect("a request has a chunk").map_err(unreachable)?;
        Ok(self.append(chunk).await?.1)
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
        let batched = Box::pin(self.batcher.clone().apply(input));
        let needed = self.batcher.unread.clone().skip_notifications(batched);
        let answered =
            Box::pin(needed.fuse()).into_future().map(|(first, others)| this.answered(first, others));
        let answered = answered.flatten_stream();
        // Queued here, in order; only the response is awaited later.
        let queue = move |chunk: io::Result<Chunk>| {
            let queued = chunk.map(|chunk| this.append(chunk)).map_err(unreachable);
            async move { queued?.await }
        };
        let queued = self.pacer.chunks(Box::pin(answered)).map(queue).fuse().boxed();
        // The first request goes alone: after a conflict, or for a follower that is stuck, the others would be sent in vain.
        let responses = queued.into_future().then(|(first, others)| async move {
            let first = OptionFuture::from(first).await;
            stream::iter(first).chain(others.buffered(PIPELINE_DEPTH))
        });
        let responses = responses.flatten_stream();
        let responses: BoxStream<'s, RpcResult<_>> = Box::pin(responses);
        let until_failure = stream::unfold(Some(responses), move |state| async move {
            let mut responses = state?;
            match responses.next().await? {
                Ok((is_whole, result)) => {
                    *this.matched.lock() = result.as_ref().ok().copied().flatten();
                    Some((Ok(result), is_whole.then_some(responses)))
                }
                Err(error) => {
                    *this.matched.lock() = None; // its node may be starting, so the next large request is probed
                    Some((Err(error), None))
                }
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
