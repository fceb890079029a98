//! Finds the stream that a command reads, and checks where it starts.

use watertable_client::Client;
use watertable_core::model::TableName;

use super::{Error, time};

/// The ARN of a stream, given as an ARN or as a table, whose newest stream it is then.
pub async fn arn(client: &Client, table: &str) -> Result<String, Error> {
    if table.starts_with("arn:") {
        return Ok(table.to_owned());
    }
    let name = TableName::parse(table).map_err(|error| Error::Invalid(error.to_string()))?;
    match client.describe_table(&name).await {
        Ok(description) => description.latest_stream_arn.ok_or_else(|| {
            Error::Negative(format!("table {table} has no stream; `stream enable` turns it on"))
        }),
        // The streams of a deleted table stay readable.
        Err(error) if error.is_not_found() => {
            let streams = client.list_streams(Some(&name)).await?;
            let newest = streams.into_iter().max_by(|a, b| a.label.cmp(&b.label));
            Ok(newest.ok_or(error)?.arn)
        }
        Err(error) => Err(error.into()),
    }
}

/// Warns if a reader starts at a time whose records may be trimmed: it gets those that are left, without an error. Says
/// nothing if the caller may not see the table.
pub(super) async fn warn_of_early_start(client: &Client, table: &TableName, start_ms: u64) {
    let Ok(table) = client.describe_table(table).await else { return };
    let horizon_ms = time::now_ms().saturating_sub(table.retention_ms);
    if start_ms.max(table.created_ms) < horizon_ms {
        let retention = time::format_ms(table.retention_ms);
        let horizon = time::format_rfc3339(horizon_ms);
        eprintln!("records are kept for {retention}: those before {horizon} may be missing");
    }
}
