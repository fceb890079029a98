//! The operations of the DynamoDB protocol, by `X-Amz-Target`.

use futures::future::BoxFuture;
use watertable_core::model::id::CallId;
use watertable_engine::{guard::Guarded, node::Error};

use super::{
    absent, backups, exports, files, items, json, policies, restores,
    shape::{
        At, Checked,
        violations::{Violations, Wording},
    },
    statements, streams, tables, tags, transactions, vector_search,
};
use crate::aws::error::Fault;

const TABLES: &str = "DynamoDB_20120810";
const STREAMS: &str = "DynamoDBStreams_20120810";
const CONSOLE: &str = "WatertableConsole";

/// Parses a request and checks it against its shapes.
fn request<T: json::FromJson + Checked>(body: &[u8], wording: Wording) -> Result<T, Fault> {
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
        writes of several items: $(($whole_service:ident, $whole:literal, $whole_wording:ident) => $run_whole:path,)*
        repeated in descriptions: $(($echo_service:ident, $echo:literal, $echo_wording:ident) => $run_echo:path,)*
        all others: $(($service:ident, $operation:literal, $wording:ident) => $run:path,)*
    ) => {
        /// Whether a target names an operation.
        pub(crate) fn exists(target: &str) -> bool {
            const NAMES: &[(&str, &str)] =
                &[$(($write_service, $write),)* $(($whole_service, $whole),)* $(($echo_service, $echo),)* $(($service, $operation),)*];
            split(target) == (TABLES, "DescribeEndpoints") || NAMES.contains(&split(target))
        }

        /// Executes an operation, if the target names one; returns the body of the response.
        /// `host`: the address at which the client reached this node.
        /// `call`: the id of the call and the number of the attempt, if the client marks attempts that belong together.
        pub(crate) fn execute<'a>(
            caller: &'a Guarded,
            target: &'a str,
            host: &'a str,
            call: Option<(CallId, u32)>,
            body: &'a [u8],
        ) -> Option<BoxFuture<'a, Result<Vec<u8>, Fault>>> {
            Some(match split(target) {
                $(($write_service, $write) => Box::pin(async move {
                    let call = call.map(|(id, _)| id);
                    $run_write(caller, request(body, Wording::$write_wording)?, call).await
                }),)*
                $(($whole_service, $whole) => Box::pin(async move {
                    $run_whole(caller, request(body, Wording::$whole_wording)?, call).await
                }),)*
                $(($echo_service, $echo) => Box::pin(async move {
                    $run_echo(caller, request(body, Wording::$echo_wording)?, body).await
                }),)*
                $(($service, $operation) => Box::pin(async move {
                    $run(caller, request(body, Wording::$wording)?).await
                }),)*
                (TABLES, "DescribeEndpoints") => Box::pin(async move {
                    json::parse::<super::requests::Nothing>(body)?;
                    tables::endpoints(host)
                }),
                _ => return None,
            })
        }
    };
}

fn split(target: &str) -> (&str, &str) {
    target.split_once('.').unwrap_or((target, ""))
}

/// Checks that a body is JSON. This fault is reported before any fault of operation or signature.
pub(crate) fn check_json(body: &[u8]) -> Result<(), Fault> {
    json::parse::<super::requests::Nothing>(body).map(drop).map_err(Fault::from)
}

impl From<json::Fault> for Fault {
    fn from(fault: json::Fault) -> Self {
        match fault {
            json::Fault::Syntax => Self::Serialization(None),
            json::Fault::Kind(message) => Self::Serialization(Some(message)),
        }
    }
}

operations! {
    writes of items:
    (TABLES, "DeleteItem", Write) => items::delete,
    (TABLES, "ExecuteStatement", Model) => statements::execute,
    (TABLES, "PutItem", Write) => items::put,
    (TABLES, "UpdateItem", UpdateItem) => items::update,

    writes of several items:
    (TABLES, "BatchExecuteStatement", Model) => statements::execute_batch,
    (TABLES, "BatchWriteItem", Batch) => items::write_batch,
    (TABLES, "ExecuteTransaction", Transaction) => statements::execute_transaction,
    (TABLES, "TransactWriteItems", Transaction) => transactions::write,

    repeated in descriptions:
    (TABLES, "ExportTableToPointInTime", Model) => exports::export,
    (TABLES, "ImportTable", Model) => exports::import,

    all others:
    (TABLES, "BatchGetItem", Batch) => items::get_batch,
    (TABLES, "CreateBackup", Model) => backups::create,
    (TABLES, "CreateTable", CreateTable) => tables::create,
    (TABLES, "DeleteBackup", Model) => backups::delete,
    (TABLES, "DeleteResourcePolicy", Model) => policies::delete,
    (TABLES, "DeleteTable", Table) => tables::delete,
    (TABLES, "DescribeBackup", Model) => backups::describe,
    (TABLES, "DescribeContinuousBackups", Table) => backups::describe_continuous,
    (TABLES, "DescribeContributorInsights", Table) => absent::insights,
    (TABLES, "DescribeExport", Model) => exports::describe_export,
    (TABLES, "DescribeGlobalTable", Model) => absent::global_table,
    (TABLES, "DescribeGlobalTableSettings", Model) => absent::global_table,
    (TABLES, "DescribeImport", Model) => exports::describe_import,
    (TABLES, "DescribeKinesisStreamingDestination", Table) => absent::kinesis_destinations,
    (TABLES, "DescribeLimits", Model) => tables::limits,
    (TABLES, "DescribeTable", Table) => tables::describe,
    (TABLES, "DescribeTableReplicaAutoScaling", Table) => absent::replica_scaling,
    (TABLES, "DescribeTimeToLive", Table) => tables::time_to_live,
    (TABLES, "GetItem", Item) => items::get,
    (TABLES, "GetResourcePolicy", Model) => policies::get,
    (TABLES, "ListBackups", Model) => backups::list,
    (TABLES, "ListContributorInsights", Model) => absent::list_insights,
    (TABLES, "ListExports", Model) => exports::list_exports,
    (TABLES, "ListGlobalTables", Model) => absent::list_global_tables,
    (TABLES, "ListImports", Model) => exports::list_imports,
    (TABLES, "ListTables", Model) => tables::list,
    (TABLES, "ListTagsOfResource", Model) => tags::list_tags,
    (TABLES, "PutResourcePolicy", Model) => policies::put,
    (TABLES, "Query", Item) => items::query,
    (TABLES, "RestoreTableFromBackup", Model) => restores::from_backup,
    (TABLES, "RestoreTableToPointInTime", Model) => restores::to_point_in_time,
    (TABLES, "Scan", Item) => items::scan,
    (TABLES, "SearchVectors", Model) => vector_search::search,
    (TABLES, "TagResource", Model) => tags::tag,
    (TABLES, "TransactGetItems", Transaction) => transactions::get,
    (TABLES, "UntagResource", Model) => tags::untag,
    (TABLES, "UpdateContinuousBackups", Model) => backups::update_continuous,
    (TABLES, "UpdateTable", Table) => tables::update,
    (TABLES, "UpdateTimeToLive", Table) => tables::update_time_to_live,
    (STREAMS, "DescribeStream", Model) => streams::describe,
    (STREAMS, "GetRecords", Model) => streams::records,
    (STREAMS, "GetShardIterator", Model) => streams::iterator,
    (STREAMS, "ListStreams", Model) => streams::list,
    (CONSOLE, "ReadFile", Model) => files::read,
}
