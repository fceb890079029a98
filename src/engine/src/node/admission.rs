//! Admission control: limits on the memory and the processors that requests take.
//!
//! A request may have 16 MiB, and a few KiB of compressed data can unpack to as much. Unpacking and parsing that on the
//! threads that carry Raft would delay heartbeats for every table of the node. So large bodies are processed on other
//! threads ([`Node::offload`]), a few at a time. All requests of clients share one memory budget; when it is used up,
//! further requests are refused before anything has happened.

use std::{
    num::NonZero,
    sync::{
        Arc, Mutex, PoisonError,
        atomic::{AtomicUsize, Ordering},
    },
    thread,
};

use futures::FutureExt;
use tokio::sync::Semaphore;
use watertable_core::model::id::TableId;

use super::{Error, Node, pages::PageQueue};

/// Maximum bytes of clients' requests in memory at once, both as received and unpacked.
pub const REQUEST_MEMORY_MAX: usize = 256 * 1024 * 1024;

/// The limits that all requests to a node share.
pub struct AdmissionControl {
    bytes: Arc<AtomicUsize>,
    /// Permits to process a large body.
    large_bodies: Semaphore,
    pages: PageQueue,
}

impl Default for AdmissionControl {
    fn default() -> Self {
        // Raft keeps at least half of the processors.
        let threads = thread::available_parallelism().map_or(1, NonZero::get);
        let at_once = (threads / 2).max(1);
        Self { bytes: Arc::default(), large_bodies: Semaphore::new(at_once), pages: PageQueue::new(at_once) }
    }
}

impl AdmissionControl {
    /// Reserves memory for a new request whose head takes `head` bytes.
    pub fn reserve(&self, head: usize) -> Result<Reservation, Error> {
        reserve(&self.bytes, head)?;
        Ok(Reservation {
            usage: Arc::new(Usage { total: self.bytes.clone(), head, body: Mutex::new(Some(0)) }),
        })
    }
}

fn reserve(total: &AtomicUsize, bytes: usize) -> Result<(), Error> {
    if total.fetch_add(bytes, Ordering::Relaxed) + bytes > REQUEST_MEMORY_MAX {
        total.fetch_sub(bytes, Ordering::Relaxed);
        return Err(Error::Overloaded);
    }
    Ok(())
}

/// The memory reserved for one request. Cheap to clone.
#[derive(Clone)]
pub struct Reservation {
    usage: Arc<Usage>,
}

struct Usage {
    total: Arc<AtomicUsize>,
    /// Bytes of its head, reserved until the last clone is dropped.
    head: usize,
    /// Bytes of its body. `None`: they were released, and no more are counted.
    body: Mutex<Option<usize>>,
}

impl Reservation {
    /// Reserves `bytes` more for the body, or fails with [`Error::Overloaded`].
    pub fn grow(&self, bytes: usize) -> Result<(), Error> {
        let mut body = self.usage.body.lock().unwrap_or_else(PoisonError::into_inner);
        let Some(body) = body.as_mut() else { return Ok(()) };
        reserve(&self.usage.total, bytes)?;
        *body += bytes;
        Ok(())
    }

    /// Releases the memory of the body. After that the client can only send a stream of small, short-lived messages.
    pub fn release(&self) {
        let body = self.usage.body.lock().unwrap_or_else(PoisonError::into_inner).take();
        self.usage.total.fetch_sub(body.unwrap_or_default(), Ordering::Relaxed);
    }
}

impl Drop for Usage {
    fn drop(&mut self) {
        let body = self.body.get_mut().unwrap_or_else(PoisonError::into_inner).take();
        self.total.fetch_sub(self.head + body.unwrap_or_default(), Ordering::Relaxed);
    }
}

impl Node {
    /// Reserves memory for a new request whose head takes `head` bytes.
    pub fn reserve_memory(&self, head: usize) -> Result<Reservation, Error> {
        self.shared.admission.reserve(head)
    }

    /// Runs a future that does heavy work before its first wait. That part runs on a thread for blocking work, once a
    /// permit is free.
    pub async fn offload<T: Send + 'static>(
        &self,
        work: impl Future<Output = T> + Send + 'static,
    ) -> Result<T, Error> {
        let mut work = Box::pin(work);
        let permit = self.shared.admission.large_bodies.acquire().await;
        self.shared.metrics.record_heavy_work();
        let first_poll = self.run_blocking(move || match (&mut work).now_or_never() {
            Some(output) => Ok(output),
            None => Err(work),
        });
        let first_poll = first_poll.await;
        drop(permit);
        match first_poll? {
            Ok(output) => Ok(output),
            Err(waiting) => Ok(waiting.await),
        }
    }

    /// Reads a page of a table on a thread for blocking work, when it is its turn. Errors: `Overloaded` if that does not come.
    pub(super) async fn read_page<T: Send + 'static>(
        &self,
        table: TableId,
        read: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, Error> {
        let turn = self.shared.admission.pages.turn(table).await?;
        self.shared.metrics.record_heavy_work();
        // The read goes on if its caller gives up.
        self.run_blocking(move || {
            let _turn = turn;
            read()
        })
        .await
    }

    /// Runs work on a thread that may block.
    pub(super) async fn run_blocking<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, Error> {
        let result = self.shared.environment.blocking(work).await;
        result.map_err(|error| Error::internal("a blocking task failed", &error))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn all_requests_share_one_budget() {
        let admission = AdmissionControl::default();
        let share = |head| admission.reserve(head).expect("it fits");
        let (first, second) = (share(0), share(100));
        assert_eq!(
            first.grow(REQUEST_MEMORY_MAX),
            Err(Error::Overloaded),
            "another request's head counts too"
        );
        drop(second);
        let second = share(0);
        first.grow(REQUEST_MEMORY_MAX).expect("all of it");
        assert!(admission.reserve(1).is_err());
        assert_eq!(second.grow(1), Err(Error::Overloaded));
        first.release();
        first.grow(REQUEST_MEMORY_MAX).expect("it is not counted any more");
        second.grow(REQUEST_MEMORY_MAX).expect("all of it again");
        drop(second);
        assert_eq!(admission.bytes.load(Ordering::Relaxed), 0, "dropping a reservation releases it");
    }
}
