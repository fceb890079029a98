//! Remembers the batches of writes that this node has refused whole, in every attempt so far.
//!
//! A repeated batch must not report a write as undone that an earlier attempt may have done. Under overload, most repeats follow
//! a refusal by the same node. They are known to have done nothing, and so are like first attempts.
//!
//! Many are refused before their body is read, so a call is recognized by its head alone.

use std::collections::{BTreeMap, VecDeque};

use axum::http::{HeaderValue, Response, StatusCode, header, request::Parts};
use parking_lot::{Mutex, MutexGuard};
use tonic::{Code, Status};
use watertable_core::model::id::CallId;

use super::{endpoint, invocation};
use crate::{aws::response::Unavailable, grpc};

/// How many calls are remembered: about a megabyte.
const CALLS_MAX: usize = 16 * 1024;

/// One attempt of a `BatchWriteItem`.
#[derive(Clone, Copy)]
pub(super) struct BatchAttempt {
    call: CallId,
    /// From 1.
    number: u32,
}

impl BatchAttempt {
    /// `None`: the request is no such batch, or its client does not name its calls.
    pub(super) fn of(head: &Parts) -> Option<Self> {
        let (name, number) = match head.uri.path() {
            "/watertable.v1.Items/BatchWriteItem" => grpc::named_attempt(&head.headers)?,
            "/" if endpoint::target(&head.headers).ends_with(".BatchWriteItem") => {
                invocation::named_attempt(&head.headers)?
            }
            _ => return None,
        };
        // Two access keys may give their calls the same name. The key's id ends at the first slash.
        let authorization = head.headers.get(header::AUTHORIZATION).map_or(&[][..], HeaderValue::as_bytes);
        let key = authorization.split(|byte| *byte == b'/').next().unwrap_or_default();
        Some(Self { call: CallId::of(name.as_bytes(), key), number })
    }
}

/// Whether a response says *unavailable* or *throttled*: that nothing has happened.
pub(super) fn is_refusal<B>(response: &Response<B>) -> bool {
    let code = response.headers().get(Status::GRPC_STATUS).map(|code| Code::from_bytes(code.as_bytes()));
    matches!(code, Some(Code::Unavailable | Code::ResourceExhausted))
        || response.status() == StatusCode::SERVICE_UNAVAILABLE
        || response.extensions().get::<Unavailable>().is_some()
}

/// The calls that have done nothing so far.
#[derive(Default)]
pub(super) struct RefusedBatches(Mutex<State>);

#[derive(Default)]
struct State {
    /// How many attempts of each call were refused, from the first on.
    attempts: BTreeMap<u128, u32>,
    /// The same calls, oldest first.
    order: VecDeque<u128>,
}

impl RefusedBatches {
    fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock()
    }

    /// Whether all attempts before this one are known to have done nothing. From now on, that is no longer known of the call.
    pub(super) fn begin(&self, BatchAttempt { call, number }: BatchAttempt) -> bool {
        let refused = self.state().attempts.get_mut(&call.0).map_or(0, std::mem::take);
        number <= 1 || refused == number - 1
    }

    /// Records that an attempt has done nothing, like all before it.
    pub(super) fn record(&self, BatchAttempt { call, number }: BatchAttempt) {
        let mut state = self.state();
        if state.attempts.insert(call.0, number).is_none() {
            state.order.push_back(call.0);
        }
        if state.order.len() > CALLS_MAX
            && let Some(oldest) = state.order.pop_front()
        {
            state.attempts.remove(&oldest);
        }
    }
}

#[cfg(test)]
mod tests {
    use axum::http::Request;

    use super::*;

    fn attempt(call: usize, number: u32) -> BatchAttempt {
        BatchAttempt { call: CallId(call as u128), number }
    }

    #[test]
    fn a_call_has_done_nothing_only_if_all_its_attempts_were_refused_here() {
        let batches = RefusedBatches::default();
        assert!(batches.begin(attempt(0, 1)));
        assert!(!batches.begin(attempt(0, 2)));
        batches.record(attempt(1, 1));
        assert!(!batches.begin(attempt(1, 3)), "nothing is known of the second");
        batches.record(attempt(2, 1));
        assert!(batches.begin(attempt(2, 2)));
        assert!(!batches.begin(attempt(2, 2)), "it arrives twice, and may have run the first time");
        (3..=3 + CALLS_MAX).for_each(|call| batches.record(attempt(call, 1)));
        assert!(!batches.begin(attempt(3, 2)), "it is forgotten");
        assert!(batches.begin(attempt(4, 2)));
    }

    #[test]
    fn a_call_is_known_by_its_name_and_its_access_key() {
        let of = |operation: &str, credential: &str| {
            let request = Request::post(format!("/watertable.v1.Items/{operation}"))
                .header("idempotency-key", "one")
                .header("attempt", "2")
                .header("authorization", format!("AWS4-HMAC-SHA256 Credential={credential}"));
            let (head, ()) = request.body(()).expect("a request").into_parts();
            BatchAttempt::of(&head).map(|it| (it.call, it.number))
        };
        let first = of("BatchWriteItem", "a/20260101");
        assert!(matches!(first, Some((_, 2))));
        assert_eq!(of("BatchWriteItem", "a/20260102"), first);
        assert_ne!(of("BatchWriteItem", "b/20260101"), first);
        assert_eq!(of("TransactWriteItems", "a/20260101"), None);
    }
}
