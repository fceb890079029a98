//! What all hosts of a run share without using the network: the stage of the run, and its history.

use std::{
    sync::{
        Arc, OnceLock,
        atomic::{AtomicBool, AtomicU8, AtomicU64, AtomicUsize, Ordering},
    },
    time::Duration,
};

use parking_lot::{Mutex, MutexGuard};
use tokio::sync::oneshot;
use watertable_client::{Client, Error, Kind, Options};
use watertable_core::{
    catalog::Command,
    model::{TableName, id::GroupId},
};
use watertable_engine::node;

use crate::{
    history::{Age, Call, History, Key, Micros, Operation, Reason, Refusal, TableStory, show},
    plan::{CLIENT_HOSTS, FaultKind, Plan},
    world::{
        health::{Majorities, Majority},
        machine::{self, Order, elapsed},
        network::Network,
    },
};

/// The stages of a run.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[repr(u8)]
pub enum Stage {
    /// Nodes start and join.
    Starting,
    /// Tables are created.
    Creating,
    /// Actors act, and faults happen.
    Acting,
    /// The faults are over, and actors finish what they have begun.
    Ending,
    /// The judge reads all data, and functions and consumers get the rest of theirs.
    Judging,
    /// That is done.
    Judged,
}

const STAGES: [Stage; 6] =
    [Stage::Starting, Stage::Creating, Stage::Acting, Stage::Ending, Stage::Judging, Stage::Judged];

/// How often actors check whether the stage has changed.
pub const LOOK: Duration = Duration::from_millis(20);

/// How long a command may take.
const COMMAND_MAX: Duration = Duration::from_secs(30);
/// How long a node may go on with a call after its client gave up, µs.
pub const LINGERS: Micros = 10_000_000;

/// The shared state. Cheap to clone.
#[derive(Clone)]
pub struct Shared(Arc<Inner>);

struct Inner {
    plan: Plan,
    stage: AtomicU8,
    /// Number of actors that are not done.
    active: AtomicUsize,
    /// Until when calls that clients gave up may still take effect, µs.
    lingers: AtomicU64,
    operations: AtomicU64,
    majorities: Mutex<Majorities>,
    /// The first invariant that an actor found violated, and how.
    violation: Mutex<Option<(&'static str, String)>>,
    history: Mutex<History>,
    /// Nodes that the operator must remove.
    to_remove: Mutex<Vec<u64>>,
    /// Commands that no node executes yet.
    orders: Mutex<Vec<Order>>,
    /// Whether clients should only read for now.
    lull: AtomicBool,
    /// Whether a fault is about to begin, or has just begun or ended.
    burst: AtomicBool,
    /// The faults that last, each with the time when it began.
    faults: Mutex<Vec<(Duration, FaultKind)>>,
    /// The client of the writers of each host, if they share one.
    clients: [OnceLock<Client>; CLIENT_HOSTS],
}

/// A request for something that the cluster gave out before, like a table, a stream or an iterator.
#[derive(Clone, Copy)]
pub struct Asked<'a> {
    /// The client's number in the plan.
    pub client: u32,
    /// The call.
    pub what: &'a str,
    /// The table.
    pub table: usize,
    /// The stream; `None` for the table itself.
    pub arn: Option<&'a str>,
    /// The age of the records at the requested place.
    pub age: Age,
}

/// Counts an actor as active until this is dropped.
pub struct Active(Shared);

impl Drop for Active {
    fn drop(&mut self) {
        self.0.0.active.fetch_sub(1, Ordering::Relaxed);
    }
}

/// Simulated microseconds since the run began.
pub fn now() -> Micros {
    u64::try_from(elapsed().as_micros()).unwrap_or(Micros::MAX)
}

/// The name of a table of the plan.
pub fn table_name(table: usize) -> TableName {
    TableName::parse(&format!("table-{table}")).expect("names of the simulator are good")
}

impl Shared {
    /// The state at the beginning of a run.
    pub fn new(plan: &Plan) -> Self {
        Self(Arc::new(Inner {
            plan: plan.clone(),
            stage: AtomicU8::new(0),
            active: AtomicUsize::new(0),
            lingers: AtomicU64::new(0),
            operations: AtomicU64::new(1),
            majorities: Mutex::default(),
            violation: Mutex::default(),
            history: Mutex::default(),
            to_remove: Mutex::default(),
            orders: Mutex::default(),
            lull: AtomicBool::new(false),
            burst: AtomicBool::new(false),
            faults: Mutex::default(),
            clients: Default::default(),
        }))
    }

    /// The plan.
    pub fn plan(&self) -> &Plan {
        &self.0.plan
    }

    /// Whether clients should only read for now.
    pub fn is_lull(&self) -> bool {
        self.0.lull.load(Ordering::Relaxed)
    }

    /// Sets whether clients should only read for now.
    pub fn set_lull(&self, lull: bool) {
        self.0.lull.store(lull, Ordering::Relaxed);
    }

    /// Whether a fault is about to begin, or has just begun or ended.
    pub fn is_burst(&self) -> bool {
        self.0.burst.load(Ordering::Relaxed)
    }

    pub fn set_burst(&self, is_burst: bool) {
        self.0.burst.store(is_burst, Ordering::Relaxed);
    }

    /// The faults that last, each with the time when it began.
    pub fn faults(&self) -> MutexGuard<'_, Vec<(Duration, FaultKind)>> {
        self.0.faults.lock()
    }

    /// The current stage.
    pub fn stage(&self) -> Stage {
        STAGES[usize::from(self.0.stage.load(Ordering::Relaxed))]
    }

    /// Begins a stage.
    pub fn enter(&self, stage: Stage) {
        tracing::info!(?stage, "stage");
        self.0.stage.store(stage as u8, Ordering::Relaxed);
    }

    /// Waits until the run has reached a stage.
    pub async fn reached(&self, stage: Stage) {
        while self.stage() < stage {
            tokio::time::sleep(LOOK).await;
        }
    }

    /// Counts an actor as active until the result is dropped.
    pub fn active(&self) -> Active {
        self.0.active.fetch_add(1, Ordering::Relaxed);
        Active(self.clone())
    }

    /// Notes that a client gave up a write without telling the nodes its deadline. They may still complete it.
    pub fn note_lingering(&self) {
        self.0.lingers.fetch_max(now() + LINGERS, Ordering::Relaxed);
    }

    /// Whether all actors are done, and no node still works on a call that a client gave up.
    pub fn is_quiet(&self, now: Micros) -> bool {
        self.0.active.load(Ordering::Relaxed) == 0 && self.0.lingers.load(Ordering::Relaxed) <= now
    }

    /// A client of the cluster that knows all nodes.
    pub fn client(&self, seed: u64) -> Client {
        let mut addresses: Vec<_> = (0..self.plan().nodes).map(machine::address).collect();
        let first = (seed % addresses.len() as u64) as usize;
        addresses.rotate_left(first);
        let options = Options { seed: Some(seed), ..Options::default() };
        Client::connect_over(Arc::new(Network), addresses, options).expect("the addresses are good")
    }

    /// A client for the writer with this number in the plan.
    pub fn client_of_writer(&self, number: u32, seed: u64) -> Client {
        match self.plan().shares_clients {
            true => self.0.clients[number as usize % CLIENT_HOSTS].get_or_init(|| self.client(seed)).clone(),
            false => self.client(seed),
        }
    }

    /// The healthy majority of a group, if it has one.
    pub fn majority(&self, group: GroupId) -> Option<Majority> {
        self.0.majorities.lock().get(&group).cloned()
    }

    /// Replaces the healthy majorities. `update` gets the previous ones.
    pub fn update_majorities(&self, update: impl FnOnce(&Majorities) -> Majorities) {
        let mut majorities = self.0.majorities.lock();
        *majorities = update(&majorities);
    }

    /// Notes that an invariant is violated.
    pub fn note_violation(&self, invariant: &'static str, what: String) {
        self.0.violation.lock().get_or_insert((invariant, what));
    }

    /// The first invariant that an actor found violated, and how.
    pub fn violation(&self) -> Option<(&'static str, String)> {
        self.0.violation.lock().clone()
    }

    /// Has the operator remove a node.
    pub fn remove(&self, node: u64) {
        self.0.to_remove.lock().push(node);
    }

    /// The node that the operator must remove next.
    pub fn to_remove(&self) -> Option<u64> {
        self.0.to_remove.lock().last().copied()
    }

    /// Notes that this node has been removed.
    pub fn is_removed(&self) {
        self.0.to_remove.lock().pop();
    }

    /// Has some node execute a command on the catalog.
    pub async fn command(&self, command: Command) -> Result<(), node::Error> {
        let (done, outcome) = oneshot::channel();
        self.0.orders.lock().push(Order { command, done });
        // The process of the node may have ended meanwhile: then nobody answers.
        let outcome = tokio::time::timeout(COMMAND_MAX, outcome).await;
        outcome.map_or(Err(node::Error::Unknown), |outcome| outcome.unwrap_or(Err(node::Error::Unknown)))
    }

    /// Takes the commands that no node executes yet.
    pub fn take_orders(&self) -> Vec<Order> {
        std::mem::take(&mut self.0.orders.lock())
    }

    /// The number of the next operation.
    pub fn number(&self) -> u64 {
        self.0.operations.fetch_add(1, Ordering::Relaxed)
    }

    /// Notes an operation that has just ended.
    pub fn note(&self, number: u64, client: u32, key: Key, begun: Micros, call: Call) {
        let operation = Operation { number, client, key, begun, ended: now(), call };
        tracing::debug!("{}", show::operation(&operation));
        self.history(|history| history.operations.push(operation));
    }

    /// Notes whether such a request was served or refused. A call without a clear answer counts as neither.
    pub fn note_asked(&self, asked: Asked<'_>, answer: Result<(), &Error>) {
        let Err(error) = answer else { return self.history(|history| history.served += 1) };
        if !matches!(error.kind(), Kind::Invalid | Kind::Rejected) {
            return;
        }
        let reason = match error.reason() {
            "TrimmedDataAccessException" => Reason::Trimmed,
            "ExpiredIteratorException" => Reason::Expired,
            _ if error.is_not_found() => Reason::Missing,
            _ if error.to_string().contains("must not be in the future") => Reason::Future,
            _ => Reason::Other,
        };
        let Asked { client, what, table, arn, age } = asked;
        let (arn, answered, message) = (arn.map(str::to_owned), now(), error.to_string());
        let what = what.to_owned();
        tracing::debug!(client, what, ?reason, message, "refused");
        let refusal = Refusal { client, what, table, arn, age, answered, reason, message };
        self.history(|history| history.refusals.push(refusal));
    }

    /// Notes a table.
    pub fn note_table(&self, table: TableStory) {
        self.history(|history| history.tables.push(table));
    }

    /// Reads or changes the history.
    pub fn history<T>(&self, change: impl FnOnce(&mut History) -> T) -> T {
        change(&mut self.0.history.lock())
    }
}
