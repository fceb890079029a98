//! The commands of the program, and what they need.

#![cfg_attr(not(test), warn(unreachable_pub))]

#[macro_use(eprintln)]
extern crate watertable_terminal;

pub mod cli;
pub mod config;
