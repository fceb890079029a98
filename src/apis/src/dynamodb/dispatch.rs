//! The operations of the DynamoDB protocol, by `X-Amz-Target`. An operation that is not in the list gets DynamoDB's
//! answer to an unknown operation.

use futures::future::BoxFuture;
use watertable_core::model::id::CallId;
use watertable_engine::{guard::Guarded, node::Error};

use super::{
    error::Fault,
    files, items, json, policies,
    shape::{
        At, Checked,
        violations::{Violations, Wording},
    },
    statements, streams, tables, tags, transactions,
};
use crate::grpc;

const TABLES: &str = "DynamoDB_20120810";
const STREAMS: &str = "DynamoDBStreams_20120810";
const CONSOLE: &str = "WatertableConsole";

/// Parses a request and checks it against its shapes.
fn request<'a, T: json::FromJson<'a> + Checked>(body: &'a [u8], wording: Wording) -> Result<T, Fault> {
    let request: T = json::parse(body)?;
    let mut violations = Violations::default();
    request.check(&At::REQUEST, &mut violations);
    match violations.message(wording) {
        Some(message) => Err(Error::Invalid(message).into()),
        None => Ok(request),
    }
}

macro_rules! operations {
    (
        writes of items: $(($write_service:ident, $write:literal, $write_wording:ident) => $run_write:path,)*
        transactions of writes: $(($whole_service:ident, $whole:literal, $whole_wording:ident) => $run_whole:path,)*
        all others: $(($service:ident, $operation:literal, $wording:ident) => $run:path,)*
    ) => {
        /// Whether a target names an operation.
        pub(super) fn exists(target: &str) -> bool {
            match split(target) {
                (TABLES, "DescribeEndpoints") => true,
                known => {
                    NAMES.contains(&known)
                        || grpc::operation(target).is_some()
                        || grpc::deprecated::replacement(target).is_some()
                }
            }
        }

        /// The operations of the list: service and name. `DescribeEndpoints` and Watertable's own operations are
        /// not in it.
        pub(super) const NAMES: &[(&str, &str)] =
            &[$(($write_service, $write),)* $(($whole_service, $whole),)* $(($service, $operation),)*];

        /// Runs an operation; returns the body of the answer. `host`: the address at which the client reached this
        /// node. `call`: the id of the call and the number of the attempt, if the client marks attempts that belong
        /// together.
        pub(super) fn run<'a>(
            (node, own): (&'a Guarded, &'a grpc::Json),
            target: &'a str,
            (host, call): (&'a str, Option<(CallId, u32)>),
            body: &'a [u8],
        ) -> BoxFuture<'a, Result<Vec<u8>, Fault>> {
            match split(target) {
                $(($write_service, $write) => Box::pin(async move {
                    let call = call.map(|(id, _)| id);
                    $run_write(node, request(body, Wording::$write_wording)?, call).await
                }),)*
                $(($whole_service, $whole) => Box::pin(async move {
                    $run_whole(node, request(body, Wording::$whole_wording)?, call).await
                }),)*
                $(($service, $operation) => Box::pin(async move {
                    $run(node, request(body, Wording::$wording)?).await
                }),)*
                (TABLES, "DescribeEndpoints") => Box::pin(async move {
                    json::parse::<super::requests::Nothing>(body)?;
                    tables::endpoints(host)
                }),
                _ => Box::pin(async move {
                    match grpc::operation(target) {
                        Some(operation) => Ok(own.call(node, &operation, body).await?),
                        None => grpc::deprecated::call(own, node, target, body)
                            .await?
                            .ok_or_else(|| Fault::UnknownOperation(target.to_owned())),
                    }
                }),
            }
        }
    };
}

/// The name by which the guard knows the operation of a target.
pub(super) fn operation_name(target: &str) -> &str {
    grpc::deprecated::replacement(target).unwrap_or_else(|| target.rsplit('.').next().unwrap_or_default())
}

fn split(target: &str) -> (&str, &str) {
    target.split_once('.').unwrap_or((target, ""))
}

/// Checks that a body is JSON. This fault is reported before any fault of operation or signature.
pub(super) fn check_json(body: &[u8]) -> Result<(), Fault> {
    json::parse::<super::requests::Nothing>(body).map(|_| ()).map_err(Fault::Body)
}

operations! {
    writes of items:
    (TABLES, "BatchExecuteStatement", Model) => statements::execute_batch,
    (TABLES, "BatchWriteItem", Batch) => items::write_batch,
    (TABLES, "DeleteItem", Write) => items::delete,
    (TABLES, "ExecuteStatement", Model) => statements::execute,
    (TABLES, "PutItem", Write) => items::put,
    (TABLES, "UpdateItem", UpdateItem) => items::update,

    transactions of writes:
    (TABLES, "ExecuteTransaction", Transaction) => statements::execute_together,
    (TABLES, "TransactWriteItems", Transaction) => transactions::write,

    all others:
    (TABLES, "BatchGetItem", Batch) => items::get_batch,
    (TABLES, "CreateTable", CreateTable) => tables::create,
    (TABLES, "DeleteResourcePolicy", Model) => policies::delete,
    (TABLES, "DeleteTable", Table) => tables::delete,
    (TABLES, "DescribeContinuousBackups", Table) => tables::continuous_backups,
    (TABLES, "DescribeLimits", Model) => tables::limits,
    (TABLES, "DescribeTable", Table) => tables::describe,
    (TABLES, "DescribeTimeToLive", Table) => tables::time_to_live,
    (TABLES, "GetItem", Item) => items::get,
    (TABLES, "GetResourcePolicy", Model) => policies::get,
    (TABLES, "ListTables", Model) => tables::list,
    (TABLES, "ListTagsOfResource", Model) => tags::list_tags,
    (TABLES, "PutResourcePolicy", Model) => policies::put,
    (TABLES, "Query", Item) => items::query,
    (TABLES, "Scan", Item) => items::scan,
    (TABLES, "TagResource", Model) => tags::tag,
    (TABLES, "TransactGetItems", Transaction) => transactions::get,
    (TABLES, "UntagResource", Model) => tags::untag,
    (TABLES, "UpdateTable", Table) => tables::update,
    (TABLES, "UpdateTimeToLive", Table) => tables::update_time_to_live,
    (STREAMS, "DescribeStream", Model) => streams::describe,
    (STREAMS, "GetRecords", Model) => streams::records,
    (STREAMS, "GetShardIterator", Model) => streams::iterator,
    (STREAMS, "ListStreams", Model) => streams::list,
    (CONSOLE, "ReadFile", Model) => files::read,
}
