//! Decides whether a run of the demo has passed. Everything here is pure.
//!
//! The writers, the stream's reader, the function and a scan of the table each give their own account of the run, and
//! the accounts must agree. The names of the fields are those of `--output json`.

use std::collections::{BTreeMap, BTreeSet};

use serde::Serialize;

/// The figures of a run.
#[derive(Clone, Copy, Debug, Default, Serialize)]
pub(super) struct Verdict {
    pub(super) writes: WriteCounts,
    pub(super) stream: StreamCounts,
    pub(super) function: DeliveryCounts,
    pub(super) table: TableCounts,
}

#[derive(Clone, Copy, Debug, Default, Serialize)]
pub(super) struct WriteCounts {
    pub(super) acknowledged: u64,
    /// Writes that may or may not have been applied, for example because the node was killed before it responded.
    pub(super) unknown: u64,
}

#[derive(Clone, Copy, Debug, Default, Serialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct StreamCounts {
    pub(super) records: u64,
    pub(super) duplicated: u64,
    pub(super) out_of_order: u64,
    /// Records that contradict the previous record of their item, for example by their old image.
    pub(super) inconsistent: u64,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct DeliveryCounts {
    /// Changes of the stream that reached the function, each counted once.
    pub(super) received: u64,
    /// Changes of the stream that never reached the function.
    pub(super) missing: u64,
    /// Changes that first arrived after a later change of the same user.
    pub(super) out_of_order: u64,
    /// Deliveries of a change after its first. They are allowed: delivery is at least once.
    pub(super) repeated: u64,
    /// Changes that reached the function, but are not in the stream.
    pub(super) unexpected: u64,
}

#[derive(Clone, Copy, Debug, Default, Serialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct TableCounts {
    pub(super) items: u64,
    /// The items that result from replaying the stream.
    pub(super) replayed_items: u64,
    /// The keys whose item in the table differs from the replay.
    pub(super) differences: u64,
}

impl Verdict {
    /// Whether all changes have arrived everywhere. If not, waiting may still change the verdict.
    pub(super) fn is_complete(&self) -> bool {
        self.stream.records >= self.writes.acknowledged
            && self.table.differences == 0
            && self.function.missing == 0
            && self.function.unexpected == 0
    }

    /// Why the run has failed, or `None` if it has passed.
    pub(super) fn failure(&self) -> Option<&'static str> {
        let Self { writes, stream, function, table } = self;
        // Every acknowledged write changed its item, so it has a record. A write with an unknown outcome may have one.
        let possible_records = writes.acknowledged..=writes.acknowledged + writes.unknown;
        if !possible_records.contains(&stream.records) {
            Some("the number of records in the stream differs from the number of writes")
        } else if stream.duplicated + stream.out_of_order + stream.inconsistent > 0 {
            Some("the stream has records that are duplicated, out of order or inconsistent")
        } else if table.differences > 0 {
            Some("the table does not match its stream")
        } else if function.missing > 0 {
            Some("the function did not receive every change")
        } else if function.out_of_order > 0 {
            Some("the function received a user's changes out of order")
        } else if function.unexpected > 0 {
            Some("the function received changes that are not in the stream")
        } else {
            None
        }
    }
}

/// A record of the stream.
pub(super) struct Change {
    pub(super) event_id: String,
    pub(super) user: String,
}

/// Compares the stream with the event ids that the function received, which are given in order of arrival.
///
/// Order is promised only among the changes of one user, and only for first deliveries: after a failover, the new leader
/// may send a batch again that the function has already accepted.
pub(super) fn check_deliveries(stream: &[Change], delivered: &[String]) -> DeliveryCounts {
    let positions: BTreeMap<&str, usize> =
        stream.iter().enumerate().map(|(position, change)| (change.event_id.as_str(), position)).collect();
    let mut counts = DeliveryCounts::default();
    let mut seen: BTreeSet<&str> = BTreeSet::new();
    let mut latest_by_user: BTreeMap<&str, usize> = BTreeMap::new();
    for event_id in delivered {
        if !seen.insert(event_id) {
            counts.repeated += 1;
            continue;
        }
        let Some(&position) = positions.get(event_id.as_str()) else {
            counts.unexpected += 1;
            continue;
        };
        counts.received += 1;
        let latest = latest_by_user.entry(&stream[position].user).or_insert(position);
        if position < *latest {
            counts.out_of_order += 1;
        } else {
            *latest = position;
        }
    }
    counts.missing = positions.len() as u64 - counts.received;
    counts
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A run whose stream has three changes of user a and two of user b, and whose function received `delivered`.
    fn run(delivered: &str) -> Verdict {
        let change = |id: &str| Change { event_id: id.to_owned(), user: id[..1].to_owned() };
        let stream = ["a1", "b1", "a2", "b2", "a3"].map(change);
        let delivered: Vec<_> = delivered.split_whitespace().map(str::to_owned).collect();
        Verdict {
            writes: WriteCounts { acknowledged: 5, unknown: 0 },
            stream: StreamCounts { records: 5, ..StreamCounts::default() },
            function: check_deliveries(&stream, &delivered),
            table: TableCounts::default(),
        }
    }

    const ALL: DeliveryCounts =
        DeliveryCounts { received: 5, missing: 0, out_of_order: 0, repeated: 0, unexpected: 0 };

    #[test]
    fn changes_of_different_users_may_arrive_in_any_order() {
        let verdict = run("b1 b2 a1 a2 a3");
        assert_eq!(verdict.function, ALL);
        assert_eq!(verdict.failure(), None);
        assert!(verdict.is_complete());
    }

    #[test]
    fn a_repeated_batch_is_counted_and_passes() {
        let verdict = run("a1 b1 a2 a1 b1 a2 b2 a3");
        assert_eq!(verdict.function, DeliveryCounts { repeated: 3, ..ALL });
        assert_eq!(verdict.failure(), None);
    }

    #[test]
    fn a_missing_change_fails_even_if_a_repeat_makes_up_the_number() {
        let verdict = run("a1 a1 b1 b2 a3");
        assert_eq!(verdict.function, DeliveryCounts { received: 4, missing: 1, repeated: 1, ..ALL });
        assert_eq!(verdict.failure(), Some("the function did not receive every change"));
        assert!(!verdict.is_complete());
    }

    #[test]
    fn a_first_delivery_out_of_order_fails_even_if_it_is_repeated_in_order() {
        let verdict = run("a3 a1 a2 a3 b1 b2");
        assert_eq!(verdict.function, DeliveryCounts { out_of_order: 2, repeated: 1, ..ALL });
        assert_eq!(verdict.failure(), Some("the function received a user's changes out of order"));
    }

    #[test]
    fn a_change_that_is_not_in_the_stream_fails() {
        let verdict = run("a1 b1 a2 b2 a3 c1");
        assert_eq!(verdict.function, DeliveryCounts { unexpected: 1, ..ALL });
        assert_eq!(verdict.failure(), Some("the function received changes that are not in the stream"));
    }

    #[test]
    fn only_a_write_with_an_unknown_outcome_may_lack_a_record() {
        let passes = |acknowledged, unknown| {
            let writes = WriteCounts { acknowledged, unknown };
            Verdict { writes, ..run("a1 b1 a2 b2 a3") }.failure().is_none()
        };
        assert!(passes(5, 1));
        assert!(passes(4, 1));
        assert!(!passes(6, 0));
        assert!(!passes(4, 0));
    }

    #[test]
    fn a_faulty_stream_or_a_differing_table_fails() {
        let faults: [fn(&mut Verdict); 4] = [
            |verdict| verdict.stream.duplicated = 1,
            |verdict| verdict.stream.out_of_order = 1,
            |verdict| verdict.stream.inconsistent = 1,
            |verdict| verdict.table.differences = 1,
        ];
        for fault in faults {
            let mut verdict = run("a1 b1 a2 b2 a3");
            fault(&mut verdict);
            assert!(verdict.failure().is_some(), "{verdict:?}");
        }
    }
}
