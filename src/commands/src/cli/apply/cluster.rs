//! The calls that `apply` makes to the cluster.

use std::{collections::BTreeMap, time::Duration};

use serde::Deserialize;
use serde_json::{Value, json};
use tokio::time::sleep;
use watertable_sdk::{Call, Client, Fault, Protocol, parse, table::Description};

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

    async fn describe(&self, name: &str) -> Result<Description, Fault> {
        #[derive(Deserialize)]
        #[serde(rename_all = "PascalCase")]
        struct Response {
            table: Description,
        }
        let request = json!({ "TableName": name });
        let response: Response = self.0.call_named(Protocol::DYNAMODB, "DescribeTable", &request).await?;
        Ok(response.table)
    }

    /// Describes a table; `None`: there is none.
    pub(super) async fn table(&self, name: &str) -> Result<Option<Description>, Fault> {
        match self.describe(name).await {
            Err(fault) if fault.is_not_found() => Ok(None),
            described => described.map(Some),
        }
    }

    /// Waits until a table is active. With `and_indexes`, so are its indexes.
    pub(super) async fn active(&self, name: &str, and_indexes: bool) -> Result<Description, Fault> {
        loop {
            let table = self.describe(name).await?;
            if table.status == "ACTIVE" && (table.are_indexes_built() || !and_indexes) {
                return Ok(table);
            }
            sleep(POLL).await;
        }
    }

    pub(super) async fn tags(&self, table: &Description) -> Result<BTreeMap<String, String>, Fault> {
        let mut tags = BTreeMap::new();
        let mut request = json!({ "ResourceArn": table.arn });
        loop {
            let page = self.call("ListTagsOfResource", request.clone()).await?;
            let pair = |tag: &Value| (text(&tag["Key"]).to_owned(), text(&tag["Value"]).to_owned());
            tags.extend(list(&page["Tags"]).iter().map(pair));
            let Some(next) = page.get("NextToken") else { return Ok(tags) };
            request["NextToken"] = next.clone();
        }
    }

    /// The attribute of a table's time to live; `None`: that is off.
    pub(super) async fn expiry(&self, name: &str) -> Result<Option<String>, Fault> {
        let described = self.call("DescribeTimeToLive", json!({ "TableName": name })).await?;
        Ok(described["TimeToLiveDescription"]["AttributeName"].as_str().map(str::to_owned))
    }

    /// A table's resource policy; `None`: it has none.
    pub(super) async fn policy(&self, table: &Description) -> Result<Option<Value>, Fault> {
        match self.call("GetResourcePolicy", json!({ "ResourceArn": table.arn })).await {
            Err(fault) if fault.is("PolicyNotFoundException") => Ok(None),
            found => Ok(text(&found?["Policy"]).parse().ok()),
        }
    }

    /// The days of a table's point-in-time recovery; `None`: that is off.
    pub(super) async fn recovery_days(&self, name: &str) -> Result<Option<u64>, Fault> {
        let described = self.call("DescribeContinuousBackups", json!({ "TableName": name })).await?;
        let recovery = &described["ContinuousBackupsDescription"]["PointInTimeRecoveryDescription"];
        let is_on = recovery["PointInTimeRecoveryStatus"] == "ENABLED";
        Ok(is_on.then(|| recovery["RecoveryPeriodInDays"].as_u64().unwrap_or_default()))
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
