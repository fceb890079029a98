//! The agent of Rust's client; see `conftest.py`.

use std::{
    cell::RefCell,
    collections::BTreeMap,
    sync::Arc,
    time::{Duration, SystemTime},
};

use base64::{Engine, engine::general_purpose::STANDARD};
use futures::{Stream, TryStreamExt};
use serde_json::{Value, json};
use tokio::{
    sync::Notify,
    time::{sleep, timeout},
};
use watertable::{
    client::{
        BatchGet, BatchWrite, Client, Consumed, ConsumedBatch, ConsumerStart, Delivery, Error, Expression,
        Kind, NewTable, OnError, OpenConsumer, Options, Page, ProcessError, Query, ReturnValues, Scan,
        SequenceNumber, Start, StreamViewType, WriteOptions,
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

fn numbers_in(batch: &ConsumedBatch) -> Vec<i64> {
    let number_in = |item: &Item| match item.get("n") {
        Some(AttributeValue::N(number)) => number.to_i64().unwrap(),
        other => panic!("n is no number: {other:?}"),
    };
    batch.records.iter().map(|record| number_in(record.new_image.as_ref().unwrap())).collect()
}

fn millis(call: &Value, name: &str) -> Duration {
    Duration::from_millis(call[name].as_u64().unwrap())
}

fn now_ms() -> u64 {
    SystemTime::UNIX_EPOCH.elapsed().unwrap().as_millis() as u64
}

fn joining(table: &TableName, call: &Value) -> OpenConsumer {
    OpenConsumer {
        table_name: table.to_string(),
        name: call["name"].as_str().unwrap().to_owned(),
        credit: call["credit"].as_u64().unwrap_or(0) as u32,
        transactions: call["transactions"] == true,
        until_idle: call["until_idle"] == true,
        ..Default::default()
    }
}

/// See `test_process.py`.
async fn process(client: &Client, table: &TableName, call: &Value) -> Result<Value, Error> {
    let calls = &RefCell::new(Vec::new());
    let stop = &Arc::new(Notify::new());
    let handler = |batch: Arc<ConsumedBatch>| async move {
        let numbers = numbers_in(&batch);
        let at = calls.borrow().len();
        calls.borrow_mut().push(json!({
            "shard": batch.shard_id, "attempt": batch.attempt, "numbers": numbers, "gap": batch.gap, "begun": now_ms(),
        }));
        sleep(millis(call, if at == 0 { "first_millis" } else { "millis" })).await;
        calls.borrow_mut()[at]["ended"] = now_ms().into();
        let has = |name: &str| numbers.contains(&call[name].as_i64().unwrap());
        if has("stop_at") {
            stop.notify_one();
        }
        if has("poison") && Some(batch.attempt.into()) <= call["failures"].as_u64() {
            return Err("poison".into());
        }
        Ok((call["transactions"] == true).then(|| {
            let totals = TableName::parse(call["totals"].as_str().unwrap()).unwrap();
            let add =
                Expression::new("ADD n :n").value(":n", AttributeValue::N((numbers.len() as u64).into()));
            client.transaction().update(&totals, &native(&json!({ "id": { "S": "total" } })), add, None)
        }))
    };
    let decision = match call["on_error"].as_str() {
        Some("skip") => OnError::Skip,
        Some("stop") => OnError::Stop,
        _ => OnError::Retry,
    };
    let processor = client.process(joining(table, call)).workers(call["workers"].as_u64().unwrap() as usize);
    let processor = if call["skip_gaps"] == true { processor.skip_gaps() } else { processor };
    let processor = processor.on_error(move |_, _| decision).stop_on(stop.clone().notified_owned());
    match processor.run(handler).await {
        Err(ProcessError::Client(error)) => Err(error),
        Err(ProcessError::Gap) => Ok(json!({ "error": "Gap" })),
        ended => Ok(json!({ "calls": calls.take(), "failed": ended.is_err() })),
    }
}

/// See `test_own_loop.py`.
async fn own_loop(client: &Client, table: &TableName, call: &Value) -> Result<Value, Error> {
    let mut consumption = client.consume(joining(table, call)).await?;
    let mut batches: Vec<Vec<i64>> = Vec::new();
    let mut timeouts = 0;
    let mut unacknowledged = 0;
    while Some(batches.concat().len() as u64) < call["count"].as_u64() {
        let Ok(next) = timeout(Duration::from_millis(20), consumption.next()).await else {
            timeouts += 1;
            if let Some(path) = call["timeout_file"].as_str() {
                std::fs::write(path, "").expect("the folder exists");
            }
            sleep(millis(call, "absence_millis")).await;
            continue;
        };
        let batch = match next? {
            Some(Consumed::Batch(batch)) if !batch.records.is_empty() => batch,
            Some(_) => continue,
            None => break,
        };
        batches.push(numbers_in(&batch));
        sleep(millis(call, "millis")).await;
        unacknowledged += batch.records.len() as u64;
        if Some(unacknowledged) >= call["acknowledge_every"].as_u64() {
            consumption.acknowledge(&batch).await;
            unacknowledged = 0;
        }
    }
    consumption.close().await;
    Ok(json!({ "batches": batches, "timeouts": timeouts }))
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
        "process" => return process(client, table, call).await,
        "own_loop" => return own_loop(client, table, call).await,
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
        authorities: std::fs::read(ca).ok().and_then(|pem| Authorities::from_pem(&pem)),
        deadline: Duration::from_secs(seconds.parse().unwrap()),
        ..Options::default()
    };
    let client = Client::connect(addresses.split(',').map(str::to_owned).collect(), options).unwrap();
    for line in std::io::stdin().lines() {
        match answer(&client, &serde_json::from_str(&line.unwrap()).unwrap()).await {
            Ok(result) if result["error"].is_string() => println!("{result}"),
            Ok(result) => println!("{}", json!({ "ok": result })),
            Err(error) => println!("{}", json!({ "error": kind_of(&error), "message": error.to_string() })),
        }
    }
}
