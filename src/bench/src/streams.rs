//! Measures streams: how fast a whole stream can be read, and how soon a change arrives.

use std::collections::BTreeMap;
use std::time::Duration;

use hdrhistogram::Histogram;
use serde_json::json;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::Instant;
use watertable_client::{
    self as client, Client, Consumed, ConsumerStart, OpenConsumer, Start, Stream, Subscription, Table,
};
use watertable_core::model::AttributeValue;
use watertable_terminal::eprintln;
use watertable_wire::rpc::wire::v1;

use super::{
    Error, Output,
    arguments::Arguments,
    clients::{Failure, Plan, Schedule, Tally, latencies},
    dynamodb::{Connection, Dialer, Page},
    output::{print_json, print_line, progress},
    report::{Measured, Moment, Report, run_plan},
    requests::{VALUE_NAME, read_stamp},
};

/// A shard counts as read to its end after this many empty pages in a row.
const EMPTY_PAGES: u32 = 3;

/// Silence after which reading by subscription fails.
const IDLE: Duration = Duration::from_secs(3);

/// Unacknowledged records a member may be sent.
const CREDIT: u32 = 5000;

/// How long subscribers wait for the records of the last writes after the run.
const LINGER: Duration = Duration::from_secs(1);

/// A number of records and their size in bytes by DynamoDB's rules.
#[derive(Clone, Copy, Debug, Default)]
struct Volume {
    records: u64,
    bytes: u64,
}

impl Volume {
    fn of(records: &[v1::Record]) -> Self {
        Self { records: records.len() as u64, bytes: records.iter().map(|record| record.size_bytes).sum() }
    }

    fn plus(self, other: Self) -> Self {
        Self { records: self.records + other.records, bytes: self.bytes + other.bytes }
    }
}

/// A way to read a stream.
#[derive(Clone, Copy)]
enum Way {
    /// `Subscribe` over gRPC.
    Subscribe,
    /// `GetRecords` over gRPC.
    GetRecords,
    /// A consumer with two members that acknowledge; over gRPC.
    Consume,
    /// `GetRecords` over the DynamoDB protocol.
    DynamoDb,
}

impl Way {
    fn name(self) -> &'static str {
        match self {
            Self::Subscribe => "subscribe",
            Self::Consume => "consume",
            Self::GetRecords | Self::DynamoDb => "getRecords",
        }
    }
}

/// Reads a stream from its start, over and over for the duration, in each way that the protocol has.
pub(super) async fn tail(
    output: Output,
    client: &Client,
    dialer: Option<Dialer>,
    table: &Table,
    name: &str,
    arguments: &Arguments,
) -> Result<(), Error> {
    let arn = stream_arn(table)?;
    let stream = client.describe_stream(arn).await?;
    let mut connections: Vec<Connection> =
        dialer.iter().flat_map(|dialer| (0..stream.shards.len()).map(|at| dialer.connection(at))).collect();
    let ways = if dialer.is_some() {
        &[Way::DynamoDb][..]
    } else {
        &[Way::Subscribe, Way::GetRecords, Way::Consume]
    };
    let bar = progress(output, 0, "{spinner} {msg} {pos} records");
    let mut documents = Vec::new();
    let mut count = 0;
    for way in ways {
        bar.set_message(way.name());
        let begun = Instant::now();
        let before = Moment::now(&arguments.server_pids);
        let mut volume = Volume::default();
        let mut passes = 0u64;
        while passes == 0 || begun.elapsed() < arguments.duration {
            let one = match way {
                Way::Subscribe => read_by_subscribe(client, &stream).await?,
                Way::Consume => read_by_consumer(client, table, count).await?,
                Way::GetRecords => read_by_get_records(client, &stream).await?,
                Way::DynamoDb => read_by_dynamodb(&mut connections, &stream).await?,
            };
            volume = volume.plus(one);
            count = one.records;
            passes += 1;
            bar.set_position(volume.records);
        }
        let tally = Tally { calls: passes, items: volume.records, bytes: volume.bytes, ..Tally::new() };
        let (seconds, after) = (begun.elapsed().as_secs_f64(), Moment::now(&arguments.server_pids));
        documents.push((way.name(), Measured { tally, seconds, before, after, delivery: None }));
    }
    bar.finish_and_clear();
    let report = Report { name, table, arguments };
    if output == Output::Json {
        let documents = documents.iter().map(|(way, measured)| {
            let mut document = report.to_json(measured);
            document["way"] = json!(way);
            document
        });
        return Ok(print_json(&documents.collect())?);
    }
    for (way, measured) in &documents {
        print_line(&format!(
            "{way} (calls are passes over {} shards, items are records)",
            stream.shards.len()
        ))?;
        report.print(output, measured)?;
    }
    Ok(())
}

fn stream_arn(table: &Table) -> Result<&str, Error> {
    let none = || Error::Invalid(format!("table {} has no stream", table.name));
    table.latest_stream_arn.as_deref().ok_or_else(none)
}

async fn read_by_subscribe(client: &Client, stream: &Stream) -> Result<Volume, Error> {
    let mut subscription = client.subscribe(&stream.arn, Start::TrimHorizon, BTreeMap::new()).await?;
    let mut volume = Volume::default();
    while !subscription.caught_up() {
        match tokio::time::timeout(IDLE, subscription.next_undecoded()).await {
            Ok(Ok(Some(response))) => volume = volume.plus(Volume::of(&response.records)),
            Ok(Ok(None)) => break,
            Ok(Err(error)) => return Err(error.into()),
            Err(_) => {
                let message = format!("the subscription stopped after {} records", volume.records);
                return Err(Error::Negative(message));
            }
        }
    }
    Ok(volume)
}

/// Reads `count` records through a new consumer with two members.
async fn read_by_consumer(client: &Client, table: &Table, count: u64) -> Result<Volume, Error> {
    let open = OpenConsumer {
        table_name: table.name.to_string(),
        name: "bench".to_owned(),
        start: ConsumerStart::TrimHorizon.into(),
        credit: CREDIT,
        ..OpenConsumer::default()
    };
    let read = watch::Sender::new(Volume::default());
    let member = async || {
        let (mut consumption, mut progress) = (client.consume(open.clone()).await?, read.subscribe());
        loop {
            let next = tokio::select! {
                biased;
                _ = progress.wait_for(|read| read.records >= count) => return Ok::<(), Error>(()),
                next = consumption.next() => next?,
            };
            if let Some(Consumed::Batch(batch)) = next {
                let bytes = batch.records.iter().map(|record| record.size_bytes).sum();
                read.send_modify(|read| {
                    *read = read.plus(Volume { records: batch.records.len() as u64, bytes })
                });
                consumption.acknowledge(&batch).await;
            }
        }
    };
    futures::future::try_join(member(), member()).await?;
    client.delete_consumer(&table.name, "bench").await?;
    Ok(*read.borrow())
}

async fn read_by_get_records(client: &Client, stream: &Stream) -> Result<Volume, Error> {
    let shards = stream.shards.iter().map(|shard| read_shard(client, &stream.arn, &shard.id));
    Ok(futures::future::try_join_all(shards).await?.into_iter().fold(Volume::default(), Volume::plus))
}

/// Reads a shard page by page, from an iterator on.
async fn read_pages<E>(
    iterator: String,
    mut read: impl AsyncFnMut(&str) -> Result<Page, E>,
) -> Result<Volume, E> {
    let (mut next, mut volume, mut empty) = (Some(iterator), Volume::default(), 0);
    while let Some(iterator) = next.filter(|_| empty < EMPTY_PAGES) {
        let page = read(&iterator).await?;
        volume = volume.plus(Volume { records: page.records, bytes: page.bytes });
        empty = if page.records == 0 { empty + 1 } else { 0 };
        next = page.next;
    }
    Ok(volume)
}

async fn read_shard(client: &Client, arn: &str, shard_id: &str) -> Result<Volume, Error> {
    let iterator = client.shard_iterator(arn, shard_id, &Start::TrimHorizon).await?;
    let read = async |iterator: &str| {
        let page = client.get_records_undecoded(iterator, 0).await?;
        let Volume { records, bytes } = Volume::of(&page.records);
        Ok(Page { records, bytes, next: page.next_shard_iterator })
    };
    read_pages(iterator, read).await
}

async fn read_by_dynamodb(connections: &mut [Connection], stream: &Stream) -> Result<Volume, Error> {
    let shards = stream.shards.iter().zip(connections);
    let shards = shards.map(|(shard, connection)| read_shard_by_dynamodb(connection, &stream.arn, &shard.id));
    match futures::future::try_join_all(shards).await {
        Ok(volumes) => Ok(volumes.into_iter().fold(Volume::default(), Volume::plus)),
        Err(failure) => Err(Error::Negative(format!("the stream could not be read: {}", failure.name()))),
    }
}

async fn read_shard_by_dynamodb(
    connection: &mut Connection,
    arn: &str,
    shard_id: &str,
) -> Result<Volume, Failure> {
    let iterator = connection.shard_iterator(arn, shard_id).await?;
    read_pages(iterator, async |iterator: &str| connection.records(iterator).await).await
}

/// Runs writers whose values begin with the time, and subscribers that compare it with the time of arrival.
pub(super) async fn latency(
    output: Output,
    mut plan: Plan,
    table: &Table,
    arguments: &Arguments,
) -> Result<Measured, Error> {
    let arn = stream_arn(table)?;
    let mut subscriptions = Vec::new();
    for _ in 0..arguments.subscribers {
        subscriptions.push(plan.client.subscribe(arn, Start::Latest, BTreeMap::new()).await?);
    }
    // Restart the clock: opening the subscriptions took time.
    plan.schedule = Schedule::starting_now(arguments);
    let mut subscribers = JoinSet::new();
    for subscription in subscriptions {
        subscribers.spawn(receive(subscription, plan.schedule));
    }
    let mut measured = run_plan(output, plan, arguments).await;
    let mut delivery = latencies();
    while let Some(received) = subscribers.join_next().await {
        let received = received.expect("a subscriber does not panic and is not cancelled")?;
        delivery.add(&received).expect("all have the same bounds");
    }
    measured.delivery = Some(delivery);
    Ok(measured)
}

/// Records the time from write to arrival of each record that was written during the measurement.
async fn receive(
    mut subscription: Subscription,
    schedule: Schedule,
) -> Result<Histogram<u32>, client::Error> {
    let mut delivery = latencies();
    let mut missing = 0u64;
    loop {
        let next = tokio::time::timeout_at(schedule.until + LINGER, subscription.next_undecoded()).await;
        let response = match next {
            Ok(Ok(Some(response))) => response,
            Ok(Ok(None)) | Err(_) => break,
            Ok(Err(error)) => return Err(error),
        };
        let now = Instant::now();
        for each in &response.records {
            match written(each) {
                Some(stamp) => schedule.record_delivery(&mut delivery, stamp, now),
                None => missing += 1,
            }
        }
    }
    if missing > 0 {
        eprintln!("{missing} records had no time in them: does the stream carry new images?");
    }
    Ok(delivery)
}

/// When a record was written, in nanoseconds since the start of the run, according to its value.
fn written(record: &v1::Record) -> Option<u64> {
    let item = record.new_image.as_ref()?.decode().ok()?;
    let AttributeValue::S(text) = item.get(VALUE_NAME)? else { return None };
    read_stamp(text)
}
