//! Tests of damage that an open log finds and mends, and of a log that has lost its end.

use std::{
    path::{Path, PathBuf},
    sync::Arc,
};

use bytes::Bytes;
use watertable_core::model::id::{GroupId, Position};

use super::{
    Crash, Erasure, Files, Lane, Log, MemoryFiles, Options, Patches,
    crash_test::{encryption, small},
    log_test::{G, append, ask, indexes, opened, segments},
    segment::{HARD_BYTES, HEADER_BYTES, RUN_BYTES, TRAILER_BYTES, Trailer},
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

fn first_trailer(disk: &MemoryFiles) -> Trailer {
    let file = disk.open(&segments(disk, "plain")[0]).unwrap();
    let mut trailer = [0; TRAILER_BYTES as usize];
    file.read_at(small().segment_bytes - TRAILER_BYTES, &mut trailer).unwrap();
    Trailer::decode(&trailer, 1).unwrap()
}

/// The files and offsets of all headers, of the newest checkpoint, and of a sealed segment's run table and trailer.
fn places_that_a_start_reads(disk: &MemoryFiles) -> Vec<(PathBuf, u64)> {
    let files = segments(disk, "plain");
    let sealed = &files[0];
    let last = files.last().unwrap();
    let trailer_at = small().segment_bytes - TRAILER_BYTES;
    let runs_at = first_trailer(disk).runs_offset;
    let in_sealed =
        (0..HEADER_BYTES).chain(runs_at..runs_at + RUN_BYTES).chain(trailer_at..trailer_at + TRAILER_BYTES);
    let in_last = 0..HEADER_BYTES + HARD_BYTES;
    in_sealed.map(|at| (sealed.clone(), at)).chain(in_last.map(|at| (last.clone(), at))).collect()
}

#[test]
fn a_log_opens_on_a_flipped_bit_in_a_header_an_index_or_the_checkpoint_and_is_mended() {
    let first = MemoryFiles::new();
    filled(&first, small()).close();
    for (file, offset) in places_that_a_start_reads(&first) {
        let disk = MemoryFiles::new();
        let log = filled(&disk, small());
        let before = log.read(G, 0, u64::MAX, usize::MAX).unwrap();
        log.close();
        disk.flip(&file, offset).unwrap();

        let log = opened(&disk);
        assert_eq!(log.suspect_segments().len(), 1, "{file:?} at {offset}");
        assert_eq!(log.read(G, 0, u64::MAX, usize::MAX).unwrap(), before, "{file:?} at {offset}");
        assert!(mend_all(&log), "{file:?} at {offset}");
        log.close();
        let log = opened(&disk);
        assert!(log.suspect_segments().is_empty(), "{file:?} at {offset}");
        assert_eq!(log.read(G, 0, u64::MAX, usize::MAX).unwrap(), before, "{file:?} at {offset}");
    }
}

#[test]
fn a_flipped_bit_in_a_frame_list_is_mended_without_another_replica() {
    let first = MemoryFiles::new();
    filled(&first, small()).close();
    let file = &segments(&first, "plain")[0];
    let trailer = first_trailer(&first);
    assert!(trailer.frames_end < trailer.runs_offset);
    for offset in trailer.frames_end..trailer.runs_offset {
        let disk = MemoryFiles::new();
        let log = filled(&disk, small());
        let before = log.read(G, 0, u64::MAX, usize::MAX).unwrap();
        log.close();
        disk.flip(file, offset).unwrap();

        let log = opened(&disk);
        assert_eq!(log.read(G, 0, u64::MAX, usize::MAX).unwrap(), before, "at {offset}");
        assert_eq!(log.suspect_segments(), [1], "at {offset}");
        assert_eq!(log.inspect(1).unreadable, [], "at {offset}");
        ask(|done| log.mend(1, Patches::default(), done)).unwrap();
        assert!(log.inspect(1).damage.is_none(), "at {offset}");
        assert_eq!(log.read(G, 0, u64::MAX, usize::MAX).unwrap(), before, "at {offset}");
    }
}

#[test]
fn heavy_damage_in_a_frame_list_is_mended_with_the_entries_of_another_replica() {
    let disk = MemoryFiles::new();
    let log = filled(&disk, small());
    let before = log.read(G, 0, u64::MAX, usize::MAX).unwrap();
    damage_heavily(&disk, &segments(&disk, "plain")[0], first_trailer(&disk).runs_offset - 1);
    assert_eq!(log.inspect(1).unreadable.len(), 1);
    assert!(mend_all(&log));
    assert_eq!(log.read(G, 0, u64::MAX, usize::MAX).unwrap(), before);
}

#[test]
fn two_wrong_bytes_in_a_header_an_index_or_the_checkpoint_are_refused() {
    let disk = MemoryFiles::new();
    filled(&disk, small()).close();
    for (file, offset) in places_that_a_start_reads(&disk).into_iter().filter(|(_, offset)| offset % 2 == 1) {
        damage_heavily(&disk, &file, offset);
        assert!(Log::open(Arc::new(disk.clone()), "/log", small()).is_err(), "{file:?} at {offset}");
        // The same flips undo the damage.
        damage_heavily(&disk, &file, offset);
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
fn all_entries_before_a_damaged_one_can_be_read() {
    let disk = MemoryFiles::new();
    let log = filled(&disk, small());
    disk.flip(&segments(&disk, "plain")[0], 3000).unwrap();
    let first_index = log.state(G).unwrap().first_index;
    let mut next = first_index;
    while let Ok(entries) = log.read_before_damage(G, next, first_index + 1000, usize::MAX) {
        next = entries.last().unwrap().0.index + 1;
    }
    let [sequence] = log.suspect_segments()[..] else { panic!("one segment is suspect") };
    assert!(next > first_index);
    assert_eq!(next, log.inspect(sequence).unreadable[0].indexes.start);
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

const OTHER: GroupId = GroupId(1);

/// The disk of a log in which the second entry of `G` is damaged. After its third, `G` went on in the other lane.
fn damaged_before_a_change_of_lanes(later_entries: u64) -> MemoryFiles {
    let disk = MemoryFiles::new();
    let log = opened(&disk);
    ask(|done| log.set_lane(OTHER, Lane::Stream, done)).unwrap();
    append(&log, OTHER, 1, 0..1).unwrap();
    append(&log, G, 1, 0..1).unwrap();
    append(&log, G, 1, 1..2).unwrap();
    let last = segments(&disk, "plain").pop().unwrap();
    let offset = last_written(&disk, &last);
    append(&log, G, 1, 2..3).unwrap();
    ask(|done| log.set_lane(G, Lane::Stream, done)).unwrap();
    for index in 3..3 + later_entries {
        append(&log, G, 1, index..index + 1).unwrap();
    }
    append(&log, OTHER, 1, 1..2).unwrap();
    log.close();
    damage_heavily(&disk, &last, offset);
    disk
}

fn cut_before_a_change_of_lanes(later_entries: u64) {
    let disk = damaged_before_a_change_of_lanes(later_entries);
    let intact = segments(&disk, "stream");
    opened_with_cut(&disk).close();
    assert_eq!(segments(&disk, "stream"), intact, "a cut that is not confirmed frees nothing");
    let log = opened_with_cut(&disk);
    ask(|done| log.confirm_cut(done)).unwrap();
    append(&log, G, 2, 1..2).unwrap();
    log.close();
    let log = opened(&disk);
    assert_eq!(log.state(G).unwrap().last, Some(Position::new(2, 1)));
    assert_eq!([indexes(&log, G, 0), indexes(&log, OTHER, 0)], [[0, 1], [0, 1]]);
}

#[test]
fn a_cut_that_a_crash_interrupts_can_be_repeated() {
    for crash in [Crash::Nothing, Crash::Everything, Crash::Torn(1)] {
        for syncs_before_crash in 0.. {
            let disk = damaged_before_a_change_of_lanes(1);
            let log = opened_with_cut(&disk);
            disk.crash_at_sync(disk.syncs() + syncs_before_crash);
            if ask(|done| log.confirm_cut(done)).is_ok() {
                assert!(syncs_before_crash > 2);
                break;
            }
            log.close();
            disk.crash(crash);

            let log = opened_with_cut(&disk);
            if log.cut().is_some() {
                ask(|done| log.confirm_cut(done)).unwrap();
            }
            log.close();
            let log = opened(&disk);
            let kept = [indexes(&log, G, 0), indexes(&log, OTHER, 0)];
            assert_eq!(kept, [vec![0], vec![0, 1]], "{crash:?} after {syncs_before_crash} syncs");
        }
    }
}
