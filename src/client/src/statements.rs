//! PartiQL statements.

use watertable_core::model::{AttributeValue, Item};
use watertable_wire::rpc::{item::value_to_wire, wire::v1};

use super::{
    Client, call::Target, error::Error, items::decode, method::Method, transactions::refuse_cancelled,
};

/// A PartiQL statement, such as `SELECT * FROM airports WHERE iata = ?`.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Statement {
    /// Its text.
    pub text: String,
    /// The values of the question marks in it.
    pub parameters: Vec<AttributeValue>,
    /// Whether a SELECT sees all earlier writes.
    pub consistent: bool,
    /// How many items a SELECT reads at most, before conditions on other attributes than the key.
    pub limit: Option<u32>,
    /// To continue: `Executed::next` of the result before.
    pub next: Option<String>,
}

/// The result of a statement.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Executed {
    /// What a SELECT has found, or what RETURNING asks for.
    pub items: Vec<Item>,
    /// Present if there may be more.
    pub next: Option<String>,
}

impl Statement {
    /// A statement without parameters.
    pub fn new(text: impl Into<String>) -> Self {
        Self { text: text.into(), ..Self::default() }
    }

    /// Adds the value of the next question mark.
    #[must_use]
    pub fn with(mut self, parameter: AttributeValue) -> Self {
        self.parameters.push(parameter);
        self
    }

    fn wire(&self) -> v1::Statement {
        let parameters = self.parameters.iter().map(value_to_wire).collect();
        v1::Statement { text: self.text.clone(), parameters }
    }
}

impl Client {
    /// Executes a PartiQL statement; a SELECT reads one page.
    ///
    /// ```no_run
    /// # mod watertable { pub use {watertable_client as client, watertable_core::model}; }
    /// # async fn example(client: watertable::client::Client) -> Result<(), Box<dyn std::error::Error>> {
    /// use watertable::client::Statement;
    /// use watertable::model::AttributeValue;
    ///
    /// let mut select = Statement::new("SELECT * FROM flights WHERE origin = ?")
    ///     .with(AttributeValue::S("TXL".to_owned()));
    /// loop {
    ///     let page = client.execute(&select).await?;
    ///     println!("{:?}", page.items);
    ///     let Some(next) = page.next else { break };
    ///     select.next = Some(next);
    /// }
    /// # Ok(())
    /// # }
    /// ```
    pub async fn execute(&self, statement: &Statement) -> Result<Executed, Error> {
        let request = v1::ExecuteStatementRequest {
            statement: Some(statement.wire()),
            consistent_read: statement.consistent,
            limit: statement.limit,
            next_token: statement.next.clone(),
            return_consumed_capacity: 0,
        };
        let answer: v1::ExecuteStatementResponse =
            self.call(Method::EXECUTE_STATEMENT, Target::Any, &request).await?;
        let items = answer.items.iter().map(decode).collect::<Result<_, _>>()?;
        Ok(Executed { items, next: answer.next_token })
    }

    /// Executes up to 100 PartiQL statements, all or none: either all read one item each, or all write. Returns what was
    /// read. Errors: `Rejected` if the transaction was cancelled.
    pub async fn execute_together(&self, statements: &[Statement]) -> Result<Vec<Option<Item>>, Error> {
        let request = v1::ExecuteTransactionRequest {
            statements: statements.iter().map(Statement::wire).collect(),
            client_request_token: None,
            return_consumed_capacity: 0,
        };
        let answer: v1::ExecuteTransactionResponse =
            self.call(Method::EXECUTE_TRANSACTION, Target::Any, &request).await?;
        refuse_cancelled(&answer.cancellation_reasons)?;
        answer.results.iter().map(|found| found.item.as_ref().map(decode).transpose()).collect()
    }
}
