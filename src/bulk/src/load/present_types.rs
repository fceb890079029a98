//! The types that the attributes of a table's items have, by a sample.

use std::collections::BTreeMap;

use watertable_client::{Client, Scan};
use watertable_core::model::{AttributeValue, Item, TableName};
use watertable_import::ColumnType;

use crate::Error;

const SAMPLE_ITEMS: u32 = 1000;

/// The attributes that are only strings, only numbers or only booleans.
pub(super) async fn sample(
    client: &Client,
    table: &TableName,
) -> Result<BTreeMap<String, ColumnType>, Error> {
    match client.scan(table, Scan { limit: Some(SAMPLE_ITEMS), ..Scan::default() }).await {
        Ok(page) => Ok(uniform_types(&page.items)),
        // A key that may only write can still load.
        Err(error) if error.reason() == "AccessDeniedException" => Ok(BTreeMap::new()),
        Err(error) => Err(error.into()),
    }
}

fn uniform_types(items: &[Item]) -> BTreeMap<String, ColumnType> {
    let mut types: BTreeMap<String, Option<ColumnType>> = BTreeMap::new();
    for (name, value) in
        items.iter().flat_map(Item::iter).filter(|(_, value)| **value != AttributeValue::Null)
    {
        let kind = ColumnType::of_scalar(value);
        types.entry(name.to_string()).or_insert(kind).take_if(|first| Some(*first) != kind);
    }
    types.into_iter().filter_map(|(name, kind)| Some((name, kind?))).collect()
}
