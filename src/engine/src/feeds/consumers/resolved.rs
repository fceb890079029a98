//! The resolved times of a member: every change up to one has been sent to this member, or is acknowledged by another.

use std::{collections::BTreeMap, time::Duration};

use futures::{
    FutureExt,
    future::{BoxFuture, join_all},
};
use watertable_core::{
    catalog::{Consumer, ConsumerKey, ConsumerShard, ShardKey, ShardPosition, Table},
    stream::{Cursor, token},
};
use watertable_runtime::finished;

use super::owned::OwnedShard;
use crate::{
    feeds::{Error, Feeds, LogReader, Resolver},
    node::log_reader::RoutedShard,
};

const PURPOSE: &str = "resolved time";
/// How often to look how far other members are, while a time waits for them.
const LOOKUP_INTERVAL: Duration = Duration::from_millis(100);

/// A resolved time, as a program gets it.
#[derive(Clone, Debug)]
pub struct ResolvedTime {
    /// The time, ms since 1970.
    pub time_ms: u64,
    /// The same, signed: a reader must not be able to have logs stamped with a time of its own choosing.
    pub token: String,
}

pub(super) struct ResolvedTimes {
    feeds: Feeds,
    key: ConsumerKey,
    resolver: Resolver,
    /// In the shards of other members: before where everything is acknowledged.
    others: BTreeMap<ShardKey, Cursor>,
    lookup: Option<BoxFuture<'static, BTreeMap<ShardKey, Cursor>>>,
}

impl ResolvedTimes {
    pub(super) fn new(feeds: Feeds, key: ConsumerKey, interval: Duration) -> Self {
        let resolver = Resolver::new(feeds.node.clone(), interval);
        Self { feeds, key, resolver, others: BTreeMap::new(), lookup: None }
    }

    /// Has the times reach one that a member of any consumer was told.
    pub(super) fn advance(&mut self, token: &str) -> Result<(), Error> {
        let time_ms = token::open(token, PURPOSE, &self.feeds.node.catalog().secret);
        let invalid = || Error::Invalid("the resolved time is none of this cluster's".to_owned());
        self.resolver.advance(time_ms.ok_or_else(invalid)?);
        Ok(())
    }

    /// See [`Resolver::set_interval`].
    pub(super) fn set_interval(&mut self, interval: Duration) {
        self.resolver.set_interval(interval);
    }

    /// Returns a new time, if there is one.
    pub(super) fn poll(
        &mut self,
        table: &Table,
        consumer: &Consumer,
        owned: &BTreeMap<ShardKey, OwnedShard>,
    ) -> Option<ResolvedTime> {
        // A copied item may show changes after any earlier cut.
        if owned.values().any(|owned| matches!(owned.sent, ShardPosition::Copying { .. })) {
            self.resolver.restart();
            return None;
        }
        let time_ms = self.resolver.poll(table, |shard| match owned.get(&shard) {
            Some(owned) => owned.delivered_before(),
            None => self.others.get(&shard).copied(),
        });
        if self.lookup.is_none() {
            let elsewhere = self.resolver.awaited().filter(|shard| !owned.contains_key(shard));
            // A shard has no owner before its ancestors are finished.
            let assigned =
                |shard| Some((shard, consumer.shards.get(&shard).filter(|it| it.owner.is_some())?.clone()));
            let shards: Vec<_> = elsewhere.filter_map(assigned).collect();
            self.lookup =
                (!shards.is_empty()).then(|| look_up(self.feeds.clone(), self.key.clone(), shards).boxed());
        }
        let time_ms = time_ms?;
        Some(ResolvedTime {
            time_ms,
            token: token::seal(&time_ms, PURPOSE, &self.feeds.node.catalog().secret),
        })
    }

    /// Waits until [`poll`](Self::poll) is due; forever if the program wants no times.
    pub(super) async fn changed(times: &mut Option<Self>) {
        let Some(times) = times else { return std::future::pending().await };
        tokio::select! {
            biased;
            () = times.resolver.changed() => {}
            others = finished(&mut times.lookup) => {
                times.others = others;
                times.lookup = None;
            }
        }
    }
}

/// Finds the first change that is not acknowledged, or else the end of the log, in those shards that respond.
async fn look_up(
    feeds: Feeds,
    key: ConsumerKey,
    shards: Vec<(ShardKey, ConsumerShard)>,
) -> BTreeMap<ShardKey, Cursor> {
    tokio::time::sleep(LOOKUP_INTERVAL).await;
    let lookups = shards.iter().map(async |(shard, assigned)| {
        let Ok((_, position @ ShardPosition::At(_))) = feeds.node.find_position(&key, *shard, assigned).await
        else {
            return None;
        };
        // A checkpoint does not move past entries without changes.
        let source = RoutedShard { node: feeds.node.clone(), shard: *shard };
        let mut reader = LogReader::new(position);
        reader.register(feeds.node.catalog().consumers.get(&key)?.due);
        let page = reader.request(1, false)?.send(&source).await.ok()?;
        let first =
            page.records.first().map(|change| Cursor { index: change.index, ordinal: change.ordinal });
        Some((*shard, first.or(page.next)?))
    });
    join_all(lookups).await.into_iter().flatten().collect()
}
