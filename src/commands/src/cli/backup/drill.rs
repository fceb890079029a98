//! `backup drill`: restores from an archive into a node that exists only for that.

use std::{fs::DirBuilder, os::unix::fs::DirBuilderExt, path::PathBuf, pin::pin, time::Duration};

use futures::{FutureExt, TryStreamExt};
use serde_json::{Value, json};
use tokio::time::Instant;
use watertable_client::{Client, NewAccessKey, Options, Restore, RestorePlan, Scan, Select};
use watertable_core::model::TableName;
use watertable_engine::node::Node;

use super::place::{self, ArchiveOfNode};
use crate::cli::{
    Error, Output,
    node::{serve, signals::signalled},
    output::{print_json, print_line, print_table},
    restore::{self, Request, Selection},
    time::{format_ms, format_rfc3339, parse_duration},
};

/// How long a call to the temporary node may take. Its first one reads all manifests.
const CALL_TIMEOUT: Duration = Duration::from_secs(60);
/// How long a restore may wait for a store that is down.
const STORE_TIMEOUT: Duration = Duration::from_secs(120);

#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:
  watertable backup drill --config /etc/watertable/watertable.toml --max-age 5m
  watertable backup drill orders --archive s3://backups/watertable --time 2026-05-01T09:30:00Z

It needs no cluster, writes nothing to the archive, and deletes what it has restored. It exits with 1 if a table cannot be
restored, or is too old. It names the tables that have no backup. After a lost cluster was replaced, it tests the new one.")]
pub(in crate::cli) struct Arguments {
    /// The tables [default: all that have point-in-time recovery].
    tables: Vec<TableName>,
    /// Restore a backup instead, given by its name, its id or its ARN.
    #[arg(long, conflicts_with_all = ["tables", "time", "from"])]
    backup: Option<String>,
    /// The moment, as 2026-05-01T09:30:00Z [default: the latest].
    #[arg(long, value_parser = restore::parse_time)]
    time: Option<u64>,
    /// The id of the cluster that the tables come from, or one of its folders.
    #[arg(long, value_name = "CLUSTER")]
    from: Option<String>,
    /// Fail if the moment of a table is longer ago than this.
    #[arg(long, value_parser = parse_duration, value_name = "DURATION", conflicts_with = "time")]
    max_age: Option<Duration>,
    /// Where the temporary node keeps the tables [default: the system's directory for temporary files].
    #[arg(long, value_name = "DIR")]
    scratch: Option<PathBuf>,
    #[command(flatten)]
    archive: ArchiveOfNode,
}

/// A directory that only its owner can read, and that is deleted with this value.
struct Scratch(PathBuf);

impl Drop for Scratch {
    fn drop(&mut self) {
        if let Err(error) = std::fs::remove_dir_all(&self.0) {
            eprintln!("{} is not deleted: {error}", self.0.display());
        }
    }
}

/// What became of one table.
struct Outcome {
    table: String,
    time_ms: Option<u64>,
    took_ms: u64,
    /// The items that a scan finds, or why there are none.
    items: Result<u64, String>,
}

pub(super) async fn run(output: Output, arguments: Arguments) -> Result<(), Error> {
    let Arguments { tables, backup, time, from, max_age, scratch, archive } = arguments;
    let (store, keys, environment) = place::open(archive).await?;
    let mut stop = pin!(signalled());
    // From here on, a signal leaves nothing behind.
    let _ = stop.as_mut().now_or_never();
    let path = scratch
        .unwrap_or_else(std::env::temp_dir)
        .join(format!("watertable-drill-{:016x}", (environment.random)()));
    DirBuilder::new().mode(0o700).create(&path).map_err(Error::of_file(&path))?;
    let scratch = Scratch(path);
    let (started, started_ms) = (Instant::now(), environment.now_ms());
    let node = serve::start_temporary(&scratch.0, store, keys).await?;
    let selection =
        backup.map_or(Selection::Moment { tables, time_ms: time, from, window: None }, Selection::Backup);
    let request = Request {
        selection,
        to: None,
        suffix: String::new(),
        with_settings: false,
        with_triggers: false,
        with_keys: false,
        prefers_successor: true,
    };
    let outcomes = tokio::select! {
        outcomes = restore_and_count(output, &node, &request) => outcomes,
        () = stop => Err(Error::Negative("interrupted".to_owned())),
    };
    node.halt().await;
    let oldest_ms = max_age.map_or(0, |age| started_ms.saturating_sub(age.as_millis() as u64));
    let (plan, outcomes) = outcomes?;
    report(output, &plan, &outcomes, oldest_ms, started.elapsed())
}

/// A client with the node's only access key, so that no other user of this machine reads the tables.
async fn connect(node: &Node) -> Result<Client, Error> {
    let connect = |credentials| {
        let options = Options { deadline: CALL_TIMEOUT, credentials, ..Options::default() };
        Client::connect(vec![node.address().to_owned()], options)
    };
    let key = connect(None)?.create_access_key(NewAccessKey::default()).await?;
    Ok(connect(format!("{}:{}", key.access_key_id, key.secret_access_key).parse().ok())?)
}

async fn restore_and_count(
    output: Output,
    node: &Node,
    request: &Request,
) -> Result<(RestorePlan, Vec<Outcome>), Error> {
    let client = connect(node).await?;
    let plan = restore::plan(&client, request).await?;
    plan.announce();
    let (mut restores, _) = restore::start(&client, request, &plan).await?;
    restore::wait(output, &client, &mut restores, Some(STORE_TIMEOUT)).await?;
    let mut outcomes = Vec::new();
    for Restore { target_table_name: table, time_ms, started_ms, ended_ms, items, failure, .. } in restores {
        let items = match failure {
            Some(why) => Err(why),
            None => Some(count(&client, &table).await?)
                .filter(|found| *found == items)
                .ok_or_else(|| format!("a scan does not find the {items} items that were restored")),
        };
        let took_ms = ended_ms.unwrap_or(started_ms).saturating_sub(started_ms);
        outcomes.push(Outcome { table, time_ms: Some(time_ms), took_ms, items });
    }
    let left_out = plan.tables.left_out.iter().cloned();
    outcomes.extend(left_out.map(|it| Outcome {
        table: it.table_name,
        time_ms: None,
        took_ms: 0,
        items: Err(it.reason),
    }));
    Ok((plan.tables, outcomes))
}

async fn count(client: &Client, table: &str) -> Result<u64, Error> {
    let pages = client.scan_all(
        &restore::table_name(table)?,
        Scan { select: Select::Count, consistent: true, ..Scan::default() },
    );
    Ok(pages.try_fold(0, async |count, page| Ok(count + u64::from(page.count))).await?)
}

fn report(
    output: Output,
    plan: &RestorePlan,
    outcomes: &[Outcome],
    oldest_ms: u64,
    took: Duration,
) -> Result<(), Error> {
    let failure = |it: &Outcome| {
        let is_too_old = it.time_ms.is_some_and(|ms| ms < oldest_ms);
        it.items.clone().err().or(is_too_old.then(|| "it is older than --max-age".to_owned()))
    };
    let failed = outcomes.iter().filter_map(failure).count();
    let took_ms = took.as_millis() as u64;
    if output == Output::Json {
        let table = |it: &Outcome| {
            json!({
                "tableName": it.table, "timeMs": it.time_ms, "items": it.items.as_ref().ok(), "tookMs": it.took_ms,
                "failure": failure(it),
            })
        };
        let tables: Vec<Value> = outcomes.iter().map(table).collect();
        let passed_over: Vec<&String> = plan.passed_over.iter().map(|it| &it.table_name).collect();
        print_json(&json!({
            "ok": failed == 0, "cluster": plan.cluster, "tookMs": took_ms, "tables": tables, "passedOver": passed_over,
            "withoutBackup": plan.without_backup,
        }))?;
    } else {
        let row = |it: &Outcome| {
            [
                it.table.clone(),
                it.items.as_ref().map_or(String::new(), u64::to_string),
                it.time_ms.map(format_rfc3339).unwrap_or_default(),
                format_ms(it.took_ms),
                failure(it).map_or("restored".to_owned(), |why| format!("FAILED: {why}")),
            ]
        };
        print_table(["table", "items", "moment", "took", "result"], outcomes.iter().map(row))?;
        for table in &plan.without_backup {
            print_line(&format!("Table {table} has no backup."))?;
        }
    }
    match failed {
        0 if output == Output::Json => Ok(()),
        0 => Ok(print_line("")
            .and_then(|()| print_line(&format!("All were restored in {}.", format_ms(took_ms))))?),
        _ => Err(Error::Negative(format!("{failed} of {} tables have failed the drill", outcomes.len()))),
    }
}
