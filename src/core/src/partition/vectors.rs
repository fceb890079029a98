//! Keeps the entries of a partition's vector indexes equal to its items.
//!
//! Each index has a key space, in which an entry has the key of its item. So splits and snapshots treat entries like items. Every replica
//! derives an entry when it applies a change, from the change's two images.
//!
//! Applying reads nothing. So when an index is created or deleted, the leader logs the rest in [steps](VectorStep). It first clears the
//! space of the entries of a deleted index. It then fills the space with the entries of older items, in the order of their keys.
//!
//! Invariants:
//! - While a space is cleared, changes do not touch it.
//! - While a space is filled, it has exactly the entries of the items up to the position of the backfill.
//! - The size of a space counts exactly its entries, apart from the estimate at a split.

use std::ops::{Bound, ControlFlow};

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::{
    Change, Error, IndexSize, IndexState, Indexes, Space, Span, View,
    index::rejection_message,
    item_key, range_of,
    stored::{split, stored},
    stored_in, table_and_hash,
};
use crate::model::{
    AttributeName, Corrupt, HashRange,
    id::TableId,
    lookup::Entries,
    outline_of_item,
    vector::{self, VectorFault, VectorIndex, VectorSchema},
};

/// A step reads at most so many keys, and about so many bytes. The partition's writes wait meanwhile.
const STEP_KEYS: usize = 500;
const STEP_BYTES: usize = 512 * 1024;

/// What remains to be done in the space of a vector index. Each position is the last stored key that a step has read.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum VectorWork {
    /// The space has entries of a deleted index after this position.
    Clearing(Option<Bytes>),
    /// The index lacks the items after this position.
    Filling(Option<Bytes>),
}

/// One step of that work. It is only valid as the next entry after the state from which it was made.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct VectorStep {
    space: u8,
    /// Stored keys and values. An absent value deletes the key.
    writes: Vec<(Bytes, Option<Bytes>)>,
    /// What the writes add to the size of the space, modulo 2^64.
    growth: IndexSize,
    /// The work that remains after this step.
    rest: Option<VectorWork>,
}

fn index_in(indexes: &Indexes, space: u8) -> Option<&VectorIndex> {
    indexes.vectors.values().find(|index| index.space == space)
}

fn size_of_entry(entry: &[u8]) -> IndexSize {
    IndexSize { items: 1, bytes: entry.len() as u64 }
}

fn stored_entry(entry: &[u8]) -> Bytes {
    stored(0, entry)
}

/// Whether an attribute has the same value in two encoded items, or is missing in both.
fn is_unchanged(name: &AttributeName, before: &[u8], after: &[u8]) -> Result<bool, Corrupt> {
    Ok(Entries::of_item(before).find(name.as_str())? == Entries::of_item(after).find(name.as_str())?)
}

fn has_same_entry(schema: &VectorSchema, before: &[u8], after: &[u8]) -> Result<bool, Corrupt> {
    for name in schema.source_names() {
        if !is_unchanged(name, before, after)? {
            return Ok(false);
        }
    }
    Ok(true)
}

impl IndexState {
    /// Whether the partition has this vector index, with all its items.
    pub fn has_filled(&self, index: &VectorIndex) -> bool {
        index_in(&self.indexes, index.space) == Some(index) && !self.vector_work.contains_key(&index.space)
    }

    /// Notes the work that newer indexes need. It must be called before they replace the current ones.
    pub(super) fn plan_vector_work(&mut self, newer: &Indexes, has_no_items: bool) {
        for space in vector::SPACES {
            let current = index_in(&self.indexes, space);
            let is_clearing = matches!(self.vector_work.get(&space), Some(VectorWork::Clearing(_)));
            if current == index_in(newer, space) || is_clearing {
                continue;
            }
            if has_no_items {
                self.vector_work.remove(&space);
            } else if current.is_some() {
                self.vector_work.insert(space, VectorWork::Clearing(None));
            } else {
                self.vector_work.insert(space, VectorWork::Filling(None));
            }
        }
    }

    /// Adds to `writes` what a change does to the entries of vector indexes.
    pub(super) fn update_vectors(
        &mut self,
        change: &Change,
        writes: &mut Vec<(Bytes, Option<Bytes>)>,
    ) -> Result<(), Corrupt> {
        if self.indexes.vectors.is_empty() {
            return Ok(());
        }
        if change.version_before.is_some() && change.old.is_none() {
            return Err(Corrupt { what: "a change without the old image that its indexes need", offset: 0 });
        }
        let (table, _) = table_and_hash(&change.key).ok_or(Corrupt { what: "a stored key", offset: 0 })?;
        // A missing item is like one without attributes.
        let before = change.old.clone().unwrap_or_default();
        let after = change.new_image().unwrap_or_default();
        for VectorIndex { space, schema, .. } in self.indexes.vectors.values() {
            let is_indexed = match self.vector_work.get(space) {
                None => true,
                Some(VectorWork::Filling(Some(position))) => change.key <= position,
                Some(VectorWork::Filling(None) | VectorWork::Clearing(_)) => false,
            };
            if !is_indexed || has_same_entry(schema, &before, &after)? {
                continue;
            }
            let old = schema.entry(&before)?;
            let new = schema.entry(&after)?;
            if old == new {
                continue;
            }
            let size = self.sizes.entry(*space).or_default();
            size.subtract(old.as_deref().map(size_of_entry).unwrap_or_default());
            size.add(new.as_deref().map(size_of_entry).unwrap_or_default());
            let key = stored_in(Space::Vectors(*space), table, item_key(&change.key));
            writes.push((key, new.as_deref().map(stored_entry)));
        }
        Ok(())
    }

    pub(super) fn apply_vector_step(&mut self, step: VectorStep, writes: &mut Vec<(Bytes, Option<Bytes>)>) {
        assert!(self.vector_work.contains_key(&step.space), "a step is logged only while there is work");
        writes.extend(step.writes);
        self.sizes.entry(step.space).or_default().add(step.growth);
        match step.rest {
            Some(rest) => self.vector_work.insert(step.space, rest),
            None => self.vector_work.remove(&step.space),
        };
    }
}

/// The next step in a partition. `None`: there is no work. `view` must show the items as of `state`.
pub fn next_vector_step<V: View + ?Sized>(
    view: &V,
    state: &IndexState,
    table: TableId,
    hashes: HashRange,
) -> Result<Option<VectorStep>, Error<V::Error>> {
    let Some((&space, work)) = state.vector_work.first_key_value() else { return Ok(None) };
    let index = index_in(&state.indexes, space);
    let mut writes = Vec::new();
    let mut growth = IndexSize::default();
    let rest = match work {
        VectorWork::Clearing(position) => {
            let entries = range_of(Space::Vectors(space), table, hashes);
            let position = read_step(view, &entries, position.as_ref(), |key, entry| {
                growth.subtract(size_of_entry(entry));
                writes.push((Bytes::copy_from_slice(key), None));
                Ok(())
            })?;
            match position {
                Some(_) => Some(VectorWork::Clearing(position)),
                None => index.map(|_| VectorWork::Filling(None)),
            }
        }
        VectorWork::Filling(position) => {
            let index = index.expect("a space is filled only while it has an index");
            let items = range_of(Space::Items, table, hashes);
            let position = read_step(view, &items, position.as_ref(), |key, item| {
                if let Some(entry) = index.schema.entry(item)? {
                    growth.add(size_of_entry(&entry));
                    let key = stored_in(Space::Vectors(space), table, item_key(key));
                    writes.push((key, Some(stored_entry(&entry))));
                }
                Ok(())
            })?;
            position.map(|key| VectorWork::Filling(Some(key)))
        }
    };
    Ok(Some(VectorStep { space, writes, growth, rest }))
}

/// Visits the keys and values of one step. Returns the new position, or `None` at the end of the span.
fn read_step<V: View + ?Sized>(
    view: &V,
    (first, end): &Span,
    position: Option<&Bytes>,
    mut visit: impl FnMut(&[u8], &[u8]) -> Result<(), Corrupt>,
) -> Result<Option<Bytes>, Error<V::Error>> {
    // The child of a split has its parent's position, which may lie outside of the span.
    let from = match position {
        Some(position) if position >= first => Bound::Excluded(&position[..]),
        Some(_) | None => Bound::Included(&first[..]),
    };
    let to = end.as_deref().map_or(Bound::Unbounded, Bound::Excluded);
    let mut keys = 0;
    let mut bytes = 0;
    let mut outcome = Ok(None);
    let read = view.range(from, to, false, &mut |key, stored| {
        keys += 1;
        bytes += key.len() + stored.len();
        let is_last = keys >= STEP_KEYS || bytes >= STEP_BYTES;
        let visited = split(stored).and_then(|(_, value)| visit(key, value));
        outcome = visited.map(|()| is_last.then(|| Bytes::copy_from_slice(key)));
        if outcome == Ok(None) { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
    });
    read.map_err(Error::View)?;
    Ok(outcome?)
}

/// Checks that vector indexes, given by name, can take an encoded item. The inner error is DynamoDB's text.
///
/// `updated_from`: the item before, if the item is the result of an update. Only changed attributes are then checked, because an item
/// that is older than an index may not fit it.
pub fn check_vectors<'a>(
    indexes: impl Iterator<Item = (&'a String, &'a VectorSchema)>,
    item: &[u8],
    updated_from: Option<&[u8]>,
) -> Result<Result<(), String>, Corrupt> {
    let is_kept = |name| updated_from.map_or(Ok(false), |before| is_unchanged(name, before, item));
    for (index, schema) in indexes {
        if let Some(value) = Entries::of_item(item).find(schema.attribute.as_str())?
            && !is_kept(&schema.attribute)?
            && let Err(fault) = schema.components(value)?
        {
            return Ok(Err(fault_message(fault, schema, index)));
        }
        let values = outline_of_item(item, schema.search_attributes().map(|attribute| &attribute.name))?;
        for attribute in schema.search_attributes() {
            if let Some(value) = values.get(&attribute.name)
                && let Err(unfit) = schema.check_attribute(attribute, value)
                && !is_kept(&attribute.name)?
            {
                return Ok(Err(rejection_message(&unfit, index, updated_from.is_some())));
            }
        }
    }
    Ok(Ok(()))
}

fn fault_message(fault: VectorFault, schema: &VectorSchema, index: &str) -> String {
    let VectorSchema { attribute, dimensions, .. } = schema;
    let detail = match fault {
        VectorFault::NotAList => {
            format!("Invalid type for parameter {attribute}, Expected: 32-bit floating point number list")
        }
        VectorFault::Element(position, actual) => format!(
            "Invalid type for parameter {attribute}[{position}], Expected: 32-bit floating point number, Actual: {actual}."
        ),
        VectorFault::Length(actual) => {
            format!("Invalid size for parameter {attribute}, Expected: {dimensions}, Actual: {actual}")
        }
    };
    format!("One or more parameter values were invalid. {detail} IndexName: {index}")
}
