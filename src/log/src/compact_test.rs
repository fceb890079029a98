//! Tests of compacting. Crashes during it are in `crash_test.rs`.

use std::sync::Arc;

use watertable_core::model::id::{GroupId, Position};

use super::{
    Crash, Lane, Log, MemoryFiles, Options, Writing,
    crash_test::{encryption, observe, small},
    log_test::{G, append, ask, opened, opened_to_be_told},
};

const QUIET: GroupId = GroupId(1);
const ROUNDS: u64 = 60;

/// Fills a lane, in which `QUIET` has so many of every 20 entries, and `G` the rest.
fn fill(log: &Log, lane: Lane, quiet: u64) {
    for group in [G, QUIET] {
        ask(|done| log.set_lane(group, lane, done)).expect("it is set");
    }
    for round in 0..ROUNDS {
        for (group, count) in [(G, 20 - quiet), (QUIET, quiet)] {
            append(log, group, 1, round * count..(round + 1) * count).expect("there is room");
        }
    }
}

/// Compacts what the log chooses. Returns the size of both lanes.
fn compact(log: &Log) -> u64 {
    for sequence in log.sparse_segments() {
        ask(|done| log.compact(sequence, done)).expect("it is compacted");
    }
    log.stats().plain.bytes + log.stats().stream.bytes
}

#[test]
fn a_quiet_group_does_not_keep_the_space_of_a_removed_one() {
    for (writing, encryption) in [(Writing::Inline, None), (Writing::Threads, Some(encryption(1)))] {
        let (disk, options) =
            (MemoryFiles::new(), Options { writing, encryption, segment_bytes: 16_384, ..small() });
        let open = || Log::open(Arc::new(disk.clone()), "/log", options.clone()).expect("it opens");
        let log = open();
        fill(&log, Lane::Stream, 1);
        let (before, quiet) = (log.stats().stream.bytes, observe(&log, QUIET));
        compact(&log);
        assert_eq!(log.stats().compacted, 0, "all entries count");
        ask(|done| log.remove(G, done)).expect("it is removed");
        compact(&log);
        let after = log.stats().stream.bytes;
        assert!(after - options.segment_bytes < before / 5, "{before} -> {after}");
        assert_eq!(observe(&log, QUIET), quiet);
        assert_eq!(log.sparse_segments(), [0; 0], "once is enough");
        drop(log);
        disk.crash(Crash::Nothing);
        let log = open();
        assert_eq!((observe(&log, QUIET), log.stats().stream.bytes), (quiet, after));
    }
}

#[test]
fn a_discarded_half_of_the_stream_lane_is_compacted_but_not_what_ordinary_trimming_leaves() {
    let log = opened(&MemoryFiles::new());
    fill(&log, Lane::Stream, 10);
    let before = compact(&log);
    ask(|done| log.trim(G, Position::new(1, 30), done)).expect("it is trimmed");
    assert_eq!(compact(&log), before);
    ask(|done| log.trim(G, Position::new(1, ROUNDS * 10 - 1), done)).expect("it is trimmed");
    assert!(compact(&log) < before * 2 / 3);
}

#[test]
fn the_plain_lane_is_compacted_only_when_it_is_quiet_or_the_disk_is_full() {
    for is_full in [false, true] {
        let disk = MemoryFiles::new();
        let log = Log::open(Arc::new(disk.clone()), "/log", Options { segment_bytes: 16_384, ..small() });
        let log = log.expect("it opens");
        fill(&log, Lane::Plain, 1);
        ask(|done| log.remove(G, done)).expect("it is removed");
        let before = log.stats().plain.bytes;
        if is_full {
            disk.set_capacity(Some(disk.used_bytes() + 8192));
            log.look_at_disk();
            assert!(log.is_full());
        } else {
            assert_eq!(compact(&log), before, "segments have just been begun");
        }
        assert!(compact(&log) < before / 3);
    }
}

#[test]
fn a_copy_that_lacks_a_group_whose_removal_is_refused_is_not_used() {
    let disk = MemoryFiles::new();
    fill(&opened(&disk), Lane::Plain, 1);
    let log = opened_to_be_told(&disk);
    let before = observe(&log, G);
    log.remove(G, Box::new(|result| assert!(result.is_err())));
    log.compact(2, Box::new(drop));
    assert_eq!(log.0.shared.compacted.lock().len(), 1);
    disk.fail_sync(disk.syncs());
    log.0.pump();
    assert_eq!(log.stats().compacted, 0);
    drop(log);
    disk.crash(Crash::Nothing);
    assert_eq!(observe(&opened(&disk), G), before);
}

#[test]
fn bad_reads_do_not_get_into_a_copy() {
    let disk = MemoryFiles::new();
    let log = opened(&disk);
    fill(&log, Lane::Stream, 5);
    let quiet = observe(&log, QUIET);
    ask(|done| log.remove(G, done)).expect("it is removed");
    disk.misread(Some(1));
    let results: Vec<_> = (0..ROUNDS).map(|sequence| ask(|done| log.compact(sequence, done))).collect();
    assert!(results.iter().any(Result::is_err) && log.stats().compacted > 0);
    drop(log);
    disk.crash(Crash::Nothing);
    assert_eq!(observe(&opened(&disk), QUIET), quiet);
}
