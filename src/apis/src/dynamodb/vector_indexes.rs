//! Vector indexes in the DynamoDB protocol: reads their definitions, and describes them.

use watertable_core::{
    catalog::{NewVectorIndex, Table, TableStatus, archive::Definition},
    model::{
        Corrupt,
        json::Object,
        vector::{DistanceFunction, VectorSchema},
    },
    stream::table_arn,
};
use watertable_engine::{
    node::Error,
    operations::{indexes::Definitions, tables::IndexChange, vector_indexes::VectorIndexSpec},
};

use super::{
    indexes::{Changing, Sizes, projection, projection_out},
    json::List,
    requests::Projection,
    shape::{
        Shaped,
        constraints::{
            AttributeName, IndexName, KeySchemaAttributeName, PositiveLongObject, SearchSchema,
            SearchSchemaElementType, VectorDistanceFunction,
        },
        given, structure,
        violations::{invalid, invalid_parameter},
    },
};

structure! { VectorIndex {
    name: "IndexName" required Shaped<IndexName>,
    attribute: "VectorAttribute" required VectorAttributeDefinition,
    search_schema: "SearchSchema" optional Shaped<SearchSchema>,
    projection: "Projection" required Projection,
    dimensions: "Dimensions" required Shaped<PositiveLongObject>,
    function: "DistanceFunction" required Shaped<VectorDistanceFunction>,
}}

structure! { VectorAttributeDefinition {
    name: "AttributeName" required Shaped<KeySchemaAttributeName>,
}}

structure! { SearchSchemaElement {
    name: "AttributeName" required Shaped<AttributeName>,
    kind: "SearchSchemaElementType" required Shaped<SearchSchemaElementType>,
}}

structure! { VectorIndexUpdate {
    create: "Create" optional VectorIndex,
    delete: "Delete" optional DeleteVectorIndexAction,
}}

structure! { DeleteVectorIndexAction {
    name: "IndexName" required Shaped<IndexName>,
}}

fn spec(index: VectorIndex) -> VectorIndexSpec {
    let mut partition = Vec::new();
    let mut filters = Vec::new();
    for element in index.search_schema.into_iter().flat_map(|schema| schema.0.0) {
        let names = if given(element.kind).0.0 == "HASH" { &mut partition } else { &mut filters };
        names.push(given(element.name).0.0);
    }
    VectorIndexSpec {
        name: given(index.name).0.0,
        attribute: given(given(index.attribute).name).0.0,
        dimensions: given(index.dimensions).0.0,
        function: given(DistanceFunction::named(&given(index.function).0.0)),
        partition,
        filters,
        projection: projection(index.projection),
    }
}

/// The requested vector indexes of a new table.
pub(super) fn specs(indexes: Option<List<VectorIndex>>) -> Vec<VectorIndexSpec> {
    indexes.into_iter().flat_map(|list| list.0).map(spec).collect()
}

/// Checks one change of a table's vector indexes. `defined`: the request's attribute definitions.
pub(super) fn of_update(
    update: VectorIndexUpdate,
    defined: &Definitions,
    table: &Table,
) -> Result<IndexChange, Error> {
    match (update.create, update.delete) {
        (Some(create), None) => {
            let index = spec(create).check_added(table, defined.clone())?;
            Ok(IndexChange::CreateVector(Box::new(index)))
        }
        (None, Some(delete)) => Ok(IndexChange::DeleteVector(given(delete.name).0.0)),
        (None, None) | (Some(_), Some(_)) => {
            Err(invalid_parameter("Each VectorIndexUpdate must have exactly one of Create and Delete"))
        }
    }
}

/// The vector indexes of a restore that overrides them. Each requested index must be like one of the backup.
pub(super) fn kept(table: &Definition, requested: List<VectorIndex>) -> Result<Vec<NewVectorIndex>, Error> {
    let attributes = table.vector_indexes.iter().flat_map(|index| index.schema.search_attributes());
    let defined: Definitions = attributes.map(|key| (key.name.to_string(), key.kind)).collect();
    let mut unkept: Vec<_> =
        table.vector_indexes.iter().map(|index| with_sorted_filters(&index.schema)).collect();
    let like_recorded = |requested: VectorIndexSpec| {
        let unknown = invalid(format!(
            "Invalid Request: Index {} does not match a vector index that existed in the source table and cannot be created \
             during the restore operation",
            requested.name
        ));
        requested.check_defined(&defined).map_err(|_| unknown.clone())?;
        let index = requested.check(&table.key_schema, &defined)?;
        // Each index of the backup can be kept once.
        let wanted = with_sorted_filters(&index.schema);
        let position = unkept.iter().position(|recorded| *recorded == wanted).ok_or(unknown)?;
        unkept.swap_remove(position);
        Ok(index)
    };
    specs(Some(requested)).into_iter().map(like_recorded).collect()
}

/// The order of the filters has no meaning.
fn with_sorted_filters(schema: &VectorSchema) -> VectorSchema {
    let mut sorted = schema.clone();
    sorted.filters.sort_by(|left, right| left.name.cmp(&right.name));
    sorted
}

/// Writes the definition of an index.
pub(super) fn definition_out(
    object: &mut Object<'_>,
    name: &str,
    schema: &VectorSchema,
) -> Result<(), Corrupt> {
    object.text("IndexName", name);
    object.object("VectorAttribute", |object| {
        object.text("AttributeName", schema.attribute.as_str());
        Ok(())
    })?;
    let partition = schema.partition.iter().map(|attribute| (attribute, "HASH"));
    let elements: Vec<_> =
        partition.chain(schema.filters.iter().map(|filter| (filter, "INLINE_FILTER"))).collect();
    if !elements.is_empty() {
        object.objects("SearchSchema", elements, |object, (attribute, kind)| {
            object.text("AttributeName", attribute.name.as_str());
            object.text("SearchSchemaElementType", kind);
            Ok(())
        })?;
    }
    object.unsigned("Dimensions", schema.dimensions.into());
    object.text("DistanceFunction", schema.function.name());
    projection_out(object, &schema.projected)
}

/// Describes the vector indexes of a table that has this status.
pub(super) fn indexes_out(
    object: &mut Object<'_>,
    table: &Table,
    sizes: &Sizes,
    status: TableStatus,
    changing: &Changing,
) -> Result<(), Corrupt> {
    if table.vector_indexes.is_empty() {
        return Ok(());
    }
    object.objects("VectorIndexes", table.vector_indexes_in_order(), |object, (name, known)| {
        definition_out(object, name, &known.index.schema)?;
        let is_building = !known.missing.is_empty();
        let own_status = if is_building || status == TableStatus::Creating { "CREATING" } else { "ACTIVE" };
        object.text("IndexStatus", changing.get(name).copied().unwrap_or(own_status));
        if is_building {
            object.boolean("Backfilling", status != TableStatus::Updating);
        }
        let size = sizes.get(name).copied().unwrap_or_default();
        object.unsigned("IndexSizeBytes", size.bytes);
        object.unsigned("ItemCount", size.items);
        object.text("IndexArn", &format!("{}/index/{name}", table_arn(&table.name)));
        Ok(())
    })
}
