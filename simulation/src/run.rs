//! A run, from an empty cluster to the verdict.

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex},
    time::Duration,
};

use watertable_core::{partition::CommittedEntry, stream::StreamArn};

use crate::{
    actors::{
        self,
        stage::{Shared, Stage, now},
    },
    history::{Micros, NEVER, SessionEvent},
    invariants::{self, delivered, observer::Observer},
    oracle::{Oracle, StreamSpec},
    plan::{CLIENT_HOSTS, Fault, FaultKind, Plan},
    trace::{self, Trace},
    verdict::{Marks, Outcome, Violation},
    world::{World, client_host, machine::lock},
};

/// The longest simulated time of each stage. `END_MAX` is longer than the deadline of any call.
const START_MAX: Duration = Duration::from_secs(60);
const SPREAD_MAX: Duration = Duration::from_secs(40);
const CREATE_MAX: Duration = Duration::from_secs(120);
const END_MAX: Duration = Duration::from_secs(120);
const CONVERGE_MAX: Duration = Duration::from_secs(60);
const JUDGE_MAX: Duration = Duration::from_secs(180);
/// Longer than the longest pause before a batch is retried.
const DELIVER_MAX: Duration = Duration::from_secs(120);
const FOLLOW_MAX: Duration = Duration::from_secs(40);
/// The longest time until a new table is active if nothing is wrong: its partitions elect leaders at once, without
/// waiting for the timeout that others need.
const CREATION_MAX: Duration = Duration::from_millis(1500);
/// How often the observer looks into the nodes, at the default heartbeat.
const OBSERVE: Duration = Duration::from_millis(20);

/// How long a calm must last before nodes have heard of each other.
const SETTLED: Duration = Duration::from_secs(1);
/// How long all indexes must equal their tables before they count as done.
const EQUAL: Duration = Duration::from_secs(1);
/// How often this is checked.
const COMPARE: Duration = Duration::from_millis(200);

/// How often it is checked whether all records are delivered.
const DELIVERY_CHECK: Duration = Duration::from_secs(1);

/// What a run shows while it goes on.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Shown {
    Nothing,
    /// Its trace, on standard output.
    Trace,
    /// The simulated hours, on standard error.
    Hours,
}

/// Runs a plan.
pub fn run(plan: &Plan, shown: Shown) -> Outcome {
    let trace = Trace::new(shown == Shown::Trace);
    let mut run = Run::new(plan, &trace);
    run.hours_shown = (shown == Shown::Hours).then_some(0);
    let verdict = trace.during(|| run.play());
    trace.mark(&mut run.marks);
    let (trace_hash, trace_lines) = trace.digest();
    Outcome {
        violation: verdict.err(),
        marks: run.marks,
        trace_hash,
        trace_lines,
        simulated_ms: u64::try_from(run.world.sim.elapsed().as_millis()).unwrap_or(u64::MAX),
        operations: run.shared.history(|history| history.operations.len() as u64),
        records: run.shared.history(|history| history.sum_up_records()),
    }
}

fn micros(time: Duration) -> Micros {
    u64::try_from(time.as_micros()).unwrap_or(Micros::MAX)
}

/// How far faults set clocks in total. Jumps do not count, because nodes do not follow them.
fn clocks_set(plan: &Plan) -> Duration {
    let set_ms = plan.faults.iter().map(|fault| match fault.kind {
        FaultKind::Clock { by_ms, .. } => by_ms.unsigned_abs() - fault.jump_ms(),
        _ => 0,
    });
    Duration::from_millis(set_ms.sum())
}

struct Run {
    plan: Plan,
    world: World,
    shared: Shared,
    observer: Observer,
    oracle: Arc<Mutex<Oracle>>,
    marks: Marks,
    observed: Duration,
    /// The last hour that was shown, if hours are.
    hours_shown: Option<u64>,
    /// When the current calm began.
    calm_since: Option<Duration>,
    judged: Arc<Mutex<Option<Result<(), String>>>>,
}

impl Run {
    fn new(plan: &Plan, trace: &Trace) -> Self {
        let shared = Shared::new(plan);
        let oracle = Arc::<Mutex<Oracle>>::default();
        let told = oracle.clone();
        let on_commit = Arc::new(move |commit: CommittedEntry<'_>| lock(&told).on_commit(commit, now()));
        let mut world = trace.during(|| World::new(plan, on_commit));
        let judged = Arc::default();
        trace.during(|| {
            for host in 0..CLIENT_HOSTS {
                world.sim.client(client_host(host), clients(shared.clone(), host, Arc::clone(&judged)));
            }
        });
        Self {
            plan: plan.clone(),
            world,
            shared,
            observer: Observer::new(clocks_set(plan), plan.changing_retentions_ms()),
            oracle,
            marks: Marks::default(),
            observed: Duration::ZERO,
            hours_shown: None,
            calm_since: None,
            judged,
        }
    }

    fn play(&mut self) -> Result<(), Violation> {
        self.until("start", START_MAX, |run| run.observer.has_joined(&run.world, run.plan.nodes))?;
        if self.plan.early {
            self.marks.hit("path: tables were made while nodes joined");
            self.until("make the first tables and spread them", SPREAD_MAX, |run| {
                let made = run.shared.history(|history| history.tables.len());
                made == run.plan.tables.len() && run.observer.has_spread(&run.world)
            })?;
        }
        self.shared.enter(Stage::Creating);
        self.until("create its tables", CREATE_MAX, |run| run.shared.stage() == Stage::Acting)?;
        let slowest = Duration::from_micros(self.shared.history(|history| history.slowest_creation));
        if !self.plan.early && slowest > self.plan.scaled(CREATION_MAX) {
            return Err(Violation::new("served", format!("a new table took {slowest:?} to become active")));
        }
        self.go_wrong()?;
        self.world.heal();
        self.shared.enter(Stage::Ending);
        self.until("answer what was begun", END_MAX, |run| {
            run.shared.is_quiet(micros(run.world.sim.elapsed()))
        })?;
        self.until("converge", CONVERGE_MAX, |run| run.observer.has_converged(&run.world))?;
        self.pass(Duration::from_millis(self.plan.rest_ms))?;
        self.shared.enter(Stage::Judging);
        self.until("serve", JUDGE_MAX, |run| lock(&run.judged).is_some())?;
        if let Some(Err(error)) = lock(&self.judged).take() {
            return Err(Violation::new("liveness", error));
        }
        self.deliver()?;
        self.shared.enter(Stage::Judged);
        self.follow()?;
        self.until("converge again", CONVERGE_MAX, |run| run.observer.has_converged(&run.world))?;
        self.observer.judge(&self.world, &mut self.marks)?;
        self.consult_oracle();
        let clocks = self.clocks();
        let jumped = self.plan.has_jump();
        self.shared.history(|history| {
            self.marks.add("path: an index was added to a table in use", history.indexes_added);
            self.marks.add("path: an index was deleted", history.indexes_deleted);
            let changes = history.tables.iter().filter_map(|table| table.retention_change);
            for change in changes.filter(|it| it.answered != NEVER) {
                self.marks.add("path: a retention was changed", 1);
                self.marks.add(
                    "path: a retention began to need the archive",
                    change.local_only_ms.is_some().into(),
                );
            }
            history.ended = micros(self.world.sim.elapsed());
            (history.clocks_set, history.clocks_ran) = clocks;
            history.clocks_jumped = jumped;
            let events =
                || history.sessions.iter().flat_map(|session| &session.events).map(|(_, event)| event);
            let gaps = events().filter(|event| matches!(event, SessionEvent::Gap)).count();
            self.marks.add("path: a subscriber met the trim horizon", gaps as u64);
            let refusals = events().filter(|event| matches!(event, SessionEvent::Refused(_))).count();
            self.marks.add("path: a resumed iterator met the trim horizon", refusals as u64);
            let ends = events().filter(|event| matches!(event, SessionEvent::Ended(..))).count();
            self.marks.add("path: an iterator ended in a shard that is not listed", ends as u64);
            for receiver in &history.receivers {
                let kind = if receiver.is_function { "trigger" } else { "consumer" };
                let has_lost = receiver.reports.iter().any(|report| report.has_lost);
                self.marks.add(&format!("path: a {kind} met the trim horizon"), has_lost.into());
            }
            history.heartbeat = self.plan.heartbeat_ms * 1_000;
            invariants::check_history(history, &mut self.marks)
        })
    }

    /// Writes the shards and records of all streams into the history.
    fn consult_oracle(&self) {
        let catalog = self.world.machines.iter().find_map(|machine| Some(machine.node()?.catalog()));
        let catalog = catalog.expect("the cluster has converged");
        let oracle = lock(&self.oracle);
        self.shared.history(|history| {
            for table in &mut history.tables {
                for stream in &mut table.streams {
                    let StreamArn { table: name, stream_ms } = StreamArn::parse(&stream.arn).expect("an ARN");
                    let spec = StreamSpec {
                        table: catalog.table(&name).expect("the tables of a plan are not deleted").id,
                        stream_ms,
                        key_schema: &table.schema,
                        numbering: &|group| catalog.numbering(stream_ms, group),
                    };
                    stream.shards = oracle.shards(&spec, &mut history.lifetimes);
                }
            }
        });
    }

    /// Waits until every function and consumer has received all its records, or was told that they are lost.
    fn deliver(&mut self) -> Result<(), Violation> {
        let deadline = self.world.sim.elapsed() + self.plan.scaled(DELIVER_MAX);
        loop {
            self.consult_oracle();
            let Some(missing) = self.shared.history(|history| delivered::missing(history)) else {
                return Ok(());
            };
            if self.world.sim.elapsed() > deadline {
                return Err(Violation::new("liveness", missing));
            }
            self.pass(self.plan.scaled(DELIVERY_CHECK))?;
        }
    }

    /// Steps until `holds` is true. Errors: this took too long, which violates `liveness`.
    fn until(
        &mut self,
        what: &str,
        time_limit: Duration,
        holds: impl Fn(&Self) -> bool,
    ) -> Result<(), Violation> {
        let time_limit = self.plan.scaled(time_limit);
        let deadline = self.world.sim.elapsed() + time_limit;
        loop {
            if self.step()? && holds(self) {
                return Ok(());
            }
            if self.world.sim.elapsed() > deadline {
                let state = self.observer.state(&self.world);
                return Err(Violation::new(
                    "liveness",
                    format!("it took longer than {time_limit:?} to {what}: {state}"),
                ));
            }
        }
    }

    /// Waits until the global indexes have followed their tables. Errors: how one differs after a long time.
    fn follow(&mut self) -> Result<(), Violation> {
        let began = self.world.sim.elapsed();
        let (mut compared, mut differed) = (began, began);
        while compared < differed + EQUAL {
            self.step()?;
            let now = self.world.sim.elapsed();
            if now < compared + COMPARE {
                continue;
            }
            compared = now;
            if let Err(difference) = self.observer.judge_indexes(&self.world, &mut Marks::default()) {
                differed = now;
                if now > began + self.plan.scaled(FOLLOW_MAX) {
                    return Err(difference);
                }
            }
        }
        Ok(())
    }

    /// Lets time pass without faults.
    fn pass(&mut self, time: Duration) -> Result<(), Violation> {
        let rested = self.world.sim.elapsed() + time;
        while self.world.sim.elapsed() < rested {
            self.step()?;
        }
        Ok(())
    }

    /// How far clocks were set in total, and how far two of them were apart at most without that, µs.
    fn clocks(&self) -> (Micros, Micros) {
        let elapsed_ms = self.world.sim.elapsed().as_millis() as i64;
        let ahead_ms = |number: usize| {
            let Plan { ahead_ms, drift_ppm, .. } = &self.plan;
            let of = |clocks: &Vec<i64>| clocks.get(number).copied().unwrap_or(0);
            [of(ahead_ms), of(ahead_ms) + elapsed_ms / 1_000 * of(drift_ppm) / 1_000]
        };
        let all: Vec<i64> = (0..self.plan.nodes).flat_map(ahead_ms).chain([0]).collect();
        let apart_ms =
            all.iter().max().zip(all.iter().min()).map_or(0, |(most, least)| most.abs_diff(*least));
        (micros(clocks_set(&self.plan)), apart_ms * 1_000)
    }

    /// Steps through the plan's faults.
    fn go_wrong(&mut self) -> Result<(), Violation> {
        let began = self.world.sim.elapsed();
        let mut to_come: Vec<Fault> = self.plan.faults.iter().rev().cloned().collect();
        let mut to_end: BTreeMap<(u64, usize), Fault> = BTreeMap::new();
        loop {
            let at_ms = u64::try_from((self.world.sim.elapsed() - began).as_millis()).unwrap_or(u64::MAX);
            while let Some(fault) = to_come.pop_if(|fault| fault.at_ms <= at_ms) {
                tracing::info!(?fault, "fault");
                let now = micros(self.world.sim.elapsed());
                let disturbed = (now, now + fault.for_ms * 1_000);
                self.shared.history(|history| {
                    let is_routine = matches!(fault.kind, FaultKind::Splits { .. } | FaultKind::Moves { .. });
                    history.disturbed.extend((!is_routine).then_some(disturbed));
                    history.clients_hindered.extend(fault.kind.hinders_clients().then_some(disturbed));
                    history.archived.damages.extend(fault.kind.damages_archive().then_some(now));
                });
                self.marks.hit(&format!("fault: {}", fault.kind.name()));
                self.world.begin(&fault.kind, fault.for_ms);
                for node in self.world.leaving.drain(..) {
                    self.marks.hit("path: a node was replaced");
                    self.shared.remove(node);
                }
                to_end.insert((at_ms + fault.for_ms, to_come.len()), fault);
            }
            while let Some(entry) = to_end.first_entry().filter(|entry| entry.key().0 <= at_ms) {
                let fault = entry.remove();
                tracing::info!(?fault, "the fault is over");
                self.world.end(&fault.kind);
            }
            if at_ms >= self.plan.faults_ms {
                // This also resets clocks and latencies.
                to_end.into_values().for_each(|fault| self.world.end(&fault.kind));
                return Ok(());
            }
            self.step()?;
        }
    }

    /// Does one step. Returns whether the observer looked into the nodes.
    fn step(&mut self) -> Result<bool, Violation> {
        let now = self.world.sim.elapsed();
        trace::set_now(now);
        self.shared.set_lull(self.world.is_lull());
        for order in self.shared.take_orders() {
            self.world.order(order);
        }
        if let Err(error) = self.world.step(&mut self.marks) {
            return Err(Violation::new("world", error.to_string()));
        }
        if now < self.observed + self.plan.scaled(OBSERVE) {
            return Ok(false);
        }
        self.observed = now;
        let hours = now.as_secs() / 3600;
        if let Some(shown) = self.hours_shown.as_mut().filter(|shown| **shown < hours) {
            *shown = hours;
            eprint!("\rhour {hours} of {}", (self.plan.faults_ms + self.plan.rest_ms) / 3_600_000);
        }
        self.observer.observe(&self.world, &mut self.marks)?;
        self.shared.update_majorities(|before| self.world.majorities(self.observer.last(), before));
        if let Some((invariant, what)) = self.shared.violation() {
            return Err(Violation::new(invariant, what + &self.observer.state(&self.world)));
        }
        self.note_calm();
        Ok(true)
    }

    /// Notes how long a calm lasts. It counts only after `SETTLED`, when all nodes know who has started or was elected.
    fn note_calm(&mut self) {
        if !self.world.is_calm() || !self.observer.is_led {
            self.calm_since = None;
            return;
        }
        let from = *self.calm_since.get_or_insert(self.observed) + SETTLED;
        let micros = |at: Duration| u64::try_from(at.as_micros()).unwrap_or(NEVER);
        let (from, to) = (micros(from), micros(self.observed));
        self.shared.history(|history| match history.calm.last_mut() {
            _ if from >= to => {}
            Some(last) if last.0 == from => last.1 = to,
            _ => history.calm.push((from, to)),
        });
    }
}

/// Runs the clients of one host.
async fn clients(
    shared: Shared,
    host: usize,
    judged: Arc<Mutex<Option<Result<(), String>>>>,
) -> turmoil::Result {
    let actors = shared.plan().actors.clone().into_iter().enumerate();
    let mine = actors.filter(|(number, _)| number % CLIENT_HOSTS == host);
    let playing: Vec<_> = mine
        .map(|(number, actor)| tokio::task::spawn_local(actors::play(shared.clone(), number, actor)))
        .collect();
    if host == 0 {
        if !shared.plan().early {
            shared.reached(Stage::Creating).await;
        }
        actors::create_tables(&shared).await;
        shared.reached(Stage::Creating).await;
        shared.enter(Stage::Acting);
    }
    let operating = async {
        if host == 0 {
            actors::operate(&shared).await;
        }
    };
    let judging = async {
        if host == 0 {
            shared.reached(Stage::Judging).await;
            let result = actors::judge(&shared).await.map_err(|error| format!("{error:#}"));
            *lock(&judged) = Some(result);
        }
        Ok(())
    };
    let acting = futures::future::try_join(futures::future::try_join_all(playing), judging);
    futures::future::join(acting, operating).await.0?;
    // turmoil would end the run once its client hosts are done.
    std::future::pending().await
}
