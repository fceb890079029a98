//! The function that the demo's trigger calls: an HTTP server on loopback that records what it receives.

use std::collections::BTreeMap;
use std::sync::Arc;

use axum::{Router, body::Bytes, extract::State, http::StatusCode, routing::post};
use parking_lot::Mutex;
use serde::Deserialize;
use serde_json::Value;
use tokio::net::TcpListener;
use tokio::task::JoinSet;
use watertable_client::{NewTrigger, StartingPosition, Trigger, TriggerSettings};
use watertable_core::model::{TableName, id::NodeId};

use super::data::PARTITIONS;
use crate::cli::{Error, time};

const PATH: &str = "/on-change";

/// The running function. Dropping it stops the server.
pub(super) struct Function {
    url: String,
    received: Arc<Mutex<Received>>,
    /// If the server ends early, the verdict reports the changes that it has missed.
    _server: JoinSet<std::io::Result<()>>,
}

#[derive(Default)]
struct Received {
    /// The event id of every delivery in order of arrival, repeats included.
    event_ids: Vec<String>,
    /// By event name: the latest change since a sample was last taken.
    latest: BTreeMap<String, Sample>,
    is_recording_stopped: bool,
}

/// The body of a call.
#[derive(Deserialize)]
struct Batch {
    #[serde(rename = "Records")]
    events: Vec<Event>,
}

/// A change, in the trigger's plain format. An image is `null` if the item did not exist.
#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct Event {
    event_id: String,
    pub(super) event_name: String,
    committed_ms: u64,
    pub(super) keys: Value,
    pub(super) old_image: Value,
    pub(super) new_image: Value,
}

/// A change that the function has received.
pub(super) struct Sample {
    pub(super) event: Event,
    /// The time from the write to the call.
    pub(super) delay_ms: u64,
}

impl Function {
    pub(super) async fn start() -> Result<Self, Error> {
        let cannot_listen =
            |error| Error::Node(format!("the demo's function cannot listen on 127.0.0.1: {error}"));
        let listener = TcpListener::bind("127.0.0.1:0").await.map_err(cannot_listen)?;
        let address = listener.local_addr().map_err(cannot_listen)?;
        let received = Arc::new(Mutex::new(Received::default()));
        let router = Router::new().route(PATH, post(on_call)).with_state(received.clone());
        let mut server = JoinSet::new();
        server.spawn(axum::serve(listener, router).into_future());
        Ok(Self { url: format!("http://{address}{PATH}"), received, _server: server })
    }

    pub(super) fn url(&self) -> &str {
        &self.url
    }

    /// The definition of a trigger that calls this function with all later changes of the table.
    pub(super) fn new_trigger(&self, table: &TableName) -> NewTrigger {
        NewTrigger {
            name: "on-change".to_owned(),
            table_name: table.to_string(),
            target: self.url.clone(),
            starting_position: StartingPosition::Latest.into(),
            settings: Some(TriggerSettings { plain_records: Some(true), ..TriggerSettings::default() }),
            ..NewTrigger::default()
        }
    }

    /// The event id of every delivery so far in order of arrival, repeats included.
    pub(super) fn event_ids(&self) -> Vec<String> {
        self.received.lock().event_ids.clone()
    }

    /// The number of deliveries so far, repeats included.
    pub(super) fn deliveries(&self) -> usize {
        self.received.lock().event_ids.len()
    }

    /// A change that has arrived since the last sample was taken. If possible, it has the preferred event name.
    pub(super) fn take_sample(&self, preferred_name: &str) -> Option<Sample> {
        let mut latest = std::mem::take(&mut self.received.lock().latest);
        latest.remove(preferred_name).or_else(|| latest.into_values().next())
    }

    /// Frees the recorded event ids, and records no more. The function still accepts calls.
    pub(super) fn stop_recording(&self) {
        *self.received.lock() = Received { is_recording_stopped: true, ..Received::default() };
    }
}

/// Records a batch before it responds: after a success, the trigger may send the same users' next changes.
async fn on_call(State(received): State<Arc<Mutex<Received>>>, body: Bytes) -> StatusCode {
    let now_ms = time::now_ms();
    let Ok(batch) = serde_json::from_slice::<Batch>(&body) else { return StatusCode::BAD_REQUEST };
    let mut received = received.lock();
    if received.is_recording_stopped {
        return StatusCode::OK;
    }
    for event in batch.events {
        received.event_ids.push(event.event_id.clone());
        let delay_ms = now_ms.saturating_sub(event.committed_ms);
        received.latest.insert(event.event_name.clone(), Sample { event, delay_ms });
    }
    StatusCode::OK
}

/// The node that calls the function for each partition of the split table.
///
/// Returns `None` until every partition delivers. The shards of the new partitions wait for their parents to finish.
pub(super) fn delivering_nodes(trigger: &Trigger) -> Option<Vec<NodeId>> {
    let unfinished = trigger.shards.iter().filter(|shard| !shard.done);
    let nodes: Vec<NodeId> = unfinished.map(|shard| shard.node_id.map(NodeId)).collect::<Option<_>>()?;
    (nodes.len() == PARTITIONS as usize).then_some(nodes)
}
