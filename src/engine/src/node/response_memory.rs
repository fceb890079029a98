//! The memory for what is on its way to clients: responses that they have not taken yet, and pages for the readers of streams.
//!
//! The size of a response is known only once it exists. So it is charged without waiting, and it is the next large read that waits
//! while the pool is used up. The server then ends the responses that their clients do not take.
//!
//! The response of a write tells its outcome, so it is never ended. Such responses have a pool of their own, and while that is used up,
//! it is the next write that asks for an item that waits.

use std::{cell::Cell, sync::Arc};

use futures::FutureExt;
use tokio::sync::watch;

/// A smaller page needs no turn, is not charged, and never waits for memory.
pub const SMALL_PAGE_BYTES: usize = 16 * 1024;

tokio::task_local! {
    static HAS_WRITTEN: Cell<bool>;
}

/// Handles a request. Also returns whether it may have written items.
pub fn noting_writes<T>(request: impl Future<Output = T>) -> impl Future<Output = (T, bool)> {
    HAS_WRITTEN.scope(Cell::new(false), request.map(|response| (response, HAS_WRITTEN.with(Cell::get))))
}

/// Tells [`noting_writes`] of a write. Call it after the write: until its first wait, a request may run on another thread.
pub(crate) fn note_write() {
    let _ = HAS_WRITTEN.try_with(|has_written| has_written.set(true)); // the node's own writes have no response
}

/// A pool. Cheap to clone.
#[derive(Clone)]
pub struct ResponseMemory(Arc<Pool>);

struct Pool {
    limit: usize,
    /// Its receivers hear only of changes that cross the limit.
    used: watch::Sender<usize>,
}

/// Bytes that count until this is dropped.
pub struct Charge {
    memory: ResponseMemory,
    bytes: usize,
}

impl ResponseMemory {
    /// A pool of so many bytes.
    pub fn new(limit: usize) -> Self {
        Self(Arc::new(Pool { limit, used: watch::Sender::new(0) }))
    }

    /// Counts bytes that are in memory already.
    pub fn charge(&self, bytes: usize) -> Charge {
        let mut charge = Charge { memory: self.clone(), bytes: 0 };
        charge.resize(bytes);
        charge
    }

    /// How many bytes count now.
    pub fn used(&self) -> usize {
        *self.0.used.borrow()
    }

    /// Whether pages may be read before their readers ask for them.
    pub fn is_ample(&self) -> bool {
        self.used() < self.0.limit / 2
    }

    /// Whether no more should be read.
    pub fn is_exhausted(&self) -> bool {
        self.used() >= self.0.limit
    }

    /// Whether it is so far beyond its limit that reads of single items must wait, too.
    pub fn is_overdrawn(&self) -> bool {
        self.used() >= self.0.limit.saturating_add(self.0.limit / 2)
    }

    /// Waits until [`is_exhausted`](Self::is_exhausted) has this value.
    pub async fn until_exhausted_is(&self, wanted: bool) {
        if self.is_exhausted() != wanted {
            let is_wanted = |used: &usize| (*used >= self.0.limit) == wanted;
            let _ = self.0.used.subscribe().wait_for(is_wanted).await; // the sender is right here
        }
    }

    /// Waits until more may be read.
    pub async fn until_room(&self) {
        self.until_exhausted_is(false).await;
    }
}

impl Charge {
    /// Counts so many bytes from now on.
    pub fn resize(&mut self, bytes: usize) {
        let before = std::mem::replace(&mut self.bytes, bytes);
        if before == bytes {
            return;
        }
        let Pool { limit, used } = &*self.memory.0;
        used.send_if_modified(|used| {
            let was_exhausted = *used >= *limit;
            *used = *used - before + bytes;
            was_exhausted != (*used >= *limit)
        });
    }
}

impl Drop for Charge {
    fn drop(&mut self) {
        self.resize(0);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn reads_wait_until_enough_is_taken() {
        let memory = ResponseMemory::new(100);
        let mut first = memory.charge(90);
        let second = memory.charge(60);
        assert!(memory.is_overdrawn());
        let mut room = Box::pin(memory.until_room());
        first.resize(40);
        assert_eq!((room.as_mut().now_or_never(), memory.is_overdrawn()), (None, false));
        drop(second);
        assert_eq!((room.now_or_never(), memory.used()), (Some(()), 40));
    }
}
