//! What functions and consumers were told about their progress and their losses.

use watertable_client::SequenceNumber;

use super::{History, Micros, NEVER, ShardStory, StreamStory};

/// A shard as triggers and consumers name it: one partition of a stream, with all its rollovers.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ShardName {
    /// The stream's ARN.
    pub arn: String,
    /// The partition's group.
    pub partition: u64,
}

/// How a receiver learned that records are lost.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Notice {
    /// A consumer's batch of this shard told of a gap.
    Batch(ShardName),
    /// A description showed a gap in this shard.
    Described(ShardName),
    /// A description told of a loss without naming a shard.
    Unnamed,
    /// A node has logged that a trigger went past a gap in this partition.
    Logged(u64),
}

/// A notice of lost records.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Loss {
    /// When the call began that brought the notice.
    pub asked: Micros,
    /// When the notice came.
    pub told: Micros,
    pub notice: Notice,
}

/// A receiver's stored position in a shard, as a description showed it.
#[derive(Clone, Debug)]
pub struct StoredPosition {
    /// When the description came.
    pub shown: Micros,
    pub shard: ShardName,
    /// All records before this number are acknowledged; `None`: the whole shard is.
    pub before: Option<SequenceNumber>,
}

impl ShardStory {
    /// The group of its partition, with which its id ends. 0 for the ids that tests make up.
    pub fn partition(&self) -> u64 {
        self.id.rsplit_once('-').and_then(|(_, group)| u64::from_str_radix(group, 16).ok()).unwrap_or(0)
    }
}

impl ShardName {
    /// Whether this is the name of a shard of a stream.
    pub fn names(&self, stream: &StreamStory, shard: &ShardStory) -> bool {
        self.arn == stream.arn && self.partition == shard.partition()
    }
}

impl History {
    /// Whether a stream may have disappeared by a time: it was turned off, and all its records were trimmed.
    pub fn may_be_gone(&self, stream: &StreamStory, at: Micros) -> bool {
        let mut records = stream.shards.iter().flat_map(|shard| &shard.records);
        stream.off.0 != NEVER && stream.off.0 <= at && records.all(|record| self.is_trimmed(record, at))
    }
}
