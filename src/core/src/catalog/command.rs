//! Commands to the catalog, and their outcomes.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::{
    AccessCommand, AccessKey, Claim, ConsumerCommand, IndexCommand, MemberCommand, Options, OptionsChange,
    TriggerCommand,
};
use crate::model::{
    KeySchema, StreamViewType, TableName,
    id::{GroupId, NodeId, TableId, TriggerId},
};
use crate::stream::StreamArn;

/// A command that changes the catalog.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Command {
    /// Creates the cluster, with its first node.
    Found {
        /// The cluster's id, random.
        cluster_id: String,
        /// The secret that signs iterators, random.
        secret: [u8; 32],
        /// The address of the first node.
        address: String,
        /// Its zone.
        zone: String,
        /// The newest format it knows; 0: it says so later, with [`Command::Knows`].
        #[serde(default)]
        format: u8,
    },
    /// Adds a node. A known nonce marks a repeated request, which gets the same node again.
    Join {
        /// Its address.
        address: String,
        /// Its zone.
        zone: String,
        /// Random; identifies repeated requests.
        nonce: u64,
        /// The newest format it knows; 0: version 0.1.
        #[serde(default)]
        format: u8,
    },
    /// Changes a node's address and zone.
    Move {
        /// The node.
        node: NodeId,
        /// Its new address.
        address: String,
        /// Its new zone.
        zone: String,
    },
    /// Creates a table.
    CreateTable {
        /// Its name.
        name: TableName,
        /// Its key.
        key_schema: KeySchema,
        /// The number of partitions.
        partitions: u32,
        /// The view type of its stream, if it starts with one.
        stream: Option<StreamViewType>,
        /// How long records are kept, milliseconds.
        retention_ms: u64,
        /// Its other options.
        options: Options,
        /// Now, ms since 1970.
        now_ms: u64,
    },
    /// Changes a table's options.
    UpdateOptions {
        /// The table.
        name: TableName,
        /// What changes.
        change: OptionsChange,
        /// Now, ms since 1970.
        now_ms: u64,
    },
    /// Adds tags to a table, and removes others.
    Tag {
        /// The table.
        name: TableName,
        /// Tags to set.
        set: BTreeMap<String, String>,
        /// Keys of tags to remove.
        remove: Vec<String>,
    },
    /// Stores an access key.
    PutAccessKey {
        /// Its id.
        id: String,
        /// Its secret and time of creation.
        key: AccessKey,
    },
    /// Deletes an access key.
    DeleteAccessKey {
        /// Its id.
        id: String,
    },
    /// Turns a table's stream on (`Some`) or off.
    UpdateStream {
        /// The table.
        name: TableName,
        /// The view type of its records.
        stream: Option<StreamViewType>,
        /// Now, ms since 1970.
        now_ms: u64,
    },
    /// Deletes a table.
    DeleteTable {
        /// The table.
        name: TableName,
        /// Now, ms since 1970.
        now_ms: u64,
    },
    /// Stores what leaders of partitions report.
    Report(Vec<Report>),
    /// Removes streams and deleted tables that have outlived their retention.
    Reap {
        /// Now, ms since 1970.
        now_ms: u64,
    },
    /// Adds replicas to partitions that have too few, if there are nodes for them.
    Replicate,
    /// A command about triggers.
    Trigger(TriggerCommand),
    /// A command about consumers.
    Consumer(ConsumerCommand),
    /// Another command, with the nodes that were absent when the catalog's leader took it. Every command is logged
    /// this way. Logs of version 0.1 hold bare commands, which a joining node applies again. Those keep their old
    /// meaning: the cluster need not be founded, all nodes count as alive, a partition may have two replicas, a
    /// table that is being created cannot be deleted, and a maximum throughput is replaced as a whole.
    Taken {
        /// The members that were not alive.
        absent: BTreeSet<NodeId>,
        /// The command.
        command: Box<Command>,
    },
    /// A command about nodes that leave.
    Member(MemberCommand),
    /// Discards the records of a stream that is off.
    DiscardStream {
        /// Its table, which may be deleted.
        name: TableName,
        /// The stream.
        stream_ms: u64,
    },
    /// Sets the newest format that a node knows.
    Knows {
        /// The node.
        node: NodeId,
        /// The format (`model::format`).
        format: u8,
    },
    /// A command about indexes. Since format 4.
    Index(IndexCommand),
    /// A command about access. Since format 7.
    Access(AccessCommand),
}

impl Command {
    /// The command inside [`Command::Taken`], with the absent nodes; any other command itself.
    pub(super) fn opened(self) -> (Self, Option<BTreeSet<NodeId>>) {
        if let Self::Taken { absent, command } = self { (*command, Some(absent)) } else { (self, None) }
    }
}

/// What the leader of a partition reports.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Report {
    /// The partition.
    pub group: GroupId,
    /// The reporting leader.
    pub node: NodeId,
    /// The leader's term; a report of an older term is ignored.
    pub term: u64,
    /// The shards of its log: stream, index it was opened at, index it was closed at.
    pub shards: Vec<(u64, u64, Option<u64>)>,
    /// The newest stream that ever had a shard in this log; 0: none. An older stream that is missing from `shards` is
    /// completely trimmed.
    pub newest_stream_ms: u64,
    /// The last trimmed index, if any.
    pub trimmed: Option<u64>,
}

/// The outcome of a command.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Outcome {
    /// Done.
    Done,
    /// The node has this id.
    Node(NodeId),
    /// The table has this id.
    Table(TableId),
    /// The trigger has this id.
    Trigger(TriggerId),
    /// A shard of a trigger is claimed.
    Claimed(Box<Claim>),
    /// A program has joined a consumer.
    Joined {
        /// The table.
        table: TableId,
        /// Whether the consumer was created.
        created: bool,
    },
    /// The command was rejected and changed nothing.
    Refused(Refusal),
}

/// Why a command is rejected. Where AWS has a message for it, the message is AWS's.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum Refusal {
    /// The cluster exists already.
    #[error("this node already belongs to a cluster")]
    Founded,
    /// A node does not know the format that the cluster uses.
    #[error(
        "the node knows formats up to {knows}, and this cluster uses {uses}: start it with the version of Watertable that the \
         others run"
    )]
    TooOld {
        /// The newest format it knows.
        knows: u8,
        /// The format in use.
        uses: u8,
    },
    /// The cluster does not exist yet.
    #[error("the cluster is not ready yet: try again")]
    NotFounded,
    /// There is no such node.
    #[error("node {0} is not a member of this cluster")]
    NoNode(NodeId),
    /// A table of that name exists.
    #[error("Table already exists: {0}")]
    TableExists(TableName),
    /// There is no such table.
    #[error("Requested resource not found: Table: {0} not found")]
    NoTable(TableName),
    /// There is no such index.
    #[error("Requested resource not found: Index {name} for table {table}")]
    NoIndex {
        /// The table.
        table: TableName,
        /// The index.
        name: String,
    },
    /// There are too many indexes, or changes of indexes at once.
    #[error("Subscriber limit exceeded: {0}")]
    TooMany(String),
    /// The node cannot be removed now.
    #[error("{0}")]
    MayNotLeave(String),
    /// The table is being created or changed.
    #[error("Attempt to change a resource which is still in use: {}", match verb.as_str() {
        "updated" => format!("Table: {name} is in the process of being updated."),
        "indexed" => "Cannot delete table while indexes are being created, updated, or deleted.".to_owned(),
        verb => format!("Table is being {verb}: {name}"),
    })]
    TableBusy {
        /// The table.
        name: TableName,
        /// `created`, `updated`, `indexed` or `deleted`.
        verb: String,
    },
    /// The table is protected against deletion.
    #[error(
        "Resource cannot be deleted as it is currently protected against deletion. Disable deletion protection first."
    )]
    TableProtected,
    /// There is no such access key.
    #[error("there is no access key {0}")]
    NoAccessKey(String),
    /// There is no such trigger.
    #[error("The resource you requested does not exist: trigger {0}")]
    NoTrigger(TriggerId),
    /// The trigger's settings have changed since the caller read them.
    #[error("somebody else has changed trigger {0} meanwhile, so nothing was changed now: try again")]
    TriggerChanged(TriggerId),
    /// There is no such consumer.
    #[error("Requested resource not found: Table {table} has no consumer {name}")]
    NoConsumer {
        /// The table.
        table: String,
        /// The consumer's name.
        name: String,
    },
    /// A trigger already feeds the function from the stream. The message is Lambda's.
    #[error(
        "The event source arn (\" {arn} \") and function (\" {function} \") provided mapping already exists. Please \
         update or delete the existing mapping with UUID {id}",
        arn = arn(.table, .stream_ms)
    )]
    TriggerExists {
        /// The table.
        table: TableName,
        /// The stream.
        stream_ms: u64,
        /// The function.
        function: String,
        /// The trigger that feeds it.
        id: TriggerId,
    },
    /// A stream is on already.
    #[error("Table already has an enabled stream: TableName: {0}")]
    StreamEnabled(TableName),
    /// No stream is on.
    #[error("Table has no stream to disable: TableName: {0}")]
    StreamDisabled(TableName),
    /// The command makes no sense.
    #[error("{0}")]
    Invalid(String),
    /// The resource has no policy, or one of another revision.
    #[error(
        "Resource-based policy not found for the provided ResourceArn, or its revision is not the expected one"
    )]
    NoPolicy,
}

impl Refusal {
    /// Another global index of the table is being built.
    pub(super) fn one_index_at_a_time() -> Self {
        Self::TooMany("Only 1 online index can be created or deleted simultaneously per table".to_owned())
    }
}

fn arn(table: &TableName, stream_ms: &u64) -> StreamArn {
    StreamArn { table: table.clone(), stream_ms: *stream_ms }
}
