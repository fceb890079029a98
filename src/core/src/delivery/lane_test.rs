//! Tests of lanes: single steps, and random histories against a model.

use std::collections::BTreeMap;

use proptest::prelude::*;

use super::*;

fn number(index: u64) -> SequenceNumber {
    SequenceNumber { generation: 0, index, ordinal: 0, partition: Some(0) }
}

fn parcel(index: u64, created_ms: u64) -> LaneRecord {
    LaneRecord {
        number: number(index),
        created_ms,
        event: format!("{{\"n\":{index}}}").into(),
        is_copy: false,
        unique_id: None,
    }
}

fn settings() -> Settings {
    Settings { batch_size: 3, retries_max: Some(1), ..Settings::default() }
}

const RETENTION_MS: u64 = 86_400_000;

fn lane(settings: &Settings) -> Lane {
    Lane::new(LaneSettings::new(settings, RETENTION_MS), LaneProgress::default())
}

fn offer(lane: &mut Lane, indexes: std::ops::Range<u64>, now_ms: u64) {
    for index in indexes {
        lane.offer(parcel(index, now_ms), now_ms);
    }
}

/// Expects the lane to ask for a call now; returns the indexes of the call's records.
fn call(lane: &mut Lane, now_ms: u64) -> Vec<u64> {
    match lane.next_action(now_ms) {
        LaneAction::Call(batch) => batch.records.iter().map(|parcel| parcel.number.index).collect(),
        step => panic!("no call: {step:?}"),
    }
}

fn delivered() -> Verdict {
    Verdict::Delivered { state: Bytes::new() }
}

fn failed_from(number: SequenceNumber) -> Verdict {
    Verdict::FailedFrom { number, state: Bytes::new() }
}

fn failed() -> Verdict {
    Verdict::Failed(CallFailure::new("no"))
}

#[test]
fn without_a_window_what_is_there_goes_at_once() {
    let mut lane = lane(&settings());
    assert_eq!(lane.next_action(0), LaneAction::Wait(None));
    offer(&mut lane, 0..5, 0);
    assert_eq!(call(&mut lane, 0), [0, 1, 2], "no more than a batch");
    assert_eq!(lane.next_action(0), LaneAction::Wait(None), "one after the other");
    lane.on_response(delivered(), 0);
    assert_eq!(call(&mut lane, 0), [3, 4]);
    lane.on_response(delivered(), 0);
    lane.end();
    assert_eq!(lane.next_action(0), LaneAction::Done);
    assert_eq!(lane.progress().next, Some(Cursor { index: 4, ordinal: 1 }));
}

fn webhook_lane() -> Lane {
    Lane::new(LaneSettings::new(&settings(), RETENTION_MS).with_outage(60_000), LaneProgress::default())
}

fn failed_by(cause: FailureCause) -> Verdict {
    Verdict::Failed(CallFailure { cause, ..CallFailure::new("no") })
}

/// Answers every call alike until the lane gives up its batch. Returns when that is, and the number of calls.
fn fail_until_given_up(lane: &mut Lane, verdict: &Verdict) -> (u64, u32) {
    let (mut now_ms, mut calls) = (0, 0);
    loop {
        match lane.next_action(now_ms) {
            LaneAction::Call(_) => {
                calls += 1;
                lane.on_response(verdict.clone(), now_ms);
            }
            LaneAction::Wait(Some(until_ms)) => now_ms = until_ms,
            LaneAction::Discard(..) => return (now_ms, calls),
            other => panic!("{other:?}"),
        }
    }
}

#[test]
fn the_outage_of_a_webhook_counts_only_once_it_has_lasted_too_long() {
    let mut lane = webhook_lane();
    offer(&mut lane, 0..1, 0);
    let (given_up_ms, _) = fail_until_given_up(&mut lane, &failed_by(FailureCause::Outage));
    assert!((60_000..=120_000).contains(&given_up_ms), "{given_up_ms}");
}

#[test]
fn a_bad_record_gets_its_retries_a_second_apart() {
    let mut lane = webhook_lane();
    offer(&mut lane, 0..1, 0);
    assert_eq!(fail_until_given_up(&mut lane, &failed()), (1000, 2));
}

#[test]
fn retry_after_is_honoured_up_to_an_hour() {
    for (retry_after_ms, pause_ms) in [(0, 100), (45_000, 45_000), (u64::MAX, 3_600_000)] {
        let mut lane = webhook_lane();
        offer(&mut lane, 0..1, 0);
        call(&mut lane, 0);
        lane.on_response(Verdict::Busy(CallFailure { retry_after_ms, ..CallFailure::new("later") }), 0);
        assert_eq!(lane.next_action(0), LaneAction::Wait(Some(pause_ms)));
    }
}

#[test]
fn a_batch_that_is_too_large_is_halved_and_later_ones_stay_small() {
    let mut lane = lane(&Settings { batch_size: 4, retries_max: Some(0), ..settings() });
    offer(&mut lane, 0..9, 0);
    assert_eq!(call(&mut lane, 0), [0, 1, 2, 3]);
    lane.on_response(failed_by(FailureCause::Size), 0);
    for batch in [[0, 1], [2, 3], [4, 5], [6, 7]] {
        assert_eq!(call(&mut lane, 0), batch);
        lane.on_response(delivered(), 0);
    }
    assert_eq!(call(&mut lane, 0), [8]);
    lane.on_response(failed_by(FailureCause::Size), 0);
    assert!(matches!(lane.next_action(0), LaneAction::Discard(..)), "a single record cannot be halved");
}

#[test]
fn a_lane_that_pauses_sheds_all_and_reads_its_batch_again_when_that_is_due() {
    let mut lane = lane(&settings());
    offer(&mut lane, 0..5, 7);
    lane.end();
    assert_eq!(call(&mut lane, 7), [0, 1, 2]);
    lane.shed(7);
    assert_eq!(lane.waiting().0, 3, "the batch of a running call stays");
    lane.on_response(failed(), 7);
    let progress = lane.progress();
    lane.shed(7);
    assert_eq!((lane.waiting(), lane.oldest_ms(), lane.progress()), ((0, 0), Some(7), progress));
    assert_eq!(lane.next_action(7), LaneAction::Wait(Some(107)));
    assert_eq!([106, 107].map(|now_ms| lane.wants_records(true, now_ms)), [false, true]);
    assert_eq!([106, 107].map(|now_ms| lane.is_amid_batch(now_ms)), [false, true]);
    assert_eq!(lane.next_read(), Some(Cursor::at(number(0))));

    offer(&mut lane, 0..1, 7);
    assert!(lane.is_amid_batch(106), "it holds a part");
    offer(&mut lane, 1..3, 7);
    assert!(!lane.wants_records(true, 107), "a failing lane reads only its batch");
    assert_eq!(call(&mut lane, 107), [0, 1, 2]);
    lane.on_response(delivered(), 107);
    assert_eq!(lane.next_action(107), LaneAction::Wait(None), "the rest of the shard is still to be read");
}

#[test]
fn what_is_shed_while_a_part_of_a_batch_is_given_up_is_not_read_again_at_once() {
    let mut lane = lane(&settings());
    offer(&mut lane, 0..1, 0);
    offer(&mut lane, 1..3, 1000);
    let now_ms = RETENTION_MS + 1;
    assert!(matches!(lane.next_action(now_ms), LaneAction::Discard(..)));

    lane.shed(now_ms);
    assert_eq!(lane.waiting().0, 1, "only the first record is too old");
    assert!(!lane.wants_records(false, now_ms), "the rest would be shed again");

    lane.on_discarded(now_ms);
    assert!(lane.wants_records(false, now_ms));
}

#[test]
fn records_that_their_destination_has_not_taken_are_given_up_again() {
    let mut lane = lane(&Settings { retries_max: Some(0), ..settings() });
    offer(&mut lane, 0..2, 0);
    call(&mut lane, 0);
    lane.on_response(failed(), 0);
    let discard = lane.next_action(0);
    assert!(matches!(discard, LaneAction::Discard(..)));
    lane.on_destination_failed(0);
    assert_eq!(lane.next_action(0), LaneAction::Wait(Some(100)));
    assert_eq!(lane.next_action(100), discard);
}

#[test]
fn a_batch_gathers_until_its_window_ends_or_it_is_full() {
    let mut lane = lane(&Settings { batching_window_ms: 500, ..settings() });
    offer(&mut lane, 0..1, 100);
    assert_eq!(lane.next_action(100), LaneAction::Wait(Some(600)));
    offer(&mut lane, 1..2, 400);
    assert_eq!(lane.next_action(400), LaneAction::Wait(Some(600)));
    assert_eq!(call(&mut lane, 600), [0, 1]);
    offer(&mut lane, 2..3, 650);
    lane.on_response(delivered(), 700);
    assert_eq!(
        lane.next_action(700),
        LaneAction::Wait(Some(1200)),
        "the next window begins with the end of the call"
    );
    offer(&mut lane, 3..5, 800);
    assert_eq!(call(&mut lane, 800), [2, 3, 4], "full");
    lane.on_response(delivered(), 900);
    offer(&mut lane, 5..6, 1000);
    lane.flush();
    assert_eq!(call(&mut lane, 1000), [5], "there is no memory to gather more");
    lane.on_response(delivered(), 1000);
    offer(&mut lane, 6..7, 1000);
    lane.end();
    assert_eq!(call(&mut lane, 1000), [6], "nothing more will come");
}

#[test]
fn a_batch_is_no_larger_than_a_call_may_be() {
    let mut lane = lane(&Settings { batch_size: 10_000, ..settings() });
    for index in 0..5 {
        let event = Bytes::from(vec![b'x'; 2_000_000]);
        lane.offer(LaneRecord { event, ..parcel(index, 0) }, 0);
    }
    assert_eq!(call(&mut lane, 0), [0, 1]);
}

#[test]
fn a_batch_is_tried_as_often_as_allowed_and_then_given_up() {
    let mut lane = lane(&settings());
    offer(&mut lane, 0..4, 0);
    assert_eq!(call(&mut lane, 0), [0, 1, 2]);
    lane.on_response(failed(), 10);
    assert_eq!(lane.next_action(10), LaneAction::Wait(Some(110)));
    assert_eq!(
        lane.last_failure().map(|(attempts, failure)| (attempts, failure.error.as_str())),
        Some((1, "no"))
    );
    assert_eq!(call(&mut lane, 110), [0, 1, 2], "the same records, though there are more");
    lane.on_response(failed(), 120);
    let LaneAction::Discard(batch, condition, failure) = lane.next_action(120) else {
        panic!("it was tried twice")
    };
    assert_eq!((batch.records.len(), batch.calls), (3, 2));
    assert_eq!((condition, failure), (DiscardReason::RetryAttemptsExhausted, Some(CallFailure::new("no"))));
    assert_eq!(lane.next_action(120), LaneAction::Wait(None), "until it has been reported");
    assert_eq!(lane.progress().next, Some(Cursor { index: 0, ordinal: 0 }), "it is not past it before");
    lane.on_discarded(130);
    assert_eq!(call(&mut lane, 130), [3]);
}

#[test]
fn what_was_not_called_for_does_not_count() {
    let mut lane = lane(&settings());
    offer(&mut lane, 0..1, 0);
    let mut now_ms = 0;
    for pause_ms in [100, 200, 400, 800, 1600, 3200, 6400, 12_800, 25_600, 30_000, 30_000] {
        assert_eq!(call(&mut lane, now_ms), [0]);
        lane.on_response(Verdict::Busy(CallFailure::new("429")), now_ms);
        assert_eq!(lane.next_action(now_ms), LaneAction::Wait(Some(now_ms + pause_ms)));
        now_ms += pause_ms;
    }
    let untried = BatchProgress { to: Cursor::at(number(0)), attempts: 0, calls: 0 };
    assert_eq!(lane.progress().pending, [untried], "it was never called for");
}

#[test]
fn a_partial_failure_keeps_what_came_before() {
    let mut lane = lane(&Settings { retries_max: Some(3), ..settings() });
    offer(&mut lane, 0..3, 0);
    assert_eq!(call(&mut lane, 0), [0, 1, 2]);
    lane.on_response(failed_from(number(2)), 0);
    let mut now_ms = 0;
    for _ in 0..3 {
        now_ms += 100_000;
        assert_eq!(call(&mut lane, now_ms), [2]);
        lane.on_response(failed_from(number(2)), now_ms);
    }
    let LaneAction::Discard(batch, ..) = lane.next_action(now_ms) else { panic!("three retries") };
    assert_eq!((batch.records.len(), batch.calls), (1, 4), "as recorded of AWS");
}

/// Runs a closed lane until it is empty, with a function that fails if `is_poison` holds for a record. Returns the
/// indexes of each call, and the indexes that were given up.
fn calls(lane: &mut Lane, report: bool, is_poison: impl Fn(u64) -> bool) -> (Vec<Vec<u64>>, Vec<u64>) {
    let (mut calls, mut given_up, mut now_ms) = (Vec::new(), Vec::new(), 0);
    loop {
        match lane.next_action(now_ms) {
            LaneAction::Call(batch) => {
                let indexes: Vec<u64> = batch.records.iter().map(|parcel| parcel.number.index).collect();
                let verdict = match indexes.iter().find(|index| is_poison(**index)) {
                    None => delivered(),
                    Some(index) if report => failed_from(number(*index)),
                    Some(_) => failed(),
                };
                calls.push(indexes);
                lane.on_response(verdict, now_ms);
            }
            LaneAction::Discard(batch, ..) => {
                given_up.extend(batch.records.iter().map(|parcel| parcel.number.index));
                lane.on_discarded(now_ms);
            }
            LaneAction::Wait(Some(until_ms)) => now_ms = until_ms,
            LaneAction::Wait(None) => panic!("nothing would ever happen"),
            LaneAction::Done => return (calls, given_up),
        }
    }
}

#[test]
fn bisecting_finds_the_record_that_fails() {
    for report in [false, true] {
        let settings = Settings { batch_size: 8, bisect: true, retries_max: Some(0), ..settings() };
        let mut lane = lane(&settings);
        offer(&mut lane, 0..8, 0);
        lane.end();
        let (calls, given_up) = calls(&mut lane, report, |index| index == 5);
        assert_eq!(given_up, [5], "and only it");
        let expected: &[&[u64]] = match report {
            false => &[&[0, 1, 2, 3, 4, 5, 6, 7], &[0, 1, 2, 3], &[4, 5, 6, 7], &[4, 5], &[4], &[5], &[6, 7]],
            true => &[&[0, 1, 2, 3, 4, 5, 6, 7], &[5, 6, 7], &[5], &[6, 7]],
        };
        assert_eq!(calls, expected);
    }
}

#[test]
fn records_that_are_too_old_are_given_up_one_by_one() {
    let mut lane = lane(&Settings { record_age_ms_max: Some(60_000), retries_max: None, ..settings() });
    lane.offer(parcel(0, 0), 0);
    lane.offer(parcel(1, 50_000), 50_000);
    assert_eq!(call(&mut lane, 50_000), [0, 1]);
    lane.on_response(failed(), 50_000);
    let LaneAction::Discard(batch, condition, _) = lane.next_action(60_001) else {
        panic!("the first is too old")
    };
    assert_eq!((batch.records.len(), condition), (1, DiscardReason::RecordAgeExceeded));
    lane.on_discarded(60_001);
    assert_eq!(call(&mut lane, 60_001), [1], "the second is not");
}

#[test]
fn without_a_limit_of_age_the_stream_has_one() {
    let mut lane = lane(&Settings { retries_max: None, ..settings() });
    offer(&mut lane, 0..1, 0);
    assert_eq!(call(&mut lane, RETENTION_MS), [0]);
    lane.on_response(failed(), RETENTION_MS);
    assert!(matches!(
        lane.next_action(RETENTION_MS + 1),
        LaneAction::Discard(_, DiscardReason::RecordAgeExceeded, _)
    ));
}

/// Expects a call in a tumbling window. Returns the window's start, whether the call is its last, its state, and the
/// indexes.
fn window_call(lane: &mut Lane, now_ms: u64) -> (u64, bool, String, Vec<u64>) {
    match lane.next_action(now_ms) {
        LaneAction::Call(Batch { records: parcels, window: Some(window), .. }) => {
            let state = String::from_utf8(window.state.to_vec()).expect("text");
            (
                window.start_ms,
                window.is_final,
                state,
                parcels.iter().map(|parcel| parcel.number.index).collect(),
            )
        }
        step => panic!("no call in a window: {step:?}"),
    }
}

fn state(text: &'static str) -> Verdict {
    Verdict::Delivered { state: Bytes::from_static(text.as_bytes()) }
}

#[test]
fn a_tumbling_window_carries_its_state_to_its_last_call() {
    let mut lane = lane(&Settings { tumbling_ms: 1000, ..settings() });
    lane.offer(parcel(0, 5_100), 5_100);
    assert_eq!(window_call(&mut lane, 5_100), (5_000, false, "{}".to_owned(), vec![0]));
    lane.on_response(state("{\"a\":1}"), 5_200);
    lane.offer(parcel(1, 5_900), 5_900);
    lane.offer(parcel(2, 7_000), 7_000);
    assert_eq!(window_call(&mut lane, 7_000), (5_000, false, "{\"a\":1}".to_owned(), vec![1]));
    assert_eq!(lane.progress().next, Some(Cursor { index: 0, ordinal: 0 }), "the window would restart");
    lane.on_response(state("{\"a\":2}"), 7_000);
    assert_eq!(window_call(&mut lane, 7_000), (5_000, true, "{\"a\":2}".to_owned(), vec![]));
    lane.on_response(state("{}"), 7_100);
    assert_eq!(
        window_call(&mut lane, 7_100),
        (7_000, false, "{}".to_owned(), vec![2]),
        "windows without records are none"
    );
    assert_eq!(lane.progress().next, Some(Cursor { index: 2, ordinal: 0 }));
    lane.on_response(state("{\"a\":9}"), 7_100);
    assert_eq!(lane.next_action(7_200), LaneAction::Wait(Some(9_000)));
    lane.on_drained(8_900);
    assert_eq!(
        lane.next_action(8_950),
        LaneAction::Wait(Some(9_000)),
        "a record of the window may still come"
    );
    lane.on_drained(9_000);
    assert_eq!(window_call(&mut lane, 9_001), (7_000, true, "{\"a\":9}".to_owned(), vec![]));
    lane.on_response(failed(), 9_001);
    assert_eq!(
        window_call(&mut lane, 9_101),
        (7_000, true, "{\"a\":9}".to_owned(), vec![]),
        "also that is tried again"
    );
    lane.on_response(state("{}"), 9_101);
    assert_eq!(lane.next_action(9_101), LaneAction::Wait(None));
    assert_eq!(lane.progress().next, Some(Cursor { index: 2, ordinal: 1 }));
}

#[test]
fn a_window_with_too_much_state_is_closed_early() {
    let mut lane = lane(&Settings { tumbling_ms: 1000, ..settings() });
    lane.offer(parcel(0, 5_100), 5_100);
    window_call(&mut lane, 5_100);
    lane.offer(parcel(1, 5_200), 5_200);
    lane.on_response(Verdict::Delivered { state: vec![b' '; STATE_BYTES_MAX + 1].into() }, 5_200);
    let LaneAction::Call(Batch { window: Some(window), records: parcels, .. }) = lane.next_action(5_200)
    else {
        panic!("no call")
    };
    assert!(window.is_final && window.is_early && parcels.is_empty());
    lane.on_response(state("{}"), 5_200);
    assert_eq!(window_call(&mut lane, 5_200), (5_000, false, "{}".to_owned(), vec![1]));
}

#[test]
fn no_pause_outlasts_a_record() {
    let mut lane = lane(&Settings { record_age_ms_max: Some(60_000), retries_max: None, ..settings() });
    offer(&mut lane, 0..1, 0);
    for _ in 0..10 {
        assert_eq!(call(&mut lane, 59_000), [0]);
        lane.on_response(failed(), 0); // at 0 ms, so the pause is over by the next call
    }
    call(&mut lane, 59_000);
    lane.on_response(failed(), 59_000);
    assert_eq!(lane.next_action(59_000), LaneAction::Wait(Some(60_001)), "the pause would be 30 s");
    assert!(matches!(lane.next_action(60_001), LaneAction::Discard(_, DiscardReason::RecordAgeExceeded, _)));
}

#[test]
fn a_windows_last_call_is_given_up_like_a_record() {
    let mut lane = lane(&Settings { tumbling_ms: 1000, retries_max: None, ..settings() });
    lane.offer(parcel(0, 5_100), 5_100);
    window_call(&mut lane, 5_100);
    lane.on_response(state("{}"), 5_100);
    lane.on_drained(7_000);
    assert!(window_call(&mut lane, 7_000).1);
    lane.on_response(failed(), 7_000);
    let late_ms = RETENTION_MS + 6_001;
    let LaneAction::Discard(batch, DiscardReason::RecordAgeExceeded, _) = lane.next_action(late_ms) else {
        panic!("for ever")
    };
    assert!(batch.records.is_empty());
    lane.on_discarded(late_ms);
    assert_eq!(lane.next_action(late_ms), LaneAction::Wait(None));
}

#[test]
fn a_partial_failure_keeps_the_state_of_what_came_before() {
    let mut lane = lane(&Settings { tumbling_ms: 1000, ..settings() });
    (0..2).for_each(|index| lane.offer(parcel(index, 5_100), 5_100));
    assert_eq!(window_call(&mut lane, 6_000), (5_000, false, "{}".to_owned(), vec![0, 1]));
    lane.on_response(
        Verdict::FailedFrom { number: number(1), state: Bytes::from_static(b"{\"sum\":1}") },
        6_000,
    );
    assert_eq!(window_call(&mut lane, 7_000), (5_000, false, "{\"sum\":1}".to_owned(), vec![1]));
}

#[test]
fn batches_that_are_to_be_smaller_are_split_however_often_they_were_tried() {
    let larger = Settings { batch_size: 6, retries_max: None, ..settings() };
    let mut before = lane(&larger);
    offer(&mut before, 0..6, 0);
    assert_eq!(call(&mut before, 0).len(), 6);
    before.on_response(failed(), 0);
    let mut after = Lane::new(LaneSettings::new(&settings(), RETENTION_MS), before.progress());
    assert!(after.wants_more(), "until all of the batch is there again");
    offer(&mut after, 0..6, 0);
    after.read_to(Cursor { index: 6, ordinal: 0 });
    assert!(!after.wants_more());
    assert_eq!(call(&mut after, 0), [0, 1, 2]);
    after.on_response(delivered(), 0);
    assert_eq!(call(&mut after, 0), [3, 4, 5]);
}

/// The lane of another node, which has read the shard's first `count` records, all written at 5,100 ms.
fn successor(settings: &Settings, progress: LaneProgress, count: u64) -> Lane {
    let mut lane = Lane::new(LaneSettings::new(settings, RETENTION_MS), progress);
    offer(&mut lane, 0..count, 5_100);
    lane
}

#[test]
fn a_batch_that_was_cut_comes_again_with_the_same_borders() {
    let mut first = successor(&settings(), LaneProgress::default(), 1);
    let uncut = first.progress();
    assert_eq!(call(&mut first, 5_100), [0]);
    assert!(!uncut.has_same_batch(&first.progress()));
    let mut second = successor(&settings(), first.progress(), 5);
    assert_eq!(call(&mut second, 5_100), [0], "though more records would fit now");
    second.on_response(failed(), 5_100);
    assert!(first.progress().has_same_batch(&second.progress()), "a retry has the same borders");
}

#[test]
fn a_window_goes_on_with_its_state_and_borders_unless_the_state_is_large() {
    let settings = Settings { tumbling_ms: 1000, ..settings() };
    for (saved, goes_on) in [("{\"a\":1}".to_owned(), true), (" ".repeat(SAVED_STATE_BYTES_MAX + 1), false)] {
        let mut first = successor(&settings, LaneProgress::default(), 1);
        window_call(&mut first, 5_100);
        first.on_response(Verdict::Delivered { state: saved.clone().into() }, 5_100);
        offer(&mut first, 1..2, 5_100);
        let running = window_call(&mut first, 5_100);
        let anew = (5_000, false, "{}".to_owned(), vec![0, 1, 2]);
        let again = window_call(&mut successor(&settings, first.progress(), 4), 5_100);
        assert_eq!(again, if goes_on { running } else { anew.clone() });
        let longer = Settings { tumbling_ms: 5000, ..settings.clone() };
        assert_eq!(window_call(&mut successor(&longer, first.progress(), 4), 5_100), anew);

        first.on_response(state("{\"a\":2}"), 5_100);
        first.on_drained(7_000);
        let last = window_call(&mut first, 7_000);
        assert_eq!(window_call(&mut successor(&settings, first.progress(), 2), 7_000), last);
    }
}

#[test]
fn the_end_of_a_shard_closes_its_window() {
    let mut lane = lane(&Settings { tumbling_ms: 1000, ..settings() });
    lane.offer(parcel(0, 5_100), 5_100);
    window_call(&mut lane, 5_100);
    lane.on_response(state("{}"), 5_100);
    lane.end();
    assert!(window_call(&mut lane, 5_100).1);
    lane.on_response(state("{}"), 5_100);
    assert_eq!(lane.next_action(5_100), LaneAction::Done);
}

/// What a random test does to a lane.
#[derive(Clone, Debug)]
enum Deed {
    Read(u8),
    Advance(u32),
    Answer(u8),
    /// Another node continues from the saved progress.
    Failover,
}

fn deeds() -> impl Strategy<Value = Vec<Deed>> {
    let deed = prop_oneof![
        4 => (1u8..6).prop_map(Deed::Read),
        3 => (1u32..40_000).prop_map(Deed::Advance),
        6 => any::<u8>().prop_map(Deed::Answer),
        1 => Just(Deed::Failover),
    ];
    prop::collection::vec(deed, 0..150)
}

/// A shard with one lane, and what happened to its records.
struct World {
    settings: Settings,
    lane: Lane,
    written: u64,
    read: u64,
    now_ms: u64,
    called: Option<Vec<u64>>,
    /// The progress that was saved last.
    kept: LaneProgress,
    delivered: Vec<u64>,
    given_up: Vec<u64>,
    /// The failed calls of each record, without those answered `Busy`, which do not count.
    attempts: BTreeMap<u64, u32>,
}

impl World {
    fn new(settings: Settings) -> Self {
        let lane = lane(&settings);
        Self {
            settings,
            lane,
            written: 0,
            read: 0,
            now_ms: 0,
            called: None,
            kept: LaneProgress::default(),
            delivered: Vec::new(),
            given_up: Vec::new(),
            attempts: BTreeMap::new(),
        }
    }

    fn read(&mut self, count: u64) {
        self.written = self.written.max(self.read + count);
        for index in self.read..self.read + count {
            self.lane.offer(parcel(index, 0), self.now_ms);
        }
        self.read += count;
        self.lane.read_to(Cursor { index: self.read, ordinal: 0 });
    }

    /// Steps the lane until it has to wait; returns the time it waits for.
    fn step(&mut self) -> Option<u64> {
        loop {
            match self.lane.next_action(self.now_ms) {
                LaneAction::Call(batch) => {
                    assert!(self.called.is_none(), "one call at a time");
                    assert!(batch.records.len() <= self.settings.batch_size as usize);
                    self.called = Some(batch.records.iter().map(|parcel| parcel.number.index).collect());
                }
                LaneAction::Discard(batch, DiscardReason::RetryAttemptsExhausted, Some(_)) => {
                    for parcel in &batch.records {
                        self.given_up.push(parcel.number.index);
                    }
                    self.lane.on_discarded(self.now_ms);
                    self.keep();
                }
                LaneAction::Discard(..) => panic!("given up for no reason"),
                LaneAction::Wait(until_ms) => return until_ms,
                LaneAction::Done => return None,
            }
        }
    }

    fn keep(&mut self) {
        self.kept = self.lane.progress();
    }

    fn answer(&mut self, choice: u8) {
        let Some(called) = self.called.take() else { return };
        let at = usize::from(choice / 8) % called.len();
        match choice % 8 {
            0..=3 => {
                self.delivered.extend(&called);
                self.lane.on_response(delivered(), self.now_ms);
            }
            4 => self.lane.on_response(Verdict::Busy(CallFailure::new("busy")), self.now_ms),
            5 => {
                self.delivered.extend(&called[..at]);
                called[at..].iter().for_each(|index| *self.attempts.entry(*index).or_default() += 1);
                self.lane.on_response(failed_from(number(called[at])), self.now_ms);
            }
            _ => {
                called.iter().for_each(|index| *self.attempts.entry(*index).or_default() += 1);
                self.lane.on_response(failed(), self.now_ms);
            }
        }
        self.keep();
    }

    fn fail_over(&mut self) {
        self.called = None;
        self.lane = Lane::new(LaneSettings::new(&self.settings, RETENTION_MS), self.kept.clone());
        assert_eq!(self.lane.progress(), self.kept);
        self.read =
            self.kept.next.map_or(0, |next| if next.ordinal > 0 { next.index + 1 } else { next.index });
        self.lane.read_to(Cursor { index: self.read, ordinal: 0 });
    }

    fn finish(&mut self) {
        let more = self.written - self.read;
        self.read(more);
        self.lane.end();
        while let Some(until_ms) = {
            let until = self.step();
            if self.called.is_some() { Some(self.now_ms) } else { until }
        } {
            self.now_ms = self.now_ms.max(until_ms);
            self.answer(0);
        }
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(1000))]

    /// Every record is delivered or given up exactly once; deliveries are in the order of writing; no record is given
    /// up before it was tried as often as allowed.
    #[test]
    fn nothing_is_skipped_and_nothing_overtakes(
        deeds in deeds(),
        batch_size in 1u32..6,
        bisect: bool,
        retries in 0u32..3,
        window_ms in prop_oneof![Just(0u64), 1u64..5000],
    ) {
        let settings = Settings {
            batch_size, bisect, retries_max: Some(retries), batching_window_ms: window_ms, ..Settings::default()
        };
        let mut world = World::new(settings);
        for deed in deeds {
            match deed {
                Deed::Read(count) => world.read(count.into()),
                Deed::Advance(ms) => world.now_ms += u64::from(ms),
                Deed::Answer(choice) => world.answer(choice),
                Deed::Failover => world.fail_over(),
            }
            world.step();
        }
        world.finish();
        let mut left: Vec<u64> = world.delivered.iter().chain(&world.given_up).copied().collect();
        left.sort_unstable();
        prop_assert_eq!(&left, &(0..world.written).collect::<Vec<_>>(), "each once: what is done is kept at once here");
        prop_assert!(world.delivered.is_sorted(), "{:?}", world.delivered);
        for index in &world.given_up {
            prop_assert!(world.attempts[index] > retries, "{} was tried {} times", index, world.attempts[index]);
        }
    }
}

/// Runs a lane that isolates bad records to its end. Returns what was delivered, and what was discarded.
fn isolate(settings: &Settings, count: u64, bad: &[u64]) -> (Vec<u64>, Vec<u64>) {
    let rules = LaneSettings::new(settings, RETENTION_MS).isolating(settings);
    let mut lane = Lane::new(rules, LaneProgress::default());
    offer(&mut lane, 0..count, 0);
    lane.end();
    let indexes = |batch: Batch| batch.records.iter().map(|record| record.number.index).collect::<Vec<_>>();
    let (mut accepted, mut discarded, mut now_ms) = (Vec::new(), Vec::new(), 0);
    loop {
        match lane.next_action(now_ms) {
            LaneAction::Call(batch) => {
                let batch = indexes(batch);
                let is_bad = batch.iter().any(|index| bad.contains(index));
                accepted.extend(batch.into_iter().filter(|_| !is_bad));
                lane.on_response(if is_bad { failed() } else { delivered() }, now_ms);
            }
            LaneAction::Discard(batch, ..) => {
                discarded.extend(indexes(batch));
                lane.on_discarded(now_ms);
            }
            LaneAction::Wait(until_ms) => now_ms = until_ms.expect("something is left to do"),
            LaneAction::Done => return (accepted, discarded),
        }
    }
}

#[test]
fn a_limit_discards_only_the_records_that_fail_by_themselves() {
    let by_retries = |retries| Settings { retries_max: Some(retries), ..Settings::default() };
    let by_age = Settings { record_age_ms_max: Some(60_000), ..Settings::default() };
    for (settings, bad) in
        [(by_retries(0), vec![0, 41, 99]), (by_retries(2), vec![17, 18]), (by_age, vec![17])]
    {
        let good = (0..100).filter(|index| !bad.contains(index)).collect();
        assert_eq!(isolate(&settings, 100, &bad), (good, bad));
    }
}
