//! `consumer`: programs that share the records of a table's stream, with a position kept by the cluster.

use std::collections::BTreeMap;
use std::io::Write;
use std::time::Duration;

use futures::future::LocalBoxFuture;
use serde_json::{Value, json};
use tokio::time::Instant;
use watertable_client::{
    Client, Consumed, ConsumedBatch, Consumer, ConsumerPhase, ConsumerShard, ConsumerStart, OpenConsumer,
};
use watertable_core::model::TableName;
use watertable_terminal::backlog::Backlog;

use super::{
    Error, Global, filters,
    flags::FormFlag,
    json::Form,
    output::{Output, lines, print_json, print_line, print_pairs, print_table},
    stream, tail, time,
};

/// With `--until-idle`: after this time without records, ask whether there are more.
const IDLE: Duration = Duration::from_secs(1);
/// The most records that are under way.
const CREDIT: u64 = 1000;

/// The commands.
#[derive(Debug, clap::Subcommand)]
pub enum Command {
    /// Print and acknowledge the records of a consumer, one per line.
    ///
    /// The consumer is created if it does not exist. Programs that read it at the same time share its records. To look
    /// at records without acknowledging them, use `stream tail`. The command exits with 1 if records were missing.
    #[command(after_help = "Examples:
  watertable consumer read airports search-index --from snapshot --output json
  watertable consumer read airports audit --from latest --filter '{\"eventName\": [\"REMOVE\"]}'")]
    Read(Reading),
    /// List consumers.
    #[command(after_help = "Example:\n  watertable consumer list airports")]
    List {
        /// List only the consumers of this table.
        table: Option<TableName>,
    },
    /// Show the members of a consumer and its position.
    #[command(after_help = "Example:\n  watertable consumer describe airports search-index")]
    Describe {
        /// The table of the consumer.
        table: TableName,
        /// The name of the consumer.
        name: String,
    },
    /// Move a consumer back or forward in its stream. Stop its members first.
    ///
    /// Moving back delivers records a second time. Moving forward skips records, so the members do not get them. No record
    /// is deleted. To be able to return, first save the position that `consumer describe` shows: --to accepts that position
    /// while the stream still has its records. The command asks before it may skip unread records.
    #[command(after_help = "Example:\n  watertable consumer rewind airports search-index --to 5m")]
    Rewind {
        /// The table of the consumer.
        table: TableName,
        /// The name of the consumer.
        name: String,
        /// Where to: trim-horizon, latest, snapshot, a time, an age like 5m, or a position.
        #[arg(long, value_parser = parse_from)]
        to: From,
        /// Do not ask before skipping unread records.
        #[arg(long)]
        yes: bool,
    },
    /// Change which records a consumer is to get.
    ///
    /// A consumer keeps the filter of its programs, and refuses a member that would get fewer records. Without --filter, it is to get all
    /// records. The command asks before a filter may skip unread records.
    #[command(
        after_help = "Example:\n  watertable consumer filter airports audit --filter '{\"eventName\": [\"REMOVE\"]}'"
    )]
    Filter {
        /// The table of the consumer.
        table: TableName,
        /// The name of the consumer.
        name: String,
        /// An EventBridge pattern; repeat it to allow several.
        #[arg(long, value_name = "PATTERN")]
        filter: Vec<String>,
        /// Do not ask, even if the consumer has unread records.
        #[arg(long)]
        yes: bool,
    },
    /// Stop showing that a consumer has lost records.
    #[command(after_help = "Example:\n  watertable consumer dismiss airports search-index")]
    Dismiss {
        /// The table of the consumer.
        table: TableName,
        /// The name of the consumer.
        name: String,
    },
    /// Delete a consumer and its position.
    ///
    /// The consumer's members are disconnected. The table and its stream are kept. This cannot be undone: a new consumer of
    /// the same name starts at its own --from. The command asks if the consumer has unread records.
    #[command(after_help = "Example:\n  watertable consumer delete airports search-index")]
    Delete {
        /// The table of the consumer.
        table: TableName,
        /// The name of the consumer.
        name: String,
        /// Do not ask, even if the consumer has unread records.
        #[arg(long)]
        yes: bool,
    },
}

/// Options for reading a consumer.
#[derive(Debug, clap::Args)]
pub struct Reading {
    /// The name of the table.
    table: TableName,
    /// The name of the consumer.
    name: String,
    /// Where a new consumer starts: trim-horizon, latest, snapshot, a time, an age like 5m, or a position [default: trim-horizon].
    ///
    /// `snapshot` is a copy of the table, followed by the changes after it. A time is written like
    /// 2026-01-31T12:00:00Z. A position, as `consumer describe` shows it, also moves an existing consumer that has no
    /// members.
    #[arg(long, value_parser = parse_from)]
    from: Option<From>,
    /// Print only records that match this EventBridge pattern, and acknowledge the others unseen; repeat it to allow several.
    ///
    /// An existing consumer refuses a filter that is not its own.
    #[arg(long, value_name = "PATTERN")]
    filter: Vec<String>,
    /// Attributes to print: a projection expression; empty: all.
    #[arg(long, value_name = "EXPRESSION", default_value = "")]
    projection: String,
    /// Define a placeholder '#NAME' for an attribute name in the projection; repeatable.
    #[arg(long = "name", value_name = "#NAME=ATTRIBUTE", value_parser = parse_name)]
    names: Vec<(String, String)>,
    /// Exit when all records are acknowledged. Fails if a shard does not respond within the timeout.
    #[arg(long)]
    until_idle: bool,
    /// Exit after at least this many records: the last batch is printed and acknowledged whole.
    #[arg(long)]
    limit: Option<u64>,
    /// Exit after exactly this many records.
    #[arg(long, value_name = "COUNT", conflicts_with = "limit")]
    exactly: Option<u64>,
    #[command(flatten)]
    form: FormFlag,
}

/// Where a consumer starts.
#[derive(Clone, Debug)]
pub struct From(ConsumerStart, Option<u64>, Option<String>);

fn parse_from(text: &str) -> Result<From, String> {
    let named = |start| Ok(From(start, None, None));
    match text.to_ascii_lowercase().replace('_', "-").as_str() {
        "latest" => named(ConsumerStart::Latest),
        "trim-horizon" => named(ConsumerStart::TrimHorizon),
        "snapshot" => named(ConsumerStart::Snapshot),
        _ if text.starts_with("1|") => Ok(From(ConsumerStart::Position, None, Some(text.to_owned()))),
        _ => match time::parse_time(text) {
            Some(ms) => Ok(From(ConsumerStart::AtTimestamp, Some(ms), None)),
            None => Err(format!(
                "{text} is not trim-horizon, latest, snapshot, a position, a time like 2026-01-31T12:00:00Z or an age like 5m"
            )),
        },
    }
}

fn parse_name(text: &str) -> Result<(String, String), String> {
    let (placeholder, name) = text.split_once('=').ok_or("it has no =")?;
    Ok((format!("#{}", placeholder.trim_start_matches('#')), name.to_owned()))
}

impl From {
    /// Whether it is a point in the past of the table's newest stream.
    fn goes_back(&self) -> bool {
        matches!(self.0, ConsumerStart::TrimHorizon | ConsumerStart::AtTimestamp)
    }

    fn request(self, table: &TableName, name: &str) -> OpenConsumer {
        let Self(start, timestamp_millis, position) = self;
        let table_name = table.to_string();
        let name = name.to_owned();
        OpenConsumer {
            table_name,
            name,
            start: start.into(),
            timestamp_millis,
            position,
            ..OpenConsumer::default()
        }
    }
}

/// Joins a consumer without credit, and leaves it again.
async fn visit(client: &Client, request: OpenConsumer) -> Result<(), Error> {
    let mut consumption = client.consume(request).await?;
    consumption.next().await?;
    consumption.close().await;
    Ok(())
}

async fn rewind(client: &Client, table: &TableName, name: &str, to: From) -> Result<Consumer, Error> {
    if let Some(start_ms) = to.1 {
        stream::warn_of_early_start(client, table, start_ms).await;
    }
    let goes_back = to.goes_back();
    let consumer = match to.0 {
        ConsumerStart::Position | ConsumerStart::Snapshot => {
            rewind_by_position(client, table, name, to).await?
        }
        start => client.rewind_consumer(table, name, start, to.1).await?,
    };
    if goes_back && client.list_streams(Some(table)).await.is_ok_and(|streams| streams.len() > 1) {
        eprintln!("warning: the records of the table's earlier streams are not read again");
    }
    Ok(consumer)
}

/// A member that joins with a position moves its consumer. A new consumer, which lives for a moment, gives
/// the position of any other start.
async fn rewind_by_position(
    client: &Client,
    table: &TableName,
    name: &str,
    to: From,
) -> Result<Consumer, Error> {
    let consumer = client.consumer(table, name).await?;
    if to.goes_back() {
        let newest = client.describe_table(table).await?.latest_stream_arn.unwrap_or_default();
        if all_shards(&consumer)
            .any(|shard| shard.stream_arn != newest && shard.phase() != ConsumerPhase::Done)
        {
            let why = "has not finished an earlier stream of its table, and would skip the rest of that: read it first";
            return Err(Error::Negative(format!("{name} {why}")));
        }
    }
    let position = match to.2.clone() {
        Some(position) => position,
        None => {
            let temporary = format!("rewind-{}-{}", std::process::id(), time::now_ms());
            visit(client, to.request(table, &temporary)).await?;
            let made = client.consumer(table, &temporary).await;
            client.delete_consumer(table, &temporary).await?;
            made?.position
        }
    };
    visit(client, From(ConsumerStart::Position, None, Some(position)).request(table, name)).await?;
    Ok(client.consumer(table, name).await?)
}

/// Runs a command for consumers.
pub fn run(global: Global, command: Command) -> LocalBoxFuture<'static, Result<(), Error>> {
    Box::pin(async move { execute(&global, command).await })
}

async fn execute(global: &Global, command: Command) -> Result<(), Error> {
    let client = global.client()?;
    match command {
        Command::Read(reading) => read(global, &client, reading).await,
        Command::List { table } => list(global.output, &client.list_consumers(table.as_ref()).await?),
        Command::Describe { table, name } => show(global.output, &client.consumer(&table, &name).await?),
        Command::Rewind { table, name, to, yes } => {
            if !yes && to.0 != ConsumerStart::TrimHorizon {
                let backlog = backlog_of(&client, &table, &name).await?;
                if backlog.begins_before(to.1.unwrap_or(u64::MAX)) {
                    backlog.require_consent(
                        "This rewind may skip unread records, so the members do not get them.",
                    )?;
                }
            }
            global
                .output
                .print(to_json(&rewind(&client, &table, &name, to).await?), &format!("{name} is moved"))
        }
        Command::Filter { table, name, filter, yes } => {
            filters::check(&filter)?;
            if !yes && !filter.is_empty() {
                let backlog = backlog_of(&client, &table, &name).await?;
                backlog.require_consent("Members with the new filter skip those that do not match it.")?;
            }
            let changed = client.set_consumer_filters(&table, &name, filter).await?;
            global.output.print(to_json(&changed), &format!("{name} has its new filter"))
        }
        Command::Dismiss { table, name } => {
            let consumer = client.dismiss_consumer_loss(&table, &name).await?;
            if consumer.gap {
                let why = "is still behind the oldest record: start a member or rewind it, and then dismiss the loss";
                return Err(Error::Negative(format!("{name} {why}")));
            }
            global.output.print(to_json(&consumer), &format!("{name} shows no loss any more"))
        }
        Command::Delete { table, name, yes } => {
            if !yes {
                backlog_of(&client, &table, &name)
                    .await?
                    .require_consent("If it is deleted, no member gets them.")?;
            }
            client.delete_consumer(&table, &name).await?;
            let document = json!({ "tableName": table, "name": name, "deleted": true });
            global.output.print(document, &format!("{name} is deleted"))
        }
    }
}

async fn backlog_of(client: &Client, table: &TableName, name: &str) -> Result<Backlog, Error> {
    let described = client.consumer(table, name).await?;
    // Only a list has counts, and a deleted table has no list. The ages alone show whether records wait.
    let listed = client.list_consumers_with_counts(Some(table)).await.unwrap_or_default();
    Ok(Backlog::of_consumer(listed.iter().find(|consumer| consumer.name == name).unwrap_or(&described)))
}

async fn read(global: &Global, client: &Client, reading: Reading) -> Result<(), Error> {
    filters::check(&reading.filter)?;
    let mut expects_new = reading.from.as_ref().is_some_and(|from| from.2.is_none());
    let from = reading.from.unwrap_or(From(ConsumerStart::TrimHorizon, None, None));
    if let Some(start_ms) = from.1
        && client.consumer(&reading.table, &reading.name).await.is_err_and(|error| error.is_not_found())
    {
        stream::warn_of_early_start(client, &reading.table, start_ms).await;
    }
    let open = |from: From, left: u64| OpenConsumer {
        credit: reading.exactly.map_or(CREDIT, |_| left.min(CREDIT)) as u32,
        filters: reading.filter.clone(),
        guest: true,
        projection_expression: reading.projection.clone(),
        expression_attribute_names: reading.names.iter().cloned().collect(),
        ..from.request(&reading.table, &reading.name)
    };
    let mut left = reading.limit.or(reading.exactly).unwrap_or(u64::MAX);
    let mut consumption = client.consume(open(from, left)).await?;
    let mut assigned = Assigned::default();
    let mut has_gap = false;
    while left > 0 {
        let next = consumption.next();
        let next = if reading.until_idle {
            tokio::select! {
                biased;
                next = next => next?,
                idle = until_idle(client, &reading.table, &reading.name, &assigned, global.timeout) => {
                    has_gap |= idle?;
                    break;
                }
            }
        } else {
            let Some(next) = tail::unless_unavailable(next.await)? else { continue };
            next
        };
        next.iter().for_each(|event| assigned.note(event));
        match next {
            // Acknowledging returns credit, and a batch can only be acknowledged whole.
            Some(Consumed::Batch(batch)) if reading.exactly.is_some() && count(&batch) > left => {
                consumption.close().await;
                consumption =
                    client.consume(open(From(ConsumerStart::Unspecified, None, None), left)).await?;
            }
            Some(Consumed::Batch(batch)) => {
                print(global.output, reading.form.form(), &batch)?;
                consumption.acknowledge(&batch).await;
                has_gap |= batch.gap;
                left = left.checked_sub(count(&batch)).unwrap_or_else(|| {
                    eprintln!(
                        "--limit has taken its last batch whole; --exactly takes no more than its number"
                    );
                    0
                });
            }
            Some(Consumed::Opened { created, .. }) => {
                if std::mem::take(&mut expects_new) && !created {
                    eprintln!(
                        "warning: --from is ignored, because the consumer exists: `watertable consumer rewind` moves it"
                    );
                }
            }
            Some(Consumed::Assigned(shard)) => eprintln!("{shard} is read here"),
            Some(Consumed::Revoked(shard)) => eprintln!("{shard} is read by another member"),
            None => break,
        }
    }
    consumption.close().await;
    if has_gap { Err(Error::Negative("the consumer has missed changes".to_owned())) } else { Ok(()) }
}

fn count(batch: &ConsumedBatch) -> u64 {
    (batch.records.len() + batch.copied.len()) as u64
}

/// What this member was assigned.
#[derive(Default)]
struct Assigned {
    member_id: u64,
    /// Its shards, and whether each has said that it has no more records.
    shards: BTreeMap<String, bool>,
}

impl Assigned {
    fn note(&mut self, event: &Consumed) {
        match event {
            Consumed::Opened { member_id, .. } => {
                *self = Self { member_id: *member_id, shards: BTreeMap::new() }
            }
            Consumed::Assigned(shard) => drop(self.shards.insert(shard.clone(), false)),
            Consumed::Revoked(shard) => drop(self.shards.remove(shard)),
            Consumed::Batch(batch) => {
                let has_content =
                    !batch.records.is_empty() || !batch.copied.is_empty() || batch.gap || batch.copy_end;
                self.shards.insert(batch.shard_id.clone(), batch.shard_end || !has_content);
            }
        }
    }

    /// Returns if its shards are idle. Without any, it first waits until a broken connection would have been reported.
    async fn until_idle(&self, timeout: Duration) -> Result<(), Error> {
        let is_idle = self.shards.values().all(|is_idle| *is_idle);
        if self.shards.is_empty() || !is_idle {
            tokio::time::sleep(2 * timeout).await;
        }
        if is_idle { Ok(()) } else { Err(tail::silent_shard(timeout)) }
    }
}

/// Returns once every shard says that the consumer has acknowledged all its records, and says whether it has missed a stream.
async fn until_idle(
    client: &Client,
    table: &TableName,
    name: &str,
    assigned: &Assigned,
    timeout: Duration,
) -> Result<bool, Error> {
    let mut moved_at = Instant::now();
    let mut position = String::new();
    loop {
        tokio::time::sleep(IDLE).await;
        let consumer = match client.consumer(table, name).await {
            // A key that may only consume learns nothing about the shards of other members.
            Err(error) if error.reason() == "AccessDeniedException" => {
                return assigned.until_idle(timeout).await.map(|()| false);
            }
            consumer => consumer?,
        };
        let is_idle = |shard: &ConsumerShard| {
            shard.phase() != ConsumerPhase::Copy && shard.lag_millis == Some(0) && !shard.gap
        };
        if all_shards(&consumer).all(is_idle) {
            if consumer.gap {
                eprintln!("a stream was removed before all its changes were read");
            }
            return Ok(consumer.gap);
        }
        let is_others = |shard: &ConsumerShard| {
            !is_idle(shard) && shard.member_id.is_some_and(|id| id != assigned.member_id)
        };
        let waits_for_others = is_lag_known(&consumer) && consumer.shards.iter().any(is_others);
        // A filter may move the position without a batch.
        if waits_for_others || position != consumer.position {
            moved_at = Instant::now();
            position = consumer.position;
        } else if moved_at.elapsed() > timeout {
            return Err(tail::silent_shard(timeout));
        }
    }
}

/// The lag of a consumer; a lower bound if that of a shard is unknown.
fn lag(consumer: &Consumer) -> String {
    match time::short_duration(consumer.lag_millis) {
        lag if is_lag_known(consumer) => lag,
        _ if consumer.lag_millis == 0 => "?".to_owned(),
        lag => format!("{lag} or more"),
    }
}

fn all_shards(consumer: &Consumer) -> impl Iterator<Item = &ConsumerShard> {
    consumer.shards.iter().chain(&consumer.later_shards)
}

fn is_lag_known(consumer: &Consumer) -> bool {
    all_shards(consumer).all(|shard| shard.lag_millis.is_some())
}

fn risk(consumer: &Consumer) -> String {
    let risk = match consumer {
        Consumer { gap: true, .. } => "yes: records are lost",
        Consumer { at_risk: true, .. } => "yes",
        _ if is_lag_known(consumer) => "no",
        _ => "?",
    };
    match consumer.lost_millis {
        Some(lost_ms) => format!("{risk} (lost records at {})", time::format_rfc3339(lost_ms)),
        None => risk.to_owned(),
    }
}

fn print(output: Output, form: Form, batch: &ConsumedBatch) -> Result<(), Error> {
    if batch.gap {
        let causes = if batch.recovered { "lost in a recovery, trimmed," } else { "trimmed," };
        eprintln!("{}: changes before these were {causes} or made while the stream was off", batch.shard_id);
    }
    if batch.recovered {
        eprintln!(
            "{}: the partition was recovered, so changes that this consumer got earlier may be lost",
            batch.shard_id
        );
    }
    if batch.at_risk {
        eprintln!("{}: records are older than half of the retention", batch.shard_id);
    }
    let mut out = lines();
    for item in &batch.copied {
        let item = form.write(item);
        match output {
            Output::Json => writeln!(out, "{}", json!({ "shardId": batch.shard_id, "copied": item }))?,
            Output::Table => writeln!(out, "{:<24} COPY   {item}", "")?,
        }
    }
    for record in &batch.records {
        writeln!(out, "{}", tail::line(output, form, &batch.shard_id, record))?;
    }
    Ok(out.flush()?)
}

fn list(output: Output, consumers: &[Consumer]) -> Result<(), Error> {
    if output == Output::Json {
        return Ok(print_json(&consumers.iter().map(to_json).collect())?);
    }
    let row = |consumer: &Consumer| {
        [
            consumer.table_name.clone(),
            consumer.name.clone(),
            consumer.members.len().to_string(),
            phase(consumer),
            lag(consumer),
            risk(consumer),
        ]
    };
    let titles = ["table", "consumer", "members", "phase", "lag", "at risk"];
    Ok(print_table(titles, consumers.iter().map(row))?)
}

fn phase(consumer: &Consumer) -> String {
    let copying = consumer.shards.iter().filter(|shard| shard.phase() == ConsumerPhase::Copy).count();
    if copying == 0 { "stream".to_owned() } else { format!("copy ({copying} shards)") }
}

fn show(output: Output, consumer: &Consumer) -> Result<(), Error> {
    if output == Output::Json {
        return Ok(print_json(&to_json(consumer))?);
    }
    print_pairs(&[
        ("consumer", consumer.name.clone()),
        ("table", consumer.table_name.clone()),
        ("started", start(consumer)),
        ("created", time::format_rfc3339(consumer.created_millis)),
        ("lag", lag(consumer)),
        ("at risk", risk(consumer)),
        ("unread kept", time::format_ms(consumer.backlog_millis)),
        ("filters", if consumer.filters.is_empty() { "-".to_owned() } else { consumer.filters.join("  ") }),
        ("position", consumer.position.clone()),
    ])?;
    print_line("")?;
    let row = |shard: &ConsumerShard| {
        let node = consumer.members.iter().find(|member| Some(member.member_id) == shard.member_id);
        [
            shard.shard_id.clone(),
            shard.member_id.map_or_else(|| "-".to_owned(), |id| format!("{id:x}")),
            node.map_or_else(|| "-".to_owned(), |member| member.node_id.to_string()),
            shard.phase().as_str_name().trim_start_matches("PHASE_").to_lowercase(),
            shard.lag_millis.map_or_else(|| "?".to_owned(), time::short_duration),
            shard.sequence_number.clone().unwrap_or_else(|| "-".to_owned()),
        ]
    };
    let titles = ["shard", "member", "node", "phase", "lag", "acknowledged before"];
    Ok(print_table(titles, all_shards(consumer).map(row))?)
}

fn start(consumer: &Consumer) -> String {
    consumer.start().as_str_name().trim_start_matches("CONSUMER_START_").to_owned()
}

fn to_json(consumer: &Consumer) -> Value {
    let members = consumer.members.iter().map(|member| {
        json!({
            "memberId": member.member_id.to_string(),
            "nodeId": member.node_id,
            "sinceMillis": member.since_millis,
            "shards": member.shards,
        })
    });
    let shard = |shard: &ConsumerShard| {
        json!({
            "streamArn": shard.stream_arn,
            "shardId": shard.shard_id,
            "memberId": shard.member_id.map(|id| id.to_string()),
            "phase": shard.phase().as_str_name().trim_start_matches("PHASE_"),
            "sequenceNumber": shard.sequence_number,
            "lagMillis": shard.lag_millis,
            "gap": shard.gap,
        })
    };
    json!({
        "name": consumer.name,
        "tableName": consumer.table_name,
        "startingPosition": start(consumer),
        "createdMillis": consumer.created_millis,
        "lagMillis": consumer.lag_millis,
        "atRisk": consumer.at_risk,
        "gap": consumer.gap,
        "lostMillis": consumer.lost_millis,
        "backlogMillis": consumer.backlog_millis,
        "filters": consumer.filters,
        "position": consumer.position,
        "members": members.collect::<Vec<_>>(),
        "shards": consumer.shards.iter().map(shard).collect::<Vec<_>>(),
        "laterShards": consumer.later_shards.iter().map(shard).collect::<Vec<_>>(),
    })
}
