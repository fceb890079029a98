//! Small runs that each aim at one narrow window.
//!
//! Runs of everything at once get there in one seed of fifty, and each change of the product changes which. These have
//! only the clients and faults that their window needs, and meet it many times. Mutants that need this scenario show
//! that they still do.

use super::{
    Actor, ArchivePlan, Archivist, Attribute, Fault, FaultKind, FunctionPlan, Habit, Habits, Held, IndexPlan,
    LARGE_BYTES, Plan, Role, Scenario, TablePlan, View, indexes::BATCHES, transactions::OPENING_MS,
};
use crate::entropy::Random;

const NODES: usize = 3;

const FUNCTION: FunctionPlan = FunctionPlan {
    batch_size: 1,
    parallel: 1,
    window_ms: 0,
    retries: None,
    bisects: false,
    habits: Habits::Fails,
    timeout_ms: 500,
    concurrency: None,
    absence_ms: 0,
    down_ms: 0,
};

const RACES: &[fn(Race) -> Race] = &[
    torn_frames,
    truncations,
    votes,
    full_disks,
    large_snapshots,
    lost_answers,
    lost_bundles,
    slow_leaders,
    different_clocks,
    new_catalog_leaders,
    crowded_collections,
    backfills,
    switched_streams,
    followers_behind,
    late_commits,
    torn_reads,
    changing_owners,
    failed_handovers,
    late_reports,
    indexes_behind,
    cut_catalogs,
    splits_ahead_of_indexes,
    splits_behind_commits,
    splits_behind_calls,
    readers_behind_splits,
    subscribers_behind_catalogs,
    latest_at_followers,
    splits_ahead_of_expiry,
    deaf_coordinators,
    retentions_behind_catalogs,
    archives_behind_splits,
    archives_ahead_of_locks,
    deletions_ahead_of_locks,
    late_settlements,
    raised_retentions,
    triggers_behind_splits,
    reads_at_cut_off_nodes,
];

/// The seed that aims at the same window as `seed`, for the `round`th time.
pub fn same_race(seed: u64, round: u64) -> u64 {
    let windows = RACES.len() as u64;
    round.saturating_mul(windows).saturating_add(seed % windows)
}

impl Plan {
    /// The plan of a seed.
    pub(super) fn races(seed: u64) -> Self {
        let mut random = Random::new(seed, "races");
        let plan = Self { latency_ms: random.between(8, 30), ..Self::small(seed) };
        let mut plan = RACES[(seed % RACES.len() as u64) as usize](Race { plan, random }).plan;
        plan.faults.sort_by_key(|fault| fault.at_ms);
        plan
    }

    /// Three nodes and one partition, without clients or faults.
    pub(super) fn small(seed: u64) -> Self {
        let table = TablePlan {
            view: Some(View::NewAndOldImages),
            sorted: false,
            partitions: 1,
            ids: 2,
            places: 1,
            retention_ms: 0,
            indexes: Vec::new(),
        };
        Self {
            scenario: Scenario::Races,
            nodes: NODES,
            faults_ms: 10_000,
            tick_ms: 4,
            ahead_ms: vec![0; NODES],
            drift_ppm: vec![0; NODES],
            segment_bytes: 256 << 10,
            tables: vec![table],
            actors: Vec::new(),
            faults: Vec::new(),
            ..Self::short(seed, false)
        }
    }
}

/// A plan that is being made.
struct Race {
    plan: Plan,
    random: Random,
}

impl Race {
    fn with(mut self, count: usize, role: &Role) -> Self {
        let actors = (0..count).map(|_| Actor { seed: self.random.next(), table: 0, role: role.clone() });
        self.plan.actors.extend(actors);
        self
    }

    fn with_nodes(mut self, nodes: usize) -> Self {
        self.plan = Plan { nodes, ahead_ms: vec![0; nodes], drift_ppm: vec![0; nodes], ..self.plan };
        self
    }

    /// Adds a bank, in place of the table.
    fn with_bank(mut self, pace_ms: u64) -> Self {
        self.plan.tables.clear();
        self.with(1, &Role::Bank { partitions: 3, pace_ms, unnamed_percent: 0, is_audited: false })
    }

    /// Adds an archivist with busy clerks, in place of the table.
    fn with_archivist(mut self, partitions: u32, deletes_ms: Option<u64>) -> Self {
        self.plan.tables.clear();
        self.plan.archive = Some(ArchivePlan { interval_ms: 400, local_retention_ms: None });
        let period_ms = Some(3_600_000);
        let habits =
            Archivist { partitions, pace_ms: 5, pad_bytes: 20, has_index: false, period_ms, deletes_ms };
        self.with(1, &Role::Archivist(habits))
    }

    /// Adds a brief loss of power of all machines. The transactions under way keep their locks for seconds.
    fn blackout(mut self, at_ms: u64) -> Self {
        let kind = FaultKind::PowerLossOfAll { seed: self.random.next() };
        self.plan.faults.push(Fault { at_ms, for_ms: 50, kind });
        self
    }

    /// Adds a fault that lasts all the time.
    fn always(self, kind: impl FnOnce(&mut Random) -> FaultKind) -> Self {
        let at_ms = self.first_ms();
        self.since(at_ms, kind)
    }

    /// Adds a fault that lasts to the end.
    fn since(mut self, at_ms: u64, kind: impl FnOnce(&mut Random) -> FaultKind) -> Self {
        self.plan.faults.push(Fault {
            at_ms,
            for_ms: self.plan.faults_ms - at_ms,
            kind: kind(&mut self.random),
        });
        self
    }

    /// Adds a fault that comes again every `period_ms`.
    fn every(mut self, period_ms: u64, for_ms: u64, mut kind: impl FnMut(&mut Random) -> FaultKind) -> Self {
        for at_ms in (self.first_ms() + period_ms / 2..self.plan.faults_ms).step_by(period_ms as usize) {
            self.plan.faults.push(Fault { at_ms, for_ms, kind: kind(&mut self.random) });
        }
        self
    }

    fn first_ms(&self) -> u64 {
        if self.plan.tables.is_empty() { OPENING_MS } else { 0 }
    }
}

fn node(random: &mut Random) -> usize {
    random.below(NODES as u64) as usize
}

fn writer(pace_ms: u64, pad_bytes: u64) -> Role {
    Role::Writer { pace_ms, operations: 1_000, pad_bytes, habit: Habit::Changes }
}

fn sdk(habit: Habit, pace_ms: u64) -> Role {
    Role::Sdk { pace_ms, operations: 1_000, timeout_ms: 2_000, attempts: 4, habit }
}

fn hand_overs(random: &mut Random) -> FaultKind {
    FaultKind::HandOvers { seed: random.next(), stall_ms: 0 }
}

fn hold(random: &mut Random) -> FaultKind {
    let one = node(random);
    FaultKind::Hold { one, other: (one + 1) % NODES }
}

fn squall(random: &mut Random) -> FaultKind {
    FaultKind::Squall { seed: random.next() }
}

fn splits(random: &mut Random) -> FaultKind {
    FaultKind::Splits { seed: random.next() }
}

fn blackout(random: &mut Random) -> FaultKind {
    FaultKind::PowerLossOfAll { seed: random.next() }
}

/// Power is lost while frames of several sectors are written, in both lanes of the log.
fn torn_frames(mut race: Race) -> Race {
    race.plan.tables.push(TablePlan { view: None, ..race.plan.tables[0].clone() });
    let mut race = race.with(3, &writer(10, 3_000));
    race.plan.actors.iter_mut().for_each(|actor| actor.table = 1);
    race.with(2, &writer(30, 5_000)).every(700, 100, |random| FaultKind::PowerLossAtSync {
        node: node(random),
        nth: random.below(4),
        seed: random.next(),
    })
}

/// Nodes recover logs in which entries were replaced.
fn truncations(race: Race) -> Race {
    race.with(3, &writer(20, 0)).always(squall).every(2_500, 50, blackout)
}

/// Power is lost right after a vote.
fn votes(mut race: Race) -> Race {
    race.plan.sync_ms = 0;
    race.with(1, &writer(100, 0))
        .every(2_500, 2_000, |random| FaultKind::ElectionStorm { seed: random.next() })
}

/// The disks of a majority refuse entries.
fn full_disks(mut race: Race) -> Race {
    (race.plan.faults_ms, race.plan.segment_bytes) = (6_000, 64 << 10);
    let full = |random: &mut Random| FaultKind::DiskFull { node: node(random) };
    race.with(2, &writer(30, 5_000)).every(1_500, 1_000, full).every(1_500, 1_000, full)
}

/// A node that was away needs a snapshot of several chunks, with a local index.
fn large_snapshots(mut race: Race) -> Race {
    (race.plan.tables[0].ids, race.plan.tables[0].retention_ms) = (8, 1_000);
    race.plan.tables[0].sorted = true;
    race.plan.tables[0].indexes.push(IndexPlan { is_local: true, by: Attribute::W, held: Held::W });
    race.plan.segment_bytes = 1 << 20;
    let kind = FaultKind::Kill { node: node(&mut race.random) };
    race.plan.faults.push(Fault { at_ms: 1_000, for_ms: 8_000, kind });
    race.with(
        1,
        &Role::Writer { pace_ms: 300, operations: 30, pad_bytes: LARGE_BYTES, habit: Habit::Changes },
    )
}

/// The leader dies between a commit and its answer, and the call is repeated at its successor.
fn lost_answers(race: Race) -> Race {
    let race = race.with(4, &sdk(Habit::Changes, 30)).with(2, &writer(30, 0));
    race.every(2_000, 100, |_| FaultKind::KillLeader { group: 1, power: None })
}

/// The answers to calls that travel together are lost, and each is repeated by itself.
fn lost_bundles(mut race: Race) -> Race {
    (race.plan.faults_ms, race.plan.shares_clients) = (6_000, true);
    race.with(8, &writer(1, 0)).every(2_000, 100, |_| FaultKind::KillLeader { group: 1, power: None })
}

/// Followers show an entry that their leader has not written yet.
fn slow_leaders(mut race: Race) -> Race {
    (race.plan.faults_ms, race.plan.latency_ms, race.plan.tables[0].ids) = (4_500, 8, 1);
    for node in 0..NODES {
        let kind = FaultKind::SlowDisk { node, sync_ms: *race.random.pick(&[100, 300]) };
        race.plan.faults.push(Fault { at_ms: node as u64 * 1_500, for_ms: 1_500, kind });
    }
    race.with(2, &sdk(Habit::Changes, 30)).with(4, &sdk(Habit::Reads, 10))
}

/// The clock of a leader is behind that of the one before.
fn different_clocks(mut race: Race) -> Race {
    race.plan.faults_ms = 5_000;
    race.plan.ahead_ms = (0..NODES).map(|_| race.random.between(0, 800).cast_signed() - 400).collect();
    race.with(2, &writer(30, 0)).always(hand_overs)
}

/// A new leader of the catalog is asked before it has applied what it inherits.
fn new_catalog_leaders(mut race: Race) -> Race {
    race.plan.flush_ms = 0;
    let race = race.with(1, &Role::Switcher { pace_ms: 300 }).with(4, &Role::Reader { pace_ms: 10 });
    let race = race.always(|_| FaultKind::Stalls { nodes: (0..NODES).collect(), percent: 30, stall_ms: 300 });
    race.every(3_000, 50, blackout)
}

/// Several changes of one item collection are in one entry.
fn crowded_collections(mut race: Race) -> Race {
    race.plan.faults_ms = 2_000;
    let table = &mut race.plan.tables[0];
    (table.sorted, table.ids, table.places) = (true, 1, 4);
    table.indexes.push(IndexPlan { is_local: true, by: Attribute::W, held: Held::Everything });
    race.with(8, &writer(2, 300)).always(hand_overs)
}

/// Items change between two pages of the copy into a new index.
fn backfills(mut race: Race) -> Race {
    (race.plan.faults_ms, race.plan.tables[0].ids) = (6_000, 8);
    race.with(1, &Role::Indexer { batches: BATCHES, pace_ms: 800 }).with(2, &writer(5, 0))
}

/// A leader loses its term while it opens or closes a shard, and leads again.
fn switched_streams(mut race: Race) -> Race {
    race.plan.faults_ms = 15_000;
    let race = race.with(1, &Role::Switcher { pace_ms: 300 }).with(1, &writer(300, 0));
    race.always(squall).always(hand_overs)
}

/// Without any fault, readers ask followers for records that were just acknowledged.
fn followers_behind(mut race: Race) -> Race {
    (race.plan.faults_ms, race.plan.latency_ms) = (6_000, 30);
    (race.plan.tables[0].partitions, race.plan.tables[0].ids) = (3, 8);
    race.with(2, &writer(40, 0)).with(4, &Role::Reader { pace_ms: 10 })
}

/// One prepare takes so long that another partition has the transaction aborted before the commit arrives.
fn late_commits(mut race: Race) -> Race {
    race.plan.faults_ms = 18_000;
    race.with_bank(50)
        .with_bank(50)
        .every(4_500, 100, |random| FaultKind::SlowDisk { node: node(random), sync_ms: 3_800 })
}

/// A whole transaction happens between the reads of two partitions.
fn torn_reads(mut race: Race) -> Race {
    (race.plan.faults_ms, race.plan.latency_ms) = (6_000, 5);
    race.with_bank(50).every(300, 180, hold)
}

/// A shard gets a new owner while a transaction of the former one acknowledges its records.
fn changing_owners(mut race: Race) -> Race {
    race.plan.faults_ms = 12_000;
    race.with_bank(50).every(1_500, 750, |random| FaultKind::Kill { node: node(random) })
}

/// The heir of an idle partition does not hear that it is to lead, and nothing else happens for a long time.
fn failed_handovers(mut race: Race) -> Race {
    race.plan.faults_ms = 6_000;
    let race = race.with(1, &Role::Prober { pace_ms: 9_000 }).always(hand_overs);
    let mut race = race.every(1_000, 700, |random| FaultKind::Deaf { node: node(random) });
    race.plan.faults_ms = 20_000;
    race
}

/// A leader's report to the catalog is held up until its successor has reported.
fn late_reports(mut race: Race) -> Race {
    race.plan.faults_ms = 15_000;
    race.with(1, &writer(300, 0)).always(hand_overs).every(3_500, 3_000, hold)
}

/// The leader of a partition does not reach the leader of its global index for longer than records are kept. Meanwhile the
/// partition gets a new leader, which finds the index's partitions at different positions.
fn indexes_behind(mut race: Race) -> Race {
    let table = &mut race.plan.tables[0];
    (table.partitions, table.ids, table.retention_ms) = (3, 8, 1_000);
    table.indexes.push(IndexPlan { is_local: false, by: Attribute::W, held: Held::W });
    race.with(4, &writer(60, 0)).every(5_000, 4_500, hold).every(10_000, 50, blackout)
}

/// Writes fill so many segments that the catalog's log is cut, and a node that was away needs a snapshot of it.
fn cut_catalogs(mut race: Race) -> Race {
    (race.plan.segment_bytes, race.plan.flush_ms, race.plan.tables[0].view) = (64 << 10, 0, None);
    let kind = FaultKind::Kill { node: node(&mut race.random) };
    race.plan.faults.push(Fault { at_ms: 1_000, for_ms: 5_000, kind });
    race.with(3, &writer(20, 20_000)).with(1, &Role::Creator { pace_ms: 300 }).every(8_000, 50, blackout)
}

/// A partition is split while its global index has not got its last changes.
fn splits_ahead_of_indexes(mut race: Race) -> Race {
    let table = &mut race.plan.tables[0];
    (race.plan.faults_ms, table.partitions, table.ids) = (6_000, 2, 8);
    table.indexes.push(IndexPlan { is_local: false, by: Attribute::W, held: Held::W });
    race.with(4, &writer(20, 0)).every(600, 500, hold).always(splits).always(splits)
}

/// Partitions are split while transactions commit, and acknowledge the parents' records.
fn splits_behind_commits(mut race: Race) -> Race {
    race.plan.faults_ms = 7_000;
    let one_way = |random: &mut Random| {
        let from = node(random);
        FaultKind::OneWay { from, to: (from + 1) % NODES }
    };
    race.with_bank(2).every(900, 700, one_way).always(splits).always(splits).always(splits)
}

/// The answer to a write is held up, and its partition is split before the call is repeated.
fn splits_behind_calls(mut race: Race) -> Race {
    race.plan.faults_ms = 6_000;
    let sdk =
        Role::Sdk { pace_ms: 30, operations: 1_000, timeout_ms: 400, attempts: 4, habit: Habit::Changes };
    race.with(8, &sdk).every(600, 500, hold).always(splits).always(splits).always(splits)
}

/// Readers return when a parent's records are trimmed, and those of its children are not.
fn readers_behind_splits(mut race: Race) -> Race {
    race.plan.faults_ms = 8_000;
    race.plan.rollover_ms = *race.random.pick(&[0, 2_000]);
    (race.plan.tables[0].ids, race.plan.tables[0].retention_ms) = (8, 1_000);
    let burst = Role::Writer { pace_ms: 60, operations: 60, pad_bytes: 0, habit: Habit::Changes };
    let race = race.with(1, &burst).with(1, &writer(1_000, 0));
    race.with(16, &Role::Resumer { pace_ms: 0, absence_ms: 6_000 }).since(1_500, splits)
}

/// A subscription's node learns of a split only when records of the children are trimmed.
fn subscribers_behind_catalogs(mut race: Race) -> Race {
    race.plan.faults_ms = 7_000;
    (race.plan.tables[0].ids, race.plan.tables[0].retention_ms) = (8, 1_000);
    let kind = hold(&mut race.random);
    race.plan.faults.push(Fault { at_ms: 1_000, for_ms: 4_500, kind });
    race.with(1, &writer(100, 0)).with(12, &Role::Resumer { pace_ms: 0, absence_ms: 0 }).since(1_200, splits)
}

/// Many readers begin, some with LATEST, at a follower that lacks acknowledged records.
fn latest_at_followers(mut race: Race) -> Race {
    race.plan.faults_ms = 3_000;
    race.with(3, &writer(40, 0)).with(40, &Role::Reader { pace_ms: 10 }).every(600, 450, hold)
}

/// Patient clients go on reading at a node that is cut off for longer than its replica may answer.
fn reads_at_cut_off_nodes(mut race: Race) -> Race {
    race.plan.faults_ms = 11_000;
    let reader =
        Role::Sdk { pace_ms: 400, operations: 100, timeout_ms: 5_000, attempts: 1, habit: Habit::Reads };
    let writer =
        Role::Sdk { pace_ms: 150, operations: 200, timeout_ms: 300, attempts: 3, habit: Habit::Changes };
    let cut_off = |random: &mut Random| FaultKind::Partition { nodes: [node(random)].into() };
    race.with(12, &reader).with(2, &writer).since(2_000, cut_off)
}

/// A partition is split while its items are about to expire.
fn splits_ahead_of_expiry(mut race: Race) -> Race {
    race.plan.faults_ms = 4_000;
    race.plan.tables.clear();
    let race = race.with(3, &Role::Sessions { partitions: 1, pace_ms: 100 });
    (0..4).fold(race, |race, _| race.since(3_000, splits))
}

/// The answer to a commit without a token is lost, and its partition is split before it is repeated.
fn deaf_coordinators(mut race: Race) -> Race {
    const NODES: usize = 5;
    race.plan.tables.clear();
    race.plan.faults_ms = 4_000;
    let kind = FaultKind::Deaf { node: race.random.below(NODES as u64) as usize };
    race.plan.faults.push(Fault { at_ms: 2_500, for_ms: 500, kind });
    for _ in 0..10 {
        race.plan.faults.push(Fault { at_ms: 2_520, for_ms: 20, kind: splits(&mut race.random) });
    }
    race.with_nodes(NODES)
        .with(3, &Role::Bank { partitions: 1, pace_ms: 2, unnamed_percent: 100, is_audited: false })
}

/// A retention is raised while a partition's leader may not hear from the catalog's, and a slow trigger is behind.
fn retentions_behind_catalogs(mut race: Race) -> Race {
    race.plan.faults_ms = 9_000;
    let table = &mut race.plan.tables[0];
    (table.partitions, table.ids, table.retention_ms) = (8, 16, 1_000);
    // Each node has a cut link, so none takes over the catalog.
    let cuts = [0, 1].map(|one| FaultKind::Hold { one, other: one + 2 });
    race.plan.faults.extend(cuts.map(|kind| Fault { at_ms: 500, for_ms: 8_500, kind }));
    let retainer = Role::Retainer { after_ms: 700, retention_ms: 600_000 };
    race.with_nodes(4).with(3, &writer(300, 0)).with(1, &Role::Function(FUNCTION)).with(1, &retainer)
}

/// A retention first needs the archive when parents and their children have records, which stay only on the nodes.
fn archives_behind_splits(mut race: Race) -> Race {
    let local_ms = 3_000;
    race.plan.faults_ms = 8_000;
    race.plan.archive = Some(ArchivePlan { interval_ms: 400, local_retention_ms: Some(local_ms) });
    let table = &mut race.plan.tables[0];
    (table.partitions, table.ids, table.retention_ms) = (2, 8, local_ms);
    let retainer = Role::Retainer { after_ms: 2_800, retention_ms: 600_000 };
    race.with(3, &writer(60, 0)).with(1, &retainer).always(splits).always(splits)
}

/// Tables are restored to their latest moment while a committed transaction still has a lock.
fn archives_ahead_of_locks(mut race: Race) -> Race {
    race.plan.faults_ms = 12_000;
    race.with_archivist(2, None).blackout(4_000).blackout(8_000)
}

/// A table that has committed a transaction is deleted while another still has its lock.
fn deletions_ahead_of_locks(mut race: Race) -> Race {
    let at_ms = 1_800;
    race.plan.faults_ms = 7_000;
    race.with_archivist(1, Some(at_ms)).blackout(at_ms)
}

/// A leader's report that a move is done is held up until the next move has begun.
fn late_settlements(mut race: Race) -> Race {
    race.plan.tables[0].partitions = 2;
    let race = race.with_nodes(4).with(1, &writer(300, 0)).every(1_000, 800, hold);
    (0..4).fold(race, |race, _| race.always(|random| FaultKind::Moves { seed: random.next() }))
}

/// A retention is raised while the log still has the records that were trimmed.
fn raised_retentions(mut race: Race) -> Race {
    race.plan.faults_ms = 6_000;
    race.plan.tables[0].retention_ms = 1_000;
    race.with(1, &writer(60, 0)).with(1, &Role::Retainer { after_ms: 3_500, retention_ms: 3_000 })
}

/// A function takes so long for a parent's last batch that the first records of the children are trimmed.
fn triggers_behind_splits(mut race: Race) -> Race {
    race.plan.faults_ms = 6_000;
    race.plan.tables[0].ids = 8;
    race.plan.tables[0].retention_ms = 1_000;
    let function = FunctionPlan { batch_size: 100, retries: Some(0), timeout_ms: 4_000, ..FUNCTION };
    let race = race.with(1, &writer(200, 0)).with(10, &Role::Function(function));
    (0..3).fold(race, |race, _| race.since(1_000, splits))
}
