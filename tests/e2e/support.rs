//! Fixtures that the tests share.

pub mod address;
pub mod clock;
pub mod cluster;
pub mod function;
pub mod history;
pub mod program;
pub mod sample;
pub mod wire;
pub mod workload;
