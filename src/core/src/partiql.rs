//! PartiQL, DynamoDB's variant of SQL: statements are parsed here, and become the expressions that all operations use.
//!
//! - `lexer` makes tokens, and divides a script into statements; `parser` and `values` make a [`Statement`] of them. Literals and parameters are attribute values already.
//! - `text` writes conditions and updates as DynamoDB's expressions with placeholders, so that they are checked and
//!   evaluated like all others.
//! - `plan` finds the queries that a `SELECT` stands for, by the conditions on keys (`keys`).
//!
//! Errors are DynamoDB's texts; most name what was expected.
//!
//! Deliberately absent: a planner that knows the data. A condition always stands for the same queries.
//!
//! Source: Amazon DynamoDB Developer Guide, "PartiQL - a SQL-compatible query language for Amazon DynamoDB".

mod ast;
mod keys;
mod lexer;
mod parser;
mod plan;
mod span;
mod text;
mod values;

pub use ast::{Change, Condition, Operand, Path, Returning, Select, Source, Statement, Step};
pub use keys::{check_key, is_equality, parts};
pub use lexer::{is_unfinished, statements};
pub use parser::parse;
pub use plan::plan;
pub use plan::{Branch, Plan};
pub use text::Text;

#[cfg(test)]
mod parser_test;
