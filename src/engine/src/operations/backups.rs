//! Backups, and the setting of point-in-time recovery.

use std::{
    ops::{Range, RangeInclusive},
    sync::Arc,
    time::Duration,
};

use tokio::time::timeout;
use watertable_core::{
    catalog::{
        Catalog, TableStatus,
        archive::{ArchiveCommand, ArchiveFault, Backup, Cut, History, ManifestKind, RecordId, Size},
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
/// How long a request waits for a look at the store, such as this node's first at other clusters' records.
const DISCOVERY_TIMEOUT: Duration = Duration::from_secs(3);
/// How long a request waits for the store to take a probe.
const PROBE_TIMEOUT: Duration = Duration::from_secs(1);

/// A backup, with what the catalog knows of its progress.
pub struct BackupView {
    pub id: RecordId,
    pub backup: Backup,
    pub size: Size,
    /// About how many items are still to be copied.
    pub items_left: u64,
    /// Whether this cluster has made it.
    pub is_own: bool,
    /// What it waits for, while it is being created.
    pub waits_for: Option<String>,
}

impl BackupView {
    /// A backup that has a flaw shows that as its failure.
    fn new(node: &Node, catalog: &Catalog, id: RecordId, backup: &Backup) -> Self {
        let (size, items_left) = backup
            .cut
            .recipe
            .as_ref()
            .map_or_else(|| catalog.archive.size(backup.cut.history), |it| (it.size, 0));
        let flaw = catalog.archive.flaws_of_backup(backup).find(|flaw| flaw.is_fatal() && backup.is_stored);
        let failure = backup.failure.clone().or(flaw.map(ToString::to_string));
        let waits_for =
            (!backup.is_stored && failure.is_none()).then(|| waits_for(node, catalog, &backup.cut));
        let is_own = backup.folder == catalog.archive.folder;
        Self { id, backup: Backup { failure, ..backup.clone() }, size, items_left, is_own, waits_for }
    }

    pub fn arn(&self) -> String {
        self.id.arn(&self.backup.definition.name, "backup")
    }
}

/// What keeps a cut from being in the store.
pub(super) fn waits_for(node: &Node, catalog: &Catalog, cut: &Cut) -> String {
    let archive = &catalog.archive;
    node.archive_failure().unwrap_or_else(|| match archive.loss(cut.history) {
        _ if cut.recipe.is_some() => "the store to confirm it".to_owned(),
        Some(loss) if archive.is_healing(cut.history) => {
            format!("a new copy of the table, as {}", loss.cause)
        }
        _ if archive.restorable(cut.history).is_none() => "the first copy of the table".to_owned(),
        _ => "all partitions of the table to archive its moment".to_owned(),
    })
}

/// The times to which a table can be restored.
#[derive(Clone)]
pub struct Window {
    pub id: HistoryId,
    pub history: History,
    pub times_ms: RangeInclusive<u64>,
    /// Whether the archive has the first copy of the table. Until then, a restore waits.
    pub is_ready: bool,
    /// Whether it can be restored without this cluster; `None`: the cluster's format does not tell.
    pub is_stored: Option<bool>,
    pub is_own: bool,
    pub size: Size,
    /// Why the moments after it cannot be restored, if a flaw ends it.
    pub flaw: Option<String>,
}

impl Window {
    /// The windows of a history, the latest first. While a history in use is copied anew, the first is not ready.
    fn all_of(catalog: &Catalog, id: HistoryId, now_ms: u64) -> Vec<Self> {
        let archive = &catalog.archive;
        let Some((history, whole)) = archive.histories.get(&id).zip(archive.window(id, now_ms)) else {
            return Vec::new();
        };
        let loss = archive.loss(id);
        let window = |times_ms: RangeInclusive<u64>| Self {
            id,
            history: history.clone(),
            flaw: loss
                .as_ref()
                .filter(|it| times_ms.end() < it.times_ms.start())
                .map(|it| it.cause.to_string()),
            is_ready: archive.restorable(id).is_some(),
            is_stored: (catalog.format >= format::STORED_WINDOWS)
                .then(|| history.folder != archive.folder || archive.stored_windows.contains(&id)),
            is_own: history.folder == archive.folder,
            size: archive.size(id).0,
            times_ms,
        };
        let mut windows: Vec<Self> = archive.intact_windows(id, now_ms).into_iter().map(window).collect();
        if archive.open_history(id).is_some() && windows.first().is_none_or(|latest| latest.flaw.is_some()) {
            let begins_ms = now_ms.max(*whole.end());
            windows.insert(0, Self { is_ready: false, flaw: None, ..window(begins_ms..=begins_ms) });
        }
        windows
    }

    fn latest(catalog: &Catalog, id: HistoryId, now_ms: u64) -> Option<Self> {
        Self::all_of(catalog, id, now_ms).into_iter().next()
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

/// Why this node's lists may lack records of a kind: the manifests that it cannot read, or has not read yet.
pub fn unreadable(caller: &Guarded, kind: ManifestKind) -> Vec<String> {
    let node = caller.node();
    match node.archive().discovery().filter(|_| node.has_discovered()) {
        Some(discovery) => {
            discovery.unreadable.into_iter().filter(|((_, it), _)| *it == kind).map(|(_, why)| why).collect()
        }
        None => vec![NOT_READ.to_owned()],
    }
}

pub(super) const NOT_READ: &str = "the folders of other clusters have not been read yet";

/// Tries the store. Errors: `Invalid` if it refuses, and `Unavailable` if it may take objects later.
async fn probe(node: &Node, limit: Duration) -> Result<(), Error> {
    node.probe_archive(limit).await.map_err(|error| {
        let why = format!("node {} cannot use the archive: {error}", node.id());
        if matches!(error, objects::Error::Unavailable(_)) { Error::unavailable(why) } else { invalid(why) }
    })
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
pub fn require_archive(caller: &Guarded, feature: &str) -> Result<(), Error> {
    home_for(caller.node(), feature).map(drop)
}

/// Makes sure that the cluster has a folder in an archive. `feature`: what needs it.
pub(super) async fn open_archive(caller: &Guarded, feature: &str) -> Result<(), Error> {
    let node = caller.node();
    node.catch_up().await?;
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

/// Begins a new folder in the archive. What the old one has can still be restored, if the store has it, and streams go on reading
/// from it.
pub async fn reset(caller: &Guarded) -> Result<(), Error> {
    let node = caller.node();
    node.catch_up().await?;
    let home = home_for(node, "backups")?;
    let replaces = node.catalog().archive.folder.clone();
    // In doubt, no record is given up.
    let is_gone = replaces.is_empty()
        || matches!(
            timeout(DISCOVERY_TIMEOUT, node.read_marker(&replaces)).await,
            Ok(Err(objects::Error::Missing(_) | objects::Error::NoBucket(_)))
        );
    node.reopen_archive(replaces, home, "the archive was reset", !is_gone).await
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
    require_archive(caller, "backups")?;
    // A store that is down is waited for.
    if let Err(refusal @ Error::Invalid(_)) = probe(node, PROBE_TIMEOUT).await {
        return Err(refusal);
    }
    open_archive(caller, "backups").await?;
    let id = new_id(node);
    node.archive_command(ArchiveCommand::CreateBackup { id, table, name }).await?;
    let is_done = |it: &Backup| it.is_stored || it.failure.is_some();
    node.wait_for_catalog(CHANGE_TIMEOUT, |catalog| catalog.archive.backups.get(&id).is_some_and(is_done))
        .await;
    let catalog = node.catalog();
    Ok(BackupView::new(node, &catalog, id, catalog.archive.backups.get(&id).ok_or(Error::Unknown)?))
}

/// The table and the id in the ARN of a backup, an export or an import; the id is absent if nothing can have it.
pub(super) fn parse_arn(arn: &str, kind: &str) -> Result<(TableName, Option<RecordId>), Error> {
    let title = kind[..1].to_uppercase() + &kind[1..];
    let malformed = || invalid(format!("Invalid {title} ARN"));
    let ["arn", _, _, _, _, resource] = arn.splitn(6, ':').collect::<Vec<_>>()[..] else {
        return Err(malformed());
    };
    let ["table", table, found, id] = resource.split('/').collect::<Vec<_>>()[..] else {
        return Err(malformed());
    };
    let table = TableName::parse(table).ok().filter(|_| found == kind).ok_or_else(malformed)?;
    if table_in_arn(arn).is_none() {
        return Err(invalid(format!("Invalid Request: {title}Arn is not valid")));
    }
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
    if found.is_none() && !caller.node().has_discovered() {
        return Err(Error::unavailable(NOT_READ));
    }
    let (id, backup) = found.ok_or_else(|| {
        let unreadable = unreadable(caller, ManifestKind::Backups).pop();
        let doubt = unreadable.map(|why| format!(". It may be in a manifest that cannot be read: {why}"));
        ArchiveFault::BackupNotFound.with(format!("Backup not found: {arn}{}", doubt.unwrap_or_default()))
    })?;
    Ok(BackupView::new(caller.node(), &catalog, id, backup))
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
    let mut views: Vec<_> = listed
        .take(limit + 1)
        .map(|(id, backup)| BackupView::new(caller.node(), &catalog, *id, backup))
        .collect();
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
        require_archive(caller, "backups")?;
        if !was_on {
            probe(node, PROBE_TIMEOUT).await?;
        }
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
        // A table that is deleted before the catalog has heard of its leaders is not archived to its end.
        let is_new =
            |it: &Catalog| it.table(&name).is_some_and(|table| it.status(table) == TableStatus::Creating);
        node.wait_for_catalog(CHANGE_TIMEOUT / 2, |catalog| !is_new(catalog)).await;
    }
    Ok(history.and_then(|id| Window::latest(&node.catalog(), id, node.now_ms())))
}

/// The present window of a table, if it has point-in-time recovery.
pub async fn recovery(caller: &Guarded, table: &str) -> Result<Option<Window>, Error> {
    let table = match tables::find(caller, &tables::parse_name(table)?).await {
        Err(Error::NotFound(_)) => return Err(ArchiveFault::no_table(table).into()),
        found => found?,
    };
    Ok(table.archiving.history.and_then(|id| Window::latest(&caller.node().catalog(), id, caller.now_ms())))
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
        named.flat_map(|(id, _)| Window::all_of(&catalog, *id, caller.now_ms())).collect();
    windows.sort_by_cached_key(|it| {
        (it.history.definition.name.clone(), std::cmp::Reverse((it.is_own, it.history.began_ms)))
    });
    Ok(windows)
}
