//! Tells when a deletion could cascade along a reference that the source no longer has.
//!
//! A row keeps its old references until the new version of its item is written. Until then, a deletion in another table can cascade
//! to that row, and on to the rows that refer to it. The sink would write the row again, but nothing would bring the others back.

use crate::{Error, change::Key, destination::Destination, refusals::Refusals};

/// Whether a cascade can reach the rows of a mirror, and go on from there.
async fn is_passage(destination: &dyn Destination, table: usize) -> Result<bool, Error> {
    Ok(destination.deletions_cascade_to(table).await? && destination.has_dependent_rows(table).await?)
}

/// The table and the key of a refused item whose outdated row a cascade could pass through. `refusals` has one element for each table.
pub(crate) async fn find_endangered_row(
    destination: &dyn Destination,
    refusals: &[Refusals],
) -> Result<Option<(usize, Key)>, Error> {
    for (table, refusals) in refusals.iter().enumerate() {
        let refused_items = refusals.held().filter(|held| held.change.body.is_some());
        let refused_keys: Vec<Key> = refused_items.map(|held| held.change.key.clone()).collect();
        if refused_keys.is_empty() || !is_passage(destination, table).await? {
            continue;
        }
        // A new item has no row yet.
        if let Some(key) = destination.existing(table, &refused_keys).await?.pop() {
            return Ok(Some((table, key)));
        }
    }
    Ok(None)
}

/// Whether a deletion in the mirror of `table` might cascade through one of the sink's mirrors.
pub(crate) async fn may_pass_through_mirror(
    destination: &dyn Destination,
    table: usize,
    table_count: usize,
) -> Result<bool, Error> {
    if !destination.has_dependent_rows(table).await? {
        return Ok(false);
    }
    for mirror in 0..table_count {
        if is_passage(destination, mirror).await? {
            return Ok(true);
        }
    }
    Ok(false)
}
