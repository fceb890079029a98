//! Begins a leader's [era](watertable_core::stream::Eras) before it logs anything else.

use std::time::Duration;

use tokio::{sync::watch, time::Instant};
use watertable_core::{
    catalog::{ShardKey, WentBack},
    model::format,
};

use super::{ReplicaLoop, reporter::leader_report};
use crate::node::Error;

/// How long after its start a replica puts off an era until its node's catalog is up to date. It cannot wait for longer, because
/// a partition must serve while the catalog has no majority.
const CATALOG_TIMEOUT: Duration = Duration::from_secs(3);

/// Tells whether a node's catalog is about to catch up after a start.
pub(in crate::node) struct CatalogWait {
    is_synced: watch::Receiver<bool>,
    deadline: Instant,
}

impl CatalogWait {
    pub(in crate::node) fn new(is_synced: watch::Receiver<bool>) -> Self {
        Self { is_synced, deadline: Instant::now() + CATALOG_TIMEOUT }
    }

    fn is_over(&self) -> bool {
        *self.is_synced.borrow() || self.deadline <= Instant::now()
    }
}

impl ReplicaLoop {
    pub(super) fn needs_era(&self) -> bool {
        self.context.catalog.borrow().format >= format::HISTORIES && self.term.needs_era(&self.state.borrow())
    }

    /// Proposes the entry that begins the era. The waiting requests follow it, or are refused if it must wait.
    pub(super) async fn propose_era(&mut self, term: u64) {
        if self.term.retry_at().is_none() && !self.are_readers_within_log(term).await {
            self.term.put_off_schema_change(Instant::now());
        }
        let now_ms = self.context.environment.now_ms();
        let entry = self.term.begin_era(&self.state.borrow(), now_ms);
        match entry {
            Some(entry) => self.propose_control(term, entry, Vec::new(), true).await,
            None => self.refuse(Error::no_leader, |_| false),
        }
    }

    /// Whether the catalog has no reader beyond the end of this log. Otherwise this asks the catalog to move such readers back,
    /// because they would skip the next changes.
    async fn are_readers_within_log(&mut self, term: u64) -> bool {
        if !self.context.catalog_wait.is_over() {
            return false;
        }
        let group = self.group.id();
        let state = self.state.borrow().clone();
        let (Some(open), Some(last)) = (state.open_shard(), state.applied) else { return true };
        let open = ShardKey { stream_ms: open.stream_ms, group };
        if !self.context.catalog.borrow().has_readers_beyond(self.table, open, last.index) {
            return true;
        }
        // A leader that was deposed is behind its readers, too.
        if self.group.read_index().await == Some(last) {
            tracing::warn!(group = group.0, "the partition's log has gone back; moving its readers back");
            let mut report = leader_report(group, self.context.node, term, &state);
            let now_ms = self.context.environment.now_ms();
            report.lineage.went_back = Some(WentBack { last_index: last.index, now_ms });
            self.context.reporter.report(report);
        }
        false
    }
}
