//! Raft's messages to another node, and the time that their responses may take.

use std::{
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use tokio::{
    sync::oneshot,
    time::{Instant, timeout},
};
use watertable_core::model::id::{GroupId, NodeId};
use watertable_wire::rpc::wire::peer::{Barrier, Message, message::Body};

use super::{Credit, Error, Lane, Peers, exchange::NOTIFICATION_ID, route::Route};

/// If entries have no response after this time, their sender asks whether they have arrived.
const PATIENCE: Duration = Duration::from_secs(1);

/// A request that was queued. Dropping it withdraws the request, unless it has left.
struct Pending {
    node: NodeId,
    route: Arc<Route>,
    id: u64,
    response: oneshot::Receiver<Body>,
    is_answered: bool,
}

impl Pending {
    /// Cancel safe.
    async fn response(&mut self) -> Result<Body, Error> {
        let response = (&mut self.response).await;
        self.is_answered = true;
        match response {
            Ok(Body::Refused(refused)) => Err(Error::Refused { node: self.node.0, reason: refused.reason }),
            Ok(body) => Ok(body),
            Err(_) => Err(Error::Unreachable(self.node.0)),
        }
    }

    async fn response_within(mut self, time: Duration) -> Result<Body, Error> {
        let node = self.node.0;
        timeout(time, self.response()).await.unwrap_or(Err(Error::Timeout(node)))
    }
}

impl Drop for Pending {
    fn drop(&mut self) {
        if !self.is_answered {
            self.route.forget(self.id);
        }
    }
}

impl Peers {
    fn route(&self, node: NodeId, group: GroupId) -> Result<Arc<Route>, Error> {
        Ok(self.peer(node)?.route(self.shared.threads.thread_of(group)))
    }

    fn queue(&self, node: NodeId, route: Arc<Route>, group: u64, body: Body) -> Result<Pending, Error> {
        let id = self.shared.ids.fetch_add(1, Ordering::Relaxed);
        let response = route.request(Message { group, id, body: Some(body) });
        let response = response.ok_or(Error::Unreachable(node.0))?;
        Ok(Pending { node, route, id, response, is_answered: false })
    }

    /// Sends a small message; the future returns the response, or fails after `timeout`. The message is queued when this
    /// returns.
    pub fn request(
        &self,
        node: NodeId,
        group: GroupId,
        body: Body,
        timeout: Duration,
    ) -> impl Future<Output = Result<Body, Error>> + Send + use<> {
        let pending = self.route(node, group).and_then(|route| self.queue(node, route, group.0, body));
        async move { pending?.response_within(timeout).await }
    }

    /// Waits until about so many bytes of entries may be sent to a node.
    pub async fn credit(&self, node: NodeId, lane: Lane, bytes: usize) -> Result<Credit, Error> {
        Ok(self.peer(node)?.flow.take(lane, bytes).await)
    }

    /// Whether this node is sending a backlog to another. All other messages to that node then wait in the link's queue.
    pub fn has_backlog(&self, node: NodeId) -> bool {
        self.peer(node).is_ok_and(|peer| peer.flow.has_backlog())
    }

    /// Like [`request`](Self::request), for a message with entries. Its time counts from its arrival. On a slow link, the way there
    /// may take any time, and sending it again would only add to the queue. A connection that carries nothing is closed.
    pub fn request_with_credit(
        &self,
        node: NodeId,
        group: GroupId,
        body: Body,
        credit: Credit,
        time: Duration,
    ) -> impl Future<Output = Result<Body, Error>> + Send + use<> {
        let sent = Instant::now();
        let pending = self.route(node, group).and_then(|route| self.queue(node, route, group.0, body));
        let peers = self.clone();
        async move {
            let mut pending = pending?;
            let route = pending.route.clone();
            let arrival = async {
                tokio::time::sleep(PATIENCE).await;
                peers.queue(node, route, 0, Body::Barrier(Barrier {}))?.response().await
            };
            tokio::select! {
                biased;
                response = pending.response() => {
                    // A failure says nothing about the link's speed.
                    return response.inspect(|_| credit.settle(sent));
                }
                arrived = arrival => drop(arrived?),
            }
            // One group that is stuck must not hold up the others.
            credit.settle(sent);
            pending.response_within(time).await
        }
    }

    /// Sends a message that has no response, unless the queue is full.
    pub fn notify(&self, node: NodeId, group: GroupId, body: Body) {
        if let Ok(route) = self.route(node, group) {
            // A notification that does not fit is lost, as it may be on the network: all notifications are only hints.
            route.send(Message { group: group.0, id: NOTIFICATION_ID, body: Some(body) });
        }
    }
}
