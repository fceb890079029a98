//! A default read is as fresh as a consistent one, unless it has waited for a leader in vain. Even then it misses no write
//! that is more than 5 s older than its answer.
//!
//! Clients cannot see whether a partition has a leader. But a read that was answered quickly has not waited, and during a calm
//! every partition has a leader that all nodes reach. No table of a run has local reads.

use super::{evidence, judge, strong_reads::Versions};
use crate::{
    history::{Call, History, Micros, Operation, show},
    verdict::{Marks, Violation},
};

/// How long a read waits for a leader before another replica may answer: 2.5 s, less an allowance for clocks that run fast.
const WAIT: Micros = 2_400_000;
/// How long ago that replica must have been up to date: 5 s, and an allowance for clocks that run slowly.
const AGE_MAX: Micros = 5_100_000;

/// Judges a run.
pub fn check(history: &History, marks: &mut Marks) -> Result<(), Violation> {
    judge("default_reads", marks, |judged| {
        for (key, operations) in evidence::by_key(history) {
            let versions = Versions::of(&operations);
            for read in &operations {
                let Call::Read { consistent: false, found: Some(found) } = &read.call else { continue };
                *judged += 1;
                let verdict = versions.judge(read, found.as_ref(), fresh_as_of(history, read));
                verdict.map_err(|why| format!("{}: {why}", show::key(&key)))?;
            }
        }
        Ok(())
    })
}

/// A read must show all writes that had taken effect before this time.
fn fresh_as_of(history: &History, read: &Operation) -> Micros {
    let earliest_fallback = read.begun + WAIT;
    let is_calm = history.calm.iter().any(|(from, to)| *from < read.begun && read.ended < *to);
    if is_calm || read.ended < earliest_fallback {
        return read.begun;
    }
    earliest_fallback.saturating_sub(AGE_MAX)
}

#[cfg(test)]
mod tests {
    use super::super::sample::{DONE, KEYS, fails, history, item, passes};
    use super::*;
    use crate::history::{Change, NEVER};

    const NAME: &str = "default_reads";
    const SECOND: Micros = 1_000_000;

    /// An item is deleted in second 10. A default read between these seconds still finds it.
    fn stale_read(begun: u64, ended: u64) -> History {
        let mut history = history(KEYS);
        history.put(10, 12, DONE);
        history.write(10 * SECOND, 10 * SECOND + 2, Change::Delete, DONE);
        history.read(begun * SECOND, ended * SECOND, false, Some(item(1)));
        history
    }

    #[test]
    fn a_read_that_has_not_waited_must_see_every_acknowledged_write() {
        passes(check, NAME, &stale_read(9, 11));
        fails(check, NAME, &stale_read(11, 13), "was replaced by operation 2");
    }

    #[test]
    fn a_read_that_has_waited_may_miss_only_the_last_five_seconds() {
        passes(check, NAME, &stale_read(12, 15));
        fails(check, NAME, &stale_read(13, 16), "was replaced by operation 2");
    }

    #[test]
    fn no_read_is_stale_during_a_calm() {
        let mut history = stale_read(12, 15);
        history.calm = vec![(0, NEVER)];
        fails(check, NAME, &history, "was replaced by operation 2");
    }
}
