//! Secondary indexes as people write and read them, and the arguments of `table index`.

use std::time::Duration;

use serde_json::{Value, json};
use watertable_client::{Client, Index, IndexStatus, Kind, TableIndex};
use watertable_core::model::{AttributeName, KeyAttribute, Projected, TableName};

use super::{
    Error, key,
    output::{Output, print_table, progress},
    shape::parse_global,
    vectors,
    view::short_name,
};

/// How often to show how much of a table is copied into a new index.
const SHOW_EVERY: Duration = Duration::from_millis(500);

/// The commands.
#[derive(Debug, clap::Subcommand)]
pub(super) enum Command {
    /// Add a global index to a table and wait until it can be read.
    ///
    /// The items that are in the table already are copied first. If the command is interrupted, the cluster continues.
    #[command(
        after_help = "Examples:\n  watertable table index add orders by-customer=customer:S,created:N\n  watertable \
        table index add orders by-status=status:S/total,customer"
    )]
    Add {
        /// The name of the table.
        table: TableName,
        /// Name, partition key and sort key of the index, as with `table create --index`.
        #[arg(value_parser = parse_global, value_name = "NAME=KEY[,SORT][/ATTRIBUTES]")]
        index: Index,
    },
    /// Add a vector index to a table and wait until it can be searched.
    ///
    /// The items that are in the table already are indexed first. If the command is interrupted, the cluster continues.
    #[command(after_help = "Examples:
  watertable table index add-vector docs by-text=embedding:768
  watertable table index add-vector docs by-text=embedding:768:euclidean --partition-key tenant:S --filter year:N")]
    AddVector(vectors::Add),
    /// Delete a global index or a vector index, without asking for confirmation.
    ///
    /// Queries and scans of the index fail from then on. The table's items are kept. To get the index back, add it again
    /// with `table index add`, which rebuilds it from the items.
    #[command(after_help = "Example:\n  watertable table index delete orders by-customer")]
    Delete {
        /// The name of the table.
        table: TableName,
        /// The name of the index.
        index: TableName,
    },
}

/// Waits until an index can be read, however long that takes, and shows how far it is.
pub(super) async fn wait(
    output: Output,
    client: &Client,
    table: &TableName,
    index: &TableName,
) -> Result<(), Error> {
    let bar = progress(output, 100, "copying items {bar:30} {pos} % {elapsed}");
    loop {
        match client.wait_index(table, index, SHOW_EVERY).await {
            Ok(_) => break,
            Err(error) if error.kind() == Kind::Unavailable => {}
            Err(error) => return Err(error.into()),
        }
        // The progress is only shown, so an error does not matter.
        if let Ok(measured) = client.measure_table(table).await {
            let of_index = measured.index(index).and_then(|known| known.copied_percent);
            let of_vector_index = measured.vector_index(index).and_then(|known| known.copied_percent);
            bar.set_position(of_index.or(of_vector_index).unwrap_or(0).into());
        }
    }
    bar.finish_and_clear();
    Ok(())
}

/// Formats the key of an index, as `parse_global` reads it.
fn key_text(index: &Index) -> String {
    let part = |keys: &[KeyAttribute]| keys.iter().map(key::format_attribute).collect::<Vec<_>>().join("+");
    let parts = [part(&index.partition), part(&index.sort)];
    let parts: Vec<&str> = parts.iter().map(String::as_str).filter(|part| !part.is_empty()).collect();
    parts.join(",")
}

fn kind_name(index: &Index) -> &'static str {
    short_name("INDEX_KIND_", index.kind.as_str_name())
}

pub(super) fn status_name(status: IndexStatus) -> &'static str {
    short_name("INDEX_STATUS_", status.as_str_name())
}

pub(super) fn status_text(status: IndexStatus, copied_percent: Option<u32>) -> String {
    match copied_percent {
        Some(percent) if status == IndexStatus::Creating => {
            format!("{}, {percent} % copied", status_name(status))
        }
        _ => status_name(status).to_owned(),
    }
}

pub(super) fn contents_text(projected: &Projected) -> String {
    match projected {
        Projected::All => "whole items".to_owned(),
        Projected::KeysOnly => "keys".to_owned(),
        Projected::Include(names) => {
            names.iter().fold("keys".to_owned(), |text, name| format!("{text}, {name}"))
        }
    }
}

/// The type of a projection, and the attributes that it includes.
pub(super) fn projection_json(projected: &Projected) -> (&'static str, Option<Vec<&str>>) {
    match projected {
        Projected::All => ("ALL", None),
        Projected::KeysOnly => ("KEYS_ONLY", None),
        Projected::Include(names) => ("INCLUDE", Some(names.iter().map(AttributeName::as_str).collect())),
    }
}

/// Prints the indexes of a table.
pub(super) fn show(indexes: &[TableIndex]) -> Result<(), Error> {
    let number = |number: Option<u64>| number.map_or("-".to_owned(), |number| number.to_string());
    let row = |known: &TableIndex| {
        [
            known.index.name.to_string(),
            kind_name(&known.index).to_lowercase(),
            key_text(&known.index),
            contents_text(&known.index.projected),
            status_text(known.status, known.copied_percent),
            number(known.items),
            number(known.bytes),
        ]
    };
    let heading = ["index", "kind", "key", "contains", "status", "entries", "bytes"];
    Ok(print_table(heading, indexes.iter().map(row))?)
}

/// A key attribute as JSON.
pub(super) fn attribute_json(attribute: &KeyAttribute) -> Value {
    json!({ "name": attribute.name.as_str(), "type": attribute.kind.type_name() })
}

/// An index as JSON.
pub(super) fn to_json(known: &TableIndex) -> Value {
    let keys = |keys: &[KeyAttribute]| keys.iter().map(attribute_json).collect::<Vec<_>>();
    let (projection, attributes) = projection_json(&known.index.projected);
    json!({
        "indexName": known.index.name.as_str(),
        "kind": kind_name(&known.index),
        "key": keys(&known.index.partition),
        "sort": keys(&known.index.sort),
        "projection": projection,
        "attributes": attributes,
        "status": status_name(known.status),
        "copiedPercent": known.copied_percent,
        "entries": known.items,
        "bytes": known.bytes,
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cli::shape::parse_local;

    #[test]
    fn indexes_are_read_as_they_are_written() {
        for (text, key, projected) in [
            ("by-customer=customer:S", "customer:S", Projected::All),
            ("by-customer=customer:S,created:N", "customer:S,created:N", Projected::All),
            ("by.place=region:S+city:S,at:N+id:B/", "region:S+city:S,at:N+id:B", Projected::KeysOnly),
            ("odd=a,b/c:x+:S,=:N", "a,b/c:x+:S,=:N", Projected::All),
        ] {
            let index = parse_global(text).expect(text);
            assert_eq!((key_text(&index).as_str(), &index.projected), (key, &projected), "{text}");
        }
        let index = parse_global("by-status=status:S/total,customer").expect("a good index");
        let names = ["customer", "total"].map(|name| AttributeName::parse(name).expect("a name"));
        assert_eq!(index.projected, Projected::Include(names.into()));
        let local = parse_local("by-created=created:N").expect("a good index");
        assert_eq!((local.partition.len(), key_text(&local).as_str()), (0, "created:N"));
        for bad in
            ["", "customer:S", "by=customer:S", "by-x=", "by-x=customer", "by-x=a:S,", "by-x=a:S,b:S,c:S"]
        {
            assert!(parse_global(bad).is_err(), "{bad}");
        }
        assert!(parse_local("by-created=customer:S,created:N").is_err());
    }
}
