//! Plans what a restore brings back. `Catalog::choose_sources` decides; this reads the archive for it, and asks tables in use for
//! their present moment.

use std::{collections::BTreeMap, time::Duration};

use futures::{StreamExt, stream};
use tokio::time::{sleep, timeout};
use watertable_core::{
    catalog::{
        Catalog,
        archive::{End, ManifestKind, NoSource, Source, SourceQuery, Sources},
    },
    model::{TableName, id::HistoryId},
    stream::{CLOCK_OFFSET_MS_MAX, label_of},
    tree::CollectTree,
};

use super::{
    backups::NOT_READ,
    invalid,
    tables::{self, CHANGE_TIMEOUT},
};
use crate::{
    backups::discover,
    guard::Guarded,
    node::{Error, Node},
};

/// How many tables are asked for their moment at once.
const MARKS_MAX: usize = 64;
/// The earliest time that DynamoDB's protocol reports is a whole second, which may be still to come.
const WAIT_MS_MAX: u64 = 1000;

/// What is to be restored; see [`SourceQuery`].
pub struct SourceRequest {
    pub tables: Vec<String>,
    pub time_ms: Option<u64>,
    pub from: Option<String>,
    pub window: Option<HistoryId>,
    pub keeps_names: bool,
}

/// What a restore would bring back; see [`Sources`].
pub struct RestorePlan {
    pub cluster: String,
    pub is_own: bool,
    pub tables: Vec<PlannedTable>,
    pub left_out: Vec<(TableName, String)>,
    pub passed_over: Vec<(TableName, String)>,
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
}

/// Plans a restore. Changes no table.
pub async fn plan(caller: &Guarded, request: SourceRequest) -> Result<RestorePlan, Error> {
    let SourceRequest { tables, time_ms, from, window, keeps_names } = request;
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
    let query = SourceQuery { tables, time_ms, from, window, keeps_names, ..SourceQuery::default() };
    if time_ms.is_none() {
        wait_for_deletions(node, &query).await?;
    }
    let Sources { cluster, is_own, tables, left_out, passed_over } = choose(node, query).await?;
    Ok(RestorePlan { cluster, is_own, tables: with_moments(node, tables).await?, left_out, passed_over })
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
    let chosen = match choose([(String::new(), NOT_READ.to_owned())].into_iter().collect_tree()) {
        Err(NoSource::Unreadable(_)) => None,
        Err(_) if query.window.is_some() => None,
        chosen => Some(chosen),
    };
    let chosen = match chosen {
        Some(chosen) => chosen,
        None => {
            let unreadable = discover(node, true).await?.unreadable.into_iter();
            let of_tables = unreadable.filter(|((_, kind), _)| *kind == ManifestKind::Tables);
            choose(of_tables.map(|((folder, _), why)| (folder, why)).collect_tree::<BTreeMap<_, _>>())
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
        in_use.into_iter().zip(moments.iter().copied()).collect_tree();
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
        Some(PlannedTable { name: table, window, folder: history.folder.clone(), time_ms, items, note })
    };
    sources
        .into_iter()
        .map(plan)
        .collect::<Option<_>>()
        .ok_or_else(|| Error::unavailable("the archive has just changed"))
}
