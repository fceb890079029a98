//! Knows which global indexes are being read, at any node. Busy partitions feed those at once, and the others in batches.

use std::{collections::BTreeMap, time::Duration};

use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::{sync::Notify, time::Instant};
use watertable_core::model::id::TableId;

use crate::node::{Node, routing::broadcast::NodeRequest};

/// A node tells the others at most this often that it reads an index.
const ANNOUNCE_INTERVAL: Duration = Duration::from_secs(1);
/// An index counts as being read for this long after a read or an announcement.
const READ_FOR: Duration = Duration::from_secs(3);

#[derive(Default)]
pub(crate) struct IndexReads {
    read: Recent,
    announced: Recent,
    /// Notified when an index begins to be read.
    begun: Notify,
}

/// For each index, when something that has happened to it is over.
#[derive(Default)]
struct Recent(Mutex<BTreeMap<TableId, Instant>>);

impl Recent {
    fn has(&self, index: TableId) -> bool {
        self.0.lock().get(&index).is_some_and(|end| *end > Instant::now())
    }

    fn add(&self, index: TableId, duration: Duration) {
        let now = Instant::now();
        let mut ends = self.0.lock();
        if ends.insert(index, now + duration).is_none() {
            ends.retain(|_, end| *end > now);
        }
    }
}

impl IndexReads {
    /// Returns once an index is being read.
    pub(crate) async fn until_read(&self, index: TableId) {
        loop {
            let begun = self.begun.notified();
            if self.read.has(index) {
                return;
            }
            begun.await;
        }
    }

    fn record(&self, index: TableId) {
        let was_read = self.read.has(index);
        self.read.add(index, READ_FOR);
        if !was_read {
            self.begun.notify_waiters();
        }
    }

    /// Notes that this node reads an index, and tells the other nodes if that is due.
    pub(super) fn on_read(&self, node: &Node, index: TableId) {
        self.record(index);
        if self.announced.has(index) {
            return;
        }
        self.announced.add(index, ANNOUNCE_INTERVAL);
        let sender = node.clone();
        node.spawn("index read", async move { drop(sender.send_to_others(&IndexIsRead(index)).await) });
    }
}

/// Tells a node that another one reads a global index.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct IndexIsRead(TableId);

impl NodeRequest for IndexIsRead {
    fn handle(self, node: &Node) {
        node.index_reads().record(self.0);
    }
}
