//! `trigger failures`, `trigger redrive` and `trigger dismiss`: the records that a trigger has discarded.

use serde_json::{Value, json};
use watertable_client::{Client, FailedRecord};
use watertable_terminal::consent::require_consent;

use crate::cli::{
    Error,
    json::Form,
    output::{Output, print_json, print_table, progress},
};

/// Records that one call lists, delivers again or deletes.
const PAGE: u32 = 100;

/// What `trigger dismiss` dismisses.
#[derive(Debug, clap::Args)]
pub(in crate::cli) struct Dismissal {
    /// Delete this failed record, by its id in `trigger failures`; repeatable.
    #[arg(long = "record", value_name = "ID")]
    records: Vec<String>,
    /// Delete all failed records.
    #[arg(long, conflicts_with = "records")]
    all_records: bool,
    /// With --all-records: do not ask for confirmation.
    #[arg(long)]
    yes: bool,
}

pub(super) async fn list(output: Output, client: &Client, id: &str) -> Result<(), Error> {
    let mut found = Vec::new();
    let mut after = None;
    loop {
        let (page, last) = client.list_failures(id, PAGE, after).await?;
        found.extend(page);
        match last {
            Some(_) => after = last,
            None => break,
        }
    }
    if output == Output::Json {
        let record =
            |text: &str| serde_json::from_str(text).unwrap_or_else(|_| Value::String(text.to_owned()));
        let failed = found.iter().map(|failed| {
            json!({
                "failureId": failed.failure_id,
                "shardId": failed.shard_id,
                "sequenceNumber": failed.sequence_number,
                "condition": failed.condition,
                "attempts": failed.attempts,
                "error": failed.error,
                "failedAt": failed.failed_at,
                "record": record(&failed.record),
            })
        });
        return Ok(print_json(&failed.collect())?);
    }
    let row = |failed: FailedRecord| {
        let record: Value = serde_json::from_str(&failed.record).unwrap_or_default();
        let typed = Form::Typed.parse(&record["dynamodb"]["Keys"].to_string());
        let key = typed.map_or_else(|_| record["keys"].clone(), |key| Form::Plain.write(&key));
        [
            failed.failed_at,
            key.to_string(),
            failed.condition,
            failed.attempts.to_string(),
            failed.error,
            failed.failure_id,
        ]
    };
    Ok(print_table(["given up", "key", "condition", "calls", "error", "id"], found.into_iter().map(row))?)
}

/// `selected`: the ids of the records; none: all.
pub(super) async fn redrive(
    output: Output,
    client: &Client,
    id: &str,
    selected: &[String],
) -> Result<(), Error> {
    let bar = progress(output, 0, "{spinner} {pos} records delivered {msg}");
    let mut delivered = 0;
    let mut failed = 0;
    let mut error = None;
    let mut after = None;
    loop {
        let page = client.redrive_records(id, selected, PAGE, after).await?;
        delivered += page.redriven;
        failed += page.failed;
        error = error.or(page.error);
        bar.set_position(delivered.into());
        bar.set_message(format!("({failed} failed again)"));
        match page.last_failure_id {
            last @ Some(_) => after = last,
            None => break,
        }
    }
    bar.finish_and_clear();
    let document = json!({ "redriven": delivered, "failed": failed, "error": error });
    output.print(document, &format!("{delivered} records delivered, {failed} failed again"))?;
    match error {
        Some(error) => Err(Error::Negative(format!("the function failed: {error}"))),
        None => Ok(()),
    }
}

pub(super) async fn dismiss(
    output: Output,
    client: &Client,
    id: &str,
    dismissal: Dismissal,
) -> Result<(), Error> {
    let Dismissal { mut records, all_records, yes } = dismissal;
    if records.is_empty() && !all_records {
        return dismiss_loss(output, client, id).await;
    }
    if all_records {
        records = all_ids(client, id).await?;
        if !yes && !records.is_empty() {
            require_consent(&format!(
                "This deletes {} failed records, so the function never gets them.",
                records.len()
            ))?;
        }
    }
    let bar = progress(output, records.len() as u64, "{bar} {pos} of {len} records deleted");
    for page in records.chunks(PAGE as usize) {
        client.dismiss_failures(id, page).await?;
        bar.inc(page.len() as u64);
    }
    bar.finish_and_clear();
    let count = records.len();
    output.print(
        json!({ "triggerId": id, "dismissedRecords": count }),
        &format!("{count} failed records are deleted"),
    )
}

async fn dismiss_loss(output: Output, client: &Client, id: &str) -> Result<(), Error> {
    let trigger = client.dismiss_trigger_loss(id).await?;
    if trigger.shards.iter().any(|shard| shard.gap) {
        let why =
            "the trigger is still after the oldest record: resume or rewind it, and then dismiss the loss";
        return Err(Error::Negative(why.to_owned()));
    }
    let rest = if trigger.has_failures == Some(true) { "; its failed records stay" } else { "" };
    output.print(
        json!({ "triggerId": id, "lossDismissed": true }),
        &format!("the trigger shows no loss any more{rest}"),
    )
}

async fn all_ids(client: &Client, id: &str) -> Result<Vec<String>, Error> {
    let mut ids = Vec::new();
    let mut after = None;
    loop {
        let (page, last) = client.list_failures(id, PAGE, after).await?;
        ids.extend(page.into_iter().map(|failed| failed.failure_id));
        if last.is_none() {
            return Ok(ids);
        }
        after = last;
    }
}
