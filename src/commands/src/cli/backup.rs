//! `backup`: backups, and the setting of point-in-time recovery.

mod drill;
mod place;
mod verify;

use std::{pin::pin, time::Duration};

use indicatif::{HumanBytes, ProgressBar};
use serde_json::{Value, json};
use tokio::time::Instant;
use watertable_client::{
    Backup, BackupList, BackupStatus, Client, Kind, Options, RecoveryWindow, WindowList,
};
use watertable_core::{model::TableName, stream::table_in_arn};
use watertable_terminal::consent::{require_consent, require_consent_unless};

use super::{
    Error, Global, Output,
    output::{print_json, print_line, print_pairs, print_table, progress},
    time::{format_rfc3339, parse_duration},
    view::short_name,
};

/// The pause between two looks at a backup or a restore.
pub(super) const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// A command says what it waits for once that has lasted so long.
const WAIT_TOLD_AFTER: Duration = Duration::from_secs(3);
/// A store that has just started may take so long for its first object.
const STORE_TIMEOUT: Duration = Duration::from_secs(20);

#[derive(Debug, clap::Subcommand)]
#[command(after_help = "Examples:
  watertable backup enable orders       turn on point-in-time recovery
  watertable backup create orders       a backup that is kept until it is deleted
  watertable backup list")]
pub(super) enum Command {
    /// Back up a table as it is now, and wait until the archive has it.
    #[command(after_help = "Example:\n  watertable backup create orders before-migration")]
    Create {
        /// The table.
        table: TableName,
        /// A name for the backup [default: that of the table].
        name: Option<String>,
    },
    /// List what can be restored: the windows of point-in-time recovery, and the backups.
    #[command(after_help = "Example:\n  watertable backup list orders")]
    List {
        /// Only of tables with this name.
        table: Option<TableName>,
    },
    /// Describe a backup.
    #[command(after_help = "Example:\n  watertable backup describe before-migration")]
    Describe {
        /// Its name, its id or its ARN.
        backup: String,
    },
    /// Permanently delete a backup.
    ///
    /// The table and its other backups are kept. If the backup is `TABLE$DeletedTableBackup`, which was made when its table
    /// was deleted, that table's point-in-time recovery window is deleted, too. This cannot be undone.
    #[command(after_help = "Example:\n  watertable backup delete before-migration")]
    Delete {
        /// Its name, its id or its ARN.
        backup: String,
        /// Do not ask for confirmation.
        #[arg(long)]
        yes: bool,
    },
    /// Turn a table's point-in-time recovery on, and wait until the archive can restore the table.
    ///
    /// The archive's store must take a test object first. That may take 20s longer than --timeout.
    #[command(after_help = "Example:\n  watertable backup enable orders --period 7d")]
    Enable {
        /// The table.
        table: TableName,
        /// How far back the table can be restored, up to 35d. Shortening the period permanently deletes the older history.
        #[arg(long, value_parser = parse_duration, default_value = "35d", value_name = "DURATION")]
        period: Duration,
        /// Do not wait for the first copy of the table.
        #[arg(long)]
        no_wait: bool,
        /// Do not ask before a shorter period deletes history.
        #[arg(long)]
        yes: bool,
    },
    /// Turn a table's point-in-time recovery off, and delete the history that it has recorded.
    ///
    /// The table and its backups are kept. This cannot be undone: after `backup enable`, the table can be restored only to
    /// times from then on.
    #[command(after_help = "Example:\n  watertable backup disable orders")]
    Disable {
        /// The table.
        table: TableName,
        /// Do not ask for confirmation.
        #[arg(long)]
        yes: bool,
    },
    /// Read all of an archive, without a cluster, and say what can be restored.
    Verify(Box<verify::Arguments>),
    /// Rehearse a restore into a temporary node, without a cluster, and report each table.
    Drill(Box<drill::Arguments>),
    /// Cancel the running exports of a table and the import into it, or one of these jobs.
    ///
    /// Cancelling an import deletes the unfinished table; the imported files are kept. Cancelling an export does not change
    /// the table. A cancelled job cannot be resumed: start a new one. The command does not ask for confirmation.
    #[command(after_help = "Example:\n  watertable backup cancel orders")]
    Cancel {
        /// The table, or the ARN of an export or an import.
        job: String,
    },
    /// Start the archive again in a new folder, for example after switching to an empty object store.
    ///
    /// Every table with point-in-time recovery is copied to the new folder in full. Restores, imports and exports that are
    /// running fail, and their unfinished tables are deleted. Unfinished backups are dropped. A reset cannot be undone.
    ///
    /// Nothing is deleted from the object store. If the store has the old folder, its backups and recovery windows can still
    /// be restored, and streams still read their older records from it. The old folder is treated like another cluster's:
    /// it no longer expires, so delete it yourself once you do not need it.
    #[command(after_help = "Example:\n  watertable backup reset")]
    Reset {
        /// Do not ask for confirmation.
        #[arg(long)]
        yes: bool,
    },
}

/// The longest recovery period. Setting it deletes no history.
const PERIOD_MAX: Duration = Duration::from_secs(35 * 24 * 60 * 60);

/// The prompt of `backup enable`, if the new period would delete history from one of a table's windows.
fn shortening_question(windows: &[RecoveryWindow], period: Duration, now_ms: u64) -> Option<String> {
    let period_ms = u64::try_from(period.as_millis()).unwrap_or(u64::MAX);
    let kept_from_ms = now_ms.saturating_sub(period_ms);
    let shortened =
        windows.iter().filter(|window| window.own && !window.deleted && period_ms < window.period_ms);
    let oldest = shortened.min_by_key(|window| window.earliest_ms)?;
    if oldest.earliest_ms >= kept_from_ms {
        return None;
    }
    Some(format!(
        "This shortens the recovery period of table {}, and deletes its history from {} to {}.\n\
         The table, its backups and its later history are kept.\n\
         This cannot be undone: a longer period does not bring the deleted history back.",
        oldest.table_name,
        format_rfc3339(oldest.earliest_ms),
        format_rfc3339(kept_from_ms),
    ))
}

/// The prompt of `backup delete`.
fn deletion_question(backup: &Backup) -> String {
    let Backup { backup_name, table_name, .. } = backup;
    let created = format_rfc3339(backup.created_ms);
    // Only the backup that is made when a table is deleted expires.
    let consequence = if backup.expires_ms.is_some() {
        "It also deletes the point-in-time recovery window of that deleted table.\n\
         Afterwards the table can be restored only from another backup, if it has one."
    } else {
        "The table and its other backups are not affected."
    };
    format!(
        "This deletes backup {backup_name} of table {table_name}, made at {created}.\n\
         {consequence}\n\
         This cannot be undone."
    )
}

pub(super) async fn run(global: &Global, command: Command) -> Result<(), Error> {
    let (output, client) = (global.output, global.client()?);
    match command {
        Command::Create { table, name } => {
            let backup = client.create_backup(&table, name.as_deref().unwrap_or(table.as_str())).await?;
            show(output, &wait(output, &client, backup).await?)
        }
        Command::List { table } => list(
            output,
            &client.window_list(table.as_ref()).await?,
            &client.backup_list(table.as_ref()).await?,
        ),
        Command::Describe { backup } => show(output, &find(&client, &backup).await?),
        Command::Delete { backup, yes } => {
            let backup = find(&client, &backup).await?;
            require_consent_unless(yes, &deletion_question(&backup))?;
            let Backup { backup_arn, backup_name, .. } = backup;
            client.delete_backup(&backup_arn).await?;
            output.print(
                json!({ "backupArn": backup_arn, "deleted": true }),
                &format!("backup {backup_name} is deleted"),
            )
        }
        Command::Enable { table, period, no_wait, yes } => {
            if !yes && period < PERIOD_MAX {
                let windows = client.recovery_windows(Some(&table)).await?;
                if let Some(question) =
                    shortening_question(&windows, period, watertable_terminal::time::now_ms())
                {
                    require_consent(&question)?;
                }
            }
            let mut window = enable(global, &table, period).await?;
            if !no_wait {
                window = wait_until_stored(output, &client, &table, window).await?;
            }
            let line = if is_stored(&window) {
                format!(
                    "table {table} can be restored to any point in time from {} on",
                    format_rfc3339(window.earliest_ms)
                )
            } else {
                format!(
                    "table {table} is being copied to the archive. `watertable backup list` shows when it can be restored"
                )
            };
            output.print(window_json(&window), &line)
        }
        Command::Disable { table, yes } => {
            let question = format!(
                "This turns off point-in-time recovery of table {table}, and deletes the history that it has recorded.\n\
                 The table and its backups are kept.\n\
                 This cannot be undone: if you turn recovery on again, the table can be restored only to times from \
                 then on."
            );
            require_consent_unless(yes, &question)?;
            client.set_recovery(&table, None).await?;
            let document = json!({ "tableName": table.as_str(), "enabled": false });
            output.print(document, &format!("table {table} has no point-in-time recovery"))
        }
        Command::Verify(arguments) => verify::run(output, *arguments).await,
        Command::Drill(arguments) => drill::run(output, *arguments).await,
        Command::Cancel { job } => cancel(output, &client, &job).await,
        Command::Reset { yes } => {
            let question = "This starts a new folder in the archive, and copies every table with point-in-time recovery \
                 to it in full.\n\
                 Restores, imports and exports that are running fail, and their unfinished tables are deleted. \
                 Unfinished backups are dropped.\n\
                 Nothing is deleted from the object store: if it has the old folder, that folder's backups can still be \
                 restored, and no longer expire.\n\
                 A reset cannot be undone.";
            require_consent_unless(yes, question)?;
            client.reset_archive().await?;
            output.print(json!({ "reset": true }), "the archive continues in a new folder")
        }
    }
}

async fn enable(global: &Global, table: &TableName, period: Duration) -> Result<RecoveryWindow, Error> {
    let options = Options { deadline: global.timeout + STORE_TIMEOUT, ..global.options()? };
    let client = Client::connect(global.endpoint.clone(), options)?;
    let mut enabled = pin!(client.set_recovery(table, Some(period)));
    let window = match tokio::time::timeout(WAIT_TOLD_AFTER, &mut enabled).await {
        Ok(window) => window,
        Err(_) => {
            eprintln!("waiting for the cluster to try the archive's store");
            enabled.await
        }
    };
    Ok(window?.unwrap_or_default())
}

fn is_stored(window: &RecoveryWindow) -> bool {
    window.stored.unwrap_or(window.ready)
}

async fn wait_until_stored(
    output: Output,
    client: &Client,
    table: &TableName,
    mut window: RecoveryWindow,
) -> Result<RecoveryWindow, Error> {
    let bar = progress(output, 0, "copying the table to the archive {spinner} {elapsed}");
    let mut waiting = Waiting::default();
    let cause =
        "the first copy of the table. `watertable cluster status` shows whether the archive fails".to_owned();
    while !is_stored(&window) {
        waiting.note(&bar, Some(&cause));
        bar.tick();
        tokio::time::sleep(POLL_INTERVAL).await;
        let windows = match client.recovery_windows(Some(table)).await {
            Err(error) if error.kind() == Kind::Unavailable => continue,
            windows => windows?,
        };
        let present = windows.into_iter().find(|window| window.own && !window.deleted && !window.interrupted);
        window = present
            .ok_or_else(|| Error::Negative(format!("table {table} no longer has point-in-time recovery")))?;
    }
    bar.finish_and_clear();
    Ok(window)
}

async fn cancel(output: Output, client: &Client, job: &str) -> Result<(), Error> {
    let (table, id) = match job.rsplitn(3, '/').collect::<Vec<_>>()[..] {
        [id, "export" | "import", table] => (table_in_arn(table).unwrap_or(table), Some(id)),
        _ => (job, None),
    };
    let arns = client.cancel_jobs(&super::restore::table_name(table)?, id).await?;
    output.print(json!({ "cancelled": arns }), &format!("cancelled: {}", arns.join(", ")))
}

/// Says on standard error what a command waits for, once that has lasted.
#[derive(Default)]
pub(super) struct Waiting {
    cause: Option<(String, Instant)>,
    told: Option<String>,
}

impl Waiting {
    /// Returns for how long the cause has been the same.
    pub(super) fn note(&mut self, bar: &ProgressBar, cause: Option<&String>) -> Duration {
        self.cause.take_if(|(known, _)| Some(&*known) != cause);
        let Some(cause) = cause else { return Duration::ZERO };
        let lasted = self.cause.get_or_insert_with(|| (cause.clone(), Instant::now())).1.elapsed();
        if lasted > WAIT_TOLD_AFTER && self.told.replace(cause.clone()).as_ref() != Some(cause) {
            bar.suspend(|| eprintln!("waiting for {cause}"));
        }
        lasted
    }
}

fn id_of(backup: &Backup) -> &str {
    backup.backup_arn.rsplit('/').next().unwrap_or_default()
}

/// Finds a backup by its ARN, its id, or a name that no other has.
pub(super) async fn find(client: &Client, text: &str) -> Result<Backup, Error> {
    if text.starts_with("arn:") {
        return Ok(client.describe_backup(text).await?);
    }
    let BackupList { backups: mut found, unreadable, .. } = client.backup_list(None).await?;
    found.retain(|backup| backup.backup_name == text || id_of(backup) == text);
    if let Some(why) = unreadable.first().filter(|_| !found.iter().any(|it| it.own || id_of(it) == text)) {
        let known: String = found.iter().map(|it| format!("; the id {} picks one", id_of(it))).collect();
        return Err(Error::Negative(format!(
            "a part of the archive cannot be read, and may have a backup {text}: {why}{known}"
        )));
    }
    match (found.pop(), found.len()) {
        (Some(backup), 0) => Ok(backup),
        (Some(newest), others) => Err(Error::Invalid(format!(
            "{} backups are named {text}: give an id from `watertable backup list`; the newest is {}",
            others + 1,
            id_of(&newest)
        ))),
        (None, _) => Err(Error::Negative(format!("there is no backup {text}"))),
    }
}

async fn wait(output: Output, client: &Client, mut backup: Backup) -> Result<Backup, Error> {
    let bar = progress(output, 1, "backing up {bar:30} {human_pos} of {human_len} items, {eta} left {msg}");
    let mut waiting = Waiting::default();
    while backup.status() == BackupStatus::Creating {
        waiting.note(&bar, backup.waits_for.as_ref());
        bar.set_length(backup.items.max(1));
        bar.set_position(backup.items - backup.items_left.min(backup.items));
        tokio::time::sleep(POLL_INTERVAL).await;
        match client.describe_backup(&backup.backup_arn).await {
            Err(error) if error.kind() == Kind::Unavailable => {}
            described => backup = described?,
        }
    }
    bar.finish_and_clear();
    backup
        .failure
        .clone()
        .map_or(Ok(backup), |why| Err(Error::Negative(format!("the backup has failed: {why}"))))
}

fn status_of(backup: &Backup) -> &'static str {
    short_name("BACKUP_STATUS_", backup.status().as_str_name())
}

fn cluster_of(is_own: bool, folder: &str) -> String {
    if is_own { "this one" } else { folder }.to_owned()
}

fn show(output: Output, backup: &Backup) -> Result<(), Error> {
    if output == Output::Json {
        return Ok(print_json(&backup_json(backup))?);
    }
    let mut pairs = vec![
        ("name", backup.backup_name.clone()),
        ("table", backup.table_name.clone()),
        ("status", status_of(backup).to_owned()),
        ("created", format_rfc3339(backup.created_ms)),
        ("items", backup.items.to_string()),
        ("size", HumanBytes(backup.bytes).to_string()),
        ("cluster", cluster_of(backup.own, &backup.folder)),
        ("arn", backup.backup_arn.clone()),
    ];
    pairs.extend(backup.expires_ms.map(|ms| ("expires", format_rfc3339(ms))));
    pairs.extend(backup.failure.clone().map(|why| ("failure", why)));
    pairs.extend(backup.waits_for.clone().map(|cause| ("waits for", cause)));
    Ok(print_pairs(&pairs)?)
}

fn list(output: Output, windows: &WindowList, backups: &BackupList) -> Result<(), Error> {
    let mut unreadable = [&windows.unreadable[..], &backups.unreadable].concat();
    unreadable.dedup();
    unreadable.iter().for_each(|why| eprintln!("warning: this list may be incomplete: {why}"));
    let (windows, backups) = (&windows.windows, &backups.backups);
    if output == Output::Json {
        let windows: Vec<_> = windows.iter().map(window_json).collect();
        return Ok(print_json(
            &json!({ "windows": windows, "backups": backups.iter().map(backup_json).collect::<Vec<_>>(), "unreadable": unreadable }),
        )?);
    }
    if windows.is_empty() {
        print_line("No table has point-in-time recovery. Turn it on with `watertable backup enable TABLE`.")?;
    } else {
        let row = |it: &RecoveryWindow| {
            let notes =
                [(it.deleted, "deleted"), (it.interrupted, "interrupted"), (!it.ready, "being copied")];
            let note = notes.iter().find(|(holds, _)| *holds).map_or("", |(_, note)| note).to_owned();
            let note = it.flaw.as_ref().map_or(note, |flaw| format!("after that, {flaw}"));
            // Until the first copy of the table is in the archive, the window has no times yet.
            let time = |time_ms| if it.ready { format_rfc3339(time_ms) } else { "-".to_owned() };
            let earliest = time(it.earliest_ms);
            let latest = time(it.latest_ms);
            [
                it.table_name.clone(),
                earliest,
                latest,
                it.items.to_string(),
                cluster_of(it.own, &it.folder),
                note,
            ]
        };
        print_table(["table", "restorable from", "until", "items", "cluster", ""], windows.iter().map(row))?;
    }
    print_line("")?;
    if backups.is_empty() {
        return Ok(print_line("There are no backups.")?);
    }
    let row = |it: &Backup| {
        let (created, size) = (format_rfc3339(it.created_ms), HumanBytes(it.bytes).to_string());
        let (status, cluster) = (status_of(it).to_owned(), cluster_of(it.own, &it.folder));
        [it.backup_name.clone(), it.table_name.clone(), created, status, size, cluster, id_of(it).to_owned()]
    };
    Ok(print_table(
        ["backup", "table", "created", "status", "size", "cluster", "id"],
        backups.iter().map(row),
    )?)
}

fn backup_json(it: &Backup) -> Value {
    json!({
        "backupArn": it.backup_arn, "backupName": it.backup_name, "tableName": it.table_name, "status": status_of(it),
        "failure": it.failure, "createdMs": it.created_ms, "expiresMs": it.expires_ms, "items": it.items, "bytes": it.bytes,
        "folder": it.folder, "own": it.own, "waitsFor": it.waits_for,
    })
}

fn window_json(it: &RecoveryWindow) -> Value {
    json!({
        "tableName": it.table_name, "earliestMs": it.earliest_ms, "latestMs": it.latest_ms, "periodMs": it.period_ms,
        "ready": it.ready, "deleted": it.deleted, "interrupted": it.interrupted, "items": it.items, "folder": it.folder,
        "own": it.own, "windowId": it.window_id, "flaw": it.flaw,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_shorter_period_needs_confirmation_only_if_it_deletes_history() {
        let window =
            RecoveryWindow { earliest_ms: 40_000, period_ms: 90_000, own: true, ..RecoveryWindow::default() };
        let question = |window: &RecoveryWindow, seconds| {
            shortening_question(std::slice::from_ref(window), Duration::from_secs(seconds), 100_000)
        };
        let asked = question(&window, 10).expect("50 seconds of history would be deleted");
        assert!(asked.contains("00:00:40") && asked.contains("00:01:30"), "{asked}");
        assert_eq!(question(&window, 60), None);
        assert_eq!(question(&window, 120), None);
        assert_eq!(question(&RecoveryWindow { own: false, ..window }, 10), None);
    }
}
