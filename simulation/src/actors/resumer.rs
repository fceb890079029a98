//! Follows whole streams as programs do: it stops for a moment or for longer than the retention, and resumes from what it
//! has saved.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use watertable_client::{Client, Delivery, Error, Record, SequenceNumber, Shard, Start};

use super::{
    Cast,
    iterators::{Iterators, is_trimmed},
    reader::began,
    session::SessionLog,
};
use crate::{
    actors::stage::{Active, now},
    history::{EPOCH_MS, Micros, Position, SessionEvent},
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

/// What outlasts the programs of an actor.
struct Resumer {
    cast: Cast,
    client: Client,
    iterators: Iterators,
    pace_ms: u64,
    /// Keeps the run waiting until the actor has the program that lasts to the end.
    active: Option<Active>,
}

/// A program that follows one stream from one start.
struct Program<'a> {
    resumer: &'a mut Resumer,
    session: SessionLog,
    start: Start,
    saves: Saves,
    saved: BTreeMap<String, SequenceNumber>,
    /// By when the meaning of its start was fixed, if that stays so.
    fixed: Option<Micros>,
    /// The shards that its iterators begin at the trim horizon, with their starting numbers: the oldest that it first saw.
    roots: Option<BTreeMap<String, SequenceNumber>>,
    /// The shards that its iterators have read to their ends.
    finished: BTreeSet<String>,
    /// The next iterators of some other shards.
    kept: BTreeMap<String, String>,
}

/// How a program has stopped reading.
#[derive(PartialEq, Eq)]
enum Stop {
    Resumable,
    /// It was told of a gap or that the stream is gone, or it has found a gap.
    Final,
}

/// Runs one program after another, each until it is told of a gap or is replaced. The last one lasts until the run is over.
pub async fn follow(cast: Cast, active: Active, pace_ms: u64, absence_ms: u64) {
    let client = cast.shared.client(cast.seed);
    let iterators = Iterators::new(&cast.shared, cast.seed);
    let mut resumer = Resumer { cast, client, iterators, pace_ms, active: Some(active) };
    while resumer.active.is_some() {
        resumer.cast.pause(pace_ms.max(20)).await;
        let has_faults = resumer.cast.goes_on();
        match Program::new(&mut resumer) {
            Some(mut program) => program.live(absence_ms).await,
            None if has_faults => {}
            None => return,
        }
    }
}

impl<'a> Program<'a> {
    /// `None`: the table has had no stream yet.
    fn new(resumer: &'a mut Resumer) -> Option<Self> {
        let random = &mut resumer.cast.random;
        let saves = *random.pick(&[
            Saves::Positions,
            Saves::Positions,
            Saves::Records,
            Saves::Records,
            Saves::Checkpoints,
        ]);
        let start = match random.below(3) {
            0 if saves != Saves::Checkpoints => Start::Latest,
            1 if saves != Saves::Checkpoints => Start::AtTimestamp(EPOCH_MS + random.below(now() / 1_000)),
            _ => Start::TrimHorizon,
        };
        let session = SessionLog::begin(&resumer.cast, began(&start, now(), now()))?;
        tracing::debug!(reader = resumer.cast.number, ?saves, "what a program saves");
        let (saved, fixed, roots, finished, kept) = Default::default();
        Some(Self { resumer, session, start, saves, saved, fixed, roots, finished, kept })
    }

    fn goes_on(&mut self) -> bool {
        self.session.goes_on(&mut self.resumer.active)
    }

    /// Alternates between reading and being disconnected.
    async fn live(&mut self, absence_ms: u64) {
        while self.goes_on() && self.run().await == Stop::Resumable {
            let cast = &mut self.resumer.cast;
            if !cast.goes_on() {
                cast.pause_or_poll(0).await;
            } else if cast.random.percent(10) {
                return;
            } else {
                cast.stay_away(absence_ms).await;
            }
        }
    }

    /// Reads for a while.
    async fn run(&mut self) -> Stop {
        let read =
            if self.saves == Saves::Checkpoints { self.iterate().await } else { self.subscribe().await };
        read.unwrap_or_else(|error| {
            self.session.note_error(&error);
            if is_trimmed(&error) && self.saves != Saves::Checkpoints {
                self.session.note(SessionEvent::Gap);
            }
            if is_trimmed(&error) || error.is_not_found() { Stop::Final } else { Stop::Resumable }
        })
    }

    /// Subscribes for some deliveries. A subscription that is open when the faults end stays open.
    async fn subscribe(&mut self) -> Result<Stop, Error> {
        tracing::debug!(reader = self.resumer.cast.number, saved = ?self.saved, "a session subscribes");
        let asked = now();
        self.session.note(SessionEvent::Subscribed);
        let subscribing =
            self.resumer.client.subscribe(&self.session.arn, self.start.clone(), self.saved.clone());
        let mut subscription = subscribing.await?;
        let wait = self.resumer.cast.shared.plan().scaled(WAIT);
        let mut left: u64 = *self.resumer.cast.random.pick(&[3, 30, 300]);
        let mut first_response = None;
        let mut has_caught_up = false;
        while self.goes_on() && (left > 0 || self.resumer.active.is_none()) {
            left = left.saturating_sub(1);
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
                if !matches!(self.start, Start::TrimHorizon) {
                    self.fixed.get_or_insert(responded);
                } else if subscription.caught_up() {
                    self.fixed.get_or_insert(now());
                }
            }
            if !has_caught_up && (subscription.caught_up() || delivery.is_none()) {
                has_caught_up = true;
                self.session.note(SessionEvent::CaughtUp { asked, fixed: self.fixed.unwrap_or_else(now) });
                left = left.min(self.resumer.cast.random.below(20));
            }
            if delivery.is_none() {
                // The stream is off, and was read to its end. After the faults, that is the program's end, too.
                self.goes_on();
                return Ok(if self.resumer.active.is_none() { Stop::Final } else { Stop::Resumable });
            }
        }
        Ok(Stop::Resumable)
    }

    /// Reads some pages of each shard whose parent is finished.
    async fn iterate(&mut self) -> Result<Stop, Error> {
        let shards = self.resumer.iterators.shards(&self.session.arn).await?;
        let is_listed = |id: &String| shards.iter().any(|shard| shard.id == *id);
        let is_oldest = |shard: &&Shard| !shard.parent.as_ref().is_some_and(is_listed);
        let oldest =
            || shards.iter().filter(is_oldest).map(|shard| (shard.id.clone(), shard.starting.clone()));
        let roots = self.roots.get_or_insert_with(|| oldest().collect()).clone();
        let unlisted = self.saved.keys().filter(|id| !self.finished.contains(*id) && !is_listed(id));
        for shard in Vec::from_iter(unlisted.cloned()) {
            self.finish_unlisted(&shard).await?;
        }
        for shard in &shards {
            match &shard.parent {
                _ if self.finished.contains(&shard.id) => continue,
                _ if self.saved.contains_key(&shard.id) || roots.contains_key(&shard.id) => {}
                Some(parent) if self.finished.contains(parent) => {
                    self.saved.insert(shard.id.clone(), shard.starting.clone());
                }
                Some(parent) if is_listed(parent) || self.saved.contains_key(parent) => continue,
                Some(parent) => {
                    self.session.note(SessionEvent::Orphaned(parent.clone()));
                    return Ok(Stop::Final);
                }
                // A first shard that was not open yet when the program began.
                None => {
                    drop(self.roots.get_or_insert_default().insert(shard.id.clone(), shard.starting.clone()))
                }
            }
            self.read_pages(&shard.id).await?;
        }
        Ok(Stop::Resumable)
    }

    async fn read_pages(&mut self, shard: &str) -> Result<(), Error> {
        for _ in 0..self.resumer.cast.random.between(1, 5) {
            self.read_page(None, shard).await?;
            if self.finished.contains(shard) {
                break;
            }
        }
        if self.resumer.cast.random.percent(50) {
            self.kept.remove(shard);
        }
        Ok(())
    }

    /// Reads on in a shard that is no longer listed. It stays with one node, whose list then says what the node knew.
    async fn finish_unlisted(&mut self, shard: &str) -> Result<(), Error> {
        let cast = &mut self.resumer.cast;
        let node = cast.random.below(cast.shared.plan().nodes as u64) as usize;
        let mut of_node = self.resumer.iterators.of_node(node, cast.random.next());
        let listed = of_node.shards(&self.session.arn).await?.into_iter().map(|shard| shard.id).collect();
        let after = self.saved[shard].clone();
        self.read_page(Some(&mut of_node), shard).await?;
        if self.finished.contains(shard) && self.saved[shard] == after {
            self.session.note(SessionEvent::Ended(Position { shard: shard.to_owned(), after }, listed));
        }
        Ok(())
    }

    /// Reads a page of a shard: with the iterator that it has kept, or else from what it has saved. `through`: another client
    /// than the actor's own.
    async fn read_page(&mut self, through: Option<&mut Iterators>, shard: &str) -> Result<(), Error> {
        let after = self.saved.get(shard).cloned();
        let kept = self.kept.remove(shard);
        let limit = *self.resumer.cast.random.pick(&[0, 20]);
        let start = after.clone().map_or(Start::TrimHorizon, Start::After);
        let iterators = through.unwrap_or(&mut self.resumer.iterators);
        let page = async {
            let iterator = match kept {
                Some(kept) => kept,
                None => iterators.iterator(&self.session.arn, shard, &start).await?,
            };
            iterators.records(&iterator, limit).await
        };
        let page = page.await.inspect_err(|error| {
            let of_root = || self.roots.as_ref()?.get(shard).cloned();
            if let Some(after) = after.or_else(of_root).filter(|_| is_trimmed(error)) {
                self.session.note(SessionEvent::Refused(Position { shard: shard.to_owned(), after }));
            }
        })?;
        self.process(shard, &page.records).await;
        match page.next {
            Some(next) => drop(self.kept.insert(shard.to_owned(), next)),
            None => drop(self.finished.insert(shard.to_owned())),
        }
        Ok(())
    }

    async fn process(&mut self, shard: &str, records: &[Record]) {
        let Some((first, last)) = records.first().zip(records.last()) else { return };
        let cast = &mut self.resumer.cast;
        tracing::debug!(reader = cast.number, shard, first = %first.sequence_number, last = %last.sequence_number, "records");
        self.session.note_records(records);
        self.saved.insert(shard.to_owned(), last.sequence_number.clone());
        if cast.goes_on() {
            cast.pause(self.resumer.pace_ms).await;
        }
    }
}
