//! Follows whole streams as programs do: it stops for a moment or for longer than the retention, and resumes from what it
//! has saved.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use watertable_client::{Client, Delivery, Error, Record, SequenceNumber, Shard, Start};

use super::{Cast, reader::began};
use crate::{
    actors::stage::now,
    history::{EPOCH_MS, Key, Micros, Session, SessionEvent},
};

/// How long it waits for a delivery before it checks whether to go on, at the default heartbeat.
const WAIT: Duration = Duration::from_millis(500);

/// What a program saves.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Saves {
    /// The positions of its subscription.
    Positions,
    /// The last record that its subscription got from each shard.
    Records,
    /// The same for its iterators, and which shards have ended. It reads parents first, like the Kinesis Client Library.
    Checkpoints,
}

/// A program that follows one stream from one start.
struct Program<'a> {
    cast: &'a mut Cast,
    client: &'a Client,
    pace_ms: u64,
    arn: String,
    start: Start,
    saves: Saves,
    /// Its index in `History::sessions`.
    session: usize,
    saved: BTreeMap<String, SequenceNumber>,
    /// By when the meaning of its start was fixed, if that stays so.
    fixed: Option<Micros>,
    /// The shards that its iterators begin at the trim horizon: the oldest that it first saw.
    roots: Option<BTreeSet<String>>,
    /// The shards that its iterators have read to their ends.
    finished: BTreeSet<String>,
}

/// Runs one program after another, each until it is told of a gap or is replaced.
pub async fn follow(mut cast: Cast, pace_ms: u64, absence_ms: u64) {
    let client = cast.shared.client(cast.seed);
    while cast.goes_on() {
        cast.pause(pace_ms.max(20)).await;
        let table = cast.table;
        let arn =
            cast.shared.history(|history| history.tables[table].streams.last().map(|it| it.arn.clone()));
        let Some(arn) = arn else { continue };
        let mut program = Program::new(&mut cast, &client, arn, pace_ms);
        while program.run().await && !program.cast.random.percent(10) {
            program.cast.stay_away(absence_ms).await;
        }
    }
}

impl<'a> Program<'a> {
    fn new(cast: &'a mut Cast, client: &'a Client, arn: String, pace_ms: u64) -> Self {
        let saves = *cast.random.pick(&[
            Saves::Positions,
            Saves::Positions,
            Saves::Records,
            Saves::Records,
            Saves::Checkpoints,
        ]);
        let start = match cast.random.below(3) {
            0 if saves != Saves::Checkpoints => Start::Latest,
            1 if saves != Saves::Checkpoints => {
                Start::AtTimestamp(EPOCH_MS + cast.random.below(now() / 1_000))
            }
            _ => Start::TrimHorizon,
        };
        tracing::debug!(reader = cast.number, arn, ?start, ?saves, "a session begins");
        let session = Session {
            reader: cast.number,
            arn: arn.clone(),
            began: began(&start, now(), now()),
            asked: now(),
            events: Vec::new(),
        };
        let session = cast.shared.history(|history| {
            history.sessions.push(session);
            history.sessions.len() - 1
        });
        let (saved, fixed, roots, finished) = Default::default();
        Self { cast, client, pace_ms, arn, start, saves, session, saved, fixed, roots, finished }
    }

    /// Reads for a while. Returns whether it can be resumed.
    async fn run(&mut self) -> bool {
        let read =
            if self.saves == Saves::Checkpoints { self.iterate().await } else { self.subscribe().await };
        let Err(error) = read else { return self.cast.goes_on() };
        tracing::debug!(reader = self.cast.number, %error, "a session is interrupted");
        let is_trimmed = error.reason() == "TrimmedDataAccessException";
        if is_trimmed && self.saves != Saves::Checkpoints {
            self.note(SessionEvent::Gap);
        }
        !is_trimmed && !error.is_not_found() && self.cast.goes_on()
    }

    async fn subscribe(&mut self) -> Result<(), Error> {
        tracing::debug!(reader = self.cast.number, saved = ?self.saved, "a session subscribes");
        let asked = now();
        let mut subscription =
            self.client.subscribe(&self.arn, self.start.clone(), self.saved.clone()).await?;
        let mut left = *self.cast.random.pick(&[3, 30, 300]);
        let mut first_response = None;
        let mut has_caught_up = false;
        while left > 0 && self.cast.goes_on() {
            left -= 1;
            let wait = self.cast.shared.plan().scaled(WAIT);
            let Ok(delivery) = tokio::time::timeout(wait, subscription.next_delivery()).await else {
                continue;
            };
            let delivery = delivery?;
            let responded = *first_response.get_or_insert(now());
            if let Some(Delivery::Records(shard, records)) = &delivery {
                self.process(shard, records).await;
            }
            if self.saves == Saves::Positions {
                self.saved = subscription.positions();
                // The trim horizon is wherever it is when a shard is read.
                if !matches!(self.start, Start::TrimHorizon) || subscription.caught_up() {
                    self.fixed.get_or_insert(if matches!(self.start, Start::TrimHorizon) {
                        now()
                    } else {
                        responded
                    });
                }
            }
            if (subscription.caught_up() || delivery.is_none())
                && !std::mem::replace(&mut has_caught_up, true)
            {
                self.note(SessionEvent::CaughtUp { asked, fixed: self.fixed.unwrap_or_else(now) });
                left = left.min(self.cast.random.below(20));
            }
            if delivery.is_none() {
                break;
            }
        }
        Ok(())
    }

    /// Reads some pages of each shard whose parent is finished.
    async fn iterate(&mut self) -> Result<(), Error> {
        let shards = self.client.describe_stream(&self.arn).await?.shards;
        let is_oldest = |it: &&Shard| shards.iter().all(|other| it.parent.as_ref() != Some(&other.id));
        let roots = self
            .roots
            .get_or_insert_with(|| shards.iter().filter(is_oldest).map(|it| it.id.clone()).collect())
            .clone();
        for shard in shards {
            let start = match self.saved.get(&shard.id) {
                _ if self.finished.contains(&shard.id) => continue,
                Some(last) => Start::After(last.clone()),
                None if roots.contains(&shard.id) => Start::TrimHorizon,
                None if shard.parent.is_some_and(|it| self.finished.contains(&it)) => {
                    Start::After(shard.starting)
                }
                None => continue,
            };
            let mut iterator = self.client.shard_iterator(&self.arn, &shard.id, &start).await?;
            for _ in 0..self.cast.random.between(1, 5) {
                let page = self.client.get_records(&iterator, *self.cast.random.pick(&[0, 20])).await?;
                self.process(&shard.id, &page.records).await;
                let Some(next) = page.next else {
                    self.finished.insert(shard.id);
                    break;
                };
                iterator = next;
            }
        }
        Ok(())
    }

    async fn process(&mut self, shard: &str, records: &[Record]) {
        let Some(last) = records.last() else { return };
        tracing::debug!(reader = self.cast.number, shard, first = %records[0].sequence_number, last = %last.sequence_number, "records");
        for record in records {
            let key = Key::of(self.cast.table, &record.keys).expect("records have the keys of their table");
            self.note(SessionEvent::Record(key, record.sequence_number.clone()));
        }
        self.saved.insert(shard.to_owned(), last.sequence_number.clone());
        self.cast.pause(self.pace_ms).await;
    }

    fn note(&self, event: SessionEvent) {
        self.cast.shared.history(|history| history.sessions[self.session].events.push((now(), event)));
    }
}
