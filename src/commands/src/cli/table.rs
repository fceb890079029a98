//! `table`: creates, lists, describes and deletes tables.

use std::time::Duration;

use serde_json::{Value, json};
use watertable_client::{Client, Kind, Partition, Table};
use watertable_core::model::{AttributeName, KeyAttribute, KeySchema, TableName};
use watertable_terminal::consent::{require_consent, require_consent_unless};

use super::{
    Error, Global, expiry, failure_tables,
    global::PATIENCE,
    index::{self, attribute_json},
    key,
    output::{Output, print_json, print_line, print_pairs, print_table, progress},
    shape::Shape,
    time, vectors,
    view::{short_name, view_name},
};

/// How often `split` looks at the table, and when it says why that may take long.
const SPLIT_POLL_INTERVAL: Duration = Duration::from_millis(50);
const SPLIT_HINT_DELAY: Duration = Duration::from_secs(10);

/// The commands.
#[derive(Debug, clap::Subcommand)]
pub(super) enum Command {
    /// Create a table and wait until it is ready.
    #[command(
        after_help = "Examples:\n  watertable table create airports --key iata:S --stream NEW_AND_OLD_IMAGES\n  \
        watertable table create orders --key id:S --index by-customer=customer:S,created:N"
    )]
    Create(Create),
    /// List the names of all tables.
    #[command(after_help = "Example:\n  watertable table list")]
    List,
    /// Describe a table, its indexes and its partitions.
    #[command(after_help = "Example:\n  watertable table describe airports")]
    Describe {
        /// The name of the table.
        table: TableName,
    },
    /// Add and delete the indexes of a table.
    #[command(subcommand, after_help = "Example:\n  watertable table index add orders by-day=day:S")]
    Index(index::Command),
    /// Turn time to live on or off: items are deleted at the expiry time in one of their attributes.
    ///
    /// An item is deleted within seconds of its expiry time. This includes existing items whose time has already passed,
    /// unless that was more than five years ago. Items without the attribute are kept. Turning time to live off does not
    /// bring deleted items back. The command reads a sample of the items, and asks if some would expire at once.
    #[command(
        after_help = "Examples:\n  watertable table ttl sessions expires\n  watertable table ttl sessions --off"
    )]
    Ttl {
        /// The name of the table.
        table: TableName,
        /// The attribute that holds the expiry time, as a number of seconds since 1970.
        #[arg(required_unless_present = "off")]
        attribute: Option<AttributeName>,
        /// Turn time to live off, so that items no longer expire.
        #[arg(long, conflicts_with = "attribute")]
        off: bool,
        /// Do not ask, even if existing items expire at once.
        #[arg(long)]
        yes: bool,
    },
    /// Turn local reads on or off: any replica serves the reads that do not ask for strong consistency.
    ///
    /// By default the leaders serve all reads, so every read sees every acknowledged write. Local reads save one hop, and also
    /// work without a majority. But they can miss the latest writes, and a node that is cut off serves old items for as long as
    /// that lasts. The setting also holds for the table's indexes and vector searches.
    #[command(
        after_help = "Examples:\n  watertable table local-reads airports on\n  watertable table local-reads airports off"
    )]
    LocalReads {
        /// The name of the table.
        table: TableName,
        /// Whether the table has local reads.
        #[arg(value_parser = ["on", "off"])]
        state: String,
    },
    /// Split the partitions of a table and of its global indexes while they are used, and wait until that is done.
    ///
    /// No item is copied. The stream's shards end, and their children continue. Partitions are never merged.
    #[command(after_help = "Examples:
  watertable table split orders                    halves every partition
  watertable table split orders --partitions 16")]
    Split {
        /// The name of the table.
        table: TableName,
        /// How many partitions it is to have [default: twice as many as it has].
        #[arg(long, value_parser = clap::value_parser!(u32).range(1..), value_name = "COUNT")]
        partitions: Option<u32>,
    },
    /// Delete a table with all its items and indexes, and wait until it is gone.
    ///
    /// The table's backups are kept, and its stream records stay readable until their retention ends. The deletion cannot
    /// be undone. `watertable restore` can bring the items back only if the table has a backup or point-in-time recovery.
    #[command(after_help = "Example:\n  watertable table delete airports")]
    Delete {
        /// The name of the table.
        table: TableName,
        /// Do not ask for confirmation.
        #[arg(long, short)]
        yes: bool,
    },
}

/// A table to be created.
#[derive(Debug, clap::Args)]
pub(super) struct Create {
    /// The name of the table: 3 to 255 characters of a-z A-Z 0-9 _ . -
    table: TableName,
    /// Partition key: name and type (S, N or B), for example iata:S.
    #[arg(long, value_parser = key::parse_attribute, value_name = "NAME:TYPE")]
    key: KeyAttribute,
    /// Sort key: name and type (S, N or B).
    #[arg(long, value_parser = key::parse_attribute, value_name = "NAME:TYPE")]
    sort: Option<KeyAttribute>,
    #[command(flatten)]
    shape: Shape,
}

pub(super) async fn run(global: &Global, command: Command) -> Result<(), Error> {
    let client = global.client()?;
    match command {
        Command::Create(create) => {
            let key = KeySchema { partition: create.key, sort: create.sort };
            let table = create.shape.table(create.table, key);
            client.create_table_with_vector_indexes(&table, &create.shape.vector_indexes).await?;
            client.wait_active(&table.name, PATIENCE).await?;
            show(global.output, &describe(&client, &table.name).await?)
        }
        Command::List => {
            let names = client.list_tables().await?;
            match global.output {
                Output::Json => Ok(print_json(&names.iter().map(TableName::as_str).collect())?),
                Output::Table => Ok(names.iter().try_for_each(|name| print_line(name.as_str()))?),
            }
        }
        Command::Describe { table } => show(global.output, &describe(&client, &table).await?),
        Command::Index(index::Command::Add { table, index }) => {
            client.create_index(&table, &index).await?;
            index::wait(global.output, &client, &table, &index.name).await?;
            show(global.output, &describe(&client, &table).await?)
        }
        Command::Index(index::Command::AddVector(add)) => {
            let index = add.index();
            client.create_vector_index(&add.table, &index).await?;
            index::wait(global.output, &client, &add.table, &index.name).await?;
            show(global.output, &describe(&client, &add.table).await?)
        }
        Command::Index(index::Command::Delete { table, index }) => {
            client.delete_index(&table, &index).await?;
            let document =
                json!({ "tableName": table.as_str(), "indexName": index.as_str(), "deleted": true });
            global.output.print(document, &format!("index {index} of table {table} is deleted"))
        }
        Command::Ttl { table, attribute, off: _, yes } => {
            if let Some(attribute) = attribute.as_ref().filter(|_| !yes)
                && let Some(loss) = expiry::loss(&client, &table, attribute).await?
            {
                require_consent(&loss)?;
            }
            show(global.output, &client.update_time_to_live(&table, attribute.as_ref()).await?)
        }
        Command::LocalReads { table, state } => {
            show(global.output, &client.set_local_reads(&table, state == "on").await?)
        }
        Command::Split { table, partitions } => {
            let count = client.split_table(&table, partitions).await?;
            wait_for_splits(global.output, &client, &table, count).await?;
            show(global.output, &describe(&client, &table).await?)
        }
        Command::Delete { table, yes } => {
            // A misspelt name deserves its own error. A key may be allowed to delete what it may not describe.
            if let Some(error) =
                client.describe_table(&table).await.err().filter(|error| error.is_not_found())
            {
                return Err(error.into());
            }
            let losses =
                if yes { String::new() } else { failure_tables::losses_by_deletion(&client, &table).await };
            let question = format!(
                "This deletes table {table} with all its items and indexes.\n{losses}\
                 Its backups are kept, and its stream records stay readable until their retention ends.\n\
                 This cannot be undone. `watertable restore` can bring the items back only if the table has a backup \
                 or point-in-time recovery: check with `watertable backup list {table}`."
            );
            require_consent_unless(yes, &question)?;
            client.delete_table(&table).await?;
            client.wait_deleted(&table, PATIENCE).await?;
            let document = json!({ "tableName": table.as_str(), "deleted": true });
            global.output.print(document, &format!("table {table} is deleted"))
        }
    }
}

/// Waits until a table has `count` partitions and no split is under way.
async fn wait_for_splits(output: Output, client: &Client, name: &TableName, count: u32) -> Result<(), Error> {
    let bar = progress(output, count.into(), "splitting {bar:30} {pos} of {len} partitions {elapsed} {msg}");
    loop {
        match client.describe_table(name).await {
            Ok(table) if table.partitions.len() >= count as usize && table.splits_pending == 0 => break,
            Ok(table) => bar.set_position(table.partitions.len() as u64),
            Err(error) if error.kind() == Kind::Unavailable => {}
            Err(error) => return Err(error.into()),
        }
        if bar.elapsed() > SPLIT_HINT_DELAY {
            bar.set_message("(splits wait for moves, for index builds and for a majority)");
        }
        tokio::time::sleep(SPLIT_POLL_INTERVAL).await;
    }
    bar.finish_and_clear();
    Ok(())
}

/// Describes a table, with the sizes of its indexes.
async fn describe(client: &Client, name: &TableName) -> Result<Table, Error> {
    Ok(client.measure_table(name).await?)
}

/// Prints a table's description.
pub(super) fn show(output: Output, table: &Table) -> Result<(), Error> {
    if output == Output::Json {
        return Ok(print_json(&to_json(table))?);
    }
    let stream = table.stream.map_or("none", view_name).to_owned();
    let mut pairs = vec![
        ("table", table.name.to_string()),
        ("status", status(table).to_owned()),
        ("key", key::format(&table.key)),
        ("created", time::format_rfc3339(table.created_ms)),
        ("time to live", table.time_to_live.as_ref().map_or("off".to_owned(), ToString::to_string)),
        ("stream", stream),
    ];
    if let Some(arn) = &table.latest_stream_arn {
        pairs.push(("stream arn", arn.clone()));
        pairs.push(("retention", time::format_ms(table.retention_ms)));
        pairs.push(("unread kept", time::format_ms(table.backlog_ms.max(table.retention_ms))));
    }
    if table.records_writers {
        pairs.push(("writers", "recorded".to_owned()));
    }
    if table.has_local_reads {
        pairs.push(("local reads", "on: default reads may be stale".to_owned()));
    }
    print_pairs(&pairs)?;
    print_line("")?;
    if !table.indexes.is_empty() {
        index::show(&table.indexes)?;
        print_line("")?;
    }
    if !table.vector_indexes.is_empty() {
        vectors::show(&table.vector_indexes)?;
        print_line("")?;
    }
    let row = |partition: &Partition| {
        let replicas: Vec<String> = partition.replicas.iter().map(ToString::to_string).collect();
        [
            partition.group.to_string(),
            partition.range.to_string(),
            replicas.join(" "),
            partition.leader.map_or("-".into(), |leader| leader.to_string()),
            partition.leader_address.clone().unwrap_or_else(|| "-".into()),
        ]
    };
    Ok(print_table(["group", "hashes", "replicas", "leader", "address"], table.partitions.iter().map(row))?)
}

fn status(table: &Table) -> &'static str {
    short_name("TABLE_STATUS_", table.status.as_str_name())
}

fn to_json(table: &Table) -> Value {
    let partition = |partition: &Partition| {
        json!({
            "group": partition.group.0,
            "firstHash": format!("{:016x}", partition.range.first),
            "lastHash": format!("{:016x}", partition.range.last),
            "replicas": partition.replicas.iter().map(|node| node.0).collect::<Vec<_>>(),
            "leader": partition.leader.map(|node| node.0),
            "leaderAddress": partition.leader_address,
        })
    };
    json!({
        "tableName": table.name.as_str(),
        "tableId": table.id,
        "tableArn": table.arn,
        "status": status(table),
        "key": attribute_json(&table.key.partition),
        "sort": table.key.sort.as_ref().map(attribute_json),
        "indexes": table.indexes.iter().map(index::to_json).collect::<Vec<_>>(),
        "vectorIndexes": table.vector_indexes.iter().map(vectors::to_json).collect::<Vec<_>>(),
        "timeToLive": table.time_to_live.as_ref().map(AttributeName::as_str),
        "created": time::format_rfc3339(table.created_ms),
        "stream": table.stream.map(view_name),
        "latestStreamArn": table.latest_stream_arn,
        "latestStreamLabel": table.latest_stream_label,
        "retentionMs": table.retention_ms,
        "backlogMs": table.backlog_ms,
        "recordWriters": table.records_writers,
        "localReads": table.has_local_reads,
        "partitions": table.partitions.iter().map(partition).collect::<Vec<_>>(),
    })
}

#[cfg(test)]
mod tests {
    use watertable_client::StreamViewType;

    use super::*;
    use crate::cli::view::parse_view;

    #[test]
    fn view_types_by_name() {
        assert_eq!(parse_view("NEW_AND_OLD_IMAGES"), Ok(StreamViewType::NewAndOldImages));
        assert_eq!(parse_view("new-image"), Ok(StreamViewType::NewImage));
        assert_eq!(view_name(StreamViewType::KeysOnly), "KEYS_ONLY");
        for bad in ["", "UNSPECIFIED", "BOTH"] {
            assert!(parse_view(bad).is_err(), "{bad}");
        }
    }
}
