//! Query and scan: pages of items, with one partition key or of a whole table.

use bytes::Bytes;
use watertable_core::{
    model::{Item, limits::PAGE_BYTES_MAX},
    partition::{Page, PageLimits, Select, range_after, segment_of_hash, table_and_hash},
};

use super::{
    bug,
    capacity::{ConsumedCapacity, ReturnCapacity},
    invalid,
    items::admit,
    parameters::{self, Expressions, Parameters, ParsedParameters},
    source::Source,
    target::Target,
};
use crate::{
    guard::{Guarded, Verb},
    node::{Error, ItemPageRequest},
};

pub use super::source::Selection;

/// Most segments of a scan. Source: Amazon DynamoDB API Reference, "Scan".
const SEGMENTS_MAX: u32 = 1_000_000;

/// The options that queries and scans share.
#[derive(Debug, Default)]
pub struct PageOptions {
    pub parameters: Option<Box<Parameters>>,
    pub index: Option<String>,
    pub limit: Option<u32>,
    pub start: Option<Item>,
    pub consistent: bool,
    pub selection: Selection,
    /// A word for `Select` that is not one of DynamoDB's; reported after errors in expressions.
    pub unknown_select: Option<String>,
    pub return_capacity: ReturnCapacity,
    pub rules: Rules,
}

/// Whose rules a query follows.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Rules {
    /// Those of the operation `Query`.
    #[default]
    Query,
    /// Those of a PartiQL statement: the filter may read key attributes, and a full page always has a last key.
    Statement,
    /// Those of an alternative in a statement: the filter may also read what an index does not hold.
    Alternative,
}

/// A page of items.
pub struct PageOutput {
    pub items: Vec<Bytes>,
    pub count: usize,
    pub scanned: usize,
    /// The size of the scanned items.
    pub bytes: usize,
    /// Present if there may be more.
    pub last_key: Option<Item>,
    pub consumed: Option<ConsumedCapacity>,
}

/// Reads a page of one partition key's items.
pub async fn query(
    caller: &Guarded,
    table: &str,
    forward: bool,
    mut options: PageOptions,
) -> Result<PageOutput, Error> {
    admit(caller, Verb::Query, table, options.index.as_deref()).await?;
    let limits = limits(options.limit)?;
    let parsed = parameters::parse(options.parameters.take(), caller)?;
    check_select(&parsed, &options)?;
    if !parsed.has_key_condition() {
        return Err(invalid(
            "Either the KeyConditions or KeyConditionExpression parameter must be specified in the request.",
        ));
    }
    let target = Target::find_for_index(caller, Verb::Query, table, options.index.as_deref()).await?;
    let source = Source::of(&target, options.index.as_deref(), options.consistent, "Query")?;
    let (expressions, condition) = source.bind(parsed)?;
    let condition = condition.ok_or_else(|| bug("a query has no key condition"))?;
    source.authorize(caller, Some(&condition), &expressions, options.selection)?;
    target.check_read(&expressions)?;
    if options.rules != Rules::Alternative {
        source.check_filter(&expressions, options.rules == Rules::Statement)?;
    }
    let select = select(&source, expressions, options.selection)?;
    let mut range = source.query_range(&condition)?;
    if let Some(start) = &options.start {
        let key = source.start_of_query(&condition, start)?;
        range = range_after(range, key, !forward);
    }
    let read = ItemPageRequest { range, reverse: !forward, limits, select, consistent: options.consistent };
    let mut page = read_page(caller, &source, read).await?;
    if options.rules == Rules::Query && source.finds_one_item(&condition) {
        page.last_key = None; // there is nothing after it, and it would be rejected as a start
    }
    page_output(&source, table, page, &options)
}

/// Reads a page. A global index first gets the chance to follow the last changes of its table.
async fn read_page(caller: &Guarded, source: &Source<'_>, read: ItemPageRequest) -> Result<Page, Error> {
    if let Some(index) = source.global() {
        caller.node().wait_for_index(index).await;
    }
    let bytes_of = |page: &Page| page.items.iter().map(|item| item.len()).sum();
    let page = caller.node().read_for_response(|| caller.node().read(read.clone()), bytes_of).await;
    page.map_err(|error| source.explain(error, &caller.node().catalog()))
}

/// Reads a page of a table, or of one of its segments.
pub async fn scan(
    caller: &Guarded,
    table: &str,
    segment: Option<u32>,
    total: Option<u32>,
    mut options: PageOptions,
) -> Result<PageOutput, Error> {
    admit(caller, Verb::Scan, table, options.index.as_deref()).await?;
    let limits = limits(options.limit)?;
    let parsed = parameters::parse(options.parameters.take(), caller)?;
    check_select(&parsed, &options)?;
    let (segment, total) = check_segment(segment, total)?;
    let target = Target::find_for_index(caller, Verb::Scan, table, options.index.as_deref()).await?;
    let source = Source::of(&target, options.index.as_deref(), options.consistent, "Scan")?;
    let expressions = parsed.bind(target.schema())?;
    source.authorize(caller, None, &expressions, options.selection)?;
    target.check_read(&expressions)?;
    let select = select(&source, expressions, options.selection)?;
    let mut range = source.segment_range(segment, total)?;
    if let Some(start) = &options.start {
        let key = source.start_of_scan(start)?;
        let (_, hash) = table_and_hash(&key).ok_or_else(|| bug("a stored key has no hash"))?;
        if segment_of_hash(hash, total) != segment {
            return Err(invalid(format!(
                "The provided starting key is invalid: Invalid ExclusiveStartKey. Please use ExclusiveStartKey \
                 with correct Segment. TotalSegments: {total} Segment: {segment}"
            )));
        }
        range = range_after(range, key, false);
    }
    let read = ItemPageRequest { range, reverse: false, limits, select, consistent: options.consistent };
    let page = read_page(caller, &source, read).await?;
    page_output(&source, table, page, &options)
}

fn limits(limit: Option<u32>) -> Result<PageLimits, Error> {
    if limit == Some(0) {
        return Err(invalid(
            "1 validation error detected: Value '0' at 'limit' failed to satisfy constraint: Member must have value \
             greater than or equal to 1",
        ));
    }
    let items_max = limit.map_or(usize::MAX, |limit| limit as usize);
    Ok(PageLimits { items_max, bytes_max: PAGE_BYTES_MAX })
}

fn check_segment(segment: Option<u32>, total: Option<u32>) -> Result<(u32, u32), Error> {
    match (segment, total) {
        (None, None) => Ok((0, 1)),
        (Some(_), None) => Err(invalid(
            "The TotalSegments parameter is required but was not present in the request when Segment parameter is \
             present",
        )),
        (None, Some(_)) => Err(invalid(
            "The Segment parameter is required but was not present in the request when parameter TotalSegments is \
             present",
        )),
        (Some(_), Some(0)) => Err(invalid(
            "1 validation error detected: Value '0' at 'totalSegments' failed to satisfy constraint: Member must have \
             value greater than or equal to 1",
        )),
        (Some(_), Some(total)) if total > SEGMENTS_MAX => Err(invalid(format!(
            "1 validation error detected: Value '{total}' at 'totalSegments' failed to satisfy constraint: Member must \
             have value less than or equal to {SEGMENTS_MAX}"
        ))),
        (Some(segment), Some(total)) if segment >= total => {
            Err(invalid("The Segment parameter is zero-based and must be less than parameter TotalSegments"))
        }
        (Some(segment), Some(total)) => Ok((segment, total)),
    }
}

/// Checks `Select` against the other parameters. DynamoDB does so before it looks for the table.
fn check_select(parsed: &ParsedParameters, options: &PageOptions) -> Result<(), Error> {
    let selection = options.selection;
    let wrong = |message: String| Err(invalid(format!("1 validation error detected: {message}")));
    if let Some(word) = &options.unknown_select {
        return wrong(format!(
            "Value '{word}' at 'select' failed to satisfy constraint: Member must satisfy enum value set: \
             [SPECIFIC_ATTRIBUTES, COUNT, ALL_ATTRIBUTES, ALL_PROJECTED_ATTRIBUTES]"
        ));
    }
    let chosen = match selection {
        Selection::Default | Selection::Specific => None,
        Selection::All => Some("ALL_ATTRIBUTES"),
        Selection::AllProjected => Some("ALL_PROJECTED_ATTRIBUTES"),
        Selection::Count => Some("only the Count"),
    };
    match (chosen, parsed.projected_by()) {
        (Some(chosen), Some(projected_by)) => {
            wrong(format!("Cannot specify the {projected_by} when choosing to get {chosen}"))
        }
        (None, None) if selection == Selection::Specific => wrong(
            "Must specify the AttributesToGet or ProjectionExpression when choosing to get SPECIFIC_ATTRIBUTES"
                .to_owned(),
        ),
        _ if selection == Selection::AllProjected && options.index.is_none() => {
            wrong("ALL_PROJECTED_ATTRIBUTES can be used only when Querying using an IndexName".to_owned())
        }
        _ => Ok(()),
    }
}

fn select(source: &Source<'_>, expressions: Expressions, selection: Selection) -> Result<Select, Error> {
    let fetch = source.fetch(&expressions, selection)?;
    let Expressions { filter, projection, .. } = expressions;
    Ok(Select { filter, projection, counts_only: selection == Selection::Count, fetch })
}

fn page_output(
    source: &Source<'_>,
    table: &str,
    page: Page,
    options: &PageOptions,
) -> Result<PageOutput, Error> {
    let last_key = source.last_key(&page)?;
    let consumed = source.consumed(table, &page, options.return_capacity, options.consistent);
    let Page { items, count, scanned, bytes, .. } = page;
    Ok(PageOutput { items, count, scanned, bytes, last_key, consumed })
}
