//! Shard iterators, over gRPC or over the DynamoDB protocol. Half of the readers use each.

use std::{sync::Arc, time::Duration};

use serde_json::{Value, json};
use tonic::Code;
use watertable_client::{
    self as client, Client, Error, EventName, Options, Record, RecordsPage, SequenceNumber, Shard, Start,
};

use super::{
    dynamodb::{Answer, Sdk, item_in},
    stage::Shared,
};
use crate::{
    entropy::Random,
    history::Protocol,
    world::{machine::address, network::Network},
};

/// How long an attempt over the DynamoDB protocol waits for its response, and how many attempts a call has.
const TIMEOUT: Duration = Duration::from_secs(3);
const ATTEMPTS: u32 = 2;

/// A client for the operations of DynamoDB Streams.
pub enum Iterators {
    Grpc(Client),
    /// `node`: the only node that it calls, if it does not choose among all.
    DynamoDb {
        sdk: Sdk,
        node: Option<usize>,
    },
}

impl Iterators {
    /// A client that knows all nodes. The seed decides its protocol.
    pub fn new(shared: &Shared, seed: u64) -> Self {
        let mut random = Random::new(seed, "iterators");
        if random.percent(50) {
            return Self::Grpc(shared.client(seed));
        }
        let sdk = Sdk {
            nodes: shared.plan().nodes,
            random,
            timeout: TIMEOUT,
            attempts: ATTEMPTS,
            connection: None,
        };
        Self::DynamoDb { sdk, node: None }
    }

    /// A client with the same protocol that stays with one node.
    pub fn of_node(&self, node: usize, seed: u64) -> Self {
        match self {
            Self::Grpc(_) => {
                let options = Options { seed: Some(seed), ..Options::default() };
                let client = Client::connect_over(Arc::new(Network), vec![address(node)], options);
                Self::Grpc(client.expect("the address is good").without_discovery())
            }
            Self::DynamoDb { sdk, .. } => {
                let sdk = Sdk { random: Random::new(seed, "iterators"), connection: None, ..*sdk };
                Self::DynamoDb { sdk, node: Some(node) }
            }
        }
    }

    pub fn protocol(&self) -> Protocol {
        match self {
            Self::Grpc(_) => Protocol::Grpc,
            Self::DynamoDb { .. } => Protocol::DynamoDb,
        }
    }

    /// The shards that a stream lists.
    pub async fn shards(&mut self, arn: &str) -> Result<Vec<Shard>, Error> {
        let (sdk, node) = match self {
            Self::Grpc(client) => return Ok(client.describe_stream(arn).await?.shards),
            Self::DynamoDb { sdk, node } => (sdk, *node),
        };
        let mut request = json!({"StreamArn": arn});
        let mut shards = Vec::new();
        loop {
            let response = call(sdk, node, "DescribeStream", &request).await?;
            let description = &response["StreamDescription"];
            let listed = description["Shards"].as_array().expect("a description has shards");
            shards.extend(listed.iter().map(|shard| shard_in(shard).expect("a shard has an id and a range")));
            let Some(last) = description.get("LastEvaluatedShardId") else { return Ok(shards) };
            request["ExclusiveStartShardId"] = last.clone();
        }
    }

    /// An iterator for a shard.
    pub async fn iterator(&mut self, arn: &str, shard: &str, start: &Start) -> Result<String, Error> {
        let (sdk, node) = match self {
            Self::Grpc(client) => return client.shard_iterator(arn, shard, start).await,
            Self::DynamoDb { sdk, node } => (sdk, *node),
        };
        let (kind, number) = match start {
            Start::TrimHorizon => ("TRIM_HORIZON", None),
            Start::Latest => ("LATEST", None),
            Start::At(number) => ("AT_SEQUENCE_NUMBER", Some(number)),
            Start::After(number) => ("AFTER_SEQUENCE_NUMBER", Some(number)),
            Start::AtTimestamp(_) => unreachable!("AWS's SDKs cannot start at a time"),
        };
        let mut request = json!({"StreamArn": arn, "ShardId": shard, "ShardIteratorType": kind});
        if let Some(number) = number {
            request["SequenceNumber"] = number.as_str().into();
        }
        let response = call(sdk, node, "GetShardIterator", &request).await?;
        Ok(text(&response["ShardIterator"]).expect("the response has an iterator"))
    }

    /// The next page of at most `limit` records; 0: as many as a page may have.
    pub async fn records(&mut self, iterator: &str, limit: u32) -> Result<RecordsPage, Error> {
        let (sdk, node) = match self {
            Self::Grpc(client) => return client.get_records(iterator, limit).await,
            Self::DynamoDb { sdk, node } => (sdk, *node),
        };
        let mut request = json!({"ShardIterator": iterator});
        if limit > 0 {
            request["Limit"] = limit.into();
        }
        let response = call(sdk, node, "GetRecords", &request).await?;
        let records = response["Records"].as_array().expect("a page has records").iter();
        let records =
            records.map(|record| record_in(record).unwrap_or_else(|| panic!("this is no record: {record}")));
        Ok(RecordsPage { records: records.collect(), next: text(&response["NextShardIterator"]) })
    }
}

/// Makes a call, and gives its failure the form that the Rust client gives it.
async fn call(
    sdk: &mut Sdk,
    node: Option<usize>,
    operation: &'static str,
    request: &Value,
) -> Result<Value, Error> {
    let mut call = sdk.begin_for_streams(operation, request);
    let answer = match node {
        Some(node) => sdk.attempt(&mut call, node).await,
        None => sdk.complete(call).await.0,
    };
    let details = |code, reason: &str, message: &str| {
        Box::new(client::Answer { code, reason: reason.to_owned(), message: message.to_owned(), item: None })
    };
    match answer {
        Answer::Done(response) => Ok(response),
        Answer::Refused(refusal) => {
            let (reason, message) = refusal.split_once(": ").expect("a refusal has a reason and a message");
            let code =
                if reason == "ResourceNotFoundException" { Code::NotFound } else { Code::FailedPrecondition };
            Err(Error::Rejected(details(code, reason, message)))
        }
        Answer::Failed | Answer::Unknown => {
            Err(Error::Unavailable(details(Code::Unavailable, "", "no response")))
        }
    }
}

fn text(value: &Value) -> Option<String> {
    value.as_str().map(str::to_owned)
}

fn shard_in(shard: &Value) -> Option<Shard> {
    let range = &shard["SequenceNumberRange"];
    Some(Shard {
        id: text(&shard["ShardId"])?,
        starting: SequenceNumber::new(text(&range["StartingSequenceNumber"])?),
        ending: text(&range["EndingSequenceNumber"]).map(SequenceNumber::new),
        parent: text(&shard["ParentShardId"]),
    })
}

/// A record, with as much as [`Protocol::DynamoDb`] shows of it.
fn record_in(record: &Value) -> Option<Record> {
    let change = &record["dynamodb"];
    let image = |name| change.get(name).map_or(Some(None), |image| item_in(image).map(Some));
    let created_ms = change["ApproximateCreationDateTime"].as_u64()? * 1_000;
    Some(Record {
        event_id: text(&record["eventID"])?,
        event_name: match record["eventName"].as_str()? {
            "INSERT" => EventName::Insert,
            "MODIFY" => EventName::Modify,
            "REMOVE" => EventName::Remove,
            _ => return None,
        },
        sequence_number: SequenceNumber::new(text(&change["SequenceNumber"])?),
        created_ms,
        committed_ms: created_ms,
        keys: item_in(&change["Keys"])?,
        new_image: image("NewImage")?,
        old_image: image("OldImage")?,
        size_bytes: change["SizeBytes"].as_u64()?,
        is_expiry: record.get("userIdentity").is_some(),
        transaction: None,
        writer: None,
    })
}

/// Whether an error says that records were trimmed.
pub fn is_trimmed(error: &Error) -> bool {
    error.reason() == "TrimmedDataAccessException"
}
