//! Takes the cuts of a table for a reader that wants resolved times. [`Frontier`] decides what they mean.

use std::{collections::BTreeMap, ops::RangeInclusive, time::Duration};

use futures::{FutureExt, StreamExt, TryStreamExt, future::BoxFuture, stream};
use tokio::time::{Instant, sleep_until};
use watertable_core::{
    catalog::{ShardKey, Table},
    model::id::GroupId,
    stream::{Coverage, Cursor, Frontier},
};
use watertable_runtime::finished;

use crate::node::{Error, GetCoverage, LOOKUPS_MAX, Node};

/// How often a reader may ask for resolved times, ms. Each costs an idle partition an entry.
const INTERVAL_MS: RangeInclusive<u32> = 50..=3_600_000;
/// The longest pause after a cut that has resolved nothing.
const RETRY_DELAY: Duration = Duration::from_millis(100);

/// Checks the interval that a reader has asked for; 0: it wants no resolved times.
pub(crate) fn check_interval(interval_ms: u32) -> Result<Option<Duration>, Error> {
    if interval_ms == 0 {
        return Ok(None);
    }
    if !INTERVAL_MS.contains(&interval_ms) {
        let (min, max) = INTERVAL_MS.into_inner();
        return Err(Error::Invalid(format!(
            "the interval of resolved times must be from {min} to {max} ms, not {interval_ms}"
        )));
    }
    Ok(Some(Duration::from_millis(interval_ms.into())))
}

/// Its owner calls [`poll`](Self::poll) whenever the reader or the table has changed, or [`changed`](Self::changed) has returned.
pub(crate) struct Resolver {
    node: Node,
    interval: Duration,
    frontier: Frontier,
    /// The stream and the partitions of the last cut.
    stream_ms: u64,
    partitions: Vec<GroupId>,
    cutting: Option<BoxFuture<'static, Result<BTreeMap<GroupId, Coverage>, Error>>>,
    /// When the next cut is due.
    due: Instant,
}

impl Resolver {
    pub(crate) fn new(node: Node, interval: Duration) -> Self {
        Self {
            node,
            interval,
            frontier: Frontier::default(),
            stream_ms: 0,
            partitions: Vec::new(),
            cutting: None,
            due: Instant::now(),
        }
    }

    /// Begins anew, so that the next time includes all changes until now.
    pub(crate) fn restart(&mut self) {
        *self = Self::new(self.node.clone(), self.interval);
    }

    /// Changes the interval. If it gets shorter, the next cut is taken at once.
    pub(crate) fn set_interval(&mut self, interval: Duration) {
        if interval < self.interval {
            self.cutting = None;
            self.due = Instant::now();
        }
        self.interval = interval;
    }

    /// See [`Frontier::advance`].
    pub(crate) fn advance(&mut self, time_ms: u64) {
        self.frontier.advance(time_ms);
    }

    /// The shards in which the reader has not passed the cut.
    pub(crate) fn awaited(&self) -> impl Iterator<Item = ShardKey> {
        self.frontier.awaited().map(|group| ShardKey { stream_ms: self.stream_ms, group })
    }

    /// Returns a new resolved time, if there is one. `cursor_in`: before where the reader has all records of a shard, and of
    /// all shards before it.
    pub(crate) fn poll(
        &mut self,
        table: &Table,
        cursor_in: impl Fn(ShardKey) -> Option<Cursor>,
    ) -> Option<u64> {
        let stream_ms = table.latest_stream().filter(|stream| stream.ended_ms.is_none())?.stream_ms;
        // The reader has no cursor in a shard that it has finished.
        if stream_ms != self.stream_ms || table.partitions != self.partitions {
            self.stream_ms = stream_ms;
            self.partitions.clone_from(&table.partitions);
            self.cutting = None;
            self.frontier.discard();
        }
        let resolved_ms = self.frontier.on_progress(|group| cursor_in(ShardKey { stream_ms, group }));
        if self.cutting.is_none() && !self.frontier.is_pending() {
            self.cutting = Some(self.cut().boxed());
        }
        resolved_ms
    }

    /// Waits for the next cut. It may be cancelled.
    pub(crate) async fn changed(&mut self) {
        match finished(&mut self.cutting).await {
            Ok(cut) => self.frontier.on_cut(&cut),
            Err(error) => tracing::debug!(%error, "could not resolve a time; retrying"),
        }
        self.cutting = None;
        let pause = if self.frontier.is_pending() { self.interval } else { self.interval.min(RETRY_DELAY) };
        self.due = Instant::now() + pause;
    }

    fn cut(&self) -> impl Future<Output = Result<BTreeMap<GroupId, Coverage>, Error>> + use<> {
        let Self { stream_ms, due, .. } = *self;
        let age_ms_max = self.interval.as_millis() as u64 / 2;
        let request = GetCoverage { stream_ms, at_least_ms: self.frontier.wanted_ms(), age_ms_max };
        let node = self.node.clone();
        let answers = stream::iter(self.partitions.clone()).map(move |group| {
            let node = node.clone();
            async move {
                let coverage = node.send(group, request).await?;
                Ok((group, coverage.ok_or_else(|| Error::unavailable("a shard is not open"))?))
            }
        });
        sleep_until(due).then(|()| answers.buffer_unordered(LOOKUPS_MAX).try_collect())
    }
}
