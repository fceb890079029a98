//! A reader sees a contiguous run of its shard's records from its starting position: none is skipped, none comes twice.
//! It is told that the shard has ended only if the shard is closed and the reader has seen all of it.
//!
//! From AWS, "GetShardIterator" and "GetRecords" of the DynamoDB Streams API: TRIM_HORIZON, AT and AFTER begin at an
//! exact record; AT_TIMESTAMP at the first record created then or later; a missing next iterator means that the shard
//! is closed and read to its end. LATEST begins just after the newest record at some moment between request and answer:
//! it skips no record whose write began after the answer, and shows none whose write ended before the request. If
//! several writes may have made a record, it breaks this rule only if it does so with each of them.
//!
//! Only a reading from the trim horizon or from a time may leave out records, and only those that had been trimmed when its
//! first page came.

use std::collections::BTreeMap;

use watertable_client::Record;

use super::judge;
use super::windows::{self, Windows};
use crate::{
    history::{Began, History, Micros, Reading, ShardStory, show},
    verdict::{Marks, Violation},
};

/// Judges a run.
pub fn check(history: &History, marks: &mut Marks) -> Result<(), Violation> {
    judge("gapless", marks, |judged| {
        let windows = windows(history);
        let mut shards = BTreeMap::new();
        for stream in history.tables.iter().flat_map(|table| &table.streams) {
            for shard in &stream.shards {
                shards.insert((stream.arn.as_str(), shard.id.as_str()), shard);
            }
        }
        for reading in &history.readings {
            let shard = shards.get(&(reading.arn.as_str(), reading.shard.as_str()));
            let shard =
                shard.ok_or_else(|| format!("{} never had a shard {}", reading.arn, reading.shard))?;
            *judged += reading.records.len() as u64 + u64::from(reading.ended.is_some());
            judge_reading(history, &windows, reading, shard).map_err(|why| {
                format!(
                    "reader {} of shard {} of {}, from {:?}: {why}",
                    reading.reader, reading.shard, reading.arn, reading.began
                )
            })?;
        }
        Ok(())
    })
}

fn windows(history: &History) -> Windows<'_> {
    let timed = |reading: &&Reading| matches!(reading.began, Began::Latest(..) | Began::Timestamp(..));
    if history.readings.iter().any(|reading| timed(&reading)) { windows::of(history) } else { Windows::new() }
}

fn judge_reading(
    history: &History,
    windows: &Windows,
    reading: &Reading,
    shard: &ShardStory,
) -> Result<(), String> {
    let all = shard.records.as_slice();
    let seen: Vec<_> = reading.records.iter().map(|(_, record)| record).collect();
    let window = |record: &Record| {
        let place = (reading.arn.as_str(), shard.id.as_str(), &record.sequence_number);
        windows.get(&place).copied().unwrap_or((0, Micros::MAX))
    };
    let first_page = reading.first_page().unwrap_or(0);
    let is_unseen =
        |record: &Record| seen.first().is_none_or(|it| record.sequence_number < it.sequence_number);
    let horizon = first(all, |record| !(history.is_trimmed(record, first_page) && is_unseen(record)));
    let start = match &reading.began {
        Began::Horizon => horizon,
        Began::Timestamp(ms, asked) => timestamp(&seen, all, (*ms, *asked), window)?.max(horizon),
        Began::At(number) => first(all, |record| record.sequence_number >= *number),
        Began::After(number) => first(all, |record| record.sequence_number > *number),
        Began::Latest(asked, answered) => {
            latest(&seen, all, reading.ended.is_some(), (*asked, *answered), window)?
        }
    };
    for (place, record) in seen.iter().enumerate() {
        let expected = all.get(start + place);
        if expected.is_none_or(|expected| expected.sequence_number != record.sequence_number) {
            return Err(format!(
                "its record {} should be {}, but is {}",
                place + 1,
                expected.map_or_else(|| "none".to_owned(), show::record),
                show::record(record)
            ));
        }
    }
    if reading.ended.is_none() {
        return Ok(());
    }
    if shard.ending.is_none() {
        return Err("it was told that the shard has ended, which is open".to_owned());
    }
    if let Some(missed) = all.get(start + seen.len()) {
        return Err(format!("it was told that the shard has ended before it saw {}", show::record(missed)));
    }
    Ok(())
}

fn first(records: &[Record], is_it: impl Fn(&Record) -> bool) -> usize {
    records.iter().position(is_it).unwrap_or(records.len())
}

/// The index at which an AT_TIMESTAMP reading began: the first record created then or later, or an older one that did
/// not exist yet when the iterator was requested. Errors: it began with a record that is too old.
fn timestamp(
    seen: &[&Record],
    all: &[Record],
    (ms, asked): (u64, Micros),
    window: impl Fn(&Record) -> (Micros, Micros),
) -> Result<usize, String> {
    let due = first(all, |record| record.created_ms >= ms);
    let Some(record) = seen.first() else { return Ok(due) };
    let start = first(all, |other| other.sequence_number >= record.sequence_number).min(due);
    match all[start..due].iter().find(|record| window(record).1 < asked) {
        Some(older) => {
            Err(format!("it began with {}, which was written before it was asked for", show::record(older)))
        }
        None => Ok(start),
    }
}

/// The index at which a LATEST reading began: that of its first record, or the end if it saw none and the shard has
/// ended. If it saw none yet, nothing can be judged, and this is 0. Errors: it skipped a record, or showed one that is
/// too old.
fn latest(
    seen: &[&Record],
    all: &[Record],
    ended: bool,
    (asked, answered): (Micros, Micros),
    window: impl Fn(&Record) -> (Micros, Micros),
) -> Result<usize, String> {
    let start = match seen.first() {
        Some(record) => first(all, |other| other.sequence_number >= record.sequence_number),
        None if ended => all.len(),
        None => return Ok(0),
    };
    if let Some(skipped) = all[..start].iter().find(|record| window(record).0 > answered) {
        return Err(format!(
            "it skipped {}, whose write began at {}",
            show::record(skipped),
            show::time(window(skipped).0)
        ));
    }
    if let Some(old) = seen.iter().find(|record| window(record).1 < asked) {
        return Err(format!(
            "it saw {}, whose write had ended at {}",
            show::record(old),
            show::time(window(old).1)
        ));
    }
    Ok(start)
}

#[cfg(test)]
mod tests {
    use watertable_client::StreamViewType;

    use super::super::sample::{BOTH, DONE, KEYS, fails, history, item, passes, sequence};
    use super::*;

    const NAME: &str = "gapless";

    /// Five puts at 10 to 11, 20 to 21 and so on. Their records bear the times at which they began.
    fn good(view_type: StreamViewType) -> History {
        let mut history = history(view_type);
        for number in 1..=5 {
            history.put(number * 10, number * 10 + 1, DONE);
        }
        history.versions(&[1, 2, 3, 4, 5].map(|number| Some(item(number))));
        history
    }

    fn read(began: Began, from: usize, to: usize) -> History {
        let mut history = good(BOTH);
        history.reading(began, from, to);
        history
    }

    fn begins() -> [(Began, usize); 5] {
        [
            (Began::Horizon, 0),
            (Began::At(sequence(20)), 1),
            (Began::After(sequence(20)), 2),
            (Began::Timestamp(20, Micros::MAX), 1),
            (Began::Timestamp(21, Micros::MAX), 2),
        ]
    }

    #[test]
    fn contiguous_runs_pass() {
        for (began, from) in begins() {
            passes(check, NAME, &read(began.clone(), from, 4));
            passes(check, NAME, &read(began, from, 5));
        }
        passes(check, NAME, &read(Began::Timestamp(20, 10), 0, 5)); // the first was being written
        passes(check, NAME, &read(Began::Latest(22, 28), 2, 5));
        passes(check, NAME, &read(Began::Latest(20, 30), 1, 5));
        passes(check, NAME, &read(Began::Latest(20, 30), 3, 5));
    }

    #[test]
    fn a_wrong_begin_is_reported() {
        for (began, from) in begins() {
            fails(check, NAME, &read(began.clone(), from + 1, 5), "its record 1 should be");
            if from > 0 {
                let text = match began {
                    Began::Timestamp(..) => "it began with record",
                    _ => "its record 1 should be",
                };
                fails(check, NAME, &read(began, from - 1, 5), text);
            }
        }
    }

    #[test]
    fn latest_that_skips_or_shows_too_much_is_reported() {
        fails(check, NAME, &read(Began::Latest(22, 28), 3, 5), "it skipped record 000000000000000000030");
        fails(check, NAME, &read(Began::Latest(22, 28), 1, 5), "it saw record 000000000000000000020");
        let mut counted = good(KEYS);
        counted.operations.drain(0..3);
        counted.records().drain(0..3);
        counted.reading(Began::Latest(5, 6), 1, 2);
        fails(check, NAME, &counted, "it skipped");
        let mut ended = read(Began::Latest(5, 6), 5, 5);
        passes_silently(&ended);
        ended.readings[0].ended = Some(1_000);
        ended.shard().ending = Some(sequence(60));
        fails(check, NAME, &ended, "it skipped");
    }

    fn passes_silently(history: &History) {
        assert_eq!(check(history, &mut Marks::default()), Ok(()));
    }

    #[test]
    fn gaps_and_doubles_are_reported() {
        let mut gap = read(Began::Horizon, 0, 5);
        gap.readings[0].records.remove(2);
        fails(check, NAME, &gap, "its record 3 should be");
        let mut double = read(Began::Latest(0, 1), 0, 5);
        let twin = double.readings[0].records[2].clone();
        double.readings[0].records.insert(2, twin);
        fails(check, NAME, &double, "its record 4 should be");
    }

    #[test]
    fn an_end_too_early_is_reported() {
        let mut history = read(Began::Horizon, 0, 5);
        history.readings[0].ended = Some(1_000);
        fails(check, NAME, &history, "which is open");
        history.shard().ending = Some(sequence(60));
        passes(check, NAME, &history);
        history.readings[0].records.pop();
        fails(check, NAME, &history, "before it saw");
    }

    #[test]
    fn only_what_was_trimmed_before_the_first_page_is_left_out() {
        for began in [Began::Horizon, Began::Timestamp(0, 0)] {
            let mut history = read(began, 1, 4);
            history.trim(0, 1_000);
            passes(check, NAME, &history);
            history.trim(0, 1_001);
            fails(check, NAME, &history, "its record 1 should be");
        }
        let mut resumed = read(Began::After(sequence(10)), 2, 4);
        (0..2).for_each(|index| resumed.trim(index, 1));
        fails(check, NAME, &resumed, "its record 1 should be");
    }

    #[test]
    fn records_that_were_trimmed_later_are_judged_like_others() {
        let mut history = read(Began::Horizon, 0, 4);
        (0..5).for_each(|index| history.trim(index, 2_000));
        passes(check, NAME, &history);
        history.readings[0].records.remove(1);
        fails(check, NAME, &history, "its record 2 should be");
    }
}
