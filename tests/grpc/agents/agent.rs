//! The agent of Rust's client; see `conftest.py`.

#![expect(clippy::unwrap_used, reason = "it is a test")]

use std::{collections::BTreeMap, time::Duration};

use base64::{Engine, engine::general_purpose::STANDARD};
use futures::{Stream, TryStreamExt};
use serde_json::{Value, json};
use watertable::{
    client::{
        BatchGet, BatchWrite, Client, Consumed, ConsumerStart, Delivery, Error, Expression, Kind, NewTable,
        OpenConsumer, Options, Page, Query, ReturnValues, Scan, SequenceNumber, Start, StreamViewType,
        WriteOptions,
    },
    model::{AttributeName, AttributeValue, Item, KeyAttribute, KeySchema, KeyType, TableName},
    rpc::Authorities,
};

fn native(item: &Value) -> Item {
    watertable_import::parse_item(&item.to_string(), true).unwrap()
}

fn natives(items: &Value) -> Vec<Item> {
    items.as_array().unwrap().iter().map(native).collect()
}

fn typed(value: &AttributeValue) -> Value {
    let content = match value {
        AttributeValue::S(text) => json!(text),
        AttributeValue::N(number) => json!(number.to_string()),
        AttributeValue::B(bytes) => json!(STANDARD.encode(bytes)),
        AttributeValue::Bool(value) => json!(value),
        AttributeValue::Null => json!(true),
        AttributeValue::M(members) => {
            members.iter().map(|(name, it)| (name.to_string(), typed(it))).collect()
        }
        AttributeValue::L(elements) => elements.iter().map(typed).collect(),
        AttributeValue::Ss(members) => json!(members),
        AttributeValue::Ns(members) => members.iter().map(ToString::to_string).collect(),
        AttributeValue::Bs(members) => members.iter().map(|it| STANDARD.encode(it)).collect(),
    };
    json!({ value.type_name(): content })
}

fn shown(item: Option<Item>) -> Value {
    item.map_or(Value::Null, |item| item.iter().map(|(name, it)| (name.to_string(), typed(it))).collect())
}

fn expression(text: &Value, values: &Value) -> Option<Expression> {
    let values = values.as_object().into_iter().flatten();
    let value = |typed: &Value| watertable_import::parse_value(&typed.to_string(), true).unwrap();
    Some(values.fold(Expression::new(text.as_str()?), |it, (name, typed)| it.value(name, value(typed))))
}

fn key_attribute(text: &Value) -> Option<KeyAttribute> {
    let (name, kind) = text.as_str()?.split_once(':')?;
    let kind = [KeyType::S, KeyType::N, KeyType::B].into_iter().find(|it| it.type_name() == kind)?;
    Some(KeyAttribute { name: AttributeName::parse(name).ok()?, kind })
}

async fn all(pages: impl Stream<Item = Result<Page, Error>>) -> Result<Value, Error> {
    let pages: Vec<Page> = pages.try_collect().await?;
    Ok(pages.into_iter().flat_map(|page| page.items).map(Some).map(shown).collect())
}

async fn follow(client: &Client, table: &TableName, call: &Value) -> Result<Value, Error> {
    let arn = client.describe_table(table).await?.latest_stream_arn.unwrap();
    let start = if call["start"] == "latest" { Start::Latest } else { Start::TrimHorizon };
    let saved: BTreeMap<String, String> =
        serde_json::from_value(call["position"].clone()).unwrap_or_default();
    let resume = saved.into_iter().map(|(shard, number)| (shard, SequenceNumber::new(number))).collect();
    let mut subscription = client.subscribe(&arn, start, resume).await?;
    if call["start"] == "latest" {
        subscription.next_delivery().await?; // it names the starts
    }
    let mut items = Vec::new();
    while call["count"].as_u64() > Some(items.len() as u64)
        && let Some((_, record)) = subscription.next().await?
    {
        items.push(shown(record.new_image));
    }
    let position: Value =
        subscription.positions().into_iter().map(|(shard, it)| (shard, it.to_string())).collect();
    Ok(json!({ "items": items, "position": position }))
}

async fn resolved(client: &Client, table: &TableName) -> Result<Value, Error> {
    let arn = client.describe_table(table).await?.latest_stream_arn.unwrap();
    let mut changes =
        client.subscribe_resolved(&arn, Start::TrimHorizon, [].into(), Duration::from_millis(50)).await?;
    let mut followed = Vec::new();
    while changes.resolved_ms().is_none() {
        if let Some(Delivery::Records(_, records)) = changes.next_delivery().await? {
            followed.extend(records.iter().map(|record| record.committed_ms));
        }
    }
    followed.extend(changes.resolved_ms());
    let open = OpenConsumer {
        table_name: table.to_string(),
        name: "times".to_owned(),
        credit: 100,
        resolved_interval_millis: 50,
        ..Default::default()
    };
    let mut consumption = client.consume(open).await?;
    let mut consumed = Vec::new();
    loop {
        let Some(Consumed::Batch(batch)) = consumption.next().await? else { continue };
        consumed.extend(batch.records.iter().map(|record| record.committed_ms).chain(batch.resolved_ms));
        consumption.acknowledge(&batch).await;
        if batch.resolved_ms.is_some() {
            return Ok(json!([followed, consumed]));
        }
    }
}

async fn consume(client: &Client, table: &TableName, call: &Value) -> Result<Value, Error> {
    let text = |name: &str| call[name].as_str().map(str::to_owned);
    let start = match call["start"].as_str() {
        Some("latest") => ConsumerStart::Latest,
        Some("snapshot") => ConsumerStart::Snapshot,
        _ if call["start"].is_u64() => ConsumerStart::AtTimestamp,
        _ if call["position"].is_string() => ConsumerStart::Position,
        _ => ConsumerStart::TrimHorizon,
    };
    let count = call["count"].as_u64().unwrap() as usize;
    let open = OpenConsumer {
        table_name: table.to_string(),
        name: text("name").unwrap(),
        start: start.into(),
        timestamp_millis: call["start"].as_u64(),
        position: text("position"),
        filters: Vec::from_iter(text("filter")),
        credit: count.clamp(1, 100) as u32,
        positions: true,
        ..Default::default()
    };
    let (mut consumption, mut items, mut position) = (client.consume(open).await?, Vec::new(), None);
    while let Some(consumed) = consumption.next().await? {
        if let Consumed::Batch(batch) = consumed {
            let changed = batch.records.iter().map(|record| record.new_image.clone());
            items.extend(batch.copied.iter().cloned().map(Some).chain(changed).map(shown));
            position.clone_from(&batch.position);
            if call["acknowledge"] == true {
                consumption.acknowledge(&batch).await;
            }
        }
        if items.len() >= count {
            break;
        }
    }
    consumption.close().await;
    Ok(json!({ "items": items, "position": position }))
}

async fn of_table(client: &Client, table: &TableName, call: &Value) -> Result<Value, Error> {
    let timeout = Duration::from_secs(30);
    match call["call"].as_str().unwrap() {
        "create" => {
            let key = KeySchema {
                partition: key_attribute(&call["key"]).unwrap(),
                sort: key_attribute(&call["sort"]),
            };
            let stream = (call["stream"] == true).then_some(StreamViewType::NewImage);
            let partitions = call["partitions"].as_u64().unwrap() as u32;
            client
                .create_table(&NewTable {
                    name: table.clone(),
                    key,
                    indexes: vec![],
                    stream,
                    partitions,
                    retention_ms: 0,
                })
                .await?;
            client.wait_active(table, timeout).await?;
        }
        "list" => return Ok(client.list_tables().await?.iter().map(ToString::to_string).collect()),
        "describe" => {
            let table = client.describe_table(table).await?;
            return Ok(json!({ "partitions": table.partitions.len(), "stream": table.stream.is_some() }));
        }
        "drop" => drop(client.delete_table(table).await?),
        "stream_off" => drop(client.update_stream(table, None).await?),
        "resolved" => return resolved(client, table).await,
        "changes" => return follow(client, table, call).await,
        _ => return consume(client, table, call).await,
    }
    Ok(Value::Null)
}

async fn answer(client: &Client, call: &Value) -> Result<Value, Error> {
    let table = &TableName::parse(call["table"].as_str().unwrap_or("none")).unwrap();
    let (condition, own) =
        (expression(&call["condition"], &Value::Null), expression(&call["expression"], &call["values"]));
    let options =
        |return_values| WriteOptions { condition: condition.clone(), return_values, ..Default::default() };
    let (key, limit) = (|| native(&call["key"]), call["page_size"].as_u64().map(|size| size as u32));
    Ok(match call["call"].as_str().unwrap() {
        "put" => shown(
            client
                .put_item(table, &native(&call["item"]), options(ReturnValues::Unspecified))
                .await?
                .attributes,
        ),
        "get" => shown(client.get_item(table, &key(), true).await?),
        "update" => {
            shown(client.update_item(table, &key(), own, options(ReturnValues::AllNew)).await?.attributes)
        }
        "delete" => shown(client.delete_item(table, &key(), options(ReturnValues::AllOld)).await?.attributes),
        "query" => {
            let query =
                Query { key: own.unwrap(), reverse: true, limit, consistent: true, ..Default::default() };
            all(client.query_all(table, query)).await?
        }
        "scan" => all(client.scan_all(table, Scan { limit, consistent: true, ..Default::default() })).await?,
        "batch_write" => {
            let puts = natives(&call["put"]).into_iter().map(|item| BatchWrite::Put(table.clone(), item));
            let deletes =
                natives(&call["delete"]).into_iter().map(|key| BatchWrite::Delete(table.clone(), key));
            // This client's batches have DynamoDB's limits.
            for writes in Vec::from_iter(puts.chain(deletes)).chunks(25) {
                client.batch_write(writes).await?;
            }
            Value::Null
        }
        "batch_get" => {
            let mut found = Vec::new();
            for keys in natives(&call["keys"]).chunks(100) {
                let get = BatchGet {
                    table: table.clone(),
                    keys: keys.to_vec(),
                    consistent: true,
                    projection: None,
                };
                found.extend(client.batch_get(&[get]).await?.into_iter().map(|(_, item)| shown(Some(item))));
            }
            found.into()
        }
        "commit" => {
            let items = natives(&call["put"]);
            json!(
                items
                    .iter()
                    .fold(client.transaction(), |it, item| it.put(table, item, condition.clone()))
                    .commit()
                    .await?
            )
        }
        "transact_get" => {
            let keys = Vec::from_iter(natives(&call["keys"]).into_iter().map(|key| (table.clone(), key)));
            client.transact_get(&keys).await?.into_iter().map(shown).collect()
        }
        _ => of_table(client, table, call).await?,
    })
}

fn kind_of(error: &Error) -> &'static str {
    match error.kind() {
        _ if error.reason() == "TransactionCanceledException" => "Cancelled",
        _ if error.is_condition_failed() => "ConditionFailed",
        _ if error.is_not_found() => "NotFound",
        Kind::Invalid | Kind::Rejected => "Rejected",
        Kind::Unavailable => "Unavailable",
        _ => "Unknown",
    }
}

#[tokio::main(worker_threads = 1)]
async fn main() {
    let [_, access_key, ca, addresses, seconds] = &Vec::from_iter(std::env::args())[..] else {
        panic!("see conftest.py")
    };
    let options = Options {
        credentials: access_key.parse().ok(),
        authorities: Authorities::from_pem(&std::fs::read(ca).unwrap()),
        deadline: Duration::from_secs(seconds.parse().unwrap()),
        ..Options::default()
    };
    let client = Client::connect(addresses.split(',').map(str::to_owned).collect(), options).unwrap();
    for line in std::io::stdin().lines() {
        match answer(&client, &serde_json::from_str(&line.unwrap()).unwrap()).await {
            Ok(result) => println!("{}", json!({ "ok": result })),
            Err(error) => println!("{}", json!({ "error": kind_of(&error), "message": error.to_string() })),
        }
    }
}
