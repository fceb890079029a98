//! `watertable bench`: measures a running cluster as its clients see it, over gRPC or the DynamoDB protocol.
//!
//! Requests are encoded before the clock runs (`requests`). Many clients share one connection (`clients`). The report
//! includes the load of the machine (`report`), because a figure means nothing without it.

#![cfg_attr(not(test), warn(unreachable_pub))]

mod arguments;
mod clients;
mod commands;
mod dynamodb;
mod orders;
mod pacer;
mod report;
mod requests;
mod streams;
mod trigger;

pub use commands::{Command, run};
use watertable_terminal::{Error, Global, Output, global, json, key, output, time, view};
