//! Remembers the calls that this node has refused whole, in every attempt so far.
//!
//! A repeated batch must not report a write as undone that an earlier attempt may have done. Under overload, most repeats follow
//! a refusal by the same node. They are known to have done nothing, and so are like first attempts.

use std::{
    collections::{BTreeMap, VecDeque},
    sync::{Mutex, MutexGuard, PoisonError},
};

use watertable_core::model::id::CallId;

use super::Node;

/// How many calls are remembered: about a megabyte.
const CALLS_MAX: usize = 16 * 1024;

/// The calls that have done nothing so far.
#[derive(Default)]
pub(crate) struct RefusedCalls(Mutex<State>);

#[derive(Default)]
struct State {
    /// How many attempts of each call were refused, from the first on.
    attempts: BTreeMap<u128, u32>,
    /// The same calls, oldest first.
    order: VecDeque<u128>,
}

impl RefusedCalls {
    fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Whether an attempt before this one may have done something. Attempts are numbered from 1.
    pub(crate) fn may_have_run(&self, call: CallId, attempt: u32) -> bool {
        attempt > 1 && self.state().attempts.get(&call.0) != Some(&(attempt - 1))
    }

    /// Records that an attempt has done nothing.
    pub(crate) fn record(&self, call: CallId, attempt: u32) {
        if self.may_have_run(call, attempt) {
            return;
        }
        let mut state = self.state();
        if state.attempts.insert(call.0, attempt).is_none() {
            state.order.push_back(call.0);
        }
        if state.order.len() > CALLS_MAX
            && let Some(oldest) = state.order.pop_front()
        {
            state.attempts.remove(&oldest);
        }
    }
}

impl Node {
    /// The batches of writes that this node has refused.
    pub(crate) fn refused_calls(&self) -> &RefusedCalls {
        &self.shared.admission.refused_calls
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_call_has_done_nothing_only_if_all_its_attempts_were_refused_here() {
        let calls = RefusedCalls::default();
        let call = CallId(0);
        let may_have_run = || [1, 2, 3, 4].map(|attempt| calls.may_have_run(call, attempt));
        assert_eq!(may_have_run(), [false, true, true, true]);
        calls.record(call, 1);
        assert_eq!(may_have_run(), [false, false, true, true]);
        calls.record(call, 3);
        assert!(calls.may_have_run(call, 4), "nothing is known of the second");
        calls.record(call, 2);
        assert!(!calls.may_have_run(call, 3));
        (1..=CALLS_MAX as u128).for_each(|other| calls.record(CallId(other), 1));
        assert!(calls.may_have_run(call, 3), "it is forgotten");
    }
}
