//! `load`: writes the items of files into a table. One thread reads (`reading`), another sends batches (`writer`).

mod reading;
mod rejects;
mod summary;
mod writer;

use std::{collections::BTreeMap, path::PathBuf};

use futures::future::LocalBoxFuture;
use indicatif::ProgressBar;
use rejects::Rejects;
use summary::Summary;
use watertable_client::{Client, Index, IndexKind, NewTable, Scan, VectorIndex};
use watertable_core::model::{KeyAttribute, KeySchema, TableName};
use watertable_import::{
    self as import, Column, ColumnType, Decimal, Encoding, Entry, Event, Options, Repeats, Schema, Source,
};
use writer::Writer;

use super::{Error, Global, Output, flags::TableFlag, global::PATIENCE, key, output::progress, shape::Shape};

/// The arguments.
#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:
  watertable load airports.csv --table airports --key iata:S --dry-run
  watertable load prices.xlsx --table prices --key sku:S --sheet 2026 --type zip:S
  watertable load AWSDynamoDB/ --table orders --key id:S --skip-bad bad.jsonl
  aws dynamodb scan --table-name orders | watertable load - --table orders")]
pub struct Arguments {
    /// The name of the table. If the file has several tables, it also selects one.
    table: TableName,
    /// A file, a folder, or - for standard input.
    ///
    /// CSV or .xlsx with a header; JSON (lines or an array, plain or with DynamoDB's types); AWS's export to S3 (full and
    /// incremental, JSON and Ion); responses of Scan, Query and BatchGetItem; files for `batch-write-item`; and what
    /// dynamodump, NoSQL Workbench, Data Pipeline and mongoexport write. Each may be compressed with gzip or zstd.
    file: PathBuf,
    #[command(flatten)]
    _table_flag: TableFlag,
    /// Create the table with this partition key if it does not exist, for example iata:S [default: the file's own, if it
    /// has one].
    #[arg(long, value_parser = key::parse_attribute, value_name = "NAME:TYPE")]
    key: Option<KeyAttribute>,
    /// Sort key of the new table.
    #[arg(long, value_parser = key::parse_attribute, value_name = "NAME:TYPE", requires = "key")]
    sort: Option<KeyAttribute>,
    /// Read and check everything, show the types and the first items, and write nothing.
    #[arg(long)]
    dry_run: bool,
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
    /// Of several rows with the same key, keep the last one.
    #[arg(long)]
    last_wins: bool,
    /// Load a file that seems to be only a part: its last row ends after too few fields, or it lacks the last page of a response.
    #[arg(long)]
    partial: bool,
    /// Allow an attribute to have another type than in the table's items.
    #[arg(long)]
    mixed_types: bool,
    /// Encoding of a text without a byte order mark, such as windows-1252 or shift_jis [default: UTF-8].
    #[arg(long, value_parser = import::parse_encoding, value_name = "NAME")]
    encoding: Option<&'static Encoding>,
    #[command(flatten)]
    spreadsheet: Spreadsheet,
}

/// How CSV and workbooks are read.
#[derive(Debug, clap::Args)]
struct Spreadsheet {
    /// Type of a column: S, N, B, BOOL, NULL, SS, NS, BS, JSON or TYPED (DynamoDB's JSON); repeatable [default: that of the key, or guessed
    /// from 1000 rows].
    #[arg(long = "type", value_parser = import::parse_column, value_name = "NAME:TYPE", help_heading = HEADING)]
    types: Vec<(String, ColumnType)>,
    /// Name of a column, by its number from 1; repeatable. Without a name, as in 3=, the column is left out.
    #[arg(long = "column", value_parser = import::parse_column_name, value_name = "NUMBER=NAME", help_heading = HEADING)]
    names: Vec<(usize, String)>,
    /// The names of the columns, separated by commas, for a file that has no header.
    #[arg(long, value_delimiter = ',', value_name = "NAMES", help_heading = HEADING)]
    header: Vec<String>,
    /// What separates the fields: one character, or tab [default: comma, semicolon, tab or pipe, as detected].
    #[arg(long, value_parser = import::parse_delimiter, value_name = "CHARACTER", help_heading = HEADING)]
    delimiter: Option<u8>,
    /// The decimal mark: point (1,234.5) or comma (1.234,5) [default: as the file shows it].
    #[arg(long, value_name = "MARK", help_heading = HEADING)]
    decimal: Option<Decimal>,
    /// The sheet of a workbook, by name or number [default: the one that has the key].
    #[arg(long, value_name = "NAME", help_heading = HEADING)]
    sheet: Option<String>,
    /// A text that stands for an empty cell, such as n/a; repeatable.
    #[arg(long, value_name = "TEXT", allow_hyphen_values = true, help_heading = HEADING)]
    missing: Vec<String>,
    /// Read quotation marks as ordinary characters.
    #[arg(long, help_heading = HEADING)]
    no_quotes: bool,
    /// Keep the spaces around values that are not in quotation marks.
    #[arg(long, help_heading = HEADING)]
    keep_spaces: bool,
    /// Take a row that has only its key for an item, and not for a note or a heading.
    #[arg(long, help_heading = HEADING)]
    lone_keys: bool,
    /// Take a row such as "Total" for an item, even if it has the sums of the rows above.
    #[arg(long, help_heading = HEADING)]
    keep_totals: bool,
}

const HEADING: &str = "Spreadsheets";

/// Loads a file, and prints a summary.
pub fn run(global: Global, arguments: Arguments) -> LocalBoxFuture<'static, Result<(), Error>> {
    Box::pin(async move { load(&global, arguments).await })
}

async fn load(global: &Global, arguments: Arguments) -> Result<(), Error> {
    let (client, source) = (global.client()?, Source::find(&arguments.file, &arguments.table)?);
    if let Some(path) = arguments.skip_bad.as_ref().filter(|path| path.is_file()) {
        return Err(Error::Invalid(format!("{} exists: --skip-bad needs a new file", path.display())));
    }
    let Found { table, vector_indexes, exists } = find_table(&client, &arguments).await?;
    let template = match source.bytes() {
        0 => "{spinner} {bytes}  {msg}",
        _ => "{bar:24} {percent} % read  {eta} left  {msg}",
    };
    let bar = progress(global.output, source.bytes(), template);
    let mut options = arguments.options(table.as_ref(), &vector_indexes);
    if exists && !arguments.mixed_types {
        options.present_types = present_types(&client, &arguments.table).await?;
    }
    let mut chunks = reading::start(source, options, bar.clone())?;
    let mut load = Load {
        summary: Summary::new(arguments.table.clone(), arguments.dry_run),
        rejects: Rejects::new(arguments.skip_bad.clone(), arguments.dry_run, bar.clone()),
        repeats: (!arguments.last_wins).then(Repeats::default),
        writer: None,
        columns: None,
        output: global.output,
        client,
        table,
        exists,
        arguments,
        bar,
    };
    let outcome = async {
        while let Some(chunk) = chunks.next().await? {
            for event in chunk.events {
                load.on_event(event).await?;
            }
            load.bar.set_message(load.summary.progress());
        }
        load.find_late_repeat()
    };
    let outcome = outcome.await;
    load.finish(outcome).await
}

impl Arguments {
    fn options(&self, table: Option<&NewTable>, vector_indexes: &[VectorIndex]) -> Options {
        let indexes = table.iter().flat_map(|table| &table.indexes);
        let index_keys = indexes.flat_map(|index| index.partition.iter().chain(&index.sort));
        let search_keys =
            vector_indexes.iter().flat_map(|index| index.partition.iter().chain(&index.filters));
        let Spreadsheet {
            types,
            names,
            header,
            delimiter,
            decimal,
            sheet,
            missing,
            no_quotes,
            keep_spaces,
            lone_keys,
            keep_totals,
        } = &self.spreadsheet;
        Options {
            index_keys: index_keys.chain(search_keys).map(|key| (key.name.to_string(), key.kind)).collect(),
            vectors: vector_indexes
                .iter()
                .map(|index| (index.attribute.to_string(), index.dimensions))
                .collect(),
            is_typed: self.dynamodb_json,
            encoding: self.encoding,
            allows_partial: self.partial,
            types: types.iter().cloned().collect(),
            names: names.iter().cloned().collect(),
            delimiter: *delimiter,
            decimal: *decimal,
            sheet: sheet.clone(),
            missing: missing.clone(),
            header: header.clone(),
            no_quotes: *no_quotes,
            keep_spaces: *keep_spaces,
            lone_keys: *lone_keys,
            keep_totals: *keep_totals,
            ..Options::new(self.table.clone(), table.map(|table| table.key.clone()))
        }
    }
}

async fn present_types(client: &Client, table: &TableName) -> Result<BTreeMap<String, &'static str>, Error> {
    match client.scan(table, Scan { limit: Some(import::TYPE_SAMPLE_ITEMS), ..Scan::default() }).await {
        Ok(page) => Ok(import::uniform_types(&page.items)),
        Err(error) if error.reason() == "AccessDeniedException" => {
            Err(Error::Invalid(import::sample_denied(table)))
        }
        Err(error) => Err(error.into()),
    }
}

/// The table as it is or will be.
struct Found {
    /// Absent if only the file can tell.
    table: Option<NewTable>,
    vector_indexes: Vec<VectorIndex>,
    exists: bool,
}

async fn find_table(client: &Client, arguments: &Arguments) -> Result<Found, Error> {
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
            let vector_indexes = table.vector_indexes.into_iter().map(|described| described.index).collect();
            let table = Some(NewTable { indexes, ..arguments.shape.table(table.name, table.key) });
            Ok(Found { table, vector_indexes, exists: true })
        }
        (Err(error), _) if !error.is_not_found() => Err(error.into()),
        (Err(_), key) => {
            let table = key.map(|key| arguments.shape.table(name.clone(), key));
            Ok(Found { table, vector_indexes: arguments.shape.vector_indexes.clone(), exists: false })
        }
    }
}

struct Load {
    arguments: Arguments,
    client: Client,
    output: Output,
    table: Option<NewTable>,
    /// The table is created when the first good entry is read, or at the end if there are no entries.
    exists: bool,
    writer: Option<Writer>,
    rejects: Rejects,
    /// Absent if a later row may replace an earlier one.
    repeats: Option<Repeats>,
    summary: Summary,
    /// Not shown yet: a file that fails at once needs only its error.
    columns: Option<Vec<Column>>,
    bar: ProgressBar,
}

impl Load {
    async fn on_event(&mut self, mut event: Event) -> Result<(), Error> {
        if let Event::Entry(entry) = &mut event
            && let Some(repeats) = &mut self.repeats
        {
            repeats.check(entry).map_err(|error| Error::of_file(&std::env::temp_dir())(error))?;
        }
        if !matches!(event, Event::Schema(_) | Event::Notice(_)) {
            self.require_key()?;
        }
        if matches!(event, Event::Columns(_) | Event::Entry(Entry { change: Ok(_), .. })) {
            self.show_columns();
        }
        match event {
            Event::Schema(schema) => self.on_schema(schema),
            Event::Notice(notice) => self.notice(notice),
            Event::Columns(columns) => self.columns = Some(columns),
            Event::Entry(Entry { origin, change: Err(why) }) => self.rejects.add(&origin, &why)?,
            Event::Entry(Entry { change: Ok(change), .. }) if self.arguments.dry_run => {
                self.summary.preview(change)
            }
            Event::Entry(Entry { origin, change: Ok(change) }) => {
                if self.writer.is_none() {
                    self.create_table().await?;
                    let table = self.client.describe_table(&self.arguments.table).await?;
                    self.writer =
                        Some(Writer::new(self.client.clone(), &table, self.arguments.concurrency.into()));
                }
                let writer = self.writer.as_mut().expect("it was just made");
                writer.add(change, origin, &mut self.summary, &mut self.rejects).await?;
            }
        }
        Ok(())
    }

    fn find_late_repeat(&mut self) -> Result<(), Error> {
        let Some(repeats) = self.repeats.take() else { return Ok(()) };
        let repeat = repeats.finish().map_err(Error::of_file(&std::env::temp_dir()))?;
        repeat.map_or(Ok(()), |why| Err(Error::Invalid(why)))
    }

    fn show_columns(&mut self) {
        if let Some(columns) = self.columns.take() {
            self.bar.suspend(|| self.summary.columns(columns, self.output));
        }
    }

    fn notice(&mut self, notice: String) {
        self.bar.suspend(|| self.summary.notice(notice, self.output));
    }

    /// Takes the key from the file, and its indexes unless the table exists or the user has given some.
    fn on_schema(&mut self, schema: Schema) {
        let new = || self.arguments.shape.table(self.arguments.table.clone(), schema.key);
        let mut table = self.table.take().unwrap_or_else(new);
        let mut notice = format!("the file gives the key {}", key::format(&table.key));
        let takes_indexes = !self.exists && table.indexes.is_empty();
        for import::IndexDefinition { name, is_local, partition, sort, projected } in schema.indexes {
            if takes_indexes {
                notice += &format!(", the index {name}");
                let kind = if is_local { IndexKind::Local } else { IndexKind::Global };
                table.indexes.push(Index { name, kind, partition, sort, projected });
            } else if table.indexes.iter().all(|index| index.name != name) {
                notice += &format!("; its index {name} is left out");
            }
        }
        self.table = Some(table);
        self.notice(notice);
    }

    /// A dry run needs no key: it helps to choose one.
    fn require_key(&self) -> Result<(), Error> {
        if self.table.is_some() || self.arguments.dry_run {
            return Ok(());
        }
        Err(Error::Negative(format!(
            "table {} does not exist; --key NAME:TYPE creates it",
            self.arguments.table
        )))
    }

    /// Creates the table, unless it exists.
    async fn create_table(&mut self) -> Result<(), Error> {
        if let Some(table) = self.table.as_ref().filter(|_| !self.exists && !self.arguments.dry_run) {
            self.client.create_table_with_vector_indexes(table, &self.arguments.shape.vector_indexes).await?;
            self.client.wait_active(&table.name, PATIENCE).await?;
            self.exists = true;
        }
        Ok(())
    }

    async fn finish(mut self, outcome: Result<(), Error>) -> Result<(), Error> {
        // Write everything that was read before a bad entry, so that its place shows where to continue.
        let finished = match &mut self.writer {
            Some(writer) => writer.finish(&mut self.summary, &mut self.rejects).await,
            None => Ok(()),
        };
        self.bar.finish_and_clear();
        if let Err(error) = outcome.and(finished) {
            if self.writer.is_some() && self.summary.items > 0 {
                eprintln!(
                    "Items written: {}. Loading the file again does no harm; --skip-bad FILE goes on after bad items.",
                    self.summary.items
                );
            }
            return Err(error);
        }
        self.require_key()?;
        self.show_columns();
        if !self.exists && self.summary.items + self.summary.deleted == 0 && self.rejects.count > 0 {
            return Err(Error::Invalid(
                "there are no items to load, so the table was not created".to_owned(),
            ));
        }
        self.create_table().await?;
        Ok(self.summary.print(self.output, self.rejects.count, self.bar.position())?)
    }
}
