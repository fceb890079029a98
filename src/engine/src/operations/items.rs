//! Operations on single items.

use std::{collections::BTreeMap, sync::Arc};

use bytes::Bytes;
use watertable_core::{
    catalog::{Catalog, Table, TableIndex},
    expression::{
        Refused, Subject,
        ast::{Condition, Path, Update},
    },
    model::{
        self, EncodedItem, Item, KeySchema, TableName, codec,
        id::{CallId, TableId},
        limits::ITEM_BYTES_MAX,
    },
    partition::{
        Action, Call, Place, Returns, Units, Write, are_too_large, check_put, item_key, stored_key,
        write_units,
    },
};

use super::{
    indexes::key_attributes,
    parameters::{self, Consumed, Counting, IndexUnits, Meaning, Parameters, Parsed},
    tables,
};
use crate::{
    guard::{Guarded, Verb},
    node::{Error, Node},
};

/// The table of an operation, with the catalog in which it was found.
pub struct Target {
    catalog: Arc<Catalog>,
    id: TableId,
}

impl Target {
    /// Finds a table by its name, if the caller may do this with some of its items.
    pub(super) async fn find(node: &Guarded, verb: Verb, name: &str) -> Result<Self, Error> {
        Self::find_for_index(node, verb, name, None).await
    }

    /// As [`find`](Self::find), for a read that may be of an index.
    pub(super) async fn find_for_index(
        node: &Guarded,
        verb: Verb,
        name: &str,
        index: Option<&str>,
    ) -> Result<Self, Error> {
        let name = tables::name(name)?;
        let found = Self::look_up(node, &name).await;
        node.authorize_items(verb, (&name, index), &|| None).and(found)
    }

    /// Finds a table for an operation that is authorized already.
    pub(super) async fn look_up(node: &Node, name: &TableName) -> Result<Self, Error> {
        let (catalog, id) = node.table(name).await?;
        Ok(Self { catalog, id })
    }

    /// Its id.
    pub fn id(&self) -> TableId {
        self.id
    }

    /// The table.
    pub fn table(&self) -> &Table {
        &self.catalog.tables[&self.id]
    }

    /// Its key schema.
    pub fn schema(&self) -> &KeySchema {
        &self.table().key_schema
    }

    /// The cost of a write in the table's indexes.
    pub fn index_units(&self, units: BTreeMap<String, Units>) -> Vec<IndexUnits> {
        let indexes = &self.table().indexes;
        let is_local = |index: &str| indexes.get(index).is_some_and(|it| matches!(it.place, Place::Local(_)));
        units
            .into_iter()
            .map(|(index, units)| IndexUnits { is_local: is_local(&index), index, units })
            .collect()
    }

    /// The stored key of a `Key` map.
    pub fn stored_key(&self, key: &Item) -> Result<Bytes, Error> {
        Ok(stored_key(self.id, &self.schema().key_of_key(key)?))
    }

    /// An unconditional put that returns nothing.
    pub fn put(&self, item: &EncodedItem) -> Result<Write, model::Error> {
        let keys = item.outline(key_attributes(self.table()).map(|key| &key.name));
        let key = stored_key(self.id, &self.schema().key_of_item(&keys)?);
        let indexes = &self.table().indexes;
        if !indexes.is_empty() {
            let named = indexes.iter().map(|(name, index)| (name, &index.schema));
            check_put(named, (&keys, false)).map_err(model::Error::Index)?;
            let is_local = |index: &&TableIndex| matches!(index.place, Place::Local(_));
            let locals = indexes.values().filter(is_local).map(|index| &index.schema);
            if are_too_large(locals, item_key(&key), item.bytes()).unwrap_or(true) {
                return Err(model::Error::ItemTooLarge);
            }
        }
        item.validate()?;
        Ok(plain(key, Action::Put { item: item.bytes().clone() }))
    }

    /// An unconditional update that returns nothing, and whether it came as legacy parameters.
    pub fn update(&self, key: &Item, (update, legacy): (Update, bool)) -> Result<Write, Error> {
        let stored = self.stored_key(key)?;
        self.check_paths(update.paths())?;
        Ok(plain(stored, Action::Update { key: codec::encoded(key), update, legacy }))
    }

    /// Checks that no path leads into a key attribute of the table or of one of its indexes. Errors: `Invalid`.
    pub fn check_paths<'a>(&self, paths: impl Iterator<Item = &'a Path>) -> Result<(), Error> {
        let mut nested = paths.filter(|path| !path.steps.is_empty());
        let into_key = nested.find(|path| key_attributes(self.table()).any(|key| key.name == path.name));
        let Some(Path { name, .. }) = into_key else { return Ok(()) };
        let kind = if self.schema().is_key(name.as_str()) { "Key" } else { "IndexKey" };
        Err(Error::Invalid(format!(
            "Key attributes must be scalars; list random access '[]' and map lookup '.' are not allowed: {kind}: {name}"
        )))
    }

    /// As [`check_paths`](Self::check_paths), for the projection and the filter of a read.
    pub fn check_read(&self, meaning: &Meaning) -> Result<(), Error> {
        let projected = meaning.projection.iter().flat_map(|projection| &projection.paths);
        self.check_paths(projected.chain(meaning.filter.iter().flat_map(Condition::paths)))
    }

    /// Checks that no index has an empty key because of an update that is part of a transaction. Errors: `Invalid`.
    pub fn refuse_empty_keys(&self, update: &Update) -> Result<(), Error> {
        let indexes = self.table().indexes.iter().map(|(name, index)| (name, &index.schema));
        match check_put(indexes, (&update.given(), true)) {
            Err(why) if is_of_empty_key(&why) => Err(Error::Invalid(why)),
            Ok(()) | Err(_) => Ok(()),
        }
    }

    /// A write that changes nothing, for a condition.
    pub fn check(&self, key: &Item) -> Result<Write, Error> {
        Ok(plain(self.stored_key(key)?, Action::Check))
    }

    /// An unconditional deletion that returns nothing.
    pub fn delete(&self, key: &Item) -> Result<Write, Error> {
        Ok(plain(self.stored_key(key)?, Action::Delete))
    }
}

/// Refuses a caller who may not do this with any item of a table or index, before the node works on the expressions of the
/// request. Everything else, such as a missing table, is reported in its turn. Errors: `Denied`.
pub async fn admit(node: &Guarded, verb: Verb, table: &str, index: Option<&str>) -> Result<(), Error> {
    let Some(Ok(name)) = node.has_key().then(|| tables::name(table)) else { return Ok(()) };
    let authorize = || node.authorize_items(verb, (&name, index), &|| None);
    if authorize().is_ok() {
        return Ok(());
    }
    // The table may be too new for this node's catalog, and have a policy that allows it.
    let _ = Box::pin(Target::look_up(node, &name)).await;
    authorize()
}

/// Whether this is DynamoDB's text for a key with an empty value.
pub(super) fn is_of_empty_key(why: &str) -> bool {
    why.contains("cannot contain an empty ")
}

fn plain(key: Bytes, action: Action) -> Write {
    let (shows_rejected, measures) = (false, false);
    Write { key, action, condition: None, returns: Returns::Nothing, shows_rejected, measures, call: None }
}

/// The options of a write, checked as far as that is possible without its table.
#[derive(Debug, Default)]
pub struct WriteAsk {
    /// See [`parameters::parse`].
    pub parsed: Parsed,
    pub returns: Returns,
    /// Whether a failed condition returns the item.
    pub shows_rejected: bool,
    pub counting: Counting,
    /// The client's id for the call, if it sent one.
    pub call: Option<CallId>,
}

impl WriteAsk {
    /// Checks that a put or a deletion returns the old item or nothing. Errors: `Invalid`.
    pub fn old_or_nothing(self) -> Result<Self, Error> {
        match self.returns {
            Returns::Nothing | Returns::AllOld => Ok(self),
            Returns::AllNew | Returns::UpdatedOld | Returns::UpdatedNew => {
                Err(Error::Invalid("ReturnValues can only be ALL_OLD or NONE".to_owned()))
            }
        }
    }
}

/// The result of a write.
pub struct Written {
    /// The requested attributes, encoded.
    pub attributes: Option<Bytes>,
    pub consumed: Option<Consumed>,
}

/// Puts an item.
pub async fn put(
    node: &Guarded,
    table: &str,
    item: &EncodedItem,
    mut ask: WriteAsk,
) -> Result<Written, Error> {
    let (target, meaning) =
        authorized(node, table, (Verb::Put, Subject::Encoded(item.bytes())), &mut ask).await?;
    let write = asking(target.put(item)?, meaning.condition, &ask);
    done(node, (table, &target), write, ask.counting).await
}

/// Deletes an item.
pub async fn delete(node: &Guarded, table: &str, key: &Item, mut ask: WriteAsk) -> Result<Written, Error> {
    let (target, meaning) = authorized(node, table, (Verb::Delete, Subject::Item(key)), &mut ask).await?;
    let write = asking(target.delete(key)?, meaning.condition, &ask);
    done(node, (table, &target), write, ask.counting).await
}

/// Updates an item.
pub async fn update(node: &Guarded, table: &str, key: &Item, mut ask: WriteAsk) -> Result<Written, Error> {
    let (target, meaning) = authorized(node, table, (Verb::Update, Subject::Item(key)), &mut ask).await?;
    let (update, legacy) = meaning.update.unwrap_or_default();
    let is_too_large = !legacy && update.set_bytes() > ITEM_BYTES_MAX;
    let write = target.update(key, (update, legacy))?;
    if is_too_large {
        return Err(Error::Invalid(Refused::TooLarge.to_string())); // DynamoDB checks this before the condition
    }
    let write = asking(write, meaning.condition, &ask);
    done(node, (table, &target), write, ask.counting).await
}

/// The table of a write and the meaning of its expressions, if the caller may do it.
async fn authorized(
    node: &Guarded,
    table: &str,
    write: (Verb, Subject<'_>),
    ask: &mut WriteAsk,
) -> Result<(Target, Meaning), Error> {
    let target = Target::find(node, write.0, table).await?;
    let meaning = std::mem::take(&mut ask.parsed).of(target.schema())?;
    target.authorize_write(node, write, &meaning, (ask.returns, ask.shows_rejected))?;
    Ok((target, meaning))
}

/// Adds the condition and the options to a write.
fn asking(write: Write, condition: Option<Condition>, ask: &WriteAsk) -> Write {
    let measures = ask.counting != Counting::None;
    let call = ask.call.map(Call::first);
    Write { condition, returns: ask.returns, shows_rejected: ask.shows_rejected, measures, call, ..write }
}

async fn done(
    node: &Guarded,
    (table, target): (&str, &Target),
    write: Write,
    counting: Counting,
) -> Result<Written, Error> {
    let answer = node.write(write).await?;
    let consumed = counting.told(table, write_units(answer.bytes), target.index_units(answer.index_units));
    Ok(Written { attributes: answer.image, consumed })
}

/// The result of a read of one item.
pub struct Got {
    /// The requested attributes, encoded; absent if the item does not exist.
    pub item: Option<Bytes>,
    pub consumed: Option<Consumed>,
}

/// Reads one item.
pub async fn get(
    node: &Guarded,
    table: &str,
    key: &Item,
    consistent: bool,
    (parameters, counting): (Option<Box<Parameters>>, Counting),
) -> Result<Got, Error> {
    admit(node, Verb::Get, table, None).await?;
    let parsed = parameters::parse(parameters, node)?;
    let target = Target::find(node, Verb::Get, table).await?;
    let meaning = parsed.of(target.schema())?;
    target.authorize_get(node, key, &meaning)?;
    target.check_read(&meaning)?;
    let found = node.get(target.stored_key(key)?, meaning.projection, consistent).await?;
    let consumed = counting.read(table, found.as_ref().map_or(0, |found| found.bytes), consistent);
    Ok(Got { item: found.map(|found| found.item), consumed })
}
