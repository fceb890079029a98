//! The plan of a run: everything that a seed decides, written down so that parts of it can be left out.
//!
//! Each actor has its own seed, so leaving out one does not change what the others do.

mod archive;
mod costs;
mod damage;
mod delivery;
mod faults;
mod growth;
mod indexes;
mod leaders;
mod links;
mod outages;
mod races;
mod readers;
mod recovery;
mod retention;
mod scale;
mod service;
mod storage;
mod transactions;

use std::{collections::BTreeSet, time::Duration};

use serde::{Deserialize, Serialize};

pub use archive::{ArchivePlan, Archivist};
pub use delivery::{FunctionPlan, Habits};
pub use faults::{Blow, Fault, FaultKind, StoreFault};
pub use indexes::{Attribute, Held, IndexPlan};
pub use races::same_race;

use crate::entropy::Random;

/// Number of hosts for clients.
pub const CLIENT_HOSTS: usize = 2;

/// The kind of a run.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, clap::ValueEnum)]
#[serde(rename_all = "snake_case")]
pub enum Scenario {
    /// Half a minute of everything at once.
    Short,
    /// The same with tables whose records are kept for seconds, so that logs are trimmed all the time, and nodes that
    /// were away need snapshots.
    Trimming,
    /// A short run whose tables have functions and consumers, too.
    Delivery,
    /// A short run that is judged by whether partitions are served all the time, with clients like AWS's SDKs.
    Service,
    /// One long outage of a disk, a link, a zone or the catalog, which the rest of the cluster must outlast.
    Outages,
    /// A node that has missed megabytes catches up over a narrow link.
    Links,
    /// A few seconds of nothing but transactions.
    Transactions,
    /// A few seconds of backups and restores, with a store that has faults, too.
    Archive,
    /// A few seconds around a disaster: one node outlives the others, or a table is restored with its consumer.
    Recovery,
    /// A short run in which disks damage items and entries, and nodes scrub every few seconds.
    Damage,
    /// One partition whose leader is attacked again and again.
    Leaders,
    /// A few seconds that aim at one narrow window. The seeds take the windows in turn.
    Races,
    /// A day and a half with a retention of a day.
    Retention,
}

/// What the records of a stream show.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum View {
    KeysOnly,
    NewImage,
    OldImage,
    NewAndOldImages,
}

/// A table.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct TablePlan {
    /// What its stream shows; `None`: it begins without a stream.
    pub view: Option<View>,
    /// Whether it has a sort key.
    pub sorted: bool,
    /// Number of partitions.
    pub partitions: u32,
    /// Number of partition keys in use.
    pub ids: u64,
    /// Number of sort keys in use per partition key.
    pub places: u64,
    /// How long its records are kept, ms; 0: longer than any run.
    pub retention_ms: u64,
    /// The secondary indexes that it is created with.
    #[serde(default)]
    pub indexes: Vec<IndexPlan>,
}

/// What a writer mostly does.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Habit {
    /// It writes.
    #[default]
    Changes,
    /// It reads.
    Reads,
    /// It sends updates without changes that return the item, which is as good as a consistent read. It sends nothing
    /// else, because a change would hang at a leader that was replaced, and hold up the client's next calls.
    Touches,
    /// It writes and reads, half of the time by transactions. Only for clients like AWS's SDKs.
    Transacts,
}

/// What an actor does.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case", deny_unknown_fields)]
pub enum Role {
    /// Writes and reads items.
    Writer {
        /// Longest pause between two operations, ms.
        pace_ms: u64,
        /// Most operations.
        operations: u64,
        /// The longest `pad`, bytes.
        pad_bytes: u64,
        /// What it mostly does.
        #[serde(default)]
        habit: Habit,
    },
    /// Writes and reads items, but only just before and after a fault begins or ends.
    Burster {
        /// Longest pause between two operations of a burst, ms.
        pace_ms: u64,
    },
    /// Reads streams with iterators.
    Reader {
        /// Longest pause between two pages, ms.
        pace_ms: u64,
    },
    /// Subscribes to a stream.
    Subscriber {
        /// Longest time it takes for a delivery, ms.
        pace_ms: u64,
        /// Whether it keeps its subscription. Otherwise it begins anew at random times.
        #[serde(default)]
        stays: bool,
    },
    /// Follows whole streams, stops, and resumes from what it has saved.
    Resumer {
        /// Longest time it takes for a page, ms.
        pace_ms: u64,
        /// Longest time for which it stops, ms.
        absence_ms: u64,
    },
    /// Asks for records long after they were made, and uses iterators long after they were issued.
    Laggard {
        /// Longest pause between two looks, ms.
        pace_ms: u64,
    },
    /// Is a function that a trigger calls.
    Function(FunctionPlan),
    /// Is a member of a consumer.
    Member {
        /// The number of the consumer among those of the table.
        consumer: u64,
        /// Most records that it may hold without acknowledging them.
        credit: u32,
        /// Longest time it takes for a batch, ms.
        pace_ms: u64,
        /// Longest time for which it stays away after it has left, ms.
        #[serde(default)]
        absence_ms: u64,
    },
    /// Writes and reads items like AWS's SDKs: it retries a call that gets no answer in time, as the same call.
    Sdk {
        /// Longest pause between two calls, ms.
        pace_ms: u64,
        /// Most calls.
        operations: u64,
        /// How long it waits for an answer, ms.
        timeout_ms: u64,
        /// Most attempts per call.
        attempts: u32,
        /// What it mostly does. A client that only reads is not held up at a node that no longer takes writes.
        #[serde(default)]
        habit: Habit,
    },
    /// Writes items that expire, in a table of its own, and renews some.
    Sessions {
        /// The table's number of partitions.
        partitions: u32,
        /// Longest pause between two operations, ms.
        pace_ms: u64,
    },
    /// Moves money between the accounts of a table of its own, by transactions.
    Bank {
        /// The table's number of partitions.
        partitions: u32,
        /// Longest pause between two operations of a clerk, ms.
        pace_ms: u64,
        /// How many transfers have neither a token nor the id of a call, and are sent only once.
        #[serde(default)]
        unnamed_percent: u64,
        /// Whether its stream is read with resolved times.
        #[serde(default)]
        is_audited: bool,
    },
    /// Writes to two tables of its own, backs them up and restores them.
    Archivist(Archivist),
    /// Backs up and restores a table of its own, deletes it, and resets an archive that is damaged meanwhile.
    Curator {
        /// The number of the table's partitions.
        partitions: u32,
    },
    /// Writes to a table of its own and reads its stream, while the cluster loses acknowledged changes.
    Historian {
        /// The number of the table's partitions.
        partitions: u32,
        /// The node that survives.
        survivor: usize,
        /// Whether it also saves the positions of a consumer.
        #[serde(default)]
        consumes: bool,
    },
    /// Writes to a table of its own, whose consumer reads nothing. Restores the table with that consumer, and reads the copy.
    Heir {
        /// The number of the table's partitions.
        partitions: u32,
    },
    /// Checks now and then that each partition takes a write.
    Prober {
        /// Longest pause between two checks, ms.
        pace_ms: u64,
    },
    /// Writes to each partition through one node after another, and reads the record there. Its table has a stream, and is
    /// not split.
    Visitor {
        /// Longest pause between two visits, ms.
        pace_ms: u64,
    },
    /// Turns the stream of a table off and on.
    Switcher {
        /// Longest pause between two changes, ms.
        pace_ms: u64,
    },
    /// Changes the retention of a table, once.
    Retainer {
        /// When, ms after the faults have begun.
        after_ms: u64,
        /// The new retention, ms.
        retention_ms: u64,
    },
    /// Adds global indexes to a table in use, and deletes some.
    Indexer {
        /// How many batches of new items it writes first: so many items are not copied into an index at once.
        batches: u32,
        /// Longest pause between two changes, ms.
        pace_ms: u64,
    },
    /// Creates and deletes tables of its own.
    Creator {
        /// Longest pause between two steps, ms.
        pace_ms: u64,
    },
}

/// A user of the cluster.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Actor {
    /// Its own seed.
    pub seed: u64,
    /// The table it works on.
    pub table: usize,
    /// What it does.
    pub role: Role,
}

/// The default heartbeat of `raft::Options`, ms.
const HEARTBEAT_MS: u64 = 100;

/// The plan of a run.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Plan {
    /// The seed that decided the plan. It also seeds everything without a seed of its own.
    pub seed: u64,
    /// The kind of the run.
    pub scenario: Scenario,
    /// Number of nodes.
    pub nodes: usize,
    /// The zones of the first nodes, a letter for each; `-`: none.
    #[serde(default)]
    pub zones: String,
    /// How long faults happen, simulated ms.
    pub faults_ms: u64,
    /// How long the cluster rests between the faults and the judgement, simulated ms.
    pub rest_ms: u64,
    /// Interval of heartbeats, ms. Election timeouts grow with it.
    pub heartbeat_ms: u64,
    /// A step of the simulation, ms; no message is faster.
    pub tick_ms: u64,
    /// The latency of the slowest message while no fault changes it, ms.
    pub latency_ms: u64,
    /// How far each clock is ahead from the beginning, ms; negative: behind.
    #[serde(default)]
    pub ahead_ms: Vec<i64>,
    /// Each clock's drift, parts per million.
    pub drift_ppm: Vec<i64>,
    /// Size of a log segment, bytes.
    pub segment_bytes: u64,
    /// Longest time between two flushes that a store does by itself, ms; 0: it does none.
    #[serde(default)]
    pub flush_ms: u64,
    /// How many bytes collect before an item store begins a round by itself; 0: as many as in a real store.
    #[serde(default)]
    pub round_bytes: usize,
    /// The nodes' `--erase-within`, ms; 0: the default.
    #[serde(default)]
    pub erase_within_ms: u64,
    /// How long a write to the log takes, ms.
    #[serde(default)]
    pub sync_ms: u64,
    /// Whether the tables are created as soon as the first node answers, while the others still join.
    #[serde(default)]
    pub early: bool,
    /// Whether the nodes first run an older version, each until it is started again.
    #[serde(default)]
    pub upgrades: bool,
    /// Whether the writers of a host use one client, which bundles their calls.
    #[serde(default)]
    pub shares_clients: bool,
    /// How long a node may be down before its replicas are rebuilt on others, ms; 0: for ever.
    #[serde(default)]
    pub replace_after_ms: u64,
    /// The most that a node copies for moves, bytes a second; 0: any amount.
    #[serde(default)]
    pub move_rate: u64,
    /// The age at which shards roll over, ms; 0: never.
    #[serde(default)]
    pub rollover_ms: u64,
    /// How much longer than their retention tables keep the unread records of functions and consumers, ms; `None`: the default.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub backlog_extra_ms: Option<u64>,
    /// The time between two scrubs, ms; 0: the default, which is longer than any run.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub scrub_ms: u64,
    /// The seed by which one replica gets a wrong item, once the clients rest.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub falsifies: Option<u64>,
    /// The archive, if the nodes have one.
    #[serde(default)]
    pub archive: Option<ArchivePlan>,
    /// The tables.
    pub tables: Vec<TablePlan>,
    /// The users of the cluster.
    pub actors: Vec<Actor>,
    /// The faults.
    pub faults: Vec<Fault>,
}

fn is_zero(number: &u64) -> bool {
    *number == 0
}

impl Plan {
    /// Whether a clock jumps.
    pub fn has_jump(&self) -> bool {
        self.faults.iter().any(|fault| fault.jump_ms() > 0)
    }

    /// Whether a disk gets full.
    pub fn fills_disk(&self) -> bool {
        self.faults
            .iter()
            .any(|fault| matches!(fault.kind, FaultKind::DiskFull { .. } | FaultKind::ItemsFull { .. }))
    }

    /// The plan of a seed.
    pub fn from_seed(seed: u64, scenario: Scenario) -> Self {
        let plan = match scenario {
            Scenario::Short => Self::short(seed, false).with_indexes().with_sessions().with_bank(),
            Scenario::Trimming => {
                let plan = Self { scenario, ..Self::short(seed, true) };
                plan.with_laggards().with_readers().with_indexes().with_sessions().with_bank()
            }
            Scenario::Delivery => Self::delivery(seed).with_resumers().with_indexes(),
            Scenario::Service => Self::service(seed).with_indexes().with_bank(),
            Scenario::Outages => return Self::outages(seed),
            Scenario::Links => return Self::links(seed),
            Scenario::Recovery => return Self::recovery(seed),
            Scenario::Damage => return Self::damage(seed),
            Scenario::Transactions => Self::transactions(seed),
            Scenario::Archive if matches!(seed % 8, 3 | 6) => return Self::of_damage(seed).with_lineage(60),
            Scenario::Archive => Self::of_archive(seed),
            Scenario::Leaders => Self::leaders(seed),
            Scenario::Races => Self::races(seed),
            Scenario::Retention => Self::retention(seed).with_readers(),
        };
        let plan = plan.with_archive(match scenario {
            Scenario::Archive => 100,
            Scenario::Short | Scenario::Trimming | Scenario::Delivery | Scenario::Service => 15,
            _ => 0,
        });
        let plan = match scenario {
            // Most runs that aim at one window are left to do that.
            Scenario::Leaders | Scenario::Races => plan.with_growth(15).with_lineage(25),
            Scenario::Retention => plan.with_growth(40).with_lineage(80).with_usual_rollovers(),
            _ => plan.with_growth(40).with_lineage(60),
        };
        let plan = plan.with_new_retention().with_backlogs();
        let may_be_narrow = matches!(scenario, Scenario::Short | Scenario::Trimming | Scenario::Delivery);
        let plan = if may_be_narrow { plan.with_narrow_link() } else { plan };
        match scenario {
            Scenario::Trimming => plan.with_quick_storage().with_item_store_faults(25).with_blows_at_trims(),
            Scenario::Short
            | Scenario::Delivery
            | Scenario::Service
            | Scenario::Transactions
            | Scenario::Archive => plan.with_quick_storage().with_item_store_faults(25),
            Scenario::Leaders => plan.with_quick_storage(),
            Scenario::Outages
            | Scenario::Links
            | Scenario::Recovery
            | Scenario::Damage
            | Scenario::Races
            | Scenario::Retention => plan,
        }
    }

    fn short(seed: u64, trims: bool) -> Self {
        let mut random = Random::new(seed, "plan");
        let nodes = *random.pick(&[3, 3, 3, 3, 4, 5, 7]);
        let faults_ms = random.between(8_000, 20_000);
        let tables: Vec<TablePlan> =
            (0..random.between(1, 4)).map(|at| TablePlan::any(&mut random, at, trims)).collect();
        let mut actors = Vec::new();
        for (table, plan) in tables.iter().enumerate() {
            actors.extend(actors_of(&mut random, table, plan));
        }
        Self {
            seed,
            scenario: Scenario::Short,
            nodes,
            zones: String::new(),
            faults_ms,
            rest_ms: 0,
            heartbeat_ms: HEARTBEAT_MS,
            tick_ms: random.between(1, 3),
            latency_ms: random.between(4, 30),
            ahead_ms: ahead_ms(&mut random, nodes, trims),
            drift_ppm: (0..nodes).map(|_| random.between(0, 200).cast_signed() - 100).collect(),
            segment_bytes: *random.pick(&[64 << 10, 256 << 10, 1 << 20, 64 << 20]),
            flush_ms: *random.pick(&[0, 20, 200, 2_000]),
            round_bytes: 0,
            erase_within_ms: 0,
            sync_ms: *random.pick(&[0, 0, 1, 4, 12]),
            early: false,
            upgrades: false,
            shares_clients: false,
            replace_after_ms: 0,
            rollover_ms: 0,
            backlog_extra_ms: None,
            scrub_ms: 0,
            falsifies: None,
            archive: None,
            move_rate: 0,
            faults: faults::any(&mut random, seed, nodes, faults_ms),
            tables,
            actors,
        }
    }

    /// Adds an actor to each stream that looks for records which others saw before.
    fn with_laggards(mut self) -> Self {
        let mut random = Random::new(self.seed, "laggards");
        for (table, _) in self.tables.iter().enumerate().filter(|(_, table)| table.view.is_some()) {
            let role = Role::Laggard { pace_ms: random.between(100, 1_000) };
            self.actors.push(Actor { seed: random.next(), table, role });
        }
        self
    }

    /// Adds an actor with items that expire to some runs.
    fn with_sessions(mut self) -> Self {
        let mut random = Random::new(self.seed, "sessions");
        if random.percent(40) {
            let (partitions, pace_ms) = (random.between(1, 2) as u32, *random.pick(&[5, 50, 200]));
            let role = Role::Sessions { partitions, pace_ms };
            self.actors.push(Actor { seed: random.next(), table: 0, role });
        }
        self
    }

    /// Adds a bank to some runs.
    fn with_bank(mut self) -> Self {
        let mut random = Random::new(self.seed, "bank");
        if random.percent(40) {
            let (partitions, pace_ms) = (random.between(1, 4) as u32, *random.pick(&[2, 20, 100]));
            let role = Role::Bank { partitions, pace_ms, unnamed_percent: 0, is_audited: false };
            self.actors.push(Actor { seed: random.next(), table: 0, role });
        }
        self
    }

    /// Scales a time that is right for the default heartbeat to the heartbeat of this plan.
    pub fn scaled(&self, usual: Duration) -> Duration {
        usual * (self.heartbeat_ms.div_ceil(HEARTBEAT_MS) as u32)
    }

    /// Number of pieces that can be left out one by one: the faults, then the actors.
    pub fn pieces(&self) -> usize {
        self.faults.len() + self.actors.len()
    }

    /// The plan without these pieces.
    pub fn without(&self, pieces: &BTreeSet<usize>) -> Self {
        let mut plan = self.clone();
        let faults = self.faults.len();
        let kept = |offset: usize| move |at: &usize| !pieces.contains(&(offset + at));
        plan.faults = (0..faults).filter(kept(0)).map(|at| self.faults[at].clone()).collect();
        plan.actors = (0..self.actors.len()).filter(kept(faults)).map(|at| self.actors[at].clone()).collect();
        plan
    }

    /// Simpler variants of this plan, the most promising first.
    pub fn simpler(&self) -> Vec<Self> {
        let mut plans = Vec::new();
        if self.faults_ms > 2_000 {
            let mut plan = self.clone();
            plan.faults_ms /= 2;
            plan.faults.retain(|fault| fault.at_ms < plan.faults_ms);
            plans.push(plan);
        }
        let mut plan = self.clone();
        for actor in &mut plan.actors {
            if let Role::Writer { operations, pad_bytes, .. } = &mut actor.role {
                (*operations, *pad_bytes) = (*operations / 2, *pad_bytes / 2);
            }
        }
        plans.push(plan);
        if self.nodes > 3 {
            let mut plan = self.clone();
            plan.nodes = 3;
            plans.push(plan);
        }
        plans.push(Self { early: false, ..self.clone() });
        let mut plan = self.clone();
        plan.tables.iter_mut().for_each(|table| table.indexes.clear());
        plans.push(plan);
        plans.retain(|plan| plan != self);
        plans
    }
}

impl TablePlan {
    fn any(random: &mut Random, at: u64, trims: bool) -> Self {
        let views = [
            Some(View::NewAndOldImages),
            Some(View::NewAndOldImages),
            Some(View::NewImage),
            Some(View::OldImage),
            Some(View::KeysOnly),
            None,
        ];
        let sorted = random.percent(50);
        Self {
            // The first table always shows both images.
            view: if at == 0 { views[0] } else { *random.pick(&views) },
            sorted,
            partitions: random.between(1, 4) as u32,
            ids: random.between(1, 8),
            places: if sorted { random.between(1, 4) } else { 1 },
            retention_ms: if trims { random.between(1_000, 6_000) } else { 0 },
            indexes: Vec::new(),
        }
    }
}

/// Approximate size of the largest items, bytes. (AWS allows 400 KB.)
const LARGE_BYTES: u64 = 300_000;

fn actors_of(random: &mut Random, table: usize, plan: &TablePlan) -> Vec<Actor> {
    let mut actors = Vec::new();
    let pads = [0, 0, 20, 300, 5_000, 60_000];
    // In some tables only the first client changes items, and the others read.
    let others =
        *random.pick(&[None, None, None, Some(Habit::Reads), Some(Habit::Touches), Some(Habit::Touches)]);
    for number in 0..random.between(if others.is_some() { 2 } else { 1 }, 4) {
        let (pace_ms, pad_bytes) = (*random.pick(&[2, 20, 60, 300]), *random.pick(&pads));
        let operations = random.between(20, 400);
        // Some items are so large that a snapshot of the partition has several chunks.
        let large = random.percent(if plan.retention_ms > 0 { 10 } else { 3 });
        let role = match large {
            true => Role::Writer {
                pace_ms: 300,
                operations: operations / 4,
                pad_bytes: LARGE_BYTES,
                habit: Habit::Changes,
            },
            false => {
                let habit = if random.percent(20) { Habit::Reads } else { Habit::Changes };
                let habit = others.filter(|_| number > 0).unwrap_or(habit);
                Role::Writer { pace_ms, operations, pad_bytes, habit }
            }
        };
        actors.push(Actor { seed: random.next(), table, role });
    }
    for _ in 0..if plan.view.is_some() { random.below(3) } else { 0 } {
        let role = Role::Reader { pace_ms: *random.pick(&[10, 100, 600]) };
        actors.push(Actor { seed: random.next(), table, role });
    }
    if plan.view.is_some() && random.percent(40) {
        let role = Role::Subscriber { pace_ms: *random.pick(&[0, 10, 400]), stays: false };
        actors.push(Actor { seed: random.next(), table, role });
    }
    if table > 0 && random.percent(40) {
        let role = Role::Switcher { pace_ms: random.between(500, 5_000) };
        actors.push(Actor { seed: random.next(), table, role });
    }
    if table == 0 && random.percent(30) {
        let role = Role::Creator { pace_ms: random.between(300, 3_000) };
        actors.push(Actor { seed: random.next(), table, role });
    }
    actors
}

/// How far each clock is ahead from the beginning, ms; negative: behind. If records are trimmed, clocks are often as
/// far apart as trimming tolerates.
fn ahead_ms(random: &mut Random, nodes: usize, trims: bool) -> Vec<i64> {
    let most = *random.pick(if trims { &[0, 400, 2_000, 4_500, 4_500] } else { &[0, 0, 20, 400, 2_000] });
    (0..nodes).map(|_| random.between(0, 2 * most).cast_signed() - most.cast_signed()).collect()
}
