//! Whether a node wants load balancers to send it clients.

use std::{
    sync::atomic::{AtomicBool, Ordering::Relaxed},
    time::Duration,
};

/// How long a node goes on after it has withdrawn, so that balancers that ask once a second notice.
const NOTICE: Duration = Duration::from_millis(2500);

/// A node's own part in the answer to `/ready`.
#[derive(Default)]
pub struct Readiness {
    is_withdrawn: AtomicBool,
    was_asked: AtomicBool,
}

impl Readiness {
    /// Answers a load balancer.
    pub fn wants_clients(&self) -> bool {
        self.was_asked.store(true, Relaxed);
        !self.is_withdrawn.load(Relaxed)
    }

    /// Wants no clients until `work` is done.
    pub async fn after<T>(&self, work: impl Future<Output = T>) -> T {
        self.is_withdrawn.store(true, Relaxed);
        let result = work.await;
        self.is_withdrawn.store(false, Relaxed);
        result
    }

    /// Wants no more clients. If a balancer has ever asked, waits until it can have noticed.
    pub async fn withdraw(&self) {
        self.is_withdrawn.store(true, Relaxed);
        if self.was_asked.load(Relaxed) {
            tokio::time::sleep(NOTICE).await;
        }
    }
}
