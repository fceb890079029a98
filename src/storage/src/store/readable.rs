//! Finds the items of a damaged range that can still be read by their keys.
//!
//! A read of a range merges all layers of an engine. It fails over all keys that a damaged block spans, although most of the items
//! there are in other layers. So the keys are listed layer by layer, past the damage. A get then decides each key: it succeeds only if no
//! damaged block can hold a newer value.

use std::{
    collections::BTreeSet,
    ops::{Bound, ControlFlow},
};

use bytes::Bytes;
use watertable_core::partition::{Span, View};

use super::{
    Store,
    probe::{WholeEngine, end_of_damage},
};
use crate::{Error, ItemPage, disk::Layer, error::catch_damage, holes::next_key, keys};

/// A page looks at no more keys than this.
const KEYS_MAX: usize = 1000;

/// See [`Repair::readable_items`](crate::Repair::readable_items).
pub(super) fn readable_items(store: &Store, range: &Span, bytes_max: usize) -> Result<ItemPage, Error> {
    let Listing { keys, end, .. } = list_keys(store, range)?;
    let mut items = Vec::new();
    let mut bytes = 0;
    for key in keys {
        if bytes >= bytes_max {
            return Ok(ItemPage { items, end: Some(key) });
        }
        match catch_damage("read an item", || store.get(&key)) {
            Ok(Some(value)) => {
                bytes += key.len() + value.len();
                items.push((key, value));
            }
            Ok(None) | Err(Error::Corrupt { .. }) => {}
            Err(error) => return Err(error),
        }
    }
    Ok(ItemPage { items, end })
}

fn list_keys(store: &Store, (from, to): &Span) -> Result<Listing, Error> {
    let mut listing = Listing { from: from.clone(), end: to.clone(), keys: BTreeSet::new() };
    let view = store.disk.view();
    let layers = view.layers();
    if layers.is_empty() {
        listing.add(&WholeEngine(store))?;
    }
    for layer in layers {
        listing.add(&*layer)?;
    }
    Ok(listing)
}

/// The first keys of a range.
struct Listing {
    from: Bytes,
    /// `keys` has all keys up to here that the layers could give. The end moves closer if there are too many keys.
    end: Option<Bytes>,
    keys: BTreeSet<Bytes>,
}

impl Listing {
    fn is_before_end(&self, key: &[u8]) -> bool {
        self.end.as_ref().is_none_or(|end| key < &end[..])
    }

    /// Adds the keys that a layer can give.
    fn add(&mut self, layer: &dyn Layer) -> Result<(), Error> {
        let mut next = Some(self.from.clone());
        while let Some(mut from) = next.filter(|from| self.is_before_end(from)) {
            let bounds = keys::item_bounds(Bound::Included(&from), Bound::Unbounded);
            let read = catch_damage("read keys", || {
                layer.keys(bounds, false, &mut |key| {
                    let key = keys::parse_item(key).expect("the bounds admit only items");
                    from = next_key(key);
                    self.insert(key)
                })
            });
            let Err(error) = read else { break };
            next = end_of_damage(layer, &from)?;
            if next.as_ref() == Some(&from) {
                // The error was no lasting damage.
                return Err(error);
            }
        }
        Ok(())
    }

    /// Breaks if the key is beyond the end.
    fn insert(&mut self, key: &[u8]) -> ControlFlow<()> {
        if !self.is_before_end(key) {
            return ControlFlow::Break(());
        }
        self.keys.insert(Bytes::copy_from_slice(key));
        if self.keys.len() > KEYS_MAX {
            self.end = self.keys.pop_last();
        }
        ControlFlow::Continue(())
    }
}
