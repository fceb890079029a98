//! Describes to policies how a request uses items: which partition keys, which attributes, and what it returns.

use std::collections::BTreeSet;

use base64::{Engine, engine::general_purpose::STANDARD};
use watertable_core::{
    access::ItemAccess,
    expression::Subject,
    model::{AttributeValue, Item, lookup::Entries, outline_of_item},
    partition::Returns,
};

use super::{items::Target, parameters::Meaning};
use crate::{
    guard::{Guarded, Verb},
    node::Error,
};

/// The attributes that the expressions of a request name.
pub(super) fn of_expressions(meaning: &Meaning) -> ItemAccess {
    let conditions = [&meaning.condition, &meaning.filter].into_iter().flatten().flat_map(|it| it.paths());
    let updated = meaning.update.iter().flat_map(|(update, _)| update.paths());
    let projected = meaning.projection.iter().flat_map(|projection| &projection.paths);
    let names: BTreeSet<_> = conditions.chain(updated).chain(projected).map(|path| &path.name).collect();
    ItemAccess { attributes: names.into_iter().map(ToString::to_string).collect(), ..ItemAccess::default() }
}

/// The value of a partition key, as a policy writes it.
pub(super) fn leading_key(value: &AttributeValue) -> String {
    if let AttributeValue::S(text) = value {
        text.clone()
    } else if let AttributeValue::N(number) = value {
        number.to_string()
    } else if let AttributeValue::B(bytes) = value {
        STANDARD.encode(bytes)
    } else {
        String::new() // the request is invalid
    }
}

impl Target {
    /// Authorizes a read of the item with this key.
    pub(super) fn authorize_get(&self, node: &Guarded, key: &Item, meaning: &Meaning) -> Result<(), Error> {
        let select =
            Some(if meaning.projection.is_some() { "SPECIFIC_ATTRIBUTES" } else { "ALL_ATTRIBUTES" });
        node.authorize_items(Verb::Get, (&self.table().name, None), &|| {
            Some(ItemAccess { select, ..self.usage(Subject::Item(key), meaning) })
        })
    }

    /// Authorizes a write of this item, or of the item with this key.
    pub(super) fn authorize_write(
        &self,
        node: &Guarded,
        (verb, item): (Verb, Subject<'_>),
        meaning: &Meaning,
        (returns, shows_rejected): (Returns, bool),
    ) -> Result<(), Error> {
        let returns = Some(match returns {
            _ if shows_rejected => "ALL_OLD", // a condition that fails on purpose would show all attributes
            Returns::Nothing => "NONE",
            Returns::AllOld => "ALL_OLD",
            Returns::AllNew => "ALL_NEW",
            Returns::UpdatedOld => "UPDATED_OLD",
            Returns::UpdatedNew => "UPDATED_NEW",
        });
        node.authorize_items(verb, (&self.table().name, None), &|| {
            Some(ItemAccess { returns, ..self.usage(item, meaning) })
        })
    }

    fn usage(&self, item: Subject<'_>, meaning: &Meaning) -> ItemAccess {
        const SOUND: &str = "the items of requests are checked when they are read";
        let (mut usage, partition) = (of_expressions(meaning), &self.schema().partition.name);
        match item {
            Subject::Item(key) => {
                usage.leading_keys.extend(key.get(partition).map(leading_key));
                usage.attributes.extend(key.iter().map(|(name, _)| name.to_string()));
            }
            Subject::Encoded(item) => {
                let key = outline_of_item(item, [partition]).expect(SOUND);
                usage.leading_keys.extend(key.get(partition).map(leading_key));
                let names =
                    Entries::of_item(item).map(|entry| String::from_utf8_lossy(entry.expect(SOUND).name));
                usage.attributes.extend(names.map(String::from));
            }
            Subject::Nothing => {}
        }
        usage
    }
}
