//! Divides the memory of a node among the parts that grow with its load. Each part has a pool, and waits or refuses work when that
//! is used up. So no part can starve another, and none needs to know of the others.

const MIB: u64 = 1 << 20;

/// What a busy node takes besides its pools: the program, the buffers of its stores, replication, and replays.
const BASE_BYTES: u64 = 300 * MIB;
/// The same if its items are encrypted.
const ENCRYPTED_BASE_BYTES: u64 = 700 * MIB;
/// This part of the limit is left to the allocator, and to the system's buffers for sockets and files.
const MARGIN_DIVISOR: u64 = 10;
/// What each 100 bytes of the cache's size cost: 130 for the items, and 100 for the cache of vectors, which has the same size.
const CACHE_COST_PERCENT: u64 = 230;

/// With less, a pool would not hold the largest single thing that it must.
const LEAST: Pools =
    Pools { cache: 16 * MIB, tail: 16 * MIB, triggers: 32 * MIB, requests: 64 * MIB, responses: 32 * MIB };

/// The sizes of a node's pools, bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Pools {
    /// Cached items.
    pub cache: u64,
    /// Recent entries of the log.
    pub tail: u64,
    /// Records on their way to functions.
    pub triggers: u64,
    /// Requests of clients.
    pub requests: u64,
    /// Responses that clients have not taken yet, and pages for the readers of streams.
    pub responses: u64,
}

/// A node's limit, and the sizes that its operator has chosen, bytes.
#[derive(Clone, Copy, Debug, Default)]
pub struct MemoryBudget {
    /// `u64::MAX` if it is unknown.
    pub limit: u64,
    /// The cores of its machine.
    pub cores: u64,
    /// Whether its items are encrypted.
    pub is_encrypted: bool,
    /// See [`Pools::cache`].
    pub cache: Option<u64>,
    /// See [`Pools::tail`].
    pub tail: Option<u64>,
    /// See [`Pools::triggers`].
    pub triggers: Option<u64>,
}

impl MemoryBudget {
    /// That of this machine, or of this container or service.
    pub fn of_machine() -> Self {
        let cores = std::thread::available_parallelism().map_or(1, usize::from) as u64;
        Self { limit: watertable_platform::memory_bytes(), cores, ..Self::default() }
    }

    /// The largest pools that fit, or else the least. A chosen size stays as it is.
    pub fn pools(&self) -> Pools {
        let mut candidates = (0..=100).rev().map(|percent| self.scaled(percent));
        candidates.find(|pools| self.need(pools) <= self.limit).unwrap_or_else(|| self.scaled(0))
    }

    /// The limit that the node needs under load, if that is more than it has.
    pub fn unmet_need(&self) -> Option<u64> {
        Some(self.need(&self.pools())).filter(|need| *need > self.limit)
    }

    fn need(&self, pools: &Pools) -> u64 {
        let base = if self.is_encrypted { ENCRYPTED_BASE_BYTES } else { BASE_BYTES };
        let cache = pools.cache / 100 * CACHE_COST_PERCENT;
        let sum = base + cache + pools.tail + pools.triggers + pools.requests + pools.responses;
        sum / (MARGIN_DIVISOR - 1) * MARGIN_DIVISOR
    }

    /// The pools at some percent of their usual sizes.
    fn scaled(&self, percent: u64) -> Pools {
        let usual = self.usual();
        let size = |usual: u64, least: u64| (usual / MIB * percent / 100 * MIB).max(least);
        Pools {
            cache: self.cache.unwrap_or(size(usual.cache, LEAST.cache)),
            tail: self.tail.unwrap_or(size(usual.tail, LEAST.tail)),
            triggers: self.triggers.unwrap_or(size(usual.triggers, LEAST.triggers)),
            requests: size(usual.requests, LEAST.requests),
            responses: size(usual.responses, LEAST.responses),
        }
    }

    /// Most of a large memory is left to the system, which caches the same files.
    fn usual(&self) -> Pools {
        let share = if self.limit == u64::MAX { 0 } else { self.limit / 32 };
        // fjall divides its cache by the cores, and keeps no block that is too large for a part.
        let cache = share.max(128 * MIB).max(self.cores * 16 * MIB).min(self.limit / 4);
        // More would only hold what slow clients have not taken.
        let responses = share.clamp(128 * MIB, 512 * MIB);
        Pools { cache, tail: 128 * MIB, triggers: 128 * MIB, requests: 256 * MIB, responses }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn budget(limit_mib: u64) -> MemoryBudget {
        MemoryBudget { limit: limit_mib * MIB, cores: 2, ..MemoryBudget::default() }
    }

    fn mib(budget: MemoryBudget) -> [u64; 5] {
        let Pools { cache, tail, triggers, requests, responses } = budget.pools();
        [cache, tail, triggers, requests, responses].map(|bytes| bytes / MIB)
    }

    #[test]
    fn the_pools_follow_the_memory_and_the_cores() {
        assert_eq!(mib(budget(1024)), [85, 85, 85, 171, 85]);
        assert_eq!(mib(budget(2048)), [128, 128, 128, 256, 128]);
        assert_eq!(mib(budget(64 * 1024)), [2048, 128, 128, 256, 512]);
        assert_eq!(mib(MemoryBudget { cores: 64, ..budget(8192) }), [1024, 128, 128, 256, 256]);
        assert_eq!(mib(MemoryBudget { limit: u64::MAX, ..budget(0) }), [128, 128, 128, 256, 128]);
    }

    #[test]
    fn a_chosen_size_is_taken_from_the_other_pools() {
        let chosen = MemoryBudget { cache: Some(128 * MIB), ..budget(1024) };
        assert_eq!((mib(chosen), chosen.unmet_need()), ([128, 65, 65, 130, 65], None));
    }

    #[test]
    fn a_limit_that_is_too_small_is_known() {
        let need_mib = |budget: MemoryBudget| budget.unmet_need().map(|bytes| bytes / MIB);
        assert_eq!((mib(budget(256)), need_mib(budget(256))), ([16, 16, 32, 64, 32], Some(534)));
        assert_eq!(need_mib(MemoryBudget { is_encrypted: true, ..budget(768) }), Some(978));
        assert_eq!(need_mib(MemoryBudget { cache: Some(1024 * MIB), ..budget(1024) }), Some(3110));
    }
}
