//! `backup`: backups, and the setting of point-in-time recovery.

mod verify;

use std::{
    io::{self, IsTerminal},
    time::Duration,
};

use indicatif::HumanBytes;
use serde_json::{Value, json};
use watertable_client::{Backup, BackupStatus, Client, Kind, RecoveryWindow};
use watertable_core::model::TableName;

use super::{
    Error, Global, Output,
    output::{confirm, print_json, print_line, print_pairs, print_table, progress},
    time::{format_rfc3339, parse_duration},
    view::short_name,
};

/// The pause between two looks at a backup or a restore.
pub(super) const POLL_INTERVAL: Duration = Duration::from_millis(200);

#[derive(Debug, clap::Subcommand)]
#[command(after_help = "Examples:
  watertable backup enable orders       from now on, it can be restored to any moment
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
    /// Delete a backup. That of a deleted table takes the table's window with it.
    #[command(after_help = "Example:\n  watertable backup delete before-migration")]
    Delete {
        /// Its name, its id or its ARN.
        backup: String,
        /// Do not ask.
        #[arg(long)]
        yes: bool,
    },
    /// Turn a table's point-in-time recovery on.
    #[command(after_help = "Example:\n  watertable backup enable orders --period 7d")]
    Enable {
        /// The table.
        table: TableName,
        /// How far it reaches back, up to 35d.
        #[arg(long, value_parser = parse_duration, default_value = "35d", value_name = "DURATION")]
        period: Duration,
    },
    /// Turn a table's point-in-time recovery off, and forget its window. Backups stay.
    #[command(after_help = "Example:\n  watertable backup disable orders")]
    Disable {
        /// The table.
        table: TableName,
        /// Do not ask.
        #[arg(long)]
        yes: bool,
    },
    /// Read all of an archive, without a cluster, and say what can be restored.
    Verify(Box<verify::Arguments>),
    /// Begin a new folder in the archive, as when the cluster has got another store.
    ///
    /// Nothing is deleted. What the old folder has counts as another cluster's: it can be restored, and no longer expires.
    #[command(after_help = "Example:\n  watertable backup reset")]
    Reset {
        /// Do not ask.
        #[arg(long)]
        yes: bool,
    },
}

fn ask(yes: bool, question: &str) -> Result<(), Error> {
    if yes || !io::stdin().is_terminal() || confirm(question)? {
        return Ok(());
    }
    Err(Error::Negative("nothing was changed; use --yes to skip the question".to_owned()))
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
            &client.recovery_windows(table.as_ref()).await?,
            &client.list_backups(table.as_ref()).await?,
        ),
        Command::Describe { backup } => show(output, &find(&client, &backup).await?),
        Command::Delete { backup, yes } => {
            let Backup { backup_arn, backup_name, .. } = find(&client, &backup).await?;
            ask(yes, &format!("Backup {backup_name} will be deleted."))?;
            client.delete_backup(&backup_arn).await?;
            output.print(
                json!({ "backupArn": backup_arn, "deleted": true }),
                &format!("backup {backup_name} is deleted"),
            )
        }
        Command::Enable { table, period } => {
            let window = client.set_recovery(&table, Some(period)).await?.unwrap_or_default();
            let line = format!(
                "table {table} can be restored to any moment from {} on",
                format_rfc3339(window.earliest_ms)
            );
            output.print(window_json(&window), &line)
        }
        Command::Disable { table, yes } => {
            ask(yes, &format!("Table {table} can then no longer be restored to the moments until now."))?;
            client.set_recovery(&table, None).await?;
            let document = json!({ "tableName": table.as_str(), "enabled": false });
            output.print(document, &format!("table {table} has no point-in-time recovery"))
        }
        Command::Verify(arguments) => verify::run(output, *arguments).await,
        Command::Reset { yes } => {
            ask(yes, "All tables with point-in-time recovery will be copied to the archive anew.")?;
            client.reset_archive().await?;
            output.print(json!({ "reset": true }), "the archive has begun anew")
        }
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
    let mut found = client.list_backups(None).await?;
    found.retain(|backup| backup.backup_name == text || id_of(backup) == text);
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
    while backup.status() == BackupStatus::Creating {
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
    Ok(print_pairs(&pairs)?)
}

fn list(output: Output, windows: &[RecoveryWindow], backups: &[Backup]) -> Result<(), Error> {
    if output == Output::Json {
        let windows: Vec<_> = windows.iter().map(window_json).collect();
        return Ok(print_json(
            &json!({ "windows": windows, "backups": backups.iter().map(backup_json).collect::<Vec<_>>() }),
        )?);
    }
    if windows.is_empty() {
        print_line("No table has point-in-time recovery. Turn it on with `watertable backup enable TABLE`.")?;
    } else {
        let row = |it: &RecoveryWindow| {
            let notes =
                [(it.deleted, "deleted"), (it.interrupted, "interrupted"), (!it.ready, "being copied")];
            let note = notes.iter().find(|(holds, _)| *holds).map_or("", |(_, note)| note).to_owned();
            let (earliest, latest) = (format_rfc3339(it.earliest_ms), format_rfc3339(it.latest_ms));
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
        "folder": it.folder, "own": it.own,
    })
}

fn window_json(it: &RecoveryWindow) -> Value {
    json!({
        "tableName": it.table_name, "earliestMs": it.earliest_ms, "latestMs": it.latest_ms, "periodMs": it.period_ms,
        "ready": it.ready, "deleted": it.deleted, "interrupted": it.interrupted, "items": it.items, "folder": it.folder,
        "own": it.own,
    })
}
