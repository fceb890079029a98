//! Logs changes of the cluster's health.

use std::time::Duration;

use watertable_core::health::Severity;

use crate::node::Node;

/// How often the nodes are asked for their condition, in heartbeats: every 2 s by default.
const LOOK_BEATS: u32 = 20;
/// The conditions list all replicas. So a healthy cluster waits one more heartbeat for so many partitions, unless a node
/// comes or goes.
const PARTITIONS_PER_BEAT: usize = 10;
/// But at most so many more.
const MORE_BEATS_MAX: usize = 80;

/// Checks the health of the cluster until the node stops, and logs changes. Problems that are gone at the next check,
/// such as an election, are not logged.
pub(super) async fn run(node: Node, heartbeat: Duration) {
    let (mut seen, mut logged): (Vec<String>, Vec<String>) = (Vec::new(), Vec::new());
    let mut liveness = node.peers().liveness();
    loop {
        liveness.mark_unchanged();
        let findings = node.health_for_log().await.findings; // the rest is large, and not kept while this waits
        let bad = findings.into_iter().filter(|finding| finding.severity > Severity::Note);
        let now: Vec<String> = bad.map(|finding| finding.text).collect();
        if now == seen && now != logged {
            for text in now.iter().filter(|text| !logged.contains(text)) {
                tracing::warn!("{text}");
            }
            if now.is_empty() {
                tracing::info!("the cluster is healthy again");
            }
            logged.clone_from(&now);
        }
        seen = now;
        tokio::time::sleep(heartbeat * LOOK_BEATS).await;
        if seen.is_empty() && logged.is_empty() {
            let beats = (node.catalog().partitions.len() / PARTITIONS_PER_BEAT).min(MORE_BEATS_MAX);
            let _ = tokio::time::timeout(heartbeat * beats as u32, liveness.changed()).await;
        }
    }
}
