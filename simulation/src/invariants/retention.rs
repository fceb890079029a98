//! No record is trimmed before it is as old as its table's retention, and none stays much longer. A request for a
//! trimmed record is refused; records are never skipped silently.
//!
//! From AWS, "Change data capture for DynamoDB Streams": records are kept for 24 hours, and may be trimmed after that;
//! `TrimmedDataAccessException` of `GetRecords`. Retention is measured by every clock of the cluster. So a record may
//! go early only by as much as clocks were *set* in the run. Drift is no excuse, since nodes measure their clock
//! offsets all the time.
//!
//! A new retention holds from the moment at which its change is acknowledged. It also holds for the records that exist.
//!
//! For functions and consumers, the same two bounds hold with the table's *backlog* in place of its retention: a record that one
//! of them has not got is neither trimmed for it nor given up as too old before that age, and no record stays much longer.
//!
//! Records stay longer only while trimming pauses for a reason that `docs/guarantees.md` gives (`pauses`). Otherwise a record
//! goes with the trimmer's next look, whose interval is a twentieth of the retention. A replica that is cut off may still show
//! the record, so what readers found is judged only without faults.
//!
//! Both bounds are judged twice: for every record, by the oracle; and for what readers found, who may have asked any replica.

use std::{
    collections::{BTreeMap, BTreeSet},
    ops::Bound,
};

use watertable_client::SequenceNumber;

use super::{chain, delivered, judge};
use crate::{
    history::{
        EPOCH_MS, Found, Glance, History, Lifetime, Micros, NEVER, Period, Place, Receiver, ShardStory,
        TableStory, show, written_by,
    },
    verdict::{Marks, Violation},
};

/// The error in measuring the offset between two clocks, plus a clock's drift in a day.
const CLOCKS: Micros = 2_000_000;
/// The longest pause between two looks of the trimmer. It is a twentieth of the retention, 1 to 300 s.
const LOOK_MAX: Micros = 300_000_000;
/// The most that a record may stay after that look, whatever [`delay_max`] adds up.
const LATE: Micros = 60_000_000;
/// How much longer a record stays while a node has not measured the clock of another.
const UNMEASURED: Micros = 10_000_000;
/// How many heartbeats a partition may take to trim again after a pause: as many as `served` allows for its first write.
const RECOVERY_HEARTBEATS: u64 = 50;

/// How much longer a table with a trigger keeps its records: a twentieth of its retention, and at most this.
const GRACE_MAX: Micros = 2 * 3_600_000_000;

/// A record: the earliest time it can have been made, and when it was first seen by a reader.
#[derive(Clone, Copy)]
struct Known {
    made: Micros,
    seen: Micros,
    lifetime: Lifetime,
    /// When its retention began at the latest.
    aging: Micros,
    /// The group of its partition, and how many splits have led to that.
    partition: u64,
    splits: u64,
}

type Records = BTreeMap<SequenceNumber, Known>;

/// Judges a run.
pub fn check(history: &History, marks: &mut Marks) -> Result<(), Violation> {
    let known = known(history);
    let (mut refused, mut overdue, mut outlived) = (0, 0, 0);
    let verdict = judge("retention", marks, |judged| {
        for (number, table) in history.tables.iter().enumerate() {
            let has_trigger = history.receivers.iter().any(|it| it.is_function && it.table == number);
            let grace = |retention: Micros| if has_trigger { (retention / 20).min(GRACE_MAX) } else { 0 };
            let mut longest = table.certain_retentions();
            longest.iter_mut().for_each(|period| period.retention += grace(period.retention));
            let has_receiver = history.receivers.iter().any(|it| it.table == number);
            let mut longest_unread = table.certain_retentions();
            if has_receiver {
                longest_unread = table.as_backlogs(longest_unread);
            }
            longest_unread.iter_mut().for_each(|period| period.retention += grace(period.retention));
            let is_mine = |arn: &str| table.streams.iter().any(|stream| stream.arn == arn);
            for ((_, shard), records) in known.iter().filter(|((arn, _), _)| is_mine(arn)) {
                for (number, known) in records {
                    let judged_too = lived(history, known, table, &longest);
                    let judged_too = judged_too
                        .and_then(|count| was_removed(history, known, &longest_unread).map(|()| count));
                    *judged += judged_too.map_err(|why| format!("record {number} of shard {shard} {why}"))?;
                }
            }
            for receiver in history.receivers.iter().filter(|receiver| receiver.table == number) {
                *judged +=
                    expired(history, receiver, table).map_err(|why| format!("{}: {why}", receiver.name))?;
                outlived += kept_unread(history, receiver, &known)
                    .map_err(|why| format!("{}: {why}", receiver.name))?;
            }
            for glance in history.glances.iter().filter(|glance| is_mine(&glance.arn)) {
                let nothing = Records::new();
                let records = known.get(&(glance.arn.as_str(), glance.shard.as_str())).unwrap_or(&nothing);
                *judged += early(history, glance, records, table)?;
                let is_place = matches!(&glance.place, Place::At(_) | Place::After(_));
                refused += u64::from(is_place && matches!(&glance.found, Found::Gone));
                overdue += late(history, glance, records, &longest)?;
            }
        }
        Ok(())
    });
    marks.add("path: a record was delivered after its retention", outlived);
    marks.add("path: a trimmed place was refused", refused);
    marks.add("path: what was still there was judged to be young enough", overdue);
    verdict
}

fn known(history: &History) -> BTreeMap<(&str, &str), Records> {
    let begun: BTreeMap<u64, Micros> =
        history.operations.iter().map(|operation| (operation.number, operation.begun)).collect();
    let mut known: BTreeMap<(&str, &str), Records> = BTreeMap::new();
    for stream in history.tables.iter().flat_map(|table| &table.streams) {
        for shard in &stream.shards {
            let records = known.entry((&stream.arn, &shard.id)).or_default();
            let partition = shard.partition();
            let ancestors = chain::ancestors(stream, shard).into_iter().map(ShardStory::partition);
            let splits = ancestors.filter(|other| *other != partition).collect::<BTreeSet<_>>().len() as u64;
            for record in &shard.records {
                let author = record.new_image.as_ref().and_then(written_by);
                let lifetime = history.lifetime(record);
                // A record that does not name its write has at least a creation time, by some node's clock.
                let created = record.created_ms.saturating_sub(EPOCH_MS) * 1_000;
                let made = author.and_then(|author| begun.get(&author).copied());
                let made = made
                    .unwrap_or_else(|| created.saturating_sub(history.clocks_ran).min(lifetime.committed));
                // After a clock was far ahead, records carry its time and are kept longer (docs/cluster.md, "Clocks").
                let latest = lifetime.committed + 2 * history.clocks_set + history.clocks_ran + CLOCKS;
                let is_ahead = history.clocks_jumped && created > latest;
                let aging = if is_ahead { created } else { lifetime.committed };
                let known = Known { made, seen: NEVER, lifetime, aging, partition, splits };
                records.insert(record.sequence_number.clone(), known);
            }
        }
    }
    for reading in &history.readings {
        let records = known.entry((&reading.arn, &reading.shard)).or_default();
        for (seen, record) in &reading.records {
            records.entry(record.sequence_number.clone()).and_modify(|it| it.seen = it.seen.min(*seen));
        }
    }
    known
}

/// The earliest time at which a record may be trimmed.
fn earliest(history: &History, known: &Known, table: &TableStory) -> Micros {
    table.kept_until(known.made, 2 * history.clocks_set + CLOCKS)
}

/// When a record is old enough to go by the retention of a period.
fn due(known: &Known, period: &Period) -> Micros {
    (known.aging + period.retention).max(period.from)
}

/// How long trimming may take once a record is due and nothing hinders it.
fn delay_max(history: &History, known: &Known, retention: Micros, is_unmeasured: bool) -> Micros {
    let look = (retention / 20).clamp(1_000_000, LOOK_MAX);
    // A partition waits until the catalog knows that its parent is trimmed. The trimmer has a tick of a second.
    let rounds = (1 + known.splits) * (2_000_000 + 10 * history.heartbeat);
    // A record carries the time of one clock, and the trimmer allows for the clock that is furthest from its own.
    let clocks = history.clocks_ran + CLOCKS + if is_unmeasured { UNMEASURED } else { 0 };
    let late = (rounds + clocks + 3 * history.archive_interval).min(LATE);
    look + late + 2 * history.clocks_set + history.clocks_ran
}

/// A time at which a record was still there, although its partition had had enough time to trim it. `went`: when it did go.
fn overdue_at(history: &History, known: &Known, went: Micros, period: &Period) -> Option<Micros> {
    // The last moment at which it was there under this retention.
    let last = went.min(history.ended).min(period.until);
    let unhindered = history.trimming.unhindered.get(&known.partition)?;
    unhindered.iter().find_map(|(from, until)| {
        let start = due(known, period).max(from + RECOVERY_HEARTBEATS * history.heartbeat);
        let measured = start + delay_max(history, known, period.retention, false);
        let is_unmeasured =
            history.trimming.unmeasured_clocks.iter().any(|(from, to)| *from < measured && start < *to);
        let deadline = start + delay_max(history, known, period.retention, is_unmeasured);
        (deadline < last.min(*until)).then_some(deadline)
    })
}

/// Whether there was no fault in a period, nor so shortly before it that trimming may still be held up.
fn is_calm(history: &History, (since, until): (Micros, Micros), delay_max: Micros) -> bool {
    history.disturbed.iter().all(|(from, to)| *to < since.saturating_sub(3 * delay_max) || *from > until)
}

/// Checks when a record was trimmed, by the oracle. Returns the number of bounds judged.
fn lived(history: &History, known: &Known, table: &TableStory, longest: &[Period]) -> Result<u64, String> {
    let Lifetime { committed, trimmed, .. } = known.lifetime;
    let earliest = earliest(history, known, table);
    let kept = || {
        format!(
            "was committed at {}, and is to be kept until {}",
            show::time(committed),
            show::time(earliest)
        )
    };
    if trimmed < earliest {
        return Err(format!("{}, but was trimmed at {}", kept(), show::time(trimmed)));
    }
    if let Some(at) = longest.iter().find_map(|period| overdue_at(history, known, trimmed, period)) {
        return Err(format!("{}, but was still there at {}", kept(), show::time(at)));
    }
    Ok(u64::from(trimmed != NEVER))
}

/// Checks that no function or consumer has kept a record for too long.
fn was_removed(history: &History, known: &Known, longest: &[Period]) -> Result<(), String> {
    match longest.iter().find_map(|period| overdue_at(history, known, known.lifetime.removed, period)) {
        Some(at) => Err(format!("was still kept for its readers at {}", show::time(at))),
        None => Ok(()),
    }
}

/// Checks that a receiver could get each record, made while it existed, for as long as its table's backlog lasts. Returns how many
/// it got after they were trimmed for other readers.
fn kept_unread(
    history: &History,
    receiver: &Receiver,
    known: &BTreeMap<(&str, &str), Records>,
) -> Result<u64, String> {
    let mut arrivals = BTreeMap::new();
    for receipt in &receiver.receipts {
        for record in &receipt.records[..receipt.done] {
            let arrived = arrivals.entry((record.arn.as_str(), &record.number)).or_insert(receipt.at);
            *arrived = receipt.at.min(*arrived);
        }
    }
    let created = receiver.created.map_or(NEVER, |(_, created)| created);
    let mut outlived = 0;
    for delivered::Place { stream, shard, record, .. } in delivered::owed(history, receiver) {
        let Known { made, lifetime, .. } =
            known[&(stream.arn.as_str(), shard.id.as_str())][&record.sequence_number];
        let arrived = arrivals.get(&(stream.arn.as_str(), &record.sequence_number)).copied().unwrap_or(NEVER);
        outlived += u64::from(lifetime.trimmed < arrived && arrived <= lifetime.removed && arrived != NEVER);
        let earliest =
            history.tables[receiver.table].kept_unread_until(made, 2 * history.clocks_set + CLOCKS);
        if created <= made && lifetime.removed < arrived.min(earliest) {
            return Err(format!(
                "{} is to be kept for it until {}, but was trimmed unread at {}",
                show::record(record),
                show::time(earliest),
                show::time(lifetime.removed)
            ));
        }
    }
    Ok(outlived)
}

/// Checks that the records were old which a trigger gave up for their age. Returns their number.
fn expired(history: &History, receiver: &Receiver, table: &TableStory) -> Result<u64, String> {
    let expired: BTreeMap<_, _> =
        receiver.expired.iter().rev().map(|(at, it)| ((it.arn.as_str(), &it.number), *at)).collect();
    for stream in &table.streams {
        for record in stream.shards.iter().flat_map(|shard| &shard.records) {
            let Some(at) = expired.get(&(stream.arn.as_str(), &record.sequence_number)) else { continue };
            // It compares the record's time with its own node's clock.
            let created = record.created_ms.saturating_sub(EPOCH_MS) * 1_000;
            let earliest =
                table.kept_unread_until(created, 2 * history.clocks_set + history.clocks_ran + CLOCKS);
            if *at < earliest {
                let at = show::time(*at);
                let earliest = show::time(earliest);
                return Err(format!(
                    "{} was given up at {at}, but is kept until {earliest}",
                    show::record(record)
                ));
            }
        }
    }
    Ok(expired.len() as u64)
}

/// Checks that records missing from a glance were old enough to be trimmed, and that none was skipped silently. Returns
/// the number of facts judged.
fn early(history: &History, glance: &Glance, records: &Records, table: &TableStory) -> Result<u64, String> {
    let missing: Vec<_> = match (&glance.place, &glance.found) {
        (Place::Horizon, Found::Page(Some(first))) => records.range(..first).collect(),
        // Records made after the request may be missing.
        (Place::Horizon, Found::Page(None) | Found::Gone) => {
            records.iter().filter(|(_, known)| known.seen < glance.asked).collect()
        }
        (Place::At(number) | Place::After(number), Found::Gone) => records.range(number..=number).collect(),
        (Place::After(number), Found::Page(first)) => {
            let behind = records.range((Bound::Excluded(number), Bound::Unbounded));
            let shown = |number| first.as_ref().is_some_and(|first| number >= first);
            let passed =
                behind.take_while(|(number, _)| !shown(*number)).find(|(_, known)| known.seen < glance.asked);
            if let Some((passed, _)) = passed {
                return Err(format!(
                    "{glance:?} passes over record {passed}, and does not say that it is gone"
                ));
            }
            return Ok(1);
        }
        (Place::At(number), Found::Page(first)) => {
            if first.as_ref() != Some(number) {
                return Err(format!(
                    "{glance:?} did not show the record it was asked for, nor said that it is gone"
                ));
            }
            return Ok(1);
        }
    };
    for (number, known) in &missing {
        let earliest = earliest(history, known, table);
        if glance.answered < earliest {
            return Err(format!(
                "{glance:?} did not show record {}, made at {} and to be kept until {}",
                number,
                show::time(known.made),
                show::time(earliest)
            ));
        }
    }
    Ok(missing.len() as u64)
}

/// Checks that the first record of a glance was not overdue for trimming. Returns the number of records judged.
fn late(history: &History, glance: &Glance, records: &Records, longest: &[Period]) -> Result<u64, String> {
    let Found::Page(Some(first)) = &glance.found else { return Ok(0) };
    let period = longest.iter().find(|it| it.from <= glance.asked && glance.answered <= it.until);
    let Some((known, period)) = records.get(first).zip(period) else { return Ok(0) };
    let delay_max = delay_max(history, known, period.retention, true);
    if !is_calm(history, (glance.asked, glance.answered), delay_max) {
        return Ok(0);
    }
    if glance.asked > due(known, period) + delay_max {
        return Err(format!(
            "{glance:?} shows record {}, which was committed at {}, and is to be kept for {}",
            first,
            show::time(known.lifetime.committed),
            show::time(period.retention)
        ));
    }
    Ok(1)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        history::{Began, Receipt, Received, RetentionChange},
        invariants::sample,
    };

    const SECOND: Micros = 1_000_000;

    /// Records at 1 s and 100 s, kept for 1000 s.
    fn history(glances: Vec<(Place, Found, Micros)>) -> History {
        let mut history = sample::history(sample::BOTH);
        history.tables[0].retention_ms = 1_000_000;
        history.trimming.unhindered.insert(0, vec![(0, NEVER)]);
        history.versions(&[Some(sample::item(1)), Some(sample::item(2))]);
        history.put(SECOND, SECOND + 1, sample::DONE);
        history.put(100 * SECOND, 100 * SECOND + 1, sample::DONE);
        let reading = history.reading(Began::Horizon, 0, 2);
        for (seen, second) in reading.records.iter_mut().zip([2, 101]) {
            seen.0 = second * SECOND;
        }
        history.glances = glances
            .into_iter()
            .map(|(place, found, asked)| {
                let (arn, shard) = ("a0".to_owned(), "s0".to_owned());
                Glance { arn, shard, place, asked, answered: asked + SECOND, found }
            })
            .collect();
        history
    }

    fn number(number: u64) -> SequenceNumber {
        sample::sequence(10 * number)
    }

    fn verdict(place: Place, found: Found, second: Micros) -> Result<(), Violation> {
        check(&history(vec![(place, found, second * SECOND)]), &mut Marks::default())
    }

    #[test]
    fn what_is_young_is_there() {
        verdict(Place::At(number(1)), Found::Page(Some(number(1))), 500).expect("it is there");
        verdict(Place::Horizon, Found::Page(Some(number(1))), 500).expect("it is there");
        for found in [Found::Gone, Found::Page(None), Found::Page(Some(number(2)))] {
            verdict(Place::At(number(1)), found, 500).expect_err("it is young");
        }
        for found in [Found::Gone, Found::Page(None), Found::Page(Some(number(2)))] {
            verdict(Place::Horizon, found, 500).expect_err("it is young");
        }
    }

    #[test]
    fn what_is_old_goes_and_is_refused() {
        verdict(Place::At(number(1)), Found::Gone, 1_005).expect("it is old");
        verdict(Place::Horizon, Found::Page(Some(number(2))), 1_005).expect("the first is old");
        verdict(Place::Horizon, Found::Gone, 1_005).expect_err("the second is young");
        verdict(Place::At(number(1)), Found::Page(Some(number(2))), 1_005).expect_err("it is passed over");
        verdict(Place::At(number(1)), Found::Page(None), 5_000).expect_err("an empty page is no refusal");
    }

    #[test]
    fn nothing_is_passed_over() {
        verdict(Place::After(number(1)), Found::Page(Some(number(2))), 500).expect("it is the next");
        verdict(Place::After(number(1)), Found::Gone, 1_005).expect("it is old");
        verdict(Place::After(number(1)), Found::Gone, 500).expect_err("it is young");
        verdict(Place::After(number(0)), Found::Page(Some(number(2))), 1_005).expect_err("one between them");
        verdict(Place::After(number(1)), Found::Page(None), 5_000).expect_err("one behind it");
    }

    #[test]
    fn what_is_much_too_old_is_not_there() {
        let shown = (Place::Horizon, Found::Page(Some(number(1))), 2_000 * SECOND);
        let mut history = history(vec![shown]);
        check(&history, &mut Marks::default()).expect_err("it should be gone for long");
        history.disturbed = vec![(1_900 * SECOND, 1_950 * SECOND)];
        check(&history, &mut Marks::default()).expect("something held it up");
        history.disturbed = vec![(100 * SECOND, 150 * SECOND)];
        check(&history, &mut Marks::default()).expect_err("that was long ago");
    }

    #[test]
    fn every_record_goes_in_its_time_though_nobody_looks() {
        let verdict = |second: Micros, change: fn(&mut History)| {
            let mut history = History { ended: 2_000 * SECOND, ..history(Vec::new()) };
            history.records().pop();
            history.trim(0, second.saturating_mul(SECOND));
            change(&mut history);
            check(&history, &mut Marks::default()).map_err(|violation| violation.what)
        };
        assert_eq!(verdict(1_050, |_| {}), Ok(()));
        assert!(verdict(990, |_| {}).expect_err("too early").contains("but was trimmed at"));
        for second in [1_060, NEVER] {
            assert!(verdict(second, |_| {}).expect_err("too late").contains("but was still there"));
        }
        let with_trigger: fn(&mut History) =
            |history| history.receivers.push(Receiver { is_function: true, ..Receiver::default() });
        assert_eq!(verdict(1_100, with_trigger), Ok(()));
        let with_fault: fn(&mut History) = |history| history.disturbed.push((900 * SECOND, 1_200 * SECOND));
        assert!(verdict(1_100, with_fault).is_err(), "a fault alone is no reason to pause");
        let with_pause: fn(&mut History) = |history| {
            history.trimming.unhindered.insert(0, vec![(0, 900 * SECOND), (1_200 * SECOND, NEVER)]);
        };
        assert_eq!(verdict(1_250, with_pause), Ok(()));
        assert!(verdict(1_260, with_pause).is_err(), "the pause is over");
        let with_stranger: fn(&mut History) = |history| history.trimming.unmeasured_clocks.push((0, NEVER));
        assert_eq!(verdict(1_060, with_stranger), Ok(()));
    }

    #[test]
    fn an_unread_record_is_kept_for_the_backlog_and_no_longer() {
        let holds = |removed: Micros, arrived: Option<Micros>| {
            let mut history = History { ended: 9_000 * SECOND, ..history(Vec::new()) };
            history.records().pop();
            history.tables[0].backlog_ms = Some(3_000_000);
            history.trim(0, 1_010 * SECOND);
            history.lifetimes.values_mut().for_each(|life| life.removed = removed * SECOND);
            let records = vec![Received { arn: "a0".to_owned(), key: sample::KEY, number: number(1) }];
            let receipt = arrived.map(|at| Receipt {
                at: at * SECOND,
                ended: at * SECOND,
                records,
                done: 1,
                batch: None,
            });
            let receipts = receipt.into_iter().collect();
            history.receivers.push(Receiver { created: Some((0, 0)), receipts, ..Receiver::default() });
            check(&history, &mut Marks::default()).is_ok()
        };
        assert_eq!([1_010, 2_900, 3_010, 5_000].map(|at| holds(at, None)), [false, false, true, false]);
        assert_eq!([1_500, 2_500].map(|at| holds(2_000, Some(at))), [true, false]);
    }

    #[test]
    fn a_new_retention_holds_once_it_is_acknowledged() {
        let holds = |trimmed: Micros, (asked, answered): (Micros, Micros), retention_s: u64| {
            let mut history = History { ended: 9_000 * SECOND, ..history(Vec::new()) };
            history.records().pop();
            history.trim(0, trimmed * SECOND);
            history.tables[0].retention_change = Some(RetentionChange {
                asked: asked * SECOND,
                answered: answered.saturating_mul(SECOND),
                retention_ms: retention_s * 1_000,
                begins_archive: false,
            });
            check(&history, &mut Marks::default()).is_ok()
        };
        let raised =
            |asked_and_answered| [1_010, 3_010, 5_000].map(|at| holds(at, asked_and_answered, 3_000));
        assert_eq!(raised((500, 501)), [false, true, false]);
        assert_eq!(raised((500, 1_005)), [true, true, false]);
        assert_eq!(raised((500, NEVER)), [true, true, true]);
        assert_eq!(raised((2_000, 2_001)), [true, false, false]);
        assert_eq!([499, 510, 700].map(|at| holds(at, (500, 501), 100)), [false, true, false]);
    }

    #[test]
    fn a_trigger_gives_up_only_old_records_for_their_age() {
        let holds = |second: Micros| {
            let mut history = history(Vec::new());
            let record = Received { arn: "a0".to_owned(), key: sample::KEY, number: number(1) };
            history
                .receivers
                .push(Receiver { expired: vec![(second * SECOND, record)], ..Receiver::default() });
            check(&history, &mut Marks::default()).is_ok()
        };
        assert_eq!([900, 1_005].map(holds), [false, true]);
    }

    #[test]
    fn clocks_that_were_set_excuse_so_much() {
        let mut history = history(vec![(Place::At(number(1)), Found::Gone, 990 * SECOND)]);
        check(&history, &mut Marks::default()).expect_err("it is young");
        history.clocks_set = 6 * SECOND;
        check(&history, &mut Marks::default()).expect("a clock was wrong");
    }
}
