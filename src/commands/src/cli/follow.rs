//! `follow`: keeps a copy of a table of another endpoint, compares it, and promotes it.

use std::{
    cell::Cell,
    io::{self, IsTerminal},
    num::NonZero,
    path::PathBuf,
    time::Duration,
};

use serde_json::json;
use tokio::time::{Instant, sleep};
use watertable_client::Credentials;
use watertable_core::model::TableName;

use super::{
    Error, Global, Output,
    escape::escape,
    output::{print_json, print_line, print_table, progress},
};
use crate::{
    follower::{self, Follower, Ledger, Phase, Report, Source, State, Stop},
    sdk::{Keys, Profile, REGION, Sdk, is_of_aws},
};

/// How long a call is repeated before its error is shown. The follower then goes on trying.
const RETRY_TIMEOUT: Duration = Duration::from_secs(10);
/// How often a line is printed where there is no terminal.
const LINE_INTERVAL: Duration = Duration::from_secs(10);
/// A follower whose last report is older does not run.
const SILENCE_MS: u64 = 10_000;
const DIFFERENCES_SHOWN: usize = 20;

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
        /// Wait until it has.
        #[arg(long)]
        wait: bool,
    },
    /// Compare all items of a copy with those of its source. Exits with 1 if they differ.
    #[command(after_help = "Example:\n  watertable follow verify orders")]
    Verify(Copy),
    /// Apply the source's last changes, end all followers, and make the copy writable. Stop the source's writers first.
    #[command(after_help = "Example:\n  watertable follow promote orders")]
    Promote {
        #[command(flatten)]
        copy: Copy,
        /// Do not ask the source, as when it is lost. What was not read is missing from the copy.
        #[arg(long)]
        now: bool,
    },
}

#[derive(Debug, clap::Args)]
struct Copy {
    /// The copy.
    table: TableName,
    #[command(flatten)]
    ends: Ends,
}

/// The source and the destination.
#[derive(Debug, clap::Args)]
struct Ends {
    /// The source: `aws`, or its addresses, separated by commas. A copy remembers them.
    #[arg(long, value_name = "aws|URL", value_delimiter = ',')]
    from: Vec<String>,
    /// The source's access key [default: AWS's usual variables, or the profile].
    #[arg(long, env = "WATERTABLE_FROM_ACCESS_KEY", hide_env_values = true, value_name = "ID:SECRET")]
    from_access_key: Option<Credentials>,
    /// Use TLS with the source, and trust the certificate authorities in this PEM file.
    #[arg(long, value_name = "FILE")]
    from_ca: Option<PathBuf>,
    /// Keep the copy in DynamoDB, or at another address that takes AWS's usual credentials, instead of at --endpoint.
    #[arg(long, value_name = "aws|URL")]
    to: Option<String>,
    /// The profile in ~/.aws [default: AWS_PROFILE, or `default`].
    #[arg(long)]
    profile: Option<String>,
    /// AWS's region [default: AWS_REGION, or that of the profile].
    #[arg(long)]
    region: Option<String>,
}

impl From<Stop> for Error {
    fn from(stop: Stop) -> Self {
        if let Stop::Passing(why) = stop { Self::Unavailable(why) } else { Self::Negative(stop.to_string()) }
    }
}

impl Ends {
    fn region(&self) -> Option<String> {
        self.region.clone().or_else(|| Profile(self.profile.clone()).region())
    }

    fn url(&self, given: &str) -> Result<String, Error> {
        let missing = || Error::Invalid("AWS needs a region: give --region".to_owned());
        Ok(match given {
            "aws" => format!("https://dynamodb.{}.amazonaws.com", self.region().ok_or_else(missing)?),
            _ if is_of_aws(given) && !given.contains("://") => format!("https://{given}"),
            _ => given.to_owned(),
        })
    }

    async fn sdk(&self, global: Global) -> Result<Sdk, Error> {
        let aws = global.endpoint.iter().find(|url| is_of_aws(url));
        let keys = match global.access_key.clone() {
            Some(key) => Keys::given(Some(key)),
            None => Keys::usual(Profile(self.profile.clone()), aws.is_some()).await?,
        };
        let authorities =
            global.ca.as_ref().map(|_| global.options()).transpose()?.and_then(|options| options.authorities);
        let named = aws.and_then(|url| url.split('.').skip_while(|part| !part.contains("dynamodb")).nth(1));
        let region = named.map(str::to_owned).or_else(|| self.region()).unwrap_or_else(|| REGION.to_owned());
        Sdk::new(&global.endpoint, authorities, keys, region, RETRY_TIMEOUT.max(global.timeout))
    }

    fn endpoints(&self, known: &[String]) -> Result<Vec<String>, Error> {
        if self.from.is_empty() {
            Ok(known.to_vec())
        } else {
            self.from.iter().map(|given| self.url(given)).collect()
        }
    }

    async fn source(&self, global: &Global, endpoint: Vec<String>) -> Result<Source, Error> {
        let of_streams = |url: &String| {
            if is_of_aws(url) { url.replace("://dynamodb", "://streams.dynamodb") } else { url.clone() }
        };
        let (access_key, ca, streams) =
            (self.from_access_key.clone(), self.from_ca.clone(), endpoint.iter().map(of_streams).collect());
        let global = Global { endpoint, access_key, ca, ..global.clone() };
        Ok(Source {
            streams: self.sdk(Global { endpoint: streams, ..global.clone() }).await?,
            tables: self.sdk(global).await?,
        })
    }

    async fn ledger(&self, global: &Global, copy: &TableName) -> Result<Ledger, Error> {
        let sdk = match &self.to {
            Some(to) => {
                self.sdk(Global {
                    endpoint: vec![self.url(to)?],
                    access_key: None,
                    ca: None,
                    ..global.clone()
                })
                .await?
            }
            None => {
                Sdk::of_cluster(&Global { timeout: RETRY_TIMEOUT.max(global.timeout), ..global.clone() })?
            }
        };
        Ok(Ledger::new(sdk, copy.as_str()))
    }
}

/// The state of a copy; `None`: it has none.
async fn state_of(ledger: &Ledger) -> Result<Option<State>, Error> {
    if ledger.sdk.table(&ledger.table).await?.is_none_or(|table| table["TableStatus"] != "ACTIVE") {
        return Ok(None);
    }
    let stored = ledger.get::<State>("state", "state").await?;
    Ok((stored.version > 0).then_some(stored.value))
}

fn no_copy(ledger: &Ledger) -> Error {
    Error::Negative(format!("table {} is no copy: see `watertable follow --help`", ledger.copy))
}

fn line(report: &Report) -> String {
    let Report { items, items_expected, records, .. } = report;
    let behind = format!("{:.1} s behind", report.lag_ms as f64 / 1000.0);
    let error = report
        .errors
        .iter()
        .next()
        .map(|(what, why)| format!("; retrying {what}: {why}"))
        .unwrap_or_default();
    match report.phase {
        Phase::Copying => format!("copying: {items} of about {} items{error}", items_expected.max(items)),
        Phase::CatchingUp => format!("catching up: {behind}{error}"),
        Phase::Following => format!("following: {behind}, {records} records{error}"),
    }
}

/// Shows reports: as lines of JSON, in place at a terminal, or now and then.
fn display(output: Output) -> impl Fn(Option<&Report>) {
    let (bar, last) = (progress(output, 0, "{msg}"), Cell::new(None));
    move |report| {
        let text = report.map_or_else(|| "standing by: another follower is active".to_owned(), line);
        let phase = report.map(|report| report.phase);
        if output == Output::Json {
            let _ = print_line(&report.map_or(json!({ "phase": "STANDING_BY" }), |it| json!(it)).to_string()); // it follows all the same
        } else if io::stderr().is_terminal() {
            bar.set_message(escape(&text).into_owned());
        } else if last
            .get()
            .is_none_or(|(was, at): (_, Instant)| was != phase || at.elapsed() >= LINE_INTERVAL)
        {
            last.set(Some((phase, Instant::now())));
            eprintln!("{text}");
        }
    }
}

pub(super) async fn run(global: &Global, arguments: Arguments) -> Result<(), Error> {
    let Arguments { command, table, name, segments, rate, ends } = arguments;
    let table = match (command, table) {
        (Some(Command::Status { copy, wait }), _) => return status(global, &copy, wait).await,
        (Some(Command::Verify(copy)), _) => return verify(global, &copy).await,
        (Some(Command::Promote { copy, now }), _) => return promote(global, &copy, now).await,
        (None, table) => table.ok_or_else(|| Error::Invalid("give a table".to_owned()))?,
    };
    let (endpoints, ledger) =
        (ends.endpoints(&[])?, ends.ledger(global, name.as_ref().unwrap_or(&table)).await?);
    let source = ends.source(global, endpoints.clone()).await?;
    let wanted = State { endpoints, table: table.to_string(), segments, ..State::default() };
    let state = follower::open(&source, &ledger, wanted).await?;
    match Follower::new(&source, &ledger, state, rate).run(display(global.output)).await {
        Stop::Promoted => Ok(print_line(&match global.output {
            Output::Json => json!({ "phase": "PROMOTED" }).to_string(),
            _ => format!("table {} has been promoted", ledger.copy),
        })?),
        stop => Err(stop.into()),
    }
}

async fn status(global: &Global, copy: &Copy, waits: bool) -> Result<(), Error> {
    let (ledger, began) = (copy.ends.ledger(global, &copy.table).await?, Instant::now());
    let tell = (global.output != Output::Json).then(|| display(global.output));
    loop {
        let has_state = state_of(&ledger).await?.is_some();
        let report =
            if has_state { ledger.get::<Report>("lease", "lease").await?.value } else { Report::default() };
        let is_running = ledger.sdk.now_ms() < report.at_ms + SILENCE_MS;
        let is_level = is_running && report.phase == Phase::Following;
        // A follower that was just started gets a moment to appear.
        if waits && !is_level && (is_running || began.elapsed() < RETRY_TIMEOUT) {
            tell.iter().for_each(|tell| tell(Some(&report)));
            sleep(Duration::from_millis(200)).await;
            continue;
        }
        has_state.then_some(()).ok_or_else(|| no_copy(&ledger))?;
        let mut document = json!(report);
        document["running"] = is_running.into();
        global.output.print(document, &line(&report))?;
        let why = if is_running { "the copy has not caught up" } else { "no follower runs" };
        return if is_level { Ok(()) } else { Err(Error::Negative(why.to_owned())) };
    }
}

async fn verify(global: &Global, Copy { table, ends }: &Copy) -> Result<(), Error> {
    let ledger = ends.ledger(global, table).await?;
    let state = state_of(&ledger).await?.ok_or_else(|| no_copy(&ledger))?;
    let source = ends.source(global, ends.endpoints(&state.endpoints)?).await?;
    let bar =
        progress(global.output, (2 * state.items).max(1), "comparing {bar:30} {human_pos} items, {eta} left");
    let sides = [(&source.tables, &*state.table), (&ledger.sdk, &*ledger.copy)];
    let compared = follower::compare(sides, &state, |count| bar.set_position(count)).await?;
    bar.finish_and_clear();
    let (differences, [of_source, of_copy]) = (&compared.differences, compared.items);
    let is_equal = differences.is_empty() && !compared.is_cut_short;
    if global.output == Output::Json {
        let listed: Vec<_> =
            differences.iter().map(|(key, how)| json!({ "key": key, "difference": how })).collect();
        print_json(
            &json!({ "equal": is_equal, "sourceItems": of_source, "copyItems": of_copy, "differences": listed }),
        )?;
    } else if is_equal {
        print_line(&format!(
            "The tables are equal: {of_source} items in the source, {of_copy} in the copy."
        ))?;
    } else {
        let rows =
            differences.iter().take(DIFFERENCES_SHOWN).map(|(key, how)| [(*how).to_owned(), key.clone()]);
        print_table(["in the copy", "key"], rows)?;
    }
    let count = if compared.is_cut_short { "too many".to_owned() } else { differences.len().to_string() };
    if is_equal { Ok(()) } else { Err(Error::Negative(format!("{count} items differ"))) }
}

async fn promote(global: &Global, Copy { table, ends }: &Copy, is_now: bool) -> Result<(), Error> {
    let ledger = ends.ledger(global, table).await?;
    let state = state_of(&ledger).await?;
    if let Some(state) = state.as_ref().filter(|_| !is_now) {
        let source = ends.source(global, ends.endpoints(&state.endpoints)?).await?;
        let hint = |fault| Error::Negative(format!("{fault}. If the source is lost, give --now"));
        source.tables.table(&state.table).await.map_err(hint)?;
        eprintln!("waiting until the source has no more changes");
        let (follower, tell) =
            (Follower::new(&source, &ledger, state.clone(), None), display(Output::default()));
        let telling = async {
            loop {
                sleep(Duration::from_secs(5)).await;
                tell(Some(&follower.report()));
            }
        };
        tokio::select! {
            worked = follower.work(true) => worked?,
            () = telling => {}
        }
    } else if state.is_some() && ledger.get::<Report>("lease", "lease").await?.value.phase != Phase::Following
    {
        eprintln!("warning: the copy had not caught up: it may lack items, or have outdated ones");
    }
    follower::promote(&ledger, state.as_ref()).await?;
    global.output.print(
        json!({ "tableName": table.as_str(), "promoted": true }),
        &format!("table {table} is promoted, and takes writes"),
    )
}
