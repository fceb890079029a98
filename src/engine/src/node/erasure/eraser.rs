//! The task that has the log do its steps of erasing when they are due.

use std::{collections::BTreeMap, io};

use tokio::{sync::oneshot, time::Instant};
use watertable_log::{Erasure, Log};
use watertable_runtime::Environment;

use super::EraseWithin;

/// A step that has failed. It is tried less and less often, because each try may copy most of a segment.
struct Failing {
    failures: u32,
    retry_at: Instant,
}

/// Erases until the node stops.
pub(crate) async fn run(log: Log, environment: Environment, within: EraseWithin) {
    let mut failing: BTreeMap<Erasure, Failing> = BTreeMap::new();
    loop {
        tokio::time::sleep(within.check_interval()).await;
        let due = log.due_erasures();
        failing.retain(|erasure, _| due.contains(erasure));
        for erasure in due {
            let earlier = failing.get(&erasure);
            if earlier.is_some_and(|earlier| Instant::now() < earlier.retry_at) {
                continue;
            }
            let failures = earlier.map_or(0, |earlier| earlier.failures);
            let Err(error) = erase(&log, &environment, erasure).await else {
                tracing::debug!(?erasure, "a step of erasing is done");
                continue;
            };
            let pause = within.retry_pause(failures);
            tracing::warn!(%error, ?pause, "could not erase trimmed records from the log; retrying after a pause");
            let retry_at = Instant::now() + pause;
            failing.insert(erasure, Failing { failures: failures.saturating_add(1), retry_at });
        }
    }
}

/// Does one step, and waits for its result.
async fn erase(log: &Log, environment: &Environment, erasure: Erasure) -> io::Result<()> {
    let log = log.clone();
    let (sender, result) = oneshot::channel();
    let done = Box::new(move |result| drop(sender.send(result)));
    environment.blocking(move || log.erase(erasure, done)).await?;
    let result = result.await.map_err(|_| io::Error::other("the log has stopped"))?;
    result.map_err(io::Error::other)
}
