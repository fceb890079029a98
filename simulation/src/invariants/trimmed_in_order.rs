//! The records of a key are trimmed oldest first, also across splits. So what is kept of its history never has a hole.

use super::{chain, judge};
use crate::{
    history::{History, Lifetime, Micros, NEVER, show},
    verdict::{Marks, Violation},
};

/// When a record went for readers that are not registered, and when for those that are.
const ENDS: [fn(Lifetime) -> Micros; 2] = [|life| life.trimmed, |life| life.removed];

/// Judges a run.
pub fn check(history: &History, marks: &mut Marks) -> Result<(), Violation> {
    judge("trimmed_in_order", marks, |judged| {
        for (number, table) in history.tables.iter().enumerate() {
            for chain in table.streams.iter().flat_map(|it| chain::of(history, number, it).into_values()) {
                for (pair, end) in chain.windows(2).flat_map(|pair| ENDS.map(|end| (pair, end))) {
                    let [older, newer] = [pair[0], pair[1]].map(|it| end(history.lifetime(it.record)));
                    *judged += u64::from(newer != NEVER);
                    if newer < older {
                        return Err(format!(
                            "{} of shard {} was trimmed at {}, while {} of shard {} was kept",
                            show::record(pair[1].record),
                            pair[1].shard.id,
                            show::time(newer),
                            show::record(pair[0].record),
                            pair[0].shard.id,
                        ));
                    }
                }
            }
        }
        Ok(())
    })
}

#[cfg(test)]
mod tests {
    use super::super::sample::{BOTH, fails, history, item, passes};
    use super::*;

    const NAME: &str = "trimmed_in_order";

    #[test]
    fn a_newer_record_does_not_go_first() {
        let mut history = history(BOTH);
        history.versions(&[Some(item(1)), Some(item(2))]);
        history.trim(1, 100);
        fails(check, NAME, &history, "was kept");
        history.trim(0, 101);
        fails(check, NAME, &history, "was kept");
        history.trim(0, 100);
        passes(check, NAME, &history);
    }
}
