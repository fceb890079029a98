//! The options of a new table, which `table create` and `load` share.
//!
//! An index is one text, for example `by-customer=customer:S,created:N`: its name, its partition key and its sort key. After
//! a slash come the only attributes that it contains besides the keys: `by-customer=customer:S/total,status`.

use std::{collections::BTreeSet, time::Duration};

use watertable_client::{Index, IndexKind, NewTable, StreamViewType, VectorIndex};
use watertable_core::model::{AttributeName, KeyAttribute, KeySchema, Projected, TableName};

use super::{key, time, vector_index, view::parse_view};

/// The options of a new table, besides its name and key.
#[derive(Debug, clap::Args)]
pub struct Shape {
    /// Create a global index: name, partition key and, if wanted, sort key; repeatable.
    ///
    /// For example by-customer=customer:S,created:N. It contains whole items, or, after a slash, only the keys and these
    /// attributes: by-customer=customer:S/total,status. With nothing after the slash, it contains only the keys. A key of
    /// several attributes is written region:S+city:S.
    #[arg(long = "index", value_parser = parse_global, value_name = "NAME=KEY[,SORT][/ATTRIBUTES]")]
    indexes: Vec<Index>,
    /// Create a local index: name and sort key; repeatable.
    ///
    /// It orders the items that have the same partition key by another attribute: by-price=price:N.
    #[arg(long = "local-index", value_parser = parse_local, value_name = "NAME=SORT[/ATTRIBUTES]")]
    local_indexes: Vec<Index>,
    /// Number of partitions to begin with [default: set by the cluster].
    #[arg(long, value_parser = clap::value_parser!(u32).range(1..))]
    pub partitions: Option<u32>,
    /// Turn on a stream with KEYS_ONLY, NEW_IMAGE, OLD_IMAGE or NEW_AND_OLD_IMAGES.
    #[arg(long, value_parser = parse_view, value_name = "VIEW")]
    pub stream: Option<StreamViewType>,
    /// How long to keep stream records, 1s to 35d; more than 24h are served from the archive.
    #[arg(long, value_parser = time::parse_duration, default_value = "24h", value_name = "DURATION")]
    pub retention: Duration,
    /// Create a vector index: name, vector attribute and dimensions; repeatable.
    ///
    /// For example by-text=embedding:768. The function is cosine (default), euclidean or dot-product. For an index with
    /// filters, use `table index add-vector`.
    #[arg(long = "vector-index", value_parser = vector_index::parse, value_name = vector_index::VALUE_NAME)]
    pub vector_indexes: Vec<VectorIndex>,
}

impl Shape {
    /// The table to create, with this name and key.
    pub fn table(&self, name: TableName, key: KeySchema) -> NewTable {
        let retention_ms = self.retention.as_millis() as u64;
        let indexes = [&self.local_indexes[..], &self.indexes].concat();
        let partitions = self.partitions.unwrap_or(0); // the cluster's default
        NewTable { name, key, indexes, stream: self.stream, partitions, retention_ms }
    }
}

/// Parses a global index.
pub fn parse_global(text: &str) -> Result<Index, String> {
    let (name, mut key, projected) = parse(text)?;
    let (partition, sort) = match key.len() {
        1 => (key.remove(0), Vec::new()),
        2 => (key.remove(0), key.remove(0)),
        _ => return Err(format!("{text}: an index has a partition key and at most one sort key")),
    };
    Ok(Index { name, kind: IndexKind::Global, partition, sort, projected })
}

/// Parses a local index.
pub fn parse_local(text: &str) -> Result<Index, String> {
    let (name, mut key, projected) = parse(text)?;
    if key.len() != 1 {
        return Err(format!(
            "{text}: say only the sort key of a local index; its partition key is that of the table"
        ));
    }
    Ok(Index { name, kind: IndexKind::Local, partition: Vec::new(), sort: key.remove(0), projected })
}

/// The name of an index, the parts of its key, and what it contains.
type Parsed = (TableName, Vec<Vec<KeyAttribute>>, Projected);

fn parse(text: &str) -> Result<Parsed, String> {
    let wrong = || format!("{text} is not an index; say for example by-customer=customer:S,created:N");
    let (name, mut rest) = text.split_once('=').ok_or_else(wrong)?;
    let name = TableName::parse(name)
        .map_err(|_| format!("{name}: the name of an index has 3 to 255 characters of a-z A-Z 0-9 _ . -"))?;
    let mut key = vec![Vec::new()];
    loop {
        // An attribute ends with its type, so its name may contain any of these characters.
        let is_end = |at: &usize| {
            let bytes = rest.as_bytes();
            matches!(bytes[..*at], [.., b':', b'S' | b'N' | b'B']) && matches!(bytes[*at], b',' | b'+' | b'/')
        };
        let end = rest.char_indices().map(|(at, _)| at).find(is_end).unwrap_or(rest.len());
        key.last_mut().ok_or_else(wrong)?.push(key::parse_attribute(&rest[..end])?);
        let Some(next) = rest[end..].chars().next() else { return Ok((name, key, Projected::All)) };
        rest = &rest[end + 1..];
        match next {
            '+' => {}
            ',' => key.push(Vec::new()),
            _ if rest.is_empty() => return Ok((name, key, Projected::KeysOnly)),
            _ => {
                let names = rest.split(',').map(AttributeName::parse).collect::<Result<BTreeSet<_>, _>>();
                return Ok((name, key, Projected::Include(names.map_err(|error| error.to_string())?)));
            }
        }
    }
}
