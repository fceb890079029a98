//! Features of DynamoDB that Watertable does not have. Tools ask about them for every table, and hear that it has none.

use watertable_engine::{guard::Guarded, operations::tables};

use super::{
    items::{Response, respond},
    json::Text,
    requests::OfTable,
    shape::{
        Shaped,
        constraints::{GlobalTablesLimit, IndexName, InsightsLimit, TableArn, TableName},
        given, structure,
    },
    tables::status_name,
};
use crate::aws::error::Fault;

structure! { OfGlobalTable {
    name: "GlobalTableName" required Shaped<TableName>,
}}

structure! { ListGlobalTables {
    start: "ExclusiveStartGlobalTableName" optional Shaped<TableName>,
    limit: "Limit" optional Shaped<GlobalTablesLimit>,
    region: "RegionName" optional Text,
}}

structure! { DescribeInsights {
    table_name: "TableName" required Shaped<TableArn>,
    index: "IndexName" optional Shaped<IndexName>,
}}

structure! { ListInsights {
    table_name: "TableName" optional Shaped<TableArn>,
    next: "NextToken" optional Text,
    limit: "MaxResults" optional Shaped<InsightsLimit>,
}}

/// What to use instead of an operation that would turn such a feature on.
pub(crate) fn alternative(operation: &str) -> Option<&'static str> {
    [
        ("Kinesis", "Watertable sends nothing to Kinesis: read the table's stream with a trigger or a consumer."),
        ("ContributorInsights", "Watertable has no contributor insights: its console shows the load of each partition."),
        ("GlobalTable", "Watertable has no global tables: `watertable follow` keeps a copy at a second site."),
        ("ReplicaAutoScaling", "Watertable needs no auto scaling: it does not enforce throughput, and tables split by themselves."),
        ("Bulk", "Watertable has no bulk operations: use ImportTable or `watertable load`."),
    ]
    .into_iter()
    .find_map(|(word, sentence)| operation.contains(word).then_some(sentence))
}

async fn find(caller: &Guarded, request: OfTable) -> Result<watertable_core::catalog::Table, Fault> {
    Ok(tables::find(caller, &tables::parse_name(&given(request.table_name).0.0)?).await?)
}

pub(super) async fn kinesis_destinations(caller: &Guarded, request: OfTable) -> Response {
    let table = find(caller, request).await?;
    respond(|object| {
        object.text("TableName", table.name.as_str());
        object.texts::<&str>("KinesisDataStreamDestinations", []);
        Ok(())
    })
}

pub(super) async fn insights(caller: &Guarded, request: DescribeInsights) -> Response {
    let table = find(caller, OfTable { table_name: request.table_name }).await?;
    respond(|object| {
        request.index.inspect(|index| object.text("IndexName", &index.0.0));
        object.text("TableName", table.name.as_str());
        object.text("ContributorInsightsStatus", "DISABLED");
        Ok(())
    })
}

pub(super) async fn replica_scaling(caller: &Guarded, request: OfTable) -> Response {
    let table = find(caller, request).await?;
    respond(|object| {
        object.object("TableAutoScalingDescription", |object| {
            object.text("TableName", table.name.as_str());
            object.text("TableStatus", status_name(tables::status(caller, &table)));
            object.texts::<&str>("Replicas", []);
            Ok(())
        })
    })
}

pub(super) async fn list_insights(_: &Guarded, _: ListInsights) -> Response {
    Ok(br#"{"ContributorInsightsSummaries":[]}"#.into())
}

pub(super) async fn list_global_tables(_: &Guarded, _: ListGlobalTables) -> Response {
    Ok(br#"{"GlobalTables":[]}"#.into())
}

pub(super) async fn global_table(_: &Guarded, request: OfGlobalTable) -> Response {
    Err(Fault::NoGlobalTable(given(request.name).0.0))
}
