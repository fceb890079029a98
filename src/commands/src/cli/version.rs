//! `item get --at`: an earlier version of an item, from its table's stream.

use watertable_client::{Client, EventName, ReadOptions, Record, RecordSelection, Search};
use watertable_core::{
    model::{Item, TableName, codec},
    stream::CLOCK_OFFSET_MS_MAX,
};
use watertable_wire::rpc::item;

use super::{Error, Output, ticker::Ticker, time};

const ADVICE: &str =
    "With a backup or point-in-time recovery, `watertable restore` brings back an earlier state";

/// The ARN of a table's stream. Errors: it is off.
pub(super) async fn present_stream(client: &Client, table: &TableName) -> Result<String, Error> {
    let described = client.describe_table(table).await?;
    let arn = described.latest_stream_arn.filter(|_| described.stream.is_some());
    arn.ok_or_else(|| Error::Invalid(format!("the stream of table {table} is off. {ADVICE}")))
}

/// The item with all changes that count at or before a time; `None`: it did not exist then.
pub(super) async fn at(
    output: Output,
    client: &Client,
    table: &TableName,
    key: &Item,
    at_ms: u64,
) -> Result<Option<Item>, Error> {
    if at_ms > time::now_ms() {
        return Err(Error::Invalid(format!("{} is in the future", time::format_rfc3339(at_ms))));
    }
    // Read first: if no change has followed the time even after this, it is the version.
    let options = ReadOptions { consistent: true, ..ReadOptions::default() };
    let present = client.get_item_with(table, key, options).await?.item;
    let stream_arn = present_stream(client, table).await?;
    let search = |from_ms, to_ms, newest_first| {
        let key = Some(item::Item::from_encoded(codec::encoded(key)));
        let selection = Some(RecordSelection { from_ms, to_ms, key, ..RecordSelection::default() });
        Search { stream_arn: stream_arn.clone(), selection, newest_first, limit: 1, ..Search::default() }
    };
    let unknown = |why: &str| {
        Error::Invalid(format!("that version is not known: the stream of table {table} {why}. {ADVICE}"))
    };
    let (next, complete_from_ms) = first(output, client, search(at_ms + 1, None, false)).await?;
    if complete_from_ms > at_ms + 1 {
        return Err(unknown(&format!(
            "has all changes only from {} on",
            time::format_rfc3339(complete_from_ms)
        )));
    }
    let created_ms = client.describe_table(table).await?.created_ms;
    // If `complete_from_ms` is set, the check above has shown that the table existed at that time.
    let may_precede_table = complete_from_ms == 0 && at_ms < created_ms;
    if may_precede_table && !has_change_until(output, client, &stream_arn, at_ms).await? {
        // The clocks of two nodes may differ a little.
        let surely_earlier_ms = created_ms.saturating_sub(CLOCK_OFFSET_MS_MAX);
        if created_ms > time::now_ms()
            || has_change_until(output, client, &stream_arn, surely_earlier_ms).await?
        {
            return Err(unknown(
                "has no change from before that time, and a clock was ahead when the table was created",
            ));
        }
        return Err(Error::Negative(format!(
            "table {table} was created later, at {}",
            time::format_rfc3339(created_ms)
        )));
    }
    let Some(next) = next else { return Ok(present) };
    if next.old_image.is_some() || next.event_name == EventName::Insert {
        return Ok(next.old_image);
    }
    let (last, _) = first(output, client, search(0, Some(at_ms), true)).await?;
    last.and_then(|last| last.new_image).map(Some).ok_or_else(|| unknown("has no old images"))
}

/// Whether any item had changed by a time. After a clock was ahead, a table can be older than its creation time says.
async fn has_change_until(
    output: Output,
    client: &Client,
    stream_arn: &str,
    at_ms: u64,
) -> Result<bool, Error> {
    let selection = Some(RecordSelection { to_ms: Some(at_ms), ..RecordSelection::default() });
    let search = Search { stream_arn: stream_arn.to_owned(), selection, limit: 1, ..Search::default() };
    let (record, _) = first(output, client, search).await?;
    Ok(record.is_some())
}

/// The first record, and the time before which changes may be missing.
async fn first(output: Output, client: &Client, mut search: Search) -> Result<(Option<Record>, u64), Error> {
    let mut ticker = Ticker::new(output);
    loop {
        let page = client.search_records(&search).await?;
        let found = page.records.into_iter().map(|(_, record)| record).next();
        if found.is_some() || page.next.is_none() {
            return Ok((found, page.complete_from_ms));
        }
        ticker.show(&format!("searching: {:.0} %", 100.0 * page.progress));
        search.page_token = page.next;
    }
}
