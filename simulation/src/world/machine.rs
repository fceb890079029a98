//! A simulated machine: a disk, a clock, and the node that runs on it while it is up.

use std::{
    collections::BTreeMap,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicI64, AtomicU64, Ordering},
    },
    time::Duration,
};

use bytes::Bytes;
use futures::{FutureExt, future::select};
use parking_lot::Mutex;
use tokio::sync::{Notify, oneshot};
use watertable_apis::server;
use watertable_core::{
    catalog::Command,
    model::{
        format,
        id::{GroupId, NodeId},
    },
    partition::Observer,
};
use watertable_engine::{
    node::{self, ArchiveKeys, ArchiveSettings, EraseWithin, Node, ScrubSettings, Settings},
    recovery::Recovery,
};
use watertable_log::{Crash, FilesImage, MemoryFiles, Writing};
use watertable_objects::Store;
use watertable_raft as raft;
use watertable_runtime::{Environment, MasterKeys, Stores, Work, encryption_of};
use watertable_storage::{CatalogStore, ItemsFault, ItemsImage, SimulatedItems};
use watertable_wire::rpc::Secret;

use crate::{
    entropy::Random,
    history::EPOCH_MS,
    plan::Plan,
    world::{
        links::{Link, Links},
        network::{PORT, listen},
        store::FaultyStore,
    },
};

/// Where each node has its log.
pub const LOG_DIRECTORY: &str = "/data/log";
/// How often a flush that waits for a stalled item store looks whether that has ended.
const STALL_POLL: Duration = Duration::from_millis(50);

/// Simulated time since the run began, as seen by the host that is running.
pub fn elapsed() -> Duration {
    turmoil::sim_elapsed().unwrap_or_default()
}

/// A clock that drifts and can be set wrong.
pub struct Clock {
    drift_ppm: i64,
    ahead_ms: AtomicI64,
}

impl Clock {
    fn now_ms(&self) -> u64 {
        EPOCH_MS.saturating_add_signed(self.elapsed_ms() + self.ahead_ms.load(Ordering::Relaxed))
    }

    /// Time since the run began, ms, with drift. Setting the clock does not change it.
    fn elapsed_ms(&self) -> i64 {
        let micros = i64::try_from(elapsed().as_micros()).unwrap_or(i64::MAX);
        (micros + micros / 1_000_000 * self.drift_ppm) / 1_000
    }

    /// How far it is ahead of the true time at a moment of the run, ms; negative: behind.
    pub fn offset_ms(&self, at: Duration) -> i64 {
        self.ahead_ms.load(Ordering::Relaxed) + at.as_secs().cast_signed() * self.drift_ppm / 1_000
    }

    /// Sets the clock ahead, or back.
    pub fn step(&self, by_ms: i64) {
        self.ahead_ms.fetch_add(by_ms, Ordering::Relaxed);
    }
}

/// Makes some writes to a log slow.
pub struct Stall {
    /// Percentage of writes that are slow.
    pub percent: u64,
    /// How long they take, ms.
    pub stall_ms: u64,
    /// Decides which writes are slow.
    pub random: Random,
}

/// A command for the catalog that a node must execute. If the node dies, `done` is dropped: the outcome is unknown.
pub struct Order {
    /// The command.
    pub command: Command,
    /// Gets the outcome.
    pub done: oneshot::Sender<Result<(), node::Error>>,
}

fn timing(plan: &Plan) -> raft::Timing {
    let usual = raft::Timing::default();
    raft::Timing {
        heartbeat: plan.scaled(usual.heartbeat),
        election_min: plan.scaled(usual.election_min),
        election_max: plan.scaled(usual.election_max),
    }
}

/// The `--erase-within` of a plan's nodes.
pub fn erase_within(plan: &Plan) -> EraseWithin {
    match plan.erase_within_ms {
        0 => EraseWithin::default(),
        ms => {
            EraseWithin::new(Duration::from_millis(ms)).expect("erase_within_ms is a time that nodes accept")
        }
    }
}

fn scrub(plan: &Plan) -> ScrubSettings {
    match plan.scrub_ms {
        0 => ScrubSettings::default(),
        // A pass takes far less than the time between two, also with large items.
        ms => ScrubSettings { interval: Some(Duration::from_millis(ms)), rate: 64 << 20 },
    }
}

/// Half of all plans have keys, so that what fails only with encryption, or only without, shows in neighbouring seeds.
fn keys(plan: &Plan) -> Option<MasterKeys> {
    plan.seed.is_multiple_of(2).then(|| master_keys(&"7".repeat(64)))
}

fn master_keys(digits: &str) -> MasterKeys {
    MasterKeys { current: digits.parse().expect("64 digits"), former: None, envelope: None }
}

/// The archive's keys are added when a node starts.
fn archive(plan: &Plan, store: Store) -> ArchiveSettings {
    let usual = ArchiveSettings::default();
    let Some(archive) = plan.archive else { return usual };
    ArchiveSettings {
        shared: Some((store, ArchiveKeys::default())),
        interval: Duration::from_millis(archive.interval_ms),
        merge_after: Duration::from_millis(4 * archive.interval_ms),
        local_retention: archive.local_retention_ms.map_or(usual.local_retention, Duration::from_millis),
        ..usual
    }
}

/// A machine. Its disk survives crashes.
pub struct Machine {
    /// Its name in the network.
    pub name: String,
    /// Carries what other nodes send it.
    pub link: Arc<Link>,
    /// Those of all machines.
    links: Links,
    /// The files of the log.
    pub files: MemoryFiles,
    /// How long a write to the log takes, ms.
    pub sync_ms: Arc<AtomicU64>,
    /// Makes some writes to the log take longer.
    stall: Arc<Mutex<Option<Stall>>>,
    /// The seed for bad reads while the node runs; `None`: all reads are good. Reads are always good while the node
    /// starts: a flipped bit at the very end of a log looks like a torn write, and nothing could tell them apart.
    misreads: Mutex<Option<u64>>,
    /// Its clock.
    pub clock: Arc<Clock>,
    /// The store for items.
    pub items: Arc<SimulatedItems>,
    /// When the thread of that store does its next step.
    items_pause_until: Mutex<Duration>,
    /// The store for the catalog.
    pub catalog: CatalogStore,
    /// The node, once it has started.
    node: Mutex<Option<Node>>,
    /// Number of crashes.
    life: AtomicU64,
    /// The newest term of each group that a node had saved when it crashed.
    saved_terms: Mutex<BTreeMap<GroupId, u64>>,
    /// Why the node stopped by itself, until it is started again.
    pub stopped: Mutex<Option<String>>,
    gone: AtomicBool,
    /// Whether its node runs an older version when it is started next.
    is_old: AtomicBool,
    /// Whether its node must be recovered before it is started.
    needs_recovery: AtomicBool,
    /// Leaderships that its node must hand over, each with the node that takes over.
    to_hand_over: Mutex<Vec<(GroupId, NodeId)>>,
    /// Commands that its node must execute.
    orders: Mutex<Vec<Order>>,
    /// Signals that there is something to hand over or to execute.
    asked: Notify,
    random: Arc<AtomicU64>,
    settings: Settings,
    store: Arc<FaultyStore>,
    observer: Observer,
}

/// A snapshot of a machine's disk.
pub struct DiskImage {
    files: FilesImage,
    items: ItemsImage,
    catalog: Vec<(Bytes, Bytes)>,
}

/// The name of a machine. Machines are numbered from 0.
pub fn name(number: usize) -> String {
    format!("node-{}", number + 1)
}

/// The address of a machine's node.
pub fn address(number: usize) -> String {
    format!("{}:{PORT}", name(number))
}

impl Machine {
    /// Creates a machine with an empty disk.
    pub fn new(
        plan: &Plan,
        number: usize,
        store: Arc<FaultyStore>,
        links: Links,
        observer: Observer,
    ) -> Self {
        let settings = Settings {
            listen: address(number),
            advertise: None,
            archive: archive(plan, store.clone()),
            data: "/data".into(),
            join: match number {
                0 => Vec::new(),
                // A later machine asks all nodes, because it may replace the first one.
                _ if number >= plan.nodes => (0..plan.nodes).map(address).collect(),
                _ => vec![address(0)],
            },
            zone: plan.zones.get(number..=number).unwrap_or_default().replace('-', ""),
            partitions: 2,
            replace_after: (plan.replace_after_ms > 0).then(|| Duration::from_millis(plan.replace_after_ms)),
            split_bytes: None,
            shard_rollover: (plan.rollover_ms > 0).then(|| Duration::from_millis(plan.rollover_ms)),
            erase_within: erase_within(plan),
            scrub: scrub(plan),
            // With every other seed, there is room for only a few records, so that deliveries shed and read again.
            trigger_memory: if plan.seed.is_multiple_of(2) { 128 << 20 } else { 64 << 10 },
            move_rate: if plan.move_rate == 0 { u64::MAX } else { plan.move_rate },
            function_endpoint: None,
            cluster_secret: Some(Secret::of([0; 4])),
            insecure_grpc: true,
            is_volume_protected: true,
            objection_time: Duration::ZERO,
            token: None,
            tls: None,
            function_deny: Default::default(),
            master_keys: keys(plan),
            cors: Vec::new(),
            request_memory: 256 << 20,
            response_memory: if plan.seed.is_multiple_of(3) { 128 << 10 } else { 128 << 20 },
            tail_bytes: 1 << 20,
            segment_bytes: Some(plan.segment_bytes),
            timing: timing(plan),
            format: format::NEWEST,
        };
        let of = |clocks: &Vec<i64>| clocks.get(number).copied().unwrap_or(0);
        let (drift_ppm, ahead_ms) = (of(&plan.drift_ppm), AtomicI64::new(of(&plan.ahead_ms)));
        let mut random = Random::new(plan.seed, &name(number));
        Self {
            name: name(number),
            link: links.add(&name(number)),
            links,
            files: MemoryFiles::new(),
            sync_ms: Arc::new(AtomicU64::new(plan.sync_ms)),
            stall: Arc::default(),
            misreads: Mutex::default(),
            clock: Arc::new(Clock { drift_ppm, ahead_ms }),
            items: Arc::new(SimulatedItems::new(Some(plan.round_bytes).filter(|bytes| *bytes > 0))),
            items_pause_until: Mutex::default(),
            catalog: CatalogStore::memory(),
            node: Mutex::default(),
            life: AtomicU64::new(0),
            saved_terms: Mutex::default(),
            stopped: Mutex::default(),
            gone: AtomicBool::new(false),
            needs_recovery: AtomicBool::new(false),
            to_hand_over: Mutex::default(),
            orders: Mutex::default(),
            asked: Notify::new(),
            random: Arc::new(AtomicU64::new(random.next())),
            is_old: AtomicBool::new(plan.upgrades && number < plan.nodes),
            settings,
            store,
            observer,
        }
    }

    /// The node, if it has started.
    pub fn node(&self) -> Option<Node> {
        self.node.lock().clone()
    }

    /// Marks the machine as lost: it is never started again.
    pub fn lose(&self) {
        self.gone.store(true, Ordering::Relaxed);
    }

    /// Whether the machine is lost or its node has left the cluster. Either way it is never started again.
    pub fn is_gone(&self) -> bool {
        self.gone.load(Ordering::Relaxed)
    }

    /// How often it has crashed.
    pub fn life(&self) -> u64 {
        self.life.load(Ordering::Relaxed)
    }

    /// The newest term of a group that was saved before a crash; 0 if there is none.
    pub fn saved_term(&self, group: GroupId) -> u64 {
        self.saved_terms.lock().get(&group).copied().unwrap_or(0)
    }

    /// The node may have deleted its replica of a group, with its votes.
    pub fn forget_saved_term(&self, group: GroupId) {
        self.saved_terms.lock().remove(&group);
    }

    /// The first key is the master key, or none.
    fn archive_keys(&self) -> ArchiveKeys {
        let key = |number: u64| match number {
            0 => self.settings.master_keys.clone().map(|keys| keys.current.into()),
            _ => Some(master_keys(&format!("{number:064}")).current.into()),
        };
        let (first, current) = self.store.keys().into_inner();
        ArchiveKeys { current: key(current), former: (first..current).map(key).collect() }
    }

    /// The clock, randomness, disk and network of this machine's node.
    fn environment(&self) -> Environment {
        let (clock, steady, random) = (self.clock.clone(), self.clock.clone(), self.random.clone());
        let (items, catalog) = (self.items.items(), self.catalog.clone());
        let (sync_ms, stall) = (self.sync_ms.clone(), self.stall.clone());
        let writing = Writing::Later(Arc::new(move |write| {
            let stalled = stall
                .lock()
                .as_mut()
                .and_then(|stall| stall.random.percent(stall.percent).then_some(stall.stall_ms));
            let takes = Duration::from_millis(stalled.unwrap_or(sync_ms.load(Ordering::Relaxed)));
            let writing = async move {
                tokio::time::sleep(takes).await;
                write();
            };
            #[expect(clippy::disallowed_methods, reason = "the disk has no owner here")]
            tokio::spawn(writing);
        }));
        let store = self.items.clone();
        let links = self.links.clone();
        Environment {
            clock: Arc::new(move || clock.now_ms()),
            monotonic: Arc::new(move || steady.elapsed_ms().unsigned_abs()),
            random: Arc::new(move || Random::new(random.fetch_add(1, Ordering::Relaxed), "random").next()),
            files: Arc::new(self.files.clone()),
            has_disk: false,
            is_measured: false,
            writing,
            encryption: None,
            stores: Arc::new(move |_, _| {
                Ok(Stores { items: items.clone(), catalog: catalog.clone(), quarantined: None })
            }),
            connector: Arc::new(links.clone()),
            listen: Arc::new(move |address| listen(address, links.clone()).boxed()),
            is_clock_synchronised: Arc::new(|| false),
            connections_max: 1000,
            group_threads: Default::default(),
            blocking: Arc::new(|work| work()),
            flushing: Arc::new(move |work| flush_unless_stalled(&store, work)),
            observer: Some(self.observer.clone()),
        }
    }

    /// Runs a node until it stops by itself or the machine crashes.
    pub async fn run(self: Arc<Self>) -> turmoil::Result {
        let reason = match self.start().await {
            Ok(node) => {
                let (failed, obeying) = (node.failed(), self.obey(&node));
                let reason = select(Box::pin(failed), Box::pin(obeying)).await.factor_first().0;
                if node.has_left() {
                    self.lose();
                }
                reason
            }
            Err(error) => format!("{error:#}"),
        };
        tracing::info!(reason, "the process ends");
        *self.stopped.lock() = Some(reason);
        Ok(())
    }

    async fn start(&self) -> anyhow::Result<Node> {
        self.files.misread(None);
        let is_old = self.is_old.swap(false, Ordering::Relaxed);
        let format = if is_old { format::SERVED_MIN } else { format::NEWEST };
        let mut settings = Settings { format, ..self.settings.clone() };
        if let Some((_, keys)) = &mut settings.archive.shared {
            *keys = self.archive_keys();
        }
        if self.needs_recovery.load(Ordering::Relaxed) {
            self.recover(&settings).await?;
        }
        let node = server::start(settings, self.environment()).await?;
        tracing::info!(node = node.id().0, "started");
        *self.node.lock() = Some(node.clone());
        self.files.misread(*self.misreads.lock());
        Ok(node)
    }

    /// Has the next start do what `watertable recover --yes` does. A recovery that is interrupted is repeated.
    pub fn recover_at_next_start(&self) {
        self.needs_recovery.store(true, Ordering::Relaxed);
    }

    async fn recover(&self, settings: &Settings) -> anyhow::Result<()> {
        let mut environment = self.environment();
        environment.encryption = encryption_of(&settings.data, settings.master_keys.as_ref(), &environment)?;
        let recovery = Recovery::open(&settings.data, &environment)?;
        let survey = recovery.survey(&|| {})?;
        let cluster_id = recovery.recover(&survey, &settings.data, &environment).await?;
        tracing::info!(cluster_id, "the node is recovered");
        self.needs_recovery.store(false, Ordering::Relaxed);
        Ok(())
    }

    /// Hands over leaderships and executes commands as they are requested. Never returns.
    async fn obey(&self, node: &Node) -> String {
        loop {
            self.asked.notified().await;
            for Order { command, done } in std::mem::take(&mut *self.orders.lock()) {
                let executing = node.clone();
                node.spawn("order", async move {
                    let _ = done.send(executing.command(command).await.map(drop)); // nobody may wait any more
                });
            }
            let groups = std::mem::take(&mut *self.to_hand_over.lock());
            for (group, to) in groups {
                node.transfer_leadership(group, to).await;
            }
        }
    }

    /// Has its node hand the leadership of a group to another node.
    pub fn hand_over(&self, group: GroupId, to: NodeId) {
        self.to_hand_over.lock().push((group, to));
        self.asked.notify_one();
    }

    /// Has its node execute a command.
    pub fn order(&self, order: Order) {
        self.orders.lock().push(order);
        self.asked.notify_one();
    }

    /// Makes some writes to its log take longer; `None` ends this.
    pub fn stall(&self, stall: Option<Stall>) {
        *self.stall.lock() = stall;
    }

    /// Whether some writes to its log take longer, or its item store hangs.
    pub fn is_stalled(&self) -> bool {
        self.stall.lock().is_some() || self.items.is_stalled()
    }

    /// Does what the thread of its item store would do in this step.
    pub fn advance_items(&self, now: Duration) {
        let mut pause_until = self.items_pause_until.lock();
        if *pause_until <= now {
            *pause_until = now + self.items.advance();
        }
    }

    /// Begins a fault of its item store, and a round that meets the fault: now, or else with the next write.
    pub fn break_items(&self, fault: ItemsFault) {
        self.items.set_fault(Some(fault));
        self.items.flush_after(0);
        self.items.flush_after(1);
    }

    /// Makes its disk read badly, with this seed; `None` ends this.
    pub fn misread(&self, seed: Option<u64>) {
        *self.misreads.lock() = seed;
        if self.node().is_some() {
            self.files.misread(seed);
        }
    }

    /// The first half of a crash: from now on nothing that runs reaches the disk.
    pub fn die(&self, crash: Crash) {
        for member in self.node().iter().flat_map(Node::inspect) {
            let term = member.status.saved_term.max(self.saved_term(member.group));
            self.saved_terms.lock().insert(member.group, term);
        }
        self.files.crash(crash);
        self.life.fetch_add(1, Ordering::Relaxed);
        *self.node.lock() = None;
        *self.stopped.lock() = None;
        self.to_hand_over.lock().clear();
        self.orders.lock().clear();
    }

    /// Takes a snapshot of its disk, while its node may run.
    pub fn image(&self) -> DiskImage {
        let catalog = self.catalog.scan(b"").expect("memory can be read");
        DiskImage { files: self.files.image(), items: self.items.image(), catalog }
    }

    /// Puts a snapshot back while the machine is down. Its node forgets its votes since then.
    pub fn restore(&self, image: &DiskImage) {
        assert!(self.node().is_none(), "{} is running", self.name);
        self.files.restore(&image.files);
        self.items.restore(&image.items);
        let present = self.catalog.scan(b"").expect("memory can be read");
        let removed = present.into_iter().map(|(key, _)| (key, None));
        let restored = image.catalog.iter().map(|(key, value)| (key.clone(), Some(value.clone())));
        self.catalog.apply(removed.chain(restored).collect()).expect("memory can be written");
        self.catalog.flush().expect("memory can be flushed");
        self.saved_terms.lock().clear();
    }

    /// The second half of a crash, when nothing runs any more: the stores lose what was only in memory.
    pub fn forget(&self) {
        self.items.crash();
        self.catalog.crash();
    }
}

/// Does work that flushes an item store: at once, or when the store no longer stalls.
fn flush_unless_stalled(store: &Arc<SimulatedItems>, work: Work) {
    if !store.is_stalled() {
        return work();
    }
    let store = store.clone();
    let waiting = async move {
        while store.is_stalled() {
            tokio::time::sleep(STALL_POLL).await;
        }
        work();
    };
    #[expect(clippy::disallowed_methods, reason = "the disk has no owner here")]
    tokio::spawn(waiting);
}
