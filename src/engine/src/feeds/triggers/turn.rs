//! A call's turn under its trigger's limit of calls at once: waiting for it, renewing it, and giving it back.
//!
//! Calls first wait in line on their own node, so that only a few of each node wait at the catalog's leader, however many
//! shards there are.

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex, PoisonError, Weak},
    time::Duration,
};

use tokio::{
    sync::{OwnedSemaphorePermit, Semaphore, oneshot},
    time::{Instant, sleep, timeout},
};
use watertable_core::delivery::{CallLimit, CallPhase, TURN_RENEWAL_MS, TurnRequest};

use crate::feeds::Feeds;

const RETRY: Duration = Duration::from_millis(100);
/// How often the end of a call is reported before its turn is left to expire.
const END_ATTEMPTS: usize = 3;

/// The right to make one call. Dropping it ends the turn.
pub(crate) struct Turn {
    _ended: oneshot::Sender<()>,
    /// How long to keep it after giving up on an answer.
    pub grace: Duration,
}

/// The lines of calls on this node.
#[derive(Default)]
pub(crate) struct Lines(Mutex<BTreeMap<CallLimit, Weak<Semaphore>>>);

impl Lines {
    fn of(&self, limit: &CallLimit) -> Arc<Semaphore> {
        let mut lines = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        lines.get(limit).and_then(Weak::upgrade).unwrap_or_else(|| {
            let line = Arc::new(Semaphore::new(limit.calls_max as usize));
            lines.retain(|_, line| line.strong_count() > 0);
            lines.insert(limit.clone(), Arc::downgrade(&line));
            line
        })
    }
}

/// Waits for a turn, if there is a limit. Dropping the future gives up the place in line.
pub(crate) async fn take(node: &Feeds, limit: Option<CallLimit>) -> Option<Turn> {
    let limit = limit?;
    let permit = node.own.lines.of(&limit).acquire_owned().await.expect("a line is never closed");
    let (granted, turn) = oneshot::channel();
    node.spawn("turn", hold(node.clone(), limit, permit, granted));
    match turn.await {
        Ok(turn) => Some(turn),
        Err(_) => std::future::pending().await, // the node stops
    }
}

/// Speaks for one call, one request at a time: a request that was abandoned could arrive after the last.
async fn hold(node: Feeds, limit: CallLimit, _permit: OwnedSemaphorePermit, granted: oneshot::Sender<Turn>) {
    let call = node.random();
    let request = |phase| node.request_turn(TurnRequest { limit: limit.clone(), call, phase });
    while !granted.is_closed() {
        let asked = Instant::now();
        match request(CallPhase::Waiting).await {
            // If this process has stood still, the turn may have expired.
            Ok(true) if asked.elapsed() < Duration::from_millis(limit.lease_ms()) => break,
            Ok(_) => {}
            Err(error) => {
                tracing::debug!(%error, "could not ask for a turn; will try again");
                sleep(RETRY).await;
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
