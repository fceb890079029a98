//! `restore`: makes new tables from a backup, or from one moment.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::{Value, json};
use watertable_client::{BackupRestore, Client, Kind, MomentRestore, RecoveryWindow, Restore, RestoreStatus};
use watertable_core::model::TableName;

use super::{
    Error, Global, Output,
    backup::{self, POLL_INTERVAL},
    output::{print_json, print_line, progress},
    time::{format_rfc3339, parse_rfc3339},
    view::short_name,
};

#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:
  watertable restore orders --to orders2 --time 2026-05-01T09:30:00Z
  watertable restore orders payments --suffix _old --time 2026-05-01T09:30:00Z    transactions stay whole
  watertable restore --backup before-migration --to orders2
  watertable restore --all                    into a new cluster: all tables, with their settings

A restore makes a new table, and changes no other. It goes on if this command is interrupted.")]
#[command(group = clap::ArgGroup::new("source").required(true))]
pub(super) struct Arguments {
    /// The tables, by the names that they have or had. All are restored to the same moment.
    #[arg(group = "source")]
    tables: Vec<TableName>,
    /// Restore a backup, given by its name, its id or its ARN.
    #[arg(long, group = "source", conflicts_with_all = ["time", "from"])]
    backup: Option<String>,
    /// Restore all tables that have point-in-time recovery, with their settings.
    #[arg(long, group = "source", conflicts_with = "to")]
    all: bool,
    /// Give up the restore or the import into this table, and remove it.
    #[arg(long, group = "source", value_name = "TABLE", conflicts_with_all = ["time", "from", "to", "suffix"])]
    cancel: Option<TableName>,
    /// The moment, as 2026-05-01T09:30:00Z [default: the latest].
    #[arg(long, value_parser = parse_time)]
    time: Option<u64>,
    /// The name of the new table [default: the former name].
    #[arg(long, value_name = "TABLE", conflicts_with = "suffix")]
    to: Option<TableName>,
    /// Append this to the name of each new table.
    #[arg(long, default_value = "", hide_default_value = true, allow_hyphen_values = true)]
    suffix: String,
    /// The cluster that the tables come from, as `backup list` names it.
    #[arg(long, value_name = "CLUSTER")]
    from: Option<String>,
    /// Also restore the stream, time to live, tags, policies and point-in-time recovery.
    #[arg(long)]
    with_settings: bool,
}

fn parse_time(text: &str) -> Result<u64, String> {
    parse_rfc3339(text).ok_or_else(|| {
        "a time has a date and a zone: 2026-05-01T09:30:00Z, 2026-05-01T11:30:00+02:00".to_owned()
    })
}

impl Arguments {
    fn target(&self, source: &str) -> Result<String, Error> {
        let name = self.to.as_ref().map_or_else(|| format!("{source}{}", self.suffix), ToString::to_string);
        TableName::parse(&name).map(|_| name).map_err(|error| Error::Invalid(error.to_string()))
    }
}

pub(super) async fn run(global: &Global, arguments: Arguments) -> Result<(), Error> {
    let (output, client) = (global.output, global.client()?);
    if let Some(table) = &arguments.cancel {
        client.cancel_restore(table).await?;
        return output.print(
            json!({ "tableName": table.as_str(), "cancelled": true }),
            &format!("table {table} is removed"),
        );
    }
    if arguments.tables.len() > 1 && arguments.to.is_some() {
        return Err(Error::Invalid("--to is for one table: give --suffix".to_owned()));
    }
    let (mut restores, mut left_out) = (Vec::new(), Vec::new());
    let with_settings = arguments.with_settings || arguments.all;
    if let Some(text) = &arguments.backup {
        let backup = backup::find(&client, text).await?;
        let target_table_name = arguments.target(&backup.table_name)?;
        restores.push(
            client
                .restore_backup(&BackupRestore {
                    backup_arn: backup.backup_arn,
                    target_table_name,
                    with_settings,
                })
                .await?,
        );
    } else {
        let requests;
        (requests, left_out) = plan(&client, &arguments).await?;
        restores = start(&client, requests, with_settings).await?;
    }
    wait(output, &client, &mut restores).await?;
    report(output, &restores, &left_out)
}

/// The requests for all tables, and the tables of `--all` that cannot be restored to their moment.
async fn plan(client: &Client, arguments: &Arguments) -> Result<(Vec<MomentRestore>, Vec<String>), Error> {
    let request = |source: &str, time_ms, window_id| {
        let (source_table_name, target_table_name) = (source.to_owned(), arguments.target(source)?);
        Ok::<_, Error>(MomentRestore {
            source_table_name,
            target_table_name,
            time_ms,
            window_id,
            ..MomentRestore::default()
        })
    };
    if let ([table], None) = (&arguments.tables[..], &arguments.from) {
        return Ok((vec![request(table.as_str(), arguments.time, None)?], Vec::new()));
    }
    let mut windows = client.recovery_windows(None).await?;
    windows
        .retain(|it| arguments.all || arguments.tables.iter().any(|table| table.as_str() == it.table_name));
    // Under their own names, only the tables of another cluster can be restored.
    let preferred = windows.iter().max_by_key(|it| (it.own != arguments.suffix.is_empty(), it.latest_ms));
    let folder = arguments.from.clone().or(preferred.map(|window| window.folder.clone()));
    windows.retain(|window| Some(&window.folder) == folder.as_ref());
    let (time_ms, chosen, mut left_out) = choose(&windows, arguments.time).ok_or_else(|| {
        Error::Negative(
            "the archive has no such table with point-in-time recovery: see `watertable backup list`"
                .to_owned(),
        )
    })?;
    if let Some(table) = arguments.tables.iter().find(|table| !chosen.contains_key(table.as_str())) {
        return Err(Error::Negative(format!(
            "table {table} cannot be restored to {}: see `watertable backup list`",
            format_rfc3339(time_ms)
        )));
    }
    if chosen.is_empty() {
        return Err(Error::Negative(format!(
            "no table can be restored to {}: see `watertable backup list`",
            format_rfc3339(time_ms)
        )));
    }
    if arguments.all {
        let backups =
            client.list_backups(None).await?.into_iter().filter(|it| Some(&it.folder) == folder.as_ref());
        let has_window = |name: &String| windows.iter().any(|window| window.table_name == *name);
        for table in
            backups.map(|backup| backup.table_name).filter(|name| !has_window(name)).collect::<BTreeSet<_>>()
        {
            eprintln!("table {table} has only backups: restore one with `watertable restore --backup`");
        }
    }
    left_out.retain(|_| arguments.all);
    let requests =
        chosen.into_iter().map(|(name, it)| request(name, Some(time_ms), Some(it.window_id.clone())));
    Ok((requests.collect::<Result<_, _>>()?, left_out))
}

/// The moment, the window of each table that has it, and the tables that may have existed then but have none.
fn choose(
    windows: &[RecoveryWindow],
    time_ms: Option<u64>,
) -> Option<(u64, BTreeMap<&str, &RecoveryWindow>, Vec<String>)> {
    let is_current = |window: &&RecoveryWindow| !window.deleted && !window.interrupted;
    let ends = || windows.iter().map(|window| window.latest_ms);
    let latest_ms = windows.iter().filter(is_current).map(|window| window.latest_ms).min().or(ends().min())?;
    let time_ms = time_ms.unwrap_or(latest_ms);
    // This cluster's own tables can be restored up to the present.
    let has_it = |it: &&RecoveryWindow| {
        it.earliest_ms <= time_ms && (time_ms <= it.latest_ms || it.own && is_current(it))
    };
    let chosen: BTreeMap<_, _> =
        windows.iter().rev().filter(has_it).map(|it| (it.table_name.as_str(), it)).collect();
    let was_gone = |name: &str| {
        windows.iter().find(|it| it.table_name == name).is_some_and(|it| it.deleted && it.latest_ms < time_ms)
    };
    let names: BTreeSet<&str> = windows.iter().map(|window| window.table_name.as_str()).collect();
    let left_out = names
        .into_iter()
        .filter(|name| !chosen.contains_key(name) && !was_gone(name))
        .map(str::to_owned)
        .collect();
    Some((time_ms, chosen, left_out))
}

fn target_of(name: &str) -> Result<TableName, Error> {
    TableName::parse(name).map_err(|error| Error::Invalid(error.to_string()))
}

/// Begins the restores, unless a name is taken. Those that an earlier run has begun go on.
async fn start(
    client: &Client,
    requests: Vec<MomentRestore>,
    with_settings: bool,
) -> Result<Vec<Restore>, Error> {
    let (mut restores, mut due) = (Vec::new(), Vec::new());
    let is_single = requests.len() == 1;
    for request in requests {
        let target = target_of(&request.target_table_name)?;
        match client.describe_table(&target).await {
            Ok(_) => match client.describe_restore(&target).await {
                Ok(it)
                    if Some(it.time_ms) == request.time_ms
                        && it.source_table_name == request.source_table_name
                        && it.failure.is_none() =>
                {
                    restores.push(it)
                }
                _ if is_single => due.push(request), // the cluster says what is wrong
                _ => {
                    return Err(Error::Negative(format!(
                        "table {target} exists, so nothing was restored: give --suffix"
                    )));
                }
            },
            Err(error) if error.is_not_found() => due.push(request),
            Err(error) => return Err(error.into()),
        }
    }
    for batch in due.chunks(16) {
        let started = batch.iter().map(async |request| {
            client.restore_moment(&MomentRestore { with_settings, ..request.clone() }).await
        });
        restores.extend(futures::future::try_join_all(started).await?);
    }
    Ok(restores)
}

async fn wait(output: Output, client: &Client, restores: &mut [Restore]) -> Result<(), Error> {
    let expected = restores.iter().map(|restore| restore.items_expected).sum::<u64>().max(1);
    let bar =
        progress(output, expected, "restoring {bar:30} {human_pos} of about {human_len} items, {eta} left");
    let is_running = |restore: &Restore| restore.status() == RestoreStatus::InProgress;
    loop {
        // The cluster runs a few at a time, the oldest first.
        for restore in restores.iter_mut().filter(|restore| is_running(restore)).take(16) {
            match client.describe_restore(&target_of(&restore.target_table_name)?).await {
                Err(error) if error.kind() == Kind::Unavailable => {}
                described => *restore = described?,
            }
        }
        bar.set_position(restores.iter().map(|restore| restore.items).sum());
        if !restores.iter().any(is_running) {
            bar.finish_and_clear();
            return Ok(());
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

fn report(output: Output, restores: &[Restore], left_out: &[String]) -> Result<(), Error> {
    let mut faults: Vec<String> = left_out
        .iter()
        .map(|table| format!("the archive does not have table {table} at that moment"))
        .collect();
    for restore in restores {
        let Restore { target_table_name: target, source_table_name: source, items, .. } = restore;
        match &restore.failure {
            Some(why) => faults.push(format!("table {target} was not restored: {why}")),
            None if output == Output::Json => {}
            None => print_line(&format!(
                "table {target} has the {items} items of {source} at {}",
                format_rfc3339(restore.time_ms)
            ))?,
        }
    }
    if output == Output::Json {
        print_json(
            &json!({ "restores": restores.iter().map(to_json).collect::<Vec<_>>(), "leftOut": left_out }),
        )?;
    }
    if faults.is_empty() { Ok(()) } else { Err(Error::Negative(faults.join("; "))) }
}

fn to_json(it: &Restore) -> Value {
    json!({
        "tableName": it.target_table_name, "sourceTableName": it.source_table_name, "backupArn": it.backup_arn,
        "timeMs": it.time_ms, "status": short_name("RESTORE_STATUS_", it.status().as_str_name()), "failure": it.failure,
        "items": it.items,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_moment_is_the_latest_that_all_tables_have() {
        let window = |name: &str, earliest_ms, latest_ms, deleted| RecoveryWindow {
            table_name: name.to_owned(),
            earliest_ms,
            latest_ms,
            deleted,
            ..RecoveryWindow::default()
        };
        let windows = [
            window("fast", 10, 99, false),
            window("gone", 10, 50, true),
            window("late", 70, 95, false),
            window("slow", 10, 90, false),
        ];
        let chosen = |time_ms| {
            choose(&windows, time_ms)
                .map(|(ms, chosen, left_out)| (ms, chosen.into_keys().collect::<Vec<_>>(), left_out))
        };
        assert_eq!(chosen(None), Some((90, vec!["fast", "late", "slow"], vec![])));
        assert_eq!(chosen(Some(40)), Some((40, vec!["fast", "gone", "slow"], vec!["late".to_owned()])));
    }
}
