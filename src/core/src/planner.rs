//! Decides which replicas move where, and which nodes should lead. [`plan`] is a pure function of the catalog and of what
//! the catalog's leader observes. It keeps no state, so any node can continue what another has begun.
//!
//! In this order:
//! 1. *Repairs* (`repair`): replicas that are missing, on a node that is lost or leaving, or on their way to a node that
//!    has failed. A node that has a [successor](successor_of) is lost at once, even while the planner is paused.
//! 2. *Zones*: two replicas in one zone, while another zone has none.
//! 3. *Replicas* are balanced by number, size and load (`balance`).
//! 4. *Leaders* are balanced by number and load, once no replica moves.
//! 5. *Splits* of partitions that are too large, or too busy while another node has room (`split`).
//!
//! A replica is always replaced by one on a live node, and is removed only after that one has caught up. So the planner never
//! lowers the number of live replicas, unless an operator removes a node for which there is no other.

mod balance;
mod model;
mod repair;
#[cfg(test)]
mod script_test;
mod split;

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use self::model::Model;
use crate::{
    catalog::{Assignment, Catalog, Reason},
    model::id::{GroupId, NodeId},
};

/// A plan looks this many steps ahead.
pub const STEPS_MAX: usize = 256;

/// A node has a successor only once it has been down for this long, ms. A dead node seems alive for a moment, and a new one is
/// a member before it is reached. Without this delay, the dead node could pass for the successor of the new one.
const SUCCESSION_DELAY_MS: u64 = 3000;

/// What the planner knows besides the catalog.
#[derive(Clone, Debug, Default)]
pub struct Observation {
    /// The state of each node. One that is missing has just joined.
    pub nodes: BTreeMap<NodeId, NodeState>,
    /// The size and load of partitions. Those that are missing are small and idle.
    pub usage: BTreeMap<GroupId, Usage>,
    /// How long a node may be down before it counts as lost, ms; `None`: for ever.
    pub replace_after_ms: Option<u64>,
    /// The size at which a partition is split, bytes; `None`: never.
    pub split_bytes: Option<u64>,
}

/// The state of a node.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct NodeState {
    /// Whether it is alive.
    pub is_alive: bool,
    /// For how long it has been alive, or down, ms.
    pub for_ms: u64,
    /// Whether its disk is full.
    pub is_full: bool,
    /// The free space on its disk; `None`: it has not reported that yet.
    pub free_bytes: Option<u64>,
}

/// The size and load of a partition.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Usage {
    /// Its items, as DynamoDB counts them.
    pub item_bytes: u64,
    /// Its log, about.
    pub log_bytes: u64,
    /// Requests a second, averaged over about a minute.
    pub load: f32,
    /// The hash that divides its items; absent if it is small, or one item collection has nearly all its bytes.
    #[serde(default)]
    pub size_cut: Option<u64>,
    /// The hash that divides its recent requests; absent if most are for one hash, or there are few.
    #[serde(default)]
    pub load_cut: Option<u64>,
}

impl Usage {
    /// What a move has to copy.
    pub fn bytes(&self) -> u64 {
        self.item_bytes + self.log_bytes
    }
}

/// What is under way, what comes next, and what cannot be done.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Plan {
    /// Those under way first. There may be more than these; see [`STEPS_MAX`].
    pub steps: Vec<Step>,
    /// Nodes whose replicas should go elsewhere, but do not now.
    pub obstacles: Vec<Obstacle>,
    /// Obsolete replicas that live nodes are still deleting.
    pub deletions: usize,
    /// Whether the planner is paused.
    pub is_paused: bool,
    /// The splits that are under way or due.
    #[serde(default)]
    pub splits: Vec<SplitStep>,
    /// Whether partitions split and shards roll over by themselves.
    #[serde(default)]
    pub splits_automatically: bool,
}

impl Plan {
    /// The assignments to make now.
    pub fn ready(&self) -> Vec<Assignment> {
        self.steps
            .iter()
            .filter(|step| step.state == StepState::Ready)
            .map(|step| step.assignment.clone())
            .collect()
    }

    /// Whether nothing is left that will be done without an operator.
    pub fn is_done(&self) -> bool {
        let is_coming = |obstacle: &Obstacle| matches!(obstacle.cause, Cause::NotLostYet { .. });
        self.steps.is_empty()
            && self.splits.is_empty()
            && self.deletions == 0
            && !self.obstacles.iter().any(is_coming)
    }
}

/// A change of one partition.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Step {
    /// What changes, and why.
    pub assignment: Assignment,
    /// How far it is.
    pub state: StepState,
    /// How many bytes each new replica has to copy.
    pub bytes: u64,
}

/// The split of one partition.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SplitStep {
    /// The partition.
    pub group: GroupId,
    /// The first hash of each child but the first.
    pub cuts: Vec<u64>,
    /// Why; absent: an operator has asked for it, or it is sealed.
    pub reason: Option<Reason>,
    /// Whether its children have taken over already.
    pub is_sealed: bool,
    /// How far it is.
    pub state: StepState,
}

/// How far a step is.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum StepState {
    /// It is under way.
    Running,
    /// It begins now.
    Ready,
    /// It waits for other moves, for a node that has just come, or for the planner to be resumed.
    Queued,
}

/// Replicas that stay on a node that is down or leaving.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Obstacle {
    /// The node.
    pub node: NodeId,
    /// Why they stay.
    pub cause: Cause,
    /// How many there are.
    pub replicas: usize,
}

/// Why replicas stay on a node that is down or leaving.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Cause {
    /// The node has not been down for long enough.
    NotLostYet {
        /// When it will have been, ms from now.
        in_ms: u64,
    },
    /// Nodes never count as lost.
    NeverLost,
    /// No other node is alive and has room.
    NoSpareNode,
    /// Their partitions have no majority, and so cannot change their members.
    NoMajority,
}

/// The [successor](Catalog::successor_of) of a node, once the states of the nodes leave no doubt about it.
pub fn successor_of(catalog: &Catalog, states: &BTreeMap<NodeId, NodeState>, node: NodeId) -> Option<NodeId> {
    if states.get(&node)?.for_ms < SUCCESSION_DELAY_MS {
        return None;
    }
    catalog.successor_of(node, |other| states.get(&other).is_some_and(|state| state.is_alive))
}

/// Plans the next steps.
pub fn plan(catalog: &Catalog, observation: &Observation) -> Plan {
    let mut model = Model::new(catalog, observation);
    model.repair();
    model.separate_zones();
    model.balance_replicas();
    if model.plan.steps.is_empty() {
        model.balance_leaders();
    }
    model.list_transfers();
    model.split();
    model.plan.steps.sort_by_key(|step| step.state != StepState::Running);
    model.plan
}
