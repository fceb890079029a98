//! Lets a store switch to its copy although some items have no good copy.
//!
//! Such a store normally keeps its damaged files, because they can still read the surviving items within a hole. But damaged files may
//! stop taking writes, and may keep snapshots out. That harms tables which have lost nothing. So the store then cuts each survivor out
//! of its hole, and switches. The rest of a hole stays until it is refilled, or until its table is deleted.

use std::time::Duration;

use watertable_core::{
    catalog::Partition,
    partition::{Space, Span},
};
use watertable_storage::{self as storage, ItemPage, Repair, next_key};

use super::{
    counts::is_counted,
    is_item_repair_stuck,
    items::on_store,
    overlap::{Backoff, parts_in_space},
    refill::{self, PAGE_BYTES},
    starvation::{cannot_store, is_starved},
};
use crate::node::Node;

/// A replica counts as waiting for a snapshot for this long after a refusal. Its leader repeats the offer much sooner.
const SNAPSHOT_WAIT: Duration = Duration::from_secs(60);
/// With more survivors than this, the damaged files stay. Each survivor divides a hole, and each attempt of the repair asks the other
/// replicas for every part.
const SURVIVORS_MAX: usize = 100;

/// A hole that no replica can fill at present.
#[derive(Clone, Copy)]
struct Hole {
    space: Space,
    is_only_replica: bool,
    /// Whether the partition's count shows that keys are missing.
    is_loss_proved: bool,
    /// See [`Repair::is_damage_final`].
    is_damage_final: bool,
}

/// What a switch needs for a hole.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Need {
    Nothing,
    /// The keys that can still be read must be cut out of the hole.
    Survivors,
    /// There must be no switch.
    DamagedFiles,
}

impl Hole {
    fn need(self) -> Need {
        if !self.is_only_replica {
            return Need::Survivors;
        }
        // A switch is final, and nothing refills the hole of an only replica afterwards. So the hole's keys must be lost for good.
        // A hole in a space without a count never qualifies: that hole ends by itself once nothing needs its keys.
        let is_lost_for_good = is_counted(self.space) && self.is_loss_proved && self.is_damage_final;
        if !is_lost_for_good {
            return Need::DamagedFiles;
        }
        match self.space {
            // Clients read these entries only in ranges, which fail in a hole anyway.
            Space::Local(_) | Space::Vectors(_) => Need::Nothing,
            _ => Need::Survivors,
        }
    }
}

/// Whether the damaged files harm partitions that have lost nothing.
pub(super) fn is_needed(node: &Node) -> bool {
    let refused_at = node.shared.repairs.state().snapshot_refused_at;
    let awaits_snapshot = refused_at.is_some_and(|at| at.elapsed() < SNAPSHOT_WAIT);
    // After one failed flush, redb stores nothing more. There is no reason to wait until memory is full.
    let has_stopped_storing = node.is_encrypted() && cannot_store(&**node.items());
    is_item_repair_stuck(node) && (awaits_snapshot || has_stopped_storing || is_starved(&**node.items()))
}

/// Makes the copy serve every item that clients can read now. Returns whether the store may then switch.
///
/// `partitions`: those whose holes are neither filled, nor known to be refillable.
pub(super) async fn prepare(
    node: &Node,
    partitions: &[Partition],
    backoff: &Backoff,
) -> Result<bool, String> {
    let holes = on_store(node, |store| Ok(store.coming_holes())).await?.ok_or("the copy was cancelled")?;
    let lacking = node.shared.repairs.state().lastingly_lacking_items();
    let mut searched = Vec::new();
    for partition in partitions {
        for space in Space::all() {
            let parts = parts_in_space(partition, space, &holes);
            let hole = Hole {
                space,
                is_only_replica: partition.holders() == [node.id()],
                is_loss_proved: lacking.contains(&partition.group)
                    && backoff.was_incomplete(partition.group, space),
                is_damage_final: node.items().repair().is_damage_final(),
            };
            match hole.need() {
                Need::DamagedFiles if !parts.is_empty() => return Ok(false),
                Need::Survivors => searched.extend(parts),
                Need::DamagedFiles | Need::Nothing => {}
            }
        }
    }
    keep_survivors(node, searched).await
}

/// Puts the readable items of some coming holes into the copy, and ends the holes at their keys. Returns `false` if there are too many
/// such items. Errors: the caller must try again before it switches.
pub(super) async fn keep_survivors(node: &Node, holes: Vec<Span>) -> Result<bool, String> {
    match on_store(node, move |store| cut_out_survivors(store, holes)).await? {
        Cut::Done => Ok(true),
        Cut::TooMany => Ok(false),
        Cut::Busy => Err("the store is busy".to_owned()),
    }
}

/// How an attempt to cut the survivors out of some holes has ended.
enum Cut {
    Done,
    TooMany,
    Busy,
}

fn cut_out_survivors(store: &dyn Repair, holes: Vec<Span>) -> Result<Cut, storage::Error> {
    let mut survivors = Vec::new();
    for hole in holes {
        let mut rest = Some(hole);
        while let Some(range) = rest {
            if !store.begin_refill(&range) {
                return Ok(Cut::Busy);
            }
            let ItemPage { items, end } = store.readable_items(&range, PAGE_BYTES)?;
            survivors.extend(items.iter().map(|(key, _)| (key.clone(), Some(next_key(key)))));
            if survivors.len() > SURVIVORS_MAX {
                return Ok(Cut::TooMany);
            }
            if !store.fill_copy(&items)? {
                return Ok(Cut::Busy);
            }
            rest = refill::remainder(range, end);
        }
    }
    store.close_coming_holes(&survivors);
    Ok(Cut::Done)
}

#[cfg(test)]
mod tests {
    use super::*;

    const LOST: Hole =
        Hole { space: Space::Items, is_only_replica: true, is_loss_proved: true, is_damage_final: true };

    #[test]
    fn only_index_entries_that_no_other_replica_can_want_stay_hidden() {
        let of_index = Hole { space: Space::Local(1), ..LOST };
        assert_eq!(LOST.need(), Need::Survivors);
        assert_eq!(of_index.need(), Need::Nothing);
        assert_eq!(Hole { is_only_replica: false, ..of_index }.need(), Need::Survivors);
    }

    #[test]
    fn an_only_replica_keeps_its_files_while_the_hole_may_still_end() {
        let uncertain = [
            Hole { is_loss_proved: false, ..LOST },
            Hole { is_damage_final: false, ..LOST },
            Hole { space: Space::Decisions, ..LOST },
        ];
        for hole in uncertain {
            assert_eq!(hole.need(), Need::DamagedFiles);
            assert_eq!(Hole { is_only_replica: false, ..hole }.need(), Need::Survivors);
        }
    }
}
