//! The APIs of a node: gRPC, the DynamoDB protocol and the console, on one port.

#![cfg_attr(not(test), warn(clippy::too_many_lines))]

pub mod console;
pub mod dynamodb;
pub mod grpc;
pub mod lambda;
pub mod server;
