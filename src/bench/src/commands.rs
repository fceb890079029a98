//! The commands of `bench`: which there are, and the order of steps. The steps are in `requests` (what is sent),
//! `clients` (how), `dynamodb` (the same over the DynamoDB protocol), `streams` (reading streams), `trigger`
//! (functions) and `report` (the result).

use futures::{FutureExt, future::LocalBoxFuture};
use watertable_client::{Client, NewTable, Options, StreamViewType, Table};
use watertable_core::model::{KeySchema, KeyType, TableName, limits::PAGE_BYTES_MAX};
use watertable_terminal::eprintln;

use super::{
    Error, Global,
    arguments::{Arguments, Items, Protocol},
    clients::{self, Plan, Schedule, Work},
    dynamodb::{self, Dialer},
    global::PATIENCE,
    key,
    report::{Report, run_plan},
    requests::{Keys, Operation, QUERY_ITEMS, STAMP_BYTES, Subject, Template},
    streams, trigger,
};

/// Bytes of an item besides its value, by DynamoDB's rules: two keys and three names, rounded up.
const ITEM_OVERHEAD_BYTES: usize = 100;

/// The commands.
#[derive(Debug, clap::Subcommand)]
pub enum Command {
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

impl Command {
    /// The number of threads to run with.
    pub fn threads(&self) -> usize {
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

/// Runs a benchmark, and prints its report. The future is boxed, so that it is compiled in this package.
pub fn run(global: Global, command: Command) -> LocalBoxFuture<'static, Result<(), Error>> {
    Box::pin(async move { benchmark(&global, command).await })
}

async fn benchmark(global: &Global, command: Command) -> Result<(), Error> {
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
        measured = measure(global, &client, dialer, &command, &table, fresh) => measured,
        _ = tokio::signal::ctrl_c().map(drop) => Err(Error::Negative("interrupted".into())),
    };
    if arguments.table.is_none() {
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
    client: &Client,
    dialer: Option<Dialer>,
    command: &Command,
    table: &Table,
    fresh: bool,
) -> Result<(), Error> {
    let (name, arguments) = command.parts();
    let keys = Keys::new(&table.key, arguments.keys)?;
    let order_len = (arguments.items == Items::Orders).then_some(arguments.item_bytes as usize);
    let subject = Subject {
        table: &table.name,
        key: &table.key,
        value_len: if order_len.is_some() { STAMP_BYTES } else { arguments.item_bytes as usize },
        order_len,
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
    let size = arguments.batch.min(arguments.keys);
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
        Command::Batch(_) => Work::Batch { part: template(Operation::BatchWrite), size },
        Command::Transact(_) => Work::Batch { part: template(Operation::TransactWrite), size },
        Command::StreamTail(_) => {
            return streams::tail(global.output, client, dialer, table, name, arguments).await;
        }
    };
    let plan = Plan {
        client: client.clone(),
        dialer,
        table: table.name.clone(),
        keys,
        work,
        clients: arguments.clients,
        rate: arguments.rate,
        schedule: Schedule::starting_now(arguments),
    };
    let measured = match command {
        Command::Latency(_) => streams::latency(global.output, plan, table, arguments).await?,
        Command::Trigger(_) => trigger::latency(global.output, plan, table, arguments).await?,
        _ => run_plan(global.output, plan, arguments).await,
    };
    Report { name, table, arguments }.print(global.output, &measured)
}

/// The table to run on, and whether it is new.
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
    let name = arguments.table.clone().unwrap_or_else(|| fresh_name().expect("a good name"));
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
    Ok((client.wait_active(&table.name, PATIENCE).await?, true))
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
