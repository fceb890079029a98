//! Executes the PartiQL statements of `sql`, and prints their results.

use futures::future::LocalBoxFuture;
use watertable_client::{Client, Statement};
use watertable_core::{
    model::{AttributeValue, TableName},
    partiql,
};

use super::{
    Error, Output,
    json::Form,
    pages::{Source, print_items},
};

/// What executes statements and prints their results.
pub struct Session {
    /// The client that sends the statements.
    pub client: Client,
    /// Whether items are printed as a table or as JSON.
    pub output: Output,
    /// Whether values are printed with their types.
    pub form: Form,
    /// The most items to print of each SELECT; `None`: all.
    pub limit: Option<usize>,
    /// Whether to read consistently. A global index is never read so.
    pub consistent: bool,
}

impl Session {
    /// Executes a statement and prints the items that it returns. Returns how many there are.
    pub fn execute<'a>(
        &'a self,
        text: &'a str,
        parameters: Vec<AttributeValue>,
    ) -> LocalBoxFuture<'a, Result<usize, Error>> {
        Box::pin(self.print_pages(text, parameters))
    }

    async fn print_pages(&self, text: &str, parameters: Vec<AttributeValue>) -> Result<usize, Error> {
        let Source { keys, consistent } = self.source(text, &parameters).await?;
        let text = text.to_owned();
        let mut statement = Statement { text, parameters, consistent, ..Statement::default() };
        let limit = self.limit.unwrap_or(usize::MAX);
        let mut printed = 0;
        loop {
            let mut page = self.client.execute(&statement).await?;
            let is_cut = page.items.len() > limit - printed;
            page.items.truncate(limit - printed);
            print_items(self.output, self.form, &keys, &page.items)?;
            printed += page.items.len();
            if is_cut || (printed == limit && page.next.is_some()) {
                eprintln!("There may be more: this is --limit {limit}");
                return Ok(printed);
            }
            match page.next {
                Some(next) => statement.next = Some(next),
                None => return Ok(printed),
            }
        }
    }

    /// What a SELECT reads. Of a wrong statement nothing is known: the cluster tells what is wrong.
    async fn source(&self, statement: &str, parameters: &[AttributeValue]) -> Result<Source, Error> {
        let consistent = self.consistent;
        if let Ok(partiql::Statement::Select(select)) = partiql::parse(statement, parameters.to_vec())
            && let Ok(table) = TableName::parse(&select.source.table)
        {
            let index = select.source.index.and_then(|name| TableName::parse(&name).ok());
            return Source::find(self.output, &self.client, &table, index.as_ref(), consistent).await;
        }
        Ok(Source { keys: Vec::new(), consistent })
    }
}
