//! Reading many items page by page: those with one partition key, or a whole table.

use futures::Stream;
use watertable_core::model::{Item, ItemKey, TableName};
use watertable_wire::rpc::{item::Item as WireItem, wire::v1};

use super::{
    Client, ConsumedCapacity, ReturnConsumedCapacity, Select, call::Target, error::Error,
    expression::Expression, items::decode, method::Method, requests,
};

/// Which items with one partition key to read.
#[derive(Clone, Debug, Default)]
pub struct Query {
    /// A key condition: the partition key with `=`, and at most one condition on the sort key.
    pub key: Expression,
    /// The index to read, whose key `key` is then about; `None`: the table.
    pub index: Option<TableName>,
    /// Which of the read items to return. Must not use key attributes.
    pub filter: Option<Expression>,
    /// The parts of each item to return; `None`: everything.
    pub projection: Option<Expression>,
    /// Whether to read from the largest sort key to the smallest.
    pub reverse: bool,
    /// The most items a page may read, before the filter; `None`: up to 1 MiB.
    pub limit: Option<u32>,
    /// Start behind this key: `next` of the previous page.
    pub start: Option<Item>,
    /// Whether to see every write acknowledged before the call. Global indexes cannot be read so.
    pub consistent: bool,
    /// What to return.
    pub select: Select,
    /// Whether to return the consumed capacity.
    pub capacity: ReturnConsumedCapacity,
}

/// Which items of a table to read.
#[derive(Clone, Debug, Default)]
pub struct Scan {
    /// The index to read; `None`: the table.
    pub index: Option<TableName>,
    /// Which of the read items to return.
    pub filter: Option<Expression>,
    /// The parts of each item to return; `None`: everything.
    pub projection: Option<Expression>,
    /// The segment and the number of segments: (0, 3), (1, 3) and (2, 3) together are the whole table.
    pub segment: Option<(u32, u32)>,
    /// The most items a page may read, before the filter; `None`: up to 1 MiB.
    pub limit: Option<u32>,
    /// Start behind this key: `next` of the previous page.
    pub start: Option<Item>,
    /// Whether to see every write acknowledged before the call. Global indexes cannot be read so.
    pub consistent: bool,
    /// What to return.
    pub select: Select,
    /// Whether to return the consumed capacity.
    pub capacity: ReturnConsumedCapacity,
}

/// A page of items.
#[derive(Clone, Debug, Default)]
pub struct Page {
    /// The items.
    pub items: Vec<Item>,
    /// How many of the read items passed the filter.
    pub count: u32,
    /// How many items were read.
    pub scanned: u32,
    /// The key to start the next page behind; `None`: this was the last page.
    pub next: Option<Item>,
    /// The consumed capacity, if requested.
    pub capacity: Option<ConsumedCapacity>,
}

impl Page {
    fn from_wire(
        items: &[WireItem],
        count: u32,
        scanned: u32,
        next: Option<WireItem>,
        capacity: Option<ConsumedCapacity>,
    ) -> Result<Self, Error> {
        let items = items.iter().map(decode).collect::<Result<_, _>>()?;
        let next = next.as_ref().map(decode).transpose()?;
        Ok(Self { items, count, scanned, next, capacity })
    }
}

impl Client {
    /// Reads one page of the items with one partition key, of a table or an index.
    pub async fn query(&self, table: &TableName, query: Query) -> Result<Page, Error> {
        let target = self.target_of_query(table, &query.key).await;
        let request = requests::query(table, query)?;
        let v1::QueryResponse { items, count, scanned_count, last_evaluated_key, consumed_capacity } =
            self.call(Method::QUERY, target, &request).await?;
        Page::from_wire(&items, count, scanned_count, last_evaluated_key, consumed_capacity)
    }

    /// Reads all pages of a query. Ends after the first error.
    pub fn query_all(
        &self,
        table: &TableName,
        query: Query,
    ) -> impl Stream<Item = Result<Page, Error>> + Send + use<> {
        let (client, table) = (self.clone(), table.clone());
        pages(query.start.clone(), move |start| {
            let (client, table) = (client.clone(), table.clone());
            let query = Query { start, ..query.clone() };
            async move { client.query(&table, query).await }
        })
    }

    /// Reads one page of a table or an index.
    pub async fn scan(&self, table: &TableName, scan: Scan) -> Result<Page, Error> {
        let target = match &scan.start {
            _ if scan.index.is_some() => Target::Any,
            Some(key) => self.target(table, key).await,
            None => self.target_of_hash(table, first_hash(scan.segment)).await,
        };
        let request = requests::scan(table, scan)?;
        let v1::ScanResponse { items, count, scanned_count, last_evaluated_key, consumed_capacity } =
            self.call(Method::SCAN, target, &request).await?;
        Page::from_wire(&items, count, scanned_count, last_evaluated_key, consumed_capacity)
    }

    /// Reads all pages of a table or of one segment. Ends after the first error.
    pub fn scan_all(
        &self,
        table: &TableName,
        scan: Scan,
    ) -> impl Stream<Item = Result<Page, Error>> + Send + use<> {
        let (client, table) = (self.clone(), table.clone());
        pages(scan.start.clone(), move |start| {
            let (client, table) = (client.clone(), table.clone());
            let scan = Scan { start, ..scan.clone() };
            async move { client.scan(&table, scan).await }
        })
    }

    /// The leader of the partition that a query reads, if its text shows the partition key; otherwise any node.
    async fn target_of_query<'a>(&self, table: &'a TableName, key: &Expression) -> Target<'a> {
        let Some(schema) = self.key_schema(table).await else { return Target::Any };
        let hash = key.partition_value(&schema.partition.name).and_then(|value| {
            let prefix = schema.partition_prefix(value).ok()?;
            Some(ItemKey::from_bytes(prefix).ok()?.hash())
        });
        hash.map_or(Target::Any, |hash| Target::Hash(table, hash))
    }
}

/// The first hash of a segment. Segments are hash ranges of about equal size.
fn first_hash(segment: Option<(u32, u32)>) -> u64 {
    let (segment, total) = segment.unwrap_or((0, 1));
    let share = (u128::from(u64::MAX) + 1) * u128::from(segment) / u128::from(total.max(1));
    u64::try_from(share).unwrap_or(u64::MAX)
}

/// Reads one page after another.
fn pages<F: Future<Output = Result<Page, Error>> + Send>(
    start: Option<Item>,
    read: impl Fn(Option<Item>) -> F + Send,
) -> impl Stream<Item = Result<Page, Error>> + Send {
    enum Place {
        Behind(Option<Item>),
        End,
    }
    futures::stream::try_unfold((Place::Behind(start), read), |(place, read)| async move {
        let Place::Behind(start) = place else { return Ok(None) };
        let page = read(start).await?;
        let place = page.next.clone().map_or(Place::End, |next| Place::Behind(Some(next)));
        Ok(Some((page, (place, read))))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn segments_begin_where_they_are() {
        assert_eq!(first_hash(None), 0);
        assert_eq!(first_hash(Some((0, 4))), 0);
        assert_eq!(first_hash(Some((1, 2))), 1 << 63);
        assert_eq!(first_hash(Some((3, 4))), 3 << 62);
        assert_eq!(first_hash(Some((7, 0))), u64::MAX, "the cluster refuses it");
    }
}
