//! One attempt to have another node execute a request.

use std::io;

use futures::future::BoxFuture;
use tokio::time::{Instant, timeout_at};
use watertable_core::model::id::{GroupId, NodeId};
use watertable_wire::rpc::wire::peer::{CallRequest, CallResponse};

use super::{
    attempts::millis,
    wire::{AnyRequest, Request, ResultOf},
};
use crate::node::{Error, Node};

/// How long a call may take to reach another node: less than clients wait before they give up.
const TRANSIT_MS_MAX: u64 = 1000;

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
        let peers = &self.shared.peers;
        if !peers.is_alive(node) {
            // Only a leader is called without a check that it is alive. Broadcasts ignore errors.
            return Err(Error::unavailable(format!("the leader, node {node}, is down or unreachable")));
        }
        let offset_ms = peers.clock_offset_ms(node);
        let left_ms = millis(deadline.saturating_duration_since(Instant::now()));
        let now_ms = self.now_ms().saturating_add_signed(offset_ms.unwrap_or(0));
        let deadline_ms = now_ms.saturating_add(left_ms);
        let begin_ms = offset_ms.map_or(0, |_| now_ms.saturating_add(TRANSIT_MS_MAX));
        let operation = request.to_message(self.catalog().format);
        let message = CallRequest { group: group.0, operation, deadline_ms, begin_ms, id: 0 };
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
            () = peers.wait_until_dead(node) => return Err(Error::Unknown),
        };
        if let Some(replica) = (response.applied_index > 0).then(|| self.running_replica(group)).flatten() {
            replica.forwarded.record(&request, response.applied_index);
        }
        Ok(response)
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

/// The cause of a failed call, if it is that no connection could be made: then nothing was sent.
fn connect_error(status: &tonic::Status) -> Option<&(dyn std::error::Error + 'static)> {
    let is_refused = |error: &io::Error| error.kind() == io::ErrorKind::ConnectionRefused;
    std::iter::successors(std::error::Error::source(status), |cause| cause.source())
        .find(|cause| cause.is::<tonic::ConnectError>() || cause.downcast_ref().is_some_and(is_refused))
}
