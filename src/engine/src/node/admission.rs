//! Admission control: limits on the memory and the processors that requests take.
//!
//! A request may have 16 MiB, and a few KiB of compressed data can unpack to as much. Unpacking and parsing that on the
//! threads that carry Raft would delay heartbeats for every table of the node. So large bodies are processed on other
//! threads ([`Node::offload`]), a few at a time. All requests of clients share one memory budget; when it is used up,
//! further requests are refused before anything has happened. So are those that wait too long for their turn (`in_flight`,
//! `pages`).

use std::{
    num::NonZero,
    sync::{
        Arc, Mutex, PoisonError,
        atomic::{AtomicUsize, Ordering},
    },
    thread,
    time::Duration,
};

use futures::FutureExt;
use tokio::{sync::Semaphore, time::Instant};
use watertable_core::model::id::TableId;

use super::{
    Error, Node,
    in_flight::{Access, InFlightLimit, Lane, Permit},
    pages::{PageQueue, Turn},
    routing::{attempts::caller_deadline, items::parse_key},
};

/// Maximum bytes of clients' requests in memory at once, both as received and unpacked.
pub const REQUEST_MEMORY_MAX: usize = 256 * 1024 * 1024;

/// Reads and writes of items in flight on a node: enough to fill two entries of the log.
const IN_FLIGHT_MAX: usize = 1024;
/// How long a request may wait to be one of them.
const QUEUE_AGE_MAX: Duration = Duration::from_secs(1);
/// A request that had to wait begins only if its caller waits this much longer: otherwise it might end as unknown.
const SERVICE_TIME: Duration = Duration::from_millis(500);
/// Reads of items that may wait for the disk at once. Each takes a thread.
const COLD_READS_MAX: usize = 32;

/// The limits that all requests to a node share.
pub struct AdmissionControl {
    bytes: Arc<AtomicUsize>,
    /// Permits to process a large body.
    large_bodies: Semaphore,
    pages: PageQueue,
    cold_reads: PageQueue,
    in_flight: InFlightLimit,
}

impl Default for AdmissionControl {
    fn default() -> Self {
        // Raft keeps at least half of the processors.
        let threads = thread::available_parallelism().map_or(1, NonZero::get);
        let at_once = (threads / 2).max(1);
        Self {
            bytes: Arc::default(),
            large_bodies: Semaphore::new(at_once),
            pages: PageQueue::new(at_once),
            cold_reads: PageQueue::new(COLD_READS_MAX),
            in_flight: InFlightLimit::new(IN_FLIGHT_MAX),
        }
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

/// When a request that begins to wait now is refused.
fn queue_deadline() -> Instant {
    let latest = Instant::now() + QUEUE_AGE_MAX;
    caller_deadline()
        .and_then(|caller| caller.checked_sub(SERVICE_TIME))
        .map_or(latest, |caller| caller.min(latest))
}

impl Node {
    /// Waits until a client's request for a stored key may begin. Errors: `Overloaded` if that takes too long.
    pub(crate) async fn admit(&self, key: &[u8], access: Access) -> Result<Permit<'_>, Error> {
        let lane = Lane { table: parse_key(key)?.0, group: self.partition_of(key)?, access };
        let admitted = self.shared.admission.in_flight.acquire(lane, queue_deadline).await;
        admitted.inspect_err(|_| self.shared.metrics.record_throttled())
    }

    /// Waits for the turn of a short read, if reads wait for the disk at present. Errors: `Overloaded` if that does not come.
    pub(super) async fn admit_short_read(&self, table: TableId) -> Result<Option<Turn>, Error> {
        if !self.shared.items.is_cold() {
            return Ok(None);
        }
        let turn = Box::pin(self.shared.admission.cold_reads.turn(table)).await;
        turn.map(Some).inspect_err(|_| self.shared.metrics.record_throttled())
    }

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
        let turn = self.shared.admission.pages.turn(table).await;
        let turn = turn.inspect_err(|_| self.shared.metrics.record_throttled())?;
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
