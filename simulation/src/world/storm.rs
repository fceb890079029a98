//! Faults that strike at the worst moments.
//!
//! *Storms* hit elections: a machine that has just voted loses power before anything else reaches its disk, and is back
//! while the election goes on. Its vote then depends on what the disk has kept.
//!
//! *Squalls* hit proposals: a leader that has just appended an entry is cut off from the others for a moment. They
//! decide what becomes of the entry, and often the same node soon leads again.
//!
//! In *relays*, leaders hand over their groups. Some learn late that another node leads, because their disk is slow.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use watertable_core::{
    model::id::{GroupId, NodeId},
    partition::{Control, Entry, entry::Body},
};
use watertable_engine::node::{MemberState, Node, Role};

use crate::{entropy::Random, world::machine::Machine};

/// Percentage of machines that lose power when they vote.
const STRUCK_PERCENT: u64 = 25;
/// The longest time that such a machine is down, ms: less than an election takes.
const DOWN_MS: u64 = 60;

/// A storm, while it lasts.
pub struct Storm {
    seed: u64,
    random: Random,
    /// The newest term seen of each member. A machine that comes back begins with the term it had.
    terms: BTreeMap<(usize, GroupId), u64>,
}

impl Storm {
    /// Starts a storm.
    pub fn new(seed: u64) -> Self {
        Self { seed, random: Random::new(seed, "storm"), terms: BTreeMap::new() }
    }

    /// Whether this storm was started with this seed.
    pub fn is_of(&self, seed: u64) -> bool {
        self.seed == seed
    }

    /// Finds the machines that have voted since the last look, and returns those that lose power. Each comes with the
    /// seed for what its disk keeps, and how long it is down.
    pub fn strike(&mut self, machines: &[Arc<Machine>]) -> Vec<(usize, u64, Duration)> {
        let mut struck = Vec::new();
        for (number, machine) in machines.iter().enumerate() {
            let Some(node) = machine.node() else { continue };
            let mut voted = false;
            for member in node.inspect() {
                let term = member.status.term;
                let before = self.terms.insert((number, member.group), term);
                voted |= before.is_some_and(|before| before < term);
            }
            if voted && self.random.percent(STRUCK_PERCENT) {
                let down = Duration::from_millis(self.random.between(1, DOWN_MS));
                struck.push((number, self.random.next(), down));
            }
        }
        struck
    }
}

/// Percentage of leaders that are cut off after they appended an entry. It is higher if the entry opens or closes a
/// shard, which few entries do.
const CUT_OFF_PERCENT: u64 = 1;
const CUT_OFF_AT_SHARD_PERCENT: u64 = 50;

/// An action of a squall.
pub enum Gust {
    /// Cuts this machine off from the others.
    CutOff(usize),
    /// Reconnects this machine to the others.
    Reconnect(usize),
}

/// A squall, while it lasts.
pub struct Squall {
    seed: u64,
    random: Random,
    /// The machine that is cut off, and until when.
    pub cut_off: Option<(usize, Duration)>,
    /// The last index in the log of each leader at the last look.
    logged: BTreeMap<(usize, GroupId), u64>,
}

impl Squall {
    /// Starts a squall.
    pub fn new(seed: u64) -> Self {
        Self { seed, random: Random::new(seed, "squall"), cut_off: None, logged: BTreeMap::new() }
    }

    /// Whether this squall was started with this seed.
    pub fn is_of(&self, seed: u64) -> bool {
        self.seed == seed
    }

    /// Looks for leaders that have appended an entry since the last look, and may cut one off. Only one is cut off at a
    /// time.
    pub fn blow(&mut self, machines: &[Arc<Machine>], now: Duration) -> Option<Gust> {
        if let Some((machine, until)) = self.cut_off {
            return (until <= now).then(|| {
                self.cut_off = None;
                Gust::Reconnect(machine)
            });
        }
        for (number, machine) in machines.iter().enumerate() {
            let Some(node) = machine.node() else { continue };
            for member in node.inspect() {
                if member.status.role != Role::Leader || member.last <= member.status.applied {
                    continue;
                }
                let last = member.last.map_or(0, |last| last.index);
                if self.logged.insert((number, member.group), last) == Some(last) {
                    continue;
                }
                let percent = match machine.files.reading_well(|| touches_shard(&node, &member)) {
                    true => CUT_OFF_AT_SHARD_PERCENT,
                    false => CUT_OFF_PERCENT,
                };
                if self.random.percent(percent) {
                    self.cut_off =
                        Some((number, now + Duration::from_millis(self.random.between(300, 2_500))));
                    return Some(Gust::CutOff(number));
                }
            }
        }
        None
    }
}

/// Shortest and longest pause between two leaderships that are handed over, ms.
const RELAY_MS: (u64, u64) = (200, 1_500);

/// An action of a relay.
pub enum Pass {
    /// Machine `from` hands the leadership of a group to node `to`. Each write to its disk then takes `stall_ms`.
    On { from: usize, to: NodeId, group: GroupId, stall_ms: u64 },
    /// The disk of this machine is fast again.
    Well(usize),
}

/// A series of leaderships that are handed over.
pub struct Relay {
    seed: u64,
    stall_ms: u64,
    random: Random,
    next: Duration,
    /// The machine whose disk is slow, and until when.
    pub stalled: Option<(usize, Duration)>,
}

impl Relay {
    /// Starts a relay.
    pub fn new(seed: u64, stall_ms: u64) -> Self {
        let random = Random::new(seed, "relay");
        Self { seed, stall_ms, random, next: Duration::ZERO, stalled: None }
    }

    /// Whether this relay was started with this seed.
    pub fn is_of(&self, seed: u64) -> bool {
        self.seed == seed
    }

    /// Decides whether to hand over a leadership now. Only one disk is slow at a time.
    pub fn pass(&mut self, machines: &[Arc<Machine>], now: Duration) -> Option<Pass> {
        if let Some((machine, until)) = self.stalled {
            return (until <= now).then(|| {
                self.stalled = None;
                Pass::Well(machine)
            });
        }
        if now < self.next {
            return None;
        }
        self.next = now + Duration::from_millis(self.random.between(RELAY_MS.0, RELAY_MS.1));
        let (mut leaders, mut others) = (Vec::new(), Vec::new());
        for (number, machine) in machines.iter().enumerate() {
            let Some(node) = machine.node() else { continue };
            for member in node.inspect().into_iter().filter(|member| member.group != GroupId::CATALOG) {
                match member.status.role {
                    Role::Leader if member.is_serving => leaders.push((member.group, number)),
                    Role::Follower => others.push((member.group, node.id())),
                    Role::Leader | Role::Candidate | Role::Learner | Role::Stopped => {}
                }
            }
        }
        if leaders.is_empty() {
            return None;
        }
        let (group, from) = *self.random.pick(&leaders);
        others.retain(|(of, _)| *of == group);
        if others.is_empty() {
            return None;
        }
        let (_, to) = *self.random.pick(&others);
        let stall_ms = self.random.between(0, self.stall_ms);
        if stall_ms > 0 {
            self.stalled = Some((from, now + Duration::from_millis(2 * stall_ms)));
        }
        Some(Pass::On { from, to, group, stall_ms })
    }
}

/// Whether the last entry of a log opens or closes a shard.
fn touches_shard(node: &Node, member: &MemberState) -> bool {
    let last = member.last.map_or(0, |last| last.index);
    let entries = node.log_entries(member.group, last, last + 1).unwrap_or_default();
    entries.into_iter().filter_map(|(_, payload)| Entry::decode(payload).ok()).any(|entry| {
        matches!(entry.body, Body::Control(Control::OpenShard { .. } | Control::CloseShard { .. }))
    })
}

/// Whether a member leads, and has appended a trim that it has not applied.
pub fn has_trim_in_flight(node: &Node, member: &MemberState) -> bool {
    let Some((applied, last)) = member.status.applied.zip(member.last) else { return false };
    if member.status.role != Role::Leader || member.group == GroupId::CATALOG || last <= applied {
        return false;
    }
    let entries = node.log_entries(member.group, applied.index + 1, last.index + 1).unwrap_or_default();
    let mut entries = entries.into_iter().filter_map(|(_, payload)| Entry::decode(payload).ok());
    entries.any(|entry| matches!(entry.body, Body::Control(Control::Trim { .. } | Control::Expire(_))))
}
