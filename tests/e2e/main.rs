//! Tests of the product from outside: real processes of the program on loopback, killed and started again.
//!
//! They are one test binary, so that it links once. At most two tests run nodes at a time (`support::cluster::Cluster`): they
//! mostly wait, but more clusters on a machine with two cores would test its scheduler.
//!
//! `cargo test` runs a few for each feature. The others are marked `#[ignore = "slow"]`, and `.ci/long suites` runs them. So does
//! `cargo test --test e2e -- --ignored`. Mark a test so if it takes long, needs Linux, or waits for a timer of the
//! product.
//!
//! - Tests wait for conditions ([`support::cluster::until`]), never for a fixed time, and assert nothing about elapsed
//!   time. To show that something does not happen, they wait for a later event.
//! - An election may happen at any time. The fixture's clients retry through it; what holds only under one leader is
//!   asserted only if [`support::cluster::Cluster::terms`] have not changed.
//! - A test that needs a record before it is trimmed advances the nodes' time itself ([`support::clock::Clock`]).
//! - Every address is one that the test listens on or has reserved ([`support::address::reserve`]).
//! - Tests print what they measure: `cargo test --test e2e -- --nocapture`.
//! - `WATERTABLE_ROUNDS=20 cargo test --test e2e failover -- --ignored --nocapture` kills nodes more often than the
//!   default of 4 times.
//! - `WATERTABLE_SEED=7 WATERTABLE_ROUNDS=100 cargo test --test e2e random -- --ignored --nocapture` runs other random
//!   operations, for longer.
//! - When a test fails, it prints the ends of its nodes' logs.

mod api;
mod backlogs;
mod bundles;
mod commands;
mod connections;
mod consumer_returns;
mod consumers;
mod corpus;
mod default_reads;
mod demo;
mod discard;
mod disk;
mod docs;
mod dynamodb;
mod erasure;
mod escapes;
mod expiry;
mod failover;
mod files;
mod growth;
mod hardening;
mod indexes;
mod item_refusals;
mod items;
mod json;
mod legacy;
mod links;
mod master_keys;
mod membership;
mod moves;
mod pages;
mod probes;
mod proxy;
mod random;
mod recovery;
mod refusals;
mod released;
mod repeats;
mod rest;
mod restart;
mod resuming;
mod retention;
mod safety;
mod splits;
mod stream;
mod support;
mod transactions;
mod trigger_changes;
mod trigger_kills;
mod trigger_targets;
mod triggers;
mod two_clusters;
