//! Tests of the product from outside: real processes of the program on loopback, killed and started again.
//!
//! They are one test binary, so that it links once. At most two tests run nodes at a time (`cluster::Cluster`): they
//! mostly wait, but more clusters on a machine with two cores would test its scheduler.
//!
//! - Tests wait for conditions, with the deadline [`cluster::PATIENCE`], not for a fixed time.
//! - Tests print what they measure: `cargo test --test main -- --nocapture`.
//! - `WATERTABLE_ROUNDS=20 cargo test --test main failover -- --nocapture` kills nodes more often than the default of
//!   4 times.
//! - `WATERTABLE_SEED=7 WATERTABLE_RANDOM_SECONDS=600 cargo test --test main random -- --nocapture` runs other random
//!   operations, for longer than the default of 20 s.
//! - When a test fails, it prints the ends of its nodes' logs.

#[path = "main/api.rs"]
mod api;
#[path = "main/bundles.rs"]
mod bundles;
#[path = "main/cluster.rs"]
mod cluster;
#[path = "main/commands.rs"]
mod commands;
#[path = "main/connections.rs"]
mod connections;
#[path = "main/consumer_returns.rs"]
mod consumer_returns;
#[path = "main/consumers.rs"]
mod consumers;
#[path = "main/corpus.rs"]
mod corpus;
#[path = "main/discard.rs"]
mod discard;
#[path = "main/dynamodb.rs"]
mod dynamodb;
#[path = "main/expiry.rs"]
mod expiry;
#[path = "main/failover.rs"]
mod failover;
#[path = "main/formats.rs"]
mod formats;
#[path = "main/function.rs"]
mod function;
#[path = "main/growth.rs"]
mod growth;
#[path = "main/history.rs"]
mod history;
#[path = "main/indexes.rs"]
mod indexes;
#[path = "main/item_refusals.rs"]
mod item_refusals;
#[path = "main/items.rs"]
mod items;
#[path = "main/json.rs"]
mod json;
#[path = "main/legacy.rs"]
mod legacy;
#[path = "main/membership.rs"]
mod membership;
#[path = "main/pages.rs"]
mod pages;
#[path = "main/random.rs"]
mod random;
#[path = "main/refusals.rs"]
mod refusals;
#[path = "main/repeats.rs"]
mod repeats;
#[path = "main/rest.rs"]
mod rest;
#[path = "main/restart.rs"]
mod restart;
#[path = "main/retention.rs"]
mod retention;
#[path = "main/sample.rs"]
mod sample;
#[path = "main/stream.rs"]
mod stream;
#[path = "main/transactions.rs"]
mod transactions;
#[path = "main/trigger_changes.rs"]
mod trigger_changes;
#[path = "main/trigger_kills.rs"]
mod trigger_kills;
#[path = "main/trigger_targets.rs"]
mod trigger_targets;
#[path = "main/triggers.rs"]
mod triggers;
#[path = "main/wire.rs"]
mod wire;
#[path = "main/workload.rs"]
mod workload;
