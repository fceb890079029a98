//! `follow`: keeps a copy of a table of another endpoint, compares it, and promotes it.

mod display;
mod ends;
mod promote;

use std::{num::NonZero, time::Duration};

use serde_json::json;
use tokio::time::{Instant, sleep};
use watertable_core::model::TableName;
use watertable_follow::{self as follow, Begun, Comparison, Follower, Origin, Remote, Report, Status};

use self::ends::{Ends, RETRY_TIMEOUT};
use super::{
    Error, Global, Output,
    escape::escape,
    output::{counted, print_json, print_line, print_table, progress},
    ticker::{Ticker, seconds},
};

/// How often a follower prints a line of JSON.
const JSON_INTERVAL: Duration = Duration::from_secs(1);
const STATUS_POLL: Duration = Duration::from_millis(200);

#[derive(Debug, clap::Args)]
#[command(args_conflicts_with_subcommands = true, subcommand_negates_reqs = true)]
#[command(after_help = "Examples:
  watertable follow orders --from aws --region eu-west-1         from DynamoDB, with AWS's usual credentials
  watertable follow orders --from 10.0.0.1:8000,10.0.0.2:8000    from another cluster
  watertable follow verify orders
  watertable follow promote orders

It runs until the copy is promoted. It can be killed and started again, and a second one stands by.")]
pub(super) struct Arguments {
    #[command(subcommand)]
    command: Option<Command>,
    /// The table of the source. Its stream must have new images.
    #[arg(required = true, requires = "from")]
    table: Option<TableName>,
    /// The name of the copy [default: the same].
    #[arg(long = "as", value_name = "TABLE")]
    name: Option<TableName>,
    /// How many parts of the table are scanned at once.
    #[arg(long, default_value_t = 8, value_parser = clap::value_parser!(u32).range(1..=64))]
    segments: u32,
    /// The most items a second that the first copy reads [default: as many as the source allows].
    #[arg(long)]
    rate: Option<NonZero<u32>>,
    #[command(flatten)]
    ends: Ends,
}

#[derive(Debug, clap::Subcommand)]
enum Command {
    /// Show how far the follower of a copy is. Exits with 1 unless it runs and has caught up.
    #[command(after_help = "Example:\n  watertable follow status orders --wait")]
    Status {
        #[command(flatten)]
        copy: Copy,
        /// Wait until it has, and has the changes from before this command.
        #[arg(long)]
        wait: bool,
    },
    /// Compare all items of a copy with those of its source, also after its promotion. Exits with 1 if they differ.
    #[command(after_help = "Example:\n  watertable follow verify orders --rate 5000")]
    Verify {
        #[command(flatten)]
        copy: Copy,
        /// The most items a second that it reads from the source [default: as many as that allows].
        #[arg(long)]
        rate: Option<NonZero<u32>>,
    },
    /// Check that the copy has all changes, stop following, and make the copy writable. Stop the source's writers first.
    ///
    /// The command stops all followers of the copy and deletes their progress, so later changes of the source never reach
    /// the copy. The source is not changed. If the check fails, the copy stays read-only.
    ///
    /// A promotion cannot be undone: to follow the source again, make a new copy. The command does not ask for confirmation.
    #[command(
        after_help = "Examples:\n  watertable follow promote orders --dry-run\n  watertable follow promote orders"
    )]
    Promote(promote::Arguments),
}

#[derive(Debug, clap::Args)]
struct Copy {
    /// The copy.
    table: TableName,
    #[command(flatten)]
    ends: Ends,
}

fn error_of(error: follow::Error) -> Error {
    if let follow::Error::Unavailable(why) = error {
        Error::Unavailable(why)
    } else {
        Error::Negative(error.to_string())
    }
}

pub(super) async fn run(global: &Global, arguments: Arguments) -> Result<(), Error> {
    let Arguments { command, table, name, segments, rate, ends } = arguments;
    let table = match (command, table) {
        (Some(Command::Status { copy, wait }), _) => return status(global, &copy, wait).await,
        (Some(Command::Verify { copy, rate }), _) => return verify(global, &copy, rate).await,
        (Some(Command::Promote(arguments)), _) => return promote::run(global, arguments).await,
        (None, table) => table.ok_or_else(|| Error::Invalid("give a table".to_owned()))?,
    };
    let copy = name.as_ref().unwrap_or(&table);
    let wanted = Origin::wanted(ends.endpoints()?, ends.from_streams.clone(), table.to_string(), segments);
    let source = ends.source(global, &wanted)?;
    let destination = ends.destination(global, copy)?;
    let Begun { origin, iterators, is_adopted } =
        destination.open(&source, wanted).await.map_err(error_of)?;
    if is_adopted {
        eprintln!(
            "warning: the empty table {copy} becomes the copy. If it has triggers, they get each item of {table} as an INSERT"
        );
    }
    let follower = Follower::new(origin.clone(), iterators, rate);
    let remote = Remote { source, destination, origin };
    warn_of_left_out(&remote).await.map_err(error_of)?;
    match remote.follow(follower, &mut watcher(global.output)).await {
        follow::Error::ProgressDeleted
            if remote.destination.becomes_promoted().await.map_err(error_of)? =>
        {
            Ok(print_line(&match global.output {
                Output::Json => json!({ "phase": "PROMOTED" }).to_string(),
                _ => format!("table {copy} has been promoted"),
            })?)
        }
        follow::Error::Ended(why) => Err(Error::Negative(format!(
            "changes of {table} can no longer be followed: {why}. `watertable follow promote {copy}` checks whether the copy is \
             complete; for a new one, delete the table {copy} first"
        ))),
        error => Err(error_of(error)),
    }
}

/// Names what the source has besides items, and the copy lacks. Returns that.
async fn warn_of_left_out(remote: &Remote) -> Result<Vec<String>, follow::Error> {
    let left_out = remote.left_out().await?;
    if !left_out.is_empty() {
        let names = escape(&left_out.join(", ")).into_owned();
        eprintln!("warning: the copy {} lacks these parts of its source: {names}", remote.destination.name);
    }
    Ok(left_out)
}

/// Shows what a follower does.
fn watcher(output: Output) -> impl FnMut(&Follower) {
    let mut ticker = Ticker::new(output);
    let mut printed: Option<Instant> = None;
    move |follower| {
        let report = follower.report();
        if report.is_none() && !follower.is_standing_by() {
            return;
        }
        if output != Output::Json {
            ticker.show(
                &report
                    .as_ref()
                    .map_or_else(|| "standing by: another follower is active".to_owned(), display::line),
            );
        } else if printed.is_none_or(|at| at.elapsed() >= JSON_INTERVAL) {
            printed = Some(Instant::now());
            let _ = print_line(&report.map_or(json!({ "phase": "STANDING_BY" }), |it| json!(it)).to_string()); // it follows all the same
        }
    }
}

async fn status(global: &Global, Copy { table, ends }: &Copy, waits: bool) -> Result<(), Error> {
    let destination = ends.destination(global, table)?;
    let began = Instant::now();
    let mut ticker = Ticker::new(global.output);
    loop {
        let is_copy = destination.followed_origin().await.map_err(error_of)?.is_some();
        let report = if is_copy { destination.report().await.map_err(error_of)? } else { Report::default() };
        let now_ms = destination.now_ms();
        let status = report.status(now_ms);
        let is_awaited = match status {
            // A follower that was just started gets a moment to appear.
            Status::Stopped => began.elapsed() < RETRY_TIMEOUT,
            Status::Behind => true,
            Status::CaughtUp => report.complete_ms() + (began.elapsed().as_millis() as u64) < now_ms,
        };
        if waits && is_awaited {
            if global.output != Output::Json {
                ticker.show(&display::line(&report));
            }
            sleep(STATUS_POLL).await;
            continue;
        }
        drop(ticker);
        if !is_copy {
            return Err(Error::Negative(format!("table {table} is no copy: see `watertable follow --help`")));
        }
        let mut document = json!(report);
        document["running"] = (status != Status::Stopped).into();
        let line = display::line(&report);
        let age = seconds(now_ms.saturating_sub(report.at_ms));
        global.output.print(
            document,
            &if status == Status::Stopped && report.at_ms > 0 { format!("{age} ago, {line}") } else { line },
        )?;
        return match (status, report.stopped) {
            (Status::CaughtUp, _) => Ok(()),
            (Status::Behind, _) => Err(Error::Negative("the copy has not caught up".to_owned())),
            (Status::Stopped, None) => Err(Error::Negative("no follower runs".to_owned())),
            (Status::Stopped, Some(why)) => {
                Err(Error::Negative(format!("no follower runs; the last one has stopped: {why}")))
            }
        };
    }
}

async fn compare(output: Output, remote: &Remote, comparison: Comparison) -> Result<follow::Compared, Error> {
    let bar = progress(
        output,
        (2 * remote.origin.items).max(1),
        "comparing {bar:30} {human_pos} items, {eta} left",
    );
    let compared = remote.compare(comparison, &mut |comparison| bar.set_position(comparison.items())).await;
    bar.finish_and_clear();
    compared.map_err(error_of)
}

async fn verify(
    global: &Global,
    Copy { table, ends }: &Copy,
    rate: Option<NonZero<u32>>,
) -> Result<(), Error> {
    let destination = ends.destination(global, table)?;
    let (origin, new): (_, fn(_, _) -> _) = match destination.followed_origin().await.map_err(error_of)? {
        Some(origin) => (origin, Comparison::new),
        None => (destination.former_origin().await.map_err(error_of)?, Comparison::without_follower),
    };
    if origin.endpoints.is_empty() && ends.endpoints()?.is_empty() {
        return Err(Error::Negative(format!(
            "table {table} is no copy: give --from, or see `watertable follow --help`"
        )));
    }
    let remote = ends.remote(global, destination, origin)?;
    let left_out = warn_of_left_out(&remote).await.map_err(error_of)?;
    let compared = compare(global.output, &remote, new(remote.billed(), rate)).await?;
    let follow::Compared { source_items, copy_items, changing, .. } = compared;
    let is_equal = compared.differences.is_empty();
    if global.output == Output::Json {
        let mut document = display::comparison_json(&compared);
        document["leftOut"] = left_out.into();
        print_json(&document)?;
    } else if is_equal {
        let but = if changing > 0 {
            format!(", but for {changing} items that keep changing in both")
        } else {
            String::new()
        };
        print_line(&format!(
            "The tables are equal{but}: {} in the source, {copy_items} in the copy.",
            counted(source_items, "item")
        ))?;
    } else {
        print_table(display::DIFFERENCE_HEADING, display::difference_rows(&compared))?;
    }
    if is_equal { Ok(()) } else { Err(Error::Negative(display::count_of_differences(&compared))) }
}
