//! A function that counts the records of each batch name once counts every record once: a record always comes under the
//! same name, and a name always has the same records. Calls that failed or were not answered are judged, too, because
//! the function may have counted them.

use std::collections::BTreeMap;

use super::judge;
use crate::{
    history::{History, Received, Receiver, show},
    verdict::{Marks, Violation},
};

/// Judges a run.
pub fn check(history: &History, marks: &mut Marks) -> Result<(), Violation> {
    judge("batch_names", marks, |judged| {
        history.receivers.iter().try_for_each(|receiver| {
            counts_once(receiver, judged).map_err(|why| format!("{}: {why}", receiver.name))
        })
    })
}

fn counts_once(receiver: &Receiver, judged: &mut u64) -> Result<(), String> {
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
            if let Some(first) = counted.insert((arn, key, number), name) {
                return Err(format!("record {number} counts twice: in batch {first}, and at {at} in {name}"));
            }
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::super::sample::{KEY, fails, passes, sequence};
    use super::*;
    use crate::history::Receipt;

    const NAME: &str = "batch_names";

    fn run(batches: &[(&str, &[u64])]) -> History {
        let record = |number: &u64| Received { arn: "s0".to_owned(), key: KEY, number: sequence(*number) };
        let receipts = batches.iter().map(|(name, numbers)| {
            let records = numbers.iter().map(record).collect();
            Receipt { at: 1, ended: 2, records, done: 0, batch: Some((*name).to_owned()) }
        });
        let receiver =
            Receiver { name: "f".to_owned(), table: 0, receipts: receipts.collect(), ..Receiver::default() };
        History { receivers: vec![receiver], ..History::default() }
    }

    #[test]
    fn a_batch_may_come_again_only_as_it_was() {
        passes(check, NAME, &run(&[("a", &[1, 2]), ("b", &[3]), ("a", &[1, 2])]));
        fails(check, NAME, &run(&[("a", &[1]), ("b", &[1, 2])]), "counts twice");
        fails(check, NAME, &run(&[("a", &[1]), ("a", &[1, 2])]), "with other records");
    }
}
