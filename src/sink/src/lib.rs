//! Sinks copy tables to another system, and then send their changes there.
//!
//! ```text
//!   a consumer for each table ─► change ─► buffer ─► writer ─► destination
//!            (session)          (filter)   (when)   (refusals)  (rows or messages, and the progress)
//! ```
//!
//! - **The destination has the progress**, so one that goes back in time is sent what it lacks. The consumers only deliver:
//!   each session joins them exclusively, at the saved positions.
//! - **Any failure ends the session**, and the next begins from what is saved, exactly as after a kill.
//! - **Progress is saved only over the revision that was read.** So a process that was replaced commits nothing.
//! - **Every decision is saved with the progress**, such as that a new copy is due, because another process may take over.
//! - `buffer` decides what is written and committed when, and `refusals` whether the destination is broken. They do no IO.
//!
//! A further destination is a file in `destination`, and a [`Kind`].

#![cfg_attr(not(test), warn(unreachable_pub))]

mod address;
mod buffer;
mod change;
mod definition;
mod destination;
mod failures;
mod lease;
mod lost_rows;
mod omissions;
mod process;
mod progress;
mod refusals;
mod report;
mod retry;
mod sentinels;
mod session;
mod shape;
mod source;
mod status;
mod suspects;
mod verify;
mod writer;

use watertable_client as client;

pub use address::{Address, Kind};
pub use definition::{Column, Options, Selection, Start};
pub use process::{End, retry_failures, run};
pub use status::{Phase, Status, TableStatus};
pub use verify::{Comparison, Difference, verify};

/// Why a sink does not go on.
#[derive(Clone, Debug, thiserror::Error)]
pub enum Error {
    /// The options are wrong.
    #[error("{0}")]
    Invalid(String),
    /// A person must decide.
    #[error("{0}")]
    Stopped(String),
    /// The destination does not let the sink in. A sink that has worked waits: keys are replaced, and databases closed for a while.
    #[error("{0}")]
    Denied(String),
    /// The destination's rows together violate a constraint. No single item is at fault, so none can be set aside.
    #[error("{0}")]
    Violated(String),
    /// It may work later.
    #[error("{0}")]
    Unavailable(String),
}

impl From<client::Error> for Error {
    fn from(error: client::Error) -> Self {
        match error.kind() {
            client::Kind::Invalid => Self::Invalid(error.to_string()),
            client::Kind::Rejected => Self::Stopped(error.to_string()),
            _ if error.lacks_records() => {
                Self::Unavailable(format!("Watertable: {error}. A sink begins after them with --copy-again"))
            }
            _ => Self::Unavailable(format!("Watertable: {error}")),
        }
    }
}

impl From<watertable_core::model::Corrupt> for Error {
    fn from(error: watertable_core::model::Corrupt) -> Self {
        Self::Stopped(format!("a node has sent what does not decode: {error}"))
    }
}

impl Error {
    fn replaced() -> Self {
        Self::Unavailable(
            "the progress in the destination has changed: another process may have taken over".to_owned(),
        )
    }
}
