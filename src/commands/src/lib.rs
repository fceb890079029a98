//! The commands of the program, and what they need.

pub mod bench;
pub mod cli;
pub mod config;
pub mod terminal;
