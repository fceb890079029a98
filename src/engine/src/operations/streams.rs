//! Operations on streams.

use std::{ops::Range, time::Duration};

use tokio::time::Instant;
use watertable_core::{
    catalog::{Command, ShardKey, ShardPosition},
    model::{
        Item, TableName,
        codec::decode_item,
        id::{GroupId, Timeline},
    },
    stream::{
        Cursor, IteratorPosition, Mark, Record, SequenceNumber, ShardId, ShardIterator, Start, StreamArn,
    },
};

use super::{cut_to_page, invalid, page_size, subscriptions, tables};
use crate::{
    guard::Guarded,
    node::{
        Error, ReadTimeline, RecordsPage, ShardRef, ShardView, StreamView, log_reader::PageRequest,
        mark_of_number,
    },
};

/// Most entries in a page of streams or shards.
const LIST_MAX: usize = 100;
/// Most records in a page.
const RECORDS_MAX: usize = 1000;

/// A search for the records of an item returns what it has after this time, or with this many bytes.
const SEARCH_TIMEOUT: Duration = Duration::from_millis(500);
const SEARCH_BYTES_MAX: usize = 256 * 1024;

/// Where a client wants to start in a shard.
pub enum IteratorStart<'a> {
    TrimHorizon,
    Latest,
    At(&'a str),
    After(&'a str),
    Timestamp(u64),
}

/// Parses a sequence number. Errors: `Invalid`.
pub(super) fn sequence_number(text: &str) -> Result<SequenceNumber, Error> {
    SequenceNumber::parse(text).ok_or_else(|| invalid(format!("Invalid SequenceNumber: {text}")))
}

/// Parses a stream ARN. Errors: `Invalid`.
fn arn(text: &str) -> Result<StreamArn, Error> {
    StreamArn::parse(text).ok_or_else(|| invalid(format!("Invalid StreamArn: {text}")))
}

/// Parses the ARN of a stream on which the caller may do the operation.
pub fn authorize(caller: &Guarded, text: &str) -> Result<StreamArn, Error> {
    let arn = arn(text)?;
    caller.authorize_stream(&arn)?;
    Ok(arn)
}

/// The newest stream of a table whose records the caller may read.
pub async fn latest(caller: &Guarded, table: &str) -> Result<StreamArn, Error> {
    let table = TableName::parse(table)?;
    let found = tables::look_up(caller, &table).await;
    let stream_ms =
        caller.authorize_records(&table).and(found)?.latest_stream().map(|stream| stream.stream_ms);
    let none = || Error::NotFound(format!("Requested resource not found: Table {table} has no stream"));
    Ok(StreamArn { stream_ms: stream_ms.ok_or_else(none)?, table })
}

/// A page of streams, and the last of them if there are more.
pub async fn list(
    caller: &Guarded,
    table: &str,
    limit: u32,
    start: Option<&str>,
) -> Result<(Vec<StreamArn>, Option<String>), Error> {
    let limit = page_size(limit, LIST_MAX)?;
    let table = if table.is_empty() { None } else { Some(TableName::parse(table)?) };
    let start = start.map(arn).transpose()?.map(|start| start.to_string());
    caller.node().ensure_catalog_synced().await?;
    let mut arns = caller.node().streams(table.as_ref());
    arns.retain(|arn| start.as_ref().is_none_or(|start| arn.to_string() > *start));
    let last = cut_to_page(&mut arns, limit).map(ToString::to_string);
    Ok((arns, last))
}

/// A stream with a page of its shards, and the last of them if there are more. `parent`: only the children of this
/// shard.
pub async fn describe(
    caller: &Guarded,
    stream_arn: &str,
    limit: u32,
    start: Option<&str>,
    parent: Option<&str>,
) -> Result<(StreamView, Option<ShardId>), Error> {
    let limit = page_size(limit, LIST_MAX)?;
    let arn = authorize(caller, stream_arn)?;
    if parent.is_some() {
        // Another node may just have shown the parent's end. Without a majority of the catalog, the replicas are asked.
        let _ = caller.node().catch_up().await;
    }
    let mut stream = caller.node().stream(&arn).await?;
    if let Some(parent) = parent {
        let is_child = |shard: &ShardView| shard.parent.is_some_and(|known| known.to_string() == parent);
        stream.shards.retain(is_child);
    }
    stream.shards.retain(|shard: &ShardView| start.is_none_or(|start| shard.id.to_string().as_str() > start));
    let last = cut_to_page(&mut stream.shards, limit).map(|shard| shard.id);
    Ok((stream, last))
}

/// Discards the records of a stream. Errors: `Invalid` if the stream is on.
pub async fn discard(caller: &Guarded, stream_arn: &str) -> Result<(), Error> {
    let arn = authorize(caller, stream_arn)?;
    let status = caller.node().stream(&arn).await?.status;
    if tables::is_on(status) {
        return Err(invalid(format!("Stream {arn} is on: turn it off before its records are discarded")));
    }
    caller.feeds().finish_before_discard(&arn.table).await;
    caller
        .node()
        .command(Command::DiscardStream { name: arn.table, stream_ms: arn.stream_ms })
        .await
        .map(drop)
}

/// Creates an iterator for a shard.
pub async fn iterator(
    caller: &Guarded,
    stream_arn: &str,
    shard: &str,
    from: IteratorStart<'_>,
) -> Result<String, Error> {
    let stream = authorize(caller, stream_arn)?;
    let shard = listed_shard(caller, &stream, shard_id(shard)?, &from).await?;
    let timeline = ReadTimeline::of_stream(caller.node(), &stream, Timeline::FIRST).await?;
    let (cursor, mark) = start_position(caller, &stream, shard, from).await?;
    timeline.ensure_current(&caller.node().catalog())?;
    let position = cursor.map_or(IteratorPosition::TrimHorizon, IteratorPosition::At);
    let token = ShardIterator {
        stream,
        shard,
        position,
        timeline: timeline.timeline(),
        mark,
        issued_ms: caller.now_ms(),
        nonce: caller.node().random(),
    };
    Ok(token.seal(&caller.node().catalog().secret))
}

/// Triggers and consumers show one id for all shards of a partition. With a sequence number, it stands for the listed shard
/// that has this number.
async fn listed_shard(
    caller: &Guarded,
    stream: &StreamArn,
    shard: ShardId,
    from: &IteratorStart<'_>,
) -> Result<ShardId, Error> {
    let (IteratorStart::At(text) | IteratorStart::After(text)) = from else { return Ok(shard) };
    let Some(number) = SequenceNumber::parse(text).filter(|_| shard.created_ms == stream.stream_ms) else {
        return Ok(shard);
    };
    let has_it =
        |view: &ShardView| view.id.group == shard.group && view.ending.is_none_or(|ending| number <= ending);
    Ok(caller.node().stream(stream).await?.shards.into_iter().find(has_it).map_or(shard, |view| view.id))
}

fn shard_id(text: &str) -> Result<ShardId, Error> {
    if !(28..=65).contains(&text.len()) {
        return Err(invalid(format!("Invalid ShardId: {text}: it must have 28 to 65 characters")));
    }
    let missing = || Error::NotFound("Requested resource not found: Shard does not exist".to_owned());
    ShardId::parse(text).ok_or_else(missing)
}

/// Where a reader of a shard starts, and the mark of that position; `None`: at the trim horizon. Errors: `Invalid` if that is in
/// the future or outside the shard.
async fn start_position(
    caller: &Guarded,
    stream: &StreamArn,
    shard: ShardId,
    from: IteratorStart<'_>,
) -> Result<(Option<Cursor>, Option<Mark>), Error> {
    let (start, mark) = match from {
        IteratorStart::TrimHorizon => (Start::TrimHorizon, None),
        IteratorStart::Latest => (Start::Latest, None),
        IteratorStart::At(text) => numbered_start(caller, stream, shard, text, Start::At).await?,
        IteratorStart::After(text) => numbered_start(caller, stream, shard, text, Start::After).await?,
        IteratorStart::Timestamp(ms) if ms > caller.now_ms() => {
            return Err(invalid("Timestamp must not be in the future"));
        }
        IteratorStart::Timestamp(ms) => (Start::Timestamp(ms), None),
    };
    match caller.node().locate_iterator(stream, shard, start).await {
        Err(missing @ Error::NotFound(_)) => {
            let cursor = match start {
                Start::TrimHorizon => None,
                Start::Latest | Start::Timestamp(_) => Some(Cursor::END),
                Start::At(cursor) => Some(cursor),
                Start::After(cursor) => Some(cursor.next()),
            };
            caller.node().end_of_forgotten(stream, shard, cursor).await?.ok_or(missing)?;
            Ok((cursor, mark))
        }
        Ok(Some(cursor)) if matches!(start, Start::Latest | Start::Timestamp(_)) && cursor != Cursor::END => {
            let shard = ShardKey { stream_ms: stream.stream_ms, group: shard.group };
            Ok((Some(cursor), caller.node().mark_at(shard, cursor).await?))
        }
        cursor => Ok((cursor?, mark)),
    }
}

/// The start at or after a sequence number, which must lie in the shard, and its mark.
async fn numbered_start(
    caller: &Guarded,
    stream: &StreamArn,
    shard: ShardId,
    text: &str,
    start: fn(Cursor) -> Start,
) -> Result<(Start, Option<Mark>), Error> {
    let number = sequence_number(text)?;
    let start = start(Cursor::at(number));
    let view = caller.node().stream(stream).await?.shards.into_iter().find(|view| view.id == shard);
    let mark = match check_number(caller, stream, shard.group, number).await {
        // Triggers and consumers show the number of the next entry, which may not be logged yet.
        Err(Error::LostPosition) if matches!(start, Start::At(Cursor { index: 1.., ordinal: 0 })) => {
            let before = SequenceNumber { index: number.index - 1, ..number };
            check_number(caller, stream, shard.group, before).await?
        }
        mark => mark?,
    };
    let is_beyond = |ending: SequenceNumber| Cursor::at(number) > Cursor::at(ending);
    if view.is_some_and(|view| view.ending.is_some_and(is_beyond)) {
        return Err(invalid(format!("Invalid SequenceNumber: {text} lies outside the shard")));
    }
    Ok((start, mark))
}

/// The mark of a sequence number. Errors: `LostPosition` or `Invalid` if the partition does not have the number's entry.
async fn check_number(
    caller: &Guarded,
    stream: &StreamArn,
    group: GroupId,
    number: SequenceNumber,
) -> Result<Option<Mark>, Error> {
    let node = caller.node();
    let check = async || {
        let mark = mark_of_number(&node.catalog(), stream.stream_ms, group, number)?;
        let shard = ShardKey { stream_ms: stream.stream_ms, group };
        node.ensure_kept(node.table_of_stream(stream)?, shard, mark).await?;
        Ok(mark)
    };
    match check().await {
        Err(Error::LostPosition | Error::Invalid(_)) => {
            node.catch_up().await?; // this node may not have heard of a recovery yet
            check().await
        }
        mark => mark,
    }
}

/// Whether the leader confirms that no change which was acknowledged before this call follows an iterator.
pub async fn is_at_end(caller: &Guarded, iterator: &str) -> bool {
    let secret = caller.node().catalog().secret;
    let Ok(token) = ShardIterator::open(iterator, &secret, caller.now_ms()) else { return false };
    // A transaction that has a lock here may be committed already.
    if caller.node().has_locks(token.shard.group).await != Ok(false) {
        return false;
    }
    let page = records(caller, iterator, 1).await;
    page.is_ok_and(|(page, next)| page.is_confirmed && page.records.is_empty() && next.is_some())
}

/// The number after which a reader resumes at an iterator.
pub fn position_of(caller: &Guarded, iterator: &str) -> Option<SequenceNumber> {
    let token = ShardIterator::open(iterator, &caller.node().catalog().secret, caller.now_ms()).ok()?;
    let IteratorPosition::At(cursor) = token.position else { return None };
    Some(subscriptions::number_before(caller, &token.stream, token.shard, cursor, token.mark))
}

/// A page of records, and the iterator for the next page; `None` at the end of the shard.
pub async fn records(
    caller: &Guarded,
    iterator: &str,
    limit: u32,
) -> Result<(RecordsPage, Option<String>), Error> {
    let limit = page_size(limit, RECORDS_MAX)?;
    caller.node().ensure_catalog_synced().await?;
    let secret = caller.node().catalog().secret;
    let token = ShardIterator::open(iterator, &secret, caller.now_ms())?;
    caller.authorize_stream(&token.stream)?;
    let cursor = match token.position {
        IteratorPosition::TrimHorizon => None,
        IteratorPosition::At(cursor) => Some(cursor),
    };
    let timeline = ReadTimeline::of_stream(caller.node(), &token.stream, token.timeline).await?;
    // The end of a shard, as `LATEST` names it, is no place in the log.
    let position = ShardPosition::At(cursor.filter(|cursor| *cursor != Cursor::END));
    let shard = ShardKey { stream_ms: token.stream.stream_ms, group: token.shard.group };
    timeline.ensure_kept(&caller.node().catalog(), token.timeline, shard, &position)?;
    let request = PageRequest { mark: token.mark, ..PageRequest::at_once(cursor, limit) };
    let read = || caller.node().records(&token.stream, ShardRef::Listed(token.shard), request);
    let bytes_of = |page: &RecordsPage| page.records.iter().map(|record| record.size_bytes).sum();
    let page = match caller.node().read_for_response(read, bytes_of).await {
        Err(missing @ Error::NotFound(_)) => {
            let table = caller.node().table_of_stream(&token.stream)?;
            Box::pin(caller.node().ensure_kept(table, shard, token.mark)).await?;
            caller.node().end_of_forgotten(&token.stream, token.shard, cursor).await?.ok_or(missing)?
        }
        page => page?,
    };
    if let Some(cursor) = cursor.filter(|_| page.next.is_none() && page.records.is_empty()) {
        Box::pin(caller.node().check_descendants(&token.stream, token.shard, cursor)).await?;
    }
    timeline.ensure_current(&caller.node().catalog())?;
    let next = page.next.map(|cursor| {
        let next = ShardIterator {
            position: IteratorPosition::At(cursor),
            timeline: timeline.timeline(),
            mark: page.mark.or(token.mark),
            issued_ms: caller.now_ms(),
            nonce: caller.node().random(),
            ..token
        };
        next.seal(&secret)
    });
    Ok((page, next))
}

/// The records of one item within a time, ms since 1970, after a sequence number. If the search is not finished, also
/// returns how far it has come.
pub async fn changes_of_item(
    caller: &Guarded,
    stream_arn: &str,
    key: &Item,
    time_ms: Range<u64>,
    after: Option<&str>,
) -> Result<(Vec<Record>, Option<SequenceNumber>), Error> {
    let (stream, started) = (authorize(caller, stream_arn)?, Instant::now());
    let after_number = after.map(sequence_number).transpose()?;
    let after = after_number.map(Cursor::at);
    if after.is_none() && time_ms.start > caller.now_ms() {
        return Err(invalid("Timestamp must not be in the future"));
    }
    let (mut found, mut bytes) = (Vec::new(), 0);
    let lineage = caller.node().lineage_of(&stream, key).await?;
    if let Some(number) = after_number
        && let Some((group, _)) =
            lineage.iter().find(|(_, closed)| closed.is_none_or(|closed| number.index <= closed))
    {
        check_number(caller, &stream, *group, number).await?;
    }
    for (group, closed) in lineage {
        if closed.zip(after).is_some_and(|(closed, after)| closed < after.index) {
            continue;
        }
        let (shard, start) =
            (ShardRef::Partition(group), after.map_or(Start::Timestamp(time_ms.start), Start::After));
        let mut cursor = match caller.node().locate(&stream, shard, start).await {
            // A time before the trim horizon is no error, even if the whole shard is trimmed.
            Err(Error::Trimmed) if after.is_none() => continue,
            cursor => cursor?,
        };
        loop {
            let page =
                caller.node().records(&stream, shard, PageRequest::at_once(cursor, RECORDS_MAX)).await?;
            let last = page.records.last().map(|record| record.sequence_number);
            for record in page.records {
                if record.created_ms >= time_ms.end {
                    return Ok((found, None));
                }
                if decode_item(&record.keys).is_ok_and(|keys| keys == *key) {
                    bytes += record.size_bytes;
                    found.push(record);
                }
            }
            if last.is_none() || page.next.is_none() {
                break;
            }
            if bytes >= SEARCH_BYTES_MAX || started.elapsed() >= SEARCH_TIMEOUT {
                return Ok((found, last));
            }
            cursor = page.next;
            tokio::task::yield_now().await;
        }
    }
    Ok((found, None))
}
