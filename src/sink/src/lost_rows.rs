//! Finds out, at the start of a session, whether a mirror lacks rows that no change of the stream will bring.
//!
//! A mirror that is restored from a backup gets the changes since that backup again. But an item that was refused before the backup,
//! and retried after it, is in neither the stream nor the failure table. So the sink counts its retries in two places: in the
//! progress, which a restore takes back, and in the cluster. The cluster has the count before a failure is deleted.

use watertable_client::{Client, Code};

use crate::{Address, Error, destination::Destination, progress::Progress};

/// The cluster's count of the retries of a sink's table.
#[derive(Clone, Copy)]
pub(crate) struct RetryCount<'a> {
    pub client: &'a Client,
    pub address: &'a Address,
}

/// What the cluster knows of a table's retries.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Counted {
    Retries(u64),
    /// The consumer is new, for example because the destination has moved to another host.
    Nothing,
    /// The node is of version 0.4.
    Unsupported,
}

impl RetryCount<'_> {
    async fn exchange(self, progress: &Progress, count: Option<u64>) -> Result<Counted, Error> {
        let consumer = self.address.consumer(&progress.id);
        match self.client.count_sink_retries(&progress.table.name, &consumer, count).await {
            Ok(stored) => Ok(stored.map_or(Counted::Nothing, Counted::Retries)),
            Err(error) if error.code() == Code::Unimplemented => Ok(Counted::Unsupported),
            Err(error) => Err(error.into()),
        }
    }

    /// Stores the count of a progress in the cluster.
    pub(crate) async fn store(self, progress: &Progress) -> Result<(), Error> {
        self.exchange(progress, Some(progress.retry_count)).await.map(drop)
    }

    /// For a progress that begins a copy. The copy brings all items that were ever retried.
    pub(crate) async fn begin_copy(self, progress: &mut Progress) -> Result<(), Error> {
        if let Counted::Retries(count) = self.exchange(progress, Some(progress.retry_count)).await? {
            progress.retry_count = count;
        }
        Ok(())
    }

    /// Why a mirror needs a new copy, if it may lack items that were retried.
    pub(crate) async fn find_lost_retries(self, progress: &Progress) -> Result<Option<String>, Error> {
        let counted = self.exchange(progress, None).await?;
        if may_lack_retries(progress.retry_count, progress.has_failures, counted) {
            return Ok(Some(format!(
                "the mirror of table {} was restored or moved, and may lack items that were retried from the failure table",
                progress.table.name
            )));
        }
        self.store(progress).await?;
        Ok(None)
    }
}

/// `retry_count`, `has_failures`: as saved in the mirror.
fn may_lack_retries(retry_count: u64, has_failures: bool, counted: Counted) -> bool {
    match counted {
        Counted::Retries(count) => count > retry_count,
        Counted::Nothing => has_failures,
        Counted::Unsupported => false,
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

    #[test]
    fn a_mirror_lacks_retries_that_only_the_cluster_has_counted() {
        assert!(may_lack_retries(1, true, Counted::Retries(2)));
        assert!(!may_lack_retries(2, true, Counted::Retries(2)));
        // The sink was killed between its commit and its report. The failures are then still stored.
        assert!(!may_lack_retries(3, true, Counted::Retries(2)));
    }

    #[test]
    fn without_a_count_in_the_cluster_any_failure_may_have_been_retried() {
        assert!(may_lack_retries(0, true, Counted::Nothing));
        assert!(!may_lack_retries(0, false, Counted::Nothing));
    }
}
