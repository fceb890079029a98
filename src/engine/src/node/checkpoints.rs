//! Where the checkpoints of triggers and consumers are in the logs of partitions. `feeds` writes them.

use serde::de::DeserializeOwned;
use watertable_core::{
    catalog::{Catalog, ConsumerKey, ConsumerShard, ShardKey, ShardPosition},
    model::id::{GroupId, TriggerId},
    partition::{Checkpoint, ReaderId},
};

use super::{Error, Node, decode};

fn reader_in(catalog: &Catalog, shard: ShardKey, id: u128) -> ReaderId {
    ReaderId { id: id ^ catalog.reader_salt(shard.group), stream_ms: shard.stream_ms }
}

/// The reader that stands for a trigger in a shard.
pub(crate) fn trigger_reader(catalog: &Catalog, id: TriggerId, shard: ShardKey) -> ReaderId {
    reader_in(catalog, shard, id.0)
}

/// The reader that stands for a consumer in a shard.
pub(crate) fn consumer_reader(catalog: &Catalog, key: &ConsumerKey, shard: ShardKey, epoch: u64) -> ReaderId {
    let (table, name) = key;
    reader_in(catalog, shard, ConsumerShard::reader_id(*table, name, epoch))
}

/// The partition whose log has the checkpoints of consumers in the shards of `group`: the one that has its first hash now.
/// Transactions move these checkpoints, and a split partition takes none.
pub(crate) fn checkpoint_holder(catalog: &Catalog, group: GroupId) -> GroupId {
    let of_first_hash = || {
        let partition = catalog.partitions.get(&group)?;
        catalog.partition_of(catalog.tables.get(&partition.table)?, partition.range.first)
    };
    of_first_hash().map_or(group, |holder| holder.group)
}

/// Decodes a stored position; `None` if that fails, as with one written by a newer version.
pub(crate) fn decode_position<T: DeserializeOwned>(checkpoint: &Checkpoint) -> Option<T> {
    decode(&checkpoint.position)
        .inspect_err(|error| tracing::warn!(%error, "cannot decode a reader's position"))
        .ok()
}

impl Node {
    /// Where a consumer is in a shard, and the checkpoint in its log.
    pub(crate) async fn find_position(
        &self,
        key: &ConsumerKey,
        shard: ShardKey,
        assigned: &ConsumerShard,
    ) -> Result<(Option<Checkpoint>, ShardPosition), Error> {
        let catalog = self.catalog();
        let reader = consumer_reader(&catalog, key, shard, assigned.epoch);
        let checkpoint = self.load_checkpoint(checkpoint_holder(&catalog, shard.group), reader).await?;
        let position = checkpoint.as_ref().and_then(decode_position::<ShardPosition>);
        let is_newest = checkpoint.as_ref().is_some_and(|checkpoint| checkpoint.epoch >= assigned.epoch);
        let position = match position {
            Some(position) if is_newest => position,
            // The log may lack what was acknowledged when the shard last changed hands; the catalog has it.
            position => position.max(Some(assigned.position.clone())).unwrap_or(ShardPosition::At(None)),
        };
        Ok((checkpoint, position))
    }
}
