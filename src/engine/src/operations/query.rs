//! Query and scan: pages of items, with one partition key or of a whole table.

use bytes::Bytes;
use watertable_core::{
    model::{Item, limits::PAGE_BYTES_MAX},
    partition::{Limits, Page, Select, behind, segment_of_hash, table_and_hash},
};

use super::{
    items::{Target, admit},
    parameters::{self, Consumed, Counting, Meaning, Parameters, Parsed},
    source::Source,
};
use crate::{
    guard::{Guarded, Verb},
    node::{Error, Read},
};

/// Most segments of a scan. Source: Amazon DynamoDB API Reference, "Scan".
const SEGMENTS_MAX: u32 = 1_000_000;

/// What a page shows: `Select`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Showing {
    /// The projected attributes, or all if there is no projection.
    #[default]
    Default,
    All,
    AllProjected,
    Specific,
    Count,
}

/// The options that queries and scans share.
#[derive(Debug, Default)]
pub struct PageAsk {
    pub parameters: Option<Box<Parameters>>,
    pub index: Option<String>,
    pub limit: Option<u32>,
    pub start: Option<Item>,
    pub consistent: bool,
    pub showing: Showing,
    /// A word for `Select` that is not one of DynamoDB's; reported after faults in expressions.
    pub unknown_select: Option<String>,
    pub counting: Counting,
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
pub struct Answer {
    pub items: Vec<Bytes>,
    pub count: usize,
    pub scanned: usize,
    /// The size of the scanned items.
    pub bytes: usize,
    /// Present if there may be more.
    pub last_key: Option<Item>,
    pub consumed: Option<Consumed>,
}

pub(super) fn invalid(message: impl Into<String>) -> Error {
    Error::Invalid(message.into())
}

/// Reads a page of one partition key's items.
pub async fn query(node: &Guarded, table: &str, forward: bool, mut ask: PageAsk) -> Result<Answer, Error> {
    admit(node, Verb::Query, table, ask.index.as_deref()).await?;
    let limits = limits(ask.limit)?;
    let parsed = parameters::parse(ask.parameters.take(), node)?;
    check_select(&parsed, (ask.showing, ask.unknown_select.as_deref()), ask.index.is_some())?;
    if !parsed.has_key_condition() {
        return Err(invalid(
            "Either the KeyConditions or KeyConditionExpression parameter must be specified in the request.",
        ));
    }
    let target = Target::find_for_index(node, Verb::Query, table, ask.index.as_deref()).await?;
    let source = Source::of(&target, &ask)?;
    let (meaning, condition) = source.meaning(parsed)?;
    let condition = condition.ok_or(Error::Internal)?;
    source.authorize(node, Some(&condition), &meaning, ask.showing)?;
    target.check_read(&meaning)?;
    if ask.rules != Rules::Alternative {
        source.check_filter(&meaning, ask.rules == Rules::Statement)?;
    }
    let select = select(&source, meaning, ask.showing)?;
    let mut range = source.query_range(&condition)?;
    if let Some(start) = &ask.start {
        let key = source.start_of_query(&condition, start)?;
        range = behind(range, key, !forward);
    }
    let read = Read { range, reverse: !forward, limits, select, consistent: ask.consistent };
    let mut page = read_page(node, &source, read).await?;
    if ask.rules == Rules::Query && source.finds_one_item(&condition) {
        page.last_key = None; // there is nothing behind it, and it would be rejected as a start
    }
    answer(&source, table, page, (ask.counting, ask.consistent))
}

/// Reads a page. A global index first gets the chance to follow the last changes of its table.
async fn read_page(node: &Guarded, source: &Source<'_>, read: Read) -> Result<Page, Error> {
    if let Some(index) = source.global() {
        node.index_settles(index).await;
    }
    node.read(read).await
}

/// Reads a page of a table, or of one of its segments: (segment, total).
pub async fn scan(
    node: &Guarded,
    table: &str,
    segment: (Option<u32>, Option<u32>),
    mut ask: PageAsk,
) -> Result<Answer, Error> {
    admit(node, Verb::Scan, table, ask.index.as_deref()).await?;
    let limits = limits(ask.limit)?;
    let parsed = parameters::parse(ask.parameters.take(), node)?;
    check_select(&parsed, (ask.showing, ask.unknown_select.as_deref()), ask.index.is_some())?;
    let segment = segment_of(segment)?;
    let target = Target::find_for_index(node, Verb::Scan, table, ask.index.as_deref()).await?;
    let source = Source::of(&target, &ask)?;
    let meaning = parsed.of(target.schema())?;
    source.authorize(node, None, &meaning, ask.showing)?;
    target.check_read(&meaning)?;
    let select = select(&source, meaning, ask.showing)?;
    let (segment, total) = segment;
    let mut range = source.segment_range(segment, total)?;
    if let Some(start) = &ask.start {
        let key = source.start_of_scan(start)?;
        let (_, hash) = table_and_hash(&key).ok_or(Error::Internal)?;
        if segment_of_hash(hash, total) != segment {
            return Err(invalid(format!(
                "The provided starting key is invalid: Invalid ExclusiveStartKey. Please use ExclusiveStartKey \
                 with correct Segment. TotalSegments: {total} Segment: {segment}"
            )));
        }
        range = behind(range, key, false);
    }
    let read = Read { range, reverse: false, limits, select, consistent: ask.consistent };
    let page = read_page(node, &source, read).await?;
    answer(&source, table, page, (ask.counting, ask.consistent))
}

fn limits(limit: Option<u32>) -> Result<Limits, Error> {
    if limit == Some(0) {
        return Err(invalid(
            "1 validation error detected: Value '0' at 'limit' failed to satisfy constraint: Member must have value \
             greater than or equal to 1",
        ));
    }
    let items_max = limit.map_or(usize::MAX, |limit| limit as usize);
    Ok(Limits { items_max, bytes_max: PAGE_BYTES_MAX })
}

fn segment_of(segment: (Option<u32>, Option<u32>)) -> Result<(u32, u32), Error> {
    match segment {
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
fn check_select(
    parsed: &Parsed,
    (showing, unknown): (Showing, Option<&str>),
    has_index: bool,
) -> Result<(), Error> {
    let wrong = |why: String| Err(invalid(format!("1 validation error detected: {why}")));
    if let Some(word) = unknown {
        return wrong(format!(
            "Value '{word}' at 'select' failed to satisfy constraint: Member must satisfy enum value set: \
             [SPECIFIC_ATTRIBUTES, COUNT, ALL_ATTRIBUTES, ALL_PROJECTED_ATTRIBUTES]"
        ));
    }
    let chosen = match showing {
        Showing::Default | Showing::Specific => None,
        Showing::All => Some("ALL_ATTRIBUTES"),
        Showing::AllProjected => Some("ALL_PROJECTED_ATTRIBUTES"),
        Showing::Count => Some("only the Count"),
    };
    match (chosen, parsed.projected_by()) {
        (Some(chosen), Some(projected_by)) => {
            wrong(format!("Cannot specify the {projected_by} when choosing to get {chosen}"))
        }
        (None, None) if showing == Showing::Specific => wrong(
            "Must specify the AttributesToGet or ProjectionExpression when choosing to get SPECIFIC_ATTRIBUTES"
                .to_owned(),
        ),
        _ if showing == Showing::AllProjected && !has_index => {
            wrong("ALL_PROJECTED_ATTRIBUTES can be used only when Querying using an IndexName".to_owned())
        }
        _ => Ok(()),
    }
}

fn select(source: &Source<'_>, meaning: Meaning, showing: Showing) -> Result<Select, Error> {
    let fetch = source.fetch(&meaning, showing)?;
    let Meaning { filter, projection, .. } = meaning;
    Ok(Select { filter, projection, counts_only: showing == Showing::Count, fetch })
}

fn answer(source: &Source<'_>, table: &str, page: Page, counting: (Counting, bool)) -> Result<Answer, Error> {
    let last_key = source.last_key(&page)?;
    let consumed = source.consumed(table, &page, counting);
    let Page { items, count, scanned, bytes, .. } = page;
    Ok(Answer { items, count, scanned, bytes, last_key, consumed })
}
