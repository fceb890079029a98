//! The commands of `bench`: their arguments, and the order of steps. The steps are in `requests` (what is sent),
//! `clients` (how), `dynamodb` (the same over the DynamoDB protocol), `streams` (reading streams), `trigger`
//! (functions) and `report` (the result).

use std::time::Duration;

use futures::FutureExt;
use tokio::time::Instant;
use watertable_core::model::{KeySchema, KeyType, TableName, limits::PAGE_BYTES_MAX};
use watertable_wire::client::{Client, NewTable, Options, StreamViewType, Table};

use super::{
    Error, Global,
    clients::{self, Plan, Work},
    dynamodb::{self, Dialer},
    global::PATIENCE,
    key,
    output::progress,
    report::{Measured, Moment, Report},
    requests::{Keys, Operation, QUERY_ITEMS, Subject, Template},
    streams, time, trigger,
    view::parse_view,
};

/// Bytes of an item besides its value, by DynamoDB's rules: two keys and three names, rounded up.
const ITEM_OVERHEAD_BYTES: usize = 100;

/// The commands.
#[derive(Debug, clap::Subcommand)]
pub(crate) enum Command {
    /// Put items with random keys.
    #[command(after_help = "Example:\n  watertable bench put --clients 64 --duration 10s --stream NEW_IMAGE")]
    Put(Arguments),
    /// Read items with random keys, after filling the table.
    #[command(after_help = "Example:\n  watertable bench get --clients 64 --eventual")]
    Get(Arguments),
    /// Update one attribute of items with random keys, after filling the table.
    #[command(after_help = "Example:\n  watertable bench update --rate 2000")]
    Update(Arguments),
    /// Query the 100 items of random partition keys, after filling a table with a sort key.
    #[command(after_help = "Example:\n  watertable bench query --clients 16 --protocol dynamodb")]
    Query(Arguments),
    /// Read and put items with random keys, after filling the table.
    #[command(after_help = "Example:\n  watertable bench mixed --reads 90")]
    Mixed(Arguments),
    /// Put items in batches.
    #[command(after_help = "Example:\n  watertable bench batch --batch 25 --clients 16")]
    Batch(Arguments),
    /// Put items in transactions.
    ///
    /// The items of a transaction have random keys, so they usually lie in different partitions, unless the table has only
    /// one.
    #[command(
        after_help = "Examples:\n  watertable bench transact --batch 2\n  watertable bench transact --batch 2 \
        --keys 10       conflicts\n  watertable bench transact --batch 2 --partitions 1"
    )]
    Transact(Arguments),
    /// Read a whole stream, after filling a new table.
    ///
    /// The stream is read with Subscribe, with GetRecords and by a consumer with two members; over the DynamoDB
    /// protocol, only with GetRecords.
    #[command(after_help = "Example:\n  watertable bench stream-tail --keys 200000 --item-bytes 1024")]
    StreamTail(Arguments),
    /// Measure the time from a write until a subscriber has its record, while writers run.
    #[command(after_help = "Example:\n  watertable bench latency --clients 16 --stream NEW_AND_OLD_IMAGES")]
    Latency(Arguments),
    /// Measure the time from a write until a function is called with it, while writers run.
    ///
    /// The function is part of this program and does nothing.
    #[command(after_help = "Example:\n  watertable bench trigger --rate 1000 --partitions 3")]
    Trigger(Arguments),
}

/// The options of all commands.
#[derive(Clone, Debug, clap::Args)]
pub(crate) struct Arguments {
    /// Protocol of the clients; batch, transact, latency and trigger support only gRPC.
    ///
    /// The DynamoDB protocol is JSON over HTTP/1.1, with one connection per client. Its requests carry a dummy
    /// signature, which nodes accept only from their own machine, and only while there are no access keys.
    #[arg(long, value_enum, default_value_t)]
    pub protocol: Protocol,
    /// Number of clients, each with one call at a time, 1 to 65536.
    #[arg(long, default_value_t = 64, value_parser = clap::value_parser!(u32).range(1..=65_536))]
    pub clients: u32,
    /// Calls per second, started on a fixed schedule (open loop).
    ///
    /// Latency counts from the time a call was due, even if no client was free to start it. Without this option, each
    /// client starts a call when its previous one has ended (closed loop).
    #[arg(long)]
    pub rate: Option<f64>,
    /// How long to measure.
    #[arg(long, value_parser = time::parse_duration, default_value = "10s")]
    pub duration: Duration,
    /// How long to run before measuring.
    #[arg(long, value_parser = time::parse_duration, default_value = "2s")]
    pub warm_up: Duration,
    /// Size of each item's value, without its 17-byte key, 20 to 400000 bytes.
    #[arg(long, default_value_t = 1024, value_parser = clap::value_parser!(u32).range(20..=400_000))]
    pub item_bytes: u32,
    /// Number of different keys, 1 to 50000000.
    #[arg(long, default_value_t = 100_000, value_parser = clap::value_parser!(u32).range(1..=50_000_000))]
    pub keys: u32,
    /// Number of partitions of a new table [default: set by the cluster].
    #[arg(long, default_value_t = 0, hide_default_value = true)]
    pub partitions: u32,
    /// Stream of a new table: a view type, or none.
    ///
    /// The default is NEW_IMAGE for stream-tail, latency and trigger, and none for the other commands.
    #[arg(long, value_parser = parse_stream)]
    pub stream: Option<StreamChoice>,
    /// Table to use; it is created if it does not exist, and kept.
    ///
    /// Without this option, a new table is created, and deleted at the end.
    #[arg(long)]
    pub table: Option<TableName>,
    /// For batch and transact: number of items per call, 1 to 25.
    #[arg(long, default_value_t = 25, value_parser = clap::value_parser!(u32).range(1..=25))]
    pub batch: u32,
    /// For mixed: percentage of calls that read, 0 to 100.
    #[arg(long, default_value_t = 50, value_parser = clap::value_parser!(u32).range(0..=100))]
    pub reads: u32,
    /// Use eventually consistent reads.
    #[arg(long)]
    pub eventual: bool,
    /// For query: the index to read; its partition key must be that of the table. A global index needs --eventual.
    #[arg(long, requires = "table")]
    pub index: Option<TableName>,
    /// For latency: number of subscribers.
    #[arg(long, default_value_t = 1)]
    pub subscribers: u32,
    /// Process ids of the nodes, separated by commas, to report their CPU time.
    #[arg(long, value_delimiter = ',', value_name = "PID")]
    pub server_pids: Vec<u32>,
    /// Number of HTTP/2 connections to each node, 1 to 256.
    ///
    /// One costs the least CPU time. Use more if a node cannot read fast enough from one.
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u16).range(1..=256))]
    pub channels: u16,
    /// Send each gRPC call by itself, as clients in separate programs do.
    ///
    /// Otherwise, calls to one partition that are made at the same moment travel together.
    #[arg(long)]
    pub no_bundles: bool,
    /// Number of threads of this program, 1 to 256.
    ///
    /// One costs the least CPU time. Use more if one cannot load the cluster.
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u16).range(1..=256))]
    pub threads: u16,
}

/// The protocol of the clients.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, clap::ValueEnum)]
pub(crate) enum Protocol {
    /// Watertable's gRPC API.
    #[default]
    Grpc,
    /// The DynamoDB protocol, on the same port.
    #[value(name = "dynamodb")]
    DynamoDb,
}

impl Protocol {
    /// The name used in reports.
    pub(super) fn name(self) -> &'static str {
        match self {
            Self::Grpc => "grpc",
            Self::DynamoDb => "dynamodb",
        }
    }
}

/// A view type, or none.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct StreamChoice(pub Option<StreamViewType>);

fn parse_stream(text: &str) -> Result<StreamChoice, String> {
    if text.eq_ignore_ascii_case("none") {
        return Ok(StreamChoice(None));
    }
    parse_view(text).map(|view| StreamChoice(Some(view))).map_err(|error| format!("{error}, nor none"))
}

impl Command {
    /// The number of threads to run with.
    pub(crate) fn threads(&self) -> usize {
        self.parts().1.threads.into()
    }

    fn parts(&self) -> (&'static str, &Arguments) {
        match self {
            Self::Put(arguments) => ("put", arguments),
            Self::Get(arguments) => ("get", arguments),
            Self::Update(arguments) => ("update", arguments),
            Self::Query(arguments) => ("query", arguments),
            Self::Mixed(arguments) => ("mixed", arguments),
            Self::Batch(arguments) => ("batch", arguments),
            Self::Transact(arguments) => ("transact", arguments),
            Self::StreamTail(arguments) => ("stream-tail", arguments),
            Self::Latency(arguments) => ("latency", arguments),
            Self::Trigger(arguments) => ("trigger", arguments),
        }
    }

    fn reads_stream(&self) -> bool {
        matches!(self, Self::StreamTail(_) | Self::Latency(_) | Self::Trigger(_))
    }

    /// Whether the table is filled before measuring.
    fn fills(&self, fresh: bool) -> bool {
        match self {
            Self::Get(_) | Self::Update(_) | Self::Query(_) | Self::Mixed(_) => true,
            Self::StreamTail(_) => fresh,
            Self::Put(_) | Self::Batch(_) | Self::Transact(_) | Self::Latency(_) | Self::Trigger(_) => false,
        }
    }

    /// Rejects arguments that contradict each other.
    fn check(&self) -> Result<(), Error> {
        let (name, arguments) = self.parts();
        let only_grpc =
            matches!(self, Self::Batch(_) | Self::Transact(_) | Self::Latency(_) | Self::Trigger(_));
        if arguments.protocol != Protocol::Grpc && only_grpc {
            return Err(Error::Invalid(format!("{name} speaks gRPC only")));
        }
        let Self::Query(_) = self else { return Ok(()) };
        let value_bytes_max = PAGE_BYTES_MAX / QUERY_ITEMS as usize - ITEM_OVERHEAD_BYTES;
        if arguments.item_bytes as usize > value_bytes_max {
            let message =
                format!("the items of a query fit into one page with {value_bytes_max} --item-bytes");
            return Err(Error::Invalid(message));
        }
        if arguments.keys < QUERY_ITEMS {
            return Err(Error::Invalid(format!("a query needs {QUERY_ITEMS} --keys")));
        }
        Ok(())
    }
}

pub(crate) async fn run(global: &Global, command: Command) -> Result<(), Error> {
    let arguments = command.parts().1;
    command.check()?;
    let options = Options {
        channels_per_node: arguments.channels.into(),
        bundles: !arguments.no_bundles,
        ..global.options()?
    };
    let client = Client::connect(global.endpoint.clone(), options)?;
    let dialer = match arguments.protocol {
        Protocol::Grpc => None,
        Protocol::DynamoDb => Some(Dialer::new(client.addresses(), global.timeout)?),
    };
    let (table, fresh) = prepare_table(&client, &command).await?;
    let measured = tokio::select! {
        measured = measure(global, (&client, dialer), &command, &table, fresh) => measured,
        _ = tokio::signal::ctrl_c().map(drop) => Err(Error::Negative("interrupted".into())),
    };
    if fresh {
        // Do not wait: the measurement is over, and the cluster finishes the deletion on its own.
        let deleted = client.delete_table(&table.name).await;
        if let Err(error) = deleted {
            eprintln!("table {} could not be deleted: {error}", table.name);
        }
    }
    measured
}

async fn measure(
    global: &Global,
    (client, dialer): (&Client, Option<Dialer>),
    command: &Command,
    table: &Table,
    fresh: bool,
) -> Result<(), Error> {
    let (name, arguments) = command.parts();
    let keys = Keys::new(&table.key, arguments.keys)?;
    let subject = Subject {
        table: &table.name,
        key: &table.key,
        value_len: arguments.item_bytes as usize,
        consistent: !arguments.eventual,
        index: arguments.index.as_ref(),
    };
    if command.fills(fresh) {
        let part = Template::grpc(Operation::BatchWrite, &subject);
        clients::fill(global.output, client, table, &keys, part).await?;
    }
    let template = |operation| match arguments.protocol {
        Protocol::Grpc => Template::grpc(operation, &subject),
        Protocol::DynamoDb => dynamodb::template(operation, &subject),
    };
    let work = match command {
        Command::Put(_) => Work::One(template(Operation::Put)),
        Command::Latency(_) | Command::Trigger(_) => Work::StampedPut(template(Operation::Put)),
        Command::Get(_) => Work::One(template(Operation::Get)),
        Command::Update(_) => Work::One(template(Operation::Update)),
        Command::Query(_) => Work::One(template(Operation::Query)),
        Command::Mixed(_) => Work::Mixed {
            put: template(Operation::Put),
            get: template(Operation::Get),
            reads: arguments.reads,
        },
        Command::Batch(_) => {
            let size = arguments.batch.min(arguments.keys);
            Work::Batch { part: template(Operation::BatchWrite), size }
        }
        Command::Transact(_) => {
            let size = arguments.batch.min(arguments.keys);
            Work::Batch { part: template(Operation::TransactWrite), size }
        }
        Command::StreamTail(_) => {
            return streams::tail(global.output, (client, dialer), table, name, arguments).await;
        }
    };
    let start = Instant::now();
    let plan = Plan {
        client: client.clone(),
        dialer,
        table: table.name.clone(),
        keys,
        work,
        clients: arguments.clients,
        rate: arguments.rate,
        start,
        measure_from: start + arguments.warm_up,
        until: start + arguments.warm_up + arguments.duration,
    };
    let measured = match command {
        Command::Latency(_) => streams::latency(global.output, plan, table, arguments).await?,
        Command::Trigger(_) => trigger::latency(global.output, plan, table, arguments).await?,
        _ => run_plan(global.output, plan, arguments).await?,
    };
    Report::new(name, table, arguments).print(global.output, &measured)
}

/// Runs a plan, and takes the CPU time at the beginning and the end of the measurement.
pub(super) async fn run_plan(
    output: super::Output,
    plan: Plan,
    arguments: &Arguments,
) -> Result<Measured, Error> {
    let (from, until) = (plan.measure_from, plan.until);
    let bar = progress(output, 0, "{spinner} {msg}");
    let live = plan.live();
    let clients = clients::run(plan, live.clone());
    let watch = async {
        tokio::time::sleep_until(from).await;
        let before = Moment::now(&arguments.server_pids);
        let mut last = live.count();
        while Instant::now() < until {
            let second = Duration::from_secs(1);
            tokio::time::sleep_until(until.min(Instant::now() + second)).await;
            let now = live.count();
            bar.set_message(format!("{} a second", now - last));
            bar.tick();
            last = now;
        }
        (before, Moment::now(&arguments.server_pids))
    };
    let (tally, (before, after)) = tokio::join!(clients, watch);
    bar.finish_and_clear();
    Ok(Measured { tally, seconds: (until - from).as_secs_f64(), before, after, delivery: None })
}

/// The table to run on, and whether to delete it afterwards.
async fn prepare_table(client: &Client, command: &Command) -> Result<(Table, bool), Error> {
    let arguments = command.parts().1;
    let sorted = matches!(command, Command::Query(_));
    if let Some(name) = &arguments.table {
        match client.describe_table(name).await {
            Ok(table) => return check_table(table, sorted).map(|table| (table, false)),
            Err(error) if error.is_not_found() => {}
            Err(error) => return Err(error.into()),
        }
    }
    let fresh_name = || TableName::parse(&format!("bench-{:08x}", clients::entropy() as u32));
    let name = arguments
        .table
        .clone()
        .map_or_else(fresh_name, Ok)
        .map_err(|error| Error::Invalid(error.to_string()))?;
    let attribute = |text: &str| key::parse_attribute(text).map_err(Error::Invalid);
    let sort = if sorted { Some(attribute("sort:S")?) } else { None };
    let default_stream = command.reads_stream().then_some(StreamViewType::NewImage);
    let table = NewTable {
        name,
        key: KeySchema { partition: attribute("id:S")?, sort },
        indexes: Vec::new(),
        stream: arguments.stream.map_or(default_stream, |choice| choice.0),
        partitions: arguments.partitions,
        retention_ms: 0,
    };
    client.create_table(&table).await?;
    Ok((client.wait_active(&table.name, PATIENCE).await?, arguments.table.is_none()))
}

fn check_table(table: Table, sorted: bool) -> Result<Table, Error> {
    let is_good = match &table.key.sort {
        Some(sort) => sort.kind == KeyType::S,
        None => !sorted,
    };
    if table.key.partition.kind == KeyType::S && is_good {
        return Ok(table);
    }
    let sort = if sorted { "a sort key of type S" } else { "no sort key, or one of type S" };
    Err(Error::Invalid(format!("table {} must have a partition key of type S and {sort}", table.name)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn streams_by_name() {
        assert_eq!(parse_stream("none"), Ok(StreamChoice(None)));
        assert_eq!(parse_stream("KEYS_ONLY"), Ok(StreamChoice(Some(StreamViewType::KeysOnly))));
        assert!(parse_stream("some").is_err());
    }
}
