//! Clusters of any size, for `simulation scale`.

use super::{Plan, TablePlan};

const ZONES: &str = "abc";
/// There is one table for each three nodes. So a node has this many replicas, whatever the size of the cluster.
const PARTITIONS_PER_TABLE: u32 = 100;

impl Plan {
    /// A cluster with so many nodes in each of three zones. It has neither actors nor faults.
    pub fn scale(nodes_per_zone: usize) -> Self {
        // This seed has neither encryption nor a tiny memory for responses.
        let small = Self::small(1);
        let table = TablePlan { partitions: PARTITIONS_PER_TABLE, ..small.tables[0].clone() };
        Self {
            nodes: nodes_per_zone * ZONES.len(),
            zones: ZONES.repeat(nodes_per_zone),
            tick_ms: 5,
            latency_ms: 5,
            sync_ms: 1,
            flush_ms: 0,
            replace_after_ms: 10_000,
            tables: vec![table; nodes_per_zone],
            ..small
        }
    }
}
