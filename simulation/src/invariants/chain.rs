//! The versions of each item, reconstructed from the records of a stream.
//!
//! An image that a record does not show is taken from its neighbours: a record's old image is the new image of the
//! key's previous record, and vice versa. So a stream of new images gives every version from its first record on. A
//! stream of old images gives each version with the record that ends it; the last is the table's item, if the stream is
//! still on. If the stream was on for the whole run, the first record found no item. Event names alone show only where
//! there was no item.

use std::collections::BTreeMap;

use watertable_client::{EventName, Record, StreamViewType};

use super::evidence::Image;
use crate::history::{History, Key, NEVER, ShardStory, StreamStory, written_by};

/// One change of an item.
#[derive(Clone, Copy, Debug)]
pub struct Version<'a> {
    /// The shard that holds its record.
    pub shard: &'a ShardStory,
    /// Its record.
    pub record: &'a Record,
    /// The item before it, if known.
    pub before: Image<'a>,
    /// The item after it, if known.
    pub after: Image<'a>,
}

/// The write that made a version.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Author {
    /// The operation with this number.
    Number(u64),
    /// A `Touch`.
    Touch,
    /// A `Delete`.
    Delete,
    /// Unknown: the new image is not shown.
    Hidden,
}

/// Whether records show the old image.
pub fn shows_old(view_type: StreamViewType) -> bool {
    matches!(view_type, StreamViewType::OldImage | StreamViewType::NewAndOldImages)
}

/// Whether records show the new image.
pub fn shows_new(view_type: StreamViewType) -> bool {
    matches!(view_type, StreamViewType::NewImage | StreamViewType::NewAndOldImages)
}

/// Whether a stream has every change since its table was created.
pub fn from_the_start(stream: &StreamStory) -> bool {
    stream.on == (0, 0)
}

/// Whether a stream has every change up to the table's final items.
pub fn to_the_end(stream: &StreamStory) -> bool {
    stream.off == (NEVER, NEVER)
}

/// The ancestors of a shard, its parent first.
pub fn ancestors<'a>(stream: &'a StreamStory, shard: &'a ShardStory) -> Vec<&'a ShardStory> {
    let mut line = Vec::new();
    let mut youngest = shard;
    while let Some(parent) = &youngest.parent {
        let Some(found) = stream.shards.iter().find(|other| other.id == *parent) else { break };
        // Stops at a cycle of parents.
        if line.len() >= stream.shards.len() {
            break;
        }
        line.push(found);
        youngest = found;
    }
    line
}

/// The shards of a stream, parents before children.
pub fn shards(stream: &StreamStory) -> Vec<&ShardStory> {
    let mut shards: Vec<_> =
        stream.shards.iter().map(|shard| (ancestors(stream, shard).len(), shard)).collect();
    shards.sort_by_key(|(depth, _)| *depth);
    shards.into_iter().map(|(_, shard)| shard).collect()
}

/// The changes of each key in a stream, in order. Records with invalid keys are left out: `no_invention` reports them.
pub fn of<'a>(
    history: &'a History,
    table: usize,
    stream: &'a StreamStory,
) -> BTreeMap<Key, Vec<Version<'a>>> {
    let mut chains = BTreeMap::<Key, Vec<Version>>::new();
    for shard in shards(stream) {
        for record in &shard.records {
            let Some(key) = Key::of(table, &record.keys) else { continue };
            let version =
                Version { shard, record, before: before(stream, record), after: after(stream, record) };
            chains.entry(key).or_default().push(version);
        }
    }
    for (key, chain) in &mut chains {
        complete(history, table, stream, key, chain);
    }
    chains
}

fn before<'a>(stream: &StreamStory, record: &'a Record) -> Image<'a> {
    if shows_old(stream.view_type) {
        return Some(record.old_image.as_ref());
    }
    (record.event_name == EventName::Insert).then_some(None)
}

fn after<'a>(stream: &StreamStory, record: &'a Record) -> Image<'a> {
    if shows_new(stream.view_type) {
        return Some(record.new_image.as_ref());
    }
    (record.event_name == EventName::Remove).then_some(None)
}

fn complete<'a>(
    history: &'a History,
    table: usize,
    stream: &StreamStory,
    key: &Key,
    chain: &mut [Version<'a>],
) {
    if !shows_old(stream.view_type) && !shows_new(stream.view_type) {
        return;
    }
    let mut last = from_the_start(stream).then_some(None);
    for version in chain.iter_mut() {
        version.before = version.before.or(last);
        last = version.after;
    }
    let mut next = to_the_end(stream).then(|| history.tables[table].items.get(key));
    for version in chain.iter_mut().rev() {
        version.after = version.after.or(next);
        next = version.before;
    }
}

impl Version<'_> {
    /// The write that made this version.
    pub fn author(&self) -> Author {
        match self.after {
            _ if self.record.event_name == EventName::Remove => Author::Delete,
            Some(Some(item)) => written_by(item).map_or(Author::Touch, Author::Number),
            Some(None) | None => Author::Hidden,
        }
    }
}
