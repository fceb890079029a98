//! Whether a node wants load balancers to send it clients.

use std::{
    sync::atomic::{AtomicBool, Ordering::Relaxed},
    time::Duration,
};

/// How long a node goes on after it has withdrawn, so that balancers that ask once a second notice.
const NOTICE: Duration = Duration::from_millis(2500);

/// A node's own part in the response to `/ready`. A node starts as not ready, because its port opens before its first access
/// key is added and its template is applied.
#[derive(Default)]
pub struct Readiness {
    is_offered: AtomicBool,
    was_asked: AtomicBool,
}

impl Readiness {
    /// Answers a load balancer.
    pub fn wants_clients(&self) -> bool {
        self.was_asked.store(true, Relaxed);
        self.is_offered.load(Relaxed)
    }

    /// Wants clients from now on.
    pub fn offer(&self) {
        self.is_offered.store(true, Relaxed);
    }

    /// Wants no more clients. If a balancer has ever asked, waits until it can have noticed.
    pub async fn withdraw(&self) {
        self.is_offered.store(false, Relaxed);
        if self.was_asked.load(Relaxed) {
            tokio::time::sleep(NOTICE).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_wants_no_clients_until_it_is_offered() {
        let readiness = Readiness::default();
        assert!(!readiness.wants_clients());
        readiness.offer();
        assert!(readiness.wants_clients());
    }
}
