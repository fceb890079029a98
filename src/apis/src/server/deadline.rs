//! Deadlines of gRPC calls. With each call a client sends how long it waits for the response (`grpc-timeout`). After that
//! time the node drops the call, as it does when the client hangs up. The node cannot rely on seeing the client hang
//! up: while the network is cut it does not, and a write done later could undo a newer one of the same client.
//!
//! The node learns of the limit, too, so that it can say "unavailable, nothing happened" while the client listens. A
//! client that hears nothing can only assume that the result is unknown.

use std::time::Duration;

use axum::http::HeaderMap;
use watertable_engine::node;

/// How long the client of a request waits for its response, if it says so.
pub(super) fn of_request(headers: &HeaderMap) -> Option<Duration> {
    parse(headers.get("grpc-timeout")?.to_str().ok()?)
}

/// Returns the result of a future, or `None` if it takes longer than `timeout`.
pub(super) async fn within<T>(timeout: Option<Duration>, response: impl Future<Output = T>) -> Option<T> {
    match timeout {
        Some(timeout) => {
            let response = node::with_caller_timeout(timeout * 3 / 4, response);
            tokio::time::timeout(timeout, response).await.ok()
        }
        None => Some(response.await),
    }
}

/// Parses a timeout: at most eight digits and a unit, as gRPC over HTTP/2 defines it.
fn parse(timeout: &str) -> Option<Duration> {
    let (digits, unit) = timeout.split_at_checked(timeout.len().checked_sub(1)?)?;
    if digits.len() > 8 || !digits.bytes().all(|digit| digit.is_ascii_digit()) {
        return None;
    }
    let count: u64 = digits.parse().ok()?;
    match unit {
        "H" => Some(Duration::from_secs(count * 3600)),
        "M" => Some(Duration::from_secs(count * 60)),
        "S" => Some(Duration::from_secs(count)),
        "m" => Some(Duration::from_millis(count)),
        "u" => Some(Duration::from_micros(count)),
        "n" => Some(Duration::from_nanos(count)),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use std::future::{pending, ready};

    use axum::http::HeaderValue;

    use super::*;

    #[test]
    fn timeouts_are_read_as_grpc_writes_them() {
        let parsed =
            ["5000000u", "2S", "1H", "", "S", "5", "5s", "123456789m", "-1S", "+1S", "1é"].map(parse);
        let seconds = |count| Some(Duration::from_secs(count));
        assert_eq!(parsed[..3], [seconds(5), seconds(2), seconds(3600)]);
        assert_eq!(parsed[3..], [None; 8]);
    }

    #[tokio::test(start_paused = true)]
    async fn a_call_takes_no_longer_than_its_client_waits() {
        let mut headers = HeaderMap::new();
        headers.insert("grpc-timeout", HeaderValue::from_static("3S"));
        assert_eq!(within(of_request(&headers), pending::<()>()).await, None);
        assert_eq!(within(of_request(&headers), ready(())).await, Some(()));
        assert_eq!(within(of_request(&HeaderMap::new()), ready(())).await, Some(()));
    }
}
