//! Tests of damage that an open log finds and mends, and of a log that has lost its end.

use std::{path::Path, sync::Arc};

use bytes::Bytes;
use watertable_core::model::id::{GroupId, Position};

use super::{
    Erasure, Files, Lane, Log, MemoryFiles, Options, Patches,
    crash_test::{encryption, small},
    log_test::{G, append, ask, indexes, opened, segments},
    segment::HEADER_BYTES,
};

const COUNT: u64 = 60;

fn filled(disk: &MemoryFiles, options: Options) -> Log {
    let log = Log::open(Arc::new(disk.clone()), "/log", Options { tail_bytes_max: 0, ..options }).unwrap();
    for first in (0..COUNT).step_by(2) {
        append(&log, G, 1, first..first + 2).unwrap();
    }
    log
}

/// Does what a node does, with entries as `append` makes them. Returns whether any segment was damaged.
fn mend_all(log: &Log) -> bool {
    let mut was_damaged = false;
    for sequence in log.segments() {
        let inspection = log.inspect(sequence);
        if inspection.damage.is_none() {
            continue;
        }
        was_damaged = true;
        assert!(log.is_damaged());
        if inspection.is_last {
            ask(|done| log.erase(Erasure::End(sequence), done)).unwrap();
        }
        let mut patches = Patches::default();
        for index in inspection.unreadable.into_iter().flat_map(|entries| entries.indexes) {
            patches.insert(G, Position::new(1, index), Bytes::from(vec![index as u8; 100]));
        }
        ask(|done| log.mend(sequence, patches, done)).unwrap();
        assert!(log.inspect(sequence).damage.is_none());
    }
    assert!(!log.is_damaged());
    was_damaged
}

/// Where the last byte that is not zero lies in a file.
fn last_written(disk: &MemoryFiles, path: &Path) -> u64 {
    let file = disk.open(path).unwrap();
    let mut bytes = vec![0; file.length().unwrap() as usize];
    file.read_at(0, &mut bytes).unwrap();
    bytes.iter().rposition(|byte| *byte != 0).unwrap() as u64
}

/// Changes two bytes that end at an offset, which is more than a checksum can correct.
fn damage_heavily(disk: &MemoryFiles, path: &Path, offset: u64) {
    disk.flip(path, offset - 1).unwrap();
    disk.flip(path, offset).unwrap();
}

#[test]
fn after_any_flipped_bit_is_mended_the_log_reads_and_opens_as_before() {
    let mut mended = 0;
    for options in [small(), Options { encryption: Some(encryption(1)), ..small() }] {
        for (is_last, offset) in
            (0..options.segment_bytes).step_by(29).flat_map(|at| [(false, at), (true, at)])
        {
            let disk = MemoryFiles::new();
            let log = filled(&disk, options.clone());
            let before = log.read(G, 0, u64::MAX, usize::MAX).unwrap();
            let files = segments(&disk, "plain");
            assert!(files.len() > 1);
            let file = if is_last { files.last().unwrap() } else { &files[0] };
            if offset > last_written(&disk, file) {
                continue;
            }
            disk.flip(file, offset).unwrap();
            mended += u32::from(mend_all(&log));
            assert_eq!(log.read(G, 0, u64::MAX, usize::MAX).unwrap(), before, "{file:?} at {offset}");
            log.close();
            let log = Log::open(Arc::new(disk.clone()), "/log", options.clone()).unwrap();
            assert_eq!(log.read(G, 0, u64::MAX, usize::MAX).unwrap(), before, "{file:?} at {offset}");
        }
    }
    assert!(mended > 100, "{mended}");
}

#[test]
fn a_log_opens_on_a_flipped_bit_in_any_frame_of_its_last_segment_and_is_mended() {
    const WRITES: u64 = 3;
    for options in [small(), Options { encryption: Some(encryption(1)), ..small() }] {
        let options = Options { tail_bytes_max: 0, ..options };
        for offset in (HEADER_BYTES..HEADER_BYTES + 300).step_by(3) {
            let disk = MemoryFiles::new();
            let open = || Log::open(Arc::new(disk.clone()), "/log", options.clone()).unwrap();
            let log = open();
            for index in 0..WRITES {
                append(&log, G, 1, index..index + 1).unwrap();
            }
            let before = log.read(G, 0, u64::MAX, usize::MAX).unwrap();
            log.close();
            disk.flip(&segments(&disk, "plain")[0], offset).unwrap();

            let log = open();
            let is_suspect = !log.suspect_segments().is_empty();
            // A bit in the padding between two frames is no damage.
            assert_eq!(mend_all(&log), is_suspect, "at {offset}");
            assert_eq!(log.read(G, 0, u64::MAX, usize::MAX).unwrap(), before, "at {offset}");
            log.close();
            assert!(open().suspect_segments().is_empty(), "at {offset}");
        }
    }
}

#[test]
fn damage_among_trimmed_entries_at_the_end_of_the_last_segment_is_found() {
    let disk = MemoryFiles::new();
    let log = opened(&disk);
    append(&log, G, 1, 0..2).unwrap();
    let last = segments(&disk, "plain").pop().unwrap();
    let entries_end = last_written(&disk, &last);
    ask(|done| log.trim(G, Position::new(1, 1), done)).unwrap();
    damage_heavily(&disk, &last, entries_end);

    assert!(mend_all(&log));
    log.close();
    assert_eq!(opened(&disk).state(G).unwrap().floor, Some(Position::new(1, 1)));
}

#[test]
fn a_failed_read_makes_its_segment_suspect_and_names_the_group_once_inspected() {
    let disk = MemoryFiles::new();
    let log = filled(&disk, small());
    disk.flip(&segments(&disk, "plain")[0], 1000).unwrap();
    assert!(log.read(G, 0, u64::MAX, usize::MAX).unwrap_err().is_unreadable());
    let [sequence] = log.suspect_segments()[..] else { panic!("one segment is suspect") };
    assert_eq!(log.inspect(sequence).unreadable[0].indexes.clone().count(), 2);
    assert_eq!(log.damaged_groups(), [G].into());
    ask(|done| log.mend(sequence, Patches::default(), done)).unwrap_err();
}

#[test]
fn a_damaged_last_write_is_remembered_until_the_group_has_it_again() {
    let disk = MemoryFiles::new();
    filled(&disk, small()).close();
    let last = segments(&disk, "plain").pop().unwrap();
    disk.flip(&last, last_written(&disk, &last)).unwrap();

    let log = opened(&disk);
    assert_eq!(indexes(&log, G, 0).len() as u64, COUNT - 2);
    assert!(log.unknown_loss().is_none());
    append(&log, G, 1, COUNT - 2..COUNT - 1).unwrap();
    log.close();

    let log = opened(&disk);
    assert_eq!(log.lost_end(G), Some(Position::new(1, COUNT - 1)));
    append(&log, G, 1, COUNT - 1..COUNT).unwrap();
    assert_eq!(log.lost_end(G), None);
}

#[test]
fn the_last_write_of_an_idle_lane_stays_known_across_starts() {
    let disk = MemoryFiles::new();
    let log = opened(&disk);
    let idle = GroupId(1);
    ask(|done| log.set_lane(G, Lane::Stream, done)).unwrap();
    append(&log, G, 1, 0..2).unwrap();
    append(&log, idle, 1, 0..2).unwrap();
    log.close();
    let log = opened(&disk);
    append(&log, G, 1, 2..4).unwrap();
    log.close();
    let last = segments(&disk, "plain").pop().unwrap();
    disk.flip(&last, last_written(&disk, &last)).unwrap();

    let log = opened(&disk);
    assert!(log.unknown_loss().is_none());
    assert_eq!(log.lost_end(idle), Some(Position::new(1, 1)));
}

#[test]
fn a_damaged_last_write_that_had_freed_segments_is_made_again() {
    let disk = MemoryFiles::new();
    let log = filled(&disk, small());
    let floor = Position::new(1, COUNT - 5);
    let segments_before = segments(&disk, "plain").len();
    ask(|done| log.trim(G, floor, done)).unwrap();
    log.close();
    assert!(segments(&disk, "plain").len() < segments_before);
    let last = segments(&disk, "plain").pop().unwrap();
    disk.flip(&last, last_written(&disk, &last)).unwrap();

    for end in [COUNT, COUNT + 1] {
        let log = opened(&disk);
        assert_eq!(log.state(G).unwrap().floor, Some(floor));
        assert_eq!(indexes(&log, G, floor.index + 1), Vec::from_iter(floor.index + 1..end));
        append(&log, G, 1, end..end + 1).unwrap();
        log.close();
    }
}

#[test]
fn a_damaged_last_write_that_had_truncated_or_removed_a_group_leaves_a_shorter_log() {
    for removes in [false, true] {
        let disk = MemoryFiles::new();
        let log = filled(&disk, small());
        let after = Some(Position::new(1, 3));
        ask(|done| if removes { log.remove(G, done) } else { log.truncate(G, after, done) }).unwrap();
        log.close();
        let last = segments(&disk, "plain").pop().unwrap();
        disk.flip(&last, last_written(&disk, &last)).unwrap();

        let log = opened(&disk);
        let end = indexes(&log, G, 0).len() as u64;
        assert!(if removes { end == 0 } else { (4..COUNT).contains(&end) }, "{end}");
        append(&log, G, 2, end..end + 1).unwrap();
        log.close();
        assert_eq!(indexes(&opened(&disk), G, 0), Vec::from_iter(0..=end));
    }
}

#[test]
fn a_log_that_has_lost_more_than_its_last_write_says_so_at_every_start() {
    let shorten = |disk: &MemoryFiles, last: &Path| {
        disk.open(last).unwrap().set_length(last_written(disk, last) - 400).unwrap();
    };
    let delete = |disk: &MemoryFiles, last: &Path| disk.remove(last).unwrap();
    for lose in [&shorten as &dyn Fn(&MemoryFiles, &Path), &delete] {
        let disk = MemoryFiles::new();
        filled(&disk, small()).close();
        assert!(opened(&disk).unknown_loss().is_none());
        lose(&disk, &segments(&disk, "plain").pop().unwrap());
        for _ in 0..2 {
            assert!(opened(&disk).unknown_loss().is_some());
        }
    }
}

fn opened_with_cut(disk: &MemoryFiles) -> Log {
    Log::open(Arc::new(disk.clone()), "/log", Options { cuts_at_damage: true, ..small() }).unwrap()
}

#[test]
fn a_log_is_cut_at_heavy_damage_only_on_request_and_keeps_what_later_trims_have_left() {
    let disk = MemoryFiles::new();
    let log = filled(&disk, small());
    let last = segments(&disk, "plain").pop().unwrap();
    append(&log, G, 1, COUNT..COUNT + 1).unwrap();
    let offset = last_written(&disk, &last);
    let floor = Position::new(1, COUNT - 5);
    ask(|done| log.trim(G, floor, done)).unwrap();
    log.close();
    assert_eq!(segments(&disk, "plain").last(), Some(&last));
    damage_heavily(&disk, &last, offset);

    let kept = Vec::from_iter(floor.index + 1..COUNT);
    for confirms in [false, true] {
        assert!(Log::open(Arc::new(disk.clone()), "/log", small()).is_err());
        let log = opened_with_cut(&disk);
        assert!(log.cut().is_some() && log.unknown_loss().is_some());
        assert_eq!(indexes(&log, G, floor.index + 1), kept);
        if confirms {
            ask(|done| log.confirm_cut(done)).unwrap();
        }
        log.close();
    }
    let log = opened(&disk);
    assert!(log.unknown_loss().is_none() && !mend_all(&log));
    assert_eq!(indexes(&log, G, floor.index + 1), kept);
}

#[test]
fn a_cut_in_one_lane_ends_the_groups_that_went_on_in_the_other() {
    cut_before_a_change_of_lanes(1);
    // These fill segments, so that the other lane has the newest checkpoint.
    cut_before_a_change_of_lanes(COUNT);
}

fn cut_before_a_change_of_lanes(later_entries: u64) {
    let disk = MemoryFiles::new();
    let log = opened(&disk);
    let other = GroupId(1);
    ask(|done| log.set_lane(other, Lane::Stream, done)).unwrap();
    append(&log, other, 1, 0..1).unwrap();
    append(&log, G, 1, 0..1).unwrap();
    append(&log, G, 1, 1..2).unwrap();
    let last = segments(&disk, "plain").pop().unwrap();
    let offset = last_written(&disk, &last);
    append(&log, G, 1, 2..3).unwrap();
    ask(|done| log.set_lane(G, Lane::Stream, done)).unwrap();
    for index in 3..3 + later_entries {
        append(&log, G, 1, index..index + 1).unwrap();
    }
    append(&log, other, 1, 1..2).unwrap();
    log.close();
    damage_heavily(&disk, &last, offset);

    let intact = segments(&disk, "stream");
    opened_with_cut(&disk).close();
    assert_eq!(segments(&disk, "stream"), intact, "a cut that is not confirmed frees nothing");
    let log = opened_with_cut(&disk);
    ask(|done| log.confirm_cut(done)).unwrap();
    append(&log, G, 2, 1..2).unwrap();
    log.close();
    let log = opened(&disk);
    assert_eq!(log.state(G).unwrap().last, Some(Position::new(2, 1)));
    assert_eq!([indexes(&log, G, 0), indexes(&log, other, 0)], [[0, 1], [0, 1]]);
}
