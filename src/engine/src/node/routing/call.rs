//! One attempt to have another node execute a request. If the link to that node is cut, a third one passes the request on.

use std::{io, time::Duration};

use futures::future::BoxFuture;
use tokio::time::{Instant, timeout_at};
use watertable_core::model::id::{GroupId, NodeId};
use watertable_wire::rpc::wire::peer::{CallRequest, CallResponse};

use super::{
    attempts::{caller_deadline, millis},
    wire::{AnyRequest, Request, ResultOf},
};
use crate::node::{Error, Node, replica::freshness::ReadIndex};

/// How long a call may take to reach another node: less than clients wait before they give up.
const TRANSIT_MS_MAX: u64 = 1000;
/// How often a call to a node with a stalled disk checks whether another one leads.
const LEADER_CHECK_INTERVAL: Duration = Duration::from_millis(100);

/// Where a call goes.
#[derive(Clone, Copy)]
struct Hop {
    /// The node that gets it.
    next: NodeId,
    /// The node that executes it.
    target: NodeId,
    /// How long it may take to get there, ms.
    transit_ms: u64,
}

impl Node {
    /// Sends a request to another node. Errors: *unavailable* only if it was not sent; *unknown* if the connection broke.
    pub(in crate::node) async fn call<R: Request>(
        &self,
        node: NodeId,
        group: GroupId,
        request: R,
        deadline: Instant,
    ) -> ResultOf<R> {
        // Boxed, so that the futures of requests that stay on this node are small.
        let call: BoxFuture<'_, _> = Box::pin(self.call_any(node, group, request.into(), deadline));
        R::decode_response(&call.await?.result)
            .map_err(|error| Error::internal("could not decode the response of another node", &error))?
    }

    async fn call_any(
        &self,
        node: NodeId,
        group: GroupId,
        request: AnyRequest,
        deadline: Instant,
    ) -> Result<CallResponse, Error> {
        let next = if self.is_alive(node) { Some(node) } else { self.shared.peers.relay_to(node) };
        let hop =
            Hop { next: next.ok_or_else(|| unreachable(node))?, target: node, transit_ms: TRANSIT_MS_MAX };
        self.call_by(hop, group, request, deadline).await
    }

    /// Passes on the request of a node that does not reach `target`. Both durations are what is left of that node's.
    pub(super) fn relay(
        &self,
        target: NodeId,
        group: GroupId,
        request: AnyRequest,
        timeout: Duration,
        transit_ms: Option<u64>,
    ) -> BoxFuture<'_, Result<CallResponse, Error>> {
        Box::pin(async move {
            if !self.is_alive(target) {
                return Err(unreachable(target));
            }
            tracing::debug!(group = group.0, to = target.0, "passing a request on");
            let hop = Hop { next: target, target, transit_ms: transit_ms.unwrap_or(TRANSIT_MS_MAX) };
            self.call_by(hop, group, request, Instant::now() + timeout).await
        })
    }

    async fn call_by(
        &self,
        hop: Hop,
        group: GroupId,
        request: AnyRequest,
        deadline: Instant,
    ) -> Result<CallResponse, Error> {
        let (peers, node) = (&self.shared.peers, hop.next);
        let offset_ms = peers.clock_offset_ms(node);
        let now_ms = self.now_ms().saturating_add_signed(offset_ms.unwrap_or(0));
        let by_its_clock =
            |at: Instant| now_ms.saturating_add(millis(at.saturating_duration_since(Instant::now())));
        let deadline_ms = by_its_clock(deadline);
        let answer_by_ms =
            caller_deadline().filter(|_| offset_ms.is_some() && request.is_write()).map_or(0, by_its_clock);
        let begin_ms = offset_ms.map_or(0, |_| now_ms.saturating_add(hop.transit_ms));
        let operation = request.to_message();
        let relay_to = if hop.target == node { 0 } else { hop.target.0 };
        let message =
            CallRequest { group: group.0, operation, deadline_ms, begin_ms, id: 0, relay_to, answer_by_ms };
        let asked_ms = self.monotonic_ms();
        let streamed = request.is_small().then(|| peers.call(node, &message)).flatten();
        let response = async {
            match streamed {
                Some(call) => call.response().await.ok_or(Error::Unknown),
                None => Box::pin(self.call_unary(node, message)).await,
            }
        };
        let response = tokio::select! {
            biased;
            result = timeout_at(deadline, response) => result.unwrap_or(Err(Error::Unknown))?,
            // Do not wait for a node that hangs: the caller can try another one.
            () = self.wait_until_hopeless(hop, group) => return Err(Error::Unknown),
        };
        if request.is_consistent_read()
            && response.applied_index > 0
            && let Some(replica) = self.running_replica(group)
        {
            let read_index = ReadIndex { asked_ms, index: response.applied_index };
            replica.freshness.record(read_index, replica.applied_index());
        }
        Ok(response)
    }

    /// Waits until the node that got a call is dead, or has a stalled disk and no longer leads the partition.
    async fn wait_until_hopeless(&self, hop: Hop, group: GroupId) {
        let peers = &self.shared.peers;
        peers.wait_until_unwell(hop.next).await;
        while peers.is_alive(hop.next) {
            tokio::time::sleep(LEADER_CHECK_INTERVAL).await;
            if peers.is_stalled(hop.target) && self.leader(group).is_some_and(|leader| leader != hop.target) {
                return;
            }
        }
    }

    /// Sends a request in a gRPC call of its own.
    async fn call_unary(&self, node: NodeId, request: CallRequest) -> Result<CallResponse, Error> {
        let mut client =
            self.shared.peers.client(node).map_err(|error| Error::unavailable(error.to_string()))?;
        let response = client.call(request).await.map_err(|status| match connect_error(&status) {
            Some(cause) => Error::unavailable(format!("could not connect to node {node}: {cause}")),
            None => Error::Unknown,
        })?;
        Ok(response.into_inner())
    }
}

/// Only a leader is called without a check that it is up. Broadcasts ignore errors.
fn unreachable(node: NodeId) -> Error {
    Error::unavailable(format!("the leader, node {node}, is down or unreachable"))
}

/// The cause of a failed call, if it is that no connection could be made: then nothing was sent.
fn connect_error(status: &tonic::Status) -> Option<&(dyn std::error::Error + 'static)> {
    let is_refused = |error: &io::Error| error.kind() == io::ErrorKind::ConnectionRefused;
    std::iter::successors(std::error::Error::source(status), |cause| cause.source())
        .find(|cause| cause.is::<tonic::ConnectError>() || cause.downcast_ref().is_some_and(is_refused))
}
