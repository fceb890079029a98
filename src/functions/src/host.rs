//! The pools of all functions that one process runs.

use std::{
    collections::BTreeMap,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use bytes::Bytes;
use parking_lot::Mutex;
use tokio::{
    sync::{mpsc, oneshot, watch},
    task::JoinSet,
};

use crate::{
    call::{Call, Outcome, Refusal},
    function::Function,
    metrics::{Figures, Metrics},
    output::{self, Line},
    pool::{Order, Pool, Request},
};

const START_POLL: Duration = Duration::from_millis(10);

/// Owns the pools. Dropping it kills all children.
pub struct Host {
    handle: Handle,
    lines: mpsc::Sender<Line>,
    tasks: JoinSet<()>,
}

/// The way to a host's pools. Cheap to clone.
#[derive(Clone, Default)]
pub struct Handle {
    pools: Arc<Mutex<BTreeMap<String, PoolHandle>>>,
    is_forsaken: Arc<AtomicBool>,
}

#[derive(Clone)]
pub(crate) struct PoolHandle {
    requests: mpsc::Sender<Request>,
    orders: watch::Sender<Order>,
    metrics: Arc<Metrics>,
}

impl Host {
    /// A host without functions, and its log. The log ends after the host has.
    pub fn new() -> (Self, mpsc::Receiver<Line>) {
        let (lines, log) = output::queue();
        (Self { handle: Handle::default(), lines, tasks: JoinSet::new() }, log)
    }

    /// The way to its pools, also to later ones.
    pub fn handle(&self) -> Handle {
        self.handle.clone()
    }

    /// Runs these functions from now on, all in new children. Calls under way are finished by the old ones.
    pub fn deploy(&mut self, functions: Vec<Function>) {
        while self.tasks.try_join_next().transpose().expect("no pool panics").is_some() {}
        let handle = self.handle();
        let mut pools = handle.pools.lock();
        let mut former = std::mem::take(&mut *pools);
        for function in functions.into_iter().map(Arc::new) {
            let name = function.name.clone();
            let pool = match former.remove(&name) {
                Some(pool) => {
                    pool.orders.send_replace(Order::Run(function));
                    pool
                }
                None => self.start_pool(function),
            };
            assert!(pools.insert(name, pool).is_none(), "each function has a name of its own");
        }
        for pool in former.into_values() {
            pool.orders.send_replace(Order::Stop);
        }
    }

    /// Refuses further calls, and returns when those under way have ended.
    pub async fn stop(mut self) {
        self.deploy(Vec::new());
        self.tasks.join_all().await;
    }

    fn start_pool(&mut self, function: Arc<Function>) -> PoolHandle {
        let (requests, received) = mpsc::channel(1);
        let (orders, ordered) = watch::channel(Order::Run(function.clone()));
        let metrics = Arc::<Metrics>::default();
        self.tasks.spawn(Pool::new(function, self.lines.clone(), metrics.clone()).run(received, ordered));
        PoolHandle { requests, orders, metrics }
    }
}

impl Handle {
    /// Calls a function of the host as a trigger would. `batch`: the name of the batch.
    pub async fn call(&self, function: &str, event: Bytes, batch: u128) -> Outcome {
        let Some(pool) = self.pool(function) else { return Outcome::Refused(Refusal::Stopping) };
        let context = format!(r#"{{"custom":{{"batch":"{batch:032x}"}}}}"#);
        let client_context = Some(context.try_into().expect("digits and letters make a header"));
        pool.call(Call { event, client_context, ..Call::default() }).await
    }

    /// Waits for the first child of a function. Errors: why that has not started.
    pub async fn until_started(&self, function: &str) -> Result<(), String> {
        let pool = self.pool(function).expect("the function is deployed");
        loop {
            match pool.metrics.figures() {
                Figures { has_started: true, .. } => return Ok(()),
                Figures { start_error: Some(why), .. } => return Err(why),
                _ => tokio::time::sleep(START_POLL).await,
            }
        }
    }

    /// Notes whether all triggers have left the host. It is not ready then.
    pub fn set_forsaken(&self, is_forsaken: bool) {
        self.is_forsaken.store(is_forsaken, Ordering::Relaxed);
    }

    pub(crate) fn is_forsaken(&self) -> bool {
        self.is_forsaken.load(Ordering::Relaxed)
    }

    pub(crate) fn pool(&self, name: &str) -> Option<PoolHandle> {
        self.pools.lock().get(name).cloned()
    }

    /// By the names of the functions.
    pub(crate) fn figures(&self) -> Vec<(String, Figures)> {
        self.pools.lock().iter().map(|(name, pool)| (name.clone(), pool.metrics.figures())).collect()
    }
}

impl PoolHandle {
    pub(crate) async fn call(&self, call: Call) -> Outcome {
        let (sender, outcome) = oneshot::channel();
        let _ = self.requests.send(Request { call, outcome: sender }).await; // the pool may have stopped
        outcome.await.unwrap_or(Outcome::Refused(Refusal::Stopping))
    }
}
