//! Counts how far a data directory has come, so that the other nodes recognize an old copy of it.
//!
//! A node on an old copy has forgotten votes and entries, and could undo acknowledged writes. So each node raises a number
//! on its disk now and then, and tells it in its greetings and pings. The others keep it in memory, and refuse a node that comes back with
//! a lower one. The number rises only while the node is ready: else a refused copy would catch up by being restarted.

use std::{io, path::Path, time::Duration};

use super::Node;
use crate::runtime::{Environment, read_json, write_json};

const FILE: &str = "generation.json";
/// How often the number rises. A copy that is younger than this may pass.
const INTERVAL: Duration = Duration::from_secs(60);

/// The generation of a data directory; 0 if it has none yet.
pub(super) fn load(environment: &Environment, data: &Path) -> io::Result<u64> {
    Ok(read_json(&*environment.files, &data.join(FILE))?.unwrap_or(0))
}

/// Raises the generation until the node stops. It is told only once it is durable.
pub(super) async fn run(node: Node) {
    node.ready().await;
    loop {
        let next = node.shared.peers.generation().number + 1;
        let (files, data) = (node.environment().files.clone(), node.shared.data.clone());
        match node.environment().blocking(move || write_json(&*files, &data, FILE, &next)).await.flatten() {
            Ok(()) => node.shared.peers.set_generation(next),
            Err(error) => tracing::debug!(%error, "could not store the generation of the data directory"),
        }
        tokio::time::sleep(INTERVAL).await;
    }
}
