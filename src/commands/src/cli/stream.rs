//! `stream`: turns streams on and off, and shows them. Following them is in `tail`.

use serde_json::{Value, json};
pub(super) use watertable_bulk::stream::arn;
use watertable_client::{Client, Shard, Stream, StreamName, StreamStatus, StreamViewType};
use watertable_core::model::TableName;
use watertable_core::stream::{ShardId, StreamArn};
use watertable_terminal::{backlog::Backlog, consent::require_consent};

use super::{
    Error, Global,
    global::PATIENCE,
    key,
    output::{Output, print_json, print_line, print_lines, print_pairs, print_table},
    retention,
    table::show,
    tail, time,
    view::{parse_view, short_name, view_name},
};

/// The commands.
#[derive(Debug, clap::Subcommand)]
pub(super) enum Command {
    /// Turn the stream of a table on and wait until it is on.
    #[command(after_help = "Example:\n  watertable stream enable airports --view NEW_AND_OLD_IMAGES")]
    Enable {
        /// The name of the table.
        table: TableName,
        /// Content of the records: KEYS_ONLY, NEW_IMAGE, OLD_IMAGE or NEW_AND_OLD_IMAGES.
        #[arg(long, value_parser = parse_view, default_value = "NEW_AND_OLD_IMAGES")]
        view: StreamViewType,
    },
    /// Turn the stream of a table off.
    ///
    /// Later changes are not recorded, so triggers and consumers never get them, and `undo` cannot be used. The table's
    /// items are kept, and existing records stay readable until their retention ends. `stream enable` starts a new stream
    /// with a new ARN, which lacks the changes made while the stream was off. The command asks if the table has a trigger or
    /// a consumer.
    #[command(after_help = "Example:\n  watertable stream disable airports")]
    Disable {
        /// The name of the table.
        table: TableName,
        /// Do not ask, even if the table has triggers or consumers.
        #[arg(long)]
        yes: bool,
    },
    /// Change how long the records of a table are kept.
    ///
    /// A shorter retention permanently deletes (trims) the records that are older. In that case the command first shows
    /// their time range and the consumers and triggers that have not read them, and asks for confirmation. The table's
    /// items are kept. Raising the retention again does not bring trimmed records back.
    #[command(after_help = "Examples:
  watertable stream retention airports 7d
  watertable stream retention airports 1h --dry-run")]
    Retention(retention::Arguments),
    /// Have the records of a table say who made each change, or no longer.
    ///
    /// A record then has the name of the access key, and the W3C `traceparent` header of the request if there was one.
    /// Filters can match on both. Records of earlier changes stay as they are.
    #[command(after_help = "Example:\n  watertable stream writers users on")]
    Writers {
        /// The name of the table.
        table: TableName,
        /// Whether later records name their writers.
        #[arg(value_parser = ["on", "off"])]
        state: String,
    },
    /// Describe the newest stream of a table and its shards.
    #[command(after_help = "Example:\n  watertable stream describe airports")]
    Describe {
        /// The name of the table, or the ARN of a stream.
        table: String,
    },
    /// List streams, including those that are off but still readable.
    #[command(after_help = "Example:\n  watertable stream list airports")]
    List {
        /// List only the streams of this table.
        table: Option<TableName>,
    },
    /// Permanently delete the records of streams that are off, before their retention ends.
    ///
    /// This includes the streams of a deleted table. Triggers, consumers and other readers never get the records that they
    /// have not read yet. The table's items, its backups and a stream that is on are kept. This cannot be undone, so the
    /// command lists the streams and asks for confirmation.
    #[command(after_help = "Example:\n  watertable stream discard airports --yes")]
    Discard {
        /// The name of the table, or the ARN of one stream.
        table: String,
        /// Do not ask for confirmation.
        #[arg(long)]
        yes: bool,
    },
    /// Print the changes of a table as they happen, or search those of a range of time; one record per line.
    #[command(
        after_help = "Examples:\n  watertable stream tail airports --from trim-horizon --until-idle --output json\n  \
        watertable stream tail airports --from 1h --to 30m --key '{\"iata\": \"TXL\"}'"
    )]
    Tail(tail::Arguments),
}

pub(super) async fn run(global: &Global, command: Command) -> Result<(), Error> {
    let client = global.client()?;
    match command {
        Command::Enable { table, view } => {
            client.update_stream(&table, Some(view)).await?;
            show(global.output, &client.wait_active(&table, PATIENCE).await?)
        }
        Command::Disable { table, yes } => {
            if !yes {
                guard_readers(&client, &table).await?;
            }
            client.update_stream(&table, None).await?;
            show(global.output, &client.wait_active(&table, PATIENCE).await?)
        }
        Command::Describe { table } => {
            describe(global, &client.describe_stream(&arn(&client, &table).await?).await?)
        }
        Command::Retention(arguments) => retention::run(global, &client, arguments).await,
        Command::Writers { table, state } => {
            show(global.output, &client.record_writers(&table, state == "on").await?)
        }
        Command::List { table } => list(global, &client, table).await,
        Command::Discard { table, yes } => discard(global, &client, &table, yes).await,
        Command::Tail(arguments) => {
            tail::run(global, &client, &arn(&client, &arguments.table).await?, arguments).await
        }
    }
}

async fn list(global: &Global, client: &Client, table: Option<TableName>) -> Result<(), Error> {
    let streams = client.list_streams(table.as_ref()).await?;
    if global.output == Output::Json {
        let stream = |name: &StreamName| {
            let (arn, table, label) = (&name.arn, name.table.as_str(), &name.label);
            json!({ "streamArn": arn, "tableName": table, "streamLabel": label })
        };
        return Ok(print_json(&streams.iter().map(stream).collect())?);
    }
    let rows = streams.into_iter().map(|stream| [stream.table.to_string(), stream.label, stream.arn]);
    Ok(print_table(["table", "label", "arn"], rows)?)
}

/// Requires consent if a trigger or a consumer would miss the changes that are made while the table's stream is off.
async fn guard_readers(client: &Client, table: &TableName) -> Result<(), Error> {
    let listed = tokio::try_join!(client.list_triggers(Some(table)), client.list_consumers(Some(table)));
    let readers = match listed {
        Ok((triggers, consumers)) => {
            let triggers = triggers.into_iter().filter(|trigger| !trigger.table_deleted);
            let triggers = triggers
                .map(|it| format!("trigger {}", if it.name.is_empty() { it.trigger_id } else { it.name }));
            let consumers = consumers.into_iter().map(|consumer| format!("consumer {}", consumer.name));
            triggers.chain(consumers).collect()
        }
        Err(error) if error.reason() == "AccessDeniedException" => {
            vec!["any that this key may not list".to_owned()]
        }
        Err(error) => return Err(error.into()),
    };
    if readers.is_empty() {
        return Ok(());
    }
    require_consent(&format!(
        "While the stream of table {table} is off, its changes never reach its readers: {}.",
        readers.join(", ")
    ))
}

async fn discard(global: &Global, client: &Client, table: &str, yes: bool) -> Result<(), Error> {
    let arns = if table.starts_with("arn:") { vec![table.to_owned()] } else { off(client, table).await? };
    let what = arns.join("\n");
    if !yes {
        let question = format!(
            "This deletes all records of these streams:\n\
             {what}\n\
             Triggers, consumers and other readers never get the records that they have not read yet.\n\
             {}The table's items and backups are kept. This cannot be undone.",
            backlogs_in(client, &arns).await
        );
        require_consent(&question)?;
    }
    for arn in &arns {
        client.discard_stream(arn).await?;
    }
    match global.output {
        Output::Json => Ok(print_json(&json!({ "streamArns": arns, "discarded": true }))?),
        Output::Table => Ok(print_lines(&format!(
            "{what}\nThe records are discarded. Their disk space is freed in a minute or two."
        ))?),
    }
}

/// A line for each trigger and consumer that has unread records in these streams of one table.
async fn backlogs_in(client: &Client, arns: &[String]) -> String {
    let streams: Vec<StreamArn> = arns.iter().filter_map(|arn| StreamArn::parse(arn)).collect();
    let Some(table) = streams.first().map(|stream| &stream.table) else { return String::new() };
    // Triggers and consumers show the stream's time in the ids of its shards.
    let is_discarded = |shard_id: &str| {
        ShardId::parse(shard_id)
            .is_some_and(|id| streams.iter().any(|stream| stream.stream_ms == id.created_ms))
    };
    let listed = async {
        let mut backlogs = Vec::new();
        for trigger in client.list_triggers(Some(table)).await? {
            let trigger = client.trigger_with_counts(&trigger.trigger_id).await?;
            backlogs.push(Backlog::of_trigger_in(&trigger, |shard| is_discarded(&shard.shard_id)));
        }
        // The table may be deleted, and its consumers are then only in the list of all.
        for consumer in
            client.list_consumers_with_counts(None).await?.iter().filter(|it| it.table_name == table.as_str())
        {
            backlogs.push(Backlog::of_consumer_in(consumer, |shard| is_discarded(&shard.shard_id)));
        }
        Ok::<_, watertable_client::Error>(backlogs)
    };
    match listed.await {
        Ok(backlogs) => backlogs
            .iter()
            .filter(|backlog| !backlog.is_empty())
            .map(|backlog| format!("{backlog}\n"))
            .collect(),
        Err(error) => format!("Their unread records could not be counted: {error}\n"),
    }
}

/// The ARNs of a table's streams that are off.
async fn off(client: &Client, table: &str) -> Result<Vec<String>, Error> {
    let name = TableName::parse(table).map_err(|error| Error::Invalid(error.to_string()))?;
    let mut arns = Vec::new();
    for stream in client.list_streams(Some(&name)).await? {
        let status = client.describe_stream(&stream.arn).await?.status;
        if !matches!(status, StreamStatus::Enabling | StreamStatus::Enabled) {
            arns.push(stream.arn);
        }
    }
    if arns.is_empty() {
        return Err(Error::Negative(format!(
            "table {table} has no stream that is off and has records; `stream disable` turns a stream off"
        )));
    }
    Ok(arns)
}

fn describe(global: &Global, stream: &Stream) -> Result<(), Error> {
    let status = short_name("STREAM_STATUS_", stream.status.as_str_name());
    if global.output == Output::Json {
        return Ok(print_json(&json!({
            "streamArn": stream.arn,
            "streamLabel": stream.label,
            "status": status,
            "viewType": view_name(stream.view_type),
            "created": time::format_rfc3339(stream.created_ms),
            "tableName": stream.table.as_str(),
            "shards": stream.shards.iter().map(shard_json).collect::<Vec<_>>(),
        }))?);
    }
    print_pairs(&[
        ("stream", stream.arn.clone()),
        ("table", stream.table.to_string()),
        ("key", key::format(&stream.key)),
        ("status", status.to_owned()),
        ("shows", view_name(stream.view_type).to_owned()),
        ("created", time::format_rfc3339(stream.created_ms)),
    ])?;
    print_line("")?;
    let row = |shard: &Shard| {
        let optional = |text: Option<String>| text.unwrap_or_else(|| "-".into());
        let ending = shard.ending.as_ref().map(ToString::to_string);
        [shard.id.clone(), shard.starting.to_string(), optional(ending), optional(shard.parent.clone())]
    };
    Ok(print_table(["shard", "from", "to", "parent"], stream.shards.iter().map(row))?)
}

fn shard_json(shard: &Shard) -> Value {
    json!({
        "shardId": shard.id,
        "startingSequenceNumber": shard.starting.as_str(),
        "endingSequenceNumber": shard.ending.as_ref().map(|number| number.as_str()),
        "parentShardId": shard.parent,
    })
}
