//! Vector indexes of tables, and searches in them.

use std::collections::BTreeMap;

use watertable_core::{
    catalog::{NewIndex, NewVectorIndex, Table},
    model::{
        KeyAttribute, KeySchema,
        vector::{DistanceFunction, VectorSchema},
    },
};
use watertable_engine::{
    guard::Guarded,
    node::Error,
    operations::{
        indexes::{IndexStats, defined},
        parameters::Parameters,
        vector_indexes::VectorIndexSpec,
        vector_search::{self, SearchRequest},
    },
};
use watertable_wire::rpc::wire::v1;

use super::{
    indexes::{projection_in, projection_out},
    items::{given, items_out, values_in},
    tables::{key_attribute_in, key_attribute_out},
};

/// An index as requested, and the attributes of its search schema.
fn index_in(index: v1::VectorIndex) -> Result<(VectorIndexSpec, Vec<KeyAttribute>), Error> {
    let function = match v1::DistanceFunction::try_from(index.distance_function) {
        Ok(v1::DistanceFunction::Cosine | v1::DistanceFunction::Unspecified) => DistanceFunction::Cosine,
        Ok(v1::DistanceFunction::Euclidean) => DistanceFunction::Euclidean,
        Ok(v1::DistanceFunction::DotProduct) => DistanceFunction::DotProduct,
        Err(_) => {
            return Err(Error::Invalid(format!(
                "distance_function has no value {}",
                index.distance_function
            )));
        }
    };
    let partition = Vec::from_iter(index.partition_key.map(key_attribute_in).transpose()?);
    let filters = index.filters.into_iter().map(key_attribute_in).collect::<Result<Vec<_>, _>>()?;
    let names = |attributes: &[KeyAttribute]| attributes.iter().map(|key| key.name.to_string()).collect();
    let requested = VectorIndexSpec {
        name: index.index_name,
        attribute: index.vector_attribute,
        dimensions: index.dimensions.into(),
        function,
        partition: names(&partition),
        filters: names(&filters),
        projection: projection_in(index.projection_type, index.non_key_attributes)?,
    };
    Ok((requested, [partition, filters].concat()))
}

/// Checks the vector indexes of a new table, which has this key and these other indexes.
pub(super) fn indexes_in(
    requested: Vec<v1::VectorIndex>,
    table: &KeySchema,
    others: &[NewIndex],
) -> Result<Vec<NewVectorIndex>, Error> {
    if requested.is_empty() {
        return Ok(Vec::new());
    }
    let requested = requested.into_iter().map(index_in).collect::<Result<Vec<_>, _>>()?;
    let own = std::iter::once(&table.partition).chain(&table.sort);
    let of_others = others.iter().flat_map(|index| index.schema.partition.iter().chain(&index.schema.sort));
    let searched = requested.iter().flat_map(|(_, attributes)| attributes);
    let defined = defined(own.chain(of_others).chain(searched))?;
    requested.into_iter().map(|(index, _)| index.check(table, &defined)).collect()
}

/// Checks a vector index that is to be added to a table.
pub(super) fn added_in(index: v1::VectorIndex, table: &Table) -> Result<NewVectorIndex, Error> {
    let (requested, attributes) = index_in(index)?;
    requested.check_added(table, defined(table.key_attributes().chain(&attributes))?)
}

fn definition_out(name: &str, schema: &VectorSchema) -> v1::VectorIndex {
    let function = match schema.function {
        DistanceFunction::Cosine => v1::DistanceFunction::Cosine,
        DistanceFunction::Euclidean => v1::DistanceFunction::Euclidean,
        DistanceFunction::DotProduct => v1::DistanceFunction::DotProduct,
    };
    let (projection_type, non_key_attributes) = projection_out(&schema.projected);
    v1::VectorIndex {
        index_name: name.to_owned(),
        vector_attribute: schema.attribute.to_string(),
        dimensions: schema.dimensions,
        distance_function: function.into(),
        partition_key: schema.partition.as_ref().map(key_attribute_out),
        filters: schema.filters.iter().map(key_attribute_out).collect(),
        projection_type: projection_type.into(),
        non_key_attributes,
    }
}

/// Describes the vector indexes of a table, with what was measured of them.
pub(super) fn indexes_out(
    table: &Table,
    measured: &BTreeMap<String, IndexStats>,
) -> Vec<v1::VectorIndexDescription> {
    let described = table.vector_indexes_in_order().into_iter().map(|(name, known)| {
        let status =
            if known.missing.is_empty() { v1::IndexStatus::Active } else { v1::IndexStatus::Creating };
        let measured = measured.get(name).copied().unwrap_or_default();
        v1::VectorIndexDescription {
            index: Some(definition_out(name, &known.index.schema)),
            status: status.into(),
            copied_percent: measured.copied_percent,
            item_count: measured.size.map(|size| size.items),
            size_bytes: measured.size.map(|size| size.bytes),
        }
    });
    described.collect()
}

pub(super) async fn search(
    caller: &Guarded,
    request: v1::SearchVectorsRequest,
) -> Result<v1::SearchVectorsResponse, Error> {
    let parameters = Parameters {
        search_condition: request.search_condition_expression,
        projection: request.projection_expression,
        names: given(request.expression_attribute_names),
        values: values_in(request.expression_attribute_values)?,
        ..Parameters::default()
    };
    let is_finite = request.search_vector.iter().all(|component| component.is_finite());
    let request = SearchRequest {
        table: request.table_name,
        index: request.index_name,
        vector: is_finite.then_some(request.search_vector),
        top_k: request.top_k,
        parameters: parameters.given(),
    };
    let output = vector_search::search(caller, request).await?;
    let (scores, items): (Vec<_>, Vec<_>) = output.results.into_iter().unzip();
    let results = items_out(items).into_iter().zip(scores);
    let search_results = results.map(|(item, score)| v1::SearchResult { item: Some(item), score }).collect();
    Ok(v1::SearchVectorsResponse { search_results })
}
