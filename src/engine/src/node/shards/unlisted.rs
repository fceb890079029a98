//! Rollovers that the catalog does not list yet.
//!
//! A shard rolls over only while the catalog has a majority, but that may be lost before the rollover is reported. Readers would
//! then find the shard's end, and no child. So a node asks the replicas, and adds what they say to its view of the stream.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use futures::future::BoxFuture;
use parking_lot::{Mutex, MutexGuard};
use tokio::time::Instant;
use watertable_core::{
    catalog::Catalog,
    model::id::{GroupId, NodeId, TableId},
    stream::{Rollover, ShardId, Start, StreamArn},
};

use super::StreamRef;
use crate::node::{
    Error, Node,
    routing::{broadcast::NodeRequest, request::GetRollovers},
};

/// What was learned is kept for this long after the catalog was last without a majority: by then it is reported.
const KEPT: Duration = Duration::from_secs(30);

/// What replicas have said of their rollovers.
#[derive(Default)]
pub(crate) struct UnlistedRollovers(Mutex<Option<Learned>>);

struct Learned {
    /// By table, stream and partition.
    rollovers: BTreeMap<(TableId, u64, GroupId), Vec<Rollover>>,
    needed_at: Instant,
}

impl UnlistedRollovers {
    fn lock(&self) -> MutexGuard<'_, Option<Learned>> {
        self.0.lock()
    }
}

impl NodeRequest for GetRollovers {
    fn handle(self, node: &Node) -> BTreeMap<GroupId, Vec<Rollover>> {
        let replicas = node.replicas_where(|replica| replica.table == self.table);
        let later = replicas.iter().filter_map(|replica| {
            let state = replica.state.borrow();
            let rollovers = state.shard(self.stream_ms)?.rollovers.iter().copied();
            Some((replica.group.id(), rollovers.filter(|it| it.created_ms > self.after_ms).collect()))
        });
        later.collect()
    }
}

impl Node {
    /// Finds a stream in a catalog, with the rollovers that this node has learned of.
    pub(super) fn find_stream(&self, catalog: &Arc<Catalog>, arn: &StreamArn) -> Result<StreamRef, Error> {
        let mut found = StreamRef::find(catalog, arn)?;
        let mut learned = self.shared.unlisted_rollovers.lock();
        if let Some(learned) = learned.as_mut().filter(|_| !self.has_catalog_majority()) {
            learned.needed_at = Instant::now();
        }
        learned.take_if(|learned| learned.needed_at.elapsed() > KEPT);
        let (table, stream_ms) = (found.table, found.stream_ms);
        let of_stream = (table, stream_ms, GroupId(0))..=(table, stream_ms, GroupId(u64::MAX));
        for ((.., group), rollovers) in learned.iter().flat_map(|it| it.rollovers.range(of_stream.clone())) {
            Arc::make_mut(&mut found.catalog).add_rollovers(table, stream_ms, *group, rollovers);
        }
        Ok(found)
    }

    /// Learns of the shards that a client names, if they are newer than all that this node knows of their partitions. Errors:
    /// `Unavailable` if nobody can say whether they exist.
    pub(super) async fn learn_of(&self, arn: &StreamArn, shards: &[ShardId]) -> Result<(), Error> {
        if self.too_new(arn, shards).is_empty() {
            return Ok(());
        }
        self.learn_rollovers(arn).await;
        if !self.too_new(arn, shards).is_empty() {
            self.catch_up().await?;
        }
        for group in self.too_new(arn, shards) {
            // Only a leader is certain to have applied the rollover.
            match self.locate_on_leader(group, arn.stream_ms, Start::Latest).await {
                Ok(_) | Err(Error::Trimmed) => {}
                Err(error) => return Err(error),
            }
            let answered = self.learn_rollovers(arn).await;
            let has_leader_answered = self.leader(group).is_some_and(|leader| answered.contains(&leader));
            if !has_leader_answered && self.too_new(arn, shards).contains(&group) {
                return Err(Error::unavailable("the partition's leader has not named its shards"));
            }
        }
        Ok(())
    }

    /// The partitions whose open shard is older than one of these.
    fn too_new(&self, arn: &StreamArn, shards: &[ShardId]) -> BTreeSet<GroupId> {
        let Ok(known) = self.find_stream(&self.catalog(), arn) else { return BTreeSet::new() };
        let newest = |id: &ShardId| known.stream().ok()?.spans(id.group).pop();
        let is_too_new = |id: &&ShardId| newest(id).is_some_and(|it| it.closed.is_none() && it.id < **id);
        shards.iter().filter(is_too_new).map(|id| id.group).collect()
    }

    /// Asks all nodes for the rollovers of a stream that this one does not know. Returns those that have answered. Boxed: it is
    /// seldom needed.
    pub(super) fn learn_rollovers<'a>(&'a self, arn: &'a StreamArn) -> BoxFuture<'a, Vec<NodeId>> {
        Box::pin(self.ask_for_rollovers(arn))
    }

    async fn ask_for_rollovers(&self, arn: &StreamArn) -> Vec<NodeId> {
        let Ok(listed) = StreamRef::find(&self.catalog(), arn) else { return Vec::new() };
        let Ok(stream) = listed.stream() else { return Vec::new() };
        let open = stream.shards.iter().filter(|(_, shard)| shard.closed.is_none());
        let newest_ms: BTreeMap<GroupId, u64> = open
            .map(|(group, shard)| (*group, shard.rollovers.last().map_or(0, |it| it.created_ms)))
            .collect();
        let Some(after_ms) = newest_ms.values().min().copied() else { return Vec::new() };
        let responses =
            self.broadcast(GetRollovers { table: listed.table, stream_ms: arn.stream_ms, after_ms }).await;
        let answered = responses.iter().map(|(node, _)| *node).collect();
        for (group, rollovers) in responses.into_iter().flat_map(|(_, partitions)| partitions) {
            let newest = |rollovers: &[Rollover]| rollovers.last().map(|it| it.created_ms);
            if newest_ms.get(&group).is_some_and(|listed_ms| newest(&rollovers) > Some(*listed_ms)) {
                tracing::debug!(group = group.0, "learned of a rollover that the catalog lacks");
                let (mut learned, needed_at) = (self.shared.unlisted_rollovers.lock(), Instant::now());
                let learned = learned.get_or_insert(Learned { rollovers: BTreeMap::new(), needed_at });
                learned.needed_at = needed_at;
                let known = learned.rollovers.entry((listed.table, arn.stream_ms, group)).or_default();
                if newest(known) < newest(&rollovers) {
                    *known = rollovers;
                }
            }
        }
        answered
    }
}
