//! What a node remembers of its work, for people who look: counts, its recent load, the last calls of functions.
//!
//! - All of it is in memory, has a fixed upper size, and is gone after a restart. No decision depends on it.
//! - Metrics are written in Prometheus' text format (`exposition`), each with the prefix `watertable_`.
//!
//! Deliberately absent: a time series database. Prometheus keeps what is older than some hours.

mod calls;
mod exposition;
mod load;
mod operations;
mod process;

pub use calls::FunctionCall;
pub(crate) use calls::FunctionCalls;
pub(crate) use exposition::Buckets;
pub use exposition::{Histogram, gauge, unlabelled};
pub(crate) use exposition::{counter, duration_gauge};
pub use load::LoadSample;
pub use load::NodeSample;
pub(crate) use load::PeerLoads;
pub(crate) use load::{LoadHistory, SAMPLE_MS};
pub(crate) use operations::OperationCounts;
pub(crate) use process::render_process;
