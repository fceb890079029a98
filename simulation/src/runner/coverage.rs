//! What many seeds exercised together, and whether that is enough to trust the result.

use std::collections::BTreeMap;

use serde::Serialize;

use crate::{plan::Scenario, verdict::Marks};

/// Marks that must be hit over many seeds.
pub fn marks_required(scenario: Scenario) -> Vec<&'static str> {
    match scenario {
        Scenario::Short => SHORT,
        Scenario::Trimming => return [SHORT, TRIMMED_STREAMS].concat(),
        Scenario::Delivery => DELIVERY,
        Scenario::Service => SERVICE,
        Scenario::Outages => OUTAGES,
        Scenario::Links => LINKS,
        Scenario::Transactions => TRANSACTIONS,
        Scenario::Archive => ARCHIVE,
        Scenario::Recovery => RECOVERY,
        Scenario::Damage => DAMAGE,
        Scenario::Leaders => LEADERS,
        Scenario::Races => RACES,
        Scenario::Retention => return [RETENTION, TRIMMED_STREAMS].concat(),
    }
    .to_vec()
}

const SHORT: &[&str] = &[
    "fault: kill",
    "fault: power_loss",
    "fault: power_loss_at_sync",
    "fault: kill_leader",
    "fault: isolate_leader",
    "fault: election_storm",
    "fault: squall",
    "fault: power_loss_of_all",
    "fault: partition",
    "fault: one_way",
    "fault: hold",
    "fault: cut_off",
    "fault: latency",
    "fault: narrow_link",
    "fault: clock",
    "fault: disk_full",
    "fault: sync_fails",
    "fault: slow_disk",
    "fault: misreads",
    "fault: items_stall",
    "fault: items_full",
    "fault: items_fail",
    "fault: replace",
    "fault: join",
    "fault: moves",
    "invariant: default_reads",
    "invariant: obsolete",
    "path: a replica was moved",
    "path: a deleted replica came back",
    "path: the replica of a lost node was rebuilt",
    "invariant: election_safety",
    "invariant: catalogs_equal",
    "invariant: caught_up",
    "invariant: empty_pages",
    "invariant: exactly_one",
    "invariant: gapless",
    "invariant: given_out",
    "invariant: image_chain",
    "invariant: index_equals_table",
    "invariant: item_counts",
    "invariant: leader_completeness",
    "invariant: linearizable",
    "invariant: local_index",
    "invariant: log_matching",
    "invariant: monotonic",
    "invariant: never_unseen",
    "invariant: no_invention",
    "invariant: order_per_key",
    "invariant: quorum",
    "invariant: replicas_equal",
    "invariant: sequence_rises",
    "invariant: state_machine_safety",
    "invariant: stream_equals_table",
    "invariant: strong_reads",
    "invariant: time_to_live",
    "invariant: transactions",
    "invariant: unknown_whole",
    "path: a follower was not told of commits",
    "path: a lazy follower was needed for a commit",
    "path: a link fell silent",
    "path: two nodes used a link",
    "path: a read was bad",
    "path: a record was read by GetRecords",
    "path: flush by itself",
    "path: power lost at a sync",
    "path: power lost behind a vote",
    "path: cut off behind a proposal",
    "path: a leader was answered too late",
    "path: a follower was started again behind its promise",
    "path: an index was added to a table in use",
    "path: an index was deleted",
    "path: a transfer was done",
    "path: an item had expired",
];

/// What the scenarios need that trim streams while they are read.
const TRIMMED_STREAMS: &[&str] = &[
    "invariant: caught_up",
    "invariant: complete",
    "invariant: delivered",
    "invariant: erased",
    "invariant: lag",
    "invariant: order_per_key",
    "invariant: resumed",
    "invariant: retention",
    "invariant: trimmed_in_order",
    "invariant: true_gaps",
    "path: a fault hit a trim in flight",
    "path: a consumer met the trim horizon",
    "path: a consumer was at risk",
    "path: a record was delivered after its retention",
    "path: a replica got a snapshot",
    "path: a retention was changed",
    "path: a shard rolled over",
    "path: a split was complete",
    "path: a subscriber met the trim horizon",
    "path: a trigger met the trim horizon",
];

const DELIVERY: &[&str] = &[
    "fault: kill",
    "fault: power_loss",
    "fault: kill_leader",
    "fault: isolate_leader",
    "fault: partition",
    "fault: cut_off",
    "fault: misreads",
    "invariant: batch_names",
    "invariant: delivered",
    "invariant: exactly_one",
];

const SERVICE: &[&str] = &[
    "fault: coups",
    "fault: disk_full",
    "fault: deaf",
    "fault: hand_overs",
    "fault: isolate_leader",
    "fault: kill_leader",
    "fault: mute",
    "fault: stalls",
    "invariant: counted_once",
    "invariant: default_reads",
    "invariant: exactly_one",
    "invariant: index_equals_table",
    "invariant: linearizable",
    "invariant: served",
    "invariant: strong_reads",
    "path: a call was tried again",
    "path: a leader that did not serve stood down",
    "path: a leadership was handed over",
    "path: a node started on a full disk",
    "path: tables were made while nodes joined",
];

const OUTAGES: &[&str] = &[
    "fault: items_full",
    "fault: items_stall",
    "fault: kill",
    "fault: one_way",
    "fault: stalls",
    "invariant: honest",
    "invariant: served",
    "path: a disk was found stalled",
    "path: a request was passed on",
    "path: a rollover waited for the catalog",
    "path: a shard rolled over",
];

const LINKS: &[&str] = &[
    "fault: kill",
    "fault: partition",
    "fault: replace",
    "invariant: catch_up",
    "invariant: served",
    "path: a node caught up over a narrow link",
];

const RECOVERY: &[&str] = &[
    "fault: disks_go_back",
    "fault: majority_lost",
    "invariant: inherited",
    "invariant: one_history",
    "path: a lost position was refused",
    "path: a partition was split",
    "path: a surviving position was accepted",
];

const DAMAGE: &[&str] = &[
    "fault: bad_sector",
    "fault: log_rot",
    "invariant: exactly_one",
    "invariant: repaired",
    "invariant: replicas_equal",
    "invariant: strong_reads",
    "path: a log lost its end",
    "path: a segment was repaired",
    "path: an item store was repaired",
    "path: replicas differed",
];

const TRANSACTIONS: &[&str] = &[
    "fault: disk_full",
    "fault: kill",
    "fault: partition",
    "fault: power_loss_of_all",
    "invariant: exactly_one",
    "invariant: linearizable",
    "invariant: resolved",
    "invariant: transactions",
    "path: a transfer was done",
];

const ARCHIVE: &[&str] = &[
    "fault: clock",
    "fault: disk_full",
    "fault: kill",
    "fault: lost_objects",
    "fault: new_archive_key",
    "fault: splits",
    "fault: store",
    "invariant: healing",
    "invariant: restores",
    "path: a backup from after damage was restored",
    "path: a restore named what is lost",
    "path: a table was restored after a reset",
    "path: a table was undeleted",
    "path: chunks were merged",
    "path: a backup was restored",
    "path: a deleted table was restored",
    "path: a message of the store was lost",
    "path: a moment within a transaction was restored",
    "path: records were read from the archive",
];

const LEADERS: &[&str] = &[
    "invariant: served",
    "invariant: strong_reads",
    "path: a follower was started again behind its promise",
    "path: a leader was answered too late",
    "path: a leadership was handed over",
    "path: a busy table stopped waiting for its writers",
    "path: cut off behind a proposal",
];

const RACES: &[&str] = &[
    "invariant: counted_once",
    "invariant: empty_pages",
    "invariant: index_equals_table",
    "invariant: local_index",
    "invariant: transactions",
    "path: a default read was served without a leader",
    "path: a retention began to need the archive",
    "path: an index was added to a table in use",
    "path: cut off behind a proposal",
    "path: power lost at a sync",
    "path: power lost behind a vote",
];

const RETENTION: &[&str] = &[
    "fault: kill",
    "fault: power_loss",
    "fault: power_loss_of_all",
    "fault: partition",
    "fault: one_way",
    "fault: cut_off",
    "fault: clock",
    "fault: sync_fails",
    "fault: slow_disk",
    "fault: misreads",
    "invariant: exactly_one",
    "invariant: expiry",
    "invariant: gapless",
    "invariant: horizon",
    "invariant: monotonic",
    "invariant: replicas_equal",
    "invariant: retention",
    "path: a replica rested",
    "path: a trimmed place was refused",
    "path: records were read from the archive",
    "path: an iterator had expired",
    "path: what was still there was judged to be young enough",
];

/// How often a mark was hit.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize)]
pub struct Hits {
    /// How many seeds hit it.
    pub seeds: u64,
    /// Hits in all seeds together.
    pub total: u64,
}

/// The marks of many seeds.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Coverage {
    seeds: Marks,
    totals: Marks,
}

/// Whether the required marks were hit.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Judgement {
    /// All were hit.
    Covered,
    /// These marks were never hit.
    Never(Vec<String>),
    /// Too few seeds ran to judge.
    NotJudged,
}

impl Coverage {
    /// No marks yet. The required ones are listed with 0 hits.
    pub fn new(required: &[&str]) -> Self {
        let mut coverage = Self::default();
        required.iter().for_each(|mark| coverage.totals.add(mark, 0));
        coverage
    }

    /// Adds the marks of one seed.
    pub fn add(&mut self, marks: &Marks) {
        self.totals.merge(marks);
        for mark in marks.0.iter().filter(|(_, count)| **count > 0).map(|(mark, _)| mark) {
            self.seeds.hit(mark);
        }
    }

    /// The marks by name.
    pub fn marks(&self) -> BTreeMap<String, Hits> {
        let seeds = |mark: &String| self.seeds.0.get(mark).copied().unwrap_or_default();
        let hits =
            |(mark, total): (&String, &u64)| (mark.clone(), Hits { seeds: seeds(mark), total: *total });
        self.totals.0.iter().map(hits).collect()
    }

    /// Judges the required marks, if at least `seeds_min` of `seeds` ran.
    pub fn judge(&self, required: &[&str], seeds: u64, seeds_min: u64) -> Judgement {
        if seeds < seeds_min {
            return Judgement::NotJudged;
        }
        let hit = |mark: &str| self.totals.0.get(mark).is_some_and(|total| *total > 0);
        let never = required.iter().filter(|mark| !hit(mark));
        let never: Vec<String> = never.map(|mark| (*mark).to_owned()).collect();
        if never.is_empty() { Judgement::Covered } else { Judgement::Never(never) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn marks(marks: &[(&str, u64)]) -> Marks {
        Marks(marks.iter().map(|(mark, count)| ((*mark).to_owned(), *count)).collect())
    }

    #[test]
    fn seeds_and_totals_are_counted_apart() {
        let mut coverage = Coverage::new(&["c"]);
        coverage.add(&marks(&[("a", 3), ("b", 0)]));
        coverage.add(&marks(&[("a", 2)]));
        let expected = [
            ("a", Hits { seeds: 2, total: 5 }),
            ("b", Hits { seeds: 0, total: 0 }),
            ("c", Hits { seeds: 0, total: 0 }),
        ];
        assert_eq!(coverage.marks(), expected.map(|(mark, hits)| (mark.to_owned(), hits)).into());
    }

    #[test]
    fn a_required_mark_at_0_is_named_whether_known_or_not() {
        let mut coverage = Coverage::default();
        coverage.add(&marks(&[("a", 1), ("b", 0), ("other", 0)]));
        let never = Judgement::Never(vec!["b".to_owned(), "unknown".to_owned()]);
        assert_eq!(coverage.judge(&["a", "b", "unknown"], 100, 100), never);
        assert_eq!(coverage.judge(&["a"], 100, 100), Judgement::Covered);
        coverage.add(&marks(&[("b", 1), ("unknown", 9)]));
        assert_eq!(coverage.judge(&["a", "b", "unknown"], 101, 100), Judgement::Covered);
    }

    #[test]
    fn few_seeds_are_not_judged() {
        let coverage = Coverage::default();
        assert_eq!(coverage.judge(&["a"], 99, 100), Judgement::NotJudged);
        assert_eq!(coverage.judge(&["a"], 100, 100), Judgement::Never(vec!["a".to_owned()]));
    }
}
