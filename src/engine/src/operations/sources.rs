//! Plans what a restore brings back. `Catalog::choose_sources` decides; this reads the archive for it, and asks tables in use for
//! their present moment.

use std::{collections::BTreeMap, time::Duration};

use futures::{StreamExt, stream};
use tokio::time::{sleep, timeout};
use watertable_core::{
    catalog::{
        Catalog,
        archive::{End, ManifestKind, NoSource, Service, Source, SourceQuery, Sources},
    },
    model::{
        TableName,
        id::{HistoryId, TableId},
    },
    stream::{CLOCK_OFFSET_MS_MAX, label_of},
};

use super::{
    backups::NOT_READ,
    invalid,
    tables::{self, CHANGE_TIMEOUT},
};
use crate::{
    backups::{discover, service_in},
    guard::Guarded,
    node::{Error, Node},
};

/// How many tables are asked for their moment at once.
const MARKS_MAX: usize = 64;
/// The earliest time that DynamoDB's protocol reports is a whole second, which may be still to come.
const WAIT_MS_MAX: u64 = 1000;
/// How long a plan waits for a part of the archive that it can do without.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(2);

/// What is to be restored; see [`SourceQuery`].
pub struct SourceRequest {
    pub tables: Vec<String>,
    pub time_ms: Option<u64>,
    pub from: Option<String>,
    pub window: Option<HistoryId>,
    pub keeps_names: bool,
    pub prefers_successor: bool,
}

/// What a restore would bring back; see [`Sources`].
pub struct RestorePlan {
    pub cluster: String,
    pub is_own: bool,
    pub tables: Vec<PlannedTable>,
    pub left_out: Vec<(TableName, String)>,
    pub passed_over: Vec<(TableName, String)>,
    /// The tables of that cluster that its archive does not have.
    pub without_backup: Vec<TableName>,
    /// How many access keys of that cluster do not exist here.
    pub access_keys: u64,
    /// How many it had that the archive lacks.
    pub unarchived_access_keys: u64,
}

pub struct PlannedTable {
    pub name: TableName,
    pub window: HistoryId,
    pub folder: String,
    pub time_ms: u64,
    /// About how many items it has now, or had last.
    pub items: u64,
    /// What a person should know of its moment.
    pub note: Option<String>,
    /// The id that it has or had in its cluster.
    source: TableId,
    /// The names of its triggers and consumers, and the failure tables of the triggers.
    pub triggers: Vec<String>,
    pub consumers: Vec<String>,
    pub failure_tables: Vec<TableName>,
}

/// Plans a restore. Changes no table.
pub async fn plan(caller: &Guarded, request: SourceRequest) -> Result<RestorePlan, Error> {
    let SourceRequest { tables, time_ms, from, window, keeps_names, prefers_successor } = request;
    let node = caller.node();
    if tables.is_empty() {
        caller.authorize_listing_backups()?;
    }
    if window.is_some() && tables.len() != 1 {
        return Err(invalid("a window is that of one table"));
    }
    let tables = tables.iter().map(|table| tables::authorize(caller, table)).collect::<Result<_, _>>()?;
    if let Some(early_ms) =
        time_ms.and_then(|ms| ms.checked_sub(node.now_ms())).filter(|ms| *ms <= WAIT_MS_MAX)
    {
        sleep(Duration::from_millis(early_ms + 1)).await;
    }
    node.catch_up().await?;
    let query = SourceQuery {
        tables,
        time_ms,
        from,
        window,
        keeps_names,
        prefers_successor,
        ..SourceQuery::default()
    };
    if time_ms.is_none() {
        wait_for_deletions(node, &query).await?;
    }
    let Sources { cluster, is_own, tables, left_out, passed_over } = choose(node, query).await?;
    let tables = with_moments(node, tables).await?;
    Ok(RestorePlan {
        cluster,
        is_own,
        tables,
        left_out,
        passed_over,
        without_backup: Vec::new(),
        access_keys: 0,
        unarchived_access_keys: 0,
    })
}

/// Adds to a plan what the archive has besides the tables. If that cannot be read, the restore will say so.
pub async fn describe_service(caller: &Guarded, plan: &mut RestorePlan) {
    let node = caller.node();
    let mut by_age: Vec<&mut PlannedTable> = plan.tables.iter_mut().collect();
    by_age.sort_by_key(|table| table.time_ms);
    let mut services: BTreeMap<String, Option<Service>> = BTreeMap::new();
    for table in by_age {
        if !services.contains_key(&table.folder) {
            let read = timeout(LOOKUP_TIMEOUT, service_in(node, &table.folder)).await;
            services.insert(table.folder.clone(), read.ok().and_then(Result::ok).flatten());
        }
        let Some(service) = &services[&table.folder] else { continue };
        if let Some(readers) = service.readers.get(&table.source) {
            table.triggers = readers.trigger_names();
            table.consumers = readers.consumers.keys().cloned().collect();
            table.failure_tables = readers.failure_tables().into_iter().collect();
        }
        // The folder of the newest table counts. Only a caller who may list all backups learns of other tables.
        if caller.authorize_listing_backups().is_ok() {
            let catalog = node.catalog();
            plan.without_backup = service.without_backup.iter().cloned().collect();
            plan.access_keys = service
                .keys
                .keys()
                .filter(|id| !plan.is_own && !catalog.access_keys.contains_key(*id))
                .count() as u64;
            plan.unarchived_access_keys = service.keys_left_out.filter(|_| !plan.is_own).unwrap_or(0);
        }
    }
}

/// The last moment of a deleted table is known once the archive has all its changes.
async fn wait_for_deletions(node: &Node, query: &SourceQuery) -> Result<(), Error> {
    let deleting = |catalog: &Catalog| {
        let histories = catalog.archive.open_histories().map(|(_, history)| history);
        let mut names = histories.filter(|it| it.end == Some(End::Deleting)).map(|it| &it.definition.name);
        names.find(|name| query.tables.is_empty() || query.tables.contains(*name)).cloned()
    };
    node.wait_for_catalog(CHANGE_TIMEOUT, |catalog| deleting(catalog).is_none()).await;
    deleting(&node.catalog()).map_or(Ok(()), |name| {
        Err(Error::unavailable(format!("the last changes of the deleted table {name} are not archived yet")))
    })
}

/// Reads the other folders anew, unless they cannot matter.
async fn choose(node: &Node, query: SourceQuery) -> Result<Sources, Error> {
    let choose = |unreadable| {
        node.catalog().choose_sources(&SourceQuery { unreadable, now_ms: node.now_ms(), ..query.clone() })
    };
    if query.window.is_none() {
        // A lost cluster may have the tables that are meant. If the store is down, the records that are known must do.
        drop(timeout(LOOKUP_TIMEOUT, discover(node, false)).await);
    }
    let chosen = match choose([(String::new(), NOT_READ.to_owned())].into_iter().collect()) {
        Err(NoSource::Unreadable(_)) => None,
        Err(_) if query.window.is_some() => None,
        chosen => Some(chosen),
    };
    let chosen = match chosen {
        Some(chosen) => chosen,
        None => {
            let unreadable = discover(node, true).await?.unreadable.into_iter();
            let of_tables = unreadable.filter(|((_, kind), _)| *kind == ManifestKind::Tables);
            choose(of_tables.map(|((folder, _), why)| (folder, why)).collect::<BTreeMap<_, _>>())
        }
    };
    chosen.map_err(|(NoSource::Refused(refusal) | NoSource::Unreadable(refusal))| refusal.into())
}

/// The present moment of a table in use: it has every write that was acknowledged before this call. `Err`: the table does not say,
/// and this is the latest that the archive has. A partition may be lost: that is when a restore is needed.
pub(super) async fn present_ms(node: &Node, id: HistoryId) -> Result<u64, u64> {
    let catalog = node.catalog();
    let archived_ms = catalog.archive.window(id, node.now_ms()).map_or(0, |window| *window.end());
    let history = catalog.archive.open_history(id).ok_or(archived_ms)?;
    let marked = timeout(CHANGE_TIMEOUT / 2, node.mark_table(history.definition.table, false)).await;
    marked.ok().and_then(Result::ok).map(|ms| ms.max(archived_ms)).ok_or(archived_ms)
}

/// Gives the tables in use one moment.
async fn with_moments(node: &Node, sources: Vec<Source>) -> Result<Vec<PlannedTable>, Error> {
    let in_use: Vec<HistoryId> =
        sources.iter().filter(|it| it.time_ms.is_none()).map(|it| it.history).collect();
    let asked: Vec<_> = in_use.iter().map(|id| present_ms(node, *id)).collect();
    let moments: Vec<Result<u64, u64>> = stream::iter(asked).buffered(MARKS_MAX).collect().await;
    let silent_ms = moments.iter().filter_map(|moment| moment.err()).min();
    // A restore raises the stamps of its table to its moment, so stamps that are ahead must not spread.
    let true_ms_max = node.now_ms() + CLOCK_OFFSET_MS_MAX;
    let newest_ms =
        |limit_ms| moments.iter().filter_map(|moment| moment.ok()).filter(|ms| *ms <= limit_ms).max();
    let present: BTreeMap<HistoryId, Result<u64, u64>> =
        in_use.into_iter().zip(moments.iter().copied()).collect();
    let catalog = node.catalog();
    let plan = |Source { table, history: window, time_ms }: Source| {
        let is_ahead = present.get(&window).is_some_and(|moment| moment.is_ok_and(|ms| ms > true_ms_max));
        let time_ms =
            time_ms.or(silent_ms).or_else(|| newest_ms(if is_ahead { u64::MAX } else { true_ms_max }))?;
        let history = catalog.archive.histories.get(&window)?;
        let note = match (present.get(&window), history.landmark_at(time_ms)) {
            (Some(Err(_)), _) => {
                Some("it does not respond, so this is the latest moment in the archive".to_owned())
            }
            (_, Some(it)) => Some(format!("a clock had run ahead, so it is as of {}Z", label_of(it.time_ms))),
            _ if history.has_forgotten_settings(time_ms) => {
                Some("its settings have changed too often since: only later ones can be restored".to_owned())
            }
            _ => matches!(history.end, Some(End::Deleted)).then(|| "it was deleted".to_owned()),
        };
        let items = catalog.archive.size(window).0.items;
        Some(PlannedTable {
            name: table,
            window,
            folder: history.folder.clone(),
            time_ms,
            items,
            note,
            source: history.definition.table,
            triggers: Vec::new(),
            consumers: Vec::new(),
            failure_tables: Vec::new(),
        })
    };
    sources
        .into_iter()
        .map(plan)
        .collect::<Option<_>>()
        .ok_or_else(|| Error::unavailable("the archive has just changed"))
}
