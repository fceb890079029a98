//! The load of the last six hours, in about 300 KiB for each node.

use std::collections::{BTreeMap, VecDeque};

use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use watertable_core::model::id::NodeId;

/// The time between two samples. All nodes take theirs at multiples of it, so that they can be added.
pub(crate) const SAMPLE_MS: u64 = 10_000;
const SAMPLES_MAX: usize = (6 * 3_600_000 / SAMPLE_MS) as usize;

/// The load since the previous sample.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct LoadSample {
    /// When it was taken, ms since 1970.
    pub at_ms: u64,
    /// Writes per second.
    pub writes: f32,
    /// Reads per second.
    pub reads: f32,
    /// Stream records read per second.
    pub records: f32,
    /// Log entries that were not readable in streams yet.
    pub lag: f32,
    /// Absent in a sum, and from older versions.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub node: Option<NodeSample>,
}

/// What is measured of a node, and cannot be added up.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct NodeSample {
    /// Writes per second that were unavailable, or whose outcome is unknown.
    pub failed_writes: f32,
    /// Requests per second that were refused because of overload.
    pub throttled: f32,
    /// The 99th percentile of the time of writes, ms.
    pub write_p99_ms: Option<f32>,
    /// The same for reads.
    pub read_p99_ms: Option<f32>,
    /// CPU time per time.
    pub cpu_cores: Option<f32>,
    /// Resident memory.
    pub memory_bytes: Option<u64>,
    /// Free space for the data directory.
    pub disk_free_bytes: Option<u64>,
}

impl LoadSample {
    /// Adds up the samples of several nodes, oldest first.
    pub(crate) fn sum(samples: impl Iterator<Item = Self>) -> Vec<Self> {
        let mut sums = BTreeMap::new();
        for Self { at_ms, writes, reads, records, lag, .. } in samples {
            let sum = sums.entry(at_ms).or_insert(Self { at_ms, ..Self::default() });
            sum.writes += writes;
            sum.reads += reads;
            sum.records += records;
            sum.lag += lag;
        }
        sums.into_values().collect()
    }
}

/// The samples of one node.
#[derive(Default)]
pub(crate) struct LoadHistory(Mutex<VecDeque<LoadSample>>);

impl LoadHistory {
    /// Adds a sample. If the clock was set back, it replaces those that are not older.
    pub(crate) fn add(&self, sample: LoadSample) {
        let mut samples = self.0.lock();
        let older = samples.partition_point(|known| known.at_ms < sample.at_ms);
        samples.truncate(older);
        if samples.len() == SAMPLES_MAX {
            samples.pop_front();
        }
        samples.push_back(sample);
    }

    /// The samples from this time on, ms since 1970.
    pub(crate) fn since(&self, at_ms: u64) -> Vec<LoadSample> {
        let samples = self.0.lock();
        samples.iter().filter(|sample| sample.at_ms >= at_ms).copied().collect()
    }
}

/// The samples that other nodes have told this one, so that they outlive those nodes.
#[derive(Default)]
pub(crate) struct PeerLoads(Mutex<BTreeMap<(u64, NodeId), LoadSample>>);

impl PeerLoads {
    /// Adds samples, and forgets those that are too old at this time, or far ahead of it.
    pub(crate) fn add(&self, told: Vec<(NodeId, Vec<LoadSample>)>, now_ms: u64) {
        let mut known = self.0.lock();
        for (node, samples) in told {
            known.extend(samples.into_iter().map(|sample| ((sample.at_ms, node), sample)));
        }
        known.retain(|(at_ms, _), _| now_ms.abs_diff(*at_ms) < SAMPLES_MAX as u64 * SAMPLE_MS);
    }

    /// The samples from this time on, of one node or of all.
    pub(crate) fn since(&self, at_ms: u64, only: Option<NodeId>) -> Vec<LoadSample> {
        let known = self.0.lock();
        let recent = known.range((at_ms, NodeId(0))..);
        recent
            .filter(|((_, node), _)| only.is_none_or(|only| only == *node))
            .map(|(_, sample)| *sample)
            .collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn six_hours_are_kept_and_no_moment_counts_twice() {
        let history = LoadHistory::default();
        for nth in (0..3000).chain([2999]) {
            history.add(LoadSample { at_ms: nth * SAMPLE_MS, writes: 2.0, ..LoadSample::default() });
        }
        let of_two_nodes = LoadSample::sum([history.since(0), history.since(0)].into_iter().flatten());
        assert_eq!((of_two_nodes.len(), of_two_nodes[0].at_ms), (2160, 840 * SAMPLE_MS));
        assert!(of_two_nodes.iter().all(|sample| sample.writes == 4.0));
    }
}
