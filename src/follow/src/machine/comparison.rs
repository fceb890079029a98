//! Compares a copy with its source, in bounded memory, while both may change.
//!
//! One table is scanned once: the one whose reads are billed, where a scan costs far less than reading by keys.
//!
//! 1. Its items are looked up in the other table. The hashes of the keys that both have are summed in buckets.
//! 2. The other table is scanned, and the hashes of its keys are subtracted.
//! 3. If a bucket has a rest, that table is scanned again for the keys in such buckets: one of them is extra.
//!
//! An item that is found to differ, or to be extra, is a *suspect*, and is read again from both.

use std::{
    collections::{BTreeMap, BTreeSet},
    num::NonZero,
};

use super::{Failure, Machine, Now, Pace, Poll, Request, Response, Side, Slot, Task, Ticket, unexpected};
use crate::{
    Error, Key,
    item::{Fingerprint, Row},
};

const SEGMENTS: u32 = 8;
const BUCKETS: usize = 1 << 20;
const KEYS_PER_CALL: usize = 100;
/// The scans wait while there are more suspects, and the comparison ends once this many items differ.
const KEYS_MAX: usize = 10_000;
/// How long the copy may take to catch up with an item, and how often it is read meanwhile.
const SETTLING_MS: u64 = 8000;
const RECHECK_MS: u64 = 500;
/// The comparison ends if all requests fail for this long.
const OUTAGE_MS_MAX: u64 = 60_000;

/// How an item of the copy differs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Difference {
    /// Only the source has it.
    Missing,
    /// Only the copy has it.
    Extra,
    /// Its attributes are others.
    Different,
}

/// The result of a comparison.
#[derive(Clone, Debug, Default)]
pub struct Compared {
    /// How many items the scan of the source has found.
    pub source_items: u64,
    /// The same of the copy.
    pub copy_items: u64,
    /// The items that differ.
    pub differences: BTreeMap<Key, Difference>,
    /// How many items kept changing in both tables, so that they were never seen to be equal.
    pub changing: u64,
    /// Whether it has ended early, because too many differ.
    pub is_cut_short: bool,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Pass {
    LookUp,
    Subtract,
    Locate,
    Done,
}

#[derive(Default)]
struct Cursor {
    slot: Slot,
    after: Option<Key>,
    is_scanned: bool,
    /// The items of the last page that are still to be looked up. The last ones come first.
    rows: Vec<(Key, Fingerprint)>,
}

/// An item that has differed when it was read again.
struct Mismatch {
    /// What the source and the copy had at first.
    first: [Option<Fingerprint>; 2],
    since_ms: u64,
    /// When it is read again; `None`: it counts as different.
    due_ms: Option<u64>,
    difference: Difference,
}

/// The state of a comparison.
pub struct Comparison {
    /// The table that is scanned once.
    billed: Side,
    /// 0 if the caller tells of each write to the copy. An item then stays different until it is written.
    settling_ms: u64,
    /// Whether a follower may explain an item that keeps changing in both tables.
    is_followed: bool,
    pace: Pace,
    pass: Pass,
    cursors: Vec<Cursor>,
    sums: Vec<u64>,
    /// How many of them are not 0.
    uneven: usize,
    suspects: BTreeSet<Key>,
    mismatches: BTreeMap<Key, Mismatch>,
    recheck: Slot,
    /// The keys that are being read again, and what the source has, once that is known.
    rechecked: Vec<Key>,
    of_source: Option<BTreeMap<Key, Fingerprint>>,
    result: Compared,
    failing_since_ms: Option<u64>,
    pub(super) error: Option<Error>,
}

fn fingerprints(rows: Vec<Row>) -> impl Iterator<Item = (Key, Fingerprint)> {
    rows.into_iter().map(|row| {
        let fingerprint = row.fingerprint();
        (row.key, fingerprint)
    })
}

impl Side {
    fn other(self) -> Self {
        if self == Self::Source { Self::Copy } else { Self::Source }
    }
}

impl Comparison {
    /// `billed`: the table that is scanned only once. `rate`: the most items a second of that scan.
    pub fn new(billed: Side, rate: Option<NonZero<u32>>) -> Self {
        Self {
            billed,
            settling_ms: SETTLING_MS,
            is_followed: true,
            pace: Pace::new(rate),
            pass: Pass::LookUp,
            cursors: (0..SEGMENTS).map(|_| Cursor::default()).collect(),
            sums: vec![0; BUCKETS],
            uneven: 0,
            suspects: BTreeSet::new(),
            mismatches: BTreeMap::new(),
            recheck: Slot::default(),
            rechecked: Vec::new(),
            of_source: None,
            result: Compared::default(),
            failing_since_ms: None,
            error: None,
        }
    }

    /// One of a table that no follower writes to.
    pub fn without_follower(billed: Side, rate: Option<NonZero<u32>>) -> Self {
        Self { is_followed: false, ..Self::new(billed, rate) }
    }

    /// One whose caller makes all writes to the copy, and tells of them with [`Self::on_written`].
    pub(super) fn of_writer(billed: Side, rate: Option<NonZero<u32>>) -> Self {
        Self { settling_ms: 0, ..Self::new(billed, rate) }
    }

    /// How many items of both tables have been scanned.
    pub fn items(&self) -> u64 {
        self.result.source_items + self.result.copy_items
    }

    pub(super) fn on_written(&mut self, keys: Vec<Key>) {
        for key in keys {
            self.mismatches.remove(&key);
            self.suspects.insert(key);
        }
    }

    pub(super) fn is_overloaded(&self) -> bool {
        self.suspects.len() > KEYS_MAX
    }

    pub(super) fn is_scanned(&self) -> bool {
        self.pass == Pass::Done
    }

    pub(super) fn has_mismatches(&self) -> bool {
        !self.mismatches.is_empty()
    }

    pub(super) fn is_cut_short(&self) -> bool {
        self.mismatches.len() >= KEYS_MAX
    }

    /// Whether nothing is left to be read.
    pub(super) fn is_complete(&self) -> bool {
        self.is_scanned()
            && self.suspects.is_empty()
            && self.rechecked.is_empty()
            && self.mismatches.values().all(|it| it.due_ms.is_none())
    }

    pub(super) fn result(&self) -> Compared {
        let differences =
            self.mismatches.iter().map(|(key, mismatch)| (key.clone(), mismatch.difference)).collect();
        Compared { differences, is_cut_short: self.is_cut_short(), ..self.result.clone() }
    }

    pub(super) fn poll_requests(&mut self, turn: u64, now: Now) -> Vec<(Ticket, Request)> {
        let mut requests = Vec::from_iter(self.poll_recheck(now).map(|request| (Task::Recheck, request)));
        let may_scan = !self.is_overloaded() && self.pass != Pass::Done;
        for (segment, cursor) in (0..).zip(&mut self.cursors).filter(|(_, cursor)| cursor.slot.is_ready(now))
        {
            let is_paced = self.pass == Pass::LookUp;
            let request = if !cursor.rows.is_empty() {
                let keys = cursor.rows.iter().rev().take(KEYS_PER_CALL).map(|(key, _)| key.clone()).collect();
                Request::GetItems { side: self.billed.other(), keys }
            } else if may_scan && !cursor.is_scanned && (!is_paced || self.pace.is_ready(now)) {
                let side = if is_paced { self.billed } else { self.billed.other() };
                let limit = if is_paced { self.pace.take(SEGMENTS, now) } else { None };
                Request::Scan { side, segment, segments: SEGMENTS, after: cursor.after.clone(), limit }
            } else {
                continue;
            };
            requests.push((Task::ComparedSegment(segment), cursor.slot.send(request, now)));
        }
        requests.into_iter().map(|(task, request)| (Ticket { turn, task }, request)).collect()
    }

    /// The source is read first, so that the copy has time to follow.
    fn poll_recheck(&mut self, now: Now) -> Option<Request> {
        if !self.recheck.is_ready(now) {
            return None;
        }
        if self.rechecked.is_empty() {
            let due = self
                .mismatches
                .iter()
                .filter(|(_, it)| it.due_ms.is_some_and(|due_ms| due_ms <= now.monotonic_ms));
            let mut keys: BTreeSet<Key> = due.map(|(key, _)| key.clone()).take(KEYS_PER_CALL / 2).collect();
            keys.extend(std::iter::from_fn(|| self.suspects.pop_first()).take(KEYS_PER_CALL - keys.len()));
            self.rechecked = keys.into_iter().collect();
        }
        let side = if self.of_source.is_none() { Side::Source } else { Side::Copy };
        (!self.rechecked.is_empty())
            .then(|| self.recheck.send(Request::GetItems { side, keys: self.rechecked.clone() }, now))
    }

    fn on_rechecked(&mut self, rows: Vec<Row>, now: Now) {
        let found: BTreeMap<_, _> = fingerprints(rows).collect();
        let Some(of_source) = self.of_source.take() else {
            self.of_source = Some(found);
            return;
        };
        for key in std::mem::take(&mut self.rechecked) {
            let both = [of_source.get(&key).copied(), found.get(&key).copied()];
            let earlier = self.mismatches.remove(&key).filter(|_| self.settling_ms > 0);
            let (first, since_ms) = earlier.map_or((both, now.monotonic_ms), |it| (it.first, it.since_ms));
            let is_settling = now.monotonic_ms < since_ms + self.settling_ms;
            let may_be_busy = self.is_followed && !is_settling;
            let difference = match both {
                [source, copy] if source == copy => continue,
                [source, copy] if may_be_busy && source != first[0] && copy != first[1] => {
                    self.result.changing += 1;
                    continue;
                }
                [_, None] => Difference::Missing,
                [None, _] => Difference::Extra,
                [Some(_), Some(_)] => Difference::Different,
            };
            let due_ms = is_settling.then_some(now.monotonic_ms + RECHECK_MS);
            self.mismatches.insert(key, Mismatch { first, since_ms, due_ms, difference });
        }
    }

    fn on_page(&mut self, segment: usize, rows: Vec<Row>, last: Option<Key>) {
        self.cursors[segment].is_scanned = last.is_none();
        self.cursors[segment].after = last;
        let Compared { source_items, copy_items, .. } = &mut self.result;
        let (of_billed, of_other) =
            if self.billed == Side::Source { (source_items, copy_items) } else { (copy_items, source_items) };
        match self.pass {
            Pass::LookUp => {
                *of_billed += rows.len() as u64;
                self.cursors[segment].rows = fingerprints(rows).collect();
            }
            Pass::Subtract => {
                *of_other += rows.len() as u64;
                rows.iter().for_each(|row| self.add_to_bucket(&row.key, u64::wrapping_sub));
            }
            Pass::Locate => {
                let keys = rows.into_iter().map(|row| row.key);
                self.suspects.extend(keys.filter(|key| self.sums[key.hash() as usize % BUCKETS] != 0));
            }
            Pass::Done => unreachable!("nothing is scanned any more"),
        }
    }

    fn on_looked_up(&mut self, segment: usize, rows: Vec<Row>) {
        let found: BTreeMap<_, _> = fingerprints(rows).collect();
        let waiting = &mut self.cursors[segment].rows;
        for (key, fingerprint) in waiting.split_off(waiting.len().saturating_sub(KEYS_PER_CALL)) {
            if found.contains_key(&key) {
                self.add_to_bucket(&key, u64::wrapping_add);
            }
            if found.get(&key) != Some(&fingerprint) {
                self.suspects.insert(key);
            }
        }
    }

    fn add_to_bucket(&mut self, key: &Key, add: fn(u64, u64) -> u64) {
        let hash = key.hash();
        let sum = &mut self.sums[hash as usize % BUCKETS];
        self.uneven -= usize::from(*sum != 0);
        *sum = add(*sum, hash);
        self.uneven += usize::from(*sum != 0);
    }

    fn end_pass_if_done(&mut self) {
        if self.pass != Pass::Done
            && self.cursors.iter().all(|cursor| cursor.is_scanned && cursor.rows.is_empty())
        {
            self.cursors.fill_with(Cursor::default);
            self.pass = match self.pass {
                Pass::LookUp => Pass::Subtract,
                Pass::Subtract if self.uneven > 0 => Pass::Locate,
                _ => Pass::Done,
            };
        }
    }
}

impl Machine for Comparison {
    type Output = Compared;

    fn poll(&mut self, now: Now) -> Poll<Compared> {
        match self.error.take() {
            Some(error) => Poll::Done(Err(error)),
            None if self.is_complete() || self.is_cut_short() => Poll::Done(Ok(self.result())),
            None => Poll::Send(self.poll_requests(0, now)),
        }
    }

    fn on_response(&mut self, Ticket { task, .. }: Ticket, response: Result<Response, Failure>, now: Now) {
        let segment = if let Task::ComparedSegment(segment) = task { Some(segment as usize) } else { None };
        let slot = segment.map_or(&mut self.recheck, |segment| &mut self.cursors[segment].slot);
        let Some((_, response)) = slot.receive(response, now) else {
            if now.monotonic_ms > *self.failing_since_ms.get_or_insert(now.monotonic_ms) + OUTAGE_MS_MAX {
                self.error = slot.error.clone().map(Error::Unavailable);
            }
            return;
        };
        self.failing_since_ms = None;
        match (segment, response) {
            (None, Ok(Response::Rows { rows, .. })) => self.on_rechecked(rows, now),
            (Some(segment), Ok(Response::Rows { rows, last })) if self.cursors[segment].rows.is_empty() => {
                self.on_page(segment, rows, last)
            }
            (Some(segment), Ok(Response::Rows { rows, .. })) => self.on_looked_up(segment, rows),
            (_, response) => self.error = Some(unexpected(response)),
        }
        self.end_pass_if_done();
    }
}
