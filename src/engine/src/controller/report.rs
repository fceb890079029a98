//! Logs changes of the cluster's health.

use std::time::Duration;

use watertable_core::health::Severity;

use crate::node::Node;

/// How often the nodes are asked for a report, in heartbeats: every 2 s by default.
const CHECK_BEATS: u32 = 20;
/// Reports list all replicas, so the check waits one extra heartbeat per this many partitions, unless a node comes or
/// goes. That holds during problems, too: a cluster that is short of CPU time must not spend more of it on reports.
const PARTITIONS_PER_BEAT: usize = 10;
/// The limit on those extra heartbeats.
const EXTRA_BEATS_MAX: usize = 80;

/// Checks the health of the cluster until the node stops, and logs changes. Problems that are gone at the next check,
/// such as an election, are not logged.
pub(super) async fn run(node: Node, heartbeat: Duration) {
    let (mut previous, mut logged): (Vec<String>, Vec<String>) = (Vec::new(), Vec::new());
    let mut liveness = node.peers().liveness();
    loop {
        liveness.mark_unchanged();
        let findings = node.health_for_log().await.findings; // the rest is large, and not kept while this waits
        let problems = findings.into_iter().filter(|finding| finding.severity > Severity::Note);
        let current: Vec<String> = problems.map(|finding| finding.text).collect();
        if current == previous && current != logged {
            for text in current.iter().filter(|text| !logged.contains(text)) {
                tracing::warn!("{text}");
            }
            if current.is_empty() {
                tracing::info!("the cluster is healthy again");
            }
            logged.clone_from(&current);
        }
        previous = current;
        tokio::time::sleep(heartbeat * CHECK_BEATS).await;
        let beats = (node.catalog().partitions.len() / PARTITIONS_PER_BEAT).min(EXTRA_BEATS_MAX);
        let _ = tokio::time::timeout(heartbeat * beats as u32, liveness.changed()).await;
    }
}
