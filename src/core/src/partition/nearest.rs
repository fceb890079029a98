//! Exact search in a vector index: compares a vector with every entry in a range, and keeps the nearest items.
//!
//! A search reads page by page, like a scan. A page returns its own nearest items, and [`Nearest`] merges the pages of all
//! partitions. Items at the same distance are in the order of their stored keys, so the result does not depend on the order of pages.

use std::ops::{Bound, ControlFlow};

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::{Error, KeyRange, Space, View, get, item_key, stored::split, stored_in, table_and_hash};
use crate::{
    expression::{
        Subject,
        ast::{Condition, Projection},
        sharing::{Leaf, Leaves},
    },
    model::{
        AttributeValue, Corrupt, codec,
        lookup::Entries,
        vector::{VectorIndex, rounded},
    },
};

/// The most bytes of encoded items in the result of a search. DynamoDB's limit has the same number.
const RESULT_BYTES_MAX: usize = 16 * 1024 * 1024;
/// Reading an entry takes about as long as comparing so many more bytes.
const ENTRY_OVERHEAD_BYTES: usize = 1024;
/// A comparison in a condition takes about as long as comparing so many bytes of vectors.
const COMPARISON_BYTES: usize = 256;

/// What a search looks for.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct VectorSearch {
    /// The index.
    pub index: VectorIndex,
    /// The search vector, packed for the index's distance function.
    pub vector: Bytes,
    /// How many items to find.
    pub count: usize,
    /// The condition on the attributes of the search schema.
    pub filter: Option<Condition>,
    /// The attributes to return. If absent: all that the index holds, except the vector.
    pub projection: Option<Projection>,
}

impl Leaves for VectorSearch {
    fn visit(&mut self, visit: &mut dyn FnMut(Leaf<'_>)) {
        self.filter.visit(visit);
        self.projection.visit(visit);
    }
}

/// An item that a search has found.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Neighbor {
    /// Its distance from the search vector. Lower is nearer, whatever the function.
    pub distance: f64,
    /// The stored key of its entry.
    pub key: Bytes,
    /// The projected item, encoded. Absent if a result with this item would be too large.
    pub item: Option<Bytes>,
}

/// The nearest items of a page.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct NeighborPage {
    /// The items, nearest first.
    pub neighbors: Vec<Neighbor>,
    /// The bytes of the entries that were read.
    pub bytes: u64,
    /// The stored key of the last entry that was read, if the range may have more.
    pub last_key: Option<Bytes>,
}

/// The nearest items so far, nearest first.
#[derive(Debug)]
pub struct Nearest {
    count: usize,
    neighbors: Vec<Neighbor>,
}

impl Nearest {
    /// Begins a search for so many items.
    pub fn new(count: usize) -> Self {
        assert!(count > 0, "a search looks for at least one item");
        Self { count, neighbors: Vec::with_capacity(count + 1) }
    }

    /// No item beyond this distance can be among the nearest.
    pub fn distance_max(&self) -> f64 {
        self.neighbors.get(self.count - 1).map_or(f64::INFINITY, |farthest| farthest.distance)
    }

    fn insert(&mut self, new: Neighbor) {
        let is_nearer = |known: &Neighbor| (known.distance, &known.key) < (new.distance, &new.key);
        let position = self.neighbors.partition_point(is_nearer);
        self.neighbors.insert(position, new);
        self.neighbors.truncate(self.count);
    }

    /// Adds the items of a page.
    pub fn merge(&mut self, neighbors: Vec<Neighbor>) {
        for neighbor in neighbors {
            self.insert(neighbor);
        }
        // Later pages can only put more bytes before an item. So what does not fit now will never fit.
        let mut bytes = 0;
        for neighbor in &mut self.neighbors {
            bytes += neighbor.item.as_ref().map_or(0, Bytes::len);
            neighbor.item.take_if(|_| bytes > RESULT_BYTES_MAX);
        }
    }

    /// The distances and the encoded items, nearest first. `None`: together, the items are too large.
    pub fn finish(self) -> Option<Vec<(f64, Bytes)>> {
        self.neighbors.into_iter().map(|neighbor| Some((neighbor.distance, neighbor.item?))).collect()
    }
}

/// An entry that may meet the condition.
struct Candidate {
    distance: f64,
    /// Whether only its item can tell, because the entry has rounded numbers.
    is_doubtful: bool,
}

impl VectorSearch {
    /// The numbers of the condition, rounded as those in entries are. Any other number in an entry compares as the exact one does.
    fn rounded_numbers(&self) -> Vec<AttributeValue> {
        let mut numbers = Vec::new();
        self.filter.clone().visit(&mut |leaf| match leaf {
            Leaf::Value(value) if value.type_name() == "N" => numbers.push(rounded(value.outline().clone())),
            Leaf::Value(_) | Leaf::Name(_) => {}
        });
        numbers
    }

    /// `None`: the stored entry does not meet the condition. `numbers`: see [`Self::rounded_numbers`].
    fn candidate(&self, stored: &[u8], numbers: &[AttributeValue]) -> Result<Option<Candidate>, Corrupt> {
        let schema = &self.index.schema;
        let (_, entry) = split(stored)?;
        let too_short = Corrupt { what: "a vector that is too short", offset: 0 };
        let (vector, attributes) = entry.split_at_checked(schema.vector_bytes()).ok_or(too_short)?;
        let mut is_doubtful = false;
        for filter in schema.filters.iter().filter(|_| !numbers.is_empty()) {
            if let Some(value) = Entries::of_item(attributes).find(filter.name.as_str())? {
                is_doubtful |= numbers.contains(&codec::decode_value(value)?);
            }
        }
        if !is_doubtful && !self.holds_for(attributes)? {
            return Ok(None);
        }
        Ok(Some(Candidate { distance: schema.function.distance(&self.vector, vector), is_doubtful }))
    }

    fn holds_for(&self, item: &[u8]) -> Result<bool, Corrupt> {
        self.filter.as_ref().map_or(Ok(true), |filter| filter.holds(Subject::Encoded(item)))
    }

    /// What the search returns of an encoded item.
    fn project(&self, item: &[u8]) -> Result<Bytes, Corrupt> {
        let schema = &self.index.schema;
        let mut held = Vec::new();
        for attribute in Entries::of_item(item) {
            let attribute = attribute?;
            let is_vector = attribute.name == schema.attribute.as_str().as_bytes();
            if schema.holds(attribute.name) && (!is_vector || self.projection.is_some()) {
                held.extend_from_slice(attribute.whole);
            }
        }
        match &self.projection {
            Some(projection) => projection.project_encoded(&held),
            None => Ok(held.into()),
        }
    }
}

/// Searches the first entries of a range, until about `bytes_max` bytes are read. Items beyond `distance_max` are left out.
///
/// `view` must show entries and items as of one moment.
pub fn search_page<V: View + ?Sized>(
    view: &V,
    search: &VectorSearch,
    (from, to): &KeyRange,
    distance_max: f64,
    bytes_max: usize,
) -> Result<NeighborPage, Error<V::Error>> {
    let mut nearest = Nearest::new(search.count);
    let mut page = NeighborPage::default();
    let overhead_bytes =
        ENTRY_OVERHEAD_BYTES + COMPARISON_BYTES * search.filter.as_ref().map_or(0, comparisons);
    let mut work_bytes = 0;
    let mut corrupt = None;
    let numbers = search.rounded_numbers();
    let mut doubtful = Vec::new();
    let read = view.range(borrowed(from), borrowed(to), false, &mut |key, stored| {
        match search.candidate(stored, &numbers) {
            Ok(Some(Candidate { distance, is_doubtful }))
                if distance <= distance_max && distance < nearest.distance_max() =>
            {
                let neighbor = Neighbor { distance, key: Bytes::copy_from_slice(key), item: None };
                if is_doubtful { doubtful.push(neighbor) } else { nearest.insert(neighbor) }
            }
            Ok(_) => {}
            Err(error) => {
                corrupt = Some(error);
                return ControlFlow::Break(());
            }
        }
        page.bytes += stored.len() as u64;
        work_bytes += stored.len() + overhead_bytes;
        if work_bytes < bytes_max {
            return ControlFlow::Continue(());
        }
        page.last_key = Some(Bytes::copy_from_slice(key));
        ControlFlow::Break(())
    });
    read.map_err(Error::View)?;
    corrupt.map_or(Ok(()), Err)?;
    // The nearest first, so that few items are read.
    doubtful.sort_by(|one, other| one.distance.total_cmp(&other.distance));
    for neighbor in doubtful {
        if neighbor.distance > nearest.distance_max() {
            break;
        }
        if search.holds_for(&item_of(view, &neighbor)?)? {
            nearest.insert(neighbor);
        }
    }
    page.neighbors = nearest.neighbors;
    fetch_items(view, search, &mut page.neighbors)?;
    Ok(page)
}

/// About how many comparisons a condition makes at most.
fn comparisons(condition: &Condition) -> usize {
    match condition {
        Condition::And(parts) | Condition::Or(parts) => parts.iter().map(comparisons).sum(),
        Condition::Not(part) => comparisons(part),
        Condition::In(_, candidates) => candidates.len(),
        Condition::Compare(..)
        | Condition::Between(..)
        | Condition::Exists(_)
        | Condition::NotExists(_)
        | Condition::Type(..)
        | Condition::BeginsWith(..)
        | Condition::Contains(..)
        | Condition::Is(_) => 1,
    }
}

fn borrowed(bound: &Bound<Bytes>) -> Bound<&[u8]> {
    bound.as_ref().map(Bytes::as_ref)
}

fn item_of<V: View + ?Sized>(view: &V, neighbor: &Neighbor) -> Result<Bytes, Error<V::Error>> {
    let (table, _) = table_and_hash(&neighbor.key).ok_or(Corrupt { what: "a stored key", offset: 0 })?;
    let key = stored_in(Space::Items, table, item_key(&neighbor.key));
    let item = get(view, &key).map_err(Error::View)?;
    Ok(item.ok_or(Corrupt { what: "a vector without its item", offset: 0 })?)
}

/// Gives neighbors their items, as far as these fit into a result.
fn fetch_items<V: View + ?Sized>(
    view: &V,
    search: &VectorSearch,
    neighbors: &mut [Neighbor],
) -> Result<(), Error<V::Error>> {
    let mut bytes = 0;
    for neighbor in neighbors {
        let projected = search.project(&item_of(view, neighbor)?)?;
        bytes += projected.len();
        if bytes > RESULT_BYTES_MAX {
            break;
        }
        neighbor.item = Some(projected);
    }
    Ok(())
}
