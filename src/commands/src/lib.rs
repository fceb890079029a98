//! The commands of the program, and what they need.

#![cfg_attr(not(test), warn(unreachable_pub, clippy::too_many_lines))]

pub mod cli;
pub mod config;
