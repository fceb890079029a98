//! `trigger`: functions that are called with the changes of a table. Developing a function locally is in `dev`.

mod copy;
mod dev;
mod failures;

use std::time::Duration;

use serde_json::{Value, json};
use watertable_client::{
    Client, NewTrigger, Start, StartingPosition, Trigger, TriggerChange, TriggerSettings, TriggerShard,
};
use watertable_core::{
    delivery::Filter,
    model::{TableName, id::TriggerId},
};
use watertable_terminal::{
    backlog::{Backlog, NARROWED, narrows},
    consent::require_consent,
};

use super::{
    Error, Global,
    delivery::Settings,
    output::{Output, print_json, print_line, print_pairs, print_table},
    tail::parse_start,
    time,
};

/// How often to check for new errors with `--follow`.
const LOOK: Duration = Duration::from_secs(1);

/// The commands.
#[derive(Debug, clap::Subcommand)]
pub(super) enum Command {
    /// Call a function for each batch of changes of a table.
    ///
    /// The stream of the table must be on. The function is an http(s) address. An address with the path of Lambda's
    /// Invoke API is called through that API, so any Lambda container works. Any other address is called as a webhook,
    /// with the same JSON. It is called once without records, to check that it answers.
    #[command(after_help = "Examples:
  watertable trigger create airports http://localhost:8080/hook --name mailer
  watertable trigger create airports http://localhost:8080/index --from snapshot --wait
  watertable trigger create airports http://localhost:9000/2015-03-31/functions/function/invocations \\
      --from trim-horizon --batch-size 10 --retries 3")]
    Create {
        /// The name of the table.
        table: TableName,
        /// The http(s) address of the function.
        target: String,
        /// A name for the other commands.
        #[arg(long)]
        name: Option<String>,
        /// Do not call the function to check that it answers.
        #[arg(long)]
        no_test: bool,
        /// Where to start: latest, trim-horizon, snapshot, a time like 2026-01-31T12:00:00Z, or an age like 5m.
        ///
        /// With snapshot, the function first gets the items that the table has, marked as copied, and then every later change.
        #[arg(long, value_parser = parse_position, default_value = "latest")]
        from: Position,
        /// With --from snapshot: show the progress of the copy, and end when the function has all items.
        #[arg(long, conflicts_with = "paused")]
        wait: bool,
        /// Deliver nothing until `trigger resume`.
        #[arg(long)]
        paused: bool,
        #[command(flatten)]
        settings: Box<Settings>,
    },
    /// List triggers.
    #[command(after_help = "Example:\n  watertable trigger list airports")]
    List {
        /// List only the triggers of this table.
        table: Option<TableName>,
    },
    /// Show the settings of a trigger and its position in each shard.
    #[command(after_help = "Example:\n  watertable trigger describe mailer")]
    Describe(Chosen),
    /// Change settings of a trigger; all others stay the same.
    #[command(after_help = "Example:\n  watertable trigger update mailer --batch-size 500")]
    Update {
        #[command(flatten)]
        chosen: Chosen,
        /// New address of the function.
        #[arg(long, value_name = "URL")]
        target: Option<String>,
        #[command(flatten)]
        settings: Box<Settings>,
        /// Do not ask before a new filter may skip unread records, or a new --on-failure leaves failed records behind.
        #[arg(long)]
        yes: bool,
    },
    /// Pause deliveries; the trigger keeps its position.
    #[command(after_help = "Example:\n  watertable trigger pause mailer")]
    Pause(Chosen),
    /// Resume deliveries where they were paused.
    #[command(after_help = "Example:\n  watertable trigger resume mailer")]
    Resume(Chosen),
    /// Deliver again from an earlier position, or skip to a later one.
    ///
    /// Moving back delivers records a second time. Moving forward skips records, so the function does not get them. No
    /// record is deleted: you can move the trigger back again while the stream still has the records. The command asks
    /// before it skips records that the function has not got.
    #[command(after_help = "Example:\n  watertable trigger rewind mailer --to 2026-01-31T12:00:00Z")]
    Rewind {
        #[command(flatten)]
        chosen: Chosen,
        /// New position: latest, trim-horizon, snapshot, a time like 2026-01-31T12:00:00Z, or an age like 5m.
        #[arg(long, value_parser = parse_position)]
        to: Position,
        /// Do not ask before skipping unread records.
        #[arg(long)]
        yes: bool,
    },
    /// List the records that could not be delivered and were saved in the `--on-failure` table.
    #[command(after_help = "Example:\n  watertable trigger failures mailer --output json")]
    Failures(Chosen),
    /// Deliver the records in the `--on-failure` table again.
    ///
    /// Records that succeed are deleted from the table. A record that fails again stays, and holds up no other. The records are
    /// marked as redriven, because the function may have got newer changes of their keys.
    #[command(after_help = "Example:\n  watertable trigger redrive mailer")]
    Redrive {
        #[command(flatten)]
        chosen: Chosen,
        /// Only this record, by its id in `trigger failures`; repeatable.
        #[arg(long = "record", value_name = "ID")]
        records: Vec<String>,
    },
    /// Stop showing that a trigger has lost records, or delete failed records without delivering them.
    #[command(after_help = "Examples:
  watertable trigger dismiss mailer
  watertable trigger dismiss mailer --all-records")]
    Dismiss {
        #[command(flatten)]
        chosen: Chosen,
        #[command(flatten)]
        dismissal: failures::Dismissal,
    },
    /// Call the function once without records, to check that it answers.
    #[command(after_help = "Example:\n  watertable trigger test mailer")]
    Test(Chosen),
    /// Show the last error of each shard.
    #[command(after_help = "Example:\n  watertable trigger logs mailer --follow")]
    Logs {
        #[command(flatten)]
        chosen: Chosen,
        /// Keep running and print new errors as they occur.
        #[arg(long)]
        follow: bool,
    },
    /// Delete a trigger with its settings and its position.
    ///
    /// The function is no longer called. The table, its stream and the `--on-failure` table are kept. A new trigger of the
    /// same table, with the same name or the same function, can redrive the failed records. The deletion cannot be undone: a
    /// new trigger starts at its own --from. To stop deliveries and keep the position, use `trigger pause`. The command asks
    /// if the trigger has records that the function has not got.
    #[command(after_help = "Example:\n  watertable trigger delete mailer")]
    Delete {
        #[command(flatten)]
        chosen: Chosen,
        /// Do not ask, even if the trigger has unread records.
        #[arg(long)]
        yes: bool,
    },
    /// Send the changes of a table to a local program, to develop a function.
    ///
    /// The program reads one event per line from standard input, and answers each with one line on standard output. If it
    /// ends, the event has failed: it is started again. Lines that are no response are shown as its output. Until it has
    /// printed a response, its last line counts as one after 1 s of silence, or after 10 s if that line is not JSON. The
    /// command exits with 1 if it has skipped records that kept failing.
    #[command(after_help = "Example:\n  watertable trigger dev airports -- ./handler.py")]
    Dev(dev::Arguments),
}

/// The trigger that a command is about.
#[derive(Debug, clap::Args)]
pub(super) struct Chosen {
    /// The name of the trigger, or the beginning of its id.
    #[arg(value_name = "TRIGGER")]
    id: String,
}

/// A place in a table's streams, with its time if it is one.
pub(super) type Position = (StartingPosition, Option<u64>);

pub(super) fn parse_position(text: &str) -> Result<Position, String> {
    if text.eq_ignore_ascii_case("snapshot") {
        return Ok((StartingPosition::Snapshot, None));
    }
    match parse_start(text).map_err(|why| why.replacen("trim-horizon, ", "trim-horizon, snapshot, ", 1))? {
        Start::TrimHorizon => Ok((StartingPosition::TrimHorizon, None)),
        Start::AtTimestamp(ms) => Ok((StartingPosition::AtTimestamp, Some(ms))),
        _ => Ok((StartingPosition::Latest, None)),
    }
}

impl Command {
    /// The trigger that it is about.
    fn trigger(&mut self) -> Option<&mut String> {
        match self {
            Self::Create { .. } | Self::List { .. } | Self::Dev(_) => None,
            Self::Describe(chosen)
            | Self::Update { chosen, .. }
            | Self::Pause(chosen)
            | Self::Resume(chosen)
            | Self::Rewind { chosen, .. }
            | Self::Failures(chosen)
            | Self::Redrive { chosen, .. }
            | Self::Dismiss { chosen, .. }
            | Self::Test(chosen)
            | Self::Logs { chosen, .. }
            | Self::Delete { chosen, .. } => Some(&mut chosen.id),
        }
    }
}

/// The id of the only trigger that has this name, or else whose id begins so.
fn choose(triggers: &[Trigger], text: &str) -> Result<String, Error> {
    let is_name = triggers.iter().any(|trigger| trigger.name == text);
    let fits = |trigger: &&Trigger| {
        !text.is_empty() && if is_name { trigger.name == text } else { trigger.trigger_id.starts_with(text) }
    };
    let ids: Vec<&str> = triggers.iter().filter(fits).map(|trigger| trigger.trigger_id.as_str()).collect();
    match ids[..] {
        [id] => Ok(id.to_owned()),
        [] => Err(Error::Negative(format!("there is no trigger {text}; see `watertable trigger list`"))),
        _ => Err(Error::Invalid(format!("{text} fits several triggers: {}", ids.join(", ")))),
    }
}

/// Errors: a filter tests the writer, and the table records none. A function that writes back would get its own writes.
pub(super) async fn require_writers(
    client: &Client,
    table: &str,
    settings: TriggerSettings,
) -> Result<(), Error> {
    let filter = settings.filters.and_then(|filters| Filter::parse(&filters.patterns).ok());
    let tests_writer = filter.is_some_and(|filter| filter.tests_member("writer"));
    let Some(table) = TableName::parse(table).ok().filter(|_| tests_writer) else { return Ok(()) };
    // A key that may make triggers need not be allowed to describe the table.
    if client.describe_table(&table).await.is_ok_and(|described| !described.records_writers) {
        return Err(Error::Invalid(format!(
            "the filter tests the writer, but the table does not record writers: run `watertable stream writers {table} on`"
        )));
    }
    Ok(())
}

/// Says whether the function of a new trigger answers. It is no error if not: it may be started later.
async fn try_function(client: &Client, trigger: &Trigger) {
    match client.test_trigger(&trigger.trigger_id).await {
        Ok(None) => eprintln!("The function answers."),
        Ok(Some(error)) => {
            eprintln!("warning: the trigger is created, but a call without records failed: {error}")
        }
        Err(error) => eprintln!("warning: the trigger is created, but its function was not tried: {error}"),
    }
}

pub(super) async fn run(global: &Global, mut command: Command) -> Result<(), Error> {
    let client = global.client()?;
    if let Some(text) = command.trigger().filter(|text| TriggerId::parse(text).is_none()) {
        *text = choose(&client.list_triggers(None).await?, text)?;
    }
    let change = |id: String, enabled| TriggerChange {
        trigger_id: id,
        enabled: Some(enabled),
        ..TriggerChange::default()
    };
    match command {
        Command::Create { table, target, name, no_test, from, wait, paused, settings } => {
            settings.check()?;
            require_writers(&client, table.as_str(), settings.wire()).await?;
            let (position, timestamp) = from;
            if wait && position != StartingPosition::Snapshot {
                return Err(Error::Invalid("--wait needs --from snapshot".to_owned()));
            }
            let new = NewTrigger {
                table_name: table.to_string(),
                target,
                starting_position: position.into(),
                starting_timestamp_millis: timestamp,
                settings: Some(settings.wire()),
                enabled: Some(!paused),
                name: name.unwrap_or_default(),
            };
            let trigger = settings.with_failures_table(&client, client.create_trigger(&new)).await?;
            if !wait {
                show(global.output, &trigger)?;
            }
            if !no_test && !paused {
                try_function(&client, &trigger).await;
            }
            if wait {
                return show(global.output, &copy::wait(global.output, &client, &trigger.trigger_id).await?);
            }
            if position == StartingPosition::Snapshot {
                eprintln!(
                    "`watertable trigger describe {}` shows the progress of the copy.",
                    trigger.trigger_id
                );
            }
            Ok(())
        }
        Command::List { table } => list(global.output, &client.list_triggers(table.as_ref()).await?),
        Command::Describe(Chosen { id }) => show(global.output, &client.trigger(&id).await?),
        Command::Update { chosen: Chosen { id }, target, settings, yes } => {
            settings.check()?;
            if settings.wire().filters.is_some() {
                require_writers(&client, &client.trigger(&id).await?.table_name, settings.wire()).await?;
            }
            if !yes {
                require_consent_to_update(&client, &id, settings.wire()).await?;
            }
            let change =
                TriggerChange { trigger_id: id, target, settings: Some(settings.wire()), enabled: None };
            show(global.output, &settings.with_failures_table(&client, client.update_trigger(&change)).await?)
        }
        Command::Pause(Chosen { id }) => {
            show(global.output, &client.update_trigger(&change(id, false)).await?)
        }
        Command::Resume(Chosen { id }) => {
            show(global.output, &client.update_trigger(&change(id, true)).await?)
        }
        Command::Rewind { chosen: Chosen { id }, to, yes } => {
            let (position, timestamp) = to;
            if !yes && position != StartingPosition::TrimHorizon {
                let backlog = Backlog::of_trigger(&client.trigger_with_counts(&id).await?);
                if backlog.begins_before(timestamp.unwrap_or(u64::MAX)) {
                    backlog.require_consent(
                        "This rewind skips unread records, so the function does not get them.",
                    )?;
                }
            }
            show(global.output, &client.rewind_trigger(&id, position, timestamp).await?)
        }
        Command::Failures(Chosen { id }) => failures::list(global.output, &client, &id).await,
        Command::Redrive { chosen: Chosen { id }, records } => {
            failures::redrive(global.output, &client, &id, &records).await
        }
        Command::Dismiss { chosen: Chosen { id }, dismissal } => {
            failures::dismiss(global.output, &client, &id, dismissal).await
        }
        Command::Test(Chosen { id }) => test(global.output, &id, client.test_trigger(&id).await?),
        Command::Logs { chosen: Chosen { id }, follow } => logs(global.output, &client, &id, follow).await,
        Command::Delete { chosen: Chosen { id }, yes } => {
            if !yes {
                let backlog = Backlog::of_trigger(&client.trigger_with_counts(&id).await?);
                backlog.require_consent("If it is deleted, its function never gets them.")?;
            }
            let has_failures =
                client.list_failures(&id, 1, None).await.is_ok_and(|(failed, _)| !failed.is_empty());
            client.delete_trigger(&id).await?;
            if has_failures {
                eprintln!(
                    "warning: failed records of the trigger stay in its failure table. To redrive them, create a trigger with \
                     the same name or function, and the same --on-failure"
                );
            }
            global.output.print(json!({ "triggerId": id, "deleted": true }), &format!("{id} is deleted"))
        }
        Command::Dev(arguments) => dev::run(&client, arguments).await,
    }
}

fn state(trigger: &Trigger) -> &'static str {
    if trigger.enabled { "enabled" } else { "disabled" }
}

/// Returns if new settings cut the function off from no record, or if the user agrees.
pub(super) async fn require_consent_to_update(
    client: &Client,
    id: &str,
    new: TriggerSettings,
) -> Result<(), Error> {
    if new.filters.is_none() && new.on_failure.is_none() {
        return Ok(());
    }
    let trigger = client.trigger_with_counts(id).await?;
    if new.filters.as_ref().is_some_and(|filters| narrows(&filters.patterns, &trigger)) {
        Backlog::of_trigger(&trigger).require_consent(NARROWED)?;
    }
    let present = trigger.settings.as_ref().map_or("", |settings| settings.on_failure());
    if trigger.has_failures == Some(true) && new.on_failure.is_some_and(|next| next != present) {
        require_consent(&format!(
            "The trigger has failed records in {present}. It will no longer list or redrive them."
        ))?;
    }
    Ok(())
}

/// The last result, and an earlier loss of records that later results would hide.
fn last_result(trigger: &Trigger) -> String {
    let result = match (trigger.has_failures, trigger.last_result.as_str()) {
        (Some(true), "OK") => "records given up wait in `trigger failures`".to_owned(),
        (Some(true), result) => format!("{result} (records given up wait in `trigger failures`)"),
        (None, "OK") if trigger.settings.as_ref().is_some_and(|it| it.on_failure().starts_with("table:")) => {
            "OK (its failures could not be read)".to_owned()
        }
        (_, result) => result.to_owned(),
    };
    let lost =
        trigger.lost_millis.map(|lost_ms| format!(" (lost records at {})", time::format_rfc3339(lost_ms)));
    let dropped = trigger.dropped_millis.map(|last_ms| {
        format!(
            " (dropped {} records, the last at {})",
            trigger.dropped_records,
            time::format_rfc3339(last_ms)
        )
    });
    let recovered = trigger.recovered_millis.map(|at_ms| {
        format!(" (may have delivered changes that were lost at {})", time::format_rfc3339(at_ms))
    });
    [Some(result), lost, dropped, recovered].into_iter().flatten().collect()
}

/// The largest lag of all shards.
fn lag(trigger: &Trigger) -> String {
    if copy::is_running(trigger) {
        return "copying".to_owned();
    }
    let lags: Option<Vec<u64>> = trigger.shards.iter().map(|shard| shard.lag_millis).collect();
    lags.map_or_else(|| "?".to_owned(), |lags| time::short_duration(lags.into_iter().max().unwrap_or(0)))
}

fn list(output: Output, triggers: &[Trigger]) -> Result<(), Error> {
    if output == Output::Json {
        return Ok(print_json(&triggers.iter().map(to_json).collect())?);
    }
    let row = |trigger: &Trigger| {
        [
            trigger.trigger_id.clone(),
            trigger.name.clone(),
            trigger.table_name.clone(),
            state(trigger).to_owned(),
            lag(trigger),
            last_result(trigger),
            trigger.target.clone(),
        ]
    };
    Ok(print_table(
        ["trigger", "name", "table", "state", "lag", "last result", "target"],
        triggers.iter().map(row),
    )?)
}

fn show(output: Output, trigger: &Trigger) -> Result<(), Error> {
    if output == Output::Json {
        return Ok(print_json(&to_json(trigger))?);
    }
    let settings = trigger.settings.clone().unwrap_or_default();
    let number = |number: Option<u32>| number.unwrap_or_default().to_string();
    let limit = |limit: Option<i32>, unit: &str| match limit {
        Some(limit) if limit >= 0 => format!("{limit}{unit}"),
        _ => "no limit".to_owned(),
    };
    let patterns = settings.filters.map(|filters| filters.patterns).unwrap_or_default();
    let tumbling = settings.tumbling_window_seconds.filter(|seconds| *seconds > 0);
    let none = |text: String| if text.is_empty() { "-".to_owned() } else { text };
    print_pairs(&[
        ("trigger", trigger.trigger_id.clone()),
        ("name", none(trigger.name.clone())),
        ("table", trigger.table_name.clone()),
        ("stream", trigger.stream_arn.clone().unwrap_or_else(|| "all of the table".to_owned())),
        ("target", trigger.target.clone()),
        ("state", state(trigger).to_owned()),
        ("last result", last_result(trigger)),
        ("lag", lag(trigger)),
        ("snapshot", copy::summary(trigger).unwrap_or_else(|| "-".to_owned())),
        ("batch size", number(settings.batch_size)),
        ("window", time::short_duration(settings.maximum_batching_window_millis.unwrap_or_default())),
        ("parallel", number(settings.parallelization_factor)),
        ("concurrency", limit(settings.maximum_concurrency, "")),
        ("retries", limit(settings.maximum_retry_attempts, "")),
        ("outage", settings.outage_millis.map_or_else(|| "-".to_owned(), time::short_duration)),
        ("max age", limit(settings.maximum_record_age_seconds, " s")),
        ("unread kept", time::format_ms(trigger.backlog_millis)),
        ("bisect", settings.bisect_batch_on_function_error.unwrap_or_default().to_string()),
        ("report failures", settings.report_batch_item_failures.unwrap_or_default().to_string()),
        ("tumbling", tumbling.map_or("-".to_owned(), |seconds| format!("{seconds} s"))),
        ("filters", none(patterns.join("  "))),
        ("headers", none(trigger.header_names.join(", "))),
        ("client certificate", if trigger.has_client_certificate { "yes" } else { "-" }.to_owned()),
        ("format", if settings.plain_records == Some(true) { "plain" } else { "lambda" }.to_owned()),
        ("on failure", none(settings.on_failure.unwrap_or_default())),
        ("call timeout", time::short_duration(settings.timeout_millis.unwrap_or_default())),
        ("created", time::format_rfc3339(trigger.created_millis)),
        ("updated", time::format_rfc3339(trigger.updated_millis)),
    ])?;
    print_line("")?;
    let row = |shard: &TriggerShard| {
        let optional = |text: Option<String>| text.unwrap_or_else(|| "-".to_owned());
        let lag = if shard.done {
            "done".to_owned()
        } else if shard.copying {
            "copying".to_owned()
        } else {
            shard.lag_millis.map_or_else(|| "?".to_owned(), time::short_duration)
        };
        [
            shard.shard_id.clone(),
            optional(shard.node_id.map(|node| node.to_string())),
            optional(shard.sequence_number.clone()),
            lag,
            shard.attempts.to_string(),
            optional(shard.last_error.clone()),
        ]
    };
    let heading = ["shard", "node", "next", "lag", "attempts", "last error"];
    Ok(print_table(heading, trigger.shards.iter().map(row))?)
}

fn to_json(trigger: &Trigger) -> Value {
    let settings = trigger.settings.clone().unwrap_or_default();
    let shard = |shard: &TriggerShard| {
        json!({
            "shardId": shard.shard_id,
            "nodeId": shard.node_id,
            "sequenceNumber": shard.sequence_number,
            "attempts": shard.attempts,
            "lagMillis": shard.lag_millis,
            "lastError": shard.last_error,
            "lastErrorMillis": shard.last_error_millis,
            "done": shard.done,
            "gap": shard.gap,
            "copying": shard.copying,
            "copiedItems": shard.copied_items,
        })
    };
    json!({
        "triggerId": trigger.trigger_id,
        "name": trigger.name,
        "tableName": trigger.table_name,
        "tableDeleted": trigger.table_deleted,
        "streamArn": trigger.stream_arn,
        "target": trigger.target,
        "enabled": trigger.enabled,
        "lastResult": trigger.last_result,
        "hasFailures": trigger.has_failures,
        "lostMillis": trigger.lost_millis,
        "droppedRecords": trigger.dropped_records,
        "droppedMillis": trigger.dropped_millis,
        "recoveredMillis": trigger.recovered_millis,
        "backlogMillis": trigger.backlog_millis,
        "copying": copy::is_running(trigger),
        "copiedItems": copy::copied_items(trigger),
        "settings": {
            "batchSize": settings.batch_size,
            "maximumBatchingWindowMillis": settings.maximum_batching_window_millis,
            "parallelizationFactor": settings.parallelization_factor,
            "maximumConcurrency": settings.maximum_concurrency,
            "maximumRetryAttempts": settings.maximum_retry_attempts,
            "maximumRecordAgeSeconds": settings.maximum_record_age_seconds,
            "bisectBatchOnFunctionError": settings.bisect_batch_on_function_error,
            "reportBatchItemFailures": settings.report_batch_item_failures,
            "tumblingWindowSeconds": settings.tumbling_window_seconds,
            "filters": settings.filters.map(|filters| filters.patterns),
            "headerNames": trigger.header_names,
            "hasClientCertificate": trigger.has_client_certificate,
            "outageMillis": settings.outage_millis,
            "plainRecords": settings.plain_records,
            "onFailure": settings.on_failure,
            "timeoutMillis": settings.timeout_millis,
        },
        "createdMillis": trigger.created_millis,
        "updatedMillis": trigger.updated_millis,
        "shards": trigger.shards.iter().map(shard).collect::<Vec<_>>(),
    })
}

fn test(output: Output, id: &str, error: Option<String>) -> Result<(), Error> {
    if output == Output::Json {
        print_json(&json!({ "triggerId": id, "error": error }))?;
    }
    match error {
        Some(error) => Err(Error::Negative(error)),
        None if output == Output::Table => Ok(print_line("the function answers")?),
        None => Ok(()),
    }
}

async fn logs(output: Output, client: &Client, id: &str, follow: bool) -> Result<(), Error> {
    let mut shown = std::collections::BTreeMap::new();
    loop {
        let trigger = client.trigger(id).await?;
        let mut news: Vec<&TriggerShard> = trigger.shards.iter().collect();
        news.retain(|shard| {
            let at = shard.last_error_millis;
            at.is_some() && shown.insert(shard.shard_id.clone(), at) != Some(at)
        });
        news.sort_by_key(|shard| shard.last_error_millis);
        for shard in news {
            let at = time::format_rfc3339(shard.last_error_millis.unwrap_or_default());
            let error = shard.last_error.clone().unwrap_or_default();
            match output {
                Output::Json => {
                    let line = json!({ "at": at, "shardId": shard.shard_id, "attempts": shard.attempts, "error": error });
                    print_line(&line.to_string())?;
                }
                Output::Table => {
                    let attempts = if shard.attempts > 0 {
                        format!(" (attempt {})", shard.attempts)
                    } else {
                        String::new()
                    };
                    print_line(&format!("{at} {}{attempts} {error}", shard.shard_id))?;
                }
            }
        }
        if !follow {
            return Ok(());
        }
        tokio::time::sleep(LOOK).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_or_the_beginning_of_one_id_chooses_a_trigger() {
        let triggers = [("abc1", ""), ("abd2", "mail"), ("f003", "abc")].map(|(id, name)| Trigger {
            trigger_id: id.into(),
            name: name.into(),
            ..Trigger::default()
        });
        for (text, expected) in [
            ("mail", Ok("abd2")),
            ("f", Ok("f003")),
            ("abc", Ok("f003")),
            ("ab", Err(2)),
            ("ma", Err(1)),
            ("", Err(1)),
        ] {
            assert_eq!(choose(&triggers, text).as_deref().map_err(Error::exit_code), expected, "{text}");
        }
    }
}
