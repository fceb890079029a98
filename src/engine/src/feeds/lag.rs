//! How far a reader is behind in a shard.

use std::time::Duration;

use watertable_core::{
    catalog::{ShardKey, ShardProgress, Table},
    partition::DueTicket,
    stream::{Cursor, Start, StreamArn},
};

use crate::node::{Error, Node, ShardRef, log_reader::PageRequest};

/// How long to look for the oldest record: long enough to wake a partition that rests.
const TIMEOUT: Duration = Duration::from_secs(3);

/// How far a reader is behind in a shard.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Lag {
    /// The age of the oldest record that it has not read, ms, and at least 1; 0: there is none; `None`: unknown at the moment.
    pub age_ms: Option<u64>,
    /// Whether records that it has not read are trimmed.
    pub has_gap: bool,
}

impl Lag {
    /// That of a reader that has finished the shard.
    pub(crate) const NONE: Self = Self { age_ms: Some(0), has_gap: false };

    /// What can be said if the reader's current position could not be loaded, so that an older one was measured. The reader
    /// may have passed the trimmed records since, so a gap is no finding. The lag is then unknown.
    pub(crate) fn unless_outdated(self, is_outdated: bool) -> Self {
        if is_outdated && self.has_gap { Self::default() } else { self }
    }

    /// Measures the lag of a registered reader at a cursor; `None`: at the trim horizon. `due`: its ticket, if it was restored.
    pub(crate) async fn measure(
        node: &Node,
        table: &Table,
        shard: ShardKey,
        cursor: Option<Cursor>,
        due: Option<DueTicket>,
    ) -> Self {
        Self::of_request(node, table, shard, PageRequest::at_once(cursor, 1).registered(due)).await
    }

    /// Measures the age of the oldest record that any reader can get.
    pub(crate) async fn of_horizon(node: &Node, table: &Table, shard: ShardKey) -> Self {
        Self::of_request(node, table, shard, PageRequest::at_once(None, 1)).await
    }

    async fn of_request(node: &Node, table: &Table, shard: ShardKey, request: PageRequest) -> Self {
        let stream = StreamArn { table: table.name.clone(), stream_ms: shard.stream_ms };
        let first = async |cursor| {
            let request = PageRequest { cursor, ..request };
            node.records(&stream, ShardRef::Partition(shard.group), request).await
        };
        let mut has_gap = false;
        let read = async {
            match first(request.cursor).await {
                Err(Error::Trimmed) => {
                    has_gap = true;
                    first(None).await
                }
                page => page,
            }
        };
        let page = tokio::time::timeout(TIMEOUT, read).await.ok().and_then(Result::ok);
        let known = table.stream(shard.stream_ms).and_then(|stream| stream.shards.get(&shard.group));
        let age_ms = page.and_then(|page| match page.records.first() {
            Some(record) => Some(node.now_ms().saturating_sub(record.created_ms).max(1)),
            // It may have children that `table` does not list.
            None if page.next.is_none() && known.is_some_and(|shard| shard.closed.is_none()) => None,
            None => page.is_confirmed.then_some(0),
        });
        Self { age_ms, has_gap }
    }

    /// How many records follow a cursor, and whether that is estimated from the first page. `None`: unknown at the moment.
    pub(crate) async fn count(
        node: &Node,
        stream: &StreamArn,
        shard: ShardKey,
        cursor: Option<Cursor>,
        due: Option<DueTicket>,
    ) -> Option<(u64, bool)> {
        let count = async {
            let partition = ShardRef::Partition(shard.group);
            let end = node.locate_in_backlog(shard, Start::Latest).await.ok()?;
            let request = PageRequest::at_once(cursor, usize::MAX).registered(due);
            let page = node.records(stream, partition, request).await.ok()?;
            if page.records.is_empty() && page.next.is_none_or(|next| next >= end) {
                return Some((0, false));
            }
            let (read, first) = (page.records.len() as u64, page.records.first()?.sequence_number.index);
            Some(match page.next.filter(|next| *next < end) {
                Some(next) => (read * (end.index - first) / (next.index - first).max(1), true),
                None => (read, false),
            })
        };
        tokio::time::timeout(TIMEOUT, count).await.ok()?
    }

    /// Measures the lag of a trigger. Its delivery may still try records that are trimmed.
    pub(crate) async fn of_trigger(
        node: &Node,
        table: &Table,
        shard: ShardKey,
        progress: &ShardProgress,
        due: Option<DueTicket>,
    ) -> Self {
        if progress.is_done {
            return Self::NONE;
        }
        let mut lag = Self::measure(node, table, shard, progress.cursor(), due).await;
        // A copy that has not begun will show every item as it is, so it needs no earlier change.
        lag.has_gap &= progress.copy.as_ref().is_none_or(|copy| copy.sent_to.is_some());
        let tried_ms = progress.oldest_ms.filter(|_| lag.has_gap).map(|ms| node.now_ms().saturating_sub(ms));
        // Items have no age, but a trigger that is still to get some has not caught up.
        let copying_ms = progress.is_copying().then_some(1).filter(|_| lag.age_ms.is_some());
        Self { age_ms: lag.age_ms.max(tried_ms).max(copying_ms), ..lag }
    }
}

/// Whether a consumer is far behind: its oldest unacknowledged record is older than half the retention. That is long before the
/// table stops keeping it.
pub(crate) fn is_at_risk(table: &Table, oldest_ms: u64) -> bool {
    oldest_ms > table.retention_ms / 2
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_gap_after_an_outdated_position_is_an_unknown_lag() {
        let gap = Lag { age_ms: Some(5), has_gap: true };
        assert_eq!(gap.unless_outdated(true), Lag { age_ms: None, has_gap: false });
        assert_eq!(gap.unless_outdated(false), gap);

        let behind = Lag { age_ms: Some(5), has_gap: false };
        assert_eq!(behind.unless_outdated(true), behind);
    }
}
