//! Proves by counting that the copy of a store has all keys of a partition.
//!
//! A partition counts its items, its locks and the entries of its local and vector indexes. A new child of a split has only estimates for the
//! items and the entries, until it has read them all once. Damage can prevent that. But the estimates of all children add up to the
//! parent's exact counts. So the children are then counted together. If one was split again before it had counted, its own children
//! count as siblings of the others.

use std::ops::{Bound, ControlFlow};

use watertable_core::{
    catalog::Partition,
    model::HashRange,
    partition::{Space, Span, range_of},
};
use watertable_raft::PartitionState;
use watertable_storage::ItemsView;

use super::refill;

/// Why a new child cannot be proved complete.
const NOT_COUNTED: &str = "the partition has not counted its items since it was split";

/// The partitions whose counts prove together that a space is complete.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Proof {
    /// The partitions whose keys must be counted.
    pub partitions: Vec<Partition>,
    /// How many keys they have beyond what their states say, modulo 2^64.
    surplus: u64,
}

/// What a child of a split contributes to the proof of a sibling.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Contribution {
    /// The child has counted, and has found this many keys more than its estimate, modulo 2^64.
    Correction(u64),
    /// The child has not counted either.
    Keys,
}

/// How many keys a partition has in a space, by its state. `None`: the space has no count.
fn stated_count(state: &PartitionState, space: Space) -> Option<u64> {
    match space {
        Space::Items => Some(state.items),
        Space::Local(number) | Space::Vectors(number) => {
            Some(state.indexing.sizes.get(&number).map_or(0, |size| size.items))
        }
        Space::Locks => Some(state.locks),
        Space::Expiry | Space::Decisions | Space::Collections => None,
    }
}

pub(super) fn is_counted(space: Space) -> bool {
    stated_count(&PartitionState::default(), space).is_some()
}

/// `None`: the state is not that of a descendant of `ancestor`, or says nothing about its estimate.
fn contribution(state: &PartitionState, ancestor: HashRange, space: Space) -> Option<Contribution> {
    let share = state.share.as_ref().filter(|share| share.ancestor == ancestor)?;
    match &share.correction {
        Some(correction) => Some(Contribution::Correction(correction.added_keys(space))),
        // If it was split before it had counted, its children stand for it.
        None => (!state.is_split()).then_some(Contribution::Keys),
    }
}

impl Proof {
    /// The proof for one space of `owner`. `local`: the partitions that this node has, with their states.
    ///
    /// Errors: the owner has only an estimate, and this node lacks one of its siblings.
    pub(super) fn of(
        owner: &Partition,
        space: Space,
        local: &[(Partition, PartitionState)],
    ) -> Result<Self, String> {
        let (_, state) = local
            .iter()
            .find(|(partition, _)| partition.group == owner.group)
            .ok_or("its replica is gone")?;
        let has_estimate =
            state.is_estimated && matches!(space, Space::Items | Space::Local(_) | Space::Vectors(_));
        if !has_estimate {
            return Ok(Self { partitions: vec![owner.clone()], surplus: 0 });
        }
        let ancestor = state.share.as_ref().ok_or(NOT_COUNTED)?.ancestor;
        let mut proof = Self { partitions: Vec::new(), surplus: 0 };
        let mut hashes = 0;
        for (sibling, state) in local.iter().filter(|(partition, _)| partition.table == owner.table) {
            match contribution(state, ancestor, space) {
                Some(Contribution::Correction(keys)) => proof.surplus = proof.surplus.wrapping_sub(keys),
                Some(Contribution::Keys) => proof.partitions.push(sibling.clone()),
                None => continue,
            }
            hashes += sibling.range.width();
        }
        if hashes == ancestor.width() { Ok(proof) } else { Err(NOT_COUNTED.to_owned()) }
    }

    /// Errors: the copy lacks keys. The proof must have been made from the states in the same view.
    pub(super) fn check(&self, copy: &dyn ItemsView, space: Space) -> Result<(), String> {
        let mut expected = self.surplus;
        let mut found = 0;
        for partition in &self.partitions {
            let state = refill::stored_state(copy, partition.group).map_err(|error| error.to_string())?;
            let Some(stated) = stated_count(&state, space) else { return Ok(()) };
            expected = expected.wrapping_add(stated);
            found += count_keys(copy, &range_of(space, partition.table, partition.range))?;
        }
        if found != expected {
            let keys = match space {
                Space::Local(_) => "entries of a local index",
                Space::Vectors(_) => "entries of a vector index",
                Space::Locks => "locks",
                _ => "items",
            };
            return Err(format!("its replicas can read only {found} of {expected} {keys}"));
        }
        Ok(())
    }
}

fn count_keys(view: &dyn ItemsView, (from, to): &Span) -> Result<u64, String> {
    let before = to.as_deref().map_or(Bound::Unbounded, Bound::Excluded);
    let mut count = 0;
    let read = view.range(Bound::Included(from), before, false, &mut |_, _| {
        count += 1;
        ControlFlow::Continue(())
    });
    read.map(|()| count).map_err(|error| error.to_string())
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use watertable_core::{
        catalog::Catalog,
        model::id::GroupId,
        partition::{Seal, Share},
    };

    use super::*;

    const PARENT: HashRange = HashRange { first: 0, last: u64::MAX };

    /// Three children of one parent. None has counted its items.
    fn children() -> Vec<(Partition, PartitionState)> {
        let mut catalog = Catalog::sample(&[""]);
        catalog.add_sample_table(3);
        let share = Some(Arc::new(Share { ancestor: PARENT, correction: None }));
        let state = PartitionState { is_estimated: true, share, ..PartitionState::default() };
        catalog.partitions.values().map(|partition| (partition.clone(), state.clone())).collect()
    }

    fn counted(added_items: u64) -> PartitionState {
        let recount = serde_json::json!({"items": {"items": added_items, "bytes": 0}, "local_indexes": {}});
        let share = Share { ancestor: PARENT, correction: serde_json::from_value(recount).unwrap() };
        PartitionState { share: Some(Arc::new(share)), ..PartitionState::default() }
    }

    #[test]
    fn a_child_is_counted_with_its_siblings_that_have_only_estimates() {
        let mut local = children();
        local[1].1 = counted(3);
        let proof = Proof::of(&local[0].0, Space::Items, &local).unwrap();
        assert_eq!(proof.partitions, [local[0].0.clone(), local[2].0.clone()]);
        assert_eq!(proof.surplus.cast_signed(), -3);
    }

    #[test]
    fn the_children_of_a_sibling_that_has_not_counted_stand_for_it() {
        let mut local = children();
        let (partition, state) = local[2].clone();
        local[2].1.is_hollow = true;
        let halves = <[HashRange; 2]>::from(partition.range.halves().unwrap());
        let seal = Seal { index: 9, now_ms: 0, cuts: Vec::new(), shard: None, readers: Default::default() };
        for (group, range) in (100..).map(GroupId).zip(halves) {
            let (child, _) = state.child(&seal, partition.range, range, 0);
            local.push((Partition { group, range, ..partition.clone() }, child));
        }
        let proof = Proof::of(&local[4].0, Space::Items, &local).unwrap();
        assert_eq!(proof.partitions, [0, 1, 3, 4].map(|at| local[at].0.clone()));
    }

    #[test]
    fn an_exact_count_needs_no_sibling() {
        let mut local = children();
        local[1].1 = counted(3);
        for (owner, space) in [(&local[1].0, Space::Items), (&local[0].0, Space::Locks)] {
            let alone = Proof { partitions: vec![owner.clone()], surplus: 0 };
            assert_eq!(Proof::of(owner, space, &local[..2]), Ok(alone));
        }
    }

    #[test]
    fn there_is_no_proof_without_every_sibling_or_without_exact_counts_of_the_parent() {
        let refusal = Err(NOT_COUNTED.to_owned());
        let local = children();
        assert_eq!(Proof::of(&local[0].0, Space::Items, &local[..2]), refusal);

        let mut with_split_sibling = children();
        with_split_sibling[2].1.is_hollow = true;
        assert_eq!(Proof::of(&local[0].0, Space::Items, &with_split_sibling), refusal);

        let mut of_estimated_parent = children();
        of_estimated_parent[0].1.share = None;
        assert_eq!(Proof::of(&local[0].0, Space::Items, &of_estimated_parent), refusal);
    }
}
