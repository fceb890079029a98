//! The errors of a node. Errors of the lower layers are converted here, and only here.

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use watertable_core::{
    access, catalog, delivery, expression, model,
    partition::{self, CancelReason},
    stream,
};
use watertable_log as log;
use watertable_raft as raft;
use watertable_storage as storage;

const DAMAGED: &str = "the replica's data on the disk are damaged: see `watertable cluster status`";

/// Why a request failed. The five kinds differ in what the caller does next.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error, Serialize, Deserialize)]
pub enum Error {
    /// *Invalid*: the request is wrong and changed nothing. The message is for the user.
    #[error("{0}")]
    Invalid(String),
    /// *Invalid*: there is no such table, stream or shard. The message is for the user.
    #[error("{0}")]
    NotFound(String),
    /// *Rejected*: the table or trigger exists, the table is being created, changed or deleted, or the node cannot
    /// leave now.
    #[error("{0}")]
    InUse(String),
    /// *Rejected*: there would be too many of something, or too many changes at once.
    #[error("{0}")]
    LimitExceeded(String),
    /// *Invalid*: the caller may not do this. The message says who, what, and on what.
    #[error("{0}")]
    Denied(String),
    /// *Rejected*: the resource has no policy, or one of another revision.
    #[error("{}", catalog::Refusal::NoPolicy)]
    NoPolicy,
    /// *Rejected*: the item's collection would have more than 10 GB.
    #[error("Collection size exceeded")]
    CollectionFull,
    /// *Rejected*: the condition did not hold.
    #[error("The conditional request failed")]
    ConditionFailed {
        /// The encoded item that failed the condition, if it was requested and exists.
        item: Option<Bytes>,
    },
    /// *Rejected*: there is an item with the key of the one to be inserted.
    #[error("Duplicate primary key exists in table")]
    Duplicate,
    /// *Rejected*: a transaction has locked the item.
    #[error("Transaction is ongoing for the item")]
    Conflict,
    /// *Rejected*: a transaction was cancelled. Holds the reason, if any, for each of its items.
    #[error(
        "Transaction cancelled, please refer cancellation reasons for specific reasons [{}]",
        .0.iter().map(|reason| cancellation_code(reason.as_ref())).collect::<Vec<_>>().join(", ")
    )]
    Cancelled(Vec<Option<CancelReason>>),
    /// *Unknown*: an earlier attempt of the same transaction is still in progress. Try again.
    #[error("The transaction with the given request token is already in progress.")]
    InProgress,
    /// *Rejected*: another transaction has used the same token.
    #[error(
        "Specified idempotent token was used with different request parameters within the idempotency window"
    )]
    TokenUsed,
    /// *Rejected*: a backup, restore, export or import is refused. Since format 11.
    #[error("{1}")]
    Archive(catalog::archive::ArchiveFault, String),
    /// *Rejected*: the position lies below the trim horizon.
    #[error("The operation attempted to read past the oldest stream record in a shard.")]
    Trimmed,
    /// *Rejected*: the position lies in a part of the stream that a recovery or a restored snapshot has lost.
    #[error(
        "The position lies beyond the changes that survived a recovery of the cluster, or a restore of its disks. The reader has \
         seen changes that the table no longer has: read the table again, and then the stream from a new position."
    )]
    LostPosition,
    /// *Rejected*: the iterator is older than 15 minutes.
    #[error("The provided iterator exceeds the maximum age allowed.")]
    IteratorExpired,
    /// *Unavailable*: it did not happen; try again, perhaps elsewhere.
    #[error("unavailable: {0}")]
    Unavailable(String),
    /// *Unavailable*: the disk of the partition's leader is full. Reads still work; retrying immediately does not help.
    #[error("unavailable: the disk of the partition's leader is full")]
    DiskFull,
    /// *Unavailable*: refused early, because too many requests are waiting.
    #[error("overloaded: try again later")]
    Overloaded,
    /// *Unavailable*: the partition was split, and the request is for keys that it does not have. Since format 10.
    #[error("unavailable: the partition has been split")]
    Moved,
    /// *Unavailable*: this replica cannot read its items or its log, but another one may. A request that is routed tries the
    /// others, and ends with `Unavailable`, or with `OnlyReplicaDamaged` if there are none. Since format 17.
    #[error("unavailable: {DAMAGED}")]
    Damaged,
    /// *Unavailable*: the archive answers, but lacks records that the stream should have. Trying again helps only once an operator
    /// has brought them back. Since format 17.
    #[error("{0}")]
    MissingRecords(String),
    /// *Unknown*: it may have happened, or may happen still.
    #[error("unknown: the write may have happened or may still happen")]
    Unknown,
    /// *Fatal* for this request: stored data is corrupt or a disk failed. Made by [`Self::internal`], which logs the cause.
    #[error("internal error")]
    Internal,
    /// *Fatal* for this request: the partition's only replica cannot read its items or its log. Other nodes receive this error as
    /// `Internal`, which all versions know.
    #[error("the only replica's data on the disk are damaged: see `watertable cluster status`")]
    #[serde(rename(serialize = "Internal"), skip_deserializing)]
    OnlyReplicaDamaged,
}

/// DynamoDB's code for the reason of a cancellation.
pub fn cancellation_code(reason: Option<&CancelReason>) -> &'static str {
    match reason {
        None => "None",
        Some(CancelReason::Conflict | CancelReason::InProgress) => "TransactionConflict",
        Some(CancelReason::NoTable) => "ResourceNotFound",
        Some(CancelReason::Duplicate) => "DuplicateItem",
        Some(CancelReason::Rejected(partition::WriteRejection::CollectionFull)) => {
            "ItemCollectionSizeLimitExceeded"
        }
        Some(CancelReason::NotOwned) => "AcknowledgementRefused",
        Some(CancelReason::Rejected(partition::WriteRejection::Condition { .. })) => "ConditionalCheckFailed",
        Some(CancelReason::Rejected(partition::WriteRejection::Invalid(_))) => "ValidationError",
    }
}

impl Error {
    /// Whether the request certainly did not happen, and trying again may help.
    pub fn is_unavailable(&self) -> bool {
        matches!(
            self,
            Self::Unavailable(_)
                | Self::DiskFull
                | Self::Overloaded
                | Self::Moved
                | Self::Damaged
                | Self::MissingRecords(_)
        )
    }

    /// Whether the request did not happen because of damaged data.
    pub fn is_damage(&self) -> bool {
        match self {
            Self::Unavailable(cause) => cause == DAMAGED,
            error => *error == Self::Damaged,
        }
    }

    /// Logs an error, and returns [`Self::Internal`], which has no details.
    pub fn internal(what: &'static str, error: &dyn std::fmt::Display) -> Self {
        tracing::error!(%error, "{what}");
        Self::Internal
    }

    /// A read of the item store has failed.
    pub(super) fn unreadable_items(error: impl ItemsError) -> Self {
        match error.into_cause() {
            // The store logs its damage once, and every retry would log it again.
            partition::Error::View(storage::Error::Corrupt { .. }) => Self::Damaged,
            partition::Error::View(error) => {
                tracing::error!(error = &error as &dyn std::error::Error, "could not read items");
                Self::Damaged
            }
            error => Self::internal("could not read items", &error),
        }
    }

    /// A read of the log has failed. The repair logs the damage.
    pub(super) fn unreadable_log(error: log::Error) -> Self {
        if error.is_unreadable() { Self::Damaged } else { Self::internal("could not read the log", &error) }
    }

    /// Turns `Damaged` into `Unavailable`, which is retried, and which all versions know.
    pub(super) fn or_unavailable(self) -> Self {
        if self == Self::Damaged { Self::unavailable(DAMAGED) } else { self }
    }

    /// The request did not happen, for this reason.
    pub(crate) fn unavailable(cause: impl Into<String>) -> Self {
        Self::Unavailable(cause.into())
    }

    /// The partition has no leader. Any other cause gets its own message: [`Self::unavailable`].
    pub(crate) fn no_leader() -> Self {
        Self::unavailable("the partition has no leader at the moment")
    }

    /// The partition is sealed. A request by key is retried, and finds a child once the catalog has them.
    pub(crate) fn splitting() -> Self {
        Self::unavailable("the partition is being split")
    }

    /// There is no such table, with DynamoDB's message for item operations.
    pub fn no_table() -> Self {
        Self::NotFound("Requested resource not found".to_owned())
    }
}

/// The error of a read of the item store, or of a computation that reads it.
pub(super) trait ItemsError {
    fn into_cause(self) -> partition::Error<storage::Error>;
}

impl ItemsError for storage::Error {
    fn into_cause(self) -> partition::Error<storage::Error> {
        partition::Error::View(self)
    }
}

impl ItemsError for partition::Error<storage::Error> {
    fn into_cause(self) -> Self {
        self
    }
}

/// Converts errors that mean a wrong request, and whose messages are for the user.
macro_rules! invalid_from {
    ($($source:ty),*) => {$(
        impl From<$source> for Error {
            fn from(error: $source) -> Self {
                Self::Invalid(error.to_string())
            }
        }
    )*};
}

invalid_from!(model::Error, expression::Error, expression::legacy::Invalid);
invalid_from!(access::PolicyError, delivery::SettingsError, partition::StartKeyError);

impl From<partition::WriteRejection> for Error {
    fn from(rejected: partition::WriteRejection) -> Self {
        match rejected {
            partition::WriteRejection::Condition { item } => Self::ConditionFailed { item },
            partition::WriteRejection::Invalid(message) => Self::Invalid(message),
            partition::WriteRejection::CollectionFull => Self::CollectionFull,
        }
    }
}

impl From<stream::Error> for Error {
    fn from(error: stream::Error) -> Self {
        match error {
            stream::Error::Invalid => Self::Invalid(error.to_string()),
            stream::Error::Expired => Self::IteratorExpired,
        }
    }
}

impl From<raft::ProposeError> for Error {
    fn from(error: raft::ProposeError) -> Self {
        match error {
            raft::ProposeError::Refused | raft::ProposeError::LeaseExpired => {
                Self::unavailable("the leader has lost its term or its quorum")
            }
            raft::ProposeError::Unknown => Self::Unknown,
        }
    }
}

impl From<catalog::Refusal> for Error {
    fn from(refusal: catalog::Refusal) -> Self {
        use catalog::Refusal;
        match refusal {
            Refusal::TableExists(_)
            | Refusal::TableBusy { .. }
            | Refusal::TriggerExists { .. }
            | Refusal::MayNotLeave(_) => Self::InUse(refusal.to_string()),
            Refusal::TriggerChanged(_) | Refusal::NotBootstrapped => Self::Unavailable(refusal.to_string()),
            Refusal::NoPolicy => Self::NoPolicy,
            Refusal::Archive(fault, message) => Self::Archive(fault, message),
            Refusal::TooMany(_) => Self::LimitExceeded(refusal.to_string()),
            Refusal::NoTable(_)
            | Refusal::NoIndex { .. }
            | Refusal::NoNode(_)
            | Refusal::NoAccessKey(_)
            | Refusal::NoTrigger(_)
            | Refusal::NoConsumer { .. } => Self::NotFound(refusal.to_string()),
            Refusal::StreamEnabled(_)
            | Refusal::StreamDisabled(_)
            | Refusal::TableProtected
            | Refusal::TooOld { .. }
            | Refusal::Invalid(_)
            | Refusal::AlreadyBootstrapped => Self::Invalid(refusal.to_string()),
        }
    }
}

#[cfg(test)]
mod tests {
    use watertable_core::model::format;

    use super::*;

    #[test]
    fn another_node_gets_the_damage_of_an_only_replica_as_an_error_that_all_versions_know() {
        let sent = format::encode(&Error::OnlyReplicaDamaged);
        assert_eq!(format::decode::<Error>(&sent).unwrap(), Error::Internal);
    }
}
