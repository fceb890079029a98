//! What a node does about data that it cannot read.
//!
//! ```text
//!   a read fails, or a scrub finds damage
//!        ├─► the request goes to another replica                        (`routing::partition`)
//!        ├─► the groups concerned are marked, and hand over leadership  (here, `controller::actions`)
//!        ├─► the status and the metrics say so                          (here, `core::health`)
//!        └─► the repair begins
//!              items: new files without the damage (`items`), then the missing items from other replicas (`refill`,
//!                     or `overlap` if those are damaged in the same range)
//!                     If some items have no good copy, the new files serve the other partitions meanwhile (see also `early_switch`).
//!              log:   the missing entries from other replicas (`entries`)
//!              a global index that no replica can repair is built again from its table (`indexes`)
//! ```
//!
//! The replicas keep running meanwhile. They vote and apply entries, for as long as the damaged files take writes.

mod counts;
mod early_switch;
pub(super) mod entries;
mod followers;
pub(super) mod indexes;
mod items;
pub(super) mod overlap;
mod quarantine;
pub(super) mod refill;
pub(super) mod starvation;
mod uncounted;

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use parking_lot::{Mutex, MutexGuard};
use serde::{Deserialize, Serialize};
use tokio::{sync::Notify, time::Instant};
use watertable_core::{
    catalog::Partition,
    health::RepairReport,
    model::id::{GroupId, NodeId},
    partition::{Space, Span, all_ranges},
};

use self::{followers::FollowerWatch, indexes::BlockedFeeds, starvation::Starvation};
use super::{Node, Replica, routing::broadcast::NodeRequest};

/// The pause before a repair that has failed is tried again.
const RETRY_PAUSE: Duration = Duration::from_secs(1);
/// A repair counts as stuck once so many attempts in a row have failed.
const FAILURES_MAX: u32 = 10;
/// How long another replica may take to send items or entries.
const FETCH_TIMEOUT: Duration = Duration::from_secs(10);

/// The state of a node's repairs.
#[derive(Default)]
pub(super) struct Repairs {
    state: Mutex<State>,
    items_due: Notify,
    log_due: Notify,
    indexes_due: Notify,
    starvation: Starvation,
}

#[derive(Default)]
struct State {
    /// How many attempts in a row have failed.
    item_failures: u32,
    log_failures: u32,
    /// How much free space the last attempt to copy the item store has lacked.
    missing_bytes: u64,
    /// The partitions for which the last attempt has not found all items, each with the number of such attempts in a row.
    lacking_items: BTreeMap<GroupId, u32>,
    /// Those of the partitions that lack only entries of local or vector indexes.
    lacking_only_indexes: BTreeSet<GroupId>,
    /// Why the last attempt to repair the item store has failed.
    item_failure: Option<String>,
    stuck_followers: BTreeSet<(GroupId, NodeId)>,
    /// The replicas that were offered a snapshot while the files were damaged, each with its applied index at that time.
    applied_at_offer: BTreeMap<GroupId, u64>,
    /// When the damaged files last kept a snapshot out, although their repair was stuck.
    snapshot_refused_at: Option<Instant>,
    blocked_feeds: BlockedFeeds,
}

impl State {
    fn on_items_repaired(&mut self) {
        self.item_failures = 0;
        self.item_failure = None;
        self.note_lacking_items(&BTreeSet::new());
    }

    /// Forgets what the damaged files have caused, because the store has replaced them.
    fn on_switch(&mut self) {
        self.applied_at_offer.clear();
        self.snapshot_refused_at = None;
    }

    /// Takes the spaces of partitions in which an attempt has not found all items.
    fn note_lacking_items(&mut self, spaces: &BTreeSet<(GroupId, Space)>) {
        let groups: BTreeSet<GroupId> = spaces.iter().map(|(group, _)| *group).collect();
        self.lacking_only_indexes = groups.clone();
        for (group, space) in spaces {
            if !matches!(space, Space::Local(_) | Space::Vectors(_)) {
                self.lacking_only_indexes.remove(group);
            }
        }
        let attempts = |group| self.lacking_items.get(&group).map_or(1, |earlier| earlier.saturating_add(1));
        self.lacking_items = groups.into_iter().map(|group| (group, attempts(group))).collect();
    }

    /// Single attempts also fail for a partition that has lost nothing, for example while the store is busy.
    fn lastingly_lacking_items(&self) -> BTreeSet<GroupId> {
        let lasting = self.lacking_items.iter().filter(|(_, attempts)| **attempts >= FAILURES_MAX);
        lasting.map(|(group, _)| *group).collect()
    }
}

impl Repairs {
    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock()
    }
}

/// What the node reports about its repairs.
pub(super) fn report(node: &Node) -> RepairReport {
    let is_log_damaged = node.log().is_damaged();
    let has_others = node.catalog().nodes.len() > 1;
    let lost_groups = node.log().lost_votes().into_iter().map(|(group, _)| group);
    let lost_ends = lost_groups.filter(|group| node.log().lost_end(*group).is_some()).collect();
    let with_hidden_calls = node.replicas_where(|replica| replica.calls.are_some_hidden());
    let is_starved = node.shared.repairs.starvation.explains_full_log();
    let lacking_entries = node.log().damaged_groups();
    let state = node.shared.repairs.state();
    RepairReport {
        lacking_items: state.lastingly_lacking_items(),
        lacking_only_indexes: state.lacking_only_indexes.clone(),
        item_failure: state.item_failure.clone(),
        is_starved,
        lacking_entries,
        blocked_feeds: state.blocked_feeds.current(),
        hidden_calls: with_hidden_calls.iter().map(|replica| replica.group.id()).collect(),
        missing_bytes: state.missing_bytes,
        lost_ends,
        is_repairing_items: has_others && state.item_failures < FAILURES_MAX,
        is_log_damaged,
        is_log_repair_stuck: state.log_failures >= FAILURES_MAX,
        stuck_followers: state.stuck_followers.clone(),
    }
}

/// Whether a repair has failed so often that no replica seems to have the damaged data.
pub(crate) fn is_repair_stuck(node: &Node) -> bool {
    let state = node.shared.repairs.state();
    state.item_failures.max(state.log_failures) >= FAILURES_MAX
}

/// Whether the item store has damaged files that a snapshot of a partition must not meet.
///
/// Replacing items reads them. If that met the damage, the node would stop after every start. So snapshots wait for the repair. If
/// the repair is stuck, partitions that are clear of the damage wait no longer, because they would otherwise lose this replica for good.
/// For the other partitions, the store then tries an `early_switch`.
pub(super) async fn is_damage_in_the_way(node: &Node, group: GroupId) -> bool {
    if !node.items().repair().has_damaged_files() {
        return false;
    }
    if let Some(replica) = node.replica(group) {
        node.shared.repairs.state().applied_at_offer.insert(group, replica.applied_index());
    }
    let catalog = node.catalog();
    let Some(partition) = catalog.partitions.get(&group).filter(|_| is_item_repair_stuck(node)) else {
        return true;
    };
    let ranges = all_ranges(partition.table, partition.range);
    // In redb, one failed read also fails the operations beside it. So no partition is clear of the damage.
    let is_clear = !node.is_encrypted()
        && items::on_store(node, move |store| Ok(store.can_replace(&ranges))).await == Ok(true);
    if !is_clear {
        node.shared.repairs.state().snapshot_refused_at = Some(Instant::now());
    }
    !is_clear
}

/// Whether a replica was offered a snapshot, and has applied nothing since.
fn needs_snapshot(node: &Node, replica: &Replica) -> bool {
    let applied_at_offer = node.shared.repairs.state().applied_at_offer.get(&replica.group.id()).copied();
    applied_at_offer == Some(replica.applied_index())
}

fn is_item_repair_stuck(node: &Node) -> bool {
    node.shared.repairs.state().item_failures >= FAILURES_MAX
}

/// Starts the tasks that look for damage and repair it.
pub(super) fn start(node: &Node, interval: Duration) {
    node.spawn("damage", watch(node.clone(), interval));
    node.spawn("item repair", items::run(node.clone()));
    node.spawn("log repair", entries::run(node.clone()));
    node.spawn("index repair", indexes::run(node.clone()));
}

/// Has the leaders of sleeping groups contact their followers, which have something to tell or to get.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct WakeGroups(Vec<GroupId>);

impl NodeRequest for WakeGroups {
    fn handle(self, node: &Node) {
        for replica in self.0.into_iter().filter_map(|group| node.replica(group)) {
            replica.group.wake();
        }
    }
}

fn wake_everywhere(node: &Node, groups: Vec<GroupId>) {
    let sender = node.clone();
    if !groups.is_empty() {
        node.spawn("wake", async move { drop(sender.broadcast(WakeGroups(groups)).await) });
    }
}

async fn watch(node: Node, interval: Duration) {
    let mut ticks = tokio::time::interval(interval);
    ticks.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    let mut followers = FollowerWatch::default();
    let mut has_marks = false;
    loop {
        ticks.tick().await;
        let repairs = &node.shared.repairs;
        let is_store_damaged = node.items().is_damaged();
        if is_store_damaged || node.items().repair().has_replaced_files() {
            repairs.items_due.notify_one();
        }
        let is_log_suspect = !node.log().suspect_segments().is_empty();
        if is_log_suspect {
            repairs.log_due.notify_one();
        }
        if is_repair_stuck(&node) {
            repairs.indexes_due.notify_one();
        }
        if has_marks || is_store_damaged || is_log_suspect {
            has_marks = mark_damaged_groups(&node);
        }
        let awake = node.replicas_where(|replica| !replica.group.is_asleep() && replica.is_serving());
        let led = awake.iter().filter(|replica| !replica.group.is_sending_snapshot());
        let statuses = led.map(|replica| (replica.group.id(), replica.group.status()));
        let stuck = followers.check(statuses, |other| node.is_alive(other), Instant::now());
        repairs.state().stuck_followers = stuck;
        attend_to_log_end(&node).await;
    }
}

/// Tells each running replica whether it has unreadable data. Returns whether any has.
fn mark_damaged_groups(node: &Node) -> bool {
    let in_log = node.log().damaged_groups();
    let unreadable = node.items().repair().unreadable();
    let catalog = node.catalog();
    let mut has_marks = false;
    let mut changed = Vec::new();
    for replica in node.replicas() {
        let group = replica.group.id();
        let partition = catalog.partitions.get(&group).filter(|_| !replica.state.borrow().is_hollow);
        let is_damaged = in_log.contains(&group)
            || partition.is_some_and(|partition| !parts_in(partition, &unreadable).is_empty());
        has_marks |= is_damaged;
        if replica.group.set_damaged(is_damaged) {
            changed.push(group);
        }
    }
    // A leader learns of the change only from an answer to its heartbeats.
    wake_everywhere(node, changed);
    has_marks
}

/// The parts of some ranges of stored keys that belong to a partition.
pub(crate) fn parts_in(partition: &Partition, ranges: &[Span]) -> Vec<Span> {
    if ranges.is_empty() {
        return Vec::new();
    }
    let own = all_ranges(partition.table, partition.range);
    ranges.iter().flat_map(|range| own.iter().filter_map(|own| intersection(own, range))).collect()
}

pub(super) fn intersection((from, to): &Span, (other_from, other_to): &Span) -> Option<Span> {
    let from = from.max(other_from);
    let to = to.iter().chain(other_to).min();
    to.is_none_or(|to| from < to).then(|| (from.clone(), to.cloned()))
}

/// Records how far the log is synced. Also has the groups that lost their last entries get those again.
async fn attend_to_log_end(node: &Node) {
    let log = node.log().clone();
    let catalog = node.catalog();
    let is_kept = |group: &GroupId| {
        let is_listed = catalog.partitions.get(group).is_some_and(|partition| partition.lists(node.id()));
        *group == GroupId::CATALOG || is_listed || !node.is_ready()
    };
    let lost = log.lost_votes().into_iter().map(|(group, _)| group);
    let (lacking, restored): (Vec<_>, Vec<_>) =
        lost.partition(|group| log.lost_end(*group).is_some() && is_kept(group));
    wake_everywhere(node, lacking);
    if restored.is_empty() && !log.is_witness_due() {
        return;
    }
    if !restored.is_empty() {
        // The log's state includes entries that are not durable yet.
        let (sender, synced) = tokio::sync::oneshot::channel();
        log.sync(Box::new(move |result| drop(sender.send(result))));
        if !matches!(synced.await, Ok(Ok(()))) {
            return;
        }
    }
    let stored = node.environment().blocking(move || {
        log.store_witness()?;
        if restored.is_empty() { Ok(()) } else { log.forget_losses(&restored) }
    });
    if let Err(error) = stored.await.flatten() {
        tracing::debug!(%error, "could not record how far the log is synced");
    }
}

/// The other nodes that have a partition's data, and are up.
pub(super) fn donors(node: &Node, group: GroupId) -> Vec<NodeId> {
    let catalog = node.catalog();
    let holders = match catalog.partitions.get(&group) {
        Some(partition) => partition.holders().to_vec(),
        None if group == GroupId::CATALOG => catalog.nodes.keys().copied().collect(),
        None => Vec::new(),
    };
    holders.into_iter().filter(|holder| *holder != node.id() && node.is_up(*holder)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_partition_is_named_only_after_many_failed_attempts_in_a_row() {
        let mut state = State::default();
        for attempt in 0..FAILURES_MAX {
            assert_eq!(state.lastingly_lacking_items(), BTreeSet::new());
            let is_busy = attempt != 3;
            let groups = [GroupId(1)].into_iter().chain(is_busy.then_some(GroupId(2)));
            state.note_lacking_items(&groups.map(|group| (group, Space::Items)).collect());
        }
        assert_eq!(state.lastingly_lacking_items(), [GroupId(1)].into());
    }

    #[test]
    fn ranges_that_only_touch_have_nothing_in_common() {
        let span =
            |from: &'static str, to: Option<&'static str>| -> Span { (from.into(), to.map(Into::into)) };
        assert_eq!(intersection(&span("a", Some("m")), &span("c", None)), Some(span("c", Some("m"))));
        assert_eq!(intersection(&span("a", None), &span("c", None)), Some(span("c", None)));
        assert_eq!(intersection(&span("a", Some("c")), &span("c", None)), None);
    }
}
