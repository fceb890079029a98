//! A function that counts the records of each batch name once counts every record once: a record always comes under the
//! same name, and a name always has the same records. Calls that failed or were not answered are judged, too, because
//! the function may have counted them.
//!
//! A batch whose first record has expired cannot be repeated, so its other records come under a new name
//! (`docs/triggers.md`). That record must then have been trimmed, or have reached the on-failure target.

use std::collections::BTreeMap;

use super::judge;
use crate::{
    history::{History, Micros, Received, Receiver, show},
    verdict::{Marks, Violation},
};

/// Judges a run.
pub fn check(history: &History, marks: &mut Marks) -> Result<(), Violation> {
    judge("batch_names", marks, |judged| {
        history.receivers.iter().try_for_each(|receiver| {
            counts_once(history, receiver, judged).map_err(|why| format!("{}: {why}", receiver.name))
        })
    })
}

fn counts_once(history: &History, receiver: &Receiver, judged: &mut u64) -> Result<(), String> {
    let mut batches: BTreeMap<&str, &[Received]> = BTreeMap::new();
    let mut counted = BTreeMap::new();
    for receipt in &receiver.receipts {
        let Some(name) = receipt.batch.as_deref() else { continue };
        let at = show::time(receipt.at);
        *judged += 1;
        if let Some(before) = batches.insert(name, &receipt.records) {
            if before != receipt.records {
                return Err(format!("batch {name} came at {at} with other records than before"));
            }
            continue;
        }
        for Received { arn, key, number } in &receipt.records {
            let Some(first) = counted.insert((arn, key, number), name) else { continue };
            let head = &batches[first][0];
            if receipt.records.contains(head) || !is_gone(history, receiver, head, receipt.at) {
                return Err(format!("record {number} counts twice: in batch {first}, and at {at} in {name}"));
            }
        }
    }
    Ok(())
}

/// Whether a record had been given up or trimmed at a time.
fn is_gone(history: &History, receiver: &Receiver, received: &Received, at: Micros) -> bool {
    let mut given_up = receiver.receipts.iter().filter(|receipt| receipt.batch.is_none() && receipt.at <= at);
    let streams = history.tables[receiver.table].streams.iter().filter(|stream| stream.arn == received.arn);
    let mut records = streams.flat_map(|stream| &stream.shards).flat_map(|shard| &shard.records);
    let record = records.find(|record| record.sequence_number == received.number);
    given_up.any(|receipt| receipt.records.contains(received))
        || record.is_some_and(|record| history.is_removed(record, at))
}

#[cfg(test)]
mod tests {
    use super::super::sample::{BOTH, KEY, fails, history, item, passes, sequence};
    use super::*;
    use crate::history::Receipt;

    const NAME: &str = "batch_names";
    /// In place of a name: the records came to the on-failure target.
    const GIVEN_UP: &str = "";

    fn run(batches: &[(&str, &[u64])]) -> History {
        let record =
            |number: &u64| Received { arn: "a0".to_owned(), key: KEY, number: sequence(10 * number) };
        let receipts = batches.iter().map(|(name, numbers)| {
            let records = numbers.iter().map(record).collect();
            Receipt {
                at: 100,
                ended: 200,
                records,
                done: 0,
                batch: (*name != GIVEN_UP).then(|| (*name).to_owned()),
            }
        });
        let receiver =
            Receiver { name: "f".to_owned(), table: 0, receipts: receipts.collect(), ..Receiver::default() };
        let mut history = History { receivers: vec![receiver], ..history(BOTH) };
        history.versions(&[Some(item(1)), Some(item(2)), Some(item(3))]);
        history
    }

    #[test]
    fn a_batch_may_come_again_only_as_it_was() {
        passes(check, NAME, &run(&[("a", &[1, 2]), ("b", &[3]), ("a", &[1, 2])]));
        fails(check, NAME, &run(&[("a", &[1]), ("b", &[1, 2])]), "counts twice");
        fails(check, NAME, &run(&[("a", &[1]), ("a", &[1, 2])]), "with other records");
    }

    #[test]
    fn a_record_gets_a_new_name_only_after_the_first_of_its_batch_is_trimmed() {
        let mut history = run(&[("a", &[2, 3]), ("b", &[3])]);
        history.trim(0, 50);
        fails(check, NAME, &history, "counts twice");
        history.trim(1, 101);
        fails(check, NAME, &history, "counts twice");
        history.trim(1, 100);
        passes(check, NAME, &history);
    }

    #[test]
    fn or_after_it_is_given_up() {
        passes(check, NAME, &run(&[("a", &[2, 3]), (GIVEN_UP, &[2]), ("b", &[3])]));
        fails(check, NAME, &run(&[("a", &[2, 3]), (GIVEN_UP, &[1]), ("b", &[3])]), "counts twice");
        fails(check, NAME, &run(&[("a", &[2, 3]), (GIVEN_UP, &[2]), ("b", &[2, 3])]), "counts twice");
    }
}
