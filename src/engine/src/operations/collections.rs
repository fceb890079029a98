//! Item collections: the items of a table that have the same partition key, with their entries in its local indexes.
//!
//! Partitions measure and limit them (`partition::Resized`); this reports their sizes.

use std::collections::BTreeMap;

use bytes::Bytes;
use watertable_core::{
    model::{codec, outline_of_item},
    partition::{collection_bytes, collection_key},
};

use super::{tables, target::Target};
use crate::{guard::Guarded, node::Error};

const GIGABYTE: u64 = 1 << 30;

/// An item collection and its size.
pub struct Collection {
    /// The partition key, encoded as an item.
    pub key: Bytes,
    /// Its size in gigabytes, rounded up.
    pub gigabytes_max: u64,
}

/// The collections of items that were written, by table; each is given encoded, whole or as its key.
///
/// Tables without local indexes have none. Collections whose size is unknown at the moment are left out: the
/// writes have succeeded either way.
pub async fn of_written<'a>(
    caller: &Guarded,
    written: Vec<(&'a str, Bytes)>,
) -> BTreeMap<&'a str, Vec<Collection>> {
    let mut collections: BTreeMap<&'a str, Vec<Collection>> = BTreeMap::new();
    for (table, item) in written {
        if let Ok(Some(collection)) = of_item(caller, table, item).await {
            let known = collections.entry(table).or_default();
            if known.iter().all(|other| other.key != collection.key) {
                known.push(collection);
            }
        }
    }
    collections
}

async fn of_item(caller: &Guarded, table: &str, item: Bytes) -> Result<Option<Collection>, Error> {
    let target = Target::look_up(caller, &tables::parse_name(table)?).await?;
    if target.table().indexes_in_order(true).is_empty() {
        return Ok(None);
    }
    let schema = target.schema();
    let corrupt = |error| Error::internal("the size of an item collection does not decode", &error);
    let attributes = outline_of_item(&item, schema.names()).map_err(corrupt)?;
    let key = collection_key(&target.stored_key(&attributes)?).map_err(corrupt)?;
    let found = caller.node().get(key, None, false).await?;
    let bytes = found.map_or(Ok(0), |found| collection_bytes(&found.item)).map_err(corrupt)?;
    let partition = attributes.into_iter().filter(|(name, _)| *name == schema.partition.name).collect();
    Ok(Some(Collection { key: codec::encoded(&partition), gigabytes_max: bytes.div_ceil(GIGABYTE).max(1) }))
}
