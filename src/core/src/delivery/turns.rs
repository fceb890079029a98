//! Turns: how a trigger keeps to its limit of calls at once, over all shards and nodes.
//!
//! One node, the catalog's leader, has the [`Turns`] of all triggers in memory. A call asks it for a turn, says every
//! [`TURN_RENEWAL_MS`] that it still runs, and says when it has ended.
//!
//! Invariants:
//! - Turns are granted in the order in which they were asked for, so no shard starves.
//! - A function does not stop when its caller dies or gives up. So a call whose end nobody has seen keeps its turn for a
//!   grace period. A new leader does not know of such calls, and grants nothing for as long.
//!
//! Decision: the grace period is short of the longest timeout. Otherwise every crash would stop a mapping for 15 minutes.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::{Concurrency, Settings, settings::emulator_of};
use crate::model::id::TriggerId;

/// How often a running call renews its turn, milliseconds.
pub const TURN_RENEWAL_MS: u64 = 1000;
/// The longest grace period, milliseconds.
const GRACE_MS_MAX: u64 = 10_000;
/// How long a call keeps its place in line after it has last asked, milliseconds.
const PLACE_MS: u64 = 3000;

/// A trigger's limit of calls at once.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct CallLimit {
    /// Whose turns it counts: a trigger's, a function's, or those of all triggers that call one runtime emulator one at a time.
    queue: String,
    /// Most calls at once.
    pub calls_max: u32,
    /// How long a call keeps its turn if nobody sees it end, milliseconds.
    pub grace_ms: u64,
}

impl CallLimit {
    /// The limit of a trigger, if it has one.
    pub fn of(id: TriggerId, target: &str, settings: &Settings) -> Option<Self> {
        let calls_max = settings.calls_max(target)?;
        let emulator = emulator_of(target).filter(|_| calls_max == 1);
        let queue = match emulator {
            Some(emulator) => emulator.to_owned(),
            // The query has only the alias.
            None if matches!(settings.concurrency, Concurrency::OfFunction(_)) => {
                format!("{calls_max} {}", target.split_once('?').map_or(target, |(function, _)| function))
            }
            None => id.to_string(),
        };
        Some(Self { queue, calls_max, grace_ms: settings.timeout_ms.min(GRACE_MS_MAX) })
    }

    /// The limit that lets a trigger have one redrive at a time.
    pub fn of_redrives(id: TriggerId) -> Self {
        Self { queue: format!("redrive {id}"), calls_max: 1, grace_ms: GRACE_MS_MAX }
    }

    /// How long a turn lasts after it was granted or renewed, milliseconds.
    pub fn lease_ms(&self) -> u64 {
        TURN_RENEWAL_MS.saturating_add(self.grace_ms)
    }
}

/// Reports the phase of a call. Idempotent.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct TurnRequest {
    /// The limit of its trigger.
    pub limit: CallLimit,
    /// Identifies the call; random.
    pub call: u64,
    /// How far it is.
    pub phase: CallPhase,
}

/// How far a call is.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum CallPhase {
    /// It wants a turn.
    Waiting,
    /// It runs, perhaps in a turn that an earlier leader has granted.
    Running,
    /// It has ended, or will not be made.
    Ended,
}

/// The calls that run or wait. Times are milliseconds on any clock that does not jump.
#[derive(Debug, Default)]
pub struct Turns(BTreeMap<String, Queue>);

#[derive(Debug, Default)]
struct Queue {
    /// No turn is granted before this time.
    opens_ms: u64,
    /// When the turn of each running call expires.
    running: BTreeMap<u64, u64>,
    /// The first in line is at the front.
    waiting: Vec<Waiter>,
}

#[derive(Debug)]
struct Waiter {
    call: u64,
    expires_ms: u64,
}

impl Turns {
    /// Grants no turn under this limit until those of an earlier leader are renewed or have expired.
    pub fn inherit(&mut self, limit: &CallLimit, now_ms: u64) {
        let queue = self.0.entry(limit.queue.clone()).or_default();
        queue.opens_ms = queue.opens_ms.max(now_ms.saturating_add(limit.lease_ms()));
    }

    /// Handles a request. Returns whether it has a turn.
    pub fn update(&mut self, request: &TurnRequest, now_ms: u64) -> bool {
        self.0.retain(|_, queue| queue.expire(now_ms));
        let TurnRequest { limit, call, phase } = request;
        let queue = self.0.entry(limit.queue.clone()).or_default();
        let had_turn = queue.running.remove(call).is_some();
        let has_turn = match phase {
            CallPhase::Waiting if had_turn || queue.admits(*call, limit.calls_max, now_ms) => true,
            CallPhase::Waiting => return false,
            CallPhase::Running => true,
            CallPhase::Ended => false,
        };
        queue.waiting.retain(|waiter| waiter.call != *call);
        if has_turn {
            queue.running.insert(*call, now_ms.saturating_add(limit.lease_ms()));
        }
        has_turn
    }
}

impl Queue {
    /// Forgets the calls that have fallen silent. Returns whether the queue is still needed.
    fn expire(&mut self, now_ms: u64) -> bool {
        self.running.retain(|_, expires_ms| *expires_ms > now_ms);
        self.waiting.retain(|waiter| waiter.expires_ms > now_ms);
        self.opens_ms > now_ms || !self.running.is_empty() || !self.waiting.is_empty()
    }

    /// Puts a call in line, or keeps its place there. Returns whether there are turns for it and all before it.
    fn admits(&mut self, call: u64, calls_max: u32, now_ms: u64) -> bool {
        let waiter = Waiter { call, expires_ms: now_ms + PLACE_MS };
        let ahead = self.waiting.iter().take_while(|other| other.call != call).count();
        match self.waiting.get_mut(ahead) {
            Some(known) => *known = waiter,
            None => self.waiting.push(waiter),
        }
        now_ms >= self.opens_ms && self.running.len() + ahead < calls_max as usize
    }
}

#[cfg(test)]
mod tests {
    use super::CallPhase::{Ended, Running, Waiting};
    use super::*;

    const EMULATOR: &str = "http://a:9000/2015-03-31/functions/function/invocations";

    fn limit(trigger: u128, target: &str, concurrency: Concurrency) -> Option<CallLimit> {
        CallLimit::of(TriggerId(trigger), target, &Settings { concurrency, ..Settings::default() })
    }

    /// Checks what each call is answered: time, call, phase, and whether it has a turn.
    fn check(turns: &mut Turns, limit: &CallLimit, script: &[(u64, u64, CallPhase, bool)]) {
        for &(now_ms, call, phase, has_turn) in script {
            let request = TurnRequest { limit: limit.clone(), call, phase };
            assert_eq!(turns.update(&request, now_ms), has_turn, "{phase:?} of {call} at {now_ms}");
        }
    }

    fn at_most(calls: u32) -> CallLimit {
        limit(1, "http://a/hook", Concurrency::AtMost(calls)).expect("a limit")
    }

    #[test]
    fn only_the_emulator_has_a_limit_by_default_and_its_triggers_share_it() {
        let one = limit(1, EMULATOR, Concurrency::ByTarget).expect("a limit");
        assert_eq!(one.calls_max, 1);
        assert_eq!(limit(2, &format!("{EMULATOR}?Qualifier=7"), Concurrency::ByTarget), Some(one.clone()));
        assert_ne!(limit(1, &EMULATOR.replace("9000", "9001"), Concurrency::ByTarget), Some(one));
        assert_eq!(limit(1, EMULATOR, Concurrency::Unlimited), None);
        assert_eq!(limit(1, &EMULATOR.replace("/function/", "/mailer/"), Concurrency::ByTarget), None);
        assert_ne!(limit(2, "http://a/hook", Concurrency::AtMost(1)), Some(at_most(1)));
    }

    #[test]
    fn the_limit_of_a_function_is_shared_and_does_not_raise_that_of_the_emulator() {
        let five = |trigger, target| limit(trigger, target, Concurrency::OfFunction(5));
        assert_eq!(five(1, "http://a/verify"), five(2, "http://a/verify?Qualifier=live"));
        assert_ne!(five(1, "http://a/verify"), five(2, "http://a/mailer"));
        assert_eq!(five(1, EMULATOR), limit(2, EMULATOR, Concurrency::ByTarget));
    }

    #[test]
    fn turns_go_in_the_order_of_asking() {
        let script = [
            (0, 1, Waiting, true),
            (0, 1, Waiting, true),
            (0, 2, Waiting, true),
            (0, 4, Waiting, false),
            (0, 3, Waiting, false),
            (0, 1, Ended, false),
            (0, 5, Waiting, false),
            (0, 3, Waiting, false),
            (0, 4, Waiting, true),
            (0, 3, Ended, false),
            (0, 2, Ended, false),
            (0, 5, Waiting, true),
        ];
        check(&mut Turns::default(), &at_most(2), &script);
    }

    #[test]
    fn a_silent_call_loses_its_place_soon_and_its_turn_after_the_grace_period() {
        let script = [
            (0, 1, Waiting, true),
            (0, 2, Waiting, false),
            (9_000, 1, Running, true),
            (19_999, 3, Waiting, false),
            (20_000, 3, Waiting, true),
        ];
        check(&mut Turns::default(), &at_most(1), &script);
    }

    #[test]
    fn a_new_leader_waits_for_the_calls_that_it_does_not_know() {
        let mut turns = Turns::default();
        turns.inherit(&at_most(2), 0);
        let script = [
            (0, 2, Waiting, false),
            (500, 1, Running, true),
            (10_999, 2, Waiting, false),
            (11_000, 2, Waiting, true),
            (11_000, 3, Waiting, false),
        ];
        check(&mut turns, &at_most(2), &script);
    }
}
