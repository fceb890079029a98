//! What triggers call: functions that do not run, that accept only small calls, that use TLS, and that
//! are named as in Lambda.

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use serde_json::{Value, json};
use watertable::client::{TriggerSettings, WriteOptions};

use super::triggers::{all_delivered, create, create_table, new, put_all};
use crate::support::address::reserve;
use crate::support::cluster::{Cluster, until};
use crate::support::function::{Function, Reply, assert_in_order};
use crate::support::sample::{item, n, s};

/// The authority that has signed the functions' certificate.
const AUTHORITY: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/e2e/support/authority.pem");

#[tokio::test]
#[ignore = "slow"]
async fn a_function_that_speaks_tls_is_called_if_it_is_trusted() {
    let mut cluster = Cluster::start(1).await;
    let client = cluster.client();
    let table = create_table(&client, &cluster, "secure", 1).await;
    let function = Function::serve_tls("/hook", |_| Reply::ok()).await;
    let trigger = create(&client, &new(&table, &function.url, TriggerSettings::default())).await;
    put_all(&client, &table, 2, 0..3).await;
    let shown = until("the trouble being shown", async || {
        let trigger = client.trigger(&trigger.trigger_id).await.expect("there");
        trigger.last_result.starts_with("PROBLEM: ").then_some(trigger)
    })
    .await;
    assert!(shown.last_result.contains("invalid peer certificate: UnknownIssuer"), "{}", shown.last_result);
    assert!(function.calls().is_empty(), "nothing is told to whom nobody vouches for");
    cluster.kill(0);
    cluster.nodes[0].trusts = Some(Path::new(AUTHORITY).to_owned());
    cluster.start_node(0);
    cluster.ready().await;
    all_delivered(&function, 2, 3).await;
    assert_in_order(&function.delivered("id", "n"), 2, 3);
    let other_name = function.url.replace("127.0.0.1", "127.0.0.2");
    let other = create(&client, &new(&table, &other_name, TriggerSettings::default())).await;
    until("a certificate of another name being refused", async || {
        let trigger = client.trigger(&other.trigger_id).await.expect("there");
        trigger.last_result.contains("certificate not valid for name").then_some(())
    })
    .await;
}

#[tokio::test]
async fn a_function_that_is_not_there_is_waited_for() {
    let cluster = Cluster::start(1).await;
    let client = cluster.client();
    let table = create_table(&client, &cluster, "waiting", 1).await;
    let reservation = reserve();
    let address = &reservation.address;
    let settings = TriggerSettings { maximum_retry_attempts: Some(0), ..TriggerSettings::default() };
    let trigger = create(&client, &new(&table, &format!("http://{address}/hook"), settings)).await;
    let tried = client.test_trigger(&trigger.trigger_id).await.expect("tried").expect("nobody is there");
    assert!(tried.starts_with("the function cannot be reached: "), "{tried}");
    let untouched = client.trigger(&trigger.trigger_id).await.expect("there");
    assert_eq!(untouched.last_result, "No records processed");
    put_all(&client, &table, 2, 0..3).await;
    let shown = until("the trouble being shown", async || {
        let trigger = client.trigger(&trigger.trigger_id).await.expect("there");
        trigger.last_result.starts_with("PROBLEM: ").then_some(trigger)
    })
    .await;
    assert!(shown.last_result.contains("cannot be reached"), "{}", shown.last_result);
    assert_eq!(shown.shards[0].attempts, 0, "it was not called");
    until("the lag being measured", async || {
        client.trigger(&trigger.trigger_id).await.expect("there").shards[0].lag_millis.filter(|lag| *lag > 0)
    })
    .await;
    let listener = tokio::net::TcpListener::bind(address).await.expect("it is reserved");
    let function = Function::serve_at(listener, "/hook", |_| Reply::ok());
    assert_eq!(client.test_trigger(&trigger.trigger_id).await.expect("tried"), None);
    all_delivered(&function, 2, 3).await;
    assert_in_order(&function.delivered("id", "n"), 2, 3);
    client.delete_table(&table).await.expect("deleted");
    until("the trigger saying that its table is gone", async || {
        let trigger = client.trigger(&trigger.trigger_id).await.expect("there");
        trigger.last_result.contains("the table is deleted").then_some(())
    })
    .await;
}

#[tokio::test]
#[ignore = "slow"]
async fn large_records_go_in_calls_that_are_not_too_large() {
    let cluster = Cluster::start(1).await;
    let client = cluster.client();
    let table = create_table(&client, &cluster, "large", 1).await;
    let whole =
        |key: &str, number: u64| item([("id", s(key)), ("n", n(number)), ("text", s("x".repeat(390_000)))]);
    for number in 0..12 {
        client.put_item(&table, &whole("key", number), WriteOptions::default()).await.expect("it is put");
    }
    let function = Function::serve("/hook", |_| Reply::ok()).await;
    create(&client, &new(&table, &function.url, TriggerSettings::default())).await;
    all_delivered(&function, 1, 12).await;
    assert_in_order(&function.delivered("id", "n"), 1, 12);
    let calls = function.calls();
    assert!(calls.len() > 1, "9 MB of images do not go at once");
    assert!(calls.iter().all(|call| call.event.to_string().len() < 6 * 1024 * 1024));
}

/// Calls Lambda's API of event source mappings, and returns the body of the response.
pub fn mappings(cluster: &Cluster, method: &str, id: &str, body: &Value) -> Value {
    let headers = "Content-Type: application/json\r\nX-Amz-Date: 20260101T000000Z\r\nAuthorization: AWS4-HMAC-SHA256 \
                   Credential=a/20260101/us-east-1/lambda/aws4_request, SignedHeaders=host, Signature=00\r\n";
    let line = format!("{method} /2015-03-31/event-source-mappings/{id} HTTP/1.1");
    let response = cluster.nodes[0].request(&line, headers, &body.to_string());
    assert!(response.starts_with("HTTP/1.1 20"), "{response}");
    serde_json::from_str(response.split_once("\r\n\r\n").expect("a body").1).expect("JSON")
}

#[tokio::test]
async fn a_mapping_keeps_what_it_was_given_and_waits_for_its_function() {
    let is_ready = Arc::new(AtomicBool::new(false));
    let ready = is_ready.clone();
    let path = "/2015-03-31/functions/mailer/invocations";
    let function = Function::serve(path, move |_| match ready.swap(true, Ordering::SeqCst) {
        false => Reply::Status(409, "the function is pending".to_owned()),
        true => Reply::Status(200, "[]".to_owned()),
    })
    .await;
    let endpoint = function.url.trim_end_matches(path).to_owned();
    let mut cluster = Cluster::unstarted(1).await;
    cluster.nodes[0].flags.extend(["--function-endpoint".to_owned(), endpoint]);
    cluster.start_all().await;
    let client = cluster.client();
    let table = create_table(&client, &cluster, "mapped", 1).await;
    let stream = cluster.everywhere(&table).await.latest_stream_arn.expect("a stream").to_string();
    let arn = "arn:aws:lambda:eu-central-1:123456789012:function:mailer:prod";
    let mut asked = json!({
        "FunctionName": arn, "EventSourceArn": stream, "StartingPosition": "TRIM_HORIZON", "MaximumRetryAttempts": 0,
        "FunctionResponseTypes": ["ReportBatchItemFailures"], "MetricsConfig": {"Metrics": ["EventCount"]},
    });
    let id = mappings(&cluster, "POST", "", &asked)["UUID"].as_str().expect("an id").to_owned();
    (asked["FunctionName"], asked["Enabled"]) = ("mailer:canary".into(), false.into());
    let other = mappings(&cluster, "POST", "", &asked);
    assert_eq!(other["FunctionArn"], "arn:aws:lambda:us-east-1:000000000000:function:mailer:canary");

    put_all(&client, &table, 1, 0..1).await;
    let trigger = until("the record being delivered", async || {
        Some(client.trigger(&id).await.expect("there")).filter(|trigger| trigger.last_result == "OK")
    })
    .await;
    assert_eq!(function.calls().len(), 2, "no retry was used, and the empty list is a success");
    assert_eq!(trigger.target, format!("{}?Qualifier=prod", function.url));
    assert_eq!(trigger.settings.expect("settings").timeout_millis, Some(900_000));

    let changed = mappings(&cluster, "PUT", &id, &json!({"BatchSize": 7}));
    assert_eq!((&changed["FunctionArn"], &changed["MetricsConfig"]), (&json!(arn), &asked["MetricsConfig"]));
    let changed = mappings(&cluster, "PUT", &id, &json!({"MetricsConfig": {"Metrics": []}}));
    assert_eq!(changed.get("MetricsConfig"), None);
}
