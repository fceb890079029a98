//! Golden scripts of the planner. `UPDATE_GOLDENFILES=1 cargo test planner` rewrites them; review the difference.
//!
//! - `join ZONE...`: one new node for each zone, `-` for none. It has been alive for an hour, unless tagged `[new]`.
//! - `succeed NODE [zone=ZONE]`: the node goes down, and a new one joins at its address.
//! - `table PARTITIONS [count=N]`; `usage GROUP... [mib=N] [log_mib=N] [load=N]`: of many keys, unless tagged `[one_key]`.
//! - `down NODE [minutes=N]`, `up NODE`, `full NODE`, `free NODE mib=N`, `leave NODE`.
//! - `replace_after MINUTES|never`, `pause`, `resume`, `split_size mib=N`.
//! - `plan`: prints the plan. `begin`: assigns its ready steps. `run`: plans and completes steps until none is ready.
//! - `nodes`: prints what each node should hold.
//!
//! Every step that is assigned is checked against what the planner promises.

use std::{error::Error, fmt::Write, path::Path};

use goldenscript::{Context, Runner};
use proptest::prelude::*;

use super::*;
use crate::{
    catalog::{Command, MemberCommand, MoveCommand},
    model::id::Position,
};

const MINUTE_MS: u64 = 60_000;
const ALIVE: NodeState =
    NodeState { is_alive: true, for_ms: 60 * MINUTE_MS, is_full: false, free_bytes: Some(1 << 50) };

#[derive(Default)]
struct Cluster {
    catalog: Catalog,
    observation: Observation,
}

impl Cluster {
    fn join(&mut self, zone: &str, state: NodeState) {
        self.catalog.add_sample_node(zone);
        self.observation.nodes.insert(NodeId(self.catalog.last_node), state);
    }

    fn succeed(&mut self, old: NodeId, zone: &str) {
        let address = self.catalog.nodes[&old].address.clone();
        self.observation.nodes.insert(old, NodeState { for_ms: SUCCESSION_DELAY_MS, ..NodeState::default() });
        self.join(zone, NodeState { for_ms: 0, ..ALIVE });
        let node = NodeId(self.catalog.last_node);
        self.catalog.execute(Command::Move { node, address, zone: zone.to_owned() });
    }

    fn is_alive(&self, node: &NodeId) -> bool {
        self.observation.nodes[node].is_alive
    }

    /// Assigns the ready steps, and returns them.
    fn begin(&mut self) -> Vec<Assignment> {
        let assignments = plan(&self.catalog, &self.observation).ready();
        self.catalog
            .execute(Command::Moves(MoveCommand::Assign { assignments: assignments.clone(), now_ms: 0 }));
        for Assignment { group, from, to, reason } in &assignments {
            assert_eq!(&self.catalog.partitions[group].replicas, to, "the catalog accepts every step");
            let alive = |nodes: &[NodeId]| nodes.iter().filter(|node| self.is_alive(node)).count();
            let is_removal = from.iter().any(|node| self.catalog.leaving.contains(node));
            assert!(alive(to) >= alive(from) || is_removal, "{group} loses a live replica");
            let crowded =
                |nodes: &[NodeId]| nodes.iter().filter(|it| self.catalog.shares_zone(**it, nodes)).count();
            assert!(crowded(to) <= crowded(from) || !reason.is_balancing(), "{group} loses a zone");
        }
        assignments
    }

    /// Does what leaders and nodes do: completes moves, transfers leaderships and deletes obsolete replicas.
    fn complete(&mut self) {
        for partition in self.catalog.partitions.clone().values() {
            let (group, epoch) = (partition.group, partition.placement.epoch);
            if partition.placement.moving.is_some() {
                if partition.replicas.iter().any(|node| partition.is_incoming(*node) && !self.is_alive(node))
                {
                    continue;
                }
                let committed = Position::new(1, epoch);
                self.catalog.execute(Command::Moves(MoveCommand::Settle { group, epoch, committed }));
            }
            let leader = partition.replicas.iter().find(|node| self.is_alive(node)).copied();
            if let Some(leader) =
                leader.filter(|leader| partition.leader.map(|(node, _)| node) != Some(*leader))
            {
                self.catalog.report_sample_leader(group, leader);
            }
            for (node, epoch) in self.catalog.partitions[&group].placement.obsolete.clone() {
                if self.is_alive(&node) {
                    self.catalog.execute(Command::Moves(MoveCommand::Release {
                        node,
                        groups: [(group, epoch)].into(),
                    }));
                }
            }
        }
    }

    /// Returns how many steps it took, by kind.
    fn run_to_end(&mut self) -> BTreeMap<String, usize> {
        let mut counts = BTreeMap::new();
        for _ in 0..1000 {
            self.complete();
            let assignments = self.begin();
            if assignments.is_empty() {
                return counts;
            }
            for Assignment { from, to, reason, .. } in assignments {
                let is_move = from.len() != to.len() || to.iter().any(|node| !from.contains(node));
                let kind = format!("{} ({})", if is_move { "moves" } else { "leaders" }, reason.name());
                *counts.entry(kind).or_default() += 1;
            }
        }
        panic!("the planner does not come to an end");
    }

    fn show_plan(&self) -> Result<String, std::fmt::Error> {
        let (plan, mut out) = (plan(&self.catalog, &self.observation), String::new());
        let ids = |nodes: &[NodeId]| nodes.iter().map(ToString::to_string).collect::<Vec<_>>().join(",");
        for state in [StepState::Running, StepState::Ready, StepState::Queued] {
            let steps: Vec<_> = plan.steps.iter().filter(|step| step.state == state).collect();
            for Step { assignment: Assignment { group, from, to, reason }, .. } in steps.iter().take(4) {
                writeln!(out, "{state:?} p{group}: {} -> {} ({})", ids(from), ids(to), reason.name())?;
            }
            if steps.len() > 4 {
                writeln!(out, "{state:?}: {} in all", steps.len())?;
            }
        }
        for SplitStep { group, reason, state, .. } in &plan.splits {
            writeln!(out, "{state:?} p{group}: split ({})", reason.map_or("by hand", |it| it.name()))?;
        }
        for Obstacle { node, cause, replicas } in &plan.obstacles {
            writeln!(out, "{replicas} stay on node {node}: {cause:?}")?;
        }
        writeln!(out, "{}", if plan.is_done() { "done" } else { "not done" })?;
        Ok(out)
    }

    fn show_nodes(&self) -> Result<String, std::fmt::Error> {
        let mut out = String::new();
        for node in self.catalog.nodes.keys() {
            let share = self.catalog.shares.get(node).copied().unwrap_or_default();
            write!(out, "node {node}: {} replicas, leads {}", share.replicas, share.leads)?;
            let (mut mib, mut load) = (0, 0.0);
            for (group, usage) in &self.observation.usage {
                let replicas = &self.catalog.partitions[group].replicas;
                mib += if replicas.contains(node) { usage.bytes() >> 20 } else { 0 };
                load += if replicas[0] == *node { usage.load } else { 0.0 };
            }
            let usage = format!(", {mib} MiB, leads {load} requests/s");
            writeln!(out, "{}", if self.observation.usage.is_empty() { "" } else { &usage })?;
        }
        Ok(out)
    }
}

impl Runner for Cluster {
    type Command = goldenscript::Command;

    fn run(&mut self, command: &goldenscript::Command, context: &Context) -> Result<String, Box<dyn Error>> {
        let mut arguments = command.consume_args();
        let words: Vec<&str> = std::iter::from_fn(|| arguments.next_pos()).collect();
        let number =
            |key| command.consume_args().take_key(key).map_or(0, |it| it.parse::<u64>().expect("a number"));
        let node = || words[0].parse().map(NodeId);
        let mut set = |node, state| self.observation.nodes.extend([(node, state)]);
        match command.name.as_str() {
            "join" => {
                let for_ms = if context.tags.contains("new") { 0 } else { ALIVE.for_ms };
                words
                    .iter()
                    .for_each(|zone| self.join(zone.trim_matches('-'), NodeState { for_ms, ..ALIVE }));
            }
            "succeed" => self.succeed(node()?, command.consume_args().take_key("zone").unwrap_or_default()),
            "table" => {
                let partitions = words[0].parse()?;
                (0..number("count").max(1)).for_each(|_| self.catalog.add_sample_table(partitions));
            }
            "usage" => {
                for group in words {
                    let group = GroupId(group.parse()?);
                    let range = self.catalog.partitions[&group].range;
                    let cut = (!context.tags.contains("one_key")).then(|| range.first.midpoint(range.last));
                    let usage = Usage {
                        item_bytes: number("mib") << 20,
                        log_bytes: number("log_mib") << 20,
                        load: number("load") as f32,
                        load_cut: cut,
                        size_cut: cut,
                    };
                    self.observation.usage.insert(group, usage);
                }
            }
            "down" => {
                set(node()?, NodeState { for_ms: number("minutes") * MINUTE_MS, ..NodeState::default() })
            }
            "up" => set(node()?, ALIVE),
            "full" => set(node()?, NodeState { is_full: true, ..ALIVE }),
            "free" => set(node()?, NodeState { free_bytes: Some(number("mib") << 20), ..ALIVE }),
            "leave" => self.catalog.execute(Command::Member(MemberCommand::Leave { node: node()? })),
            "replace_after" => {
                self.observation.replace_after_ms = words[0].parse().ok().map(|it: u64| it * MINUTE_MS)
            }
            name @ ("pause" | "resume") => {
                self.catalog.execute(Command::Moves(MoveCommand::SetPaused(name == "pause")))
            }
            "split_size" => self.observation.split_bytes = Some(number("mib") << 20),
            "plan" => return Ok(self.show_plan()?),
            "begin" => drop(self.begin()),
            "run" => return Ok(format!("{:?}", self.run_to_end())),
            "nodes" => return Ok(self.show_nodes()?),
            name => return Err(format!("unknown command {name}").into()),
        }
        Ok(String::new())
    }
}

#[test]
fn scripts() {
    let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("src/planner/scripts");
    let scripts: Vec<_> =
        folder.read_dir().expect("it is there").map(|it| it.expect("a file").path()).collect();
    assert!(!scripts.is_empty());
    for script in scripts {
        goldenscript::run(&mut Cluster::default(), &script).expect("the script runs");
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(40))]

    /// `begin` checks every step.
    #[test]
    fn any_cluster_comes_to_rest_and_noise_does_not_disturb_it(
        zones in proptest::collection::vec(prop_oneof![Just(""), Just("a"), Just("b"), Just("c")], 3..9),
        usages in proptest::collection::vec((0_u64..4000, 0_u16..2000), 1..40),
        lost in proptest::option::of(1_u64..4),
    ) {
        let mut cluster = Cluster::default();
        cluster.observation.replace_after_ms = Some(MINUTE_MS);
        zones[..3].iter().for_each(|zone| cluster.join(zone, ALIVE));
        cluster.catalog.add_sample_table(usages.len() as u32);
        zones[3..].iter().for_each(|zone| cluster.join(zone, ALIVE));
        let usage = |(mib, load): (u64, u16)| Usage { item_bytes: mib << 20, log_bytes: 0, load: load.into(), load_cut: None, size_cut: None };
        cluster.observation.usage = (1..).map(GroupId).zip(usages.into_iter().map(usage)).collect();
        let down = NodeState { for_ms: MINUTE_MS, ..NodeState::default() };
        cluster.observation.nodes.extend(lost.map(|node| (NodeId(node), down)));
        cluster.run_to_end();
        prop_assert!(plan(&cluster.catalog, &cluster.observation).is_done());
        if let Some(lost) = lost.filter(|_| zones.len() > 3) {
            prop_assert_eq!(cluster.catalog.replicas_on(NodeId(lost)), 0);
        }
        // Loads that swing between two states may move something once, but not again and again.
        let mut swing = |factor: f32| {
            cluster.observation.usage.values_mut().step_by(2).for_each(|usage| usage.load *= factor);
            cluster.run_to_end().len()
        };
        let steps: Vec<usize> = [1.1, 1.0 / 1.1].repeat(3).into_iter().map(&mut swing).collect();
        prop_assert_eq!(&steps[4..], [0, 0]);
    }
}
