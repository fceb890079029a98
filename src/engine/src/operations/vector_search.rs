//! SearchVectors: finds the items that are nearest to a vector.

use bytes::Bytes;
use watertable_core::{
    catalog::Table,
    expression::SearchCondition,
    model::{TableName, vector::VectorIndex},
    partition::{VectorSearch, vector_range},
};

use super::{
    invalid,
    parameters::{self, Parameters},
    source::no_index,
    tables,
};
use crate::{
    guard::Guarded,
    node::{Error, search_vectors},
};

/// The most items that a search returns. Source: Amazon DynamoDB API Reference, "SearchVectors".
const TOP_K_MAX: u32 = 100;

/// A search as requested.
pub struct SearchRequest {
    pub table: String,
    pub index: String,
    /// Absent if an element of the request's vector is not a number that a 32-bit float can hold.
    pub vector: Option<Vec<f32>>,
    pub top_k: u32,
    /// The search condition, the projection, and their placeholders.
    pub parameters: Option<Box<Parameters>>,
}

/// The result of a search.
pub struct SearchOutput {
    /// The scores and the encoded items, nearest first.
    pub results: Vec<(f64, Bytes)>,
    /// How many bytes of the index were read.
    pub bytes: u64,
}

/// Searches a vector index.
pub async fn search(caller: &Guarded, request: SearchRequest) -> Result<SearchOutput, Error> {
    let name = tables::parse_name(&request.table)?;
    // The table is looked up first, because its policy may allow the search.
    let found = caller.node().table(&name).await;
    caller.authorize_search(&name, &request.index)?;
    let count = check_top_k(request.top_k)?;
    let vector = request.vector.ok_or_else(|| {
        invalid(
            "Search vector contains invalid values. All values in the search vector must be a 32-bit floating-point \
             number attribute",
        )
    })?;
    let (condition, projection) = parameters::parse(request.parameters, caller)?.of_search();
    let (catalog, table) = found?;
    let index = match searchable(&catalog.tables[&table], &request.index) {
        Ok(index) => index,
        // Another node may have told the client a moment ago that the index is active.
        Err(_) => current_index(caller, &name, &request.index).await?,
    };
    let schema = &index.schema;
    if vector.len() != schema.dimensions as usize {
        return Err(invalid(format!(
            "Input search vector dimension {} does not match vector index dimension {}",
            vector.len(),
            schema.dimensions
        )));
    }
    let SearchCondition { partition_key, filter } =
        SearchCondition::of(condition, schema).map_err(|fault| invalid(fault.to_string()))?;
    // Entries are in the order of the table's keys. Only the table's own partition key narrows the range.
    let has_table_key = schema.partition.as_ref() == Some(&schema.table.partition);
    let range = vector_range(table, &index, partition_key.as_ref().filter(|_| has_table_key))?;
    let function = schema.function;
    let search = VectorSearch { vector: function.pack(&vector).into(), index, count, filter, projection };
    let (nearest, bytes) = match Box::pin(search_vectors(caller.node(), table, &search, &range)).await {
        Ok(found) => found,
        // The index may have been deleted meanwhile, which is the better explanation.
        Err(error) => return current_index(caller, &name, &request.index).await.and(Err(error)),
    };
    let neighbors = nearest.finish().ok_or_else(|| {
        invalid("The search results are larger than 16 MB. Use a smaller TopK, or a ProjectionExpression")
    })?;
    let results = neighbors.into_iter().map(|(distance, item)| (function.score(distance), item)).collect();
    Ok(SearchOutput { results, bytes })
}

fn check_top_k(top_k: u32) -> Result<usize, Error> {
    if (1..=TOP_K_MAX).contains(&top_k) {
        return Ok(top_k as usize);
    }
    Err(invalid(format!(
        "Provided TopK value '{top_k}' is out of valid range. The value must be between 1 and {TOP_K_MAX} inclusive"
    )))
}

fn searchable(table: &Table, name: &str) -> Result<VectorIndex, Error> {
    let known = table.vector_indexes.get(name).ok_or_else(|| no_index(name))?;
    if !known.missing.is_empty() {
        return Err(invalid(format!("Cannot search backfilling vector index: {name}")));
    }
    Ok(known.index.clone())
}

/// The index in a catalog that is as new as its leader's.
async fn current_index(caller: &Guarded, table: &TableName, index: &str) -> Result<VectorIndex, Error> {
    searchable(&Box::pin(tables::look_up(caller, table)).await?, index)
}
