//! What a reader sees is a committed record, exactly as the oracle has it, as far as the protocol shows it.
//! So a record that was seen is never taken back,
//! and never changes.
//!
//! Readers never pass the applied position, and applied entries are committed, which no election undoes (Ongaro &
//! Ousterhout 2014, "In search of an understandable consensus algorithm", leader completeness). From AWS, "DynamoDB
//! Streams record": the event id is the same whenever a record is read.

use std::collections::BTreeMap;

use super::judge;
use crate::{
    history::{History, show},
    verdict::{Marks, Violation},
};

/// Judges a run.
pub fn check(history: &History, marks: &mut Marks) -> Result<(), Violation> {
    judge("never_unseen", marks, |judged| {
        let mut committed = BTreeMap::new();
        for stream in history.tables.iter().flat_map(|table| &table.streams) {
            for shard in &stream.shards {
                committed.extend(
                    shard.records.iter().map(|it| ((&stream.arn, &shard.id, &it.sequence_number), it)),
                );
            }
        }
        for reading in &history.readings {
            for (time, record) in &reading.records {
                *judged += 1;
                let why = match committed.get(&(&reading.arn, &reading.shard, &record.sequence_number)) {
                    Some(other) if *reading.protocol.show(other) == *record => continue,
                    Some(other) => format!("what was committed is {}", show::record(other)),
                    None => "it was never committed".to_owned(),
                };
                return Err(format!(
                    "reader {} saw in shard {} of {} at {}: {}; {why}",
                    reading.reader,
                    reading.shard,
                    reading.arn,
                    show::time(*time),
                    show::record(record)
                ));
            }
        }
        Ok(())
    })
}

#[cfg(test)]
mod tests {
    use watertable_client::Record;

    use super::super::sample::{BOTH, fails, history, item, passes};
    use super::*;
    use crate::history::Began;

    const NAME: &str = "never_unseen";

    fn good() -> History {
        let mut history = history(BOTH);
        history.versions(&[Some(item(1)), Some(item(2)), Some(item(3))]);
        history.reading(Began::Horizon, 0, 2);
        history.reading(Began::Horizon, 0, 3);
        history
    }

    #[test]
    fn what_was_committed_passes() {
        passes(check, NAME, &good());
    }

    #[test]
    fn a_record_that_was_not_committed_is_reported() {
        let mut history = good();
        history.records().remove(0);
        fails(check, NAME, &history, "it was never committed");
    }

    #[test]
    fn a_record_that_changed_is_reported() {
        let changes: [fn(&mut Record); 5] = [
            |record| record.event_id.push('x'),
            |record| record.created_ms += 1,
            |record| record.size_bytes += 1,
            |record| record.new_image = Some(item(9)),
            |record| record.keys = item(9),
        ];
        for change in changes {
            let mut history = good();
            change(&mut history.records()[1]);
            fails(check, NAME, &history, "what was committed is");
        }
    }
}
