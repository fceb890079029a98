//! Waits for optional events in `select!` loops: if there is none, they wait forever.

use futures::future::BoxFuture;
use tokio::time::{Instant, sleep_until};

/// Waits until `time`; forever if it is absent.
pub async fn reached(time: Option<Instant>) {
    match time {
        Some(time) => sleep_until(time).await,
        None => std::future::pending().await,
    }
}

/// Waits for the result of a future; forever if it is absent.
pub async fn finished<T>(begun: &mut Option<BoxFuture<'static, T>>) -> T {
    match begun {
        Some(begun) => begun.await,
        None => std::future::pending().await,
    }
}
