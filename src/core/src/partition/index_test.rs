//! Tests that local indexes always agree with the items, and that queries of them find what they should.

use std::collections::BTreeMap;

use bytes::Bytes;
use proptest::prelude::*;

use super::store_test::{Store, name, schema};
use super::*;
use crate::{
    expression::ast::SortCondition,
    model::{
        AttributeValue, HashRange, IndexSchema, Item, KeyAttribute, KeyType, Number, Projected,
        codec::encoded, id::TableId,
    },
};

const TABLE: TableId = TableId(7);

fn number(value: i64) -> AttributeValue {
    AttributeValue::N(Number::parse(&value.to_string()).expect("a number"))
}

fn text(text: &str) -> AttributeValue {
    AttributeValue::S(text.to_owned())
}

fn index(number: u8, sort: &str, projected: Projected) -> (String, Index) {
    let table = schema(KeyType::S, Some(KeyType::S));
    let sort = vec![KeyAttribute { name: name(sort), kind: KeyType::N }];
    let schema = IndexSchema { partition: vec![table.partition.clone()], sort, projected, table };
    (format!("by{number}"), Index { place: IndexLocation::Local(number), schema })
}

/// A partition with two local indexes.
fn store() -> Store {
    let all = [index(1, "a", Projected::All), index(2, "b", Projected::KeysOnly)];
    let mut store = Store::default();
    let expiry = Some(Expiry { attribute: name("b"), generation: 1, first_hash: 0 });
    store.state.indexing.indexes =
        Indexes { revision: 1, all: std::sync::Arc::new(all.into()), expiry, ..Indexes::default() };
    store
}

#[derive(Clone, Debug)]
struct Wish {
    key: (u8, u8),
    /// Absent: the item is deleted.
    values: Option<(Option<i64>, Option<i64>, i64)>,
}

fn wishes() -> impl Strategy<Value = Vec<Wish>> {
    let values = (proptest::option::of(0..3i64), proptest::option::of(0..3i64), 0..2i64);
    let wish = ((0..2u8, 0..3u8), proptest::option::weighted(0.8, values));
    proptest::collection::vec(wish.prop_map(|(key, values)| Wish { key, values }), 0..40)
}

fn item((partition, sort): (u8, u8), (a, b, other): (Option<i64>, Option<i64>, i64)) -> Item {
    let mut item = Item::new();
    item.insert(name("pk"), text(&partition.to_string()));
    item.insert(name("sk"), text(&sort.to_string()));
    item.insert(name("other"), number(other));
    for (attribute, value) in [("a", a), ("b", b)] {
        value.map(|value| item.insert(name(attribute), number(value)));
    }
    item
}

fn write(store: &mut Store, wish: &Wish) {
    let key = item(wish.key, (None, None, 0));
    let key = stored_key(TABLE, &schema(KeyType::S, Some(KeyType::S)).key_of_item(&key).expect("a key"));
    let action = wish
        .values
        .map_or(WriteAction::Delete, |values| WriteAction::Put { item: encoded(&item(wish.key, values)) });
    let write = Write {
        key,
        action,
        condition: None,
        returns: ReturnImage::Nothing,
        returns_item_on_failure: false,
        reports_size: false,
        call: None,
        writer: None,
    };
    let indexes = store.state.indexing.indexes.clone();
    if let Evaluation::Changed { change, .. } = evaluate(store, &write, false, &indexes).expect("evaluates") {
        store.apply(&change);
    }
}

/// The entries of an index, computed from the items.
fn recomputed(store: &Store, number: u8, schema: &IndexSchema) -> BTreeMap<Bytes, Bytes> {
    let (from, to) = table_range(TABLE, HashRange::FULL);
    let items = store.items.range(from..to.expect("an end"));
    let entry =
        |(key, stored): (&Bytes, &Bytes)| schema.entry(item_key(key), &stored_item(stored)).expect("sound");
    let entries = items.filter_map(entry);
    entries.map(|entry| (stored_in(Space::Local(number), TABLE, &entry.key), entry.item)).collect()
}

proptest! {
    #[test]
    fn local_indexes_agree_with_the_items(wishes in wishes()) {
        let mut store = store();
        for wish in &wishes {
            write(&mut store, wish);
        }
        let indexes = store.state.indexing.indexes.clone();
        for (number, index) in [(1_u8, &indexes.all["by1"]), (2, &indexes.all["by2"])] {
            let expected = recomputed(&store, number, &index.schema);
            let (from, to) = segment_range(Space::Local(number), TABLE, 0, 1).expect("a segment");
            let found = store.items.range((from, to));
            let found: BTreeMap<Bytes, Bytes> = found.map(|(key, it)| (key.clone(), stored_item(it))).collect();
            prop_assert_eq!(&found, &expected);
            let size = store.state.indexing.sizes.get(&number).copied().unwrap_or_default();
            let bytes = expected.values().map(|item| crate::model::lookup::item_size(item).expect("sound") as u64);
            prop_assert_eq!(size, IndexSize { items: expected.len() as u64, bytes: bytes.sum() });
        }
    }

    #[test]
    fn every_item_that_expires_is_in_the_space_of_expiry(wishes in wishes()) {
        let mut store = store();
        for wish in &wishes {
            write(&mut store, wish);
        }
        let expiry = store.state.indexing.indexes.expiry.clone().expect("items expire");
        let (from, to) = table_range(TABLE, HashRange::FULL);
        let items = store.items.range(from..to.expect("an end"));
        let key = |(key, stored): (&Bytes, &Bytes)| expiry.key_of(key, &stored_item(stored)).expect("sound");
        let mut expected: Vec<Bytes> = items.filter_map(key).collect();
        expected.sort();
        let (from, to) = stale_expiry_keys(u64::MAX, TABLE, 0);
        let found: Vec<Bytes> = store.items.range(from..to.expect("an end")).map(|(key, _)| key.clone()).collect();
        prop_assert_eq!(&found, &expected);
        for key in found {
            prop_assert!(store.items.contains_key(&expired_item(TABLE, &key)));
        }
    }

    #[test]
    fn queries_of_an_index_find_what_meets_the_condition(wishes in wishes(), low in 0..3i64, high in 0..3i64) {
        let mut store = store();
        for wish in &wishes {
            write(&mut store, wish);
        }
        let schema = &store.state.indexing.indexes.all["by1"].schema;
        let (least, most) = (number(low), number(high));
        type Meets = Box<dyn Fn(i64) -> bool>;
        let conditions: [(Option<SortCondition>, Meets); 7] = [
            (None, Box::new(|_| true)),
            (Some(SortCondition::Equal(least.clone())), Box::new(move |a| a == low)),
            (Some(SortCondition::Less(least.clone())), Box::new(move |a| a < low)),
            (Some(SortCondition::LessOrEqual(least.clone())), Box::new(move |a| a <= low)),
            (Some(SortCondition::Greater(least.clone())), Box::new(move |a| a > low)),
            (Some(SortCondition::GreaterOrEqual(least.clone())), Box::new(move |a| a >= low)),
            (Some(SortCondition::Between(least, most)), Box::new(move |a| low <= a && a <= high)),
        ];
        for (condition, meets) in conditions {
            let range = index_range(Space::Local(1), TABLE, schema, &[&text("1")], condition.as_ref());
            let (from, to) = range.expect("good values");
            let limits = PageLimits { items_max: usize::MAX, bytes_max: usize::MAX };
            let (from, to) = (from.as_ref().map(|key| &key[..]), to.as_ref().map(|key| &key[..]));
            let page = page(&store, from, to, false, limits, &Select::default()).expect("reads");
            let last = wishes.iter().map(|wish| (wish.key, wish.values)).collect::<BTreeMap<_, _>>();
            let there = last.into_iter().filter_map(|(key, values)| Some((key, values?)));
            let mut expected: Vec<_> = there
                .filter(|((partition, _), (a, ..))| *partition == 1 && a.is_some_and(&meets))
                .map(|(key, values)| (values.0, key.1, encoded(&item(key, values))))
                .collect();
            expected.sort();
            let expected: Vec<Bytes> = expected.into_iter().map(|(_, _, item)| item).collect();
            prop_assert_eq!(page.items, expected);
        }
    }
}

#[test]
fn texts_are_found_by_their_beginning() {
    let table = schema(KeyType::S, Some(KeyType::S));
    let sort = vec![KeyAttribute { name: name("t"), kind: KeyType::S }];
    let schema =
        IndexSchema { partition: vec![table.partition.clone()], sort, projected: Projected::All, table };
    let begins = |prefix: &str| {
        let condition = SortCondition::BeginsWith(text(prefix));
        index_range(Space::Local(1), TABLE, &schema, &[&text("1")], Some(&condition)).expect("a range")
    };
    let key =
        |t: &str| stored_in(Space::Local(1), TABLE, &schema.prefix(&[&text("1"), &text(t)]).expect("a key"));
    for (prefix, found, not_found) in [
        ("ab", ["ab", "ab\0", "abc"], ["a", "aa", "b"]),
        ("a\0", ["a\0", "a\0b", "a\0\0"], ["a", "ab", "\0"]),
    ] {
        let range = begins(prefix);
        let contains = |t: &str| std::ops::RangeBounds::contains(&range, &key(t));
        assert!(found.iter().all(|t| contains(t)) && !not_found.iter().any(|t| contains(t)), "{prefix:?}");
    }
}
