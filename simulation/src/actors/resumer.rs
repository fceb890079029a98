//! Follows whole streams as programs do: it stops for a moment or for longer than the retention, and resumes from what it
//! has saved.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use watertable_client::{Client, Delivery, Error, Options, Record, SequenceNumber, Shard, Start};

use super::{Cast, reader::began};
use crate::{
    actors::stage::now,
    history::{EPOCH_MS, Key, Micros, Position, Session, SessionEvent},
    world::{machine::address, network::Network},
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
    /// The next iterators of some other shards.
    iterators: BTreeMap<String, String>,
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
        let (saved, fixed, roots, finished, iterators) = Default::default();
        Self { cast, client, pace_ms, arn, start, saves, session, saved, fixed, roots, finished, iterators }
    }

    /// Reads for a while. Returns whether it can be resumed.
    async fn run(&mut self) -> bool {
        let read =
            if self.saves == Saves::Checkpoints { self.iterate().await } else { self.subscribe().await };
        let Err(error) = read else { return self.cast.goes_on() };
        tracing::debug!(reader = self.cast.number, %error, "a session is interrupted");
        if is_trimmed(&error) && self.saves != Saves::Checkpoints {
            self.note(SessionEvent::Gap);
        }
        !is_trimmed(&error) && !error.is_not_found() && self.cast.goes_on()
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
        let is_stranded =
            |id: &&String| !self.finished.contains(*id) && shards.iter().all(|it| it.id != **id);
        for shard in Vec::from_iter(self.saved.keys().filter(is_stranded).cloned()) {
            self.finish_unlisted(&shard).await?;
        }
        for shard in shards {
            match self.saved.get(&shard.id) {
                _ if self.finished.contains(&shard.id) => continue,
                Some(_) => {}
                None if roots.contains(&shard.id) => {}
                None if shard.parent.is_some_and(|it| self.finished.contains(&it)) => {
                    self.saved.insert(shard.id.clone(), shard.starting);
                }
                None => continue,
            }
            for _ in 0..self.cast.random.between(1, 5) {
                self.read_page(self.client, &shard.id).await?;
                if self.finished.contains(&shard.id) {
                    break;
                }
            }
            if self.cast.random.percent(50) {
                self.iterators.remove(&shard.id);
            }
        }
        Ok(())
    }

    /// Reads on in a shard that is no longer listed. It stays with one node, whose list then says what the node knew.
    async fn finish_unlisted(&mut self, shard: &str) -> Result<(), Error> {
        let node = self.cast.random.below(self.cast.shared.plan().nodes as u64) as usize;
        let options = Options { seed: Some(self.cast.random.next()), ..Options::default() };
        let client = Client::connect_over(Arc::new(Network), vec![address(node)], options);
        let client = client.expect("the address is good");
        let listed = client.describe_stream(&self.arn).await?.shards.into_iter().map(|it| it.id).collect();
        let after = self.saved[shard].clone();
        self.read_page(&client, shard).await?;
        if self.finished.contains(shard) && self.saved[shard] == after {
            self.note(SessionEvent::Ended(Position { shard: shard.to_owned(), after }, listed));
        }
        Ok(())
    }

    /// Reads a page of a shard: with the iterator that it has kept, or else from what it has saved.
    async fn read_page(&mut self, client: &Client, shard: &str) -> Result<(), Error> {
        let after = self.saved.get(shard).cloned();
        let kept = self.iterators.remove(shard);
        let limit = *self.cast.random.pick(&[0, 20]);
        let start = after.clone().map_or(Start::TrimHorizon, Start::After);
        let page = async {
            let iterator = match kept {
                Some(kept) => kept,
                None => client.shard_iterator(&self.arn, shard, &start).await?,
            };
            client.get_records(&iterator, limit).await
        };
        let page = page.await.inspect_err(|error| {
            if let Some(after) = after.filter(|_| is_trimmed(error)) {
                self.note(SessionEvent::Refused(Position { shard: shard.to_owned(), after }));
            }
        })?;
        self.process(shard, &page.records).await;
        match page.next {
            Some(next) => drop(self.iterators.insert(shard.to_owned(), next)),
            None => drop(self.finished.insert(shard.to_owned())),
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

fn is_trimmed(error: &Error) -> bool {
    error.reason() == "TrimmedDataAccessException"
}
