//! A call's turn under its trigger's limit of calls at once: waiting for it, renewing it, and giving it back.
//!
//! Calls first queue on their own node, so that only a few of each node wait at the catalog's leader, however many
//! shards there are.

use std::{
    collections::BTreeMap,
    sync::{Arc, Weak},
    time::Duration,
};

use parking_lot::Mutex;
use tokio::{
    sync::{OwnedSemaphorePermit, Semaphore, oneshot},
    time::{Instant, sleep, timeout},
};
use watertable_core::delivery::{CallLimit, CallPhase, TURN_RENEWAL_MS, TurnRequest};

use crate::feeds::Feeds;

const RETRY_DELAY: Duration = Duration::from_millis(100);
/// How often the end of a call is reported before its turn is left to expire.
const END_ATTEMPTS: usize = 3;

/// The right to make one call. Dropping it ends the turn.
pub(crate) struct Turn {
    _ended: oneshot::Sender<()>,
    /// How long to keep it after a call has timed out.
    pub grace: Duration,
}

/// The queues of calls on this node.
#[derive(Default)]
pub(crate) struct CallQueues(Mutex<BTreeMap<CallLimit, Weak<Semaphore>>>);

impl CallQueues {
    fn get(&self, limit: &CallLimit) -> Arc<Semaphore> {
        let mut queues = self.0.lock();
        queues.get(limit).and_then(Weak::upgrade).unwrap_or_else(|| {
            let queue = Arc::new(Semaphore::new(limit.calls_max as usize));
            queues.retain(|_, queue| queue.strong_count() > 0);
            queues.insert(limit.clone(), Arc::downgrade(&queue));
            queue
        })
    }
}

/// Waits for a turn, if there is a limit. Dropping the future leaves the queue.
pub(crate) async fn acquire(feeds: &Feeds, limit: Option<CallLimit>) -> Option<Turn> {
    let limit = limit?;
    let permit = feeds.state.call_queues.get(&limit).acquire_owned().await.expect("a queue is never closed");
    let (granted, turn) = oneshot::channel();
    feeds.node.spawn("turn", hold(feeds.clone(), limit, permit, granted));
    match turn.await {
        Ok(turn) => Some(turn),
        Err(_) => std::future::pending().await, // the node stops
    }
}

/// Requests, renews and ends the turn of one call, one request at a time: a request that was abandoned could arrive after the last.
async fn hold(feeds: Feeds, limit: CallLimit, _permit: OwnedSemaphorePermit, granted: oneshot::Sender<Turn>) {
    let call = feeds.node.random();
    let request = |phase| feeds.node.request_turn(TurnRequest { limit: limit.clone(), call, phase });
    while !granted.is_closed() {
        let requested = Instant::now();
        match request(CallPhase::Waiting).await {
            // If this process was paused, the turn may have expired.
            Ok(true) if requested.elapsed() < Duration::from_millis(limit.lease_ms()) => break,
            Ok(_) => {}
            Err(error) => {
                tracing::debug!(%error, "could not request a turn; retrying");
                sleep(RETRY_DELAY).await;
            }
        }
    }
    let (end, mut ended) = oneshot::channel();
    drop(granted.send(Turn { _ended: end, grace: Duration::from_millis(limit.grace_ms) }));
    while timeout(Duration::from_millis(TURN_RENEWAL_MS), &mut ended).await.is_err() {
        if let Err(error) = request(CallPhase::Running).await {
            tracing::debug!(%error, "could not renew a turn");
        }
    }
    for _ in 0..END_ATTEMPTS {
        if request(CallPhase::Ended).await.is_ok() {
            return;
        }
    }
}
