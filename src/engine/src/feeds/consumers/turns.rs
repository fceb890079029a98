//! Keeps a member that is behind to a few pages in memory, however many shards it owns.
//!
//! A shard needs a *turn* to read or hold a large page. One that is not behind reads without a turn, because it may wait long for its
//! next record. If it then gets a large page and no turn is free, it reads that page again later.
//!
//! Shards that wait for the program's answer have turns of their own. Otherwise a few slow calls would keep all other shards from it.

use std::time::Duration;

use tokio::time::Instant;

use super::owned::OwnedShard;
use crate::node::{PAGE_BYTES, ResponseMemory, SMALL_PAGE_BYTES};

const TURNS: usize = 4;
/// A read that takes longer lets the next one begin: a shard that is out of reach must not hold up the others.
pub(super) const READ_TIME_MAX: Duration = Duration::from_millis(500);

/// The most bytes of a sequential member's next batch. Such a batch is kept until it is acknowledged, so it is small while several
/// pages are kept that have failed, or memory is short. A handler that always fails then holds little of each further shard.
pub(super) fn batch_bytes_max<'a>(
    shards: impl Iterator<Item = &'a OwnedShard>,
    memory: &ResponseMemory,
) -> usize {
    let failed_bytes: usize = shards.filter(|shard| shard.is_failing()).map(OwnedShard::kept_bytes).sum();
    if failed_bytes < TURNS * PAGE_BYTES && memory.is_ample() { usize::MAX } else { SMALL_PAGE_BYTES - 1 }
}

/// The turns of a member that are free at one moment.
pub(crate) struct Turns {
    pub now: Instant,
    /// Whether the program takes records now.
    pub has_demand: bool,
    for_ready: usize,
    for_blocked: usize,
}

impl Turns {
    /// Without demand, pages are read ahead, which only an ample memory allows: they are the first to be shed.
    pub(super) fn free<'a>(
        shards: impl Iterator<Item = &'a OwnedShard>,
        memory: &ResponseMemory,
        has_demand: bool,
    ) -> Self {
        let for_blocked = if memory.is_ample() { TURNS } else { 0 };
        let for_ready = if has_demand && !memory.is_exhausted() { TURNS } else { for_blocked };
        let mut turns = Self { now: Instant::now(), has_demand, for_ready, for_blocked };
        for shard in shards {
            if shard.has_turn(turns.now) {
                turns.take(shard.is_blocked());
            }
        }
        turns
    }

    /// Returns whether one was free.
    pub(super) fn take(&mut self, is_blocked: bool) -> bool {
        let free = if is_blocked { &mut self.for_blocked } else { &mut self.for_ready };
        let was_free = *free > 0;
        *free = free.saturating_sub(1);
        was_free
    }

    /// How many are left.
    pub(super) fn count(&self) -> usize {
        self.for_ready + self.for_blocked
    }
}
