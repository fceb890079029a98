//! A log is cut only where its items are flushed. Cuts wait for the store's own flushes: small ones would make it rewrite its
//! tables again and again.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use tokio::time::Instant;
use watertable_core::model::id::GroupId;
use watertable_raft::{PartitionState, read_flushed_state};

use crate::node::{Node, Replica};

/// A cut forces a flush once the log has grown by this much. Deletions with old images fill the log, but not the store.
const WAIT_BYTES_MAX: u64 = 256 << 20;

/// The removal of the oldest entries of a replica's log.
#[derive(Clone)]
pub(super) struct Cut {
    pub replica: Arc<Replica>,
    /// The last entry to remove.
    pub index: u64,
    /// How long the log is kept.
    pub retention: Duration,
}

/// What decides about a cut.
struct CutView {
    group: GroupId,
    index: u64,
    /// Where the log is cut already.
    floor: Option<u64>,
    /// How far it can be cut without a flush.
    limit: Option<u64>,
    /// How long the rest may wait.
    timeout: Duration,
}

/// The cuts that wait for a flush.
#[derive(Default)]
pub(super) struct Flushes {
    waits: BTreeMap<GroupId, Wait>,
    /// Since when the store's work in the background has been failing.
    troubled_since: Option<Instant>,
    /// When a cut last asked for a flush.
    forced_at: Option<Instant>,
}

#[derive(Clone, Copy)]
struct Wait {
    /// How far the log could be cut when the wait began.
    limit: Option<u64>,
    since: Instant,
    /// The bytes written to the log until then.
    log_bytes: u64,
}

impl Wait {
    fn is_over(&self, timeout: Duration, log_bytes: u64) -> bool {
        self.since.elapsed() >= timeout || log_bytes - self.log_bytes >= WAIT_BYTES_MAX
    }
}

impl Flushes {
    /// The cuts that can be made now, each as far as it can. Flushes the store if one must not wait.
    pub(super) async fn permit(&mut self, node: &Node, cuts: Vec<Cut>) -> Vec<Cut> {
        if let Some(permitted) = self.without_flush(node, &cuts).await {
            return permitted;
        }
        let items = node.shared.items.clone();
        match node.shared.environment.flushing(move || items.flush()).await {
            Ok(Ok(())) => return cuts,
            Ok(Err(error)) => tracing::warn!(%error, "items were not flushed: logs are kept"),
            Err(error) => tracing::warn!(%error, "items were not flushed: logs are kept"),
        }
        Vec::new()
    }

    /// `None`: a flush is due.
    async fn without_flush(&mut self, node: &Node, cuts: &[Cut]) -> Option<Vec<Cut>> {
        let states = flushed_states(node, cuts).await?;
        let pause = self.pause(node.items().trouble().is_some());
        let views = cuts.iter().zip(states).map(|(cut, flushed)| {
            let group = cut.replica.group.id();
            CutView {
                group,
                index: cut.index,
                floor: node.shared.log.state(group).and_then(|log| log.floor).map(|floor| floor.index),
                limit: cut_limit(&flushed),
                timeout: timeout(node, cut, &flushed, pause),
            }
        });
        let indexes = self.decide(views, node.metrics().log_bytes())?;
        Some(
            cuts.iter()
                .zip(indexes)
                .filter_map(|(cut, index)| Some(Cut { index: index?, ..cut.clone() }))
                .collect(),
        )
    }

    /// The least wait of a cut: without end during the pause after a forced flush, and otherwise none. A store that cannot merge
    /// takes only so many flushes, which are needed for deleting tables. So the pause grows with the trouble: a day of it has
    /// about 50 flushes, and a year 80.
    ///
    /// While merges fail, forced flushes are spaced by a fifth of the time since the first failure.
    fn pause(&mut self, is_troubled: bool) -> Duration {
        self.troubled_since = is_troubled.then(|| self.troubled_since.unwrap_or_else(Instant::now));
        match self.troubled_since.zip(self.forced_at) {
            Some((troubled, forced)) if forced.elapsed() < troubled.elapsed() / 5 => Duration::MAX,
            _ => Duration::ZERO,
        }
    }

    /// Where each log is cut now, if at all. `None`: a flush is due. The waits then stay as they are, in case it fails.
    fn decide(
        &mut self,
        cuts: impl IntoIterator<Item = CutView>,
        log_bytes: u64,
    ) -> Option<Vec<Option<u64>>> {
        let mut waits = BTreeMap::new();
        let mut indexes = Vec::new();
        for CutView { group, index, floor, limit, timeout } in cuts {
            if limit < Some(index) {
                let begun = self.waits.get(&group).copied().filter(|wait| wait.limit == limit);
                let wait = begun.unwrap_or(Wait { limit, since: Instant::now(), log_bytes });
                if wait.is_over(timeout, log_bytes) {
                    self.forced_at = Some(Instant::now());
                    return None;
                }
                waits.insert(group, wait);
            }
            indexes.push(limit.min(Some(index)).filter(|index| Some(*index) > floor));
        }
        self.waits = waits;
        Some(indexes)
    }
}

/// The state that each replica would have after a loss of power; `None`: that of one is unknown.
async fn flushed_states(node: &Node, cuts: &[Cut]) -> Option<Vec<PartitionState>> {
    if cuts.is_empty() {
        return Some(Vec::new());
    }
    let items = node.shared.items.clone();
    let groups: Vec<_> = cuts.iter().map(|cut| cut.replica.group.id()).collect();
    let read = move || groups.into_iter().map(|group| read_flushed_state(&*items, group)).collect();
    node.shared.environment.blocking(read).await.ok()?
}

/// The last entry that a replica with this state can do without. After a snapshot it has the sender's horizon, but still has to
/// apply the log from the sender's floor on.
fn cut_limit(state: &PartitionState) -> Option<u64> {
    state.cut_index().min(state.applied.map(|applied| applied.index))
}

/// How long a cut may wait for a flush before it forces one.
///
/// Usually that is the store's flush delay (30 minutes; none with sled). It is less if half the stream's retention is, or if
/// `--erase-within` is short.
/// A cut does not wait if a stream may have been discarded. It waits only for `pause` on a full disk or one that sheds a backlog, for a deleted table
/// or a split partition, and for the first cut of an encrypted log.
fn timeout(node: &Node, cut: &Cut, flushed: &PartitionState, pause: Duration) -> Duration {
    let state = cut.replica.state.borrow().clone();
    let shards = |state: &PartitionState| (state.newest_stream_ms, state.shards.len());
    let may_be_discarded = shards(&state) != shards(flushed);
    let may_rest = state.is_split()
        || node.catalog().tables.get(&cut.replica.table).is_none_or(|table| table.deleted_ms.is_some());
    // Learners may wait for the first cut.
    let is_awaited = node.is_encrypted() && cut_limit(flushed).is_none();
    let was_shed =
        node.catalog().tables.get(&cut.replica.table).is_some_and(|table| table.backlog.since_ms > 0);
    let is_shedding = was_shed && super::backlog::room_bytes(node) == 0;
    let delay = node.items().flush_delay().min(node.shared.erase_within.flush_wait());
    if may_be_discarded {
        Duration::ZERO
    } else if node.shared.log.is_full() || is_shedding || may_rest || is_awaited {
        pause
    } else if state.shards.is_empty() {
        pause.max(delay)
    } else {
        pause.max(delay.min(cut.retention / 2))
    }
}

#[cfg(test)]
mod tests {
    use watertable_core::model::id::Position;

    use super::*;

    #[test]
    fn a_log_keeps_what_is_not_applied_after_a_snapshot() {
        let limit = |applied: Option<u64>| {
            let applied = applied.map(|index| Position::new(1, index));
            cut_limit(&PartitionState { applied, trimmed: Some(50), ..PartitionState::default() })
        };
        assert_eq!([Some(90), Some(20), None].map(limit), [Some(50), Some(20), None]);
    }

    const TIMEOUT: Duration = Duration::from_secs(60);

    /// Decides about a cut at 50, of a log that is cut at 10.
    fn decide(flushes: &mut Flushes, limit: Option<u64>, log_bytes: u64) -> Option<Option<u64>> {
        let cut = CutView { group: GroupId(1), index: 50, floor: Some(10), limit, timeout: TIMEOUT };
        flushes.decide([cut], log_bytes).map(|indexes| indexes[0])
    }

    #[tokio::test(start_paused = true)]
    async fn a_log_is_cut_only_as_far_as_its_items_are_flushed() {
        let cuts =
            [None, Some(10), Some(20), Some(90)].map(|limit| decide(&mut Flushes::default(), limit, 0));
        assert_eq!(cuts, [None, None, Some(20), Some(50)].map(Some));
    }

    #[tokio::test(start_paused = true)]
    async fn a_day_of_trouble_has_few_flushes() {
        let mut flushes = Flushes::default();
        let mut count = 0;
        let mut limit = 10;
        for _ in 0..24 * 60 {
            let timeout = flushes.pause(true);
            let cut =
                CutView { group: GroupId(1), index: u64::MAX, floor: None, limit: Some(limit), timeout };
            if flushes.decide([cut], 0).is_none() {
                count += 1;
                limit += 1;
            }
            tokio::time::advance(Duration::from_secs(60)).await;
        }
        assert!((10..50).contains(&count), "{count}");
        assert_eq!(flushes.pause(false), Duration::ZERO);
    }

    #[tokio::test(start_paused = true)]
    async fn the_first_cut_after_hours_of_trouble_does_not_wait() {
        let mut flushes = Flushes::default();
        for _ in 0..2 {
            let timeout = flushes.pause(true);
            let cut = CutView { group: GroupId(1), index: 50, floor: None, limit: Some(10), timeout };
            assert_eq!(flushes.decide([cut], 0), None);
            tokio::time::advance(Duration::from_hours(8)).await;
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_wait_ends_with_its_timeout_or_with_much_log_and_begins_anew_after_a_flush() {
        let mut flushes = Flushes::default();
        assert_eq!(decide(&mut flushes, Some(10), 7), Some(None));
        assert_eq!(decide(&mut flushes, Some(10), WAIT_BYTES_MAX), Some(None));
        assert_eq!(decide(&mut flushes, Some(10), WAIT_BYTES_MAX + 7), None);
        tokio::time::advance(TIMEOUT).await;
        assert_eq!(decide(&mut flushes, Some(10), 7), None);
        assert_eq!(decide(&mut flushes, Some(20), 7), Some(Some(20)));
    }
}
