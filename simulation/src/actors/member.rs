//! A member of a consumer: it joins and leaves, acknowledges late or not at all, and joins again.

use std::time::Duration;

use watertable_client::{Client, Consumed, ConsumedBatch, ConsumerStart, Consumption, Error, OpenConsumer};
use watertable_core::stream::{ShardId, StreamArn};

use super::Cast;
use crate::{
    actors::stage::{Stage, now, table_name},
    history::{Key, LagReport, Receipt, Received, Receiver},
};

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
        if let Err(error) = take_part(&mut cast, &client, &name, receiver, habits).await {
            tracing::debug!(member = cast.number, %error, "a member is interrupted");
        }
        cast.pause(habits.pace_ms.max(100)).await;
        if habits.absence_ms > 0 && cast.goes_on() {
            cast.stay_away(habits.absence_ms).await;
            ask_for_lag(&cast, &client, &name, receiver).await;
        }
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
        has_lost: consumer.gap,
    };
    tracing::debug!(member = cast.number, ?report, shards = ?consumer.shards, "the lag of a consumer");
    cast.shared.history(|history| history.receivers[receiver].reports.push(report));
}

/// Takes part for a while, or until the run is over.
async fn take_part(
    cast: &mut Cast,
    client: &Client,
    name: &str,
    receiver: usize,
    Habits { credit, pace_ms, .. }: Habits,
) -> Result<(), Error> {
    let open = OpenConsumer {
        table_name: table_name(cast.table).to_string(),
        name: name.to_owned(),
        start: ConsumerStart::TrimHorizon.into(),
        credit,
        ..OpenConsumer::default()
    };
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
        let look = Duration::from_millis(500);
        let Ok(told) = tokio::time::timeout(look, consumption.next()).await else {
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
                note(cast, receiver, &batch);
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

fn note(cast: &Cast, receiver: usize, batch: &ConsumedBatch) {
    if batch.gap {
        tracing::debug!(member = cast.number, shard = batch.shard_id, "a gap");
        cast.shared.history(|history| history.receivers[receiver].gaps.push(now()));
    }
    // A consumer's id of a shard stands for all its rollovers, so only its stream is noted.
    let stream_ms = ShardId::parse(&batch.shard_id).expect("it is an id").created_ms;
    let arn = StreamArn { table: table_name(cast.table), stream_ms }.to_string();
    let received = batch.records.iter().map(|record| Received {
        arn: arn.clone(),
        key: Key::of(cast.table, &record.keys).expect("records have the keys of their table"),
        number: record.sequence_number.clone(),
    });
    let (at, records) = (now(), received.collect::<Vec<_>>());
    if records.is_empty() {
        return;
    }
    let done = records.len();
    let (first, last) = (&records[0].number, &records[done - 1].number);
    tracing::debug!(member = cast.number, shard = batch.shard_id, %first, %last, "records came");
    let receipt = Receipt { at, ended: at, records, done, batch: None };
    cast.shared.history(|history| history.receivers[receiver].receipts.push(receipt));
}
