//! Shares the processors for reading pages fairly between tables, and keeps that work off the threads of Raft and the pings.
//!
//! A few pages are read at a time. A table may have only as many waiting for that, and its others wait behind those. So tables
//! take turns, however many requests each has.

use std::{
    collections::BTreeMap,
    sync::{Arc, Weak},
    time::Duration,
};

use parking_lot::Mutex;
use tokio::{
    sync::{OwnedSemaphorePermit, Semaphore},
    time::timeout,
};
use watertable_core::model::id::TableId;

use super::Error;

/// A page that has waited this long is refused as throttled, well before its request times out.
const WAIT_MAX: Duration = Duration::from_secs(5);

/// The queue of the pages that are to be read on a node.
pub(super) struct PageQueue {
    per_table: usize,
    running: Arc<Semaphore>,
    tables: Mutex<BTreeMap<TableId, Weak<Semaphore>>>,
}

/// The right to read a page.
pub(crate) struct Turn {
    _permits: [OwnedSemaphorePermit; 2],
}

impl PageQueue {
    pub(super) fn new(at_once: usize) -> Self {
        Self { per_table: at_once, running: Semaphore::new(at_once).into(), tables: Mutex::default() }
    }

    /// A queue for work that may wait for other nodes. It has one more turn than a table can take, so that a table without a
    /// leader does not hold up the others.
    pub(super) fn with_spare_turn(per_table: usize) -> Self {
        Self { per_table, ..Self::new(per_table + 1) }
    }

    /// Waits until a page of a table may be read. Errors: `Overloaded` if that takes too long.
    pub(super) async fn turn(&self, table: TableId) -> Result<Turn, Error> {
        let waiting = async {
            let of_table = self.queue_of(table).acquire_owned().await.ok()?;
            Some(Turn { _permits: [self.running.clone().acquire_owned().await.ok()?, of_table] })
        };
        timeout(WAIT_MAX, waiting).await.ok().flatten().ok_or(Error::Overloaded)
    }

    fn queue_of(&self, table: TableId) -> Arc<Semaphore> {
        let mut tables = self.tables.lock();
        tables.get(&table).and_then(Weak::upgrade).unwrap_or_else(|| {
            let queue = Arc::new(Semaphore::new(self.per_table));
            tables.retain(|_, queue| queue.strong_count() > 0);
            tables.insert(table, Arc::downgrade(&queue));
            queue
        })
    }
}

#[cfg(test)]
mod tests {
    use futures::future::join_all;
    use tokio::time::{Instant, sleep};

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn tables_take_turns_and_a_page_that_waits_too_long_is_refused() {
        let (queue, began) = (PageQueue::new(1), Instant::now());
        let read = async |table| {
            let _turn = queue.turn(TableId(table)).await?;
            let waited = began.elapsed().as_millis() / 900;
            sleep(Duration::from_millis(900)).await;
            Ok::<_, Error>(waited)
        };
        let turns = join_all([1, 1, 1, 1, 1, 1, 2].map(read)).await;
        assert_eq!(turns, [Ok(0), Ok(2), Ok(3), Ok(4), Ok(5), Err(Error::Overloaded), Ok(1)]);
    }

    #[tokio::test(start_paused = true)]
    async fn a_table_that_keeps_its_turns_leaves_the_spare_one_to_others() {
        let queue = PageQueue::with_spare_turn(2);
        let kept = join_all([1, 1, 1].map(|table| queue.turn(TableId(table)))).await;
        assert_eq!(kept.iter().flatten().count(), 2);
        assert!(queue.turn(TableId(2)).await.is_ok());
    }
}
