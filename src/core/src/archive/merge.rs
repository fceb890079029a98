//! Chooses small chunks that become one. A partition with few writes has a chunk for each interval, and a restore would spend its
//! time on requests.
//!
//! Invariant: a chunk is deleted only for one that has all its entries and more. So mergers that run at once cannot delete each
//! other's results.

use super::ChunkName;

/// A merged chunk has at most this many bytes in the store.
const BYTES_MAX: u64 = 2 << 20;
/// Fewer chunks are not worth their requests.
const RUN_MIN: usize = 4;

/// The runs of chunks that continue each other and are small together. `listed`: with their sizes, in the order of their names.
pub fn runs(listed: &[(ChunkName, u64)]) -> Vec<Vec<ChunkName>> {
    let mut runs: Vec<(Vec<ChunkName>, u64)> = Vec::new();
    // Newest first, and of those that end alike the longest: what lies within the chunk before is left out.
    let mut outermost: Vec<(ChunkName, u64)> = listed.to_vec();
    outermost.sort_by_key(|(name, _)| (std::cmp::Reverse(name.last), name.first));
    outermost.dedup_by(|(inner, _), (outer, _)| outer.first <= inner.first);
    for (name, bytes) in outermost.into_iter().rev() {
        match runs.last_mut() {
            Some((run, total))
                if *total + bytes <= BYTES_MAX && run.last().is_some_and(|it| name.first <= it.last + 1) =>
            {
                run.push(name);
                *total += bytes;
            }
            _ => runs.push((vec![name], bytes)),
        }
    }
    runs.into_iter().map(|(run, _)| run).filter(|run| run.len() >= RUN_MIN).collect()
}

impl ChunkName {
    /// Whether it has all entries of another chunk, and more.
    pub fn replaces(&self, other: &Self) -> bool {
        self.first <= other.first
            && other.last <= self.last
            && (self.first, self.last) != (other.first, other.last)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn runs_of(listed: &[(u64, u64, u64)]) -> Vec<Vec<u64>> {
        let sized = |(first, last, bytes): &(u64, u64, u64)| {
            (ChunkName { first: *first, last: *last, stamp_ms: 0, covered_ms: 0 }, *bytes)
        };
        let runs = runs(&listed.iter().map(sized).collect::<Vec<_>>());
        runs.iter().map(|run| run.iter().map(|name| name.last).collect()).collect()
    }

    #[test]
    fn a_run_ends_at_a_hole_and_at_its_size() {
        let small = |first: u64, last: u64| (first..=last).map(|index| (index, index, 10));
        let listed: Vec<_> =
            small(1, 4).chain(small(6, 8)).chain([(9, 9, BYTES_MAX)]).chain(small(10, 14)).collect();
        assert_eq!(runs_of(&listed), [vec![1, 2, 3, 4], vec![10, 11, 12, 13, 14]]);
    }

    #[test]
    fn chunks_within_others_are_left_out() {
        let listed = [(1, 2, 1), (3, 4, 1), (1, 4, 1), (4, 6, 1), (7, 7, 1), (8, 8, 1)];
        assert_eq!(runs_of(&listed), [[4, 6, 7, 8]]);
    }
}
