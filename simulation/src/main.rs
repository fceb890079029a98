//! The deterministic simulator: one seed decides everything that happens to a cluster.

mod actors;
mod child;
mod cli;
mod corpus;
mod coup;
mod coverage;
mod ddmin;
mod difference;
mod entropy;
mod health;
mod history;
mod invariants;
mod machine;
mod mutant;
mod network;
mod observer;
mod plan;
mod pool;
mod process;
mod raft;
mod scenario;
mod scratch;
mod sdk;
mod seeds;
mod shrink;
mod shuffle;
mod stage;
mod store;
mod storm;
mod switches;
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
