//! Runs of a day and a half: long enough to trim records for half a day, and for nodes to be away for hours.
//!
//! Heartbeats, elections, the network and the clients are slow, so that most of the time there is little to simulate. Around
//! each fault, writes come in a burst. Half of the faults come after the first day, while records are trimmed.

use super::{
    Actor, ArchivePlan, Blow, Fault, FaultKind, FunctionPlan, Habit, Plan, Role, Scenario, TablePlan, View,
    storage::item_store_fault,
};
use crate::entropy::Random;

const MINUTE_MS: u64 = 60_000;
const HOUR_MS: u64 = 60 * MINUTE_MS;
const RETENTION_MS: u64 = 24 * HOUR_MS;

impl Plan {
    pub(super) fn retention(seed: u64) -> Self {
        let mut random = Random::new(seed, "plan");
        let nodes = *random.pick(&[3, 3, 3, 4, 5]);
        let faults_ms = 35 * HOUR_MS;
        let tables: Vec<TablePlan> = (0..random.between(1, 2)).map(|at| table(&mut random, at)).collect();
        let actors = (0..tables.len()).flat_map(|table| actors(&mut random, table)).collect();
        Self {
            seed,
            scenario: Scenario::Retention,
            nodes,
            zones: String::new(),
            faults_ms,
            rest_ms: HOUR_MS,
            heartbeat_ms: 5_000,
            tick_ms: 200,
            latency_ms: 200,
            // After a day and a half, clocks are less than 10 s apart, which trimming tolerates.
            ahead_ms: (0..nodes).map(|_| random.between(0, 6_000).cast_signed() - 3_000).collect(),
            drift_ppm: (0..nodes).map(|_| random.between(0, 28).cast_signed() - 14).collect(),
            segment_bytes: *random.pick(&[64 << 10, 256 << 10]),
            flush_ms: *random.pick(&[0, 600_000]),
            round_bytes: 0,
            erase_within_ms: 0,
            sync_ms: 0,
            early: false,
            upgrades: false,
            shares_clients: false,
            replace_after_ms: 0,
            rollover_ms: 0,
            backlog_extra_ms: None,
            scrub_ms: 0,
            falsifies: None,
            archive: archive(seed),
            move_rate: 0,
            faults: faults(&mut random, nodes, faults_ms),
            tables,
            actors,
        }
    }

    /// Has shards roll over as they do by default.
    pub(super) fn with_usual_rollovers(self) -> Self {
        Self { rollover_ms: 4 * HOUR_MS, ..self }
    }

    /// In some runs that trim, changes the retention of a table: at any time, or just after a network fault has begun.
    pub(super) fn with_new_retention(mut self) -> Self {
        let mut random = Random::new(self.seed, "new retention");
        let table = match self.scenario {
            Scenario::Trimming => 0,
            // The first table keeps its day.
            Scenario::Retention if self.tables.len() > 1 => 1,
            _ => return self,
        };
        let old_ms = self.tables[table].retention_ms;
        if old_ms == 0 || random.percent(40) {
            return self;
        }
        let may_raise = self.scenario == Scenario::Trimming;
        let retention_ms =
            if may_raise && random.percent(70) { old_ms + 6_000 } else { (old_ms / 4).max(1_000) };
        let cuts = self.faults.iter().filter(|fault| fault.kind.is_of_network());
        let mut moments: Vec<u64> = cuts.map(|fault| fault.at_ms + self.heartbeat_ms).collect();
        moments.push(random.below(self.faults_ms));
        let after_ms = (*random.pick(&moments)).min(self.faults_ms);
        self.actors.push(Actor {
            seed: random.next(),
            table,
            role: Role::Retainer { after_ms, retention_ms },
        });
        self
    }

    /// In some runs that trim, tables keep unread records for a part of the run. In most of the other long runs, which keep them
    /// for the default week, a function is down for longer than the retention.
    pub(super) fn with_backlogs(mut self) -> Self {
        let mut random = Random::new(self.seed, "backlogs");
        let is_chosen = random.percent(50);
        let down_ms = match self.scenario {
            Scenario::Trimming if is_chosen => {
                self.backlog_extra_ms = Some(random.between(1_000, 12_000));
                random.below(self.faults_ms)
            }
            Scenario::Retention if is_chosen => {
                self.backlog_extra_ms = Some(random.below(4) * HOUR_MS);
                return self;
            }
            Scenario::Retention => 30 * HOUR_MS,
            _ => return self,
        };
        let timeout_ms = (10 * self.tick_ms).max(1_000);
        let function = FunctionPlan {
            batch_size: 100,
            concurrency: None,
            timeout_ms,
            down_ms,
            ..FunctionPlan::any(&mut random)
        };
        self.actors.push(Actor { seed: random.next(), table: 0, role: Role::Function(function) });
        self
    }

    /// How long a table is told to keep unread records, ms. A table whose retention changes keeps the default.
    pub fn backlog_ms(&self, table: usize) -> Option<u64> {
        let changes = |actor: &Actor| actor.table == table && matches!(actor.role, Role::Retainer { .. });
        let retention_ms = self.tables[table].retention_ms;
        let extra_ms =
            self.backlog_extra_ms.filter(|_| retention_ms > 0 && !self.actors.iter().any(changes))?;
        Some(retention_ms + extra_ms)
    }

    /// Whether a table first needs the archive with this retention.
    pub fn begins_archive(&self, table: usize, retention_ms: u64) -> bool {
        let Some(local_ms) = self.archive.and_then(|archive| archive.local_retention_ms) else {
            return false;
        };
        // Tables with indexes are created by a command of the catalog, which leaves the archive out.
        let was_long = self.tables[table].retention_ms > local_ms && self.tables[table].indexes.is_empty();
        retention_ms > local_ms && !was_long
    }

    /// All retentions that hold for records of the table whose retention is changed, ms.
    pub fn changing_retentions_ms(&self) -> Vec<u64> {
        let all = |actor: &Actor| match actor.role {
            Role::Retainer { retention_ms, .. } => vec![self.tables[actor.table].retention_ms, retention_ms],
            _ => Vec::new(),
        };
        self.actors.iter().flat_map(all).collect()
    }
}

/// In some runs, the older records of streams are in the archive.
fn archive(seed: u64) -> Option<ArchivePlan> {
    let mut random = Random::new(seed, "long streams");
    let plan = ArchivePlan {
        interval_ms: 10 * MINUTE_MS,
        local_retention_ms: Some(random.between(2, 12) * HOUR_MS),
    };
    random.percent(30).then_some(plan)
}

fn table(random: &mut Random, at: u64) -> TablePlan {
    let views = [View::NewAndOldImages, View::NewImage, View::OldImage, View::KeysOnly];
    TablePlan {
        view: Some(if at == 0 { views[0] } else { *random.pick(&views) }),
        sorted: false,
        partitions: random.between(1, 2) as u32,
        ids: random.between(1, 20),
        places: 1,
        retention_ms: RETENTION_MS,
        indexes: Vec::new(),
    }
}

fn actors(random: &mut Random, table: usize) -> Vec<Actor> {
    let mut roles = vec![Role::Burster { pace_ms: 1_000 }; 2];
    for _ in 0..random.between(1, 2) {
        let (pace_ms, pad_bytes) = (random.between(1, 4) * MINUTE_MS, *random.pick(&[0, 300, 5_000]));
        roles.push(Role::Writer { pace_ms, operations: 10_000, pad_bytes, habit: Habit::Changes });
    }
    for _ in 0..random.between(1, 2) {
        roles.push(Role::Reader { pace_ms: random.between(1, 12) * MINUTE_MS });
    }
    for _ in 0..random.between(1, 2) {
        roles.push(Role::Laggard { pace_ms: random.between(2, 20) * MINUTE_MS });
    }
    if random.percent(50) {
        roles.push(Role::Switcher { pace_ms: random.between(4, 20) * HOUR_MS });
    }
    roles.into_iter().map(|role| Actor { seed: random.next(), table, role }).collect()
}

/// Mostly short faults. Some are so long that records are trimmed before the node returns. Only about a third of the
/// runs set clocks, because retention cannot be checked exactly then.
fn faults(random: &mut Random, nodes: usize, faults_ms: u64) -> Vec<Fault> {
    let sets_clocks = random.percent(30);
    let mut faults = Vec::new();
    for _ in 0..random.between(3, 8) {
        let early_ms = random.below(RETENTION_MS);
        faults.push(fault(random, nodes, sets_clocks, early_ms));
        let late_ms = random.between(RETENTION_MS, faults_ms - 1);
        faults.push(match random.percent(35) {
            true => blow_at_trim(random, late_ms),
            false => fault(random, nodes, sets_clocks, late_ms),
        });
    }
    faults.sort_by_key(|fault| fault.at_ms);
    faults
}

fn blow_at_trim(random: &mut Random, at_ms: u64) -> Fault {
    let minutes = *random.pick(&[1, 5, 60]);
    Fault {
        at_ms,
        for_ms: random.between(1, minutes * MINUTE_MS),
        kind: FaultKind::AtTrim(Blow::any(random)),
    }
}

fn fault(random: &mut Random, nodes: usize, sets_clocks: bool, at_ms: u64) -> Fault {
    let node = random.below(nodes as u64) as usize;
    let other = (node + 1 + random.below(nodes as u64 - 1) as usize) % nodes;
    let minutes = *random.pick(&[1, 1, 5, 60, 360, 1_500]);
    let for_ms = random.between(1, minutes * MINUTE_MS);
    let half_hour_ms = for_ms.min(HOUR_MS / 2);
    let hours_ms = for_ms.min(2 * HOUR_MS);
    let (kind, for_ms) = match random.below(if sets_clocks { 13 } else { 11 }) {
        0 => (FaultKind::Kill { node }, for_ms),
        1 => (FaultKind::PowerLoss { node, seed: random.next() }, for_ms),
        2 => (FaultKind::PowerLossOfAll { seed: random.next() }, half_hour_ms),
        // Each failed attempt to connect uses up one port of a turmoil host for good.
        3 => {
            let nodes = (0..nodes).filter(|at| *at == node || (*at != other && random.percent(30))).collect();
            (FaultKind::Partition { nodes }, hours_ms)
        }
        4 => (FaultKind::CutOff { node }, hours_ms),
        5 => (FaultKind::OneWay { from: node, to: other }, hours_ms),
        // So does each start of a node that soon stops by itself again.
        6 => (FaultKind::SyncFails { node }, half_hour_ms),
        7 => (FaultKind::SlowDisk { node, sync_ms: *random.pick(&[1_000, 30_000]) }, hours_ms),
        8 => (FaultKind::Misreads { node, seed: random.next() }, half_hour_ms),
        9 => (FaultKind::KillLeader { group: random.next(), power: None }, hours_ms),
        10 => (item_store_fault(random, node), hours_ms),
        _ => {
            let most = *random.pick(&[400, 3_000, 60_000]);
            let by_ms = random.between(0, 2 * most).cast_signed() - most.cast_signed();
            (FaultKind::Clock { node, by_ms }, for_ms)
        }
    };
    Fault { at_ms, for_ms, kind }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn half_of_the_faults_come_while_records_are_trimmed_and_some_aim_at_a_trim() {
        let plans: Vec<Plan> = (0..100).map(Plan::retention).collect();
        for plan in &plans {
            let late = plan.faults.iter().filter(|fault| fault.at_ms >= RETENTION_MS).count();
            assert!(late >= 3 && 2 * late == plan.faults.len(), "{:?}", plan.faults);
        }
        let aims = |plan: &&Plan| plan.faults.iter().any(|fault| matches!(fault.kind, FaultKind::AtTrim(_)));
        assert!(plans.iter().filter(aims).count() > 75);
    }
}
