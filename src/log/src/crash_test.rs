//! Crash tests. The workload uses several groups and both lanes, with segments so small that it rolls, seals,
//! compacts, erases and recycles all the time. The tests crash at each of its syncs and start the log again. Then each group must be in a
//! state after some operation submitted for it, and not before the last acknowledged one. The workload goes on, and
//! crashes again.

use std::{
    collections::BTreeMap,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    time::Duration,
};

use bytes::Bytes;
use parking_lot::Mutex;
use watertable_core::model::id::{GroupId, Position};
use watertable_encryption::Encryption;

use super::{Crash, Done, Error, Lane, Log, MemoryFiles, Options, Writing, group::GroupState};

/// Options without threads, with tiny segments and tails.
pub(super) fn small() -> Options {
    Options {
        segment_bytes: 4096,
        tail_bytes_max: 1500,
        free_bytes_min: 0,
        writing: Writing::Inline,
        writes_pages: false,
        erase_delay: Duration::ZERO,
        clock: Arc::new(|| Duration::ZERO),
        ..Options::default()
    }
}

/// A key to encrypt logs with, made from random numbers that begin with this one.
pub(super) fn encryption(first: u64) -> Encryption {
    let next = AtomicU64::new(first);
    let master = "5".repeat(64).parse().expect("64 digits");
    Encryption::new(&master, Arc::new(move || next.fetch_add(1, Ordering::Relaxed))).0
}

/// The same options, but the log writes only when `pump` is called.
pub(super) fn told() -> Options {
    Options { writing: Writing::Later(Arc::new(drop)), ..small() }
}

/// splitmix64.
pub(super) struct Random(pub u64);

impl Random {
    pub(crate) fn below(&mut self, bound: u64) -> u64 {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mut bits = self.0;
        bits = (bits ^ (bits >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        bits = (bits ^ (bits >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        (bits ^ (bits >> 31)) % bound
    }
}

/// The expected state of a group. The default is a group that does not exist.
#[derive(Clone, Default, PartialEq, Eq)]
pub(super) struct Group {
    vote: Option<Bytes>,
    floor: Option<Position>,
    last: Option<Position>,
    stream: bool,
    entries: BTreeMap<u64, (u64, Bytes)>,
}

impl std::fmt::Debug for Group {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let Self { vote, floor, last, stream, entries } = self;
        write!(f, "{vote:?} floor {floor:?} last {last:?} stream {stream}:")?;
        for (index, (term, bytes)) in entries {
            write!(f, " {term}-{index} {}x{:?}", bytes.len(), bytes.first())?;
        }
        Ok(())
    }
}

/// The states of a group: first before any operation, then after each one submitted.
struct History {
    states: Vec<Group>,
    /// The last acknowledged state, as an index of `states`.
    acknowledged: Arc<AtomicU64>,
}

/// Submits random operations to a log and knows what it should contain.
pub(super) struct Workload {
    groups: BTreeMap<GroupId, History>,
    term: u64,
    /// The group of the last step, which is likely to be used again in the next one.
    hot: u64,
    failed: Arc<AtomicBool>,
    errors: Arc<Mutex<Vec<Error>>>,
    /// Of its log.
    options: Options,
}

impl Workload {
    pub(crate) fn new() -> Self {
        let groups = (0..5).map(|group| (GroupId(group), History::of(Group::default()))).collect();
        Self { groups, term: 1, hot: 0, failed: Arc::default(), errors: Arc::default(), options: told() }
    }

    /// A workload on an encrypted log.
    fn encrypted() -> Self {
        Self { options: Options { encryption: Some(encryption(1)), ..told() }, ..Self::new() }
    }

    /// A workload on a log that writes whole pages.
    pub(crate) fn paged() -> Self {
        Self { options: Options { writes_pages: true, segment_bytes: 2 * 4096, ..told() }, ..Self::new() }
    }

    pub(crate) fn open(&self, disk: &MemoryFiles) -> Result<Log, Error> {
        Log::open(Arc::new(disk.clone()), "/log", self.options.clone())
    }

    pub(crate) fn has_failed(&self) -> bool {
        self.failed.load(Ordering::SeqCst)
    }

    pub(crate) fn errors(&self) -> Vec<Error> {
        std::mem::take(&mut self.errors.lock())
    }

    /// Submits one random operation and records the expected state.
    pub(crate) fn step(&mut self, log: &Log, random: &mut Random) {
        if random.below(12) == 0 {
            self.term += 1;
        }
        if random.below(2) == 0 {
            self.hot = random.below(self.groups.len() as u64);
        }
        let id = GroupId(self.hot);
        let term = self.term;
        let history = self.groups.get_mut(&id).expect("a group below the count");
        let mut group = history.last().clone();
        let done = history.done(1, &self.failed, &self.errors);
        match random.below(20) {
            0..9 => {
                // A crash may keep only the first entries of an append, so the state after each entry is possible.
                let (entries, states) = group.append(term, random);
                let done = history.done(states.len(), &self.failed, &self.errors);
                history.states.extend(states);
                return log.append(id, entries, done);
            }
            9..12 => {
                let after = group.truncate(random);
                log.truncate(id, after, done);
            }
            12..14 => {
                let vote = Bytes::from(format!("vote {term} {}", random.below(1000)));
                group.vote = Some(vote.clone());
                log.save_vote(id, vote, done);
            }
            14..17 => match group.trim(term, random) {
                Some(upto) => log.trim(id, upto, done),
                None => log.sync(done),
            },
            17..19 => {
                group.stream = random.below(2) == 0;
                log.set_lane(id, if group.stream { Lane::Stream } else { Lane::Plain }, done);
            }
            _ if random.below(3) == 0 => {
                group = Group::default();
                log.remove(id, done);
            }
            _ => log.sync(done),
        }
        history.states.push(group);
    }

    /// Submits several operations that become one batch.
    pub(crate) fn batch(&mut self, log: &Log, random: &mut Random) {
        for _ in 0..=random.below(8) {
            self.step(log, random);
        }
        log.0.pump();
    }

    /// Runs `batches` batches, or until an operation fails or the disk crashes. Compares the whole log after every eighth.
    pub(crate) fn run(&mut self, log: &Log, disk: &MemoryFiles, random: &mut Random, batches: u64) {
        for batch in 1..=batches {
            self.batch(log, random);
            if batch % 3 == 0 && !self.has_failed() {
                // The next batch goes first: it may trim, truncate or remove what has been copied.
                compact_all(log);
            }
            if batch % 10 == 0 && !self.has_failed() {
                erase_all(log);
            }
            if self.has_failed() || disk.has_crashed() {
                return;
            }
            if batch % 8 == 0 {
                self.check_submitted(log);
            }
        }
    }

    /// Checks that the log shows everything that was submitted.
    pub(crate) fn check_submitted(&self, log: &Log) {
        for (id, history) in &self.groups {
            assert_eq!(&observe(log, *id), history.last(), "group {id} as submitted");
        }
    }

    /// After a crash: checks that each group is in one of its possible states, and continues from there.
    pub(crate) fn check_recovered(&mut self, log: &Log) {
        for (id, history) in &mut self.groups {
            let found = observe(log, *id);
            let acknowledged = history.acknowledged.load(Ordering::SeqCst) as usize;
            let possible = &history.states[acknowledged..];
            assert!(possible.contains(&found), "group {id} is {found:?}, and not one of {possible:#?}");
            *history = History::of(found);
        }
        self.failed = Arc::default();
    }

    /// After a refusal: checks that each group is in its last acknowledged state, and continues from there.
    pub(crate) fn check_refused(&mut self, log: &Log) {
        for (id, history) in &mut self.groups {
            let acknowledged = history.acknowledged.load(Ordering::SeqCst) as usize;
            assert_eq!(observe(log, *id), history.states[acknowledged], "group {id} as acknowledged");
            let state = history.states[acknowledged].clone();
            *history = History::of(state);
        }
        self.failed = Arc::default();
    }
}

impl History {
    fn of(group: Group) -> Self {
        Self { states: vec![group], acknowledged: Arc::default() }
    }

    fn last(&self) -> &Group {
        self.states.last().expect("a history has a first state")
    }

    /// The callback for the operation about to be submitted, which adds `states` states. It checks that the
    /// operations of a group are acknowledged in order.
    fn done(&self, states: usize, failed: &Arc<AtomicBool>, errors: &Arc<Mutex<Vec<Error>>>) -> Done {
        let (failed, errors, acknowledged) = (failed.clone(), errors.clone(), self.acknowledged.clone());
        let number = (self.states.len() + states - 1) as u64;
        Box::new(move |result| match result {
            Ok(()) => {
                let before = acknowledged.swap(number, Ordering::SeqCst);
                assert!(before < number, "operations of a group are acknowledged in order");
            }
            Err(error) => {
                failed.store(true, Ordering::SeqCst);
                errors.lock().push(error);
            }
        })
    }
}

impl Group {
    /// Random entries to append, and the state of the group after each.
    fn append(&self, term: u64, random: &mut Random) -> (Vec<(Position, Bytes)>, Vec<Self>) {
        let mut group = self.clone();
        let (mut entries, mut states) = (Vec::new(), Vec::new());
        let mut entry_term = self.last.map_or(0, |last| last.term).max(term - random.below(term.min(2)));
        for _ in 0..=random.below(4) {
            let index = group.last.map_or(0, |last| last.index + 1);
            if random.below(8) == 0 {
                entry_term = entry_term.max(term);
            }
            let byte = random.below(256) as u8;
            let bytes = Bytes::from(vec![byte; random.below(250) as usize]);
            group.last = Some(Position::new(entry_term, index));
            group.entries.insert(index, (entry_term, bytes.clone()));
            entries.push((Position::new(entry_term, index), bytes));
            states.push(group.clone());
        }
        (entries, states)
    }

    fn position(&self, index: u64) -> Option<Position> {
        match self.entries.get(&index) {
            Some((term, _)) => Some(Position::new(*term, index)),
            None => self.floor.filter(|floor| floor.index == index),
        }
    }

    fn truncate(&mut self, random: &mut Random) -> Option<Position> {
        let first = self.floor.map_or(0, |floor| floor.index + 1);
        let end = self.last.map_or(0, |last| last.index + 1);
        // Mostly near the end, so that the log becomes longer than a segment.
        let range = if random.below(5) == 0 { end - first } else { (end - first).min(5) };
        let cut = end - random.below(range + 1);
        let after = cut.checked_sub(1).and_then(|index| self.position(index));
        self.entries.split_off(&cut);
        self.last = after;
        after
    }

    fn trim(&mut self, term: u64, random: &mut Random) -> Option<Position> {
        let first = self.floor.map_or(0, |floor| floor.index + 1);
        let end = self.last.map_or(0, |last| last.index + 1);
        let upto = match random.below(6) {
            0 if random.below(3) == 0 => {
                Position::new(term.max(self.last.map_or(0, |last| last.term)), end + random.below(5))
            }
            1 => self.position(first + random.below((end - first).max(1)))?,
            _ => self.position(first + random.below((end - first).clamp(1, 6)))?,
        };
        self.floor = Some(upto);
        if end <= upto.index {
            self.last = Some(upto);
        }
        self.entries = self.entries.split_off(&(upto.index + 1));
        Some(upto)
    }
}

/// Copies every segment that would shrink. The next write puts the copies in place.
fn compact_all(log: &Log) {
    let end = log.0.shared.counters.sequence.load(Ordering::Relaxed);
    (0..end).for_each(|sequence| log.compact(sequence, Box::new(drop)));
}

/// Does the erasures that are due, each with the write that completes it.
pub(super) fn erase_all(log: &Log) {
    for erasure in log.due_erasures() {
        log.erase(erasure, Box::new(drop));
        log.0.pump();
    }
}

/// The state of a group as the log shows it.
pub(super) fn observe(log: &Log, id: GroupId) -> Group {
    let Some(GroupState { vote, floor, last, lane, first_index }) = log.state(id) else {
        return Group::default();
    };
    let mut entries = BTreeMap::new();
    let mut next = first_index;
    loop {
        let read = log.read(id, next, u64::MAX, 300).expect("what is in the log can be read");
        if read.is_empty() {
            break;
        }
        for (position, bytes) in read {
            assert_eq!(position.index, next, "reading has no gap");
            assert_eq!(
                log.term_of(id, next).expect("it is not trimmed"),
                Some(position.term),
                "the term is that of the entry"
            );
            entries.insert(next, (position.term, bytes));
            next += 1;
        }
    }
    assert_eq!(next, last.map_or(0, |last| last.index + 1), "everything up to the last can be read");
    Group { vote, floor, last, stream: lane == Lane::Stream, entries }
}

/// One life of the node: it works until the sync with this number or for 40 batches, then crashes and recovers.
fn live(
    disk: &MemoryFiles,
    workload: &mut Workload,
    random: &mut Random,
    crash_at: Option<u64>,
    crash: Crash,
) {
    if let Some(sync) = crash_at {
        disk.crash_at_sync(disk.syncs() + sync);
    }
    match workload.open(disk) {
        Ok(log) => {
            workload.check_recovered(&log);
            workload.run(&log, disk, random, 40);
        }
        Err(error) => assert!(disk.has_crashed(), "the log opens: {error}"),
    }
    disk.crash(crash);
    let log = workload.open(disk).expect("the log recovers");
    workload.check_recovered(&log);
}

/// The number of syncs in a life without an early crash.
fn syncs_of_a_life(seed: u64, workload: fn() -> Workload) -> u64 {
    let disk = MemoryFiles::new();
    let mut workload = workload();
    live(&disk, &mut workload, &mut Random(seed), None, Crash::Everything);
    disk.syncs()
}

fn crash_everywhere(seed: u64, workload: fn() -> Workload) {
    let syncs = syncs_of_a_life(seed, workload);
    assert!(syncs > 100, "the workload syncs often, not {syncs} times");
    for sync in 0..syncs {
        for crash in [Crash::Nothing, Crash::Everything, Crash::Torn(sync), Crash::Torn(!sync)] {
            let disk = MemoryFiles::new();
            let mut workload = workload();
            let mut random = Random(seed);
            live(&disk, &mut workload, &mut random, Some(sync), crash);
            let again = random.below(syncs);
            live(&disk, &mut workload, &mut random, Some(again), Crash::Torn(sync + 1));
            live(&disk, &mut workload, &mut random, None, Crash::Nothing);
        }
    }
}

#[test]
fn nothing_acknowledged_is_lost_and_nothing_invented_at_any_sync() {
    crash_everywhere(1, Workload::new);
}

#[test]
#[ignore = "slow"]
fn nor_with_another_workload_and_encryption() {
    crash_everywhere(2, Workload::encrypted);
}

/// Checks an assumption of the tests above.
#[test]
#[ignore = "slow"]
fn nor_with_whole_pages() {
    crash_everywhere(3, Workload::paged);
}

#[test]
fn the_workload_rolls_compacts_and_recycles_in_both_lanes() {
    let disk = MemoryFiles::new();
    let log = Workload::new().open(&disk).expect("the log opens");
    Workload::new().run(&log, &disk, &mut Random(1), 60);
    let stats = log.stats();
    assert!(stats.rolls > 10 && stats.freed > 5 && stats.compacted > 5, "{stats:?}");
    assert!(stats.plain.segments > 0 && stats.stream.segments > 0, "{stats:?}");
    assert!(2 * stats.frames > 3 * stats.batches, "batches hold several frames: {stats:?}");
}

/// `.ci/long crashes` runs this with fresh seeds.
#[test]
#[ignore = "needs CRASH_SEED"]
#[expect(clippy::disallowed_methods, reason = "a test has no flags")]
fn nor_with_a_given_seed() {
    let seed: u64 = std::env::var("CRASH_SEED").expect("CRASH_SEED is set").parse().expect("it is a number");
    crash_everywhere(seed, if seed.is_multiple_of(2) { Workload::new } else { Workload::encrypted });
}

/// Many crashes in a row on one disk, each tearing what was written since the last one.
#[test]
fn crashes_add_up() {
    for seed in 0..40 {
        let disk = MemoryFiles::new();
        let mut workload = Workload::new();
        let mut random = Random(seed);
        for life in 0..30 {
            let at = random.below(60);
            live(&disk, &mut workload, &mut random, Some(at), Crash::Torn(seed * 1000 + life));
        }
    }
}
