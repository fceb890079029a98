//! The service that other nodes call: Raft messages, requests, snapshots, joining.

use std::{pin::Pin, time::Duration};

use futures::{FutureExt, Stream, StreamExt, future::BoxFuture};
use tokio::time::timeout;
use tonic::{Request, Response, Status, Streaming};
use watertable_core::{
    catalog::{Command, Outcome},
    model::{
        format,
        id::{GroupId, NodeId},
        limits::RPC_BYTES_MAX,
    },
};
use watertable_net::peers::{IncomingLink, MessageResponse, serve_calls, serve_messages};
use watertable_wire::rpc::{
    Remote, Secrets, is_one_machine, stands_for_all,
    wire::peer::{
        CallRequest, CallRequests, CallResponse, CallResponses, Frame, Hello, JoinRequest, JoinResponse,
        Member, OfferSnapshotRequest, OfferSnapshotResponse, Ping, PullSnapshotRequest, Refused,
        SnapshotChunk,
        message::Body,
        peer_server::{Peer, PeerServer},
    },
};

use super::{
    attempts::with_caller_timeout,
    wire::{AnyRequest, encode_error},
};
use crate::node::{Error, Node};

/// The longest timeout that another node may set: its estimate of this node's clock may be wrong.
const CALL_MS_MAX: u64 = 60_000;

/// How long a call may still take; `None`: it arrived too late. Deadlines are absolute, so time in transit counts.
/// `begin_ms`: when it must have started at the latest; 0: no limit.
fn time_left(deadline_ms: u64, begin_ms: u64, now_ms: u64) -> Option<Duration> {
    let is_late = deadline_ms <= now_ms || (begin_ms > 0 && begin_ms < now_ms);
    (!is_late).then(|| Duration::from_millis((deadline_ms - now_ms).min(CALL_MS_MAX)))
}

/// How soon the other node's client needs the response. `left`: how long that node waits itself.
fn time_to_answer(answer_by_ms: u64, left: Duration, now_ms: u64) -> Duration {
    match answer_by_ms {
        0 => left,
        _ => left.min(Duration::from_millis(answer_by_ms.saturating_sub(now_ms))),
    }
}

/// Executes the request of another node.
async fn execute(node: Node, call: CallRequest) -> Result<CallResponse, Status> {
    let unknown = |error| Status::invalid_argument(format!("this node does not know the operation: {error}"));
    let request = AnyRequest::from_message(&call.operation).map_err(unknown)?;
    let group = GroupId(call.group);
    let now_ms = node.now_ms();
    let result = match time_left(call.deadline_ms, call.begin_ms, now_ms) {
        None => Err(Error::unavailable("the call arrived too late")),
        Some(left) if call.relay_to != 0 => {
            let transit_ms = call.begin_ms.checked_sub(now_ms);
            let relayed = node.relay(NodeId(call.relay_to), group, request, left, transit_ms);
            match with_caller_timeout(time_to_answer(call.answer_by_ms, left, now_ms), relayed).await {
                Ok(response) => return Ok(response),
                Err(error) => Err(error),
            }
        }
        Some(left) => {
            let caller_timeout = time_to_answer(call.answer_by_ms, left, now_ms);
            let execution = with_caller_timeout(caller_timeout, request.execute(&node, group));
            timeout(left, execution).await.unwrap_or(Err(Error::Unknown))
        }
    };
    let served_by = result.is_ok().then(|| node.running_replica(group)).flatten();
    Ok(CallResponse {
        result: result.unwrap_or_else(encode_error),
        id: 0,
        applied_index: served_by.map_or(0, |replica| replica.applied_index()),
    })
}

impl Node {
    /// The service that other nodes call.
    pub fn peer_service(&self) -> PeerServer<PeerService> {
        PeerServer::new(PeerService::of(self))
            .max_decoding_message_size(4 * RPC_BYTES_MAX)
            .max_encoding_message_size(4 * RPC_BYTES_MAX)
    }
}

/// Serves the calls and the links of other nodes.
pub struct PeerService {
    node: Node,
}

type Frames = Pin<Box<dyn Stream<Item = Result<Frame, Status>> + Send>>;
type Responses = Pin<Box<dyn Stream<Item = Result<CallResponses, Status>> + Send>>;
type Chunks = Pin<Box<dyn Stream<Item = Result<SnapshotChunk, Status>> + Send>>;

impl PeerService {
    /// The service of a node.
    pub fn of(node: &Node) -> Self {
        Self { node: node.clone() }
    }

    /// Refuses a node that does not know the format the cluster uses: it could not apply what is in the logs.
    fn check_format(&self, address: &str, supported: u32) -> Result<(), Status> {
        let required = u32::from(self.node.catalog().format.max(format::SERVED_MIN));
        if supported >= required {
            return Ok(());
        }
        Err(Status::failed_precondition(format!(
            "the node at {address} knows formats up to {supported}, and this cluster needs {required}: start it with \
             Watertable {}",
            env!("CARGO_PKG_VERSION")
        )))
    }

    /// Checks the hello of a stream or a link. Returns its sender.
    fn admit(&self, hello: &Hello) -> Result<NodeId, Status> {
        let cluster_id = &self.node.shared.identity.cluster_id;
        if hello.cluster_id != *cluster_id {
            return Err(Status::failed_precondition(format!(
                "node {} at {} belongs to cluster {}, this one to {cluster_id}",
                hello.node, hello.address, hello.cluster_id
            )));
        }
        if hello.to != self.node.id().0 {
            return Err(Status::failed_precondition(format!(
                "this is node {}, not node {}",
                self.node.id(),
                hello.to
            )));
        }
        self.check_format(&hello.address, hello.format)?;
        let node = &self.node;
        let from = NodeId(hello.node);
        if node.catalog().has_left(from) {
            return Err(Status::not_found(format!(
                "node {from} was removed from cluster {cluster_id}. To use its machine again, delete its data directory and start it \
                 with --join: it joins as a new node"
            )));
        }
        if hello.generation.is_some_and(|generation| !node.shared.peers.admit_generation(from, generation)) {
            return Err(Status::not_found(format!(
                "node {from} was started on an old copy of its data directory, and could undo acknowledged writes. Start it \
                 on the directory that it last ran on. If that is lost, let it join with an empty one, and run `watertable \
                 cluster remove {from}`"
            )));
        }
        Ok(from)
    }

    /// Checks a link. Returns the future that serves it, or `None` to refuse it. The other node learns the reason from its stream.
    pub fn accept_link(self, link: IncomingLink, remote: Remote) -> Option<BoxFuture<'static, ()>> {
        let secret = link.hello.secret.clone();
        let mut secrets = self.node.secrets().clone();
        let is_certified = remote.is_certified || self.node.tls().is_none();
        if !is_certified || !secrets.borrow().accept(secret.as_bytes()) {
            return None;
        }
        let from = self.admit(link.hello.hello.as_ref()?).ok()?;
        let Self { node } = self;
        let receiver = node.clone();
        let executor = node.clone();
        let handle = move |group, body| Self::on_message(&receiver, from, group, body);
        let execute = move |call| execute(executor.clone(), call).map(Result::ok).boxed();
        Some(Box::pin(async move {
            tokio::select! {
                () = link.serve(&node.shared.peers, handle, execute) => {}
                () = node.wait_until_removed(from) => {}
                // A rotation has ended, and the link's secret with it.
                _ = secrets.wait_for(|secrets| !secrets.accept(secret.as_bytes())) => {}
            }
        }))
    }

    /// Handles one message of a stream or a link.
    fn on_message(node: &Node, from: NodeId, group: u64, body: Body) -> MessageResponse {
        match body {
            Body::Ping(ping) => {
                let (clock, reaches_you) = (&node.shared.clock, node.shared.peers.reaches(from));
                let (now_ms, jump_ms) = (clock.now_ms(), clock.jump_ms());
                let (is_full, generation) = (node.shared.log.is_full(), Some(node.shared.peers.generation()));
                MessageResponse::Now(Body::Ping(Ping {
                    now_ms,
                    echo_ms: ping.now_ms,
                    reaches_you,
                    jump_ms,
                    is_full,
                    generation,
                    sought: Vec::new(),
                    located: node.shared.peers.locate_all(&ping.sought),
                    is_stalled: node.shared.peers.is_stalled(node.id()),
                    reached: node.shared.peers.reached(),
                    accepts_links: true,
                }))
            }
            Body::Barrier(_) => MessageResponse::Now(body),
            _ if node.is_obsolete(GroupId(group), from) => MessageResponse::Now(Body::Refused(Refused {
                reason: "the sender is no longer a member of the group".to_owned(),
            })),
            body => match node.group(GroupId(group)) {
                Some(member) => {
                    // The catalog is small, and its commands may free disk space.
                    let log = &node.shared.log;
                    let full = if group == GroupId::CATALOG.0 { log.is_crammed() } else { log.is_packed() };
                    member.on_message(body, full)
                }
                None => MessageResponse::Now(Body::Refused(Refused {
                    reason: "the group is not on this node".to_owned(),
                })),
            },
        }
    }
}

#[tonic::async_trait]
impl Peer for PeerService {
    type ExchangeStream = Frames;
    type CallsStream = Responses;
    type PullSnapshotStream = Chunks;

    async fn exchange(&self, request: Request<Streaming<Frame>>) -> Result<Response<Frames>, Status> {
        let mut inbound = request.into_inner();
        let first = inbound.message().await?.and_then(|frame| frame.messages.into_iter().next());
        let Some(Body::Hello(hello)) = first.and_then(|message| message.body) else {
            return Err(Status::invalid_argument("the first message of a stream must be a hello"));
        };
        let from = self.admit(&hello)?;
        let node = self.node.clone();
        // Connect back: each must know that it reaches the other, even if the other has moved.
        if let Some(connection) = self.node.shared.peers.on_hello(from, &hello.address) {
            self.node.shared.tasks.spawn("connection", connection);
        }
        let removed = node.wait_until_removed(from);
        let frames = serve_messages(inbound, move |group, body| Self::on_message(&node, from, group, body));
        Ok(Response::new(Box::pin(frames.take_until(Box::pin(removed)))))
    }

    async fn call(&self, request: Request<CallRequest>) -> Result<Response<CallResponse>, Status> {
        execute(self.node.clone(), request.into_inner()).await.map(Response::new)
    }

    async fn calls(&self, request: Request<Streaming<CallRequests>>) -> Result<Response<Responses>, Status> {
        let node = self.node.clone();
        let responses = serve_calls(request.into_inner(), move |call| {
            execute(node.clone(), call).map(Result::ok).boxed()
        });
        Ok(Response::new(Box::pin(responses)))
    }

    async fn pull_snapshot(&self, request: Request<PullSnapshotRequest>) -> Result<Response<Chunks>, Status> {
        let group = GroupId(request.into_inner().group);
        let chunks = self.node.send_snapshot(group).await?;
        Ok(Response::new(Box::pin(chunks)))
    }

    async fn offer_snapshot(
        &self,
        request: Request<OfferSnapshotRequest>,
    ) -> Result<Response<OfferSnapshotResponse>, Status> {
        let installed = self.node.install_snapshot(request.into_inner()).await;
        let vote = installed.map_err(|error| {
            tracing::warn!(%error, "could not install a snapshot");
            Status::unavailable(error.to_string())
        })?;
        Ok(Response::new(OfferSnapshotResponse { vote: Some(vote) }))
    }

    async fn join(&self, request: Request<JoinRequest>) -> Result<Response<JoinResponse>, Status> {
        let JoinRequest { address, zone, nonce, format, is_unprotected } = request.into_inner();
        let format = u8::try_from(format).unwrap_or(u8::MAX);
        tracing::info!(address, "received a join request");
        if stands_for_all(self.node.address()) && !is_one_machine(&address, "localhost") {
            return Err(Status::failed_precondition(
                "other nodes cannot reach this one at the address it listens at: it has to be started with --advertise \
                 HOST:PORT first",
            ));
        }
        if let Some(refusal) = self.node.refusal_of_unprotected().filter(|_| is_unprotected) {
            return Err(Status::failed_precondition(refusal));
        }
        let outcome = self.node.command(Command::Join { address, zone, nonce, format }).await;
        let node = match outcome {
            Ok(Outcome::Node(node)) => node,
            Ok(outcome) => {
                tracing::error!(?outcome, "unexpected outcome of a join");
                return Err(Status::internal("unexpected response from the catalog"));
            }
            Err(Error::Invalid(reason)) => return Err(Status::failed_precondition(reason)),
            Err(error @ Error::Unknown) => return Err(Status::aborted(error.to_string())),
            Err(error) => return Err(Status::unavailable(error.to_string())),
        };
        let catalog = self.node.catalog();
        let Secrets { current, other, step } = self.node.secrets().borrow().clone();
        let members = catalog.nodes.values();
        let members = members.map(|member| Member { node: member.id.0, address: member.address.clone() });
        let mut response = Response::new(JoinResponse {
            cluster_id: self.node.shared.identity.cluster_id.clone(),
            node: node.0,
            members: members.collect(),
            cluster_secret: current.into(),
            other_secret: other.map(String::from),
            rotation_step: step,
            format: format::NEWEST.into(),
        });
        response.extensions_mut().insert(node); // for the audit event
        Ok(response)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_call_has_the_time_until_its_deadline() {
        assert_eq!(time_left(5000, 0, 1000), Some(Duration::from_secs(4)));
        assert_eq!(time_left(5000, 1000, 1000), Some(Duration::from_secs(4)));
        assert_eq!(time_left(5000, 999, 1000), None, "it should have begun earlier");
        assert_eq!(time_left(1000, 0, 1000), None, "its client has given up");
        assert_eq!(time_left(u64::MAX, 0, 1000), Some(Duration::from_millis(CALL_MS_MAX)));
    }

    #[test]
    fn a_response_is_due_when_the_node_or_its_client_stops_waiting() {
        let due_ms = |answer_by_ms| time_to_answer(answer_by_ms, Duration::from_secs(4), 1000).as_millis();
        assert_eq!([0, 900, 2500, 9000].map(due_ms), [4000, 0, 1500, 4000]);
    }
}
