//! Follows the top-level attributes that the selected changes of an item have altered.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::model::{AttributeName, Corrupt, codec, lookup::Entries};

/// An attribute that the selected changes have altered. Values are encoded, and absent where the item lacks the attribute.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AlteredAttribute {
    /// The attribute's name.
    pub name: String,
    /// Its value before the first selected change that altered it.
    pub before: Option<Bytes>,
    /// Its value after the last one.
    pub after: Option<Bytes>,
    /// Whether another change has altered it between two selected ones.
    pub is_interleaved: bool,
}

impl AlteredAttribute {
    /// Whether an item has the value from before the selected changes.
    pub fn is_back_in(&self, item: &[u8]) -> Result<bool, Corrupt> {
        Ok(Entries::of_item(item).find(&self.name)? == self.before.as_deref())
    }

    /// Whether putting the attribute back in an item would take back another change.
    pub fn is_overwritten_in(&self, item: &[u8]) -> Result<bool, Corrupt> {
        Ok(self.is_interleaved || Entries::of_item(item).find(&self.name)? != self.after.as_deref())
    }

    /// Its name as that of an attribute.
    pub fn attribute_name(&self) -> Result<AttributeName, Corrupt> {
        AttributeName::parse(&self.name).map_err(|_| NO_NAME)
    }
}

const NO_NAME: Corrupt = Corrupt { what: "the name of an attribute", offset: 0 };

/// The attributes that selected changes have altered, by name.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(super) struct Alterations(BTreeMap<String, AlteredAttribute>);

impl Alterations {
    /// Takes a selected change from one encoded item to another.
    pub(super) fn add(&mut self, old: &[u8], new: &[u8]) -> Result<(), Corrupt> {
        let mut values: BTreeMap<&[u8], [Option<&[u8]>; 2]> = BTreeMap::new();
        for (side, item) in [old, new].into_iter().enumerate() {
            for entry in Entries::of_item(item) {
                let entry = entry?;
                values.entry(entry.name).or_default()[side] = Some(entry.value);
            }
        }
        for (name, [old, new]) in values.into_iter().filter(|(_, [old, new])| old != new) {
            let name = str::from_utf8(name).map_err(|_| NO_NAME)?;
            let old = old.map(Bytes::copy_from_slice);
            let attribute = self.0.entry(name.to_owned()).or_insert_with(|| AlteredAttribute {
                name: name.to_owned(),
                before: old.clone(),
                after: old.clone(),
                is_interleaved: false,
            });
            attribute.is_interleaved |= attribute.after != old;
            attribute.after = new.map(Bytes::copy_from_slice);
        }
        Ok(())
    }

    /// The attributes whose selected changes do not cancel each other out, without those that are to be `kept` as they are.
    pub(super) fn remaining(&self, kept: &BTreeSet<String>) -> Vec<AlteredAttribute> {
        let remains = |attribute: &&AlteredAttribute| {
            let is_altered = attribute.is_interleaved || attribute.before != attribute.after;
            is_altered && !kept.contains(&attribute.name)
        };
        self.0.values().filter(remains).cloned().collect()
    }
}

/// Whether an encoded item has all these attributes as they were before the selected changes.
pub fn are_back_in(attributes: &[AlteredAttribute], item: &[u8]) -> Result<bool, Corrupt> {
    attributes.iter().try_fold(true, |all, attribute| Ok(all && attribute.is_back_in(item)?))
}

/// The encoded item with these attributes put back.
pub fn put_back(attributes: &[AlteredAttribute], item: &[u8]) -> Result<Bytes, Corrupt> {
    let mut item = codec::decode_item(item)?;
    for attribute in attributes {
        match &attribute.before {
            Some(value) => item.insert(attribute.attribute_name()?, codec::decode_value(value)?),
            None => item.remove(attribute.name.as_str()),
        };
    }
    Ok(codec::encoded(&item))
}
