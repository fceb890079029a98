//! How far triggers and consumers have read a partition's shards. Whichever node serves them next continues there.
//!
//! A reader's checkpoint is in the partition's own log and stored with its items, so every replica that may lead knows
//! it, and it is as new as the records. Here a position is just bytes; only the reader's own code decodes it. It has an
//! epoch, so that a late update by a former owner of the reader changes nothing.
//!
//! Transactions can move readers, too ([`Action::Acknowledge`](super::Action::Acknowledge)): a program's results and its
//! acknowledgement of the records are one commit. A new owner first [claims](super::Step::Claim) the reader in
//! the log. From then on, transactions of former owners are refused, so no record counts twice.

use std::{collections::BTreeMap, sync::Arc};

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::{Space, stored_in, table_and_hash};
use crate::model::id::TableId;

/// Identifies a reader of a shard.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct ReaderId {
    /// The reader's unique id.
    pub id: u128,
    /// The stream.
    pub stream_ms: u64,
}

/// A reader's stored position in a shard.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Checkpoint {
    /// Rises whenever the reader gets another owner or is moved to another position.
    pub epoch: u64,
    /// The encoded position.
    #[serde(rename = "place")]
    pub position: Bytes,
    /// A number of the owner's that never falls within an epoch; 0 if the owner needs none.
    #[serde(default)]
    pub number: u64,
}

impl Checkpoint {
    /// A later version replaces an earlier one.
    pub(crate) fn version(&self) -> (u64, u64) {
        (self.epoch, self.number)
    }
}

impl ReaderId {
    /// The stored key that stands for this reader where transactions lock what they change. No item has this key: three
    /// zeros begin no partition key (`model::key`). `first_hash`: of the partition.
    pub fn key(self, table: TableId, first_hash: u64) -> Bytes {
        let parts =
            [&first_hash.to_be_bytes()[..], &[0; 3], &self.id.to_be_bytes(), &self.stream_ms.to_be_bytes()];
        stored_in(Space::Items, table, &parts.concat())
    }
}

/// Which of a trigger's lanes takes the records of a stored key. It is chosen by the hash of the partition key.
pub fn lane_of(stored_key: &[u8], lanes: usize) -> usize {
    let hash = table_and_hash(stored_key).map_or(0, |(_, hash)| hash);
    (hash % lanes as u64) as usize
}

/// The checkpoints of all readers of a partition. Cheap to clone.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Checkpoints(Arc<BTreeMap<ReaderId, Checkpoint>>);

impl Checkpoints {
    /// The checkpoint of a reader.
    pub fn get(&self, reader: ReaderId) -> Option<&Checkpoint> {
        self.0.get(&reader)
    }

    /// All readers that have a checkpoint.
    pub fn iter(&self) -> impl Iterator<Item = ReaderId> + '_ {
        self.0.keys().copied()
    }

    /// Whether both are the same copy. Cheap: compares no contents.
    pub fn shares(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.0, &other.0)
    }

    /// Whether a transaction may move a reader there: its owner has claimed it, and has not moved it further.
    /// With `after`, the stored checkpoint must also have exactly that number.
    pub(super) fn may_move(&self, reader: ReaderId, after: Option<u64>, to: &Checkpoint) -> bool {
        let Some(stored) = self.0.get(&reader) else { return false };
        let is_next = after.is_none_or(|after| stored.number == after);
        stored.epoch == to.epoch && stored.number < to.number && is_next
    }

    /// Stores the checkpoint of a reader, unless the stored one is of a later version. Absent: forgets the reader.
    pub fn store(&mut self, reader: ReaderId, checkpoint: Option<Checkpoint>) {
        let stored = self.0.get(&reader);
        match checkpoint {
            Some(checkpoint) if stored.is_none_or(|stored| stored.version() <= checkpoint.version()) => {
                Arc::make_mut(&mut self.0).insert(reader, checkpoint);
            }
            None if stored.is_some() => drop(Arc::make_mut(&mut self.0).remove(&reader)),
            Some(_) | None => {}
        }
    }

    /// Forgets the readers of streams that have no shard here any more.
    pub(super) fn retain(&mut self, has_shard: impl Fn(u64) -> bool) {
        if !self.0.keys().all(|reader| has_shard(reader.stream_ms)) {
            Arc::make_mut(&mut self.0).retain(|reader, _| has_shard(reader.stream_ms));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_late_checkpoint_undoes_nothing() {
        let reader = ReaderId { id: 1, stream_ms: 7 };
        let checkpoint = |epoch, position: &'static str| {
            Some(Checkpoint { epoch, position: Bytes::from_static(position.as_bytes()), number: 0 })
        };
        let mut readers = Checkpoints::default();
        let before = readers.clone();
        readers.store(reader, checkpoint(2, "here"));
        readers.store(reader, checkpoint(1, "long ago"));
        assert_eq!(readers.get(reader), checkpoint(2, "here").as_ref());
        readers.store(reader, checkpoint(2, "further"));
        assert_eq!(readers.get(reader), checkpoint(2, "further").as_ref());
        readers.retain(|stream_ms| stream_ms == 7);
        assert_eq!(readers.iter().count(), 1);
        readers.retain(|_| false);
        assert_eq!(readers, before);
        readers.store(reader, checkpoint(2, "here"));
        readers.store(reader, None);
        assert_eq!(readers, before);
    }
}
