//! The task that purges the item store every few days, so that deleted and overwritten values leave its files.
//!
//! An engine rewrites a file only to free space, so a quiet node would otherwise keep them for ever.

use std::{io, path::PathBuf, sync::Arc, time::Duration};

use serde::{Deserialize, Serialize};
use tokio::time::{Instant, sleep};
use watertable_core::model::id::NodeId;
use watertable_runtime::{Environment, read_json, write_json};
use watertable_storage::Items;

use super::EraseWithin;

const FILE: &str = "purge.json";
const STEP_PAUSE: Duration = Duration::from_millis(20);

/// The content of the file.
#[derive(Serialize, Deserialize)]
struct Stored {
    /// When the last complete purge began, or else when the node first started; ms since 1970.
    since_ms: u64,
}

/// What the task needs of its node.
pub(crate) struct Purger {
    pub node: NodeId,
    pub items: Arc<dyn Items>,
    pub environment: Environment,
    pub data: PathBuf,
    pub within: EraseWithin,
    /// How much of the disk a purge may take, without costing unread records their room.
    pub room_bytes: Box<dyn Fn() -> u64 + Send + Sync>,
    /// Hears for how long purging has been failing.
    pub on_delay: Box<dyn Fn(Duration) + Send + Sync>,
}

impl Purger {
    /// Purges until the node stops.
    pub(crate) async fn run(self) {
        let interval = self.within.purge_interval(self.node);
        let mut since_ms = self.load().await;
        loop {
            sleep(self.within.check_interval()).await;
            let now_ms = self.environment.now_ms();
            if is_due(since_ms, now_ms, interval) {
                self.purge_until_complete().await;
                since_ms = now_ms;
                self.store(since_ms).await;
            }
        }
    }

    async fn purge_until_complete(&self) {
        let began = Instant::now();
        let mut failures: u32 = 0;
        while let Err(error) = self.purge().await {
            let pause = self.within.retry_pause(failures);
            tracing::warn!(
                error = &error as &dyn std::error::Error,
                ?pause,
                "could not erase deleted values from the item store; retrying after a pause"
            );
            (self.on_delay)(began.elapsed());
            failures = failures.saturating_add(1);
            sleep(pause).await;
        }
        (self.on_delay)(Duration::ZERO);
        tracing::info!(took = ?began.elapsed(), "purged the item store of deleted values");
    }

    async fn purge(&self) -> io::Result<()> {
        // The engine can only drop what it knows to be deleted.
        let items = self.items.clone();
        self.environment.flushing(move || items.flush()).await?.map_err(io::Error::other)?;
        loop {
            let items = self.items.clone();
            let room_bytes = (self.room_bytes)();
            let step = self.environment.blocking(move || items.purge(room_bytes)).await?;
            if step.map_err(io::Error::other)? {
                return Ok(());
            }
            sleep(STEP_PAUSE).await;
        }
    }

    async fn load(&self) -> u64 {
        match read_json(&*self.environment.files, &self.data.join(FILE)) {
            Ok(Some(Stored { since_ms })) => since_ms,
            Ok(None) => {
                // Otherwise a node that is restarted every few days would never purge.
                let now_ms = self.environment.now_ms();
                self.store(now_ms).await;
                now_ms
            }
            Err(error) => {
                tracing::warn!(%error, "the time of the last purge cannot be read, so the next one is due");
                0
            }
        }
    }

    async fn store(&self, since_ms: u64) {
        let files = self.environment.files.clone();
        let data = self.data.clone();
        let write = move || write_json(&*files, &data, FILE, &Stored { since_ms });
        if let Err(error) = self.environment.blocking(write).await.flatten() {
            tracing::debug!(%error, "could not store the time of the purge");
        }
    }
}

/// A purge that began while the clock was ahead must not put off the next one. A small step back is no reason for one.
fn is_due(since_ms: u64, now_ms: u64, interval: Duration) -> bool {
    match now_ms.checked_sub(since_ms) {
        Some(passed_ms) => Duration::from_millis(passed_ms) >= interval,
        None => Duration::from_millis(since_ms - now_ms) >= interval / 10,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_purge_is_due_after_its_interval_and_after_the_clock_went_far_back() {
        let is_due_at = |now_ms| is_due(5000, now_ms, Duration::from_secs(1));
        assert_eq!([4900, 4901, 5000, 5999, 6000].map(is_due_at), [true, false, false, false, true]);
    }
}
