//! Subscribes to streams, whose records the cluster then pushes.

use std::{collections::BTreeMap, time::Duration};

use watertable_client::{Client, Delivery, Error, Start};

use super::{Cast, iterators::is_trimmed, reader, session::SessionLog};
use crate::{
    actors::stage::{Active, now},
    history::{Began, Protocol, SessionEvent},
};

/// How long it waits for a delivery before it checks whether to go on, at the default heartbeat.
const WAIT: Duration = Duration::from_millis(500);

/// How a subscriber behaves: see `Role::Subscriber`.
#[derive(Clone, Copy)]
pub struct Habits {
    pub pace_ms: u64,
    pub stays: bool,
}

/// Subscribes to streams of a table, one after another. The last subscription lasts until the run is over.
pub async fn follow(mut cast: Cast, active: Active, habits: Habits) {
    let client = cast.shared.client(cast.seed);
    let mut active = Some(active);
    while active.is_some() {
        cast.pause(habits.pace_ms.max(20)).await;
        let Some(session) = SessionLog::begin(&cast, Began::Horizon) else {
            active.take_if(|_| !cast.goes_on());
            continue;
        };
        if let Err(error) = subscribe(&mut cast, &client, &session, &mut active, habits).await {
            session.note_error(&error);
            if is_trimmed(&error) {
                session.note(SessionEvent::Gap);
            }
            // An error that is no answer leaves the subscriber to begin another session.
            if is_trimmed(&error) || error.is_not_found() {
                session.goes_on(&mut active);
            }
        }
    }
}

async fn subscribe(
    cast: &mut Cast,
    client: &Client,
    session: &SessionLog,
    active: &mut Option<Active>,
    habits: Habits,
) -> Result<(), Error> {
    let asked = now();
    session.note(SessionEvent::Subscribed);
    let mut subscription = client.subscribe(&session.arn, Start::TrimHorizon, BTreeMap::new()).await?;
    cast.shared.history(|history| history.served += 1);
    let mut readings: BTreeMap<String, usize> = BTreeMap::new();
    let mut rounds_left = if habits.stays { u64::MAX } else { cast.random.between(5, 200) };
    let mut has_caught_up = false;
    let wait = cast.shared.plan().scaled(WAIT);
    while session.goes_on(active) && (rounds_left > 0 || active.is_none()) {
        rounds_left = rounds_left.saturating_sub(1);
        let delivery = match tokio::time::timeout(wait, subscription.next_delivery()).await {
            Ok(Ok(delivery)) => delivery,
            // The subscription that lasts to the end tries again by itself.
            Ok(Err(Error::Unavailable(_) | Error::Unknown(_) | Error::Fatal(_))) if active.is_none() => {
                continue;
            }
            Ok(Err(error)) => return Err(error),
            Err(_) => continue,
        };
        if let Some(Delivery::Records(_, records)) = &delivery {
            session.note_records(records);
        }
        if !has_caught_up && (subscription.caught_up() || delivery.is_none()) {
            has_caught_up = true;
            session.note(SessionEvent::CaughtUp { asked, fixed: now() });
        }
        let (shard, records, has_ended) = match delivery {
            Some(Delivery::Records(shard, records)) => (shard, records, false),
            Some(Delivery::ShardEnd(shard)) => (shard, Vec::new(), true),
            Some(Delivery::Idle(_)) => continue,
            None => break,
        };
        let begin = || reader::begin(cast, &session.arn, &shard, Began::Horizon, Protocol::Grpc);
        let reading = *readings.entry(shard.to_string()).or_insert_with(begin);
        reader::note(cast, reading, records);
        if has_ended {
            cast.shared.history(|history| history.readings[reading].ended = Some(now()));
        }
        if cast.goes_on() {
            cast.pause(habits.pace_ms).await;
        }
    }
    Ok(())
}
