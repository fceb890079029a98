//! Steps of transactions, on a partition in memory.

use std::{collections::BTreeMap, convert::Infallible, ops::Bound};

use super::*;
use crate::{
    expression::ast::{Condition, Path},
    model::{
        AttributeName, AttributeValue, Item, codec,
        id::{CallId, TableId},
    },
    partition::{
        Checkpoints, DECISION_RETENTION_MS, DecisionKeys, Indexes, Visit, is_old_decision, stored_key,
    },
};

/// A partition with its hidden spaces.
#[derive(Default)]
struct Store(BTreeMap<Bytes, Bytes>, Checkpoints);

impl View for Store {
    type Error = Infallible;

    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, Infallible> {
        Ok(self.0.get(key).cloned())
    }

    fn range(
        &self,
        from: Bound<&[u8]>,
        to: Bound<&[u8]>,
        _: bool,
        visit: &mut Visit<'_>,
    ) -> Result<(), Infallible> {
        let _ = self.0.range::<[u8], _>((from, to)).try_for_each(|(key, value)| visit(key, value));
        Ok(())
    }
}

const NOW_MS: u64 = 1_800_000_000_000;
const DIGEST: u128 = 5;

impl Store {
    fn take_at(&mut self, step: &TransactionStep, now_ms: u64) -> StepResult {
        self.take_stamped(step, now_ms, now_ms)
    }

    fn take_stamped(&mut self, step: &TransactionStep, now_ms: u64, clock_ms: u64) -> StepResult {
        let indexes = Indexes::default();
        let (wants_old, has_locks, readers) = (false, true, &self.1.clone());
        let here = StepContext {
            first_hash: 0,
            now_ms,
            clock_ms,
            wants_old,
            has_locks,
            indexes: &indexes,
            readers,
            decision_keys: DecisionKeys::ByItem,
        };
        let StepEffect { changes, side_effects, result } =
            evaluate_step(self, step, here).expect("the store is sound");
        side_effects.readers.into_iter().for_each(|(reader, kept)| self.1.store(reader, Some(kept)));
        let items = changes.into_iter().map(|change| (change.key, change.stored));
        for (key, value) in items.chain(side_effects.writes) {
            match value {
                Some(value) => drop(self.0.insert(key, value)),
                None => drop(self.0.remove(&key)),
            }
        }
        result
    }

    fn take(&mut self, step: TransactionStep) -> StepResult {
        self.take_at(&step, NOW_MS)
    }

    fn has(&self, id: &str) -> bool {
        self.0.contains_key(&key(id))
    }

    fn has_locks(&self) -> bool {
        ["a", "b"].iter().any(|id| lock_of(self, &key(id)).expect("sound").is_some())
    }
}

fn item(id: &str) -> Item {
    [(AttributeName::parse("id").expect("a name"), AttributeValue::S(id.to_owned()))].into_iter().collect()
}

fn key(id: &str) -> Bytes {
    let name = AttributeName::parse("id").expect("a name");
    let partition = crate::model::KeyAttribute { name, kind: crate::model::KeyType::S };
    let schema = crate::model::KeySchema { partition, sort: None };
    stored_key(TableId(1), &schema.key_of_item(&item(id)).expect("a key"))
}

fn put(id: &str) -> Write {
    Write::new(key(id), WriteAction::Put { item: codec::encoded(&item(id)) })
}

fn if_absent(write: Write) -> Write {
    let name = AttributeName::parse("id").expect("a name");
    let absent = Condition::NotExists(Path { name, steps: Vec::new() });
    Write { condition: Some(absent), ..write }
}

fn attempt(id: u128) -> TransactionAttempt {
    TransactionAttempt { id: TransactionId(id), token: TransactionId(99), home: key("home"), call: None }
}

fn commit(attempt: TransactionAttempt, writes: Vec<Write>) -> TransactionStep {
    TransactionStep::Commit {
        attempt,
        writes,
        digest: DIGEST,
        prepared: 1,
        others: vec![key("other")],
        prepared_ms: None,
    }
}

fn prepare(id: u128, writes: Vec<Write>) -> TransactionStep {
    TransactionStep::Prepare { attempt: attempt(id), writes }
}

fn asked(id: u128) -> TransactionStep {
    TransactionStep::Resolve { attempt: attempt(id), since_ms: NOW_MS }
}

fn finish(id: u128, keys: &[&str], changes: Option<u32>) -> TransactionStep {
    TransactionStep::Finish {
        attempt: TransactionId(id),
        keys: keys.iter().map(|id| key(id)).collect(),
        changes,
        committed_ms: None,
    }
}

#[test]
fn a_prepared_write_is_seen_once_it_is_finished() {
    let mut store = Store::default();
    assert!(matches!(store.take(prepare(1, vec![put("a"), put("b")])), StepResult::Done { changes: 2, .. }));
    assert!(!store.has("a") && !store.has("b"));
    assert_eq!(lock_of(&store, &key("a")).expect("sound").expect("a lock").attempt, attempt(1));
    assert!(matches!(store.take(finish(1, &["a"], Some(3))), StepResult::Done { changes: 1, .. }));
    assert!(matches!(store.take(finish(1, &["b"], None)), StepResult::Done { changes: 1, .. }));
    assert!(store.has("a") && !store.has("b"));
    assert!(!store.has_locks());
}

#[test]
fn a_late_commit_within_one_partition_is_refused_once_it_is_aborted() {
    let mut store = Store::default();
    assert_eq!(store.take(asked(1)), StepResult::Aborted);
    let late = TransactionStep::Commit {
        attempt: attempt(1),
        writes: vec![put("a")],
        digest: DIGEST,
        prepared: 0,
        prepared_ms: None,
        others: Vec::new(),
    };
    assert_eq!(store.take(late), StepResult::Aborted);
    assert!(!store.has("a"));
}

#[test]
fn steps_can_be_repeated() {
    let mut store = Store::default();
    for _ in 0..2 {
        assert!(matches!(store.take(prepare(1, vec![put("a")])), StepResult::Done { changes: 1, .. }));
    }
    for _ in 0..2 {
        store.take(finish(1, &["a"], Some(1)));
    }
    assert!(store.has("a") && !store.has_locks());
    let again = StepResult::Committed { by: TransactionId(1), changes: 2, stamp_ms: Some(NOW_MS) };
    assert!(matches!(store.take(commit(attempt(1), vec![put("c")])), StepResult::Done { changes: 2, .. }));
    assert_eq!(store.take(commit(attempt(1), vec![if_absent(put("c"))])), again);
    assert_eq!(store.take(commit(attempt(2), vec![if_absent(put("c"))])), again, "they have the same token");
}

#[test]
fn a_late_copy_of_the_first_step_locks_nothing() {
    let mut store = Store::default();
    store.take(prepare(1, vec![put("a")]));
    store.take(finish(1, &["a"], Some(2)));
    assert_eq!(
        store.take_at(&prepare(1, vec![put("a")]), NOW_MS + DECISION_RETENTION_MS),
        StepResult::Aborted
    );
    assert!(!store.has_locks());
}

#[test]
fn a_partition_that_was_away_for_a_day_is_told_what_was_decided() {
    let day_ms = 24 * 60 * 60 * 1000;
    let mut store = Store::default();
    store.take(commit(attempt(1), vec![put("a")]));
    assert_eq!(
        store.take_at(&asked(1), NOW_MS + day_ms),
        StepResult::Committed { by: TransactionId(1), changes: 2, stamp_ms: Some(NOW_MS) }
    );
    assert_eq!(store.take_at(&asked(2), NOW_MS + day_ms), StepResult::Aborted);
}

#[test]
fn a_stamp_that_leaps_ahead_forgets_no_decision() {
    let mut store = Store::default();
    let mut take = |step, days: u64| store.take_stamped(&step, NOW_MS + days * 86_400_000, NOW_MS);
    take(asked(1), 0);
    assert_eq!(take(commit(attempt(1), vec![put("a")]), 1), StepResult::Aborted);
    take(commit(attempt(2), vec![put("a")]), 1);
    take(prepare(4, vec![put("b")]), 1);
    take(finish(4, &["b"], Some(2)), 1);
    assert!(matches!(take(commit(attempt(3), vec![put("a")]), 900), StepResult::Committed { .. }));
    assert_eq!(take(prepare(4, vec![put("b")]), 900), StepResult::Aborted);
}

#[test]
fn a_locked_item_is_a_conflict_for_others() {
    let mut store = Store::default();
    store.take(prepare(1, vec![if_absent(Write { action: WriteAction::Check, ..put("a") })]));
    let stranger = || TransactionAttempt { token: TransactionId(8), ..attempt(2) };
    let prepare = |attempt| TransactionStep::Prepare { attempt, writes: vec![put("b"), put("a")] };
    let own = StepResult::Rejected(vec![None, Some(CancelReason::InProgress)]);
    assert_eq!(store.take(prepare(attempt(2))), own, "an earlier attempt of the same call");
    let conflict = StepResult::Rejected(vec![None, Some(CancelReason::Conflict)]);
    assert_eq!(store.take(prepare(stranger())), conflict);
    assert_eq!(store.take(commit(stranger(), vec![put("b"), put("a")])), conflict);
    assert!(!store.has("b"));
    store.take(finish(2, &["a"], None));
    assert_eq!(store.take(prepare(stranger())), conflict, "only its owner unlocks it");
}

#[test]
fn all_that_is_wrong_is_told() {
    let mut store = Store::default();
    store.take(commit(attempt(1), vec![put("a"), put("c")]));
    let writes = vec![if_absent(put("a")), put("b"), if_absent(put("c"))];
    let failed = || Some(CancelReason::Rejected(WriteRejection::Condition { item: None }));
    assert_eq!(store.take(prepare(2, writes)), StepResult::Rejected(vec![failed(), None, failed()]));
    assert!(!store.has("b"));
}

#[test]
fn what_was_asked_about_in_vain_is_never_committed() {
    let mut store = Store::default();
    assert_eq!(store.take(asked(1)), StepResult::Aborted);
    assert_eq!(store.take(commit(attempt(1), vec![put("a")])), StepResult::Aborted);
    assert!(matches!(store.take(commit(attempt(2), vec![put("a")])), StepResult::Done { .. }));
    assert_eq!(store.take(asked(1)), StepResult::Aborted, "another attempt was committed");
    assert!(matches!(store.take(asked(2)), StepResult::Committed { .. }));
}

#[test]
fn a_call_that_was_refused_is_not_committed_by_an_earlier_attempt() {
    let numbered = |number| TransactionAttempt { call: Some((CallId(7), number)), ..attempt(number.into()) };
    let mut store = Store::default();
    let forbid = TransactionStep::Forbid { attempt: numbered(2), digest: DIGEST };
    assert!(matches!(store.take(forbid.clone()), StepResult::Done { .. }));
    assert_eq!(store.take(commit(numbered(1), vec![put("a")])), StepResult::Aborted);
    assert!(matches!(store.take(commit(numbered(3), vec![put("a")])), StepResult::Done { .. }));
    assert!(matches!(store.take(forbid), StepResult::Committed { .. }), "it is too late to forbid it");
}

#[test]
fn a_token_stands_for_one_request_for_ten_minutes_at_least() {
    let mut store = Store::default();
    store.take(commit(attempt(1), vec![put("a")]));
    let other = TransactionStep::Commit {
        attempt: attempt(2),
        writes: vec![put("b")],
        digest: DIGEST + 1,
        prepared: 0,
        prepared_ms: None,
        others: Vec::new(),
    };
    assert_eq!(store.take_at(&other, NOW_MS + DECISION_RETENTION_MS), StepResult::TokenUsed);
    assert!(matches!(store.take_at(&other, NOW_MS + 2 * DECISION_RETENTION_MS), StepResult::Done { .. }));
    let decisions = store.0.iter().filter(|(_, stored)| Decision::read(stored).is_ok());
    let old = decisions.filter(|(key, _)| is_old_decision(key, NOW_MS + 2 * DECISION_RETENTION_MS)).count();
    assert_eq!(old, 1, "the first one can be forgotten, the second one cannot");
}

const READER: ReaderId = ReaderId { id: 7, stream_ms: 3 };

fn kept(epoch: u64, number: u64) -> Checkpoint {
    Checkpoint { epoch, number, position: Bytes::copy_from_slice(&number.to_be_bytes()) }
}

fn claim(found: Option<(u64, u64)>, epoch: u64) -> TransactionStep {
    let found = found.map(|(epoch, number)| kept(epoch, number));
    TransactionStep::Claim {
        reader: READER,
        key: READER.key(TableId(1), 0),
        expected: found,
        checkpoint: kept(epoch, 0),
    }
}

fn acknowledge(epoch: u64, number: u64) -> Write {
    Write {
        key: READER.key(TableId(1), 0),
        action: WriteAction::Acknowledge(READER, kept(epoch, number)),
        ..put("a")
    }
}

#[test]
fn records_are_acknowledged_with_the_writes_or_not_at_all() {
    let mut store = Store::default();
    store.take(claim(None, 1));
    let both = |number| vec![put("a"), acknowledge(1, number)];
    assert!(matches!(store.take(prepare(1, both(1))), StepResult::Done { changes: 1, .. }));
    assert_eq!(store.1.get(READER), Some(&kept(1, 0)), "it is only prepared");
    let keys = both(1).into_iter().map(|write| write.key).collect::<Vec<_>>();
    let finish = |id, changes| TransactionStep::Finish {
        attempt: TransactionId(id),
        keys: keys.clone(),
        changes,
        committed_ms: None,
    };
    store.take(finish(1, None));
    assert_eq!((store.has("a"), store.1.get(READER)), (false, Some(&kept(1, 0))));
    store.take(prepare(2, both(1)));
    store.take(finish(2, Some(1)));
    assert_eq!((store.has("a"), store.1.get(READER)), (true, Some(&kept(1, 1))));
    let refused = StepResult::Rejected(vec![None, Some(CancelReason::NotOwned)]);
    assert_eq!(store.take(prepare(3, both(1))), refused, "the batch counts once");
    store.take(commit(attempt(4), both(2)));
    assert_eq!(store.1.get(READER), Some(&kept(1, 2)));
}

#[test]
fn an_acknowledgement_that_names_its_predecessor_needs_exactly_that_one() {
    let mut store = Store::default();
    store.take(claim(None, 1));
    let mut is_accepted = |id, after, number| {
        let action = WriteAction::AcknowledgeNext { reader: READER, after, to: kept(1, number) };
        let write = Write { action, ..acknowledge(1, number) };
        // With the same token, each would be a repetition of the first that has committed.
        let attempt = TransactionAttempt { token: TransactionId(id), ..attempt(id) };
        matches!(store.take(commit(attempt, vec![write])), StepResult::Done { .. })
    };
    assert!(!is_accepted(1, 3, 5), "batch 3 has not committed");
    assert!(is_accepted(2, 0, 3));
    assert!(!is_accepted(3, 0, 4), "batch 4 repeats the records of batch 3");
    assert!(is_accepted(4, 3, 5));
}

#[test]
fn only_the_owner_of_a_shard_acknowledges() {
    let conflict = StepResult::Rejected(vec![Some(CancelReason::Conflict)]);
    let mut store = Store::default();
    let refused = StepResult::Rejected(vec![Some(CancelReason::NotOwned)]);
    assert_eq!(store.take(prepare(1, vec![acknowledge(1, 1)])), refused, "nobody has claimed it");
    assert!(matches!(store.take(claim(None, 1)), StepResult::Done { .. }));
    assert!(matches!(store.take(claim(None, 1)), StepResult::Done { .. }), "steps can be repeated");
    store.take(prepare(2, vec![acknowledge(1, 1)]));
    assert_eq!(store.take(claim(Some((1, 0)), 2)), conflict, "the former owner's transaction is under way");
    let keys = vec![READER.key(TableId(1), 0)];
    store.take(TransactionStep::Finish {
        attempt: TransactionId(2),
        keys,
        changes: Some(0),
        committed_ms: None,
    });
    assert_eq!(store.take(claim(Some((1, 0)), 2)), conflict, "it was moved since it was looked up");
    assert!(matches!(store.take(claim(Some((1, 1)), 2)), StepResult::Done { .. }));
    assert_eq!(store.take(prepare(3, vec![acknowledge(1, 2)])), refused, "the former owner is too late");
}
