//! Keeps a subscriber that is behind to a few pages in memory, however many shards it reads.
//!
//! A large page needs a *turn*, from before it is read until the connection takes it. A shard that is not behind reads without one,
//! because it may wait long for its next record. If it then gets a large page and no turn is free, it reads that page again later.
//!
//! Unless the node has ample memory, a page takes all turns. So many subscribers that read steadily still fit.

use std::{sync::Arc, time::Duration};

use tokio::sync::{Mutex, OwnedSemaphorePermit, Semaphore};
use watertable_engine::node::{Charge, ResponseMemory};

const TURNS: u32 = 4;
/// A read that takes longer lets the next one begin: a shard that is out of reach must not hold up the others.
const READ_TIME_MAX: Duration = Duration::from_millis(500);

/// The turns of one subscription.
pub(super) struct PageTurns {
    line: Mutex<()>,
    free: Arc<Semaphore>,
    memory: ResponseMemory,
}

/// The right to hold one large page.
pub(super) struct Turn {
    permit: Option<OwnedSemaphorePermit>,
    charge: Charge,
}

impl PageTurns {
    pub(super) fn new(memory: ResponseMemory) -> Self {
        Self { line: Mutex::default(), free: Arc::new(Semaphore::new(TURNS as usize)), memory }
    }

    /// Waits for a turn, and does a read in it.
    pub(super) async fn read<T>(&self, read: impl Future<Output = T>) -> (T, Option<Turn>) {
        // The price is that of the moment at which a shard is the first in line.
        let first_in_line = self.line.lock().await;
        let permit = self.free.clone().acquire_many_owned(self.price()).await.expect("it is never closed");
        drop(first_in_line);
        let mut turn = self.turn(permit);
        let mut read = std::pin::pin!(read);
        if let Ok(page) = tokio::time::timeout(READ_TIME_MAX, &mut read).await {
            return (page, Some(turn));
        }
        // It keeps its page all the same. If all reads are slow, none would ever find a turn free.
        turn.permit = None;
        (read.await, Some(turn))
    }

    /// Whether the node has memory for a large page.
    pub(super) fn has_room(&self) -> bool {
        !self.memory.is_exhausted()
    }

    pub(super) async fn until_room(&self) {
        self.memory.until_room().await;
    }

    /// A turn, if one is free now.
    pub(super) fn try_take(&self) -> Option<Turn> {
        let permit = self.free.clone().try_acquire_many_owned(self.price()).ok()?;
        Some(self.turn(permit))
    }

    /// How many turns a page takes now.
    fn price(&self) -> u32 {
        if self.memory.is_ample() { 1 } else { TURNS }
    }

    fn turn(&self, permit: OwnedSemaphorePermit) -> Turn {
        Turn { permit: Some(permit), charge: self.memory.charge(0) }
    }
}

impl Turn {
    /// Uses it for a page of so many bytes.
    pub(super) fn holding(mut self, bytes: usize) -> Self {
        self.charge.resize(bytes);
        self
    }
}

#[cfg(test)]
mod tests {
    use futures::{FutureExt, future::join_all};

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn held_pages_stop_further_reads_but_slow_reads_do_not() {
        let turns = PageTurns::new(ResponseMemory::new(usize::MAX));
        let slow = (0..3 * TURNS).map(|_| turns.read(tokio::time::sleep(100 * READ_TIME_MAX)));
        let slow = tokio::time::timeout(103 * READ_TIME_MAX, join_all(slow)).await.expect("they overlap");
        assert!(slow.iter().all(|((), turn)| turn.is_some()));

        let held = join_all((0..TURNS).map(|_| turns.read(async {}))).await;
        assert!(turns.try_take().is_none() && turns.read(async {}).now_or_never().is_none());
        drop(held);
        assert!(turns.try_take().is_some());
    }

    #[tokio::test]
    async fn a_subscriber_has_one_page_at_a_time_while_memory_is_short() {
        let memory = ResponseMemory::new(100);
        let turns = PageTurns::new(memory.clone());
        let _others = memory.charge(50);
        let first = turns.read(async {}).await;
        assert!(turns.try_take().is_none() && turns.read(async {}).now_or_never().is_none());
        drop(first);
        assert!(turns.read(async {}).now_or_never().is_some());
    }
}
