//! The world of a run: machines in a simulated network (turmoil), and the faults that hit them.

mod coup;
mod damage;
pub mod health;
pub mod links;
pub mod machine;
pub mod network;
mod shuffle;
mod store;
mod storm;
mod weather;

use std::{
    collections::{BTreeMap, BTreeSet},
    path::Path,
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use turmoil::Sim;
use watertable_core::{model::id::GroupId, partition::Observer};
use watertable_engine::node::{MemberState, Node, Role};
use watertable_log::{Crash, Files};
use watertable_storage::ItemsFault;

use self::{
    coup::Coup,
    damage::Damage,
    health::{Health, Majorities, Place},
    links::Links,
    machine::{DiskImage, Machine, Order, Stall},
    shuffle::Shuffle,
    store::FaultyStore,
    storm::{Relay, Squall, Storm},
};
use crate::{
    entropy::Random,
    history::EPOCH_MS,
    plan::{CLIENT_HOSTS, FaultKind, Plan, StoreFault},
    verdict::Marks,
};

/// How long a process that stopped by itself stays down.
const RESTART: Duration = Duration::from_millis(500);
/// How long a broken connection may go unnoticed: until its keep-alive fails, plus a margin.
const BROKEN: Duration = Duration::from_secs(12);
/// A disk with less free space than this is full: a node accepts no writes.
const FULL_BYTES: u64 = 16 << 10;
/// The size of a disk that is not full, if it must have one.
const ROOMY_BYTES: u64 = 1 << 40;
/// How long the leader is down whose crash begins a storm: at least until the others elect another one.
const LIGHTNING: Duration = Duration::from_millis(500);

/// One look at the cluster: the groups of each node that is up, by the node's number.
pub type Look = BTreeMap<usize, BTreeMap<GroupId, MemberState>>;

/// The machines and their network.
pub struct World {
    pub sim: Sim<'static>,
    pub machines: Vec<Arc<Machine>>,
    pub links: Links,
    store: Arc<FaultyStore>,
    /// For the machines that come later, like the observer.
    plan: Plan,
    observer: Observer,
    /// Whether a machine has been replaced. Only one may be.
    has_replaced: bool,
    /// Nodes that have just been replaced and must be removed from the cluster.
    pub leaving: Vec<u64>,
    /// When each machine that is down starts again.
    up_at: Vec<Option<Duration>>,
    /// For machines that will lose power at a coming sync: the seed for what the disk keeps, and how long they are
    /// down.
    dying: Vec<Option<(u64, Duration)>>,
    storms: Vec<Storm>,
    squalls: Vec<Squall>,
    relays: Vec<Relay>,
    coups: Vec<Coup>,
    shuffles: Vec<Shuffle>,
    /// The snapshot of each machine's disk, until they are put back.
    images: Vec<DiskImage>,
    pub health: Health,
    pub damage: Damage,
    /// Isolated leaders: the number of the group in the fault, the machine, and the client host that does not reach it
    /// either.
    isolated: Vec<(u64, usize, Option<usize>)>,
    /// Number of active network faults, and when the last one ended.
    cuts: usize,
    cut_until: Option<Duration>,
    /// When the stores of each machine flush by themselves next.
    flush_at: Vec<Duration>,
    flush_ms: u64,
    /// How long a log write takes while no disk is slow, ms.
    sync_ms: u64,
    random: Random,
    latency: Duration,
}

/// The name of a host for clients. Hosts are numbered from 0.
pub fn client_host(number: usize) -> String {
    format!("clients-{}", number + 1)
}

/// Adds a machine to the network and starts it.
fn plug_in(sim: &mut Sim<'static>, machine: &Arc<Machine>) {
    let running = machine.clone();
    sim.host(machine.name.as_str(), move || running.clone().run());
}

impl World {
    /// Creates all machines and starts them. The observer sees what they commit.
    pub fn new(plan: &Plan, observer: Observer) -> Self {
        crate::entropy::set_time_ns(EPOCH_MS * 1_000_000);
        let tick = Duration::from_millis(plan.tick_ms);
        let latency = Duration::from_millis(plan.latency_ms);
        let mut sim = turmoil::Builder::new()
            .rng_seed(plan.seed)
            .epoch(std::time::UNIX_EPOCH + Duration::from_millis(EPOCH_MS))
            .simulation_duration(Duration::from_secs(48 * 3600))
            .tick_duration(tick)
            // No message arrives in the step in which it was sent. So the order in which hosts take their steps does
            // not matter.
            .min_message_latency(tick)
            .max_message_latency(latency.max(tick))
            .tcp_capacity(1 << 16)
            .ephemeral_ports(9_000..=65_535)
            .enable_random_order()
            .build();
        let store = Arc::new(FaultyStore::new(plan.seed));
        let links = Links::default();
        let machines: Vec<_> = (0..plan.nodes)
            .map(|number| {
                Arc::new(Machine::new(plan, number, store.clone(), links.clone(), observer.clone()))
            })
            .collect();
        machines.iter().for_each(|machine| plug_in(&mut sim, machine));
        Self {
            sim,
            links,
            store,
            plan: plan.clone(),
            observer,
            has_replaced: false,
            leaving: Vec::new(),
            up_at: vec![None; machines.len()],
            dying: vec![None; machines.len()],
            storms: Vec::new(),
            squalls: Vec::new(),
            relays: Vec::new(),
            coups: Vec::new(),
            shuffles: Vec::new(),
            images: Vec::new(),
            health: Health::default(),
            damage: Damage::default(),
            isolated: Vec::new(),
            cuts: 0,
            cut_until: None,
            flush_at: vec![Duration::ZERO; machines.len()],
            flush_ms: plan.flush_ms,
            sync_ms: plan.sync_ms,
            random: Random::new(plan.seed, "world"),
            machines,
            latency: latency.max(tick),
        }
    }

    /// Does one step of simulated time, and starts machines whose downtime is over.
    pub fn step(&mut self, marks: &mut Marks) -> turmoil::Result<bool> {
        for number in 0..self.machines.len() {
            let stopped = self.machines[number].stopped.lock().clone();
            if let Some(reason) = stopped {
                marks.hit(&format!("path: node stopped by itself: {}", kind_of(&reason)));
                let up_at = self.sim.elapsed() + RESTART;
                self.crash(number, Crash::Everything, up_at);
            }
            if self.up_at[number].is_some_and(|at| at <= self.sim.elapsed()) {
                self.up_at[number] = None;
                if self.machines[number].files.free_bytes(Path::new("")).is_ok_and(|free| free < FULL_BYTES) {
                    marks.hit("path: a node started on a full disk");
                }
                self.sim.bounce(self.machines[number].name.as_str());
            }
        }
        self.flush(marks);
        self.machines.iter().for_each(|machine| machine.advance_items(self.sim.elapsed()));
        let now = EPOCH_MS * 1_000_000 + u64::try_from(self.sim.elapsed().as_nanos()).unwrap_or(0);
        crate::entropy::set_time_ns(now);
        let stepped = self.sim.step();
        self.bury(marks);
        self.strike(marks);
        self.lose_log_ends(marks);
        for machine in &self.machines {
            for _ in 0..machine.files.take_misreads() {
                marks.hit("path: a read was bad");
            }
        }
        stepped
    }

    /// Makes stores flush by themselves now and then, at one of their next writes.
    fn flush(&mut self, marks: &mut Marks) {
        if self.flush_ms == 0 {
            return;
        }
        for (machine, at) in self.machines.iter().zip(&mut self.flush_at) {
            if *at > self.sim.elapsed() {
                continue;
            }
            *at = self.sim.elapsed() + Duration::from_millis(self.random.between(1, self.flush_ms));
            marks.hit("path: flush by itself");
            machine.items.flush_after(self.random.below(4));
            machine.catalog.flush_after(self.random.below(4));
        }
    }

    fn stall(&self, percent: u64, stall_ms: u64, node: usize) -> Stall {
        let seed = self.sim.elapsed().as_nanos() as u64;
        Stall { percent, stall_ms, random: Random::new(seed.wrapping_add(node as u64), "stall") }
    }

    /// The places that a new fault affects. Faults that only crash nodes need none: a node that is down is not healthy.
    fn places(&self, kind: &FaultKind) -> Vec<Place> {
        let from_others = |node: usize| {
            let others = (0..self.machines.len()).filter(move |other| *other != node);
            others.map(move |other| Place::Between(node, other))
        };
        match kind {
            FaultKind::Kill { .. }
            | FaultKind::PowerLoss { .. }
            | FaultKind::PowerLossAtSync { .. }
            | FaultKind::PowerLossOfAll { .. }
            | FaultKind::DisksGoBack { .. }
            | FaultKind::KillLeader { .. }
            | FaultKind::SyncFails { .. }
            | FaultKind::Clock { .. }
            | FaultKind::Replace { .. }
            | FaultKind::Join
            | FaultKind::LostObjects { .. }
            | FaultKind::NewArchiveKey { .. }
            | FaultKind::Splits { .. }
            | FaultKind::AtTrim(_)
            | FaultKind::BadSector { .. }
            | FaultKind::LogRot { .. }
            | FaultKind::LostLogEnd { .. }
            | FaultKind::Moves { .. } => Vec::new(),
            FaultKind::Store(_) => vec![Place::Archive],
            FaultKind::IsolateLeader { group, .. } => {
                self.leader(*group).into_iter().flat_map(from_others).collect()
            }
            FaultKind::Partition { nodes } => nodes.iter().flat_map(|node| from_others(*node)).collect(),
            FaultKind::Mute { node }
            | FaultKind::Deaf { node }
            | FaultKind::NarrowLink { node, .. }
            | FaultKind::MajorityLost { survivor: node } => from_others(*node).collect(),
            FaultKind::OneWay { from: one, to: other } | FaultKind::Hold { one, other } => {
                vec![Place::Between(*one, *other)]
            }
            FaultKind::CutOff { node }
            | FaultKind::DiskFull { node }
            | FaultKind::SlowDisk { node, .. }
            | FaultKind::ItemsStall { node }
            | FaultKind::ItemsFull { node }
            | FaultKind::ItemsFail { node }
            | FaultKind::Misreads { node, .. } => vec![Place::Node(*node)],
            FaultKind::Stalls { nodes, .. } => nodes.iter().map(|node| Place::Node(*node)).collect(),
            FaultKind::HandOvers { stall_ms: 0, .. } => Vec::new(),
            FaultKind::ElectionStorm { .. }
            | FaultKind::Squall { .. }
            | FaultKind::Coups { .. }
            | FaultKind::Latency { .. }
            | FaultKind::HandOvers { .. } => vec![Place::Everything],
        }
    }

    /// The majorities that are healthy now, given the previous ones.
    pub fn majorities(&mut self, look: &Look, before: &Majorities) -> Majorities {
        self.health.majorities(&self.machines, self.sim.elapsed(), (look, before))
    }

    /// The machine that leads a group. `group` counts the groups that have a leader, and wraps around.
    fn leader(&self, group: u64) -> Option<usize> {
        let mut leaders = Vec::new();
        for (number, machine) in self.machines.iter().enumerate() {
            let members = machine.node().map(|node| node.inspect()).unwrap_or_default();
            let led = members.into_iter().filter(|member| member.status.role == Role::Leader);
            leaders.extend(led.map(|member| (member.group, number)));
        }
        leaders.sort_unstable();
        let place = group.checked_rem(leaders.len() as u64)?;
        Some(leaders[place as usize].1)
    }

    /// Crashes the machines that lost power at a sync in this step, before anything else looks at them. Their nodes
    /// still run, and only know that the disk is gone.
    fn bury(&mut self, marks: &mut Marks) {
        for number in 0..self.machines.len() {
            if self.machines[number].is_gone() || !self.machines[number].files.has_crashed() {
                continue;
            }
            let (seed, down) = self.dying[number].unwrap_or_default();
            marks.hit("path: power lost at a sync");
            tracing::info!(node = self.machines[number].name, "power is lost at a sync");
            self.crash(number, Crash::Torn(seed), self.sim.elapsed() + down);
        }
    }

    fn crash(&mut self, number: usize, crash: Crash, up_at: Duration) {
        let machine = self.machines[number].clone();
        if machine.is_gone() && machine.node().is_none() {
            return;
        }
        machine.die(crash);
        self.sim.crash(machine.name.as_str());
        machine.forget();
        self.dying[number] = None;
        let up_at = self.up_at[number].map_or(up_at, |earlier| earlier.max(up_at));
        self.up_at[number] = (!machine.is_gone()).then_some(up_at);
    }

    /// Has a node that is up execute a command.
    pub fn order(&mut self, order: Order) {
        let up: Vec<_> = self.machines.iter().filter(|machine| machine.node().is_some()).collect();
        if !up.is_empty() {
            self.random.pick(&up).order(order);
        }
    }

    /// Whether clients should not write now.
    pub fn is_lull(&self) -> bool {
        self.coups.iter().any(Coup::is_lull)
    }

    /// How many machines belong to the cluster.
    pub fn members(&self) -> usize {
        self.machines.iter().filter(|machine| !machine.is_gone()).count()
    }

    /// Whether a machine is up.
    pub fn is_up(&self, number: usize) -> bool {
        self.up_at[number].is_none()
    }

    /// Whether all machines are up, no disk is slow, no leaderships are being handed over, and the last network fault
    /// is so long ago that both ends of every broken connection know about it.
    pub fn is_calm(&self) -> bool {
        let whole = self.cut_until.is_none_or(|until| until + BROKEN <= self.sim.elapsed());
        let quick = |machine: &Arc<Machine>| {
            machine.sync_ms.load(Ordering::Relaxed) == self.sync_ms && !machine.is_stalled()
        };
        self.cuts == 0
            && self.relays.is_empty()
            && whole
            && self.machines.iter().all(quick)
            && (0..self.machines.len()).all(|number| self.is_up(number))
    }

    /// Begins a fault.
    pub fn begin(&mut self, kind: &FaultKind, for_ms: u64) {
        let until = self.sim.elapsed() + Duration::from_millis(for_ms);
        let all = 0..self.machines.len();
        self.cuts += usize::from(kind.is_of_network());
        self.health.begin(kind, self.places(kind));
        match kind {
            FaultKind::Kill { node } => self.crash(*node, Crash::Everything, until),
            FaultKind::PowerLoss { node, seed } => self.crash(*node, Crash::Torn(*seed), until),
            FaultKind::PowerLossAtSync { node, nth, seed } => {
                let files = &self.machines[*node].files;
                files.crash_at_sync(files.syncs() + nth);
                self.dying[*node] = Some((*seed, Duration::from_millis(for_ms)));
            }
            FaultKind::KillLeader { group, power } => {
                if let Some(node) = self.leader(*group) {
                    self.crash(node, power.map_or(Crash::Everything, Crash::Torn), until);
                }
            }
            FaultKind::IsolateLeader { group, host } => self.isolate_leader(*group, *host),
            FaultKind::ElectionStorm { seed } => self.begin_storm(*seed),
            FaultKind::Squall { seed } => self.squalls.push(Squall::new(*seed)),
            FaultKind::PowerLossOfAll { seed } => {
                all.for_each(|node| self.crash(node, Crash::Torn(seed.wrapping_add(node as u64)), until));
            }
            FaultKind::Partition { nodes } => {
                self.between(nodes, |sim, one, other| sim.partition(one, other))
            }
            FaultKind::OneWay { from, to } => {
                self.sim.partition_oneway(machine::name(*from), machine::name(*to));
            }
            FaultKind::Mute { node } => {
                self.one_way(*node, |sim, node, other| sim.partition_oneway(node, other))
            }
            FaultKind::Deaf { node } => {
                self.one_way(*node, |sim, node, other| sim.partition_oneway(other, node))
            }
            FaultKind::Hold { one, other } => self.sim.hold(machine::name(*one), machine::name(*other)),
            FaultKind::CutOff { node } => {
                self.with_clients(*node, |sim, one, other| sim.partition(one, other))
            }
            FaultKind::Latency { max_ms } => {
                self.sim.set_max_message_latency(Duration::from_millis(*max_ms).max(self.latency));
            }
            FaultKind::NarrowLink { node, rate } => self.machines[*node].link.set_rate(Some(*rate)),
            FaultKind::Clock { node, by_ms } => self.machines[*node].clock.step(*by_ms),
            FaultKind::DiskFull { node } => {
                let files = &self.machines[*node].files;
                files.set_capacity(Some(files.used_bytes() + FULL_BYTES / 2));
            }
            FaultKind::SyncFails { node } => {
                let files = &self.machines[*node].files;
                files.fail_sync(files.syncs());
            }
            FaultKind::SlowDisk { node, sync_ms } => {
                self.machines[*node].sync_ms.store(*sync_ms, Ordering::Relaxed)
            }
            FaultKind::Stalls { nodes, percent, stall_ms } => {
                for node in nodes {
                    self.machines[*node].stall(Some(self.stall(*percent, *stall_ms, *node)));
                }
            }
            FaultKind::Coups { seed } => self.coups.push(Coup::new(*seed)),
            FaultKind::HandOvers { seed, stall_ms } => self.relays.push(Relay::new(*seed, *stall_ms)),
            FaultKind::Misreads { node, seed } => self.machines[*node].misread(Some(*seed)),
            FaultKind::ItemsStall { node } => self.machines[*node].break_items(ItemsFault::Stalled),
            FaultKind::ItemsFail { node } => self.machines[*node].break_items(ItemsFault::Failing),
            FaultKind::ItemsFull { node } => self.fill_item_store(*node),
            FaultKind::BadSector { node, seed } => self.break_sector(*node, *seed),
            FaultKind::LogRot { node, seed } => self.rot_log(*node, *seed),
            FaultKind::LostLogEnd { node, down_ms } => {
                self.plan_lost_end(*node, Some(Duration::from_millis(*down_ms)));
            }
            FaultKind::AtTrim(_) => unreachable!("the schedule chooses the node of such a fault"),
            FaultKind::Replace { node, is_lost } => self.replace(*node, *is_lost),
            FaultKind::MajorityLost { survivor } => {
                self.between(&BTreeSet::from([*survivor]), |sim, one, other| sim.partition(one, other));
            }
            FaultKind::DisksGoBack { is_stopped } => self.take_snapshots(*is_stopped),
            FaultKind::Join => self.add_machine(),
            FaultKind::Store(fault) => self.store.begin(*fault),
            FaultKind::LostObjects { percent, seed } => self.store.lose(*percent, *seed),
            FaultKind::NewArchiveKey { keeps_former } => {
                self.store.change_key(*keeps_former);
                all.for_each(|node| self.crash(node, Crash::Everything, until));
            }
            FaultKind::Splits { seed } => self.shuffles.push(Shuffle::of_splits(*seed, self.plan.faults_ms)),
            FaultKind::Moves { seed } => self.shuffles.push(Shuffle::new(*seed, self.plan.faults_ms)),
        }
    }

    fn fill_item_store(&self, node: usize) {
        let machine = &self.machines[node];
        // The node refuses writes by reserving all free space, which it cannot do on a disk without an end.
        if machine.files.free_bytes(Path::new("")).is_ok_and(|free| free == u64::MAX) {
            machine.files.set_capacity(Some(ROOMY_BYTES));
        }
        machine.break_items(ItemsFault::Full);
    }

    /// A machine that leads a partition, and has appended a trim which is not applied yet.
    pub fn trimming_leader(&self) -> Option<usize> {
        self.machines.iter().position(|machine| {
            let Some(node) = machine.node() else { return false };
            let mut members = node.inspect().into_iter();
            machine.files.reading_well(|| members.any(|member| storm::has_trim_in_flight(&node, &member)))
        })
    }

    /// The largest difference between the clocks of two machines, ms.
    pub fn clocks_apart_ms(&self) -> u64 {
        let offsets = self.machines.iter().map(|machine| machine.clock.offset_ms(self.sim.elapsed()));
        offsets.clone().max().zip(offsets.min()).map_or(0, |(most, least)| most.abs_diff(least))
    }

    /// Starts a new machine, whose node joins the cluster.
    fn add_machine(&mut self) {
        let machine = Arc::new(Machine::new(
            &self.plan,
            self.machines.len(),
            self.store.clone(),
            self.links.clone(),
            self.observer.clone(),
        ));
        plug_in(&mut self.sim, &machine);
        self.machines.push(machine);
        self.up_at.push(None);
        self.dying.push(None);
        self.flush_at.push(self.sim.elapsed());
    }

    /// Replaces a machine by a new one, unless this could lose data: each group must have three voters.
    fn replace(&mut self, number: usize, is_lost: bool) {
        let old = self.machines[number].clone();
        let Some(leaving) = old.node().filter(|node| !self.has_replaced && self.is_spread(node)) else {
            return;
        };
        tracing::info!(node = old.name, "is replaced");
        self.has_replaced = true;
        self.add_machine();
        if is_lost {
            self.lose(number);
        }
        self.leaving.push(leaving.id().0);
    }

    /// Loses a machine for good, with its disk.
    pub fn lose(&mut self, number: usize) {
        self.machines[number].lose();
        self.crash(number, Crash::Everything, Duration::MAX);
    }

    /// Loses all other machines, and has this one recover its node.
    fn lose_all_but(&mut self, survivor: usize) {
        for number in (0..self.machines.len()).filter(|number| *number != survivor) {
            self.lose(number);
        }
        self.machines[survivor].recover_at_next_start();
        self.crash(survivor, Crash::Everything, self.sim.elapsed() + RESTART);
    }

    fn take_snapshots(&mut self, is_stopped: bool) {
        if is_stopped {
            self.restart_all();
        }
        self.images = self.machines.iter().map(|machine| machine.image()).collect();
    }

    fn restore_snapshots(&mut self) {
        self.restart_all();
        for (machine, image) in self.machines.iter().zip(std::mem::take(&mut self.images)) {
            machine.restore(&image);
        }
    }

    /// Kills all nodes. They start again a moment later.
    fn restart_all(&mut self) {
        for number in 0..self.machines.len() {
            self.crash(number, Crash::Everything, self.sim.elapsed() + RESTART);
        }
    }

    /// Whether each group that this node knows has a leader and at least three voters.
    fn is_spread(&self, node: &Node) -> bool {
        let nodes = self.machines.iter().filter_map(|machine| machine.node());
        let members = nodes.flat_map(|node| node.inspect());
        let spread = members.filter(|it| it.status.role == Role::Leader && it.status.voters.len() >= 3);
        let spread: BTreeSet<GroupId> = spread.map(|member| member.group).collect();
        spread.contains(&GroupId::CATALOG)
            && node.catalog().partitions.keys().all(|group| spread.contains(group))
    }

    fn isolate_leader(&mut self, group: u64, host: Option<usize>) {
        let Some(node) = self.leader(group) else { return };
        self.isolated.push((group, node, host));
        self.between(&BTreeSet::from([node]), |sim, one, other| sim.partition(one, other));
        if let Some(host) = host {
            self.sim.partition(machine::name(node), client_host(host));
        }
    }

    /// Begins a storm with an election: a leader loses power.
    fn begin_storm(&mut self, seed: u64) {
        if let Some(node) = self.leader(seed) {
            self.crash(node, Crash::Torn(seed), self.sim.elapsed() + LIGHTNING);
        }
        self.storms.push(Storm::new(seed));
    }

    /// Ends a fault.
    pub fn end(&mut self, kind: &FaultKind) {
        if kind.is_of_network() {
            self.cuts -= 1;
            self.cut_until = Some(self.sim.elapsed());
        }
        self.health.end(kind, self.sim.elapsed() + lasting(kind));
        match kind {
            FaultKind::Partition { nodes } => self.between(nodes, |sim, one, other| sim.repair(one, other)),
            FaultKind::OneWay { from, to } => {
                self.sim.repair_oneway(machine::name(*from), machine::name(*to));
            }
            FaultKind::Mute { node } => {
                self.one_way(*node, |sim, node, other| sim.repair_oneway(node, other))
            }
            FaultKind::Deaf { node } => {
                self.one_way(*node, |sim, node, other| sim.repair_oneway(other, node))
            }
            FaultKind::Hold { one, other } => self.sim.release(machine::name(*one), machine::name(*other)),
            FaultKind::CutOff { node } => self.with_clients(*node, |sim, one, other| sim.repair(one, other)),
            FaultKind::Latency { .. } => self.sim.set_max_message_latency(self.latency),
            FaultKind::NarrowLink { node, .. } => self.machines[*node].link.set_rate(None),
            FaultKind::Clock { node, by_ms } => self.machines[*node].clock.step(-by_ms),
            FaultKind::DiskFull { node } => self.machines[*node].files.set_capacity(None),
            FaultKind::IsolateLeader { group, .. } => {
                let over: Vec<_> = self.isolated.extract_if(.., |(of, ..)| of == group).collect();
                for (_, node, host) in over {
                    self.between(&BTreeSet::from([node]), |sim, one, other| sim.repair(one, other));
                    if let Some(host) = host {
                        self.sim.repair(machine::name(node), client_host(host));
                    }
                }
            }
            FaultKind::SlowDisk { node, .. } => {
                self.machines[*node].sync_ms.store(self.sync_ms, Ordering::Relaxed);
            }
            FaultKind::Stalls { nodes, .. } => nodes.iter().for_each(|node| self.machines[*node].stall(None)),
            FaultKind::HandOvers { seed, .. } => {
                for relay in self.relays.extract_if(.., |relay| relay.is_of(*seed)).collect::<Vec<_>>() {
                    if let Some((node, _)) = relay.stalled {
                        self.machines[node].stall(None);
                    }
                }
            }
            FaultKind::Coups { seed } => {
                for coup in self.coups.extract_if(.., |coup| coup.is_of(*seed)).collect::<Vec<_>>() {
                    if let Some(node) = coup.victim() {
                        let victim = BTreeSet::from([node]);
                        self.between(&victim, |sim, one, other| sim.release(one, other));
                        self.between(&victim, |sim, one, other| sim.repair(one, other));
                    }
                }
            }
            FaultKind::Misreads { node, .. } => self.machines[*node].misread(None),
            FaultKind::LostLogEnd { node, .. } => self.plan_lost_end(*node, None),
            FaultKind::ItemsStall { node }
            | FaultKind::ItemsFull { node }
            | FaultKind::ItemsFail { node } => {
                self.machines[*node].items.set_fault(None);
            }
            FaultKind::MajorityLost { survivor } => self.lose_all_but(*survivor),
            FaultKind::DisksGoBack { .. } => self.restore_snapshots(),
            FaultKind::Store(fault) => self.store.end(*fault),
            FaultKind::Moves { seed } | FaultKind::Splits { seed } => {
                self.shuffles.retain(|shuffle| !shuffle.is_of(*seed))
            }
            FaultKind::ElectionStorm { seed } => self.storms.retain(|storm| !storm.is_of(*seed)),
            FaultKind::Squall { seed } => {
                for squall in self.squalls.extract_if(.., |squall| squall.is_of(*seed)).collect::<Vec<_>>() {
                    if let Some((node, _)) = squall.cut_off {
                        self.between(&BTreeSet::from([node]), |sim, one, other| sim.repair(one, other));
                    }
                }
            }
            FaultKind::Kill { .. }
            | FaultKind::PowerLoss { .. }
            | FaultKind::PowerLossAtSync { .. }
            | FaultKind::KillLeader { .. }
            | FaultKind::PowerLossOfAll { .. }
            | FaultKind::SyncFails { .. }
            | FaultKind::Replace { .. }
            | FaultKind::LostObjects { .. }
            | FaultKind::NewArchiveKey { .. }
            | FaultKind::AtTrim(_)
            | FaultKind::BadSector { .. }
            | FaultKind::LogRot { .. }
            | FaultKind::Join => {}
        }
    }

    /// Repairs the network and the disks, and starts all machines that are down.
    pub fn heal(&mut self) {
        let nodes = self.machines.len();
        for one in 0..nodes {
            for other in one + 1..nodes {
                self.sim.release(machine::name(one), machine::name(other));
            }
            self.with_clients(one, |sim, one, other| sim.repair(one, other));
            self.machines[one].files.set_capacity(None);
            self.machines[one].files.crash_at_sync(u64::MAX);
            self.up_at[one] = self.up_at[one].map(|at| at.min(self.sim.elapsed()));
        }
        self.storms.clear();
        self.sim.set_max_message_latency(self.latency);
    }

    fn between(&self, nodes: &BTreeSet<usize>, act: impl Fn(&Sim<'static>, String, String)) {
        for one in nodes {
            for other in (0..self.machines.len()).filter(|other| !nodes.contains(other)) {
                act(&self.sim, machine::name(*one), machine::name(other));
            }
        }
    }

    fn one_way(&self, node: usize, act: impl Fn(&Sim<'static>, String, String)) {
        let others = (0..self.machines.len()).filter(|other| *other != node);
        others.for_each(|other| act(&self.sim, machine::name(node), machine::name(other)));
    }

    fn with_clients(&self, node: usize, act: impl Fn(&Sim<'static>, String, String)) {
        (0..CLIENT_HOSTS).for_each(|host| act(&self.sim, machine::name(node), client_host(host)));
    }
}

/// How long the effects of a fault last after its end: broken connections that nobody has noticed, or slow writes.
fn lasting(kind: &FaultKind) -> Duration {
    match kind {
        _ if kind.is_of_network() => BROKEN,
        FaultKind::Store(StoreFault { delay_ms: ms, .. })
        | FaultKind::SlowDisk { sync_ms: ms, .. }
        | FaultKind::Stalls { stall_ms: ms, .. }
        | FaultKind::HandOvers { stall_ms: ms, .. } => Duration::from_millis(*ms),
        _ => Duration::ZERO,
    }
}

/// The first four words of a reason, which tell one kind of reason from another.
fn kind_of(reason: &str) -> String {
    reason.split_whitespace().take(4).collect::<Vec<_>>().join(" ")
}
