//! Audit events, and when access keys were used.
//!
//! An event is logged at once, with the target `audit`: that is the record to keep. For the console, it is also sent to the
//! catalog, at most one command a second. Events that do not fit into the queue, or whose command fails, are only logged.

use std::{collections::BTreeMap, time::Duration};

use parking_lot::{Mutex, MutexGuard};
use tokio::sync::Notify;
use watertable_core::catalog::{AccessCommand, AuditEvent, AuditOutcome, Catalog, Command};

use crate::node::Node;

/// Most events that wait for the catalog. Failures may take a tenth.
const QUEUE_MAX: usize = 500;

const FLUSH_INTERVAL: Duration = Duration::from_secs(1);
/// How old the stored time of a key's last use may get, ms.
const LAST_USE_PRECISION_MS: u64 = 60_000;

/// What is not in the catalog yet.
#[derive(Default)]
pub(super) struct Audit {
    queue: Mutex<Queue>,
    has_more: Notify,
}

#[derive(Default)]
struct Queue {
    events: Vec<AuditEvent>,
    used_ms: BTreeMap<String, u64>,
}

impl Audit {
    fn queue(&self) -> MutexGuard<'_, Queue> {
        self.queue.lock()
    }

    /// Records an event. `resource`: the name of its resource in the log.
    pub(crate) fn record(&self, event: AuditEvent, resource: &str) {
        let AuditEvent { user, source, operation, outcome, .. } = &event;
        tracing::info!(target: "audit", user, source, operation, resource, outcome = outcome.name());
        let capacity = if *outcome != AuditOutcome::Done { QUEUE_MAX / 10 } else { QUEUE_MAX };
        let mut queue = self.queue();
        if queue.events.len() < capacity {
            queue.events.push(event);
            self.has_more.notify_one();
        }
    }

    /// Records the use of an access key.
    pub(crate) fn record_key_use(&self, id: &str, catalog: &Catalog, now_ms: u64) {
        if catalog.used_ms.get(id).is_none_or(|used_ms| now_ms > used_ms + LAST_USE_PRECISION_MS) {
            self.queue().used_ms.insert(id.to_owned(), now_ms);
            self.has_more.notify_one();
        }
    }

    /// Sends what is queued to the catalog, until the node stops.
    pub(crate) async fn run(&self, node: &Node) {
        loop {
            self.has_more.notified().await;
            let Queue { events, used_ms } = std::mem::take(&mut *self.queue());
            if let Err(error) = node.command(Command::Access(AccessCommand::Record { events, used_ms })).await
            {
                tracing::debug!(%error, "could not store audit events in the catalog");
            }
            tokio::time::sleep(FLUSH_INTERVAL).await;
        }
    }
}
