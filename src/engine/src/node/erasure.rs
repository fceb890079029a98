//! The promise of `--erase-within`: that long after a record was trimmed, its bytes are in no file of the log.
//!
//! The time is shared among these steps:
//!
//! | Step | Where | Share |
//! |---|---|---|
//! | The receiver of a snapshot begins to catch up | `shards::copy` | A twentieth |
//! | The item store is flushed, so that the log can be cut | `shards::flushes` | An eighth. The wait can begin again once |
//! | The dead entries wait for their segment to be freed | the log's `erase_delay` | A half, less [`FIXED_DELAYS`] |
//! | The next check comes, and the segments are copied | [`eraser`] | The rest |
//!
//! Old values leave the item store within 42 times that time, which is a week by default: see [`purger`].

pub(super) mod eraser;
pub(super) mod purger;

use std::time::Duration;

use bytes::Bytes;
use watertable_core::{
    backoff::Backoff,
    model::id::{GroupId, NodeId},
    partition::{
        Control,
        entry::{self, Body, Entry},
    },
};

/// What the steps take however short the promise is: above all, the ticks and timeouts of the trimmer.
const FIXED_DELAYS: Duration = Duration::from_secs(4);
/// The longest pause between two checks for leftovers that are due.
const CHECK_INTERVAL_MAX: Duration = Duration::from_secs(10);

/// How soon the bytes of trimmed records leave the log's files.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct EraseWithin(Duration);

impl EraseWithin {
    /// The shortest time that a node can promise.
    pub const MIN: Duration = Duration::from_secs(10);

    /// `None`: the time is less than [`Self::MIN`].
    pub fn new(time: Duration) -> Option<Self> {
        (time >= Self::MIN).then_some(Self(time))
    }

    /// The promised time.
    pub fn time(self) -> Duration {
        self.0
    }

    /// The longest time for which a log is not cut after a snapshot of it was sent.
    pub(crate) fn snapshot_hold(self) -> Duration {
        self.0 / 20
    }

    /// The longest time for which the cut of a log waits for the item store's own flush.
    pub(crate) fn flush_wait(self) -> Duration {
        self.0 / 8
    }

    /// How long the log lets dead entries stay before it erases them.
    pub(crate) fn log_delay(self) -> Duration {
        self.0 / 2 - FIXED_DELAYS
    }

    /// The pause between two checks for leftovers that are due.
    pub(crate) fn check_interval(self) -> Duration {
        (self.0 / 20).min(CHECK_INTERVAL_MAX)
    }

    /// The pause after a step has failed, which had failed so many times before.
    pub(crate) fn retry_pause(self, earlier_failures: u32) -> Duration {
        Backoff { first: self.check_interval(), longest: self.0 / 20 }.nth(earlier_failures)
    }

    /// The age at which a change of a table without a stream is trimmed, however few changes the table has.
    pub(crate) fn quiet_log_age(self) -> Duration {
        self.0 / 8
    }

    /// The time from the beginning of one purge of the item store to that of the next. The rest of the promise is for the work.
    /// It differs between nodes, so that the replicas of a partition seldom purge at once.
    pub(crate) fn purge_interval(self, node: NodeId) -> Duration {
        self.0.saturating_mul(30 - (node.0 % 6) as u32)
    }
}

impl Default for EraseWithin {
    fn default() -> Self {
        Self(Duration::from_hours(4))
    }
}

/// Whether an entry of a group's log may hold keys or values of items.
///
/// An idle stream still logs its rollovers and their trims. Erasing those, too, would keep an idle node writing.
pub(crate) fn holds_data(group: GroupId, payload: &Bytes) -> bool {
    // Raft's own entries have no time.
    if group == GroupId::CATALOG || entry::time_of(payload).is_none() {
        return false;
    }
    let Ok(Entry { body: Body::Control(control), .. }) = Entry::decode(payload.clone()) else { return true };
    match control {
        Control::Progress(_)
        | Control::BackfillExpiry { .. }
        | Control::Vectors(_)
        | Control::Due(_)
        | Control::KnownCheckpoints { .. } => true,
        Control::OpenShard { .. }
        | Control::Era(_)
        | Control::Digest { .. }
        | Control::Misdated(_)
        | Control::CloseShard { .. }
        | Control::Trim { .. }
        | Control::Expire(_)
        | Control::Indexes(_)
        | Control::Split { .. }
        | Control::Recount(_)
        | Control::Rollover
        | Control::Stamp { .. }
        | Control::Offload(_)
        | Control::DeleteTable { .. } => false,
    }
}

#[cfg(test)]
mod tests {
    use watertable_core::partition::entry::{Encoder, encode_control};

    use super::*;

    #[test]
    fn the_steps_leave_time_for_the_work_whatever_is_promised() {
        assert_eq!(EraseWithin::new(EraseWithin::MIN - Duration::from_millis(1)), None);
        for promised in [EraseWithin::MIN, Duration::from_secs(600), Duration::from_hours(4)] {
            let within = EraseWithin::new(promised).unwrap();
            let until_cut = within.snapshot_hold() + 2 * within.flush_wait() + FIXED_DELAYS;
            let waits = until_cut + within.log_delay() + within.check_interval();
            assert!(waits <= promised * 17 / 20, "{waits:?} of {promised:?}");
        }
    }

    #[test]
    fn nodes_purge_at_different_times_and_have_two_days_of_the_week_for_the_work() {
        let hours = |node| EraseWithin::default().purge_interval(NodeId(node)).as_secs() / 3600;
        assert_eq!([1, 2, 3, 5, 6].map(hours), [116, 112, 108, 100, 120]);
    }

    #[test]
    fn a_step_that_keeps_failing_is_tried_less_and_less_often_but_in_time() {
        let pauses = [0, 1, 6, 7, u32::MAX].map(|failures| EraseWithin::default().retry_pause(failures));
        assert_eq!(pauses.map(|pause| pause.as_secs()), [10, 20, 640, 720, 720]);
    }

    #[test]
    fn changes_hold_data_and_the_upkeep_of_an_idle_stream_does_not() {
        let group = GroupId(7);
        assert!(holds_data(group, &Encoder::new(1, 1).finish()));
        for control in [Control::Rollover, Control::Trim { index: 0, changes_end: None, before_ms: None }] {
            assert!(!holds_data(group, &encode_control(1, 1, &control)));
        }
        assert!(!holds_data(group, &Bytes::from_static(&[0])));
    }
}
