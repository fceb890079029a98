//! A restored consumer gets what was still due for it: each change up to the moment of the restore exactly once, with its event
//! id, and in order for each item.

use std::collections::BTreeMap;

use super::judge;
use crate::{
    history::{History, Inheritance, Sighting},
    verdict::{Marks, Violation},
};

/// Judges a run.
pub fn check(history: &History, marks: &mut Marks) -> Result<(), Violation> {
    judge("inherited", marks, |judged| {
        for Inheritance { time_ms, received, source } in &history.inheritances {
            *judged += received.len() as u64;
            let due = by_item(source.iter().filter(|record| record.committed_ms <= *time_ms));
            let got = by_item(received.iter());
            if let Some(key) = due.keys().chain(got.keys()).find(|key| due.get(*key) != got.get(*key)) {
                let due = due.get(key);
                let got = got.get(key);
                return Err(format!(
                    "after a restore to {time_ms}, {due:?} were due for item {key}, but {got:?} came"
                ));
            }
        }
        Ok(())
    })
}

/// The numbers of the writes to each item, with their event ids.
fn by_item<'a>(records: impl Iterator<Item = &'a Sighting>) -> BTreeMap<&'a str, Vec<(u64, &'a str)>> {
    let mut items: BTreeMap<_, Vec<_>> = BTreeMap::new();
    for record in records {
        items.entry(record.key.as_str()).or_default().push((record.write, record.event_id.as_str()));
    }
    items
}

#[cfg(test)]
mod tests {
    use super::super::sample::{fails, passes, sighting};
    use super::*;

    #[test]
    fn exactly_the_changes_up_to_the_moment_come_in_order() {
        let run = |received: &[u64]| {
            let received = received.iter().copied().map(sighting).collect();
            let inheritance = Inheritance { time_ms: 2, received, source: [1, 2, 3].map(sighting).into() };
            History { inheritances: vec![inheritance], ..History::default() }
        };
        passes(check, "inherited", &run(&[1, 2]));
        for wrong in [&[1][..], &[1, 2, 3], &[2, 1], &[1, 1, 2]] {
            fails(check, "inherited", &run(wrong), "were due");
        }
    }
}
