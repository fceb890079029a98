//! Tests of full disks: appends are refused, nothing is lost, and the refusals end as soon as there is space.

use std::{path::Path, sync::Arc};

use watertable_core::model::id::{GroupId, Position};

use super::{
    Crash, Error, Files, Log, MemoryFiles, Options,
    crash_test::{Random, Workload, small},
    log_test::{G, append, ask, indexes, opened},
};

#[test]
fn a_full_disk_refuses_appends_and_a_trim_makes_space() {
    let disk = MemoryFiles::new();
    let log = opened(&disk);
    disk.set_capacity(Some(40_000));
    let mut next = 0;
    let error = loop {
        match append(&log, G, 1, next..next + 5) {
            Ok(()) => next += 5,
            Err(error) => break error,
        }
    };
    assert!(matches!(error, Error::Full { .. }) && error.is_unavailable() && !error.is_fatal());
    assert!(next > 100 && log.stats().full);
    assert_eq!(log.state(G).expect("known").last, Some(Position::new(1, next - 1)));
    assert_eq!(indexes(&log, G, 0).len() as u64, next, "all that was acknowledged can be read");
    assert!(append(&log, GroupId(8), 1, 0..1).is_err(), "no group appends");
    ask(|done| log.trim(G, Position::new(1, next - 10), done)).expect("a trim is taken");
    for _ in 0..20 {
        append(&log, G, 1, next..next + 5).expect("there is space again");
        next += 5;
        ask(|done| log.trim(G, Position::new(1, next - 10), done)).expect("a trim is taken");
    }
    assert!(!log.stats().full);
}

#[test]
fn a_log_that_opens_on_a_full_disk_gives_its_spares_up() {
    let disk = MemoryFiles::new();
    let spares = || disk.list(Path::new("/log/spare")).expect("it lists").len();
    let log = opened(&disk);
    for at in 0..50 {
        append(&log, G, 1, at * 10..at * 10 + 10).expect("appended");
        ask(|done| log.trim(G, Position::new(1, at * 10 + 4), done)).expect("trimmed");
    }
    drop(log);
    let least = |free_bytes_min| Options { free_bytes_min, ..small() };
    drop(Log::open(Arc::new(disk.clone()), "/log", least(4096)).expect("the log opens"));
    assert!(spares() > 0, "there is room");
    disk.set_capacity(Some(disk.used_bytes()));
    let log = Log::open(Arc::new(disk.clone()), "/log", least(4096)).expect("the log opens");
    assert_eq!((spares(), log.stats().spares), (0, 0));
    assert_eq!(indexes(&log, G, 495).len(), 5);
}

#[test]
fn a_look_at_a_disk_with_room_again_ends_the_refusal() {
    let disk = MemoryFiles::new();
    let log = opened(&disk);
    disk.set_capacity(Some(20_000));
    while append(
        &log,
        G,
        1,
        log.state(G).and_then(|state| state.last).map_or(0..5, |last| last.index + 1..last.index + 6),
    )
    .is_ok()
    {}
    log.look_at_disk();
    assert!(log.is_full());
    // A caller that checks `is_full` first sends no append that would notice the free space.
    disk.set_capacity(None);
    log.look_at_disk();
    assert!(!log.is_full());
}

#[test]
fn a_disk_that_fills_up_refuses_writes_long_before_appends() {
    let disk = MemoryFiles::new();
    let log = opened(&disk);
    let mut states = Vec::new();
    for (next, eighths) in (0..40).rev().enumerate() {
        disk.set_capacity(Some(disk.used_bytes() + eighths * small().segment_bytes / 8));
        log.look_at_disk();
        states.push((log.is_full(), log.is_packed()));
        if !log.is_crammed() {
            append(&log, G, 1, next as u64..next as u64 + 1).expect("an entry that frees space has room");
        }
    }
    states.dedup();
    assert_eq!(states, [(false, false), (true, false), (true, true)]);
}

#[test]
fn writes_are_refused_while_the_reserve_of_others_does_not_fit() {
    let disk = MemoryFiles::new();
    let log = opened(&disk);
    disk.set_capacity(Some(100_000));
    let is_full = |bytes| {
        log.reserve(bytes);
        log.look_at_disk();
        log.is_full()
    };
    assert_eq!([50_000, 100_000, u64::MAX, 0].map(is_full), [false, true, true, false]);
}

#[test]
fn a_disk_full_at_any_byte_loses_nothing() {
    let mut refusals = 0;
    for seed in 0..60 {
        let disk = MemoryFiles::new();
        let mut random = Random(seed);
        let mut workload = if seed % 3 == 0 { Workload::paged() } else { Workload::new() };
        let log = workload.open(&disk).expect("a log");
        workload.run(&log, &disk, &mut random, 20);
        for _ in 0..10 {
            disk.set_capacity(Some(disk.used_bytes() + random.below(8_000)));
            workload.run(&log, &disk, &mut random, 30);
            let errors = workload.errors();
            assert!(errors.iter().all(Error::is_unavailable), "a full disk is not fatal: {errors:?}");
            refusals += usize::from(!errors.is_empty());
            workload.check_refused(&log);
            disk.set_capacity(None);
            workload.run(&log, &disk, &mut random, 10);
            assert!(workload.errors().is_empty(), "there is space again");
        }
        drop(log);
        disk.crash(Crash::Torn(seed));
        workload.check_recovered(&opened(&disk));
    }
    assert!(refusals > 300, "the disk was full often, not {refusals} times");
}

#[test]
fn a_quiet_group_is_told_once_it_pins_old_segments() {
    let (disk, quiet) = (MemoryFiles::new(), GroupId(1));
    let log = opened(&disk);
    let mut next = 0;
    let mut roll = |count| {
        let rolls = log.stats().rolls + count;
        while log.stats().rolls < rolls {
            append(&log, G, 1, next..next + 1).expect("there is room");
            next += 1;
        }
    };
    for index in 0..3 {
        append(&log, quiet, 1, index..index + 1).expect("there is room");
        roll(2);
    }
    roll(1);
    assert_eq!(log.pinning(quiet, 0), None, "seven segments have followed");
    roll(1);
    append(&log, quiet, 1, 3..4).expect("there is room");
    let pinning = |log: &Log| [0, 1, 3, 4].map(|index| log.pinning(quiet, index));
    assert_eq!(pinning(&log), [Some(2), None, None, None]);
    drop(log);
    assert_eq!(pinning(&opened(&disk)), [Some(2), None, None, None], "also after a restart");
}
