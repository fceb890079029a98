//! The APIs of a node: gRPC, the DynamoDB protocol and the console, on one port.

pub mod console;
pub mod dynamodb;
pub mod grpc;
pub mod server;

pub use watertable_core::{access, catalog, delivery, expression, health, model, partiql, partition, stream};
pub use watertable_engine::{
    controller, encryption, feeds, guard, import, log, node, operations, raft, recovery, runtime, storage,
    telemetry, tls,
};
pub use watertable_wire::{client, rpc};
