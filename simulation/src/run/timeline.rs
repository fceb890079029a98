//! The few events of a run that people want to read about.

use std::collections::{BTreeMap, BTreeSet};

use watertable_core::model::id::{GroupId, Position};

use super::schedule::Begun;
use crate::{
    history::show::duration,
    plan::FaultKind,
    verdict::{Event, Happening},
    world::Look,
};

/// The most events that are kept. Runs in which replicas move all the time have hundreds of snapshots.
const EVENTS_MAX: usize = 200;

#[derive(Default)]
pub struct Timeline {
    events: Vec<Event>,
    /// Where the last snapshot of each replica was.
    snapshots: BTreeMap<(usize, GroupId), Option<Position>>,
    split: BTreeSet<GroupId>,
}

impl Timeline {
    fn add(&mut self, at_ms: u64, happenings: BTreeSet<Happening>, text: String) {
        if self.events.len() < EVENTS_MAX {
            self.events.push(Event { at_ms, happenings, text });
        }
    }

    /// Notes a fault. `crashed`: the nodes that it has stopped. `before`: the last look at the nodes.
    pub fn note_fault(&mut self, at_ms: u64, begun: &Begun, crashed: &[usize], before: &Look) {
        let groups = crashed.iter().filter_map(|node| before.get(node)).flat_map(BTreeMap::values);
        let has_led = groups.into_iter().any(|member| member.is_serving && member.group != GroupId::CATALOG);
        let Some((happening, what)) = describe(&begun.fault.kind, crashed) else { return };
        let remark = match (begun.hits_trim, has_led && crashed.len() == 1) {
            (true, _) => "; it leads a partition, and has a trim in flight",
            (false, true) => "; it leads a partition",
            (false, false) => "",
        };
        let happenings = happening.into_iter().chain(has_led.then_some(Happening::LeaderCrash)).collect();
        self.add(at_ms, happenings, format!("{what} for {}{remark}", duration(begun.fault.for_ms)));
    }

    /// Notes the snapshots and splits that a look shows for the first time.
    pub fn note_look(&mut self, at_ms: u64, look: &Look) {
        for (node, member) in
            look.iter().flat_map(|(node, groups)| groups.values().map(|member| (*node, member)))
        {
            let Some(state) = &member.published else { continue };
            let group = member.group;
            let known = self.snapshots.insert((node, group), state.items_at);
            // The child of a split begins with a position of term 0, which is no snapshot.
            if state.items_at.is_some_and(|at| at.term > 0) && known != Some(state.items_at) {
                let text = format!("{} gets partition {group} by a snapshot", names([node]));
                self.add(at_ms, [Happening::Snapshot].into(), text);
            }
            if state.sealed.is_some() && self.split.insert(group) {
                self.add(at_ms, BTreeSet::new(), format!("partition {group} is split"));
            }
        }
    }

    /// All events, in order. `trims_ms`: when the first and the last record were trimmed.
    pub fn finish(mut self, trims_ms: Option<(u64, u64)>) -> Vec<Event> {
        if let Some((first_ms, last_ms)) = trims_ms {
            let event = |at_ms, happening, text: &str| Event {
                at_ms,
                happenings: [happening].into(),
                text: text.to_owned(),
            };
            self.events.push(event(first_ms, Happening::FirstTrim, "the first records are trimmed"));
            self.events.push(event(last_ms, Happening::LastTrim, "the last trim of this run"));
        }
        self.events.sort_by_key(|event| event.at_ms);
        self.events
    }
}

/// Nodes as people count them, from 1.
fn names(nodes: impl IntoIterator<Item = usize>) -> String {
    let numbers: Vec<String> = nodes.into_iter().map(|node| (node + 1).to_string()).collect();
    format!("node{} {}", if numbers.len() == 1 { "" } else { "s" }, numbers.join(" and "))
}

/// What a fault is, and a sentence for it. `None`: the fault has done nothing, or is routine work.
fn describe(fault: &FaultKind, crashed: &[usize]) -> Option<(Option<Happening>, String)> {
    let victim = || Some(names([*crashed.first()?]));
    Some(match *fault {
        FaultKind::Kill { .. } | FaultKind::KillLeader { power: None, .. } => {
            (None, format!("{} is killed, and stays down", victim()?))
        }
        FaultKind::PowerLoss { .. } | FaultKind::KillLeader { power: Some(_), .. } => {
            (Some(Happening::PowerLoss), format!("{} loses power", victim()?))
        }
        FaultKind::PowerLossOfAll { .. } => (Some(Happening::PowerLoss), "all nodes lose power".to_owned()),
        FaultKind::Partition { ref nodes } if nodes.is_empty() => return None,
        FaultKind::Partition { ref nodes } => (
            Some(Happening::Partition),
            format!("a network partition cuts off {}", names(nodes.iter().copied())),
        ),
        FaultKind::Clock { node, by_ms } => {
            let direction = if by_ms < 0 { "behind" } else { "ahead" };
            let text =
                format!("the clock of {} is {} {direction}", names([node]), duration(by_ms.unsigned_abs()));
            (Some(Happening::ClockFault), text)
        }
        FaultKind::OneWay { from, to } => {
            (None, format!("messages from {} to {} are lost", names([from]), names([to])))
        }
        FaultKind::SlowDisk { node, .. } => (None, format!("the disk of {} is slow", names([node]))),
        FaultKind::Misreads { node, .. } => {
            (None, format!("the disk of {} returns bad reads", names([node])))
        }
        FaultKind::ItemsStall { node } => (None, format!("the item store of {} hangs", names([node]))),
        FaultKind::Splits { .. } | FaultKind::Moves { .. } | FaultKind::Join => return None,
        _ => (None, format!("the fault {}", fault.name())),
    })
}
