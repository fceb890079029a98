//! A secondary index has exactly the entries that the items of its table give, and counts them right. From AWS,
//! "Improving data access with secondary indexes in DynamoDB": an item without all of an index's key attributes is not
//! in the index; an entry holds the projected attributes, and the keys of index and table.
//!
//! Here global indexes are judged, which follow their tables with a delay: at the end, once nothing changes any more.
//! Entries are computed from decoded items, not by the functions that the nodes use.

use std::{collections::BTreeMap, sync::Arc};

use bytes::Bytes;
use watertable_core::{
    catalog::{Catalog, Table},
    model::{IndexSchema, Item, Projected, codec::decode_item},
    partition::{IndexLocation, IndexSize, item_key, stored_item, table_range},
};

use super::{Look, replicas_equal::dump};
use crate::{
    history::show,
    verdict::{Marks, Violation},
    world::World,
};

const NAME: &str = "index_equals_table";

/// Stored keys with what is stored under them.
type Stored = BTreeMap<Bytes, Bytes>;

/// Judges all global indexes.
pub fn check(world: &World, look: &Look, marks: &mut Marks) -> Result<(), Violation> {
    marks.add("invariant: index_equals_table", 0);
    let Some(catalog) = world.machines.iter().find_map(|machine| Some(machine.node()?.catalog())) else {
        return Ok(());
    };
    for table in catalog.tables.values().filter(|table| table.deleted_ms.is_none()) {
        for (name, index) in &table.indexes {
            let IndexLocation::Global(place) = index.location else { continue };
            let wrong = |what| Violation::new(NAME, format!("index {name} of {}: {what}", table.name));
            if !index.missing.is_empty() {
                return Err(wrong(format!("the older items of {:?} are not in it yet", index.missing)));
            }
            let (items, _) = stored(world, look, &catalog, table)?;
            let (entries, counted) = stored(world, look, &catalog, &catalog.tables[&place])?;
            let size = compare(&index.schema, &items, &entries).map_err(wrong)?;
            marks.add("invariant: index_equals_table", 1 + size.items);
            judge_size(counted, size).map_err(wrong)?;
        }
    }
    Ok(())
}

/// What the partitions of a table store, and how much that is by their own count.
fn stored(
    world: &World,
    look: &Look,
    catalog: &Arc<Catalog>,
    table: &Table,
) -> Result<(Stored, IndexSize), Violation> {
    let (mut all, mut counted) = (Stored::new(), IndexSize::default());
    for group in &table.partitions {
        let mut members = look.iter().filter_map(|(node, groups)| Some((*node, groups.get(group)?)));
        let Some((node, member)) = members.find(|(_, member)| member.is_serving) else {
            return Err(Violation::new(NAME, format!("group {group} has no leader")));
        };
        let (from, to) = table_range(table.id, catalog.partitions[group].range);
        all.extend(dump(world, node, (&from, to.as_ref()))?);
        if let Some(published) = &member.published {
            (counted.items, counted.bytes) =
                (counted.items + published.items, counted.bytes + published.bytes);
        }
    }
    Ok((all, counted))
}

/// The attributes that an index must hold of an item; `None`: it must have no entry.
fn held(schema: &IndexSchema, item: &Item) -> Option<Item> {
    let keys: Vec<_> = schema.partition.iter().chain(&schema.sort).map(|key| &key.name).collect();
    let is_held = |name| match &schema.projected {
        Projected::All => true,
        Projected::KeysOnly => false,
        Projected::Include(names) => names.contains(name),
    };
    let is_shown = |name| is_held(name) || keys.contains(&name) || schema.table.is_key(name.as_str());
    let shown = item.iter().filter(|(name, _)| is_shown(*name));
    let shown = shown.map(|(name, value)| (name.clone(), value.clone())).collect();
    keys.iter().all(|name| item.contains(*name)).then_some(shown)
}

/// Compares the entries of an index with the items of its table; returns the size of the index.
pub fn compare(schema: &IndexSchema, items: &Stored, entries: &Stored) -> Result<IndexSize, String> {
    let corrupt = |error: watertable_core::model::Corrupt| error.to_string();
    let decode = |stored: &Bytes| decode_item(&stored_item(stored)).map_err(corrupt);
    let key_of = |item: &Item| {
        let key = schema.table.key_of_item(item).map_err(|error| error.to_string())?;
        Ok::<_, String>(key.into_bytes())
    };
    let mut due = BTreeMap::new();
    for stored in items.values() {
        let item = decode(stored)?;
        if let Some(held) = held(schema, &item) {
            due.insert(key_of(&item)?, (held, false));
        }
    }
    let mut size = IndexSize::default();
    for (key, stored) in entries {
        let entry = decode(stored)?;
        let (shown, key) = (show::item(Some(&entry)), schema.decode_key(item_key(key)).map_err(corrupt)?);
        if key.iter().any(|(name, value)| entry.get(name) != Some(value)) {
            return Err(format!("the entry {shown} has the key {}", show::item(Some(&key))));
        }
        match due.get_mut(&key_of(&entry)?) {
            Some((held, is_there)) if *held == entry => *is_there = true,
            held => {
                let held = held.map(|(held, _)| &*held);
                return Err(format!("it has the entry {shown}, but its item gives {}", show::item(held)));
            }
        }
        (size.items, size.bytes) = (size.items + 1, size.bytes + entry.size() as u64);
    }
    match due.values().find(|(_, is_there)| !is_there) {
        Some((missing, _)) => Err(format!("it lacks the entry {}", show::item(Some(missing)))),
        None => Ok(size),
    }
}

/// Compares the counted size of an index with its real one.
pub fn judge_size(counted: IndexSize, real: IndexSize) -> Result<(), String> {
    if counted == real { Ok(()) } else { Err(format!("it counts {counted:?}, and has {real:?}")) }
}

#[cfg(test)]
mod tests {
    use watertable_core::model::{AttributeValue, KeyAttribute, KeySchema, KeyType, codec::encode_item};

    use super::*;
    use crate::history::{Key, name};

    fn number(value: &str) -> AttributeValue {
        AttributeValue::N(value.parse().expect("it is a number"))
    }

    /// An index by `n` that holds `w`.
    fn schema() -> IndexSchema {
        let key = |text, kind| KeyAttribute { name: name(text), kind };
        IndexSchema {
            table: KeySchema { partition: key("id", KeyType::S), sort: None },
            partition: vec![key("n", KeyType::N)],
            sort: Vec::new(),
            projected: Projected::Include([name("w")].into()),
        }
    }

    fn item(id: u64, attributes: &[(&str, &str)]) -> Item {
        let mut item = Key { table: 0, id, at: 0 }.item(false);
        for (text, value) in attributes {
            item.insert(name(text), number(value));
        }
        item
    }

    fn encoded(item: &Item) -> Vec<u8> {
        let mut bytes = Vec::new();
        encode_item(item, &mut bytes);
        bytes
    }

    fn stored(item: &Item) -> Bytes {
        [&[0; 8][..], &encoded(item)].concat().into()
    }

    fn items() -> Stored {
        let items = [item(1, &[("n", "5"), ("w", "7"), ("x", "1")]), item(2, &[("w", "8")])];
        items.iter().map(|item| (encoded(item).into(), stored(item))).collect()
    }

    /// The entry under the key that an item gives.
    fn entry(of: &Item, held: &Item) -> (Bytes, Bytes) {
        let key = schema().table.key_of_item(of).expect("it has a key");
        let entry = schema().entry(key.as_bytes(), &encoded(of)).expect("it decodes").expect("it has `n`");
        ([&[0; 8], &entry.key[..]].concat().into(), stored(held))
    }

    fn judge(entries: &[(Item, Item)]) -> Result<u64, String> {
        let entries = entries.iter().map(|(of, held)| entry(of, held)).collect();
        compare(&schema(), &items(), &entries).map(|size| size.items)
    }

    #[test]
    fn only_items_with_the_key_have_an_entry_and_it_holds_what_is_projected() {
        let held = item(1, &[("n", "5"), ("w", "7")]);
        assert_eq!(judge(&[(held.clone(), held)]), Ok(1));
    }

    #[test]
    fn an_entry_too_few_too_many_or_wrong_is_reported() {
        let right = item(1, &[("n", "5"), ("w", "7")]);
        let fails = |entries: &[(Item, Item)], why: &str| {
            let what = judge(entries).expect_err(why);
            assert!(what.contains(why), "{what}");
        };
        fails(&[], "it lacks the entry");
        let old = item(1, &[("n", "9"), ("w", "7")]);
        fails(
            &[(right.clone(), right.clone()), (old.clone(), old)],
            "n: 9, w: 7}, but its item gives {id: \"k1\", n: 5",
        );
        let whole = item(1, &[("n", "5"), ("w", "7"), ("x", "1")]);
        fails(&[(whole.clone(), whole)], "x: 1}, but its item gives");
        let gone = item(3, &[("n", "5")]);
        fails(&[(right.clone(), right.clone()), (gone.clone(), gone)], "but its item gives no item");
        fails(&[(right, item(1, &[("n", "6"), ("w", "7")]))], "has the key");
    }

    #[test]
    fn a_wrong_size_is_reported() {
        let size = IndexSize { items: 2, bytes: 30 };
        assert_eq!(judge_size(size, size), Ok(()));
        assert!(judge_size(IndexSize { items: 1, ..size }, size).is_err());
    }
}
