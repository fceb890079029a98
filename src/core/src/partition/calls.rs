//! Recent writes, by the ids of the calls that asked for them.
//!
//! A client that got no response repeats its call, and so does the node between the client and the leader. The change
//! carries the id of its call, and every replica notes the id when it applies the change, so the next leader knows it
//! as well. The first response is rebuilt from the change itself.
//!
//! Ids are remembered for three minutes at least, because SDKs may wait for a minute before they try again. They are kept
//! in generations of one minute, and forgotten a generation at a time. An id takes about 25 bytes, so a replica needs about
//! 6 MB for each 1,000 writes a second. The maps are B-trees: a hash map of millions of ids would halt the group to grow.

use std::{collections::BTreeMap, ops::Bound};

use serde::{Deserialize, Serialize};

use super::Offset;
use crate::model::id::CallId;

/// How many generations are kept besides the one that is being filled.
const CLOSED_GENERATIONS: usize = 3;
/// How much of the log's time one generation covers, ms.
const GENERATION_MS: u64 = RecentCalls::RETENTION_MS / CLOSED_GENERATIONS as u64;
/// Bounds the memory of a generation at about 400 MB. One partition cannot commit so many writes in a minute. The bound is
/// for a log whose time stands still because a clock was ahead.
const GENERATION_CALLS_MAX: usize = 1 << 24;

/// Bits of a packed offset that hold the ordinal of the change in its entry.
const ORDINAL_BITS: u32 = 16;
const _: () = assert!(crate::model::limits::ENTRY_CHANGES_MAX <= 1 << ORDINAL_BITS);

/// The calls whose writes were applied recently.
///
/// Two clocks end generations, and each of them alone keeps a call for [`RETENTION_MS`](Self::RETENTION_MS): the stamps of the
/// entries, and the node's clock while those do not advance.
#[derive(Clone, Debug, Default)]
pub struct RecentCalls {
    /// Youngest first.
    generations: [Generation; CLOSED_GENERATIONS + 1],
    known_since_ms: u64,
    /// The latest stamp of a call, ms since 1970.
    newest_ms: u64,
    /// Since when, by the node's clock, no generation has ended; ms since 1970. Absent: one has just ended.
    unchanged_since_ms: Option<u64>,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
struct Generation {
    /// The time stamp at which it begins, ms since 1970.
    began_ms: u64,
    /// Index and ordinal of each change, by half of the call's id. The change itself has the whole id.
    offsets: BTreeMap<u64, u64>,
}

/// Some of a partition's [`RecentCalls`], as they are sent to another node.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct CallsPage {
    young: Generation,
    /// It begins at the sender's [`RecentCalls::knows_since`]. It has calls only if the sender is older than format 18.
    old: Generation,
}

impl CallsPage {
    /// Where the next page begins. `None`: this one is empty, and so the last.
    pub fn last_key(&self) -> Option<u64> {
        self.young.offsets.last_key_value().map(|(key, _)| *key)
    }
}

impl RecentCalls {
    /// How long an id is remembered at least, in milliseconds.
    pub const RETENTION_MS: u64 = crate::model::limits::CALL_RETENTION_MS;

    /// No calls; those before `now_ms` are unknown. Older calls may follow, in the order of the log.
    pub fn since(now_ms: u64) -> Self {
        Self { known_since_ms: now_ms, ..Self::default() }
    }

    /// The same, but for the calls of the last [`RETENTION_MS`](Self::RETENTION_MS), which may follow in any order.
    pub fn ending_at(now_ms: u64) -> Self {
        let generation = |age: usize| Generation {
            began_ms: now_ms.saturating_sub(age as u64 * GENERATION_MS),
            offsets: BTreeMap::new(),
        };
        Self { generations: std::array::from_fn(generation), newest_ms: now_ms, ..Self::since(now_ms) }
    }

    /// Records the call of the change at `offset`, whose entry has the stamp `now_ms`.
    pub(crate) fn record(&mut self, call: CallId, offset: Offset, now_ms: u64) {
        self.extend_back_to(now_ms);
        self.newest_ms = self.newest_ms.max(now_ms);
        let youngest = &self.generations[0];
        if now_ms >= youngest.began_ms + GENERATION_MS || youngest.offsets.len() >= GENERATION_CALLS_MAX {
            self.begin_generation();
        }
        let packed = offset.index << ORDINAL_BITS | u64::from(offset.ordinal);
        self.generation_at(now_ms).offsets.insert(half(call), packed);
    }

    /// Notes that all calls from this time stamp on have been recorded.
    pub fn extend_back_to(&mut self, since_ms: u64) {
        self.known_since_ms = self.known_since_ms.min(since_ms);
    }

    /// Adds the calls that come directly before [`knows_since`](Self::knows_since).
    pub fn add_earlier(&mut self, earlier: Self) {
        let next = self.generation_at(self.known_since_ms);
        next.offsets.extend(earlier.generations.into_iter().flat_map(|generation| generation.offsets));
        self.extend_back_to(earlier.known_since_ms);
    }

    /// Forgets old calls although the log's time does not advance. Call it regularly with the node's clock.
    pub fn forget(&mut self, now_ms: u64) {
        let since_ms = self.unchanged_since_ms.unwrap_or(now_ms).min(now_ms);
        self.unchanged_since_ms = Some(since_ms);
        if now_ms - since_ms >= Self::RETENTION_MS {
            (1..=CLOSED_GENERATIONS).rev().for_each(|age| self.clear_generation(age));
            self.begin_generation();
        }
    }

    fn begin_generation(&mut self) {
        self.clear_generation(CLOSED_GENERATIONS);
        self.generations.rotate_right(1);
        self.generations[0].began_ms = self.newest_ms;
        self.unchanged_since_ms = None;
    }

    fn clear_generation(&mut self, age: usize) {
        let forgotten = std::mem::take(&mut self.generations[age].offsets);
        if !forgotten.is_empty() {
            self.known_since_ms = self.known_since_ms.max(self.generations[age - 1].began_ms);
        }
    }

    fn generation_at(&mut self, stamp_ms: u64) -> &mut Generation {
        let age = self.generations.iter().position(|generation| generation.began_ms <= stamp_ms);
        &mut self.generations[age.unwrap_or(CLOSED_GENERATIONS)]
    }

    /// Index and ordinal of the change that may belong to this call. Only half of the id is compared: check the change.
    pub fn find(&self, call: CallId) -> Option<(u64, u32)> {
        let packed = self.generations.iter().find_map(|generation| generation.offsets.get(&half(call)))?;
        let ordinal = packed & ((1 << ORDINAL_BITS) - 1);
        Some((packed >> ORDINAL_BITS, u32::try_from(ordinal).expect("it has 16 bits")))
    }

    /// The time stamp from which on every call is known, ms since 1970.
    pub fn knows_since(&self) -> u64 {
        self.known_since_ms
    }

    /// Whether a generation has reached its bound, so that more calls would displace others.
    pub fn is_full(&self) -> bool {
        self.generations.iter().any(|generation| generation.offsets.len() >= GENERATION_CALLS_MAX)
    }

    /// At most `calls_max` calls that follow the [last key](CallsPage::last_key) of the page before.
    pub fn page(&self, after: Option<u64>, calls_max: usize) -> CallsPage {
        let rest = (after.map_or(Bound::Unbounded, Bound::Excluded), Bound::Unbounded);
        let mut calls = Vec::new();
        for generation in &self.generations {
            calls.extend(generation.offsets.range(rest).take(calls_max).map(|(key, packed)| (*key, *packed)));
        }
        calls.sort_unstable();
        calls.truncate(calls_max);
        let mut young = Generation { began_ms: self.known_since_ms, offsets: BTreeMap::new() };
        young.offsets.extend(calls);
        CallsPage { young, old: Generation { began_ms: self.known_since_ms, offsets: BTreeMap::new() } }
    }

    /// Adds a page to a copy of the calls of a sealed partition. The pages may come from different replicas.
    pub fn add_page(&mut self, CallsPage { young, old }: CallsPage) {
        self.known_since_ms = self.known_since_ms.max(old.began_ms);
        self.generations[0].offsets.extend(old.offsets.into_iter().chain(young.offsets));
    }
}

fn half(call: CallId) -> u64 {
    call.0 as u64
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::model::format;

    const KEPT_MS: u64 = RecentCalls::RETENTION_MS;
    const START_MS: u64 = 1_000_000_000;
    const DAY_MS: u64 = 86_400_000;

    fn record(calls: &mut RecentCalls, number: u64, now_ms: u64) {
        calls.record(CallId(number.into()), Offset { index: number, ordinal: 2 }, now_ms);
    }

    fn knows(calls: &RecentCalls, number: u64) -> bool {
        calls.find(CallId(number.into())) == Some((number, 2))
    }

    /// Records call N at second N, while the node's clock ticks, and checks after each which calls are known.
    fn assert_window_moves(mut calls: RecentCalls, seconds: std::ops::Range<u64>) {
        for second in seconds {
            record(&mut calls, second, START_MS + 1000 * second);
            calls.forget(START_MS + 1000 * second);
            assert!((second.saturating_sub(180)..=second).all(|number| knows(&calls, number)), "{second}");
            assert!(second < 240 || !knows(&calls, second - 240), "{second}");
            let mut promised = (0..=second).filter(|number| START_MS + 1000 * number >= calls.knows_since());
            assert!(promised.all(|number| knows(&calls, number)), "{second}");
        }
    }

    #[test]
    fn calls_are_known_for_three_minutes_at_least_and_four_at_most() {
        assert_window_moves(RecentCalls::default(), 0..700);
    }

    #[test]
    fn calls_that_were_read_backwards_are_forgotten_at_the_same_age() {
        let mut calls = RecentCalls::ending_at(START_MS + KEPT_MS);
        (0..=180).rev().for_each(|second| record(&mut calls, second, START_MS + 1000 * second));
        assert_eq!(calls.knows_since(), START_MS);
        assert_window_moves(calls, 181..700);
    }

    #[test]
    fn a_high_rate_does_not_shorten_the_time() {
        let mut calls = RecentCalls::default();
        (0..300_000).for_each(|number| record(&mut calls, number, START_MS + number / 2));
        assert!(knows(&calls, 0) && knows(&calls, 299_999));
        assert_eq!(calls.knows_since(), 0);
    }

    #[test]
    fn the_calls_of_a_log_whose_time_stands_still_age_by_the_clock_of_the_node() {
        let mut calls = RecentCalls::default();
        for second in 0..1000 {
            record(&mut calls, second, START_MS + DAY_MS);
            calls.forget(START_MS + 1000 * second);
            assert!(knows(&calls, second.saturating_sub(180)), "{second}");
            assert!(second < 365 || !knows(&calls, second - 365), "{second}");
        }
    }

    #[test]
    fn an_idle_partition_forgets_all_calls() {
        let mut calls = RecentCalls::default();
        record(&mut calls, 7, START_MS);
        (0..=365).for_each(|second| calls.forget(START_MS + 1000 * second));
        assert!(!knows(&calls, 7));
    }

    #[test]
    fn a_jump_of_either_clock_keeps_the_latest_calls() {
        let mut calls = RecentCalls::default();
        record(&mut calls, 1, START_MS);
        calls.forget(START_MS);
        calls.forget(START_MS + DAY_MS);
        record(&mut calls, 2, START_MS + DAY_MS);
        assert!(knows(&calls, 1) && knows(&calls, 2));
    }

    #[test]
    fn the_log_that_follows_a_snapshot_leaves_only_its_last_calls() {
        let mut calls = RecentCalls::since(START_MS + 700_000);
        record(&mut calls, 0, START_MS);
        assert_eq!(calls.knows_since(), START_MS);
        assert_window_moves(calls, 1..700);
    }

    #[test]
    fn pages_copy_every_call_once() {
        let mut calls = RecentCalls::since(START_MS);
        (0..100).for_each(|second| record(&mut calls, second * 37 % 100, START_MS + 2000 * second));
        let (mut copy, mut after, mut pages) = (RecentCalls::default(), None, 0);
        loop {
            let page: CallsPage = format::decode(&format::encode(&calls.page(after, 30))).unwrap();
            let Some(last_key) = page.last_key() else { break };
            copy.add_page(page);
            after = Some(last_key);
            pages += 1;
        }
        assert!((0..100).all(|number| knows(&copy, number)));
        assert_eq!((pages, copy.knows_since()), (4, START_MS));
    }
}
