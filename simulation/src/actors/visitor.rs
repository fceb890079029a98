//! A client that knows only one node, as behind a load balancer.
//!
//! It checks `served`: a partition with a healthy majority takes a write through any node that is one of its
//! [entrances](crate::world::health::Majority::entrances), within 5 seconds, and the write's record is readable there within
//! 5 more. The time starts again with each fault that begins or ends. Meanwhile, an `inspector` checks the status.

use std::{pin::pin, sync::Arc, time::Duration};

use futures::future::{Either, select};
use watertable_client::{Client, Error, Options, Partition, Start};

use super::{
    Cast,
    inspector::{Inspector, inspect_nodes},
    prober::{ATTEMPT, SERVED, for_each_partition},
    sdk::put_somewhere,
    stage::{Shared, Stage},
};
use crate::{
    history::{EPOCH_MS, Key},
    world::{
        machine::{address, elapsed},
        network::Network,
    },
};

/// How long a write is tried that need not succeed: long enough for the inspector to judge the status meanwhile.
const HOPELESS: Duration = Duration::from_secs(11);
/// The pause between two attempts.
const PAUSE: Duration = Duration::from_millis(200);

/// Visits a random node for each partition, again and again.
pub async fn visit(cast: Cast, pace_ms: u64) {
    let inspecting = inspect_nodes(cast.shared.clone(), cast.seed);
    let visiting = for_each_partition(cast, pace_ms, async |cast, partition, key| {
        let node = cast.random.below(cast.shared.plan().nodes as u64) as usize;
        let options = Options { seed: Some(cast.random.next()), deadline: ATTEMPT, ..Options::default() };
        let client = Client::connect_over(Arc::new(Network), vec![address(node)], options);
        let client = client.expect("the address is good").without_discovery();
        let visit = Visit { shared: cast.shared.clone(), partition, node, client, begun: elapsed() };
        if visit.write(cast, key).await {
            visit.read(key).await;
        }
        cast.shared.history(|history| history.visits += 1);
    });
    futures::join!(visiting, inspecting);
}

struct Visit<'a> {
    shared: Shared,
    partition: &'a Partition,
    node: usize,
    client: Client,
    begun: Duration,
}

impl Visit<'_> {
    /// Whether to try again what was begun at a time. Reports it if it had to succeed by now.
    fn goes_on(&self, begun: Duration, what: &str) -> bool {
        let group = self.partition.group;
        let node = self.node;
        let majority = self.shared.majority(group).filter(|it| it.entrances.contains(&node));
        let since = majority.map(|it| begun.max(it.since).max(it.unchanged_since));
        if let Some(since) = since.filter(|since| elapsed() > *since + SERVED) {
            let what = format!("group {group} {what} through node {node} (from 0) since {since:?}");
            self.shared.note_violation("served", what);
            return false;
        }
        self.shared.stage() == Stage::Acting && (since.is_some() || elapsed() < begun + HOPELESS)
    }

    /// Returns whether the write is done.
    async fn write(&self, cast: &mut Cast, key: Key) -> bool {
        let inspector = Inspector::new(&self.shared, self.node, cast.random.next());
        let next = async |tries: u32| {
            if tries > 0 {
                tokio::time::sleep(PAUSE).await;
            }
            self.goes_on(self.begun, "has taken no write").then_some(self.node)
        };
        let writing = pin!(put_somewhere(cast, key, ATTEMPT, next));
        match select(writing, pin!(inspector.watch_failing_write())).await {
            Either::Left((is_done, _)) => is_done,
            // The inspector has found a violation. The write must still be noted.
            Either::Right(((), writing)) => writing.await,
        }
    }

    async fn read(&self, key: Key) {
        let written = elapsed();
        while self.has_record(key).await.ok() != Some(true) && self.goes_on(written, "has not shown a record")
        {
            tokio::time::sleep(PAUSE).await;
        }
    }

    async fn has_record(&self, key: Key) -> Result<bool, Error> {
        let arn =
            self.shared.history(|history| history.tables[key.table].streams.last().map(|it| it.arn.clone()));
        let arn = arn.expect("a visited table has a stream");
        let start = Start::AtTimestamp(EPOCH_MS + self.begun.as_millis() as u64 - 1);
        let shards = self.client.describe_stream(&arn).await?.shards;
        let suffix = format!("-{:08x}", self.partition.group.0);
        for shard in shards.iter().rev().filter(|shard| shard.id.ends_with(&suffix)) {
            let mut next = Some(self.client.shard_iterator(&arn, &shard.id, &start).await?);
            while let Some(iterator) = next {
                let page = self.client.get_records(&iterator, 0).await?;
                if page.records.iter().any(|record| Key::of(key.table, &record.keys) == Some(key)) {
                    return Ok(true);
                }
                next = page.next.filter(|_| !page.records.is_empty());
            }
        }
        Ok(false)
    }
}
