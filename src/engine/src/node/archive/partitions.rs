//! What partitions do for the archive: they keep their logs for it, tell the present moment, and take restored items.

use std::time::Duration;

use bytes::Bytes;
use futures::future::join_all;
use serde::{Deserialize, Serialize};
use tokio::{sync::oneshot, time::Instant};
use watertable_core::{
    catalog::Catalog,
    model::id::{GroupId, TableId},
    partition::{Control, DueChanges, HistoryStart, Write, WriteAction},
};
use watertable_raft::PartitionState;

use crate::node::{
    Error, Node,
    replica::{
        ReplicaLoop,
        handle::{ControlReply, Replica, ReplicaRequest},
    },
    routing::{partition::PartitionRequest, request::GetOldestLock},
};

/// How long a mark waits for locks, or for the catalog to list the children of a split.
const MARK_TIMEOUT: Duration = Duration::from_secs(1);
const POLL_DELAY: Duration = Duration::from_millis(10);
/// How many restored items are evaluated before other tasks may run.
const FILL_BURST: usize = 64;

/// Stamps the log, once it has this revision of the table. Responds with a time that no earlier change is stamped after.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) struct Mark {
    revision: u64,
    /// Whether the global indexes must have all changes, too.
    waits_for_indexes: bool,
}

/// Writes items of a table that a job fills, if the log has exactly this revision of it.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Fill {
    pub revision: u64,
    /// Stored keys and encoded items, as many as an entry takes.
    pub items: Vec<(Bytes, Bytes)>,
}

/// Logs the changes that are due for restored readers, if the shard of this stream is open.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct LogDue {
    pub stream_ms: u64,
    pub due: DueChanges,
}

impl PartitionRequest for LogDue {
    const IS_READ: bool = false;

    async fn handle(self, node: &Node, replica: &Replica) -> Result<(), Error> {
        node.ensure_leader(replica)?;
        replica.ensure_in_range(self.due.changes.iter().map(|change| &change.key))?;
        if replica.state.borrow().is_split() {
            return Err(Error::Moved);
        }
        if replica.state.borrow().open_shard().is_none_or(|shard| shard.stream_ms != self.stream_ms) {
            return Err(Error::unavailable("the partition has not opened its shard yet"));
        }
        replica.propose_control(Control::Due(self.due)).await.map(drop)
    }
}

impl PartitionRequest for Mark {
    const IS_READ: bool = false;

    async fn handle(self, node: &Node, replica: &Replica) -> Result<u64, Error> {
        node.ensure_leader(replica)?;
        if replica.state.borrow().is_split() {
            return Err(Error::Moved);
        }
        if replica.state.borrow().indexing.indexes.revision < self.revision {
            return Err(Error::unavailable("the partition has not logged the table's new settings yet"));
        }
        if self.waits_for_indexes && !node.have_indexes_followed(replica, replica.applied_index()) {
            return Err(Error::unavailable("a global index is behind"));
        }
        replica.propose_control(Control::Stamp { at_least_ms: 0 }).await?;
        let (stamp_ms, deadline) = (replica.state.borrow().now_ms, Instant::now() + MARK_TIMEOUT);
        // Until an older lock is finished, the archive does not cover this moment.
        while GetOldestLock.handle(node, replica).await?.is_some_and(|since_ms| since_ms < stamp_ms) {
            if Instant::now() > deadline {
                return Err(Error::unavailable("a transaction has not ended yet"));
            }
            tokio::time::sleep(POLL_DELAY).await;
        }
        Ok(stamp_ms)
    }
}

impl PartitionRequest for Fill {
    const IS_READ: bool = false;

    async fn handle(self, node: &Node, replica: &Replica) -> Result<(), Error> {
        node.ensure_leader(replica)?;
        replica.ensure_in_range(self.items.iter().map(|(key, _)| key))?;
        let (reply, response) = oneshot::channel();
        replica.enqueue(ReplicaRequest::Fill(self, reply)).await?;
        response.await.map_err(|_| Error::Unknown)?.map(drop)
    }
}

impl ReplicaLoop {
    /// Proposes restored items. They are not checked: an item may be older than an index that would refuse it.
    pub(crate) async fn propose_fill(&mut self, term: u64, fill: Fill, reply: ControlReply) {
        let indexes = self.state.borrow().indexing.indexes.clone();
        if indexes.revision != fill.revision {
            return drop(
                reply.send(Err(Error::unavailable("the partition has another revision of the table"))),
            );
        }
        if self.are_indexes_lagging() {
            return drop(reply.send(Err(Error::Overloaded)));
        }
        let mut encoder = self.new_encoder(term);
        for (count, (key, item)) in (1..).zip(fill.items) {
            if count % FILL_BURST == 0 {
                tokio::task::yield_now().await;
            }
            if let Err(error) =
                self.evaluate(&Write::new(key, WriteAction::Put { item }), false, &indexes, &mut encoder)
            {
                self.overlay.clear(); // of the changes before: they will not be logged
                return drop(reply.send(Err(error)));
            }
        }
        self.propose(term, encoder.finish(), Vec::new(), vec![reply], false).await;
    }
}

/// Whether a copy of the catalog may not know the history that a partition has logged.
fn is_behind(catalog: &Catalog, table: TableId, state: &PartitionState) -> bool {
    catalog.tables.get(&table).is_none_or(|table| table.index_revision < state.indexing.indexes.revision)
}

/// Whether the first base of a partition may not be complete. Until then its changes have old images, and it is not split.
pub(crate) fn lacks_first_base(
    catalog: &Catalog,
    table: TableId,
    group: GroupId,
    state: &PartitionState,
) -> bool {
    state.indexing.history.is_some_and(|start| {
        let has_none =
            || catalog.archive.progress.get(&(start.id, group)).is_none_or(|it| it.bases.is_empty());
        let is_open = || catalog.archive.open_history(start.id).is_some() || is_behind(catalog, table, state);
        !start.is_inherited && is_open() && has_none()
    })
}

/// Whether an open history waits for more of a partition's log.
pub(crate) fn is_archiving(catalog: &Catalog, table: TableId, group: GroupId) -> bool {
    catalog.tables.get(&table).and_then(|table| table.archiving.history).is_some_and(|id| {
        catalog.archive.open_history(id).is_some_and(|history| history.members.contains_key(&group))
            && catalog.archive.progress.get(&(id, group)).is_none_or(|progress| !progress.log.is_final)
    })
}

/// Whether the chunks of a partition begin where its log was cut, and not with its history.
fn continues_stream(catalog: &Catalog, start: HistoryStart) -> bool {
    !start.is_inherited
        && catalog.archive.open_history(start.id).is_some_and(|history| history.continues_stream)
}

impl Node {
    /// The index after which the chunks of a partition begin.
    pub(crate) fn archive_start(&self, replica: &Replica, start: HistoryStart) -> u64 {
        let (catalog, group) = (self.catalog(), replica.group.id());
        if let Some(progress) = catalog.archive.progress.get(&(start.id, group)) {
            return progress.log.start;
        }
        let floor = || self.log().state(group).and_then(|state| state.floor).map(|floor| floor.index);
        let cut = || floor().max(replica.state.borrow().cut_index()).unwrap_or(0);
        if continues_stream(&catalog, start) { start.index.min(cut()) } else { start.index }
    }

    /// The hold of the archive on trimming: the last entry that it has; `None`: unknown. A full disk ends the hold, and with
    /// it the history.
    pub(crate) fn archive_hold(&self, replica: &Replica) -> Option<u64> {
        let (catalog, group, state) = (self.catalog(), replica.group.id(), replica.state.borrow());
        let Some(start) = state.indexing.history.filter(|_| !self.log().is_full()) else {
            return Some(u64::MAX);
        };
        if is_behind(&catalog, replica.table, &state) {
            return None;
        }
        let scanned = match catalog.archive.progress.get(&(start.id, group)) {
            Some(progress) => progress.log.scanned,
            None if continues_stream(&catalog, start) => 0,
            None => start.index,
        };
        Some(if is_archiving(&catalog, replica.table, group) { scanned } else { u64::MAX })
    }

    /// The present moment of a table: all changes that were acknowledged before the call count at this time or earlier, and
    /// all its partitions have logged its present settings.
    pub(crate) async fn mark_table(&self, id: TableId, waits_for_indexes: bool) -> Result<u64, Error> {
        let deadline = Instant::now() + MARK_TIMEOUT;
        loop {
            let catalog = self.catalog();
            let table = catalog.tables.get(&id).ok_or_else(Error::no_table)?;
            let mark = Mark { revision: table.index_revision, waits_for_indexes };
            let stamps = join_all(table.partitions.iter().map(|group| self.send(*group, mark))).await;
            match stamps.into_iter().try_fold(0, |newest_ms: u64, stamp| Ok(newest_ms.max(stamp?))) {
                Err(Error::Moved) if Instant::now() < deadline => tokio::time::sleep(POLL_DELAY).await,
                newest_ms => return newest_ms,
            }
        }
    }
}
