//! The APIs of a node: gRPC, the DynamoDB protocol, Lambda's event source mappings and the console, on one port.

#![cfg_attr(not(test), warn(unreachable_pub))]

mod aws;
pub mod console;
mod dynamodb;
mod grpc;
mod lambda;
pub mod server;
