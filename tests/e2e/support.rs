//! Fixtures that the tests share.

pub mod cluster;
pub mod function;
pub mod history;
pub mod sample;
pub mod wire;
pub mod workload;
