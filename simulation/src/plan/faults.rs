//! The faults of a run.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use crate::{entropy::Random, plan::CLIENT_HOSTS};

/// A fault.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Fault {
    /// When it begins, simulated ms.
    pub at_ms: u64,
    /// How long it lasts, ms.
    pub for_ms: u64,
    /// What happens.
    pub kind: FaultKind,
}

impl Fault {
    /// How far a clock jumps, ms; 0 if none does.
    pub fn jump_ms(&self) -> u64 {
        match self.kind {
            FaultKind::Clock { by_ms, .. } if by_ms.unsigned_abs() >= JUMP_MS => by_ms.unsigned_abs(),
            _ => 0,
        }
    }
}

/// The kinds of faults. Nodes are counted from 0.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case", deny_unknown_fields)]
pub enum FaultKind {
    /// The process dies.
    Kill { node: usize },
    /// The machine loses power. The seed decides how much unsynced data its disk keeps.
    PowerLoss { node: usize, seed: u64 },
    /// The machine loses power during its `nth` next sync (from 0). Only parts of what this sync writes are durable.
    PowerLossAtSync { node: usize, nth: u64, seed: u64 },
    /// The leader of a group is killed, or loses power if `power` has a seed. `group` counts the groups that have a
    /// leader from 0, and wraps around.
    KillLeader { group: u64, power: Option<u64> },
    /// The leader of a group and the other nodes do not reach each other. Clients still reach it, except those on
    /// `host`.
    IsolateLeader {
        group: u64,
        #[serde(default)]
        host: Option<usize>,
    },
    /// While it lasts, some machines that have just voted or heard of a new term lose power for a few milliseconds.
    ElectionStorm { seed: u64 },
    /// While it lasts, some leaders that have just appended an entry do not reach the other nodes for a moment.
    Squall { seed: u64 },
    /// While it lasts, leaders are replaced without their knowledge, as early as possible.
    Coups { seed: u64 },
    /// All machines lose power at once.
    PowerLossOfAll { seed: u64 },
    /// No messages pass between these nodes and the others.
    Partition { nodes: BTreeSet<usize> },
    /// No messages pass from `from` to `to`. The other direction works.
    OneWay { from: usize, to: usize },
    /// Messages from this node to other nodes are lost. Those to it arrive.
    Mute { node: usize },
    /// Messages from other nodes to this one are lost. Those from it arrive.
    Deaf { node: usize },
    /// Messages between two nodes wait until the fault is over.
    Hold { one: usize, other: usize },
    /// Clients do not reach this node.
    CutOff { node: usize },
    /// Messages take up to `max_ms`.
    Latency { max_ms: u64 },
    /// All that other nodes send to this one shares `rate` bytes a second.
    NarrowLink { node: usize, rate: u64 },
    /// A clock is set ahead by `by_ms`, or back if that is negative.
    Clock { node: usize, by_ms: i64 },
    /// A disk is full.
    DiskFull { node: usize },
    /// A sync fails. The node stops and is started again.
    SyncFails { node: usize },
    /// Each write to the log takes `sync_ms`.
    SlowDisk { node: usize, sync_ms: u64 },
    /// `percent` of the writes to the logs of these nodes take `stall_ms`.
    Stalls { nodes: BTreeSet<usize>, percent: u64, stall_ms: u64 },
    /// While it lasts, leaderships are handed over, one after the other. For a moment, each write of the old leader
    /// then takes up to `stall_ms`.
    HandOvers { seed: u64, stall_ms: u64 },
    /// Some reads of the log fail, others return flipped bits.
    Misreads { node: usize, seed: u64 },
    /// A round of the item store makes no progress.
    ItemsStall { node: usize },
    /// The rounds of the item store find no space.
    ItemsFull { node: usize },
    /// A round of the item store fails with an error of the disk. The node stops and is started again.
    ItemsFail { node: usize },
    /// One item on the node's disk cannot be read until the node has repaired its store.
    BadSector { node: usize, seed: u64 },
    /// One bit of the node's log flips for good.
    LogRot { node: usize, seed: u64 },
    /// Before the fault ends, the process is killed, and the last write to its log is damaged. It is then down for `down_ms`.
    LostLogEnd { node: usize, down_ms: u64 },
    /// Waits for a leader that has appended a trim, and hits it before that trim is committed. The fault lasts from then on.
    AtTrim(Blow),
    /// A new node replaces this one for good. `is_lost`: the old machine is lost at once with its disk; otherwise it
    /// runs until it has left the cluster.
    Replace { node: usize, is_lost: bool },
    /// The node and the other nodes do not reach each other. When the fault ends, the others are lost for good, and the node is
    /// recovered as a cluster of its own.
    MajorityLost { survivor: usize },
    /// Takes a snapshot of every disk. When the fault ends, all nodes are killed, and start again on those snapshots.
    /// `is_stopped`: the nodes are also killed for the snapshots, so both histories begin with the same start.
    DisksGoBack { is_stopped: bool },
    /// A new node joins, and the planner fills it.
    Join,
    /// While it lasts, replicas are moved at random: also back to where they were, and before the last move is done.
    Moves { seed: u64 },
    /// While it lasts, some partitions are split, also while they move.
    Splits { seed: u64 },
    /// The store of the archive is slow, or does not answer.
    Store(StoreFault),
    /// The store loses `percent` of its chunks and pages for good.
    LostObjects { percent: u64, seed: u64 },
    /// All nodes are stopped, and started with a new key for the archive. Without `keeps_former`, they have no other.
    NewArchiveKey { keeps_former: bool },
}

/// A fault whose node is chosen during the run.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Blow {
    Kill,
    PowerLoss {
        seed: u64,
    },
    /// The node and the other nodes do not reach each other.
    Partition,
}

impl Blow {
    pub(super) fn any(random: &mut Random) -> Self {
        let blows = [Self::Kill, Self::PowerLoss { seed: random.next() }, Self::Partition];
        *random.pick(&blows)
    }

    /// The fault that hits a node.
    pub fn against(self, node: usize) -> FaultKind {
        match self {
            Self::Kill => FaultKind::Kill { node },
            Self::PowerLoss { seed } => FaultKind::PowerLoss { node, seed },
            Self::Partition => FaultKind::Partition { nodes: [node].into() },
        }
    }
}

/// What happens to each request to the store, and to each response.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct StoreFault {
    /// How many of them are lost.
    pub lost_percent: u64,
    /// The longest that they take.
    pub delay_ms: u64,
}

impl FaultKind {
    /// Whether the fault loses or delays messages.
    pub fn is_of_network(&self) -> bool {
        matches!(
            self,
            Self::Partition { .. }
                | Self::MajorityLost { .. }
                | Self::OneWay { .. }
                | Self::Mute { .. }
                | Self::Deaf { .. }
                | Self::Hold { .. }
                | Self::CutOff { .. }
                | Self::Latency { .. }
                | Self::NarrowLink { .. }
                | Self::IsolateLeader { .. }
                | Self::Squall { .. }
                | Self::Coups { .. }
        )
    }

    /// Whether a node may stop or crash.
    pub fn may_crash(&self) -> bool {
        let only_hinders = matches!(
            self,
            Self::Clock { .. }
                | Self::SlowDisk { .. }
                | Self::Join
                | Self::Moves { .. }
                | Self::Splits { .. }
        );
        // A coup also starts a follower again.
        matches!(self, Self::Coups { .. }) || !(only_hinders || self.is_of_network())
    }

    /// Whether it loses or delays messages of clients, too.
    pub fn hinders_clients(&self) -> bool {
        matches!(self, Self::CutOff { .. } | Self::Latency { .. } | Self::IsolateLeader { host: Some(_), .. })
    }

    /// Whether a part of the archive cannot be read afterwards.
    pub fn damages_archive(&self) -> bool {
        matches!(self, Self::LostObjects { .. } | Self::NewArchiveKey { keeps_former: false })
    }

    /// Its name, as in plans.
    pub fn name(&self) -> &'static str {
        match self {
            Self::Kill { .. } => "kill",
            Self::PowerLoss { .. } => "power_loss",
            Self::PowerLossAtSync { .. } => "power_loss_at_sync",
            Self::KillLeader { .. } => "kill_leader",
            Self::IsolateLeader { .. } => "isolate_leader",
            Self::ElectionStorm { .. } => "election_storm",
            Self::Squall { .. } => "squall",
            Self::Coups { .. } => "coups",
            Self::PowerLossOfAll { .. } => "power_loss_of_all",
            Self::Partition { .. } => "partition",
            Self::OneWay { .. } => "one_way",
            Self::Mute { .. } => "mute",
            Self::Deaf { .. } => "deaf",
            Self::Hold { .. } => "hold",
            Self::CutOff { .. } => "cut_off",
            Self::Latency { .. } => "latency",
            Self::NarrowLink { .. } => "narrow_link",
            Self::Clock { .. } => "clock",
            Self::DiskFull { .. } => "disk_full",
            Self::SyncFails { .. } => "sync_fails",
            Self::SlowDisk { .. } => "slow_disk",
            Self::Stalls { .. } => "stalls",
            Self::HandOvers { .. } => "hand_overs",
            Self::Misreads { .. } => "misreads",
            Self::ItemsStall { .. } => "items_stall",
            Self::ItemsFull { .. } => "items_full",
            Self::ItemsFail { .. } => "items_fail",
            Self::BadSector { .. } => "bad_sector",
            Self::LogRot { .. } => "log_rot",
            Self::LostLogEnd { .. } => "lost_log_end",
            Self::AtTrim(_) => "at_trim",
            Self::Replace { .. } => "replace",
            Self::MajorityLost { .. } => "majority_lost",
            Self::DisksGoBack { .. } => "disks_go_back",
            Self::Join => "join",
            Self::Moves { .. } => "moves",
            Self::Splits { .. } => "splits",
            Self::Store(_) => "store",
            Self::LostObjects { .. } => "lost_objects",
            Self::NewArchiveKey { .. } => "new_archive_key",
        }
    }
}

/// Faults from a random subset of all kinds ("swarm testing", Groce and others 2012): leaving out some kinds lets the
/// others get further.
pub(super) fn any(random: &mut Random, seed: u64, nodes: usize, faults_ms: u64) -> Vec<Fault> {
    const KINDS: u64 = 19;
    let enabled: Vec<u64> = (0..KINDS).filter(|_| random.percent(40)).collect();
    let count = if enabled.is_empty() { 0 } else { random.between(0, 14) };
    let mut faults: Vec<Fault> = (0..count)
        .map(|_| {
            let node = random.below(nodes as u64) as usize;
            let other = (node + 1 + random.below(nodes as u64 - 1) as usize) % nodes;
            let kind = match *random.pick(&enabled) {
                0 => FaultKind::Kill { node },
                1 => FaultKind::PowerLoss { node, seed: random.next() },
                2 => FaultKind::PowerLossOfAll { seed: random.next() },
                3 => FaultKind::Partition { nodes: (0..nodes).filter(|_| random.percent(40)).collect() },
                4 => FaultKind::OneWay { from: node, to: other },
                5 => FaultKind::Hold { one: node, other },
                6 => FaultKind::CutOff { node },
                7 => FaultKind::Latency { max_ms: random.between(50, 600) },
                8 => FaultKind::Clock { node, by_ms: clock_step(random) },
                9 => FaultKind::DiskFull { node },
                10 => FaultKind::SyncFails { node },
                11 => FaultKind::PowerLossAtSync { node, nth: random.below(40), seed: random.next() },
                12 => {
                    let (group, power) = (random.next(), random.next());
                    FaultKind::KillLeader { group, power: power.is_multiple_of(2).then_some(power) }
                }
                13 => FaultKind::ElectionStorm { seed: random.next() },
                14 => FaultKind::IsolateLeader { group: random.next(), host: None },
                15 => FaultKind::SlowDisk { node, sync_ms: *random.pick(&[30, 150, 700, 3_000]) },
                16 => FaultKind::Misreads { node, seed: random.next() },
                17 => FaultKind::Squall { seed: random.next() },
                _ => {
                    let host = Some(random.below(CLIENT_HOSTS as u64) as usize);
                    FaultKind::IsolateLeader { group: random.next(), host }
                }
            };
            let for_ms = *random.pick(&[100, 500, 1_500, 4_000, 8_000]);
            let for_ms = match kind {
                // Long enough for elections.
                FaultKind::ElectionStorm { .. } => random.between(1_500, 4_000),
                // Long enough that some clients give up on the old leader and find its successor, and others do not.
                FaultKind::IsolateLeader { .. } | FaultKind::Squall { .. } => random.between(1_500, 12_000),
                _ => random.between(1, for_ms),
            };
            Fault { at_ms: random.below(faults_ms), for_ms, kind }
        })
        .collect();
    faults.extend(replacement(random, nodes, faults_ms));
    faults.extend(coups(seed, faults_ms));
    faults.sort_by_key(|fault| fault.at_ms);
    faults
}

/// At most one per run: losing the disks of two of three nodes would lose data.
pub(super) fn replacement(random: &mut Random, nodes: usize, faults_ms: u64) -> Option<Fault> {
    let kind = FaultKind::Replace { node: random.below(nodes as u64) as usize, is_lost: random.percent(60) };
    let at_ms = random.between(faults_ms / 10, faults_ms / 2);
    random.percent(20).then_some(Fault { at_ms, for_ms: 0, kind })
}

/// Coups in some runs. They have random numbers of their own, so they do not change the rest of the plan.
pub(super) fn coups(seed: u64, faults_ms: u64) -> Option<Fault> {
    let mut random = Random::new(seed, "coups");
    let (at_ms, for_ms) = (random.below(faults_ms), random.between(3_000, 12_000));
    random.percent(20).then(|| Fault { at_ms, for_ms, kind: FaultKind::Coups { seed: random.next() } })
}

/// A clock that is set by this much or more, ms, has jumped: nodes do not follow it.
const JUMP_MS: u64 = HOUR_MS.unsigned_abs();
const HOUR_MS: i64 = 3_600_000;

/// How far a clock is set, ms: mostly little, sometimes more than trimming tolerates, and sometimes a jump. The sizes
/// of jumps differ so much that two of them together never look like a small step.
fn clock_step(random: &mut Random) -> i64 {
    if random.percent(30) {
        let by_ms = *random.pick(&[HOUR_MS, 30 * HOUR_MS, 10 * 365 * 24 * HOUR_MS]);
        return if random.percent(50) { by_ms } else { -by_ms };
    }
    let most = *random.pick(&[20, 400, 3_000, 60_000]);
    random.between(0, 2 * most).cast_signed() - most.cast_signed()
}
