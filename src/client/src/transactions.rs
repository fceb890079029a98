//! Transactions: several items written or read together, all or nothing.

use watertable_core::model::{Item, TableName};
use watertable_wire::rpc::{item::Item as WireItem, wire::v1};

use super::{
    Client,
    call::Target,
    consumers::ConsumedBatch,
    error::{Answer, Error, Kind, NOT_OWNED},
    expression::{Expression, Placeholders},
    items::decode,
    method::Method,
};

const CANCELLED: &str = "TransactionCanceledException";
/// The reason for an action whose item another transaction is changing.
const CONFLICT: &str = "TransactionConflict";

/// Writes that are done together or not at all. Begins with [`Client::transaction`].
///
/// ```no_run
/// # mod watertable { pub use {watertable_client as client, watertable_core::model}; }
/// # async fn example(client: watertable::client::Client, accounts: watertable::model::TableName,
/// #                  anna: watertable::model::Item, ben: watertable::model::Item)
/// #     -> Result<(), Box<dyn std::error::Error>> {
/// use watertable::client::Expression;
/// use watertable::model::AttributeValue;
///
/// let ten = || AttributeValue::N(10u64.into());
/// client
///     .transaction()
///     .update(&accounts, &anna, Expression::new("SET balance = balance - :ten").value(":ten", ten()), None)
///     .update(&accounts, &ben, Expression::new("SET balance = balance + :ten").value(":ten", ten()), None)
///     .commit()
///     .await?;
/// # Ok(())
/// # }
/// ```
#[must_use = "nothing is written before `commit`"]
pub struct Transaction {
    client: Client,
    /// The first fault of an expression, for `commit` to return.
    writes: Result<Vec<v1::TransactWrite>, Error>,
    first: Option<(TableName, Item)>,
    token: Option<String>,
    acknowledgements: Vec<String>,
}

impl Transaction {
    /// Puts an item, if the condition holds for the existing one.
    pub fn put(self, table: &TableName, item: &Item, condition: Option<Expression>) -> Self {
        let action = v1::transact_write::Action::Put(WireItem::encode(item));
        self.with(table, item, action, None, condition)
    }

    /// Updates the item with this key, if the condition holds.
    pub fn update(
        self,
        table: &TableName,
        key: &Item,
        update: Expression,
        condition: Option<Expression>,
    ) -> Self {
        let action = v1::transact_write::Action::Update(WireItem::encode(key));
        self.with(table, key, action, Some(update), condition)
    }

    /// Deletes the item with this key, if the condition holds.
    pub fn delete(self, table: &TableName, key: &Item, condition: Option<Expression>) -> Self {
        let action = v1::transact_write::Action::Delete(WireItem::encode(key));
        self.with(table, key, action, None, condition)
    }

    /// Requires that a condition holds for the item with this key, which is not changed.
    pub fn check(self, table: &TableName, key: &Item, condition: Expression) -> Self {
        let action = v1::transact_write::Action::Check(WireItem::encode(key));
        self.with(table, key, action, None, Some(condition))
    }

    /// Names the transaction, in at most 36 characters: within 10 minutes, transactions with the same name take effect
    /// once. Only needed if the caller itself repeats it.
    pub fn token(mut self, token: impl Into<String>) -> Self {
        self.token = Some(token.into());
        self
    }

    /// Acknowledges a batch of a consumer and all batches before it of the same shard. `OpenConsumer::transactions` must
    /// be set.
    ///
    /// Call [`Consumption::committed`](super::Consumption::committed) after the commit, and also if it fails with
    /// [`Error::is_acknowledgement_refused`]: then an earlier attempt has committed, or another member gets the records.
    /// After any other error the records are not processed, and the transaction can be tried again. The last records of a
    /// deleted table cannot be acknowledged in transactions (`Error::is_not_found`), only as usual.
    pub fn acknowledge(mut self, batch: &ConsumedBatch) -> Self {
        match &batch.acknowledgement {
            Some(acknowledgement) if self.acknowledgements.contains(acknowledgement) => {}
            Some(acknowledgement) => self.acknowledgements.push(acknowledgement.clone()),
            // A batch without records needs none.
            None if batch.records.is_empty() && batch.copied.is_empty() => {}
            None => {
                let why = "a transaction can only acknowledge batches if OpenConsumer::transactions is set";
                self.writes = self.writes.and(Err(Error::local(Kind::Invalid, why)));
            }
        }
        self
    }

    fn with(
        mut self,
        table: &TableName,
        item: &Item,
        action: v1::transact_write::Action,
        update: Option<Expression>,
        condition: Option<Expression>,
    ) -> Self {
        self.first.get_or_insert_with(|| (table.clone(), item.clone()));
        self.writes = self.writes.and_then(|mut writes| {
            let mut placeholders = Placeholders::default();
            writes.push(v1::TransactWrite {
                table_name: table.to_string(),
                action: Some(action),
                update_expression: placeholders.take(update)?,
                condition_expression: placeholders.take(condition)?,
                expression_attribute_names: placeholders.names,
                expression_attribute_values: placeholders.values,
                return_values_on_condition_check_failure: 0,
            });
            Ok(writes)
        });
        self
    }

    /// Does all writes, or none. Errors: `Rejected` if the transaction was cancelled; the message has the reason for each
    /// write. `Unavailable` if other transactions kept changing the items: try again.
    pub async fn commit(self) -> Result<(), Error> {
        if self.acknowledgements.is_empty() && matches!(&self.writes, Ok(writes) if writes.is_empty()) {
            return Ok(()); // a batch without records needs no acknowledgement
        }
        let target = match &self.first {
            Some((table, item)) => self.client.target(table, item).await,
            None => Target::Any,
        };
        let request = v1::TransactWriteItemsRequest {
            writes: self.writes?,
            client_request_token: self.token,
            return_consumed_capacity: 0,
            acknowledgements: self.acknowledgements,
        };
        let answer: v1::TransactWriteItemsResponse =
            self.client.call(Method::TRANSACT_WRITE_ITEMS, target, &request).await?;
        refuse_cancelled(&answer.cancellation_reasons)
    }
}

impl Client {
    /// Begins a transaction of writes.
    pub fn transaction(&self) -> Transaction {
        Transaction {
            client: self.clone(),
            writes: Ok(Vec::new()),
            first: None,
            token: None,
            acknowledgements: Vec::new(),
        }
    }

    /// Reads up to 100 items as they were at one moment, in the order of their keys. Errors: `Unavailable` if
    /// transactions keep changing them.
    pub async fn transact_get(&self, keys: &[(TableName, Item)]) -> Result<Vec<Option<Item>>, Error> {
        let target = match keys.first() {
            Some((table, key)) => self.target(table, key).await,
            None => Target::Any,
        };
        let gets = keys.iter().map(|(table, key)| v1::TransactGet {
            table_name: table.to_string(),
            key: Some(WireItem::encode(key)),
            ..Default::default()
        });
        let request = v1::TransactGetItemsRequest { gets: gets.collect(), return_consumed_capacity: 0 };
        let answer: v1::TransactGetItemsResponse =
            self.call(Method::TRANSACT_GET_ITEMS, target, &request).await?;
        refuse_cancelled(&answer.cancellation_reasons)?;
        answer.results.iter().map(|found| found.item.as_ref().map(decode).transpose()).collect()
    }
}

pub(super) fn refuse_cancelled(reasons: &[v1::CancellationReason]) -> Result<(), Error> {
    if reasons.is_empty() {
        return Ok(());
    }
    let told = reasons.iter().map(|reason| match reason.message.as_str() {
        "" => reason.code.clone(),
        message => format!("{}: {message}", reason.code),
    });
    let message = format!("the transaction was cancelled: [{}]", told.collect::<Vec<_>>().join(", "));
    let is_late = reasons.iter().any(|reason| reason.code == NOT_OWNED);
    let (code, reason) =
        (tonic::Code::FailedPrecondition, if is_late { NOT_OWNED } else { CANCELLED }.to_owned());
    let may_succeed_later = reasons.iter().all(|reason| ["None", CONFLICT].contains(&reason.code.as_str()));
    let kind = if may_succeed_later { Kind::Unavailable } else { Kind::Rejected };
    Err(Error::new(kind, Answer { code, reason, message, item: None }))
}
