//! Tests of the persistent map against `BTreeMap`.

use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

use proptest::prelude::*;

use super::*;
use crate::model::format;

/// Sets or removes a run of keys: long enough to fill and to empty chunks.
fn edit() -> impl Strategy<Value = (u16, u16, Option<u8>)> {
    (0_u16..1500, prop_oneof![1_u16..3, 100_u16..600], proptest::option::of(0_u8..3))
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(32))]

    #[test]
    fn it_behaves_like_a_btree_map_and_knows_what_has_changed(edits in proptest::collection::vec(edit(), 1..12)) {
        let (mut map, mut model) = (Map::default(), BTreeMap::new());
        for (first, count, value) in edits {
            let (map_before, model_before) = (map.clone(), model.clone());
            for key in first..first + count {
                match value {
                    Some(value) => {
                        map.insert(key, value);
                        model.insert(key, value);
                    }
                    None => prop_assert_eq!(map.remove(&key), model.remove(&key)),
                }
            }
            prop_assert!(map.iter().eq(&model) && map.len() == model.len());
            prop_assert!(map_before.iter().eq(&model_before), "a clone is not changed");
            prop_assert!((0..2100).all(|key| map.get(&key) == model.get(&key)));
            let changed = (0..2100).filter(|key| model.get(key) != model_before.get(key));
            let expected: Vec<_> = changed.map(|key| (key, model.get(&key))).collect();
            let found: Vec<_> = map.changes_since(&map_before).into_iter().map(|(key, it)| (*key, it)).collect();
            prop_assert_eq!(found, expected);
        }
        prop_assert_eq!(format::encode(&map), format::encode(&model));
        prop_assert_eq!(format::decode(&format::encode(&model)), Ok(map));
    }
}

#[test]
fn one_change_copies_and_compares_one_value() {
    static TOUCHED: AtomicUsize = AtomicUsize::new(0);
    struct Counted(u32);
    impl Clone for Counted {
        fn clone(&self) -> Self {
            TOUCHED.fetch_add(1, Relaxed);
            Self(self.0)
        }
    }
    impl PartialEq for Counted {
        fn eq(&self, other: &Self) -> bool {
            TOUCHED.fetch_add(1, Relaxed);
            self.0 == other.0
        }
    }
    let mut map = Map::default();
    (0..10_000).for_each(|key| map.insert(key, Counted(0)));
    let before = map.clone();
    map.get_mut(&5_000).expect("it is there").0 = 1;
    assert_eq!((map.changes_since(&before).len(), TOUCHED.load(Relaxed)), (1, 2));
    let is_shared = |(new, old): &(&Chunk<_, _>, _)| Arc::ptr_eq(new, *old);
    let shared = map.chunks.iter().zip(before.chunks.iter()).filter(is_shared).count();
    assert_eq!(shared, map.chunks.len() - 1);
}
