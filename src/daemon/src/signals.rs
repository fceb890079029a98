//! The signals that ask the program to stop: SIGTERM and SIGINT.

use tokio::{
    signal::unix::{Signal, SignalKind, signal},
    task::JoinSet,
};

/// Notices every such signal from its creation on.
pub struct Signals([Signal; 2]);

impl Signals {
    /// Starts to listen. From now on, these signals no longer end the process.
    pub fn listen() -> Self {
        let kinds = [SignalKind::terminate(), SignalKind::interrupt()];
        Self(kinds.map(|kind| signal(kind).expect("these signals can be handled")))
    }

    /// Waits for the next one.
    pub async fn next(&mut self) {
        let [terminate, interrupt] = &mut self.0;
        tokio::select! {
            _ = terminate.recv() => {}
            _ = interrupt.recv() => {}
        }
    }
}

/// Waits for a signal to stop.
pub async fn signalled() {
    Signals::listen().next().await;
}

/// Starts a node, and ends the process if a signal comes meanwhile. That is as safe as a crash, and there is nothing to
/// hand over yet. The first process of a container ignores the signals that it does not handle.
pub async fn unless_signalled<T>(start: impl Future<Output = T>) -> T {
    let (mut signals, mut watcher) = (Signals::listen(), JoinSet::<()>::new());
    // In a task, because the start blocks its own thread while it reads the log.
    watcher.spawn(async move {
        signals.next().await;
        tracing::info!("stopped during the start");
        std::process::exit(0)
    });
    start.await
}
