//! Backups, and the setting of point-in-time recovery.

use std::{
    ops::{Range, RangeInclusive},
    sync::Arc,
    time::Duration,
};

use tokio::time::timeout;
use watertable_core::{
    catalog::{
        Catalog,
        archive::{ArchiveCommand, ArchiveFault, Backup, History, RecordId, Size},
    },
    model::{TableName, format, id::HistoryId, limits::ARCHIVE_RETENTION_MS},
    stream::table_in_arn,
};
use watertable_objects as objects;

use super::{
    cut_to_page, invalid, page_size,
    tables::{self, CHANGE_TIMEOUT},
};
use crate::{
    backups::discover,
    guard::Guarded,
    node::{Error, Node},
};

/// Most backups in a page.
const BACKUPS_MAX: usize = 100;
const PERIOD_MS_MIN: u64 = 1000;
/// How long a request waits for this node's first look at other clusters' records.
const DISCOVERY_TIMEOUT: Duration = Duration::from_secs(3);

/// A backup, with what the catalog knows of its progress.
pub struct BackupView {
    pub id: RecordId,
    pub backup: Backup,
    pub size: Size,
    /// About how many items are still to be copied.
    pub items_left: u64,
    /// Whether this cluster has made it.
    pub is_own: bool,
}

impl BackupView {
    fn new(catalog: &Catalog, id: RecordId, backup: &Backup) -> Self {
        let (size, items_left) = backup
            .cut
            .recipe
            .as_ref()
            .map_or_else(|| catalog.archive.size(backup.cut.history), |it| (it.size, 0));
        Self { id, backup: backup.clone(), size, items_left, is_own: backup.folder == catalog.archive.folder }
    }

    pub fn arn(&self) -> String {
        self.id.arn(&self.backup.definition.name, "backup")
    }
}

/// The times to which a table can be restored.
pub struct Window {
    pub id: HistoryId,
    pub history: History,
    pub times_ms: RangeInclusive<u64>,
    /// Whether the archive has the first copy of the table. Until then, a restore waits.
    pub is_ready: bool,
    pub is_own: bool,
    pub size: Size,
}

impl Window {
    fn new(catalog: &Catalog, id: HistoryId, now_ms: u64) -> Option<Self> {
        let (archive, history) = (&catalog.archive, catalog.archive.histories.get(&id)?.clone());
        let (times_ms, is_ready) = (archive.window(id, now_ms)?, archive.restorable(id).is_some());
        Some(Self {
            id,
            times_ms,
            is_ready,
            is_own: history.folder == archive.folder,
            size: archive.size(id).0,
            history,
        })
    }
}

/// Which backups are listed.
pub struct BackupFilter {
    pub table: Option<TableName>,
    /// When they were requested.
    pub times_ms: Range<u64>,
    pub has_user: bool,
    pub has_system: bool,
    pub after: Option<String>,
    pub limit: u32,
}

pub(super) fn new_id(node: &Node) -> RecordId {
    RecordId { ms: node.now_ms(), nonce: node.random() as u32 }
}

/// The catalog, as new as its leader's, and with the records of other clusters.
pub(super) async fn current_catalog(node: &Node) -> Result<Arc<Catalog>, Error> {
    node.catch_up().await?;
    let _ = timeout(DISCOVERY_TIMEOUT, discover(node, false)).await; // the status says why
    Ok(node.catalog())
}

/// Where a new folder goes: to the shared store, or to the data directory of a single node.
fn home_for(node: &Node, feature: &str) -> Result<Option<watertable_core::model::id::NodeId>, Error> {
    match (&node.archive().settings.shared, node.catalog().nodes.len()) {
        (Some(_), _) => Ok(None),
        (None, 1) => Ok(Some(node.id())),
        (None, _) => Err(invalid(format!(
            "in a cluster, {feature} need an archive: start all nodes with --archive DIRECTORY or --archive s3://BUCKET/PREFIX"
        ))),
    }
}

/// Errors: `Invalid` if the cluster cannot have an archive. Changes nothing.
pub(super) fn require_archive(caller: &Guarded, feature: &str) -> Result<(), Error> {
    home_for(caller.node(), feature).map(drop)
}

/// Makes sure that the cluster has a folder in an archive. `feature`: what needs it.
pub(super) async fn open_archive(caller: &Guarded, feature: &str) -> Result<(), Error> {
    let node = caller.node();
    node.catch_up().await?;
    node.require_format(format::ARCHIVE, feature)?;
    let (home, archive) = (home_for(node, feature)?, node.catalog().archive.clone());
    let (folder, marker) = node.archive().marker.borrow().clone();
    let is_another =
        |error: &objects::Error| matches!(error, objects::Error::Missing(_) | objects::Error::Key(..));
    let wrong = node
        .archive_store()
        .err()
        .or(marker.err().filter(|error| folder == archive.folder && is_another(error)));
    match wrong {
        Some(why) if archive.has_own_records() => Err(invalid(format!(
            "node {} cannot use this cluster's archive: {why}. See `watertable cluster status`",
            node.id()
        ))),
        None if !archive.folder.is_empty() => Ok(()),
        Some(_) | None => {
            node.archive_command(ArchiveCommand::Open { replaces: archive.folder, home }).await.map(drop)
        }
    }
}

/// Begins a new folder in the archive. What the old one has can still be restored, if the store has it.
pub async fn reset(caller: &Guarded) -> Result<(), Error> {
    let node = caller.node();
    node.catch_up().await?;
    node.require_format(format::ARCHIVE, "backups")?;
    let (home, replaces) = (home_for(node, "backups")?, node.catalog().archive.folder.clone());
    node.archive_command(ArchiveCommand::Open { replaces, home }).await.map(drop)
}

/// Backs up a table. A small one is in the archive when this returns.
pub async fn create(caller: &Guarded, table: &str, name: String) -> Result<BackupView, Error> {
    let (table, node) = (tables::authorize(caller, table)?, caller.node());
    if !(3..=255).contains(&name.len())
        || !name.bytes().all(|it| it.is_ascii_alphanumeric() || b"_.-".contains(&it))
    {
        return Err(invalid("the name of a backup has 3 to 255 letters, digits, and `_.-`"));
    }
    node.catch_up().await?;
    node.catalog().archivable(&table)?;
    open_archive(caller, "backups").await?;
    let id = new_id(node);
    node.archive_command(ArchiveCommand::CreateBackup { id, table, name }).await?;
    let is_done = |it: &Backup| it.is_stored || it.failure.is_some();
    node.wait_for_catalog(CHANGE_TIMEOUT, |catalog| catalog.archive.backups.get(&id).is_some_and(is_done))
        .await;
    let catalog = node.catalog();
    Ok(BackupView::new(&catalog, id, catalog.archive.backups.get(&id).ok_or(Error::Unknown)?))
}

/// The table and the id in the ARN of a backup, an export or an import; the id is absent if nothing can have it.
pub(super) fn parse_arn(arn: &str, kind: &str) -> Result<(TableName, Option<RecordId>), Error> {
    let title = kind[..1].to_uppercase() + &kind[1..];
    let malformed = || invalid(format!("Invalid {title} ARN"));
    let ["arn", partition, service, _, _, resource] = arn.splitn(6, ':').collect::<Vec<_>>()[..] else {
        return Err(malformed());
    };
    let ["table", table, found, id] = resource.split('/').collect::<Vec<_>>()[..] else {
        return Err(malformed());
    };
    let table = TableName::parse(table).ok().filter(|_| found == kind).ok_or_else(malformed)?;
    if (partition, service) != ("aws", "dynamodb") {
        return Err(invalid(format!("Invalid Request: {title}Arn is not valid")));
    }
    table_in_arn(arn).ok_or_else(|| Error::Denied("Access is denied".to_owned()))?;
    Ok((table, id.parse().ok()))
}

/// Finds a backup on which the caller may do the operation.
pub async fn find(caller: &Guarded, arn: &str) -> Result<BackupView, Error> {
    let (table, id) = parse_arn(arn, "backup")?;
    caller.authorize_record(&table, arn)?;
    let catalog = current_catalog(caller.node()).await?;
    let found = id
        .and_then(|id| Some((id, catalog.archive.backups.get(&id)?)))
        .filter(|(_, it)| it.definition.name == table);
    let (id, backup) =
        found.ok_or_else(|| ArchiveFault::BackupNotFound.with(format!("Backup not found: {arn}")))?;
    Ok(BackupView::new(&catalog, id, backup))
}

/// Deletes a backup. Returns it as it was before.
pub async fn delete(caller: &Guarded, arn: &str) -> Result<BackupView, Error> {
    let found = find(caller, arn).await?;
    caller.node().archive_command(ArchiveCommand::DeleteBackup(found.id)).await?;
    Ok(found)
}

/// A page of backups, oldest first, and the ARN of the last if there are more.
pub async fn list(
    caller: &Guarded,
    filter: BackupFilter,
) -> Result<(Vec<BackupView>, Option<String>), Error> {
    let limit = page_size(filter.limit, BACKUPS_MAX)?;
    let after = filter
        .after
        .map(|arn| parse_arn(&arn, "backup")?.1.ok_or_else(|| invalid("Invalid Backup ARN")))
        .transpose()?;
    let catalog = current_catalog(caller.node()).await?;
    let listed = catalog.archive.backups.iter().filter(|(id, backup)| {
        Some(**id) > after
            && filter.times_ms.contains(&id.ms)
            && filter.table.as_ref().is_none_or(|table| *table == backup.definition.name)
            && if backup.expires_ms.is_some() { filter.has_system } else { filter.has_user }
    });
    let mut views: Vec<_> =
        listed.take(limit + 1).map(|(id, backup)| BackupView::new(&catalog, *id, backup)).collect();
    let last = cut_to_page(&mut views, limit).map(BackupView::arn);
    Ok((views, last))
}

/// Turns point-in-time recovery on, for a period, or off.
pub async fn set_recovery(
    caller: &Guarded,
    table: &str,
    period_ms: Option<u64>,
) -> Result<Option<Window>, Error> {
    let (name, node) = (tables::authorize(caller, table)?, caller.node());
    if period_ms.is_some_and(|ms| !(PERIOD_MS_MIN..=ARCHIVE_RETENTION_MS).contains(&ms)) {
        return Err(invalid("point-in-time recovery reaches back for 1 s to 35 days"));
    }
    node.catch_up().await?;
    let table = node.catalog().archivable(&name)?.clone();
    let was_on = table.archiving.recovery.is_some();
    if period_ms.is_some() {
        open_archive(caller, "backups").await?;
    }
    if period_ms.is_some() || was_on {
        node.archive_command(ArchiveCommand::SetRecovery { table: name.clone(), period_ms }).await?;
    }
    let history = node.catalog().tables.get(&table.id).and_then(|table| table.archiving.history);
    // The earliest time that is reported must be one that all partitions have. Without this, it rises once that is known.
    if let Some(history) = history.filter(|_| period_ms.is_some() && !was_on)
        && let Ok(Ok(time_ms)) = timeout(CHANGE_TIMEOUT, node.mark_table(table.id, false)).await
    {
        let _ = node.archive_command(ArchiveCommand::Begun { history, time_ms }).await;
    }
    Ok(history.and_then(|id| Window::new(&node.catalog(), id, node.now_ms())))
}

/// The present window of a table, if it has point-in-time recovery.
pub async fn recovery(caller: &Guarded, table: &str) -> Result<Option<Window>, Error> {
    let table = match tables::find(caller, &tables::parse_name(table)?).await {
        Err(Error::NotFound(_)) => return Err(ArchiveFault::no_table(table).into()),
        found => found?,
    };
    Ok(table.archiving.history.and_then(|id| Window::new(&caller.node().catalog(), id, caller.now_ms())))
}

/// The windows of all tables in the archive, or of those that have had a name: by name, and the newest first.
pub async fn windows(caller: &Guarded, table: Option<&TableName>) -> Result<Vec<Window>, Error> {
    let catalog = current_catalog(caller.node()).await?;
    let named = catalog
        .archive
        .histories
        .iter()
        .filter(|(_, it)| table.is_none_or(|name| it.definition.name == *name));
    let mut windows: Vec<_> =
        named.filter_map(|(id, _)| Window::new(&catalog, *id, caller.now_ms())).collect();
    windows.sort_by_cached_key(|it| {
        (it.history.definition.name.clone(), std::cmp::Reverse((it.is_own, it.history.began_ms)))
    });
    Ok(windows)
}
