//! Spans of time whose changes have wrong times.
//!
//! The times in a log never go back. So after a clock was ahead, all changes get that clock's last time until the real time has
//! caught up. A selection by time that begins or ends in such a span would take the wrong changes.

use serde::{Deserialize, Serialize};

use super::limits::CLOCK_OFFSET_MS_MAX;

/// How many spans a partition keeps apart.
const SPANS_MAX: usize = 8;

/// The changes that were made in this span have its end as their time, or a later one. Times are ms since 1970.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct MisdatedSpan {
    /// From about here on, the log's time was ahead.
    pub from_ms: u64,
    /// The log's time then.
    pub until_ms: u64,
}

impl MisdatedSpan {
    /// The span that begins now, if the log's time is further ahead of the clock than clocks may differ.
    pub fn beginning(clock_ms: u64, log_ms: u64) -> Option<Self> {
        let is_ahead = log_ms > clock_ms + CLOCK_OFFSET_MS_MAX;
        is_ahead.then(|| Self { from_ms: clock_ms.saturating_sub(CLOCK_OFFSET_MS_MAX), until_ms: log_ms })
    }

    /// Whether the times of the changes cannot tell which were made before this time, and which from then on.
    pub fn is_cut_by(self, time_ms: u64) -> bool {
        self.from_ms < time_ms && time_ms <= self.until_ms
    }
}

/// The misdated spans of a log, in their order.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct MisdatedSpans(Vec<MisdatedSpan>);

impl MisdatedSpans {
    /// Whether there is no span.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// The spans.
    pub fn iter(&self) -> impl Iterator<Item = MisdatedSpan> {
        self.0.iter().copied()
    }

    /// Whether one of the spans has all of another, but for what clocks may differ.
    pub fn covers(&self, span: MisdatedSpan) -> bool {
        self.iter().any(|known| {
            known.from_ms <= span.from_ms + CLOCK_OFFSET_MS_MAX
                && span.until_ms <= known.until_ms + CLOCK_OFFSET_MS_MAX
        })
    }

    /// Adds a span, and joins it with those that it overlaps. If there are too many, the two oldest become one.
    pub fn add(&mut self, span: MisdatedSpan) {
        self.0.push(span);
        self.0.sort_by_key(|span| span.from_ms);
        self.0.dedup_by(|later, earlier| {
            let overlaps = later.from_ms <= earlier.until_ms;
            if overlaps {
                earlier.until_ms = earlier.until_ms.max(later.until_ms);
            }
            overlaps
        });
        if self.0.len() > SPANS_MAX {
            let oldest = self.0.remove(0);
            self.0[0].from_ms = oldest.from_ms;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MINUTE: u64 = 60_000;

    fn span(from_minute: u64, until_minute: u64) -> MisdatedSpan {
        MisdatedSpan { from_ms: from_minute * MINUTE, until_ms: until_minute * MINUTE }
    }

    #[test]
    fn the_usual_offset_between_clocks_is_no_span() {
        assert_eq!(MisdatedSpan::beginning(MINUTE, MINUTE + CLOCK_OFFSET_MS_MAX), None);
        assert!(MisdatedSpan::beginning(MINUTE, 2 * MINUTE).is_some_and(|span| span.is_cut_by(MINUTE)));
    }

    #[test]
    fn a_range_may_begin_before_a_span_and_after_it() {
        let cuts =
            [MINUTE, MINUTE + 1, 2 * MINUTE, 2 * MINUTE + 1].map(|time_ms| span(1, 2).is_cut_by(time_ms));
        assert_eq!(cuts, [false, true, true, false]);
    }

    #[test]
    fn no_span_is_forgotten() {
        let mut spans = MisdatedSpans::default();
        let added: Vec<_> =
            (0..20).map(|number| span(10 * number, 10 * number + 2)).chain([span(191, 200)]).collect();
        added.iter().for_each(|span| spans.add(*span));
        assert_eq!(spans.iter().count(), SPANS_MAX);
        assert_eq!(spans.iter().last(), Some(span(190, 200)));
        assert!(added.iter().all(|span| spans.covers(*span)));
        assert!(!spans.covers(span(185, 186)));
    }
}
