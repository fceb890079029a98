//! A function that a trigger calls. It runs on a clients' host. Now and then it fails, is slow, reports which record
//! failed, or does not answer. It also receives the records that the trigger gives up. If its trigger never splits a batch,
//! it counts records by the names of their batches.

use std::{
    net::{Ipv4Addr, SocketAddr},
    sync::Arc,
    time::Duration,
};

use axum::{
    Router,
    body::Bytes,
    extract::{DefaultBodyLimit, State},
    http::{HeaderMap, StatusCode},
    routing::post,
    serve::Listener,
};
use parking_lot::Mutex;
use serde_json::{Value, json};
use turmoil::net::{TcpListener, TcpStream};
use watertable_client::{
    Client, NewTrigger, SequenceNumber, StartingPosition, Trigger, TriggerChange, TriggerSettings,
};

use super::{
    Cast,
    progress::{DescribedShard, note_shards},
};
use crate::{
    actors::stage::{Shared, Stage, now, table_name},
    entropy::Random,
    history::{Key, LagReport, Loss, Micros, Notice, Receipt, Received, Receiver},
    plan::{CLIENT_HOSTS, FunctionPlan, Habits},
    world::client_host,
};

/// The port of the first function; below the ephemeral ports.
pub(super) const PORT: u16 = 7000;
/// Longer than any call may take.
const FOREVER: Duration = Duration::from_secs(600);

/// The state of a function.
struct Function {
    shared: Shared,
    plan: FunctionPlan,
    table: usize,
    /// Its index in `History::receivers`.
    receiver: usize,
    random: Mutex<Random>,
    /// When its first outage ends.
    up_at: Micros,
}

/// How it answers a call.
enum Reply {
    Fine,
    Status(StatusCode),
    Late(Duration),
    /// The record at this index failed, and those after it were not processed.
    Failed(usize),
    Never,
}

/// Serves the function and creates its trigger. Never returns.
pub async fn serve(mut cast: Cast, plan: FunctionPlan) {
    let port = PORT + cast.number as u16;
    let listener = TcpListener::bind((Ipv4Addr::UNSPECIFIED, port)).await.expect("nobody else has the port");
    let host = client_host(cast.number as usize % CLIENT_HOSTS);
    let (target, lost) = (format!("http://{host}:{port}/function"), format!("http://{host}:{port}/lost"));
    let client = cast.shared.client(cast.seed);
    let table = cast.table;
    let receiver = cast.shared.history(|history| {
        history.receivers.push(Receiver {
            name: format!("the function {target}"),
            table,
            is_function: true,
            ..Receiver::default()
        });
        history.receivers.len() - 1
    });
    let random = Mutex::new(Random::new(cast.random.next(), "function"));
    let up_at = now() + plan.down_ms * 1_000;
    let function =
        Function { shared: cast.shared.clone(), plan: plan.clone(), table, receiver, random, up_at };
    let router = Router::new()
        .route("/function", post(called))
        .route("/lost", post(given_up))
        .layer(DefaultBodyLimit::disable())
        .with_state(Arc::new(function));
    let served =
        async { axum::serve(Socket(listener), router).await.expect("it serves until the run is over") };
    let created = async {
        let id = create(&mut cast, &client, receiver, &new_trigger(table, target, lost, &plan)).await;
        cast.shared.history(|history| history.receivers[receiver].trigger_id.clone_from(&id));
        // Only its owner learns of a loss.
        let may_lose = cast.shared.plan().tables[table].retention_ms > 0;
        if let Some(id) = id.filter(|_| plan.absence_ms > 0 || may_lose) {
            Owner { client: &client, id, receiver, lost_ms: None, lists_next: false }
                .operate(&mut cast, plan.absence_ms)
                .await;
        }
        std::future::pending::<()>().await;
    };
    futures::join!(served, created);
}

fn new_trigger(table: usize, target: String, lost: String, plan: &FunctionPlan) -> NewTrigger {
    let settings = TriggerSettings {
        batch_size: Some(plan.batch_size),
        maximum_batching_window_millis: Some(plan.window_ms),
        parallelization_factor: Some(plan.parallel),
        maximum_concurrency: plan.concurrency,
        maximum_retry_attempts: plan.retries,
        bisect_batch_on_function_error: Some(plan.bisects),
        report_batch_item_failures: Some(plan.habits == Habits::Reports),
        on_failure: Some(lost),
        timeout_millis: Some(plan.timeout_ms),
        ..TriggerSettings::default()
    };
    NewTrigger {
        name: String::new(),
        table_name: table_name(table).to_string(),
        target,
        starting_position: StartingPosition::TrimHorizon.into(),
        settings: Some(settings),
        ..NewTrigger::default()
    }
}

/// Creates the trigger once, as soon as possible: the table's stream may be off for a while. Returns its id.
async fn create(cast: &mut Cast, client: &Client, receiver: usize, new: &NewTrigger) -> Option<String> {
    while cast.goes_on() {
        let begun = now();
        match client.create_trigger(new).await {
            Ok(trigger) => {
                tracing::debug!(trigger = trigger.trigger_id, target = new.target, "a trigger is made");
                cast.shared.history(|history| history.receivers[receiver].created = Some((begun, now())));
                return Some(trigger.trigger_id);
            }
            // An earlier call without an answer created it, at an unknown time.
            Err(error) if error.reason() == "ResourceInUseException" => {
                let triggers = client.list_triggers(None).await.unwrap_or_default();
                if let Some(trigger) = triggers.into_iter().find(|trigger| trigger.target == new.target) {
                    cast.shared.history(|history| history.receivers[receiver].created = Some((0, now())));
                    return Some(trigger.trigger_id);
                }
            }
            Err(error) => tracing::debug!(%error, target = new.target, "a trigger is not made yet"),
        }
        cast.pause(200).await;
    }
    None
}

/// The owner of a trigger.
struct Owner<'a> {
    client: &'a Client,
    id: String,
    /// The function's index in `History::receivers`.
    receiver: usize,
    /// The time of the newest loss that was reported.
    lost_ms: Option<u64>,
    /// Whether the next description is taken from the list of all triggers.
    lists_next: bool,
}

impl Owner<'_> {
    /// Pauses and resumes the trigger while there are faults, and watches it until the run is over.
    async fn operate(&mut self, cast: &mut Cast, absence_ms: u64) {
        let presence_ms = cast.shared.plan().scaled(Duration::from_secs(2)).as_millis() as u64;
        while cast.shared.stage() < Stage::Judged {
            cast.pause(presence_ms).await;
            if absence_ms > 0 && cast.goes_on() && cast.random.percent(60) {
                self.enable(false).await;
                cast.stay_away(absence_ms).await;
            }
            // A pause whose outcome was unknown may take effect late.
            if self.watch(cast).await != Some(true) {
                self.enable(true).await;
            }
        }
    }

    async fn enable(&self, is_enabled: bool) {
        let change = TriggerChange {
            trigger_id: self.id.clone(),
            enabled: Some(is_enabled),
            ..TriggerChange::default()
        };
        let error = self.client.update_trigger(&change).await.err();
        tracing::debug!(trigger = self.id, is_enabled, ?error, "a trigger is switched");
    }

    /// Asks for the trigger itself and for the list in turn. A node answers for the list from its own copy of the catalog.
    async fn describe(&mut self) -> Option<Trigger> {
        let lists = self.lists_next;
        self.lists_next = !lists;
        if !lists {
            return self.client.trigger(&self.id).await.ok();
        }
        let triggers = self.client.list_triggers(None).await.ok()?;
        triggers.into_iter().find(|trigger| trigger.trigger_id == self.id)
    }

    /// Notes what the cluster says about the trigger. Returns whether it is enabled.
    async fn watch(&mut self, cast: &Cast) -> Option<bool> {
        let asked = now();
        let trigger = self.describe().await?;
        let lags: Option<Vec<u64>> = trigger.shards.iter().map(|shard| shard.lag_millis).collect();
        let report = LagReport {
            asked,
            answered: now(),
            lag_ms: lags.map(|lags| lags.into_iter().max().unwrap_or(0)),
            is_at_risk: None,
        };
        let has_new_loss = trigger.lost_millis > self.lost_ms;
        self.lost_ms = self.lost_ms.max(trigger.lost_millis);
        tracing::debug!(trigger = self.id, ?report, has_new_loss, shards = ?trigger.shards, "the lag of a trigger");
        let described = trigger.shards.iter().map(|shard| DescribedShard {
            id: &shard.shard_id,
            sequence_number: shard.sequence_number.as_deref(),
            is_done: shard.done,
            has_gap: shard.gap,
        });
        cast.shared.history(|history| {
            let receiver = &mut history.receivers[self.receiver];
            receiver.reports.push(report);
            note_shards(receiver, asked, described);
            // The loss may be older than this call, so no position that is known by now refutes it.
            if has_new_loss {
                receiver.losses.push(Loss { asked: 0, told: now(), notice: Notice::Unnamed });
            }
        });
        Some(trigger.enabled)
    }
}

impl Function {
    fn decide(&self, records: usize) -> Reply {
        let mut random = self.random.lock();
        if self.shared.stage() != Stage::Acting {
            return Reply::Fine;
        }
        match random.below(100) {
            0..8 => Reply::Status(StatusCode::INTERNAL_SERVER_ERROR),
            8..14 => Reply::Status(StatusCode::SERVICE_UNAVAILABLE),
            14..24 => Reply::Late(Duration::from_millis(random.between(0, 2 * self.plan.timeout_ms))),
            24..28 => Reply::Never,
            28..40 if self.plan.habits == Habits::Reports => {
                Reply::Failed(random.below(records as u64) as usize)
            }
            _ => Reply::Fine,
        }
    }

    fn note(&self, at: u64, records: Vec<Received>, done: usize, batch: Option<String>) {
        let ended = now();
        tracing::debug!(receiver = self.receiver, at, records = records.len(), done, batch, "records came");
        let receipt = Receipt { at, ended, records, done, batch };
        self.shared.history(|history| history.receivers[self.receiver].receipts.push(receipt));
    }
}

async fn called(
    State(function): State<Arc<Function>>,
    headers: HeaderMap,
    body: Bytes,
) -> (StatusCode, String) {
    let at = now();
    if at < function.up_at && function.shared.stage() == Stage::Acting {
        return (StatusCode::BAD_GATEWAY, String::new());
    }
    let event: Value = serde_json::from_slice(&body).expect("an event is JSON");
    let records = received(function.table, &event);
    let count = records.len();
    if count == 0 {
        // The trigger asks whether the function is down. While there are faults, it is so in every fourth second.
        let is_down = function.shared.stage() == Stage::Acting && (at / 1_000_000).is_multiple_of(4);
        return (if is_down { StatusCode::SERVICE_UNAVAILABLE } else { StatusCode::OK }, String::new());
    }
    let name = headers["x-watertable-batch"].to_str().expect("a name is text");
    let batch = function.plan.counts_by_name().then(|| name.to_owned());
    let fine = (StatusCode::OK, String::new());
    match function.decide(count) {
        Reply::Fine => {
            function.note(at, records, count, batch);
            fine
        }
        Reply::Status(status) => {
            function.note(at, records, 0, batch);
            (status, String::new())
        }
        Reply::Late(pause) => {
            tokio::time::sleep(pause).await;
            function.note(at, records, count, batch);
            fine
        }
        Reply::Failed(first) => {
            let number = records[first].number.to_string();
            function.note(at, records, first, batch);
            (StatusCode::OK, json!({"batchItemFailures": [{"itemIdentifier": number}]}).to_string())
        }
        Reply::Never => {
            function.note(at, records, 0, batch);
            tokio::time::sleep(FOREVER).await;
            fine
        }
    }
}

async fn given_up(State(function): State<Arc<Function>>, body: Bytes) -> StatusCode {
    let at = now();
    let document: Value = serde_json::from_slice(&body).expect("a document is JSON");
    let records = received(function.table, &document["payload"]);
    if let Reply::Status(status) = function.decide(records.len()) {
        return status;
    }
    let is_too_old = document["requestContext"]["condition"] == "RecordAgeExceeded";
    assert!(
        function.plan.retries.is_some() || is_too_old,
        "a trigger that tries without end gives up only what has expired: {document}"
    );
    if is_too_old {
        let expired = records.iter().map(|record| (at, record.clone()));
        function.shared.history(|history| history.receivers[function.receiver].expired.extend(expired));
    }
    let count = records.len();
    function.note(at, records, count, None);
    StatusCode::OK
}

/// The records of an event.
fn received(table: usize, event: &Value) -> Vec<Received> {
    let records = event["Records"].as_array().expect("an event has records").iter();
    let received = records.map(|record| {
        let (change, text) = (&record["dynamodb"], |value: &Value| value.as_str().map(str::to_owned));
        let id = text(&change["Keys"]["id"]["S"])?.strip_prefix('k')?.parse().ok()?;
        let at = text(&change["Keys"]["at"]["N"]).map_or(Some(0), |at| at.parse().ok())?;
        let number = SequenceNumber::new(text(&change["SequenceNumber"])?);
        Some(Received { arn: text(&record["eventSourceARN"])?, key: Key { table, id, at }, number })
    });
    received.collect::<Option<_>>().expect("a record has its key, number and stream")
}

/// A listener in the simulated network.
pub(super) struct Socket(pub TcpListener);

impl Listener for Socket {
    type Io = TcpStream;
    type Addr = SocketAddr;

    async fn accept(&mut self) -> (TcpStream, SocketAddr) {
        self.0.accept().await.expect("a connection")
    }

    fn local_addr(&self) -> std::io::Result<SocketAddr> {
        self.0.local_addr()
    }
}
