//! The commands: what people at a terminal and scripts can do.
//!
//! All commands except `serve`, `demo`, `proxy` and `recover` work through `client`, so anyone could write them: they know
//! nothing that the API does not offer. Each file has one command group, with its arguments and its code.
//!
//! Deliberately absent: configuration files for the client. Only commands that destroy much ask first, unless `--yes` is
//! given: `table delete` and `stream discard`.
//!
//! Decision: items are plain JSON by default, because that is what people have and can read. It cannot express
//! everything DynamoDB has (binary, sets), so commands for items also have `--dynamodb-json`.

/// Takes the place of the standard macro in all commands, so that none can forget to escape what it says.
macro_rules! eprintln {
    ($($text:tt)*) => {
        std::eprintln!("{}", watertable_terminal::escape::escape(&format!($($text)*)))
    };
}

mod access_key;
mod apply;
mod backup;
mod cluster;
mod consumer;
mod delivery;
mod demo;
mod dev;
mod export;
mod filters;
mod flags;
mod follow;
mod hints;
mod index;
mod item;
mod load;
mod node;
mod pages;
mod placeholders;
mod program;
mod restore;
mod retention;
mod sdk;
mod search;
mod sink;
mod spelling;
mod sql;
mod stream;
mod table;
mod tail;
mod ticker;
mod transact;
mod trigger;
mod undo;
mod verify;
mod version;

pub use program::main;

use watertable_terminal::{Error, Global, Output, error, escape, global, json, key, output, time, view};
