//! The types that the attributes of a table's items have, by a sample.

use std::collections::BTreeMap;

use watertable_client::{Client, Scan};
use watertable_core::model::{AttributeValue, Item, TableName};

use crate::Error;

const SAMPLE_ITEMS: u32 = 1000;

/// The attributes that have only one type besides `NULL`, with the name of that type.
pub(super) async fn sample(
    client: &Client,
    table: &TableName,
) -> Result<BTreeMap<String, &'static str>, Error> {
    match client.scan(table, Scan { limit: Some(SAMPLE_ITEMS), ..Scan::default() }).await {
        Ok(page) => Ok(uniform_types(&page.items)),
        Err(error) if error.reason() == "AccessDeniedException" => Err(Error::Invalid(format!(
            "this key may not scan table {table}, so the types of its items cannot be compared; --mixed-types loads without that"
        ))),
        Err(error) => Err(error.into()),
    }
}

fn uniform_types(items: &[Item]) -> BTreeMap<String, &'static str> {
    let mut types: BTreeMap<String, Option<&'static str>> = BTreeMap::new();
    for (name, value) in
        items.iter().flat_map(Item::iter).filter(|(_, value)| **value != AttributeValue::Null)
    {
        let kind = Some(value.type_name());
        types.entry(name.to_string()).or_insert(kind).take_if(|first| Some(*first) != kind);
    }
    types.into_iter().filter_map(|(name, kind)| Some((name, kind?))).collect()
}
