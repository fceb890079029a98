//! `sink`: sends tables to PostgreSQL, NATS or OpenSearch, and compares them with their mirrors.

use std::{net::SocketAddr, path::PathBuf, time::Duration};

use axum::{Router, routing::get};
use serde_json::json;
use tokio::{net::TcpListener, sync::watch, time::sleep};
use watertable_client as client;
use watertable_core::{
    delivery::RecordFormat,
    model::{AttributeName, TableName},
};
use watertable_sdk::Settings;
use watertable_sink::{
    self as sink, Address, Comparison, End, Options, Phase, Selection, Start, Status, TableStatus,
};

use super::{
    Error, Global, Output,
    delivery::Format,
    filters, flags,
    node::signals::Signals,
    output::{counted, print_json, print_line, print_table, progress},
    tail,
    ticker::{Ticker, seconds},
    time,
};

const SHOW_INTERVAL: Duration = Duration::from_secs(1);
const DIFFERENCES_SHOWN: usize = 20;
const REFUSED_MAX_DEFAULT: usize = 10;
const IDLE_INTERVAL_DEFAULT: Duration = Duration::from_secs(20);

#[derive(Debug, clap::Args)]
#[command(args_conflicts_with_subcommands = true, subcommand_negates_reqs = true)]
#[command(after_help = "Examples:
  watertable sink orders customers --to postgres://me@localhost/shop --column orders.total:numeric
  watertable sink users=customers --to postgres://me@localhost/shop --omit email --rename _version=version
  watertable sink orders --to nats://localhost --format plain --from 1h
  watertable sink products --to opensearch+https://me@localhost:9200 --password-file password.txt
  watertable sink verify orders --to postgres://me@localhost/shop

It can be killed and started again, and a second one stands by.")]
pub(super) struct Arguments {
    #[command(subcommand)]
    command: Option<Command>,
    #[command(flatten)]
    ends: Ends,
    /// Send only what matches one of these EventBridge patterns. With several tables, name the table.
    #[arg(long, value_name = "[TABLE=]PATTERN")]
    filter: Vec<String>,
    /// PostgreSQL: give an attribute a column of this type. With several tables, name the table.
    #[arg(long, value_name = "[TABLE.]ATTRIBUTE:TYPE")]
    column: Vec<String>,
    /// PostgreSQL: set a column to NULL where the attribute's value does not fit its type, instead of refusing the item.
    #[arg(long)]
    null_on_mismatch: bool,
    /// Leave a top-level attribute out. With several tables, name the table.
    #[arg(long, value_name = "[TABLE.]ATTRIBUTE")]
    omit: Vec<String>,
    /// Accept an --omit of an attribute that no item has yet.
    #[arg(long, requires = "omit")]
    omit_absent: bool,
    /// Give a top-level attribute another name in the destination. With several tables, name the table.
    #[arg(long, value_name = "[TABLE.]ATTRIBUTE=NAME")]
    rename: Vec<String>,
    /// Replace each NUL character in an item by this text, which may be empty. Keys stay as they are. PostgreSQL refuses a NUL.
    #[arg(long, value_name = "TEXT")]
    replace_nul: Option<String>,
    /// NATS: the form of the messages [default: lambda].
    #[arg(long, value_enum)]
    format: Option<Format>,
    /// Where a new sink begins, or one with --copy-again: snapshot (a copy of the items). For NATS also latest, trim-horizon,
    /// a time like 2026-01-31T12:00:00Z or an age like 5m [default: snapshot].
    #[arg(long, value_name = "START", value_parser = parse_start)]
    from: Option<Start>,
    /// NATS: the same as --from latest.
    #[arg(long, conflicts_with = "from")]
    no_copy: bool,
    /// Keep what the destination refuses in this table, and go on. It is created if it does not exist.
    #[arg(long, value_name = "table:NAME")]
    on_failure: Option<String>,
    /// With --on-failure: take the destination for broken, and wait, once it has refused this many items in a row; 0: never.
    #[arg(long, value_name = "COUNT", default_value_t = REFUSED_MAX_DEFAULT, requires = "on_failure")]
    max_refused: usize,
    /// How often to save the progress while no table changes, from 1s to 1m [default: 20s].
    #[arg(long, value_name = "DURATION", value_parser = time::parse_duration)]
    idle_interval: Option<Duration>,
    /// Discard the saved progress and copy all given tables again: after a change of the options, or to
    /// repair a mirror. Stop the running sink first.
    ///
    /// In PostgreSQL and OpenSearch, this overwrites the mirror, and deletes the items that the table no longer has. With
    /// NATS, changes that were not sent yet are skipped, and existing messages are kept. The source tables are not changed.
    /// This cannot be undone, and the command does not ask for confirmation.
    #[arg(long)]
    copy_again: bool,
    /// End once the destination has all writes from before this command.
    #[arg(long)]
    until_idle: bool,
    /// Serve Prometheus' /metrics at this address, without a key.
    #[arg(long, value_name = "IP:PORT")]
    metrics: Option<SocketAddr>,
}

#[derive(Debug, clap::Subcommand)]
enum Command {
    /// Compare tables with their mirrors, also while they change. Exits with 1 if they differ.
    #[command(
        after_help = "Example:\n  watertable sink verify orders customers --to postgres://me@localhost/shop"
    )]
    Verify(Ends),
    /// Try the items of the failure table again, and remove those that the destination accepts. Exits with 1 if some are left.
    ///
    /// A running sink does the work. If none runs, this command catches up as the sink, with the options that the sink has saved.
    #[command(
        after_help = "Example:\n  watertable sink retry customers orders --to postgres://me@localhost/shop --on-failure table:refused"
    )]
    Retry {
        #[command(flatten)]
        ends: Ends,
        /// The sink's failure table.
        #[arg(long, value_name = "table:NAME")]
        on_failure: String,
    },
}

fn parse_start(text: &str) -> Result<Start, String> {
    if text.eq_ignore_ascii_case("snapshot") {
        return Ok(Start::Snapshot);
    }
    match tail::parse_start(text) {
        Ok(client::Start::Latest) => Ok(Start::Latest),
        Ok(client::Start::TrimHorizon) => Ok(Start::TrimHorizon),
        Ok(client::Start::AtTimestamp(time_ms)) => Ok(Start::Time(time_ms)),
        _ => Err(format!(
            "{text} is not snapshot, latest, trim-horizon, a time like 2026-01-31T12:00:00Z or an age like 5m"
        )),
    }
}

// These are parsed later: clap would print a wrong value, with the password in it.
#[derive(Debug, clap::Args)]
struct Ends {
    /// The tables. For a mirror, their streams must have new images. TABLE=NAME gives a table another name in the destination.
    #[arg(required = true, value_name = "TABLE")]
    tables: Vec<String>,
    /// The destination: postgres://, nats://, nats+tls://, opensearch+https:// or opensearch+http://.
    #[arg(long, required = true, value_name = "URL", env = "WATERTABLE_SINK_URL", hide_env_values = true)]
    to: Option<String>,
    /// A file with its password [default: that in the URL, or WATERTABLE_SINK_PASSWORD, or PostgreSQL's PGPASSWORD].
    #[arg(long, value_name = "FILE")]
    password_file: Option<PathBuf>,
    /// Use TLS to it, and trust the certificate authorities in this PEM file.
    #[arg(long, value_name = "FILE")]
    to_ca: Option<PathBuf>,
}

impl Ends {
    /// The tables, each with these options and with its name in the destination.
    fn tables(&self, selection: &Selection) -> Result<Vec<(TableName, Selection)>, Error> {
        let table = |text: &String| {
            let (name, target_name) = match text.split_once('=').filter(|_| !text.contains("://")) {
                Some((name, target_name)) => (table_name(name)?, Some(name_in_destination(target_name)?)),
                None => (table_name(text)?, None),
            };
            let target_name = target_name.filter(|target_name| *target_name != name);
            Ok((name, Selection { target_name, ..selection.clone() }))
        };
        self.tables.iter().map(table).collect()
    }

    /// The options of a sink that has no flags but these.
    fn options(&self, selection: &Selection, on_failure: Option<&str>) -> Result<Options, Error> {
        let failure_table = on_failure.map(|text| {
            table_name(
                text.strip_prefix("table:")
                    .ok_or(Error::Invalid("--on-failure takes table:NAME".to_owned()))?,
            )
        });
        Ok(Options {
            address: self.address()?,
            tables: self.tables(selection)?,
            failure_table: failure_table.transpose()?,
            omits_absent: false,
            copies_again: false,
            start: Start::Snapshot,
            refused_max: REFUSED_MAX_DEFAULT,
            idle_interval: IDLE_INTERVAL_DEFAULT,
            until_idle: false,
        })
    }

    fn address(&self) -> Result<Address, Error> {
        let mut address = Address::parse(self.to.as_deref().unwrap_or_default()).map_err(error_of)?;
        if let Some(path) = &self.password_file {
            let text = flags::read_text(path).map_err(Error::of_file(path))?;
            address.password = Some(text.trim_end_matches(['\r', '\n']).to_owned());
        }
        let settings = Settings::of_process();
        address.complete(|name| settings.variable(name)).map_err(error_of)?;
        address.ca.clone_from(&self.to_ca);
        Ok(address)
    }
}

fn name_in_destination(text: &str) -> Result<TableName, Error> {
    TableName::parse(text).map_err(|_| {
        Error::Invalid(format!(
            "in TABLE=NAME, the name has 3 to 255 letters, digits, `_`, `-` or `.`, unlike {text}"
        ))
    })
}

fn table_name(text: &str) -> Result<TableName, Error> {
    if text.contains("://") {
        return Err(Error::Invalid("a URL is no table: the destination follows --to".to_owned()));
    }
    TableName::parse(text).map_err(|error| Error::Invalid(error.to_string()))
}

/// Finds the table that the value of an option begins with. Returns its selection, and the rest of the value.
fn of_table<'a>(
    tables: &'a mut [(TableName, Selection)],
    value: &'a str,
    separator: char,
) -> Result<(&'a mut Selection, &'a str), Error> {
    let is_only = tables.len() == 1;
    let named = tables.iter_mut().filter_map(|(name, selection)| {
        let rest = value.strip_prefix(name.as_str()).and_then(|rest| rest.strip_prefix(separator));
        Some((selection, rest.or(is_only.then_some(value))?))
    });
    let unnamed = || Error::Invalid(format!("with several tables, write {value} as TABLE{separator}{value}"));
    named.min_by_key(|(_, rest)| rest.len()).ok_or_else(unnamed)
}

/// As [`of_table`], for a value that goes on with an attribute's name.
fn of_attribute<'a>(
    tables: &'a mut [(TableName, Selection)],
    flag: &str,
    value: &'a str,
) -> Result<(&'a mut Selection, &'a str), Error> {
    let (selection, rest) = of_table(tables, value, '.')?;
    // Taking this for an attribute's name would let `--omit` leave nothing out.
    let has_target_name = |name: &TableName| value.starts_with(&format!("{name}."));
    if rest == value && selection.target_name.as_ref().is_some_and(has_target_name) {
        return Err(Error::Invalid(format!(
            "--{flag} {value} names the table as the destination does: give its name in Watertable, or no name"
        )));
    }
    // The sink checks the names of --omit against the items.
    if flag != "omit" && rest.contains(['.', ',']) {
        eprintln!(
            "warning: in --{flag} {value}, a dot or a comma is taken for a part of the attribute's name"
        );
    }
    Ok((selection, rest))
}

fn attribute_name(text: &str) -> Result<AttributeName, Error> {
    AttributeName::parse(text).map_err(|error| Error::Invalid(error.to_string()))
}

impl Arguments {
    fn options(&self) -> Result<Options, Error> {
        let common = Selection {
            format: if self.format == Some(Format::Plain) {
                RecordFormat::Plain
            } else {
                RecordFormat::Lambda
            },
            nul_replacement: self.replace_nul.clone(),
            nulls_mismatches: self.null_on_mismatch,
            ..Selection::default()
        };
        let mut options = self.ends.options(&common, self.on_failure.as_deref())?;
        if self.format.is_some() && options.address.kind.is_mirror() {
            return Err(Error::Invalid("--format is only for NATS: a mirror has plain JSON".to_owned()));
        }
        self.select(&mut options.tables)?;
        Ok(Options {
            omits_absent: self.omit_absent,
            copies_again: self.copy_again,
            start: if self.no_copy { Start::Latest } else { self.from.unwrap_or(options.start) },
            refused_max: self.max_refused,
            idle_interval: self.idle_interval.unwrap_or(options.idle_interval),
            until_idle: self.until_idle,
            ..options
        })
    }

    /// Gives each table the options that name it.
    fn select(&self, tables: &mut [(TableName, Selection)]) -> Result<(), Error> {
        for value in &self.filter {
            let (selection, pattern) = of_table(tables, value, '=')?;
            selection.filters.push(pattern.to_owned());
        }
        for value in &self.column {
            let (selection, column) = of_attribute(tables, "column", value)?;
            selection.columns.push(column.parse().map_err(error_of)?);
        }
        for value in &self.omit {
            let (selection, attribute) = of_attribute(tables, "omit", value)?;
            selection.omitted.insert(attribute_name(attribute)?);
        }
        for value in &self.rename {
            let (selection, names) = of_attribute(tables, "rename", value)?;
            let invalid = || {
                Error::Invalid(format!("--rename takes ATTRIBUTE=NAME, once for each attribute, not {value}"))
            };
            let (from, to) = names.rsplit_once('=').ok_or_else(invalid)?;
            if selection.renamed.insert(attribute_name(from)?, attribute_name(to)?).is_some() {
                return Err(invalid());
            }
        }
        tables.iter().try_for_each(|(_, selection)| filters::check(&selection.filters))
    }
}

fn error_of(error: sink::Error) -> Error {
    match error {
        sink::Error::Invalid(why) => Error::Invalid(why),
        sink::Error::Stopped(why) | sink::Error::Denied(why) | sink::Error::Violated(why) => {
            Error::Negative(why)
        }
        sink::Error::Unavailable(why) => Error::Unavailable(why),
    }
}

pub(super) async fn run(global: &Global, arguments: Arguments) -> Result<(), Error> {
    match &arguments.command {
        Some(Command::Verify(ends)) => return verify(global, ends).await,
        Some(Command::Retry { ends, on_failure }) => return retry(global, ends, on_failure).await,
        None => {}
    }
    let options = arguments.options()?;
    let client = global.client()?;
    let (status, watched) = watch::channel(Status::default());
    let now = move || watched.borrow().at(time::now_ms());
    let mut signals = Signals::listen();
    let end = tokio::select! {
        biased;
        Err(error) = serve_metrics(arguments.metrics, now.clone()) => return Err(error),
        () = show(global.output, &now) => unreachable!("it shows the status for ever"),
        end = sink::run(&client, options, &status, time::now_ms, Box::pin(signals.next())) => end.map_err(error_of)?,
    };
    if arguments.until_idle && end == End::Interrupted {
        return Err(Error::Negative("the sink was stopped before it had caught up".to_owned()));
    }
    let word = if end == End::CaughtUp { "caught up" } else { "stopped" };
    Ok(print_line(&match global.output {
        Output::Json => json!(now()).to_string(),
        Output::Table => format!("{word}: {}", counts(&now())),
    })?)
}

async fn retry(global: &Global, ends: &Ends, on_failure: &str) -> Result<(), Error> {
    let options = ends.options(&Selection::default(), Some(on_failure))?;
    let client = global.client()?;
    let (status, watched) = watch::channel(Status::default());
    let mut signals = Signals::listen();
    let show_progress = async {
        let mut ticker = Ticker::new(global.output);
        loop {
            sleep(SHOW_INTERVAL).await;
            let status = watched.borrow().at(time::now_ms());
            let is_asked = status.phase == Phase::StandingBy;
            ticker.show(&if is_asked { "waiting for the running sink".to_owned() } else { line(&status) });
        }
    };
    let left = tokio::select! {
        left = sink::retry_failures(&client, options, &status, time::now_ms, Box::pin(signals.next())) => left.map_err(error_of)?,
        () = show_progress => unreachable!("it shows the status for ever"),
    };
    if global.output == Output::Json {
        let tables = left.iter().map(|(table, count)| json!({ "table": table, "stillRefused": count }));
        print_json(&json!({ "tables": Vec::from_iter(tables) }))?;
    }
    let refused = left.iter().filter(|(_, count)| **count > 0);
    let refused = Vec::from_iter(
        refused.map(|(table, count)| format!("{} of {table}", counted(*count as u64, "item"))),
    );
    if !refused.is_empty() {
        return Err(Error::Negative(format!(
            "the destination still refuses {}: see the failure table. All other items were written",
            refused.join(", ")
        )));
    }
    if global.output == Output::Table {
        print_line("No item of this sink is left in the failure table.")?;
    }
    Ok(())
}

async fn serve_metrics(
    address: Option<SocketAddr>,
    status: impl Fn() -> Status + Clone + Send + Sync + 'static,
) -> Result<(), Error> {
    let Some(address) = address else { return Ok(()) };
    let failed = |error| Error::Invalid(format!("cannot serve metrics at {address}: {error}"));
    let routes = Router::new().route("/metrics", get(move || std::future::ready(status().metrics())));
    axum::serve(TcpListener::bind(address).await.map_err(failed)?, routes).await.map_err(failed)
}

async fn show(output: Output, status: impl Fn() -> Status) {
    let mut ticker = Ticker::new(output);
    loop {
        sleep(SHOW_INTERVAL).await;
        match output {
            Output::Json => _ = print_line(&json!(status()).to_string()), // it goes on all the same
            Output::Table => ticker.show(&line(&status())),
        }
    }
}

fn counts(status: &Status) -> String {
    let sum = |count: fn(&TableStatus) -> u64| status.tables.iter().map(count).sum::<u64>();
    let refused = Some(sum(|it| it.refused)).filter(|count| *count > 0);
    let refused =
        refused.map(|count| format!("; {count} of these were refused, and are in the failure table"));
    let nulled = Some(sum(|table| table.nulled)).filter(|count| *count > 0);
    let nulled =
        nulled.map(|count| format!("; {} did not fit a column, and became NULL", counted(count, "value")));
    format!(
        "{} copied, {}{}{}",
        counted(sum(|table| table.copied), "item"),
        counted(sum(|table| table.changes), "change"),
        refused.unwrap_or_default(),
        nulled.unwrap_or_default()
    )
}

fn line(status: &Status) -> String {
    let phase = match status.phase {
        Phase::Starting => return "connecting".to_owned(),
        Phase::StandingBy => return "standing by: another process has one of these tables".to_owned(),
        Phase::Copying => "copying",
        Phase::CatchingUp => "catching up",
        Phase::Following => "following",
        Phase::Waiting => "waiting",
    };
    let lag = status.lag_millis.map(|ms| format!("{} behind, ", seconds(ms))).unwrap_or_default();
    let problem = status.problem.as_ref().map(|why| format!("; {why}")).unwrap_or_default();
    format!("{phase}: {lag}{}{problem}", counts(status))
}

async fn verify(global: &Global, ends: &Ends) -> Result<(), Error> {
    let address = ends.address()?;
    let client = global.client()?;
    let mut documents = Vec::new();
    let mut complaints = Vec::new();
    for (table, selection) in ends.tables(&Selection::default())? {
        let bar = progress(global.output, 0, "comparing: {human_pos} items read");
        let compared = sink::verify(&client, &address, &table, selection.target_name.as_ref(), &|compared| {
            if compared.is_waiting {
                let advice = "`watertable cluster status` shows whether the sink is blocked";
                bar.suspend(|| eprintln!("waiting up to two minutes for the sink to catch up. {advice}"));
            }
            bar.set_position(compared.table_items + compared.mirror_items)
        })
        .await;
        bar.finish_and_clear();
        let Comparison { table_items, mirror_items, differences, is_cut_short, is_behind, .. } =
            compared.map_err(error_of)?;
        if global.output == Output::Json {
            let listed: Vec<_> =
                differences.iter().map(|(key, how)| json!({ "key": key, "difference": how })).collect();
            documents.push(json!({
                "table": table, "equal": listed.is_empty(), "tableItems": table_items, "mirrorItems": mirror_items,
                "differences": listed,
            }));
        } else if differences.is_empty() {
            print_line(&format!(
                "Table {table} and its mirror are equal: {}.",
                counted(table_items, "item")
            ))?;
        } else {
            let rows = differences
                .iter()
                .map(|(key, how)| [table.to_string(), format!("{how:?}").to_lowercase(), key.clone()]);
            print_table(["table", "in the mirror", "key"], rows.take(DIFFERENCES_SHOWN))?;
        }
        let at_least = if is_cut_short { "at least " } else { "" };
        let hint = if is_behind {
            "no sink is running, so the mirror may only be behind. Start the sink and let it catch up. If items still differ, \
             try those of the --on-failure table again with `sink retry`, or restart the sink with --copy-again to overwrite the mirror"
        } else {
            "if these items are in the --on-failure table, `sink retry` tries them again. Otherwise restart the sink with --copy-again to \
             overwrite the mirror"
        };
        let complaint =
            format!("the mirror of {table} differs in {at_least}{} of its items: {hint}", differences.len());
        complaints.extend((!differences.is_empty()).then_some(complaint));
    }
    if global.output == Output::Json {
        print_json(&json!({ "equal": complaints.is_empty(), "tables": documents }))?;
    }
    if complaints.is_empty() { Ok(()) } else { Err(Error::Negative(complaints.join("; "))) }
}
