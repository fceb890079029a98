//! The flags that say what a key may do, as policies.

use std::path::PathBuf;

use serde_json::{Value, json};
use watertable_client::AccessKey;
use watertable_core::{
    access::{Policy, User},
    model::TableName,
    stream::table_arn,
};

use crate::cli::Error;

/// The actions of `--read-only`.
const READS: &str = "dynamodb:GetItem dynamodb:BatchGetItem dynamodb:Query dynamodb:Scan dynamodb:PartiQLSelect \
                     dynamodb:SearchVectors dynamodb:Describe* dynamodb:List* \
                     dynamodb:GetShardIterator dynamodb:GetRecords \
                     lambda:GetEventSourceMapping lambda:List* watertable:GetConsumer watertable:ListConsumers \
                     watertable:GetClusterStatus watertable:GetMetrics watertable:DescribeApi";
/// The further actions of `--table`. A member of a consumer moves it, so that is no read.
const WRITES: &str = "dynamodb:PutItem dynamodb:UpdateItem dynamodb:DeleteItem dynamodb:BatchWriteItem \
                      dynamodb:ConditionCheckItem dynamodb:PartiQL* watertable:Consume";

/// What a key may do.
#[derive(Debug, Default, clap::Args)]
pub(super) struct Rights {
    /// Allow what this policy in IAM's JSON allows.
    #[arg(long, value_name = "FILE", conflicts_with_all = ["read_only", "table"])]
    policy: Option<PathBuf>,
    /// Allow only reading.
    #[arg(long)]
    read_only: bool,
    /// Allow only the items, indexes and streams of this table; may be given several times.
    #[arg(long, value_name = "TABLE")]
    table: Vec<TableName>,
}

impl Rights {
    /// Whether they are given by flags that say "only", and not by a file.
    pub(super) fn are_limits(&self) -> bool {
        self.read_only || !self.table.is_empty()
    }

    /// The policy of a key that has just these rights; `None` if no option was given.
    pub(super) fn policy(&self) -> Result<Option<String>, Error> {
        if let Some(path) = &self.policy {
            let text = std::fs::read_to_string(path).map_err(Error::of_file(path))?;
            return Ok(Some(text.trim_start_matches('\u{feff}').to_owned()));
        }
        let statement = json!({ "Effect": "Allow", "Action": self.actions(), "Resource": self.resources() });
        let policy = json!({ "Version": "2012-10-17", "Statement": [statement] });
        Ok(self.are_limits().then(|| format!("{policy:#}")))
    }

    /// The policy of a key that keeps only those of its rights that are within these limits. Statements that deny the rest do
    /// that for any policy. Errors: a table is named on which the key has no right to keep.
    pub(super) fn narrow(&self, key: &AccessKey) -> Result<Option<String>, Error> {
        let Some(text) = &key.policy else { return self.policy() };
        let unknown = |why: String| Error::Invalid(format!("the key's policy cannot be read: {why}"));
        let present: Policy = text.parse().map_err(|error| unknown(format!("{error}")))?;
        let user = User { id: &key.access_key_id, name: key.name.as_ref().unwrap_or(&key.access_key_id) };
        if let Some(table) =
            self.table.iter().find(|table| !present.allows_some_action_on(&table_arn(table), user))
        {
            return Err(Error::Invalid(format!(
                "the key has no right on table {table}, and these flags only take rights away. To replace its policy, give --replace"
            )));
        }

        let mut document: Value = text.parse().map_err(|error| unknown(format!("{error}")))?;
        let mut statements = match document["Statement"].take() {
            Value::Array(statements) => statements,
            statement => vec![statement],
        };
        let other_actions = json!({ "Effect": "Deny", "NotAction": self.actions(), "Resource": "*" });
        let other_tables = json!({ "Effect": "Deny", "Action": "*", "NotResource": self.resources() });
        for denial in [other_actions].into_iter().chain((!self.table.is_empty()).then_some(other_tables)) {
            if !statements.contains(&denial) {
                statements.push(denial);
            }
        }
        document["Statement"] = statements.into();
        Ok(Some(format!("{document:#}")))
    }

    fn actions(&self) -> Vec<&'static str> {
        READS.split(' ').chain(WRITES.split(' ').filter(|_| !self.read_only)).collect()
    }

    fn resources(&self) -> Vec<String> {
        if self.table.is_empty() {
            return vec!["*".to_owned()];
        }
        self.table.iter().map(table_arn).flat_map(|arn| [arn.clone(), arn + "/*"]).collect()
    }
}
