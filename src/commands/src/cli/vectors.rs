//! Vector indexes as people write and read them, `table index add-vector`, and `item search`.

use serde_json::{Value, json};
use watertable_client::{Client, TableVectorIndex, VectorIndex, VectorSearch};
use watertable_core::model::{
    AttributeName, KeyAttribute, Projected, TableName,
    vector::{DistanceFunction, component},
};

use super::{
    Error,
    flags::FormFlag,
    index::{attribute_json, contents_text, projection_json, status_name, status_text},
    key,
    output::{Output, print_json, print_table},
    placeholders::Placeholders,
};
use watertable_terminal::vector_index::{VALUE_NAME, parse};

/// The arguments of `table index add-vector`.
#[derive(Debug, clap::Args)]
pub(super) struct Add {
    /// The name of the table.
    pub table: TableName,
    /// Name, vector attribute and dimensions of the index. The function is cosine (default), euclidean or dot-product.
    #[arg(value_parser = parse, value_name = VALUE_NAME)]
    index: VectorIndex,
    /// Limit each search to one value of this attribute, such as tenant:S.
    #[arg(long, value_parser = key::parse_attribute, value_name = "NAME:TYPE")]
    partition_key: Option<KeyAttribute>,
    /// Allow searches to have conditions on this attribute, such as year:N; repeatable.
    #[arg(long = "filter", value_parser = key::parse_attribute, value_name = "NAME:TYPE")]
    filters: Vec<KeyAttribute>,
    /// Let searches return only the keys, the filters and these attributes [default: whole items].
    #[arg(long, value_delimiter = ',', value_name = "ATTRIBUTES")]
    include: Vec<AttributeName>,
    /// Let searches return only the keys and the filters.
    #[arg(long, conflicts_with = "include")]
    keys_only: bool,
}

impl Add {
    /// The index to add.
    pub(super) fn index(&self) -> VectorIndex {
        let mut index = self.index.clone();
        index.partition = self.partition_key.clone();
        index.filters = self.filters.clone();
        if self.keys_only {
            index.projected = Projected::KeysOnly;
        } else if !self.include.is_empty() {
            index.projected = Projected::Include(self.include.iter().cloned().collect());
        }
        index
    }
}

/// The arguments of `item search`.
#[derive(Debug, clap::Args)]
pub(super) struct Search {
    /// The name of the table.
    table: TableName,
    /// The vector, as a JSON list of numbers.
    #[arg(value_parser = parse_vector)]
    vector: Components,
    /// The name of the vector index.
    #[arg(long)]
    index: TableName,
    /// How many items to find.
    #[arg(long, default_value_t = 10, value_parser = clap::value_parser!(u32).range(1..=100), value_name = "COUNT")]
    top: u32,
    /// A condition on the index's partition key and filters.
    #[arg(long, value_name = "EXPRESSION")]
    filter: Option<String>,
    /// Attributes to print: paths, separated by commas [default: all but the vector].
    #[arg(long, value_name = "EXPRESSION")]
    projection: Option<String>,
    #[command(flatten)]
    placeholders: Placeholders,
    #[command(flatten)]
    form: FormFlag,
}

/// A vector as one argument.
#[derive(Clone, Debug)]
struct Components(Vec<f32>);

fn parse_vector(text: &str) -> Result<Components, String> {
    let numbers: Vec<serde_json::Number> =
        serde_json::from_str(text).map_err(|_| "a vector is a JSON list of numbers, such as [0.1, -2]")?;
    let read = |number: &serde_json::Number| {
        component(&number.to_string()).ok_or_else(|| format!("{number} is too large for a 32-bit float"))
    };
    numbers.iter().map(read).collect::<Result<_, _>>().map(Components)
}

fn function_text(function: DistanceFunction) -> String {
    function.name().to_lowercase().replace('_', "-")
}

/// Prints the nearest items with their scores.
pub(super) async fn search(output: Output, client: &Client, arguments: Search) -> Result<(), Error> {
    let form = arguments.form.form();
    let has_expressions = arguments.filter.is_some() || arguments.projection.is_some();
    let expressions = arguments.placeholders.read(form, has_expressions)?;
    let mut search = VectorSearch::new(arguments.index, arguments.vector.0);
    search.top_k = arguments.top;
    search.condition = arguments.filter.map(|text| expressions.of(text));
    search.projection = arguments.projection.map(|text| expressions.of(text));
    let results = client.search_vectors(&arguments.table, search).await?;
    if output == Output::Json {
        for result in &results {
            print_json(&json!({ "score": result.score, "item": form.write(&result.item) }))?;
        }
        return Ok(());
    }
    let rows =
        results.iter().map(|result| [format!("{:.6}", result.score), form.write(&result.item).to_string()]);
    Ok(print_table(["score", "item"], rows)?)
}

/// Prints the vector indexes of a table.
pub(super) fn show(indexes: &[TableVectorIndex]) -> Result<(), Error> {
    let or_dash = |text: String| if text.is_empty() { "-".to_owned() } else { text };
    let number = |number: Option<u64>| or_dash(number.map(|number| number.to_string()).unwrap_or_default());
    let row = |known: &TableVectorIndex| {
        let index = &known.index;
        let filters: Vec<String> = index.filters.iter().map(key::format_attribute).collect();
        [
            index.name.to_string(),
            format!("{}:{}:{}", index.attribute, index.dimensions, function_text(index.function)),
            or_dash(index.partition.as_ref().map(key::format_attribute).unwrap_or_default()),
            or_dash(filters.join(" ")),
            contents_text(&index.projected),
            status_text(known.status, known.copied_percent),
            number(known.items),
            number(known.bytes),
        ]
    };
    let heading =
        ["vector index", "vector", "partition key", "filters", "returns", "status", "entries", "bytes"];
    Ok(print_table(heading, indexes.iter().map(row))?)
}

/// A vector index as JSON.
pub(super) fn to_json(known: &TableVectorIndex) -> Value {
    let index = &known.index;
    let (projection, attributes) = projection_json(&index.projected);
    json!({
        "indexName": index.name.as_str(),
        "vectorAttribute": index.attribute.as_str(),
        "dimensions": index.dimensions,
        "distanceFunction": index.function.name(),
        "partitionKey": index.partition.as_ref().map(attribute_json),
        "filters": index.filters.iter().map(attribute_json).collect::<Vec<_>>(),
        "projection": projection,
        "attributes": attributes,
        "status": status_name(known.status),
        "copiedPercent": known.copied_percent,
        "entries": known.items,
        "bytes": known.bytes,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_index_has_a_name_an_attribute_dimensions_and_perhaps_a_function() {
        for (text, attribute, function) in [
            ("by-text=embedding:768", "embedding", DistanceFunction::Cosine),
            ("by-text=a:b=c:768:dot-product", "a:b=c", DistanceFunction::DotProduct),
            ("by-text=cosine:768:EUCLIDEAN", "cosine", DistanceFunction::Euclidean),
        ] {
            let index = parse(text).unwrap();
            assert_eq!(
                (index.attribute.as_str(), index.dimensions, index.function),
                (attribute, 768, function)
            );
        }
        for bad in ["", "embedding:768", "by-text=embedding", "by-text=768:cosine", "by-text=v:768:manhattan"]
        {
            assert!(parse(bad).is_err(), "{bad}");
        }
    }
}
