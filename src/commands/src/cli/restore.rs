//! `restore`: makes new tables from a backup, or from one moment.

mod report;
mod service;

use std::{collections::BTreeSet, time::Duration};

use serde_json::{Value, json};
use watertable_client::{
    Backup, BackupRestore, Client, Kind, MomentRestore, PlannedTable, Restore, RestorePlan, RestoreQuery,
    RestoreStatus, UnplannedTable,
};
use watertable_core::{catalog::archive::cluster_of, model::TableName};

use self::report::{Outcome, print_notes, report};
use super::{
    Error, Global, Output,
    backup::{self, POLL_INTERVAL, Waiting},
    output::{print_json, print_line, progress},
    time::{self, format_rfc3339},
};

/// The time of a planned table whose moment the node chooses as the restore begins.
const LATEST: u64 = u64::MAX;

#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:
  watertable restore orders --to orders2 --time 2026-05-01T09:30:00Z
  watertable restore orders payments --suffix _old --time 2026-05-01T09:30:00Z    transactions stay whole
  watertable restore --backup before-migration --to orders2
  watertable restore --all --with-triggers --with-keys    into a new cluster: all that an archive with a key has
  watertable restore users --with-triggers    undo the deletion of a table
  watertable restore --all --dry-run          show the cluster, the tables and the point in time

A restore creates a new table, and never overwrites or changes an existing one. To take a restore back, delete the new table.
The command names everything that it does not bring back.
The cluster continues the restore if this command is interrupted.
If the archive has matching tables of several clusters, the command lists them and restores nothing: choose with --from.")]
#[command(group = clap::ArgGroup::new("source").required(true))]
pub(super) struct Arguments {
    /// The tables, by the names that they have or had. All are restored to the same point in time.
    #[arg(group = "source")]
    tables: Vec<TableName>,
    /// Restore a backup, given by its name, its id or its ARN.
    #[arg(long, group = "source", conflicts_with_all = ["time", "from", "window"])]
    backup: Option<String>,
    /// Restore all tables that have point-in-time recovery, with their settings.
    #[arg(long, group = "source", conflicts_with = "to")]
    all: bool,
    /// Cancel the restore or import into this table, and delete the unfinished table. Its source is kept, so you can start
    /// again.
    #[arg(long, group = "source", value_name = "TABLE", conflicts_with_all = ["time", "from", "to", "suffix", "window", "dry_run"])]
    cancel: Option<TableName>,
    /// The point in time to restore to, like 2026-05-01T09:30:00Z [default: the latest].
    #[arg(long, value_parser = parse_time)]
    time: Option<u64>,
    /// The name of the new table [default: the former name].
    #[arg(long, value_name = "TABLE", conflicts_with = "suffix")]
    to: Option<TableName>,
    /// Append this to the name of each new table.
    #[arg(long, default_value = "", hide_default_value = true, allow_hyphen_values = true)]
    suffix: String,
    /// The id of the cluster that the tables come from, or one of its folders as `backup list` names it.
    #[arg(long, value_name = "CLUSTER")]
    from: Option<String>,
    /// The recovery window to restore from, by its id in `backup list --output json`. The restore is attempted even if the
    /// window is reported as damaged.
    #[arg(long, value_name = "ID", conflicts_with = "all")]
    window: Option<String>,
    /// Also restore the stream, time to live, tags and point-in-time recovery. The table's policy is always restored.
    #[arg(long)]
    with_settings: bool,
    /// Also restore the settings, the triggers and consumers, and the failure tables of the triggers. The triggers are paused
    /// until `trigger resume`. Each trigger and consumer first gets the changes that were still due for it.
    #[arg(long, conflicts_with = "cancel")]
    with_triggers: bool,
    /// Also restore the access keys of the source cluster, with their secrets and policies. Existing keys stay as they are. If
    /// this cluster had no key, all later commands need one.
    #[arg(long, conflicts_with = "cancel")]
    with_keys: bool,
    /// Show what would be restored, and change nothing.
    #[arg(long)]
    dry_run: bool,
}

/// What is restored, and under which names.
pub(super) struct Request {
    pub selection: Selection,
    pub to: Option<TableName>,
    pub suffix: String,
    pub with_settings: bool,
    pub with_triggers: bool,
    pub with_keys: bool,
    /// Whether a cluster that has succeeded all others is beyond doubt.
    pub prefers_successor: bool,
}

pub(super) enum Selection {
    /// By its name, its id or its ARN.
    Backup(String),
    /// No tables: all.
    Moment { tables: Vec<TableName>, time_ms: Option<u64>, from: Option<String>, window: Option<String> },
}

/// What the cluster has chosen.
pub(super) struct Plan {
    pub tables: RestorePlan,
    backup_arn: Option<String>,
    /// What is left behind, besides what each restore will name.
    notes: Vec<String>,
}

pub(super) fn parse_time(text: &str) -> Result<u64, String> {
    time::parse_time(text).ok_or_else(|| {
        "a time has a date and a zone: 2026-05-01T09:30:00Z, 2026-05-01T11:30:00+02:00; or it is an age: 5m".to_owned()
    })
}

pub(super) fn table_name(name: &str) -> Result<TableName, Error> {
    TableName::parse(name).map_err(|error| Error::Invalid(error.to_string()))
}

impl Request {
    fn target(&self, source: &str) -> Result<TableName, Error> {
        // A failure table that comes with a table keeps its name.
        let is_named = match &self.selection {
            Selection::Moment { tables, .. } => tables.iter().any(|table| table.as_str() == source),
            Selection::Backup(_) => true,
        };
        self.to
            .clone()
            .filter(|_| is_named)
            .map_or_else(|| table_name(&format!("{source}{}", self.suffix)), Ok)
    }
}

pub(super) async fn run(global: &Global, arguments: Arguments) -> Result<(), Error> {
    let (output, client) = (global.output, global.client()?);
    let Arguments {
        tables,
        backup,
        all,
        cancel,
        time,
        to,
        suffix,
        from,
        window,
        with_settings,
        with_triggers,
        with_keys,
        dry_run,
    } = arguments;
    if let Some(table) = &cancel {
        client.cancel_restore(table).await?;
        return output.print(
            json!({ "tableName": table.as_str(), "cancelled": true }),
            &format!("table {table} is removed"),
        );
    }
    if tables.len() > 1 && to.is_some() {
        return Err(Error::Invalid("--to is for one table: give --suffix".to_owned()));
    }
    let selection = backup
        .map_or(Selection::Moment { tables, time_ms: time, from: from.clone(), window }, Selection::Backup);
    let with_settings = with_settings || with_triggers || all;
    let request =
        Request { selection, to, suffix, with_settings, with_triggers, with_keys, prefers_successor: false };
    let plan = plan(&client, &request).await?;
    if dry_run {
        return plan.show(output, &request);
    }
    plan.announce();
    let (mut restores, earlier) = start(&client, &request, &plan).await?;
    if let Some(table) = earlier.first().filter(|_| !all && !with_keys && earlier.len() == restores.len()) {
        return Err(Error::Negative(format!(
            "table {table} exists: it was restored earlier. Give --suffix or --to"
        )));
    }
    wait(output, &client, &mut restores, None).await?;
    // The keys come last: once the cluster has one, it refuses the unsigned calls of this command.
    let mut keys = None;
    if with_keys {
        keys = Some(service::restore_keys(&client, from.as_ref().unwrap_or(&plan.tables.cluster)).await);
    }
    report(output, &request, &plan, &Outcome { restores, earlier, keys })
}

/// Asks the cluster what it would restore.
pub(super) async fn plan(client: &Client, request: &Request) -> Result<Plan, Error> {
    let (tables, query) = match &request.selection {
        Selection::Backup(text) => return Ok(Plan::of_backup(backup::find(client, text).await?, request)),
        Selection::Moment { tables, time_ms, from, window } => {
            let query = RestoreQuery {
                table_names: tables.iter().map(ToString::to_string).collect(),
                time_ms: *time_ms,
                from: from.clone(),
                window_id: window.clone(),
                keeps_names: request.suffix.is_empty()
                    && request.to.as_ref().is_none_or(|to| tables.contains(to)),
                prefers_successor: request.prefers_successor,
            };
            (tables, query)
        }
    };
    let mut plan = client.plan_restore(&query).await?;
    if request.with_keys && plan.unarchived_access_keys > 0 {
        return Err(Error::Invalid(
            "the archive has no access keys, because it had no key of its own (--archive-key). Restore without --with-keys, and \
             create new keys"
                .to_owned(),
        ));
    }
    service::pass_over_failure_tables(&mut plan);
    let mut notes = service::notes_on_plan(&plan, tables.is_empty(), request.with_keys);
    if request.with_triggers {
        service::refuse_source_without_readers(client, &query, &plan).await?;
        notes.extend(service::add_failure_tables(client, request, &query, &mut plan).await?);
    }
    if tables.is_empty() {
        let unplanned = plan.left_out.iter().chain(&plan.passed_over).map(|it| &it.table_name);
        let mut named: BTreeSet<String> =
            plan.tables.iter().map(|it| &it.table_name).chain(unplanned).cloned().collect();
        for Backup { table_name, folder, .. } in client.list_backups(None).await? {
            if cluster_of(&folder) == plan.cluster && named.insert(table_name.clone()) {
                let reason = "it has only backups. Restore one with `watertable restore --backup`".to_owned();
                plan.passed_over.push(UnplannedTable { table_name, reason });
            }
        }
    }
    Ok(Plan { tables: plan, backup_arn: None, notes })
}

impl Plan {
    fn of_backup(backup: Backup, request: &Request) -> Self {
        let Backup { backup_arn, backup_name, table_name, created_ms: time_ms, items, folder, own, .. } =
            backup;
        let cluster = cluster_of(&folder).to_owned();
        let note = Some(format!("backup {backup_name}"));
        let table = PlannedTable { table_name, folder, time_ms, items, note, ..PlannedTable::default() };
        let mut notes = Vec::new();
        if request.with_triggers {
            notes.push(
                "a backup has one table, so the failure tables of its triggers are not restored. `watertable trigger update NAME --on-failure table:TABLE` creates one that is missing".to_owned(),
            );
        }
        if !own && !request.with_keys {
            notes.push("access keys are not restored without --with-keys".to_owned());
        }
        Self {
            tables: RestorePlan { cluster, own, tables: vec![table], ..RestorePlan::default() },
            backup_arn: Some(backup_arn),
            notes,
        }
    }

    fn lines(&self) -> Vec<String> {
        let RestorePlan { cluster, own, tables, left_out, passed_over, .. } = &self.tables;
        let planned = tables.iter().map(|PlannedTable { table_name, time_ms, note, .. }| {
            let note = note.as_ref().map_or(String::new(), |note| format!(" ({note})"));
            let moment = match *time_ms {
                LATEST => "its latest moment".to_owned(),
                // A backup's own moment is a little later, and the restore reports that.
                ms if self.backup_arn.is_some() => format!("the request at {}", format_rfc3339(ms)),
                ms => format_rfc3339(ms),
            };
            format!("  table {table_name} as of {moment}{note}")
        });
        let unplanned = left_out
            .iter()
            .chain(passed_over)
            .map(|skipped| format!("  table {} is skipped: {}", skipped.table_name, skipped.reason));
        let source = format!("from cluster {cluster}{}:", if *own { " (this one)" } else { "" });
        std::iter::once(source).chain(planned).chain(unplanned).collect()
    }

    /// Says on standard error what is about to be restored.
    pub(super) fn announce(&self) {
        self.lines().iter().for_each(|line| eprintln!("{line}"));
    }

    /// The output of a dry run. It fails as the restore would.
    fn show(&self, output: Output, request: &Request) -> Result<(), Error> {
        if output == Output::Json {
            let planned = |it: &PlannedTable| {
                Ok(json!({
                    "tableName": request.target(&it.table_name)?.as_str(), "sourceTableName": it.table_name,
                    "backupArn": self.backup_arn, "folder": it.folder, "timeMs": (it.time_ms != LATEST).then_some(it.time_ms),
                    "items": it.items, "note": it.note, "triggers": it.triggers, "consumers": it.consumers,
                }))
            };
            let restores: Vec<Value> =
                self.tables.tables.iter().map(planned).collect::<Result<_, Error>>()?;
            print_json(&self.to_json(restores))?;
        } else {
            self.lines().iter().try_for_each(|line| print_line(line))?;
            let fate = if request.with_triggers {
                "would be restored"
            } else {
                "would not be restored without --with-triggers"
            };
            for table in &self.tables.tables {
                let triggers = table.triggers.iter().map(|name| format!("trigger {name}"));
                let consumers = table.consumers.iter().map(|name| format!("consumer {name}"));
                for reader in triggers.chain(consumers) {
                    print_line(&format!("  {reader} of table {} {fate}", table.table_name))?;
                }
            }
            print_notes(&self.notes)?;
        }
        fail_if_any(self.faults())
    }

    fn faults(&self) -> Vec<String> {
        self.tables
            .left_out
            .iter()
            .map(|it| format!("table {} cannot be restored: {}", it.table_name, it.reason))
            .collect()
    }

    fn to_json(&self, restores: Vec<Value>) -> Value {
        let names =
            |tables: &[UnplannedTable]| tables.iter().map(|it| it.table_name.clone()).collect::<Vec<_>>();
        let RestorePlan { cluster, left_out, passed_over, without_backup, .. } = &self.tables;
        json!({
            "cluster": cluster, "restores": restores, "leftOut": names(left_out), "passedOver": names(passed_over),
            "withoutBackup": without_backup, "notes": self.notes,
        })
    }
}

fn fail_if_any(faults: Vec<String>) -> Result<(), Error> {
    if faults.is_empty() { Ok(()) } else { Err(Error::Negative(faults.join("; "))) }
}

/// Begins the restores, unless a name is taken. Those that an earlier run has begun go on. Also returns the tables that it has
/// completed.
pub(super) async fn start(
    client: &Client,
    request: &Request,
    plan: &Plan,
) -> Result<(Vec<Restore>, BTreeSet<String>), Error> {
    let Request { with_settings, with_triggers, .. } = *request;
    let failure_table_suffix = || if with_triggers { request.suffix.clone() } else { String::new() };
    let (mut restores, mut due) = (Vec::new(), Vec::new());
    for PlannedTable { table_name: source, window_id, time_ms, .. } in &plan.tables.tables {
        let target = request.target(source)?;
        let target_table_name = target.to_string();
        if let Some(backup_arn) = plan.backup_arn.clone() {
            let restore = BackupRestore {
                backup_arn,
                target_table_name,
                with_settings,
                with_triggers,
                failure_table_suffix: failure_table_suffix(),
            };
            return Ok((vec![client.restore_backup(&restore).await?], BTreeSet::new()));
        }
        let restore = MomentRestore {
            source_table_name: source.clone(),
            target_table_name,
            time_ms: Some(*time_ms).filter(|ms| *ms != LATEST),
            window_id: Some(window_id.clone()),
            with_settings,
            with_triggers,
            failure_table_suffix: failure_table_suffix(),
        };
        match client.describe_table(&target).await {
            Ok(table) => match client.describe_restore(&target).await {
                Ok(it)
                    if it.time_ms == *time_ms
                        && it.window_id == *window_id
                        && it.failure.is_none()
                        && it.ended_ms.is_none_or(|ms| table.created_ms <= ms) =>
                {
                    restores.push(it)
                }
                _ if plan.tables.tables.len() == 1 => due.push(restore), // the cluster says what is wrong
                _ => {
                    return Err(Error::Negative(format!(
                        "table {target} exists, so nothing was restored: give --suffix, or delete the table if it is only a placeholder"
                    )));
                }
            },
            Err(error) if error.is_not_found() => due.push(restore),
            Err(error) => return Err(error.into()),
        }
    }
    let earlier =
        restores.iter().filter(|it| it.ended_ms.is_some()).map(|it| it.target_table_name.clone()).collect();
    for batch in due.chunks(16) {
        restores
            .extend(futures::future::try_join_all(batch.iter().map(|it| client.restore_moment(it))).await?);
    }
    Ok((restores, earlier))
}

/// Waits until the restores have ended. `timeout`: for how long all of them may wait for the same thing.
pub(super) async fn wait(
    output: Output,
    client: &Client,
    restores: &mut [Restore],
    timeout: Option<Duration>,
) -> Result<(), Error> {
    let expected = restores.iter().map(|restore| restore.items_expected).sum::<u64>().max(1);
    let bar =
        progress(output, expected, "restoring {bar:30} {human_pos} of about {human_len} items, {eta} left");
    let is_running = |restore: &Restore| restore.status() == RestoreStatus::InProgress;
    let mut waiting = Waiting::default();
    loop {
        // The cluster runs a few at a time, the oldest first.
        let mut causes = Vec::new();
        for restore in restores.iter_mut().filter(|restore| is_running(restore)).take(16) {
            match client.describe_restore(&table_name(&restore.target_table_name)?).await {
                Err(error) if error.kind() == Kind::Unavailable => {}
                described => *restore = described?,
            }
            causes.push(restore.waits_for.clone());
        }
        bar.set_position(restores.iter().map(|restore| restore.items).sum());
        if !restores.iter().any(is_running) {
            bar.finish_and_clear();
            return Ok(());
        }
        // `None` comes first: if one is at work, nothing is waited for.
        let cause = causes.into_iter().min().flatten();
        let waited = waiting.note(&bar, cause.as_ref());
        if timeout.is_some_and(|timeout| waited > timeout) {
            return Err(Error::Unavailable(format!("gave up waiting for {}", cause.unwrap_or_default())));
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}
