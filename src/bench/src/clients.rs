//! How a bench sends calls: one task per client, in a closed or an open loop, each with its own tally. Over gRPC,
//! clients share connections, like those of one program; over HTTP/1.1 each needs its own.
//!
//! In a closed loop, a client begins a call when its previous one has ended. So a slow cluster gets fewer calls, and
//! the rate is a result. In an open loop, calls begin when they are due, and latency counts from then, as users would
//! feel it. Each client makes every n-th call; if it is busy, its next call waits, and that counts, too (`pacer`).

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use hdrhistogram::Histogram;
use prost::Message;
use tokio::task::JoinSet;
use tokio::time::Instant;
use watertable_client::{self as client, Client, Kind, Table};
use watertable_core::model::{TableName, limits::BATCH_WRITE_ITEMS_MAX};
use watertable_wire::rpc::wire::v1;

use super::{
    Error, Output,
    arguments::Arguments,
    dynamodb::{self, Connection, Dialer},
    output::progress,
    pacer::Pacer,
    requests::{Keys, Operation, Random, Template},
};

/// Pause after a failed call, so that a dead cluster is not flooded.
const ERROR_PAUSE: Duration = Duration::from_millis(10);

/// Batches in flight while a table is filled.
const FILLERS: u32 = 32;

/// Longest latency that is recorded, in microseconds.
const LATENCY_US_MAX: u64 = 300_000_000;

/// What each call does.
pub(super) enum Work {
    /// Always the same operation.
    One(Template),
    /// Puts an item whose value begins with the time; over gRPC.
    StampedPut(Template),
    /// Puts an item or reads one; `reads` of 100 calls read.
    Mixed { put: Template, get: Template, reads: u32 },
    /// Puts several items, each on its own or all together; over gRPC.
    Batch { part: Template, size: u32 },
}

/// Everything that defines a run.
pub(super) struct Plan {
    pub client: Client,
    /// Connects to the DynamoDB endpoint; `None`: the clients use gRPC.
    pub dialer: Option<Dialer>,
    pub table: TableName,
    pub keys: Keys,
    pub work: Work,
    pub clients: u32,
    /// Calls per second in an open loop; `None`: a closed loop.
    pub rate: Option<f64>,
    pub schedule: Schedule,
}

/// The times of a run.
#[derive(Clone, Copy)]
pub(super) struct Schedule {
    pub start: Instant,
    /// Calls that end earlier are not counted.
    pub measure_from: Instant,
    /// Calls that end later are not counted, and no call begins later.
    pub until: Instant,
}

impl Schedule {
    pub(super) fn starting_now(arguments: &Arguments) -> Self {
        let start = Instant::now();
        let measure_from = start + arguments.warm_up;
        Self { start, measure_from, until: measure_from + arguments.duration }
    }

    /// Records the time from a write to its `arrival`, if it was made during the measurement. `stamp`: when it was made,
    /// in nanoseconds since the start.
    pub(super) fn record_delivery(&self, delivery: &mut Histogram<u32>, stamp: u64, arrival: Instant) {
        let written = self.start + Duration::from_nanos(stamp);
        if (self.measure_from..self.until).contains(&written) {
            record(delivery, arrival.saturating_duration_since(written));
        }
    }
}

/// The results of calls.
pub(super) struct Tally {
    /// In microseconds.
    pub latency: Histogram<u32>,
    /// Calls that succeeded.
    pub calls: u64,
    /// Items read or written by them.
    pub items: u64,
    /// Bytes of the values that were written, and of the answers to reads.
    pub bytes: u64,
    /// Failed calls by kind of error, and calls that missed items.
    pub errors: BTreeMap<String, u64>,
    /// In an open loop: calls that were due but never begun.
    pub unsent: u64,
}

/// A histogram of latencies in microseconds.
pub(super) fn latencies() -> Histogram<u32> {
    Histogram::new_with_bounds(1, LATENCY_US_MAX, 3).expect("the bounds are good")
}

fn record(latency: &mut Histogram<u32>, taken: Duration) {
    latency.saturating_record((taken.as_micros() as u64).max(1));
}

impl Tally {
    pub(super) fn new() -> Self {
        Self { latency: latencies(), calls: 0, items: 0, bytes: 0, errors: BTreeMap::new(), unsent: 0 }
    }

    fn add(&mut self, other: &Self) {
        self.latency.add(&other.latency).expect("all have the same bounds");
        self.calls += other.calls;
        self.items += other.items;
        self.bytes += other.bytes;
        self.unsent += other.unsent;
        for (name, count) in &other.errors {
            *self.errors.entry(name.clone()).or_default() += count;
        }
    }

    fn error(&mut self, name: &str) {
        *self.errors.entry(name.to_owned()).or_default() += 1;
    }
}

/// Why a call failed.
#[derive(Debug)]
pub(super) struct Failure {
    pub kind: Kind,
    /// DynamoDB's name of the error; empty if no node has answered.
    pub reason: String,
}

impl Failure {
    /// The name under which it is counted.
    pub(super) fn name(&self) -> String {
        match (self.kind, self.reason.as_str()) {
            (kind, "") => kind.name().to_owned(),
            (kind @ (Kind::Invalid | Kind::Rejected | Kind::Fatal), reason) => {
                format!("{} {reason}", kind.name())
            }
            (kind @ (Kind::Unavailable | Kind::Unknown), _) => kind.name().to_owned(),
        }
    }
}

impl From<client::Error> for Failure {
    fn from(error: client::Error) -> Self {
        Self { kind: error.kind(), reason: error.reason().to_owned() }
    }
}

/// The result of one successful call.
struct Done {
    items: u64,
    bytes: u64,
    /// Whether some items did not exist or were not written.
    missing: bool,
}

impl Done {
    /// The result of a call; `items`: how many it read, if it reads.
    fn new(template: &Template, items: u64, answer_len: usize) -> Self {
        match template.operation.items_read() {
            None => Self { items: 1, bytes: template.written_len as u64, missing: false },
            Some(asked) => Self { items, bytes: answer_len as u64, missing: items < asked.into() },
        }
    }
}

impl Plan {
    /// Makes one call.
    async fn once(&self, connection: &mut Option<Connection>, random: &mut Random) -> Result<Done, Failure> {
        match &self.work {
            Work::One(template) => self.call(template, connection, random).await,
            Work::Mixed { get, reads, .. } if random.below(100) < *reads => {
                self.call(get, connection, random).await
            }
            Work::Mixed { put, .. } => self.call(put, connection, random).await,
            Work::StampedPut(put) => {
                let number = self.keys.some(random, put.operation);
                let value = self.keys.value(random, put.value_len());
                let stamp = self.schedule.start.elapsed().as_nanos() as u64;
                let body = put.fill_stamped(&self.keys.key(number), value, stamp);
                let (method, hash) = (put.operation.method(), self.keys.hash(number));
                self.client.send_prepared(method, &self.table, hash, body).await?;
                Ok(Done::new(put, 1, 0))
            }
            Work::Batch { part, size } => {
                let number = self.keys.some(random, part.operation);
                let numbers = (0..*size).map(|step| (number + step) % self.keys.count());
                if part.operation == Operation::TransactWrite {
                    return write_together(self, part, numbers, random).await;
                }
                Ok(write_batch(&self.client, &self.table, &self.keys, part, numbers, random).await?)
            }
        }
    }

    async fn call(
        &self,
        template: &Template,
        connection: &mut Option<Connection>,
        random: &mut Random,
    ) -> Result<Done, Failure> {
        let operation = template.operation;
        let number = self.keys.some(random, operation);
        let key = self.keys.key(number);
        let value = self.keys.value(random, template.value_len());
        let Some(connection) = connection else {
            let body = template.fill(&key, value);
            let (method, hash) = (operation.method(), self.keys.hash(number));
            let answer = self.client.send_prepared(method, &self.table, hash, body).await?;
            let answer_len = answer.len();
            return Ok(Done::new(template, items_of(operation, answer), answer_len));
        };
        let render = |out: &mut BytesMut| {
            template.append(&key, value, out);
        };
        let answer = connection.call(dynamodb::Call::of(operation), template.len(), render).await?;
        Ok(Done::new(template, dynamodb::items_of(operation, answer), answer.len()))
    }
}

/// The number of items in an answer.
fn items_of(operation: Operation, answer: Bytes) -> u64 {
    match operation {
        Operation::Put | Operation::Update | Operation::BatchWrite | Operation::TransactWrite => 0,
        Operation::Get => u64::from(!answer.is_empty()),
        Operation::Query => v1::QueryResponse::decode(answer).map_or(0, |answer| answer.items.len() as u64),
    }
}

/// Runs all clients of a plan until its end, and adds up their tallies. `live` counts the calls that have ended.
pub(super) async fn run(plan: Plan, live: Arc<AtomicU64>) -> Tally {
    let plan = Arc::new(plan);
    let mut clients = JoinSet::new();
    let seed = entropy();
    let Schedule { start, until, .. } = plan.schedule;
    let pacer = plan.rate.map(|rate| Arc::new(Pacer::new(start, rate, plan.clients)));
    // The pacer is cancelled when this set is dropped.
    let mut pacing = JoinSet::new();
    if let Some(pacer) = pacer.clone() {
        pacing.spawn(async move { pacer.run(until).await });
    }
    for number in 0..plan.clients {
        let seed = seed.wrapping_add(u64::from(number) << 32);
        clients.spawn(drive(plan.clone(), pacer.clone(), number, seed, live.clone()));
    }
    let mut sum = Tally::new();
    while let Some(tally) = clients.join_next().await {
        sum.add(&tally.expect("a client does not panic and is not cancelled"));
    }
    sum
}

/// Runs one client.
async fn drive(
    plan: Arc<Plan>,
    pacer: Option<Arc<Pacer>>,
    number: u32,
    seed: u64,
    live: Arc<AtomicU64>,
) -> Tally {
    let mut random = Random::new(seed);
    let mut tally = Tally::new();
    let mut connection = plan.dialer.as_ref().map(|dialer| dialer.connection(number as usize));
    let Schedule { measure_from, until, .. } = plan.schedule;
    let mut slot = 0;
    loop {
        let begun = match &pacer {
            None => Instant::now(),
            Some(pacer) => {
                let due = pacer.due(number, slot);
                slot += 1;
                if due >= until {
                    break;
                }
                pacer.begin(number, due).await
            }
        };
        if Instant::now() >= until {
            if let Some(rate) = plan.rate {
                let left = (until - begun).as_secs_f64() * rate / f64::from(plan.clients);
                tally.unsent = left.ceil() as u64;
            }
            break;
        }
        let outcome = plan.once(&mut connection, &mut random).await;
        let ended = Instant::now();
        live.fetch_add(1, Ordering::Relaxed);
        let counts = measure_from <= ended && ended < until;
        match outcome {
            Ok(done) if counts => {
                record(&mut tally.latency, ended - begun);
                tally.calls += 1;
                tally.items += done.items;
                tally.bytes += done.bytes;
                if done.missing {
                    tally.error("missing");
                }
            }
            Ok(_) => {}
            Err(failure) => {
                if counts {
                    tally.error(&failure.name());
                }
                tokio::time::sleep(ERROR_PAUSE).await;
            }
        }
    }
    tally
}

/// The request for several items; returns the hash of the first one, too.
fn joined(
    keys: &Keys,
    part: &Template,
    numbers: impl Iterator<Item = u32>,
    random: &mut Random,
) -> (Bytes, u64) {
    let mut body = BytesMut::with_capacity(part.len() * numbers.size_hint().0);
    let mut first = None;
    for number in numbers {
        first.get_or_insert(number);
        part.append(&keys.key(number), keys.value(random, part.value_len()), &mut body);
    }
    (body.freeze(), first.map_or(0, |number| keys.hash(number)))
}

/// Writes several items in a transaction. Errors: also that it was cancelled, because of another one.
async fn write_together(
    plan: &Plan,
    part: &Template,
    numbers: impl ExactSizeIterator<Item = u32>,
    random: &mut Random,
) -> Result<Done, Failure> {
    let items = numbers.len() as u64;
    let (body, hash) = joined(&plan.keys, part, numbers, random);
    let answer = plan.client.send_prepared(part.operation.method(), &plan.table, hash, body).await?;
    if !answer.is_empty() {
        return Err(Failure { kind: Kind::Rejected, reason: "TransactionCanceledException".to_owned() });
    }
    Ok(Done { items, bytes: items * part.written_len as u64, missing: false })
}

async fn write_batch(
    client: &Client,
    table: &TableName,
    keys: &Keys,
    part: &Template,
    numbers: impl ExactSizeIterator<Item = u32>,
    random: &mut Random,
) -> Result<Done, client::Error> {
    let items = numbers.len() as u64;
    let (body, hash) = joined(keys, part, numbers, random);
    let answer = client.send_prepared(part.operation.method(), table, hash, body).await?;
    let unprocessed = v1::BatchWriteItemResponse::decode(answer).map_or(0, |it| it.unprocessed.len() as u64);
    let items = items - unprocessed;
    Ok(Done { items, bytes: items * part.written_len as u64, missing: unprocessed > 0 })
}

/// Writes every key once.
pub(super) async fn fill(
    output: Output,
    client: &Client,
    table: &Table,
    keys: &Keys,
    part: Template,
) -> Result<(), Error> {
    let bar = progress(output, keys.count().into(), "filling {bar:30} {pos}/{len} {per_sec} {eta}");
    let next = AtomicU64::new(0);
    let filler = async |seed: u32| {
        let mut random = Random::new(seed.into());
        loop {
            let step = BATCH_WRITE_ITEMS_MAX as u64;
            let first = next.fetch_add(step, Ordering::Relaxed);
            if first >= keys.count().into() {
                return Ok::<(), Error>(());
            }
            let numbers = first as u32..(first + step).min(keys.count().into()) as u32;
            let mut attempts = 0;
            loop {
                let done = write_batch(client, &table.name, keys, &part, numbers.clone(), &mut random).await;
                match done {
                    Ok(done) if !done.missing => break,
                    Ok(_) | Err(client::Error::Unknown(_) | client::Error::Unavailable(_))
                        if attempts < 100 =>
                    {
                        attempts += 1;
                        tokio::time::sleep(ERROR_PAUSE).await;
                    }
                    Ok(_) => return Err(Error::Negative("the table could not be filled".into())),
                    Err(error) => return Err(error.into()),
                }
            }
            bar.inc(u64::from(numbers.end - numbers.start));
        }
    };
    futures::future::try_join_all((0..FILLERS).map(filler)).await?;
    bar.finish_and_clear();
    Ok(())
}

/// A random number from the operating system.
pub(super) fn entropy() -> u64 {
    use std::hash::{BuildHasher, Hasher};
    std::hash::RandomState::new().build_hasher().finish()
}
