//! Every record of a table is delivered at least once to each receiver (a function or a consumer). Of one key, a record
//! comes only after the one before it is done with. Nothing is delivered that was never logged.
//!
//! From AWS, "How Lambda processes records from stream and queue-based event sources": a failed batch holds up its keys
//! until it succeeds or is given up. A given-up record is done with once it has reached the trigger's on-failure
//! target. A consumer's record is done with when it arrives: it comes again unless it is acknowledged, and what has not
//! arrived cannot be acknowledged. A record whose handler fails is not done with.
//!
//! A receiver is owed the streams that were on when it certainly existed, and later ones. In earlier streams only the
//! order is judged, from the first delivered record on.
//!
//! A record may be left out if it was trimmed before the receiver existed, or if the receiver is told of a loss in the record's
//! own shard after the record was trimmed. A consumer must be told by a batch before it gets the key's next record. A function's
//! owner may be told at any time: by a gap in the trigger's description, or by the time of its last loss together with a line in
//! a node's log that names the partition. Only for a stream that has disappeared is a notice without its shard enough.

use std::collections::{BTreeMap, BTreeSet};

use watertable_client::{Record, SequenceNumber};

use super::judge;
use crate::{
    history::{
        History, Key, Micros, NEVER, Notice, Receipt, Received, Receiver, ShardStory, StreamStory, show,
    },
    verdict::{Marks, Violation},
};

/// A record, and where it is.
#[derive(Clone, Copy)]
pub struct Place<'a> {
    pub stream: &'a StreamStory,
    pub shard: &'a ShardStory,
    pub key: Key,
    pub record: &'a Record,
}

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

/// All records of a receiver's table, oldest first for each key.
fn places<'a>(history: &'a History, receiver: &Receiver) -> impl Iterator<Item = Place<'a>> + use<'a> {
    let table = receiver.table;
    let shards = history.tables[table]
        .streams
        .iter()
        .flat_map(|stream| stream.shards.iter().map(move |shard| (stream, shard)));
    shards.flat_map(move |(stream, shard)| {
        let place = move |record: &'a Record| {
            Some(Place { stream, shard, key: Key::of(table, &record.keys)?, record })
        };
        shard.records.iter().filter_map(place)
    })
}

/// The records that a receiver is owed.
pub fn owed<'a>(history: &'a History, receiver: &Receiver) -> impl Iterator<Item = Place<'a>> + use<'a> {
    let created = receiver.created.map_or(NEVER, |(_, created)| created);
    places(history, receiver)
        .filter(move |place| place.stream.off.0 > created && !history.is_trimmed(place.record, created))
}

/// The notices that came after a record was trimmed and not after `until`, each with its time.
fn notices_after_trim<'a>(
    history: &History,
    receiver: &'a Receiver,
    place: Place,
    until: Micros,
) -> impl Iterator<Item = (Micros, &'a Notice)> + use<'a> {
    let times = history.lifetime(place.record).removed..=until;
    receiver
        .losses
        .iter()
        .filter(move |loss| times.contains(&loss.told))
        .map(|loss| (loss.told, &loss.notice))
}

/// Whether a batch has told a consumer of a record's loss by a time. If the record's stream has disappeared, the first batch
/// of a later stream does that.
fn is_told_by_batch(history: &History, receiver: &Receiver, place: Place, until: Micros) -> bool {
    notices_after_trim(history, receiver, place, until).any(|(told, notice)| {
        let Notice::Batch(name) = notice else { return false };
        name.names(place.stream, place.shard)
            || (name.arn > place.stream.arn && history.may_be_gone(place.stream, told))
    })
}

/// Whether a receiver was told of a record's loss in any way by a time.
pub fn is_told_of_loss(history: &History, receiver: &Receiver, place: Place, until: Micros) -> bool {
    let notices = || notices_after_trim(history, receiver, place, until);
    let is_logged = notices().any(|(_, notice)| *notice == Notice::Logged(place.shard.partition()));
    let is_described = notices().any(|(told, notice)| match notice {
        Notice::Described(name) => name.names(place.stream, place.shard),
        Notice::Unnamed => is_logged || history.may_be_gone(place.stream, told),
        Notice::Batch(_) | Notice::Logged(_) => false,
    });
    is_described || is_told_by_batch(history, receiver, place, until)
}

/// Whether a receiver has learnt of a record's loss in the end. A consumer's program need not ask for a description, so it must
/// be told by a batch while the record's stream exists.
fn knows_of_loss(history: &History, receiver: &Receiver, place: Place) -> bool {
    if receiver.is_function || history.may_be_gone(place.stream, NEVER - 1) {
        is_told_of_loss(history, receiver, place, NEVER)
    } else {
        is_told_by_batch(history, receiver, place, NEVER)
    }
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
        let Place { shard, record, .. } = owed(history, receiver).find(|place| {
            !done.contains(&(place.key, place.stream.arn.as_str(), &place.record.sequence_number))
                && !knows_of_loss(history, receiver, *place)
        })?;
        Some(format!("{} was not given {} of {}", receiver.name, show::record(record), shard.id))
    })
}

fn logged<'a>(history: &'a History, receiver: &Receiver) -> Logged<'a> {
    let mut logged = Logged::new();
    for place in places(history, receiver) {
        logged.entry(place.key).or_default().push(place);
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
        let is_excused = |place: &Place| match receiver.is_function {
            true => is_told_of_loss(history, receiver, *place, NEVER),
            false => is_told_by_batch(history, receiver, *place, receipt.at),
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
                let earlier = chain[place - 1].record;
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
    let is_it =
        |place: &Place| place.record.sequence_number == record.number && place.stream.arn == record.arn;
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
    use crate::history::{Loss, ShardName};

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

    /// The second of three records is trimmed at 50 and left out. The receiver gets these notices.
    fn told(is_function: bool, notices: &[(Micros, Notice)]) -> History {
        let mut history = run(&[((40, 41), &[1], 1), ((60, 61), &[3], 1)]);
        history.trim(1, 50);
        let loss = |(told, notice): &(Micros, Notice)| Loss { asked: 0, told: *told, notice: notice.clone() };
        history.receivers[0].losses = notices.iter().map(loss).collect();
        history.receivers[0].is_function = is_function;
        history
    }

    fn shard(partition: u64) -> ShardName {
        ShardName { arn: "a0".to_owned(), partition }
    }

    #[test]
    fn a_consumer_is_told_of_a_trimmed_record_by_a_batch_of_its_shard_before_the_next_record() {
        passes(check, NAME, &told(false, &[(60, Notice::Batch(shard(0)))]));
        let wrong = [
            (49, Notice::Batch(shard(0))),
            (61, Notice::Batch(shard(0))),
            (60, Notice::Batch(shard(1))),
            (60, Notice::Described(shard(0))),
        ];
        for notice in wrong {
            fails(check, NAME, &told(false, &[notice]), "before 000000000000000000020");
        }
    }

    #[test]
    fn the_loss_of_a_trigger_in_one_shard_excuses_nothing_in_another() {
        passes(check, NAME, &told(true, &[(90, Notice::Described(shard(0)))]));
        passes(check, NAME, &told(true, &[(55, Notice::Logged(0)), (90, Notice::Unnamed)]));
        let wrong = [
            vec![(90, Notice::Described(shard(1)))],
            vec![(55, Notice::Logged(1)), (90, Notice::Unnamed)],
            vec![(55, Notice::Logged(0))],
            vec![(45, Notice::Logged(0)), (90, Notice::Unnamed)],
        ];
        for notices in wrong {
            fails(check, NAME, &told(true, &notices), "before 000000000000000000020");
        }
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
