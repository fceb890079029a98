//! What a JSON value means.
//!
//! | shape | from |
//! |---|---|
//! | `{"id": 1}`, `{"id": {"N": "1"}}` | anywhere |
//! | `{"Item": {…}}` | a full export to S3; `aws dynamodb get-item` |
//! | `{"Metadata": {…}, "Keys": {…}, "NewImage": {…}}` | an incremental export; without the image, the item was deleted |
//! | `{"Items": […], "Count": 2}` | `aws dynamodb scan` and `query` |
//! | `{"orders": [{"PutRequest": {"Item": {…}}}, {"DeleteRequest": {"Key": {…}}}]}` | files for `batch-write-item` |

use std::{collections::BTreeMap, io, path::Path, sync::Arc};

use serde_json::{Value, value::RawValue};

use super::{
    Change, Entry, Origin, Wanted,
    entry::{Place, Sink},
};
use crate::{model::Item, terminal::json::Form};

const OF_PAGE: [&str; 7] = [
    "Items",
    "Count",
    "ScannedCount",
    "ConsumedCapacity",
    "LastEvaluatedKey",
    "NextToken",
    "ResponseMetadata",
];
const OF_INCREMENT: [&str; 4] = ["Metadata", "Keys", "NewImage", "OldImage"];

/// Turns the values of one file into entries.
pub(super) struct Shapes<'a, 'b> {
    pub file: Arc<Path>,
    pub wanted: &'a Wanted,
    pub sink: &'a mut Sink<'b>,
}

impl Shapes<'_, '_> {
    /// Reads a value that begins at `place`.
    pub fn read(&mut self, mut place: Place, text: Vec<u8>) -> io::Result<()> {
        let Some(elements) = self.wrapped(&text)? else { return self.read_one(place, text) };
        let mut before = 0;
        for element in elements.iter().map(|element| element.get().as_bytes()) {
            let offset = element.as_ptr().addr() - text.as_ptr().addr();
            (place, before) = (place.after(&text[before..offset]), offset);
            self.read_one(place, element.to_vec())?;
        }
        Ok(())
    }

    /// The elements, if the value wraps many.
    fn wrapped<'t>(&self, text: &'t [u8]) -> io::Result<Option<Vec<&'t RawValue>>> {
        let mentions = |word: &str| memchr::memmem::find(text, word.as_bytes()).is_some();
        if !mentions("\"Items\"") && !mentions("Request\"") {
            return Ok(None); // most values are parsed only once
        }
        let Ok(members) = serde_json::from_slice::<BTreeMap<String, &RawValue>>(text) else {
            return Ok(None);
        };
        let only = members.values().next().filter(|_| members.len() == 1);
        let array = if members
            .keys()
            .all(|name| OF_PAGE.contains(&name.as_str()) && !self.wanted.keys.contains_key(name))
        {
            members.get("Items")
        } else if let Some(inner) = only.and(members.get("RequestItems")) {
            return self.wrapped(inner.get().as_bytes());
        } else if members.values().all(|value| value.get().starts_with('[')) {
            let names = members.keys().cloned().collect::<Vec<_>>().join(", ");
            let unclear = || {
                io::Error::other(format!("it has items of several tables: --table must be one of {names}"))
            };
            Some(members.get(self.wanted.table.as_str()).or(only).ok_or_else(unclear)?)
        } else {
            None
        };
        Ok(array.and_then(|array| serde_json::from_str(array.get()).ok()))
    }

    fn read_one(&mut self, mut place: Place, text: Vec<u8>) -> io::Result<()> {
        let change = match serde_json::from_slice(text.trim_ascii_end()) {
            Ok(value) => self.change(value),
            Err(error) => {
                let (line, column) = (error.line().max(1) as u64, error.column().max(1) as u64);
                place = Place {
                    line: place.line + line - 1,
                    column: if line == 1 { place.column + column - 1 } else { column },
                };
                let why = error.to_string();
                Err(format!("not JSON: {}", why.rsplit_once(" at line ").map_or(&*why, |(why, _)| why)))
            }
        };
        (self.sink)(Entry { origin: Origin { file: self.file.clone(), place, text, header: None }, change })
    }

    fn change(&self, mut value: Value) -> Result<Change, String> {
        let members = value.as_object().ok_or("an item is a JSON object")?;
        let is_increment =
            members.len() > 1 && members.keys().all(|name| OF_INCREMENT.contains(&name.as_str()));
        let (puts, deletes): (&[&str], &[&str]) = match members.len() {
            1 => (&["/Item", "/PutRequest/Item"], &["/DeleteRequest/Key"]),
            _ if is_increment && members.contains_key("NewImage") => (&["/NewImage"], &[]),
            _ if is_increment => (&[], &["/Keys"]),
            _ => (&[], &[]),
        };
        for path in puts.iter().chain(deletes) {
            if let Some(inner) =
                value.pointer_mut(path).filter(|inner| inner.is_object() && !is_typed_key(inner))
            {
                return self.item(inner.take()).map(if puts.contains(path) {
                    Change::Put
                } else {
                    Change::Delete
                });
            }
        }
        self.item(value).map(Change::Put)
    }

    fn item(&self, value: Value) -> Result<Item, String> {
        let has_no_scalar = value.as_object().is_some_and(|members| members.values().all(Value::is_object));
        Form::of(self.wanted.is_typed || has_no_scalar).item(value).map_err(|error| error.to_string())
    }
}

/// Whether it is the typed value of a key attribute: a table's key may be named like a wrapper.
fn is_typed_key(value: &Value) -> bool {
    value.as_object().is_some_and(|members| members.len() == 1)
        && ["S", "N", "B"].iter().any(|kind| value[kind].is_string())
}
