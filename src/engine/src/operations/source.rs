//! What a query or a scan reads: a table, or one of its indexes.
//!
//! Source of the rules for indexes: Amazon DynamoDB Developer Guide, "Using Global Secondary Indexes" and "Local secondary
//! indexes"; the texts are DynamoDB's.

use std::{collections::BTreeSet, ops::RangeBounds};

use bytes::Bytes;
use watertable_core::{
    catalog::{Catalog, TableIndex},
    expression::ast::{IndexCondition, KeyCondition, Path, SortCondition},
    model::{IndexSchema, Item, KeySchema, Projected, id::TableId, limits::KEY_NAME_BYTES_MAX},
    partition::{
        Fetch, IndexLocation, KeyRange, Page, Space, StartKeyError, check_put, check_start, index_range,
        item_key, query_range, read_units, segment_range, stored_in,
    },
};

use super::{
    bug,
    capacity::{ConsumedCapacity, IndexUnits, ReturnCapacity},
    invalid,
    parameters::{Expressions, ParsedParameters},
    target::{Target, item_access, leading_key},
};
use crate::{
    guard::{Guarded, Verb},
    node::Error,
};

/// What a page returns: `Select`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Selection {
    /// The projected attributes, or all if there is no projection.
    #[default]
    Default,
    All,
    AllProjected,
    Specific,
    Count,
}

/// A table, or one of its indexes with its name.
pub(super) enum Source<'a> {
    Table(&'a Target),
    Index(&'a Target, &'a str, &'a TableIndex),
}

/// A condition on the keys of a table or an index.
pub(super) enum Condition {
    Table(KeyCondition),
    Index(IndexCondition),
}

impl<'a> Source<'a> {
    /// Finds what a request reads. `operation`: its name, for messages.
    pub(crate) fn of(
        target: &'a Target,
        index: Option<&'a str>,
        consistent: bool,
        operation: &str,
    ) -> Result<Self, Error> {
        let Some(name) = index else { return Ok(Self::Table(target)) };
        refuse_vector_index(target, name, operation)?;
        let index = target.table().indexes.get(name).ok_or_else(|| no_index(name))?;
        if !index.missing.is_empty() {
            return Err(backfilling(name));
        }
        if matches!(index.location, IndexLocation::Global(_)) && consistent {
            return Err(invalid("Consistent reads are not supported on global secondary indexes"));
        }
        Ok(Self::Index(target, name, index))
    }

    /// The table that holds a global index; `None` for any other source.
    pub(crate) fn global(&self) -> Option<TableId> {
        match self {
            Self::Index(_, _, TableIndex { location: IndexLocation::Global(table), .. }) => Some(*table),
            Self::Index(..) | Self::Table(_) => None,
        }
    }

    /// Why a read found nothing to read from, by a newer catalog: a global index may be deleted or rebuilt while its table stays.
    pub(crate) fn explain(&self, error: Error, catalog: &Catalog) -> Error {
        let (Self::Index(target, name, _), Error::NotFound(_)) = (self, &error) else { return error };
        match catalog.tables.get(&target.id()).filter(|table| table.deleted_ms.is_none()) {
            Some(table) if table.indexes.contains_key(*name) => backfilling(name),
            Some(_) => no_index(name),
            None => error,
        }
    }

    /// The space and the table of the keys to read.
    fn place(&self) -> (Space, TableId) {
        match self {
            Self::Table(target) => (Space::Items, target.id()),
            Self::Index(target, _, index) => match index.location {
                IndexLocation::Local(number) => (Space::Local(number), target.id()),
                IndexLocation::Global(table) => (Space::Items, table),
            },
        }
    }

    /// Checks the parameters of a query against the key of this table or index.
    pub(crate) fn bind(&self, parsed: ParsedParameters) -> Result<(Expressions, Option<Condition>), Error> {
        match self {
            Self::Table(target) => {
                let mut expressions = parsed.bind(target.schema())?;
                let condition = expressions.key_condition.take().map(Condition::Table);
                Ok((expressions, condition))
            }
            Self::Index(_, _, index) => {
                let (expressions, condition) = parsed.bind_to_index(&index.schema)?;
                Ok((expressions, condition.map(Condition::Index)))
            }
        }
    }

    /// Authorizes a query with this condition, or a scan.
    pub(crate) fn authorize(
        &self,
        caller: &Guarded,
        condition: Option<&Condition>,
        expressions: &Expressions,
        selection: Selection,
    ) -> Result<(), Error> {
        let (target, index, schema) = match self {
            Self::Table(target) => (target, None, None),
            Self::Index(target, name, index) => (target, Some(*name), Some(&index.schema)),
        };
        let verb = if condition.is_some() { Verb::Query } else { Verb::Scan };
        caller.authorize_items(verb, &target.table().name, index, &|| {
            let mut usage = item_access(expressions);
            // Each page shows the keys of its last item.
            let of_index = schema.into_iter().flat_map(|schema| schema.partition.iter().chain(&schema.sort));
            usage.attributes.extend(
                target.schema().names().chain(of_index.map(|key| &key.name)).map(ToString::to_string),
            );
            usage.leading_keys.extend(match condition {
                Some(Condition::Table(condition)) => Some(leading_key(&condition.partition)),
                Some(Condition::Index(condition)) => condition.equal.first().map(leading_key),
                None => None,
            });
            usage.is_scan = condition.is_none();
            usage.select = Some(match selection {
                _ if expressions.projection.is_some() => "SPECIFIC_ATTRIBUTES",
                Selection::Count => "COUNT",
                Selection::Default | Selection::AllProjected if index.is_some() => "ALL_PROJECTED_ATTRIBUTES",
                Selection::Default | Selection::All | Selection::AllProjected | Selection::Specific => {
                    "ALL_ATTRIBUTES"
                }
            });
            Some(usage)
        })
    }

    /// Checks the filter of a query: it reads nothing that the index does not hold, and no key attributes unless it may.
    pub(crate) fn check_filter(&self, expressions: &Expressions, may_read_keys: bool) -> Result<(), Error> {
        let Some(filter) = &expressions.filter else { return Ok(()) };
        let (name, schema) = match self {
            Self::Table(_) if may_read_keys => return Ok(()),
            Self::Table(target) => return Ok(filter.check_filter(target.schema())?),
            Self::Index(_, name, index) => (name, &index.schema),
        };
        for key in schema.partition.iter().chain(&schema.sort).filter(|_| !may_read_keys) {
            filter.check_filter(&KeySchema { partition: key.clone(), sort: None })?;
        }
        // A statement lists each once.
        let Some(unprojected) = unprojected(filter.paths(), schema, may_read_keys) else { return Ok(()) };
        Err(invalid(format!(
            "One or more parameter values were invalid: Secondary index {name} does not project one or more filter \
             attributes: [{unprojected}]"
        )))
    }

    /// Whether entries have to be completed with attributes of their items, and how. Errors: a global index does not have
    /// the requested attributes.
    pub(crate) fn fetch(
        &self,
        expressions: &Expressions,
        selection: Selection,
    ) -> Result<Option<Fetch>, Error> {
        let Self::Index(target, name, TableIndex { location: place, schema, .. }) = self else {
            return Ok(None);
        };
        let paths = expressions.projection.iter().flat_map(|projection| &projection.paths);
        let unprojected = unprojected(paths, schema, false);
        let wants_all = selection == Selection::All && schema.projected != Projected::All;
        match place {
            _ if unprojected.is_none() && !wants_all => Ok(None),
            IndexLocation::Local(_) => Ok(Some(Fetch { table: target.id(), schema: schema.clone() })),
            IndexLocation::Global(_) if wants_all => Err(invalid(format!(
                "One or more parameter values were invalid: Select type ALL_ATTRIBUTES is not supported for global secondary \
                 index {name} because its projection type is not ALL"
            ))),
            IndexLocation::Global(_) => Err(invalid(format!(
                "One or more parameter values were invalid: Global secondary index {name} does not project [{}]",
                unprojected.unwrap_or_default()
            ))),
        }
    }

    /// The stored keys that a query reads.
    pub(crate) fn query_range(&self, condition: &Condition) -> Result<KeyRange, Error> {
        match (self, condition) {
            (Self::Table(target), Condition::Table(condition)) => {
                Ok(query_range(target.id(), target.schema(), condition)?)
            }
            (Self::Index(_, _, index), Condition::Index(IndexCondition { equal, last })) => {
                let (space, table) = self.place();
                let equal: Vec<_> = equal.iter().collect();
                Ok(index_range(space, table, &index.schema, &equal, last.as_ref())?)
            }
            _ => Err(bug("a key condition does not match its source")),
        }
    }

    /// The stored keys that a segment of a scan reads.
    pub(crate) fn segment_range(&self, segment: u32, total: u32) -> Result<KeyRange, Error> {
        let (space, table) = self.place();
        segment_range(space, table, segment, total).ok_or_else(|| bug("a segment is out of range"))
    }

    /// The stored key after which a scan starts.
    pub(crate) fn start_of_scan(&self, start: &Item) -> Result<Bytes, Error> {
        if let Self::Index(_, name, index) = self {
            check_put([(&(*name).to_owned(), &index.schema)].into_iter(), start, false)
                .map_err(Error::Invalid)?;
        }
        self.start_key(start)
    }

    /// The stored key of an `ExclusiveStartKey`.
    fn start_key(&self, start: &Item) -> Result<Bytes, Error> {
        match self {
            Self::Table(target) => {
                target.stored_key(start).map_err(|_| invalid("The provided starting key is invalid"))
            }
            Self::Index(_, _, index) => {
                let key = index.schema.key_of_key(start);
                let key = key.map_err(|_| invalid("The provided starting key is invalid"))?;
                let (space, table) = self.place();
                Ok(stored_in(space, table, &key))
            }
        }
    }

    /// The stored key after which a query starts. Errors: it could not read an item there.
    pub(crate) fn start_of_query(&self, condition: &Condition, start: &Item) -> Result<Bytes, Error> {
        match (self, condition) {
            (Self::Table(target), Condition::Table(condition)) => {
                if target.schema().sort.is_none() {
                    return Err(invalid("The provided exclusive start key is invalid"));
                }
                let key = self.start_key(start)?;
                if matches!(condition.sort, Some(SortCondition::Equal(_))) {
                    return Err(invalid("The query can return at most one row and cannot be restarted"));
                }
                check_start(target.schema(), condition, start)?;
                Ok(key)
            }
            (Self::Index(_, _, index), Condition::Index(keys)) => {
                let key = self.start_key(start)?;
                if !self.query_range(condition)?.contains(&key) {
                    let partition: Vec<_> = keys.equal.iter().take(index.schema.partition.len()).collect();
                    let (space, table) = self.place();
                    let whole = index_range(space, table, &index.schema, &partition, None)?;
                    let fault =
                        if whole.contains(&key) { StartKeyError::Sort } else { StartKeyError::Partition };
                    return Err(fault.into());
                }
                Ok(key)
            }
            _ => Err(bug("a key condition does not match its source")),
        }
    }

    /// Whether a query finds one item at most: it then has no further pages.
    pub(crate) fn finds_one_item(&self, condition: &Condition) -> bool {
        match (self, condition) {
            (Self::Table(target), Condition::Table(condition)) => {
                target.schema().sort.is_none() || matches!(condition.sort, Some(SortCondition::Equal(_)))
            }
            _ => false,
        }
    }

    /// The `LastEvaluatedKey` of a page.
    pub(crate) fn last_key(&self, page: &Page) -> Result<Option<Item>, Error> {
        let Some(last) = &page.last_key else { return Ok(None) };
        let key = match self {
            Self::Table(target) => target.schema().decode_key(item_key(last)),
            Self::Index(_, _, index) => index.schema.decode_key(item_key(last)),
        };
        key.map(Some).map_err(|error| Error::internal("a stored key does not decode", &error))
    }

    /// The capacity to report for a page.
    pub(crate) fn consumed(
        &self,
        table: &str,
        page: &Page,
        return_capacity: ReturnCapacity,
        consistent: bool,
    ) -> Option<ConsumedCapacity> {
        let units = read_units(page.bytes, consistent);
        match self {
            Self::Table(_) => return_capacity.report(table, units, Vec::new()),
            Self::Index(_, name, index) => {
                let is_local = matches!(index.location, IndexLocation::Local(_));
                let own = if consistent { page.fetched.doubled() } else { page.fetched };
                return_capacity.report(
                    table,
                    own,
                    vec![IndexUnits { index: (*name).to_owned(), is_local, units }],
                )
            }
        }
    }
}

/// Errors: the index is a vector index, which only a search can read.
pub(super) fn refuse_vector_index(target: &Target, index: &str, operation: &str) -> Result<(), Error> {
    if target.table().vector_indexes.contains_key(index) {
        return Err(invalid(format!("{operation} operation not supported on this index type")));
    }
    Ok(())
}

fn backfilling(index: &str) -> Error {
    invalid(format!("Cannot read from backfilling global secondary index: {index}"))
}

pub(super) fn no_index(name: &str) -> Error {
    invalid(format!("The table does not have the specified index: {name}"))
}

/// Lists the attributes that an index does not hold, once for each path unless `are_distinct`. Names longer than any key's
/// are always listed once: a placeholder may repeat 64 KB a thousand times.
fn unprojected<'a>(
    paths: impl IntoIterator<Item = &'a Path>,
    schema: &IndexSchema,
    are_distinct: bool,
) -> Option<String> {
    let mut seen = BTreeSet::new();
    let names = paths.into_iter().map(|path| path.name.as_str()).filter(|name| !schema.holds(name));
    let names = names.filter(|name| seen.insert(*name) || !(are_distinct || name.len() > KEY_NAME_BYTES_MAX));
    Some(names.collect::<Vec<_>>().join(", ")).filter(|names| !names.is_empty())
}
