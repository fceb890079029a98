//! Feeds read the logs of partitions and act on the changes in them: triggers call functions, consumers are programs
//! that share a stream, and global indexes get the changes of their table (`indexes`).
//!
//! ```text
//!   triggers:  shard led here → records → lanes (`delivery`) → function calls → checkpoint ─────┐
//!   consumers: shards of a member → records, limited by its credit → acknowledgements ─────────┴─► the shard's own log
//! ```
//!
//! - All feeds, and subscriptions, read through a [`LogReader`]. The trimmer keeps what they have not read.
//! - A trigger's shard is delivered by the node that leads its partition. A consumer's shard belongs to one member at a
//!   time, and any node may serve that member.
//! - If a checkpoint was not stored, records are delivered again, never skipped; a trigger's in the same batch.
//! - The catalog knows which triggers and consumers exist and who owns which shard. Their checkpoints are in the logs
//!   (`progress`).
//!
//! Deliberately absent: when a batch is due, how often it is tried and what a response means. That is `delivery`.

mod consumers;
mod copy;
mod finish;
mod indexes;
mod lag;
mod progress;
mod resolver;
mod triggers;

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

pub(crate) use crate::node::log_reader::StreamShard;
pub use crate::node::log_reader::{LogReader, Source};
pub(crate) use consumers::Membership;
pub use consumers::OpenConsumer;
pub use consumers::demand::Delivery;
pub use consumers::member::{ConsumedBatch, MemberEvent, MemberRequest};
pub use consumers::resolved::ResolvedTime;
pub use lag::Lag;
pub(crate) use lag::is_at_risk;
pub(crate) use resolver::{Resolver, check_interval};
pub(crate) use triggers::LOST;
pub use triggers::TriggerDefinition;
pub(crate) use triggers::check_filter;
pub use triggers::failures::{
    FailedRecord, PARTITION_KEY as FAILURES_PARTITION_KEY, SORT_KEY as FAILURES_SORT_KEY,
};
pub use triggers::redrive::{RedrivePage, RedriveResult};

use parking_lot::Mutex;
use watertable_core::{catalog::ConsumerKey, model::id::TriggerId};

use crate::{
    node::{Error, Node},
    telemetry::{duration_gauge, gauge, unlabelled},
};

/// A node with its feeds. Cheap to clone.
#[derive(Clone)]
pub struct Feeds {
    node: Node,
    state: Arc<State>,
}

/// The state of the feeds on this node.
struct State {
    trigger_memory: Arc<triggers::memory::Budget>,
    progress: progress::Progress,
    call_queues: triggers::turn::CallQueues,
    /// The ids of consumer members served here.
    members: Mutex<BTreeSet<u64>>,
    /// Held while items are copied into a new index.
    copying: tokio::sync::Mutex<()>,
    /// How far consumers are behind in shards led here.
    lags: Mutex<BTreeMap<ConsumerKey, consumers::MeasuredLag>>,
    /// How far the paused triggers are behind that are measured here.
    paused_lags: Mutex<BTreeMap<TriggerId, triggers::lags::Measured>>,
}

impl Feeds {
    /// Starts the tasks that serve triggers and consumers. They run until the node stops.
    pub fn start(node: Node) -> Self {
        let state = State {
            trigger_memory: Arc::new(triggers::memory::Budget::new(node.trigger_memory())),
            progress: Default::default(),
            call_queues: Default::default(),
            members: Default::default(),
            copying: Default::default(),
            lags: Default::default(),
            paused_lags: Default::default(),
        };
        let feeds = Self { node, state: Arc::new(state) };
        feeds.node.spawn("progress", progress::run(feeds.clone()));
        feeds.node.spawn("indexes", indexes::run(feeds.clone()));
        feeds.node.spawn("triggers", triggers::run(feeds.clone()));
        feeds.node.spawn("paused triggers", triggers::lags::run(feeds.clone()));
        feeds.node.spawn("turns", feeds.node.clone().grant_turns());
        feeds.node.spawn("consumers", consumers::run(feeds.clone()));
        feeds.node.spawn("finish", finish::run(feeds.clone()));
        feeds
    }

    /// The node that the feeds run on.
    pub fn node(&self) -> &Node {
        &self.node
    }

    /// All metrics of the node and its feeds, in Prometheus' text format.
    pub fn render_metrics(&self) -> String {
        let mut out = self.node.render_metrics();
        duration_gauge(
            &mut out,
            "trigger_lag",
            "Age of the oldest record that a trigger has not delivered, of the shards delivered here, or of all if it is paused.",
            &self.trigger_lags(),
        );
        gauge(
            &mut out,
            "trigger_failing_seconds",
            "For how long a trigger's function has failed without a success, in the shards delivered here.",
            &self.failing_triggers(),
        );
        gauge(
            &mut out,
            "trigger_orphaned",
            "Whether a trigger's table is deleted, so that it gets no new changes. Only on the catalog's leader.",
            &self.orphaned_triggers(),
        );
        gauge(
            &mut out,
            "trigger_loss",
            "1 from when a trigger has lost or dropped records until that is dismissed.",
            &self.trigger_losses(),
        );
        gauge(
            &mut out,
            "consumer_loss",
            "1 from when a consumer has lost records until that is dismissed.",
            &self.consumer_losses(),
        );
        gauge(
            &mut out,
            "trigger_memory_bytes",
            "Memory that is reserved for records on their way to functions.",
            &unlabelled(self.state.trigger_memory.reserved_bytes()),
        );
        gauge(
            &mut out,
            "response_memory_bytes",
            "Memory of responses that clients have not taken, and of pages for readers of streams.",
            &unlabelled(self.node.response_memory().used()),
        );
        duration_gauge(
            &mut out,
            "consumer_lag",
            "Age of the oldest record that is not acknowledged, of the shards led here.",
            &self.consumer_lags(),
        );
        out
    }
}
