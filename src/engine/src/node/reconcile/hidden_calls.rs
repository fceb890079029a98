//! Completes the recent calls of a replica that has started on a damaged log. Until then, the replica executes no new write.

use std::{sync::Arc, time::Duration};

use watertable_core::catalog::Partition;

use crate::node::{Node, Replica};

/// The pause between two attempts to read the damaged entries.
const READ_PAUSE: Duration = Duration::from_millis(200);

/// Attends to a replica that is about to serve.
pub(super) fn attend(node: &Node, partition: &Partition, replica: &Arc<Replica>) {
    if !replica.calls.are_some_hidden() {
        return;
    }
    if partition.holders() == [node.id()] {
        // No other replica could repair the log, or take the writes meanwhile.
        tracing::warn!(
            group = partition.group.0,
            "the log is damaged; a retried write may be executed twice"
        );
        replica.calls.forget_hidden();
        return;
    }
    node.spawn("hidden calls", read_after_repair(node.clone(), replica.clone()));
}

async fn read_after_repair(node: Node, replica: Arc<Replica>) {
    let group = replica.group.id();
    let mut has_warned = false;
    while replica.calls.are_some_hidden() && replica.ensure_running().is_ok() {
        tokio::time::sleep(READ_PAUSE).await;
        let (calls, log, now_ms) = (replica.calls.clone(), node.log().clone(), node.now_ms());
        let read = node.environment().blocking(move || calls.read_hidden(&log, group, now_ms));
        if let Err(error) = read.await.flatten()
            && !has_warned
        {
            tracing::warn!(group = group.0, %error, "could not read the recent writes from the log; retrying");
            has_warned = true;
        }
    }
}
