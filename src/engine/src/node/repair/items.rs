//! Repairs the item store: has it replace damaged files, and then has its holes refilled. See `storage::Repair`.

use std::time::Duration;

use tokio::time::Instant;
use watertable_core::partition::Span;
use watertable_storage::{self as storage, Repair, Salvaged};

use super::{
    FAILURES_MAX, RETRY_PAUSE, early_switch, is_item_repair_stuck,
    overlap::{self, Backoff, Unsecured},
    quarantine, refill, starvation,
};
use crate::node::Node;

/// The free space that a salvage leaves besides the copy of the store.
const SPARE_BYTES: u64 = 512 * 1024 * 1024;
/// A salvage that fails may have copied most of the store. So after this many failures, there is a long pause between attempts.
const SALVAGES_MAX: u32 = 3;
const SALVAGE_PAUSE: Duration = Duration::from_secs(600);

const SWITCH_PAUSE: Duration = Duration::from_millis(500);
const NO_ROOM: &str = "the disk has no room for a copy";
const ONLY_REPLICA: &str = "it has the only replica of some partitions, and a copy would be incomplete";

/// What earlier attempts to repair the store have shown.
#[derive(Default)]
struct Attempts {
    /// How many copies have failed in a row, and when the last did.
    failed: Option<(u32, Instant)>,
    /// Whether the store was damaged at the last attempt. Deleting a table can end the damage between two attempts.
    was_damaged: bool,
}

/// Repairs the store until the node stops.
pub(super) async fn run(node: Node) {
    // Until the node is ready, its catalog may lack the partitions whose only replica is here.
    node.ready().await;
    let repairs = &node.shared.repairs;
    let mut attempts = Attempts::default();
    let mut backoff = Backoff::new();
    loop {
        repairs.items_due.notified().await;
        let Err(reason) = repair(&node, &mut attempts, &mut backoff).await else {
            repairs.state().on_items_repaired();
            continue;
        };
        let failures = repairs.state().item_failures;
        if failures == 0 || failures + 1 == FAILURES_MAX {
            tracing::warn!(reason, "could not repair the item store; retrying");
        }
        repairs.state().item_failures = failures.saturating_add(1);
        repairs.state().item_failure = Some(reason);
        tokio::time::sleep(RETRY_PAUSE).await;
    }
}

/// Errors: why the store is still damaged.
async fn repair(node: &Node, attempts: &mut Attempts, backoff: &mut Backoff) -> Result<(), String> {
    attempts.was_damaged |= node.items().is_damaged();
    if node.items().repair().has_damaged_files() {
        if coming_holes(node).await?.is_none() {
            try_to_copy(node, attempts).await?;
            *backoff = Backoff::new();
        }
        if let Err(reason) = prepare_switch(node, backoff).await {
            keep_waiting_copy(node).await?;
            return Err(reason);
        }
        switch_to_new_files(node).await?;
    }
    refill::refill_all(node).await?;
    if attempts.was_damaged && !node.items().is_damaged() {
        attempts.was_damaged = false;
        node.metrics().record_storage_repair();
        tracing::info!("repaired the item store");
    }
    on_store(node, |store| store.delete_replaced_files()).await
}

/// Copies all that can be read to new files, unless something speaks against that. The node then stops, if that is safe.
async fn try_to_copy(node: &Node, attempts: &mut Attempts) -> Result<(), String> {
    let is_resting =
        attempts.failed.is_some_and(|(count, at)| count >= SALVAGES_MAX && at.elapsed() < SALVAGE_PAUSE);
    let obstacle = obstacle_to_salvage(node).or(is_resting.then_some("copying it has failed"));
    let lacks_room = obstacle == Some(NO_ROOM);
    let missing_bytes = if lacks_room { missing_bytes(node) } else { 0 };
    node.shared.repairs.state().missing_bytes = missing_bytes;
    if let Some(obstacle) = obstacle {
        // The files of an earlier copy may be left, if a reader still used them when the copy was cancelled.
        cancel(node).await?;
        quarantine::stop_if_safe(node).await;
        return Err(format!("the store cannot be repaired in place, because {obstacle}"));
    }
    let copied = copy(node).await;
    let count = attempts.failed.map_or(0, |(count, _)| count);
    attempts.failed = copied.is_err().then(|| (count + 1, Instant::now()));
    copied
}

fn has_only_replica(node: &Node) -> bool {
    let catalog = node.catalog();
    catalog.nodes.len() == 1
        || catalog.partitions.values().any(|partition| partition.holders() == [node.id()])
}

fn obstacle_to_salvage(node: &Node) -> Option<&'static str> {
    if !node.items().repair().can_salvage() {
        Some("its engine cannot do that")
    } else if missing_bytes(node) > 0 {
        Some(NO_ROOM)
    } else {
        None
    }
}

/// How much more free space a copy of the store needs.
fn missing_bytes(node: &Node) -> u64 {
    (node.items().size_bytes() + SPARE_BYTES).saturating_sub(node.log().free_bytes())
}

fn is_starved(node: &Node) -> bool {
    starvation::is_starved(&**node.items())
}

async fn copy(node: &Node) -> Result<(), String> {
    let bytes = node.items().size_bytes();
    tracing::warn!(bytes, "the item store is damaged: all that can be read is copied to new files");
    let mut has_tried_to_stop = false;
    while coming_holes(node).await?.is_none() {
        let Salvaged::Partly(bytes) = step(node).await? else {
            unreachable!("the files are switched in a step of their own");
        };
        if !is_starved(node) {
            node.shared.throttle.admit(bytes).await;
        } else if !std::mem::replace(&mut has_tried_to_stop, true) {
            // The node will soon fail, and each restart would begin the copy again. If the node cannot stop, the copy hurries.
            quarantine::stop_if_safe(node).await;
        }
    }
    Ok(())
}

/// Errors: why the copy must not be put in use yet.
async fn prepare_switch(node: &Node, backoff: &mut Backoff) -> Result<(), String> {
    check_switch(node, backoff).await?;
    let mut has_verified = false;
    while let Some(bytes) = on_store(node, |store| store.verify_copy()).await? {
        has_verified = true;
        if !is_starved(node) {
            node.shared.throttle.admit(bytes).await;
        }
    }
    // The verification may have taken long, and a donor may have failed meanwhile.
    if has_verified { check_switch(node, backoff).await } else { Ok(()) }
}

/// Has the copy's holes filled, or checks that other replicas can refill them. Errors: why a hole would stay.
///
/// A hole is wider than its damage: it also has the items that other files of the engine keep between the same keys. The damaged
/// files can still serve those by their keys. So they stay in use for as long as they take writes, unless an `early_switch` is due.
async fn check_switch(node: &Node, backoff: &mut Backoff) -> Result<(), String> {
    cancel_if_packed(node).await?;
    let holes = coming_holes(node).await?.ok_or("the copy was cancelled")?;
    // Nobody could refill a hole of an only replica, so starvation alone is no reason to switch there.
    if is_starved(node) && !has_only_replica(node) {
        // The other replicas may be about to do the same. This node switches even if it has too many survivors to keep.
        early_switch::keep_survivors(node, holes).await?;
        return Ok(());
    }
    let Some(Unsecured { partitions, reason }) = overlap::secure_holes(node, &holes, backoff).await? else {
        return Ok(());
    };
    if early_switch::is_needed(node) && early_switch::prepare(node, &partitions, backoff).await? {
        return Ok(());
    }
    if has_only_replica(node) {
        return Err(format!("the store cannot be repaired in place, because {ONLY_REPLICA}: {reason}"));
    }
    Err(reason)
}

/// A copy that cannot be put in use still serves the partitions that have lost nothing. The copy is cancelled if it has failed, or if
/// the node needs its disk space. The next attempt makes a new one, if there is room.
async fn keep_waiting_copy(node: &Node) -> Result<(), String> {
    let needs_space = is_item_repair_stuck(node) && node.log().free_bytes() < SPARE_BYTES;
    let is_sound = on_store(node, |store| Ok(store.read_from_copy())).await?;
    if needs_space || !is_sound { cancel(node).await } else { Ok(()) }
}

async fn switch_to_new_files(node: &Node) -> Result<(), String> {
    while step(node).await? != Salvaged::Wholly {
        // A flush was under way. Each try holds up reads for a moment.
        tokio::time::sleep(SWITCH_PAUSE).await;
    }
    node.shared.repairs.state().on_switch();
    tracing::info!(holes = node.items().repair().holes().len(), "the item store uses its new files");
    Ok(())
}

async fn coming_holes(node: &Node) -> Result<Option<Vec<Span>>, String> {
    on_store(node, |store| Ok(store.coming_holes())).await
}

async fn step(node: &Node) -> Result<Salvaged, String> {
    cancel_if_packed(node).await?;
    let log = node.log().clone();
    on_store(node, move |store| store.salvage(&log.groups())).await
}

async fn cancel_if_packed(node: &Node) -> Result<(), String> {
    if !node.log().is_packed() {
        return Ok(());
    }
    cancel(node).await?;
    Err("the disk has filled up".to_owned())
}

async fn cancel(node: &Node) -> Result<(), String> {
    let cancel = |store: &dyn Repair| {
        store.cancel_salvage();
        Ok(())
    };
    on_store(node, cancel).await
}

/// Runs a call of the store that may wait for the disk.
pub(super) async fn on_store<T: Send + 'static>(
    node: &Node,
    call: impl FnOnce(&dyn Repair) -> Result<T, storage::Error> + Send + 'static,
) -> Result<T, String> {
    let items = node.items().clone();
    let result = node.environment().flushing(move || call(items.repair())).await;
    result.map_err(|error| error.to_string())?.map_err(|error| match std::error::Error::source(&error) {
        Some(source) => format!("{error}: {source}"),
        None => error.to_string(),
    })
}
