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
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
    thread,
    time::Duration,
};

use bytes::Bytes;
use futures::FutureExt;
use parking_lot::Mutex;
use tokio::{
    sync::{OwnedSemaphorePermit, Semaphore},
    time::Instant,
};
use watertable_core::{
    expression::{ast::Condition, sharing::Leaves},
    model::id::TableId,
    partition::{ReturnImage, Write, WriteAction},
};
use watertable_storage::Items;

use super::{
    Charge, Error, Metrics, Node, ResponseMemory, SMALL_PAGE_BYTES,
    in_flight::{Access, InFlightLimit, Lane, Permit},
    pages::{PageQueue, Turn},
    routing::{attempts::caller_deadline, items::parse_key},
};

/// Each undo takes up to about 100 MB.
const UNDOS_MAX: usize = 4;
/// A body of up to this size may use the last eighth of the memory budget (`Budget::large_bodies_max`).
const SMALL_BODY_BYTES: usize = 8 * 1024;

/// Reads and writes of items in flight on a node: enough to fill two entries of the log.
const IN_FLIGHT_MAX: usize = 1024;
/// How long a request may wait to be one of them.
const QUEUE_AGE_MAX: Duration = Duration::from_secs(1);
/// A request that had to wait begins only if its caller waits this much longer: otherwise it might end as unknown.
const SERVICE_TIME: Duration = Duration::from_millis(500);
/// Reads of items that may wait for the disk at once, and as many prefetches. Each takes a thread.
const COLD_READS_MAX: usize = 32;
/// Pages of streams that may be read from the disk at once. Each takes a thread, and a few megabytes.
const COLD_PAGES_MAX: usize = 8;
/// How long a read waits for memory for its response: longer than a client may leave a response untaken.
const RESPONSE_WAIT_MAX: Duration = Duration::from_secs(4);
/// How long a write waits for its item. After that it is queued, where overload and a disk that hangs are noticed.
const PREFETCH_TIMEOUT: Duration = Duration::from_millis(100);

/// The limits that all requests to a node share.
pub struct AdmissionControl {
    memory: Arc<Budget>,
    responses: ResponseMemory,
    write_responses: ResponseMemory,
    /// Permits to process a large body.
    large_bodies: Semaphore,
    /// Permits to compress a large response.
    compressions: Arc<Semaphore>,
    undos: Arc<Semaphore>,
    pages: PageQueue,
    cold_reads: PageQueue,
    cold_pages: Arc<Semaphore>,
    prefetches: PageQueue,
    large_batches: PageQueue,
    in_flight: InFlightLimit,
}

impl AdmissionControl {
    /// One with so many bytes for requests, and as many for responses.
    pub fn with_memory(bytes: usize) -> Self {
        Self::new(bytes, bytes, Arc::default())
    }

    pub(super) fn new(request_memory: usize, response_memory: usize, metrics: Arc<Metrics>) -> Self {
        // Raft keeps at least half of the processors.
        let threads = thread::available_parallelism().map_or(1, NonZero::get);
        let at_once = (threads / 2).max(1);
        Self {
            memory: Arc::new(Budget { limit: request_memory, bytes: AtomicUsize::new(0), metrics }),
            responses: ResponseMemory::new(response_memory),
            write_responses: ResponseMemory::new(response_memory / 4),
            large_bodies: Semaphore::new(at_once),
            undos: Semaphore::new(UNDOS_MAX).into(),
            compressions: Semaphore::new(at_once).into(),
            pages: PageQueue::new(at_once),
            cold_reads: PageQueue::new(COLD_READS_MAX),
            cold_pages: Semaphore::new(COLD_PAGES_MAX).into(),
            prefetches: PageQueue::new(COLD_READS_MAX),
            large_batches: PageQueue::with_spare_turn(at_once + 1),
            in_flight: InFlightLimit::new(IN_FLIGHT_MAX),
        }
    }

    /// Reserves memory for a new request whose head takes `head` bytes.
    pub fn reserve(&self, head: usize) -> Result<Reservation, Error> {
        self.memory.reserve(head, self.memory.limit)?;
        Ok(Reservation {
            usage: Arc::new(Usage { total: self.memory.clone(), head, body: Mutex::new(Some(0)) }),
        })
    }
}

/// The memory that all requests have reserved.
struct Budget {
    /// Maximum bytes of clients' requests in memory at once, both as received and unpacked.
    limit: usize,
    bytes: AtomicUsize,
    metrics: Arc<Metrics>,
}

impl Budget {
    /// Beyond this, only heads and small bodies get memory. A request's table is not known before its body is read, so this is
    /// what keeps a client with large items from shutting out all others.
    fn large_bodies_max(&self) -> usize {
        self.limit / 8 * 7
    }

    fn reserve(&self, bytes: usize, limit: usize) -> Result<(), Error> {
        if self.bytes.fetch_add(bytes, Ordering::Relaxed) + bytes > limit {
            self.release(bytes);
            return Err(self.metrics.throttle());
        }
        Ok(())
    }

    fn release(&self, bytes: usize) {
        self.bytes.fetch_sub(bytes, Ordering::Relaxed);
    }
}

/// The memory reserved for one request. Cheap to clone.
#[derive(Clone)]
pub struct Reservation {
    usage: Arc<Usage>,
}

struct Usage {
    total: Arc<Budget>,
    /// Bytes of its head, reserved until the last clone is dropped.
    head: usize,
    /// Bytes of its body. `None`: they were released, and no more are counted.
    body: Mutex<Option<usize>>,
}

impl Reservation {
    /// Reserves `bytes` more for the body, or fails with [`Error::Overloaded`].
    pub fn grow(&self, bytes: usize) -> Result<(), Error> {
        let mut body = self.usage.body.lock();
        let Some(body) = body.as_mut() else { return Ok(()) };
        let total = &self.usage.total;
        let limit = if *body + bytes > SMALL_BODY_BYTES { total.large_bodies_max() } else { total.limit };
        total.reserve(bytes, limit)?;
        *body += bytes;
        Ok(())
    }

    /// Releases the memory of the body. After that the client can only send a stream of small, short-lived messages.
    pub fn release(&self) {
        let body = self.usage.body.lock().take();
        self.usage.total.release(body.unwrap_or_default());
    }
}

impl Drop for Usage {
    fn drop(&mut self) {
        let body = self.body.get_mut().take();
        self.total.release(self.head + body.unwrap_or_default());
    }
}

/// When a request that begins to wait now is refused.
fn queue_deadline() -> Instant {
    let latest = Instant::now() + QUEUE_AGE_MAX;
    caller_deadline()
        .and_then(|caller| caller.checked_sub(SERVICE_TIME))
        .map_or(latest, |caller| caller.min(latest))
}

/// About the bytes that a write takes on its way to the leader.
fn bytes_of(write: &mut Write) -> usize {
    let expected = if let Some(Condition::Is(Some(item))) = &write.condition { item.len() } else { 0 };
    write.message_bytes()
        + expected
        + if let WriteAction::Put { item } = &write.action { item.len() } else { 0 }
}

fn may_return_item(write: &Write) -> bool {
    write.returns != ReturnImage::Nothing || write.returns_item_on_failure
}

impl Node {
    /// Waits until a client's read of a stored key may begin. Errors: `Overloaded` if that takes too long.
    pub(super) async fn admit_read(&self, key: &[u8]) -> Result<Permit<'_>, Error> {
        if self.response_memory().is_overdrawn() {
            self.admit_large_response().await?;
        }
        self.admit(key, Access::Read, 0).await
    }

    /// The same for a write, or for those of a transaction. They count for the partition of the first.
    pub(crate) async fn admit_writes(&self, writes: &mut [Write]) -> Result<Permit<'_>, Error> {
        let memory = self.write_response_memory();
        if writes.iter().any(may_return_item) && memory.is_exhausted() {
            let room = Box::pin(tokio::time::timeout_at(queue_deadline(), memory.until_room()));
            room.await.map_err(|_| self.shared.metrics.throttle())?;
        }
        let bytes = writes.iter_mut().map(bytes_of).sum();
        self.admit(&writes[0].key, Access::Write, bytes).await
    }

    async fn admit(&self, key: &[u8], access: Access, bytes: usize) -> Result<Permit<'_>, Error> {
        let lane = Lane { table: parse_key(key)?.0, group: self.partition_of(key)?, access };
        let admitted = self.shared.admission.in_flight.acquire(lane, bytes, queue_deadline).await;
        admitted.inspect_err(|_| self.shared.metrics.record_throttled())
    }

    /// Waits for the turn of a batch that reads more than a page. Errors: `Overloaded` if that does not come.
    pub(crate) async fn admit_large_batch(&self, table: TableId) -> Result<Turn, Error> {
        let turn = self.shared.admission.large_batches.turn(table).await;
        let turn = turn.inspect_err(|_| self.record_throttled())?;
        self.admit_large_response().await?;
        Ok(turn)
    }

    /// Waits until there is memory for a response that may be large. Errors: `Overloaded` if that takes too long.
    async fn admit_large_response(&self) -> Result<(), Error> {
        self.wait_for_response_memory(Instant::now()).await
    }

    /// The same for a request that has been waiting since some time.
    pub(crate) async fn wait_for_response_memory(&self, since: Instant) -> Result<(), Error> {
        let deadline = since + RESPONSE_WAIT_MAX;
        if Instant::now() >= deadline {
            return Err(self.shared.metrics.throttle());
        }
        let room = Box::pin(tokio::time::timeout_at(deadline, self.response_memory().until_room()));
        room.await.map_err(|_| self.shared.metrics.throttle())
    }

    /// Counts what was read for a response. `None`: it is large, and must be dropped and read again once there is memory.
    pub(crate) fn hold_for_response(&self, bytes: usize) -> Option<Charge> {
        let memory = self.response_memory();
        if bytes < SMALL_PAGE_BYTES {
            return Some(memory.charge(0));
        }
        (!memory.is_exhausted()).then(|| memory.charge(bytes))
    }

    /// Waits for a turn to read a page of a stream from the disk.
    pub(super) async fn admit_cold_page(&self) -> OwnedSemaphorePermit {
        self.shared.admission.cold_pages.clone().acquire_owned().await.expect("it is never closed")
    }

    /// Reads a page for a client. If it is large and there is no memory for it, it is read again once there is. So small pages never
    /// wait. Errors: also `Overloaded` if that takes too long.
    pub(crate) async fn read_for_response<T, F: Future<Output = Result<T, Error>>>(
        &self,
        read: impl Fn() -> F,
        bytes_of: impl Fn(&T) -> usize,
    ) -> Result<T, Error> {
        let mut waits_since = None;
        loop {
            let page = read().await?;
            if !self.response_memory().is_exhausted() || bytes_of(&page) < SMALL_PAGE_BYTES {
                return Ok(page);
            }
            drop(page);
            self.wait_for_response_memory(*waits_since.get_or_insert_with(Instant::now)).await?;
        }
    }

    /// The memory for what is on its way to clients.
    pub fn response_memory(&self) -> &ResponseMemory {
        &self.shared.admission.responses
    }

    /// The memory for the responses of writes.
    pub fn write_response_memory(&self) -> &ResponseMemory {
        &self.shared.admission.write_responses
    }

    /// The right to compress a large response, if that can begin at once. Responses do not wait for it: no budget counts them yet.
    pub fn try_admit_compression(&self) -> Option<OwnedSemaphorePermit> {
        let permit = self.shared.admission.compressions.clone().try_acquire_owned().ok();
        permit.inspect(|_| self.shared.metrics.record_heavy_work())
    }

    /// Counts a request that is refused because of overload before it has reached the node.
    pub fn record_throttled(&self) {
        self.shared.metrics.record_throttled();
    }

    /// Does a short read. While reads wait for the disk, it takes a turn and a thread for blocking work, so that the reads of
    /// a batch wait side by side. Errors: `Overloaded` if its turn does not come.
    pub(super) async fn read_short<T: Send + 'static>(
        &self,
        table: TableId,
        read: impl FnOnce(&dyn Items) -> T + Send + 'static,
    ) -> Result<T, Error> {
        if !self.shared.items.is_cold() {
            return Ok(read(&*self.shared.items));
        }
        Box::pin(self.read_in_turn(&self.shared.admission.cold_reads, table, read)).await
    }

    /// While reads wait for the disk: brings items into the cache, side by side. A partition evaluates its writes
    /// one after another, and would wait for each. It reads them again, so nothing is stale, and it meets any error itself.
    /// Returns how long that took, which says nothing of the partition's load.
    pub(super) async fn prefetch(&self, table: TableId, keys: impl FnOnce() -> Vec<Bytes>) -> Duration {
        if !self.shared.items.is_cold() {
            return Duration::ZERO;
        }
        let started = Instant::now();
        let queue = &self.shared.admission.prefetches;
        let reads =
            keys().into_iter().map(|key| self.read_in_turn(queue, table, move |items| drop(items.get(&key))));
        let reads = Box::pin(tokio::time::timeout(PREFETCH_TIMEOUT, futures::future::join_all(reads)));
        let _ = reads.await;
        started.elapsed()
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
        read: impl FnOnce(&dyn Items) -> T + Send + 'static,
    ) -> Result<T, Error> {
        let page = self.read_in_turn(&self.shared.admission.pages, table, read).await;
        page.inspect(|_| self.shared.metrics.record_heavy_work())
    }

    /// Does other heavy work for a table in the same turns as its pages.
    pub(crate) async fn work_in_turn<T: Send + 'static>(
        &self,
        table: TableId,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, Error> {
        self.read_page(table, |_| work()).await
    }

    /// The right to plan or run an undo. Plans, which any reader may make, leave one over. Errors: `LimitExceeded`.
    pub(crate) fn admit_undo(&self, writes: bool) -> Result<OwnedSemaphorePermit, Error> {
        let undos = &self.shared.admission.undos;
        let may_begin = writes || undos.available_permits() > 1;
        let busy = || {
            Error::LimitExceeded(format!(
                "a node plans or runs at most {UNDOS_MAX} undos at once: try again later"
            ))
        };
        undos.clone().try_acquire_owned().ok().filter(|_| may_begin).ok_or_else(busy)
    }

    async fn read_in_turn<T: Send + 'static>(
        &self,
        queue: &PageQueue,
        table: TableId,
        read: impl FnOnce(&dyn Items) -> T + Send + 'static,
    ) -> Result<T, Error> {
        let turn = queue.turn(table).await.inspect_err(|_| self.record_throttled())?;
        let items = self.shared.items.clone();
        // The read goes on if its caller gives up.
        self.run_blocking(move || {
            let _turn = turn;
            read(&*items)
        })
        .await
    }

    /// Runs work on a thread that may block.
    pub async fn run_blocking<T: Send + 'static>(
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

    const REQUEST_MEMORY_MAX: usize = 8 << 20;
    const LARGE_BODIES_MAX: usize = 7 << 20;

    #[test]
    fn all_requests_share_one_budget() {
        let admission = AdmissionControl::with_memory(REQUEST_MEMORY_MAX);
        let share = |head| admission.reserve(head).expect("it fits");
        let (first, second) = (share(0), share(100));
        assert_eq!(first.grow(LARGE_BODIES_MAX), Err(Error::Overloaded), "another request's head counts too");
        drop(second);
        let second = share(0);
        first.grow(LARGE_BODIES_MAX).expect("all that a large body may have");
        let rest = share(REQUEST_MEMORY_MAX - LARGE_BODIES_MAX);
        assert!(admission.reserve(1).is_err());
        assert_eq!(second.grow(1), Err(Error::Overloaded));
        drop(rest);
        first.release();
        first.grow(REQUEST_MEMORY_MAX).expect("it is not counted any more");
        second.grow(LARGE_BODIES_MAX).expect("all of it again");
        drop(second);
        assert_eq!(admission.memory.bytes.load(Ordering::Relaxed), 0, "dropping a reservation releases it");
    }

    #[tokio::test(start_paused = true)]
    async fn large_bodies_leave_room_for_small_ones_and_their_refusal_is_reported() {
        let admission = AdmissionControl::with_memory(REQUEST_MEMORY_MAX);
        let large = admission.reserve(0).expect("it fits");
        assert!(!admission.memory.metrics.is_throttling());
        while large.grow(1024).is_ok() {}
        assert!(admission.memory.metrics.is_throttling());
        assert_eq!(admission.reserve(1024).and_then(|small| small.grow(SMALL_BODY_BYTES)), Ok(()));
    }
}
