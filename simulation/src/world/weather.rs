//! The part of the world that carries out storms, squalls, relays, coups and shuffles: see `storm`, `coup` and `shuffle`.

use std::collections::BTreeSet;

use watertable_log::Crash;

use super::World;
use crate::{
    verdict::Marks,
    world::{
        coup::Deed,
        machine::{self, Order},
        storm::{Gust, Pass},
    },
};

impl World {
    /// Lets them all act.
    pub(super) fn strike(&mut self, marks: &mut Marks) {
        let (machines, now) = (&self.machines, self.sim.elapsed());
        let moves: Vec<_> =
            self.shuffles.iter_mut().filter_map(|it| it.next_command(machines, now)).collect();
        for command in moves {
            tracing::info!(?command, "a replica is moved, or a partition split");
            self.order(Order { command, done: tokio::sync::oneshot::channel().0 });
        }
        let mut storms = std::mem::take(&mut self.storms);
        for storm in &mut storms {
            for (number, seed, down) in storm.strike(&self.machines) {
                marks.hit("path: power lost behind a vote");
                self.crash(number, Crash::Torn(seed), self.sim.elapsed() + down);
            }
        }
        self.storms = storms;
        let mut squalls = std::mem::take(&mut self.squalls);
        for squall in &mut squalls {
            match squall.blow(&self.machines, self.sim.elapsed()) {
                Some(Gust::CutOff(number)) => {
                    marks.hit("path: cut off behind a proposal");
                    tracing::info!(node = machine::name(number), "cut off behind a proposal");
                    self.between(&BTreeSet::from([number]), |sim, one, other| sim.partition(one, other));
                }
                Some(Gust::Reconnect(number)) => {
                    self.between(&BTreeSet::from([number]), |sim, one, other| sim.repair(one, other));
                }
                None => {}
            }
        }
        self.squalls = squalls;
        let mut relays = std::mem::take(&mut self.relays);
        for relay in &mut relays {
            match relay.pass(&self.machines, self.sim.elapsed()) {
                Some(Pass::On { from, to, group, stall_ms }) => {
                    marks.hit("path: a leadership was handed over");
                    tracing::info!(node = machine::name(from), %group, %to, stall_ms, "a leadership is handed over");
                    self.machines[from].hand_over(group, to);
                    if stall_ms > 0 {
                        self.machines[from].stall(Some(self.stall(100, stall_ms, from)));
                    }
                }
                Some(Pass::Well(number)) => self.machines[number].stall(None),
                None => {}
            }
        }
        self.relays = relays;
        let mut coups = std::mem::take(&mut self.coups);
        for coup in &mut coups {
            for deed in coup.act(&self.machines, self.sim.elapsed()) {
                self.plot(deed, marks);
            }
        }
        self.coups = coups;
    }

    fn plot(&mut self, deed: Deed, marks: &mut Marks) {
        match deed {
            Deed::Hold(number) => {
                tracing::info!(node = machine::name(number), "what is said to the leader waits");
                self.between(&BTreeSet::from([number]), |sim, one, other| sim.hold(one, other));
            }
            Deed::Release(number) => {
                marks.hit("path: a leader was answered too late");
                self.one_way(number, |sim, node, other| sim.partition_oneway(node, other));
                self.between(&BTreeSet::from([number]), |sim, one, other| sim.release(one, other));
            }
            Deed::CutOff(number) => {
                tracing::info!(node = machine::name(number), "cut off behind its successor's back");
                self.between(&BTreeSet::from([number]), |sim, one, other| sim.partition(one, other));
            }
            Deed::Reconnect(number) => {
                self.between(&BTreeSet::from([number]), |sim, one, other| sim.repair(one, other));
            }
            Deed::Estrange(leader, heir) => {
                tracing::info!(leader = machine::name(leader), heir = machine::name(heir), "estranged");
                self.sim.partition(machine::name(leader), machine::name(heir));
            }
            Deed::Restart(number, down) => {
                marks.hit("path: a follower was started again behind its promise");
                self.crash(number, Crash::Everything, self.sim.elapsed() + down);
            }
        }
    }
}
