//! Tests of the product from outside: real processes of the program on loopback, killed and started again.
//!
//! They are one test binary, so that it links once. At most two tests run nodes at a time (`support::cluster::Cluster`): they
//! mostly wait, but more clusters on a machine with two cores would test its scheduler.
//!
//! - Tests wait for conditions, with the deadline [`support::cluster::PATIENCE`], not for a fixed time.
//! - Tests print what they measure: `cargo test --test e2e -- --nocapture`.
//! - `WATERTABLE_ROUNDS=20 cargo test --test e2e failover -- --nocapture` kills nodes more often than the default of
//!   4 times.
//! - `WATERTABLE_SEED=7 WATERTABLE_RANDOM_SECONDS=600 cargo test --test e2e random -- --nocapture` runs other random
//!   operations, for longer than the default of 20 s.
//! - When a test fails, it prints the ends of its nodes' logs.

mod api;
mod bundles;
mod commands;
mod connections;
mod consumer_returns;
mod consumers;
mod corpus;
mod deprecated;
mod discard;
mod docs;
mod dynamodb;
mod expiry;
mod failover;
mod growth;
mod indexes;
mod item_refusals;
mod items;
mod json;
mod legacy;
mod membership;
mod pages;
mod random;
mod refusals;
mod released;
mod repeats;
mod rest;
mod restart;
mod retention;
mod stream;
mod support;
mod transactions;
mod trigger_changes;
mod trigger_kills;
mod trigger_targets;
mod triggers;
