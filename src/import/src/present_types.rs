//! The types that the attributes of a table's items have, by a sample.

use std::collections::BTreeMap;

use watertable_core::model::{AttributeValue, Item, TableName};

/// How many items of a table are sampled for [`Options::present_types`](super::Options::present_types).
pub const TYPE_SAMPLE_ITEMS: u32 = 1000;

/// The attributes that have only one type besides `NULL`, with the name of that type.
pub fn uniform_types(items: &[Item]) -> BTreeMap<String, &'static str> {
    let mut types: BTreeMap<String, Option<&'static str>> = BTreeMap::new();
    for (name, value) in
        items.iter().flat_map(Item::iter).filter(|(_, value)| **value != AttributeValue::Null)
    {
        let kind = Some(value.type_name());
        types.entry(name.to_string()).or_insert(kind).take_if(|first| Some(*first) != kind);
    }
    types.into_iter().filter_map(|(name, kind)| Some((name, kind?))).collect()
}

/// The refusal for a caller who may not take the sample.
pub fn sample_denied(table: &TableName) -> String {
    format!(
        "this key may not scan table {table}, so the types of its items cannot be compared; --mixed-types loads without that"
    )
}
