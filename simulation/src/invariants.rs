//! What must hold in every run, one property per file. Each check judges a whole `History` after the run has ended and
//! all faults are over. It does not know how the history came about.
//!
//! Time: one event is before another only if it ended strictly before the other began. Simulated clocks move in steps,
//! so equal times say nothing. An unknown write may have taken effect at any time after it began.
//!
//! Every invariant counts the facts that it judged in the mark `invariant: <file>`. If a mark stays at 0 over many
//! seeds, its invariant is never exercised and proves nothing.

mod batch_names;
pub mod catch_up;
pub mod caught_up;
mod chain;
mod complete;
mod counted_once;
mod default_reads;
pub mod delivered;
mod empty_pages;
mod erased;
mod evidence;
mod exactly_one;
mod expiry;
mod gapless;
mod given_out;
mod healing;
mod image_chain;
mod inherited;
mod lag;
mod linearizable;
mod never_unseen;
mod no_invention;
pub mod observer;
mod one_history;
mod order_per_key;
mod pauses;
mod raft;
pub mod repaired;
mod resolved;
mod restores;
mod resumed;
mod retention;
mod sequence_rises;
mod stream_equals_table;
mod strong_reads;
mod time_to_live;
mod transactions;
mod trimmed_in_order;
mod true_gaps;
mod unknown_whole;
mod windows;

#[cfg(test)]
mod model;
#[cfg(test)]
mod model_test;
#[cfg(test)]
mod sample;

use crate::{
    history::History,
    verdict::{Marks, Violation},
};

type Check = fn(&History, &mut Marks) -> Result<(), Violation>;

/// Simple checks come first: if several fail, their messages are the most useful.
const CHECKS: [Check; 32] = [
    expiry::check,
    retention::check,
    sequence_rises::check,
    never_unseen::check,
    complete::check,
    gapless::check,
    resumed::check,
    true_gaps::check,
    caught_up::check,
    lag::check,
    empty_pages::check,
    given_out::check,
    delivered::check,
    batch_names::check,
    trimmed_in_order::check,
    time_to_live::check,
    transactions::check,
    resolved::check,
    restores::check,
    healing::check,
    one_history::check,
    inherited::check,
    counted_once::check,
    image_chain::check,
    exactly_one::check,
    unknown_whole::check,
    no_invention::check,
    stream_equals_table::check,
    strong_reads::check,
    default_reads::check,
    order_per_key::check,
    linearizable::check,
];

/// Judges a run by all invariants. Errors: the first violation.
pub fn check_history(history: &History, marks: &mut Marks) -> Result<(), Violation> {
    CHECKS.iter().try_for_each(|check| check(history, marks))
}

/// Runs the rule of one invariant. The rule counts the facts that it judges; its error says what is wrong.
fn judge(
    name: &str,
    marks: &mut Marks,
    rule: impl FnOnce(&mut u64) -> Result<(), String>,
) -> Result<(), Violation> {
    let mut judged = 0;
    let verdict = rule(&mut judged);
    marks.add(&format!("invariant: {name}"), judged);
    verdict.map_err(|what| Violation::new(name, what))
}
