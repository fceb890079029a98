//! Writes items into the table of a restore or an import.

use std::collections::BTreeMap;

use futures::{StreamExt, stream};
use tokio::time::sleep;
use watertable_archive::Items;
use watertable_core::{
    catalog::archive::{Failure, Target},
    model::{
        id::{GroupId, TableId},
        limits::{ENTRY_BYTES_MAX, ENTRY_CHANGES_MAX},
    },
    partition::{Space, stored_in},
};

use super::{RETRY_DELAY, run::Run};
use crate::node::{Error, Fill};

/// How many entries are under way at once.
const REQUESTS_MAX: usize = 4;

/// The table of a job, at the revision in which it is filled.
pub(super) struct Filler<'a> {
    run: &'a Run<'a>,
    table: TableId,
    revision: u64,
}

impl<'a> Filler<'a> {
    /// `None`: the table is filled already, or gone.
    pub(super) fn new(run: &'a Run<'a>, target: &Target) -> Option<Self> {
        let (catalog, table) = (run.node.catalog(), target.definition.table);
        catalog
            .archive
            .jobs
            .get(&run.id)
            .filter(|job| job.end.is_none())?
            .task
            .target()
            .filter(|it| !it.is_filled)?;
        Some(Self { run, table, revision: catalog.tables.get(&table)?.index_revision })
    }

    /// Writes items, by their item keys. Waits for partitions that are unavailable.
    pub(super) async fn write(&self, items: Items) -> Result<(), Failure> {
        let mut items: Items =
            items.into_iter().map(|(key, item)| (stored_in(Space::Items, self.table, &key), item)).collect();
        while !items.is_empty() {
            let requests =
                self.requests(std::mem::take(&mut items)).map_err(|it| Failure::internal(it.to_string()))?;
            let sent = requests.into_iter().map(|(group, fill)| self.send(group, fill));
            let mut results = stream::iter(sent).buffer_unordered(REQUESTS_MAX);
            while let Some((fill, result)) = results.next().await {
                match result {
                    Ok(()) => self.run.advance(|progress| progress.items += fill.items.len() as u64),
                    Err(error) if error.is_unavailable() || error == Error::Unknown => {
                        items.extend(fill.items)
                    }
                    Err(error) => return Err(Failure::internal(error.to_string())),
                }
            }
            if !items.is_empty() {
                sleep(RETRY_DELAY / 5).await;
            }
        }
        Ok(())
    }

    async fn send(&self, group: GroupId, fill: Fill) -> (Fill, Result<(), Error>) {
        let result = self.run.node.send(group, fill.clone()).await;
        (fill, result)
    }

    /// Divides items into entries.
    fn requests(&self, items: Items) -> Result<Vec<(GroupId, Fill)>, Error> {
        let (mut requests, mut open) = (Vec::new(), BTreeMap::<GroupId, (Items, usize)>::new());
        for (key, item) in items {
            let group = self.run.node.partition_of(&key)?;
            let (items, bytes) = open.entry(group).or_default();
            *bytes += key.len() + item.len();
            items.push((key, item));
            // Half: an item that is written again may come with its old image.
            if items.len() == ENTRY_CHANGES_MAX || *bytes >= ENTRY_BYTES_MAX / 2 {
                requests.extend(open.remove_entry(&group));
            }
        }
        let fill = |(group, (items, _))| (group, Fill { revision: self.revision, items });
        Ok(requests.into_iter().chain(open).map(fill).collect())
    }
}
