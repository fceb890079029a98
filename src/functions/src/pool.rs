//! The children of one function, and the calls that wait for them. One task owns both.
//!
//! One child is always kept, so that a handler which does not load is reported before any call. More are started for calls that wait.

use std::{
    collections::{BTreeSet, VecDeque},
    sync::Arc,
    time::Duration,
};

use axum::http::HeaderValue;
use tokio::{
    sync::{mpsc, oneshot, watch},
    task::{JoinError, JoinSet},
    time::{Instant, sleep_until},
};
use watertable_core::backoff::Backoff;

use crate::{
    call::{Call, Outcome, Refusal},
    child::IdleChild,
    function::Function,
    metrics::Metrics,
    output::Line,
};

/// How long a call waits for a child. A trigger whose call is refused pauses, so waiting here is faster. With the wait for memory,
/// it is less than the 10 s that a trigger allows besides the function's timeout.
const WAIT_MAX: Duration = Duration::from_secs(5);
/// After this time without a call, a child is ended unless it is the last.
const IDLE_MAX: Duration = Duration::from_secs(300);
/// The pauses before a start, after children have crashed or not started.
const RESTARTS: Backoff = Backoff::from_millis(50, 5000);
/// How often waiting calls and idle children are looked at.
const TICK: Duration = Duration::from_millis(500);

/// A call, and who waits for it.
pub(crate) struct Request {
    pub call: Call,
    pub outcome: oneshot::Sender<Outcome>,
}

/// What the host wants of a pool.
#[derive(Clone)]
pub(crate) enum Order {
    /// Run this function. Children of an earlier order get no further call.
    Run(Arc<Function>),
    /// Finish the calls under way, and end.
    Stop,
}

/// What is left of a call.
struct Finished {
    batch: Option<HeaderValue>,
    generation: u64,
    child: Option<IdleChild>,
}

pub(crate) struct Pool {
    function: Arc<Function>,
    /// Counts the orders to run.
    generation: u64,
    lines: mpsc::Sender<Line>,
    metrics: Arc<Metrics>,
    /// With the time of its arrival, the oldest first.
    waiting: VecDeque<(Instant, Request)>,
    /// With the end of its last call, the oldest first.
    idle: Vec<(Instant, IdleChild)>,
    starting: JoinSet<Result<IdleChild, String>>,
    running: JoinSet<Finished>,
    /// The batches of `running`. If a node dies, another sends its batch again while the handler still works on it.
    batches: BTreeSet<HeaderValue>,
    /// How many children have crashed or not started since one last answered a call.
    failures: u32,
    start_at: Instant,
    /// Why the last start has failed, if it has.
    start_error: Option<String>,
}

impl Pool {
    pub(crate) fn new(function: Arc<Function>, lines: mpsc::Sender<Line>, metrics: Arc<Metrics>) -> Self {
        Self {
            function,
            generation: 0,
            lines,
            metrics,
            waiting: VecDeque::new(),
            idle: Vec::new(),
            starting: JoinSet::new(),
            running: JoinSet::new(),
            batches: BTreeSet::new(),
            failures: 0,
            start_at: Instant::now(),
            start_error: None,
        }
    }

    /// Serves calls until it is told to stop, and those under way have ended.
    pub(crate) async fn run(
        mut self,
        mut requests: mpsc::Receiver<Request>,
        mut orders: watch::Receiver<Order>,
    ) {
        loop {
            let now = Instant::now();
            self.retire_children(now);
            self.dispatch(now);
            self.start_children(now);
            self.metrics.set_children(self.idle.len() + self.running.len(), self.start_error.clone());
            let wake_at = if self.start_at > now { self.start_at.min(now + TICK) } else { now + TICK };
            tokio::select! {
                biased;
                changed = orders.changed() => match changed.map(|()| orders.borrow_and_update().clone()) {
                    Ok(Order::Run(function)) => self.reload(function),
                    Ok(Order::Stop) | Err(_) => break,
                },
                Some(finished) = self.running.join_next() => self.on_finished(joined(finished)),
                Some(started) = self.starting.join_next() => self.on_started(joined(started)),
                Some(request) = requests.recv() => self.waiting.push_back((Instant::now(), request)),
                () = sleep_until(wake_at) => {}
            }
        }
        // Their callers are told that the host is stopping.
        drop((requests, self.waiting, self.idle, self.starting));
        self.running.join_all().await;
    }

    fn reload(&mut self, function: Arc<Function>) {
        self.function = function;
        self.generation += 1;
        self.idle.clear();
        self.starting = JoinSet::new();
        self.failures = 0;
        self.start_at = Instant::now();
        self.start_error = None;
    }

    fn retire_children(&mut self, now: Instant) {
        let before = self.idle.len();
        self.idle.retain_mut(|(_, child)| !child.has_ended());
        if self.idle.len() < before {
            self.on_failure();
        }
        while self.idle.len() > 1 && now - self.idle[0].0 > IDLE_MAX {
            self.idle.remove(0);
        }
    }

    /// Gives the waiting calls to idle children in order, and refuses those that cannot wait.
    fn dispatch(&mut self, now: Instant) {
        for (arrived, request) in std::mem::take(&mut self.waiting) {
            if request.outcome.is_closed() {
                continue;
            }
            // The child that was used last: so those that are not needed stay idle, and end.
            if !self.is_repetition(&request.call)
                && let Some((_, child)) = self.idle.pop()
            {
                self.begin(child, request);
            } else if let Some(refusal) = self.refusal(now - arrived) {
                let outcome = Outcome::Refused(refusal);
                self.metrics.count(&outcome, Duration::ZERO);
                let _ = request.outcome.send(outcome); // the caller may have gone
            } else {
                self.waiting.push_back((arrived, request));
            }
        }
    }

    fn is_repetition(&self, call: &Call) -> bool {
        call.batch.as_ref().is_some_and(|batch| self.batches.contains(batch))
    }

    /// Why a call that has waited so long waits no more.
    fn refusal(&self, waited: Duration) -> Option<Refusal> {
        match &self.start_error {
            Some(why) if self.running.is_empty() && self.starting.is_empty() => {
                Some(Refusal::Broken(why.clone()))
            }
            _ => (waited >= WAIT_MAX).then_some(Refusal::Full),
        }
    }

    /// The call goes on if its caller leaves: a handler is not killed because a node was.
    fn begin(&mut self, child: IdleChild, Request { call, outcome: caller }: Request) {
        let batch = call.batch.clone();
        self.batches.extend(batch.clone());
        let generation = self.generation;
        let metrics = self.metrics.clone();
        self.running.spawn(async move {
            let began = Instant::now();
            let (outcome, child) = child.call(call).await;
            metrics.count(&outcome, began.elapsed());
            let _ = caller.send(outcome); // it may have gone
            let child = match child {
                Some(child) => child.rest().await,
                None => None,
            };
            Finished { batch, generation, child }
        });
    }

    fn start_children(&mut self, now: Instant) {
        if now < self.start_at {
            return;
        }
        let census = Census {
            children: self.idle.len() + self.running.len(),
            starting: self.starting.len(),
            waiting: self.waiting.iter().filter(|(_, request)| !self.is_repetition(&request.call)).count(),
            is_failing: self.failures > 0,
        };
        for _ in 0..census.starts(self.function.concurrency.get()) {
            self.metrics.count_start();
            self.starting.spawn(IdleChild::start(self.function.clone(), self.lines.clone()));
        }
    }

    fn on_started(&mut self, started: Result<IdleChild, String>) {
        match started {
            Ok(child) => {
                self.start_error = None;
                self.idle.push((Instant::now(), child));
            }
            Err(why) => {
                self.start_error = Some(why);
                self.on_failure();
            }
        }
    }

    fn on_finished(&mut self, Finished { batch, generation, child }: Finished) {
        if let Some(batch) = batch {
            self.batches.remove(&batch);
        }
        match child {
            _ if generation != self.generation => {}
            Some(child) => {
                self.failures = 0;
                self.idle.push((Instant::now(), child));
            }
            None => self.on_failure(),
        }
    }

    fn on_failure(&mut self) {
        self.start_at = Instant::now() + RESTARTS.nth(self.failures);
        self.failures = self.failures.saturating_add(1);
    }
}

fn joined<T>(result: Result<T, JoinError>) -> T {
    result.unwrap_or_else(|error| std::panic::resume_unwind(error.into_panic()))
}

/// What decides how many children a pool starts.
struct Census {
    /// Those that have started.
    children: usize,
    starting: usize,
    /// The calls that a new child could take.
    waiting: usize,
    is_failing: bool,
}

impl Census {
    fn starts(&self, concurrency: usize) -> usize {
        let wanted = self.waiting.max(usize::from(self.children == 0));
        let at_once = if self.is_failing { wanted.min(1) } else { wanted };
        at_once.min(concurrency.saturating_sub(self.children)).saturating_sub(self.starting)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn children_are_started_for_waiting_calls_but_one_at_a_time_while_they_fail() {
        let starts = |children, starting, waiting, is_failing| {
            Census { children, starting, waiting, is_failing }.starts(4)
        };
        assert_eq!([starts(0, 0, 0, false), starts(0, 1, 0, false), starts(1, 0, 0, false)], [1, 0, 0]);
        assert_eq!([starts(1, 1, 2, false), starts(1, 1, 9, false), starts(5, 0, 9, false)], [1, 2, 0]);
        assert_eq!([starts(1, 0, 9, true), starts(1, 1, 9, true)], [1, 0]);
    }
}
