//! The commands of the program, and what they need.

#![cfg_attr(not(test), warn(unreachable_pub, clippy::too_many_lines))]

mod bench;
pub mod cli;
pub mod config;
mod follower;
mod sdk;
mod template;
pub mod terminal;
