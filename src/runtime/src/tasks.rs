//! Named tasks with one owner, which notices when one of them panics.

use std::{future::Future, panic::AssertUnwindSafe, sync::Arc, time::Duration};

use futures::{FutureExt, future::BoxFuture};
use tokio::sync::watch;
use tokio_util::{sync::CancellationToken, task::TaskTracker};

/// The tasks of a node. Cheap to clone.
#[derive(Clone)]
pub struct Tasks {
    tracker: TaskTracker,
    stop: CancellationToken,
    fatal: Arc<watch::Sender<Option<String>>>,
}

impl Default for Tasks {
    fn default() -> Self {
        let fatal = Arc::new(watch::Sender::new(None));
        Self { tracker: TaskTracker::new(), stop: CancellationToken::new(), fatal }
    }
}

impl Tasks {
    /// Runs a task until it ends or the node stops. Use it instead of `tokio::spawn`. A panic stops the node.
    pub fn spawn(&self, name: &'static str, future: impl Future<Output = ()> + Send + 'static) {
        self.run(name, Box::pin(future)); // what follows is compiled once, not for every task
    }

    fn run(&self, name: &'static str, future: BoxFuture<'static, ()>) {
        let stop = self.stop.clone();
        let fatal = self.fatal.clone();
        self.tracker.spawn(async move {
            tokio::select! {
                ended = AssertUnwindSafe(future).catch_unwind() => if ended.is_err() {
                    tracing::error!(task = name, "a task panicked: the node stops");
                    fatal.send_replace(Some(format!("task {name} panicked")));
                },
                () = stop.cancelled() => {}
            }
        });
    }

    /// Reports an error after which the node cannot go on.
    pub fn fail(&self, reason: String) {
        tracing::error!(reason, "the node cannot go on");
        self.fatal.send_replace(Some(reason));
    }

    /// Waits for an error after which the node cannot go on; returns the reason.
    pub async fn failed(&self) -> String {
        let mut fatal = self.fatal.subscribe();
        let failed = fatal.wait_for(Option::is_some).await.map(|reason| reason.clone());
        failed.ok().flatten().unwrap_or_default()
    }

    /// Cancels all tasks without waiting for them.
    pub fn cancel(&self) {
        self.stop.cancel();
    }

    /// Whether shutdown has begun.
    pub fn is_stopping(&self) -> bool {
        self.stop.is_cancelled()
    }

    /// Stops all tasks and waits for them, but not longer than `timeout`.
    pub async fn stop(&self, timeout: Duration) {
        self.cancel();
        self.tracker.close();
        if tokio::time::timeout(timeout, self.tracker.wait()).await.is_err() {
            tracing::warn!(left = self.tracker.len(), "some tasks did not stop in time");
        }
    }
}
