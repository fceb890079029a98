//! Acknowledgements that are part of a transaction: what a program makes of some records, and that it has processed them,
//! are one commit.
//!
//! A member that asks for it gets one with each batch, as text. The partition of the shard moves the consumer in the
//! transaction, if the member still owns the shard. So the member's node must [claim](Feeds::claim) a shard in the log
//! before it reads: a transaction of the former owner may be under way.

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use watertable_core::{
    catalog::{Consumed, ConsumerKey, Place, ShardKey},
    model::format,
    partition::{Action, Kept, Reader, Returns, Step, Stepped, Write},
};

use super::token;
use crate::feeds::{
    Error, Feeds,
    progress::{consumer_in, kept},
};

const PURPOSE: &str = "acknowledgement";

/// The move of a consumer within a shard.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Acknowledgement {
    /// The stored key that stands for the reader.
    pub key: Bytes,
    pub reader: Reader,
    pub to: Kept,
}

impl Acknowledgement {
    pub fn seal(&self, secret: &[u8]) -> String {
        token::seal(self, PURPOSE, secret)
    }
}

impl Feeds {
    /// Nodes of older versions do not know acknowledgements in transactions.
    pub(crate) fn refuse_older(&self) -> Result<(), Error> {
        if self.catalog().format >= format::ACKNOWLEDGEMENTS {
            return Ok(());
        }
        let why = "transactions can acknowledge records once all nodes run this version of Watertable";
        Err(Error::Unavailable(why.to_owned()))
    }

    /// The part of a transaction that acknowledges a batch.
    pub fn acknowledge_in_transaction(&self, acknowledgement: &str) -> Result<Write, Error> {
        let catalog = self.catalog();
        let opened = token::open(acknowledgement, PURPOSE, &catalog.secret);
        let wrong = || Error::Invalid("an acknowledgement is none of this cluster's".to_owned());
        let Acknowledgement { key, reader, to } = opened.ok_or_else(wrong)?;
        Ok(Write {
            key,
            action: Action::Acknowledge(reader, to),
            condition: None,
            returns: Returns::Nothing,
            shows_rejected: false,
            measures: false,
            call: None,
        })
    }

    /// Where a consumer is in a shard that has a new owner. From then on, no transaction of a former owner can move it.
    pub(crate) async fn claim(
        &self,
        key: &ConsumerKey,
        shard: ShardKey,
        consumed: &Consumed,
    ) -> Result<Place, Error> {
        let (found, place) = self.find_place(key, shard, consumed).await?;
        let epoch = consumed.epoch;
        match &found {
            Some(known) if known.epoch == epoch => return Ok(place),
            Some(known) if known.epoch > epoch => {
                return Err(Error::Unavailable("the shard has another owner already".to_owned()));
            }
            Some(_) | None => {}
        }
        let reader = consumer_in(key, shard.0, epoch);
        let first_hash = self.catalog().partitions.get(&shard.1).map(|partition| partition.range.first);
        let at = reader.key(key.0, first_hash.ok_or_else(Error::no_table)?);
        let claim = Step::Claim { reader, key: at.clone(), found, kept: kept(epoch, &place) };
        match self.step(&at, claim).await {
            Ok(Stepped::Done { .. }) => Ok(place),
            Ok(_) => Err(Error::Unavailable("the shard is being acknowledged".to_owned())),
            // The table is deleted, and nothing can be written any more. What is left of its stream can be read.
            Err(Error::NotFound(_)) => Ok(place),
            Err(error) => Err(error),
        }
    }
}
