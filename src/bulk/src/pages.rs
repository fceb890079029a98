//! `item query` and `item scan`: print pages of items, as tables or as one JSON object per line.

use std::collections::BTreeSet;
use std::io::Write;

use futures::future::LocalBoxFuture;
use serde_json::{Value, json};
use watertable_client::{self as client, Client, ConsumedCapacity, IndexKind, Page, Query, Scan, Select};
use watertable_core::model::{AttributeName, Item, TableName};

use super::{
    Error,
    flags::{CapacityFlag, FormFlag, capacity_json, tell_capacity},
    json::Form,
    output::{Output, counted, lines, print_columns, print_line},
    placeholders::{Expressions, Placeholders},
    search::shell_word,
};

/// Maximum columns of a table for people, including the key.
const COLUMNS_MAX: usize = 8;
/// Maximum characters of a value in such a table.
const CELL_LETTERS: usize = 40;

/// The options of queries and scans.
#[derive(Debug, clap::Args)]
pub struct PageFlags {
    /// Read this index instead of the table.
    ///
    /// A global index is usually milliseconds behind the table.
    #[arg(long, value_name = "NAME")]
    index: Option<TableName>,
    /// Print only items that meet this condition.
    #[arg(long, value_name = "EXPRESSION")]
    filter: Option<String>,
    /// Attributes to print: paths, separated by commas.
    #[arg(long, value_name = "EXPRESSION")]
    projection: Option<String>,
    /// What to print [default: the projection if there is one, otherwise whole items].
    #[arg(long, value_enum)]
    select: Option<Selection>,
    /// Maximum number of items to read, counted before the filter.
    ///
    /// If there may be more, the `--start` option that continues there is printed on standard error.
    #[arg(long, value_parser = clap::value_parser!(u32).range(1..))]
    limit: Option<u32>,
    /// Start after the item with this key, given as JSON.
    #[arg(long, value_name = "KEY")]
    start: Option<String>,
    /// Read from any replica, which is usually only milliseconds behind.
    #[arg(long)]
    eventual: bool,
    #[command(flatten)]
    placeholders: Placeholders,
    #[command(flatten)]
    capacity: CapacityFlag,
    #[command(flatten)]
    form: FormFlag,
}

/// Which segment to scan.
#[derive(Debug, clap::Args)]
pub struct SegmentFlags {
    /// Number of the segment to scan, from 0.
    ///
    /// Several scans can share a table this way, each with its own segment.
    #[arg(long, requires = "segments")]
    segment: Option<u32>,
    /// Total number of segments.
    #[arg(long, requires = "segment")]
    segments: Option<u32>,
}

/// What to print of the items read.
#[derive(Clone, Copy, Debug, clap::ValueEnum)]
enum Selection {
    /// Whole items.
    AllAttributes,
    /// The attributes of the projection.
    SpecificAttributes,
    /// Only the number of items.
    Count,
}

impl PageFlags {
    fn select(&self) -> Select {
        match self.select {
            None => Select::Unspecified,
            Some(Selection::AllAttributes) => Select::AllAttributes,
            Some(Selection::SpecificAttributes) => Select::SpecificAttributes,
            Some(Selection::Count) => Select::Count,
        }
    }

    fn start(&self) -> Result<Option<Item>, Error> {
        self.start.as_ref().map(|text| self.form.form().parse(text)).transpose()
    }

    fn expressions(&self, used: bool) -> Result<Expressions, Error> {
        let used = used || self.filter.is_some() || self.projection.is_some();
        self.placeholders.read(self.form.form(), used)
    }
}

/// Prints the items that meet a key condition.
pub fn query<'a>(
    output: Output,
    client: &'a Client,
    table: &'a TableName,
    key: &'a str,
    reverse: bool,
    flags: &'a PageFlags,
) -> LocalBoxFuture<'a, Result<(), Error>> {
    Box::pin(print_query(output, client, table, key, reverse, flags))
}

/// Prints the items of a table, or of a segment.
pub fn scan<'a>(
    output: Output,
    client: &'a Client,
    table: &'a TableName,
    segment: &'a SegmentFlags,
    flags: &'a PageFlags,
) -> LocalBoxFuture<'a, Result<(), Error>> {
    Box::pin(print_scan(output, client, table, segment, flags))
}

async fn print_query(
    output: Output,
    client: &Client,
    table: &TableName,
    key: &str,
    reverse: bool,
    flags: &PageFlags,
) -> Result<(), Error> {
    let expressions = flags.expressions(true)?;
    let source = Source::find(output, client, table, flags.index.as_ref(), !flags.eventual).await?;
    let query = Query {
        key: expressions.of(key),
        index: flags.index.clone(),
        filter: flags.filter.as_ref().map(|text| expressions.of(text)),
        projection: flags.projection.as_ref().map(|text| expressions.of(text)),
        reverse,
        limit: flags.limit,
        start: flags.start()?,
        consistent: source.consistent,
        select: flags.select(),
        capacity: flags.capacity.asked(),
    };
    let read = |start, limit| client.query(table, Query { start, limit, ..query.clone() });
    Printer::new(output, source.keys, flags).print(query.start.clone(), read).await
}

async fn print_scan(
    output: Output,
    client: &Client,
    table: &TableName,
    segment: &SegmentFlags,
    flags: &PageFlags,
) -> Result<(), Error> {
    let expressions = flags.expressions(false)?;
    let source = Source::find(output, client, table, flags.index.as_ref(), !flags.eventual).await?;
    let scan = Scan {
        index: flags.index.clone(),
        filter: flags.filter.as_ref().map(|text| expressions.of(text)),
        projection: flags.projection.as_ref().map(|text| expressions.of(text)),
        segment: segment.segment.zip(segment.segments),
        limit: flags.limit,
        start: flags.start()?,
        consistent: source.consistent,
        select: flags.select(),
        capacity: flags.capacity.asked(),
    };
    let read = |start, limit| client.scan(table, Scan { start, limit, ..scan.clone() });
    Printer::new(output, source.keys, flags).print(scan.start.clone(), read).await
}

/// What is known of the table or index to read.
pub(super) struct Source {
    /// Its key attributes; empty if the output needs none.
    pub keys: Vec<AttributeName>,
    /// Whether to read consistently: global indexes cannot be read so.
    pub consistent: bool,
}

impl Source {
    pub(crate) async fn find(
        output: Output,
        client: &Client,
        table: &TableName,
        index: Option<&TableName>,
        consistent: bool,
    ) -> Result<Self, Error> {
        if output == Output::Json && index.is_none() {
            return Ok(Self { keys: Vec::new(), consistent });
        }
        let table = client.describe_table(table).await?;
        let own = table.key.names().cloned();
        // If there is no such index, the cluster says so.
        let Some(known) = index.and_then(|name| table.index(name)) else {
            return Ok(Self { keys: own.collect(), consistent });
        };
        let index = &known.index;
        let keys = index.partition.iter().chain(&index.sort).map(|key| key.name.clone());
        let mut keys: Vec<AttributeName> = keys.collect();
        let own: Vec<AttributeName> = own.filter(|name| !keys.contains(name)).collect();
        keys.extend(own);
        Ok(Self { keys, consistent: consistent && index.kind == IndexKind::Local })
    }
}

/// Prints pages as they arrive.
struct Printer {
    output: Output,
    form: Form,
    /// The key attributes; they are the first columns.
    keys: Vec<AttributeName>,
    limit: Option<u32>,
    counts_only: bool,
    count: u64,
    scanned: u64,
    capacity: Option<ConsumedCapacity>,
}

impl Printer {
    fn new(output: Output, keys: Vec<AttributeName>, flags: &PageFlags) -> Self {
        let counts_only = matches!(flags.select, Some(Selection::Count));
        let (form, limit) = (flags.form.form(), flags.limit);
        Self { output, form, keys, limit, counts_only, count: 0, scanned: 0, capacity: None }
    }

    /// `read` gets a page's start key and its limit.
    async fn print<F: Future<Output = Result<Page, client::Error>>>(
        mut self,
        mut start: Option<Item>,
        read: impl Fn(Option<Item>, Option<u32>) -> F,
    ) -> Result<(), Error> {
        let mut left = self.limit;
        loop {
            let page = read(start, left).await?;
            self.add(&page)?;
            left = left.map(|left| left.saturating_sub(page.scanned));
            let Some(next) = page.next else { break };
            if left == Some(0) {
                eprintln!("There may be more: --start {}", shell_word(&self.form.write(&next).to_string()));
                break;
            }
            start = Some(next);
        }
        self.sum()
    }

    fn add(&mut self, page: &Page) -> Result<(), Error> {
        self.count += u64::from(page.count);
        self.scanned += u64::from(page.scanned);
        if let Some(more) = &page.capacity {
            let units = self.capacity.as_ref().map_or(0.0, |sum| sum.capacity_units) + more.capacity_units;
            self.capacity = Some(ConsumedCapacity { capacity_units: units, ..more.clone() });
        }
        print_items(self.output, self.form, &self.keys, &page.items)
    }

    /// Prints counts and capacity after the items.
    fn sum(self) -> Result<(), Error> {
        if self.output == Output::Json {
            let mut sum = serde_json::Map::new();
            if self.counts_only {
                sum.insert("count".to_owned(), self.count.into());
                sum.insert("scannedCount".to_owned(), self.scanned.into());
            }
            if let Some(capacity) = &self.capacity {
                sum.insert("consumedCapacity".to_owned(), capacity_json(capacity));
            }
            return if sum.is_empty() { Ok(()) } else { Ok(print_line(&json!(sum).to_string())?) };
        }
        if self.counts_only {
            print_line(&format!("{}, {} read", counted(self.count, "item"), self.scanned))?;
        }
        if let Some(capacity) = &self.capacity {
            tell_capacity(capacity);
        }
        Ok(())
    }
}

/// Prints items: as a table that begins with these attributes, or as one JSON object per line.
pub(super) fn print_items(
    output: Output,
    form: Form,
    keys: &[AttributeName],
    items: &[Item],
) -> Result<(), Error> {
    match output {
        Output::Table if items.is_empty() => {}
        Output::Table => {
            let columns = columns(keys, items);
            let rows = items.iter().map(|item| cells(form, &columns, item));
            let mut heading: Vec<String> = columns.iter().map(ToString::to_string).collect();
            let mut rows: Vec<Vec<String>> = rows.collect();
            if rows.iter().any(|row| row.last().is_some_and(|more| !more.is_empty())) {
                heading.push("...".to_owned());
            } else {
                rows.iter_mut().for_each(|row| _ = row.pop());
            }
            print_columns(heading, rows)?;
        }
        Output::Json => {
            let mut out = lines();
            for item in items {
                writeln!(out, "{}", form.write(item))?;
            }
            out.flush()?;
        }
    }
    Ok(())
}

/// The attributes to show for a page of items: first the key, then others by name.
fn columns(keys: &[AttributeName], items: &[Item]) -> Vec<AttributeName> {
    let there: BTreeSet<&AttributeName> =
        items.iter().flat_map(|item| item.iter().map(|(name, _)| name)).collect();
    let of_key = keys.iter().filter(|name| there.contains(name));
    let others = there.iter().copied().filter(|name| !keys.contains(name));
    of_key.chain(others).take(COLUMNS_MAX).cloned().collect()
}

/// The values of an item by column, and last the number of attributes without a column.
fn cells(form: Form, columns: &[AttributeName], item: &Item) -> Vec<String> {
    let values = form.write(item);
    let cell = |name: &AttributeName| values.get(name.as_str()).map_or_else(String::new, cell);
    let shown = columns.iter().filter(|name| item.contains(name.as_str())).count();
    let more = item.len() - shown;
    let more = if more > 0 { format!("{more} more") } else { String::new() };
    columns.iter().map(cell).chain([more]).collect()
}

/// A value in one line: JSON, but without quotes around strings.
fn cell(value: &Value) -> String {
    let text = value.to_string();
    let text = match value {
        Value::String(_) => &text[1..text.len() - 1],
        _ => text.as_str(),
    };
    match text.char_indices().nth(CELL_LETTERS) {
        Some((end, _)) => format!("{}...", &text[..end]),
        None => text.to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tables_begin_with_the_key_and_do_not_grow_for_ever() {
        let item = |text: &str| Form::Plain.parse(text).expect("a good item");
        let items = [item(r#"{"a":1,"id":"x\n","z":[1]}"#), item(r#"{"b":null,"id":"y"}"#)];
        let keys = [AttributeName::parse("id").expect("a name"), AttributeName::parse("at").expect("a name")];
        let columns = columns(&keys, &items);
        assert_eq!(columns.iter().map(AttributeName::as_str).collect::<Vec<_>>(), ["id", "a", "b", "z"]);
        assert_eq!(cells(Form::Plain, &columns, &items[0]), [r"x\n", "1", "", "[1]", ""]);
        assert_eq!(cells(Form::Plain, &columns[..2], &items[1]), ["y", "", "1 more"]);
        let many = item(r#"{"1":1,"2":1,"3":1,"4":1,"5":1,"6":1,"7":1,"8":1,"9":1}"#);
        assert_eq!(super::columns(&keys, &[many]).len(), COLUMNS_MAX);
        assert_eq!(cell(&json!("ä".repeat(50))).chars().count(), CELL_LETTERS + 3);
    }
}
