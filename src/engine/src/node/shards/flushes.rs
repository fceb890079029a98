//! A log is cut only where its items are flushed. Cuts wait for the store's own flushes: small ones would make it rewrite its
//! tables again and again.

use std::{
    collections::BTreeMap,
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use tokio::time::Instant;
use watertable_core::model::id::GroupId;
use watertable_raft::{PartitionState, read_flushed_state};

use super::trimmer::log_retention_ms;
use crate::node::{Node, Replica};

/// A cut forces a flush once it has waited this long, or while the log has grown by this much. Writes to few keys never fill
/// the store's memory.
const WAIT_MAX: Duration = Duration::from_secs(30 * 60);
const WAIT_BYTES_MAX: u64 = 256 << 20;

/// A replica, and the last entry to remove from its log.
type Cut = (Arc<Replica>, u64);

/// The cuts that wait for a flush.
#[derive(Default)]
pub(super) struct Flushes(BTreeMap<GroupId, Wait>);

#[derive(Clone, Copy)]
struct Wait {
    /// The horizon that is flushed.
    flushed: Option<u64>,
    /// The time, and the bytes written to the log, when that was first found too low.
    since: Instant,
    log_bytes: u64,
}

impl Flushes {
    /// The cuts that can be made now, each as far as it can. Flushes the store if one must not wait.
    pub(super) async fn permit(&mut self, node: &Node, cuts: Vec<Cut>) -> Vec<Cut> {
        let waits = std::mem::take(&mut self.0);
        if cuts.is_empty() {
            return cuts;
        }
        if let Some(flushed) = self.without_flush(node, &cuts, &waits).await {
            return flushed;
        }
        let items = node.shared.items.clone();
        match node.shared.environment.blocking(move || items.flush()).await {
            Ok(Ok(())) => return cuts,
            Ok(Err(error)) => tracing::warn!(%error, "items were not flushed: logs are kept"),
            Err(error) => tracing::warn!(%error, "items were not flushed: logs are kept"),
        }
        Vec::new()
    }

    /// `None`: a flush is due.
    async fn without_flush(
        &mut self,
        node: &Node,
        cuts: &[Cut],
        waits: &BTreeMap<GroupId, Wait>,
    ) -> Option<Vec<Cut>> {
        let (items, groups) =
            (node.shared.items.clone(), Vec::from_iter(cuts.iter().map(|(it, _)| it.group.id())));
        let read = move || groups.into_iter().map(|group| read_flushed_state(&*items, group)).collect();
        let states: Option<Vec<_>> = node.shared.environment.blocking(read).await.ok()?;
        let (log_bytes, mut permitted) = (node.metrics().log_bytes.load(Ordering::Relaxed), Vec::new());
        for ((replica, index), state) in cuts.iter().zip(states?) {
            let (group, flushed) = (replica.group.id(), state.cut_index());
            if flushed < Some(*index) {
                let begun = waits.get(&group).copied().filter(|wait| wait.flushed == flushed);
                let wait = begun.unwrap_or(Wait { flushed, since: Instant::now(), log_bytes });
                if wait.since.elapsed() >= patience(node, replica, &state)
                    || log_bytes - wait.log_bytes >= WAIT_BYTES_MAX
                {
                    return None;
                }
                self.0.insert(group, wait);
            }
            let floor = node.shared.log.state(group).and_then(|log| log.floor).map(|floor| floor.index);
            permitted.extend(
                flushed.filter(|_| flushed > floor).map(|flushed| (replica.clone(), flushed.min(*index))),
            );
        }
        Some(permitted)
    }
}

/// How long the cut of a replica's log may wait.
fn patience(node: &Node, replica: &Replica, flushed: &PartitionState) -> Duration {
    let state = replica.state.borrow().clone();
    let shards = |state: &PartitionState| (state.newest_stream_ms, state.shards.len());
    let may_be_discarded = shards(&state) != shards(flushed);
    let may_rest = state.is_split()
        || node.catalog().tables.get(&replica.table).is_none_or(|it| it.deleted_ms.is_some());
    if node.shared.log.is_full() || may_be_discarded || may_rest {
        Duration::ZERO
    } else if state.shards.is_empty() {
        WAIT_MAX
    } else {
        WAIT_MAX.min(Duration::from_millis(log_retention_ms(node, replica) / 2))
    }
}
