//! Tests that the entries of vector indexes follow the items, and that searches find the nearest ones.

use std::{collections::BTreeMap, ops::Bound, sync::Arc};

use bytes::Bytes;
use proptest::prelude::*;

use super::{
    store_test::{Store, decode, name, schema},
    *,
};
use crate::model::{
    AttributeValue, HashRange, Item, KeyType, Projected, codec,
    id::TableId,
    vector::{DistanceFunction, VectorIndex, VectorSchema},
};

const TABLE: TableId = TableId(1);
const SPACE: u8 = 10;
const HASHES: HashRange = HashRange { first: 0, last: u64::MAX };

fn index(revision: u64, function: DistanceFunction) -> VectorIndex {
    let schema = VectorSchema {
        table: schema(KeyType::N, None),
        attribute: name("v"),
        dimensions: 2,
        function,
        partition: None,
        filters: Vec::new(),
        projected: Projected::KeysOnly,
    };
    VectorIndex { space: SPACE, revision, schema }
}

/// Replaces the table's vector index by a new one, or by none.
fn set_index(store: &mut Store, function: Option<DistanceFunction>) {
    let revision = store.state.indexing.indexes.revision + 1;
    let vectors = function.map(|function| ("near".to_owned(), index(revision, function)));
    let vectors = Arc::new(vectors.into_iter().collect());
    store.apply_control(&Control::Indexes(Indexes { revision, vectors, ..Indexes::default() }));
}

/// Puts an item with this vector, or deletes the item. Items are large, so that a step of a backfill reads only a few.
fn write(store: &mut Store, id: u8, vector: Option<Vec<i8>>) {
    let number = |number: i32| AttributeValue::N(number.to_string().parse().unwrap());
    let key_schema = schema(KeyType::N, None);
    let mut item: Item = [(key_schema.partition.name.clone(), number(id.into()))].into_iter().collect();
    let key = stored_key(TABLE, &key_schema.key_of_item(&item).unwrap());
    let action = vector.map_or(WriteAction::Delete, |vector| {
        item.insert(name("v"), AttributeValue::L(vector.into_iter().map(i32::from).map(number).collect()));
        item.insert(name("padding"), AttributeValue::B(vec![0; 150_000].into()));
        WriteAction::Put { item: codec::encoded(&item) }
    });
    let evaluated = evaluate(store, &Write::new(key, action), false, &store.state.indexing.indexes).unwrap();
    if let Evaluation::Changed { change, .. } = evaluated {
        store.apply(&change);
    }
}

/// Returns whether there was a step to take.
fn take_step(store: &mut Store, hashes: HashRange) -> bool {
    let step = next_vector_step(store, &store.state.indexing, TABLE, hashes).unwrap();
    step.map(|step| store.apply_control(&Control::Vectors(step))).is_some()
}

/// The values in a space, by item key.
fn contents(store: &Store, space: Space) -> BTreeMap<Vec<u8>, Bytes> {
    let (first, end) = range_of(space, TABLE, HASHES);
    let stored = store.items.range(first..end.unwrap());
    stored.map(|(key, value)| (item_key(key).to_vec(), stored_item(value))).collect()
}

fn assert_entries_match_items(store: &Store) {
    let index = store.state.indexing.indexes.vectors.get("near");
    let entry_of = |(key, item): (Vec<u8>, Bytes)| Some((key, index?.schema.entry(&item).unwrap()?));
    let expected: BTreeMap<_, _> = contents(store, Space::Items).into_iter().filter_map(entry_of).collect();
    assert_eq!(contents(store, Space::Vectors(SPACE)), expected);
}

#[derive(Clone, Debug)]
enum Event {
    Write(u8, Option<Vec<i8>>),
    SetIndex(Option<DistanceFunction>),
    Step,
}

fn events() -> impl Strategy<Value = Vec<Event>> {
    // A vector of length 3 does not fit the index, like that of an older item.
    let vector = proptest::option::weighted(0.8, proptest::collection::vec(any::<i8>(), 2..=3));
    let function = proptest::sample::select(vec![DistanceFunction::Cosine, DistanceFunction::Euclidean]);
    let event = prop_oneof![
        8 => (0..16_u8, vector).prop_map(|(id, vector)| Event::Write(id, vector)),
        1 => proptest::option::weighted(0.8, function).prop_map(Event::SetIndex),
        3 => Just(Event::Step),
    ];
    proptest::collection::vec(event, 0..60)
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    #[test]
    fn entries_and_sizes_match_the_items_whenever_no_work_is_left(events in events()) {
        let mut store = Store::default();
        for event in events {
            match event {
                Event::Write(id, vector) => write(&mut store, id, vector),
                Event::SetIndex(function) => set_index(&mut store, function),
                Event::Step => drop(take_step(&mut store, HASHES)),
            }
            prop_assert_eq!(recount(&store, &store.state, TABLE, HASHES).unwrap().added_keys(Space::Vectors(SPACE)), 0);
        }
        while take_step(&mut store, HASHES) {}
        assert_entries_match_items(&store);
    }
}

#[test]
fn the_children_of_a_split_go_on_with_their_parents_backfill() {
    let mut store = Store::default();
    (0..20).for_each(|id| write(&mut store, id, Some(vec![1, 2])));
    set_index(&mut store, Some(DistanceFunction::Cosine));
    assert!(take_step(&mut store, HASHES) && take_step(&mut store, HASHES));
    let parent = store.state.clone();
    let mut indexed = parent.indexing.sizes[&SPACE].items;
    assert_eq!(indexed, 8);
    for hashes in HashRange::split_even(4) {
        store.state = parent.clone();
        while take_step(&mut store, hashes) {}
        indexed += store.state.indexing.sizes[&SPACE].items - 8;
    }
    assert_eq!(indexed, 20, "no item is indexed twice");
    assert_entries_match_items(&store);
}

/// The ids and scores of the three items that are nearest to (1, 0), read in pages of one entry or of all.
fn search(function: DistanceFunction, page_bytes: usize) -> Vec<(String, f64)> {
    let mut store = Store::default();
    set_index(&mut store, Some(function));
    for (id, vector) in (0..).zip([[2, 0], [0, 1], [-3, 0], [4, 3], [-1, -1]]) {
        write(&mut store, id, Some(vector.into()));
    }
    let index = index(1, function);
    let mut range = vector_range(TABLE, &index, None).unwrap();
    let vector = function.pack(&[1.0, 0.0]).into();
    let search = VectorSearch { index, vector, count: 3, filter: None, projection: None };
    let mut nearest = Nearest::new(search.count);
    loop {
        let page = search_page(&store, &search, &range, nearest.distance_max(), page_bytes).unwrap();
        nearest.merge(page.neighbors);
        let Some(last_key) = page.last_key else { break };
        range.0 = Bound::Excluded(last_key);
    }
    let described = |(distance, item): (f64, Bytes)| {
        let [(_, AttributeValue::N(id))] = &Vec::from_iter(decode(&item))[..] else { panic!("only the key") };
        (id.to_string(), (function.score(distance) * 1000.0).round() / 1000.0)
    };
    nearest.finish().unwrap().into_iter().map(described).collect()
}

#[test]
fn a_search_finds_the_same_items_in_pages_of_any_size() {
    for (function, expected) in [
        (DistanceFunction::Cosine, [("0", 0.0), ("3", 0.2), ("1", 1.0)]),
        (DistanceFunction::Euclidean, [("0", 1.0), ("1", 1.414), ("4", 2.236)]),
        (DistanceFunction::DotProduct, [("3", 4.0), ("0", 2.0), ("1", 0.0)]),
    ] {
        let expected = expected.map(|(id, score)| (id.to_owned(), score));
        assert_eq!(search(function, 1), expected);
        assert_eq!(search(function, usize::MAX), expected);
    }
}

#[test]
fn only_the_final_items_decide_whether_a_result_is_too_large() {
    let neighbor = |distance: f64, mib: usize| Neighbor {
        distance,
        key: Bytes::new(),
        item: Some(vec![0; mib << 20].into()),
    };
    let outcome = |last: Neighbor| {
        let mut nearest = Nearest::new(2);
        nearest.merge(vec![neighbor(1.0, 9), neighbor(3.0, 9)]);
        nearest.merge(vec![last]);
        nearest.finish().map(|found| found.len())
    };
    assert_eq!(outcome(neighbor(2.0, 1)), Some(2));
    assert_eq!(outcome(neighbor(4.0, 1)), None);
}
