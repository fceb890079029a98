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

mod actors;
mod cli;
mod entropy;
mod history;
mod invariants;
mod oracle;
mod plan;
mod run;
mod runner;
mod trace;
mod verdict;
mod world;

use std::process::ExitCode;

use clap::Parser;

/// As in the program. It also makes runs faster.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() -> ExitCode {
    cli::run(cli::Arguments::parse())
}
