//! Reads a stream by iterators, by a consumer and by a function, while the cluster loses acknowledged changes. Afterwards it
//! tries the positions that it has saved.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::Ipv4Addr,
    pin::pin,
};

use axum::{Router, body::Bytes, extract::State, http::HeaderMap, routing::post};
use futures::future::{join_all, select};
use serde_json::Value;
use turmoil::net::TcpListener;
use watertable_client::{
    Client, Consumed, ConsumerStart, Delivery, Error, NewTrigger, OpenConsumer, SequenceNumber, Start,
    StartingPosition,
};

use super::{AGAIN, all_records, create, exists, settle, sighting, table, until, write};
use crate::{
    actors::{
        Cast,
        function::{PORT, Socket},
        iterators::{Iterators, is_trimmed},
        stage::{Shared, Stage, now},
    },
    history::{Bookmark, Micros, Resumed, Sighting, Way},
    plan::CLIENT_HOSTS,
    world::client_host,
};

/// How many positions on each side of a fork are tried.
const POSITIONS_PER_SIDE: usize = 2;

/// How many records a consumer may get before it acknowledges them.
const CREDIT: u32 = 100;

/// A position after a page or a batch.
#[derive(Debug)]
struct Saved {
    last: Sighting,
    /// The iterator that came with the page, or the position that came with the batch.
    token: String,
    at: Micros,
}

/// Runs a historian.
pub async fn watch(cast: Cast, partitions: u32, survivor: usize, consumes: bool) {
    let port = PORT + cast.number as u16;
    let listener = TcpListener::bind((Ipv4Addr::UNSPECIFIED, port)).await.expect("nobody else has the port");
    let router = Router::new().route("/", post(called)).with_state(cast.shared.clone());
    let served = axum::serve(Socket(listener), router).into_future();
    let target = format!("http://{}:{port}/", client_host(cast.number as usize % CLIENT_HOSTS));
    select(pin!(live(&cast, partitions, survivor, consumes, target)), pin!(served)).await;
}

async fn live(cast: &Cast, partitions: u32, survivor: usize, consumes: bool, target: String) -> Option<()> {
    let shared = &cast.shared;
    let client = shared.client(cast.seed);
    let arn = create(shared, &client, partitions).await?;
    let starting_position = StartingPosition::TrimHorizon.into();
    let trigger =
        NewTrigger { table_name: table().to_string(), target, starting_position, ..NewTrigger::default() };
    let created =
        async || client.create_trigger(&trigger).await.err().is_none_or(|error| exists(&error)).then_some(());
    until(shared, "create a trigger", created).await?;
    let shards =
        until(shared, "list the shards", async || client.describe_stream(&arn).await.ok()).await?.shards;

    let reading = join_all(shards.iter().map(|shard| read(shared, cast.seed, &arn, &shard.id)));
    let consuming = async || if consumes { consume(shared, &client).await } else { BTreeMap::new() };
    let (paged, consumed, ()) = tokio::join!(reading, consuming(), write(shared, cast.seed));
    settle(shared).await;

    let survivors = until(shared, "read the stream", async || all_records(&client, &arn).await.ok()).await?;
    let mut iterators = Iterators::new(shared, cast.seed).of_node(survivor, cast.seed);
    let paged =
        paged.iter().map(|saved| (saved, &[Way::Iterator, Way::SequenceNumber, Way::Subscription][..]));
    let consumed = consumed.values().map(|saved| (saved, &[Way::Consumer][..]));
    for (saved, ways) in paged.chain(consumed) {
        let positions = near_fork(saved, &survivors).into_iter();
        for (position, way) in positions.flat_map(|position| ways.iter().map(move |way| (position, *way))) {
            let attempt = async || match first_after(&client, &mut iterators, &arn, position, way).await {
                Ok(first) => Some(Resumed::Continued(first)),
                Err(error) => is_trimmed(&error).then_some(Resumed::Refused),
            };
            let resumed = until(shared, &format!("go on by {way:?} after {position:?}"), attempt).await?;
            let bookmark = Bookmark { last: position.last.clone(), saved: position.at, way, resumed };
            shared.history(|history| history.chronicle.bookmarks.push(bookmark));
        }
    }
    wait_for_function(shared, &survivors).await;
    shared.history(|history| history.chronicle.survivors = survivors);
    Some(())
}

/// Reads a shard until the faults are over, and begins again if it is told that its position is lost. Returns the position
/// after each page.
async fn read(shared: &Shared, seed: u64, arn: &str, shard: &str) -> Vec<Saved> {
    let mut iterators = Iterators::new(shared, seed);
    let mut saved = Vec::new();
    let mut next = None;
    while shared.stage() == Stage::Acting {
        tokio::time::sleep(AGAIN).await;
        if next.is_none() {
            next = iterators.iterator(arn, shard, &Start::TrimHorizon).await.ok();
        }
        let Some(iterator) = &next else { continue };
        match iterators.records(iterator, 0).await {
            Ok(page) => {
                let records: Vec<Sighting> =
                    page.records.iter().map(|record| sighting(shard, record)).collect();
                let position = records.last().cloned().zip(page.next.clone());
                saved.extend(position.map(|(last, token)| Saved { last, token, at: now() }));
                shared.history(|history| history.chronicle.sightings.extend(records));
                next = page.next;
            }
            Err(error) if is_trimmed(&error) => next = None,
            Err(error) => tracing::debug!(%error, "the historian reads again"),
        }
    }
    saved
}

fn membership(name: &str, start: ConsumerStart, position: Option<String>) -> OpenConsumer {
    OpenConsumer {
        table_name: table().to_string(),
        name: name.to_owned(),
        start: start.into(),
        position,
        positions: true,
        credit: CREDIT,
        ..OpenConsumer::default()
    }
}

/// Reads the table as a consumer until the faults are over. Returns the position after each batch, by the batch's shard.
async fn consume(shared: &Shared, client: &Client) -> BTreeMap<String, Vec<Saved>> {
    let mut saved: BTreeMap<String, Vec<Saved>> = BTreeMap::new();
    let mut take_part = async || {
        let mut member = client.consume(membership("keeper", ConsumerStart::TrimHorizon, None)).await?;
        while let Some(event) = member.next().await? {
            let Consumed::Batch(batch) = event else { continue };
            if let Some((last, token)) = batch.records.last().zip(batch.position.clone()) {
                let position = Saved { last: sighting(&batch.shard_id, last), token, at: now() };
                saved.entry(batch.shard_id.clone()).or_default().push(position);
            }
            member.acknowledge(&batch).await;
        }
        Ok::<_, Error>(())
    };
    let keep_going = async {
        loop {
            let ended = take_part().await;
            tracing::debug!(?ended, "the historian joins its consumer again");
            tokio::time::sleep(AGAIN).await;
        }
    };
    select(pin!(shared.reached(Stage::Ending)), pin!(keep_going)).await;
    saved
}

/// The last positions whose records have survived, the first that were lost, and the very last that was lost.
fn near_fork<'a>(saved: &'a [Saved], survivors: &[Sighting]) -> Vec<&'a Saved> {
    let is_lost =
        |Saved { last, .. }: &&Saved| !survivors.iter().any(|record| record.event_id == last.event_id);
    let fork = saved.iter().position(|position| is_lost(&position)).unwrap_or(saved.len() / 2);
    let around = &saved[fork.saturating_sub(POSITIONS_PER_SIDE)..saved.len().min(fork + POSITIONS_PER_SIDE)];
    around.iter().chain(saved.iter().rfind(is_lost)).collect()
}

/// The event id of the first record that a reader gets after a position; `None`: it reaches the end of the shard.
async fn first_after(
    client: &Client,
    iterators: &mut Iterators,
    arn: &str,
    Saved { last, token, .. }: &Saved,
    way: Way,
) -> Result<Option<String>, Error> {
    let number = last.sequence_number.clone();
    let iterator = match way {
        Way::Iterator => token.clone(),
        Way::Consumer => return first_consumed(client, &last.shard, token).await,
        Way::SequenceNumber => iterators.iterator(arn, &last.shard, &Start::After(number)).await?,
        Way::Subscription => return first_pushed(client, arn, &last.shard, number).await,
    };
    let page = iterators.records(&iterator, 1).await?;
    Ok(page.records.into_iter().next().map(|record| record.event_id))
}

async fn first_pushed(
    client: &Client,
    arn: &str,
    shard: &str,
    after: SequenceNumber,
) -> Result<Option<String>, Error> {
    let mut subscription =
        client.subscribe(arn, Start::TrimHorizon, [(shard.to_owned(), after)].into()).await?;
    while let Some(delivery) = subscription.next_delivery().await? {
        match delivery {
            Delivery::Records(of, records) if *of == *shard => return Ok(Some(records[0].event_id.clone())),
            Delivery::Idle(of) | Delivery::ShardEnd(of) if *of == *shard => break,
            Delivery::Records(..) | Delivery::Idle(_) | Delivery::ShardEnd(_) => {}
        }
    }
    Ok(None)
}

async fn first_consumed(client: &Client, shard: &str, position: &str) -> Result<Option<String>, Error> {
    let open = membership("visitor", ConsumerStart::Position, Some(position.to_owned()));
    let mut member = client.consume(open).await?;
    while let Some(event) = member.next().await? {
        match event {
            Consumed::Batch(batch) if batch.shard_id == shard => {
                member.close().await;
                return Ok(batch.records.first().map(|record| record.event_id.clone()));
            }
            Consumed::Batch(batch) => member.acknowledge(&batch).await,
            Consumed::Opened { .. } | Consumed::Assigned(_) | Consumed::Revoked(_) => {}
        }
    }
    Ok(None)
}

/// Gives the function time to get all records. The invariant names a record that it lacks after that.
async fn wait_for_function(shared: &Shared, records: &[Sighting]) {
    const ATTEMPTS: usize = 400;
    for _ in 0..ATTEMPTS {
        let has_all = shared.history(|history| {
            let delivered = history.chronicle.batches.iter().flat_map(|(_, records)| records);
            let ids: BTreeSet<&String> = delivered.map(|record| &record.event_id).collect();
            records.iter().all(|record| ids.contains(&record.event_id))
        });
        if has_all {
            return;
        }
        tokio::time::sleep(AGAIN).await;
    }
}

async fn called(State(shared): State<Shared>, headers: HeaderMap, body: Bytes) {
    let event: Value = serde_json::from_slice(&body).expect("an event is JSON");
    let read = |record: &Value| {
        let change = &record["dynamodb"];
        Some(Sighting {
            shard: String::new(),
            sequence_number: SequenceNumber::new(change["SequenceNumber"].as_str()?.to_owned()),
            event_id: record["eventID"].as_str()?.to_owned(),
            key: change["Keys"]["id"]["S"].as_str()?.to_owned(),
            write: change["NewImage"]["w"]["N"].as_str()?.parse().ok()?,
            committed_ms: 0,
        })
    };
    let records = event["Records"].as_array().expect("an event has records").iter().map(read);
    let records: Vec<Sighting> = records.collect::<Option<_>>().expect("a record has its ids and its item");
    let name = headers["x-watertable-batch"].to_str().expect("a name is text").to_owned();
    shared.history(|history| history.chronicle.batches.push((name, records)));
}
