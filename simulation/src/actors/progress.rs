//! Notes what the description of a trigger or a consumer says about each of its shards.

use watertable_client::SequenceNumber;
use watertable_core::stream::{ShardId, StreamArn};

use super::stage::{now, table_name};
use crate::history::{Loss, Micros, Notice, Receiver, ShardName, StoredPosition};

/// What a description says about one shard.
pub struct DescribedShard<'a> {
    pub id: &'a str,
    /// Everything before it is acknowledged.
    pub sequence_number: Option<&'a str>,
    pub is_done: bool,
    pub has_gap: bool,
}

/// The name for the id that a trigger or a consumer of a table shows for a shard.
pub fn shard_name(table: usize, id: &str) -> ShardName {
    let ShardId { created_ms, group } = ShardId::parse(id).expect("it is the id of a shard");
    // Such an id stands for all rollovers of the shard, and has the time of the stream.
    let arn = StreamArn { table: table_name(table), stream_ms: created_ms };
    ShardName { arn: arn.to_string(), partition: group.0 }
}

/// Notes the shards of a description that was requested at a time, and has just come.
pub fn note_shards<'a>(
    receiver: &mut Receiver,
    asked: Micros,
    shards: impl Iterator<Item = DescribedShard<'a>>,
) {
    for DescribedShard { id, sequence_number, is_done, has_gap } in shards {
        let shard = shard_name(receiver.table, id);
        if has_gap {
            receiver.losses.push(Loss { asked, told: now(), notice: Notice::Described(shard.clone()) });
        }
        let before = match sequence_number {
            _ if is_done => None,
            Some(number) => Some(SequenceNumber::new(number)),
            None => continue,
        };
        let last = receiver.positions.iter().rfind(|position| position.shard == shard);
        if last.is_none_or(|last| last.before != before) {
            receiver.positions.push(StoredPosition { shown: now(), shard, before });
        }
    }
}
