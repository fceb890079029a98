//! A run, from an empty cluster to the verdict.

mod repairs;
pub mod scale;
mod schedule;
mod timeline;

use std::{sync::Arc, time::Duration};

use parking_lot::Mutex;
use watertable_core::{partition::CommittedEntry, stream::StreamArn};

use self::{
    schedule::{Begun, Schedule},
    timeline::Timeline,
};
use crate::{
    actors::{
        self,
        stage::{Shared, Stage, now},
    },
    history::{History, Loss, Micros, NEVER, Notice, Protocol, SessionEvent},
    invariants::{self, catch_up::CatchUp, caught_up, delivered, observer::Observer},
    oracle::{Oracle, StreamSpec},
    plan::{CLIENT_HOSTS, FaultKind, Plan, Scenario},
    trace::{self, Trace},
    verdict::{Marks, Outcome, Violation},
    world::{World, client_host, machine::erase_within},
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
/// How long a run that trims waits for its last record to go. Only clocks that were set far apart make that take longer.
const EXPIRE_MAX: Duration = Duration::from_secs(40);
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
    let trims_ms = run.oracle.lock().trims().map(|(first, last)| (first / 1_000, last / 1_000));
    Outcome {
        violation: verdict.err(),
        marks: run.marks,
        trace_hash,
        trace_lines,
        simulated_ms: u64::try_from(run.world.sim.elapsed().as_millis()).unwrap_or(u64::MAX),
        operations: run.shared.history(|history| history.operations.len() as u64),
        records: run.shared.history(|history| history.sum_up_records()),
        timeline: run.timeline.finish(trims_ms),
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

fn observer_of(plan: &Plan) -> Observer {
    Observer::new(clocks_set(plan), plan.changing_retentions_ms(), micros(erase_within(plan).time()))
}

struct Run {
    plan: Plan,
    world: World,
    shared: Shared,
    observer: Observer,
    /// Only in the scenario `links`. In others, clients' large requests share a narrow link with the entries.
    catch_up: Option<CatchUp>,
    oracle: Arc<Mutex<Oracle>>,
    /// The oracle as it was when the disks' snapshots were taken.
    oracle_of_snapshots: Oracle,
    trace: Trace,
    timeline: Timeline,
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
        let on_commit = Arc::new(move |commit: CommittedEntry<'_>| told.lock().on_commit(commit, now()));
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
            observer: observer_of(plan),
            catch_up: (plan.scenario == Scenario::Links).then(CatchUp::default),
            oracle,
            oracle_of_snapshots: Oracle::default(),
            trace: trace.clone(),
            timeline: Timeline::default(),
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
        self.repair()?;
        self.pass(Duration::from_millis(self.plan.rest_ms))?;
        self.shared.enter(Stage::Judging);
        self.until("serve", JUDGE_MAX, |run| run.judged.lock().is_some())?;
        if let Some(Err(error)) = self.judged.lock().take() {
            return Err(Violation::new("liveness", error));
        }
        self.deliver()?;
        self.shared.enter(Stage::Judged);
        self.follow()?;
        self.expire()?;
        self.until("converge again", CONVERGE_MAX, |run| run.observer.has_converged(&run.world))?;
        self.observer.judge(&self.world, &mut self.marks)?;
        self.consult_oracle();
        let clocks = self.clocks();
        let jumped = self.plan.has_jump();
        self.shared.history(|history| {
            history.ended = micros(self.world.sim.elapsed());
            (history.clocks_set, history.clocks_ran) = clocks;
            history.clocks_jumped = jumped;
            history.heartbeat = self.plan.heartbeat_ms * 1_000;
            history.archive_interval = self.plan.archive.map_or(0, |archive| archive.interval_ms * 1_000);
            history.trimming = self.observer.trimming().clone();
            mark_paths(history, &mut self.marks);
            invariants::check_history(history, &mut self.marks)
        })
    }

    /// Writes the shards and records of all streams into the history, and the losses that nodes have logged.
    fn consult_oracle(&self) {
        let catalog = self.world.machines.iter().find_map(|machine| Some(machine.node()?.catalog()));
        let catalog = catalog.expect("the cluster has converged");
        let oracle = self.oracle.lock();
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
            let logged = self.trace.losses();
            for receiver in &mut history.receivers {
                receiver.losses.retain(|loss| !matches!(loss.notice, Notice::Logged(_)));
                let own = logged.iter().filter(|loss| Some(&loss.trigger_id) == receiver.trigger_id.as_ref());
                let losses =
                    own.map(|loss| Loss { asked: 0, told: loss.at, notice: Notice::Logged(loss.partition) });
                receiver.losses.extend(losses);
            }
        });
    }

    /// Waits until every function, consumer, subscription and iterator has received all its records, or was told that they
    /// are lost.
    fn deliver(&mut self) -> Result<(), Violation> {
        let deadline = self.world.sim.elapsed() + self.plan.scaled(DELIVER_MAX);
        loop {
            self.consult_oracle();
            let now = micros(self.world.sim.elapsed());
            let awaited = self.shared.history(|history| match delivered::missing(history) {
                Some(missing) => Some(Violation::new("liveness", missing)),
                None => caught_up::waiting(history, now).map(|waiting| Violation::new("caught_up", waiting)),
            });
            let Some(violation) = awaited else { return Ok(()) };
            if self.world.sim.elapsed() > deadline {
                return Err(violation);
            }
            self.pass(self.plan.scaled(DELIVERY_CHECK))?;
        }
    }

    /// In the scenario `trimming`, waits until all records are trimmed and erased, so that being late shows for each of them.
    /// Any other run only has its logs searched once more.
    fn expire(&mut self) -> Result<(), Violation> {
        let deadline = self.world.sim.elapsed() + EXPIRE_MAX;
        loop {
            let has_leftovers =
                self.observer.search_logs(&self.world, &self.oracle.lock(), &mut self.marks)?;
            if self.plan.scenario != Scenario::Trimming || self.world.sim.elapsed() > deadline {
                return Ok(());
            }
            self.consult_oracle();
            let has_records =
                self.shared.history(|history| history.lifetimes.values().any(|life| life.removed == NEVER));
            if !has_records && !has_leftovers {
                self.marks.hit("path: all records were trimmed and erased");
                return Ok(());
            }
            self.pass(DELIVERY_CHECK)?;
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
        let mut schedule = Schedule::new(&self.plan);
        loop {
            let at_ms = u64::try_from((self.world.sim.elapsed() - began).as_millis()).unwrap_or(u64::MAX);
            while let Some(begun) = schedule.next_to_begin(at_ms, || self.world.trimming_leader()) {
                self.begin_fault(&begun);
            }
            while let Some(fault) = schedule.next_to_end(at_ms) {
                tracing::info!(?fault, "the fault is over");
                self.end_fault(&fault.kind);
            }
            if at_ms >= self.plan.faults_ms {
                // This also resets clocks and latencies.
                schedule.into_lasting().for_each(|fault| self.end_fault(&fault.kind));
                return Ok(());
            }
            self.shared.set_burst(schedule.is_burst(at_ms));
            self.step()?;
        }
    }

    fn begin_fault(&mut self, begun: &Begun) {
        let Begun { fault, hits_trim } = begun;
        tracing::info!(?fault, hits_trim, "fault");
        let now = micros(self.world.sim.elapsed());
        let disturbed = (now, now + fault.for_ms * 1_000);
        self.shared.history(|history| {
            let is_routine = matches!(fault.kind, FaultKind::Splits { .. } | FaultKind::Moves { .. });
            history.disturbed.extend((!is_routine).then_some(disturbed));
            history.clients_hindered.extend(fault.kind.hinders_clients().then_some(disturbed));
            history.archived.damages.extend(fault.kind.damages_archive().then_some(now));
        });
        self.shared.faults().push((self.world.sim.elapsed(), fault.kind.clone()));
        self.marks.hit(&format!("fault: {}", fault.kind.name()));
        if *hits_trim {
            self.marks.hit("path: a fault hit a trim in flight");
        }
        let lives: Vec<u64> = self.world.machines.iter().map(|machine| machine.life()).collect();
        self.world.begin(&fault.kind, fault.for_ms);
        if matches!(fault.kind, FaultKind::DisksGoBack { .. }) {
            self.oracle_of_snapshots = self.oracle.lock().clone();
            self.shared.history(|history| history.chronicle.kept_until = now);
        }
        let has_crashed = |node: &usize| self.world.machines[*node].life() > lives[*node];
        let crashed: Vec<usize> = (0..lives.len()).filter(has_crashed).collect();
        self.timeline.note_fault(now / 1_000, begun, &crashed, self.observer.last());
        for node in self.world.leaving.drain(..) {
            self.marks.hit("path: a node was replaced");
            self.shared.remove(node);
        }
    }

    fn end_fault(&mut self, kind: &FaultKind) {
        self.shared.faults().retain(|(_, lasting)| lasting != kind);
        self.world.end(kind);
        if matches!(kind, FaultKind::MajorityLost { .. }) {
            // The survivor begins a new cluster, whose logs give the lost indexes to other entries.
            self.observer = observer_of(&self.plan);
            *self.oracle.lock() = Oracle::default();
        }
        if matches!(kind, FaultKind::DisksGoBack { .. }) {
            self.observer = observer_of(&self.plan);
            *self.oracle.lock() = std::mem::take(&mut self.oracle_of_snapshots);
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
        if let Some(catch_up) = &mut self.catch_up {
            catch_up.look(&self.world, self.observer.last(), &mut self.marks)?;
        }
        self.shared.update_majorities(|before| self.world.majorities(self.observer.last(), before));
        self.observer.watch_retention(&self.world, &self.oracle.lock(), micros(now), &mut self.marks)?;
        self.timeline.note_look(micros(now) / 1_000, self.observer.last());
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

/// Counts the situations that a history shows.
fn mark_paths(history: &History, marks: &mut Marks) {
    marks.add("path: an index was added to a table in use", history.indexes_added);
    marks.add("path: an index was deleted", history.indexes_deleted);
    let changes = history.tables.iter().filter_map(|table| table.retention_change);
    for change in changes.filter(|change| change.answered != NEVER) {
        marks.hit("path: a retention was changed");
        marks.add("path: a retention began to need the archive", change.begins_archive.into());
    }
    let count = |is_it: fn(&SessionEvent) -> bool| {
        let events = history.sessions.iter().flat_map(|session| &session.events);
        events.filter(|(_, event)| is_it(event)).count() as u64
    };
    marks.add("path: a subscriber met the trim horizon", count(|event| matches!(event, SessionEvent::Gap)));
    marks.add(
        "path: a resumed iterator met the trim horizon",
        count(|event| matches!(event, SessionEvent::Refused(_))),
    );
    marks.add(
        "path: an iterator ended in a shard that is not listed",
        count(|event| matches!(event, SessionEvent::Ended(..))),
    );
    let over_http = history.readings.iter().filter(|reading| reading.protocol == Protocol::DynamoDb);
    marks.add(
        "path: a record was read by GetRecords",
        over_http.map(|reading| reading.records.len() as u64).sum(),
    );
    for receiver in &history.receivers {
        let kind = if receiver.is_function { "trigger" } else { "consumer" };
        let has_lost = receiver.losses.iter().any(|loss| !matches!(loss.notice, Notice::Batch(_)));
        marks.add(&format!("path: a {kind} met the trim horizon"), has_lost.into());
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
            *judged.lock() = Some(result);
        }
        Ok(())
    };
    let acting = futures::future::try_join(futures::future::try_join_all(playing), judging);
    futures::future::join(acting, operating).await.0?;
    // turmoil would end the run once its client hosts are done.
    std::future::pending().await
}
