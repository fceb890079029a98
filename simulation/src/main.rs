//! The deterministic simulator: one seed decides everything that happens to a cluster.
//!
//! | module | is |
//! |---|---|
//! | `plan` | what a seed decides: tables, actors and faults |
//! | `history` | what the clients did and saw, and what really happened |
//! | `oracle` | every committed change |
//! | `world` | machines in a simulated network, and the faults that hit them |
//! | `actors` | the clients |
//! | `invariants` | what must hold |
//! | `run` | one run, from an empty cluster to the verdict |
//! | `runner`, `cli` | many runs, each in a process of its own |
//!
//! A module imports only those above it in this table, and the small ones beside them (`tests/tidy` checks that).

#[cfg(target_os = "linux")]
mod actors;
#[cfg(target_os = "linux")]
mod cli;
#[cfg(target_os = "linux")]
mod entropy;
#[cfg(target_os = "linux")]
mod history;
#[cfg(target_os = "linux")]
mod invariants;
#[cfg(target_os = "linux")]
mod oracle;
#[cfg(target_os = "linux")]
mod plan;
#[cfg(target_os = "linux")]
mod run;
#[cfg(target_os = "linux")]
mod runner;
#[cfg(target_os = "linux")]
mod trace;
#[cfg(target_os = "linux")]
mod verdict;
#[cfg(target_os = "linux")]
mod world;

use std::process::ExitCode;

/// As in the program. It also makes runs faster.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

#[cfg(target_os = "linux")]
fn main() -> ExitCode {
    cli::run(<cli::Arguments as clap::Parser>::parse())
}

/// `cargo test` builds this package on every system.
#[cfg(not(target_os = "linux"))]
fn main() -> ExitCode {
    eprintln!(
        "error: the simulator runs only on Linux, where it can replace the C library's clock and random numbers"
    );
    ExitCode::from(2)
}
