//! The commands of the program, and what they need.

#![cfg_attr(not(test), warn(clippy::too_many_lines))]

pub mod bench;
pub mod cli;
pub mod config;
pub mod terminal;
