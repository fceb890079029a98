//! The commands of the program, and what they need.
//!
//! The release build does not optimize this package, so no work for each item or request belongs here. Generic functions and
//! the bodies of `async fn` are compiled in the package that calls or awaits them. So a loop in another package (`bulk`,
//! `daemon`, `bench`, `follow`, `sink`, `archive`) starts with a function that is not generic, and that returns a boxed future.

#![cfg_attr(not(test), warn(unreachable_pub))]

#[macro_use(eprintln)]
extern crate watertable_terminal;

pub mod cli;
pub mod config;
