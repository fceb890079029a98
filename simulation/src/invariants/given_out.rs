//! The cluster accepts everything it has given out: tables, streams, shards, sequence numbers and iterators stay valid.
//!
//! Iterators survive failover and restart, and expire after 15 minutes (`expiry`). A stream stays readable until its
//! last record is trimmed, and no record younger than the retention is trimmed. So a refusal can be right only if the
//! retention is shorter than the run, and only in two cases: a position may be trimmed if the record there is old
//! enough; a stream and its shards may be gone once the stream was asked to end and all its records are trimmed.
//! A record's creation time gives its
//! age, if no clock was set in the run. The trim horizon itself is never trimmed, even while it moves.

use watertable_core::model::limits::ITERATOR_LIFE_MS;

use super::judge;
use crate::{
    history::{Age, EPOCH_MS, History, Reason, Refusal, show},
    verdict::{Marks, Violation},
};

/// How far clocks may differ that were not set, ms.
const DRIFT_MS: u64 = 100;

/// Judges a run.
pub fn check(history: &History, marks: &mut Marks) -> Result<(), Violation> {
    judge("given_out", marks, |judged| {
        *judged += history.served;
        for refusal in &history.refusals {
            *judged += 1;
            if let Some(why) = wrong(history, refusal) {
                return Err(format!(
                    "client {} asked for {} ({}) and was told at {} that {:?}: {why}",
                    refusal.client,
                    refusal.what,
                    refusal.arn.as_deref().unwrap_or("the table"),
                    show::time(refusal.answered),
                    refusal.message
                ));
            }
        }
        Ok(())
    })
}

/// Why a refusal is wrong; `None`: it may be right.
fn wrong(history: &History, refusal: &Refusal) -> Option<String> {
    let table = history.tables.get(refusal.table)?;

    let Some(arn) = &refusal.arn else { return Some("the table is there".to_owned()) };
    let stream = table.streams.iter().find(|stream| stream.arn == *arn)?;
    let now_ms = EPOCH_MS + refusal.answered / 1_000;
    match refusal.reason {
        Reason::Other => Some("it is good".to_owned()),
        Reason::Future => {
            let behind_ms = DRIFT_MS + (2 * history.clocks_set + history.clocks_ran) / 1_000;
            let may_be_future = |at_ms, asked| at_ms + behind_ms >= EPOCH_MS + asked / 1_000;
            let is_right = matches!(refusal.age, Age::Time(at_ms, asked) if may_be_future(at_ms, asked));
            (!is_right && !history.clocks_jumped).then(|| "that time is past by every clock".to_owned())
        }
        // How long iterators live is judged by `expiry`.
        Reason::Expired => (refusal.answered / 1_000 < ITERATOR_LIFE_MS / 2 && !history.clocks_jumped)
            .then(|| "no iterator is that old".to_owned()),
        Reason::Trimmed | Reason::Missing if table.retention_ms == 0 => {
            Some("nothing was trimmed".to_owned())
        }
        Reason::Missing if stream.off.0 > refusal.answered => {
            Some("the stream was not asked to end".to_owned())
        }
        Reason::Missing => (!history.may_be_gone(stream, refusal.answered))
            .then(|| "the stream still has records".to_owned()),
        Reason::Trimmed => match refusal.age {
            Age::Unknown | Age::Time(..) => None,
            Age::Oldest => Some("the oldest there is was asked for".to_owned()),
            Age::Of(created_ms) => {
                let made = created_ms.saturating_sub(EPOCH_MS) * 1_000;
                let slack_ms = DRIFT_MS + history.clocks_ran / 1_000;
                let kept_ms = EPOCH_MS + table.kept_until(made, slack_ms * 1_000) / 1_000;
                (history.clocks_set == 0 && now_ms < kept_ms).then(|| {
                    format!("what lies there is kept for another {} ms", kept_ms + slack_ms - now_ms)
                })
            }
        },
    }
}

#[cfg(test)]
mod tests {
    use super::super::sample::{BOTH, fails, history, passes};
    use super::*;
    use crate::history::NEVER;

    const NAME: &str = "given_out";

    fn refused(reason: Reason, arn: Option<&str>) -> History {
        let mut history = history(BOTH);
        history.refusals.push(Refusal {
            client: 0,
            what: "records".to_owned(),
            table: 0,
            arn: arn.map(str::to_owned),
            age: Age::Unknown,
            answered: 5_000_000,
            reason,
            message: "no".to_owned(),
        });
        history
    }

    #[test]
    fn what_is_served_passes() {
        let mut history = history(BOTH);
        history.served = 3;
        passes(check, NAME, &history);
    }

    #[test]
    fn refusals_where_all_is_kept_are_reported() {
        for reason in [Reason::Trimmed, Reason::Missing] {
            fails(check, NAME, &refused(reason, Some("a0")), "nothing was trimmed");
            fails(check, NAME, &refused(reason, None), "the table is there");
        }
        let mut other = refused(Reason::Other, Some("a0"));
        other.tables[0].retention_ms = 1_000;
        fails(check, NAME, &other, "it is good");
    }

    #[test]
    fn a_stream_may_be_gone_once_it_was_asked_to_end() {
        let mut history = refused(Reason::Missing, Some("a0"));
        history.tables[0].retention_ms = 1_000;
        fails(check, NAME, &history, "not asked to end");
        history.tables[0].streams[0].off = (4_000_000, NEVER);
        passes(check, NAME, &history);
        history.tables[0].streams[0].off = (6_000_000, NEVER);
        fails(check, NAME, &history, "not asked to end");
    }

    #[test]
    fn a_time_is_in_the_future_only_if_some_clock_may_be_before_it() {
        let mut history = refused(Reason::Future, Some("a0"));
        history.refusals[0].age = Age::Time(EPOCH_MS + 1_000, 3_000_000);
        fails(check, NAME, &history, "past by every clock");
        history.clocks_ran = 2_000_000;
        passes(check, NAME, &history);
    }

    #[test]
    fn what_is_old_may_be_trimmed() {
        let mut history = refused(Reason::Trimmed, Some("a0"));
        history.tables[0].retention_ms = 1_000;
        passes(check, NAME, &history);
        history.refusals[0].age = Age::Of(EPOCH_MS + 3_900);
        passes(check, NAME, &history);
        history.refusals[0].age = Age::Of(EPOCH_MS + 4_200);
        fails(check, NAME, &history, "kept for another 200 ms");
        history.clocks_set = 1;
        passes(check, NAME, &history);
        history.refusals[0].age = Age::Oldest;
        fails(check, NAME, &history, "the oldest there is");
    }
}
