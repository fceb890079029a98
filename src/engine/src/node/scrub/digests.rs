//! Digests of a partition's items. All replicas compute theirs as of the same entry of the log, so they must be equal.
//!
//! A digest covers every stored key and value of the partition: items, local indexes, locks and decisions. It finds what no checksum
//! can: a write that the disk has lost, a wrong bit in memory, and bugs.

use std::{
    collections::BTreeMap,
    ops::{Bound, ControlFlow},
    sync::Arc,
};

use bytes::Bytes;
use futures::{StreamExt, stream};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::sync::mpsc;
use watertable_core::{
    model::id::GroupId,
    partition::{Control, all_ranges},
};
use watertable_raft::{DigestRequest, OnDigest};
use watertable_storage::{self as storage, ItemsView};
use xxhash_rust::xxh3::Xxh3Default;

use crate::node::{
    Error, Node, Replica,
    routing::partition::{PartitionRequest, ReadFrom},
};

/// How many digests a node computes at once, and how many more may wait. Each node of the cluster asks for one at a time.
const DIGESTS_MAX: usize = 64;
/// How much is read in one step.
const STEP_BYTES: usize = 256 * 1024;
/// Each key counts for so many more bytes against the rate, because small items cost more time for each byte.
const KEY_COST_BYTES: usize = 64;
/// A digest goes on at the fast rate once the store has grown by this much.
const GROWTH_BYTES: u64 = 64 * 1024 * 1024;
/// An older entry is being replayed after a restart, and nobody waits for its digest; ms.
const AGE_MS_MAX: u64 = 600_000;

/// How far a replica is with a digest.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum DigestState {
    /// It has not applied the entry yet.
    Behind,
    Computing,
    Done(u128),
    /// It cannot read some of its items.
    Unreadable,
    /// It will not have this digest, for example because it was restarted.
    Missing,
}

/// For each group, the index of the last entry that asked for a digest, and the state of that digest.
type States = Arc<Mutex<BTreeMap<GroupId, (u64, DigestState)>>>;

/// The digests of a node's replicas.
pub(in crate::node) struct Digests {
    states: States,
    sender: mpsc::Sender<DigestRequest>,
    /// Until the task has started.
    receiver: Mutex<Option<mpsc::Receiver<DigestRequest>>>,
}

impl Default for Digests {
    fn default() -> Self {
        let (sender, receiver) = mpsc::channel(DIGESTS_MAX);
        Self { states: States::default(), sender, receiver: Mutex::new(Some(receiver)) }
    }
}

impl Digests {
    /// What the state machines call.
    pub(in crate::node) fn on_request(&self) -> OnDigest {
        let states = self.states.clone();
        let sender = self.sender.clone();
        Arc::new(move |request| {
            let DigestRequest { group, index, .. } = request;
            let mut states = states.lock();
            let state =
                if sender.try_send(request).is_ok() { DigestState::Computing } else { DigestState::Missing };
            states.insert(group, (index, state));
        })
    }

    fn state(&self, group: GroupId, index: u64) -> Option<DigestState> {
        self.states.lock().get(&group).filter(|(asked, _)| *asked == index).map(|(_, state)| *state)
    }

    fn finish(&self, group: GroupId, index: u64, result: DigestState) {
        if let Some((_, state)) = self.states.lock().get_mut(&group).filter(|(asked, _)| *asked == index) {
            *state = result;
        }
    }
}

/// Computes the digests that entries ask for, until the node stops.
pub(super) async fn run(node: Node) {
    let digests = &node.shared.scrubs.digests;
    let mut receiver = digests.receiver.lock().take().expect("one task computes the digests");
    let requests = stream::poll_fn(move |context| receiver.poll_recv(context));
    let node = &node;
    let serve = |request: DigestRequest| async move {
        let DigestRequest { group, index, .. } = request;
        digests.finish(group, index, compute(node, request).await);
        let catalog = node.catalog();
        digests.states.lock().retain(|other, _| *other == group || catalog.partitions.contains_key(other));
    };
    requests.for_each_concurrent(DIGESTS_MAX, serve).await;
}

async fn compute(node: &Node, request: DigestRequest) -> DigestState {
    let scrubs = &node.shared.scrubs;
    if request.now_ms + AGE_MS_MAX < node.now_ms() {
        return DigestState::Missing;
    }
    let bytes_at_start = node.items().size_bytes();
    let mut hasher = Box::new(Xxh3Default::new());
    for (first, end) in request.ranges {
        let mut from = Some(Bound::Included(first));
        while let Some(start) = from {
            if scrubs.digests.state(request.group, request.index).is_none() {
                return DigestState::Missing; // a later entry has asked for another digest
            }
            // The store reuses no space while the view is open.
            let grown_bytes = node.items().size_bytes().saturating_sub(bytes_at_start);
            let has_grown = grown_bytes > GROWTH_BYTES;
            if has_grown && node.log().free_bytes() < grown_bytes {
                return DigestState::Missing;
            }
            let view = request.view.clone();
            let end = end.clone();
            let step = node.environment().blocking(move || {
                let hashed = hash_some(&*view, start, end, &mut hasher);
                (hasher, hashed)
            });
            let Ok((returned, hashed)) = step.await else { return DigestState::Missing };
            hasher = returned;
            let (cost, last) = match hashed {
                Ok(hashed) => hashed,
                Err(storage::Error::Corrupt { .. }) => return DigestState::Unreadable,
                Err(_) => return DigestState::Missing,
            };
            from = last.map(Bound::Excluded);
            if cost > 0 {
                scrubs.throttle(request.is_urgent || has_grown).admit(cost).await;
            }
        }
    }
    DigestState::Done(hasher.digest128())
}

/// Hashes the first items of a range. Returns what they count against the rate, and the last key if there may be more.
fn hash_some(
    view: &dyn ItemsView,
    from: Bound<Bytes>,
    end: Option<Bytes>,
    hasher: &mut Xxh3Default,
) -> Result<(usize, Option<Bytes>), storage::Error> {
    let mut cost = 0;
    let mut last = None;
    let to = end.as_deref().map_or(Bound::Unbounded, Bound::Excluded);
    view.range(from.as_ref().map(|key| &key[..]), to, false, &mut |key, value| {
        for part in [key, value] {
            hasher.update(&(part.len() as u64).to_le_bytes());
            hasher.update(part);
        }
        cost += key.len() + value.len() + KEY_COST_BYTES;
        if cost < STEP_BYTES {
            return ControlFlow::Continue(());
        }
        last = Some(Bytes::copy_from_slice(key));
        ControlFlow::Break(())
    })?;
    Ok((cost, last))
}

/// Logs an entry that asks for digests. Responds with its index.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct AskForDigests {
    pub is_urgent: bool,
}

impl PartitionRequest for AskForDigests {
    const IS_READ: bool = false;

    async fn handle(self, node: &Node, replica: &Replica) -> Result<u64, Error> {
        node.ensure_leader(replica)?;
        replica.propose_control(Control::Digest { is_urgent: self.is_urgent }).await
    }
}

/// Reads how far a replica is with the digest that an entry has asked for.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct GetDigest {
    pub index: u64,
}

impl PartitionRequest for GetDigest {
    /// It is no load on the partition.
    const IS_READ: bool = false;

    fn read_from(&self) -> ReadFrom {
        ReadFrom::AnyReplica
    }

    async fn handle(self, node: &Node, replica: &Replica) -> Result<DigestState, Error> {
        // A replica publishes the entry's index a moment before it begins the digest.
        let otherwise =
            if replica.applied_index() <= self.index { DigestState::Behind } else { DigestState::Missing };
        Ok(node.shared.scrubs.digests.state(replica.group.id(), self.index).unwrap_or(otherwise))
    }
}

/// Tells a replica that its digest of an entry differs from the majority's. It then serves none of its items until it has fetched
/// them again.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Distrust {
    pub index: u64,
}

impl PartitionRequest for Distrust {
    const IS_READ: bool = false;

    fn read_from(&self) -> ReadFrom {
        ReadFrom::AnyReplica
    }

    async fn handle(self, node: &Node, replica: &Replica) -> Result<(), Error> {
        let group = replica.group.id();
        if !matches!(node.shared.scrubs.digests.state(group, self.index), Some(DigestState::Done(_))) {
            return Err(Error::unavailable("the replica has no such digest"));
        }
        tracing::error!(
            group = group.0,
            "this replica's items differ from the majority's: they are fetched again"
        );
        let items = node.items().clone();
        let ranges = all_ranges(replica.table, replica.range);
        let distrusted = node.environment().flushing(move || items.repair().distrust(&ranges)).await;
        let distrusted = distrusted.and_then(|result| result.map_err(std::io::Error::other));
        distrusted.map_err(|error| Error::unavailable(error.to_string()))
    }
}
