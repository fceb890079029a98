//! The node that delivers a shard is killed at every step of a batch, and another node continues from there. Nothing
//! is skipped, nothing comes out of order, retries are not counted from zero again, and exactly what is given up
//! reaches the destination.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex};

use futures::FutureExt;
use futures::future::BoxFuture;
use serde_json::{Value, json};
use tokio::sync::oneshot;
use watertable::client::{Client, TriggerSettings};
use watertable::model::TableName;

use super::triggers::{all_delivered, create, create_table, new, put};
use crate::support::cluster::{Cluster, until};
use crate::support::function::{Function, Reply, assert_in_order};

/// The step of a batch at which the node is killed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Step {
    /// Its records are being gathered.
    Gathering,
    /// The function was called and has not answered.
    Called,
    /// The function has answered that all records succeeded.
    Answered,
    /// The function has failed for the first time.
    Failed,
    /// The function has failed so often that one attempt is left.
    NearlyExhausted,
    /// The function was called with a part of the batch.
    Halved,
    /// The function has named the record that failed.
    Partly,
    /// The destination was sent the records that are given up, and has not answered.
    Told,
    /// The destination has accepted the records that are given up.
    Taken,
}

const STEPS: [Step; 9] = [
    Step::Gathering,
    Step::Called,
    Step::Answered,
    Step::Failed,
    Step::NearlyExhausted,
    Step::Halved,
    Step::Partly,
    Step::Told,
    Step::Taken,
];

const KEYS: usize = 3;
/// Numbers written to each key in each round.
const ROUND: u64 = 12;
const RETRIES: i32 = 3;
/// Records with this number or a higher one always fail. Each is written after the record with its number less
/// `POISON`.
const POISON: u64 = 1_000_000;

/// Waits for a step, which the functions report. At some steps they answer only after the node is dead.
#[derive(Clone, Default)]
struct Trap(Arc<Mutex<Option<Armed>>>);

struct Armed {
    step: Step,
    reached: oneshot::Sender<()>,
    dead: oneshot::Receiver<()>,
}

impl Trap {
    fn arm(&self, step: Step) -> (oneshot::Receiver<()>, oneshot::Sender<()>) {
        let ((reached, has_reached), (kill, dead)) = (oneshot::channel(), oneshot::channel());
        *self.0.lock().expect("no test panicked") = Some(Armed { step, reached, dead });
        (has_reached, kill)
    }

    /// Reports a step. If the test waits for it, returns a future that is done when the node is dead.
    fn reach(&self, step: Step) -> Option<BoxFuture<'static, ()>> {
        let armed = self.0.lock().expect("no test panicked").take_if(|armed| armed.step == step)?;
        armed.reached.send(()).expect("the test waits");
        Some(armed.dead.map(|_| ()).boxed())
    }

    /// Delays the answer until the node is dead, if the test waits for this step.
    fn hold(&self, step: Step, reply: Reply) -> Reply {
        match self.reach(step) {
            Some(dead) => Reply::Held(dead, Box::new(reply)),
            None => reply,
        }
    }
}

fn number(record: &Value) -> u64 {
    let text = record["dynamodb"]["NewImage"]["n"]["N"].as_str().expect("a number");
    text.parse().expect("a number")
}

fn key(record: &Value) -> String {
    record["dynamodb"]["Keys"]["id"]["S"].as_str().expect("a key").to_owned()
}

/// The function: always fails for poison, and names some other records as failed once.
fn answer(trap: &Trap, tried: &Mutex<BTreeMap<String, usize>>, event: &Value) -> Reply {
    let records = event["Records"].as_array().expect("records");
    if let Some(poison) = records.iter().find(|record| number(record) >= POISON) {
        let mut tried = tried.lock().expect("no test panicked");
        let alone = tried.entry(format!("{} {}", key(poison), number(poison))).or_default();
        *alone += usize::from(records.len() == 1);
        let nearly = *alone == RETRIES as usize;
        drop(tried);
        let reply = trap.hold(Step::Called, Reply::Status(500, "poison".to_owned()));
        let half = if records.len() < 3 { trap.hold(Step::Halved, reply) } else { reply };
        let _ = trap.reach(Step::Failed);
        let _ = if nearly { trap.reach(Step::NearlyExhausted) } else { None };
        return half;
    }
    let slow = |record: &&Value| number(record) % 5 == 3;
    if let Some(failed) = records.iter().find(slow) {
        let mut tried = tried.lock().expect("no test panicked");
        let times = tried.entry(format!("{} {}", key(failed), number(failed))).or_default();
        *times += 1;
        if *times == 1 {
            let _ = trap.reach(Step::Partly);
            let number = &failed["dynamodb"]["SequenceNumber"];
            let body = json!({"batchItemFailures": [{"itemIdentifier": number}]});
            return trap.hold(Step::Called, Reply::Status(200, body.to_string()));
        }
    }
    let reply = trap.hold(Step::Called, Reply::ok());
    let _ = trap.reach(Step::Answered);
    reply
}

/// Writes a round of numbers to every key, with one poison record among them.
async fn write(client: &Client, table: &TableName, round: u64) {
    let each = (0..KEYS).map(|key| async move {
        let key = format!("key-{key}");
        for number in round * ROUND..(round + 1) * ROUND {
            put(client, table, &key, number).await;
            if number % ROUND == 7 {
                put(client, table, &key, POISON + number).await;
            }
        }
    });
    futures::future::join_all(each).await;
}

/// The key and number of each record that was given up.
fn given_up(destination: &Function) -> BTreeSet<(String, u64)> {
    let records = destination.calls().into_iter().flat_map(|call| {
        call.event["payload"]["Records"].as_array().cloned().expect("the records that were given up")
    });
    records.map(|record| (key(&record), number(&record))).collect()
}

#[tokio::test]
#[ignore = "slow"]
async fn whatever_step_a_node_dies_at_nothing_is_skipped_or_tried_anew() {
    let mut cluster = Cluster::start(3).await;
    let client = cluster.client();
    let table = create_table(&client, &cluster, "steps", 1).await;
    let (trap, tried) = (Trap::default(), Arc::new(Mutex::new(BTreeMap::new())));
    let (at_function, counts) = (trap.clone(), tried.clone());
    let function = Function::serve("/hook", move |event| answer(&at_function, &counts, event)).await;
    let at_destination = trap.clone();
    let destination = Function::serve("/lost", move |_| {
        let reply = at_destination.hold(Step::Told, Reply::ok());
        let _ = at_destination.reach(Step::Taken);
        reply
    })
    .await;
    let settings = TriggerSettings {
        batch_size: Some(4),
        maximum_batching_window_millis: Some(200),
        maximum_retry_attempts: Some(RETRIES),
        bisect_batch_on_function_error: Some(true),
        report_batch_item_failures: Some(true),
        on_failure: Some(destination.url.clone()),
        ..TriggerSettings::default()
    };
    create(&client, &new(&table, &function.url, settings)).await;
    for (round, step) in STEPS.into_iter().enumerate() {
        let round = round as u64;
        let victim = cluster.leader_of(&client, &table, 0).await;
        let (reached, kill) = trap.arm(step);
        let kill = async {
            match step {
                Step::Gathering => put(&client, &table, "another", 0).await,
                _ => reached.await.expect("the step is reached"),
            }
            cluster.kill(victim);
            drop(kill);
        };
        tokio::join!(write(&client, &table, round), kill);
        cluster.start_node(victim);
        cluster.ready().await;
        until(&format!("everything being done after {step:?}"), async || {
            let last = (round + 1) * ROUND - 1;
            let delivered = function.delivered("id", "n");
            let is_whole = (0..KEYS).all(|key| {
                delivered.get(&format!("key-{key}")).is_some_and(|numbers| numbers.contains(&last))
            });
            (is_whole && given_up(&destination).len() >= KEYS * (round as usize + 1)).then_some(())
        })
        .await;
    }
    let mut delivered = function.delivered("id", "n");
    delivered.remove("another");
    let rounds = STEPS.len() as u64;
    assert_in_order(&delivered, KEYS, rounds * ROUND);
    let poison = (0..KEYS).flat_map(|key| (0..rounds).map(move |round| (key, round)));
    let poison: BTreeSet<_> =
        poison.map(|(key, round)| (format!("key-{key}"), POISON + round * ROUND + 7)).collect();
    assert_eq!(given_up(&destination), poison, "what is given up is what always fails");
    for (record, times) in tried.lock().expect("no test panicked").iter() {
        // When the node dies, one call may be running, or its result may not be saved yet.
        assert!(*times <= RETRIES as usize + 2, "{record} was tried {times} times");
    }
    println!("{} calls for {} records", function.calls().len(), rounds * (ROUND + 1) * KEYS as u64);
}

#[tokio::test]
async fn after_a_crash_a_record_comes_again_under_the_same_batch_name() {
    let mut cluster = Cluster::start(1).await;
    let client = cluster.client();
    let table = create_table(&client, &cluster, "counted", 1).await;
    let plain = Function::serve("/hook", |_| Reply::ok()).await;
    let windowed = Function::serve("/hook", |_| Reply::Status(200, r#"{"state":{}}"#.to_owned())).await;
    create(&client, &new(&table, &plain.url, TriggerSettings::default())).await;
    let settings = TriggerSettings { tumbling_window_seconds: Some(900), ..TriggerSettings::default() };
    create(&client, &new(&table, &windowed.url, settings)).await;
    for number in 0..=10 {
        if number == 10 {
            cluster.kill(0);
            cluster.start_all().await;
        }
        put(&client, &table, "key", number).await;
        all_delivered(&plain, 1, number + 1).await;
        all_delivered(&windowed, 1, number + 1).await;
    }
    for function in [plain, windowed] {
        let named = function
            .calls()
            .into_iter()
            .filter_map(|call| Some((call.headers.get("x-watertable-batch")?.clone(), call.records().len())));
        assert_eq!(named.collect::<BTreeMap<_, _>>().values().sum::<usize>(), 11, "each name counts once");
    }
}
