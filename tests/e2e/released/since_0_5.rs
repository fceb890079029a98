//! Stores what 0.5 has added, and checks that a later version goes on with it: vector indexes, the writers of changes, and a
//! trigger that begins with a copy.

use std::collections::BTreeSet;

use serde_json::{Value, json};

use super::deployment::{Deployment, FUNCTION, list, text};
use crate::support::cluster::until;

const TABLE: &str = "embedded";
const COPIES: &str = "/copies";
/// The ids and the vectors of the items, nearest to the vector of [`search`] first.
const POINTS: [(&str, [u8; 2]); 3] = [("east", [4, 0]), ("between", [3, 3]), ("north", [0, 5])];

async fn put_point(nodes: &Deployment, id: &str, vector: [u8; 2]) {
    let vector = vector.map(|component| json!({ "N": component.to_string() }));
    let item = json!({ "id": { "S": id }, "vector": { "L": vector }, "size": { "N": id.len().to_string() } });
    nodes.put(TABLE, item).await;
}

/// Returns the id of the trigger, which is paused.
pub async fn populate(nodes: &Deployment) -> String {
    nodes.command(&format!(
        "table create {TABLE} --key id:S --stream NEW_IMAGE --partitions 2 --vector-index by-angle=vector:2 \
         --vector-index dropped=vector:2:dot-product"
    ));
    nodes.command(&format!("stream writers {TABLE} on"));
    for (id, vector) in POINTS {
        put_point(nodes, id, vector).await;
    }
    nodes.command(&format!("table index delete {TABLE} dropped"));
    nodes.command(&format!("table index add-vector {TABLE} by-distance=vector:2:euclidean --filter size:N"));
    let created = nodes.command(&format!(
        "trigger create {TABLE} http://{FUNCTION}{COPIES} --from snapshot --paused --outage 10m"
    ));
    text(&created["triggerId"]).to_owned()
}

/// The results of a vector index of two dimensions.
pub async fn search(nodes: &Deployment, table: &str, index: &str) -> Value {
    let vector = json!([{ "N": "4" }, { "N": "0" }]);
    let request = json!({ "TableName": table, "IndexName": index, "SearchVector": vector, "TopK": 10 });
    let mut results = nodes.call("SearchVectors", request).await["SearchResults"].take();
    // A later version may add in another order.
    for result in results.as_array_mut().expect("a list") {
        result["Score"] = format!("{:.4}", result["Score"].as_f64().expect("a score")).into();
    }
    results
}

pub async fn resume(nodes: &mut Deployment, trigger: &str) {
    put_point(nodes, "farthest", [0, 0]).await;
    put_point(nodes, "north", [4, 1]).await;
    nodes.wait_until_level().await;
    for index in ["by-angle", "by-distance"] {
        let results = search(nodes, TABLE, index).await;
        let ids: Vec<_> = list(&results).iter().map(|result| text(&result["Item"]["id"]["S"])).collect();
        assert_eq!(ids, ["east", "north", "between", "farthest"], "the recorded vector index {index}");
    }

    nodes.command(&format!("trigger resume {trigger}"));
    until("the trigger delivering every item", async || {
        let records = nodes.function.records(COPIES);
        let ids: BTreeSet<_> =
            records.iter().map(|record| text(&record["dynamodb"]["Keys"]["id"]["S"])).collect();
        (ids.len() == POINTS.len() + 1).then_some(())
    })
    .await;
    assert!(nodes.function.records(COPIES).iter().any(|record| record["copied"] == true));
    nodes.command(&format!("trigger delete {trigger}"));
}
