//! The stored types of version 0.1 (commit 475a23d). Never change them: the order of fields and variants is how format 1 is
//! read, and their names are how it is passed on.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use serde::{Deserialize, Serialize};

type NodeId = u64;
type GroupId = u64;
type TableId = u64;
type TriggerId = u128;
type TableName = String;
type AttributeName = String;
type Secret = String;
type ShardKey = (u64, GroupId);
type ConsumerKey = (TableId, String);

#[derive(Deserialize, Serialize)]
pub(super) struct Position {
    term: u64,
    index: u64,
}

// Stored values

#[derive(Deserialize, Serialize)]
pub(super) struct PersistedCatalog {
    applied: Option<Position>,
    membership: (Option<Position>, Members),
    catalog: Catalog,
}

#[derive(Deserialize, Serialize)]
pub(super) struct PersistedPartition {
    state: State,
    memberships: Vec<(Option<Position>, Members)>,
}

#[derive(Deserialize, Serialize)]
pub(super) struct Members {
    configs: Vec<BTreeSet<u64>>,
    nodes: BTreeSet<u64>,
}

#[derive(Deserialize, Serialize)]
pub(super) enum Control {
    OpenShard { stream_ms: u64, view_type: StreamViewType },
    CloseShard { stream_ms: u64 },
    Trim { index: u64 },
}

#[derive(Deserialize, Serialize)]
pub(super) enum Command {
    Found {
        cluster_id: String,
        secret: [u8; 32],
        address: String,
        zone: String,
    },
    Join {
        address: String,
        zone: String,
        nonce: u64,
    },
    Move {
        node: NodeId,
        address: String,
        zone: String,
    },
    CreateTable {
        name: TableName,
        key_schema: KeySchema,
        partitions: u32,
        stream: Option<StreamViewType>,
        retention_ms: u64,
        options: Options,
        now_ms: u64,
    },
    UpdateOptions {
        name: TableName,
        change: OptionsChange,
        now_ms: u64,
    },
    Tag {
        name: TableName,
        set: BTreeMap<String, String>,
        remove: Vec<String>,
    },
    PutAccessKey {
        id: String,
        key: AccessKey,
    },
    DeleteAccessKey {
        id: String,
    },
    UpdateStream {
        name: TableName,
        stream: Option<StreamViewType>,
        now_ms: u64,
    },
    DeleteTable {
        name: TableName,
        now_ms: u64,
    },
    Report(Vec<Report>),
    Reap {
        now_ms: u64,
    },
    Replicate,
    Trigger(TriggerCommand),
    Consumer(ConsumerCommand),
}

// Partitions

#[derive(Deserialize, Serialize)]
pub(super) struct State {
    applied: Option<Position>,
    items_at: Option<Position>,
    shards: Vec<ShardState>,
    newest_stream_ms: u64,
    trimmed: Option<u64>,
    now_ms: u64,
    items: u64,
    bytes: u64,
}

#[derive(Deserialize, Serialize)]
pub(super) struct ShardState {
    stream_ms: u64,
    view_type: StreamViewType,
    opened: u64,
    closed: Option<u64>,
    closed_ms: Option<u64>,
}

// The catalog

#[derive(Deserialize, Serialize)]
pub(super) struct Catalog {
    cluster_id: String,
    secret: [u8; 32],
    nodes: BTreeMap<NodeId, Node>,
    tables: BTreeMap<TableId, Table>,
    names: BTreeMap<TableName, TableId>,
    partitions: BTreeMap<GroupId, Partition>,
    last_node: u64,
    last_table: u64,
    last_group: u64,
    last_ms: u64,
    access_keys: BTreeMap<String, AccessKey>,
    triggers: BTreeMap<TriggerId, Trigger>,
    consumers: BTreeMap<ConsumerKey, Consumer>,
}

#[derive(Deserialize, Serialize)]
pub(super) struct AccessKey {
    secret: String,
    created_ms: u64,
}

#[derive(Deserialize, Serialize)]
pub(super) struct Node {
    id: NodeId,
    address: String,
    zone: String,
    nonce: u64,
}

#[derive(Deserialize, Serialize)]
pub(super) struct Table {
    id: TableId,
    name: TableName,
    key_schema: KeySchema,
    created_ms: u64,
    retention_ms: u64,
    partitions: Vec<GroupId>,
    streams: Vec<Stream>,
    deleted_ms: Option<u64>,
    options: Options,
}

#[derive(Deserialize, Serialize)]
pub(super) struct Stream {
    stream_ms: u64,
    view_type: StreamViewType,
    ended_ms: Option<u64>,
    shards: BTreeMap<GroupId, Shard>,
}

#[derive(Deserialize, Serialize)]
pub(super) struct Shard {
    opened: u64,
    closed: Option<u64>,
    trimmed: bool,
}

#[derive(Deserialize, Serialize)]
pub(super) struct Partition {
    group: GroupId,
    table: TableId,
    range: HashRange,
    generation: u32,
    replicas: Vec<NodeId>,
    founders: usize,
    leader: Option<(NodeId, u64)>,
}

#[derive(Deserialize, Serialize)]
pub(super) struct Report {
    group: GroupId,
    node: NodeId,
    term: u64,
    shards: Vec<(u64, u64, Option<u64>)>,
    newest_stream_ms: u64,
    trimmed: Option<u64>,
}

#[derive(Deserialize, Serialize)]
pub(super) struct KeySchema {
    partition: KeyAttribute,
    sort: Option<KeyAttribute>,
}

#[derive(Deserialize, Serialize)]
pub(super) struct KeyAttribute {
    name: AttributeName,
    kind: KeyType,
}

#[derive(Deserialize, Serialize)]
pub(super) enum KeyType {
    S,
    N,
    B,
}

#[derive(Deserialize, Serialize)]
pub(super) struct HashRange {
    first: u64,
    last: u64,
}

#[derive(Deserialize, Serialize)]
pub(super) enum StreamViewType {
    KeysOnly,
    NewImage,
    OldImage,
    NewAndOldImages,
}

// Options of tables

#[derive(Deserialize, Serialize)]
pub(super) struct Options {
    billing: Billing,
    on_demand_ms: Option<u64>,
    increased_ms: Option<u64>,
    decreased_ms: Option<u64>,
    decreases: u64,
    class: Option<TableClass>,
    deletion_protected: bool,
    on_demand_throughput: Option<Maximum>,
    warm_throughput: Option<Throughput>,
    tags: BTreeMap<String, String>,
}

#[derive(Deserialize, Serialize)]
pub(super) enum Billing {
    OnDemand,
    Provisioned(Throughput),
}

#[derive(Deserialize, Serialize)]
pub(super) struct Throughput {
    read: u64,
    write: u64,
}

#[derive(Deserialize, Serialize)]
pub(super) struct Maximum {
    read: Option<i64>,
    write: Option<i64>,
}

#[derive(Deserialize, Serialize)]
pub(super) enum TableClass {
    Standard,
    StandardInfrequentAccess,
}

#[derive(Deserialize, Serialize)]
pub(super) struct OptionsChange {
    billing: Option<Billing>,
    class: Option<TableClass>,
    deletion_protected: Option<bool>,
    on_demand_throughput: Option<Maximum>,
    warm_throughput: Option<Throughput>,
}

// Triggers

#[derive(Deserialize, Serialize)]
pub(super) struct Trigger {
    id: TriggerId,
    table: TableId,
    streams: Streams,
    target: String,
    function: Option<String>,
    settings: Settings,
    enabled: bool,
    start: StartAsked,
    created_ms: u64,
    updated_ms: u64,
    revision: u64,
    shards: BTreeMap<ShardKey, ShardProgress>,
}

#[derive(Deserialize, Serialize)]
pub(super) enum Streams {
    Only(u64),
    Since(u64),
}

#[derive(Deserialize, Serialize)]
pub(super) enum StartAsked {
    TrimHorizon,
    Latest,
    Timestamp(u64),
}

#[derive(Deserialize, Serialize)]
pub(super) struct ShardProgress {
    epoch: u64,
    node: Option<NodeId>,
    lanes: Vec<LaneProgress>,
    is_done: bool,
    oldest_ms: Option<u64>,
    delivered_ms: Option<u64>,
    trouble: Option<Trouble>,
}

#[derive(Deserialize, Serialize)]
pub(super) struct LaneProgress {
    next: Option<Cursor>,
    tries: Vec<Try>,
}

#[derive(Deserialize, Serialize)]
pub(super) struct Try {
    to: Cursor,
    attempts: u32,
    calls: u32,
}

#[derive(Deserialize, Serialize)]
pub(super) struct Cursor {
    index: u64,
    ordinal: u32,
}

#[derive(Deserialize, Serialize)]
pub(super) struct Trouble {
    attempts: u32,
    is_over: bool,
    error: String,
    at_ms: u64,
}

#[derive(Deserialize, Serialize)]
pub(super) struct Settings {
    batch_size: u32,
    batching_window_ms: u64,
    parallel: u32,
    retries_max: Option<u32>,
    record_age_ms_max: Option<u64>,
    bisect: bool,
    report_failures: bool,
    tumbling_ms: u64,
    filters: Vec<String>,
    on_failure: Option<Destination>,
    timeout_ms: u64,
    secret: Option<Secret>,
}

#[derive(Deserialize, Serialize)]
pub(super) enum Destination {
    Table(TableName),
    Url(String),
}

#[derive(Deserialize, Serialize)]
pub(super) enum TriggerCommand {
    Create(Box<NewTrigger>),
    Update {
        id: TriggerId,
        target: Option<(String, Option<String>)>,
        settings: Option<Box<SettingsChange>>,
        enabled: Option<bool>,
        now_ms: u64,
    },
    Delete {
        id: TriggerId,
    },
    Rewind {
        id: TriggerId,
        starts: BTreeMap<ShardKey, ShardStart>,
        now_ms: u64,
    },
    Claim {
        id: TriggerId,
        shard: ShardKey,
        node: NodeId,
    },
    Progress(Vec<ProgressReport>),
}

#[derive(Deserialize, Serialize)]
pub(super) struct NewTrigger {
    id: TriggerId,
    table: TableName,
    streams: Streams,
    target: String,
    function: Option<String>,
    settings: Settings,
    enabled: bool,
    start: StartAsked,
    starts: BTreeMap<ShardKey, ShardStart>,
    now_ms: u64,
}

#[derive(Deserialize, Serialize)]
pub(super) struct SettingsChange {
    from: Settings,
    to: Settings,
}

#[derive(Deserialize, Serialize)]
pub(super) enum ShardStart {
    Horizon,
    At(Cursor),
}

#[derive(Deserialize, Serialize)]
pub(super) struct ProgressReport {
    id: TriggerId,
    shard: ShardKey,
    progress: ShardProgress,
}

// Consumers

#[derive(Deserialize, Serialize)]
pub(super) struct Consumer {
    streams: Streams,
    start: ConsumerStart,
    created_ms: u64,
    members: BTreeMap<u64, Member>,
    shards: BTreeMap<ShardKey, Consumed>,
}

#[derive(Deserialize, Serialize)]
pub(super) enum ConsumerStart {
    TrimHorizon,
    Latest,
    Timestamp(u64),
    Snapshot,
    Position,
}

#[derive(Deserialize, Serialize)]
pub(super) struct Member {
    node: NodeId,
    since_ms: u64,
}

#[derive(Deserialize, Serialize)]
pub(super) struct Consumed {
    epoch: u64,
    owner: Option<u64>,
    heir: Option<u64>,
    place: Place,
}

#[derive(Deserialize, Serialize)]
pub(super) enum Place {
    Copying { behind: Option<Bytes>, next: Option<Cursor> },
    At(Option<Cursor>),
    Done,
}

#[derive(Deserialize, Serialize)]
pub(super) enum ConsumerCommand {
    Join(Box<Join>),
    Leave { key: ConsumerKey, member: u64, places: Vec<(ShardKey, u64, Place)> },
    Release(ConsumedReport),
    Progress(Vec<ConsumedReport>),
    Delete { key: ConsumerKey },
}

#[derive(Deserialize, Serialize)]
pub(super) struct Join {
    table: TableName,
    name: String,
    member: u64,
    node: NodeId,
    streams: Option<Streams>,
    start: ConsumerStart,
    places: BTreeMap<ShardKey, Place>,
    now_ms: u64,
}

#[derive(Deserialize, Serialize)]
pub(super) struct ConsumedReport {
    key: ConsumerKey,
    shard: ShardKey,
    member: u64,
    epoch: u64,
    place: Place,
}
