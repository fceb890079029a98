//! Retention: leaders move the trim horizon with an entry in the log; every node then cuts its logs there (`cuts`).
//!
//! A log without a stream is kept only for replicas that fall behind for a moment, and for repeated calls
//! ([`NO_STREAM_RETENTION_MS`]). A log with a stream is kept for the table's retention, and a little longer if the table has
//! triggers, which may have to give up records. The horizon is replicated, so all replicas agree on it. A node cuts its
//! log at the horizon once its item store has flushed that (`flushes`).
//!
//! Indexes, splits and the archive hold the horizon back ([`HOLDS`]). So do triggers and consumers, but only for themselves
//! (`holds`): the records that they keep *expire* for all other readers, by another entry in the log. The log of a stream that reaches back into the
//! archive is cut without moving the horizon (`offload`). The child of a split is trimmed only after its parent, so that
//! the records of a key go oldest first.
//!
//! All groups without a stream share their segments, so a few entries of a quiet one can keep gigabytes of the others on
//! the disk. Such a log is trimmed as soon as it pins old segments, and so is the catalog's, by each node for itself.
//! It is also trimmed once its changes are old, so that they are erased (`erasure`).
//!
//! While the clock of this machine has jumped and may be right (`time`), horizons do not move. Nor do those of streams
//! while this node cannot tell whether their retention was raised ([`CatalogCheck`]).

use std::{collections::BTreeMap, io, ops::RangeInclusive, time::Duration};

use futures::{FutureExt, StreamExt};
use tokio::{
    sync::OnceCell,
    time::{Instant, timeout},
};
use watertable_core::{
    catalog::{BacklogLimit, Stream},
    model::{
        format,
        id::GroupId,
        limits::{RETENTION_MS, TRIM_DELAY_MS_MAX},
    },
    partition::{
        Control, ExpiredRecords, RecentCalls,
        entry::{self, Body, Entry},
    },
    stream::{CLOCK_OFFSET_MS_MAX, LogSamples, cutoff, last_before},
};
use watertable_log::Log;
use watertable_raft::PartitionState;

use super::{
    cuts::{Followers, cut},
    flushes::Flushes,
    holds::Holds,
    offload::{self, offload},
    reader::time_of,
};
use crate::node::{Node, erasure::holds_data, replica::handle::Replica};

/// Pause between two rounds over all groups.
const TICK: Duration = Duration::from_secs(1);
/// How long to wait for a group to log its new horizon.
const PROPOSAL_TIMEOUT: Duration = Duration::from_secs(2);
/// How long to wait for the catalog's leader to confirm this node's copy.
const CATALOG_TIMEOUT: Duration = Duration::from_secs(3);
/// How many horizons are moved at once.
const MOVES_MAX: usize = 16;
/// How long a log without a stream is kept, milliseconds.
const NO_STREAM_RETENTION_MS: u64 = RecentCalls::RETENTION_MS;
/// A log without a stream is trimmed by at least this many entries, unless it pins segments: the trim is an entry itself.
const NO_STREAM_ENTRIES_MIN: u64 = 64;
/// How many entries without changes (new leaders, progress of readers) are searched for the last change. If there are
/// more, they are trimmed although they hold no records.
pub(super) const OTHER_ENTRIES_MAX: u64 = 16 * 1024;
/// How many entries are read at once to find the last change.
const ENTRIES_PER_READ: u64 = 16;
/// How many bytes of a log are searched for its oldest record.
const OLDEST_BYTES: usize = 65_536;
/// How much longer a log with triggers is kept, as a part (1/20) of its retention: more than an hour for a day.
const TRIGGER_GRACE_DIVISOR: u64 = 20;
/// The most that it is kept longer. The other half of the time until records must be gone is for the trimming.
const TRIGGER_GRACE_MS_MAX: u64 = TRIM_DELAY_MS_MAX / 2;
/// The longest time between two checks of a group, milliseconds.
const CHECK_INTERVAL_MS_MAX: u64 = 300_000;
/// How soon a check is repeated that has failed. A disk with some bad reads must not make each trim wait for minutes.
const RETRY_DELAY: Duration = Duration::from_secs(10);
/// How long a replica rests at most while some of its records are in the archive, milliseconds. Only it can trim them.
const OFFLOADED_REST_MS_MAX: u64 = TRIM_DELAY_MS_MAX / 4;

/// Returns the last entry that a reader no longer needs in a partition led here; `None`: unknown, so nothing is trimmed.
type Hold = fn(&Node, &Replica) -> Option<u64>;

/// The holds on trimming that keep records for all readers.
const HOLDS: &[Hold] = &[Node::index_hold, Node::archive_hold, split_hold];

/// Until a split is complete, a replica that lags must get the seal by the log: a snapshot would have no items for the children.
fn split_hold(node: &Node, replica: &Replica) -> Option<u64> {
    let is_complete =
        || node.catalog().partitions.get(&replica.group.id()).is_some_and(|it| it.is_split_complete());
    (replica.state.borrow().sealed.is_none() || is_complete()).then_some(u64::MAX)
}

/// Trims until the node stops.
pub(crate) async fn run(node: Node) {
    let mut checks = Checks::default();
    let mut quiet_checks = Checks::default();
    let quiet_age_ms = node.shared.erase_within.quiet_log_age().as_millis() as u64;
    let mut ahead: BTreeMap<GroupId, LogSamples> = BTreeMap::new();
    let mut backlog_limits: BTreeMap<GroupId, BacklogLimit> = BTreeMap::new();
    let mut followers = Followers::default();
    let mut flushes = Flushes::default();
    let mut warned = false;
    loop {
        tokio::time::sleep(TICK).await;
        let offset_ms = clock_offset_ms_max(&node);
        let (replicas, in_doubt) = (node.replicas(), node.shared.clock.is_in_doubt());
        let runs = |group: &GroupId| node.running_replica(*group).is_some();
        ahead.retain(|group, _| runs(group));
        backlog_limits.retain(|group, _| runs(group));
        checks.retain(runs);
        quiet_checks.retain(runs);
        followers.retain(runs);
        let mut moves = Vec::new();
        for replica in &replicas {
            let group = replica.group.id();
            replica.calls.lock().forget(node.now_ms());
            let seen = watch(&node, replica, &mut ahead);
            if in_doubt || !replica.is_serving() {
                continue;
            }
            let limit =
                node.catalog().tables.get(&replica.table).map(|table| table.backlog).unwrap_or_default();
            if backlog_limits.insert(group, limit) != Some(limit) {
                checks.forget(group); // a disk may be waiting for the room
            }
            let discarded = discarded(&node, replica);
            let retention_ms = log_retention_ms(&node, replica);
            let offloads = discarded.is_none() && has_long_stream(&node, replica);
            if (!offloads && waits_for_parent(&node, replica))
                || !(checks.begin(group, retention_ms) || discarded.is_some())
            {
                continue;
            }
            match cutoff(node.certain_ms(), retention_ms, offset_ms) {
                Some(cutoff_ms) => {
                    warned = false;
                    // Looking for old changes in a quiet log reads that log, so it is done less often.
                    let quiet_before_ms = quiet_checks
                        .begin(group, quiet_age_ms)
                        .then(|| cutoff_ms.saturating_sub(quiet_age_ms.saturating_sub(retention_ms)));
                    let up_to = seen.max(discarded);
                    moves.push((
                        replica,
                        Cutoff { before_ms: cutoff_ms, quiet_before_ms, retention_ms, up_to, offloads },
                    ));
                }
                None if !warned => {
                    warned = true;
                    tracing::warn!(
                        offset_ms,
                        "clocks are too far apart: nothing is trimmed until they agree"
                    );
                }
                None => {}
            }
        }
        let check = CatalogCheck::default();
        let attempts = moves.into_iter().map(|(replica, old)| {
            move_horizon(&node, replica, old, &check).map(|attempt| (replica.group.id(), attempt))
        });
        let attempts = futures::stream::iter(attempts.collect::<Vec<_>>()).buffer_unordered(MOVES_MAX);
        for (group, attempt) in attempts.collect::<Vec<_>>().await {
            if attempt == Attempt::Failed {
                checks.retry_soon(group);
            }
        }
        cut(&node, &mut followers, &mut flushes).await;
        cut_catalog(&node).await;
    }
}

/// Brings this node's copy of the catalog up to date, once for all trims of a round. A node that leads a partition may not have
/// heard from the catalog for long, and would trim by a retention that was raised since.
#[derive(Default)]
pub(super) struct CatalogCheck(OnceCell<bool>);

impl CatalogCheck {
    /// Whether the copy has all that was acknowledged before the first call.
    pub(super) async fn is_current(&self, node: &Node) -> bool {
        let catch_up = async || {
            let is_current = matches!(timeout(CATALOG_TIMEOUT, node.catch_up()).await, Ok(Ok(())));
            if !is_current {
                tracing::warn!("streams are not trimmed until the catalog's leader responds");
            }
            is_current
        };
        *self.0.get_or_init(catch_up).await
    }
}

/// When each group is checked next, and for which retention it was last checked.
#[derive(Default)]
pub(super) struct Checks(BTreeMap<GroupId, (Instant, u64)>);

impl Checks {
    /// Whether a group is to be checked now: its time has come, or its retention has changed. It then counts as checked.
    pub(super) fn begin(&mut self, group: GroupId, retention_ms: u64) -> bool {
        let interval = Duration::from_millis(check_interval_ms(retention_ms));
        let is_due = self
            .0
            .get(&group)
            .is_none_or(|(next, for_ms)| *for_ms != retention_ms || *next <= Instant::now());
        if is_due {
            self.0.insert(group, (Instant::now() + interval, retention_ms));
        }
        is_due
    }

    /// Has a group checked at once.
    fn forget(&mut self, group: GroupId) {
        self.0.remove(&group);
    }

    /// Has a check repeated after [`RETRY_DELAY`] at the latest.
    fn retry_soon(&mut self, group: GroupId) {
        if let Some((next, _)) = self.0.get_mut(&group) {
            *next = (*next).min(Instant::now() + RETRY_DELAY);
        }
    }

    pub(super) fn retain(&mut self, keeps: impl Fn(&GroupId) -> bool) {
        self.0.retain(|group, _| keeps(group));
    }
}

/// Whether older records of a replica's keys are still kept in an ancestor of its partition.
pub(super) fn waits_for_parent(node: &Node, replica: &Replica) -> bool {
    node.catalog().tables.get(&replica.table).is_some_and(|table| table.has_older_records(replica.group.id()))
}

/// Cuts the catalog's log if it pins segments. A node that lacks those entries gets the whole catalog, which is small.
async fn cut_catalog(node: &Node) {
    let log = &node.shared.log;
    if let Some(state) = log.state(GroupId::CATALOG)
        && let Some(index) = log.pinning(GroupId::CATALOG, state.first_index)
    {
        node.shared.catalog_group.trim_log(index).await;
    }
}

/// Watches a log whose timestamps are in the future; returns the last index seen long enough ago to be trimmed.
fn watch(node: &Node, replica: &Replica, ahead: &mut BTreeMap<GroupId, LogSamples>) -> Option<u64> {
    let (stamped_ms, applied) = {
        let published = replica.state.borrow();
        (published.now_ms, published.applied?.index)
    };
    let group = replica.group.id();
    if stamped_ms <= node.now_ms() + CLOCK_OFFSET_MS_MAX {
        ahead.remove(&group);
        return None;
    }
    let monotonic_ms = (node.shared.environment.monotonic)();
    ahead.entry(group).or_default().sample(monotonic_ms, applied, log_retention_ms(node, replica))
}

/// The largest offset between the clocks of this node and another, milliseconds. For a node not measured since this one
/// started, the largest tolerated offset counts: even a node that is gone has stamped entries.
fn clock_offset_ms_max(node: &Node) -> u64 {
    let (catalog, peers) = (node.catalog(), &node.shared.peers);
    let offset_ms = |id| peers.clock_offset_ms(id).map_or(CLOCK_OFFSET_MS_MAX, i64::unsigned_abs);
    catalog.nodes.keys().map(|id| offset_ms(*id)).max().unwrap_or(0)
}

/// Whether the older records of this replica's log go to the archive.
pub(super) fn has_long_stream(node: &Node, replica: &Replica) -> bool {
    !replica.state.borrow().shards.is_empty()
        && node.catalog().tables.get(&replica.table).is_some_and(|table| table.archiving.has_long_streams)
}

/// How long this replica's log is kept on the disk, milliseconds.
pub(crate) fn log_retention_ms(node: &Node, replica: &Replica) -> u64 {
    let limit_ms = if has_long_stream(node, replica) { node.local_retention_ms() } else { u64::MAX };
    limited_retention_ms(node, replica, limit_ms)
}

/// The time before which records are too old even for the archive, and the retention; `None`: the clocks are in doubt.
pub(super) fn full_cutoff_ms(node: &Node, replica: &Replica) -> Option<(u64, u64)> {
    let retention_ms = full_retention_ms(node, replica);
    Some((cutoff_for(node, retention_ms)?, retention_ms))
}

/// The time before which records are older than an age by every clock; `None`: the clocks are in doubt.
pub(super) fn cutoff_for(node: &Node, age_ms: u64) -> Option<u64> {
    if node.shared.clock.is_in_doubt() {
        return None;
    }
    cutoff(node.certain_ms(), age_ms, clock_offset_ms_max(node))
}

/// How long the entries of this replica's log can be read, milliseconds.
pub(crate) fn full_retention_ms(node: &Node, replica: &Replica) -> u64 {
    limited_retention_ms(node, replica, u64::MAX)
}

/// How long entries are kept if their records are for `limit_ms` at most, milliseconds.
fn limited_retention_ms(node: &Node, replica: &Replica, limit_ms: u64) -> u64 {
    if replica.state.borrow().shards.is_empty() {
        return NO_STREAM_RETENTION_MS;
    }
    let catalog = node.catalog();
    let retention_ms = catalog.tables.get(&replica.table).map_or(RETENTION_MS, |table| table.retention_ms);
    let retention_ms = retention_ms.min(limit_ms);
    let has_triggers = catalog.triggers.values().any(|trigger| trigger.table == replica.table);
    if has_triggers { retention_ms + trigger_grace_ms(retention_ms) } else { retention_ms }
}

/// Triggers give up records older than the retention. That takes time, and the records must still be there.
pub(super) fn trigger_grace_ms(retention_ms: u64) -> u64 {
    (retention_ms / TRIGGER_GRACE_DIVISOR).min(TRIGGER_GRACE_MS_MAX)
}

/// The time between two checks of a group, milliseconds.
fn check_interval_ms(retention_ms: u64) -> u64 {
    (retention_ms / 20).clamp(1, CHECK_INTERVAL_MS_MAX)
}

/// When a log that no longer grows has something to trim next, ms since 1970: when its oldest record or the end of its
/// oldest shard is too old. `None`: the log could not be read.
pub(crate) async fn due_ms(node: &Node, replica: &Replica) -> Option<u64> {
    let state = replica.state.borrow().clone();
    let log = node.shared.log.clone();
    let first = first_retained(&log, replica.group.id(), &state);
    let rollovers =
        state.shards.iter().flat_map(|shard| &shard.rollovers).map(|it| (it.index, it.created_ms));
    let ends = state.shards.iter().filter_map(|shard| shard.closed.zip(shard.closed_ms)).chain(rollovers);
    let (local_ends, archived_ends): (Vec<_>, Vec<_>) =
        ends.filter(|(index, _)| Some(*index) > state.trimmed).partition(|(index, _)| *index >= first);
    let end_ms = local_ends.into_iter().map(|(_, ms)| ms).min();
    let rest_ms = (full_retention_ms(node, replica) / 20).min(OFFLOADED_REST_MS_MAX);
    let archive_ms = if state.offloaded.is_some() { node.now_ms() + rest_ms } else { u64::MAX };
    let archived_ms = offload::oldest_ms(node, replica.group.id(), &state).await;
    let archive_ms = match archived_ends.into_iter().map(|(_, ms)| ms).chain(archived_ms).min() {
        Some(oldest_ms) => archive_ms.min(oldest_ms + full_retention_ms(node, replica)),
        None => archive_ms,
    };
    let Some(end_ms) = end_ms else { return Some(archive_ms) };
    let group = replica.group.id();
    let applied = state.applied?.index;
    let entries = node.shared.environment.blocking(move || log.read(group, first, applied + 1, OLDEST_BYTES));
    let entries = entries.await.ok()?.ok()?;
    // If none of these has changes, the oldest record is no older than they.
    let oldest = entries
        .iter()
        .position(|(_, payload)| has_changes(payload))
        .map_or(&entries[..], |at| &entries[..=at]);
    let oldest_ms = oldest.iter().rev().find_map(|(_, payload)| entry::time_of(payload))?;
    Some(archive_ms.min(oldest_ms.min(end_ms) + log_retention_ms(node, replica)))
}

pub(super) fn has_changes(payload: &bytes::Bytes) -> bool {
    Entry::decode(payload.clone())
        .is_ok_and(|entry| matches!(entry.body, Body::Changes(_) | Body::Control(Control::Due(_))))
}

/// Which entries are old enough to trim.
#[derive(Clone, Copy)]
struct Cutoff {
    /// Those stamped before this time, ms since 1970.
    before_ms: u64,
    /// In a log without a stream, changes from before this time are trimmed even if they are few.
    quiet_before_ms: Option<u64>,
    /// The retention that gave this time, milliseconds.
    retention_ms: u64,
    /// And all up to this index.
    up_to: Option<u64>,
    /// Whether they stay readable in the archive.
    offloads: bool,
}

/// How an attempt to move a horizon has ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Attempt {
    /// The horizon has moved, or need not move now.
    Done,
    /// The log could not be read, or the catalog or the group did not respond in time.
    Failed,
}

/// On the leader: proposes the new horizon if there is something to trim.
async fn move_horizon(node: &Node, replica: &Replica, old: Cutoff, check: &CatalogCheck) -> Attempt {
    let index = match timeout(PROPOSAL_TIMEOUT, next_horizon(node, replica, old)).await {
        Ok(Ok(Some(index))) => index,
        Ok(Ok(None)) => return Attempt::Done,
        Ok(Err(error)) => {
            tracing::warn!(group = replica.group.id().0, %error, "could not find the trim horizon");
            return Attempt::Failed;
        }
        Err(_) => return Attempt::Failed,
    };
    let has_stream = !replica.state.borrow().shards.is_empty();
    if has_stream && !(check.is_current(node).await && log_retention_ms(node, replica) <= old.retention_ms) {
        return Attempt::Failed;
    }
    let last_free = if has_stream { last_free(node, replica, index).await } else { Some(index) };
    if last_free < Some(index) {
        let expired = timeout(PROPOSAL_TIMEOUT, propose_expiry(node, replica, old, index)).await;
        if last_free.is_none() || expired != Ok(Attempt::Done) {
            return Attempt::Failed;
        }
    }
    let Some(index) = last_free.filter(|index| Some(*index) > replica.state.borrow().cut_index()) else {
        return Attempt::Done;
    };
    // A group without a majority accepts no entry until it has one again: the others do not wait for it.
    let propose = || timeout(PROPOSAL_TIMEOUT, propose_horizon(node, replica, old, index));
    let cut_index = || replica.state.borrow().cut_index();
    let before = cut_index();
    if propose().await.is_err() {
        return Attempt::Failed;
    }
    // A trim stops where the archive's history begins. The entries after that are just as due. If the archive lacks
    // them, they wait for the next check, by which a full log may have room again.
    let is_archived =
        || offload(node, replica.group.id(), &replica.state.borrow(), index, old.before_ms).is_ok();
    if old.offloads && before < cut_index() && cut_index() < Some(index) && is_archived() {
        let _ = propose().await;
    }
    Attempt::Done
}

/// The last entry up to `last_old` that no registered reader holds; `None`: unknown at the moment.
async fn last_free(node: &Node, replica: &Replica, last_old: u64) -> Option<u64> {
    let found = timeout(PROPOSAL_TIMEOUT, Holds::last_free(node, replica, last_old)).await.ok()?;
    let found = found.inspect_err(
        |error| tracing::debug!(group = replica.group.id().0, %error, "could not find the unread records"),
    );
    // The user has discarded these records, read or not.
    Some(found.ok()?.max(discarded(node, replica).unwrap_or(0)).min(last_old))
}

/// Ends the stream at its retention for the readers that are not registered, although the log keeps its entries. Nothing after
/// `last_old` expires.
async fn propose_expiry(node: &Node, replica: &Replica, old: Cutoff, last_old: u64) -> Attempt {
    let (log, group) = (node.shared.log.clone(), replica.group.id());
    let visible = || replica.state.borrow().visible().into_owned();
    let state = visible();
    // Records go oldest first, so those in the archive and in a parent's log have to go before.
    let is_next = state.offloaded.is_none() && !waits_for_parent(node, replica);
    if !is_next || state.shards.is_empty() || node.catalog().format < format::BACKLOGS {
        return Attempt::Done;
    }
    let Some((before_ms, _)) = full_cutoff_ms(node, replica) else { return Attempt::Done };
    let expired = Cutoff { before_ms, up_to: old.up_to.filter(|_| !old.offloads), ..old };
    let find = move || horizon(&log, group, &state, expired, false);
    let Ok(Ok(found)) = node.shared.environment.blocking(find).await else { return Attempt::Failed };
    let Some(index) = found.map(|index| index.min(last_old)).filter(|index| Some(*index) > visible().trimmed)
    else {
        return Attempt::Done;
    };
    for index in visible().trim_steps(index) {
        let changes_end = node.changes_end_in(group, visible(), index).await;
        let expiry =
            ExpiredRecords { index, changes_end, before_ms: stamped_before(node, group, index).await };
        if replica.propose_control(Control::Expire(expiry)).await.is_err() {
            return Attempt::Failed;
        }
        tracing::debug!(group = group.0, index, "expired records are kept for registered readers");
    }
    Attempt::Done
}

/// A time before which all entries up to an index were stamped, ms since 1970; `None`: unknown.
async fn stamped_before(node: &Node, group: GroupId, index: u64) -> Option<u64> {
    let log = node.shared.log.clone();
    let stamp_ms = node.shared.environment.blocking(move || time_of(&log, group, index).ok()?).await;
    stamp_ms.ok().flatten().map(|stamp_ms| stamp_ms + 1)
}

/// The last entry that is old enough, and that none of [`HOLDS`] needs; `None`: the log is cut there already.
async fn next_horizon(node: &Node, replica: &Replica, old: Cutoff) -> io::Result<Option<u64>> {
    let state = replica.state.borrow().clone();
    let (log, group) = (node.shared.log.clone(), replica.group.id());
    let cut = state.cut_index();
    let pins = pins_needlessly(&log, replica, &state);
    let find = move || match horizon(&log, group, &state, old, pins)? {
        Some(index) => Ok(Some(index)),
        None => quiet_horizon(&log, group, &state, old),
    };
    let found = node.shared.environment.blocking(find).await?.map_err(io::Error::other)?;
    let found = HOLDS.iter().map(|hold| hold(node, replica)).fold(found, Ord::min);
    // An unchanged horizon would add a useless entry at every check.
    Ok(found.filter(|index| Some(*index) > cut))
}

async fn propose_horizon(node: &Node, replica: &Replica, old: Cutoff, index: u64) {
    let group = replica.group.id();
    let stamped_before = |index| stamped_before(node, group, index);
    let offloaded = if old.offloads {
        let before_ms = stamped_before(index).await.unwrap_or(old.before_ms);
        offload(node, group, &replica.state.borrow(), index, before_ms)
    } else {
        Err(index)
    };
    let propose = async |control: Control, index: u64| {
        let proposed = replica.propose_control(control).await;
        match &proposed {
            Ok(_) => tracing::debug!(group = group.0, index, "trimmed"),
            Err(error) => tracing::debug!(group = group.0, %error, "could not move the trim horizon"),
        }
        proposed.is_ok()
    };
    let steps = match offloaded {
        Ok(control) => {
            propose(control, index).await;
            return;
        }
        Err(index) if !is_birth(&replica.state.borrow(), index) && waits_for_parent(node, replica) => {
            return offload::make_way(node, replica);
        }
        Err(index) => replica.state.borrow().trim_steps(index),
    };
    for index in steps {
        let changes_end = node.changes_end(replica, index).await;
        let trim = Control::Trim { index, changes_end, before_ms: stamped_before(index).await };
        if !propose(trim, index).await {
            return;
        }
    }
}

/// Whether a log has nothing up to an index but the split that began it.
fn is_birth(state: &PartitionState, index: u64) -> bool {
    state.indexing.history.is_some_and(|start| start.is_inherited && index <= start.index)
}

/// Whether a log without a stream pins segments although every replica has all of it. While one is away, the log stays:
/// otherwise that one would have to copy all items of a partition in which little or nothing has changed. The
/// promise of erasure comes first, though: [`quiet_horizon`] trims old changes also while a replica is away.
fn pins_needlessly(log: &Log, replica: &Replica, state: &PartitionState) -> bool {
    let (group, applied) = (replica.group.id(), state.applied.map(|applied| applied.index));
    state.shards.is_empty()
        && log.pinning(group, first_retained(log, group, state)).is_some()
        && replica.group.status().matched.values().all(|matched| *matched >= applied)
}

/// Where the discarded shards at the start of the log end; `None`: there are none.
fn discarded(node: &Node, replica: &Replica) -> Option<u64> {
    let (catalog, state) = (node.catalog(), replica.state.borrow());
    let table = catalog.tables.get(&replica.table)?;
    let is_discarded = |stream_ms| table.stream(stream_ms).is_some_and(Stream::is_discarded);
    let shards = state.shards.iter().take_while(|shard| is_discarded(shard.stream_ms));
    shards.filter_map(|shard| shard.closed).last()
}

/// The first index after both the cut and the trim horizon.
pub(super) fn first_retained(log: &Log, group: GroupId, state: &PartitionState) -> u64 {
    let floor = log.state(group).and_then(|state| state.floor).map(|floor| floor.index);
    floor.max(state.cut_index()).map_or(0, |index| index + 1)
}

/// The last index that may be trimmed, if trimming is worth an entry. It always is if the log `pins` segments.
fn horizon(
    log: &Log,
    group: GroupId,
    state: &PartitionState,
    old: Cutoff,
    pins: bool,
) -> Result<Option<u64>, watertable_log::Error> {
    let first = first_retained(log, group, state);
    let Some(applied) = state.applied.map(|applied| applied.index) else { return Ok(None) };
    let entries_min = if pins { 0 } else { NO_STREAM_ENTRIES_MIN };
    if applied < first || (state.shards.is_empty() && applied - first < entries_min) {
        return Ok(None);
    }
    if pins && state.now_ms < old.before_ms {
        return Ok(Some(applied)); // with Raft's own entries at the end, which have no time
    }
    let found = last_before(first, applied, old.before_ms, |index| time_of(log, group, index))?;
    let Some(last) = found.max(old.up_to.filter(|index| *index >= first)) else { return Ok(None) };
    let count = last + 1 - first;
    if state.shards.is_empty() {
        return Ok((count >= entries_min).then_some(last));
    }
    // Trim no further than the last old change or the last closed shard: a reader that has got there has missed
    // nothing.
    let rollovers = state.shards.iter().flat_map(|shard| &shard.rollovers).map(|rollover| rollover.index);
    let ends = state.shards.iter().filter_map(|shard| shard.closed).chain(rollovers);
    let closed = ends.filter(|closed| (first..=last).contains(closed)).max();
    let needed = last_entry(log, group, first..=last, has_changes)?.max(closed);
    Ok(needed.or((count > OTHER_ENTRIES_MAX).then_some(last)))
}

/// The last old entry with data in a log without a stream. A trim itself holds none, so a quiet log comes to rest.
fn quiet_horizon(
    log: &Log,
    group: GroupId,
    state: &PartitionState,
    old: Cutoff,
) -> Result<Option<u64>, watertable_log::Error> {
    let first = first_retained(log, group, state);
    let applied = state.applied.filter(|applied| state.shards.is_empty() && first <= applied.index);
    let Some((applied, before_ms)) = applied.zip(old.quiet_before_ms) else { return Ok(None) };
    match last_before(first, applied.index, before_ms, |index| time_of(log, group, index))? {
        Some(last) => last_entry(log, group, first..=last, |payload| holds_data(group, payload)),
        None => Ok(None),
    }
}

/// The last wanted entry of a range; gives up after [`OTHER_ENTRIES_MAX`] other entries.
pub(super) fn last_entry(
    log: &Log,
    group: GroupId,
    indexes: RangeInclusive<u64>,
    is_wanted: impl Fn(&bytes::Bytes) -> bool,
) -> Result<Option<u64>, watertable_log::Error> {
    let (first, last) = indexes.into_inner();
    let mut end = last + 1;
    while end > first && last + 1 - end < OTHER_ENTRIES_MAX {
        let from = end.saturating_sub(ENTRIES_PER_READ).max(first);
        let entries = log.read(group, from, end, usize::MAX)?;
        let found = entries.into_iter().rev().find(|(_, payload)| is_wanted(payload));
        if let Some((at, _)) = found {
            return Ok(Some(at.index));
        }
        end = from;
    }
    Ok(None)
}

#[cfg(test)]
mod tests {
    use watertable_core::model::id::Position;

    use super::*;

    const GROUP: GroupId = GroupId(7);

    #[test]
    fn the_longest_retention_is_exceeded_by_less_than_four_hours() {
        let retention_ms = watertable_core::model::limits::ARCHIVE_RETENTION_MS;
        let late_ms =
            trigger_grace_ms(retention_ms) + check_interval_ms(retention_ms) + OFFLOADED_REST_MS_MAX;
        assert!(late_ms + CLOCK_OFFSET_MS_MAX < 4 * 3_600_000, "{late_ms}");
    }

    #[test]
    fn a_quiet_log_is_trimmed_only_if_it_pins_segments() {
        use watertable_log::{MemoryFiles, Options, Writing};
        let options = Options { writing: Writing::Inline, ..Options::default() };
        let log = Log::open(std::sync::Arc::new(MemoryFiles::new()), "/log", options).expect("it opens");
        let stamped = |now_ms| {
            entry::encode_control(1, now_ms, &Control::Trim { index: 0, changes_end: None, before_ms: None })
        };
        let entries = [stamped(100), stamped(200), bytes::Bytes::from_static(&[0])];
        log.append(GROUP, (0..).map(|index| Position::new(1, index)).zip(entries).collect(), Box::new(drop));
        let state =
            PartitionState { applied: Some(Position::new(1, 2)), now_ms: 200, ..PartitionState::default() };
        let horizons = |pins| {
            [100, 101, 201].map(|before_ms| {
                horizon(
                    &log,
                    GROUP,
                    &state,
                    Cutoff {
                        before_ms,
                        quiet_before_ms: None,
                        retention_ms: 0,
                        up_to: None,
                        offloads: false,
                    },
                    pins,
                )
                .expect("it is read")
            })
        };
        assert_eq!((horizons(false), horizons(true)), ([None; 3], [None, Some(0), Some(2)]));
    }

    #[test]
    fn the_old_changes_of_a_quiet_log_are_trimmed_once() {
        use watertable_log::{MemoryFiles, Options, Writing};
        let options = Options { writing: Writing::Inline, ..Options::default() };
        let log = Log::open(std::sync::Arc::new(MemoryFiles::new()), "/log", options).expect("it opens");
        let changes = |now_ms| entry::Encoder::new(1, now_ms).finish();
        let trim =
            entry::encode_control(1, 300, &Control::Trim { index: 1, changes_end: None, before_ms: None });
        let entries = [changes(100), changes(200), trim];
        log.append(GROUP, (0..).map(|index| Position::new(1, index)).zip(entries).collect(), Box::new(drop));
        let found = |trimmed, quiet_before_ms| {
            let state =
                PartitionState { applied: Some(Position::new(1, 2)), trimmed, ..PartitionState::default() };
            let old =
                Cutoff { before_ms: 999, quiet_before_ms, retention_ms: 0, up_to: None, offloads: false };
            quiet_horizon(&log, GROUP, &state, old).expect("it is read")
        };
        let before = [None, Some(100), Some(101), Some(999)];
        assert_eq!(before.map(|before_ms| found(None, before_ms)), [None, None, Some(0), Some(1)]);
        assert_eq!(found(Some(1), Some(999)), None);
    }

    #[tokio::test(start_paused = true)]
    async fn a_failed_check_is_repeated_long_before_the_next_is_due() {
        let mut checks = Checks::default();
        assert!(checks.begin(GROUP, RETENTION_MS));
        checks.retry_soon(GROUP);
        assert!(!checks.begin(GROUP, RETENTION_MS));
        tokio::time::advance(RETRY_DELAY).await;
        assert!(checks.begin(GROUP, RETENTION_MS));
        tokio::time::advance(RETRY_DELAY).await;
        assert!(!checks.begin(GROUP, RETENTION_MS));
    }
}
