//! Acknowledgements that are part of a transaction: a program's results and its acknowledgement of the records are one
//! commit.
//!
//! A member that asks for it gets one with each batch, as text. The partition of the shard moves the consumer in the
//! transaction, if the member still owns the shard. So the member's node must [claim](Feeds::claim) a shard in the log
//! before it reads: a transaction of the former owner may be under way.

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use watertable_core::{
    catalog::{ConsumerKey, ConsumerShard, ShardKey, ShardPosition},
    model::id::Timeline,
    partition::{Checkpoint, ReaderId, StepResult, TransactionStep, Write, WriteAction, table_and_hash},
    stream::token::{self, Opened},
};

use crate::feeds::{
    Error, Feeds,
    progress::{consumer_reader, encode_checkpoint},
};
use crate::node::Marks;

const PURPOSE: &str = "acknowledgement";
/// A token's fields have a fixed order, so the kind with a further field has a purpose of its own.
const NEXT_PURPOSE: &str = "acknowledgement of the next batch";

/// The move of a consumer within a shard.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Acknowledgement {
    /// The stored key that stands for the reader.
    pub key: Bytes,
    pub reader: ReaderId,
    pub to: Checkpoint,
}

impl Acknowledgement {
    /// `marks`: that of the batch, in its shard.
    pub(crate) fn seal(&self, timeline: Timeline, marks: &Marks, secret: &[u8]) -> String {
        token::seal_in(timeline, marks, self, PURPOSE, secret)
    }

    /// Seals it so that it is accepted only while batch `after` is the last one whose acknowledgement is stored.
    pub(crate) fn seal_after(&self, after: u64, timeline: Timeline, marks: &Marks, secret: &[u8]) -> String {
        token::seal_in(timeline, marks, &(after, self), NEXT_PURPOSE, secret)
    }
}

/// The write that an acknowledgement stands for, and the history in which it was issued.
fn open(text: &str, secret: &[u8]) -> Option<Opened<Write, Marks>> {
    if let Some(Opened { value, timeline, marks }) = token::open_in(text, NEXT_PURPOSE, secret) {
        let (after, Acknowledgement { key, reader, to }) = value;
        let value = Write::new(key, WriteAction::AcknowledgeNext { reader, after, to });
        return Some(Opened { value, timeline, marks });
    }
    let Opened { value, timeline, marks } = token::open_in(text, PURPOSE, secret)?;
    let Acknowledgement { key, reader, to } = value;
    Some(Opened { value: Write::new(key, WriteAction::Acknowledge(reader, to)), timeline, marks })
}

impl Feeds {
    /// The part of a transaction that acknowledges a batch.
    pub(crate) async fn acknowledge_in_transaction(&self, acknowledgement: &str) -> Result<Write, Error> {
        let catalog = self.node.catalog();
        let invalid = || Error::Invalid("an acknowledgement is none of this cluster's".to_owned());
        let opened = open(acknowledgement, &catalog.secret).ok_or_else(invalid)?;
        let Opened { value: mut write, timeline: issued_in, marks } = opened;
        let table = table_and_hash(&write.key).and_then(|(table, _)| catalog.tables.get(&table));
        let is_lost = match table {
            Some(table) if issued_in < table.timeline() => true,
            Some(table) => match self.node.ensure_all_kept(table.id, &marks.unwrap_or_default()).await {
                Err(Error::LostPosition) => true,
                checked => checked.map(|()| false)?,
            },
            None => false,
        };
        if is_lost
            && let WriteAction::Acknowledge(_, to) | WriteAction::AcknowledgeNext { to, .. } =
                &mut write.action
        {
            // The batch may have changes that the log has lost. No stored checkpoint comes before number 0, so the
            // transaction is cancelled as that of a former owner is.
            to.number = 0;
        }
        Ok(write)
    }

    /// Where a consumer is in a shard that has a new owner. From then on, no transaction of a former owner can move it.
    pub(crate) async fn claim(
        &self,
        key: &ConsumerKey,
        shard: ShardKey,
        assigned: &ConsumerShard,
    ) -> Result<ShardPosition, Error> {
        let (found, position) = self.node.find_position(key, shard, assigned).await?;
        let epoch = assigned.epoch;
        match &found {
            Some(stored) if stored.epoch == epoch => return Ok(position),
            Some(stored) if stored.epoch > epoch => {
                return Err(Error::Unavailable("the shard has another owner already".to_owned()));
            }
            Some(_) | None => {}
        }
        let catalog = self.node.catalog();
        let reader = consumer_reader(&catalog, key, shard, epoch);
        let first_hash = catalog.partitions.get(&shard.group).map(|partition| partition.range.first);
        let (table, _) = *key;
        let reader_key = reader.key(table, first_hash.ok_or_else(Error::no_table)?);
        let claim = TransactionStep::Claim {
            reader,
            key: reader_key.clone(),
            expected: found,
            checkpoint: encode_checkpoint(epoch, &position),
        };
        match self.node.execute_step(&reader_key, claim).await {
            Ok(StepResult::Done { .. }) => Ok(position),
            Ok(_) => Err(Error::Unavailable("the shard is being acknowledged".to_owned())),
            // The table is deleted, and nothing can be written any more. What is left of its stream can be read.
            Err(Error::NotFound(_)) => Ok(position),
            Err(error) => Err(error),
        }
    }
}
