//! Commands to the catalog, and their outcomes.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::{
    AccessCommand, AccessKey, Claim, ConsumerCommand, IndexCommand, MemberCommand, MoveCommand, Options,
    OptionsChange, Refusal, ReportedSeal, SplitCommand, TriggerCommand, archive::ArchiveCommand,
};
use crate::{
    model::{
        KeySchema, StreamViewType, TableName,
        id::{GroupId, NodeId, TableId, TriggerId},
    },
    stream::{Cursor, Eras, Rollover},
};

/// A command that changes the catalog.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Command {
    /// Creates the cluster, with its first node.
    #[serde(rename = "Found")]
    Bootstrap {
        /// The cluster's id, random.
        cluster_id: String,
        /// The secret that signs iterators, random.
        secret: [u8; 32],
        /// The address of the first node.
        address: String,
        /// Its zone.
        zone: String,
        /// The newest format it knows; 0: it reports that later, with [`Command::SetNodeFormat`].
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
    /// Ends a table's stream and begins another, so that each change is in one of them. Since format 18.
    ReplaceStream {
        /// The table.
        name: TableName,
        /// The view type of the new stream.
        view_type: StreamViewType,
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
    Report(Vec<LeaderReport>),
    /// Removes streams and deleted tables that have outlived their retention.
    Reap {
        /// Now, ms since 1970.
        now_ms: u64,
    },
    /// Adds replicas to partitions that have too few, if there are nodes for them. Until format 8.
    Replicate,
    /// A command about triggers.
    Trigger(TriggerCommand),
    /// A command about consumers.
    Consumer(ConsumerCommand),
    /// Another command, with the nodes that were absent when the catalog's leader received it. Every command is logged
    /// this way. Logs of version 0.1 hold bare commands, which a joining node applies again. Those keep their old
    /// meaning: the cluster need not be bootstrapped, all nodes count as alive, a partition may have two replicas, a
    /// table that is being created cannot be deleted, and a maximum throughput is replaced as a whole.
    #[serde(rename = "Taken")]
    WithLiveness {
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
    /// Changes how long the records of a table are kept. Since format 12.
    SetRetention {
        /// The table.
        name: TableName,
        /// The retention, ms.
        retention_ms: u64,
        /// How long unread records are kept, ms; absent: the default for this retention. Since format 18.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        backlog_ms: Option<u64>,
        /// Whether the older records are kept in the archive.
        is_long: bool,
        /// Now, ms since 1970.
        now_ms: u64,
    },
    /// A disk needs the room of a table's unread records. Since format 18.
    ShedBacklog {
        /// The table.
        table: TableId,
        /// The records from before this time are no longer kept for readers, ms since 1970.
        before_ms: u64,
    },
    /// Sets the newest format that a node knows.
    #[serde(rename = "Knows")]
    SetNodeFormat {
        /// The node.
        node: NodeId,
        /// The format (`model::format`).
        format: u8,
    },
    /// A command about indexes. Since format 4.
    Index(IndexCommand),
    /// A command about access. Since format 7.
    Access(AccessCommand),
    /// A command about moves of replicas. Since format 9.
    Moves(MoveCommand),
    /// A command about splits. Since format 10.
    Split(SplitCommand),
    /// A command about the archive. Since format 11.
    Archive {
        /// The command.
        command: ArchiveCommand,
        /// Now, ms since 1970.
        now_ms: u64,
    },
}

impl Command {
    /// The command inside [`Command::WithLiveness`], with the absent nodes; any other command itself.
    pub(super) fn split_liveness(self) -> (Self, Option<BTreeSet<NodeId>>) {
        if let Self::WithLiveness { absent, command } = self {
            (*command, Some(absent))
        } else {
            (self, None)
        }
    }
}

/// What the leader of a partition reports.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LeaderReport {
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
    /// Since format 10.
    #[serde(default)]
    pub lineage: Lineage,
}

/// Where a partition's shards have children.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Lineage {
    /// The rollovers of its shards, by stream.
    pub rollovers: BTreeMap<u64, Vec<Rollover>>,
    /// Present once it is sealed.
    pub seal: Option<ReportedSeal>,
    /// If it is sealed and all its shards are trimmed: where its changes ended, if that is known. Since format 12.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub changes_end: Option<Cursor>,
    /// With `changes_end`: where the records of single streams ended, as far as that is known. Since format 17.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub shard_ends: BTreeMap<u64, Cursor>,
    /// The streams whose shards are reported as trimmed, but are still in the log for registered readers. Since format 18.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub held: BTreeSet<u64>,
    /// The [outline](Eras::outline) of its eras. Since format 18.
    #[serde(default, skip_serializing_if = "Eras::is_empty")]
    pub eras: Eras,
    /// Present if the catalog has readers beyond the end of its log. Since format 18.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub went_back: Option<WentBack>,
}

/// A leader's finding that its log has gone back further than the catalog has.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct WentBack {
    /// The last entry of the log.
    pub last_index: u64,
    /// Now, ms since 1970.
    pub now_ms: u64,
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

impl Outcome {
    /// The table that was created or changed.
    pub fn table(&self) -> Option<TableId> {
        if let Self::Table(id) = self { Some(*id) } else { None }
    }
}
