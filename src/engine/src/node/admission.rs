//! Limits on the memory and the processors that requests take.
//!
//! A request may have 16 MiB, and a few KiB of compressed data can unpack to as much. Unpacking and parsing that on the
//! threads that carry Raft would delay heartbeats for every table of the node. So large bodies are processed on other
//! threads ([`Node::aside`]), a few at a time. All requests of clients share one memory budget; when it is used up,
//! further requests are refused before anything has happened.

use std::{
    future::Future,
    num::NonZero,
    sync::{
        Arc, Mutex, PoisonError,
        atomic::{AtomicUsize, Ordering},
    },
    thread,
};

use futures::FutureExt;
use tokio::sync::Semaphore;

use super::{Error, Node};

/// Maximum bytes of clients' requests in memory at once, both as received and unpacked.
pub const BYTES_MAX: usize = 256 * 1024 * 1024;

/// The limits that all requests to a node share.
pub struct Bodies {
    bytes: Arc<AtomicUsize>,
    /// Permits to process a large body.
    turns: Semaphore,
    /// Permits to read a page with a filter, which may read many items to return a few.
    pub reads: Semaphore,
}

impl Default for Bodies {
    fn default() -> Self {
        // Raft keeps at least half of the processors.
        let threads = thread::available_parallelism().map_or(1, NonZero::get);
        let turns = || Semaphore::new((threads / 2).max(1));
        Self { bytes: Arc::default(), turns: turns(), reads: turns() }
    }
}

impl Bodies {
    /// Reserves memory for a new request whose head takes `head` bytes.
    pub fn share(&self, head: usize) -> Result<Share, Error> {
        take(&self.bytes, head)?;
        Ok(Share(Arc::new(Taken { all: self.bytes.clone(), head, own: Mutex::new(Some(0)) })))
    }
}

fn take(all: &AtomicUsize, bytes: usize) -> Result<(), Error> {
    if all.fetch_add(bytes, Ordering::Relaxed) + bytes > BYTES_MAX {
        all.fetch_sub(bytes, Ordering::Relaxed);
        return Err(Error::Overloaded);
    }
    Ok(())
}

/// The memory reserved for one request. Cheap to clone.
#[derive(Clone)]
pub struct Share(Arc<Taken>);

struct Taken {
    all: Arc<AtomicUsize>,
    /// Bytes of its head, reserved until the last clone is dropped.
    head: usize,
    /// Bytes of its body. `None`: they were released, and no more are counted.
    own: Mutex<Option<usize>>,
}

impl Share {
    /// Reserves `bytes` more for the body, or fails with [`Error::Overloaded`].
    pub fn take(&self, bytes: usize) -> Result<(), Error> {
        let mut own = self.0.own.lock().unwrap_or_else(PoisonError::into_inner);
        let Some(own) = own.as_mut() else { return Ok(()) };
        take(&self.0.all, bytes)?;
        *own += bytes;
        Ok(())
    }

    /// Releases the memory of the body. After that the client can only send a stream of small, short-lived messages.
    pub fn release(&self) {
        let own = self.0.own.lock().unwrap_or_else(PoisonError::into_inner).take();
        self.0.all.fetch_sub(own.unwrap_or_default(), Ordering::Relaxed);
    }
}

impl Drop for Taken {
    fn drop(&mut self) {
        let own = self.own.get_mut().unwrap_or_else(PoisonError::into_inner).take();
        self.all.fetch_sub(self.head + own.unwrap_or_default(), Ordering::Relaxed);
    }
}

impl Node {
    /// Reserves memory for a new request whose head takes `head` bytes.
    pub fn share(&self, head: usize) -> Result<Share, Error> {
        self.shared.bodies.share(head)
    }

    /// Runs a future that does heavy work before its first wait. That part runs on a thread for blocking work, once a
    /// permit is free.
    pub async fn aside<T: Send + 'static>(
        &self,
        work: impl Future<Output = T> + Send + 'static,
    ) -> Result<T, Error> {
        let mut work = Box::pin(work);
        let begun = self.heavy(&self.shared.bodies.turns, move || match (&mut work).now_or_never() {
            Some(done) => Ok(done),
            None => Err(work),
        });
        match begun.await? {
            Ok(done) => Ok(done),
            Err(waiting) => Ok(waiting.await),
        }
    }

    /// Runs heavy work on a thread for blocking work, once a permit is free.
    pub(super) async fn heavy<T: Send + 'static>(
        &self,
        turns: &Semaphore,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, Error> {
        let _turn = turns.acquire().await;
        self.shared.metrics.heavy();
        let done = self.shared.environment.blocking(work).await;
        done.map_err(|error| Error::internal("a request was not processed", &error))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn all_requests_share_one_budget() {
        let bodies = Bodies::default();
        let share = |head| bodies.share(head).expect("there is room");
        let (first, second) = (share(0), share(100));
        assert_eq!(first.take(BYTES_MAX), Err(Error::Overloaded), "there is the head of another one");
        drop(second);
        let second = share(0);
        first.take(BYTES_MAX).expect("all of it");
        assert!(bodies.share(1).is_err());
        assert_eq!(second.take(1), Err(Error::Overloaded));
        first.release();
        first.take(BYTES_MAX).expect("it is not counted any more");
        second.take(BYTES_MAX).expect("all of it again");
        drop(second);
        assert_eq!(bodies.bytes.load(Ordering::Relaxed), 0, "what is forgotten is given back");
    }
}
