//! An operator that removes replaced nodes from the cluster, and retries while the cluster refuses.

use std::time::Duration;

use crate::actors::stage::Shared;

/// Pause between two attempts.
const TRY: Duration = Duration::from_millis(200);

/// Removes each node that is noted for removal. Never returns.
pub async fn operate(shared: &Shared) {
    let client = shared.client(shared.plan().seed.wrapping_add(2));
    loop {
        if let Some(node) = shared.to_remove() {
            match client.remove_node(node).await {
                Ok(()) => shared.is_removed(),
                Err(error) if error.is_not_found() => shared.is_removed(),
                Err(error) => tracing::debug!(node, %error, "it is not removed yet"),
            }
        }
        tokio::time::sleep(shared.plan().scaled(TRY)).await;
    }
}
