//! Restores by the time of day, while the stamps of a log are ahead of it.
//!
//! Stamps never fall. After a clock has run ahead, all changes get nearly the same stamp until the true time has reached that.
//! Meanwhile the catalog's leader sets a *landmark* in each interval: a time, and a stamp that parts the changes before it from
//! those after it. All such tables get the same landmarks, so transactions stay whole.

use serde::{Deserialize, Serialize};

use super::{Archive, History};
use crate::{model::id::HistoryId, stream::CLOCK_OFFSET_MS_MAX};

/// With more, every other one of the older half is dropped.
const LANDMARKS_MAX: usize = 128;

/// A moment, by the clock and by stamps.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Landmark {
    pub time_ms: u64,
    /// It stands for the times up to this one.
    pub until_ms: u64,
    /// All changes that were acknowledged before that time have this stamp, or a lower one.
    pub stamp_ms: u64,
}

impl History {
    /// The landmark that counts for a time; `None`: stamps were about true then.
    pub fn landmark_at(&self, time_ms: u64) -> Option<&Landmark> {
        self.landmarks
            .iter()
            .rfind(|it| it.time_ms <= time_ms)
            .filter(|it| it.stamp_ms > time_ms + CLOCK_OFFSET_MS_MAX)
    }

    /// The time of day up to which the changes with a stamp reach.
    pub(super) fn time_of_stamp(&self, stamp_ms: u64, now_ms: u64) -> u64 {
        let reached = self.landmarks.iter().rfind(|it| it.stamp_ms <= stamp_ms).or(self.landmarks.first());
        reached.filter(|_| stamp_ms > now_ms + CLOCK_OFFSET_MS_MAX).map_or(stamp_ms, |it| it.time_ms)
    }
}

impl Archive {
    /// The highest stamp that is known of a history.
    pub fn newest_stamp_ms(&self, id: HistoryId) -> u64 {
        let groups = self.histories.get(&id).into_iter().flat_map(|history| history.members.keys());
        groups.filter_map(|group| Some(self.progress.get(&(id, *group))?.log.stamp_ms)).max().unwrap_or(0)
    }

    /// The open histories that need landmarks.
    pub fn histories_ahead(&self, now_ms: u64) -> impl Iterator<Item = (HistoryId, &History)> {
        self.open_histories().filter(move |(id, history)| {
            history.end.is_none()
                && (history.landmark_at(now_ms).is_some()
                    || self.newest_stamp_ms(*id) > now_ms + CLOCK_OFFSET_MS_MAX)
        })
    }

    pub(super) fn add_landmark(&mut self, id: HistoryId, landmark: Landmark) {
        let is_open = self.open_history(id).is_some();
        let Some(History { landmarks, .. }) = self.histories.get_mut(&id).filter(|_| is_open) else { return };
        if landmarks.last().is_none_or(|last| last.time_ms < landmark.time_ms) {
            landmarks.push(landmark);
        }
        if landmarks.len() > LANDMARKS_MAX {
            let mut positions = 0..;
            landmarks.retain(|_| positions.next().is_some_and(|at| at % 2 == 0 || at >= LANDMARKS_MAX / 2));
        }
    }
}
