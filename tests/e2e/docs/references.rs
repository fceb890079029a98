//! The reference pages list exactly what the program has.

use std::collections::BTreeSet;

use serde_json::Value;
use watertable::config::Config;

use super::markdown::Page;
use crate::support::cluster::Cluster;

/// The number of operations in AWS's model of DynamoDB.
const DYNAMODB_OPERATIONS: usize = 62;

#[track_caller]
fn assert_lists_exactly(documented: &[String], actual: &BTreeSet<String>) {
    assert!(!actual.is_empty(), "the program has shown nothing to compare with");
    let distinct: BTreeSet<String> = documented.iter().cloned().collect();
    let missing: Vec<_> = actual.difference(&distinct).collect();
    let surplus: Vec<_> = distinct.difference(actual).collect();
    assert!(
        missing.is_empty() && surplus.is_empty(),
        "only in the program: {missing:?}; only on the page: {surplus:?}"
    );
    assert_eq!(documented.len(), distinct.len(), "something is listed twice");
}

#[test]
fn the_configuration_page_lists_every_key_with_its_default() {
    let page = Page::read("docs/configuration.md");
    let rows = page.rows("Key");
    let defaults = serde_json::to_value(Config::default()).expect("a configuration is JSON");
    let keys = defaults.as_object().expect("it is an object").keys().cloned().collect();
    assert_lists_exactly(&rows.iter().map(|row| row[0].to_owned()).collect::<Vec<_>>(), &keys);
    for row in rows {
        let default = match &defaults[row[0]] {
            Value::String(text) if !text.is_empty() => text.clone(),
            value @ (Value::Bool(_) | Value::Number(_)) => value.to_string(),
            _ => continue, // the page explains an unset value in words
        };
        assert_eq!(row[1], default, "the default of {}", row[0]);
    }
}

#[tokio::test]
async fn the_metrics_page_lists_every_metric_with_its_type() {
    let cluster = Cluster::start(1).await;
    let response = cluster.nodes[0].http("/metrics");
    let declared = response.lines().filter_map(|line| line.strip_prefix("# TYPE "));
    let served = declared.filter(|metric| metric.starts_with("watertable_")).map(str::to_owned).collect();
    let page = Page::read("docs/metrics.md");
    let documented: Vec<String> = page.rows("Metric").iter().map(|row| row[..2].join(" ")).collect();
    assert_lists_exactly(&documented, &served);
}

#[tokio::test]
async fn the_tables_of_operations_agree_with_a_node() {
    let cluster = Cluster::start(1).await;
    let page = Page::read("docs/compatibility.md");
    for row in page.rows("Operation") {
        let (_, response) = cluster.nodes[0].dynamodb(row[0], "{}");
        let error = response["__type"].as_str().unwrap_or_default();
        let supported = if error.ends_with("UnknownOperationException") { "No" } else { "Yes" };
        assert_eq!(row[1], supported, "{} responds with {response}", row[0]);
    }

    let dynamodb = page.section("DynamoDB");
    let rows = dynamodb.rows("Operation");
    let names: BTreeSet<&str> = rows.iter().map(|row| row[0]).collect();
    assert_eq!((rows.len(), names.len()), (DYNAMODB_OPERATIONS, DYNAMODB_OPERATIONS));
    let working = rows.iter().filter(|row| row[1] == "Yes" && !row[2].starts_with("Only reports")).count();
    let summary = format!("{working} of DynamoDB's {DYNAMODB_OPERATIONS} operations work");
    assert!(Page::read("README.md").says(&summary), "the README does not say {summary:?}");
}
