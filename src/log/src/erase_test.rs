//! Tests of erasing, which search the files for the bytes of entries. Crashes during it are in `crash_test.rs`.

use std::{
    collections::BTreeSet,
    ops::Range,
    path::Path,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use bytes::Bytes;
use watertable_core::model::id::{GroupId, Position};

use super::{
    Crash, Erasure, Error, Files, Log, MemoryFiles, Options, Writing,
    crash_test::{Random, encryption, observe, small},
    log_test::{G, ask},
};

const DELAY_S: u64 = 160;
const OTHER: GroupId = GroupId(1);

/// A log on a disk, with a clock that the test moves.
struct Fixture {
    disk: MemoryFiles,
    seconds: Arc<AtomicU64>,
    options: Options,
    log: Log,
}

impl Fixture {
    fn new(options: Options) -> Self {
        let disk = MemoryFiles::new();
        let seconds = Arc::new(AtomicU64::new(0));
        let shown = seconds.clone();
        let clock = Arc::new(move || Duration::from_secs(shown.load(Ordering::Relaxed)));
        let options = Options { clock, erase_delay: Duration::from_secs(DELAY_S), ..options };
        let log = Log::open(Arc::new(disk.clone()), "/log", options.clone()).unwrap();
        Self { disk, seconds, options, log }
    }

    fn restart(self) -> Self {
        drop(self.log);
        self.disk.crash(Crash::Nothing);
        let log = Log::open(Arc::new(self.disk.clone()), "/log", self.options.clone()).unwrap();
        Self { log, ..self }
    }

    /// Appends entries in one frame. Each has its own text.
    fn append(&self, group: GroupId, indexes: Range<u64>) {
        let entry = |index| Bytes::from(format!("<secret {}:{index}>{:60}", group.0, ""));
        let entries = indexes.map(|index| (Position::new(1, index), entry(index))).collect();
        ask(|done| self.log.append(group, entries, done)).unwrap();
    }

    fn trim(&self, group: GroupId, index: u64) {
        ask(|done| self.log.trim(group, Position::new(1, index), done)).unwrap();
    }

    /// Lets time pass, and does what is due then.
    fn pass(&self, seconds: u64) {
        self.seconds.fetch_add(seconds, Ordering::Relaxed);
        for erasure in self.log.due_erasures() {
            ask(|done| self.log.erase(erasure, done)).unwrap();
        }
    }

    /// The indexes of the group's entries whose texts are in any file.
    fn on_disk(&self, group: GroupId) -> Vec<u64> {
        let start = format!("<secret {}:", group.0);
        let mut found = BTreeSet::new();
        self.disk.visit_contents(Path::new("/log"), |_, _, bytes| {
            for rest in String::from_utf8_lossy(bytes).split(&start).skip(1) {
                found.extend(rest.split_once('>').and_then(|(index, _)| index.parse::<u64>().ok()));
            }
        });
        found.into_iter().collect()
    }

    fn assert_rests(&self) {
        let syncs = self.disk.syncs();
        for _ in 0..3 {
            self.pass(DELAY_S);
        }
        assert_eq!((self.log.due_erasures(), self.disk.syncs()), (Vec::new(), syncs));
    }
}

#[test]
fn trimmed_entries_leave_an_idle_log_after_the_delay_also_from_the_middle_of_a_frame() {
    let fixture = Fixture::new(small());
    fixture.append(G, 0..10);
    fixture.trim(G, 5);
    let before = observe(&fixture.log, G);
    fixture.pass(DELAY_S - 1);
    assert_eq!(fixture.on_disk(G).len(), 10, "nothing is due yet");
    fixture.pass(1);
    assert_eq!(fixture.on_disk(G), [6, 7, 8, 9]);
    fixture.assert_rests();
    assert_eq!(observe(&fixture.log, G), before);
    assert_eq!(observe(&fixture.restart().log, G), before);
}

#[test]
fn an_encrypted_frame_is_sealed_again_without_its_dead_entries() {
    let fixture = Fixture::new(Options { encryption: Some(encryption(1)), tail_bytes_max: 0, ..small() });
    fixture.append(G, 0..20);
    fixture.trim(G, 17);
    let before = observe(&fixture.log, G);
    fixture.pass(DELAY_S);
    let first = fixture.disk.open(Path::new("/log/plain/0000000000000001.segment")).unwrap();
    assert!(first.length().unwrap() < 600, "two entries are left");
    assert_eq!(observe(&fixture.log, G), before);
    assert_eq!(observe(&fixture.restart().log, G), before);
}

#[test]
fn truncated_entries_and_removed_groups_are_erased() {
    let fixture = Fixture::new(small());
    fixture.append(G, 0..4);
    fixture.append(OTHER, 0..4);
    ask(|done| fixture.log.truncate(G, Some(Position::new(1, 1)), done)).unwrap();
    fixture.pass(DELAY_S);
    assert_eq!(fixture.on_disk(G), [0, 1]);
    ask(|done| fixture.log.remove(OTHER, done)).unwrap();
    fixture.pass(DELAY_S);
    assert_eq!((fixture.on_disk(G), fixture.on_disk(OTHER)), (vec![0, 1], Vec::new()));
}

#[test]
fn a_recycled_file_is_cleared_whether_it_waits_or_is_used_again() {
    for appended in [0, 25, 60] {
        let fixture = Fixture::new(small());
        (0..90).for_each(|index| fixture.append(G, index..index + 1));
        ask(|done| fixture.log.remove(G, done)).unwrap();
        assert_eq!(fixture.log.stats().spares, 2);
        // Larger frames end earlier in a segment, and so leave old frames before its trailer.
        (0..appended).step_by(15).for_each(|index| fixture.append(OTHER, index..index + 15));
        let before = observe(&fixture.log, OTHER);
        fixture.pass(DELAY_S);
        assert_eq!(fixture.on_disk(G), [0; 0], "after {appended} entries");
        fixture.assert_rests();
        assert_eq!(observe(&fixture.restart().log, OTHER), before);
    }
}

#[test]
fn the_unused_end_of_a_recycled_segment_is_cleared_as_soon_as_the_segment_is_sealed() {
    let fixture = Fixture::new(small());
    (0..200).for_each(|index| fixture.append(G, index..index + 1));
    fixture.trim(G, 199);
    // Each of these entries leaves too little room for the next one, so each segment is sealed half full.
    for index in 0..8 {
        let entry = Bytes::from(vec![7; fixture.options.segment_bytes as usize / 2]);
        ask(|done| fixture.log.append(OTHER, vec![(Position::new(1, index), entry)], done)).unwrap();
    }
    let before = fixture.on_disk(G).len();
    fixture.pass(0);
    assert!(fixture.on_disk(G).len() < before, "{before} entries are still there");
    assert_eq!(fixture.log.stats().compacted, 0);
    fixture.pass(DELAY_S);
    assert_eq!(fixture.on_disk(G), [0; 0]);
}

#[test]
fn leftovers_of_an_earlier_process_are_found_and_erased_soon() {
    let fixture = Fixture::new(small());
    for index in 0..60 {
        fixture.append(G, index..index + 1);
        fixture.append(OTHER, index / 2 * 2..index / 2 * 2 + 2 * (1 - index % 2));
    }
    fixture.trim(G, 58);
    fixture.trim(OTHER, 20);
    let fixture = fixture.restart();
    fixture.pass(DELAY_S / 16);
    assert_eq!((fixture.on_disk(G), fixture.on_disk(OTHER)), (vec![59], (21..60).collect()));
}

#[test]
fn a_start_rewrites_nothing_that_is_clean() {
    let fixture = Fixture::new(Options { segment_bytes: 16_384, ..small() });
    for index in 0..300 {
        fixture.append(G, index..index + 1);
        ask(|done| fixture.log.save_vote(G, "vote".into(), done)).unwrap();
    }
    let fixture = fixture.restart();
    fixture.assert_rests();
}

#[test]
fn a_busy_log_erases_by_freeing_and_overwriting_its_segments() {
    let fixture = Fixture::new(Options { segment_bytes: 16_384, ..small() });
    let mut random = Random(1);
    let mut trims = Vec::new();
    let mut next = 0;
    for second in 0..4 * DELAY_S {
        let count = 5 + random.below(10);
        fixture.append(G, next..next + count);
        next += count;
        if second % 10 == 9 && next > 300 {
            fixture.trim(G, next - 300);
            trims.push((second, next - 300));
        }
        fixture.pass(1);
        if let Some((_, floor)) = trims.iter().rfind(|(at, _)| at + DELAY_S == second) {
            assert!(fixture.on_disk(G)[0] > *floor);
        }
    }
    let stats = fixture.log.stats();
    assert!(stats.freed > 20, "{stats:?}");
    assert_eq!(stats.compacted, 0, "no entry was copied");
}

#[test]
fn entries_without_data_cause_no_work() {
    let fixture = Fixture::new(Options { holds_data: |group, _| group == G, ..small() });
    fixture.append(OTHER, 0..10);
    fixture.trim(OTHER, 5);
    fixture.assert_rests();
}

#[test]
fn entries_that_die_while_their_segment_is_copied_are_erased_later() {
    let fixture = Fixture::new(Options { writing: Writing::Later(Arc::new(drop)), ..small() });
    let log = &fixture.log;
    let entries = (0..10).map(|index| (Position::new(1, index), Bytes::from(format!("<secret 7:{index}>"))));
    log.append(G, entries.collect(), Box::new(drop));
    log.trim(G, Position::new(1, 2), Box::new(drop));
    log.0.pump();
    fixture.seconds.fetch_add(DELAY_S, Ordering::Relaxed);
    log.erase(Erasure::End(1), Box::new(drop));
    log.0.pump();
    log.trim(G, Position::new(1, 6), Box::new(drop));
    log.erase(Erasure::Clean(1), Box::new(drop));
    log.0.pump();
    assert_eq!(fixture.on_disk(G)[0], 3);
    fixture.seconds.fetch_add(DELAY_S, Ordering::Relaxed);
    super::crash_test::erase_all(log);
    assert_eq!(fixture.on_disk(G), [7, 8, 9]);
}

#[test]
fn on_a_full_disk_erasing_fails_without_refusing_appends_and_stays_due() {
    let fixture = Fixture::new(Options { free_bytes_min: 8192, ..small() });
    fixture.append(G, 0..4);
    fixture.trim(G, 1);
    fixture.disk.set_capacity(Some(fixture.disk.used_bytes() + 4096));
    fixture.seconds.fetch_add(DELAY_S, Ordering::Relaxed);
    let results =
        fixture.log.due_erasures().into_iter().map(|erasure| ask(|done| fixture.log.erase(erasure, done)));
    assert!(matches!(results.collect::<Vec<_>>()[..], [Ok(()), Err(Error::Full { .. })]));
    fixture.append(G, 4..5);
    fixture.seconds.fetch_add(7, Ordering::Relaxed);
    assert_eq!(fixture.log.erasure_backlog(), Duration::from_secs(7));
    fixture.disk.set_capacity(None);
    fixture.pass(0);
    assert_eq!(fixture.on_disk(G), [2, 3, 4]);
    assert_eq!(fixture.log.erasure_backlog(), Duration::ZERO);
}

#[test]
fn a_lane_that_is_idle_since_its_erasure_still_takes_the_entries_that_free_a_full_disk() {
    let fixture = Fixture::new(Options { segment_bytes: 1 << 20, free_bytes_min: 8192, ..small() });
    fixture.append(G, 0..4);
    fixture.trim(G, 1);
    fixture.pass(DELAY_S);
    assert_eq!(fixture.on_disk(G), [2, 3]);
    fixture.disk.set_capacity(Some(fixture.disk.used_bytes()));
    fixture.log.look_at_disk();
    assert!(fixture.log.is_full() && !fixture.log.is_crammed());
    fixture.append(G, 4..5);
}
