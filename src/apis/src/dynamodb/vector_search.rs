//! SearchVectors in the DynamoDB protocol.

use watertable_core::model::{AttributeValue, vector::component};
use watertable_engine::{
    guard::Guarded,
    operations::{
        capacity::ReturnCapacity,
        parameters::Parameters,
        vector_search::{self, SearchRequest},
    },
};

use super::{
    items::{Response, names, respond, return_capacity, small, text, values, word},
    json::{Map, Text, Value},
    shape::{
        Shaped,
        constraints::{IndexName, PositiveIntegerObject, ReturnConsumedCapacity, SearchVectorList, TableArn},
        given, structure,
    },
};

/// DynamoDB reports at least so many bytes for a search.
const REQUEST_BYTES_MIN: u64 = 1024;

structure! { SearchVectors {
    table_name: "TableName" required Shaped<TableArn>,
    index: "IndexName" required Shaped<IndexName>,
    vector: "SearchVector" required Shaped<SearchVectorList>,
    top_k: "TopK" required Shaped<PositiveIntegerObject>,
    condition: "SearchConditionExpression" optional Text,
    projection: "ProjectionExpression" optional Text,
    names: "ExpressionAttributeNames" optional Map<Text>,
    values: "ExpressionAttributeValues" optional Map<Value>,
    return_capacity: "ReturnConsumedCapacity" optional Shaped<ReturnConsumedCapacity>,
}}

/// `None`: the value is not a number that a 32-bit float can hold.
fn component_of(value: Value) -> Option<f32> {
    let value = value.0.ok()?;
    let AttributeValue::N(number) = value.outline() else { return None };
    component(&number.to_string())
}

pub(super) async fn search(caller: &Guarded, request: SearchVectors) -> Response {
    let reports_capacity = return_capacity(word(&request.return_capacity)) != ReturnCapacity::None;
    let parameters = Parameters {
        search_condition: text(request.condition),
        projection: text(request.projection),
        names: names(request.names),
        values: values(request.values)?,
        ..Parameters::default()
    };
    let request = SearchRequest {
        table: given(request.table_name).0.0,
        index: given(request.index).0.0,
        vector: given(request.vector).0.0.into_iter().map(component_of).collect(),
        top_k: given(small(&request.top_k)),
        parameters: parameters.given(),
    };
    let output = vector_search::search(caller, request).await?;
    respond(|object| {
        object.objects("SearchResults", &output.results, |object, (score, item)| {
            object.double("Score", *score);
            object.item("Item", item)
        })?;
        if reports_capacity {
            object.object("ConsumedCapacity", |object| {
                object.double("VectorSearchRequestBytes", output.bytes.max(REQUEST_BYTES_MIN) as f64);
                Ok(())
            })?;
        }
        Ok(())
    })
}
