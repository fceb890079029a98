//! The size and load of partitions, as their replicas measure them.

use std::{
    collections::BTreeMap,
    sync::atomic::{AtomicU32, AtomicU64, Ordering::Relaxed},
    time::Duration,
};

use watertable_core::{
    model::id::{GroupId, TableId},
    planner::Usage,
};

use super::{
    Node,
    replica::handle::Replica,
    routing::{
        broadcast::NodeRequest,
        request::{GetUsage, UsageReport},
    },
};

/// The time constant of the moving average of the load.
const LOAD_SPAN: Duration = Duration::from_secs(60);
/// A report for the planner leaves out partitions with fewer bytes and less load than this.
const BYTES_MIN: u64 = 1 << 20;
const LOAD_MIN: f32 = 1.0;

/// Measures the requests that a replica serves.
#[derive(Default)]
pub(crate) struct LoadMeter {
    /// Requests since the last sample.
    requests: AtomicU64,
    /// The bits of an `f32`: requests a second.
    average: AtomicU32,
}

impl LoadMeter {
    pub(crate) fn record(&self) {
        self.requests.fetch_add(1, Relaxed);
    }

    /// `elapsed`: the time since the last sample.
    pub(super) fn sample(&self, elapsed: Duration) {
        let rate = self.requests.swap(0, Relaxed) as f32 / elapsed.as_secs_f32().max(f32::EPSILON);
        let weight = elapsed.div_duration_f32(LOAD_SPAN).min(1.0);
        self.average.store((self.average() + (rate - self.average()) * weight).to_bits(), Relaxed);
    }

    fn average(&self) -> f32 {
        f32::from_bits(self.average.load(Relaxed))
    }
}

impl NodeRequest for GetUsage {
    fn handle(self, node: &Node) -> UsageReport {
        let usage = |replica: &Replica| Usage {
            item_bytes: replica.state.borrow().bytes,
            log_bytes: node.log().estimated_bytes(replica.group.id()),
            load: replica.load.average(),
        };
        let matters =
            |usage: &Usage| self.table.is_some() || usage.bytes() >= BYTES_MIN || usage.load >= LOAD_MIN;
        let replicas = node.replicas_where(|replica| self.table.is_none_or(|table| replica.table == table));
        let partitions = replicas.iter().map(|replica| (replica.group.id(), usage(replica)));
        UsageReport {
            free_bytes: node.log().free_bytes(),
            partitions: partitions.filter(|(_, usage)| matters(usage)).collect(),
        }
    }
}

/// Combines the reports of nodes. Loads are added, so a partition's load stays when another replica takes over.
pub(super) fn combine<'a>(reports: impl Iterator<Item = &'a UsageReport>) -> BTreeMap<GroupId, Usage> {
    let mut all = BTreeMap::<GroupId, Usage>::new();
    for (group, usage) in reports.flat_map(|report| &report.partitions) {
        let known = all.entry(*group).or_default();
        known.item_bytes = known.item_bytes.max(usage.item_bytes);
        known.log_bytes = known.log_bytes.max(usage.log_bytes);
        known.load += usage.load;
    }
    all
}

impl Node {
    /// The size and load of a table's partitions, from the nodes that respond.
    pub(crate) async fn usage_of(&self, table: TableId) -> BTreeMap<GroupId, Usage> {
        combine(self.broadcast(GetUsage { table: Some(table) }).await.iter().map(|(_, report)| report))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_partitions_load_stays_the_same_when_another_replica_takes_over() {
        let (old, new) = (LoadMeter::default(), LoadMeter::default());
        let serve = |leader: &LoadMeter| {
            (0..1000).for_each(|_| leader.record());
            [&old, &new].iter().for_each(|meter| meter.sample(Duration::from_secs(10)));
            (old.average() + new.average()).round()
        };
        assert_eq!((0..40).map(|_| serve(&old)).last(), Some(100.0));
        assert!((0..40).all(|_| serve(&new) == 100.0));
        assert!(old.average() < 1.0);
    }
}
