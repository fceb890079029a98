//! Keeps a copy of a table. It needs only DynamoDB's protocol, of the source and of the destination.
//!
//! ```text
//!   source ─ Scan ────────────────────────────────────────────────────► copy
//!          └ GetRecords ─► spool, until the scan and the parent are done ─► copy
//! ```
//!
//! All decisions are in `machine`, which does no IO and is tested against a model of DynamoDB Streams. `remote` makes its
//! requests, and begins and ends a copy.
//!
//! Invariants:
//! - Each write is in a transaction with its own progress, on the condition that this has not moved. So it counts once, and any
//!   number of processes is safe.
//! - Records are applied after the whole scan, and a shard's after its parent's. So an item ends as its last record says.
//! - A copy is promoted only with a [`Proof`]. Empty pages are none: DynamoDB may return any number of them before a record.

#![cfg_attr(not(test), warn(unreachable_pub))]

mod item;
mod machine;
mod progress;
mod remote;
mod report;
#[cfg(test)]
mod tests;

pub use item::Key;
pub use machine::{Compared, Comparison, Difference, Follower, Promotion, Side, Stage};
pub use progress::Origin;
pub use remote::{Begun, Destination, EXPIRY_TAG, Outlook, Remote, SOURCE_TAG, Source};
pub use report::{Phase, Proof, Report, Status};

/// How long a promotion may take from its proof to the deletion of the copy's progress.
const RELEASE_TIMEOUT: std::time::Duration = std::time::Duration::from_secs(20);

/// Why work has ended.
#[derive(Clone, Debug, thiserror::Error)]
pub enum Error {
    /// The table of progress is deleted, as a promotion does at its end.
    #[error("the copy's progress has been deleted, by a promotion or by hand")]
    ProgressDeleted,
    /// The stream has no more changes, or lacks some. The text says why.
    #[error("{0}")]
    Ended(String),
    /// The copy cannot be promoted, because it is not as its source.
    #[error("the copy differs from its source")]
    Differs(Box<Compared>),
    /// Another attempt would end the same way.
    #[error("{0}")]
    Refused(String),
    /// Another attempt may succeed.
    #[error("{0}")]
    Unavailable(String),
}

impl From<watertable_sdk::Fault> for Error {
    fn from(fault: watertable_sdk::Fault) -> Self {
        match fault {
            watertable_sdk::Fault::Refused { .. } => Self::Refused(fault.to_string()),
            _ => Self::Unavailable(fault.to_string()),
        }
    }
}
