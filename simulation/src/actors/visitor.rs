//! A client that knows only one node, as behind a load balancer. It checks two things.
//!
//! - `served`: a partition with a healthy majority takes a write through any node that is one of its
//!   [entrances](crate::world::health::Majority::entrances), within 5 seconds, and the write's record is readable there within
//!   5 more. The time starts again with each fault that begins or ends.
//! - `honest`: a node through which a partition takes no write for 6 seconds does not say all that time that all is well,
//!   or only that requests are throttled.

use std::{sync::Arc, time::Duration};

use watertable_client::{Client, Error, Options, Partition, Start};
use watertable_wire::rpc::wire::v1::{Finding, Health, Severity};

use super::{
    Cast,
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

/// How long writes may fail while the health names no fault.
const HONEST: Duration = Duration::from_secs(6);
/// The pause between two attempts.
const PAUSE: Duration = Duration::from_millis(200);

/// Visits a random node for each partition, again and again.
pub async fn visit(cast: Cast, pace_ms: u64) {
    for_each_partition(cast, pace_ms, async |cast, partition, key| {
        let node = cast.random.below(cast.shared.plan().nodes as u64) as usize;
        let options = Options { seed: Some(cast.random.next()), deadline: ATTEMPT, ..Options::default() };
        let client = Client::connect_over(Arc::new(Network), vec![address(node)], options);
        let client = client.expect("the address is good");
        let visit = Visit { shared: cast.shared.clone(), partition, node, client, begun: elapsed() };
        if visit.write(cast, key).await {
            visit.read(key).await;
        }
        cast.shared.history(|history| history.visits += 1);
    })
    .await;
}

/// Throttling does not count: whatever holds up writes leads to it.
fn names_a_fault(health: &Health) -> bool {
    let is_fault =
        |finding: &Finding| finding.severity() != Severity::Note && !finding.text.contains("throttled");
    health.state != "ok" && health.findings.iter().any(is_fault)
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
        self.shared.stage() == Stage::Acting && (since.is_some() || elapsed() < begun + HONEST + SERVED)
    }

    /// Returns whether the write is done.
    async fn write(&self, cast: &mut Cast, key: Key) -> bool {
        let mut well_since = self.begun;
        let next = async |tries: u32| {
            if tries > 0 {
                let health = self.client.cluster_status().await.ok().and_then(|status| status.health);
                let findings = health.as_ref().map(|health| &health.findings);
                tracing::debug!(node = self.node, ?findings, "a visitor's write has failed");
                if health.as_ref().is_none_or(names_a_fault) {
                    well_since = elapsed();
                } else if elapsed() > well_since + HONEST {
                    let group = self.partition.group;
                    let node = self.node;
                    let what = format!(
                        "node {node} (from 0) names no fault, and has served no write to group {group}"
                    );
                    self.shared.note_violation("honest", format!("{what} since {well_since:?}"));
                }
                tokio::time::sleep(PAUSE).await;
            }
            self.goes_on(self.begun, "has taken no write").then_some(self.node)
        };
        put_somewhere(cast, key, ATTEMPT, next).await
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
