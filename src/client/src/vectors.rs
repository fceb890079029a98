//! Vector indexes, and searches in them.

use watertable_core::model::{
    AttributeName, Item, KeyAttribute, Projected, TableName, vector::DistanceFunction,
};
use watertable_wire::rpc::wire::v1;

use super::{
    Client, IndexStatus, Table,
    call::Target,
    error::Error,
    expression::{Expression, Placeholders},
    indexes::{projection_from_wire, projection_to_wire},
    items::decode,
    method::Method,
    table::{attribute_from_wire, attribute_to_wire},
    tables::described,
};

/// How many items a search finds unless it says otherwise.
const DEFAULT_TOP_K: u32 = 10;

/// A vector index: finds the items whose vectors are nearest to a given one. Make one with [`VectorIndex::new`], and then set
/// the other fields.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct VectorIndex {
    /// Its name.
    pub name: TableName,
    /// The attribute that holds the vector, as a list of numbers.
    pub attribute: AttributeName,
    /// The length of the vectors: 1 to 4,096.
    pub dimensions: u32,
    /// How the vectors are compared.
    pub function: DistanceFunction,
    /// If present, each search must name one value of this attribute, and finds only items with that value.
    pub partition: Option<KeyAttribute>,
    /// The attributes on which a search may have other conditions.
    pub filters: Vec<KeyAttribute>,
    /// What a search can return besides the attributes above and the table's key.
    pub projected: Projected,
}

/// A vector index of a table, and its state.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct TableVectorIndex {
    /// The index.
    pub index: VectorIndex,
    /// Whether it can be searched.
    pub status: IndexStatus,
    /// While it is being created: how many of the table's partitions have finished, in percent. Only `Client::measure_table`
    /// fills in this field and the following ones.
    pub copied_percent: Option<u32>,
    /// The number of its entries.
    pub items: Option<u64>,
    /// Their size in bytes.
    pub bytes: Option<u64>,
}

/// What a search looks for. Make one with [`VectorSearch::new`], and then set the other fields.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct VectorSearch {
    /// The vector index.
    pub index: TableName,
    /// The vector to compare the items with.
    pub vector: Vec<f32>,
    /// How many items to find: 1 to 100.
    pub top_k: u32,
    /// A condition on the index's partition key and filters.
    pub condition: Option<Expression>,
    /// The parts of each item to return. `None`: all that the index has, except the vector.
    pub projection: Option<Expression>,
}

/// An item that a search has found.
#[derive(Clone, Debug, PartialEq)]
#[non_exhaustive]
pub struct SearchResult {
    /// The item.
    pub item: Item,
    /// How near it is, by the index's distance function.
    pub score: f64,
}

impl VectorIndex {
    /// An index that compares by the cosine, searches the whole table, and can return whole items.
    pub fn new(name: TableName, attribute: AttributeName, dimensions: u32) -> Self {
        Self {
            name,
            attribute,
            dimensions,
            function: DistanceFunction::Cosine,
            partition: None,
            filters: Vec::new(),
            projected: Projected::All,
        }
    }

    pub(super) fn to_wire(&self) -> v1::VectorIndex {
        let function = match self.function {
            DistanceFunction::Cosine => v1::DistanceFunction::Cosine,
            DistanceFunction::Euclidean => v1::DistanceFunction::Euclidean,
            DistanceFunction::DotProduct => v1::DistanceFunction::DotProduct,
        };
        let (projection_type, non_key_attributes) = projection_to_wire(&self.projected);
        v1::VectorIndex {
            index_name: self.name.to_string(),
            vector_attribute: self.attribute.to_string(),
            dimensions: self.dimensions,
            distance_function: function.into(),
            partition_key: self.partition.as_ref().map(attribute_to_wire),
            filters: self.filters.iter().map(attribute_to_wire).collect(),
            projection_type: projection_type.into(),
            non_key_attributes,
        }
    }

    fn from_wire(index: v1::VectorIndex) -> Result<Self, Error> {
        let function = match index.distance_function() {
            v1::DistanceFunction::Cosine | v1::DistanceFunction::Unspecified => DistanceFunction::Cosine,
            v1::DistanceFunction::Euclidean => DistanceFunction::Euclidean,
            v1::DistanceFunction::DotProduct => DistanceFunction::DotProduct,
        };
        Ok(Self {
            name: TableName::parse(&index.index_name).map_err(Error::malformed)?,
            attribute: AttributeName::parse(&index.vector_attribute).map_err(Error::malformed)?,
            dimensions: index.dimensions,
            function,
            projected: projection_from_wire(index.projection_type(), &index.non_key_attributes)?,
            partition: index.partition_key.map(attribute_from_wire).transpose()?,
            filters: index.filters.into_iter().map(attribute_from_wire).collect::<Result<_, _>>()?,
        })
    }
}

impl TableVectorIndex {
    pub(super) fn from_wire(described: v1::VectorIndexDescription) -> Result<Self, Error> {
        let status = described.status();
        let index = described.index.ok_or_else(|| Error::malformed("a vector index without definition"))?;
        Ok(Self {
            index: VectorIndex::from_wire(index)?,
            status,
            copied_percent: described.copied_percent,
            items: described.item_count,
            bytes: described.size_bytes,
        })
    }
}

impl VectorSearch {
    /// A search for the ten items of an index that are nearest to a vector.
    pub fn new(index: TableName, vector: impl Into<Vec<f32>>) -> Self {
        Self { index, vector: vector.into(), top_k: DEFAULT_TOP_K, condition: None, projection: None }
    }
}

impl Table {
    /// The vector index with this name.
    pub fn vector_index(&self, name: &TableName) -> Option<&TableVectorIndex> {
        self.vector_indexes.iter().find(|known| known.index.name == *name)
    }
}

impl Client {
    /// Adds a vector index to a table. It can be searched once `wait_index` returns. `delete_index` deletes it.
    pub async fn create_vector_index(&self, table: &TableName, index: &VectorIndex) -> Result<Table, Error> {
        let request = v1::CreateIndexRequest {
            table_name: table.to_string(),
            index: None,
            vector_index: Some(index.to_wire()),
        };
        let answer: v1::CreateIndexResponse = self.call(Method::CREATE_INDEX, Target::Any, &request).await?;
        described(answer.table)
    }

    /// Finds the items that are nearest to a vector, nearest first. The search is exact, and eventually consistent.
    pub async fn search_vectors(
        &self,
        table: &TableName,
        search: VectorSearch,
    ) -> Result<Vec<SearchResult>, Error> {
        let mut placeholders = Placeholders::default();
        let request = v1::SearchVectorsRequest {
            table_name: table.to_string(),
            index_name: search.index.to_string(),
            search_vector: search.vector,
            top_k: search.top_k,
            search_condition_expression: placeholders.take(search.condition)?,
            projection_expression: placeholders.take(search.projection)?,
            expression_attribute_names: placeholders.names,
            expression_attribute_values: placeholders.values,
        };
        let answer: v1::SearchVectorsResponse =
            self.call(Method::SEARCH_VECTORS, Target::Any, &request).await?;
        let read = |result: v1::SearchResult| {
            let item = result.item.as_ref().map(decode).transpose()?.unwrap_or_default();
            Ok(SearchResult { item, score: result.score })
        };
        answer.search_results.into_iter().map(read).collect()
    }
}
