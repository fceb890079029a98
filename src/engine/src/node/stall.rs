//! Finds out whether this node's disk is *stalled*: it hangs, or is so slow that other nodes should take over.
//!
//! It counts checks, not time: a process that was paused, or is short of processors, has no slow disk.
//!
//! By default there are four checks a second. The disk is then stalled in each of these cases:
//! - For 2 s, every write to the log has taken longer than 0.5 to 0.75 s, not counting its wait for earlier writes.
//! - A flush of fjall has made no progress for 5 s.
//! - The item store has been behind for 30 s: 96 MiB of items wait for a flush of fjall or redb.
//!
//! The stall ends after 5 s without a late write.

use std::time::Duration;

use watertable_core::model::id::GroupId;
use watertable_log::Progress;

use super::Node;

/// A write is late if it is still under way after this many checks: half a second by default.
const LATE_CHECKS: u32 = 2;
/// The disk is stalled if all writes were late for this many checks.
const STALLED_CHECKS: u32 = 8;
/// It is well again if none was for this many.
const CALM_CHECKS: u32 = 20;
/// It is also stalled once the item store has been behind for this many checks. Under mere load, each flush ends that.
const BEHIND_CHECKS: u32 = 120;
/// And once a flush of the item store has been at the same step for this many.
const STANDSTILL_CHECKS: u32 = 20;

/// Follows one write after another: always the oldest, since the time in the queue tells of the load, not of the disk.
#[derive(Default)]
struct StallDetector {
    /// The number of the write, and for how many checks it has been under way.
    awaited: Option<(u64, u32)>,
    /// How many writes had ended at the last check.
    written: u64,
    /// For how many checks writes have been under way since one was quick. A short pause between them says nothing.
    slow_checks: u32,
    /// The checks since a write was late.
    calm_checks: u32,
    /// The checks since the item store was not behind.
    behind_checks: u32,
    /// The step of the store's flush, and for how many checks it has been there.
    flush_step: Option<(u64, u32)>,
    is_stalled: bool,
}

impl StallDetector {
    fn check_store(&mut self, is_behind: bool, flush_step: Option<u64>) {
        self.behind_checks = if is_behind { self.behind_checks.saturating_add(1) } else { 0 };
        self.flush_step = match self.flush_step {
            Some((step, checks)) if flush_step == Some(step) => Some((step, checks.saturating_add(1))),
            _ => flush_step.map(|step| (step, 0)),
        };
        let stands_still = self.flush_step.is_some_and(|(_, checks)| checks >= STANDSTILL_CHECKS);
        if stands_still || self.behind_checks >= BEHIND_CHECKS {
            self.is_stalled = true;
            self.calm_checks = 0;
        }
    }

    fn check(&mut self, Progress { submitted, written }: Progress) -> bool {
        let has_written = std::mem::replace(&mut self.written, written) < written;
        self.slow_checks = self.slow_checks.saturating_add(self.awaited.is_some().into());
        self.awaited = match self.awaited {
            Some((number, checks)) if written < number => Some((number, checks.saturating_add(1))),
            finished => {
                let was_quick = finished.map_or(has_written, |(_, checks)| checks < LATE_CHECKS);
                if was_quick || self.calm_checks >= CALM_CHECKS {
                    self.slow_checks = 0;
                }
                (written < submitted).then_some((written + 1, 0))
            }
        };
        let is_late = self.awaited.is_some_and(|(_, checks)| checks >= LATE_CHECKS);
        self.calm_checks = if is_late { 0 } else { self.calm_checks.saturating_add(1) };
        self.is_stalled |= is_late && self.slow_checks >= STALLED_CHECKS;
        self.is_stalled &= self.calm_checks < CALM_CHECKS;
        self.is_stalled
    }
}

impl Node {
    /// Watches the writes of the log and the item store, and the links to other nodes, until the node stops. Never waits for the disk.
    pub(crate) async fn watch_impairments(&self, interval: Duration) {
        let mut ticks = tokio::time::interval(interval);
        ticks.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
        let mut detector = StallDetector::default();
        loop {
            ticks.tick().await;
            let Progress { submitted, written } = self.log().progress();
            if detector.is_stalled && submitted == written {
                // A node that has handed over its work writes little, and that is no sign of a good disk.
                self.log().probe(GroupId::CATALOG, Box::new(drop));
            }
            let items = &self.shared.items;
            detector.check_store(items.is_behind() && !self.log().is_full(), items.flush_step());
            let is_stalled = detector.check(self.log().progress());
            match (self.peers().set_stalled(is_stalled), is_stalled) {
                (false, true) => {
                    tracing::warn!("the disk is slow or hangs: other nodes take over where they can");
                    self.spawn("frozen", self.clone().watch_for_frozen_catalog(interval));
                }
                (true, false) => tracing::info!("the disk is quick again"),
                _ => {}
            }
            self.set_impaired(is_stalled || !self.peers().cut_off().is_empty());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The verdicts of the checks, `S` for stalled, if one write follows another and they take so many checks.
    fn verdicts(writes: &[u32]) -> String {
        let mut detector = StallDetector::default();
        let checks = (0..).zip(writes).flat_map(|(written, checks)| (0..*checks).map(move |_| written));
        checks
            .map(
                |written| {
                    if detector.check(Progress { submitted: written + 1, written }) { 'S' } else { '.' }
                },
            )
            .collect()
    }

    #[test]
    fn a_disk_that_hangs_or_stays_slow_is_stalled() {
        assert_eq!(verdicts(&[1, 12]), ".........SSSS");
        assert_eq!(verdicts(&[4, 4, 4]), "..........SS");
    }

    #[test]
    fn only_quick_writes_or_long_pauses_between_slow_writes_prevent_a_stall() {
        let is_stalled = |pause: u32, quick_writes: u64| {
            let mut detector = StallDetector::default();
            let mut written = 0;
            (0..3).any(|_| {
                let is_stalled = (0..4).any(|_| detector.check(Progress { submitted: written + 1, written }));
                written += 1;
                for _ in 0..pause {
                    detector.check(Progress { submitted: written, written });
                    written += quick_writes;
                }
                is_stalled
            })
        };
        assert!(is_stalled(2, 0));
        assert!(!is_stalled(2, 1));
        assert!(!is_stalled(CALM_CHECKS, 0));
    }

    #[test]
    fn a_busy_disk_and_single_slow_writes_are_no_stall() {
        assert!(!verdicts(&[2; 50]).contains('S'));
        assert!(!verdicts(&[7, 1, 7, 1, 7, 1]).contains('S'));
    }

    #[test]
    fn writes_that_wait_in_the_queue_are_no_stall() {
        let mut detector = StallDetector::default();
        let mut written = (0..50).map(|check| check / 2);
        assert!(!written.any(|written| detector.check(Progress { submitted: written + 2, written })));
    }

    #[test]
    fn a_store_is_stalled_only_if_it_stays_behind() {
        let mut detector = StallDetector::default();
        let phases = [
            (true, BEHIND_CHECKS - 1),
            (false, 1),
            (true, BEHIND_CHECKS - 1),
            (true, 1),
            (false, CALM_CHECKS),
        ];
        let verdicts = phases.map(|(is_behind, checks)| {
            (0..checks).fold(false, |_, _| {
                detector.check_store(is_behind, None);
                detector.check(Progress { submitted: 0, written: 0 })
            })
        });
        assert_eq!(verdicts, [false, false, false, true, false]);
    }

    #[test]
    fn a_flush_is_a_stall_only_if_it_stands_still() {
        let is_stalled = |step: fn(u64) -> Option<u64>| {
            let mut detector = StallDetector::default();
            (0..100).any(|check| {
                detector.check_store(false, step(check));
                detector.check(Progress { submitted: 0, written: 0 })
            })
        };
        assert!(is_stalled(|_| Some(7)));
        assert!(!is_stalled(|check| Some(check / u64::from(STANDSTILL_CHECKS))));
        assert!(!is_stalled(|check| (check % 10 > 0).then_some(7)));
    }

    #[test]
    fn a_stall_ends_after_a_calm_time() {
        let verdicts = verdicts(&[[9].as_slice(), &[1; 30]].concat());
        assert_eq!(verdicts, format!("{}{}{}", ".".repeat(8), "S".repeat(20), ".".repeat(11)));
    }
}
