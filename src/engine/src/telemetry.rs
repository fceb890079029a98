//! What a node remembers of its work, for people who look: counts, its recent load, the last calls of functions.
//!
//! - All of it is in memory, has a fixed upper size, and is gone after a restart. No decision depends on it.
//! - Metrics are written in Prometheus' text format (`exposition`), each with the prefix `watertable_`. Those of version 0.1
//!   are repeated without it (`deprecated`).
//!
//! Deliberately absent: a time series database. Prometheus keeps what is older than some hours.

mod calls;
mod deprecated;
mod exposition;
mod load;
mod operations;
mod process;

pub use calls::{FunctionCall, FunctionCalls};
pub use deprecated::with_former_names;
pub use exposition::{Histogram, counter, duration_gauge, gauge, unlabelled};
pub use load::{LoadHistory, LoadSample, SAMPLE_MS};
pub use operations::OperationCounts;
pub use process::render_process;
