//! Runs Lambda's handlers in child processes. Triggers call them as they call Lambda, so order and retries stay in the triggers.
//!
//! ```text
//!   trigger ──► invoke_api ──► pool ──► child ──► runtime_api ◄── a loader, or any of Lambda's runtimes
//!                                         └──► process ──► output
//! ```
//!
//! - A child has one call at a time. If it does not answer, its whole process group has ended before the caller hears of that.
//! - A call that has not reached a handler is *refused*, which costs its records no attempt.
//! - No process outlives this one, however this one ends.

#![cfg_attr(not(test), warn(unreachable_pub))]

mod call;
mod child;
mod function;
mod host;
mod invoke_api;
mod metrics;
mod output;
mod pool;
mod process;
mod runtime_api;

use std::time::{SystemTime, UNIX_EPOCH};

pub use self::{
    call::{Outcome, Refusal, describe_error},
    function::{Function, Program},
    host::{Handle, Host},
    invoke_api::{Admission, path_of},
    output::{Line, Source},
};

/// This machine's time, ms since 1970.
#[expect(clippy::disallowed_methods, reason = "functions run outside the simulator")]
fn now_ms() -> u64 {
    SystemTime::now().duration_since(UNIX_EPOCH).map_or(0, |since| since.as_millis() as u64)
}

#[cfg(test)]
mod tests;
