//! The APIs of a node: gRPC, the DynamoDB protocol and the console, on one port.

pub mod console;
pub mod dynamodb;
pub mod grpc;
pub mod lambda;
pub mod server;
