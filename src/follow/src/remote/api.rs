//! The requests and responses of DynamoDB and its streams, with the members that are used here. Source: Amazon DynamoDB API
//! Reference.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize, de::IgnoredAny};
use serde_json::value::RawValue;
use watertable_sdk::{
    Operation, Protocol,
    table::{Definition, Description, Tag},
};

use crate::Key;

/// Defines structs whose members have their names in Pascal case. Absent ones are not written.
macro_rules! messages {
    ($($(#[$attribute:meta])* $name:ident $(<$life:lifetime>)? { $($(#[$own:meta])* $member:ident: $kind:ty),* $(,)? })*) => {$(
        $(#[$attribute])*
        #[serde(rename_all = "PascalCase")]
        pub(super) struct $name $(<$life>)? { $($(#[$own])* pub $member: $kind),* }
    )*};
}

macro_rules! operations {
    ($($protocol:ident $name:ident -> $response:ty;)*) => {$(
        impl Operation for $name<'_> {
            const PROTOCOL: Protocol = Protocol::$protocol;
            const NAME: &'static str = stringify!($name);
            type Response = $response;
        }
    )*};
}

operations! {
    DYNAMODB DescribeTable -> Described;
    DYNAMODB CreateTable -> IgnoredAny;
    DYNAMODB DeleteTable -> IgnoredAny;
    DYNAMODB DescribeTimeToLive -> DescribedExpiry;
    DYNAMODB UpdateTimeToLive -> IgnoredAny;
    DYNAMODB ListTagsOfResource -> Tags;
    DYNAMODB TagResource -> IgnoredAny;
    DYNAMODB UntagResource -> IgnoredAny;
    DYNAMODB Scan -> Items;
    DYNAMODB Query -> Items;
    DYNAMODB BatchGetItem -> Batch;
    DYNAMODB DeleteItem -> IgnoredAny;
    DYNAMODB TransactWriteItems -> IgnoredAny;
    STREAMS ListStreams -> Streams;
    STREAMS DescribeStream -> DescribedStream;
    STREAMS GetShardIterator -> Iterator;
    STREAMS GetRecords -> Records;
}

// Tables.
messages! {
    #[derive(Serialize)]
    DescribeTable<'a> { table_name: &'a str }
    #[derive(Deserialize)]
    Described { table: Description }
    #[derive(Serialize)]
    CreateTable<'a> { table_name: &'a str, #[serde(flatten)] definition: &'a Definition }
    #[derive(Serialize)]
    DeleteTable<'a> { table_name: &'a str }
    #[derive(Serialize)]
    DescribeTimeToLive<'a> { table_name: &'a str }
    #[derive(Deserialize)]
    DescribedExpiry { time_to_live_description: ExpiryDescription }
    #[derive(Deserialize)]
    ExpiryDescription { time_to_live_status: String, attribute_name: Option<String> }
    #[derive(Serialize)]
    UpdateTimeToLive<'a> { table_name: &'a str, time_to_live_specification: ExpirySpecification<'a> }
    #[derive(Serialize)]
    ExpirySpecification<'a> { enabled: bool, attribute_name: &'a str }
    #[derive(Serialize)]
    ListTagsOfResource<'a> { resource_arn: &'a str, #[serde(skip_serializing_if = "Option::is_none")] next_token: Option<String> }
    #[derive(Deserialize)]
    Tags { #[serde(default)] tags: Vec<Tag>, next_token: Option<String> }
    #[derive(Serialize)]
    TagResource<'a> { resource_arn: &'a str, tags: &'a [Tag] }
    #[derive(Serialize)]
    UntagResource<'a> { resource_arn: &'a str, tag_keys: &'a [&'a str] }
}

// Items.
messages! {
    #[derive(Serialize)]
    Scan<'a> {
        table_name: &'a str,
        consistent_read: bool,
        segment: u32,
        total_segments: u32,
        #[serde(skip_serializing_if = "Option::is_none")] exclusive_start_key: Option<&'a Key>,
        #[serde(skip_serializing_if = "Option::is_none")] limit: Option<u32>,
    }
    #[derive(Serialize)]
    Query<'a> {
        table_name: &'a str,
        consistent_read: bool,
        key_condition_expression: &'a str,
        expression_attribute_values: BTreeMap<&'a str, Scalar>,
        #[serde(skip_serializing_if = "Option::is_none")] exclusive_start_key: Option<Key>,
    }
    #[derive(Deserialize)]
    Items { items: Vec<Box<RawValue>>, last_evaluated_key: Option<Key> }
    #[derive(Serialize)]
    BatchGetItem<'a> { request_items: BTreeMap<&'a str, Keys> }
    #[derive(Serialize, Deserialize)]
    Keys { keys: Vec<Key>, #[serde(default)] consistent_read: bool }
    #[derive(Deserialize)]
    Batch { responses: BTreeMap<String, Vec<Box<RawValue>>>, #[serde(default)] unprocessed_keys: BTreeMap<String, Keys> }
    #[derive(Serialize)]
    DeleteItem<'a> { table_name: &'a str, key: Box<RawValue> }
    #[derive(Serialize)]
    TransactWriteItems<'a> { client_request_token: String, transact_items: &'a [Action] }
    #[derive(Serialize, Deserialize)]
    Put {
        table_name: String,
        item: Box<RawValue>,
        #[serde(skip_serializing_if = "Option::is_none")] condition_expression: Option<String>,
        #[serde(skip_serializing_if = "Option::is_none")] expression_attribute_values: Option<BTreeMap<String, Scalar>>,
    }
    #[derive(Serialize, Deserialize)]
    Delete { table_name: String, key: Box<RawValue> }
    #[derive(Deserialize)]
    Cancellation { cancellation_reasons: Vec<Reason> }
    #[derive(Deserialize)]
    Reason { code: Option<String>, message: Option<String> }
}

#[derive(Serialize, Deserialize)]
pub(super) enum Action {
    Put(Put),
    Delete(Delete),
}

#[derive(Serialize, Deserialize)]
pub(super) enum Scalar {
    S(String),
    N(String),
    B(String),
}

impl Scalar {
    pub(super) fn text(&self) -> &str {
        let (Self::S(text) | Self::N(text) | Self::B(text)) = self;
        text
    }
}

// Streams.
messages! {
    #[derive(Serialize)]
    ListStreams<'a> { table_name: &'a str, #[serde(skip_serializing_if = "Option::is_none")] exclusive_start_stream_arn: Option<String> }
    #[derive(Deserialize)]
    Streams { streams: Vec<Stream>, last_evaluated_stream_arn: Option<String> }
    #[derive(Deserialize)]
    Stream { stream_arn: String }
    #[derive(Serialize)]
    DescribeStream<'a> { stream_arn: &'a str, #[serde(skip_serializing_if = "Option::is_none")] exclusive_start_shard_id: Option<&'a str> }
    #[derive(Deserialize)]
    DescribedStream { stream_description: StreamDescription }
    #[derive(Deserialize)]
    StreamDescription { stream_status: String, shards: Vec<Shard>, last_evaluated_shard_id: Option<String> }
    #[derive(Deserialize)]
    Shard { shard_id: String, parent_shard_id: Option<String>, sequence_number_range: Option<Range> }
    #[derive(Deserialize)]
    Range { starting_sequence_number: Option<String>, ending_sequence_number: Option<String> }
    #[derive(Serialize)]
    GetShardIterator<'a> {
        stream_arn: &'a str,
        shard_id: &'a str,
        shard_iterator_type: &'a str,
        #[serde(skip_serializing_if = "Option::is_none")] sequence_number: Option<&'a str>,
    }
    #[derive(Deserialize)]
    Iterator { shard_iterator: String }
    #[derive(Serialize)]
    GetRecords<'a> {
        shard_iterator: &'a str,
        #[serde(rename = "WatertableConfirmEnd", skip_serializing_if = "std::ops::Not::not")] wants_end: bool,
    }
    // `Records` is required: without it, a response that is no page would end its shard.
    #[derive(Deserialize)]
    Records {
        records: Vec<Record>,
        next_shard_iterator: Option<String>,
        #[serde(rename = "WatertableIsAtEnd")] is_at_end: Option<bool>,
        #[serde(rename = "WatertablePosition")] position: Option<String>,
    }
    #[derive(Deserialize)]
    Change {
        keys: Key,
        new_image: Option<Box<RawValue>>,
        sequence_number: String,
        /// Seconds since 1970. Some imitations send a text.
        approximate_creation_date_time: Option<serde_json::Value>,
    }
    #[derive(Deserialize)]
    Identity { #[serde(alias = "principalId")] principal_id: Option<String> }
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct Record {
    pub event_name: String,
    pub dynamodb: Change,
    pub user_identity: Option<Identity>,
}

/// Watertable's own description of a table.
#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct DescribeOwnTable<'a> {
    pub table_name: &'a str,
}

impl Operation for DescribeOwnTable<'_> {
    const PROTOCOL: Protocol = Protocol::WATERTABLE;
    const NAME: &'static str = "Tables.DescribeTable";
    type Response = OwnDescription;
}

#[derive(Deserialize)]
pub(super) struct OwnDescription {
    pub table: OwnTable,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct OwnTable {
    pub retention_ms: Option<u64>,
    #[serde(default)]
    pub timeline: u64,
}
