//! Reads the table's stream independently of the trigger, and replays it by the rules of `verify`.

use std::collections::BTreeMap;

use watertable_client::{Client, Delivery, Record, Start, Subscription, Table};
use watertable_core::model::{AttributeValue, Item, ItemKey};

use super::data::{ID, STREAM_VIEW};
use super::verdict::{Change, StreamCounts, TableCounts};
use crate::cli::{Error, verify::Fold};

/// A subscription, and all that it has delivered. Its memory grows with every record.
pub(super) struct StreamReader {
    subscription: Subscription,
    replay: Fold,
    changes: Vec<Change>,
}

impl StreamReader {
    pub(super) async fn subscribe(client: &Client, table: &Table) -> Result<Self, Error> {
        let arn = table.latest_stream_arn.as_ref().expect("the table was created with a stream");
        let subscription = client.subscribe(arn, Start::TrimHorizon, BTreeMap::new()).await?;
        let replay = Fold::new(table.key.clone(), STREAM_VIEW);
        Ok(Self { subscription, replay, changes: Vec::new() })
    }

    /// Reads records until an error occurs. Cancelling this loses no record.
    pub(super) async fn follow(&mut self) -> Error {
        loop {
            match self.subscription.next_delivery().await {
                Ok(Some(Delivery::Records(shard, records))) => {
                    for record in records {
                        self.on_record(&shard, record);
                    }
                }
                Ok(Some(Delivery::ShardEnd(_) | Delivery::Idle(_))) => {}
                Ok(None) => return Error::Negative("the table's stream was turned off".to_owned()),
                Err(error) => return error.into(),
            }
        }
    }

    fn on_record(&mut self, shard: &str, record: Record) {
        // A record without a valid key is left out here; the replay counts it as inconsistent.
        if let Some(AttributeValue::S(user)) = record.keys.get(ID) {
            self.changes.push(Change { event_id: record.event_id.clone(), user: user.clone() });
        }
        self.replay.add(shard, record);
    }

    /// The changes in the order in which they were read.
    pub(super) fn changes(&self) -> &[Change] {
        &self.changes
    }

    pub(super) fn counts(&self) -> StreamCounts {
        StreamCounts {
            records: self.replay.records,
            duplicated: self.replay.doubles,
            out_of_order: self.replay.disorders,
            inconsistent: self.replay.breaks,
        }
    }

    /// Compares the table's items with the result of the replay.
    pub(super) fn compare_with(&self, items: &BTreeMap<ItemKey, Item>) -> TableCounts {
        TableCounts {
            items: items.len() as u64,
            replayed_items: self.replay.items() as u64,
            differences: self.replay.differing(items).len() as u64,
        }
    }
}
