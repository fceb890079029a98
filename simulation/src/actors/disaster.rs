//! What the actors of the scenario `recovery` share: a table of their own, in which each write has a number of its own.

pub(super) mod heir;
pub(super) mod historian;

use std::time::Duration;

use watertable_client::{Client, Error, NewTable, Record, StreamViewType, WriteOptions};
use watertable_core::model::{AttributeValue, Item, KeyAttribute, KeySchema, KeyType, Number, TableName};

use super::{Cast, judge::read_all};
use crate::{
    actors::stage::{Shared, Stage, now},
    history::{Sighting, name},
};

/// How many items the table has.
const ITEMS: u64 = 8;
/// The longest pause between two writes, ms.
const PACE_MS: u64 = 60;
/// The pause before something is tried again.
const AGAIN: Duration = Duration::from_millis(100);
/// How long anything may take once all faults are over.
const LATE: Duration = Duration::from_secs(45);

fn table() -> TableName {
    TableName::parse("chronicle").expect("a good name")
}

/// Repeats `attempt` until it has a result. It violates `liveness` if that takes long after the faults.
async fn until<T>(shared: &Shared, what: &str, mut attempt: impl AsyncFnMut() -> Option<T>) -> Option<T> {
    let mut since = now();
    while Duration::from_micros(now() - since) < LATE {
        if let Some(result) = attempt().await {
            return Some(result);
        }
        if shared.stage() == Stage::Acting {
            since = now();
        }
        tokio::time::sleep(AGAIN).await;
    }
    shared.note_violation("liveness", format!("it took too long to {what}"));
    None
}

/// Creates the table. Returns the ARN of its stream.
async fn create(shared: &Shared, client: &Client, partitions: u32) -> Option<String> {
    let key = KeySchema { partition: KeyAttribute { name: name("id"), kind: KeyType::S }, sort: None };
    let stream = Some(StreamViewType::NewImage);
    let new = NewTable { name: table(), key, indexes: Vec::new(), stream, partitions, retention_ms: 0 };
    let created = async || {
        // An earlier attempt may have created it.
        let _ = client.create_table(&new).await;
        client.describe_table(&new.name).await.ok()?.latest_stream_arn
    };
    until(shared, "create a table", created).await
}

/// Writes until the faults are over.
async fn write(shared: &Shared, seed: u64) {
    let mut cast = Cast::aside(shared, seed, "writes");
    let client = shared.client(seed);
    while cast.goes_on() {
        let key = AttributeValue::S(format!("item-{}", cast.random.below(ITEMS)));
        let number = AttributeValue::N(Number::from(shared.number()));
        let item: Item = [(name("id"), key), (name("w"), number)].into_iter().collect();
        if client.put_item(&table(), &item, WriteOptions::default()).await.is_err() {
            shared.note_lingering();
        }
        cast.pause(PACE_MS).await;
    }
}

fn sighting(shard: &str, record: &Record) -> Sighting {
    let image = record.new_image.as_ref().expect("the stream has new images, and nothing is deleted");
    let (Some(AttributeValue::S(key)), Some(AttributeValue::N(write))) = (image.get("id"), image.get("w"))
    else {
        panic!("nobody wrote {image:?}")
    };
    Sighting {
        shard: shard.to_owned(),
        sequence_number: record.sequence_number.clone(),
        event_id: record.event_id.clone(),
        key: key.clone(),
        write: write.to_string().parse().expect("the number of a write"),
        committed_ms: record.committed_ms,
    }
}

/// All records of a stream, parents first.
async fn all_records(client: &Client, arn: &str) -> anyhow::Result<Vec<Sighting>> {
    let shards = read_all(None, client, arn, false).await?;
    Ok(shards
        .iter()
        .flat_map(|shard| shard.records.iter().map(|record| sighting(&shard.id, record)))
        .collect())
}

/// Waits until the faults are over, and no node works on a write any more that its client has given up.
async fn settle(shared: &Shared) {
    shared.reached(Stage::Ending).await;
    tokio::time::sleep(Duration::from_micros(super::stage::LINGERS)).await;
}

/// Whether an error says that the thing which a repeated call was to create exists.
fn exists(error: &Error) -> bool {
    ["ResourceInUseException", "TableAlreadyExistsException", "TableInUseException"].contains(&error.reason())
}
