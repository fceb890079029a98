//! No reader waits for ever. Each iterator and each subscription that is open when the faults end stays open. It must then
//! get every record that is due to it, or be told of a gap. A subscription must also say that it has caught up.
//!
//! `delivered` says the same of functions and consumers.

use watertable_client::Record;

use super::{judge, resumed};
use crate::{
    history::{Began, History, Micros, Reading, show},
    verdict::{Marks, Violation},
};

/// Judges a run.
pub fn check(history: &History, marks: &mut Marks) -> Result<(), Violation> {
    judge("caught_up", marks, |judged| {
        *judged += history.readings.iter().filter(|reading| reading.lasts).count() as u64;
        *judged += history.sessions.iter().filter(|session| session.lasts).count() as u64;
        waiting(history, history.ended).map_or(Ok(()), Err)
    })
}

/// Describes a reader that still waits for something at a time; `None`: there is no such reader.
pub fn waiting(history: &History, now: Micros) -> Option<String> {
    let mut readings = history.readings.iter().filter(|reading| reading.lasts);
    let of_iterator = readings.find_map(|reading| {
        let record = show::record(next_due(history, reading, now)?);
        Some(format!(
            "reader {} of {}, from {:?}, has not got {record}",
            reading.reader, reading.shard, reading.began
        ))
    });
    let mut sessions = history.sessions.iter().filter(|session| session.lasts);
    of_iterator.or_else(|| sessions.find_map(|session| resumed::awaited(history, session, now)))
}

/// The next record that an iterator must get.
fn next_due<'a>(history: &'a History, reading: &Reading, now: Micros) -> Option<&'a Record> {
    if reading.refused.is_some() || reading.ended.is_some() {
        return None;
    }
    let (_, shard) = history.find_shard(&reading.arn, &reading.shard)?;
    let was_kept = |record: &Record| !history.is_trimmed(record, reading.first_page().unwrap_or(now));
    shard.records.iter().find(|record| match (reading.records.last(), &reading.began) {
        (Some((_, last)), _) => record.sequence_number > last.sequence_number,
        (None, Began::At(number)) => record.sequence_number >= *number,
        (None, Began::After(number)) => record.sequence_number > *number,
        (None, Began::Latest(_, answered)) => history.lifetime(record).committed > *answered,
        (None, Began::Timestamp(ms, _)) => record.created_ms >= *ms && was_kept(record),
        (None, Began::Horizon) => was_kept(record),
    })
}

#[cfg(test)]
mod tests {
    use super::super::sample::{BOTH, KEY, fails, history, item, passes, sequence};
    use super::*;
    use crate::history::{Session, SessionEvent};

    const NAME: &str = "caught_up";

    /// Records 10 and 20, in a run that ends at 300.
    fn two_records() -> History {
        let mut history = History { ended: 300, ..history(BOTH) };
        history.versions(&[Some(item(1)), Some(item(2))]);
        history
    }

    fn session(events: Vec<SessionEvent>) -> History {
        let mut history = two_records();
        let events = events.into_iter().map(|event| (200, event)).collect();
        let arn = "a0".to_owned();
        let began = Began::Horizon;
        history.sessions.push(Session { reader: 0, arn, began, asked: 5, events, lasts: true });
        history
    }

    fn got(number: u64) -> SessionEvent {
        SessionEvent::Record(KEY, sequence(number))
    }

    const CAUGHT_UP: SessionEvent = SessionEvent::CaughtUp { asked: 0, fixed: 6 };

    #[test]
    fn an_iterator_gets_all_later_records_or_is_refused() {
        let mut history = two_records();
        history.reading(Began::Horizon, 0, 1).lasts = true;
        fails(check, NAME, &history, "has not got record 000000000000000000020");
        history.trim(1, 2_000);
        fails(check, NAME, &history, "has not got record 000000000000000000020");
        history.readings[0].refused = Some(2_001);
        passes(check, NAME, &history);
    }

    #[test]
    fn a_subscription_that_says_nothing_fails_even_if_all_records_are_trimmed() {
        let mut history = session(vec![SessionEvent::Subscribed]);
        (0..2).for_each(|index| history.trim(index, 50));
        fails(check, NAME, &history, "has not said that it has caught up");
    }

    #[test]
    fn a_subscription_that_hangs_after_it_has_caught_up_fails() {
        let hung = vec![SessionEvent::Subscribed, got(10), CAUGHT_UP];
        fails(check, NAME, &session(hung.clone()), "has not got record 000000000000000000020");
        passes(check, NAME, &session([hung.clone(), vec![got(20)]].concat()));
        passes(check, NAME, &session([hung, vec![SessionEvent::Gap]].concat()));
    }

    #[test]
    fn each_new_subscription_must_catch_up_itself() {
        let events = vec![SessionEvent::Subscribed, got(10), got(20), CAUGHT_UP, SessionEvent::Subscribed];
        fails(check, NAME, &session(events), "has not said that it has caught up");
    }
}
