//! A call counts once, however often its client sends it. And a call that its client has given up does not overwrite a
//! newer one later.
//!
//! From AWS, "Error retries and exponential backoff": AWS's SDKs repeat every call that is not answered in time,
//! including increments. All attempts carry the same invocation id, which identifies them as one call. The simulated
//! SDK clients have items of their own, which no other client writes and no client deletes. So an item must have
//! counted at least the acknowledged increments, and at most these plus the unknown ones. And the last write of the
//! item must not be older than the newest acknowledged write.
//!
//! One exception: an SDK does not say how long it waits, it only hangs up. If the network loses or delays that, the node
//! cannot know, and goes on. *Unknown* allows this: the write "may still happen".

use std::collections::BTreeMap;

use super::{evidence, judge};
use crate::{
    history::{Change, History, Key, Micros, Operation, SDK_IDS, show, written_by},
    verdict::{Marks, Violation},
};

/// The end of the ids of these items, exclusive.
const END_IDS: u64 = SDK_IDS + 1_000_000;

/// How long a message takes at most without faults.
const WAY: Micros = 30_000;

/// Whether a node may have missed that the client gave an operation up.
fn is_hang_up_missed(history: &History, operation: &Operation) -> bool {
    let meets =
        |(from, until): &(Micros, Micros)| *from <= operation.ended + WAY && operation.begun <= *until;
    !evidence::is_done(operation) && history.clients_hindered.iter().any(meets)
}

/// Judges a run.
pub fn check(history: &History, marks: &mut Marks) -> Result<(), Violation> {
    marks.add("path: a call was tried again", history.tried_again);
    marks.add("invariant: served", history.probes + history.visits);
    marks.add("invariant: honest", history.inspections);
    judge("counted_once", marks, |judged| {
        let own: BTreeMap<Key, Vec<&Operation>> = evidence::by_key(history)
            .into_iter()
            .filter(|(key, _)| (SDK_IDS..END_IDS).contains(&key.id))
            .collect();
        for (key, operations) in own {
            let table = &history.tables[key.table];

            let (mut sure, mut perhaps, mut newest) = (0, 0, None);
            for operation in &operations {
                let Some((change, _)) = evidence::possible(operation) else { continue };
                let amount = if let Change::Add(amount) = change { *amount } else { 0 };
                *judged += 1;
                if evidence::is_done(operation) {
                    (sure, newest) = (sure + amount, Some(operation));
                } else {
                    perhaps += amount;
                }
            }
            let item = table.items.get(&key);
            let counted = item.map_or(0, crate::history::counted);
            if !(sure..=sure + perhaps).contains(&counted) {
                return Err(format!(
                    "{} has counted {counted}; its client was told of {sure}, and {perhaps} more may have happened",
                    show::key(&key)
                ));
            }
            let last = item.and_then(written_by).unwrap_or(0);
            let is_excused = operations.iter().any(|it| it.number == last && is_hang_up_missed(history, it));
            if let Some(newest) = newest.filter(|newest| newest.number > last && !is_excused) {
                return Err(format!(
                    "{} was written last by operation {last}, which came back over {}",
                    show::key(&key),
                    show::operation(newest)
                ));
            }
        }
        Ok(())
    })
}

#[cfg(test)]
mod tests {
    use super::super::sample::{DONE, KEYS, fails, history, passes};
    use super::*;
    use crate::history::{Call, WriteOutcome};

    const NAME: &str = "counted_once";
    const OWN: Key = Key { table: 0, id: SDK_IDS, at: 0 };

    fn counts(outcomes: &[WriteOutcome], applied: &[u64]) -> History {
        let mut history = history(KEYS);
        for (number, outcome) in (1..).zip(outcomes) {
            let (change, outcome) = (Change::Add(1), outcome.clone());
            let call = Call::Write { change, condition: None, outcome };
            let (begun, ended) = (10 * number, 10 * number + 1);
            history.operations.push(Operation { number, client: 0, key: OWN, begun, ended, call });
        }
        let mut item = None;
        for number in applied {
            item = Change::Add(1).apply(*number, &OWN.item(false), item.as_ref());
        }
        history.tables[0].items = item.into_iter().map(|item| (OWN, item)).collect();
        history
    }

    #[test]
    fn what_was_answered_counts_and_what_was_not_may() {
        passes(check, NAME, &counts(&[DONE, WriteOutcome::Unknown, DONE], &[1, 2, 3]));
        passes(check, NAME, &counts(&[DONE, WriteOutcome::Unknown, DONE], &[1, 3]));
        passes(check, NAME, &counts(&[DONE, WriteOutcome::Unknown], &[1, 2]));
    }

    #[test]
    fn a_call_that_counted_twice_or_never_is_reported() {
        fails(check, NAME, &counts(&[DONE, DONE], &[1, 1, 2]), "has counted 3");
        fails(check, NAME, &counts(&[DONE, DONE], &[2]), "has counted 1");
        fails(check, NAME, &counts(&[DONE, WriteOutcome::Failed], &[1, 2]), "has counted 2");
    }

    #[test]
    fn one_that_came_back_is_reported() {
        fails(check, NAME, &counts(&[WriteOutcome::Unknown, DONE], &[2, 1]), "came back over operation 2");
    }

    #[test]
    fn only_an_unknown_write_whose_client_was_cut_off_may_come_back() {
        let hindered =
            |first, during| History { clients_hindered: vec![during], ..counts(&[first, DONE], &[2, 1]) };
        passes(check, NAME, &hindered(WriteOutcome::Unknown, (5, 15)));
        fails(check, NAME, &hindered(WriteOutcome::Unknown, (0, 5)), "came back");
        fails(check, NAME, &hindered(DONE, (5, 15)), "came back");
    }
}
