//! What a JSON value means: an item, or a wrapper around items.
//!
//! | shape | from |
//! |---|---|
//! | `{"id": 1}`, `{"id": {"N": "1"}}` | anywhere |
//! | `{"Item": {…}}` | a full export; GetItem |
//! | `{"Metadata": {…}, "Keys": {…}, "NewImage": {…}}`, in Ion inside `Record` | an incremental export; without the image, the item was deleted |
//! | `{"PutRequest": {"Item": {…}}}`, `{"DeleteRequest": {"Key": {…}}}` | BatchWriteItem |
//! | `{"Items": […], "Count": 2}` | Scan, Query |
//! | `{"Responses": {"orders": […]}}`, `{"Responses": […]}` | BatchGetItem, TransactGetItems |
//! | `{"orders": […]}`, also inside `RequestItems` | files for `batch-write-item` |
//! | `{"DataModel": [{"TableName": …, "TableData": […]}]}` | NoSQL Workbench |
//! | `{"data": […], "total": 2}` | any other program |
//!
//! An object that has the table's partition key is an item, whatever else it has.

use std::io;

use watertable_core::model::TableName;

use super::{
    convert::tag,
    tape::{Kind, Value},
};
use crate::{Schema, entry::refuse, schema::select_table};

/// What responses have besides their items. SDKs add members that begin with `$`.
const OF_RESPONSE: [&str; 11] = [
    "Items",
    "Item",
    "Responses",
    "TableName",
    "Count",
    "ScannedCount",
    "ConsumedCapacity",
    "LastEvaluatedKey",
    "NextToken",
    "UnprocessedKeys",
    "ResponseMetadata",
];
const OF_INCREMENT: [&str; 4] = ["Metadata", "Keys", "NewImage", "OldImage"];
/// What programs call an array of items.
const OF_ITEMS: [&str; 12] = [
    "data",
    "items",
    "results",
    "result",
    "records",
    "rows",
    "value",
    "entries",
    "content",
    "hits",
    "docs",
    "documents",
];
/// How the names of members end that announce another page, unless they begin with "next".
const OF_PAGING: [&str; 8] = [
    "lastevaluatedkey",
    "unprocessedkeys",
    "continuationtoken",
    "nextlink",
    "hasmore",
    "hasnext",
    "hasnextpage",
    "istruncated",
];
/// How many objects may be around an array of items.
const WRAPPERS_MAX: usize = 3;

/// What is known about the table.
#[derive(Clone, Copy)]
pub(super) struct Shapes<'a> {
    pub table: &'a TableName,
    pub partition_key: Option<&'a str>,
}

/// What an item's envelope says.
pub(super) struct Envelope<'v> {
    /// The item, or the key to delete.
    pub item: Value<'v>,
    pub is_deletion: bool,
    pub is_increment: bool,
}

/// Where a wrapper has its items.
#[derive(Default)]
pub(super) struct Wrapper<'v> {
    pub arrays: Vec<Value<'v>>,
    /// How many objects are around the arrays.
    pub depth: usize,
    pub schema: Option<Schema>,
    /// The path of the array, if the wrapper is of no known kind.
    pub path: Option<String>,
}

/// Whether an object has an array of objects, which may be items that lack their key.
fn has_objects(object: Value<'_>, depth: usize) -> bool {
    object.members().take_while(|_| depth > 0).any(|(_, member)| match member.kind() {
        Kind::Array => member.children().any(|element| element.kind() == Kind::Object),
        _ => has_objects(member, depth - 1),
    })
}

impl Shapes<'_> {
    fn key<'v>(self, object: Value<'v>) -> Option<Value<'v>> {
        object.get(self.partition_key?)
    }

    /// Whether an object is an item. A table's key may be named like the member of a wrapper.
    fn has_key(self, object: Value<'_>) -> bool {
        self.key(object).is_some_and(|key| match key.kind() {
            Kind::Array => false,
            Kind::Object => is_typed_key(key) || key.members().all(|(name, _)| name.name().starts_with('$')),
            _ => true,
        })
    }

    /// Whether an item has DynamoDB's types. A key is a scalar, so it shows that beyond doubt.
    pub(crate) fn is_typed(self, item: Value<'_>) -> bool {
        match self.key(item) {
            Some(key) => tag(key).is_some(),
            None => item.members().all(|(_, value)| tag(value).is_some()),
        }
    }

    /// Finds the item in a value that is no wrapper.
    pub(crate) fn envelope(self, value: Value<'_>) -> Envelope<'_> {
        let plain = Envelope { item: value, is_deletion: false, is_increment: false };
        if self.has_key(value) {
            return plain;
        }
        let count = value.members().count();
        let only = |name: &str| value.get(name).filter(|_| count == 1);
        let record = only("Record").unwrap_or(value);
        let is_increment =
            record.members().count() > 1 && has_only(record, |name| OF_INCREMENT.contains(&name));
        let (put, delete) = match is_increment {
            true => (record.get("NewImage").filter(|image| image.kind() != Kind::Null), record.get("Keys")),
            false => (
                only("PutRequest").or(is_response(value).then_some(value)).and_then(|it| it.get("Item")),
                only("DeleteRequest").and_then(|request| request.get("Key")),
            ),
        };
        match put.or(delete).filter(|item| item.kind() == Kind::Object) {
            Some(item) => Envelope { item, is_deletion: put.is_none(), is_increment },
            None => plain,
        }
    }

    /// Finds the arrays of items in a value; `None` if it is no wrapper. Only a value that is alone in its file may be a
    /// wrapper of an unknown kind: one line among many that lacks the key is a bad item, whatever it contains.
    pub(crate) fn wrapper<'v>(self, value: Value<'v>, is_alone: bool) -> io::Result<Option<Wrapper<'v>>> {
        if self.has_key(value) {
            return Ok(None);
        }
        let array = |name: &str| value.get(name).filter(|member| member.kind() == Kind::Array);
        let object = |name: &str| value.get(name).filter(|member| member.kind() == Kind::Object);
        if let Some(items) = array("Items").or(array("Responses")).filter(|_| is_alone || is_response(value))
        {
            return Ok(Some(Wrapper { arrays: vec![items], depth: 1, ..Wrapper::default() }));
        }
        if let Some(tables) = object("RequestItems").or(object("Responses").filter(|_| is_response(value))) {
            return self.of_tables(tables, 2).map(Some);
        }
        if let Some(tables) = array("DataModel").filter(|_| value.get("ModelName").is_some()) {
            return self.of_model(tables).map(Some);
        }
        let is_request =
            |element: Value<'_>| element.get("PutRequest").or(element.get("DeleteRequest")).is_some();
        let mut firsts = value.members().filter_map(|(_, array)| array.children().next());
        if value.members().all(|(_, member)| member.kind() == Kind::Array) && firsts.any(is_request) {
            return self.of_tables(value, 1).map(Some);
        }
        let mut found = Vec::new();
        if is_alone && self.envelope(value).item.span() == value.span() && !self.is_typed(value) {
            self.search(value, &mut Vec::new(), &mut found);
            if found.is_empty() && !has_objects(value, WRAPPERS_MAX) {
                found.extend(self.empty_array(value, WRAPPERS_MAX));
            }
        }
        // Without a key, an item with a list of maps looks the same.
        let may_be_item = self.partition_key.is_none() && value.members().count() > 4;
        if found.is_empty() || may_be_item {
            return Ok(None);
        }
        let names: Vec<_> = found.iter().map(|(path, _)| &path[path.len() - 1]).collect();
        let (path, array) = found.swap_remove(select_table(&names, self.table)?);
        Ok(Some(Wrapper { arrays: vec![array], depth: path.len(), path: Some(path.join(".")), schema: None }))
    }

    /// Collects the arrays that begin with an item, with the names that lead to them.
    fn search<'v>(
        self,
        object: Value<'v>,
        path: &mut Vec<String>,
        found: &mut Vec<(Vec<String>, Value<'v>)>,
    ) {
        for (name, member) in object.members() {
            path.push(name.name().into_owned());
            if member.kind() == Kind::Array
                && member.children().next().is_some_and(|first| self.is_item(first))
            {
                found.push((path.clone(), member));
            } else if path.len() < WRAPPERS_MAX && found.len() < 100 {
                self.search(member, path, found);
            }
            path.pop();
        }
    }

    /// An empty array whose name says that it is for items. Any other may be an attribute of an item that lacks its key.
    fn empty_array(self, object: Value<'_>, depth: usize) -> Option<(Vec<String>, Value<'_>)> {
        object.members().take_while(|_| depth > 0).find_map(|(name, member)| {
            let name = name.name().into_owned();
            let is_for_items =
                OF_ITEMS.iter().chain([&self.table.as_str()]).any(|it| it.eq_ignore_ascii_case(&name));
            if is_for_items
                && member.kind() == Kind::Array
                && member.is_complete()
                && member.children().next().is_none()
            {
                return Some((vec![name], member));
            }
            let (below, array) = self.empty_array(member, depth - 1)?;
            Some(([vec![name], below].concat(), array))
        })
    }

    fn is_item(self, value: Value<'_>) -> bool {
        value.kind() == Kind::Object
            && (self.partition_key.is_none() || self.has_key(self.envelope(value).item))
    }

    /// Of an object with one array for each table.
    fn of_tables(self, tables: Value<'_>, depth: usize) -> io::Result<Wrapper<'_>> {
        let (names, arrays): (Vec<_>, Vec<_>) =
            tables.members().map(|(name, array)| (name.name(), array)).unzip();
        if names.is_empty() {
            return Ok(Wrapper::default());
        }
        let at = select_table(&names, self.table)?;
        if arrays[at].kind() != Kind::Array {
            return refuse(format!("it has no array of items for the table {}", names[at]));
        }
        Ok(Wrapper { arrays: vec![arrays[at]], depth, ..Wrapper::default() })
    }

    /// Of the tables of a model from NoSQL Workbench. Their facets have items, too.
    fn of_model(self, tables: Value<'_>) -> io::Result<Wrapper<'_>> {
        if !tables.is_complete() {
            return refuse("this model of NoSQL Workbench is too large");
        }
        let names: Vec<_> =
            tables.children().map(|it| it.get("TableName").map(Value::name).unwrap_or_default()).collect();
        if names.is_empty() {
            return Ok(Wrapper::default());
        }
        let table =
            tables.children().nth(select_table(&names, self.table)?).expect("there is one for each name");
        let definition = ["KeyAttributes", "GlobalSecondaryIndexes"]
            .into_iter()
            .filter_map(|name| Some((name.to_owned(), serde_json::from_slice(table.get(name)?.raw()).ok()?)));
        let schema = Schema::of(&serde_json::Value::Object(definition.collect()));
        let holders = table.get("TableFacets").into_iter().flat_map(Value::children).chain([table]);
        let mut arrays: Vec<_> =
            holders.filter_map(|it| it.get("TableData")).filter(|it| it.kind() == Kind::Array).collect();
        arrays.sort_by_key(|array| array.span().start);
        Ok(Wrapper { arrays, schema, ..Wrapper::default() })
    }

    /// Whether the rest of a wrapper shows that the array before it was not all there is to the value.
    pub(crate) fn contradicts(self, rest: Value<'_>) -> bool {
        let mut found = Vec::new();
        self.search(rest, &mut Vec::new(), &mut found);
        self.has_key(rest) || (self.partition_key.is_some() && !found.is_empty())
    }
}

/// Whether a wrapper says that its source has more items than it contains.
pub(super) fn is_partial(wrapper: Value<'_>) -> bool {
    announces_more(wrapper, WRAPPERS_MAX)
}

/// Programs also put such a member into an object of its own, such as `links` or `meta`.
fn announces_more(object: Value<'_>, depth: usize) -> bool {
    object.members().take_while(|_| depth > 0).any(|(name, member)| {
        (is_for_paging(&name.name()) && is_set(member)) || announces_more(member, depth - 1)
    })
}

/// Whether a member with this name leads to the next page, or says that there is one.
fn is_for_paging(name: &str) -> bool {
    let letters: String = name.to_ascii_lowercase().chars().filter(char::is_ascii_alphabetic).collect();
    letters.starts_with("next") || OF_PAGING.iter().any(|ending| letters.ends_with(ending))
}

fn is_set(value: Value<'_>) -> bool {
    match value.kind() {
        Kind::Object => value.members().next().is_some(),
        Kind::Array | Kind::Null => false,
        _ => !matches!(value.raw(), b"false" | b"0" | b"\"\""),
    }
}

fn has_only(object: Value<'_>, is_known: impl Fn(&str) -> bool) -> bool {
    object.members().all(|(name, _)| is_known(&name.name()))
}

fn is_response(object: Value<'_>) -> bool {
    has_only(object, |name| OF_RESPONSE.contains(&name) || name.starts_with('$') || name.starts_with("sdk"))
}

fn is_typed_key(value: Value<'_>) -> bool {
    tag(value).is_some_and(|(_, inner)| inner.kind() == Kind::String)
}
