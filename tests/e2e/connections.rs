//! Connections from outside: more of them than the node may open files, and requests from web pages on the machine of
//! a node without access keys.

use std::{
    fs,
    io::{ErrorKind, Read},
    net::TcpStream,
    os::unix::fs::PermissionsExt,
    time::Duration,
};

use crate::support::cluster::{Cluster, until};

#[tokio::test]
#[ignore = "slow"]
async fn silent_connections_make_room_for_those_who_ask() {
    let mut cluster = Cluster::start(1).await;
    let node = &mut cluster.nodes[0];
    node.kill();
    node.files_max = Some("-n 128");
    node.start(&[]);
    cluster.ready().await;

    let node = &mut cluster.nodes[0];
    let connect = |_| TcpStream::connect(&node.address).expect("the node listens");
    let mut silent: Vec<TcpStream> = (0..300).map(connect).collect();
    let table = r#"{"TableName": "tab", "BillingMode": "PAY_PER_REQUEST",
        "KeySchema": [{"AttributeName": "k", "KeyType": "HASH"}],
        "AttributeDefinitions": [{"AttributeName": "k", "AttributeType": "S"}]}"#;
    assert_eq!(node.dynamodb("CreateTable", table).0, 200, "a newcomer is served");
    let first = &mut silent[0];
    first.set_read_timeout(Some(Duration::from_secs(10))).expect("a timeout");
    assert_eq!(first.read(&mut [0]).expect("it is closed, not forgotten"), 0);
    assert!(!node.has_ended());
    assert!(!node.log().contains("could not accept a connection"), "the files sufficed:\n{}", node.log());
}

#[tokio::test]
#[ignore = "slow"]
async fn a_node_takes_as_many_files_as_it_may() {
    let mut cluster = Cluster::start(1).await;
    cluster.kill(0);
    cluster.nodes[0].files_max = Some("-S -n 128"); // a soft limit, as shells set it: the program may raise it
    cluster.start_node(0);
    cluster.ready().await;
    let connect = |_| TcpStream::connect(&cluster.nodes[0].address).expect("the node listens");
    let mut silent: Vec<TcpStream> = (0..300).map(connect).collect();
    assert_eq!(cluster.nodes[0].dynamodb("ListTables", "{}").0, 200);
    for connection in &mut silent {
        connection.set_nonblocking(true).expect("it is open");
        let said = connection.read(&mut [0]).expect_err("it is open, and nothing was asked");
        assert_eq!(said.kind(), ErrorKind::WouldBlock);
    }
}

#[tokio::test]
#[ignore = "slow"]
async fn large_requests_are_processed_on_threads_of_their_own() {
    let cluster = Cluster::start(1).await;
    let node = &cluster.nodes[0];
    let processed = || {
        let metrics = node.http("/metrics");
        let line = metrics.lines().find_map(|line| line.strip_prefix("watertable_node_heavy_total "));
        line.and_then(|count| count.trim().parse::<u64>().ok()).expect("the metric is there")
    };
    let before = processed();
    for (blanks, count) in [(1_000, 0), (200_000, 1), (900_000, 2)] {
        let request = format!("{{{}}}", " ".repeat(blanks));
        assert_eq!(node.dynamodb("ListTables", &request).0, 200);
        // A busy node gives the metrics of a moment ago.
        until("the metric", async || (processed() - before >= count).then_some(())).await;
        assert_eq!(processed() - before, count, "after a request of {blanks} bytes");
    }
}

#[tokio::test]
async fn without_keys_pages_from_elsewhere_get_nothing_and_secrets_stay_in_files() {
    let mut cluster = Cluster::start(3).await;
    let node = &cluster.nodes[0];
    let status = |answer: &str| answer.split(' ').nth(1).and_then(|status| status.parse::<u16>().ok());
    let signed = "Authorization: AWS4-HMAC-SHA256 Credential=a/20260101/us-east-1/dynamodb/aws4_request, \
                  SignedHeaders=host, Signature=00\r\nX-Amz-Date: 20260101T000000Z\r\n\
                  X-Amz-Target: DynamoDB_20120810.ListTables\r\nContent-Type: application/x-amz-json-1.0\r\n";
    for (origin, served) in [("http://localhost:3000", true), ("https://evil.example", false)] {
        let answer = node.request("POST / HTTP/1.1", &format!("{signed}Origin: {origin}\r\n"), "{}");
        assert_eq!(status(&answer), Some(if served { 200 } else { 400 }), "{answer}");
        let asked = format!("Origin: {origin}\r\nAccess-Control-Request-Method: POST\r\n");
        for answer in [answer, node.request("OPTIONS / HTTP/1.1", &asked, "")] {
            assert_eq!(answer.contains("access-control-allow-origin"), served, "{answer}");
        }
    }
    // Bodies of unsigned requests are not unpacked: otherwise the error would be that this is no gzip.
    for (headers, name) in [("", "MissingAuthenticationToken"), (signed, "InternalServerError")] {
        let headers = format!("Content-Type: application/json\r\nContent-Encoding: gzip\r\n{headers}");
        let target = "X-Amz-Target: DynamoDB_20120810.ListTables\r\n";
        let headers = if headers.contains(target) { headers } else { format!("{headers}{target}") };
        let answer = node.request("POST / HTTP/1.1", &headers, "no gzip");
        assert!(answer.contains(name), "{answer}");
    }
    // Browsers let any page send this without a preflight.
    let plain = format!("{}Content-Type: text/plain\r\n", signed.replace("Content-Type", "X-Type"));
    let mapping =
        format!(r#"{{"FunctionName": "http://{}/", "EventSourceArn": "arn:aws:dynamodb"}}"#, node.address);
    let answer = node.request("POST /2015-03-31/event-source-mappings/ HTTP/1.1", &plain, &mapping);
    assert_eq!(status(&answer), Some(415), "{answer}");
    let answer = node.request("POST /watertable.v1.Tables/ListTables HTTP/1.1", &plain, "\0\0\0\0\0");
    assert!(answer.contains("grpc-status: 12"), "{answer}");

    // The second node received the secret of the first.
    let secrets: Vec<String> = (0..2)
        .map(|at| {
            let node = &cluster.nodes[at];
            let mode = fs::metadata(&node.data).expect("a folder").permissions().mode();
            assert_eq!(mode & 0o077, 0, "nobody else looks into the data directory");
            let identity = fs::read(node.data.join("node.json")).expect("an identity");
            let identity: serde_json::Value = serde_json::from_slice(&identity).expect("it is JSON");
            identity["secret"].as_str().expect("a secret").to_owned()
        })
        .collect();
    assert_eq!(secrets[0], secrets[1]);

    // A node with another secret is refused. It also closes its data directory, which older releases left open.
    let node = &mut cluster.nodes[1];
    node.kill();
    fs::set_permissions(&node.data, fs::Permissions::from_mode(0o755)).expect("it is ours");
    node.start(&["--cluster-secret", "another-one-than-before"]);
    until("the stranger being refused", async || {
        node.log().contains("does not prove that it knows the secret").then_some(())
    })
    .await;
    let mode = fs::metadata(&node.data).expect("a folder").permissions().mode();
    assert_eq!(mode & 0o077, 0, "it is closed");
    assert!(cluster.nodes.iter().all(|node| !node.log().contains(&secrets[0])), "secrets are not logged");
    assert!(!cluster.nodes[1].log().contains("another-one-than-before"), "secrets are not logged");
}
