//! Resource policies of tables and streams. Source: Amazon DynamoDB API Reference, "PutResourcePolicy".

use std::sync::Arc;

use watertable_core::{
    access::{Policy, PolicyKind},
    catalog::{AccessCommand, Catalog, Command, ResourcePolicy},
    model::TableName,
    stream::{StreamArn, own_arn, table_in_arn},
};

use super::{invalid, tables};
use crate::{guard::Guarded, node::Error};

/// The revision that a request expects of a resource without a policy.
const NO_POLICY: &str = "NO_POLICY";

/// A table or a stream on which the caller may do the operation.
pub struct Resource {
    arn: String,
    table: TableName,
    stream_ms: Option<u64>,
    pub policy: Option<ResourcePolicy>,
}

/// Actions that no resource policy decides. Source: Amazon DynamoDB Developer Guide, "API operations supported by
/// resource-based policies".
const ACCOUNT_ACTIONS: [&str; 5] =
    ["CreateTable", "DescribeEndpoints", "DescribeLimits", "ListStreams", "ListTables"];
/// Actions that only the policy of a stream decides.
const STREAM_ACTIONS: [&str; 3] = ["DescribeStream", "GetRecords", "GetShardIterator"];
/// Actions that the policies of both tables and streams decide.
const COMMON_ACTIONS: [&str; 6] = [
    "DeleteResourcePolicy",
    "GetResourcePolicy",
    "PutResourcePolicy",
    "ListTagsOfResource",
    "TagResource",
    "UntagResource",
];

/// Parses the new policy of a table or a stream.
pub fn parse(caller: &Guarded, text: &str, is_stream: bool) -> Result<ResourcePolicy, Error> {
    let policy = Policy::parse(text, PolicyKind::Resource)?;
    let wrong = policy.actions().filter(|action| !applies(action, is_stream));
    let wrong: Vec<String> = wrong.map(|action| format!("\"{action}\"")).collect();
    if !wrong.is_empty() {
        return Err(invalid(format!(
            "One or more parameter values were invalid: Invalid policy document: The following action names are invalid: {}",
            wrong.join(", ")
        )));
    }
    if policy.is_public() {
        return Err(invalid(
            "Resource-based policy grants unbounded access in one or more elements. Please revise the policy to ensure \
             least-privilege form of access",
        ));
    }
    Ok(ResourcePolicy { policy, revision: caller.now_ms() })
}

/// Whether the policy of a table or a stream may name an action.
fn applies(action: &str, is_stream: bool) -> bool {
    let Some((service, name)) = action.split_once(':') else { return true };
    let is_among = |names: &[&str]| names.iter().any(|known| known.eq_ignore_ascii_case(name));
    if !service.eq_ignore_ascii_case("dynamodb") || name.contains(['*', '?']) || is_among(&COMMON_ACTIONS) {
        return true;
    }
    !is_among(&ACCOUNT_ACTIONS) && is_among(&STREAM_ACTIONS) == is_stream
}

impl Resource {
    /// Finds it by its ARN.
    pub async fn find(caller: &Guarded, arn: String) -> Result<Self, Error> {
        let missing =
            || Error::NotFound(format!("Requested resource not found: ResourceArn: {arn} not found"));
        let (table, stream_ms) = match (StreamArn::parse(&arn), table_in_arn(&arn)) {
            (Some(stream), _) => {
                let find = |catalog: &Arc<Catalog>| {
                    catalog.table_of_stream(&stream.table, stream.stream_ms).cloned().ok_or_else(missing)
                };
                let found = caller.node().look_up(find).await;
                (caller.authorize_stream(&stream).and(found)?, Some(stream.stream_ms))
            }
            (None, Some(name)) => (tables::find(caller, &TableName::parse(name)?).await?, None),
            (None, None) if arn.starts_with("arn:") => return Err(missing()),
            (None, None) => {
                return Err(invalid(format!(
                    "One or more parameter values were invalid: ARNs must start with 'arn:': {arn}"
                )));
            }
        };
        Ok(Self {
            arn: own_arn(&arn),
            stream_ms,
            policy: table.options.policies.get(&stream_ms).cloned(),
            table: table.name,
        })
    }

    /// DynamoDB's message for a request that does not find the policy that it expects: any, or that of a revision.
    pub fn no_policy_message(&self, expected: Option<&str>) -> String {
        let table = &self.table;
        let message = match (expected, self.policy.as_ref().map(|policy| policy.revision)) {
            (None, _) => self.arn.clone(),
            (Some(NO_POLICY), Some(revision)) => format!(
                "Requested policy update expecting none to be present for table {table}, but a policy exists with \
                 revision id {revision}."
            ),
            (Some(expected), Some(revision)) => format!(
                "Requested update for policy with revision id {expected}, but the policy associated to target table \
                 {table} has revision id {revision}."
            ),
            (Some(expected), None) => format!(
                "Requested update for policy with revision id {expected}, but table {table} has no associated policy."
            ),
        };
        format!("Resource-based policy not found for the provided ResourceArn: {message}")
    }

    /// Replaces its policy; returns the revision. Unless `is_confirmed`, the caller must be able to replace it again.
    pub async fn put(
        self,
        caller: &Guarded,
        text: &str,
        expected: Option<&str>,
        is_confirmed: bool,
    ) -> Result<u64, Error> {
        let mut new = parse(caller, text, self.stream_ms.is_some())?;
        if !is_confirmed && caller.authorize_under(&new.policy, &self.arn).is_err() {
            let message =
                "The new resource policy will not allow you to update the resource policy in the future.";
            return Err(Error::Denied(message.to_owned()));
        }
        if let Some(old) = &self.policy {
            new.revision =
                if old.policy == new.policy { old.revision } else { new.revision.max(old.revision + 1) };
        }
        let revision = new.revision;
        self.set(caller, Some(new), expected).await.map(|()| revision)
    }

    /// Deletes its policy; returns the revision, if it had one.
    pub async fn delete(self, caller: &Guarded, expected: Option<&str>) -> Result<Option<u64>, Error> {
        let revision = self.policy.as_ref().map(|old| old.revision);
        self.set(caller, None, expected).await.map(|()| revision)
    }

    async fn set(
        self,
        caller: &Guarded,
        policy: Option<ResourcePolicy>,
        expected: Option<&str>,
    ) -> Result<(), Error> {
        let expected = expected.map(|text| if text == NO_POLICY { Ok(0) } else { text.parse() });
        let expected = expected.transpose().map_err(|_| Error::NoPolicy)?;
        let command =
            AccessCommand::SetPolicy { table: self.table, stream_ms: self.stream_ms, policy, expected };
        caller.node().command(Command::Access(command)).await.map(drop)
    }
}
