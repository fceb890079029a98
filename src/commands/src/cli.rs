//! The commands: what people at a terminal and scripts can do.
//!
//! Each file has one command group, with its arguments and its code. Most commands use only the public APIs, so anyone could
//! write them: `apply` and `follow` speak AWS's protocols through `sdk`, and the others speak gRPC through `client`. The
//! exceptions run a node (`serve`, `demo`, `backup drill`, and the rehearsal of `apply`), forward connections (`proxy`), or
//! read a data directory or an archive directly (`recover`, `key --data`, `backup verify`).
//!
//! A step that cannot be undone needs consent (`watertable_terminal::consent`). `recover` and `undo` print their plan instead of a
//! question.
//!
//! Deliberately absent: configuration files for the client.
//!
//! Decision: items are plain JSON by default, because that is what people have and can read. It cannot express
//! everything DynamoDB has (binary, sets), so commands for items also have `--dynamodb-json`.

mod access_key;
mod apply;
mod backup;
mod cluster;
mod delivery;
mod demo;
mod dev;
mod events;
mod expiry;
mod failure_tables;
mod follow;
mod headings;
mod hints;
mod index;
mod item;
mod moment;
mod node;
mod program;
mod restore;
mod retention;
mod run;
mod sdk;
mod sink;
mod spelling;
mod sql;
mod stream;
mod table;
mod transact;
mod trigger;
mod undo;
mod vectors;
mod version;

pub use program::main;

use watertable_bulk::{consumer, export, load, pages, search, tail, verify};
use watertable_terminal::{
    Error, Global, Output, error, escape, filters, flags, global, json, key, output, placeholders, shape,
    ticker, time, view,
};
