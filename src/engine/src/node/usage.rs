//! The size and load of partitions, as their replicas measure them.

use std::{
    collections::BTreeMap,
    ops::{Bound, ControlFlow},
    sync::atomic::{AtomicU32, AtomicU64, Ordering::Relaxed},
    time::Duration,
};

use parking_lot::{Mutex, MutexGuard};
use watertable_core::{
    model::id::{GroupId, TableId},
    partition::{Weights, table_and_hash, table_range},
    planner::Usage,
};

use super::{
    Error, Node,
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

/// The hashes that a replica remembers, and of how many requests it remembers one: a client's batch is no sample.
const SAMPLES: usize = 32;
const SAMPLE_EVERY: u64 = 17;

/// A partition is weighed again once its size differs by this part from what it was.
const REWEIGH_DIVISOR: u64 = 8;

/// Measures the requests that a replica serves, and remembers where its items are best divided.
#[derive(Default)]
pub(crate) struct LoadMeter {
    /// Requests since the last sample.
    requests: AtomicU64,
    /// The bits of an `f32`: requests a second.
    average: AtomicU32,
    /// The hashes of some recent requests, and how many there were in all.
    hashes: [AtomicU64; SAMPLES],
    keys: AtomicU64,
    /// The partition's size when it was last weighed, and the cut that was found.
    weighed: Mutex<(u64, Option<u64>)>,
}

impl LoadMeter {
    pub(crate) fn record(&self) {
        self.requests.fetch_add(1, Relaxed);
    }

    fn weighed(&self) -> MutexGuard<'_, (u64, Option<u64>)> {
        self.weighed.lock()
    }

    /// Notes the stored key of a request.
    pub(crate) fn record_key(&self, key: &[u8]) {
        let count = self.keys.fetch_add(1, Relaxed);
        if let Some((_, hash)) = table_and_hash(key).filter(|_| count.is_multiple_of(SAMPLE_EVERY)) {
            self.hashes[(count / SAMPLE_EVERY) as usize % SAMPLES].store(hash, Relaxed);
        }
    }

    /// The hash nearest to the median of recent requests that leaves a quarter of them on each side.
    fn cut(&self) -> Option<u64> {
        if self.keys.load(Relaxed) < SAMPLES as u64 * SAMPLE_EVERY {
            return None;
        }
        let mut hashes = self.hashes.each_ref().map(|hash| hash.load(Relaxed));
        hashes.sort_unstable();
        let between = (SAMPLES / 4..=SAMPLES * 3 / 4).filter(|at| hashes[at - 1] < hashes[*at]);
        between.min_by_key(|at| at.abs_diff(SAMPLES / 2)).map(|at| hashes[at])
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
        let usage = |replica: &Replica| {
            let (state, serves) = (replica.state.borrow().clone(), replica.serves_items());
            let item_bytes = if state.is_split() { 0 } else { state.size().bytes };
            Usage {
                item_bytes,
                log_bytes: node.log().estimated_bytes(replica.group.id()),
                load: replica.load.average(),
                size_cut: node.fullness(replica).and_then(|_| replica.load.weighed().1),
                load_cut: serves.then(|| replica.load.cut()).flatten(),
            }
        };
        let matters = |usage: &Usage| {
            self.table.is_some()
                || usage.size_cut.is_some()
                || usage.bytes() >= BYTES_MIN
                || usage.load >= LOAD_MIN
        };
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
        known.size_cut = known.size_cut.or(usage.size_cut);
        known.load_cut = known.load_cut.or(usage.load_cut);
    }
    all
}

impl Node {
    /// How many times the split size a partition has; `None` unless it is led here, counted, and at least that large.
    fn fullness(&self, replica: &Replica) -> Option<f64> {
        let limit = self.shared.planning.split_bytes.filter(|_| replica.serves_items())?;
        let state = replica.state.borrow();
        (!state.is_estimated && state.size().bytes >= limit).then(|| state.size().bytes as f64 / limit as f64)
    }

    /// Whether a partition is large enough to be split, and it is not known where.
    pub(crate) fn must_weigh(&self, replica: &Replica) -> bool {
        let has_changed = || {
            let (bytes, _) = *replica.load.weighed();
            bytes.abs_diff(replica.state.borrow().size().bytes) > bytes / REWEIGH_DIVISOR
        };
        self.fullness(replica).is_some() && has_changed()
    }

    /// Reads a whole partition, to find where it is best cut.
    pub(crate) async fn weigh(&self, replica: &Replica) -> Result<(), Error> {
        let Some(fullness) = self.fullness(replica) else { return Ok(()) };
        let (items, bytes) = (self.items().clone(), replica.state.borrow().size().bytes);
        let (from, to) = table_range(replica.table, replica.range);
        let read = self.run_blocking(move || {
            let (mut weights, to) =
                (Weights::new(bytes), to.as_deref().map_or(Bound::Unbounded, Bound::Excluded));
            items.view()?.range(Bound::Included(&from), to, false, &mut |key, value| {
                if let Some((_, hash)) = table_and_hash(key) {
                    weights.add(hash, value.len() as u64);
                }
                ControlFlow::Continue(())
            })?;
            Ok::<_, watertable_storage::Error>(weights.cut(fullness))
        });
        let cut = read.await?.map_err(|error| Error::unavailable(error.to_string()))?;
        *replica.load.weighed() = (bytes, cut);
        Ok(())
    }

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

    #[test]
    fn requests_are_cut_in_the_middle_unless_one_key_has_most() {
        let cut = |hash_of: fn(u64) -> u64| {
            let meter = LoadMeter::default();
            let key = |request| [[0; 8], hash_of(request).to_be_bytes()].concat();
            (0..SAMPLES as u64 * SAMPLE_EVERY).for_each(|request| meter.record_key(&key(request)));
            meter.cut()
        };
        assert_eq!(cut(|request| request), Some(16 * SAMPLE_EVERY));
        assert_eq!(cut(|request| if request % 10 == 0 { request } else { 300 }), None);
        assert_eq!(cut(|request| 7 + request % 2), Some(8), "two hot keys are parted");
        assert_eq!(LoadMeter::default().cut(), None);
    }
}
