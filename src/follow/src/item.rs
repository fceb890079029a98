//! Items in DynamoDB's JSON. They are passed on as text, and parsed only for their keys and to be compared.

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
};

use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;
use xxhash_rust::xxh3::{xxh3_64, xxh3_128};

/// A value in which the order of sets and the form of numbers do not matter.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "UPPERCASE")]
enum Value {
    S(String),
    N(Number),
    B(String),
    Bool(bool),
    Null(bool),
    M(BTreeMap<String, Value>),
    L(Vec<Value>),
    Ss(BTreeSet<String>),
    Ns(BTreeSet<Number>),
    Bs(BTreeSet<String>),
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(from = "String")]
struct Number(String);

impl From<String> for Number {
    fn from(text: String) -> Self {
        Self(watertable_core::model::Number::parse(&text).map_or(text, |number| number.to_string()))
    }
}

/// The key attributes of an item.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Key(BTreeMap<String, Value>);

impl fmt::Display for Key {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&serde_json::to_string(self).map_err(|_| fmt::Error)?)
    }
}

impl Key {
    pub(crate) fn hash(&self) -> u64 {
        xxh3_64(self.to_string().as_bytes())
    }
}

/// Equal for equal items.
pub(crate) type Fingerprint = u128;

/// An item with its key.
#[derive(Clone, Debug)]
pub(crate) struct Row {
    pub key: Key,
    pub item: Box<RawValue>,
}

impl Row {
    /// `names`: those of the key attributes.
    pub(crate) fn new(item: Box<RawValue>, names: &[String]) -> Result<Self, serde_json::Error> {
        let attributes: BTreeMap<String, &RawValue> = serde_json::from_str(item.get())?;
        let attribute = |name: &String| {
            let missing = || serde::de::Error::custom(format!("an item lacks its key {name}"));
            Ok((name.clone(), serde_json::from_str(attributes.get(name).ok_or_else(missing)?.get())?))
        };
        let key = Key(names.iter().map(attribute).collect::<Result<_, serde_json::Error>>()?);
        Ok(Self { key, item })
    }

    /// An item that cannot be parsed is compared by its text.
    pub(crate) fn fingerprint(&self) -> Fingerprint {
        let parsed = serde_json::from_str::<BTreeMap<String, Value>>(self.item.get());
        let normal = parsed.and_then(|item| serde_json::to_vec(&item));
        xxh3_128(normal.as_deref().unwrap_or(self.item.get().as_bytes()))
    }
}

/// A write to the copy.
#[derive(Clone, Debug)]
pub(crate) enum Write {
    Put(Row),
    Delete(Key),
}

impl Write {
    pub(crate) fn key(&self) -> &Key {
        let (Self::Put(Row { key, .. }) | Self::Delete(key)) = self;
        key
    }
}

/// The writes of one transaction, which has each item at most once.
#[derive(Default)]
pub(crate) struct Batch {
    pub writes: Vec<Write>,
    bytes: usize,
}

impl Batch {
    /// A transaction has 100 actions: the progress, the writes, and the pieces of the spool that they come from.
    const WRITES_MAX: usize = 90;
    /// A batch ends once it has this much JSON. With its spooled form, it is within a transaction's 4 MB.
    const BYTES_MAX: usize = 1 << 20;

    pub(crate) fn can_take(&self, key: &Key) -> bool {
        self.writes.len() < Self::WRITES_MAX
            && self.bytes < Self::BYTES_MAX
            && self.writes.iter().all(|write| write.key() != key)
    }

    pub(crate) fn push(&mut self, write: Write) {
        assert!(self.can_take(write.key()));
        self.bytes += if let Write::Put(row) = &write { row.item.get().len() } else { 0 };
        self.writes.push(write);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn row(json: &str) -> Row {
        Row::new(RawValue::from_string(json.to_owned()).unwrap(), &["id".to_owned()]).unwrap()
    }

    #[test]
    fn the_form_of_an_item_does_not_matter() {
        let one = row(r#"{"id":{"N":"1.0"},"m":{"M":{"s":{"NS":["2","1e1"]},"z":{"NULL":true}}}}"#);
        let other = row(r#"{ "m":{"M":{"z":{"NULL":true},"s":{"NS":["10","2"]}}}, "id":{"N":"1"} }"#);
        assert_eq!((&one.key, one.fingerprint()), (&other.key, other.fingerprint()));
        assert_eq!(one.key.to_string(), r#"{"id":{"N":"1"}}"#);
        let list = |elements| row(&format!(r#"{{"id":{{"S":"a"}},"l":{{"L":[{elements}]}}}}"#)).fingerprint();
        assert_ne!(list(r#"{"S":"1"},{"N":"1"}"#), list(r#"{"N":"1"},{"S":"1"}"#));
    }
}
