//! Reads streams with iterators of all types.

use watertable_client::{Error, Record, RecordsPage, SequenceNumber, Start};

use super::{
    Cast,
    iterators::{Iterators, is_trimmed},
};
use crate::{
    actors::stage::{Active, Asked, Stage, now},
    history::{Age, Began, EPOCH_MS, Empty, Micros, Protocol, Reading},
};

struct Reader {
    cast: Cast,
    iterators: Iterators,
    pace_ms: u64,
    /// Keeps the run waiting until the reader has the iterator that lasts to the end, or needs none.
    active: Option<Active>,
}

/// Reads the streams of a table, shard by shard. The last iterator lasts until the run is over.
pub async fn read(cast: Cast, active: Active, pace_ms: u64) {
    let iterators = Iterators::new(&cast.shared, cast.seed);
    let mut reader = Reader { cast, iterators, pace_ms, active: Some(active) };
    while reader.active.is_some() {
        reader.cast.pause(pace_ms).await;
        // A refusal is an answer, too. Only a cluster that does not respond makes the reader try again after the faults.
        let is_answered = !matches!(
            reader.read_any_shard().await,
            Err(Error::Unavailable(_) | Error::Unknown(_) | Error::Fatal(_))
        );
        if is_answered && !reader.cast.goes_on() {
            reader.active = None;
        }
    }
}

impl Reader {
    async fn read_any_shard(&mut self) -> Result<(), Error> {
        let table = self.cast.table;
        let arns: Vec<String> = self.cast.shared.history(|history| {
            history.tables[table].streams.iter().map(|stream| stream.arn.clone()).collect()
        });
        if arns.is_empty() {
            return Ok(());
        }
        let arn = self.cast.random.pick(&arns).clone();
        let listed = self.iterators.shards(&arn).await;
        self.note_asked("a description", &arn, Age::Unknown, &listed);
        let shards = listed?;
        if shards.is_empty() {
            return Ok(());
        }
        let shard = self.cast.random.pick(&shards).id.clone();
        let (start, age) = self.any_start(&arn, &shard);
        let asked = now();
        let iterator = self.iterators.iterator(&arn, &shard, &start).await;
        let place = if let Start::AtTimestamp(at_ms) = start { Age::Time(at_ms, asked) } else { age };
        self.note_asked("an iterator", &arn, place, &iterator);
        let reading = begin(&self.cast, &arn, &shard, began(&start, asked, now()), self.iterators.protocol());
        let read = match iterator {
            Ok(iterator) => self.read_pages(reading, &arn, iterator, age).await,
            Err(error) => Err(error),
        };
        if let Err(error) = &read {
            self.note_end(reading, error);
        }
        read
    }

    /// Reads some pages; after the faults, all. Errors: the refusal that ends the reading.
    async fn read_pages(
        &mut self,
        reading: usize,
        arn: &str,
        mut iterator: String,
        mut age: Age,
    ) -> Result<(), Error> {
        let mut pages_left = self.cast.random.between(1, 60);
        while self.cast.shared.stage() < Stage::Judged {
            let is_last = !self.cast.goes_on();
            if is_last && self.active.take().is_some() {
                self.cast.shared.history(|history| history.readings[reading].lasts = true);
            }
            if !is_last && pages_left == 0 {
                break;
            }
            pages_left = pages_left.saturating_sub(1);
            let limit = if is_last { 0 } else { *self.cast.random.pick(&[0, 1, 3, 100]) };
            let asked = now();
            let page = self.iterators.records(&iterator, limit).await;
            self.note_asked("a page", arn, age, &page);
            match page {
                Ok(page) => {
                    age = match (page.records.last(), age) {
                        (Some(record), _) => Age::Of(record.created_ms),
                        (None, Age::Of(created_ms)) => Age::Of(created_ms),
                        (None, Age::Unknown | Age::Oldest | Age::Time(..)) => Age::Unknown,
                    };
                    let Some(next) = self.note_page(reading, asked, page) else { break };
                    iterator = next;
                }
                Err(error @ (Error::Invalid(_) | Error::Rejected(_))) => return Err(error),
                Err(error) => tracing::debug!(reader = self.cast.number, %error, "a page was not read"),
            }
            self.cast.pause_or_poll(self.pace_ms).await;
        }
        Ok(())
    }

    /// Notes a page. Returns the next iterator.
    fn note_page(&self, reading: usize, asked: Micros, page: RecordsPage) -> Option<String> {
        let is_empty = page.records.is_empty();
        note(&self.cast, reading, page.records);
        self.cast.shared.history(|history| {
            let reading = &mut history.readings[reading];
            reading.ended = page.next.is_none().then(now);
            if is_empty && page.next.is_some() {
                let seen = reading.records.len();
                reading.empties.push(Empty { asked, answered: now(), seen });
            }
        });
        page.next
    }

    /// Notes that a reading ends with an error. `true_gaps` judges a gap, and `given_out` any other refusal.
    fn note_end(&self, reading: usize, error: &Error) {
        self.cast.shared.history(|history| {
            let reading = &mut history.readings[reading];
            reading.refused = is_trimmed(error).then(now);
            reading.lasts &= is_trimmed(error);
        });
    }

    /// Notes the answer to a request for a stream or for a place in it.
    fn note_asked<T>(&self, what: &str, arn: &str, age: Age, answer: &Result<T, Error>) {
        let asked = Asked { client: self.cast.number, what, table: self.cast.table, arn: Some(arn), age };
        self.cast.shared.note_asked(asked, answer.as_ref().map(drop));
    }

    /// Chooses a start. Also returns what is known about the age of the records there.
    fn any_start(&mut self, arn: &str, shard: &str) -> (Start, Age) {
        let known = self.cast.shared.history(|history| {
            let readings =
                history.readings.iter().filter(|reading| reading.arn == arn && reading.shard == shard);
            let numbers = readings.flat_map(|reading| reading.records.iter());
            let known = numbers.map(|(_, record)| (record.sequence_number.clone(), record.created_ms));
            known.collect::<Vec<(SequenceNumber, u64)>>()
        });
        let has_times = self.iterators.protocol() == Protocol::Grpc;
        let random = &mut self.cast.random;
        let start = match random.below(10) {
            0..2 => Start::Latest,
            2 if has_times && !known.is_empty() => Start::AtTimestamp(random.pick(&known).1),
            2..4 if has_times => Start::AtTimestamp(EPOCH_MS + random.between(0, now() / 1_000 + 1_000)),
            chosen @ 2..6 if !known.is_empty() => {
                let (number, created_ms) = random.pick(&known).clone();
                let start = if chosen % 2 == 0 { Start::At(number) } else { Start::After(number) };
                return (start, Age::Of(created_ms));
            }
            _ => return (Start::TrimHorizon, Age::Oldest),
        };
        (start, Age::Unknown)
    }
}

/// The start of a reading as the history describes it. The iterator was requested and answered at these times.
pub fn began(start: &Start, asked: Micros, answered: Micros) -> Began {
    match start {
        Start::TrimHorizon => Began::Horizon,
        Start::Latest => Began::Latest(asked, answered),
        Start::AtTimestamp(at_ms) => Began::Timestamp(*at_ms, asked),
        Start::At(number) => Began::At(number.clone()),
        Start::After(number) => Began::After(number.clone()),
    }
}

/// Notes a new reading. Returns its index in `History::readings`.
pub fn begin(cast: &Cast, arn: &str, shard: &str, began: Began, protocol: Protocol) -> usize {
    tracing::debug!(reader = cast.number, shard, ?began, ?protocol, "a reading begins");
    let reading = Reading { protocol, ..Reading::new(cast.number, arn, shard, began) };
    cast.shared.history(|history| {
        history.readings.push(reading);
        history.readings.len() - 1
    })
}

/// Notes records and their arrival time.
pub fn note(cast: &Cast, reading: usize, records: Vec<Record>) {
    let came = now();
    tracing::debug!(reader = cast.number, count = records.len(), "records");
    cast.shared.history(|history| {
        history.readings[reading].records.extend(records.into_iter().map(|record| (came, record)));
    });
}
