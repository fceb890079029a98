//! A restored table is what its source was at that moment, by the records of the source's stream.
//! - A transaction counts whole, at the time of its first record. So the accounts of two tables that are restored to one
//!   moment add up to 0.
//! - A backup has every write that was acknowledged before it was requested.
//! - A restore or a backup that was accepted succeeds, unless a disk was full.
//! - The stream of a deleted table closes.

use std::collections::BTreeMap;

use super::judge;
use crate::{
    history::{Archived, Content, History, Restored},
    verdict::{Marks, Violation},
};

type Spans = BTreeMap<u64, (u64, u64)>;

/// Judges a run.
pub fn check(history: &History, marks: &mut Marks) -> Result<(), Violation> {
    let (archived, spans) = (&history.archived, history.archived.spans_ms());
    for restored in &archived.restored {
        let is_within = spans.values().any(|(first, last)| (*first..*last).contains(&restored.time_ms));
        marks.add("path: a moment within a transaction was restored", is_within.into());
        marks.add("path: a backup was restored", restored.requested.is_some().into());
        marks.add("path: a deleted table was restored", restored.was_deleted.into());
    }
    judge("restores", marks, |judged| {
        archived.failures.first().cloned().map_or(Ok(()), Err)?;
        for restored in &archived.restored {
            *judged += 1;
            let is_other = |it: &&Restored| it.table != restored.table && it.time_ms == restored.time_ms;
            if let Some(other) = archived.restored.iter().find(is_other) {
                let sum: i64 = restored.content.values().chain(other.content.values()).map(|(n, _)| n).sum();
                if sum != 0 {
                    return Err(format!("at {} the accounts add up to {sum}", restored.time_ms));
                }
            }
            if !archived.records.is_empty() {
                compare(archived, &spans, restored)?;
            }
        }
        Ok(())
    })
}

fn compare(archived: &Archived, spans: &Spans, restored: &Restored) -> Result<(), String> {
    let Restored { table, time_ms, requested, content, .. } = restored;
    let mut expected = Content::new();
    for record in archived.records.iter().filter(|record| record.table == *table) {
        let acknowledged = record.new.and_then(|(_, w)| archived.acknowledged.get(&w));
        // Without carried stamps, the clock of another partition does not say whether a transaction came before a backup.
        let counts = |new: (i64, u64)| match spans[&new.1] {
            (first, _) if archived.has_recovery => first <= *time_ms,
            _ => {
                record.created_ms <= *time_ms || record.is_transfer() && content.get(&record.id) == Some(&new)
            }
        };
        match record.new {
            Some(new) if counts(new) => _ = expected.insert(record.id.clone(), new),
            None if record.created_ms <= *time_ms => _ = expected.remove(&record.id),
            _ if acknowledged.zip(*requested).is_some_and(|(acknowledged, at)| *acknowledged < at) => {
                return Err(format!(
                    "a backup as of {time_ms} lacks a write from before its request: {record:?}"
                ));
            }
            Some(_) | None => {}
        }
    }
    expected.keys().chain(content.keys()).find(|id| expected.get(*id) != content.get(*id)).map_or(
        Ok(()),
        |id| {
            let (was, is) = (expected.get(id), content.get(id));
            Err(format!("at {time_ms}, {id} of table {table} was {was:?}; it is restored as {is:?}"))
        },
    )
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::history::Timed;

    /// A transfer of 5 commits in table 0 at 10, and reaches table 1 at 20. It is acknowledged at 7 µs.
    fn verdict(time_ms: u64, has: [bool; 2], requested: Option<u64>) -> Result<(), Violation> {
        let records = [(0, -5, 10), (1, 5, 20)].map(|(table, n, created_ms)| Timed {
            table,
            id: "a".to_owned(),
            new: Some((n, 1)),
            created_ms,
        });
        let restored = records.iter().map(|Timed { table, id, new, .. }| {
            let content = new.iter().filter(|_| has[*table]).map(|new| (id.clone(), *new)).collect();
            Restored { table: *table, time_ms, requested, was_deleted: false, content }
        });
        let (restored, acknowledged) = (restored.collect(), [(1, 7)].into());
        let archived = Archived {
            has_recovery: true,
            records: records.into(),
            acknowledged,
            restored,
            ..Archived::default()
        };
        check(&History { archived, ..History::default() }, &mut Marks::default())
    }

    #[test]
    fn a_transaction_counts_whole_at_its_commit() {
        verdict(9, [false, false], None).expect("it is later");
        verdict(10, [true, true], None).expect("it is committed");
        verdict(15, [true, false], None).expect_err("it is torn");
        verdict(15, [false, false], None).expect_err("it is missing");
        verdict(9, [true, true], None).expect_err("it is too early");
    }

    #[test]
    fn a_backup_has_what_was_acknowledged() {
        verdict(9, [false, false], Some(7)).expect("they were concurrent");
        verdict(9, [false, false], Some(8)).expect_err("it was acknowledged before");
    }
}
