//! Bundles: calls on items of one table that go to the same node at the same moment travel as one gRPC call.
//!
//! A gRPC call costs client and node more than reading or writing an item does. Nothing waits for a bundle to fill: it takes
//! the calls of tasks that are ready to run. A node commits the writes of a table together, so they are answered together,
//! and their callers come back together. Reads have bundles of their own, so that they wait for no disk.
//!
//! A partition that has lost its quorum would hold up the calls of all others in its bundles. So while a node is slow to
//! answer, each of its partitions has bundles of its own.
//!
//! Only first attempts are bundled, and those of throttled writes. If the caller of a write gives up, the whole bundle
//! is cancelled, because that write must not be done later. Its other calls are then repeated, as after a broken connection.

use std::collections::BTreeMap;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::future::select_all;
use parking_lot::Mutex;
use prost::Message;
use tokio::sync::{mpsc, oneshot};
use tokio::time::{Instant, timeout};
use tonic::{Code, Status, metadata::AsciiMetadataValue};
use watertable_core::model::limits::{BUNDLE_CALLS_MAX, BUNDLED_REQUEST_BYTES_MAX};
use watertable_wire::rpc::wire::v1::{self, BundledOperation};

use super::{
    Client,
    method::{Intent, Method},
    pool::Node,
    retry::Failure,
};

/// The task of a bundle keeps the time limit, unless its runtime stands still. So much later, callers give up by themselves.
const LATE: Duration = Duration::from_millis(20);
/// A node is slow if it has not answered a bundle within this time.
const SLOW: Duration = Duration::from_millis(250);

/// Makes the leaders of one table's partitions.
#[derive(Default)]
pub(super) struct Leaders(BTreeMap<String, Arc<Bundles>>);

/// The leader of a partition, and the bundles for it.
pub(super) struct Leader {
    pub node: Arc<Node>,
    /// Shared by the table's partitions on that node.
    shared: Arc<Bundles>,
    /// For the time in which the node is slow.
    own: Bundles,
}

/// The bundles that still take calls.
#[derive(Default)]
struct Bundles {
    reads: Open,
    writes: Open,
}

type Open = Mutex<Option<mpsc::Sender<Call>>>;

/// An attempt of a call that has certainly not happened yet.
struct Call {
    method: Method,
    request: Bytes,
    key: Option<AsciiMetadataValue>,
    deadline: Instant,
    reply: oneshot::Sender<Result<Bytes, Failure>>,
}

impl Leaders {
    /// The leader of a partition that this node leads.
    pub(super) fn at(&mut self, node: Arc<Node>) -> Arc<Leader> {
        let shared = self.0.entry(node.address.clone()).or_default().clone();
        Arc::new(Leader { node, shared, own: Bundles::default() })
    }
}

impl Leader {
    /// Whether a call may travel in a bundle.
    pub(super) fn takes(&self, method: Method, request: &Bytes) -> bool {
        operation(method).is_some() && request.len() <= BUNDLED_REQUEST_BYTES_MAX
    }

    /// Adds a call to the open bundle. If there is none, or it is full, returns a new one for the caller to send.
    fn add(&self, call: Call) -> Option<mpsc::Receiver<Call>> {
        let bundles = if self.node.is_slow() { &self.own } else { &self.shared };
        let open = if call.method.intent == Intent::Read { &bundles.reads } else { &bundles.writes };
        let mut open = open.lock();
        let call = match &*open {
            Some(bundle) => bundle.try_send(call).err()?.into_inner(),
            None => call,
        };
        let (bundle, calls) = mpsc::channel(BUNDLE_CALLS_MAX);
        open.insert(bundle).try_send(call).ok().map(|()| calls)
    }
}

fn operation(method: Method) -> Option<BundledOperation> {
    match method {
        Method::PUT_ITEM => Some(BundledOperation::PutItem),
        Method::GET_ITEM => Some(BundledOperation::GetItem),
        Method::UPDATE_ITEM => Some(BundledOperation::UpdateItem),
        Method::DELETE_ITEM => Some(BundledOperation::DeleteItem),
        _ => None,
    }
}

impl Client {
    /// Like [`attempt`](Self::attempt), for a call that the leader [takes](Leader::takes).
    pub(super) async fn attempt_in_bundle(
        &self,
        leader: &Leader,
        method: Method,
        request: Bytes,
        key: Option<AsciiMetadataValue>,
        limit: Duration,
    ) -> Result<Bytes, Failure> {
        let (reply, answer) = oneshot::channel();
        if let Some(calls) =
            leader.add(Call { method, request, key, deadline: Instant::now() + limit, reply })
        {
            #[expect(clippy::disallowed_methods, reason = "it ends with its callers, or at their deadline")]
            tokio::spawn(self.clone().watch_bundle(leader.node.clone(), calls));
        }
        match timeout(limit + LATE, answer).await {
            Ok(answer) => answer.unwrap_or_else(|_| Err(Failure::interrupted())),
            Err(_) => Err(Failure::timed_out(limit)),
        }
    }

    /// Sends a bundle, and notes if its node is slow.
    async fn watch_bundle(self, node: Arc<Node>, open: mpsc::Receiver<Call>) {
        let mut answered = pin!(self.send_bundle(&node, open));
        if timeout(SLOW, &mut answered).await.is_err() {
            node.was_slow();
            answered.await;
        }
    }

    /// Closes a bundle, and has its calls answered.
    async fn send_bundle(&self, node: &Arc<Node>, mut open: mpsc::Receiver<Call>) {
        tokio::task::yield_now().await; // tasks that are ready to run may add their calls
        open.close();
        let mut calls = Vec::with_capacity(open.len());
        while let Some(call) = open.recv().await {
            calls.extend((!call.reply.is_closed()).then_some(call));
        }
        if calls.len() <= 1 {
            if let Some(call) = calls.pop() {
                self.attempt_alone(node, call).await;
            }
            return;
        }
        match self.attempt_together(node, &mut calls).await {
            Some(Ok(answers)) => {
                calls
                    .into_iter()
                    .zip(answers)
                    .for_each(|(call, answer)| drop(call.reply.send(result_of(answer))));
            }
            Some(Err(failure)) => {
                calls.into_iter().for_each(|call| drop(call.reply.send(Err(failure.clone()))))
            }
            None => {}
        }
    }

    async fn attempt_alone(&self, node: &Arc<Node>, mut call: Call) {
        let (key, limit) = (call.key.as_ref().map(|key| (key, 1)), call.deadline - Instant::now());
        tokio::select! {
            biased;
            () = call.reply.closed() => {}
            result = self.attempt(node, call.method, call.request, key, limit) => drop(call.reply.send(result)),
        }
    }

    /// Sends calls as one. `None`: that was cancelled, because the caller of a write has given up.
    async fn attempt_together(
        &self,
        node: &Arc<Node>,
        calls: &mut [Call],
    ) -> Option<Result<Vec<v1::BundledAnswer>, Failure>> {
        let limit = calls.iter().map(|call| call.deadline).min()? - Instant::now();
        let request = v1::BundleRequest { calls: calls.iter().map(Call::bundled).collect() };
        let are_writes = calls[0].method.intent != Intent::Read;
        let given_up = select_all(calls.iter_mut().map(|call| Box::pin(call.reply.closed())));
        let answered = tokio::select! {
            biased;
            _ = given_up, if are_writes => return None,
            answered = self.attempt(node, Method::BUNDLE, request.encode_to_vec().into(), None, limit) => answered,
        };
        let decoded = |answer| v1::BundleResponse::decode(answer).map_err(|_| Failure::interrupted());
        Some(answered.and_then(decoded).map(|answer| answer.answers))
    }
}

impl Call {
    fn bundled(&self) -> v1::BundledCall {
        v1::BundledCall {
            operation: operation(self.method).unwrap_or_default().into(),
            request: self.request.clone(),
            idempotency_key: self.key.as_ref().map(|key| Bytes::copy_from_slice(key.as_encoded_bytes())),
        }
    }
}

fn result_of(answer: v1::BundledAnswer) -> Result<Bytes, Failure> {
    match Code::from_i32(answer.code) {
        Code::Ok => Ok(answer.response),
        code => Err(Status::with_details(code, answer.message, answer.details).into()),
    }
}

#[cfg(test)]
mod tests {
    use futures::future::{BoxFuture, pending};
    use watertable_wire::rpc::{Connector, Io};

    use super::*;
    use crate::{Error, Options, pool::SLOW_FOR};

    /// A network on which nothing is answered.
    struct Silence;

    impl Connector for Silence {
        fn connect(&self, _: String) -> BoxFuture<'static, std::io::Result<Io>> {
            Box::pin(pending())
        }
    }

    /// Whether calls for two partitions that are made at the same moment get into one bundle.
    fn share(leaders: [&Leader; 2]) -> bool {
        let (method, deadline) = (Method::GET_ITEM, Instant::now());
        let call =
            || Call { method, request: Bytes::new(), key: None, deadline, reply: oneshot::channel().0 };
        let [_first, second] = leaders.map(|leader| leader.add(call()));
        second.is_none()
    }

    #[tokio::test(start_paused = true)]
    async fn partitions_of_one_node_share_bundles_unless_it_is_slow() -> Result<(), Error> {
        let client = Client::connect_over(Arc::new(Silence), vec!["a:1".to_owned()], Options::default())?;
        let (a, b, mut leaders) =
            (client.shared.pool.node("a:1")?, client.shared.pool.node("b:1")?, Leaders::default());
        let [first, second, elsewhere] = [a.clone(), a, b].map(|node| leaders.at(node));
        assert!(share([&first, &second]) && !share([&first, &elsewhere]));

        let read = client.attempt_in_bundle(&first, Method::GET_ITEM, Bytes::new(), None, 2 * SLOW);
        assert!(read.await.is_err());
        assert!(!share([&first, &second]) && share([&first, &first]));

        tokio::time::advance(SLOW_FOR).await;
        assert!(share([&first, &second]));
        Ok(())
    }
}
