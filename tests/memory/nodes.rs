//! Two nodes in this process, and clients that send them bytes as they are.

use std::time::Duration;

use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::TcpStream,
};
use tonic::{client::Grpc, transport::Endpoint};
use watertable::http_client::DeniedAddresses;
use watertable::{
    client::{Client, Options},
    model::format,
    node::{Node, Settings},
    raft,
    rpc::{Codec, Secret, item::Item},
    runtime::Environment,
    server,
};

use crate::requests::Request;

pub struct Nodes {
    first: Node,
    _second: Node,
}

async fn start(join: Vec<String>) -> Node {
    let settings = Settings {
        listen: "127.0.0.1:0".to_owned(),
        advertise: None,
        archive: Default::default(),
        data: "data".into(),
        join,
        zone: String::new(),
        partitions: 8,
        replace_after: None,
        split_bytes: None,
        shard_rollover: None,
        erase_within: Default::default(),
        scrub: Default::default(),
        trigger_memory: 128 << 20,
        request_memory: 256 << 20,
        response_memory: 128 << 20,
        move_rate: 64 << 20,
        function_endpoint: None,
        cluster_secret: Some(Secret::of([1, 2, 3, 4])),
        token: None,
        tls: None,
        function_deny: DeniedAddresses::default(),
        insecure_grpc: false,
        is_volume_protected: true,
        objection_time: Duration::ZERO,
        master_keys: None,
        cors: Vec::new(),
        tail_bytes: 1 << 20,
        segment_bytes: Some(16 << 20),
        timing: raft::Timing::default(),
        format: format::NEWEST,
    };
    let node = server::start(settings, Environment::in_memory()).await.expect("the node starts");
    node.ready().await;
    node
}

impl Nodes {
    /// Starts them, with the table `tab`. Each partition is on one of them.
    pub async fn start() -> Self {
        let first = start(Vec::new()).await;
        let nodes = Self { _second: start(vec![first.address().to_owned()]).await, first };
        let body = r#"{"TableName": "tab", "BillingMode": "PAY_PER_REQUEST",
            "KeySchema": [{"AttributeName": "k", "KeyType": "HASH"}],
            "AttributeDefinitions": [{"AttributeName": "k", "AttributeType": "S"}]}"#;
        let created = nodes.send(Request { target: "CreateTable", body: body.into() }).await;
        assert!(created.contains("TableDescription"), "{created}");
        // A slow node responds before the table is active, and would refuse the requests before they take any memory.
        let client = Client::connect(vec![nodes.first.address().to_owned()], Options::default());
        let name = "tab".parse().expect("a name");
        client.expect("an address").wait_active(&name, Duration::from_secs(60)).await.expect("it is active");
        nodes
    }

    /// Sends a request to the first node; returns the beginning of the response.
    pub async fn send(&self, Request { target, body }: Request) -> String {
        if target.starts_with("/watertable.") {
            self.grpc(target, body).await
        } else {
            self.http(target, &body).await
        }
    }

    async fn http(&self, target: &str, body: &[u8]) -> String {
        let (path, target) = match target {
            _ if target.starts_with('/') => (target, String::new()),
            _ if target.contains('.') => ("/", target.to_owned()),
            _ => ("/", format!("DynamoDB_20120810.{target}")),
        };
        let service = if path == "/" { "dynamodb" } else { "lambda" };
        let head = format!(
            "POST {path} HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\nContent-Length: {}\r\n\
             Content-Type: application/json\r\nX-Amz-Target: {target}\r\nX-Amz-Date: 20260101T000000Z\r\n\
             Authorization: AWS4-HMAC-SHA256 Credential=a/20260101/us-east-1/{service}/aws4_request, \
             SignedHeaders=host, Signature=00\r\n\r\n",
            body.len()
        );
        let mut stream = TcpStream::connect(self.first.address()).await.expect("the node listens");
        stream.write_all(head.as_bytes()).await.expect("the head is sent");
        stream.write_all(body).await.expect("the body is sent");
        let mut response = String::new();
        stream.read_to_string(&mut response).await.expect("a response");
        response.split_once("\r\n\r\n").expect("a response of HTTP").1.chars().take(1000).collect()
    }

    async fn grpc(&self, path: &'static str, message: Vec<u8>) -> String {
        let endpoint = Endpoint::from_shared(format!("http://{}", self.first.address())).expect("an address");
        let mut client = Grpc::new(endpoint.connect().await.expect("the node listens"));
        client.ready().await.expect("it is connected");
        // An item is sent as its bytes, whatever they are.
        let request = tonic::Request::new(Item::from_encoded(message.into()));
        match client.unary(request, path.parse().expect("a path"), Codec::<Item, ()>::default()).await {
            Ok(_) => "OK".to_owned(),
            Err(status) => format!("{:?}: {}", status.code(), status.message()),
        }
    }
}
