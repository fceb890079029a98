//! Runs with one long outage of a part of the cluster: a disk or an item store hangs, a link is cut, a zone fails, or most nodes do. The rest must
//! go on, through each of its nodes, and the health must say what does not.

use super::{Actor, Fault, FaultKind, Habit, Plan, Role, Scenario, TablePlan, View};
use crate::entropy::Random;

/// When the outage begins: the replicas and the catalog's voters are in their places by then.
const BEGIN_MS: u64 = 6_000;
/// How long it lasts: a probe that begins in its first half has all its time within it.
const OUTAGE_MS: u64 = 16_000;

impl Plan {
    /// The plan of a seed. The seeds take the outages in turn.
    pub(super) fn outages(seed: u64) -> Self {
        let mut random = Random::new(seed, "outages");
        let (zones, kinds) = match seed % 6 {
            0 => hung_disk(&mut random),
            1 => cut_link(&mut random),
            2 => lost_zone(&mut random),
            3 => lost_catalog(&mut random),
            4 => slow_disks(&mut random),
            _ => troubled_item_store(&mut random),
        };
        let nodes = zones.len();
        let table = TablePlan {
            view: Some(View::NewAndOldImages),
            sorted: false,
            partitions: nodes as u32,
            ids: 8,
            places: 1,
            retention_ms: 0,
            indexes: Vec::new(),
        };
        let roles = [
            Role::Prober { pace_ms: 3_000 },
            Role::Visitor { pace_ms: *random.pick(&[1_000, 3_000]) },
            Role::Sdk {
                pace_ms: 200,
                operations: 300,
                timeout_ms: 1_000,
                attempts: 3,
                habit: Habit::Changes,
            },
            Role::Subscriber { pace_ms: 10, stays: true },
        ];
        let at_ms = BEGIN_MS + random.below(2_000);
        Self {
            scenario: Scenario::Outages,
            nodes,
            zones: zones.to_owned(),
            faults_ms: at_ms + OUTAGE_MS + 1_000,
            ahead_ms: vec![0; nodes],
            drift_ppm: vec![0; nodes],
            early: false,
            upgrades: false,
            replace_after_ms: *random.pick(&[0, 0, 6_000]),
            rollover_ms: random.between(4_000, 9_000),
            tables: vec![table],
            actors: roles.into_iter().map(|role| Actor { seed: random.next(), table: 0, role }).collect(),
            faults: kinds.into_iter().map(|kind| Fault { at_ms, for_ms: OUTAGE_MS, kind }).collect(),
            ..Self::short(seed, false)
        }
    }
}

/// The zones of the nodes, and the faults.
type Outage = (&'static str, Vec<FaultKind>);

fn any_node(random: &mut Random, zones: &str) -> usize {
    random.below(zones.len() as u64) as usize
}

fn hung_disk(random: &mut Random) -> Outage {
    let zones = *random.pick(&["---", "---", "----"]);
    let nodes = [any_node(random, zones)].into();
    let stall_ms = *random.pick(&[OUTAGE_MS, OUTAGE_MS, 1_000]);
    (zones, vec![FaultKind::Stalls { nodes, percent: 100, stall_ms }])
}

fn troubled_item_store(random: &mut Random) -> Outage {
    let node = any_node(random, "---");
    let kind =
        if random.percent(60) { FaultKind::ItemsStall { node } } else { FaultKind::ItemsFull { node } };
    ("---", vec![kind])
}

/// All disks are slow, or two of three hang.
fn slow_disks(random: &mut Random) -> Outage {
    let (count, stall_ms) = *random.pick(&[(3, 700), (2, OUTAGE_MS)]);
    ("---", vec![FaultKind::Stalls { nodes: (0..count).collect(), percent: 100, stall_ms }])
}

/// The first node leads the catalog.
fn cut_link(random: &mut Random) -> Outage {
    let zones = *random.pick(&["---", "---", "-----"]);
    let one = if random.percent(60) { 0 } else { any_node(random, zones) };
    let other = (one + 1 + any_node(random, &zones[1..])) % zones.len();
    (zones, vec![FaultKind::OneWay { from: one, to: other }, FaultKind::OneWay { from: other, to: one }])
}

fn lost_zone(random: &mut Random) -> Outage {
    let zones = *random.pick(&["aaabbcc", "aaabc", "aabbc"]);
    let lost = *random.pick(&['a', 'a', 'b']);
    (zones, zones.match_indices(lost).map(|(node, _)| FaultKind::Kill { node }).collect())
}

/// Three of the five voters of the catalog fail. Some partitions keep their majority.
fn lost_catalog(random: &mut Random) -> Outage {
    let zones = *random.pick(&["-----", "-------"]);
    (zones, (0..3).map(|node| FaultKind::Kill { node }).collect())
}
