//! Calls to the cluster in plain JSON, as templates have it.

use std::time::Duration;

use serde_json::{Value, json};
use tokio::time::sleep;
use watertable_sdk::{Call, Client, Fault, Protocol, parse};

const POLL: Duration = Duration::from_millis(25);

pub(super) struct Cluster(pub Client);

impl Cluster {
    /// Calls an operation of DynamoDB.
    pub(super) async fn call(&self, operation: &str, request: Value) -> Result<Value, Fault> {
        self.0.call_named(Protocol::DYNAMODB, operation, &request).await
    }

    /// Calls Lambda's API. The parameters in `path` are encoded, and sorted.
    pub(super) async fn lambda(
        &self,
        method: &str,
        path: &str,
        request: Option<&Value>,
    ) -> Result<Value, Fault> {
        let body = request.map(Value::to_string).unwrap_or_default().into();
        parse(&self.0.send(Call { protocol: Protocol::LAMBDA, operation: None, method, path, body }).await?)
    }

    /// Describes a table; `None`: there is none.
    pub(super) async fn table(&self, name: &str) -> Result<Option<Value>, Fault> {
        match self.call("DescribeTable", json!({ "TableName": name })).await {
            Err(fault) if fault.is_not_found() => Ok(None),
            described => Ok(Some(described?["Table"].take())),
        }
    }

    /// Waits until a table is active. With `and_indexes`, so are its global indexes.
    pub(super) async fn active(&self, name: &str, and_indexes: bool) -> Result<Value, Fault> {
        loop {
            let table = self.call("DescribeTable", json!({ "TableName": name })).await?["Table"].take();
            let is_built =
                list(&table["GlobalSecondaryIndexes"]).iter().all(|index| index["IndexStatus"] == "ACTIVE");
            if table["TableStatus"] == "ACTIVE" && (is_built || !and_indexes) {
                return Ok(table);
            }
            sleep(POLL).await;
        }
    }

    /// The tags of a table, as an object.
    pub(super) async fn tags(&self, table: &Value) -> Result<Value, Fault> {
        let mut tags = json!({});
        let mut request = json!({ "ResourceArn": table["TableArn"] });
        loop {
            let page = self.call("ListTagsOfResource", request.clone()).await?;
            list(&page["Tags"]).iter().for_each(|tag| tags[text(&tag["Key"])] = tag["Value"].clone());
            let Some(next) = page.get("NextToken") else { return Ok(tags) };
            request["NextToken"] = next.clone();
        }
    }
}

/// The elements of a list that may be absent.
pub(super) fn list(value: &Value) -> &[Value] {
    value.as_array().map_or(&[], Vec::as_slice)
}

/// A text that may be absent.
pub(super) fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}
