//! `run HANDLER --table TABLE`: one function, and its trigger.

use std::{
    collections::BTreeMap,
    ffi::OsString,
    path::{Path, PathBuf},
    time::Duration,
};

use watertable_client::{
    Client, NewTrigger, StartingPosition, StreamViewType, Trigger, TriggerChange, TriggerFilters,
    TriggerSettings,
};
use watertable_core::{delivery::TIMEOUT_MS_MAX, model::TableName};
use watertable_functions::{Function, Program, path_of};
use xxhash_rust::xxh3::xxh3_64;

use super::{
    Children, Gateway, Hosting, Sink,
    children::{arn_of, from_here},
    hosting::{Address, is_failing},
    replay::Replay,
};
use crate::cli::{
    Error, Global,
    delivery::Settings,
    global::PATIENCE,
    search::parse_moment,
    trigger::{Position, parse_position, require_consent_to_update, require_writers},
};

const TIMEOUT_DEFAULT: Duration = Duration::from_secs(60);
/// What a trigger allows besides the function's timeout: a call may wait for a child.
const WAIT_MS: u64 = 10_000;
const MEMORY_MIB: u32 = 128;
/// That of a trigger.
const NAME_LEN_MAX: usize = 64;
const NODE_EXTENSIONS: [&str; 6] = ["js", "mjs", "cjs", "ts", "mts", "cts"];

#[derive(Debug, clap::Args)]
#[group(id = "HandlerArguments")]
pub(super) struct Arguments {
    /// The table whose changes the handler gets. Its stream is turned on if it is off.
    #[arg(long)]
    pub table: Option<TableName>,
    /// The name of the trigger [default: TABLE-HANDLER].
    #[arg(long, requires = "table")]
    name: Option<String>,
    /// The folder with the handler's code [default: the working directory].
    #[arg(long, value_name = "DIR", requires = "table")]
    code: Option<PathBuf>,
    /// Where a new trigger or a replay starts: latest, trim-horizon, snapshot, a time or an age [default: latest].
    #[arg(long, value_parser = parse_position, requires = "table")]
    from: Option<Position>,
    /// Replay the changes up to and including this time, and exit: now, a time or an age. No trigger is made or moved.
    #[arg(long, value_name = "TIME", value_parser = parse_moment, requires = "from")]
    #[arg(conflicts_with_all = ["name", "listen", "advertise"])]
    to: Option<u64>,
    #[command(flatten)]
    settings: Box<Settings>,
}

impl Arguments {
    pub(super) fn is_empty(&self) -> bool {
        self.settings.wire() == TriggerSettings::default()
    }

    /// The function that runs a handler, or else the command.
    pub(super) fn function(
        &self,
        handler: &str,
        command: Vec<OsString>,
        children: &Children,
        gateway: &Gateway,
    ) -> Result<Function, Error> {
        self.settings.check()?;
        let given = self.settings.wire();
        if given.secret.is_some() {
            return Err(Error::Invalid("give --signing-secret, not --secret".to_owned()));
        }
        if !(1..=TIMEOUT_MS_MAX).contains(&given.timeout_millis.unwrap_or(1)) {
            return Err(Error::Invalid("--call-timeout must be from 1ms to 15m".to_owned()));
        }
        let code = self.code.as_deref().unwrap_or(Path::new("."));
        let handler = handler.trim_start_matches("./");
        let directory = code.canonicalize().map_err(Error::of_file(code))?;
        let name = handler.replace(|letter: char| !letter.is_ascii_alphanumeric() && letter != '_', "-");
        Ok(Function {
            arn: arn_of(&name),
            name,
            program: program_of(handler, &directory, command, children)?,
            handler: handler.to_owned(),
            environment: children.environment(gateway, &BTreeMap::new())?,
            timeout: given.timeout_millis.map_or(TIMEOUT_DEFAULT, Duration::from_millis),
            memory_mib: MEMORY_MIB,
            memory_bytes_max: children.memory_bytes_max(MEMORY_MIB),
            concurrency: children
                .concurrency(given.maximum_concurrency.and_then(|calls| calls.try_into().ok())),
            directory,
        })
    }

    /// What is to be replayed, if the arguments ask for that.
    pub(super) fn replay(&self) -> Result<Option<Replay<'_>>, Error> {
        let (Some(table), Some(to_ms)) = (&self.table, self.to) else { return Ok(None) };
        let from_ms = match self.from {
            Some((StartingPosition::TrimHorizon, _)) => 0,
            Some((_, Some(from_ms))) => from_ms,
            _ => {
                return Err(Error::Invalid(
                    "a replay starts --from trim-horizon, a time or an age".to_owned(),
                ));
            }
        };
        Ok(Some(Replay { table, from_ms, to_ms, settings: self.settings.wire() }))
    }

    /// Makes or updates the trigger, and starts the function.
    pub(super) async fn start(
        &self,
        global: &Global,
        function: Function,
        address: Address,
        is_agreed: bool,
    ) -> Result<Hosting, Error> {
        let table = self.table.as_ref().expect("a handler has a table");
        let name = self.name.clone().unwrap_or_else(|| default_name(table, &function.name));
        // Two projects may both have an `app.handler`. Without a name, each has an address of its own.
        let folder = if self.name.is_some() { Path::new("") } else { &function.directory };
        let identity = format!("{name} {}", folder.display());
        let mut hosting = Hosting::start(global, address, &identity, Sink::Output(global.output)).await?;

        let settings = TriggerSettings {
            timeout_millis: Some(TIMEOUT_MS_MAX.min(function.timeout.as_millis() as u64 + WAIT_MS)),
            secret: Some(hosting.admission.secret_of(&function.name).unwrap_or_default()),
            ..with_defaults(self.settings.wire())
        };
        let target = hosting.url.clone() + &path_of(&function.name);
        let client = global.client()?;
        require_writers(&client, table.as_str(), settings.clone()).await?;
        let triggers = client.list_triggers(Some(table)).await?;
        let function_name = function.name.clone();
        if let Some(trigger) = triggers.iter().find(|trigger| trigger.name == name && !trigger.table_deleted)
        {
            self.update(&client, trigger.clone(), target, settings, is_agreed).await?;
            turn_stream_on(&client, table).await?;
            hosting.deploy(vec![function]);
        } else {
            // A misspelt handler would leave a trigger behind, with the changes that are meant for the right one.
            hosting.deploy(vec![function]);
            if let Err(why) = hosting.until_started(&function_name).await {
                hosting.close().await;
                return Err(Error::Invalid(format!(
                    "the handler does not start, so no trigger was made: {why}"
                )));
            }
            self.create(&client, table, name, target, settings).await?;
            warn_of_predecessors(&triggers);
        }
        hosting.greet_triggers().await;
        eprintln!("Running {function_name} at {}", hosting.url);
        Ok(hosting)
    }

    async fn create(
        &self,
        client: &Client,
        table: &TableName,
        name: String,
        target: String,
        settings: TriggerSettings,
    ) -> Result<(), Error> {
        let is_new_stream = turn_stream_on(client, table).await?;
        // A new stream has only changes that were made since this command began.
        let usual =
            parse_position(if is_new_stream { "trim-horizon" } else { "latest" }).expect("it is a position");
        let (position, timestamp) = self.from.unwrap_or(usual);
        let new = NewTrigger {
            table_name: table.to_string(),
            target,
            starting_position: position.into(),
            starting_timestamp_millis: timestamp,
            settings: Some(settings),
            enabled: Some(true),
            name,
        };
        self.settings.with_failures_table(client, client.create_trigger(&new)).await?;
        eprintln!("Created the trigger {}.", new.name);
        Ok(())
    }

    async fn update(
        &self,
        client: &Client,
        trigger: Trigger,
        target: String,
        settings: TriggerSettings,
        is_agreed: bool,
    ) -> Result<(), Error> {
        let Trigger { trigger_id, name, enabled, .. } = trigger;
        if trigger.target != target && self.name.is_none() {
            return Err(Error::Invalid(format!(
                "the trigger {name} calls {}. To take its records, give --name {name}. For a trigger of its own, give another name",
                trigger.target
            )));
        }
        if !is_agreed {
            require_consent_to_update(client, &trigger_id, settings.clone()).await?;
        }
        let change =
            TriggerChange { trigger_id, target: Some(target), settings: Some(settings), enabled: None };
        self.settings.with_failures_table(client, client.update_trigger(&change)).await?;
        if self.from.is_some() {
            eprintln!("--from places only a new trigger. For a replay, give --to, too.");
        }
        if enabled {
            eprintln!("The trigger {name} goes on at its position.");
        } else {
            eprintln!("warning: the trigger {name} is paused: run `watertable trigger resume {name}`");
        }
        Ok(())
    }
}

/// `TABLE-FUNCTION`. One that is too long ends with a hash.
fn default_name(table: &TableName, function: &str) -> String {
    let name = format!("{table}-{function}");
    if name.len() <= NAME_LEN_MAX {
        return name;
    }
    format!("{}-{:08x}", &name[..NAME_LEN_MAX - 9], xxh3_64(name.as_bytes()) as u32)
}

/// The handler may have had another name.
fn warn_of_predecessors(others: &[Trigger]) {
    for Trigger { name, .. } in others.iter().filter(|other| is_failing(other) && !other.table_deleted) {
        eprintln!(
            "warning: the table's trigger {name} has changes that nobody takes. To give them to this handler, add --name {name}"
        );
    }
}

/// The command has all settings: one that it no longer gives is reset. A filter that stayed would hide records.
fn with_defaults(given: TriggerSettings) -> TriggerSettings {
    TriggerSettings {
        batch_size: given.batch_size.or(Some(100)),
        maximum_batching_window_millis: given.maximum_batching_window_millis.or(Some(0)),
        parallelization_factor: given.parallelization_factor.or(Some(1)),
        maximum_concurrency: given.maximum_concurrency.or(Some(-1)),
        maximum_retry_attempts: given.maximum_retry_attempts.or(Some(-1)),
        maximum_record_age_seconds: given.maximum_record_age_seconds.or(Some(-1)),
        bisect_batch_on_function_error: given.bisect_batch_on_function_error.or(Some(false)),
        report_batch_item_failures: given.report_batch_item_failures.or(Some(false)),
        tumbling_window_seconds: given.tumbling_window_seconds.or(Some(0)),
        plain_records: given.plain_records.or(Some(false)),
        filters: given.filters.clone().or(Some(TriggerFilters::default())),
        ..given
    }
}

/// Returns whether it was off.
async fn turn_stream_on(client: &Client, table: &TableName) -> Result<bool, Error> {
    if client.describe_table(table).await?.stream.is_some() {
        return Ok(false);
    }
    client.update_stream(table, Some(StreamViewType::NewAndOldImages)).await?;
    client.wait_active(table, PATIENCE).await?;
    eprintln!("Turned on the stream of {table}, with new and old images.");
    Ok(true)
}

/// The given command, or else what runs the handler's file.
fn program_of(
    handler: &str,
    directory: &Path,
    command: Vec<OsString>,
    children: &Children,
) -> Result<Program, Error> {
    if let [program, arguments @ ..] = &command[..] {
        return Ok(Program::Own(from_here(program.as_ref())?, arguments.to_vec()));
    }
    let exists = |file: String| directory.join(file).is_file();
    let module = handler.rsplit_once('.').map_or("", |(module, _)| module);
    let python = module.replace('.', "/");
    let is_python = exists(format!("{python}.py")) || exists(format!("{python}/__init__.py"));
    let is_node = NODE_EXTENSIONS.iter().any(|extension| exists(format!("{module}.{extension}")));
    let invalid = |why: String| Err(Error::Invalid(why));
    match (is_python, is_node) {
        (true, false) => children.python(),
        (false, true) => children.node(),
        (true, true) => invalid(format!("{module} is both a Python and a JavaScript file: rename one")),
        _ if exists("bootstrap".to_owned()) => Ok(Program::Own(directory.join("bootstrap"), Vec::new())),
        _ if module.is_empty() => {
            invalid(format!("{handler} is no handler: give FILE.FUNCTION, or a program after --"))
        }
        _ => invalid(format!("{} has no file {module}.py, {module}.js or {module}.mjs", directory.display())),
    }
}
