//! Recent writes, by the ids of the calls that asked for them.
//!
//! A client that got no response repeats its call, and so does the node between the client and the leader. The change
//! carries the id of its call, and every replica notes the id when it applies the change, so the next leader knows it
//! as well. The first response is rebuilt from the change itself.
//!
//! Ids are remembered for three to six minutes, because SDKs may wait for a minute before they try again. If there are
//! too many, only the newest are kept: at least [`CALLS_MAX`], at most twice as many. At 16 bytes each that is a few MB
//! for a partition written to at full speed. [`RecentCalls::knows_since`] says which calls may be forgotten.

use std::collections::HashMap;

use serde::{Deserialize, Serialize};

use super::Offset;
use crate::model::id::CallId;

/// This many of the newest ids are always remembered; older ones may be forgotten early.
const CALLS_MAX: usize = 1 << 17;

/// The calls whose writes were applied recently.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct RecentCalls {
    young: Generation,
    old: Generation,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
struct Generation {
    /// The time stamp at which it begins, ms since 1970.
    began_ms: u64,
    /// Index and ordinal of each change, by half of the call's id. The change itself has the whole id.
    offsets: HashMap<u64, u64>,
}

/// Bits of a packed offset that hold the ordinal of the change in its entry.
const ORDINAL_BITS: u32 = 16;
const _: () = assert!(crate::model::limits::ENTRY_CHANGES_MAX <= 1 << ORDINAL_BITS);

impl RecentCalls {
    /// How long an id is remembered at least, in milliseconds, unless there are too many.
    pub const RETENTION_MS: u64 = crate::model::limits::CALL_RETENTION_MS;

    /// No calls; those before `now_ms` are unknown.
    pub fn since(now_ms: u64) -> Self {
        let generation = || Generation { began_ms: now_ms, offsets: HashMap::new() };
        Self { young: generation(), old: generation() }
    }

    /// Records the call of the change at `offset`. Must be called in the order of the log.
    pub(crate) fn record(&mut self, call: CallId, offset: Offset, now_ms: u64) {
        // Entries replayed after the import of a snapshot are older than it: their calls are known, too.
        self.old.began_ms = self.old.began_ms.min(now_ms);
        if self.young.offsets.len() >= CALLS_MAX {
            self.rotate(now_ms);
        }
        self.forget(now_ms);
        self.young.offsets.insert(half(call), offset.index << ORDINAL_BITS | u64::from(offset.ordinal));
    }

    /// Adds the calls that come directly before [`knows_since`](Self::knows_since).
    pub fn add_earlier(&mut self, earlier: Self) {
        self.old.began_ms = self.old.began_ms.min(earlier.knows_since());
        self.old.offsets.extend(earlier.old.offsets);
        self.old.offsets.extend(earlier.young.offsets);
    }

    /// Forgets calls that are too old. `now_ms` must come from the clock of the entries' time stamps.
    pub fn forget(&mut self, now_ms: u64) {
        if now_ms.saturating_sub(self.young.began_ms) >= Self::RETENTION_MS
            && !(self.young.offsets.is_empty() && self.old.offsets.is_empty())
        {
            self.rotate(now_ms);
        }
    }

    fn rotate(&mut self, now_ms: u64) {
        let fresh = Generation { began_ms: now_ms, offsets: HashMap::new() };
        self.old = std::mem::replace(&mut self.young, fresh);
    }

    /// Index and ordinal of the change that may belong to this call. Only half of the id is compared: check the change.
    pub fn find(&self, call: CallId) -> Option<(u64, u32)> {
        let packed = self.young.offsets.get(&half(call)).or_else(|| self.old.offsets.get(&half(call)))?;
        let ordinal = packed & ((1 << ORDINAL_BITS) - 1);
        Some((packed >> ORDINAL_BITS, u32::try_from(ordinal).expect("it has 16 bits")))
    }

    /// The time stamp from which on every call is known, ms since 1970.
    pub fn knows_since(&self) -> u64 {
        self.old.began_ms
    }
}

fn half(call: CallId) -> u64 {
    call.0 as u64
}

#[cfg(test)]
mod tests {
    use super::*;

    const KEPT_MS: u64 = RecentCalls::RETENTION_MS;

    #[test]
    fn calls_are_known_for_three_minutes_at_least_and_six_at_most() {
        let mut calls = RecentCalls::default();
        calls.record(CallId(7), Offset { index: 3, ordinal: 2 }, 1_000);
        assert_eq!(calls.find(CallId(7)), Some((3, 2)));
        assert_eq!(calls.find(CallId(8)), None);
        calls.record(CallId(8), Offset { index: 4, ordinal: 0 }, 1_000 + KEPT_MS);
        assert_eq!(calls.find(CallId(7)), Some((3, 2)));
        calls.forget(1_000 + 2 * KEPT_MS);
        assert_eq!((calls.find(CallId(7)), calls.find(CallId(8))), (None, Some((4, 0))));
        assert_eq!(calls.knows_since(), 1_000 + KEPT_MS);
        calls.forget(1_000 + 3 * KEPT_MS);
        assert_eq!(calls.find(CallId(8)), None);
    }

    #[test]
    fn calls_beyond_the_capacity_are_forgotten() {
        let mut calls = RecentCalls::default();
        assert_eq!(calls.knows_since(), 0);
        for number in 0..2 * CALLS_MAX as u64 + 1 {
            calls.record(CallId(number.into()), Offset { index: number, ordinal: 0 }, 10 + number / 1000);
        }
        assert_eq!(calls.find(CallId(0)), None);
        assert_eq!(calls.find(CallId(CALLS_MAX as u128)), Some((CALLS_MAX as u64, 0)));
        assert_eq!(calls.knows_since(), 10 + CALLS_MAX as u64 / 1000);
    }

    #[test]
    fn after_a_snapshot_what_follows_it_is_known() {
        let mut calls = RecentCalls::since(500);
        assert_eq!(calls.knows_since(), 500);
        calls.record(CallId(1), Offset { index: 9, ordinal: 0 }, 300);
        assert_eq!(calls.knows_since(), 300);
    }
}
