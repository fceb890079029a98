//! Ids and positions belong to one history, also if a recovery or restored disks have lost acknowledged changes.
//!
//! - An event id, a sequence number and a batch name never stand for two different things.
//! - A reader whose last record was lost gets an error. Otherwise it would skip the changes that took the lost places.
//! - A reader whose last record has survived goes on with the next record. Only an iterator or a consumer's position may be
//!   refused then, because it may have passed lost entries that had no records, or are in another shard.
//! - No position from before the disks' snapshots is refused, whatever restarts and failovers follow.
//! - The survivor of a recovery cannot know whether the others have committed the one entry that it led, but could not commit, or
//!   another entry at that index. So that entry's records get new numbers, and their old numbers must be refused.
//! - The function gets every record that the stream has in the end.

use std::collections::{BTreeMap, BTreeSet};

use watertable_core::stream::SequenceNumber;

use super::judge;
use crate::{
    history::{Bookmark, Chronicle, History, Resumed, Sighting, Way},
    verdict::{Marks, Violation},
};

/// Judges a run.
pub fn check(history: &History, marks: &mut Marks) -> Result<(), Violation> {
    let chronicle = &history.chronicle;
    for bookmark in &chronicle.bookmarks {
        let is_refused = bookmark.resumed == Resumed::Refused;
        marks.hit(if is_refused {
            "path: a lost position was refused"
        } else {
            "path: a surviving position was accepted"
        });
    }
    judge("one_history", marks, |judged| {
        *judged += (chronicle.sightings.len() + chronicle.batches.len() + chronicle.bookmarks.len()) as u64;
        names_are_unique(chronicle)?;
        renumbers_one_entry_at_most(chronicle)?;
        chronicle.bookmarks.iter().try_for_each(|bookmark| resumes_truly(&chronicle.survivors, bookmark))?;
        keeps_old_positions(chronicle)?;
        function_has_all(chronicle)
    })
}

fn delivered(chronicle: &Chronicle) -> impl Iterator<Item = &Sighting> {
    chronicle.batches.iter().flat_map(|(_, records)| records)
}

fn names_are_unique(chronicle: &Chronicle) -> Result<(), String> {
    let read = || chronicle.sightings.iter().chain(&chronicle.survivors);
    let mut writes = BTreeMap::new();
    for Sighting { event_id, write, .. } in read().chain(delivered(chronicle)) {
        if let Some(other) = writes.insert(event_id, write).filter(|other| *other != write) {
            return Err(format!("the writes {other} and {write} have the same event id {event_id}"));
        }
    }
    let mut ids = BTreeMap::new();
    for Sighting { shard, sequence_number, event_id, .. } in read() {
        if let Some(other) = ids.insert((shard, sequence_number), event_id).filter(|other| *other != event_id)
        {
            return Err(format!(
                "the number {sequence_number} of {shard} has had the event ids {other} and {event_id}"
            ));
        }
    }
    let mut batches = BTreeMap::new();
    for (name, records) in &chronicle.batches {
        if batches.insert(name, records).is_some_and(|other| other != records) {
            return Err(format!("two batches with different records have the name {name}"));
        }
    }
    Ok(())
}

/// In each shard, the surviving records that were read under another number are all of one log entry.
fn renumbers_one_entry_at_most(chronicle: &Chronicle) -> Result<(), String> {
    let survivors: BTreeMap<&String, &Sighting> =
        chronicle.survivors.iter().map(|record| (&record.event_id, record)).collect();
    let mut renumbered_entries = BTreeMap::new();
    for sighting in &chronicle.sightings {
        let Some(survivor) = survivors.get(&sighting.event_id) else { continue };
        if survivor.sequence_number == sighting.sequence_number {
            continue;
        }
        let number = sighting.sequence_number.as_str();
        let index =
            SequenceNumber::parse(number).ok_or_else(|| format!("{number} is no sequence number"))?.index;
        if renumbered_entries.insert(&survivor.shard, index).is_some_and(|other| other != index) {
            return Err(format!(
                "records of several entries of {} have got new numbers, {number} among them",
                survivor.shard
            ));
        }
    }
    Ok(())
}

fn resumes_truly(
    survivors: &[Sighting],
    Bookmark { last, way, resumed, .. }: &Bookmark,
) -> Result<(), String> {
    let mut rest = survivors
        .iter()
        .filter(|record| record.shard == last.shard)
        .skip_while(|record| record.event_id != last.event_id);
    let has_survived = rest.next().is_some_and(|record| record.sequence_number == last.sequence_number);
    let next = rest.next().map(|record| record.event_id.clone());
    let is_right = match resumed {
        Resumed::Refused => !has_survived || matches!(way, Way::Iterator | Way::Consumer),
        Resumed::Continued(first) => has_survived && *first == next,
    };
    if is_right {
        return Ok(());
    }
    let fate =
        if has_survived { format!("has survived, followed by {next:?}") } else { "was lost".to_owned() };
    Err(format!(
        "record {} {fate}, but a reader that went on after it by {way:?} got {resumed:?}",
        last.sequence_number
    ))
}

fn keeps_old_positions(chronicle: &Chronicle) -> Result<(), String> {
    let is_wrong = |it: &&Bookmark| it.saved < chronicle.kept_until && it.resumed == Resumed::Refused;
    match chronicle.bookmarks.iter().find(is_wrong) {
        Some(Bookmark { last, way, .. }) => Err(format!(
            "the position after record {} is older than the snapshots, but was refused by {way:?}",
            last.sequence_number
        )),
        None => Ok(()),
    }
}

fn function_has_all(chronicle: &Chronicle) -> Result<(), String> {
    let ids: BTreeSet<&String> = delivered(chronicle).map(|record| &record.event_id).collect();
    match chronicle.survivors.iter().find(|record| !ids.contains(&record.event_id)) {
        Some(record) => Err(format!("the function never got record {}", record.sequence_number)),
        None => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use watertable_core::{model::id::GroupId, stream::Numbering};

    use super::super::sample::{fails, passes, sighting};
    use super::*;

    const NAME: &str = "one_history";

    /// Write 2 was lost, and write 3 was made after the recovery.
    fn run(change: impl FnOnce(&mut Chronicle)) -> History {
        let mut chronicle = Chronicle {
            sightings: vec![sighting(1), sighting(2)],
            batches: vec![
                ("a".to_owned(), vec![sighting(1), sighting(2)]),
                ("b".to_owned(), vec![sighting(3)]),
            ],
            survivors: vec![sighting(1), sighting(3)],
            ..Chronicle::default()
        };
        change(&mut chronicle);
        History { chronicle, ..History::default() }
    }

    fn resuming(last: u64, way: Way, resumed: Resumed) -> History {
        run(|chronicle| chronicle.bookmarks.push(Bookmark { last: sighting(last), saved: 5, way, resumed }))
    }

    #[test]
    fn no_name_is_given_out_twice() {
        passes(check, NAME, &run(|_| {}));
        fails(
            check,
            NAME,
            &run(|chronicle| chronicle.survivors[1].event_id = sighting(2).event_id),
            "same event id",
        );
        let same_number =
            run(|chronicle| chronicle.survivors[1].sequence_number = sighting(2).sequence_number);
        fails(check, NAME, &same_number, "has had the event ids");
        fails(check, NAME, &run(|chronicle| chronicle.batches[1].0 = "a".to_owned()), "have the name a");
    }

    #[test]
    fn only_a_lost_position_is_refused() {
        let third = || Resumed::Continued(Some(sighting(3).event_id));
        passes(check, NAME, &resuming(2, Way::Subscription, Resumed::Refused));
        passes(check, NAME, &resuming(1, Way::Iterator, Resumed::Refused));
        passes(check, NAME, &resuming(1, Way::SequenceNumber, third()));
        fails(check, NAME, &resuming(2, Way::Iterator, third()), "was lost");
        fails(check, NAME, &resuming(1, Way::SequenceNumber, Resumed::Refused), "has survived");
        fails(check, NAME, &resuming(1, Way::Iterator, Resumed::Continued(None)), "has survived");
    }

    #[test]
    fn no_position_from_before_the_snapshots_is_refused() {
        let refused = |kept_until| {
            let mut history = resuming(1, Way::Consumer, Resumed::Refused);
            history.chronicle.kept_until = kept_until;
            history
        };
        passes(check, NAME, &refused(5));
        fails(check, NAME, &refused(6), "older than the snapshots");
    }

    #[test]
    fn only_one_entry_gets_new_numbers_and_its_old_numbers_are_refused() {
        let numbering = Numbering::new(GroupId(1), 0);
        let before = |write: u64| {
            let digits = numbering.number(write, 0).to_string();
            Sighting { sequence_number: watertable_client::SequenceNumber::new(digits), ..sighting(write) }
        };
        let renumbered = |resumed| {
            run(|chronicle| {
                chronicle.sightings = vec![before(1)];
                chronicle.bookmarks.push(Bookmark {
                    last: before(1),
                    saved: 5,
                    way: Way::SequenceNumber,
                    resumed,
                });
            })
        };
        passes(check, NAME, &renumbered(Resumed::Refused));
        fails(check, NAME, &renumbered(Resumed::Continued(Some(sighting(3).event_id))), "was lost");
        fails(
            check,
            NAME,
            &run(|chronicle| chronicle.sightings = vec![before(1), before(3)]),
            "several entries",
        );
    }

    #[test]
    fn the_function_gets_what_follows_the_recovery() {
        fails(check, NAME, &run(|chronicle| drop(chronicle.batches.pop())), "never got");
    }
}
