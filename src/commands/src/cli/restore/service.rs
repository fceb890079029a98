//! What a restore brings besides the tables that were asked for: failure tables and access keys. Also names what it leaves
//! behind.

use std::collections::BTreeSet;

use watertable_client::{Client, Code, PlannedTable, Restore, RestorePlan, RestoreQuery, RestoredAccessKeys};
use watertable_core::model::TableName;

use super::{Error, Request, format_rfc3339, table_name};

/// The failure tables of the planned triggers that are not planned themselves.
fn unplanned_failure_tables(plan: &RestorePlan) -> BTreeSet<String> {
    let is_planned = |name: &String| plan.tables.iter().any(|table| table.table_name == *name);
    let names = plan.tables.iter().flat_map(|table| &table.failure_tables);
    names.filter(|name| !is_planned(name)).cloned().collect()
}

/// A failure table gets point-in-time recovery by itself, later than its trigger's table. A restore of an earlier moment does not
/// fail for lack of it.
pub(super) fn pass_over_failure_tables(plan: &mut RestorePlan) {
    let failure_tables = unplanned_failure_tables(plan);
    let left_out = plan.left_out.extract_if(.., |table| failure_tables.contains(&table.table_name));
    plan.passed_over.extend(left_out);
}

async fn exists(client: &Client, table: &TableName) -> Result<bool, Error> {
    match client.describe_table(table).await {
        Ok(_) => Ok(true),
        Err(error) if error.is_not_found() => Ok(false),
        Err(error) => Err(error.into()),
    }
}

/// Adds the failure tables of the planned triggers to a plan. Returns a note for each that cannot be restored.
pub(super) async fn add_failure_tables(
    client: &Client,
    request: &Request,
    query: &RestoreQuery,
    plan: &mut RestorePlan,
) -> Result<Vec<String>, Error> {
    let mut notes = Vec::new();
    for name in unplanned_failure_tables(plan) {
        let target = table_name(&format!("{name}{}", request.suffix))?;
        if exists(client, &target).await? {
            // An undeleted trigger goes on with the table that has its records.
            let is_same_table = plan.own && request.suffix.is_empty() && request.to.is_none();
            let was_restored =
                client.describe_restore(&target).await.is_ok_and(|restore| restore.failure.is_none());
            if !is_same_table && !was_restored {
                notes.push(format!(
                    "the failure table {name} is not restored, because a table {target} exists. The restored triggers write to that table"
                ));
            }
            continue;
        }
        if query.window_id.is_some() {
            notes
                .push(format!("the failure table {name} is not restored, because --window is for one table"));
            continue;
        }
        // All tables need one moment. In an earlier state of the failure table, a record may be neither failed nor due.
        let table_names =
            plan.tables.iter().map(|table| table.table_name.clone()).chain([name.clone()]).collect();
        let from = query.from.clone().or_else(|| Some(plan.cluster.clone()));
        match client.plan_restore(&RestoreQuery { table_names, from, ..query.clone() }).await {
            Ok(wider) => plan.tables = wider.tables,
            Err(error) if matches!(error.code(), Code::FailedPrecondition | Code::NotFound) => notes.push(format!(
                "the failure table {name} is not restored: {error}. Create {target} before you resume its trigger"
            )),
            Err(error) => return Err(error.into()),
        }
    }
    Ok(notes)
}

/// Refuses a plan that takes a table which an earlier restore has made without the triggers and consumers of its source.
///
/// An operator who has forgotten `--with-triggers` deletes the new table, and repeats the command with the flag. The deleted
/// table is then the newest in the archive, but it has no triggers to bring.
pub(super) async fn refuse_source_without_readers(
    client: &Client,
    query: &RestoreQuery,
    plan: &RestorePlan,
) -> Result<(), Error> {
    let has_chosen_source = query.from.is_some() || query.window_id.is_some() || query.time_ms.is_some();
    if has_chosen_source || !query.keeps_names || !plan.own {
        return Ok(());
    }
    for table in plan.tables.iter().filter(|table| reader_labels(table).is_empty()) {
        let Some(original) = plan_of_earlier_restore(client, &table.table_name).await? else { continue };
        let Some(source) = original.tables.first() else { continue };
        let readers = reader_labels(source);
        if readers.is_empty() {
            continue;
        }
        let flags = if original.own {
            format!("--window {} --time {}", source.window_id, format_rfc3339(source.time_ms))
        } else {
            format!("--from {}", original.cluster)
        };
        return Err(Error::Negative(format!(
            "nothing was restored: the newest table {} in the archive was itself restored without --with-triggers, so it lacks {}. \
             To restore its source with them, add `{flags}`. To restore the newest table with its later writes, use --with-settings \
             instead of --with-triggers",
            table.table_name,
            readers.join(", "),
        )));
    }
    Ok(())
}

fn reader_labels(table: &PlannedTable) -> Vec<String> {
    let triggers = table.triggers.iter().map(|name| format!("trigger {name}"));
    let consumers = table.consumers.iter().map(|name| format!("consumer {name}"));
    triggers.chain(consumers).collect()
}

/// The plan that would repeat the restore which has made a table without `--with-triggers`. `None`: there was no such restore,
/// or the archive no longer has its source.
async fn plan_of_earlier_restore(client: &Client, table: &str) -> Result<Option<RestorePlan>, Error> {
    let restore = match client.describe_restore(&table_name(table)?).await {
        Ok(restore) => restore,
        Err(error) if error.is_not_found() => return Ok(None),
        Err(error) => return Err(error.into()),
    };
    // A table that was restored under another name is a copy, which is not meant to have the triggers.
    let is_copy = restore.source_table_name != table;
    if is_copy || restore.with_triggers || restore.failure.is_some() || restore.window_id.is_empty() {
        return Ok(None);
    }
    let query = RestoreQuery {
        table_names: vec![restore.source_table_name],
        time_ms: Some(restore.time_ms),
        window_id: Some(restore.window_id),
        ..RestoreQuery::default()
    };
    match client.plan_restore(&query).await {
        Ok(plan) => Ok(Some(plan)),
        Err(error)
            if matches!(error.code(), Code::FailedPrecondition | Code::NotFound | Code::InvalidArgument) =>
        {
            Ok(None)
        }
        Err(error) => Err(error.into()),
    }
}

/// Names the tables and the access keys that a restore of this plan leaves behind.
pub(super) fn notes_on_plan(plan: &RestorePlan, is_of_all: bool, with_keys: bool) -> Vec<String> {
    let without_backup = plan.without_backup.iter().filter(|_| is_of_all);
    let mut notes: Vec<String> =
        without_backup.map(|name| format!("table {name} has no backup, so it is not restored")).collect();
    if plan.access_keys > 0 && !with_keys {
        notes.push(format!(
            "access keys are not restored without --with-keys: that cluster has {} more",
            plan.access_keys
        ));
    }
    if plan.unarchived_access_keys > 0 {
        notes.push(format!(
            "access keys cannot be restored: the archive had no key, so it lacks the {} of that cluster. Create new ones",
            plan.unarchived_access_keys
        ));
    }
    notes
}

/// The fault of a restore that goes on without the triggers that are asked for now.
pub(super) fn ignored_triggers(restore: &Restore, is_earlier: bool) -> Option<String> {
    let why = if is_earlier {
        "it was restored earlier, without --with-triggers"
    } else {
        "its restore was begun without --with-triggers"
    };
    let is_ignored = restore.failure.is_none() && !restore.with_triggers;
    is_ignored.then(|| {
        format!(
            "table {} lacks its triggers and consumers: {why}. Delete the table, and restore it again",
            restore.target_table_name
        )
    })
}

/// Restores the access keys of a cluster or a folder.
pub(super) async fn restore_keys(client: &Client, from: &str) -> Result<RestoredAccessKeys, String> {
    let restored = client.restore_access_keys(from).await;
    restored.map_err(|error| format!("the restore of the access keys has not succeeded: {error}"))
}
