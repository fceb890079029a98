//! `stream retention`: changes how long the records of a table are kept.

use std::time::Duration;

use serde_json::json;
use watertable_client::{Client, RetentionChange};
use watertable_core::model::TableName;

use watertable_terminal::consent::require_consent;

use super::{
    Error, Global,
    output::{Output, print_json, print_lines},
    time,
};

/// The arguments.
#[derive(Debug, clap::Args)]
pub(super) struct Arguments {
    /// The name of the table.
    table: TableName,
    /// How long to keep stream records, 1s to 35d; records older than 24h are served from the archive.
    #[arg(value_parser = time::parse_duration, value_name = "DURATION")]
    retention: Duration,
    /// How long to keep the records that a trigger, a consumer or a sink has not read, up to 35d [default: 7d if the retention is
    /// from 24h to 7d, and else the retention]. It stays until you change it or shorten the retention.
    #[arg(long, value_parser = time::parse_duration, value_name = "DURATION")]
    backlog: Option<Duration>,
    /// Show which records would be trimmed, and change nothing.
    #[arg(long)]
    dry_run: bool,
    /// Do not ask for confirmation, even if records are trimmed.
    #[arg(long)]
    yes: bool,
}

pub(super) async fn run(global: &Global, client: &Client, arguments: Arguments) -> Result<(), Error> {
    let Arguments { table, retention, backlog, dry_run, yes } = arguments;
    if !yes && !dry_run {
        let preview = client.update_retention_and_backlog(&table, retention, backlog, true).await?;
        if preview.trimmed_from_ms.is_some() || !preview.complete {
            require_consent(&losses(&preview))?;
        }
    }
    let change = client.update_retention_and_backlog(&table, retention, backlog, dry_run).await?;
    let retention_ms = retention.as_millis() as u64;
    let backlog_ms = change.backlog_ms.max(retention_ms);
    if global.output == Output::Json {
        return Ok(print_json(&json!({
            "tableName": table,
            "retentionMs": retention_ms,
            "backlogMs": backlog_ms,
            "previousRetentionMs": change.previous_retention_ms,
            "existingRetentionMs": change.existing_retention_ms,
            "dryRun": dry_run,
            "trimmedFromMs": change.trimmed_from_ms,
            "trimmedUntilMs": change.trimmed_until_ms,
            "consumers": change.consumers,
            "triggerIds": change.trigger_ids,
            "complete": change.complete,
        }))?);
    }
    let exception = (backlog_ms > retention_ms).then(|| {
        format!(" Triggers and consumers keep their unread records for {}.", time::format_ms(backlog_ms))
    });
    Ok(print_lines(&format!(
        "The records of {table} {} kept for {}, instead of {}.{}\n{}",
        if dry_run { "would be" } else { "are" },
        time::format_ms(retention_ms),
        time::format_ms(change.previous_retention_ms),
        exception.unwrap_or_default(),
        losses(&change),
    ))?)
}

/// What a change trims, for people.
fn losses(change: &RetentionChange) -> String {
    let mut lines = Vec::new();
    match change.trimmed_from_ms.zip(change.trimmed_until_ms) {
        Some((from_ms, until_ms)) => lines.push(format!(
            "This trims the records from {} to {}: they are permanently deleted from the stream.",
            time::format_rfc3339(from_ms),
            time::format_rfc3339(until_ms)
        )),
        None if change.complete => lines.push("This trims no record now.".to_owned()),
        None => {}
    }
    for name in &change.consumers {
        lines.push(format!("Consumer {name} has not read some of these records, and may never get them."));
    }
    for id in &change.trigger_ids {
        lines.push(format!("Trigger {id} has not delivered some of these records, and may never do so."));
    }
    if !change.complete {
        lines.push("Some shards did not respond, so records not listed here may be trimmed.".to_owned());
    }
    if change.trimmed_from_ms.is_some() || !change.complete {
        lines.push("The table's items and newer records are kept.".to_owned());
        lines.push("Raising the retention again does not bring trimmed records back.".to_owned());
    }
    lines.join("\n")
}
