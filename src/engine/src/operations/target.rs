//! The table that an operation on items uses: builds its writes, and describes to policies how the request uses its items.

use std::{collections::BTreeSet, sync::Arc};

use base64::{Engine, engine::general_purpose::STANDARD};
use bytes::Bytes;
use watertable_core::{
    access::ItemAccess,
    catalog::{Catalog, FOLLOWER_TAG, Table, TableIndex},
    expression::{
        Subject,
        ast::{Condition, Path, Update},
    },
    model::{
        self, AttributeValue, EncodedItem, Item, KeySchema, TableName, Writer, codec, format, id::TableId,
        index::Unfit, lookup::Entries, outline_of_item,
    },
    partition::{
        IndexLocation, ReturnImage, Write, WriteAction, are_too_large, check_put, check_vectors, item_key,
        stored_key,
    },
};

use super::{parameters::Expressions, tables};
use crate::{
    guard::{Guarded, Verb},
    node::Error,
};

/// The table of an operation, with the catalog in which it was found.
pub(super) struct Target {
    catalog: Arc<Catalog>,
    id: TableId,
    /// Whom the records of the operation's changes name, if the table asks for that.
    writer: Option<Arc<Writer>>,
}

impl Target {
    /// Finds a table by its name, if the caller may do this with some of its items.
    pub(crate) async fn find(caller: &Guarded, verb: Verb, name: &str) -> Result<Self, Error> {
        Self::find_for_index(caller, verb, name, None).await
    }

    /// As [`find`](Self::find), for a read that may be of an index.
    pub(crate) async fn find_for_index(
        caller: &Guarded,
        verb: Verb,
        name: &str,
        index: Option<&str>,
    ) -> Result<Self, Error> {
        let name = tables::parse_name(name)?;
        let found = Self::look_up(caller, &name).await;
        caller.authorize_items(verb, &name, index, &|| None).and(found)
    }

    /// Finds a table for an operation that is authorized already.
    pub(crate) async fn look_up(caller: &Guarded, name: &TableName) -> Result<Self, Error> {
        let (catalog, id) = caller.node().table(name).await?;
        let writer = catalog.tables[&id].writer(|| caller.as_writer(&catalog));
        Ok(Self { catalog, id, writer })
    }

    /// Has the log name an undo instead of the caller, so that a later undo knows these writes. They keep the caller's trace.
    pub(crate) fn written_by_undo(self) -> Self {
        let renamed = |writer: Arc<Writer>| Writer { name: Writer::UNDO.to_owned(), ..*writer };
        let unshown =
            (self.catalog.format >= format::UNDO_MARKS).then(|| Writer::named(Writer::UNSHOWN_UNDO));
        Self { writer: self.writer.map(renamed).or(unshown).map(Arc::new), ..self }
    }

    fn unconditional(&self, key: Bytes, action: WriteAction) -> Write {
        Write { writer: self.writer.clone(), ..Write::new(key, action) }
    }

    pub(crate) fn id(&self) -> TableId {
        self.id
    }

    pub(crate) fn table(&self) -> &Table {
        &self.catalog.tables[&self.id]
    }

    pub(crate) fn schema(&self) -> &KeySchema {
        &self.table().key_schema
    }

    /// The stored key of a `Key` map.
    pub(crate) fn stored_key(&self, key: &Item) -> Result<Bytes, model::Error> {
        Ok(stored_key(self.id, &self.schema().key_of_key(key)?))
    }

    /// An unconditional put that returns nothing.
    pub(crate) fn put(&self, item: &EncodedItem) -> Result<Write, model::Error> {
        let keys = item.outline(self.table().key_attributes().map(|key| &key.name));
        let key = stored_key(self.id, &self.schema().key_of_item(&keys)?);
        let indexes = &self.table().indexes;
        if !indexes.is_empty() || !self.table().vector_indexes.is_empty() {
            let named = indexes.iter().map(|(name, index)| (name, &index.schema));
            // The source of a copy keeps items that are older than an index and do not fit it. They are not indexed.
            if !self.table().options.tags.contains_key(FOLLOWER_TAG) {
                check_put(named, &keys, false).map_err(model::Error::Index)?;
                let checked = check_vectors(self.table().vector_schemas(), item.bytes(), None);
                // Only values that nest too deep do not decode.
                checked.map_err(|_| model::Error::NestingTooDeep)?.map_err(model::Error::Index)?;
            }
            let is_local = |index: &&TableIndex| matches!(index.location, IndexLocation::Local(_));
            let locals = indexes.values().filter(is_local).map(|index| &index.schema);
            if are_too_large(locals, item_key(&key), item.bytes()).unwrap_or(true) {
                return Err(model::Error::ItemTooLarge);
            }
        }
        item.validate()?;
        Ok(self.unconditional(key, WriteAction::Put { item: item.bytes().clone() }))
    }

    /// An unconditional update that returns nothing. `stored`: the stored form of `key`; `legacy`: whether the update came
    /// as legacy parameters.
    pub(crate) fn update(
        &self,
        stored: Bytes,
        key: &Item,
        update: Update,
        legacy: bool,
    ) -> Result<Write, Error> {
        self.check_paths(update.paths())?;
        Ok(self.unconditional(stored, WriteAction::Update { key: codec::encoded(key), update, legacy }))
    }

    /// Checks that no path leads into a key attribute of the table or of one of its indexes. Errors: `Invalid`.
    pub(crate) fn check_paths<'a>(&self, paths: impl Iterator<Item = &'a Path>) -> Result<(), Error> {
        let mut nested = paths.filter(|path| !path.steps.is_empty());
        let into_key = nested.find(|path| self.table().key_attributes().any(|key| key.name == path.name));
        let Some(Path { name, .. }) = into_key else { return Ok(()) };
        let kind = if self.schema().is_key(name.as_str()) { "Key" } else { "IndexKey" };
        Err(Error::Invalid(format!(
            "Key attributes must be scalars; list random access '[]' and map lookup '.' are not allowed: {kind}: {name}"
        )))
    }

    /// As [`check_paths`](Self::check_paths), for the projection and the filter of a read.
    pub(crate) fn check_read(&self, expressions: &Expressions) -> Result<(), Error> {
        let projected = expressions.projection.iter().flat_map(|projection| &projection.paths);
        self.check_paths(projected.chain(expressions.filter.iter().flat_map(Condition::paths)))
    }

    /// Checks that no index has an empty key because of an update that is part of a transaction. Errors: `Invalid`.
    pub(crate) fn check_empty_index_keys(&self, update: &Update) -> Result<(), Error> {
        let values = update.given();
        if !self.has_empty_index_key(&values) {
            return Ok(());
        }
        let indexes = self.table().indexes.iter().map(|(name, index)| (name, &index.schema));
        check_put(indexes, &values, true).map_err(Error::Invalid)
    }

    /// Whether the first index that rejects these attributes does so because one of its keys is empty.
    pub(crate) fn has_empty_index_key(&self, item: &Item) -> bool {
        let checked = self.table().indexes.values().try_for_each(|index| index.schema.check(item, |_| true));
        matches!(checked, Err(Unfit::Empty(..)))
    }

    /// A write that changes nothing, for a condition.
    pub(crate) fn check(&self, key: &Item) -> Result<Write, model::Error> {
        Ok(self.unconditional(self.stored_key(key)?, WriteAction::Check))
    }

    /// An unconditional deletion that returns nothing.
    pub(crate) fn delete(&self, key: &Item) -> Result<Write, model::Error> {
        Ok(self.unconditional(self.stored_key(key)?, WriteAction::Delete))
    }

    /// Authorizes a read of the item with this key.
    pub(crate) fn authorize_get(
        &self,
        caller: &Guarded,
        key: &Item,
        expressions: &Expressions,
    ) -> Result<(), Error> {
        let select =
            Some(if expressions.projection.is_some() { "SPECIFIC_ATTRIBUTES" } else { "ALL_ATTRIBUTES" });
        caller.authorize_items(Verb::Get, &self.table().name, None, &|| {
            Some(ItemAccess { select, ..self.usage(Subject::Item(key), expressions) })
        })
    }

    /// Authorizes a write of this item, or of the item with this key.
    pub(crate) fn authorize_write(
        &self,
        caller: &Guarded,
        verb: Verb,
        item: Subject<'_>,
        expressions: &Expressions,
        returns: ReturnImage,
        shows_rejected: bool,
    ) -> Result<(), Error> {
        let returns = Some(match returns {
            _ if shows_rejected => "ALL_OLD", // a condition that fails on purpose would show all attributes
            ReturnImage::Nothing => "NONE",
            ReturnImage::AllOld => "ALL_OLD",
            ReturnImage::AllNew => "ALL_NEW",
            ReturnImage::UpdatedOld => "UPDATED_OLD",
            ReturnImage::UpdatedNew => "UPDATED_NEW",
        });
        caller.authorize_items(verb, &self.table().name, None, &|| {
            Some(ItemAccess { returns, ..self.usage(item, expressions) })
        })
    }

    fn usage(&self, item: Subject<'_>, expressions: &Expressions) -> ItemAccess {
        const VALIDATED: &str = "the items of requests are checked when they are read";
        let (mut usage, partition) = (item_access(expressions), &self.schema().partition.name);
        match item {
            Subject::Item(key) => {
                usage.leading_keys.extend(key.get(partition).map(leading_key));
                usage.attributes.extend(key.iter().map(|(name, _)| name.to_string()));
            }
            Subject::Encoded(item) => {
                let key = outline_of_item(item, [partition]).expect(VALIDATED);
                usage.leading_keys.extend(key.get(partition).map(leading_key));
                let names =
                    Entries::of_item(item).map(|entry| String::from_utf8_lossy(entry.expect(VALIDATED).name));
                usage.attributes.extend(names.map(String::from));
            }
            Subject::Nothing => {}
        }
        usage
    }
}

/// The attributes that the expressions of a request name.
pub(super) fn item_access(expressions: &Expressions) -> ItemAccess {
    let conditions =
        [&expressions.condition, &expressions.filter].into_iter().flatten().flat_map(|it| it.paths());
    let updated = expressions.update.iter().flat_map(Update::paths);
    let projected = expressions.projection.iter().flat_map(|projection| &projection.paths);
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
