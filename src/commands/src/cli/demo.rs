//! `demo`: a `users` table on three nodes, and a trigger whose function receives every change although a node is killed.
//!
//! The nodes, the trigger and the HTTP function are real. They all run in this process, on loopback, so that the demo
//! needs nothing but the program. This file has the sequence of steps; [`verdict`] decides whether the run has passed.

mod cluster;
mod data;
mod function;
mod output;
mod reader;
mod verdict;
mod writers;

use std::time::Duration;

use tokio::time::{Instant, sleep, sleep_until, timeout};
use watertable_client::{Client, Table};
use watertable_core::model::id::NodeId;

use self::{
    cluster::Cluster,
    data::{PARTITIONS, USERS},
    function::Function,
    output::{Printer, seconds},
    reader::StreamReader,
    verdict::Verdict,
    writers::Writers,
};
use super::{Error, Output, node::signals::Signals, time, verify::scan};

/// The arguments.
#[derive(Debug, clap::Args)]
#[command(
    after_help = "Examples:\n  watertable demo --duration 1m\n  watertable demo --keep\n  watertable demo --output json"
)]
pub(super) struct Arguments {
    /// How long to write. A node is killed after a third of this time, and restarted after two thirds.
    #[arg(long, value_parser = time::parse_duration, default_value = "20s", value_name = "DURATION")]
    duration: Duration,
    /// Afterwards, keep the cluster, the trigger and slow writes running until Ctrl+C. Uses port 8000 if it is free.
    #[arg(long)]
    keep: bool,
}

/// A writer's pause between two writes.
const WRITE_INTERVAL: Duration = Duration::from_millis(10);
/// The pause with `--keep` after the verdict: long enough for a person to follow the changes in the console.
const SLOW_WRITE_INTERVAL: Duration = Duration::from_millis(1500);
/// How often one of the changes that the function receives is printed.
const SAMPLE_INTERVAL: Duration = Duration::from_secs(1);
/// How often the verdict is computed while the last changes are on their way.
const VERDICT_INTERVAL: Duration = Duration::from_secs(1);
/// How long the demo waits for any one condition.
const STEP_TIMEOUT: Duration = Duration::from_secs(30);
const POLL_INTERVAL: Duration = Duration::from_millis(20);

pub(super) async fn run(output: Output, arguments: Arguments) -> Result<(), Error> {
    // Listen before the data directory exists, so that no signal can leave it behind.
    let mut signals = Signals::listen();
    let mut cluster = Cluster::new()?;
    let printer = Printer::new(output);
    let outcome = tokio::select! {
        outcome = run_steps(&printer, &mut cluster, &arguments) => outcome,
        () = signals.next() => {
            // With `--keep`, a signal is the normal way to end.
            if arguments.keep { Ok(()) } else { Err(Error::Negative("interrupted".to_owned())) }
        }
    };
    printer.clear_progress();
    cluster.stop().await;
    outcome
}

async fn run_steps(printer: &Printer, cluster: &mut Cluster, arguments: &Arguments) -> Result<(), Error> {
    printer.step("Starting three nodes in this process.");
    cluster.start(arguments.keep).await?;
    printer.step(&format!("The cluster is ready: {}.", cluster.describe()));

    let demo = Demo::set_up(printer, cluster.client()?).await?;
    let verdict = demo.write_and_verify(cluster, arguments.duration).await?;

    let is_kept = arguments.keep && verdict.failure().is_none();
    let printed = printer.result(&verdict, is_kept.then(|| cluster.first_address()));
    // A failed verdict decides the exit code, even if nobody reads the output any more.
    if let Some(failure) = verdict.failure() {
        return Err(Error::Negative(failure.to_owned()));
    }
    printed?;

    if is_kept {
        // This runs for an unlimited time, so nothing may be recorded for each change.
        demo.function.stop_recording();
        demo.writers.run(SLOW_WRITE_INTERVAL, std::future::pending::<()>()).await;
    }
    Ok(())
}

/// The table, with its writers and its trigger.
struct Demo<'a> {
    printer: &'a Printer,
    client: Client,
    table: Table,
    function: Function,
    trigger_id: String,
    writers: Writers,
}

impl<'a> Demo<'a> {
    async fn set_up(printer: &'a Printer, client: Client) -> Result<Self, Error> {
        client.create_table(&data::new_table()).await?;
        let table = client.wait_active(&data::table_name(), STEP_TIMEOUT).await?;
        let partitions = table.partitions.len();
        let replicas = table.partitions.first().map_or(0, |partition| partition.replicas.len());
        printer.step(&format!(
            "Created the table \"{}\" with a stream: {partitions} partitions, {replicas} replicas of each.",
            table.name
        ));

        // The trigger exists before the first write, so its function must receive the whole stream.
        let function = Function::start().await?;
        let trigger_id = client.create_trigger(&function.new_trigger(&table.name)).await?.trigger_id;
        printer
            .step(&format!("Created a trigger that sends every change to a function at {}.", function.url()));

        let writers = Writers::new(&client, &table);
        Ok(Self { printer, client, table, function, trigger_id, writers })
    }

    /// Writes during the split, the kill and the restart. Then compares the table, the stream and the function's calls.
    async fn write_and_verify(&self, cluster: &mut Cluster, duration: Duration) -> Result<Verdict, Error> {
        let mut reader = StreamReader::subscribe(&self.client, &self.table).await?;
        self.writers.sign_up_all().await?;
        self.printer.step(&format!(
            "{USERS} users have signed up, and their accounts keep changing. A sample of what the function receives:"
        ));
        let disruptions = async {
            tokio::select! {
                outcome = self.disrupt(cluster, duration) => outcome,
                error = reader.follow() => Err(error),
                () = self.print_samples() => unreachable!("samples are printed for ever"),
            }
        };
        self.writers.run(WRITE_INTERVAL, disruptions).await?;
        self.printer
            .step("The writes have stopped. Comparing the table, its stream and what the function received.");
        self.verify(&mut reader).await
    }

    /// Splits the table, kills a node and restarts it. Takes at least `duration`.
    async fn disrupt(&self, cluster: &mut Cluster, duration: Duration) -> Result<(), Error> {
        let start = Instant::now();
        sleep_until(start + duration / 6).await;
        self.split().await?;

        sleep_until(start + duration / 3).await;
        let killed = self.kill_delivering_node(cluster).await?;

        // Counted from now, so that the two other nodes work alone for a while even on a slow machine.
        sleep(duration / 3).await;
        self.restart(cluster, killed).await?;

        sleep_until(start + duration).await;
        Ok(())
    }

    async fn split(&self) -> Result<(), Error> {
        self.writers.wait_for_all_partitions().await?;
        self.writers.reset_pauses();
        self.client.split_table(&self.table.name, Some(PARTITIONS)).await?;
        wait_for("the table to be split", async || {
            let table = self.client.describe_table(&self.table.name).await?;
            Ok((table.partitions.len() >= PARTITIONS as usize).then_some(()))
        })
        .await?;
        self.writers.wait_for_all_partitions().await?;

        let before = self.table.partitions.len();
        let pause = self.writers.longest_pauses().into_iter().max().unwrap_or_default();
        self.printer.highlight(&format!(
            "Split the table from {before} partitions to {PARTITIONS}. Writes paused for at most {}.",
            seconds(pause)
        ));
        Ok(())
    }

    /// Kills the node that calls the function for the most partitions, and waits for the failover. Returns that node.
    async fn kill_delivering_node(&self, cluster: &mut Cluster) -> Result<NodeId, Error> {
        let senders = wait_for("the trigger to deliver from the new partitions", async || {
            let trigger = self.client.trigger(&self.trigger_id).await?;
            Ok(function::delivering_nodes(&trigger))
        })
        .await?;
        let partitions_of = |node: &NodeId| senders.iter().filter(|sender| *sender == node).count();
        let node = senders.iter().copied().max_by_key(partitions_of).expect("the table has partitions");
        self.printer.highlight(&format!(
            "Killing node {node}, which takes the writes and calls the function for {} of the {PARTITIONS} partitions.",
            partitions_of(&node)
        ));

        self.writers.reset_pauses();
        cluster.kill(node).await;
        self.writers.wait_for_all_partitions().await?;

        let pauses: Vec<String> = self.writers.longest_pauses().into_iter().map(seconds).collect();
        self.printer.highlight(&format!(
            "The other nodes have taken over. Longest pause in writes, by partition: {}.",
            pauses.join(", ")
        ));
        Ok(node)
    }

    async fn restart(&self, cluster: &mut Cluster, node: NodeId) -> Result<(), Error> {
        self.printer.highlight(&format!("Restarting node {node} with the data on its disk."));
        let start = Instant::now();
        cluster.restart(node).await?;
        self.printer.highlight(&format!("Node {node} has caught up after {}.", seconds(start.elapsed())));
        Ok(())
    }

    /// Prints one of the function's latest changes at intervals. Never returns.
    async fn print_samples(&self) {
        // Most changes are modifications. Taking turns lets even a short run show sign-ups and deletions.
        for event_name in ["MODIFY", "REMOVE", "INSERT", "MODIFY"].into_iter().cycle() {
            sleep(SAMPLE_INTERVAL).await;
            if let Some(sample) = self.function.take_sample(event_name) {
                self.printer.sample(&sample);
            }
            self.printer.progress(self.writers.counts().acknowledged, self.function.deliveries());
        }
    }

    /// Returns the verdict once the last changes have arrived, or after the timeout. The writers must have stopped.
    async fn verify(&self, reader: &mut StreamReader) -> Result<Verdict, Error> {
        let items = scan(&self.client, &self.table.name, &self.table.key).await?;
        let deadline = Instant::now() + STEP_TIMEOUT;
        let mut last_error = None;
        loop {
            let verdict = Verdict {
                writes: self.writers.counts(),
                stream: reader.counts(),
                function: verdict::check_deliveries(reader.changes(), &self.function.event_ids()),
                table: reader.compare_with(&items),
            };
            if verdict.is_complete() {
                return Ok(verdict);
            }
            if Instant::now() > deadline {
                // If the stream could not be read, the counts say nothing about the cluster. The error is the cause.
                return last_error.map_or(Ok(verdict), Err);
            }
            // Read on. An error is not final here: the next read retries, and the deadline limits the retries.
            let records_before = reader.counts().records;
            if let Ok(error) = timeout(VERDICT_INTERVAL, reader.follow()).await {
                last_error = Some(error);
                sleep(VERDICT_INTERVAL).await;
            } else if reader.counts().records > records_before {
                last_error = None;
            }
        }
    }
}

/// Calls `poll` until it returns a value. `what` completes the error message "timed out waiting for ...".
async fn wait_for<T>(
    what: &str,
    mut poll: impl AsyncFnMut() -> Result<Option<T>, Error>,
) -> Result<T, Error> {
    let deadline = Instant::now() + STEP_TIMEOUT;
    loop {
        if let Some(value) = poll().await? {
            return Ok(value);
        }
        if Instant::now() > deadline {
            return Err(Error::Negative(format!("timed out waiting for {what}")));
        }
        sleep(POLL_INTERVAL).await;
    }
}
