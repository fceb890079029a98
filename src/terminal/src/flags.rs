//! Flags that several commands for items share.

use std::{io, path::Path};

use serde_json::json;
use watertable_client::{ConsumedCapacity, ReturnConsumedCapacity};

use super::{eprintln, json::Form};

/// The form of items in JSON.
#[derive(Clone, Copy, Debug, clap::Args)]
pub struct FormFlag {
    /// Read and print items in DynamoDB's JSON, with types: {"iata": {"S": "TXL"}}.
    #[arg(long)]
    dynamodb_json: bool,
}

impl FormFlag {
    /// The form that the flag selects.
    pub fn form(self) -> Form {
        Form::of(self.dynamodb_json)
    }
}

/// Whether to count capacity.
#[derive(Clone, Copy, Debug, clap::Args)]
pub struct CapacityFlag {
    /// Report the consumed capacity, in DynamoDB's units.
    ///
    /// It is printed on standard error, or with `--output json` as part of the JSON.
    #[arg(long)]
    capacity: bool,
}

impl CapacityFlag {
    /// The capacity that a request asks the node to report.
    pub fn asked(self) -> ReturnConsumedCapacity {
        if self.capacity { ReturnConsumedCapacity::Total } else { ReturnConsumedCapacity::Unspecified }
    }
}

/// The consumed capacity as JSON.
pub fn capacity_json(capacity: &ConsumedCapacity) -> serde_json::Value {
    json!({ "tableName": capacity.table_name, "capacityUnits": capacity.capacity_units })
}

/// Prints the consumed capacity on standard error.
pub fn tell_capacity(capacity: &ConsumedCapacity) {
    eprintln!("capacity units of table {}: {}", capacity.table_name, capacity.capacity_units);
}

/// Reads a file that a person has saved.
pub fn read_text(path: &Path) -> io::Result<String> {
    let text = String::from_utf8(std::fs::read(path)?).map_err(|_| io::Error::other("save it as UTF-8"))?;
    Ok(text.trim_start_matches('\u{feff}').to_owned())
}

/// Shows `--table` in the help of a command whose first argument is a table. The flag's value becomes that argument before the
/// arguments are parsed.
#[derive(Debug, clap::Args)]
pub struct TableFlag {
    /// The table, in place of the first argument.
    #[arg(long = "table", id = "table_flag", value_name = "TABLE", conflicts_with = "table")]
    _name: Option<String>,
}
