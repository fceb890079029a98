//! Takes a read that has met damage to the other replicas of its partition.
//!
//! A read that was meant for the leader must stay consistent. So the leader names its *read index*, and another replica serves
//! the read only once it has applied the log up to there. Source: Ongaro, "Consensus: Bridging Theory and Practice", 6.4.

use std::time::Duration;

use serde::{Deserialize, Serialize};
use tokio::time::{Instant, timeout};
use watertable_core::model::{format, id::GroupId};

use super::{
    partition::{PartitionRequest, ReadFrom, ask_replica, has_other_holders},
    wire::ResultOf,
};
use crate::node::{Error, Node, replica::handle::Replica};

/// How long a replica may take to reach the read index before the next one is asked.
const CATCH_UP_TIMEOUT: Duration = Duration::from_millis(500);

/// Asks the leader for an index of the log that includes every acknowledged write. Since format 18.
#[derive(Clone, Debug, Default)]
pub(crate) struct GetReadIndex;

/// Waits until a replica has applied the log up to an index. Since format 18.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct WaitForIndex(u64);

impl PartitionRequest for GetReadIndex {
    async fn handle(self, node: &Node, replica: &Replica) -> Result<u64, Error> {
        node.ensure_readable(replica, true).await?;
        Ok(replica.applied_index())
    }
}

impl PartitionRequest for WaitForIndex {
    fn read_from(&self) -> ReadFrom {
        ReadFrom::AnyReplica
    }

    async fn handle(self, _: &Node, replica: &Replica) -> Result<(), Error> {
        let Self(index) = self;
        replica.group.record_read();
        let mut state = replica.state.clone();
        let applied = state.wait_for(|state| state.applied.is_some_and(|applied| applied.index >= index));
        match timeout(CATCH_UP_TIMEOUT, applied).await {
            Ok(Ok(_)) => Ok(()),
            _ => Err(Error::unavailable("the replica is behind its leader")),
        }
    }
}

/// Sends a read to one replica after another, until one can serve it. Errors: `Damaged` if none can.
pub(super) async fn read_elsewhere<R: PartitionRequest>(
    node: &Node,
    group: GroupId,
    read_from: ReadFrom,
    request: &R,
    deadline: Instant,
) -> ResultOf<R> {
    if read_from == ReadFrom::AnyReplica {
        return ask_each_replica(node, group, request, None, deadline).await;
    }
    let can_ask = has_other_holders(node, group) && node.catalog().format >= format::FRESH_READS;
    let request = request.for_any_replica().filter(|_| can_ask).ok_or(Error::Damaged)?;
    let leader = node.leader(group).ok_or(Error::Damaged)?;
    let index = ask_replica(node, leader, group, GetReadIndex, deadline).await.map_err(|_| Error::Damaged)?;
    ask_each_replica(node, group, &request, Some(index), deadline).await
}

async fn ask_each_replica<R: PartitionRequest>(
    node: &Node,
    group: GroupId,
    request: &R,
    read_index: Option<u64>,
    deadline: Instant,
) -> ResultOf<R> {
    let catalog = node.catalog();
    let holders = catalog.partitions.get(&group).map_or(&[][..], |partition| partition.holders());
    for holder in holders.iter().copied().filter(|holder| node.is_up(*holder)) {
        // A restart between the two requests does no harm: a replica serves no read until it has replayed its log.
        if let Some(index) = read_index
            && ask_replica(node, holder, group, WaitForIndex(index), deadline).await.is_err()
        {
            continue;
        }
        match ask_replica(node, holder, group, request.clone(), deadline).await {
            Err(Error::Damaged | Error::Unavailable(_) | Error::Unknown) => {}
            result => return result,
        }
    }
    Err(Error::Damaged)
}
