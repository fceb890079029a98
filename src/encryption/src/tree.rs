//! A key for each number, of which any can be forgotten.
//!
//! The keys are the leaves of a binary tree in which each key is derived from its parent. Source: Goldreich, Goldwasser and
//! Micali, "How to construct random functions". So a new table needs no write for its key. To forget a leaf, its ancestors
//! are replaced by their other descendants.

use std::collections::{BTreeMap, BTreeSet};

use ring::hmac;
use serde::{Deserialize, Serialize};

pub(super) type Key = [u8; 32];

/// Derives a key for one purpose from another key.
pub(super) fn derive(key: &Key, purpose: &str, number: u64) -> Key {
    let mut context = hmac::Context::with_key(&hmac::Key::new(hmac::HMAC_SHA256, key));
    for part in [purpose.as_bytes(), b"\0", &number.to_le_bytes()] {
        context.update(part);
    }
    context.sign().as_ref().try_into().expect("SHA-256 has 32 bytes")
}

/// The ids whose keys are needed.
#[derive(Clone, Debug)]
pub struct Needed {
    /// Those in use.
    pub live: BTreeSet<u64>,
    /// The newest id given out. All above it are needed, too.
    pub last: u64,
}

/// Subtrees, by their first leaf: the last leaf, and the key of the root.
#[derive(Clone, Serialize, Deserialize)]
pub(super) struct Tree(BTreeMap<u64, (u64, Key)>);

type Subtree = (u64, (u64, Key));

fn halves((first, (last, key)): Subtree) -> [Subtree; 2] {
    let middle = first.midpoint(last);
    [(first, (middle, derive(&key, "half", 0))), (middle + 1, (last, derive(&key, "half", 1)))]
}

impl Tree {
    pub(crate) fn new(root: Key) -> Self {
        Self([(0, (u64::MAX, root))].into())
    }

    /// The key of a number; `None` if it is forgotten.
    pub(crate) fn leaf(&self, number: u64) -> Option<Key> {
        let (first, rest) = self.0.range(..=number).next_back().filter(|(_, (last, _))| number <= *last)?;
        let mut subtree = (*first, *rest);
        while subtree.0 < subtree.1.0 {
            let [low, high] = halves(subtree);
            subtree = if number < high.0 { low } else { high };
        }
        Some(subtree.1.1)
    }

    /// The tree from which only the needed keys can be derived.
    pub(crate) fn pruned(&self, needed: &Needed) -> Self {
        let (mut open, mut kept): (Vec<Subtree>, _) = (self.0.clone().into_iter().collect(), BTreeMap::new());
        while let Some(subtree @ (first, (last, _))) = open.pop() {
            let live = needed.live.range(first..=last).count() as u64;
            if first > needed.last || live > last.min(needed.last) - first {
                kept.extend([subtree]);
            } else if live > 0 || last > needed.last {
                open.extend(halves(subtree));
            }
        }
        Self(kept)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(32))]
        #[test]
        fn pruning_keeps_exactly_the_needed_keys(last in 0_u64..20, mut live in prop::collection::btree_set(0_u64..20, 0..20)) {
            live.retain(|id| *id <= last);
            let (whole, needed) = (Tree::new([7; 32]), Needed { live, last });
            let pruned = whole.pruned(&needed).pruned(&needed);
            let mut seen = BTreeSet::new();
            for id in (0..24).chain([u64::MAX]) {
                let key = whole.leaf(id).unwrap();
                prop_assert!(seen.insert(key));
                prop_assert_eq!(pruned.leaf(id), (id > last || needed.live.contains(&id)).then_some(key));
            }
        }
    }
}
