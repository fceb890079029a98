//! Tests of the copy with which a trigger can begin. The keys are single letters.

use super::*;
use crate::delivery::{CallFailure, DiscardReason, LaneAction, Settings, Verdict};
use crate::stream::SequenceNumber;

const DAY_MS: u64 = 86_400_000;

fn key(letter: u8) -> Bytes {
    Bytes::from(vec![letter])
}

fn record(letter: u8, index: u64, ordinal: u32, is_copy: bool) -> LaneRecord {
    let number = SequenceNumber { generation: 0, index, ordinal, partition: Some(0) };
    LaneRecord { number, created_ms: 0, event: key(letter), is_copy, unique_id: None }
}

fn page(index: u64, letters: &[u8], is_last: bool) -> ItemPage {
    let records = letters.iter().zip(0..).map(|(letter, place)| (0, record(*letter, index, place, true)));
    ItemPage { index, keys: letters.iter().copied().map(key).collect(), records: records.collect(), is_last }
}

fn copier(progress: CopyProgress, next_index: u64) -> (Copier, Vec<Lane>) {
    let settings = Settings { batch_size: 2, retries_max: Some(1), ..Settings::default() };
    let stored = LaneProgress::at(Some(Cursor { index: next_index, ordinal: 0 }));
    Copier::new(LaneSettings::new(&settings, DAY_MS), progress, 0, vec![stored])
}

fn delivered() -> Verdict {
    Verdict::Delivered { state: Bytes::new() }
}

/// Calls the function with the next batch, and returns the letters of its records.
fn call(lanes: &mut [Lane], verdict: Verdict, now_ms: u64) -> Vec<u8> {
    let LaneAction::Call(batch) = lanes[0].next_action(now_ms) else { panic!("no call is due") };
    lanes[0].on_response(verdict, now_ms);
    batch.records.iter().map(|record| record.event[0]).collect()
}

#[test]
fn a_page_waits_for_the_changes_of_the_items_before_it() {
    let (mut copier, mut lanes) = copier(CopyProgress::new(7), 3);
    copier.on_page(page(10, b"ab", false));
    assert_eq!(copier.advance(&mut lanes, false, 0), CopyStep::NewLanes, "no item was sent before");
    assert_eq!(call(&mut lanes, delivered(), 0), b"ab");
    assert_eq!(copier.advance(&mut lanes, false, 0), CopyStep::NewLanes);
    let read_to = Some(Cursor::after_entry(10));
    assert_eq!(copier.need(&lanes, 0), CopyNeed::Items { after: Some(key(b'b')), read_to });
    assert_eq!([b"b", b"c"].map(|key| copier.has_sent(key)), [true, false]);

    copier.on_page(page(20, b"c", true));
    assert_eq!(copier.advance(&mut lanes, false, 0), CopyStep::Unchanged);
    assert_eq!(copier.need(&lanes, 0), CopyNeed::Changes(Some(Cursor::after_entry(20))));
    lanes[0].offer(record(b'a', 15, 0, false), 0);
    lanes[0].read_to(Cursor::after_entry(20));
    assert_eq!(copier.advance(&mut lanes, false, 0), CopyStep::Unchanged, "the change is not delivered");
    assert_eq!(call(&mut lanes, delivered(), 0), b"a");
    assert_eq!(copier.advance(&mut lanes, false, 0), CopyStep::NewLanes);
    assert_eq!(call(&mut lanes, delivered(), 0), b"c");
    assert_eq!(copier.advance(&mut lanes, false, 0), CopyStep::Ended);
    assert_eq!(lanes[0].next_read(), Some(Cursor::after_entry(20)));
}

#[test]
fn after_a_failover_the_changes_of_items_that_may_have_arrived_are_delivered() {
    let (mut first, mut lanes) = copier(CopyProgress::new(7), 3);
    first.on_page(page(10, b"abcd", false));
    first.advance(&mut lanes, false, 0);
    call(&mut lanes, delivered(), 0);
    let (progress, items, in_log) = first.progress(&lanes);
    assert_eq!((&progress.after, &progress.sent_to, items), (&Some(key(b'b')), &Some(key(b'd')), 2));
    assert_eq!(in_log, [LaneProgress::at(Some(Cursor::after_entry(10)))]);

    // The item d is deleted meanwhile, so the next page does not show that the function may have it.
    let (mut second, mut lanes) = copier(progress, 11);
    second.on_page(page(12, b"c", true));
    assert_eq!(second.advance(&mut lanes, false, 0), CopyStep::Unchanged);
    assert!(second.has_sent(b"d"));
}

#[test]
fn a_dropped_page_is_read_again_and_its_failures_still_count() {
    let failed = || Verdict::Failed(CallFailure::new("no"));
    let (mut copier, mut lanes) = copier(CopyProgress::new(7), 3);
    copier.on_page(page(10, b"abcde", true));
    copier.advance(&mut lanes, true, 0);
    call(&mut lanes, delivered(), 0);
    assert_eq!(copier.advance(&mut lanes, true, 0), CopyStep::Unchanged, "the function accepts items");
    call(&mut lanes, failed(), 0);
    assert_eq!(copier.advance(&mut lanes, false, 0), CopyStep::Unchanged, "there is enough memory");
    assert_eq!(copier.advance(&mut lanes, true, 0), CopyStep::NewLanes);
    assert_eq!(lanes[0].waiting(), (0, 0));
    assert_eq!(copier.need(&lanes, 0), CopyNeed::Nothing(Some(DROPPED_PAUSE_MS_MIN)));

    let now_ms = 2 * DAY_MS;
    copier.on_page(page(10, b"cde", true));
    copier.advance(&mut lanes, true, now_ms);
    assert_eq!(call(&mut lanes, failed(), now_ms), b"cd", "an item never becomes too old");
    let action = lanes[0].next_action(now_ms);
    assert!(matches!(action, LaneAction::Discard(_, DiscardReason::RetryAttemptsExhausted, _)), "{action:?}");
}

#[test]
fn an_empty_table_is_copied_at_once() {
    let (mut copier, mut lanes) = copier(CopyProgress::new(7), 3);
    copier.on_page(page(10, b"", true));
    assert_eq!(copier.advance(&mut lanes, false, 0), CopyStep::NewLanes);
    assert_eq!(copier.advance(&mut lanes, false, 0), CopyStep::Ended);
}

#[test]
fn each_copy_of_each_item_has_its_own_event_id() {
    let id = |salt, key: &[u8]| CopyProgress::new(salt).event_id(key);
    assert_ne!(id(1, b"a"), id(1, b"b"));
    assert_ne!(id(1, b"a"), id(2, b"a"));
}
