//! Coups: another member of a group becomes leader as early as possible, while clients still ask the old leader.
//!
//! Then only the lease keeps the old leader from serving stale reads. Coups test the lease in two ways: answers to the
//! leader arrive late, or followers restart after they promised not to vote for another leader. Clients do not write
//! from the start of a coup until there is a successor, for two reasons: a restarted follower only votes for a member
//! whose log is as complete as its own, and a client whose write hangs at the old leader would send it no more reads.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use watertable_core::model::id::GroupId;
use watertable_engine::node::Role;

use crate::{entropy::Random, world::machine::Machine};

/// Shortest and longest pause between two coups, ms.
const PAUSE_MS: (u64, u64) = (200, 1_500);
/// How long answers to a leader are held back, ms: about as long as the others need to elect another leader, but too
/// short for the connection to be given up.
const HELD_MS: (u64, u64) = (780, 890);
/// How long the heir, the follower that is to lead next, may take to catch up with the leader, ms.
const LEVEL_MS: (u64, u64) = (1_000, 2_000);
/// How long the heir does not hear the leader before the other followers are restarted, ms.
const ESTRANGED_MS: (u64, u64) = (600, 1_000);
/// How long restarted followers are down, ms.
const DOWN_MS: (u64, u64) = (1, 30);
/// How long the old leader stays cut off from its successor, ms.
const UNAWARE_MS: (u64, u64) = (1_000, 1_500);

/// An action of a coup. Machines are counted from 0.
pub enum Deed {
    /// Hold back all messages between this machine and the others.
    Hold(usize),
    /// Deliver the messages held back for this machine. Those that it sent are lost.
    Release(usize),
    /// Cut this machine off from the others.
    CutOff(usize),
    /// Reconnect this machine to the others.
    Reconnect(usize),
    /// Cut these two machines off from each other.
    Estrange(usize, usize),
    /// Crash this machine, and start it again after this time.
    Restart(usize, Duration),
}

/// The current step of a coup.
enum Step {
    /// Messages to and from the leader are held back.
    Hold,
    /// The messages held back for the leader arrive, and no later ones.
    Release,
    /// The heir catches up with the leader. Then the two are cut off from each other.
    Level { heir: usize, others: Vec<usize> },
    /// The heir stands for election. The others are restarted, which makes them forget the leader, and can vote for the
    /// heir.
    Estrange { others: Vec<usize> },
    /// The old leader is cut off and does not hear of its successor.
    Unaware,
}

struct Plot {
    group: GroupId,
    leader: usize,
    step: Step,
    until: Duration,
}

/// A series of coups.
pub struct Coup {
    seed: u64,
    random: Random,
    next: Duration,
    plot: Option<Plot>,
    lull: bool,
}

impl Coup {
    /// Starts a series of coups.
    pub fn new(seed: u64) -> Self {
        Self { seed, random: Random::new(seed, "coup"), next: Duration::ZERO, plot: None, lull: false }
    }

    /// Whether this series was started with this seed.
    pub fn is_of(&self, seed: u64) -> bool {
        self.seed == seed
    }

    /// The leader that is attacked now.
    pub fn victim(&self) -> Option<usize> {
        self.plot.as_ref().map(|plot| plot.leader)
    }

    /// Whether clients should not write now.
    pub fn is_lull(&self) -> bool {
        self.lull
    }

    /// Decides what to do now. Only one leader is attacked at a time.
    pub fn act(&mut self, machines: &[Arc<Machine>], now: Duration) -> Vec<Deed> {
        let deeds = match self.plot.take() {
            Some(plot) => self.go_on(plot, machines, now),
            None if now >= self.next => self.begin(machines, now),
            None => Vec::new(),
        };
        self.lull = self.plot.as_ref().is_some_and(|plot| {
            let others =
                members(machines, plot.group).into_iter().filter(|(number, ..)| *number != plot.leader);
            !others.into_iter().any(|(_, leads, _)| leads)
        });
        deeds
    }

    fn span(&mut self, now: Duration, (least, most): (u64, u64)) -> Duration {
        now + Duration::from_millis(self.random.between(least, most))
    }

    fn begin(&mut self, machines: &[Arc<Machine>], now: Duration) -> Vec<Deed> {
        self.next = self.span(now, PAUSE_MS);
        let groups = machines.iter().filter_map(|machine| machine.node()).flat_map(|node| node.inspect());
        let groups: BTreeMap<GroupId, ()> = groups
            .map(|member| (member.group, ()))
            .filter(|(group, ())| *group != GroupId::CATALOG)
            .collect();
        let led = groups.into_keys().filter_map(|group| {
            let members = members(machines, group);
            let (leader, ..) = *members.iter().find(|(_, leads, _)| *leads)?;
            let others: Vec<usize> =
                members.iter().map(|(number, ..)| *number).filter(|number| *number != leader).collect();
            (others.len() > 1).then_some((group, leader, others))
        });
        let led: Vec<_> = led.collect();
        if led.is_empty() {
            return Vec::new();
        }
        let (group, leader, mut others) = self.random.pick(&led).clone();
        let (step, span, deeds) = if self.random.percent(50) {
            (Step::Hold, HELD_MS, vec![Deed::Hold(leader)])
        } else {
            let heir = others.remove(self.random.below(others.len() as u64) as usize);
            (Step::Level { heir, others }, LEVEL_MS, Vec::new())
        };
        self.plot = Some(Plot { group, leader, step, until: self.span(now, span) });
        deeds
    }

    fn go_on(&mut self, plot: Plot, machines: &[Arc<Machine>], now: Duration) -> Vec<Deed> {
        let Plot { group, leader, step, until } = plot;
        let is_time = now >= until;
        let (step, span, deeds) = match step {
            Step::Hold if is_time => (Step::Release, (0, 0), vec![Deed::Release(leader)]),
            Step::Release => (Step::Unaware, UNAWARE_MS, vec![Deed::CutOff(leader)]),
            Step::Level { .. } if is_time => return Vec::new(),
            Step::Level { heir, others } if are_level(machines, group, leader, heir) => {
                (Step::Estrange { others }, ESTRANGED_MS, vec![Deed::Estrange(leader, heir)])
            }
            Step::Estrange { others } if is_time => {
                let down = self.span(Duration::ZERO, DOWN_MS);
                let restarted = others.into_iter().map(|other| Deed::Restart(other, down));
                (Step::Unaware, UNAWARE_MS, restarted.chain([Deed::CutOff(leader)]).collect())
            }
            Step::Unaware if is_time => {
                self.next = self.span(now, PAUSE_MS);
                return vec![Deed::Reconnect(leader)];
            }
            step => {
                self.plot = Some(Plot { group, leader, step, until });
                return Vec::new();
            }
        };
        self.plot = Some(Plot { group, leader, step, until: self.span(now, span) });
        deeds
    }
}

/// The running members of a group, without learners. For each: its machine, whether it leads and serves, and the last
/// index of its log if that is applied.
fn members(machines: &[Arc<Machine>], group: GroupId) -> Vec<(usize, bool, Option<u64>)> {
    let running = machines.iter().enumerate().filter_map(|(number, machine)| Some((number, machine.node()?)));
    let members = running.flat_map(|(number, node)| node.inspect().into_iter().map(move |it| (number, it)));
    let members = members.filter(|(_, member)| member.group == group && member.status.role != Role::Learner);
    let told = members.map(|(number, member)| {
        let level = member.last.filter(|last| member.status.applied == Some(*last));
        (number, member.status.role == Role::Leader && member.is_serving, level.map(|last| last.index))
    });
    told.collect()
}

/// Whether the logs of two members of a group end at the same index, and both are fully applied.
fn are_level(machines: &[Arc<Machine>], group: GroupId, one: usize, other: usize) -> bool {
    let members = members(machines, group);
    let last = |of: usize| members.iter().find(|(number, ..)| *number == of).and_then(|(_, _, last)| *last);
    last(one).is_some() && last(one) == last(other)
}
