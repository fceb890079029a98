//! A view with the cache of vectors must read what a view without it reads.

use std::ops::{Bound, ControlFlow};

use bytes::Bytes;
use proptest::prelude::*;
use watertable_core::{
    model::{id::GroupId, vector::SPACES},
    partition::{Batch, Span},
};

use super::Store;
use crate::{Items, ItemsView, memory::Memory, watch::Watch};

const GROUP: GroupId = GroupId(1);
const LARGE_CACHE_BYTES: u64 = 1 << 20;

fn store_with(cache_bytes: u64) -> Store {
    let store = Store::open(Box::new(Memory::default()), None, Watch::default()).unwrap();
    store.with_vector_cache(cache_bytes)
}

fn key(number: u8) -> Bytes {
    Bytes::from(vec![*SPACES.start(), number])
}

fn value(byte: u8) -> Bytes {
    Bytes::from(vec![byte; 200 + usize::from(byte)])
}

fn everything() -> Span {
    (key(0), Some(key(u8::MAX)))
}

fn commit(store: &Store, writes: impl IntoIterator<Item = (u8, Option<u8>)>) {
    let writes = writes.into_iter().map(|(number, byte)| (key(number), byte.map(value))).collect();
    store.commit(Batch { group: GROUP, state: Bytes::new(), writes }).unwrap();
}

fn read(view: &dyn ItemsView, from: Bound<u8>, to: u8, count_max: usize) -> Vec<(Vec<u8>, Vec<u8>)> {
    let from = from.map(key);
    let mut entries = Vec::new();
    let read =
        view.range(from.as_ref().map(Bytes::as_ref), Bound::Excluded(&key(to)), false, &mut |key, value| {
            entries.push((key.to_vec(), value.to_vec()));
            if entries.len() < count_max { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
        });
    read.unwrap();
    entries
}

fn search(store: &Store, from: u8, to: u8) -> Vec<(Vec<u8>, Vec<u8>)> {
    read(&*store.vector_view().unwrap(), Bound::Included(from), to, usize::MAX)
}

#[derive(Clone, Debug)]
enum Step {
    Commit(Vec<(u8, Option<u8>)>),
    Import(u8),
    Remove,
    OpenViews,
    Read { nth_newest: usize, from: Bound<u8>, to: u8, count_max: usize },
    SearchAll,
}

fn step() -> impl Strategy<Value = Step> {
    let from = prop_oneof![(0..100_u8).prop_map(Bound::Included), (0..100_u8).prop_map(Bound::Excluded)];
    let read = (0..4_usize, from, 0..130_u8, 1..150_usize);
    prop_oneof![
        6 => prop::collection::vec((0..100_u8, any::<Option<u8>>()), 1..4).prop_map(Step::Commit),
        1 => any::<u8>().prop_map(Step::Import),
        1 => Just(Step::Remove),
        6 => Just(Step::OpenViews),
        12 => read.prop_map(|(nth_newest, from, to, count_max)| Step::Read { nth_newest, from, to, count_max }),
        6 => Just(Step::SearchAll),
    ]
}

proptest! {
    #[test]
    fn old_and_new_views_read_their_own_moments(
        steps in prop::collection::vec(step(), 1..80),
        cache_bytes in prop::sample::select(vec![0, 12_000, LARGE_CACHE_BYTES]),
    ) {
        let store = store_with(cache_bytes);
        commit(&store, (0..100).map(|number| (number, Some(number))));
        let mut views = vec![(store.vector_view().unwrap(), store.view().unwrap())];
        for step in steps {
            match step {
                Step::Commit(writes) => commit(&store, writes),
                Step::Import(byte) => {
                    let entries: Vec<_> = (0..100).map(|number| (key(number), value(byte))).collect();
                    store.import_begin(GROUP, &[everything()]).unwrap();
                    store.import_chunk(GROUP, &entries).unwrap();
                    store.import_finish(GROUP, Bytes::new()).unwrap();
                }
                Step::Remove => store.remove(GROUP, &[everything()]).unwrap(),
                Step::OpenViews => views.insert(0, (store.vector_view().unwrap(), store.view().unwrap())),
                Step::Read { nth_newest, from, to, count_max } => {
                    let (cached, plain) = &views[nth_newest % views.len()];
                    prop_assert!(read(&**cached, from, to, count_max) == read(&**plain, from, to, count_max));
                }
                Step::SearchAll => {
                    let expected = read(&*store.view().unwrap(), Bound::Included(0), 200, usize::MAX);
                    prop_assert!(search(&store, 0, 200) == expected);
                }
            }
            prop_assert!(store.vectors.filled_bytes() as u64 <= cache_bytes);
        }
    }
}

#[test]
fn the_second_search_fills_the_cache_and_a_write_removes_one_block() {
    let store = store_with(LARGE_CACHE_BYTES);
    commit(&store, (0..200).map(|number| (number, Some(0))));
    search(&store, 0, 200);
    assert_eq!(store.vectors.filled_bytes(), 0);
    search(&store, 0, 200);
    let all_bytes = store.vectors.filled_bytes();
    assert!(all_bytes > 200 * value(0).len());
    commit(&store, [(100, None)]);
    assert!((all_bytes * 3 / 4..all_bytes).contains(&store.vectors.filled_bytes()));
}

#[test]
fn nothing_is_cached_while_a_commit_is_under_way() {
    let store = store_with(LARGE_CACHE_BYTES);
    commit(&store, [(1, Some(1))]);
    let under_way = store.vectors.begin_commit(&[key(1)]);
    search(&store, 0, 200);
    search(&store, 0, 200);
    drop(under_way);
    assert_eq!(store.vectors.filled_bytes(), 0);
}

#[test]
fn a_range_that_is_no_longer_searched_makes_room_for_another() {
    let store = store_with(25_000);
    commit(&store, (0..100).map(|number| (number, Some(0))));
    commit(&store, (100..150).map(|number| (number, Some(1))));
    search(&store, 0, 100);
    search(&store, 0, 100);
    for _ in 0..50 {
        search(&store, 100, 150);
    }
    // An entry has 8 bytes of lengths and a key of 2 bytes.
    assert_eq!(store.vectors.filled_bytes(), 50 * (10 + value(1).len()));
}
