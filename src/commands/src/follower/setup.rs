//! Begins and ends a copy. Both can be interrupted, and run again.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use watertable_core::{catalog::FOLLOWER_TAG, model::limits::RETENTION_MS};

use super::{Ledger, POLL, Source, Stop, lineage};
use crate::sdk::{list, text};

/// What a copy follows. It never changes.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct State {
    /// The addresses of the source, when the copy began.
    pub endpoints: Vec<String>,
    pub table: String,
    pub stream_arn: String,
    /// The names of the key attributes.
    pub key: Vec<String>,
    /// The attribute of the source's time to live. That of the copy is off until it is promoted.
    pub expiry: Option<String>,
    pub retention_ms: u64,
    /// About how many items the source had.
    pub items: u64,
    pub segments: u32,
    /// A time before the scan began, by the source's clock.
    pub began_ms: u64,
    /// The shards that had no children then. Their ancestors are older than the scan.
    pub leaves: Vec<String>,
    #[serde(skip)]
    pub iterators: BTreeMap<String, String>,
}

async fn is_marked(ledger: &Ledger, copy: &Value) -> Result<bool, Stop> {
    Ok(ledger.sdk.tags(copy).await?.iter().any(|tag| tag["Key"] == FOLLOWER_TAG))
}

async fn create(ledger: &Ledger, request: Value) -> Result<(), Stop> {
    let name = text(&request["TableName"]).to_owned();
    match ledger.sdk.call("CreateTable", request).await {
        Err(fault) if fault.is("ResourceInUseException") => {} // by another follower, or an earlier attempt
        created => drop(created?),
    }
    Ok(ledger.sdk.active(&name, false).await.map(drop)?)
}

async fn delete_progress(ledger: &Ledger) -> Result<(), Stop> {
    match ledger.sdk.call("DeleteTable", json!({ "TableName": ledger.table })).await {
        Err(fault) if fault.is_not_found() || fault.is("ResourceInUseException") => {}
        deleted => drop(deleted?),
    }
    while ledger.sdk.table(&ledger.table).await?.is_some() {
        tokio::time::sleep(POLL).await;
    }
    Ok(())
}

/// Finds the copy, or begins one. `wanted`: the source's addresses and table, and the segments.
pub(crate) async fn open(source: &Source, ledger: &Ledger, wanted: State) -> Result<State, Stop> {
    let (name, copy) = (&wanted.table, &ledger.copy);
    let table = source
        .tables
        .table(name)
        .await?
        .ok_or_else(|| Stop::Fatal(format!("the source has no table {name}")))?;
    let progress = ledger.sdk.table(&ledger.table).await?;
    let state = if progress.is_some() { ledger.get::<State>("state", "state").await.ok() } else { None };
    match (ledger.sdk.table(copy).await?, state.filter(|state| state.version > 0)) {
        (Some(found), _) if !is_marked(ledger, &found).await? => {
            return Err(Stop::Fatal(format!(
                "table {copy} exists, and is no copy: delete it, or give --as NAME"
            )));
        }
        (Some(_), Some(state)) if state.value.table != *name => {
            return Err(Stop::Fatal(format!("table {copy} is a copy of {}", state.value.table)));
        }
        (Some(_), Some(state)) => return Ok(state.value),
        (Some(_), None) if ledger.sdk.table(&ledger.table).await?.is_none() => {
            return Err(Stop::Fatal(format!(
                "table {copy} is half promoted: run `watertable follow promote {copy}`"
            )));
        }
        (None, Some(_)) => delete_progress(ledger).await?, // it is that of a copy which was deleted
        (Some(_) | None, None) => {}
    }
    if !["NEW_IMAGE", "NEW_AND_OLD_IMAGES"].contains(&text(&table["StreamSpecification"]["StreamViewType"]))
        || table["StreamSpecification"]["StreamEnabled"] != true
    {
        return Err(Stop::Fatal(format!(
            "table {name} needs a stream with NEW_IMAGE or NEW_AND_OLD_IMAGES: turn one on"
        )));
    }
    let keys = [("kind", "HASH"), ("id", "RANGE")];
    let request = json!({
        "TableName": ledger.table, "BillingMode": "PAY_PER_REQUEST",
        "KeySchema": keys.map(|(name, role)| json!({ "AttributeName": name, "KeyType": role })),
        "AttributeDefinitions": keys.map(|(name, _)| json!({ "AttributeName": name, "AttributeType": "S" })),
    });
    create(ledger, request).await?;
    create(ledger, definition(ledger, &table)).await?;
    let state = begin(source, &table, wanted).await?;
    let mut stored = ledger.get::<State>("state", "state").await?;
    if stored.version == 0 {
        match ledger.commit(&mut stored, state, &[]).await {
            Err(Stop::Overtaken) => stored = ledger.get("state", "state").await?,
            committed => committed?,
        }
    }
    Ok(stored.value)
}

/// The request that creates the copy.
fn definition(ledger: &Ledger, table: &Value) -> Value {
    let mut request = json!({
        "TableName": ledger.copy, "BillingMode": "PAY_PER_REQUEST", "Tags": [{ "Key": FOLLOWER_TAG, "Value": ledger.table }],
        "KeySchema": table["KeySchema"], "AttributeDefinitions": table["AttributeDefinitions"],
        "StreamSpecification": table["StreamSpecification"],
    });
    for kind in ["GlobalSecondaryIndexes", "LocalSecondaryIndexes"]
        .into_iter()
        .filter(|kind| !list(&table[kind]).is_empty())
    {
        let index = |it: &Value| json!({ "IndexName": it["IndexName"], "KeySchema": it["KeySchema"], "Projection": it["Projection"] });
        request[kind] = list(&table[kind]).iter().map(index).collect();
    }
    request
}

/// How long the source keeps a table's records now. `arn`: that of the table or its stream.
pub(super) async fn retention_ms(source: &Source, table: &str, arn: &str) -> u64 {
    // Only Watertable has another retention, and tells it.
    if source.tables.is_aws() || !arn.contains(":000000000000:") {
        return RETENTION_MS;
    }
    let own =
        source.tables.call("Tables.DescribeTable", json!({ "tableName": table })).await.unwrap_or_default();
    own["table"]["retentionMs"].as_u64().or(own["retentionMs"].as_u64()).unwrap_or(RETENTION_MS)
}

/// Notes where the stream is, before anything is scanned.
async fn begin(source: &Source, table: &Value, mut state: State) -> Result<State, Stop> {
    let name = json!({ "TableName": state.table });
    let expiry = source.tables.call("DescribeTimeToLive", name).await?["TimeToLiveDescription"].take();
    state.expiry = expiry["AttributeName"]
        .as_str()
        .filter(|_| text(&expiry["TimeToLiveStatus"]).starts_with("ENABL"))
        .map(str::to_owned);
    state.retention_ms = retention_ms(source, &state.table, text(&table["TableArn"])).await;
    state.stream_arn = text(&table["LatestStreamArn"]).to_owned();
    state.key = list(&table["KeySchema"]).iter().map(|key| text(&key["AttributeName"]).to_owned()).collect();
    state.items = table["ItemCount"].as_u64().unwrap_or(0);
    let shards = loop {
        match lineage::list(&source.streams, &state.stream_arn).await? {
            (status, _) if status == "ENABLING" => tokio::time::sleep(POLL).await,
            (_, shards) => break shards,
        }
    };
    state.began_ms = source.streams.now_ms();
    let parents: std::collections::BTreeSet<_> =
        shards.values().filter_map(|shard| shard.parent.as_ref()).collect();
    for id in shards.keys().filter(|id| !parents.contains(id)) {
        let request = json!({ "StreamArn": state.stream_arn, "ShardId": id, "ShardIteratorType": "LATEST" });
        let iterator = source.streams.call("GetShardIterator", request).await?;
        state.iterators.insert(id.clone(), text(&iterator["ShardIterator"]).to_owned());
        state.leaves.push(id.clone());
    }
    Ok(state)
}

/// Makes a copy an ordinary table. `state`: absent if an earlier attempt has deleted the progress.
pub(crate) async fn promote(ledger: &Ledger, state: Option<&State>) -> Result<(), Stop> {
    let (sdk, copy) = (&ledger.sdk, &ledger.copy);
    let table = sdk.table(copy).await?.ok_or_else(|| Stop::Fatal(format!("there is no table {copy}")))?;
    if !is_marked(ledger, &table).await? {
        return Err(Stop::Fatal(format!("table {copy} is no copy, or is promoted already")));
    }
    if let Some(attribute) = state.and_then(|state| state.expiry.as_ref())
        && sdk.call("DescribeTimeToLive", json!({ "TableName": copy })).await?["TimeToLiveDescription"]["TimeToLiveStatus"]
            == "DISABLED"
    {
        let specification = json!({ "Enabled": true, "AttributeName": attribute });
        sdk.call("UpdateTimeToLive", json!({ "TableName": copy, "TimeToLiveSpecification": specification }))
            .await?;
    }
    // Without its progress, no follower can write any more. Only then may others.
    delete_progress(ledger).await?;
    sdk.call("UntagResource", json!({ "ResourceArn": table["TableArn"], "TagKeys": [FOLLOWER_TAG] })).await?;
    Ok(())
}
