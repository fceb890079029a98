//! A member of a consumer: it joins and leaves, and joins again. In half of its sessions it calls `consume`, and acknowledges late
//! or not at all. In the others it calls `process`, with a handler that fails at random.

use std::{cell::Cell, convert::Infallible, pin::pin, sync::Arc, time::Duration};

use futures::future::{Either, select};
use tokio::sync::oneshot;
use watertable_client::{
    Client, Consumed, ConsumedBatch, ConsumerStart, Consumption, Error, OpenConsumer, ProcessError,
};
use watertable_wire::rpc::wire::v1::consumer_shard::Phase;

use super::{
    Cast,
    progress::{DescribedShard, note_shards, shard_name},
};
use crate::{
    actors::stage::{Stage, now, table_name},
    entropy::Random,
    history::{Key, LagReport, Loss, Micros, Notice, Receipt, Received, Receiver},
};

/// While it takes part, a member asks for its consumer's positions so many times in a retention.
const LOOKS_PER_RETENTION: u64 = 4;
/// How long a member waits for a batch before it looks whether the run has moved on.
const LOOK: Duration = Duration::from_millis(500);
/// How many calls of a handler fail while there are faults.
const FAILURE_PERCENT: u64 = 20;

/// How a member behaves: see `Role::Member`.
#[derive(Clone, Copy)]
pub struct Habits {
    pub credit: u32,
    pub pace_ms: u64,
    pub absence_ms: u64,
}

/// Joins the consumer again and again until the run is over. Before it returns, it asks how far the consumer is behind.
pub async fn consume(mut cast: Cast, consumer: u64, habits: Habits) {
    let client = cast.shared.client(cast.seed);
    let (table, name) = (cast.table, format!("consumer-{consumer}"));
    let receiver = cast.shared.history(|history| {
        let at = history.receivers.iter().position(|known| known.table == table && known.name == name);
        at.unwrap_or_else(|| {
            history.receivers.push(Receiver { name: name.clone(), table, ..Receiver::default() });
            history.receivers.len() - 1
        })
    });
    while cast.shared.stage() < Stage::Judged {
        let watcher = Cast { table, ..Cast::aside(&cast.shared, cast.seed, "watcher") };
        let taken = {
            let taking_part = pin!(take_part(&mut cast, &client, &name, receiver, habits));
            let Either::Left((taken, _)) =
                select(taking_part, pin!(watch(&watcher, &client, &name, receiver))).await;
            taken
        };
        if let Err(error) = taken {
            tracing::debug!(member = cast.number, %error, "a member is interrupted");
        }
        cast.pause(habits.pace_ms.max(100)).await;
        if habits.absence_ms > 0 && cast.goes_on() {
            cast.stay_away(habits.absence_ms).await;
            ask_for_lag(&cast, &client, &name, receiver).await;
        }
    }
}

/// Asks for the consumer's positions now and then, if records are trimmed in this run. They show which gaps are false.
async fn watch(cast: &Cast, client: &Client, name: &str, receiver: usize) -> Infallible {
    let retention_ms = cast.shared.plan().tables[cast.table].retention_ms;
    if retention_ms == 0 {
        std::future::pending::<()>().await;
    }
    loop {
        tokio::time::sleep(Duration::from_millis(retention_ms / LOOKS_PER_RETENTION)).await;
        ask_for_lag(cast, client, name, receiver).await;
    }
}

async fn ask_for_lag(cast: &Cast, client: &Client, name: &str, receiver: usize) {
    let asked = now();
    let Ok(consumer) = client.consumer(&table_name(cast.table), name).await else { return };
    let report = LagReport {
        asked,
        answered: now(),
        lag_ms: consumer
            .shards
            .iter()
            .chain(&consumer.later_shards)
            .all(|shard| shard.lag_millis.is_some())
            .then_some(consumer.lag_millis),
        is_at_risk: Some(consumer.at_risk),
    };
    tracing::debug!(member = cast.number, ?report, shards = ?consumer.shards, "the lag of a consumer");
    let shards = || consumer.shards.iter().chain(&consumer.later_shards);
    let described = shards().map(|shard| DescribedShard {
        id: &shard.shard_id,
        sequence_number: shard.sequence_number.as_deref(),
        is_done: shard.phase() == Phase::Done,
        has_gap: shard.gap,
    });
    cast.shared.history(|history| {
        let receiver = &mut history.receivers[receiver];
        receiver.reports.push(report);
        note_shards(receiver, asked, described);
        // Any gap of the description may also stand for a stream that has disappeared.
        if consumer.gap {
            receiver.losses.push(Loss { asked, told: now(), notice: Notice::Unnamed });
        }
    });
}

/// Takes part for a while, or until the run is over.
async fn take_part(
    cast: &mut Cast,
    client: &Client,
    name: &str,
    receiver: usize,
    Habits { credit, pace_ms, .. }: Habits,
) -> Result<(), ProcessError> {
    let open = OpenConsumer {
        table_name: table_name(cast.table).to_string(),
        name: name.to_owned(),
        start: ConsumerStart::TrimHorizon.into(),
        credit,
        ..OpenConsumer::default()
    };
    // Only `consume` tells whether it has created the consumer.
    let exists = cast.shared.history(|history| history.receivers[receiver].created.is_some());
    if exists && cast.random.percent(50) {
        return process(cast, client, open, receiver, pace_ms).await;
    }
    Ok(read(cast, client, open, receiver, pace_ms).await?)
}

/// Takes part by `process`.
async fn process(
    cast: &mut Cast,
    client: &Client,
    open: OpenConsumer,
    receiver: usize,
    pace_ms: u64,
) -> Result<(), ProcessError> {
    let name = open.name.clone();
    let workers = cast.random.between(1, 3) as usize;
    let batches_left = Cell::new(cast.random.between(3, 100));
    let stops_cleanly = cast.random.percent(50);
    let mut random = Random::new(cast.random.next(), "handler");
    let cast = &*cast;
    let begun = now();
    let handler = |batch: Arc<ConsumedBatch>| {
        batches_left.set(batches_left.get().saturating_sub(1));
        let fails = cast.goes_on() && random.percent(FAILURE_PERCENT);
        let mut worker = Cast::aside(&cast.shared, random.next(), "handler");
        note(cast, receiver, begun, &batch, !fails);
        async move {
            if worker.goes_on() {
                worker.pause(pace_ms).await;
            }
            if fails { Err("the handler fails".into()) } else { Ok(()) }
        }
    };
    let (stop, stopped) = oneshot::channel::<()>();
    let mut running = pin!(client.process(open).workers(workers).skip_gaps().stop_on(stopped).run(handler));
    loop {
        if let Ok(ended) = tokio::time::timeout(LOOK, &mut running).await {
            return ended;
        }
        match cast.shared.stage() {
            Stage::Acting if batches_left.get() == 0 => break,
            // If its stream has disappeared, no batch tells of the loss.
            Stage::Judging => ask_for_lag(cast, client, &name, receiver).await,
            Stage::Judged => return Ok(()),
            _ => {}
        }
    }
    drop(stop);
    if stops_cleanly { running.await } else { Ok(()) }
}

/// Takes part by `consume`.
async fn read(
    cast: &mut Cast,
    client: &Client,
    open: OpenConsumer,
    receiver: usize,
    pace_ms: u64,
) -> Result<(), Error> {
    let name = &open.name.clone();
    let begun = now();
    let mut consumption = client.consume(open).await?;
    let mut rounds_left = cast.random.between(3, 100);
    loop {
        if cast.goes_on() {
            rounds_left -= 1;
            if rounds_left == 0 {
                leave(cast, consumption).await;
                return Ok(());
            }
        }
        let Ok(told) = tokio::time::timeout(LOOK, consumption.next()).await else {
            if cast.shared.stage() == Stage::Judged {
                return Ok(());
            }
            // If its stream has disappeared, no batch tells of the loss.
            if cast.shared.stage() == Stage::Judging {
                ask_for_lag(cast, client, name, receiver).await;
            }
            continue;
        };
        match told? {
            None => return Ok(()),
            Some(Consumed::Opened { member_id, created }) => {
                tracing::debug!(member = cast.number, member_id, created, "a member takes part");
                cast.shared.history(|history| {
                    let receiver = &mut history.receivers[receiver];
                    receiver.created.get_or_insert((if created { begun } else { 0 }, now()));
                });
            }
            Some(Consumed::Assigned(_) | Consumed::Revoked(_)) => {}
            Some(Consumed::Batch(batch)) => {
                note(cast, receiver, begun, &batch, true);
                if cast.goes_on() {
                    cast.pause(pace_ms).await;
                }
                consumption.acknowledge(&batch).await;
            }
        }
    }
}

/// Half of the members say that they leave; the others just disappear.
async fn leave(cast: &mut Cast, consumption: Consumption) {
    if cast.random.percent(50) {
        consumption.close().await;
    }
}

/// Notes a batch of a call that began at a time. Unless it `is_done`, its records are still owed to the consumer.
fn note(cast: &Cast, receiver: usize, asked: Micros, batch: &ConsumedBatch, is_done: bool) {
    let shard = shard_name(cast.table, &batch.shard_id);
    let arn = shard.arn.clone();
    if batch.gap {
        tracing::debug!(member = cast.number, shard = batch.shard_id, "a gap");
        let loss = Loss { asked, told: now(), notice: Notice::Batch(shard) };
        cast.shared.history(|history| history.receivers[receiver].losses.push(loss));
    }
    let received = batch.records.iter().map(|record| Received {
        arn: arn.clone(),
        key: Key::of(cast.table, &record.keys).expect("records have the keys of their table"),
        number: record.sequence_number.clone(),
    });
    let (at, records) = (now(), received.collect::<Vec<_>>());
    if records.is_empty() {
        return;
    }
    let done = if is_done { records.len() } else { 0 };
    let (first, last) = (&records[0].number, &records[records.len() - 1].number);
    tracing::debug!(member = cast.number, shard = batch.shard_id, %first, %last, is_done, "records came");
    let receipt = Receipt { at, ended: at, records, done, batch: None };
    cast.shared.history(|history| history.receivers[receiver].receipts.push(receipt));
}
