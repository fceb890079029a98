//! The HTTP routes and the metrics of a node that has a table, a trigger and a consumer, and no access keys.

use serde_json::json;

use super::{Lines, assert_all_kept};
use crate::released::answers::MAPPINGS;
use crate::released::deployment::{Deployment, FUNCTION};
use crate::released::golden::Program;
use crate::support::cluster::until;

/// Paths for GET. Those that a version does not have are not recorded for it.
const PATHS: [&str; 8] = [
    "/",
    "/ping",
    "/ready",
    "/health",
    "/metrics",
    "/console",
    "/console/",
    "/2015-03-31/event-source-mappings",
];

/// Labels whose values are fixed by the program, and appear in queries.
const ENUMERATED_LABELS: [&str; 2] = ["le", "lane"];

pub struct Description {
    pub routes: Lines,
    pub metrics: Lines,
}

pub async fn describe(program: &Program) -> Description {
    let mut nodes = Deployment::new(program, 1, &[]).await;
    nodes.start().await;
    nodes.command("table create watched --key id:S --stream NEW_IMAGE");
    nodes.command(&format!("trigger create watched http://{FUNCTION}/ --from trim-horizon"));
    nodes.put("watched", json!({ "id": { "S": "read" } })).await;
    nodes.command("consumer read watched reader --limit 1");
    // Some metrics have samples only while a reader is behind.
    nodes.put("watched", json!({ "id": { "S": "unread" }, "poison": { "NULL": true } })).await;
    let exposition = until("samples of the readers' lag", async || {
        let response = nodes.cluster.nodes[0].http("/metrics");
        let has = |reader| response.contains(&format!("{reader}_lag_milliseconds{{"));
        (has("trigger") && has("consumer")).then_some(response)
    })
    .await;
    let (_, body) = exposition.split_once("\r\n\r\n").expect("an HTTP response");
    Description { routes: routes(&nodes), metrics: body.lines().flat_map(describe_metric).collect() }
}

fn routes(nodes: &Deployment) -> Lines {
    let mut lines = Lines::new();
    for path in PATHS.into_iter().chain([MAPPINGS]) {
        let response = match path.starts_with("/2015") {
            true => nodes.signed_request("lambda", "GET", path, "", ""),
            false => nodes.cluster.nodes[0].http(path),
        };
        let (head, _) = response.split_once("\r\n\r\n").expect("an HTTP response");
        if head[9..].starts_with(['2', '3']) {
            lines.insert(format!("GET {path} has the status {}", &head[9..12]));
            let headers =
                head.lines().filter(|line| line.starts_with("content-type") || line.starts_with("location"));
            lines.extend(
                headers.filter_map(|line| line.split(';').next()).map(|it| format!("GET {path} has {it}")),
            );
        }
    }
    lines
}

/// What a line of Prometheus' text format says, apart from measurements.
fn describe_metric(line: &str) -> Vec<String> {
    if let Some(name_and_type) = line.strip_prefix("# TYPE ") {
        return vec![name_and_type.replace(' ', " is a ")];
    }
    let Some((series, _)) = line.rsplit_once(' ').filter(|_| !line.starts_with('#')) else {
        return Vec::new();
    };
    let (name, labels) = series.split_once('{').unwrap_or((series, ""));
    let labels = labels.trim_end_matches('}').split(',').filter_map(|label| label.split_once('='));
    let describe = |(label, value)| match ENUMERATED_LABELS.contains(&label) {
        true => format!("{name} has the label {label}={value}"),
        false => format!("{name} has the label {label}"),
    };
    labels.map(describe).chain([format!("{name} has samples")]).collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn released_routes_and_metrics_exist() {
    let present = describe(&Program::present()).await;
    assert_all_kept("routes.txt", |line| present.routes.contains(line));
    assert_all_kept("metrics.txt", |line| present.metrics.contains(line));
}
