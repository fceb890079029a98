//! Keys and secondary indexes of tables in the DynamoDB protocol: reads their definitions, and describes indexes. What is
//! wrong with an index whatever the protocol is found in `operations::indexes`.

use std::collections::{BTreeMap, BTreeSet};

use watertable_core::{
    catalog::{Billing, IndexCapacity, NewIndex, NewVectorIndex, Table, TableIndex, TableStatus},
    model::{AttributeName, Corrupt, IndexSchema, KeyAttribute, KeySchema, KeyType, Projected, json::Object},
    partition::{IndexLocation, IndexSize},
    stream::table_arn,
};
use watertable_engine::{
    node::Error,
    operations::{
        indexes::{Definitions, Elements, IndexSpec, ProjectionSpec, check_added, check_all},
        tables::{IndexChange, IndexChanges},
        vector_indexes::VectorIndexSpec,
    },
};

use super::{
    json::List,
    options::{capacity_out, maximum, provisioned_out, throughput},
    requests::{
        AttributeDefinition, GlobalSecondaryIndex, GlobalSecondaryIndexUpdate, KeySchemaElement,
        LocalSecondaryIndex, Projection, UpdateGlobalSecondaryIndexAction,
    },
    shape::{
        given,
        violations::{invalid, invalid_parameter, missing},
    },
    vector_indexes::{self, VectorIndexUpdate},
    warm,
};

fn elements(schema: Vec<KeySchemaElement>) -> Elements {
    schema.into_iter().map(|element| (given(element.name).0.0, given(element.kind).0.0 == "HASH")).collect()
}

fn definitions(definitions: List<AttributeDefinition>) -> Result<Definitions, Error> {
    let mut kinds = BTreeMap::new();
    for definition in definitions.0 {
        let kind = match given(definition.kind).0.0.as_str() {
            "S" => KeyType::S,
            "N" => KeyType::N,
            _ => KeyType::B,
        };
        let name = given(definition.name).0.0;
        if kinds.insert(name.clone(), kind).is_some() {
            return Err(invalid(format!("Attribute Name is duplicated: {name}")));
        }
    }
    Ok(kinds)
}

pub(super) fn local(index: LocalSecondaryIndex) -> IndexSpec {
    let (name, keys) = (given(index.name).0.0, elements(given(index.key_schema).0.0));
    IndexSpec {
        name,
        keys,
        projection: projection(index.projection),
        throughput: Ok(Default::default()),
        is_local: true,
    }
}

/// `is_provisioned`: whether the table has provisioned throughput.
pub(super) fn global(index: GlobalSecondaryIndex, is_provisioned: bool) -> IndexSpec {
    let (name, keys) = (given(index.name).0.0, elements(given(index.key_schema).0.0));
    let throughput = match (index.throughput, is_provisioned) {
        (Some(booked), true) => throughput(booked).map(Some),
        (None, true) => {
            Err(invalid_parameter(&format!("ProvisionedThroughput is not specified for index: {name}")))
        }
        (Some(_), false) => Err(invalid_parameter(&format!(
            "ProvisionedThroughput should not be specified for index: {name} when BillingMode is PAY_PER_REQUEST"
        ))),
        (None, false) => Ok(None),
    };
    let throughput = throughput.and_then(|throughput| {
        let warm = index
            .warm_throughput
            .map(|requested| warm::initial(&requested, throughput, &format!("index {name}")));
        Ok((
            throughput,
            IndexCapacity { on_demand: maximum(index.on_demand_throughput), warm: warm.transpose()? },
        ))
    });
    IndexSpec { name, keys, projection: projection(index.projection), throughput, is_local: false }
}

/// Checks the number of attributes in a key.
fn check_length(keys: &Elements, max: usize) -> Result<(), Error> {
    if keys.len() <= max {
        return Ok(());
    }
    let shown = keys.iter().map(|(name, is_hash)| {
        let kind = if *is_hash { "HASH" } else { "RANGE" };
        format!("KeySchemaElement(attributeName={name}, keyType={kind})")
    });
    Err(invalid(format!(
        "1 validation error detected: Value '[{}]' at 'keySchema' failed to satisfy constraint: Member must have length \
         less than or equal to {max}",
        shown.collect::<Vec<_>>().join(", ")
    )))
}

pub(super) fn projection(projection: Option<Projection>) -> ProjectionSpec {
    let Projection { kind, names } = given(projection);
    let names = names.map(|names| names.0.0.into_iter().map(|name| name.0.0).collect());
    ProjectionSpec { kind: kind.map(|kind| kind.0.0), names }
}

/// Checks the keys and indexes of a new table. `is_provisioned`: whether the table has provisioned throughput.
pub(super) fn of_new_table(
    defined: Option<List<AttributeDefinition>>,
    schema: Option<Vec<KeySchemaElement>>,
    locals: Option<List<LocalSecondaryIndex>>,
    globals: Option<List<GlobalSecondaryIndex>>,
    vectors: Vec<VectorIndexSpec>,
    is_provisioned: bool,
) -> Result<(KeySchema, Vec<NewIndex>, Vec<NewVectorIndex>), Error> {
    let defined = definitions(defined.ok_or_else(|| missing("attributeDefinitions"))?)?;
    let schema = elements(schema.ok_or_else(|| missing("keySchema"))?);
    check_length(&schema, 2)?;
    if defined.len() < schema.len() {
        return Err(invalid("Invalid KeySchema: Some index key attribute have no definition"));
    }
    check_roles(&schema)?;
    let empty_local = locals.as_ref().is_some_and(|list| list.0.is_empty());
    let empty_global = globals.as_ref().is_some_and(|list| list.0.is_empty());
    let mut requested: Vec<IndexSpec> = locals.into_iter().flat_map(|list| list.0).map(local).collect();
    requested.extend(globals.into_iter().flat_map(|list| list.0).map(|index| global(index, is_provisioned)));
    requested.iter().try_for_each(|index| check_length(&index.keys, if index.is_local { 2 } else { 8 }))?;
    let keys: Vec<&Elements> =
        std::iter::once(&schema).chain(requested.iter().map(|index| &index.keys)).collect();
    check_defined(&defined, &keys)?;
    vectors.iter().try_for_each(|index| index.check_defined(&defined))?;
    check_used(&defined, &keys, &vectors)?;
    for (kind, is_empty) in [("LocalSecondaryIndexes", empty_local), ("GlobalSecondaryIndexes", empty_global)]
    {
        if is_empty {
            return Err(invalid_parameter(&format!("List of {kind} is empty")));
        }
    }
    let key = |name: &str| -> Result<KeyAttribute, Error> {
        Ok(KeyAttribute { name: AttributeName::parse(name)?, kind: defined[name] })
    };
    let sort = schema.get(1).map(|(name, _)| key(name)).transpose()?;
    let table = KeySchema { partition: key(&schema[0].0)?, sort };
    let indexes = check_all(requested, &table, &defined)?;
    let vectors = vectors.into_iter().map(|index| index.check(&table, &defined)).collect::<Result<_, _>>()?;
    Ok((table, indexes, vectors))
}

/// Checks the roles of a table's key: HASH, or HASH and RANGE, with different names.
fn check_roles(schema: &Elements) -> Result<(), Error> {
    if !schema[0].1 {
        return Err(invalid("Invalid KeySchema: The first KeySchemaElement is not a HASH key type"));
    }
    if let [(partition, _), (sort, is_hash)] = &schema[..] {
        if partition == sort {
            return Err(invalid(
                "Both the Hash Key and the Range Key element in the KeySchema have the same name",
            ));
        }
        if *is_hash {
            return Err(invalid("Invalid KeySchema: The second KeySchemaElement is not a RANGE key type"));
        }
    }
    Ok(())
}

fn check_defined(defined: &Definitions, keys: &[&Elements]) -> Result<(), Error> {
    let is_undefined = |keys: &&&Elements| keys.iter().any(|(name, _)| !defined.contains_key(name));
    let Some(keys) = keys.iter().find(is_undefined) else { return Ok(()) };
    let keys: Vec<&str> = keys.iter().map(|(name, _)| name.as_str()).collect();
    let defined: Vec<&str> = defined.keys().map(String::as_str).collect();
    Err(invalid_parameter(&format!(
        "Some index key attributes are not defined in AttributeDefinitions. Keys: [{}], AttributeDefinitions: [{}]",
        keys.join(", "),
        defined.join(", ")
    )))
}

fn check_used(defined: &Definitions, keys: &[&Elements], vectors: &[VectorIndexSpec]) -> Result<(), Error> {
    let in_keys = keys.iter().flat_map(|keys| keys.iter()).map(|(name, _)| name);
    let in_search_schemas = vectors.iter().flat_map(VectorIndexSpec::search_names);
    let used: BTreeSet<&str> = in_keys.chain(in_search_schemas).map(String::as_str).collect();
    if used.len() == defined.len() {
        return Ok(());
    }
    if keys.len() == 1 && vectors.is_empty() {
        return Err(invalid_parameter(
            "Number of attributes in KeySchema does not exactly match number of attributes defined in \
             AttributeDefinitions",
        ));
    }
    let defined: Vec<&str> = defined.keys().map(String::as_str).collect();
    let used: Vec<&str> = used.into_iter().collect();
    Err(invalid_parameter(&format!(
        "Some AttributeDefinitions are not used. AttributeDefinitions: [{}], keys used: [{}]",
        defined.join(", "),
        used.join(", ")
    )))
}

/// Whether an update of an index asks for anything.
pub(super) fn is_change(update: &UpdateGlobalSecondaryIndexAction) -> bool {
    update.throughput.is_some() || update.on_demand_throughput.is_some() || update.warm_throughput.is_some()
}

/// Checks the changes of a table's global indexes and vector indexes.
pub(super) fn of_update(
    updates: Vec<GlobalSecondaryIndexUpdate>,
    vector_updates: Vec<VectorIndexUpdate>,
    defined: Option<List<AttributeDefinition>>,
    table: &Table,
    billing: Billing,
) -> Result<IndexChanges, Error> {
    let is_provisioned = billing != Billing::OnDemand;
    let (mut changes, mut all) = (Vec::new(), IndexChanges::default());
    let mut names = BTreeSet::new();
    let defined = defined.map(definitions).transpose()?;
    for update in updates {
        let name = changed(&update)?;
        if !names.insert(name.clone()) {
            return Err(invalid_parameter(&format!(
                "Only one global secondary index update per index is allowed simultaneously. Index: {name}"
            )));
        }
        let GlobalSecondaryIndexUpdate { create, update, .. } = update;
        if let Some(create) = create {
            if is_provisioned && create.throughput.is_none() {
                return Err(invalid_parameter(&format!(
                    "Both ReadCapacityUnits and WriteCapacityUnits must be specified for index: {name}"
                )));
            }
            let index = global(create, is_provisioned);
            let Some(defined) = defined.clone() else {
                return Err(invalid_parameter(&format!(
                    "AttributeDefinitions is not specified for index: {name}"
                )));
            };
            check_defined(&defined, &[&index.keys])?;
            let index = check_added(index, table, defined)?;
            changes.push(IndexChange::Create(Box::new(index)));
        } else if let Some(update) = update {
            take_capacity(update, &name, table, is_provisioned, &mut all)?;
        } else {
            changes.push(IndexChange::Delete(name));
        }
    }
    let defined = defined.unwrap_or_default();
    for update in vector_updates {
        changes.push(vector_indexes::of_update(update, &defined, table)?);
    }
    if changes.len() > 1 {
        return Err(Error::LimitExceeded(
            "Subscriber limit exceeded: Only 1 online index can be created or deleted simultaneously per table"
                .to_owned(),
        ));
    }
    all.change = changes.pop();
    Ok(all)
}

/// The name of the index that an update is about. Errors: it has no action, or several.
fn changed(update: &GlobalSecondaryIndexUpdate) -> Result<String, Error> {
    let GlobalSecondaryIndexUpdate { create, update, delete } = update;
    match (create, update, delete) {
        (None, None, None) => Err(invalid_parameter(
            "One of GlobalSecondaryIndexUpdate.Update, GlobalSecondaryIndexUpdate.Create, \
             GlobalSecondaryIndexUpdate.Delete must not be null",
        )),
        (Some(create), None, None) => Ok(given(create.name.as_ref()).0.0.clone()),
        (None, Some(update), None) => Ok(given(update.name.as_ref()).0.0.clone()),
        (None, None, Some(delete)) => Ok(given(delete.name.as_ref()).0.0.clone()),
        _ => Err(invalid_parameter(
            "Only one global secondary index action is allowed per GlobalSecondaryIndexUpdate object",
        )),
    }
}

/// Adds the new capacities of an index.
fn take_capacity(
    update: UpdateGlobalSecondaryIndexAction,
    name: &str,
    table: &Table,
    is_provisioned: bool,
    all: &mut IndexChanges,
) -> Result<(), Error> {
    if table.indexes.get(name).is_some_and(|index| matches!(index.location, IndexLocation::Local(_))) {
        return Err(invalid(format!("Cannot update an index that is not a GlobalSecondaryIndex: {name}")));
    }
    if let Some(requested) = update.throughput {
        if !is_provisioned {
            return Err(invalid_parameter(&format!(
                "The only Updates for index: {name} when TableThroughputMode is PAY_PER_REQUEST can be to \
                 OnDemandThroughput, WarmThroughput"
            )));
        }
        all.throughput.insert(name.to_owned(), throughput(requested)?);
    }
    // A missing index is reported later.
    let current = table.indexes.get(name).map(|index| warm::current(index.capacity.warm, index.throughput));
    let raised = |requested| warm::raised(&requested, current.unwrap_or_default(), &format!("index {name}"));
    let warm = update.warm_throughput.map(raised).transpose()?;
    let capacity = IndexCapacity { on_demand: maximum(update.on_demand_throughput), warm };
    if capacity != IndexCapacity::default() {
        all.capacity.insert(name.to_owned(), capacity);
    }
    Ok(())
}

/// Checks that a table that becomes a provisioned one gets throughput for each of its global indexes.
pub(super) fn check_all_booked(updates: &[GlobalSecondaryIndexUpdate], table: &Table) -> Result<(), Error> {
    let booked = updates.iter().filter_map(|update| update.update.as_ref());
    let booked = booked.filter(|update| update.throughput.is_some());
    let booked: BTreeSet<&str> = booked.map(|update| given(update.name.as_ref()).0.0.as_str()).collect();
    match table.indexes_in_order(false).iter().find(|(name, _)| !booked.contains(name)) {
        Some((name, _)) => {
            Err(invalid_parameter(&format!("ProvisionedThroughput must be specified for index: {name}")))
        }
        None => Ok(()),
    }
}

// ---- responses

pub(super) fn definitions_out(object: &mut Object<'_>, table: &Table) -> Result<(), Corrupt> {
    let keys: BTreeMap<&AttributeName, KeyType> =
        table.key_attributes().map(|key| (&key.name, key.kind)).collect();
    object.objects("AttributeDefinitions", keys, |object, (name, kind)| {
        object.text("AttributeName", name.as_str());
        object.text("AttributeType", kind.type_name());
        Ok(())
    })
}

/// The sizes of a table's indexes, by name.
pub(super) type Sizes = BTreeMap<String, IndexSize>;

/// The `IndexStatus` of the indexes that a call is changing, by name.
pub(super) type Changing = BTreeMap<String, &'static str>;

/// A table as the response to a change of its indexes shows it. Here the change is done by then, but DynamoDB has only begun.
pub(super) fn just_begun(before: Table, mut after: Table) -> (Table, TableStatus, Changing) {
    let count = |table: &Table| table.indexes.len() + table.vector_indexes.len();
    let is_same = count(&before) == count(&after);
    let mut changing = Changing::new();
    for (name, old) in before.vector_indexes {
        after.vector_indexes.entry(name.clone()).or_insert_with(|| {
            changing.insert(name, "DELETING");
            old
        });
    }
    for (name, old) in before.indexes {
        match after.indexes.get_mut(&name) {
            None => {
                changing.insert(name.clone(), "DELETING");
                after.indexes.insert(name, old);
            }
            Some(new) if old.throughput.zip(new.throughput).is_some_and(|(old, new)| old != new) => {
                new.throughput = old.throughput;
                changing.insert(name, "UPDATING");
            }
            Some(_) => {}
        }
    }
    (after, if is_same { TableStatus::Active } else { TableStatus::Updating }, changing)
}

pub(super) fn indexes_out(
    object: &mut Object<'_>,
    table: &Table,
    sizes: &Sizes,
    status: TableStatus,
    changing: &Changing,
) -> Result<(), Corrupt> {
    for (member, is_local) in [("LocalSecondaryIndexes", true), ("GlobalSecondaryIndexes", false)] {
        let indexes = table.indexes_in_order(is_local);
        if indexes.is_empty() {
            continue;
        }
        object.objects(member, indexes, |object, (name, index)| {
            object.text("IndexName", name);
            index_out(object, &index.schema)?;
            let size = sizes.get(name).copied().unwrap_or_default();
            object.unsigned("IndexSizeBytes", size.bytes);
            object.unsigned("ItemCount", size.items);
            object.text("IndexArn", &format!("{}/index/{name}", table_arn(&table.name)));
            if !is_local {
                status_out(object, index, status, changing.get(name).copied())?;
            }
            Ok(())
        })?;
    }
    Ok(())
}

/// Describes the key of a table or an index.
pub(super) fn key_schema_out<'a>(
    object: &mut Object<'_>,
    partition: impl IntoIterator<Item = &'a KeyAttribute>,
    sort: impl IntoIterator<Item = &'a KeyAttribute>,
) -> Result<(), Corrupt> {
    let keys = partition.into_iter().map(|key| (key, "HASH"));
    let keys = keys.chain(sort.into_iter().map(|key| (key, "RANGE")));
    object.objects("KeySchema", keys, |object, (key, role)| {
        object.text("AttributeName", key.name.as_str());
        object.text("KeyType", role);
        Ok(())
    })
}

/// Describes the keys and the projection of an index.
pub(super) fn index_out(object: &mut Object<'_>, schema: &IndexSchema) -> Result<(), Corrupt> {
    key_schema_out(object, &schema.partition, &schema.sort)?;
    projection_out(object, &schema.projected)
}

pub(super) fn projection_out(object: &mut Object<'_>, projected: &Projected) -> Result<(), Corrupt> {
    object.object("Projection", |object| {
        match projected {
            Projected::All => object.text("ProjectionType", "ALL"),
            Projected::KeysOnly => object.text("ProjectionType", "KEYS_ONLY"),
            Projected::Include(names) => {
                object.text("ProjectionType", "INCLUDE");
                object.texts("NonKeyAttributes", names.iter().map(AttributeName::as_str));
            }
        }
        Ok(())
    })
}

fn status_out(
    object: &mut Object<'_>,
    index: &TableIndex,
    table: TableStatus,
    change: Option<&str>,
) -> Result<(), Corrupt> {
    let is_building = !index.missing.is_empty();
    let is_active = !is_building && table != TableStatus::Creating;
    object.text("IndexStatus", change.unwrap_or(if is_active { "ACTIVE" } else { "CREATING" }));
    if is_building {
        object.boolean("Backfilling", table != TableStatus::Updating);
    }
    provisioned_out(object, index.throughput)?;
    capacity_out(object, index.capacity.on_demand, index.capacity.warm, index.throughput)
}
