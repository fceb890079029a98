//! `load`: writes the items of files into a table. One thread reads (`import`), another sends batches, several at a time.
//!
//! A batch whose outcome is unknown is sent again. That is safe: if it had happened, putting the same items again
//! changes nothing and adds no records to the stream. This is true as long as nobody else writes these items.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs::File,
    io::{self, Write},
    path::PathBuf,
    sync::Arc,
    time::Duration,
};

use indicatif::ProgressBar;
use serde_json::json;
use tokio::{sync::mpsc, task::JoinSet, time::Instant};

use super::{
    Error, Global,
    global::PATIENCE,
    key,
    output::{Output, print_json, print_line, progress},
    table::Shape,
};
use crate::{
    client::{self, BatchWrite, Client, NewTable},
    import::{Change, ColumnType, Entry, Origin, Source, Wanted, parse_column},
    model::{self, ItemKey, KeyAttribute, KeySchema, TableName, limits::BATCH_WRITE_ITEMS_MAX},
};

/// How often a batch is sent while its outcome is unknown or the cluster is unavailable.
const ATTEMPTS_MAX: u32 = 5;
/// Entries that pass between the threads together, and how many such chunks may wait.
const CHUNK_ENTRIES: usize = 100;
const CHUNKS_MAX: usize = 4;

/// The arguments.
#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:
  watertable load airports.csv --table airports --key iata:S
  watertable load AWSDynamoDB/ --table orders --key id:S --skip-bad bad.jsonl
  aws dynamodb scan --table-name orders | watertable load - --table orders")]
pub(super) struct Arguments {
    /// A file, a folder, or - for standard input.
    ///
    /// JSON (lines or an array, plain or with DynamoDB's types), CSV with a header, AWS's export to S3 (also incremental),
    /// the output of `aws dynamodb scan`, or a file for `batch-write-item`. Each may be packed with gzip or zstd.
    file: PathBuf,
    /// The name of the table.
    #[arg(long)]
    table: TableName,
    /// Create the table with this partition key if it does not exist, for example iata:S.
    #[arg(long, value_parser = key::parse_attribute, value_name = "NAME:TYPE")]
    key: Option<KeyAttribute>,
    /// Sort key of the new table.
    #[arg(long, value_parser = key::parse_attribute, value_name = "NAME:TYPE", requires = "key")]
    sort: Option<KeyAttribute>,
    /// Type of a CSV column: S, N, B, BOOL or JSON; repeatable [default: that of the key, or guessed from 1000 rows].
    #[arg(long = "type", value_parser = parse_column, value_name = "NAME:TYPE")]
    types: Vec<(String, ColumnType)>,
    /// Go on after bad items, and write them to this new file, to be corrected and loaded later.
    #[arg(long, value_name = "FILE")]
    skip_bad: Option<PathBuf>,
    #[command(flatten)]
    shape: Shape,
    /// Number of batches sent at the same time.
    #[arg(long, default_value_t = 64, value_parser = clap::value_parser!(u16).range(1..))]
    concurrency: u16,
    /// Accept only JSON with DynamoDB's types: {"iata": {"S": "TXL"}}.
    #[arg(long)]
    dynamodb_json: bool,
}

/// The result of loading.
#[derive(Default)]
struct Sum {
    items: u64,
    deleted: u64,
    skipped: u64,
    /// Batches sent, without repetitions.
    batches: u64,
    /// Entries that came while another one with their key was not written yet.
    doubles: u64,
    repeated: u64,
}

pub(super) async fn run(global: &Global, arguments: Arguments) -> Result<(), Error> {
    let (client, source) = (global.client()?, Source::find(&arguments.file)?);
    if let Some(path) = arguments.skip_bad.as_ref().filter(|path| path.is_file()) {
        return Err(Error::Invalid(format!("{} exists: --skip-bad needs a new file", path.display())));
    }
    let (table, exists) = find_table(&client, &arguments).await?;
    let of_indexes = table.indexes.iter().flat_map(|index| index.partition.iter().chain(&index.sort));
    let keys = of_indexes.chain([&table.key.partition]).chain(&table.key.sort);
    let columns = keys.map(|key| (key.name.to_string(), ColumnType::Scalar(key.kind))).collect();
    let wanted = Wanted {
        table: arguments.table,
        is_typed: arguments.dynamodb_json,
        keys: columns,
        told: arguments.types.into_iter().collect(),
        guessed: BTreeMap::new(),
    };
    let template = match source.bytes() {
        0 => "{spinner} {bytes}  {msg}",
        _ => "{bar:24} {percent} % read  {eta} left  {msg}",
    };
    let bar = progress(global.output, source.bytes(), template);
    let chunks = read(source, wanted, bar.clone())?;
    let mut loader = Loader {
        client,
        table,
        exists,
        bar,
        concurrency: arguments.concurrency.into(),
        skipped: arguments.skip_bad.map(|path| (path, None)),
        skipped_header: None,
        batches: BTreeMap::new(),
        pending: BTreeSet::new(),
        tasks: JoinSet::new(),
        sum: Sum::default(),
    };
    let started = Instant::now();
    let outcome = loader.add_all(chunks).await;
    // Write everything that was read before a bad entry, so that its place shows where to continue.
    let finished = loader.finish().await;
    loader.bar.finish_and_clear();
    if let Err(error) = outcome.and(finished) {
        if loader.sum.items > 0 {
            eprintln!(
                "Items written: {}. Loading the file again does no harm; --skip-bad FILE goes on after bad items.",
                loader.sum.items
            );
        }
        return Err(error);
    }
    if !loader.exists && loader.sum.skipped > 0 {
        return Err(Error::Invalid("there are no items to load, so the table was not created".to_owned()));
    }
    loader.create_table().await?;
    Ok(loader.report(global.output, started.elapsed())?)
}

/// The table as it is or will be, and whether it exists.
async fn find_table(client: &Client, arguments: &Arguments) -> Result<(NewTable, bool), Error> {
    let name = &arguments.table;
    let given = arguments.key.clone().map(|partition| KeySchema { partition, sort: arguments.sort.clone() });
    match (client.describe_table(name).await, given) {
        (Ok(table), Some(given)) if given != table.key => Err(Error::Invalid(format!(
            "table {name} exists with the key {}, not {}",
            key::format(&table.key),
            key::format(&given)
        ))),
        (Ok(table), _) => {
            let indexes = table.indexes.into_iter().map(|described| described.index).collect();
            Ok((NewTable { indexes, ..arguments.shape.table(table.name, table.key) }, true))
        }
        (Err(error), _) if !error.is_not_found() => Err(error.into()),
        (Err(_), Some(key)) => Ok((arguments.shape.table(name.clone(), key), false)),
        (Err(_), None) => {
            Err(Error::Negative(format!("table {name} does not exist; --key NAME:TYPE creates it")))
        }
    }
}

/// Entries; after the last of them `None`, or an error.
type Chunks = mpsc::Receiver<Result<Option<Vec<Entry>>, Error>>;

/// Starts the thread that reads. Nobody joins it, because it may wait for standard input for ever.
fn read(source: Source, mut wanted: Wanted, bar: ProgressBar) -> Result<Chunks, Error> {
    let (sender, chunks) = mpsc::channel(CHUNKS_MAX);
    let reading = move || {
        let send = |message| sender.blocking_send(message).map_err(|_| io::Error::other("loading has ended"));
        let mut chunk = Vec::new();
        let ended = source.read(&mut wanted, &bar, &mut |entry| {
            chunk.push(entry);
            if chunk.len() < CHUNK_ENTRIES { Ok(()) } else { send(Ok(Some(std::mem::take(&mut chunk)))) }
        });
        send(Ok(Some(chunk)))?;
        send(ended.map(|()| None))
    };
    let started = std::thread::Builder::new().name("import".to_owned()).spawn(reading);
    started.map(|_| chunks).map_err(|error| Error::Node(format!("no thread to read with: {error}")))
}

#[derive(Default)]
struct Batch {
    keys: Vec<ItemKey>,
    writes: Vec<BatchWrite>,
    origins: Vec<Origin>,
}

/// Builds batches and keeps up to `concurrency` of them in flight. No key is pending twice, so of two entries with the
/// same key the later one wins.
struct Loader {
    client: Client,
    table: NewTable,
    /// The table is created when the first good entry is read, or at the end if there are no entries.
    exists: bool,
    concurrency: usize,
    /// The file for bad entries. It is created for the first.
    skipped: Option<(PathBuf, Option<File>)>,
    /// The header of that file, if it is CSV.
    skipped_header: Option<Arc<[u8]>>,
    /// The next batch of each partition, by its first hash. Such a batch goes to one leader, and waits for one commit.
    batches: BTreeMap<u64, Batch>,
    pending: BTreeSet<ItemKey>,
    tasks: JoinSet<(Batch, u32, Result<(), client::Error>)>,
    sum: Sum,
    bar: ProgressBar,
}

impl Loader {
    async fn add_all(&mut self, mut chunks: Chunks) -> Result<(), Error> {
        while let Some(chunk) = chunks.recv().await.expect("the thread says how reading has ended")? {
            for Entry { origin, change } in chunk {
                match change.and_then(|change| self.check(change)) {
                    Ok((key, write)) => self.add(key, write, origin).await?,
                    Err(why) => self.skip(&origin, &why)?,
                }
            }
            let rate = self.sum.items as f64 / self.bar.elapsed().as_secs_f64();
            self.bar.set_message(format!("{} items, {rate:.0}/s", self.sum.items));
        }
        Ok(())
    }

    fn check(&self, change: Change) -> Result<(ItemKey, BatchWrite), String> {
        let (NewTable { name, key, .. }, wrong) = (&self.table, |error: model::Error| error.to_string());
        match change {
            Change::Delete(item) => {
                Ok((key.key_of_key(&item).map_err(wrong)?, BatchWrite::Delete(name.clone(), item)))
            }
            Change::Put(item) => {
                if let Some(missing) = key.names().find(|name| !item.contains(*name)) {
                    let names: Vec<_> = item.iter().take(10).map(|(name, _)| name.as_str()).collect();
                    return Err(format!("the key {missing} is missing; the item has {}", names.join(", ")));
                }
                item.validate().map_err(wrong)?;
                Ok((key.key_of_item(&item).map_err(wrong)?, BatchWrite::Put(name.clone(), item)))
            }
        }
    }

    /// Creates the table, unless it exists.
    async fn create_table(&mut self) -> Result<(), Error> {
        if !self.exists {
            self.client.create_table(&self.table).await?;
            self.client.wait_active(&self.table.name, PATIENCE).await?;
            self.exists = true;
        }
        Ok(())
    }

    async fn add(&mut self, key: ItemKey, write: BatchWrite, origin: Origin) -> Result<(), Error> {
        self.create_table().await?;
        if self.batches.is_empty() {
            let table = self.client.describe_table(&self.table.name).await?;
            self.batches
                .extend(table.partitions.iter().map(|partition| (partition.range.first, Batch::default())));
        }
        let first = self.batches.range(..=key.hash()).next_back().map_or(0, |(first, _)| *first);
        self.sum.doubles += u64::from(self.pending.contains(&key));
        while !self.pending.insert(key.clone()) {
            self.send(first).await?;
            self.land().await?;
        }
        let batch = self.batches.entry(first).or_default();
        batch.keys.push(key);
        batch.writes.push(write);
        batch.origins.push(origin);
        if batch.keys.len() == BATCH_WRITE_ITEMS_MAX { self.send(first).await } else { Ok(()) }
    }

    /// Sets a bad entry aside. Without `--skip-bad`, it is an error.
    fn skip(&mut self, origin: &Origin, why: &str) -> Result<(), Error> {
        let Some((path, file)) = &mut self.skipped else { return Err(origin.fault(why)) };
        if file.is_some() && self.skipped_header != origin.header {
            return Err(origin.fault(&format!(
                "{why}; {} has other columns, so load this file by itself",
                path.display()
            )));
        }
        self.skipped_header.clone_from(&origin.header);
        self.bar.suspend(|| eprintln!("skipped {}", origin.fault(why)));
        let header = origin.header.as_deref().filter(|_| file.is_none());
        let file = match file {
            Some(file) => file,
            None => file.insert(File::create(&path).map_err(Error::of_file(path))?),
        };
        for line in header.into_iter().chain([origin.text.strip_suffix(b"\n").unwrap_or(&origin.text)]) {
            file.write_all(&[line, b"\n"].concat()).map_err(Error::of_file(path))?;
        }
        self.sum.skipped += 1;
        Ok(())
    }

    async fn send(&mut self, first: u64) -> Result<(), Error> {
        if self.batches.get(&first).is_none_or(|batch| batch.keys.is_empty()) {
            return Ok(());
        }
        while self.tasks.len() >= self.concurrency {
            self.land().await?;
        }
        let (client, batch) = (self.client.clone(), std::mem::take(self.batches.entry(first).or_default()));
        self.sum.batches += 1;
        self.tasks.spawn(async move {
            let (repeated, outcome) = write(&client, &batch.writes).await;
            (batch, repeated, outcome)
        });
        Ok(())
    }

    /// Waits until a batch in flight has ended.
    async fn land(&mut self) -> Result<(), Error> {
        let Some(landed) = self.tasks.join_next().await else { return Ok(()) };
        let (batch, repeated, outcome) = landed.expect("a batch's task does not panic and is not cancelled");
        self.sum.repeated += u64::from(repeated);
        // Only the cluster knows all rules. Which entry breaks one shows when they are sent one by one.
        let has_bad = match outcome {
            Err(error) if is_of_item(&error) => true,
            outcome => outcome.map(|()| false)?,
        };
        for ((key, one), origin) in batch.keys.iter().zip(batch.writes.chunks(1)).zip(&batch.origins) {
            self.pending.remove(key);
            match (if has_bad { write(&self.client, one).await.1 } else { Ok(()) }, &one[0]) {
                (Ok(()), BatchWrite::Put(..)) => self.sum.items += 1,
                (Ok(()), BatchWrite::Delete(..)) => self.sum.deleted += 1,
                (Err(error), _) if is_of_item(&error) => self.skip(origin, &error.to_string())?,
                (Err(error), _) => return Err(error.into()),
            }
        }
        Ok(())
    }

    async fn finish(&mut self) -> Result<(), Error> {
        let mut outcome = Ok(());
        for first in self.batches.keys().copied().collect::<Vec<_>>() {
            outcome = outcome.and(self.send(first).await);
        }
        while !self.tasks.is_empty() {
            let landed = self.land().await;
            outcome = outcome.and(landed);
        }
        outcome
    }

    fn report(&self, output: Output, elapsed: Duration) -> io::Result<()> {
        let (Sum { items, deleted, skipped, batches, doubles, repeated }, table) =
            (&self.sum, self.table.name.as_str());
        let (seconds, rate) = (elapsed.as_secs_f64(), *items as f64 / elapsed.as_secs_f64());
        if output == Output::Json {
            return print_json(&json!({
                "tableName": table, "items": items, "deleted": deleted, "skipped": skipped, "bytes": self.bar.position(),
                "batches": batches, "doubles": doubles, "repeatedBatches": repeated, "seconds": seconds, "itemsPerSecond": rate,
            }));
        }
        let others =
            [(deleted, "deleted"), (skipped, "skipped")].into_iter().filter(|(count, _)| **count > 0);
        let others: String = others.map(|(count, what)| format!(", {count} {what}")).collect();
        print_line(&format!("{items} items into {table} in {seconds:.2} s ({rate:.0} items/s){others}"))
    }
}

/// Whether the error is about an item, and not about the caller's rights.
fn is_of_item(error: &client::Error) -> bool {
    matches!(error, client::Error::Invalid(answer) if answer.reason == "ValidationException")
}

/// Writes a batch, in several attempts if necessary. Also returns the number of repetitions.
async fn write(client: &Client, writes: &[BatchWrite]) -> (u32, Result<(), client::Error>) {
    let mut attempt = 0;
    loop {
        match client.batch_write(writes).await {
            Err(client::Error::Unknown(_) | client::Error::Unavailable(_)) if attempt + 1 < ATTEMPTS_MAX => {
                attempt += 1
            }
            outcome => return (attempt, outcome),
        }
    }
}
