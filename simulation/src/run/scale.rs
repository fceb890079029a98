//! A run that measures a cluster of any size: it rests, loses a zone under writes, and heals.
//!
//! The usual run looks into every replica 50 times a second, which thousands of them do not allow. This one checks only at its end
//! that no acknowledged write is lost, and that the replicas are equal.

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use parking_lot::Mutex;
use serde::Serialize;
use tokio::sync::oneshot;
use watertable_core::{
    catalog::{Catalog, REPLICAS},
    model::id::NodeId,
};

use super::observer_of;
use crate::{
    actors::{
        self,
        crowd::{self, Writes},
        stage::{Shared, Stage},
    },
    invariants::observer::Observer,
    plan::Plan,
    trace::{self, Trace},
    verdict::{Marks, Violation},
    world::{World, client_host, links::Traffic},
};

/// How often the cluster is looked at.
const LOOK: Duration = Duration::from_millis(250);
/// The longest simulated time of any wait.
const WAIT_MAX: Duration = Duration::from_mins(3);
/// After this time without a write, the partitions sleep.
const FALLING_ASLEEP: Duration = Duration::from_secs(10);
const IDLE: Duration = Duration::from_secs(10);
/// How long clients write before the zone is lost.
const WARM_UP: Duration = Duration::from_secs(3);
/// It has the first node, which leads the catalog.
const LOST_ZONE: char = 'a';

/// What a run has measured, in simulated time.
#[derive(Debug, Serialize)]
pub struct Figures {
    pub nodes: usize,
    pub partitions: u32,
    /// What all nodes send each other in an idle second.
    pub idle_messages: u64,
    pub idle_bytes: u64,
    /// From the loss until every partition has a leader that serves.
    pub serving_ms: u128,
    /// From when the nodes count as lost until every partition has all its replicas again.
    pub healing_ms: u128,
    /// What all nodes send each other from the loss until then.
    pub healing_messages: u64,
    pub acknowledged_writes: usize,
    pub failed_writes: u64,
    pub slowest_write_ms: u128,
}

/// Runs a plan of [`Plan::scale`]. `report` is told of each wait, with the simulated time.
pub fn run(plan: &Plan, trace: &Trace, report: &dyn Fn(&str, Duration)) -> Result<Figures, Violation> {
    trace.during(|| {
        let mut world = World::new(plan, Arc::new(|_| {}));
        let shared = Shared::new(plan);
        let writes = Arc::<Mutex<Writes>>::default();
        let (verdict, found) = oneshot::channel();
        world.sim.client(client_host(0), clients(shared.clone(), writes.clone(), verdict));
        Run { world, observer: observer_of(plan), shared, writes, report }.play(plan, found)
    })
}

struct Run<'a> {
    world: World,
    observer: Observer,
    shared: Shared,
    writes: Arc<Mutex<Writes>>,
    report: &'a dyn Fn(&str, Duration),
}

impl Run<'_> {
    fn play(
        &mut self,
        plan: &Plan,
        mut found: oneshot::Receiver<anyhow::Result<()>>,
    ) -> Result<Figures, Violation> {
        self.until("start", |run| run.observer.has_joined(&run.world, plan.nodes))?;
        self.shared.enter(Stage::Creating);
        self.until("create the tables", |run| {
            let created = run.shared.history(|history| history.tables.len());
            created == plan.tables.len() && run.observer.has_spread(&run.world)
        })?;
        let idle = self.idle_traffic()?;

        self.shared.enter(Stage::Acting);
        self.pass("write", WARM_UP)?;
        let lost = self.lose_zone(plan);
        let lost_at = self.world.sim.elapsed();
        let carried = self.world.links.carried();
        let serving = self.until("serve again", Self::is_served)? - lost_at;
        let healed_at = self.until("heal", |run| run.has_healed(&lost))?;
        let healing = (healed_at - lost_at).saturating_sub(Duration::from_millis(plan.replace_after_ms));
        let healing_messages = (self.world.links.carried() - carried).messages;

        self.shared.enter(Stage::Ending);
        self.until("read the items", |_| !found.is_empty())?;
        let verdict = found.try_recv().expect("it has arrived");
        verdict.map_err(|error| Violation::new("exactly_one", format!("{error:#}")))?;
        for node in lost {
            self.shared.remove(node.0);
            self.until("remove the lost nodes", |run| !run.catalog().nodes.contains_key(&node))?;
        }
        self.until("converge", |run| run.observer.has_spread(&run.world))?;
        self.observer.judge(&self.world, &mut Marks::default())?;

        let writes = self.writes.lock();
        Ok(Figures {
            nodes: plan.nodes,
            partitions: plan.tables.iter().map(|table| table.partitions).sum(),
            idle_messages: idle.messages / IDLE.as_secs(),
            idle_bytes: idle.bytes / IDLE.as_secs(),
            serving_ms: serving.as_millis(),
            healing_ms: healing.as_millis(),
            healing_messages,
            acknowledged_writes: writes.acknowledged.len(),
            failed_writes: writes.failed,
            slowest_write_ms: writes.slowest.as_millis(),
        })
    }

    fn idle_traffic(&mut self) -> Result<Traffic, Violation> {
        self.pass("fall asleep", FALLING_ASLEEP)?;
        let before = self.world.links.carried();
        self.pass("rest", IDLE)?;
        Ok(self.world.links.carried() - before)
    }

    fn lose_zone(&mut self, plan: &Plan) -> BTreeSet<NodeId> {
        let lose = |(number, _): (usize, &str)| {
            let id = self.world.machines[number].node().expect("all nodes run").id();
            self.world.lose(number);
            id
        };
        plan.zones.match_indices(LOST_ZONE).map(lose).collect()
    }

    fn is_served(&self) -> bool {
        let look = Observer::look(&self.world);
        let members = look.values().flat_map(|groups| groups.values());
        let served: BTreeSet<_> =
            members.filter(|member| member.is_serving).map(|member| member.group).collect();
        self.catalog().partitions.keys().all(|group| served.contains(group))
    }

    fn has_healed(&self, lost: &BTreeSet<NodeId>) -> bool {
        self.catalog().partitions.values().all(|partition| {
            let is_whole = |node: &&NodeId| !lost.contains(node) && !partition.is_incoming(**node);
            partition.replicas.iter().filter(is_whole).count() >= REPLICAS
        })
    }

    /// As some node knows it.
    fn catalog(&self) -> Arc<Catalog> {
        self.world.machines.iter().find_map(|machine| machine.node()).expect("two zones run").catalog()
    }

    fn pass(&mut self, what: &str, time: Duration) -> Result<(), Violation> {
        let end = self.world.sim.elapsed() + time;
        self.until(what, |run| run.world.sim.elapsed() >= end).map(drop)
    }

    /// Steps until a condition holds, and returns the time. Errors: it took too long.
    fn until(&mut self, what: &str, holds: impl Fn(&Self) -> bool) -> Result<Duration, Violation> {
        let deadline = self.world.sim.elapsed() + WAIT_MAX;
        while self.world.sim.elapsed() < deadline {
            (self.report)(what, self.world.sim.elapsed());
            let next_look = self.world.sim.elapsed() + LOOK;
            while self.world.sim.elapsed() < next_look {
                trace::set_now(self.world.sim.elapsed());
                let stepped = self.world.step(&mut Marks::default());
                stepped.map_err(|error| Violation::new("world", error.to_string()))?;
            }
            if holds(self) {
                return Ok(self.world.sim.elapsed());
            }
        }
        Err(Violation::new("liveness", format!("it took longer than {WAIT_MAX:?} to {what}")))
    }
}

async fn clients(
    shared: Shared,
    writes: Arc<Mutex<Writes>>,
    verdict: oneshot::Sender<anyhow::Result<()>>,
) -> turmoil::Result {
    shared.reached(Stage::Creating).await;
    actors::create_tables(&shared).await;
    shared.reached(Stage::Acting).await;
    crowd::write(&shared, &writes).await;
    let acknowledged = writes.lock().acknowledged.clone();
    verdict.send(crowd::find_all(&shared, acknowledged).await).expect("the run waits for it");
    actors::operate(&shared).await;
    Ok(())
}
