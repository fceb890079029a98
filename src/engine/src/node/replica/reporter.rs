//! Collects the leaders' reports to the catalog and sends them in one command, with retries.

use std::{collections::BTreeMap, time::Duration};

use tokio::sync::mpsc;
use watertable_core::{
    catalog::{Command, LeaderReport, Lineage, ReportedSeal},
    model::id::{GroupId, NodeId},
    partition::Offset,
    stream::Cursor,
};
use watertable_raft::PartitionState;

use crate::node::Node;

/// Reports that may wait. Of several reports from one group, only the newest is sent.
const QUEUE_MAX: usize = 16_384;
/// How long reports are collected before they are sent.
const COLLECT_DELAY: Duration = Duration::from_millis(5);

/// The report of a partition's leader to the catalog. It has the shards as clients list them, without what has expired.
pub(crate) fn leader_report(group: GroupId, node: NodeId, term: u64, state: &PartitionState) -> LeaderReport {
    let published = state.visible();
    let held = state.shards.iter().map(|shard| shard.stream_ms).filter(|ms| published.shard(*ms).is_none());
    let rolled = published.shards.iter().filter(|shard| !shard.rollovers.is_empty());
    let seal = published.sealed.as_ref().map(|seal| ReportedSeal {
        cuts: seal.cuts.clone(),
        sealed_ms: seal.now_ms,
        shard: seal.shard.as_ref().and_then(|shard| Some((shard.stream_ms, *shard.rollovers.first()?))),
    });
    let changes_end = published
        .trimmed_end
        .filter(|_| seal.is_some() && published.shards.is_empty() && published.newest_stream_ms > 0);
    let cursor_of = |Offset { index, ordinal }| Cursor { index, ordinal };
    // A split partition's trimmed shards are not listed, so the catalog judges their readers, also while a later stream has records.
    let shard_ends = published.shard_ends.iter().filter(|_| published.sealed.is_some());
    LeaderReport {
        lineage: Lineage {
            rollovers: rolled.map(|stream| (stream.stream_ms, stream.rollovers.clone())).collect(),
            seal,
            held: held.collect(),
            changes_end: changes_end.map(cursor_of),
            shard_ends: shard_ends.map(|(stream_ms, end)| (*stream_ms, cursor_of(*end))).collect(),
            eras: published.eras.outline(),
            went_back: None,
        },
        group,
        node,
        term,
        shards: published.shards.iter().map(|it| (it.stream_ms, it.opened, it.closed)).collect(),
        newest_stream_ms: published.newest_stream_ms,
        // Only shards need it. Otherwise each trim of a table without a stream would be a command for the catalog.
        trimmed: published.trimmed.filter(|_| published.newest_stream_ms > 0),
    }
}

/// Queues reports. Cheap to clone.
#[derive(Clone)]
pub(crate) struct Reporter(mpsc::Sender<LeaderReport>);

impl Reporter {
    /// Returns a reporter and the queue that [`run`] reads.
    pub(crate) fn new() -> (Self, mpsc::Receiver<LeaderReport>) {
        let (queue, reports) = mpsc::channel(QUEUE_MAX);
        (Self(queue), reports)
    }

    /// Queues a report for the catalog. It is lost if the queue is full.
    pub(crate) fn report(&self, report: LeaderReport) {
        if self.0.try_send(report).is_err() {
            tracing::warn!("the report queue is full: dropped a leader report");
        }
    }
}

/// Sends reports until all reporters are dropped.
pub(crate) async fn run(node: Node, mut reports: mpsc::Receiver<LeaderReport>) {
    let mut pending: BTreeMap<GroupId, LeaderReport> = BTreeMap::new();
    loop {
        if pending.is_empty() {
            let Some(report) = reports.recv().await else { return };
            pending.insert(report.group, report);
            tokio::time::sleep(COLLECT_DELAY).await;
        }
        while let Ok(report) = reports.try_recv() {
            pending.insert(report.group, report);
        }
        // A report describes the current state, so sending it twice does no harm.
        let command = Command::Report(pending.values().cloned().collect());
        match node.command(command).await {
            Ok(_) => pending.clear(),
            Err(error) => {
                tracing::debug!(%error, "could not send reports to the catalog; retrying");
                tokio::time::sleep(Duration::from_millis(100)).await;
            }
        }
    }
}
