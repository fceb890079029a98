//! `stream tail`: prints the changes of a table as they happen.

use std::collections::{BTreeMap, BTreeSet};
use std::io::Write;
use std::sync::Arc;
use std::time::Duration;

use futures::future::LocalBoxFuture;
use serde_json::{Value, json};
use tokio::time::Instant;
use watertable_client::{self as client, Client, Delivery, EventName, Record, Search, Start, Subscription};
use watertable_core::{model::Item, stream::StreamArn};

use super::{
    Error, Global,
    escape::escape,
    flags::FormFlag,
    json::Form,
    output::{Output, lines},
    search::{self, SelectionFlags},
    stream, time, view,
};

/// The arguments.
#[derive(Debug, clap::Args)]
pub struct Arguments {
    /// The name of the table, or the ARN of a stream.
    pub table: String,
    /// Where to start: latest, trim-horizon, a time like 2026-01-31T12:00:00Z, or an age like 5m.
    ///
    /// The default is latest, and for a search trim-horizon.
    #[arg(long, value_parser = parse_start)]
    from: Option<Start>,
    /// Search up to and including this time, and exit: now, a time or an age. --key, --filter, --text and --writer need it, or --until-idle.
    #[arg(long, value_name = "TIME", value_parser = search::parse_moment)]
    to: Option<u64>,
    #[command(flatten)]
    selection: SelectionFlags,
    /// Exit when all existing records have been printed. Fails if a shard does not respond within the timeout.
    #[arg(long)]
    until_idle: bool,
    /// Exit after this many records.
    #[arg(long)]
    limit: Option<u64>,
    #[command(flatten)]
    form: FormFlag,
}

impl Arguments {
    fn search(&self, arn: &str) -> Result<Search, Error> {
        if self.to.is_none() && !self.until_idle {
            let why = "a search needs an end, such as --to now; `consumer read --filter` follows changes as they happen";
            return Err(Error::Invalid(why.to_owned()));
        }
        let from_ms = match self.from {
            Some(Start::AtTimestamp(from_ms)) => from_ms,
            Some(Start::Latest) => time::now_ms(),
            _ => 0,
        };
        let selection = Some(self.selection.within(from_ms, self.to, self.form.form())?);
        Ok(Search { stream_arn: arn.to_owned(), selection, ..Search::default() })
    }
}

/// Parses the value of `--from`.
pub fn parse_start(text: &str) -> Result<Start, String> {
    match text.to_ascii_lowercase().replace('_', "-").as_str() {
        "latest" => Ok(Start::Latest),
        "trim-horizon" => Ok(Start::TrimHorizon),
        _ => time::parse_time(text).map(Start::AtTimestamp).ok_or_else(|| {
            format!("{text} is not latest, trim-horizon, a time like 2026-01-31T12:00:00Z or an age like 5m")
        }),
    }
}

/// Prints the records of the stream with this ARN.
pub fn run<'a>(
    global: &'a Global,
    client: &'a Client,
    arn: &'a str,
    arguments: Arguments,
) -> LocalBoxFuture<'a, Result<(), Error>> {
    Box::pin(tail(global, client, arn, arguments))
}

async fn tail(global: &Global, client: &Client, arn: &str, arguments: Arguments) -> Result<(), Error> {
    if arguments.to.is_some() || !arguments.selection.is_empty() {
        let (limit, form) = (arguments.limit.unwrap_or(u64::MAX), arguments.form.form());
        let search = arguments.search(arn)?;
        if arguments.selection.writer().is_some() {
            let from_ms = search.selection.as_ref().map_or(0, |selection| selection.from_ms);
            if let Some(why) = search::unrecorded_writers(client, arn, from_ms).await? {
                eprintln!("warning: {why}");
            }
        }
        return search::run(global, client, search, limit, form).await;
    }
    let from = arguments.from.unwrap_or(Start::Latest);
    let mut subscription = client.subscribe(arn, from.clone(), BTreeMap::new()).await?;
    if let (Start::AtTimestamp(start_ms), Some(parsed)) = (&from, StreamArn::parse(arn)) {
        stream::warn_of_early_start(client, &parsed.table, *start_ms).await;
    }
    if arguments.until_idle && matches!(from, Start::Latest) {
        eprintln!("only later changes are printed; --from trim-horizon or --from 5m prints earlier ones");
    }
    let mut left = arguments.limit.unwrap_or(u64::MAX);
    let mut catch_up = CatchUp::new(global.timeout);
    while left > 0 {
        let delivery = if arguments.until_idle {
            catch_up.next(&mut subscription).await?
        } else {
            let Some(delivery) = unless_unavailable(subscription.next_delivery().await)? else { continue };
            delivery
        };
        match delivery {
            Some(Delivery::Records(shard, records)) => {
                let taken = left.min(records.len() as u64);
                let mut out = lines();
                for record in &records[..taken as usize] {
                    writeln!(out, "{}", line(global.output, arguments.form.form(), &shard, record))?;
                }
                out.flush()?;
                left -= taken;
            }
            Some(Delivery::Idle(_) | Delivery::ShardEnd(_)) => {}
            None => return Ok(()),
        }
        if arguments.until_idle && subscription.caught_up() {
            return Ok(());
        }
    }
    Ok(())
}

/// For a reader that ends once it has caught up: it fails if it does not get closer to that for some time.
pub(super) struct CatchUp {
    timeout: Duration,
    /// How long it has waited since the last progress.
    waited: Duration,
    /// The shards that have said that they have no more records. They repeat that, which is no progress.
    idle: BTreeSet<Arc<str>>,
}

impl CatchUp {
    pub(super) fn new(timeout: Duration) -> Self {
        Self { timeout, waited: Duration::ZERO, idle: BTreeSet::new() }
    }

    /// The next delivery.
    pub(super) async fn next(&mut self, subscription: &mut Subscription) -> Result<Option<Delivery>, Error> {
        let started = Instant::now();
        let next =
            tokio::time::timeout(self.timeout.saturating_sub(self.waited), subscription.next_delivery());
        let Ok(delivery) = next.await else { return Err(silent_shard(self.timeout)) };
        let delivery = delivery?;
        let is_progress = match &delivery {
            Some(Delivery::Idle(shard)) => self.idle.insert(shard.clone()),
            Some(Delivery::Records(shard, _)) => !self.idle.contains(shard),
            Some(Delivery::ShardEnd(_)) | None => true,
        };
        self.waited = if is_progress { Duration::ZERO } else { self.waited + started.elapsed() };
        Ok(delivery)
    }
}

/// The error of a reader that cannot tell whether it has read everything.
pub(super) fn silent_shard(timeout: Duration) -> Error {
    Error::Unavailable(format!(
        "a shard has not responded for {}, so records may be missing: see `watertable cluster status`",
        time::format_ms(timeout.as_millis() as u64)
    ))
}

/// For a reader that follows until it is stopped: an outage is reported and gives `None`, because reading can go on after it.
pub(super) fn unless_unavailable<T>(result: Result<T, client::Error>) -> Result<Option<T>, client::Error> {
    match result {
        Err(error @ client::Error::Unavailable(_)) => {
            eprintln!("{error}; trying again");
            Ok(None)
        }
        result => result.map(Some),
    }
}

/// One line for a record.
pub(super) fn line(output: Output, form: Form, shard: &str, record: &Record) -> String {
    let name = view::short_name("EVENT_NAME_", record.event_name.as_str_name());
    let image = |item: &Option<_>| item.as_ref().map(|item| form.write(item));
    match output {
        Output::Json => json!({
            "eventId": record.event_id,
            "eventName": name,
            "sequenceNumber": record.sequence_number.as_str(),
            "createdMs": record.created_ms,
            "committedMs": record.committed_ms,
            "shardId": shard,
            "keys": form.write(&record.keys),
            "newImage": image(&record.new_image),
            "oldImage": image(&record.old_image),
            "sizeBytes": record.size_bytes,
            "isExpiry": record.is_expiry,
            "writer": record.writer.as_ref().map(|writer| json!({"name": writer.name, "traceparent": writer.traceparent})),
            "transaction": record.transaction.as_ref().map(|(id, changes)| json!({"id": id, "changes": changes})),
        })
        .to_string(),
        Output::Table => {
            let at = time::format_rfc3339(record.committed_ms);
            let mut change = changes(form, record);
            if record.is_expiry {
                change += " (expired)";
            } else if let Some(writer) = &record.writer {
                change += &format!(" by {}", writer.name);
            }
            let line = format!("{at} {name:<6} {} {change}", form.write(&record.keys));
            escape(&line).trim_end().to_owned()
        }
    }
}

/// A change for people: the attributes that differ, or the only image.
fn changes(form: Form, record: &Record) -> String {
    match (&record.old_image, &record.new_image) {
        (None, Some(new)) => form.write(new).to_string(),
        (Some(old), None) if record.event_name == EventName::Remove => form.write(old).to_string(),
        (Some(old), None) => format!("was {}", form.write(old)),
        (None, None) => String::new(),
        (Some(old), Some(new)) => differences(form, old, new),
    }
}

/// The attributes in which two items differ, for people.
pub fn differences(form: Form, old: &Item, new: &Item) -> String {
    let (Value::Object(old), Value::Object(new)) = (form.write(old), form.write(new)) else {
        return String::new();
    };
    let set = new.iter().filter(|(name, value)| old.get(*name) != Some(value));
    let set = set.map(|(name, value)| match old.get(name) {
        Some(before) => format!("{name}: {before} -> {value}"),
        None => format!("{name}: {value}"),
    });
    let removed = old.keys().filter(|name| !new.contains_key(*name)).map(|name| format!("{name} removed"));
    set.chain(removed).collect::<Vec<_>>().join(", ")
}

#[cfg(test)]
mod tests {
    use watertable_client::SequenceNumber;

    use super::*;

    fn record(old: Option<&str>, new: Option<&str>) -> Record {
        let item = |text: &str| Form::Plain.parse(text).expect("a good item");
        Record {
            event_id: "e".into(),
            event_name: EventName::Modify,
            sequence_number: SequenceNumber::new("100"),
            created_ms: 0,
            committed_ms: 0,
            keys: item(r#"{"id":"k"}"#),
            new_image: new.map(item),
            old_image: old.map(item),
            size_bytes: 3,
            is_expiry: false,
            transaction: None,
            writer: None,
        }
    }

    #[test]
    fn people_see_what_differs() {
        let modified = record(Some(r#"{"id":"k","a":1,"b":2}"#), Some(r#"{"id":"k","a":3,"c":4}"#));
        assert_eq!(
            line(Output::Table, Form::Plain, "s", &modified),
            r#"1970-01-01T00:00:00.000Z MODIFY {"id":"k"} a: 1 -> 3, c: 4, b removed"#
        );
        let keys_only = record(None, None);
        assert_eq!(
            line(Output::Table, Form::Plain, "s", &keys_only),
            r#"1970-01-01T00:00:00.000Z MODIFY {"id":"k"}"#
        );
    }

    #[test]
    fn programs_see_everything() {
        let text = line(Output::Json, Form::Typed, "s", &record(None, Some(r#"{"id":"k"}"#)));
        let value: Value = serde_json::from_str(&text).expect("JSON");
        assert_eq!(value["newImage"], json!({ "id": { "S": "k" } }));
        assert_eq!(value["oldImage"], Value::Null);
        assert_eq!((&value["shardId"], &value["sequenceNumber"]), (&json!("s"), &json!("100")));
    }

    #[test]
    fn starts() {
        assert!(matches!(parse_start("TRIM_HORIZON"), Ok(Start::TrimHorizon)));
        assert!(matches!(parse_start("latest"), Ok(Start::Latest)));
        assert!(matches!(parse_start("1970-01-01T00:00:01Z"), Ok(Start::AtTimestamp(1000))));
        assert!(parse_start("yesterday").is_err());
    }
}
