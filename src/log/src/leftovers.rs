//! Remembers which segments hold *leftovers*, and when those are due to be erased (`erase.rs`).
//!
//! There are two kinds of leftovers:
//! - *Dead entries* were trimmed, truncated or removed with their group, but their frames are still in the segment.
//! - *A stale tail* is what lies behind a segment's own frames: the older frames of a recycled file, or a failed write.
//!
//! None of this is stored. After a start, every segment that recovery has not read completely counts as suspect.

use std::{collections::BTreeMap, time::Duration};

use parking_lot::Mutex;

/// The leftovers that one segment may hold. Times are those of `Options::clock`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Deadlines {
    /// When to look for dead entries, and for a stale tail.
    pub entries: Option<Duration>,
    /// When the stale tail must go. The tail of a sealed segment is cleared earlier, because that costs little.
    pub tail: Option<Duration>,
    /// Counts the notes. It tells an eraser whether more entries have died while it was reading.
    notes: u64,
}

impl Deadlines {
    pub(crate) fn earliest(&self) -> Option<Duration> {
        self.entries.into_iter().chain(self.tail).min()
    }

    pub(crate) fn is_due(&self, now: Duration) -> bool {
        self.earliest().is_some_and(|due| due <= now)
    }
}

/// The deadlines of the segments that have any, by sequence. Only the writer adds to it.
#[derive(Default)]
pub(super) struct Leftovers(Mutex<BTreeMap<u64, Deadlines>>);

impl Leftovers {
    /// Notes dead entries. An earlier deadline stays.
    pub(crate) fn note_entries(&self, sequence: u64, due: Duration) {
        self.note(sequence, due, |deadlines| &mut deadlines.entries);
    }

    /// Notes a stale tail. An earlier deadline stays.
    pub(crate) fn note_tail(&self, sequence: u64, due: Duration) {
        self.note(sequence, due, |deadlines| &mut deadlines.tail);
    }

    fn note(&self, sequence: u64, due: Duration, kind: fn(&mut Deadlines) -> &mut Option<Duration>) {
        let mut segments = self.0.lock();
        let deadlines = segments.entry(sequence).or_default();
        deadlines.notes += 1;
        let deadline = kind(deadlines);
        *deadline = Some(deadline.map_or(due, |earlier| earlier.min(due)));
    }

    pub(crate) fn of(&self, sequence: u64) -> Option<Deadlines> {
        self.0.lock().get(&sequence).copied()
    }

    pub(crate) fn all(&self) -> Vec<(u64, Deadlines)> {
        self.0.lock().iter().map(|(sequence, deadlines)| (*sequence, *deadlines)).collect()
    }

    /// Forgets a segment whose file was freed or replaced. Returns when the leftovers in that file are due.
    pub(crate) fn forget(&self, sequence: u64) -> Option<Duration> {
        self.0.lock().remove(&sequence)?.earliest()
    }

    /// Notes that a segment's tail was cleared. `has_no_dead_entries`: the segment was searched for those, too.
    /// `seen` are its deadlines from before that work. If there is a newer note, all deadlines stay.
    pub(crate) fn note_cleared(&self, sequence: u64, seen: Deadlines, has_no_dead_entries: bool) {
        let mut segments = self.0.lock();
        let Some(deadlines) = segments.get_mut(&sequence).filter(|deadlines| **deadlines == seen) else {
            return;
        };
        deadlines.tail = None;
        if has_no_dead_entries || deadlines.entries.is_none() {
            segments.remove(&sequence);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SOON: Duration = Duration::from_secs(1);
    const LATER: Duration = Duration::from_secs(2);

    #[test]
    fn the_earliest_deadline_counts() {
        let leftovers = Leftovers::default();
        for due in [LATER, SOON, LATER] {
            leftovers.note_entries(1, due);
        }
        leftovers.note_tail(1, LATER);
        assert_eq!(leftovers.forget(1), Some(SOON));
        assert_eq!(leftovers.of(1), None);
    }

    #[test]
    fn entries_that_die_during_a_search_are_not_forgotten() {
        let leftovers = Leftovers::default();
        leftovers.note_entries(1, SOON);
        let seen = leftovers.of(1).unwrap();
        leftovers.note_entries(1, LATER);
        leftovers.note_cleared(1, seen, true);
        let seen = leftovers.of(1).expect("the newer note stays");
        leftovers.note_cleared(1, seen, true);
        assert_eq!(leftovers.of(1), None);
    }

    #[test]
    fn clearing_a_tail_leaves_the_deadline_of_dead_entries() {
        let leftovers = Leftovers::default();
        leftovers.note_tail(1, SOON);
        leftovers.note_entries(1, LATER);
        leftovers.note_cleared(1, leftovers.of(1).unwrap(), false);
        assert_eq!(leftovers.forget(1), Some(LATER));
    }
}
