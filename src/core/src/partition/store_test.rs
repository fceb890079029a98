//! The item store of this module's tests, and how they bind expressions.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::ops::{Bound, RangeBounds};

use bytes::Bytes;
use serde::{Serialize, de::DeserializeOwned};

use super::*;
use crate::expression::ast::{Condition, KeyCondition, Projection, Update};
use crate::expression::{self, Kind, Placeholders};
use crate::model::{
    AttributeName, AttributeValue, Item, KeyAttribute, KeySchema, KeyType, codec, format, id::Position,
};

/// Items in memory, with the state of their partition.
#[derive(Default)]
pub struct Store {
    pub items: BTreeMap<Bytes, Bytes>,
    pub state: State,
}

impl View for Store {
    type Error = Infallible;

    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, Infallible> {
        Ok(self.items.get(key).cloned())
    }

    fn range(
        &self,
        from: Bound<&[u8]>,
        to: Bound<&[u8]>,
        reverse: bool,
        visit: &mut Visit<'_>,
    ) -> Result<(), Infallible> {
        let contained = |key: &Bytes| RangeBounds::<[u8]>::contains(&(from, to), &key[..]);
        let mut inside: Vec<_> = self.items.iter().filter(|(key, _)| contained(key)).collect();
        if reverse {
            inside.reverse();
        }
        let _ = inside.into_iter().try_for_each(|(key, stored)| visit(key, stored));
        Ok(())
    }
}

impl Store {
    /// Encodes a change into an entry, decodes it and applies it, as every replica does.
    pub(crate) fn apply(&mut self, change: &Change) {
        let index = self.state.applied.map_or(0, |applied| applied.index + 1);
        let mut encoder = entry::Encoder::new(1, index);
        encoder.push(change);
        self.apply_entry(index, encoder.finish());
    }

    /// The same for a control entry.
    pub(crate) fn apply_control(&mut self, control: &Control) {
        let index = self.state.applied.map_or(0, |applied| applied.index + 1);
        self.apply_entry(index, entry::encode_control(1, index, control));
    }

    fn apply_entry(&mut self, index: u64, entry: Bytes) {
        let decoded = Entry::decode(entry).expect("decodes");
        let mut writes = Vec::new();
        self.state
            .apply(
                Position::new(1, index),
                Some(decoded),
                &mut writes,
                &mut RecentCalls::default(),
                &mut Checkpoints::default(),
            )
            .expect("applies");
        for (key, stored) in writes {
            match stored {
                Some(stored) => drop(self.items.insert(key, stored)),
                None => drop(self.items.remove(&key)),
            }
        }
    }

    /// Stores an item at version 1.
    pub(crate) fn put(&mut self, key: Bytes, item: &Item) {
        self.items.insert(key, stored::stored(1, &codec::encoded(item)));
    }
}

pub(crate) fn name(text: &str) -> AttributeName {
    AttributeName::parse(text).expect("a name")
}

pub(crate) fn decode(bytes: &[u8]) -> Item {
    codec::decode_item(bytes).expect("an item")
}

/// The value as another node receives it.
pub(crate) fn travelled<T: Serialize + DeserializeOwned>(sent: &T) -> T {
    format::decode(&format::encode(sent)).expect("arrives")
}

/// The key `pk`, and `sk` if it has a type.
pub(crate) fn schema(partition: KeyType, sort: Option<KeyType>) -> KeySchema {
    let attribute = |text, kind| KeyAttribute { name: name(text), kind };
    KeySchema { partition: attribute("pk", partition), sort: sort.map(|kind| attribute("sk", kind)) }
}

/// Binds the expressions of a request, which share their placeholders.
pub struct Expressions {
    placeholders: Placeholders,
}

impl Expressions {
    /// `names` and `values` by placeholder, such as `#N` and `:v`.
    pub(crate) fn new(names: BTreeMap<String, String>, values: BTreeMap<String, AttributeValue>) -> Self {
        let names = (!names.is_empty()).then_some(names);
        let values = (!values.is_empty()).then_some(values);
        Self { placeholders: Placeholders::new(names, values).expect("good placeholders") }
    }

    pub(crate) fn condition(&mut self, kind: Kind, text: &str) -> Condition {
        let parsed = expression::parse(kind, text).expect("parses");
        self.placeholders.condition(&parsed).expect("binds")
    }

    pub(crate) fn update(&mut self, text: &str) -> Update {
        let parsed = expression::parse(Kind::Update, text).expect("parses");
        self.placeholders.update(&parsed).expect("binds")
    }

    pub(crate) fn projection(&mut self, text: &str) -> Projection {
        let parsed = expression::parse(Kind::Projection, text).expect("parses");
        self.placeholders.projection(&parsed).expect("binds")
    }

    pub(crate) fn key_condition(&mut self, text: &str, schema: &KeySchema) -> KeyCondition {
        let parsed = expression::parse(Kind::KeyCondition, text).expect("parses");
        self.placeholders.key_condition(&parsed, schema).expect("binds")
    }

    pub(crate) fn finish(self) {
        self.placeholders.finish().expect("all placeholders are used");
    }
}
