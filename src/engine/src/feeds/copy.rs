//! What consumers and triggers share when they begin with a copy of their table.

use std::collections::BTreeMap;

use bytes::Bytes;
use watertable_core::{
    catalog::{ShardKey, ShardStart, Stream, StreamStatus, Streams, Table},
    stream::Cursor,
};

use super::Error;
use crate::node::CopyRequest;

/// Checks that a reader of these streams will get the changes that follow a copy.
pub(super) fn check_stream(table: &Table, streams: Streams) -> Result<(), Error> {
    let is_read = |stream: &&Stream| stream.ended_ms.is_none() && streams.contains(stream.stream_ms);
    let Some(stream) = table.latest_stream().filter(is_read) else {
        return Err(Error::Invalid("a start from a snapshot needs a stream that is on".to_owned()));
    };
    // A shard that is created later would begin without a copy of the items that existed before it.
    if table.stream_status(stream) == StreamStatus::Enabling {
        return Err(Error::Unavailable("the stream is still being turned on".to_owned()));
    }
    Ok(())
}

/// Puts a copy before the start in the newest shard of each partition. The items of a split partition are in its children.
pub(super) fn add_copies(table: &Table, starts: &mut BTreeMap<ShardKey, ShardStart>, salt: u64) {
    let split = table.split_partitions();
    let newest_ms = table.latest_stream().map(|stream| stream.stream_ms);
    let has_items = |shard: &ShardKey| Some(shard.stream_ms) == newest_ms && !split.contains(&shard.group);
    for (_, start) in starts.iter_mut().filter(|(shard, _)| has_items(shard)) {
        *start = ShardStart::Copy { from: start.cursor(), salt };
    }
}

/// The request for the items after a key. The reader has passed the changes before `next`, in a shard that was opened at the
/// index `opened`.
pub(super) fn page_request(
    after: Option<Bytes>,
    next: Option<Cursor>,
    opened: u64,
    items_max: usize,
) -> CopyRequest {
    // If an entry was passed in part, the page must include all of it.
    let passed = next.map_or(0, |next| next.index.saturating_sub(u64::from(next.ordinal == 0)));
    // Changes before the shard was opened are in no record, so the page must include them.
    CopyRequest { after, items_max, min_index: passed.max(opened) }
}
