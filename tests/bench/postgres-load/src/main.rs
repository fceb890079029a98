//! Loads PostgreSQL as `watertable bench` loads Watertable. `tests/bench/postgres` prepares the table and runs this.
//!
//! So that neither system is favoured, both programs run one task per client on one thread, share the pacer of the open
//! loop, and count the same calls: those that end during the measurement. The report is a subset of `watertable bench`'s.
//! The first failed call ends this program with exit code 1.

mod connection;
#[path = "../../../../src/bench/src/pacer.rs"]
mod pacer;

use std::{
    hash::{BuildHasher, RandomState},
    io::{self, Write},
    process::ExitCode,
    sync::Arc,
    time::Duration,
};

use clap::{Parser, ValueEnum};
use futures::future::try_join_all;
use hdrhistogram::Histogram;
use serde_json::{Value, json};
use tokio::{task::JoinSet, time::Instant};

use crate::{connection::Connection, pacer::Pacer};

const UPSERT: &str =
    "INSERT INTO items VALUES ($1, $2) ON CONFLICT (id) DO UPDATE SET value = excluded.value";
const SELECT: &str = "SELECT id, value FROM items WHERE id = $1";
const PUBLICATION: &str = "changes";
const VALUE_BYTES: usize = 1024;
/// A value begins with the time of its write: nanoseconds since the start, in this many decimal digits.
const STAMP_BYTES: usize = 20;
/// How long the reader waits for the last changes after the measurement.
const LINGER: Duration = Duration::from_secs(1);
const LATENCY_US_MAX: u64 = 300_000_000;

#[derive(Clone, Copy, PartialEq, ValueEnum)]
enum Work {
    /// Upsert rows with random keys
    Put,
    /// Read rows with random keys
    Get,
    /// Upsert rows, and measure the time until a reader of logical replication has each
    Latency,
}

/// Measures a PostgreSQL on 127.0.0.1, and prints a JSON report
#[derive(Parser)]
struct Arguments {
    work: Work,
    /// Port of the primary
    #[arg(long)]
    port: u16,
    /// Number of connections, each with one call at a time
    #[arg(long, value_parser = clap::value_parser!(u32).range(1..))]
    clients: u32,
    /// Calls per second, started on a fixed schedule (open loop)
    #[arg(long, value_parser = clap::value_parser!(u32).range(1..))]
    rate: Option<u32>,
    /// Number of rows in the table; a key is `k` and the row's number in 16 hexadecimal digits
    #[arg(long, value_parser = clap::value_parser!(u64).range(1..))]
    keys: u64,
    /// How long to run before measuring
    #[arg(long)]
    warm_up_ms: u64,
    /// How long to measure
    #[arg(long, value_parser = clap::value_parser!(u64).range(1..))]
    duration_ms: u64,
}

/// What the tasks of a run share.
struct Plan {
    work: Work,
    keys: u64,
    /// `None`: a closed loop.
    pacer: Option<Pacer>,
    start: Instant,
    measure_from: Instant,
    until: Instant,
}

impl Plan {
    fn starting_now(arguments: &Arguments) -> Self {
        let start = Instant::now();
        let measure_from = start + Duration::from_millis(arguments.warm_up_ms);
        let until = measure_from + Duration::from_millis(arguments.duration_ms);
        let pacer = arguments.rate.map(|rate| Pacer::new(start, rate.into(), arguments.clients));
        Self { work: arguments.work, keys: arguments.keys, pacer, start, measure_from, until }
    }

    fn is_measured(&self, time: Instant) -> bool {
        (self.measure_from..self.until).contains(&time)
    }
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> ExitCode {
    match run(&Arguments::parse()).await {
        Ok(report) => {
            println!("{report}");
            ExitCode::SUCCESS
        }
        Err(error) => {
            eprintln!("error: {error}");
            ExitCode::FAILURE
        }
    }
}

async fn run(arguments: &Arguments) -> io::Result<Value> {
    let statement = if arguments.work == Work::Get { SELECT } else { UPSERT };
    let connecting = (0..arguments.clients).map(|_| Connection::prepare(arguments.port, statement));
    let connections = try_join_all(connecting).await?;
    let subscription = match arguments.work {
        Work::Latency => Some(Connection::subscribe(arguments.port, PUBLICATION).await?),
        Work::Put | Work::Get => None,
    };

    let plan = Arc::new(Plan::starting_now(arguments));
    // The pacer is cancelled when this set is dropped.
    let mut pacing = JoinSet::new();
    pacing.spawn(pace(plan.clone()));
    let mut reading = JoinSet::new();
    if let Some(subscription) = subscription {
        reading.spawn(read_changes(plan.clone(), subscription));
    }
    let mut clients = JoinSet::new();
    for (number, connection) in (0..).zip(connections) {
        clients.spawn(drive(plan.clone(), number, connection));
    }
    let mut latency = latencies();
    while let Some(client_latency) = clients.join_next().await {
        latency.add(client_latency??).expect("all histograms have the same bounds");
    }

    let seconds = (plan.until - plan.measure_from).as_secs_f64();
    let mut report = json!({
        "operations": latency.len(),
        "operationsPerSecond": latency.len() as f64 / seconds,
        "latencyMs": quantiles(&latency),
    });
    if let Some(delivery) = reading.join_next().await {
        let delivery = delivery??;
        report["changeToSubscriberMs"] = quantiles(&delivery);
        report["delivered"] = json!(delivery.len());
    }
    Ok(report)
}

async fn pace(plan: Arc<Plan>) {
    if let Some(pacer) = &plan.pacer {
        pacer.run(plan.until).await;
    }
}

/// Runs one client. Returns the latencies of its calls.
async fn drive(plan: Arc<Plan>, number: u32, mut connection: Connection) -> io::Result<Histogram<u32>> {
    // A hash with a random key serves as the source of random numbers.
    let hasher = RandomState::new();
    // PostgreSQL does not compress rows of this size, so the letters need not change between writes.
    let mut value: Vec<u8> = (0..VALUE_BYTES).map(|at| b'a' + (hasher.hash_one(at) % 26) as u8).collect();
    let mut latency = latencies();
    for slot in 0.. {
        let begun = match &plan.pacer {
            None => Instant::now(),
            Some(pacer) => {
                let due = pacer.due(number, slot);
                if due >= plan.until {
                    break;
                }
                pacer.begin(number, due).await
            }
        };
        if Instant::now() >= plan.until {
            break;
        }
        let key = format!("k{:016x}", hasher.hash_one(slot) % plan.keys);
        if plan.work == Work::Get {
            if connection.execute(&[key.as_bytes()]).await? != 1 {
                return Err(io::Error::other(format!("the table has no row {key}; fill it first")));
            }
        } else {
            let stamp = plan.start.elapsed().as_nanos();
            write!(&mut value[..STAMP_BYTES], "{stamp:0STAMP_BYTES$}")?;
            connection.execute(&[key.as_bytes(), &value]).await?;
        }
        let ended = Instant::now();
        if plan.is_measured(ended) {
            record(&mut latency, ended - begun);
        }
    }
    Ok(latency)
}

/// Returns the time from write to arrival of each change that was written during the measurement.
async fn read_changes(plan: Arc<Plan>, mut subscription: Connection) -> io::Result<Histogram<u32>> {
    let mut delivery = latencies();
    while let Ok(change) = tokio::time::timeout_at(plan.until + LINGER, subscription.next_change()).await {
        let arrival = Instant::now();
        let stamp = stamp_of(&change?).ok_or_else(|| io::Error::other("a changed row has no time stamp"))?;
        let written = plan.start + stamp;
        if plan.is_measured(written) {
            record(&mut delivery, arrival - written);
        }
    }
    Ok(delivery)
}

fn stamp_of(change: &[u8]) -> Option<Duration> {
    let value = change.last_chunk::<VALUE_BYTES>()?;
    let digits = str::from_utf8(&value[..STAMP_BYTES]).ok()?;
    digits.parse().ok().map(Duration::from_nanos)
}

/// A histogram of latencies in microseconds.
fn latencies() -> Histogram<u32> {
    Histogram::new_with_bounds(1, LATENCY_US_MAX, 3).expect("the bounds are valid")
}

fn record(latency: &mut Histogram<u32>, taken: Duration) {
    latency.saturating_record((taken.as_micros() as u64).max(1));
}

fn quantiles(latency: &Histogram<u32>) -> Value {
    let milliseconds = |quantile| latency.value_at_quantile(quantile) as f64 / 1000.0;
    json!({ "p50": milliseconds(0.5), "p99": milliseconds(0.99) })
}
