//! Finds out for a member whether its whole consumer has caught up.

use std::{collections::BTreeMap, time::Duration};

use futures::{StreamExt, stream};
use watertable_core::catalog::{ConsumerKey, ShardKey, ShardPosition};

use crate::{
    feeds::{Feeds, Lag},
    node::LOOKUPS_MAX,
};

/// The pause after a check that has found work. Other members store their positions about as often.
const PAUSE: Duration = Duration::from_millis(100);

/// Whether every record of every shard is acknowledged. Pauses before it says no, so that the caller can ask again at once.
///
/// `own`: what the member has acknowledged in its shards, which may not be stored yet.
pub(super) async fn check(
    feeds: Feeds,
    key: ConsumerKey,
    member: u64,
    own: BTreeMap<ShardKey, ShardPosition>,
) -> bool {
    let is_idle = is_idle(&feeds, &key, member, own).await.unwrap_or(false);
    if !is_idle {
        tokio::time::sleep(PAUSE).await;
    }
    is_idle
}

/// `None`: unknown at the moment.
async fn is_idle(
    feeds: &Feeds,
    key: &ConsumerKey,
    member: u64,
    own: BTreeMap<ShardKey, ShardPosition>,
) -> Option<bool> {
    // An old copy of the catalog may lack shards.
    feeds.node.catch_up().await.ok()?;
    let catalog = feeds.node.catalog();
    let (table_id, _) = key;
    let table = catalog.tables.get(table_id)?;
    // A position that could not be loaded is an older one. It can show a backlog that is gone, but it cannot hide one.
    let (consumer, _) = feeds.with_positions(key, catalog.consumers.get(key)?.clone()).await;
    let mut positions = BTreeMap::new();
    for (shard, assigned) in consumer.all_shards(table) {
        // A shard without records may still begin with a gap, which only its reader finds.
        let has_reader = own.contains_key(&shard) || assigned.owner.is_some_and(|owner| owner != member);
        if !has_reader && !assigned.position.is_done() {
            return Some(false);
        }
        positions.insert(shard, assigned.position);
    }
    positions.extend(own);
    let due = consumer.due;
    let checks = stream::iter(positions).map(|(shard, position)| async move {
        match position {
            ShardPosition::Done | ShardPosition::DoneCopying { .. } => true,
            ShardPosition::Copying { .. } => false,
            ShardPosition::At(cursor) => {
                Lag::measure(&feeds.node, table, shard, cursor, due).await == Lag::NONE
            }
        }
    });
    Some(checks.buffer_unordered(LOOKUPS_MAX).all(std::future::ready).await)
}
