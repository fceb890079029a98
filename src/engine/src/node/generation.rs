//! The generation of a data directory: a counter by which the other nodes recognize an old copy of it.
//!
//! A node on an old copy has forgotten votes and entries, and could undo acknowledged writes. So each node periodically
//! increments a number on its disk, and sends it in its handshakes and pings. The others keep it in memory, and reject
//! a node that returns with a lower one. It increases only while the node is ready: otherwise a rejected copy would
//! catch up by being restarted.

use std::{io, path::Path, time::Duration};

use watertable_runtime::{Environment, is_damaged_file, read_json, write_json};

use super::Node;

const FILE: &str = "generation.json";
/// The same number again. Damage that lowers a digit of one file would otherwise make the directory look like an old copy.
/// Releases up to 0.5 read `FILE` as a bare number, so that file cannot have a checksum.
const SPARE_FILE: &str = "generation.spare.json";
/// How often it is incremented. A more recent copy than this may go undetected.
const INTERVAL: Duration = Duration::from_secs(60);

/// The generation of a data directory; 0 if it has none yet.
///
/// A damaged file is no sign of an old copy. If `FILE` cannot be read, the node continues from the seconds since 1970. That number is
/// above the lost one, because a generation grows by less than one a second. The spare file alone is not enough, because it is
/// outdated after release 0.5 has run on the directory.
pub(super) fn load(environment: &Environment, data: &Path) -> io::Result<u64> {
    let main = read_unless_damaged(environment, data, FILE)?.unwrap_or_else(|| (environment.clock)() / 1000);
    let spare = read_unless_damaged(environment, data, SPARE_FILE)?.unwrap_or(0);
    Ok(main.max(spare))
}

/// The number in one of the files; 0 if the file is missing.
fn read_unless_damaged(environment: &Environment, data: &Path, name: &str) -> io::Result<Option<u64>> {
    match read_json(&*environment.files, &data.join(name)) {
        Ok(number) => Ok(Some(number.unwrap_or(0))),
        Err(error) if is_damaged_file(&error) => {
            tracing::warn!(%error, "{name} is damaged, and will be written again; check the disk");
            Ok(None)
        }
        Err(error) => Err(error),
    }
}

/// Increments the generation until the node stops. Each value is sent only once it is durable.
pub(super) async fn run(node: Node) {
    node.ready().await;
    loop {
        let next = node.shared.peers.generation().number + 1;
        let (files, data) = (node.environment().files.clone(), node.shared.data.clone());
        let write = move || {
            write_json(&*files, &data, FILE, &next)?;
            write_json(&*files, &data, SPARE_FILE, &next)
        };
        match node.environment().blocking(write).await.flatten() {
            Ok(()) => node.shared.peers.set_generation(next),
            Err(error) => tracing::debug!(%error, "could not store the generation of the data directory"),
        }
        tokio::time::sleep(INTERVAL).await;
    }
}
