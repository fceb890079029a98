//! The last calls of each trigger's function.

use std::collections::{BTreeMap, VecDeque};

use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use watertable_core::model::id::TriggerId;

/// Most triggers whose calls are kept: about 20 MiB at worst.
const TRIGGERS_MAX: usize = 200;

/// One call of a function.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct FunctionCall {
    /// When it began, ms since 1970.
    pub at_ms: u64,
    /// How long it took, microseconds.
    pub took_us: u64,
    /// The number of its records.
    pub records: u32,
    /// The beginning of its body.
    pub payload: String,
    /// The HTTP status of the answer, if there was one.
    pub status: Option<u16>,
    /// The beginning of the answer.
    pub answer: String,
    /// Why it has failed, if it has.
    pub error: Option<String>,
}

impl FunctionCall {
    /// Most calls that are kept of one trigger.
    pub(crate) const KEPT_MAX: usize = 10;
    /// Most bytes that are kept of a payload.
    pub(crate) const PAYLOAD_BYTES_MAX: usize = 8 * 1024;
    /// Most bytes that are kept of an answer.
    pub(crate) const ANSWER_BYTES_MAX: usize = 1024;

    /// The beginning of a body, with `…` if there is more.
    pub(crate) fn excerpt(body: &[u8], bytes_max: usize) -> String {
        let text = String::from_utf8_lossy(&body[..body.len().min(bytes_max)]);
        if body.len() > bytes_max { [&text, "…"].concat() } else { text.into_owned() }
    }
}

/// The calls that one node has made.
#[derive(Default)]
pub(crate) struct FunctionCalls(Mutex<BTreeMap<TriggerId, VecDeque<FunctionCall>>>);

impl FunctionCalls {
    /// Adds a call. If there are too many triggers, the one that was idle longest is forgotten.
    pub(crate) fn add(&self, trigger: TriggerId, call: FunctionCall) {
        let mut all = self.0.lock();
        let calls = all.entry(trigger).or_default();
        calls.push_front(call);
        calls.truncate(FunctionCall::KEPT_MAX);
        if all.len() > TRIGGERS_MAX
            && let Some((&idle, _)) = all.iter().min_by_key(|(_, calls)| calls[0].at_ms)
        {
            all.remove(&idle);
        }
    }

    /// The calls of a trigger.
    pub(crate) fn of(&self, trigger: TriggerId) -> Vec<FunctionCall> {
        self.0.lock().get(&trigger).cloned().unwrap_or_default().into()
    }

    /// Forgets the triggers that no longer exist.
    pub(crate) fn retain(&self, exists: impl Fn(TriggerId) -> bool) {
        self.0.lock().retain(|trigger, _| exists(*trigger));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_latest_calls_of_the_latest_triggers_are_kept() {
        let calls = FunctionCalls::default();
        for at_ms in 0..201 * 20 {
            calls.add(
                TriggerId::random(u128::from(at_ms / 20)),
                FunctionCall { at_ms, ..FunctionCall::default() },
            );
        }
        assert_eq!(calls.of(TriggerId::random(0)), []);
        assert!(calls.of(TriggerId::random(1)).iter().map(|call| call.at_ms).eq((30..40).rev()));
    }
}
