//! The reasons for which the catalog rejects a command.

use serde::{Deserialize, Serialize};

use super::archive::ArchiveFault;
use crate::model::{
    TableName,
    id::{NodeId, TriggerId},
};
use crate::stream::StreamArn;

/// Why a command is rejected. Where AWS has a message for it, the message is AWS's.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum Refusal {
    /// The cluster exists already.
    #[error("this node already belongs to a cluster")]
    #[serde(rename = "Founded")]
    AlreadyBootstrapped,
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
    #[serde(rename = "NotFounded")]
    NotBootstrapped,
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
    /// A backup, restore, export or import is refused. Since format 11.
    #[error("{1}")]
    Archive(ArchiveFault, String),
}

impl Refusal {
    pub(super) fn index_exists() -> Self {
        Self::Invalid("Attempting to create an index which already exists".to_owned())
    }

    /// Another index of the table is being built.
    pub(super) fn one_index_at_a_time() -> Self {
        Self::TooMany("Only 1 online index can be created or deleted simultaneously per table".to_owned())
    }
}

fn arn(table: &TableName, stream_ms: &u64) -> StreamArn {
    StreamArn { table: table.clone(), stream_ms: *stream_ms }
}
