//! A source that does all that DynamoDB Streams may, and a destination with conditional transactions.

use std::collections::BTreeMap;

use serde_json::value::RawValue;

use crate::{
    Key, Origin, Side,
    item::{Row, Write},
    machine::{Commit, Failure, ListedShard, Page, Record, Request, Response, SourceState, Target},
    progress::Entry,
};

pub(super) const KEYS: u64 = 64;
/// Short, so that a test sees trimming. Like DynamoDB's, it is much longer than a shard is open or a child is late.
pub(super) const RETENTION_MS: u64 = 600_000;
const ITERATOR_MS: u64 = 40_000;

/// SplitMix64.
pub(super) struct Random(pub u64);

impl Random {
    pub(super) fn below(&mut self, bound: u64) -> u64 {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mixed = (self.0 ^ (self.0 >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        let mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        (mixed ^ (mixed >> 31)) % bound
    }

    pub(super) fn percent(&mut self, percent: u64) -> bool {
        self.below(100) < percent
    }
}

/// The value of each key that has an item.
pub(super) type Items = BTreeMap<u64, u64>;

fn row(key: u64, value: u64) -> Row {
    let json = format!(r#"{{"k":{{"N":"{key}"}},"v":{{"N":"{value}"}}}}"#);
    Row::new(RawValue::from_string(json).unwrap(), &["k".to_owned()]).unwrap()
}

/// The number in the last attribute of an item or a key.
fn last_number(json: &str) -> u64 {
    json.rsplit('"').nth(1).unwrap().parse().unwrap()
}

fn number(key: &Key) -> u64 {
    last_number(&key.to_string())
}

struct Shard {
    parent: Option<usize>,
    keys: std::ops::Range<u64>,
    /// `None` is a stretch without records, which costs an empty page. Each has the time when it was added.
    log: Vec<(Option<Record>, u64)>,
    closed_ms: Option<u64>,
    listed_ms: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Stream {
    On,
    /// Since then.
    Off(u64),
    Replaced,
}

pub(super) struct Model {
    pub now_ms: u64,
    /// Whether it confirms the ends of its shards, and lists the children of a shard together, as Watertable does.
    pub is_confirming: bool,
    pub stream: Stream,
    shards: Vec<Shard>,
    pub source: Items,
    /// Each change of the source: its time, its key, and the new value.
    pub history: Vec<(u64, u64, Option<u64>)>,
    pub copy: Items,
    pub entries: BTreeMap<String, (Entry, u64)>,
    spool: BTreeMap<(String, u64), Vec<Write>>,
    /// How many keys were looked up at the source.
    pub source_lookups: u64,
    /// Rises with a recovery of the source.
    pub timeline: u64,
}

fn name_of(entry: &Entry) -> String {
    match entry {
        Entry::Lease(_) => "lease".to_owned(),
        Entry::Segment(number, _) => format!("segment {number}"),
        Entry::Shard(id, _) => id.clone(),
    }
}

impl Model {
    pub(super) fn new(now_ms: u64, is_confirming: bool) -> Self {
        let root = |keys| Shard { parent: None, keys, log: Vec::new(), closed_ms: None, listed_ms: 0 };
        Self {
            now_ms,
            is_confirming,
            stream: Stream::On,
            shards: vec![root(0..KEYS / 2), root(KEYS / 2..KEYS)],
            source: Items::new(),
            history: Vec::new(),
            copy: Items::new(),
            entries: BTreeMap::new(),
            spool: BTreeMap::new(),
            source_lookups: 0,
            timeline: 0,
        }
    }

    /// What `follow` notes before it scans, and the iterators that it gets.
    pub(super) fn begin(&self) -> (Origin, BTreeMap<String, String>) {
        let open = (0..)
            .zip(&self.shards)
            .filter(|(_, shard)| shard.closed_ms.is_none() && shard.listed_ms <= self.now_ms);
        let iterators: BTreeMap<_, _> =
            open.map(|(id, shard)| (format!("{id:04}"), self.iterator(id, shard.log.len()))).collect();
        let leaves = iterators.keys().cloned().collect();
        (
            Origin {
                key: vec!["k".to_owned()],
                retention_ms: RETENTION_MS,
                segments: 2,
                began_ms: self.now_ms,
                leaves,
                ..Origin::default()
            },
            iterators,
        )
    }

    /// `empty_pages`: how many come before its record.
    pub(super) fn write(&mut self, key: u64, value: Option<u64>, is_expiry: bool, empty_pages: u64) {
        let before = match value {
            Some(value) => self.source.insert(key, value),
            None => self.source.remove(&key),
        };
        if before == value {
            return;
        }
        self.history.push((self.now_ms, key, value));
        let Some(shard) =
            self.shards.iter_mut().find(|shard| shard.closed_ms.is_none() && shard.keys.contains(&key))
        else {
            return;
        };
        let write = value.map_or_else(|| Write::Delete(row(key, 0).key), |value| Write::Put(row(key, value)));
        // The numbers get another digit on the way.
        let sequence_number = (950 + self.history.len()).to_string();
        shard.log.extend((0..empty_pages).map(|_| (None, self.now_ms)));
        shard.log.push((
            Some(Record { sequence_number, created_ms: Some(self.now_ms / 1000 * 1000), is_expiry, write }),
            self.now_ms,
        ));
    }

    /// Ends the shard of a key. Each child is listed after its delay.
    pub(super) fn roll(&mut self, key: u64, delays_ms: &[u64]) {
        let Some(parent) =
            self.shards.iter().position(|shard| shard.closed_ms.is_none() && shard.keys.contains(&key))
        else {
            return;
        };
        self.shards[parent].closed_ms = Some(self.now_ms);
        let keys = self.shards[parent].keys.clone();
        let count = if keys.end - keys.start > KEYS / 8 { delays_ms.len() as u64 } else { 1 };
        let width = (keys.end - keys.start) / count;
        for (number, delay_ms) in (0..count).zip(delays_ms) {
            let keys = keys.start + number * width..keys.start + (number + 1) * width;
            let listed_ms = self.now_ms + if self.is_confirming { 0 } else { *delay_ms };
            self.shards.push(Shard {
                parent: Some(parent),
                keys,
                log: Vec::new(),
                closed_ms: None,
                listed_ms,
            });
        }
    }

    pub(super) fn turn_off(&mut self) {
        self.stream = Stream::Off(self.now_ms);
        self.shards.iter_mut().for_each(|shard| _ = shard.closed_ms.get_or_insert(self.now_ms));
    }

    fn horizon_ms(&self) -> u64 {
        self.now_ms - RETENTION_MS
    }

    fn shard(&self, id: usize) -> Result<&Shard, Failure> {
        Some(&self.shards[id])
            .filter(|shard| shard.closed_ms.is_none_or(|closed_ms| closed_ms >= self.horizon_ms()))
            .ok_or(Failure::Gone)
    }

    fn iterator(&self, id: usize, position: usize) -> String {
        format!("{id} {position} {}", self.now_ms)
    }

    fn items(&self, side: Side) -> &Items {
        if side == Side::Source { &self.source } else { &self.copy }
    }

    pub(super) fn execute(&mut self, request: Request, random: &mut Random) -> Result<Response, Failure> {
        Ok(match request {
            Request::DescribeSource => Response::Source(SourceState {
                is_replaced: self.stream == Stream::Replaced,
                retention_ms: RETENTION_MS,
                timeline: self.timeline,
            }),
            Request::ListShards { after } => self.list(after),
            Request::GetIterator { shard, after } => {
                Response::Iterator(self.locate(shard.parse().unwrap(), after)?)
            }
            Request::GetRecords { iterator } => {
                Response::Records(self.records(&iterator, 1 + random.below(30) as usize)?)
            }
            Request::Scan { side, segment, segments, after, limit } => {
                let limit = limit.unwrap_or(1 + random.below(20) as u32) as usize;
                let items = self.items(side).range(after.map_or(0, |key| number(&key) + 1)..);
                let rows: Vec<_> = items
                    .filter(|(key, _)| **key as u32 % segments == segment)
                    .take(limit)
                    .map(|(key, value)| row(*key, *value))
                    .collect();
                Response::Rows { last: rows.get(limit - 1).map(|row| row.key.clone()), rows }
            }
            Request::GetItems { side, keys } => {
                assert!((1..=100).contains(&keys.len()));
                self.source_lookups += if side == Side::Source { keys.len() as u64 } else { 0 };
                let rows = keys
                    .iter()
                    .map(number)
                    .filter_map(|key| Some(row(key, *self.items(side).get(&key)?)))
                    .collect();
                Response::Rows { rows, last: None }
            }
            Request::GetLease => Response::Entries(self.entries.get("lease").cloned().into_iter().collect()),
            Request::GetProgress => Response::Entries(self.entries.values().cloned().collect()),
            Request::GetSpooled { shard, batch } => Response::Spooled {
                writes: self.spool.get(&(shard, batch)).ok_or(Failure::Conflict)?.clone(),
                pieces: 1,
            },
            Request::Commit(commit) => self.commit(commit)?,
            Request::Forget { shard } => {
                self.entries.remove(&shard);
                Response::Done
            }
        })
    }

    fn list(&self, after: Option<String>) -> Response {
        let first = after.map_or(0, |id| id.parse::<usize>().unwrap() + 1);
        let listed = (first..self.shards.len()).filter_map(|id| {
            let shard = self.shard(id).ok().filter(|shard| shard.listed_ms <= self.now_ms)?;
            Some(ListedShard {
                id: format!("{id:04}"),
                parent: shard.parent.map(|id| format!("{id:04}")),
                is_closed: shard.closed_ms.is_some(),
            })
        });
        let shards: Vec<_> = listed.take(10).collect();
        let is_disabled =
            self.stream != Stream::On && self.shards.iter().all(|shard| shard.listed_ms <= self.now_ms);
        Response::Shards { last: shards.get(9).map(|shard| shard.id.clone()), shards, is_disabled }
    }

    fn locate(&self, id: usize, after: Option<String>) -> Result<String, Failure> {
        let log = &self.shard(id)?.log;
        let trimmed = log.partition_point(|(_, ms)| *ms < self.horizon_ms());
        let Some(after) = after else { return Ok(self.iterator(id, trimmed)) };
        let at = log
            .iter()
            .position(|(record, _)| record.as_ref().is_some_and(|record| record.sequence_number == after))
            .unwrap();
        if at < trimmed { Err(Failure::Trimmed) } else { Ok(self.iterator(id, at + 1)) }
    }

    fn records(&self, iterator: &str, limit: usize) -> Result<Page, Failure> {
        let [id, at, made_ms] = iterator.split(' ').map(|it| it.parse().unwrap()).collect::<Vec<usize>>()[..]
        else {
            unreachable!()
        };
        if self.now_ms > made_ms as u64 + ITERATOR_MS {
            return Err(Failure::IteratorExpired);
        }
        let Shard { log, closed_ms, .. } = self.shard(id)?;
        if log.get(at).is_some_and(|(_, ms)| *ms < self.horizon_ms()) {
            return Err(Failure::Trimmed);
        }
        let records: Vec<Record> =
            log[at..].iter().map_while(|(record, _)| record.clone()).take(limit).collect();
        let at = log.len().min(at + records.len().max(1));
        let next = (closed_ms.is_none() || at < log.len()).then(|| self.iterator(id, at));
        Ok(Page { records, next, is_at_end: self.is_confirming.then_some(at == log.len()) })
    }

    fn commit(&mut self, Commit { entry, version, writes, target }: Commit) -> Result<Response, Failure> {
        let name = name_of(&entry);
        if self.entries.get(&name).map_or(0, |(_, version)| *version) != version {
            return Err(Failure::Conflict);
        }
        self.entries.insert(name.clone(), (entry, version + 1));
        match target {
            Target::Spool { batch } => assert!(self.spool.insert((name, batch), writes.to_vec()).is_none()),
            Target::Copy | Target::CopyFromSpool { .. } => {
                for write in writes.iter() {
                    match write {
                        Write::Put(row) => self.copy.insert(number(&row.key), last_number(row.item.get())),
                        Write::Delete(key) => self.copy.remove(&number(key)),
                    };
                }
                if let Target::CopyFromSpool { batch, .. } = target {
                    assert!(self.spool.remove(&(name, batch)).is_some());
                }
            }
        }
        Ok(Response::Done)
    }

    /// A key whose item in the copy is none that the source has had from a time on; `None`: there is no such key.
    pub(super) fn outdated_since(&self, since_ms: u64) -> Option<u64> {
        (0..KEYS).find(|key| {
            let changes: Vec<_> = self.history.iter().filter(|(_, changed, _)| changed == key).collect();
            let earlier = changes.partition_point(|(ms, ..)| *ms < since_ms);
            let then = earlier.checked_sub(1).and_then(|at| changes[at].2);
            let found = self.copy.get(key).copied();
            found != then && changes[earlier..].iter().all(|(.., value)| *value != found)
        })
    }
}
