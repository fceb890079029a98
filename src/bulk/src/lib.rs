//! The commands that work through many items or records: `load`, `export`, `verify`, `stream tail`, `consumer`, `item scan`,
//! `item query`, and the statements of `sql`.

#![cfg_attr(not(test), warn(unreachable_pub))]

#[macro_use(eprintln)]
extern crate watertable_terminal;

pub mod consumer;
pub mod export;
pub mod load;
pub mod pages;
pub mod search;
pub mod statements;
pub mod stream;
pub mod tail;
pub mod verify;

use watertable_terminal::{
    Error, Global, Output, escape, filters, flags, global, json, key, output, placeholders, shape, ticker,
    time, view,
};
