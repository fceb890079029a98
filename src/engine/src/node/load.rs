//! Samples this node's load, and collects the samples of the others.

use std::{sync::atomic::Ordering, time::Duration};

use tokio::time::{Instant, sleep};
use watertable_core::model::id::NodeId;
use watertable_platform::process_usage;

use super::{Node, Vitals, routing::request::GetLoad};
use crate::telemetry::{Buckets, LoadSample, NodeSample, SAMPLE_MS};

/// How long after its own sample a node asks the others for theirs.
const COLLECT_DELAY: Duration = Duration::from_millis(500);

/// What a node's counters and gauges show at one moment.
#[derive(Default)]
struct Reading {
    vitals: Vitals,
    throttled: u64,
    writes: Buckets,
    reads: Buckets,
    cpu_seconds: Option<f64>,
    memory_bytes: Option<u64>,
    disk_free_bytes: Option<u64>,
}

impl Reading {
    fn since(&self, before: &Self, elapsed: Duration) -> LoadSample {
        let rate = |count: fn(&Self) -> u64| (count(self) - count(before)) as f32 / elapsed.as_secs_f32();
        let cpu_seconds = self.cpu_seconds.zip(before.cpu_seconds).map(|(now, before)| now - before);
        let node = NodeSample {
            failed_writes: rate(|it| it.vitals.writes_unavailable + it.vitals.writes_unknown),
            throttled: rate(|it| it.throttled),
            write_p99_ms: self.writes.p99_ms_since(&before.writes),
            read_p99_ms: self.reads.p99_ms_since(&before.reads),
            cpu_cores: cpu_seconds.map(|seconds| seconds as f32 / elapsed.as_secs_f32()),
            memory_bytes: self.memory_bytes,
            disk_free_bytes: self.disk_free_bytes,
        };
        LoadSample {
            writes: rate(|it| it.vitals.writes),
            reads: rate(|it| it.vitals.reads),
            records: rate(|it| it.vitals.stream_records),
            node: Some(node),
            ..LoadSample::default()
        }
    }
}

impl Node {
    /// The load of one node, or of all together, from this time on, ms since 1970.
    pub(crate) async fn load_since(&self, since_ms: u64, only: Option<NodeId>) -> Vec<LoadSample> {
        let own = self.metrics().load.since(since_ms);
        if only == Some(self.id()) {
            return own;
        }
        self.collect_load(since_ms).await;
        let others = self.metrics().peer_loads.since(since_ms, only);
        if only.is_some() { others } else { LoadSample::sum(own.into_iter().chain(others)) }
    }

    async fn collect_load(&self, since_ms: u64) {
        self.metrics().peer_loads.add(self.send_to_others(&GetLoad { since_ms }).await, self.now_ms());
    }

    /// Takes samples of the load, and drops the telemetry of deleted tables and triggers, until the node stops.
    pub(super) async fn sample_load(self) {
        let (mut before, mut since) = (self.reading().await, Instant::now());
        loop {
            let now_ms = self.now_ms();
            let at_ms = (now_ms + SAMPLE_MS / 10).next_multiple_of(SAMPLE_MS);
            sleep(Duration::from_millis(at_ms - now_ms)).await;
            let (metrics, catalog, now) = (self.metrics(), self.catalog(), self.reading().await);
            metrics.load.add(LoadSample {
                at_ms,
                lag: self.max_lag() as f32,
                ..now.since(&before, since.elapsed())
            });
            self.replicas().iter().for_each(|replica| replica.load.sample(since.elapsed()));
            (before, since) = (now, Instant::now());
            metrics.operations.retain(|table| catalog.tables.contains_key(&table));
            metrics.function_calls.retain(|trigger| catalog.triggers.contains_key(&trigger));
            if self.environment().is_measured {
                sleep(COLLECT_DELAY).await;
                self.collect_load(at_ms.saturating_sub(2 * SAMPLE_MS)).await;
            }
        }
    }

    async fn reading(&self) -> Reading {
        let (metrics, environment) = (self.metrics(), self.environment());
        let counted = Reading {
            vitals: metrics.vitals(),
            throttled: metrics.throttled.load(Ordering::Relaxed),
            writes: metrics.writes.buckets(),
            reads: metrics.reads.buckets(),
            ..Reading::default()
        };
        if !environment.is_measured {
            return counted;
        }
        let (files, data) =
            (environment.has_disk.then(|| environment.files.clone()), self.shared.data.clone());
        let measure = move || (process_usage(), files.and_then(|files| files.free_bytes(&data).ok()));
        let Ok((usage, disk_free_bytes)) = environment.blocking(measure).await else { return counted };
        Reading {
            cpu_seconds: usage.cpu_seconds,
            memory_bytes: usage.resident_bytes,
            disk_free_bytes,
            ..counted
        }
    }
}
