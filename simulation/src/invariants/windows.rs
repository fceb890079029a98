//! When the write of each record happened, as far as the clients' answers show.

use std::collections::BTreeMap;

use watertable_client::SequenceNumber;

use super::chain::{self, Author, Version};
use super::evidence::{self, Sure};
use crate::history::{Change, History, Key, Micros, Operation};

/// The earliest begin and the latest end of all writes that may have made a record, by ARN, shard and sequence number.
pub type Windows<'a> = BTreeMap<(&'a str, &'a str, &'a SequenceNumber), (Micros, Micros)>;

/// The windows of all records.
pub fn of(history: &History) -> Windows<'_> {
    let mut windows = Windows::new();
    let (keys, numbers) = (evidence::by_key(history), evidence::by_number(history));
    for (number, table) in history.tables.iter().enumerate() {
        for stream in &table.streams {
            for (key, chain) in chain::of(history, number, stream) {
                for version in chain {
                    let place =
                        (stream.arn.as_str(), version.shard.id.as_str(), &version.record.sequence_number);
                    windows.insert(place, window(&keys, &numbers, &key, &version));
                }
            }
        }
    }
    windows
}

fn window(
    keys: &BTreeMap<Key, Vec<&Operation>>,
    numbers: &BTreeMap<u64, &Operation>,
    key: &Key,
    version: &Version,
) -> (Micros, Micros) {
    let author = version.author();
    if let Author::Number(number) = author {
        // If there is no such write, `no_invention` reports it.
        return numbers.get(&number).map_or((0, Micros::MAX), |write| (write.begun, evidence::over(write)));
    }
    // If no write fits, `no_invention` reports that too.
    let candidates = keys.get(key).into_iter().flatten().filter(|operation| {
        let kind = match evidence::possible(operation) {
            Some((Change::Delete, _)) => author == Author::Delete,
            Some((Change::Touch, _)) => author != Author::Delete,
            Some(_) => author == Author::Hidden,
            None => false,
        };
        kind && evidence::changed(operation) != Sure::No
    });
    let windows = candidates.map(|operation| (operation.begun, evidence::over(operation)));
    windows.reduce(|one, other| (one.0.min(other.0), one.1.max(other.1))).unwrap_or((0, Micros::MAX))
}
