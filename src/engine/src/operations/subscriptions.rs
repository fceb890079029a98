//! The steps of a subscription. Each authorizes anew: the caller may have lost the right meanwhile.

use std::{collections::BTreeMap, time::Duration};

use tokio::sync::watch;
use watertable_core::{
    catalog::{Positions, StreamStatus},
    model::id::{GroupId, TableId},
    stream::{Cursor, Mark, Record, SequenceNumber, ShardId, Start, StreamArn},
};

use super::streams::sequence_number;
use crate::{
    feeds::{LogReader, Resolver, StreamShard, check_interval},
    guard::Guarded,
    node::{Error, NextShard, PositionMarks, ReadTimeline, ResponseMemory, ShardRef, SubscriptionStart},
};

/// How often to check whether a stream has been turned on, or a shard has children.
pub const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Finds where a subscription begins, once the stream is on. `resume`: sequence numbers by the ids of their shards.
pub async fn begin(
    caller: &Guarded,
    stream: &StreamArn,
    start: Start,
    resume: BTreeMap<&str, &str>,
) -> Result<SubscriptionStart, Error> {
    let resume = resume.into_iter().filter_map(|(shard, number)| Some((ShardId::parse(shard)?, number)));
    let resume =
        resume.map(|(shard, number)| Ok((shard, sequence_number(number)?))).collect::<Result<_, Error>>()?;
    loop {
        let view = caller.node().stream(stream).await;
        if caller.authorize_stream(stream).and(view)?.status != StreamStatus::Enabling {
            return caller.node().start_subscription(stream, start, &resume).await;
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// The memory against which a subscription's pages count.
pub fn memory(caller: &Guarded) -> ResponseMemory {
    caller.node().response_memory().clone()
}

/// Reads the next records of a shard; see `LogReader::next`.
pub async fn poll(
    caller: &Guarded,
    stream: &StreamArn,
    shard: ShardId,
    timeline: ReadTimeline,
    reader: &mut LogReader,
    limit: usize,
) -> Result<Option<Vec<Record>>, Error> {
    let records = reader
        .next(&StreamShard { node: caller.node(), stream, shard: ShardRef::Listed(shard) }, limit)
        .await;
    caller.node().ensure_not_frozen()?;
    timeline.ensure_current(&caller.node().catalog())?;
    caller.authorize_stream(stream).and(records)
}

/// The shards to read after one that has ended, where the subscription had this cursor; `None`: they are not known yet.
pub async fn next_shards(
    caller: &Guarded,
    stream: &StreamArn,
    positions: &Positions,
    marks: &PositionMarks,
    ended: ShardId,
    cursor: Option<Cursor>,
) -> Result<Option<Vec<NextShard>>, Error> {
    let next = match caller.node().next_shards(stream, positions, marks, ended, cursor).await {
        Err(error) if error.is_unavailable() || matches!(error, Error::Unknown) => Ok(None),
        next => next,
    };
    caller.node().ensure_not_frozen()?;
    caller.authorize_stream(stream).and(next)
}

/// For a shard that is unavailable. Errors: `Unavailable` if the subscriber should not wait for it at this node.
pub fn ensure_worth_waiting(caller: &Guarded, stream: &StreamArn, shard: ShardId) -> Result<(), Error> {
    caller.node().ensure_reaches_shard(stream, shard)
}

/// The number after which a client resumes at a cursor that has this mark.
pub fn number_before(
    caller: &Guarded,
    stream: &StreamArn,
    shard: ShardId,
    cursor: Cursor,
    mark: Option<Mark>,
) -> SequenceNumber {
    caller.node().catalog().numbering(stream.stream_ms, shard.group).before(cursor, mark)
}

/// In each partition, the cursor before which a subscriber has been sent all records.
pub type Sent = BTreeMap<GroupId, Cursor>;

/// The resolved times of a subscription.
pub struct ResolvedTimes {
    caller: Guarded,
    table: TableId,
    stream_ms: u64,
    resolver: Resolver,
}

impl ResolvedTimes {
    /// For a subscription that has [begun](begin). `None` if the interval is 0.
    pub fn new(caller: &Guarded, stream: &StreamArn, interval_ms: u32) -> Result<Option<Self>, Error> {
        let Some(interval) = check_interval(interval_ms)? else { return Ok(None) };
        let table = caller.node().table_of_stream(stream)?;
        let resolver = Resolver::new(caller.node().clone(), interval);
        Ok(Some(Self { caller: caller.clone(), table, stream_ms: stream.stream_ms, resolver }))
    }

    /// Waits for the next time, ms since 1970. `None`: the subscription has ended.
    pub async fn next(&mut self, sent: &mut watch::Receiver<Sent>) -> Option<u64> {
        loop {
            let catalog = self.caller.node().catalog();
            let table = catalog.tables.get(&self.table)?;
            table.latest_stream().filter(|stream| stream.stream_ms == self.stream_ms)?;
            if let Some(time_ms) = self.resolver.poll(table, |shard| sent.borrow().get(&shard.group).copied())
            {
                return Some(time_ms);
            }
            tokio::select! {
                biased;
                () = self.resolver.changed() => {}
                changed = sent.changed() => changed.ok()?,
            }
        }
    }
}
