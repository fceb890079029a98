//! Every record of a table is delivered at least once to each receiver (a function or a consumer). Of one key, a record
//! comes only after the one before it is done with. Nothing is delivered that was never logged.
//!
//! From AWS, "How Lambda processes records from stream and queue-based event sources": a failed batch holds up its keys
//! until it succeeds or is given up. A given-up record is done with once it has reached the trigger's on-failure
//! target. A consumer's record is done with when it arrives: it comes again unless it is acknowledged, and what has not
//! arrived cannot be acknowledged.
//!
//! A receiver is owed the streams that were on when it certainly existed, and later ones. In earlier streams only the
//! order is judged, from the first delivered record on.
//!
//! A record may be left out if it was trimmed before the receiver existed, or if the receiver is told of a loss after the
//! record was trimmed. A consumer must be told before it gets the key's next record, a function's owner at any time.

use std::collections::{BTreeMap, BTreeSet};

use watertable_client::{Record, SequenceNumber};

use super::judge;
use crate::{
    history::{History, Key, Micros, NEVER, Receipt, Received, Receiver, StreamStory, show},
    verdict::{Marks, Violation},
};

/// A record, with the ARN of its stream.
type Place<'a> = (&'a str, &'a Record);

/// The records of a table by key, in order.
type Logged<'a> = BTreeMap<Key, Vec<Place<'a>>>;

/// Judges a run.
pub fn check(history: &History, marks: &mut Marks) -> Result<(), Violation> {
    judge("delivered", marks, |judged| {
        for receiver in &history.receivers {
            let logged = logged(history, receiver);
            *judged += receiver.receipts.iter().map(|receipt| receipt.records.len() as u64).sum::<u64>();
            in_order(history, &logged, receiver).map_err(|why| format!("{}: {why}", receiver.name))?;
        }
        missing(history).map_or(Ok(()), Err)
    })
}

/// The records that a receiver is owed, with their streams and keys.
pub fn owed<'a>(
    history: &'a History,
    receiver: &'a Receiver,
) -> impl Iterator<Item = (&'a StreamStory, Key, &'a Record)> {
    let created = receiver.created.map_or(NEVER, |(_, created)| created);
    let streams = history.tables[receiver.table].streams.iter().filter(move |stream| stream.off.0 > created);
    streams.flat_map(move |stream| {
        let records = stream.shards.iter().flat_map(|shard| &shard.records);
        let kept = records.filter(move |record| !history.is_trimmed(record, created));
        kept.filter_map(move |record| Some((stream, Key::of(receiver.table, &record.keys)?, record)))
    })
}

/// Whether a batch or a report has told of a loss after a record was trimmed, and not after `until`.
pub fn is_told_of_loss(history: &History, receiver: &Receiver, record: &Record, until: Micros) -> bool {
    let reports = receiver.reports.iter().filter(|report| report.has_lost).map(|report| report.answered);
    receiver.gaps.iter().copied().chain(reports).any(|told| told <= until && history.is_trimmed(record, told))
}

/// Describes a record that a receiver is owed but has not got; `None`: there is no such record.
pub fn missing(history: &History) -> Option<String> {
    history.receivers.iter().find_map(|receiver| {
        let done: BTreeSet<(Key, &str, &SequenceNumber)> = receiver
            .receipts
            .iter()
            .flat_map(|receipt| &receipt.records[..receipt.done])
            .map(|record| (record.key, record.arn.as_str(), &record.number))
            .collect();
        let (stream, _, record) = owed(history, receiver).find(|(stream, key, record)| {
            !done.contains(&(*key, stream.arn.as_str(), &record.sequence_number))
                && !is_told_of_loss(history, receiver, record, NEVER)
        })?;
        Some(format!("{} was not given {} of {}", receiver.name, show::record(record), stream.arn))
    })
}

fn logged<'a>(history: &'a History, receiver: &Receiver) -> Logged<'a> {
    let mut logged = Logged::new();
    for stream in &history.tables[receiver.table].streams {
        for shard in &stream.shards {
            for record in &shard.records {
                let Some(key) = Key::of(receiver.table, &record.keys) else { continue };
                logged.entry(key).or_default().push((stream.arn.as_str(), record));
            }
        }
    }
    logged
}

fn in_order(history: &History, logged: &Logged, receiver: &Receiver) -> Result<(), String> {
    // When each record was done with for the first time.
    let mut done: BTreeMap<(Key, usize), Micros> = BTreeMap::new();
    let mut first: BTreeMap<Key, usize> = BTreeMap::new();
    let places = |receipt: &Receipt| {
        receipt.records.iter().map(|record| at(logged, record)).collect::<Result<Vec<_>, String>>()
    };
    let mut all = Vec::new();
    for receipt in &receiver.receipts {
        let places = places(receipt)?;
        for (record, place) in receipt.records.iter().zip(&places) {
            let first = first.entry(record.key).or_insert(*place);
            *first = (*first).min(*place);
        }
        for (record, place) in receipt.records.iter().zip(&places).take(receipt.done) {
            let ended = done.entry((record.key, *place)).or_insert(receipt.ended);
            *ended = receipt.ended.min(*ended);
        }
        all.push((receipt, places));
    }
    for (receipt, places) in &all {
        let mut before: BTreeMap<Key, usize> = BTreeMap::new();
        let is_excused = |(_, record): &Place| match receiver.is_function {
            true => is_told_of_loss(history, receiver, record, NEVER),
            false => {
                receiver.gaps.iter().any(|told| *told <= receipt.at && history.is_trimmed(record, *told))
            }
        };
        for (record, place) in receipt.records.iter().zip(places) {
            let chain = &logged[&record.key];
            if let Some(here) = before.insert(record.key, *place) {
                if here >= *place || !chain[here + 1..*place].iter().all(is_excused) {
                    return Err(format!(
                        "{} did not follow the record before it in one delivery",
                        tell(record)
                    ));
                }
                continue;
            }
            // Whether records are missing before the first delivered one is judged by `missing`.
            if *place == first[&record.key] {
                continue;
            }
            let is_done = done.get(&(record.key, place - 1)).is_some_and(|ended| *ended <= receipt.at);
            if !is_done && !is_excused(&chain[place - 1]) {
                let (_, earlier) = chain[place - 1];
                let came = show::time(receipt.at);
                return Err(format!(
                    "{} came at {came} before {} was done with",
                    tell(record),
                    earlier.sequence_number
                ));
            }
        }
    }
    Ok(())
}

/// The index of a record among those of its key. Errors: it was never logged.
fn at(logged: &Logged, record: &Received) -> Result<usize, String> {
    let is_it = |(arn, logged): &Place| logged.sequence_number == record.number && *arn == record.arn;
    let places = logged.get(&record.key);
    let place = places.and_then(|places| places.iter().position(is_it));
    place.ok_or_else(|| format!("{} was never logged", tell(record)))
}

fn tell(record: &Received) -> String {
    format!("record {} of k{}/{}", record.number, record.key.id, record.key.at)
}

#[cfg(test)]
mod tests {
    use super::super::sample::{BOTH, DONE, KEY, fails, history, item, passes, sequence};
    use super::*;

    const NAME: &str = "delivered";

    /// Three puts whose records came in these receipts: (at, ended), numbers of the puts, how many were done with.
    fn run(receipts: &[((Micros, Micros), &[u64], usize)]) -> History {
        let mut history = history(BOTH);
        for number in 1..=3 {
            history.put(number * 10, number * 10 + 1, DONE);
        }
        history.versions(&[1, 2, 3].map(|number| Some(item(number))));
        let receipts = receipts.iter().map(|((at, ended), numbers, done)| {
            let place =
                |number: &u64| Received { arn: "a0".to_owned(), key: KEY, number: sequence(number * 10) };
            let records = numbers.iter().map(place).collect();
            Receipt { at: *at, ended: *ended, records, done: *done, batch: None }
        });
        let (name, created) = ("f".to_owned(), Some((0, 1)));
        history.receivers.push(Receiver {
            name,
            table: 0,
            created,
            receipts: receipts.collect(),
            ..Receiver::default()
        });
        history
    }

    #[test]
    fn whole_deliveries_pass() {
        passes(check, NAME, &run(&[((40, 41), &[1, 2, 3], 3)]));
        passes(check, NAME, &run(&[((40, 41), &[1, 2], 0), ((42, 43), &[1], 1), ((44, 45), &[2, 3], 2)]));
        passes(
            check,
            NAME,
            &run(&[((40, 41), &[1, 2, 3], 1), ((42, 43), &[2, 3], 2), ((44, 45), &[1, 2], 2)]),
        );
    }

    #[test]
    fn what_is_skipped_is_reported() {
        fails(check, NAME, &run(&[((40, 41), &[1], 1), ((42, 43), &[3], 1)]), "before 000000000000000000020");
        fails(check, NAME, &run(&[((40, 41), &[1, 3], 2)]), "did not follow the record before it");
        fails(check, NAME, &run(&[((40, 41), &[1, 2], 2)]), "f was not given");
        fails(check, NAME, &run(&[((40, 41), &[2, 3], 2)]), "f was not given");
        fails(check, NAME, &run(&[((40, 41), &[1, 2, 3], 2)]), "f was not given");
    }

    #[test]
    fn what_comes_too_early_is_reported() {
        let early = [((40, 50), &[1][..], 1), ((45, 46), &[2, 3][..], 2)];
        fails(check, NAME, &run(&early), "before 000000000000000000010 was done with");
        let failed = [((40, 41), &[1][..], 0), ((45, 46), &[2, 3][..], 2), ((47, 48), &[1][..], 1)];
        fails(check, NAME, &run(&failed), "before 000000000000000000010 was done with");
    }

    #[test]
    fn a_trimmed_record_is_left_out_only_with_notice() {
        let mut history = run(&[((40, 41), &[1], 1), ((60, 61), &[3], 1)]);
        history.trim(1, 50);
        for told in [49, 61] {
            history.receivers[0].gaps = vec![told];
            fails(check, NAME, &history, "before 000000000000000000020");
        }
        history.receivers[0].is_function = true;
        passes(check, NAME, &history);
        (history.receivers[0].is_function, history.receivers[0].gaps) = (false, vec![60]);
        passes(check, NAME, &history);
    }

    #[test]
    fn what_was_never_logged_is_reported() {
        fails(check, NAME, &run(&[((40, 41), &[1, 2, 3, 4], 4)]), "was never logged");
    }

    #[test]
    fn who_was_never_there_for_certain_is_owed_nothing() {
        let mut history = run(&[((40, 41), &[2], 1)]);
        history.receivers[0].created = None;
        passes(check, NAME, &history);
    }
}
