//! Requests that every node responds to with facts about itself.

use std::time::Duration;

use tokio::time::Instant;
use watertable_core::model::id::{GroupId, NodeId};

use super::wire::{Request, ResultOf};
use crate::node::Node;

/// How long another node may take to respond.
const TIMEOUT: Duration = Duration::from_millis(500);

/// A request to a node, whichever replicas it has.
pub(crate) trait NodeRequest: Request {
    fn handle(self, node: &Node) -> Self::Response;
}

pub(super) async fn execute<R: NodeRequest>(node: &Node, _: GroupId, request: R) -> ResultOf<R> {
    Ok(request.handle(node))
}

impl Node {
    /// Sends a request to all live nodes. Returns the responses that arrive in time, and this node's own last.
    pub(crate) async fn broadcast<R: NodeRequest>(&self, request: R) -> Vec<(NodeId, R::Response)> {
        let mut responses = self.send_to_others(&request).await;
        responses.push((self.id(), request.handle(self)));
        responses
    }

    /// Sends a request to all other live nodes. Returns the responses that arrive in time.
    pub(crate) async fn send_to_others<R: NodeRequest>(&self, request: &R) -> Vec<(NodeId, R::Response)> {
        let catalog = self.catalog();
        let others = catalog.nodes.keys().copied().filter(|node| *node != self.id());
        let calls = others.map(|node| async move {
            let response = self.call(node, GroupId::CATALOG, request.clone(), Instant::now() + TIMEOUT).await;
            Some((node, response.ok()?))
        });
        futures::future::join_all(calls).await.into_iter().flatten().collect()
    }
}
