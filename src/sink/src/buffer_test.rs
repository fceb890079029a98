//! Seeded runs against a model: tables whose changes are logged later than they count, copies beside writes, gaps and kills.

use std::collections::BTreeMap;

use watertable_core::stream::Cursor;
use xxhash_rust::xxh3::xxh3_64;

use super::*;
use crate::change::Key;

const TABLES: usize = 2;
const KEYS: usize = 6;

/// The time of each item's last change.
type Items = BTreeMap<usize, u64>;

#[derive(Default)]
struct Source {
    log: Vec<(usize, u64)>,
    /// Changes that count already, and are not logged yet.
    locks: Items,
}

impl Source {
    fn at(&self, time_ms: u64) -> Items {
        let all = self.log.iter().copied().chain(self.locks.clone());
        all.filter(|(_, ms)| *ms <= time_ms).collect()
    }
}

struct Member {
    /// How many keys are copied, and how many changes are passed.
    copied: usize,
    next: usize,
    next_ms: Option<u64>,
}

fn change((key, ms): (usize, u64), is_copied: bool) -> Change {
    let time_ms = (!is_copied).then_some(ms);
    Change {
        key: Key(vec![key.to_string()]),
        body: Some(ms.to_string()),
        time_ms,
        version: Cursor::END,
        event_id: 0,
    }
}

impl Member {
    fn at(position: &str) -> Self {
        let (copied, next) = position.split_once(' ').unwrap();
        Self { copied: copied.parse().unwrap(), next: next.parse().unwrap(), next_ms: None }
    }

    fn read(&mut self, source: &Source, now_ms: u64, count: usize) -> Batch {
        let page = &source.log[self.next..source.log.len().min(self.next + count)];
        self.next += page.len();
        let mut changes: Vec<_> =
            page.iter().filter(|it| it.0 < self.copied).map(|it| change(*it, false)).collect();
        let mut resolved_ms = None;
        if page.is_empty() && self.copied < KEYS {
            changes.extend(source.log.iter().rfind(|it| it.0 == self.copied).map(|it| change(*it, true)));
            self.copied += 1;
        } else if page.is_empty() {
            let covered_ms = source.locks.values().min().map_or(now_ms, |ms| ms - 1);
            resolved_ms = Some(covered_ms).filter(|ms| ms >= self.next_ms.get_or_insert(now_ms));
            self.next_ms = resolved_ms.map(|ms| ms + 1).or(self.next_ms);
        }
        Batch { changes, position: format!("{} {}", self.copied, self.next), resolved_ms }
    }
}

struct World {
    seed: u64,
    random: u64,
    now_ms: u64,
    sources: [Source; TABLES],
    committed: [Items; TABLES],
    saved: Vec<Checkpoint>,
}

fn beginning() -> Checkpoint {
    Checkpoint { position: "0 0".to_owned(), resolved_ms: None }
}

impl World {
    fn below(&mut self, bound: usize) -> usize {
        self.random = xxh3_64(&self.random.to_le_bytes());
        self.random as usize % bound
    }

    /// Runs until it is killed. Returns how often it has caught up.
    fn session(&mut self, is_transactional: bool, turns: usize) -> usize {
        let seed = self.seed;
        let commits = match self.saved[0].resolved_ms {
            _ if !is_transactional => Commits::Anywhere,
            None => Commits::AnywhereWhileCopying,
            Some(_) => Commits::AtResolvedTimes,
        };
        let mut written = self.committed.clone();
        let mut starts = self.saved.clone();
        if let gap @ ..TABLES = self.below(8) {
            written[gap].clear();
            starts[gap] = beginning();
        }
        let mut members: Vec<_> = starts.iter().map(|start| Member::at(&start.position)).collect();
        let mut buffer = Buffer::new(commits, starts, 3000 << self.below(3));
        let mut caught_up = 0;
        for _ in 0..turns {
            let [action, table, key, count] = [20, TABLES, KEYS, 4].map(|bound| self.below(bound));
            self.now_ms += 1;
            let source = &mut self.sources[table];
            match action {
                0 => self.sources.iter_mut().for_each(|it| _ = it.locks.entry(key).or_insert(self.now_ms)),
                1..4 if !source.locks.contains_key(&key) => source.log.push((key, self.now_ms)),
                1..8 => source.log.extend(source.locks.pop_first()),
                8..17 if !buffer.is_full() => {
                    buffer.push(table, members[table].read(source, self.now_ms, 1 + count))
                }
                _ => {
                    let Some(step) = buffer.next_step() else { continue };
                    for (items, changes) in written.iter_mut().zip(step.changes) {
                        for Change { key, body, .. } in changes {
                            let ms = body.unwrap().parse().unwrap();
                            let before = items.insert(key.0[0].parse().unwrap(), ms);
                            assert!(before < Some(ms), "seed {seed}: a change is repeated or out of order");
                        }
                    }
                    caught_up += usize::from(step.is_caught_up);
                    step.commit.into_iter().for_each(|it| self.commit(is_transactional, &written, it));
                }
            }
        }
        caught_up
    }

    fn commit(&mut self, is_transactional: bool, written: &[Items; TABLES], checkpoints: Vec<Checkpoint>) {
        let seed = self.seed;
        for ((source, items), checkpoint) in self.sources.iter().zip(written).zip(&checkpoints) {
            let expected = source.at(checkpoint.resolved_ms.unwrap_or(0));
            assert!(
                expected.iter().all(|(key, ms)| items.get(key) >= Some(ms)),
                "seed {seed}: a change is missing"
            );
            if is_transactional && checkpoint.resolved_ms.or(self.saved[0].resolved_ms).is_some() {
                assert_eq!(
                    (items, checkpoint.resolved_ms),
                    (&expected, checkpoints[0].resolved_ms),
                    "seed {seed}"
                );
            }
        }
        self.committed.clone_from(written);
        self.saved = checkpoints;
    }
}

#[test]
fn each_commit_has_what_it_says_and_a_transactional_one_has_nothing_else() {
    for seed in 0..300 {
        let (sources, committed) = Default::default();
        let mut world =
            World { seed, random: seed, now_ms: 0, sources, committed, saved: vec![beginning(); TABLES] };
        let is_transactional = seed % 4 > 0;
        for _ in 0..8 {
            let turns = world.below(300);
            world.session(is_transactional, turns);
        }
        assert!(world.session(is_transactional, 2500) > 0, "seed {seed}: it never catches up");
    }
}
