//! One call: choose a node, send, and after a failure decide whether to repeat. All calls of all kinds go through here.

use std::sync::{Arc, atomic::Ordering};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use bytes::{Buf, BufMut, Bytes};
use prost::Message;
use tokio::time::{Instant, timeout};
use tokio_stream::Stream;
use tonic::client::Grpc;
use tonic::codec::{BufferSettings, Codec, DecodeBuf, Decoder, EncodeBuf, Encoder, Streaming};
use tonic::metadata::AsciiMetadataValue;
use tonic::{Request, Response, Status};
use watertable_core::model::{Item, ItemKey, KeySchema, TableName};
use watertable_wire::rpc::{
    CLUSTER_HEADER, NODES_HEADER, cluster_named_in, connect_error, describe_connect_error, wire::v1,
};

use super::{
    Client,
    bundles::{Leader, Leaders},
    error::{Error, Sent},
    map::{MAP_AGE_MIN, MAP_LIFE, PartitionMap},
    method::{Intent, Method},
    pool::{MESSAGE_BYTES_MAX, Node},
    retry::{self, Decision, Failure},
};

/// Longest wait for a partition map. Short, because the map is only a hint.
const MAP_WAIT: Duration = Duration::from_secs(1);

/// Shortest time limit of an attempt, except of the first.
const ATTEMPT_MIN: Duration = Duration::from_millis(100);

/// The time limit of a page of a redrive. The node may need a dozen calls of the function to get to a bad record, and each may take
/// 15 minutes.
const REDRIVE_LIMIT: Duration = Duration::from_hours(4);

/// Repetitions of a client that fails fast. They take up to 0.6 s, enough for a node that was started together with it.
const FIRST_ATTEMPTS: usize = 6;

/// Which node a call should go to.
#[derive(Clone, Copy)]
pub(super) enum Target<'a> {
    Any,
    /// The leader of the partition that contains this hash.
    Hash(&'a TableName, u64),
}

pub(super) type Map = PartitionMap<Arc<Leader>>;

/// What came of a request; `None`: nothing in time.
pub(super) type Reply<T> = Option<Result<Response<T>, Status>>;

impl Client {
    /// Makes a call; encodes the request and decodes the answer.
    pub(super) async fn call<A: Message + Default>(
        &self,
        method: Method,
        target: Target<'_>,
        request: &impl Message,
    ) -> Result<A, Error> {
        let answer = self.call_bytes(method, target, request.encode_to_vec().into()).await?;
        A::decode(answer).map_err(Error::malformed)
    }

    /// Makes a call with an encoded request; returns the encoded answer.
    pub(super) async fn call_bytes(
        &self,
        method: Method,
        target: Target<'_>,
        request: Bytes,
    ) -> Result<Bytes, Error> {
        let deadline = Instant::now() + self.shared.options.deadline;
        let half = self.shared.options.deadline / 2;
        let mut avoid = None;
        let mut attempt = 0;
        let key = (method.intent == Intent::WriteOnce).then(|| self.shared.keys.next());
        let mut may_have_happened = false;
        let mut reason = None;
        let mut is_throttled = false;
        let tell = |failure: Failure, may_have_happened| match failure.into_error(method.intent) {
            error if may_have_happened => error.after_unknown(),
            error => error,
        };
        loop {
            let leader = self.leader(target).filter(|_| !self.shared.pool.has_left_cluster());
            let node =
                leader.as_ref().map_or_else(|| self.shared.pool.any(avoid.as_ref()), |it| it.node.clone());
            let left = deadline - Instant::now();
            // A busy node is alive, but slow, and a write that it answers too late is unknown.
            let takes_all = is_throttled && method.intent != Intent::Read;
            let limit = if takes_all { left } else { attempt_limit(method.intent, left) };
            let limit = if method == Method::REDRIVE_TRIGGER { REDRIVE_LIMIT } else { limit };
            // A bundle has the shortest limit of its calls.
            let is_like_first = attempt == 0 || (takes_all && !may_have_happened && limit >= half);
            let bundles = is_like_first && self.shared.options.bundles;
            let answered = match leader.filter(|leader| bundles && leader.takes(method, &request)) {
                Some(leader) => {
                    self.attempt_in_bundle(&leader, method, request.clone(), key.clone(), limit).await
                }
                None => {
                    let key = key.as_ref().map(|key| (key, attempt + 1));
                    self.attempt(&node, method, request.clone(), key, limit).await
                }
            };
            let mut failure = match answered {
                Ok(answer) => return Ok(answer),
                Err(failure) => failure,
            };
            let decision = retry::decide(method.intent, failure.sent, failure.answer.code);
            if decision == Decision::Tell {
                if let (Target::Hash(table, _), tonic::Code::NotFound) = (target, failure.answer.code) {
                    self.forget(table);
                }
                return Err(tell(failure, may_have_happened));
            }
            failure.explain(&mut reason);
            may_have_happened |= method.intent != Intent::Read && failure.may_have_happened();
            let pause = retry::pause(attempt, retry::chance(&self.shared.jitter), failure.after);
            // What has certainly not happened would become unknown if the last attempt got no answer in time.
            let is_certain = method.intent != Intent::Read && !may_have_happened;
            is_throttled = decision == Decision::Again;
            let shortest = if is_throttled { half } else { ATTEMPT_MIN };
            let needed = if is_certain { pause + shortest } else { pause };
            if Instant::now() + needed >= deadline || self.finds_nobody(attempt) {
                return Err(tell(failure, may_have_happened));
            }
            tokio::time::sleep(pause).await;
            if decision == Decision::Elsewhere {
                if let Target::Hash(table, _) = target {
                    self.refresh(table, deadline).await;
                }
                avoid = Some(node);
            }
            if Instant::now() >= deadline {
                return Err(tell(failure, may_have_happened));
            }
            attempt += 1;
        }
    }

    /// Whether to give up after this attempt, because no node has ever accepted a connection.
    fn finds_nobody(&self, attempt: u32) -> bool {
        self.shared.options.fails_fast
            && !self.shared.has_connected.load(Ordering::Relaxed)
            && attempt as usize >= FIRST_ATTEMPTS.max(self.shared.pool.addresses().len())
    }

    /// Makes one attempt at one node. `key`: the idempotency key of the call, and the number of the attempt.
    pub(super) async fn attempt(
        &self,
        node: &Arc<Node>,
        method: Method,
        request: Bytes,
        key: Option<(&AsciiMetadataValue, u32)>,
        limit: Duration,
    ) -> Result<Bytes, Failure> {
        let mut request = self.request(request);
        if let Some((key, attempt)) = key {
            request.metadata_mut().insert("idempotency-key", key.clone());
            if attempt > 1 {
                request.metadata_mut().insert("attempt", AsciiMetadataValue::from(attempt));
            }
        }
        let outcome = self.accept(node, self.send(node, method, request, limit).await, limit);
        if !matches!(&outcome, Err(failure) if failure.sent == Sent::No) {
            self.shared.has_connected.store(true, Ordering::Relaxed);
        }
        match &outcome {
            Err(failure) if failure.is_silence() => self.shared.pool.was_silent(node),
            Ok(_) | Err(_) => self.shared.pool.has_answered(node),
        }
        outcome
    }

    /// A request that is meant for this client's cluster.
    fn request<T>(&self, message: T) -> Request<T> {
        let mut request = Request::new(message);
        if let Some(cluster) = self.shared.pool.cluster() {
            request.metadata_mut().insert(CLUSTER_HEADER, cluster);
        }
        if self.shared.pool.is_discovery_due() {
            request.metadata_mut().insert(NODES_HEADER, AsciiMetadataValue::from_static("?"));
        }
        request
    }

    /// Signs a request and sends it.
    pub(super) async fn send(
        &self,
        node: &Node,
        method: Method,
        mut request: Request<Bytes>,
        limit: Duration,
    ) -> Reply<Bytes> {
        let codec = BytesCodec { request_bytes: request.get_ref().len(), answer_bytes: 512 };
        request.set_timeout(limit);
        self.sign(&mut request, node, method);
        let mut grpc = grpc(node.channel());
        let answer = async {
            grpc.ready().await.map_err(|error| Status::from_error(error.into()))?;
            grpc.unary(request, method.path(), codec).await
        };
        timeout(limit, answer).await.ok()
    }

    /// The result of a reply. A node of another cluster counts as one that does not answer.
    fn accept<T>(&self, node: &Node, reply: Reply<T>, limit: Duration) -> Result<T, Failure> {
        let named = cluster_of(&reply).map(str::to_owned);
        let nodes = nodes_of(&reply).map(str::to_owned);
        let result = result_of(node, reply, limit);
        if result.as_ref().is_err_and(Failure::is_silence) {
            return result;
        }
        match self.shared.pool.admit(node, named.as_deref()) {
            Ok(()) => {
                if let Some(nodes) = nodes {
                    self.shared.pool.discover(&nodes);
                }
                result
            }
            Err(why) => Err(Failure::of_other_cluster(why, result.err())),
        }
    }

    /// Opens a stream of answers to a stream of requests, on its own connection.
    pub(super) async fn open(
        &self,
        node: &Node,
        method: Method,
        requests: impl Stream<Item = Bytes> + Send + 'static,
    ) -> Result<Streaming<Bytes>, Failure> {
        let limit = self.shared.options.deadline;
        let codec = BytesCodec { request_bytes: 512, answer_bytes: 64 << 10 };
        let mut request = self.request(requests);
        self.sign(&mut request, node, method);
        let mut grpc = grpc(node.own_channel());
        let answer = async {
            grpc.ready().await.map_err(|error| Status::from_error(error.into()))?;
            grpc.streaming(request, method.path(), codec).await
        };
        self.accept(node, timeout(limit, answer).await.ok(), limit)
    }

    /// Signs a call, if the client has an access key.
    fn sign<T>(&self, request: &mut Request<T>, node: &Node, method: Method) {
        if let Some(secret) = &self.shared.options.cluster_secret {
            secret.add_to(request);
            return;
        }
        let Some(credentials) = &self.shared.options.credentials else { return };
        let signed = credentials.sign(method.path().path(), &node.address, wall_ms());
        for (name, value) in [("x-amz-date", signed.0), ("authorization", signed.1)] {
            let value = AsciiMetadataValue::try_from(value).expect("credentials and times are ASCII");
            request.metadata_mut().insert(name, value);
        }
    }

    /// The leader of a call's partition by the map, unless that is marked as down.
    fn leader(&self, target: Target<'_>) -> Option<Arc<Leader>> {
        let Target::Hash(table, hash) = target else { return None };
        self.known_map(table)?.leader(hash).filter(|leader| !self.shared.pool.is_down(&leader.node)).cloned()
    }

    /// The target of a call about one item. `item`: the item or its key.
    pub(super) async fn target<'a>(&self, table: &'a TableName, item: &Item) -> Target<'a> {
        let Some(map) = self.map(table).await else { return Target::Any };
        let key = if item.len() == map.key.names().count() {
            map.key.key_of_key(item).ok()
        } else {
            map.key.key_of_item(item).ok()
        };
        // An invalid key is for the cluster to reject: the table may have been recreated with another key schema.
        key.map_or(Target::Any, |key: ItemKey| Target::Hash(table, key.hash()))
    }

    /// The key schema of a table, if its map is available.
    pub(super) async fn key_schema(&self, table: &TableName) -> Option<KeySchema> {
        Some(self.map(table).await?.key.clone())
    }

    /// The target of a call about a hash. Fetches the map if it is missing.
    pub(super) async fn target_of_hash<'a>(&self, table: &'a TableName, hash: u64) -> Target<'a> {
        self.map(table).await.map_or(Target::Any, |_| Target::Hash(table, hash))
    }

    fn known_map(&self, table: &TableName) -> Option<Arc<Map>> {
        self.shared.maps.read().get(table).cloned()
    }

    fn forget(&self, table: &TableName) {
        self.shared.maps.write().remove(table);
    }

    /// The map of a table. If it is old, one caller renews it while the others use the old one.
    async fn map(&self, table: &TableName) -> Option<Arc<Map>> {
        let known = self.known_map(table);
        if known.as_ref().is_some_and(|map| map.asked.elapsed() < MAP_LIFE) {
            return known;
        }
        let deadline = Instant::now() + MAP_WAIT.min(self.shared.options.deadline);
        if known.is_some() {
            let Ok(_turn) = self.shared.refresh.try_lock() else { return known };
            let _ = tokio::time::timeout_at(deadline, self.ask_map(table)).await; // the old one will do
        } else {
            self.refresh(table, deadline).await;
        }
        self.known_map(table)
    }

    /// Renews a map, unless another call has just done so.
    async fn refresh(&self, table: &TableName, deadline: Instant) {
        let deadline = deadline.min(Instant::now() + MAP_WAIT);
        let _ = tokio::time::timeout_at(deadline, async {
            let noticed = Instant::now();
            let _turn = self.shared.refresh.lock().await;
            let fresh = |map: Arc<Map>| map.asked >= noticed || map.asked.elapsed() < MAP_AGE_MIN;
            if !self.known_map(table).is_some_and(fresh) {
                self.ask_map(table).await;
            }
        })
        .await;
    }

    /// Asks one node after another for the map. The caller must hold the lock `refresh`.
    async fn ask_map(&self, table: &TableName) {
        let denied = self.shared.denied.read().get(table).copied();
        if denied.is_some_and(|at| at.elapsed() < MAP_LIFE) {
            return;
        }
        let request: Bytes =
            v1::DescribeTableRequest { table_name: table.to_string(), measure_indexes: false }
                .encode_to_vec()
                .into();
        let asked = Instant::now();
        let mut avoid = None;
        for _ in 0..self.shared.pool.addresses().len() {
            let node = self.shared.pool.any(avoid.as_ref());
            match self.attempt(&node, Method::DESCRIBE_TABLE, request.clone(), None, MAP_WAIT / 2).await {
                Ok(answer) => {
                    if let Some(map) = self.read_map(answer, asked) {
                        let mut maps = self.shared.maps.write();
                        maps.insert(table.clone(), Arc::new(map));
                    }
                    return;
                }
                Err(failure) if failure.answer.code == tonic::Code::NotFound => return self.forget(table),
                Err(failure) if failure.answer.code == tonic::Code::PermissionDenied => {
                    self.shared.denied.write().insert(table.clone(), asked);
                    return self.forget(table);
                }
                Err(_) => avoid = Some(node),
            }
        }
    }

    fn read_map(&self, answer: Bytes, asked: Instant) -> Option<Map> {
        let answer = v1::DescribeTableResponse::decode(answer).ok()?;
        let table = super::Table::from_wire(answer.table?).ok()?;
        let mut leaders = Leaders::default();
        let mut leader = |address: &String| self.shared.pool.node(address).ok().map(|node| leaders.at(node));
        let ranges = table.partitions.iter();
        let ranges = ranges
            .map(|each| (each.range.first, each.leader_address.as_ref().and_then(&mut leader)))
            .collect();
        Some(PartitionMap::new(table.key, ranges, asked))
    }
}

/// The cluster that a reply names.
pub(super) fn cluster_of<T>(reply: &Reply<T>) -> Option<&str> {
    cluster_named_in(reply.as_ref()?.as_ref().map_or_else(Status::metadata, Response::metadata))
}

/// The addresses of the cluster's nodes, if a reply names them.
fn nodes_of<T>(reply: &Reply<T>) -> Option<&str> {
    let response = reply.as_ref()?.as_ref().ok()?;
    response.metadata().get(NODES_HEADER)?.to_str().ok()
}

/// The result of a reply, whatever its cluster.
pub(super) fn result_of<T>(node: &Node, reply: Reply<T>, limit: Duration) -> Result<T, Failure> {
    match reply {
        Some(Ok(answer)) => Ok(answer.into_inner()),
        Some(Err(status)) => Err(failure_at(node, status)),
        None => Err(Failure::timed_out(limit)),
    }
}

fn failure_at(node: &Node, status: Status) -> Failure {
    let unreached = connect_error(&status).map(|cause| describe_connect_error(&node.address, cause));
    let mut failure = Failure::from(status);
    failure.answer.message = unreached.unwrap_or(failure.answer.message);
    failure
}

/// The time limit of one attempt. An attempt that may be repeated leaves time for another node.
fn attempt_limit(intent: Intent, left: Duration) -> Duration {
    match intent {
        Intent::Read | Intent::WriteOnce => (left / 2).max(ATTEMPT_MIN).min(left),
        Intent::Write => left,
    }
}

fn grpc(channel: tonic::transport::Channel) -> Grpc<tonic::transport::Channel> {
    Grpc::new(channel)
        .max_decoding_message_size(MESSAGE_BYTES_MAX)
        .max_encoding_message_size(MESSAGE_BYTES_MAX)
}

/// Passes encoded messages through unchanged, in buffers of the right size.
#[derive(Clone, Copy)]
struct BytesCodec {
    request_bytes: usize,
    answer_bytes: usize,
}

/// Size of the gRPC header before each message.
const HEADER_BYTES: usize = 5;

const YIELD_BYTES: usize = 32 << 10;

impl Codec for BytesCodec {
    type Encode = Bytes;
    type Decode = Bytes;
    type Encoder = Self;
    type Decoder = Self;

    fn encoder(&mut self) -> Self {
        *self
    }

    fn decoder(&mut self) -> Self {
        *self
    }
}

impl Encoder for BytesCodec {
    type Item = Bytes;
    type Error = Status;

    fn encode(&mut self, message: Bytes, out: &mut EncodeBuf<'_>) -> Result<(), Status> {
        out.reserve(message.len());
        out.put(message);
        Ok(())
    }

    fn buffer_settings(&self) -> BufferSettings {
        BufferSettings::new(self.request_bytes + HEADER_BYTES, YIELD_BYTES)
    }
}

impl Decoder for BytesCodec {
    type Item = Bytes;
    type Error = Status;

    fn decode(&mut self, from: &mut DecodeBuf<'_>) -> Result<Option<Bytes>, Status> {
        Ok(Some(from.copy_to_bytes(from.remaining())))
    }

    fn buffer_settings(&self) -> BufferSettings {
        BufferSettings::new(self.answer_bytes, YIELD_BYTES)
    }
}

/// The time by this machine's clock, ms since 1970.
#[expect(clippy::disallowed_methods, reason = "a signature needs a time")]
fn wall_ms() -> u64 {
    SystemTime::now().duration_since(UNIX_EPOCH).map_or(0, |since| since.as_millis() as u64)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_read_leaves_time_for_another_attempt_and_a_write_does_not() {
        let second = Duration::from_secs(1);
        assert_eq!(attempt_limit(Intent::Write, second), second);
        assert_eq!(attempt_limit(Intent::Read, second), second / 2);
        assert_eq!(attempt_limit(Intent::Read, ATTEMPT_MIN), ATTEMPT_MIN);
        assert_eq!(attempt_limit(Intent::Read, ATTEMPT_MIN / 2), ATTEMPT_MIN / 2);
    }
}
