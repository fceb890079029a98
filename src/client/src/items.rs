//! Reading and writing single items, and batches of them.

use tokio::time::Instant;
use watertable_core::model::{Item, TableName};
use watertable_wire::rpc::{item::Item as WireItem, wire::v1};

use super::{
    Client, ConsumedCapacity, ReturnConsumedCapacity, ReturnValues,
    call::Target,
    error::{Answer, Error, Kind},
    expression::Expression,
    method::Method,
    requests, retry,
};

/// Options of a write.
#[derive(Clone, Debug, Default)]
pub struct WriteOptions {
    /// The condition the existing item must meet; otherwise the write is `Rejected` (`Error::is_condition_failed`).
    pub condition: Option<Expression>,
    /// Which attributes to return.
    pub return_values: ReturnValues,
    /// Whether a failed condition returns the existing item (`Error::item`).
    pub show_rejected: bool,
    /// Whether to return the consumed capacity.
    pub capacity: ReturnConsumedCapacity,
}

/// The result of a write.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Written {
    /// The attributes selected by `return_values`, if there are any.
    pub attributes: Option<Item>,
    /// The consumed capacity, if requested.
    pub capacity: Option<ConsumedCapacity>,
}

/// Options of a read of one item.
#[derive(Clone, Debug, Default)]
pub struct ReadOptions {
    /// Whether to see every write acknowledged before the call.
    pub consistent: bool,
    /// The parts of the item to return; `None`: everything.
    pub projection: Option<Expression>,
    /// Whether to return the consumed capacity.
    pub capacity: ReturnConsumedCapacity,
}

/// The result of a read of one item.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Got {
    /// The item, or its projected parts; `None`: it does not exist.
    pub item: Option<Item>,
    /// The consumed capacity, if requested.
    pub capacity: Option<ConsumedCapacity>,
}

/// One write of a batch.
#[derive(Clone, Debug)]
pub enum BatchWrite {
    /// Puts an item.
    Put(TableName, Item),
    /// Deletes the item with this key.
    Delete(TableName, Item),
}

/// Keys of one table to read.
#[derive(Clone, Debug)]
pub struct BatchGet {
    /// The table.
    pub table: TableName,
    /// The keys.
    pub keys: Vec<Item>,
    /// Whether to see every write acknowledged before the call.
    pub consistent: bool,
    /// The parts of each item to return; `None`: everything.
    pub projection: Option<Expression>,
}

impl Client {
    /// Creates an item or replaces it completely.
    pub async fn put_item(
        &self,
        table: &TableName,
        item: &Item,
        options: WriteOptions,
    ) -> Result<Written, Error> {
        let target = self.target(table, item).await;
        let request = requests::put(table, item, options)?;
        let answer: v1::PutItemResponse = self.call(Method::PUT_ITEM, target, &request).await?;
        written(answer.attributes, answer.consumed_capacity, answer.condition_failed)
    }

    /// Reads one item. `consistent`: whether to see every write acknowledged before the call.
    pub async fn get_item(
        &self,
        table: &TableName,
        key: &Item,
        consistent: bool,
    ) -> Result<Option<Item>, Error> {
        let options = ReadOptions { consistent, ..ReadOptions::default() };
        Ok(self.get_item_with(table, key, options).await?.item)
    }

    /// Reads one item, or parts of it.
    pub async fn get_item_with(
        &self,
        table: &TableName,
        key: &Item,
        options: ReadOptions,
    ) -> Result<Got, Error> {
        let target = self.target(table, key).await;
        let request = requests::get(table, key, options)?;
        let answer: v1::GetItemResponse = self.call(Method::GET_ITEM, target, &request).await?;
        let item = answer.item.as_ref().map(decode).transpose()?;
        Ok(Got { item, capacity: answer.consumed_capacity })
    }

    /// Changes attributes of an item, and creates the item if it does not exist. `Expression::assign` sets and removes
    /// whole attributes. `update: None` changes nothing, but creates an item with only its key if it does not exist.
    pub async fn update_item(
        &self,
        table: &TableName,
        key: &Item,
        update: Option<Expression>,
        options: WriteOptions,
    ) -> Result<Written, Error> {
        let target = self.target(table, key).await;
        let request = requests::update(table, key, update, options)?;
        let answer: v1::UpdateItemResponse = self.call(Method::UPDATE_ITEM, target, &request).await?;
        written(answer.attributes, answer.consumed_capacity, answer.condition_failed)
    }

    /// Deletes an item; no error if it does not exist.
    pub async fn delete_item(
        &self,
        table: &TableName,
        key: &Item,
        options: WriteOptions,
    ) -> Result<Written, Error> {
        let target = self.target(table, key).await;
        let request = requests::delete(table, key, options)?;
        let answer: v1::DeleteItemResponse = self.call(Method::DELETE_ITEM, target, &request).await?;
        written(answer.attributes, answer.consumed_capacity, answer.condition_failed)
    }

    /// Makes up to 25 independent writes, each to a different item. Writes that the cluster leaves unprocessed are sent
    /// again until the deadline. Errors: `Unknown` if some writes may not have happened by then. Repeating the batch is
    /// safe, as puts and deletes are idempotent.
    pub async fn batch_write(&self, writes: &[BatchWrite]) -> Result<(), Error> {
        let Some(BatchWrite::Put(table, first) | BatchWrite::Delete(table, first)) = writes.first() else {
            return Ok(());
        };
        let target = self.target(table, first).await;
        let deadline = Instant::now() + self.shared.options.deadline;
        let mut request = v1::BatchWriteItemRequest {
            requests: requests::writes(writes),
            return_consumed_capacity: ReturnConsumedCapacity::Unspecified.into(),
        };
        let mut attempt = 0;
        loop {
            let answer = self.call(Method::BATCH_WRITE_ITEM, target, &request).await;
            let answer: v1::BatchWriteItemResponse = match answer {
                // Earlier attempts have already made some of the writes.
                Err(Error::Unavailable(answer)) if attempt > 0 => return Err(Error::Unknown(answer)),
                answer => answer?,
            };
            if answer.unprocessed.is_empty() {
                return Ok(());
            }
            let pause = retry::pause(attempt, retry::chance(&self.shared.jitter), None);
            if Instant::now() + pause >= deadline {
                let message =
                    format!("{} of {} writes were not done in time", answer.unprocessed.len(), writes.len());
                return Err(Error::local(Kind::Unknown, message));
            }
            tokio::time::sleep(pause).await;
            request.requests = answer.unprocessed;
            attempt += 1;
        }
    }

    /// Reads up to 100 items of one or more tables; each table may appear once. Returns the items that exist, in no
    /// particular order. Unprocessed keys are requested again until the deadline. Errors: `Unavailable` after that.
    pub async fn batch_get(&self, gets: &[BatchGet]) -> Result<Vec<(TableName, Item)>, Error> {
        let target = match gets.first().and_then(|get| Some((&get.table, get.keys.first()?))) {
            Some((table, key)) => self.target(table, key).await,
            None => Target::Any,
        };
        let deadline = Instant::now() + self.shared.options.deadline;
        let mut request = v1::BatchGetItemRequest {
            requests: gets.iter().map(requests::keys).collect::<Result<_, _>>()?,
            return_consumed_capacity: ReturnConsumedCapacity::Unspecified.into(),
        };
        let mut found = Vec::new();
        let mut attempt = 0;
        loop {
            let answer: v1::BatchGetItemResponse =
                self.call(Method::BATCH_GET_ITEM, target, &request).await?;
            let any = answer.responses.iter().any(|table| !table.items.is_empty());
            for each in answer.responses {
                let table = TableName::parse(&each.table_name).map_err(Error::malformed)?;
                for item in &each.items {
                    found.push((table.clone(), decode(item)?));
                }
            }
            if answer.unprocessed.is_empty() {
                return Ok(found);
            }
            // Only pause if the answer was empty: otherwise keys were left over because the answer was full.
            attempt = if any { 0 } else { attempt + 1 };
            let pause = retry::pause(attempt, retry::chance(&self.shared.jitter), None);
            if Instant::now() + pause >= deadline {
                return Err(Error::local(Kind::Unavailable, "some keys could not be read in time"));
            }
            if !any {
                tokio::time::sleep(pause).await;
            }
            request.requests = answer.unprocessed;
        }
    }
}

/// Decodes an item of an answer.
pub(super) fn decode(item: &WireItem) -> Result<Item, Error> {
    item.decode().map_err(Error::malformed)
}

/// The result of a write that was answered. Errors: `Rejected` if the condition did not hold.
fn written(
    attributes: Option<WireItem>,
    capacity: Option<ConsumedCapacity>,
    failed: Option<v1::ConditionFailed>,
) -> Result<Written, Error> {
    if let Some(failed) = failed {
        let item = failed.item.as_ref().map(decode).transpose()?;
        return Err(Error::new(Kind::Rejected, Answer::condition_failed(item)));
    }
    Ok(Written { attributes: attributes.as_ref().map(decode).transpose()?, capacity })
}
