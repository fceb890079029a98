//! Creates and deletes tables, and turns their streams off and on.

use std::{collections::BTreeMap, time::Duration};

use watertable_client::{Client, Error, Kind, NewTable, Start, StreamStatus, WriteOptions};
use watertable_core::model::{AttributeValue, Item, KeyAttribute, KeySchema, KeyType, TableName};

use super::{Cast, indexer, view_type};
use crate::{
    actors::stage::{Shared, now, table_name},
    history::{Micros, NEVER, StreamStory, TableStory, name as attribute},
    plan::{TablePlan, View},
};

/// Younger records are not trimmed, whatever the faults do to clocks, except for jumps.
const YOUNG: Micros = 6 * 3_600 * 1_000_000;
/// Longer than any fault.
const TIME_LIMIT: Duration = Duration::from_secs(60);

fn schema(sorted: bool) -> KeySchema {
    let key = |text, kind| KeyAttribute { name: attribute(text), kind };
    KeySchema { partition: key("id", KeyType::S), sort: sorted.then(|| key("at", KeyType::N)) }
}

fn new_table(name: TableName, plan: &TablePlan) -> NewTable {
    NewTable {
        name,
        key: schema(plan.sorted),
        indexes: Vec::new(),
        stream: plan.view.map(view_type),
        partitions: plan.partitions,
        retention_ms: plan.retention_ms,
    }
}

/// Creates a table. Errors: it may not exist.
async fn create_table(
    shared: &Shared,
    client: &Client,
    (table, plan): (&NewTable, &TablePlan),
) -> Result<(), String> {
    if !plan.indexes.is_empty() {
        let created = indexer::create_table(shared, table, plan).await;
        return created.map_err(|error| error.to_string());
    }
    match client.create_table(table).await {
        Err(error) if error.kind() != Kind::Rejected => Err(error.to_string()),
        Ok(_) | Err(_) => Ok(()), // if it was rejected: it exists, created by an earlier attempt
    }
}

/// Creates the tables of the plan.
pub async fn create_tables(shared: &Shared) {
    let mut client = shared.client(shared.plan().seed);
    for (number, plan) in shared.plan().tables.iter().enumerate() {
        let table = new_table(table_name(number), plan);
        let mut asked = now();
        while let Err(error) = create_table(shared, &client, (&table, plan)).await {
            tracing::info!(error, "a table is not created yet");
            if shared.plan().early {
                // After a refusal, a client waits before it asks the same node again. A new client does not wait. It
                // begins with the first node, which is the first to answer.
                client = shared.client(0);
                tokio::time::sleep(Duration::from_millis(1)).await;
            }
            asked = now();
        }
        let made = client
            .wait_active(&table.name, shared.plan().scaled(TIME_LIMIT))
            .await
            .expect("nothing is wrong yet");
        shared.history(|history| history.slowest_creation = history.slowest_creation.max(now() - asked));
        let backlog_ms = shared.plan().backlog_ms(number);
        if let Some(backlog) = backlog_ms.map(Duration::from_millis) {
            let retention = Duration::from_millis(plan.retention_ms);
            while let Err(error) =
                client.update_retention_and_backlog(&table.name, retention, Some(backlog), false).await
            {
                tracing::info!(%error, "a backlog is not set yet");
                tokio::time::sleep(Duration::from_millis(shared.plan().heartbeat_ms)).await;
            }
        }
        let arn = made.latest_stream_arn.clone();
        let streams = plan.view.zip(arn).map(|(view, arn)| stream_of(arn, view, (0, 0)));
        shared.note_table(TableStory {
            schema: table.key,
            streams: streams.into_iter().collect(),
            items: Default::default(),
            retention_ms: plan.retention_ms,
            retention_change: None,
            backlog_ms,
        });
    }
}

fn stream_of(arn: String, view: View, on: (Micros, Micros)) -> StreamStory {
    StreamStory { arn, view_type: view_type(view), on, off: (NEVER, NEVER), shards: Vec::new() }
}

/// Turns a stream on or off, and retries until this has taken effect. Returns the ARN of a stream that was turned on. A
/// table's description may be older than the change: a stream counts as on when its ARN is new, and as off when its own
/// description says so.
async fn settle(
    client: &Client,
    time_limit: Duration,
    table: &TableName,
    wanted: Option<View>,
    before: &[String],
) -> Option<String> {
    loop {
        if let Err(error) = client.update_stream(table, wanted.map(view_type)).await {
            tracing::debug!(%error, "the stream is not switched yet");
        }
        match (wanted, client.wait_active(table, time_limit).await) {
            (Some(_), Ok(described)) => {
                let arn = described.latest_stream_arn.filter(|arn| !before.contains(arn));
                if arn.is_some() && described.stream.is_some() {
                    return arn;
                }
            }
            (None, Ok(_)) => {
                let stream = client.describe_stream(before.last()?).await;
                let off = match &stream {
                    Ok(stream) => stream.status == StreamStatus::Disabled,
                    Err(error) => error.is_not_found(), // the stream no longer exists
                };
                if off {
                    return None;
                }
            }
            (_, Err(error)) => tracing::debug!(%error, "the table is not in use yet"),
        }
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
}

/// Turns the stream of a table off and on.
pub async fn switch(mut cast: Cast, pace_ms: u64) {
    let client = cast.shared.client(cast.seed);
    let table = table_name(cast.table);
    let views = [View::KeysOnly, View::NewImage, View::OldImage, View::NewAndOldImages];
    let time_limit = cast.shared.plan().scaled(TIME_LIMIT);
    cast.pause(pace_ms).await;
    while cast.goes_on() {
        let number = cast.table;
        let (before, is_on) = cast.shared.history(|history| {
            let streams = &history.tables[number].streams;
            let arns: Vec<String> = streams.iter().map(|stream| stream.arn.clone()).collect();
            (arns, streams.last().is_some_and(|stream| stream.off.0 == NEVER))
        });
        let begun = now();
        if is_on {
            cast.shared.history(|history| last_stream(history, number).off.0 = begun);
            settle(&client, time_limit, &table, None, &before).await;
            cast.shared.history(|history| last_stream(history, number).off.1 = now());
            tracing::debug!(%table, "stream off");
        } else {
            let view = *cast.random.pick(&views);
            let arn = settle(&client, time_limit, &table, Some(view), &before).await;
            let arn = arn.expect("a stream that was turned on has an ARN");
            tracing::debug!(%table, arn, "stream on");
            let stream = stream_of(arn, view, (begun, now()));
            cast.shared.history(|history| history.tables[number].streams.push(stream));
        }
        cast.pause(pace_ms).await;
    }
}

fn last_stream(history: &mut crate::history::History, table: usize) -> &mut StreamStory {
    history.tables[table].streams.last_mut().expect("a stream was turned on before it is turned off")
}

/// Creates tables that no other actor knows, and deletes them again. Later it reads the streams of deleted tables,
/// which must still have what was written.
pub async fn create_and_delete(mut cast: Cast, pace_ms: u64) {
    let client = cast.shared.client(cast.seed);
    let (mut count, mut written) = (0, Vec::new());
    while cast.goes_on() {
        count += 1;
        let name = format!("passing-{}-{count}", cast.number);
        let name = TableName::parse(&name).expect("names of the simulator are good");
        let view = cast.random.percent(70).then_some(View::NewAndOldImages);
        let plan = TablePlan {
            view,
            sorted: false,
            partitions: 1,
            ids: 1,
            places: 1,
            retention_ms: 0,
            indexes: Vec::new(),
        };
        if let Err(error) = client.create_table(&new_table(name.clone(), &plan)).await {
            tracing::debug!(%error, "a passing table was not created for certain");
        }
        let id = AttributeValue::S(count.to_string());
        let item = Item::from(BTreeMap::from([(attribute("id"), id)]));
        let put = client.put_item(&name, &item, WriteOptions::default()).await;
        let made = client.describe_table(&name).await;
        cast.pause(pace_ms).await;
        let mut is_deleted = true;
        while let Err(error) = client.delete_table(&name).await {
            is_deleted = error.is_not_found();
            if is_deleted || !cast.goes_on() {
                break;
            }
            tracing::debug!(%error, "a passing table is not deleted yet");
            tokio::time::sleep(Duration::from_millis(50)).await;
            is_deleted = true; // unless this attempt fails, too
        }
        cast.pause(pace_ms).await;
        // Only a deleted table's stream has an end.
        let arn = made.ok().filter(|_| put.is_ok() && is_deleted).and_then(|made| made.latest_stream_arn);
        written.extend(arn.map(|arn| (arn, now())));
        // Records may be trimmed after a day, or sooner if clocks jump.
        written.retain(|(_, made)| now() - made < YOUNG);
        if let Some((arn, _)) = written.first()
            && cast.random.percent(30)
            && !cast.shared.plan().has_jump()
            && let Ok(Some(records)) = records(&client, arn).await
        {
            assert!(
                records == 1,
                "the stream {arn} of a deleted table has {records} records, not the one it had"
            );
        }
    }
}

/// Counts the records of a stream. Errors: the stream could not be read now.
async fn records(client: &Client, arn: &str) -> Result<Option<usize>, Error> {
    let mut count = 0;
    let shards = client.describe_stream(arn).await?.shards;
    if shards.is_empty() {
        return Ok(None); // the partition's leader has not reported its shard yet
    }
    for shard in shards {
        let mut next = Some(client.shard_iterator(arn, &shard.id, &Start::TrimHorizon).await?);
        while let Some(iterator) = next {
            let page = client.get_records(&iterator, 0).await?;
            count += page.records.len();
            next = page.next;
        }
    }
    Ok(Some(count))
}
