//! `node.json` while the node runs. Only a start reads that file, so the scrub compares it with what the node has stored.

use std::{io, path::PathBuf, time::Duration};

use tokio::sync::Mutex;
use watertable_runtime::{Environment, Identity};

/// The pause between two attempts to restore the file.
const RETRY_PAUSE: Duration = Duration::from_secs(5);

/// A node's identity on its disk.
pub(super) struct IdentityFile {
    environment: Environment,
    data: PathBuf,
    /// What the file must hold. The lock is held during each write, so that a repair cannot bring back old secrets.
    stored: Mutex<Identity>,
}

impl IdentityFile {
    /// `stored`: the identity that is in the data directory `data` now.
    pub(super) fn new(environment: Environment, data: PathBuf, stored: Identity) -> Self {
        Self { environment, data, stored: Mutex::new(stored) }
    }

    /// Replaces the identity, durably.
    pub(super) async fn replace(&self, identity: Identity) -> io::Result<()> {
        let mut stored = self.stored.lock().await;
        self.write(identity.clone()).await?;
        *stored = identity;
        Ok(())
    }

    /// Whether the file can be read, and holds what was stored.
    pub(super) async fn is_intact(&self) -> bool {
        let stored = self.stored.lock().await;
        let environment = self.environment.clone();
        let data = self.data.clone();
        let found = self.environment.blocking(move || Identity::load(&environment, &data)).await.flatten();
        found.is_ok_and(|found| found.as_ref() == Some(&*stored))
    }

    /// Writes the file again, and keeps trying until that has succeeded.
    pub(super) async fn restore(&self) {
        while let Err(error) = self.write_stored().await {
            tracing::error!(%error, "node.json is damaged, and could not be written again; do not restart this node");
            tokio::time::sleep(RETRY_PAUSE).await;
        }
        tracing::warn!("node.json was damaged, and is written again; check the disk");
    }

    async fn write_stored(&self) -> io::Result<()> {
        let stored = self.stored.lock().await;
        self.write(stored.clone()).await
    }

    async fn write(&self, identity: Identity) -> io::Result<()> {
        let environment = self.environment.clone();
        let data = self.data.clone();
        self.environment.blocking(move || identity.save(&environment, &data)).await?
    }
}
