//! Secondary indexes of tables.

use std::collections::BTreeMap;

use watertable_core::{
    catalog::{IndexCapacity, NewIndex, OptionsChange, Table, Throughput},
    model::{KeyAttribute, KeySchema, Projected},
};
use watertable_engine::{
    guard::Guarded,
    node::Error,
    operations::{
        indexes::{IndexSpec, IndexStats, ProjectionSpec, check_added, check_all, defined},
        tables::{self, IndexChange},
    },
};
use watertable_wire::rpc::wire::v1;

use super::{
    tables::{key_attribute_in, key_attribute_out, table_out},
    vectors,
};

pub(super) fn projection_in(projection_type: i32, names: Vec<String>) -> Result<ProjectionSpec, Error> {
    let kind = match v1::ProjectionType::try_from(projection_type) {
        Ok(v1::ProjectionType::All | v1::ProjectionType::Unspecified) => "ALL",
        Ok(v1::ProjectionType::KeysOnly) => "KEYS_ONLY",
        Ok(v1::ProjectionType::Include) => "INCLUDE",
        Err(_) => return Err(Error::Invalid(format!("projection_type has no value {projection_type}"))),
    };
    Ok(ProjectionSpec { kind: Some(kind.to_owned()), names: (!names.is_empty()).then_some(names) })
}

pub(super) fn projection_out(projected: &Projected) -> (v1::ProjectionType, Vec<String>) {
    match projected {
        Projected::All => (v1::ProjectionType::All, Vec::new()),
        Projected::KeysOnly => (v1::ProjectionType::KeysOnly, Vec::new()),
        Projected::Include(names) => {
            (v1::ProjectionType::Include, names.iter().map(ToString::to_string).collect())
        }
    }
}

/// An index as requested, and the attributes of its key.
fn index_in(
    index: v1::Index,
    table: &KeySchema,
    throughput: Option<Throughput>,
) -> Result<(IndexSpec, Vec<KeyAttribute>), Error> {
    let unknown = |what, value| Error::Invalid(format!("{what} has no value {value}"));
    let is_local = match v1::IndexKind::try_from(index.kind) {
        Ok(v1::IndexKind::Local) => true,
        Ok(v1::IndexKind::Global | v1::IndexKind::Unspecified) => false,
        Err(_) => return Err(unknown("kind", index.kind)),
    };
    let projection = projection_in(index.projection_type, index.non_key_attributes)?;
    let read = |keys: Vec<v1::KeyAttribute>| keys.into_iter().map(key_attribute_in).collect();
    let partition: Result<Vec<KeyAttribute>, Error> = read(index.partition_key);
    let mut partition = partition?;
    if is_local && partition.is_empty() {
        partition.push(table.partition.clone());
    }
    let sort = read(index.sort_key)?;
    let roles = partition.iter().map(|key| (key, true)).chain(sort.iter().map(|key| (key, false)));
    let requested = IndexSpec {
        name: index.index_name,
        keys: roles.map(|(key, is_hash)| (key.name.to_string(), is_hash)).collect(),
        projection,
        throughput: Ok((throughput, IndexCapacity::default())),
        is_local,
    };
    Ok((requested, [partition, sort].concat()))
}

/// Checks the indexes of a new table.
pub(super) fn indexes_in(indexes: Vec<v1::Index>, table: &KeySchema) -> Result<Vec<NewIndex>, Error> {
    if indexes.is_empty() {
        return Ok(Vec::new());
    }
    let requested = indexes.into_iter().map(|index| index_in(index, table, None));
    let (mut requested, keys): (Vec<_>, Vec<_>) =
        requested.collect::<Result<Vec<_>, _>>()?.into_iter().unzip();
    let own = std::iter::once(&table.partition).chain(&table.sort);
    let defined = defined(own.chain(keys.iter().flatten()))?;
    requested.sort_by_key(|index| !index.is_local);
    check_all(requested, table, &defined)
}

/// Describes the indexes of a table, without their sizes.
pub(super) fn indexes_out(table: &Table) -> Vec<v1::IndexDescription> {
    let of_kind = |is_local| table.indexes_in_order(is_local).into_iter().map(move |it| (is_local, it));
    let described = of_kind(true).chain(of_kind(false)).map(|(is_local, (name, index))| {
        let schema = &index.schema;
        let (kind, names) = projection_out(&schema.projected);
        let status = match index.missing.is_empty() {
            true => v1::IndexStatus::Active,
            false => v1::IndexStatus::Creating,
        };
        let definition = v1::Index {
            index_name: name.to_owned(),
            kind: if is_local { v1::IndexKind::Local } else { v1::IndexKind::Global }.into(),
            partition_key: schema.partition.iter().map(key_attribute_out).collect(),
            sort_key: schema.sort.iter().map(key_attribute_out).collect(),
            projection_type: kind.into(),
            non_key_attributes: names,
        };
        v1::IndexDescription {
            index: Some(definition),
            status: status.into(),
            ..v1::IndexDescription::default()
        }
    });
    described.collect()
}

/// Adds what was measured to the descriptions of indexes.
pub(super) fn measured_out(indexes: &mut [v1::IndexDescription], measured: &BTreeMap<String, IndexStats>) {
    for described in indexes {
        let name = described.index.as_ref().map(|index| index.index_name.as_str());
        let measured = name.and_then(|name| measured.get(name)).copied().unwrap_or_default();
        described.copied_percent = measured.copied_percent;
        described.item_count = measured.size.map(|size| size.items);
        described.size_bytes = measured.size.map(|size| size.bytes);
    }
}

/// Checks an index that is to be added to a table.
fn added_in(index: v1::Index, table: &Table) -> Result<NewIndex, Error> {
    let (requested, keys) = index_in(index, &table.key_schema, table.options.billing.provisioned())?;
    if requested.is_local {
        return Err(Error::Invalid("a local index can only be created together with its table".to_owned()));
    }
    let defined = defined(table.key_attributes().chain(&keys))?;
    check_added(requested, table, defined)
}

pub(super) async fn add_index(
    caller: &Guarded,
    request: v1::CreateIndexRequest,
) -> Result<v1::CreateIndexResponse, Error> {
    let table = tables::find(caller, &tables::parse_name(&request.table_name)?).await?;
    let change = match (request.index, request.vector_index) {
        (Some(index), None) => IndexChange::Create(Box::new(added_in(index, &table)?)),
        (None, Some(index)) => IndexChange::CreateVector(Box::new(vectors::added_in(index, &table)?)),
        (None, None) => return Err(Error::Invalid("index is missing".to_owned())),
        (Some(_), Some(_)) => return Err(Error::Invalid("give either index or vector_index".to_owned())),
    };
    let table = tables::change_indexes(caller, table.name, change.into(), OptionsChange::default()).await?;
    Ok(v1::CreateIndexResponse { table: Some(table_out(caller, &table)) })
}

pub(super) async fn remove_index(
    caller: &Guarded,
    request: v1::DeleteIndexRequest,
) -> Result<v1::DeleteIndexResponse, Error> {
    let table = tables::delete_index(caller, &request.table_name, request.index_name).await?;
    Ok(v1::DeleteIndexResponse { table: Some(table_out(caller, &table)) })
}
