//! The options of `trigger create` and `trigger update`: how a trigger delivers.

use std::time::Duration;

use watertable_client::{self as client, Client, NewTable, TriggerFilters, TriggerHeaders, TriggerSettings};
use watertable_core::model::{AttributeName, KeyAttribute, KeySchema, KeyType, TableName};
use watertable_engine::feeds::{FAILURES_PARTITION_KEY, FAILURES_SORT_KEY};

use super::{Error, filters, flags, time};

/// The settings of a trigger.
#[derive(Debug, Default, clap::Args)]
pub(super) struct Settings {
    /// Maximum number of records per call, 1 to 10000 [default: 100].
    #[arg(long, value_name = "N")]
    batch_size: Option<u32>,
    /// How long to collect records for a batch, up to 5m [default: 0s].
    #[arg(long, value_name = "DURATION", value_parser = time::parse_duration)]
    window: Option<Duration>,
    /// Concurrent calls per shard, 1 to 10; each partition key stays in order [default: 1].
    #[arg(long, value_name = "N")]
    parallel: Option<u32>,
    /// Concurrent calls over all shards, 1 to 1000; -1: no limit; 0: 1 for Lambda's runtime emulator, else no limit
    /// [default: 0].
    #[arg(long, value_name = "N", allow_negative_numbers = true)]
    concurrency: Option<i32>,
    /// How often to retry a failed batch; -1: until its records are too old [default: -1].
    ///
    /// After that the batch is bisected, and each record that still fails by itself goes to --on-failure.
    #[arg(long, value_name = "N", allow_negative_numbers = true)]
    retries: Option<i32>,
    /// For how long a webhook may be down before its failures use up --retries, up to 1d; 0s: every failure does
    /// [default: 5m].
    ///
    /// A webhook counts as down if it also fails a call without records.
    #[arg(long, value_name = "DURATION", value_parser = time::parse_duration)]
    outage: Option<Duration>,
    /// Age at which to discard a record, 1m to 7d; none: when the table no longer keeps it [default: none].
    #[arg(long, value_name = "DURATION", value_parser = parse_age)]
    max_age: Option<i32>,
    /// Retry a failed batch in two halves at once [default: false].
    #[arg(long, num_args = 0..=1, default_missing_value = "true", value_name = "BOOL")]
    bisect: Option<bool>,
    /// Accept only responses that are empty or have batchItemFailures; such a list always counts [default: false].
    #[arg(long, num_args = 0..=1, default_missing_value = "true", value_name = "BOOL")]
    report_failures: Option<bool>,
    /// Length of tumbling windows, up to 15m; 0s: no windows [default: 0s].
    #[arg(long, value_name = "DURATION", value_parser = time::parse_duration)]
    tumbling: Option<Duration>,
    /// Deliver only records that match this EventBridge pattern; empty: all.
    ///
    /// Repeat the option to deliver records that match any of several patterns.
    #[arg(long, value_name = "PATTERN")]
    filter: Option<Vec<String>>,
    /// Where discarded records go: table:NAME, an address, or none [default: table:TABLE-trigger-failures if --retries or
    /// --max-age is set].
    ///
    /// The table is created if it does not exist. With none, discarded records are lost.
    #[arg(long, value_name = "DESTINATION")]
    on_failure: Option<String>,
    /// Time limit of a call, up to 15m [default: 1m].
    #[arg(long = "call-timeout", value_name = "DURATION", value_parser = time::parse_duration)]
    call_timeout: Option<Duration>,
    /// Secret that signs calls, in the header X-Watertable-Signature; empty: no signature.
    #[arg(long)]
    secret: Option<String>,
    /// A header for the function's calls, or @FILE with one a line; empty: none. Values are never shown again.
    ///
    /// Repeat the option for several. They replace those given before.
    #[arg(long, value_name = "NAME: VALUE", value_parser = read_headers)]
    header: Option<Vec<String>>,
    /// A PEM file with the certificate that calls show to the function's server, and its chain; empty: none.
    #[arg(long, value_name = "FILE", value_parser = read_pem)]
    client_cert: Option<String>,
    /// A PEM file with the certificate's private key, unless that is in the file of --client-cert.
    #[arg(long, value_name = "FILE", value_parser = read_pem, requires = "client_cert")]
    client_key: Option<String>,
    /// The form of the records [default: lambda].
    #[arg(long, value_enum)]
    format: Option<Format>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub(super) enum Format {
    /// As AWS Lambda has them.
    Lambda,
    /// Flat, with items in plain JSON.
    Plain,
}

/// Returns a header a line.
fn read_headers(text: &str) -> Result<String, String> {
    let Some(path) = text.strip_prefix('@') else { return Ok(text.replace('\n', "\r")) }; // the node refuses that
    let lines = flags::read_text(path.as_ref()).map_err(|error| error.to_string())?;
    if lines.trim().is_empty() { Err("the file is empty".to_owned()) } else { Ok(lines) }
}

/// Returns the text of a file; nothing for an empty path.
fn read_pem(path: &str) -> Result<String, String> {
    if path.is_empty() {
        return Ok(String::new());
    }
    let text = flags::read_text(path.as_ref()).map_err(|error| error.to_string())?;
    if text.trim().is_empty() { Err("the file is empty".to_owned()) } else { Ok(text + "\n") }
}

fn parse_age(text: &str) -> Result<i32, String> {
    if text == "none" {
        return Ok(-1);
    }
    i32::try_from(time::parse_duration(text)?.as_secs()).map_err(|_| format!("{text} is too long"))
}

impl Settings {
    /// Errors: a filter is invalid, or has a mistake.
    pub(crate) fn check(&self) -> Result<(), Error> {
        filters::check(&self.wire().filters.unwrap_or_default().patterns)
    }

    pub(crate) fn wire(&self) -> TriggerSettings {
        let ms = |duration: Duration| duration.as_millis() as u64;
        let filters = self.filter.as_ref().map(|patterns| {
            let patterns = patterns.iter().filter(|pattern| !pattern.is_empty());
            TriggerFilters { patterns: patterns.cloned().collect() }
        });
        let headers = self.header.as_ref().map(|texts| {
            let lines = texts.iter().flat_map(|text| text.lines()).filter(|line| !line.trim().is_empty());
            TriggerHeaders { lines: lines.map(str::to_owned).collect() }
        });
        TriggerSettings {
            headers,
            plain_records: self.format.map(|format| format == Format::Plain),
            batch_size: self.batch_size,
            maximum_batching_window_millis: self.window.map(ms),
            parallelization_factor: self.parallel,
            maximum_retry_attempts: self.retries,
            maximum_record_age_seconds: self.max_age,
            bisect_batch_on_function_error: self.bisect,
            report_batch_item_failures: self.report_failures,
            tumbling_window_seconds: self.tumbling.map(|length| length.as_secs() as u32),
            filters,
            on_failure: self.on_failure.clone(),
            timeout_millis: self.call_timeout.map(ms),
            secret: self.secret.clone(),
            maximum_concurrency: self.concurrency,
            outage_millis: self.outage.map(ms),
            client_certificate: self
                .client_cert
                .clone()
                .map(|pem| pem + self.client_key.as_deref().unwrap_or_default()),
        }
    }

    /// Creates the table for records that are given up, unless it exists. Returns its name if it was created.
    async fn make_failures_table(&self, client: &Client) -> Result<Option<TableName>, Error> {
        let Some(name) = self.on_failure.as_deref().and_then(|text| text.strip_prefix("table:")) else {
            return Ok(None);
        };
        let name = TableName::parse(name).map_err(|error| Error::Invalid(error.to_string()))?;
        match client.describe_table(&name).await {
            Err(error) if error.is_not_found() => {}
            found => return Ok(found.map(|_| None)?),
        }
        let attribute = |name| {
            let name = AttributeName::parse(name).expect("these names are names");
            KeyAttribute { name, kind: KeyType::S }
        };
        let key = KeySchema {
            partition: attribute(FAILURES_PARTITION_KEY),
            sort: Some(attribute(FAILURES_SORT_KEY)),
        };
        client
            .create_table(&NewTable {
                name: name.clone(),
                key,
                indexes: Vec::new(),
                stream: None,
                partitions: 1,
                retention_ms: 0,
            })
            .await?;
        client.wait_active(&name, super::global::PATIENCE).await?;
        eprintln!("table {name} is made, for records that are given up");
        Ok(Some(name))
    }

    /// Creates that table if necessary and runs `act`. Deletes the table again if `act` certainly failed.
    pub(crate) async fn with_failures_table<T>(
        &self,
        client: &Client,
        act: impl Future<Output = Result<T, client::Error>>,
    ) -> Result<T, Error> {
        let made = self.make_failures_table(client).await?;
        let done = act.await;
        if let (Some(name), Err(error)) = (made, &done)
            && !matches!(error, client::Error::Unknown(_))
        {
            match client.delete_table(&name).await {
                Ok(_) => eprintln!("table {name} is deleted again"),
                Err(error) => eprintln!("table {name} is left: {error}"),
            }
        }
        Ok(done?)
    }
}
