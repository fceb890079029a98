//! Nodes of any version, used through what all versions have: the command line and the AWS protocols.
//!
//! Requests block their thread, so tests need the multi-threaded runtime for the function to answer.

use std::collections::BTreeSet;

use serde_json::{Value, json};
use watertable::access::{Credentials, Unsigned};

use super::{function::Function, golden::Program, shim::Shim};
use crate::support::cluster::{Cluster, until};
use crate::support::program::{self, Output, run};

/// The address of the function in recordings. Like those of the nodes, it exists only through the shim.
pub const FUNCTION: &str = "127.0.0.1:9";

const STREAM_OPERATIONS: [&str; 4] = ["DescribeStream", "GetRecords", "GetShardIterator", "ListStreams"];

pub struct Deployment {
    pub cluster: Cluster,
    pub program: Program,
    pub shim: Shim,
    pub function: Function,
    /// The access key that signs requests, as `ID:SECRET`.
    pub key: Option<String>,
    /// The index of the node that gets the requests.
    pub entry: usize,
}

fn advertised(node: usize) -> String {
    format!("127.0.0.1:{}", node + 1)
}

impl Deployment {
    /// Nodes that are not started, with the flags of the manual's "three nodes on one machine" and `flags`.
    pub async fn new(program: &Program, nodes: usize, flags: &[String]) -> Self {
        let (mut cluster, mut shim) = (Cluster::unstarted(nodes).await, Shim::default());
        let function = Function::start().await;
        shim.redirect(FUNCTION, &function.address);
        for (at, node) in cluster.nodes.iter_mut().enumerate() {
            shim.redirect(&advertised(at), &node.address);
            node.flags = [&["--advertise".into(), advertised(at), "--partitions=1".into()], flags].concat();
            match at {
                0 => node.flags.push("--bootstrap".into()),
                _ => node.join = vec![advertised(0)],
            }
        }
        shim.assert_loads_into(&program.path);
        Self { cluster, program: program.clone(), shim, function, key: None, entry: 0 }
    }

    /// Applies the program and the shim's settings to the next start of the nodes.
    pub fn configure(&mut self) {
        for node in &mut self.cluster.nodes {
            (node.program, node.env) = (self.program.path.clone(), self.shim.env());
        }
    }

    pub async fn start(&mut self) {
        self.configure();
        self.cluster.nodes.iter_mut().for_each(|node| node.start(&[]));
        self.wait_until_level().await;
    }

    /// kill -9, of all nodes.
    pub fn kill(&mut self) {
        self.cluster.nodes.iter_mut().for_each(|node| node.kill());
    }

    /// Waits until every group has a leader, and all its replicas have applied its whole log. `/health` would not do:
    /// version 0.1 answers it before it has founded its cluster.
    pub async fn wait_until_level(&mut self) {
        until("all replicas being level", async || {
            for node in &mut self.cluster.nodes {
                assert!(!node.has_ended(), "a node does not start:\n{}", node.log());
            }
            let status = serde_json::from_str(&self.run("cluster status --timeout 2s").stdout).ok()?;
            is_level(&status, self.cluster.nodes.len()).then_some(())
        })
        .await;
    }

    /// Runs a command line with `--output json`, as a script would. Single quotes group words.
    pub fn run(&self, line: &str) -> Output {
        let mut command = program::command(&self.program.path);
        command.args(split(line)).args(["--output", "json"]).current_dir(self.cluster.root());
        if !line.contains("--timeout") {
            command.args(["--timeout", "40s"]);
        }
        command
            .envs(self.shim.env())
            .env("WATERTABLE_ENDPOINT", format!("http://{}", advertised(self.entry)));
        run(command.envs(self.key.iter().map(|key| ("WATERTABLE_ACCESS_KEY", key))), "")
    }

    /// The JSON documents of a command that must succeed.
    pub fn lines(&self, line: &str) -> Vec<Value> {
        let output = self.run(line);
        assert!(output.status.success(), "{line}: {output:?}");
        documents(&output.stdout)
    }

    /// The first of them, or null.
    pub fn command(&self, line: &str) -> Value {
        self.lines(line).into_iter().next().unwrap_or_default()
    }

    /// Calls a DynamoDB operation that must succeed.
    pub async fn call(&self, operation: &str, request: Value) -> Value {
        let response = self.try_call(operation, &request).await;
        response.unwrap_or_else(|error| panic!("{operation} {:.300}: {error}", request.to_string()))
    }

    /// Calls a DynamoDB operation; an error is the name of its exception, then its message.
    pub async fn try_call(&self, operation: &str, request: &Value) -> Result<Value, String> {
        let service = if STREAM_OPERATIONS.contains(&operation) { "DynamoDBStreams" } else { "DynamoDB" };
        let headers = format!(
            "Content-Type: application/x-amz-json-1.0\r\nX-Amz-Target: {service}_20120810.{operation}\r\n"
        );
        self.send("dynamodb", "POST", "/", &headers, &request.to_string()).await
    }

    /// Calls Lambda's API, which must succeed.
    pub async fn lambda(&self, method: &str, path: &str, request: Option<Value>) -> Value {
        let body = request.map(|request| request.to_string()).unwrap_or_default();
        let response = self.send("lambda", method, path, "Content-Type: application/json\r\n", &body).await;
        response.unwrap_or_else(|error| panic!("{method} {path}: {error}"))
    }

    /// Sends a request again while an SDK would: leaders may change at any time on a busy machine.
    async fn send(
        &self,
        service: &str,
        method: &str,
        path: &str,
        headers: &str,
        body: &str,
    ) -> Result<Value, String> {
        until(&format!("a response to {method} {path} {headers}"), async || {
            let response = self.signed_request(service, method, path, headers, body);
            let (head, body) = response.split_once("\r\n\r\n").expect("an HTTP response");
            let (status, value) = (&head[9..12], serde_json::from_str::<Value>(body).unwrap_or_default());
            let exception =
                value["__type"].as_str().and_then(|name| name.rsplit('#').next()).unwrap_or(status);
            if status.starts_with('2') {
                return Some(Ok(value));
            }
            let is_transient = status.starts_with('5') || exception == "ThrottlingException";
            (!is_transient).then(|| Err(format!("{exception}: {body}")))
        })
        .await
    }

    /// Returns the whole response.
    pub fn signed_request(
        &self,
        service: &str,
        method: &str,
        path: &str,
        headers: &str,
        body: &str,
    ) -> String {
        let node = &self.cluster.nodes[self.entry];
        let key: Credentials = self.key.as_deref().unwrap_or("any:any").parse().expect("a key");
        let unsigned = Unsigned {
            region: "us-east-1",
            service,
            method,
            path: &path.replace(':', "%3A"),
            host: &node.address,
            headers: &[],
            body: Some(body.as_bytes()),
        };
        let (date, authorization) = key.sign_request(&unsigned, self.shim.now_ms());
        let headers = format!("{headers}X-Amz-Date: {date}\r\nAuthorization: {authorization}\r\n");
        node.request(&format!("{method} {path} HTTP/1.1"), &headers, body)
    }

    /// Waits until a table and its indexes are active; returns its description.
    pub async fn active_table(&self, table: &str) -> Value {
        until(&format!("{table} being active"), async || {
            let table = self.call("DescribeTable", json!({ "TableName": table })).await["Table"].take();
            let indexes = table["GlobalSecondaryIndexes"].as_array().map_or(&[][..], Vec::as_slice);
            let is_active = indexes.iter().all(|index| index["IndexStatus"] == "ACTIVE");
            (is_active && table["TableStatus"] == "ACTIVE").then_some(table)
        })
        .await
    }

    pub async fn put(&self, table: &str, item: Value) {
        self.call("PutItem", json!({ "TableName": table, "Item": item })).await;
    }

    /// The items of all pages of a scan.
    pub async fn scan(&self, mut request: Value) -> Vec<Value> {
        let mut items = Vec::new();
        loop {
            let mut page = self.call("Scan", request.clone()).await;
            items.extend_from_slice(list(&page["Items"]));
            request["ExclusiveStartKey"] = page["LastEvaluatedKey"].take();
            if request["ExclusiveStartKey"].is_null() {
                return items;
            }
        }
    }

    /// The shards of a stream, each as the start of a request for an iterator.
    pub async fn shards(&self, stream_arn: &Value) -> Vec<Value> {
        let stream = self.call("DescribeStream", json!({ "StreamArn": stream_arn })).await;
        let shards = list(&stream["StreamDescription"]["Shards"]).iter();
        shards.map(|shard| json!({ "StreamArn": stream_arn, "ShardId": shard["ShardId"] })).collect()
    }

    pub async fn iterator(&self, shard: &Value, kind: &str) -> Value {
        let mut request = shard.clone();
        request["ShardIteratorType"] = kind.into();
        self.call("GetShardIterator", request).await["ShardIterator"].take()
    }

    /// The records from an iterator to the present end of its shard.
    pub async fn records(&self, mut iterator: Value) -> Vec<Value> {
        let mut records = Vec::new();
        while !iterator.is_null() {
            let mut page = self.call("GetRecords", json!({ "ShardIterator": iterator })).await;
            if list(&page["Records"]).is_empty() {
                break;
            }
            records.extend_from_slice(list(&page["Records"]));
            iterator = page["NextShardIterator"].take();
        }
        records
    }

    /// The records in the latest stream of a table, shard by shard.
    pub async fn records_of(&self, table: &str) -> Vec<Vec<Value>> {
        let mut records = Vec::new();
        for shard in self.shards(&self.active_table(table).await["LatestStreamArn"]).await {
            records.push(self.records(self.iterator(&shard, "TRIM_HORIZON").await).await);
        }
        records
    }
}

fn is_level(status: &Value, nodes: usize) -> bool {
    let answers = list(&status["answers"]);
    let replicas: Vec<&Value> = answers.iter().filter_map(|it| it["replicas"].as_array()).flatten().collect();
    let groups: BTreeSet<u64> = replicas.iter().filter_map(|replica| replica["group"].as_u64()).collect();
    let is_level = |group: &u64| {
        let members: Vec<_> = replicas.iter().filter(|replica| replica["group"] == *group).collect();
        let Some(leader) = members.iter().find(|replica| replica["role"] == "leader") else { return false };
        let follows = |replica: &&&Value| {
            let votes = replica["role"] == "leader" || replica["role"] == "follower";
            votes && replica["appliedIndex"] == leader["lastIndex"]
        };
        members.len() == nodes && members.iter().all(follows)
    };
    answers.len() == nodes && groups.contains(&0) && groups.iter().all(is_level)
}

fn split(line: &str) -> Vec<&str> {
    let parts = line.split('\'').enumerate();
    parts
        .flat_map(|(at, part)| if at % 2 == 1 { vec![part] } else { part.split_whitespace().collect() })
        .collect()
}

pub fn documents(text: &str) -> Vec<Value> {
    let documents = serde_json::Deserializer::from_str(text).into_iter().collect::<Result<_, _>>();
    documents.unwrap_or_else(|error| panic!("{error}: {text}"))
}

#[track_caller]
pub fn list(value: &Value) -> &[Value] {
    value.as_array().unwrap_or_else(|| panic!("not an array: {value}"))
}

#[track_caller]
pub fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_else(|| panic!("not a string: {value}"))
}

/// The key in the output of `key create` or `key rotate`, as `ID:SECRET`.
pub fn key_in(output: &Value) -> String {
    format!("{}:{}", text(&output["accessKeyId"]), text(&output["secretAccessKey"]))
}
