//! The flags that select records, and `stream tail --to`, which has the nodes search for them.

use std::{io::Write, time::Duration};

use serde_json::{Map, Value, json};
use tokio::time::{Instant, sleep};
use watertable_client::{Client, Record, RecordSelection, Search, SearchPage};
use watertable_core::{model::codec, stream::StreamArn};
use watertable_wire::rpc::item::Item;

use super::{
    Error, Global,
    json::Form,
    output::{Output, lines},
    tail,
    ticker::Ticker,
    time,
};

/// A search shows its progress once it has found nothing for this long.
const QUIET: Duration = Duration::from_secs(1);

/// Which records are meant, apart from their time.
#[derive(Debug, clap::Args)]
#[group(id = "selection", multiple = true)]
pub struct SelectionFlags {
    /// Only the item with this key, or the items with this partition key, as JSON.
    #[arg(long)]
    key: Option<String>,
    /// Only records that match a pattern, as for triggers; repeatable, and one must match.
    #[arg(long, value_name = "PATTERN")]
    filter: Vec<String>,
    /// Only records with this text in a name, string or number, in upper or lower case.
    #[arg(long, value_parser = clap::builder::NonEmptyStringValueParser::new())]
    text: Option<String>,
    /// Only the changes made with the access key of this name. The table must record writers: see `stream writers`.
    #[arg(long, value_name = "NAME", value_parser = clap::builder::NonEmptyStringValueParser::new())]
    writer: Option<String>,
    /// Select by the times in the records, even where a clock that was ahead has made those times wrong.
    #[arg(long)]
    by_log_time: bool,
}

impl SelectionFlags {
    /// Whether none of the flags was given.
    pub fn is_empty(&self) -> bool {
        self.words().is_empty()
    }

    /// The records that the flags select in a range of time. `form` is the form of the key.
    pub fn within(&self, from_ms: u64, to_ms: Option<u64>, form: Form) -> Result<RecordSelection, Error> {
        let key = self.key.as_ref().map(|key| form.parse(key)).transpose()?;
        Ok(RecordSelection {
            from_ms,
            to_ms,
            key: key.map(|key| Item::from_encoded(codec::encoded(&key))),
            filters: self.patterns()?,
            text: self.text.clone().unwrap_or_default(),
            by_log_time: self.by_log_time,
        })
    }

    /// The filters, each of which also asks for the writer. A node that does not know writers refuses such a pattern, where it
    /// would ignore a new field of the request.
    fn patterns(&self) -> Result<Vec<String>, Error> {
        let Some(name) = &self.writer else { return Ok(self.filter.clone()) };
        let with_writer = |pattern: &str| {
            let invalid = |why: &str| Error::Invalid(format!("the filter {pattern} {why}"));
            let mut members: Map<String, Value> =
                serde_json::from_str(pattern).map_err(|_| invalid("is not a JSON object"))?;
            if members.keys().any(|member| member.split('.').next() == Some("writer")) {
                return Err(invalid("names a writer: leave out --writer"));
            }
            members.insert("writer".to_owned(), json!({"name": [name]}));
            Ok(Value::Object(members).to_string())
        };
        if self.filter.is_empty() {
            return Ok(vec![with_writer("{}")?]);
        }
        self.filter.iter().map(|pattern| with_writer(pattern)).collect()
    }

    /// The writer that is asked for.
    pub fn writer(&self) -> Option<&str> {
        self.writer.as_deref()
    }

    /// The flags as they are typed into a shell.
    pub fn words(&self) -> Vec<String> {
        let flags = [
            ("key", self.key.as_slice()),
            ("filter", &self.filter),
            ("text", self.text.as_slice()),
            ("writer", self.writer.as_slice()),
        ];
        flags
            .into_iter()
            .flat_map(|(flag, values)| values.iter().map(move |value| quoted(flag, value)))
            .chain(self.by_log_time.then(|| "--by-log-time".to_owned()))
            .collect()
    }
}

/// A flag with its value, quoted for a shell.
pub fn quoted(flag: &str, value: &str) -> String {
    format!("--{flag}={}", shell_word(value))
}

/// A text that a shell takes as one word, and does not expand.
pub fn shell_word(text: &str) -> String {
    format!("'{}'", text.replace('\'', r"'\''"))
}

/// A time in ms since 1970.
pub fn parse_moment(text: &str) -> Result<u64, String> {
    let moment = if text == "now" { Some(time::now_ms()) } else { time::parse_time(text) };
    moment
        .ok_or_else(|| format!("{text} is not now, a time like 2026-01-31T14:02:00+01:00 or an age like 5m"))
}

/// Says why `--writer` cannot select all changes of that writer since a time, if the table has not recorded them.
pub async fn unrecorded_writers(
    client: &Client,
    stream_arn: &str,
    from_ms: u64,
) -> Result<Option<&'static str>, Error> {
    let Some(arn) = StreamArn::parse(stream_arn) else { return Ok(None) };
    // A key that may read the stream need not be allowed to describe the table.
    if client.describe_table(&arn.table).await.is_ok_and(|table| !table.records_writers) {
        return Ok(Some(
            "the table does not record writers, so --writer selects only changes from a time when it did",
        ));
    }
    let selection = Some(RecordSelection { from_ms, by_log_time: true, ..RecordSelection::default() });
    let first = Search { stream_arn: stream_arn.to_owned(), selection, limit: 1, ..Search::default() };
    let page = client.search_records(&first).await?;
    Ok(page.records.first().is_some_and(|(_, record)| record.writer.is_none()).then_some(
        "the first change of this range names no writer. --writer does not select changes from before the table recorded writers",
    ))
}

/// The pages of a search, oldest first. It tells the user of its progress, and of changes that the stream lacks.
pub struct Pages<'a> {
    client: &'a Client,
    output: Output,
    /// `None`: it is finished.
    search: Option<Search>,
    to_ms: u64,
    /// The user knows that changes before this time may be missing.
    known_ms: Option<u64>,
}

impl<'a> Pages<'a> {
    /// Waits until the end of the range has passed.
    pub async fn start(client: &'a Client, search: Search, output: Output) -> Self {
        let RecordSelection { from_ms, to_ms, .. } = search.selection.clone().unwrap_or_default();
        if let Some(wait_ms @ 1..) = to_ms.map(|to_ms| to_ms.saturating_sub(time::now_ms())) {
            eprintln!("waiting {} for the end of the range", time::short_duration(wait_ms));
            sleep(Duration::from_millis(wait_ms + 1)).await;
        }
        // Without a start, only a trim during the search is worth a warning.
        let known_ms = (from_ms > 0).then_some(from_ms);
        Self { client, output, search: Some(search), to_ms: to_ms.unwrap_or(u64::MAX), known_ms }
    }

    /// Up to `limit` records, each with the id of its shard. `None`: there are no more.
    pub async fn next(&mut self, limit: u64) -> Result<Option<Vec<(String, Record)>>, Error> {
        let began = Instant::now();
        let mut ticker = None;
        while let Some(search) = self.search.take() {
            let search = Search { limit: if limit < 10_000 { limit as u32 } else { 0 }, ..search };
            let page = self.client.search_records(&search).await?;
            self.warn_of_gaps(&page, search.page_token.is_none());
            self.search = page.next.map(|token| Search { page_token: Some(token), ..search });
            if !page.records.is_empty() {
                return Ok(Some(page.records));
            }
            if began.elapsed() > QUIET {
                let line = format!("searching: {:.0} %", 100.0 * page.progress);
                ticker.get_or_insert_with(|| Ticker::new(self.output)).show(&line);
            }
        }
        Ok(None)
    }

    fn warn_of_gaps(&mut self, page: &SearchPage, is_first: bool) {
        if page.complete_from_ms > *self.known_ms.get_or_insert(page.complete_from_ms) {
            let since = time::format_rfc3339(*self.known_ms.insert(page.complete_from_ms));
            eprintln!(
                "warning: changes before {since} may be missing: they are trimmed, or the stream was off"
            );
        }
        if let Some(ended_ms) = page.complete_to_ms.filter(|ms| is_first && *ms < self.to_ms) {
            let ended = time::format_rfc3339(ended_ms);
            eprintln!("warning: changes after {ended} are missing: the stream has ended");
        }
    }
}

/// Prints up to `limit` records, oldest first.
pub(super) async fn run(
    global: &Global,
    client: &Client,
    search: Search,
    mut limit: u64,
    form: Form,
) -> Result<(), Error> {
    let mut pages = Pages::start(client, search, global.output).await;
    while limit > 0
        && let Some(records) = pages.next(limit).await?
    {
        let mut out = lines();
        for (shard, record) in &records {
            writeln!(out, "{}", tail::line(global.output, form, shard, record))?;
        }
        out.flush()?;
        limit = limit.saturating_sub(records.len() as u64);
    }
    Ok(())
}
