//! Notices that somebody has emptied a mirror.
//!
//! The progress names a few keys that the mirror has, its *sentinels*. If all of them are gone, and the sink has not deleted them,
//! the mirror needs a new copy. They are looked up once a second, and before any write that could hide their loss.

use std::time::Duration;

use futures::future::try_join_all;
use tokio::time::Instant;

use crate::{
    Error,
    change::{Change, Key},
    destination::Destination,
    progress::Progress,
};

/// With several sentinels, deleting a single row does not cost a whole copy.
pub(crate) const SENTINELS_MAX: usize = 4;
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// What a session knows of the sentinels besides the progress.
pub(crate) struct Sentinels {
    checked: Option<Instant>,
    /// Whether the sink has deleted rows since the last commit, so that a missing sentinel may be its own work.
    has_deleted: bool,
    /// Whether the next commit must look for new sentinels.
    is_renewal_due: bool,
}

impl Sentinels {
    pub(crate) fn new() -> Self {
        // The first commit finds sentinels for a mirror that has none, such as one that version 0.4 has made.
        Self { checked: None, has_deleted: false, is_renewal_due: true }
    }

    /// To be called before changes are written. Returns a table whose mirror was emptied.
    pub(crate) async fn find_emptied(
        &mut self,
        destination: &dyn Destination,
        progress: &[Progress],
        changes: &[Vec<Change>],
    ) -> Result<Option<usize>, Error> {
        let is_time = self.checked.is_none_or(|checked| checked.elapsed() >= CHECK_INTERVAL);
        let mut tables = progress.iter().zip(changes);
        if self.has_deleted
            || !(is_time || tables.any(|(progress, changes)| may_hide_loss(progress, changes)))
        {
            return Ok(None);
        }
        self.checked = Some(Instant::now());
        let found = existing(destination, progress).await?;
        Ok(progress
            .iter()
            .zip(found)
            .position(|(progress, found)| !progress.sentinels.is_empty() && found.is_empty()))
    }

    /// Takes changes that the destination has accepted.
    pub(crate) fn on_accepted<'a>(
        &mut self,
        progress: &mut Progress,
        changes: impl Iterator<Item = &'a Change>,
    ) {
        for change in changes {
            if change.body.is_none() {
                progress.sentinels.retain(|sentinel| *sentinel != change.key);
                self.on_deleted();
            } else if progress.sentinels.len() < SENTINELS_MAX && !progress.sentinels.contains(&change.key) {
                progress.sentinels.push(change.key.clone());
            }
        }
    }

    /// The end of a copy may have deleted any row of a mirror.
    pub(crate) fn on_swept(&mut self, progress: &mut Progress) {
        progress.sentinels.clear();
        self.on_deleted();
    }

    fn on_deleted(&mut self) {
        self.has_deleted = true;
        self.is_renewal_due = true;
    }

    /// To be called before a commit. Replaces the sentinels that the sink has deleted. Returns a table whose mirror was emptied.
    pub(crate) async fn renew(
        &mut self,
        destination: &dyn Destination,
        progress: &mut [Progress],
    ) -> Result<Option<usize>, Error> {
        self.has_deleted = false;
        if !std::mem::take(&mut self.is_renewal_due) {
            return Ok(None);
        }
        let found = existing(destination, progress).await?;
        for (table, found) in found.iter().enumerate() {
            let has_lost_all = found.is_empty() && !progress[table].sentinels.is_empty();
            if has_lost_all {
                return Ok(Some(table));
            }
        }
        let renewed = found.into_iter().enumerate().map(async |(table, found)| {
            if found.is_empty() { destination.some_keys(table).await } else { Ok(found) }
        });
        let renewed = try_join_all(renewed).await?;
        progress.iter_mut().zip(renewed).for_each(|(progress, keys)| progress.sentinels = keys);
        Ok(None)
    }
}

/// Whether the loss of the sentinels could no longer be seen after these changes.
fn may_hide_loss(progress: &Progress, changes: &[Change]) -> bool {
    let adds_sentinels = progress.sentinels.len() < SENTINELS_MAX;
    changes
        .iter()
        .any(|change| adds_sentinels || change.body.is_none() || progress.sentinels.contains(&change.key))
}

/// For each table, those of its sentinels that the mirror has.
async fn existing(destination: &dyn Destination, progress: &[Progress]) -> Result<Vec<Vec<Key>>, Error> {
    let lookups = progress.iter().enumerate().map(async |(table, progress)| {
        if progress.sentinels.is_empty() {
            Ok(Vec::new())
        } else {
            destination.existing(table, &progress.sentinels).await
        }
    });
    try_join_all(lookups).await
}
