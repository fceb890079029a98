//! An item does not expire before its time, not even if it was renewed in the last moment, and does not stay long after
//! it.
//!
//! Time is that of the clock of the node that leads the item's partition. So an item may go early by as much as clocks
//! were apart or were set. How long an item may stay is judged only at the end, when all faults are over.

use super::judge;
use crate::{
    history::{History, Micros, show},
    verdict::{Marks, Violation},
};

/// The time of an item has whole seconds.
const ROUNDED: Micros = 1_000_000;

/// Judges a run.
pub fn check(history: &History, marks: &mut Marks) -> Result<(), Violation> {
    let excused = 2 * history.clocks_set + history.clocks_ran + ROUNDED;
    let gone = history.looks.iter().filter(|look| !look.found).count() as u64;
    marks.add("path: an item had expired", gone);
    judge("time_to_live", marks, |judged| {
        for look in &history.looks {
            *judged += 1;
            let (number, due) = (look.number, show::time(look.expires));
            if !look.found && look.answered + excused < look.expires {
                return Err(format!("item {number} was gone before its time, {due}: {look:?}"));
            }
            if look.found && look.is_last && look.asked > look.expires + excused {
                return Err(format!("item {number} stayed long after its time, {due}: {look:?}"));
            }
        }
        Ok(())
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::history::Look;

    const SECOND: Micros = 1_000_000;

    fn verdict(secs: Micros, found: bool, is_last: bool) -> Result<(), Violation> {
        let (asked, expires) = (secs * SECOND, 100 * SECOND);
        let look = Look { number: 1, expires, asked, answered: asked + 10, found, is_last };
        let history = History { looks: vec![look], clocks_ran: 5 * SECOND, ..History::default() };
        check(&history, &mut Marks::default())
    }

    #[test]
    fn items_go_at_their_time() {
        verdict(90, true, true).expect("it is too early");
        verdict(90, false, false).expect_err("it is too early");
        verdict(97, false, false).expect("a clock may be ahead");
        verdict(110, false, true).expect("it was time");
        verdict(110, true, false).expect("there may be faults");
        verdict(110, true, true).expect_err("it was time");
    }
}
