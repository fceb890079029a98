//! Finds out, at the start of a session, whether a mirror lacks rows that no change of the stream will bring.
//!
//! A mirror that is restored from a backup gets the changes since that backup again. But an item that was refused before the backup,
//! and retried after it, is in neither the stream nor the failure table. So the sink counts its retries in two places: in the
//! progress, which a restore takes back, and in the cluster. The cluster has the count before a failure is deleted.

use watertable_client::Client;

use crate::{Address, Error, destination::Destination, progress::Progress};

/// The cluster's count of the retries of a sink's table.
#[derive(Clone, Copy)]
pub(crate) struct RetryCount<'a> {
    pub client: &'a Client,
    pub address: &'a Address,
}

impl RetryCount<'_> {
    /// Raises the stored count to `count`, and returns the stored count. `None`: the consumer is new.
    async fn exchange(self, progress: &Progress, count: Option<u64>) -> Result<Option<u64>, Error> {
        let consumer = self.address.consumer(&progress.id);
        Ok(self.client.count_sink_retries(&progress.table.name, &consumer, count).await?)
    }

    /// Stores the count of a progress in the cluster.
    pub(crate) async fn store(self, progress: &Progress) -> Result<(), Error> {
        self.exchange(progress, Some(progress.retry_count)).await.map(drop)
    }

    /// Gives a progress and the cluster the higher of their counts. The mirror must have all retried items, or be about to be copied.
    pub(crate) async fn align(self, progress: &mut Progress) -> Result<(), Error> {
        let stored = self.exchange(progress, Some(progress.retry_count)).await?;
        progress.retry_count = stored.unwrap_or(progress.retry_count);
        progress.is_count_in_cluster = stored.is_some();
        Ok(())
    }

    /// Why a mirror needs a new copy, if it may lack items that were retried.
    pub(crate) async fn find_lost_retries(self, progress: &Progress) -> Result<Option<String>, Error> {
        let stored = self.exchange(progress, None).await?;
        Ok(may_lack_retries(progress, stored).then(|| {
            format!(
                "the mirror of table {} was restored or moved, and may lack items that were retried from the failure table",
                progress.table.name
            )
        }))
    }
}

/// `stored`: the cluster's count.
fn may_lack_retries(progress: &Progress, stored: Option<u64>) -> bool {
    match stored {
        Some(count) => count > progress.retry_count,
        // The count was left with an earlier consumer, for example because the destination has moved to another host.
        None => progress.is_count_in_cluster && progress.has_failures,
    }
}

/// Why a mirror needs a new copy, if it is empty, and version 0.4 has saved its progress. That version has no
/// [sentinels](crate::sentinels), so nothing tells whether the mirror should be empty.
pub(crate) async fn find_unwatched_emptying(
    destination: &dyn Destination,
    table: usize,
    progress: &Progress,
) -> Result<Option<String>, Error> {
    if progress.has_sentinels || progress.resolved_ms.is_none() {
        return Ok(None);
    }
    let is_empty = destination.some_keys(table).await?.is_empty();
    Ok(is_empty.then(|| {
        format!("the mirror of table {} is empty: somebody may have emptied it", progress.table.name)
    }))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn progress(retry_count: u64, has_failures: bool, is_count_in_cluster: bool) -> Progress {
        let mut progress = Progress::decode(crate::progress::tests::SAVED).unwrap();
        progress.retry_count = retry_count;
        progress.has_failures = has_failures;
        progress.is_count_in_cluster = is_count_in_cluster;
        progress
    }

    #[test]
    fn a_mirror_lacks_retries_that_only_the_cluster_has_counted() {
        assert!(may_lack_retries(&progress(1, true, true), Some(2)));
        assert!(!may_lack_retries(&progress(2, true, true), Some(2)));
        // The sink was killed between its commit and its report. The failures are then still stored.
        assert!(!may_lack_retries(&progress(3, true, true), Some(2)));
    }

    #[test]
    fn if_the_count_is_gone_any_failure_may_have_been_retried() {
        assert!(may_lack_retries(&progress(0, true, true), None));
        assert!(!may_lack_retries(&progress(0, false, true), None));
    }

    #[test]
    fn a_cluster_that_could_not_count_before_its_upgrade_causes_no_copy() {
        assert!(!may_lack_retries(&progress(0, true, false), None));
    }
}
