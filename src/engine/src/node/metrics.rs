//! A node's counters and histograms.

use std::{
    sync::atomic::{AtomicU64, Ordering},
    time::Duration,
};

use parking_lot::Mutex;
use tokio::time::Instant;
use watertable_core::{delivery::Verdict, partition::ItemWriteOutput, stream::Record};
use watertable_log::WriteBatch;

use super::{Error, routing::request::Vitals};
use crate::telemetry::{
    FunctionCalls, Histogram, LoadHistory, OperationCounts, PeerLoads, counter, unlabelled,
};

/// A node counts as overloaded for this long after it has throttled a request.
const THROTTLING_FOR: Duration = Duration::from_secs(10);

/// A node's counters.
#[derive(Default)]
pub(crate) struct Metrics {
    /// Operations by kind and table.
    pub(crate) operations: OperationCounts,
    /// The last calls of each trigger's function.
    pub(crate) function_calls: FunctionCalls,
    /// The load of the last hours.
    pub(super) load: LoadHistory,
    pub(super) peer_loads: PeerLoads,
    pub(super) writes: Histogram,
    pub(super) reads: Histogram,
    fsyncs: Histogram,
    writes_rejected: AtomicU64,
    writes_unavailable: AtomicU64,
    writes_unknown: AtomicU64,
    pub(super) throttled: AtomicU64,
    /// About how many bytes of the log are past their time, and are kept for registered readers or a raised retention.
    pub(super) backlog_bytes: AtomicU64,
    /// For how long the purge of the item store has been failing.
    pub(super) purge_backlog_seconds: AtomicU64,
    /// How long ago the oldest item expired that is still to be deleted.
    pub(super) expiry_backlog_seconds: AtomicU64,
    last_throttled: Mutex<Option<Instant>>,
    heavy: AtomicU64,
    entries: AtomicU64,
    entry_changes: AtomicU64,
    entry_bytes: AtomicU64,
    log_frames: AtomicU64,
    log_bytes: AtomicU64,
    stream_records: AtomicU64,
    stream_bytes: AtomicU64,
    trigger_calls: Histogram,
    trigger_calls_failed: AtomicU64,
    trigger_calls_busy: AtomicU64,
    trigger_records: AtomicU64,
    trigger_records_discarded: AtomicU64,
    consumer_records: AtomicU64,
    log_repairs: AtomicU64,
    storage_repairs: AtomicU64,
    refilled_bytes: AtomicU64,
}

fn add(counter: &AtomicU64, count: usize) {
    counter.fetch_add(count as u64, Ordering::Relaxed);
}

impl Metrics {
    /// The bytes written to the log since the node started.
    pub(super) fn log_bytes(&self) -> u64 {
        self.log_bytes.load(Ordering::Relaxed)
    }

    pub(super) fn record_write(&self, elapsed: Duration, result: &Result<ItemWriteOutput, Error>) {
        match result {
            Ok(_) => self.writes.record(elapsed),
            Err(error) if error.is_unavailable() => add(&self.writes_unavailable, 1),
            Err(Error::Unknown | Error::Internal | Error::OnlyReplicaDamaged) => add(&self.writes_unknown, 1),
            Err(_) => add(&self.writes_rejected, 1),
        }
    }

    pub(crate) fn set_expiry_backlog(&self, seconds: u64) {
        self.expiry_backlog_seconds.store(seconds, Ordering::Relaxed);
    }

    pub(super) fn record_read(&self, elapsed: Duration) {
        self.reads.record(elapsed);
    }

    pub(super) fn record_throttled(&self) {
        add(&self.throttled, 1);
        *self.last_throttled.lock() = Some(Instant::now());
    }

    /// Counts a request that is refused because of overload, and returns its error.
    pub(super) fn throttle(&self) -> Error {
        self.record_throttled();
        Error::Overloaded
    }

    /// Whether a request has lately been refused because of overload.
    pub(super) fn is_throttling(&self) -> bool {
        let last = *self.last_throttled.lock();
        last.is_some_and(|last| last.elapsed() < THROTTLING_FOR)
    }

    pub(super) fn record_heavy_work(&self) {
        add(&self.heavy, 1);
    }

    pub(super) fn record_entry(&self, changes: usize, bytes: usize) {
        if changes > 0 {
            add(&self.entries, 1);
            add(&self.entry_changes, changes);
            add(&self.entry_bytes, bytes);
        }
    }

    pub(super) fn record_log_write(&self, batch: &WriteBatch) {
        self.fsyncs.record(batch.sync);
        add(&self.log_frames, batch.frames as usize);
        add(&self.log_bytes, batch.bytes);
    }

    pub(crate) fn record_stream_read(&self, records: &[Record]) {
        let bytes: usize = records.iter().map(|record| record.size_bytes).sum();
        add(&self.stream_records, records.len());
        add(&self.stream_bytes, bytes);
    }

    pub(super) fn record_searched(&self, records: usize) {
        add(&self.stream_records, records);
    }

    pub(crate) fn record_trigger_call(&self, elapsed: Duration, records: usize, verdict: &Verdict) {
        self.trigger_calls.record(elapsed);
        match verdict {
            Verdict::Delivered { .. } => add(&self.trigger_records, records),
            Verdict::Failed(_) | Verdict::FailedFrom { .. } => add(&self.trigger_calls_failed, 1),
            Verdict::Busy(_) => add(&self.trigger_calls_busy, 1),
        }
    }

    pub(crate) fn record_consumed(&self, records: usize) {
        add(&self.consumer_records, records);
    }

    pub(crate) fn record_discarded(&self, records: usize) {
        add(&self.trigger_records_discarded, records);
    }

    pub(super) fn record_log_repair(&self) {
        add(&self.log_repairs, 1);
    }

    pub(super) fn record_storage_repair(&self) {
        add(&self.storage_repairs, 1);
    }

    pub(super) fn record_refill(&self, bytes: usize) {
        add(&self.refilled_bytes, bytes);
    }

    pub(super) fn vitals(&self) -> Vitals {
        let count = |counter: &AtomicU64| counter.load(Ordering::Relaxed);
        Vitals {
            writes: self.writes.count(),
            writes_rejected: count(&self.writes_rejected),
            writes_unavailable: count(&self.writes_unavailable),
            writes_unknown: count(&self.writes_unknown),
            reads: self.reads.count(),
            stream_records: count(&self.stream_records),
            ..Vitals::default()
        }
    }

    /// Appends the counters in Prometheus' text format.
    pub(crate) fn render(&self, out: &mut String) {
        self.writes.write(out, "node_write_seconds", "Time from a write's arrival to its answer.");
        self.reads.write(out, "node_read_seconds", "Time of a read of items.");
        self.fsyncs.write(out, "log_fsync_seconds", "Time of one sync of one lane of the log.");
        self.trigger_calls.write(out, "trigger_call_seconds", "Time from a function's call to its answer.");
        for (name, help, count) in [
            ("node_writes_rejected_total", "Writes answered no.", &self.writes_rejected),
            ("node_writes_unavailable_total", "Writes that did not happen.", &self.writes_unavailable),
            ("node_writes_unknown_total", "Writes whose outcome is unknown.", &self.writes_unknown),
            ("node_throttled_total", "Reads and writes refused because of overload.", &self.throttled),
            ("node_heavy_total", "Pieces of heavy work, done on threads of their own.", &self.heavy),
            ("raft_entries_total", "Entries proposed.", &self.entries),
            ("raft_entry_changes_total", "Changes in the entries proposed.", &self.entry_changes),
            ("raft_entry_bytes_total", "Bytes of the entries proposed.", &self.entry_bytes),
            ("log_frames_total", "Frames written to the log.", &self.log_frames),
            ("log_bytes_total", "Bytes written to the log.", &self.log_bytes),
            ("stream_records_total", "Stream records read.", &self.stream_records),
            ("stream_bytes_total", "Bytes of stream records read, by DynamoDB's sizes.", &self.stream_bytes),
            ("trigger_calls_failed_total", "Calls that functions failed.", &self.trigger_calls_failed),
            ("trigger_calls_busy_total", "Calls that functions did not take.", &self.trigger_calls_busy),
            ("trigger_records_total", "Records of calls that succeeded whole.", &self.trigger_records),
            ("trigger_records_discarded_total", "Records given up.", &self.trigger_records_discarded),
            ("consumer_records_total", "Records sent to members of consumers.", &self.consumer_records),
            ("log_repairs_total", "Damaged segments of the log that were repaired.", &self.log_repairs),
            (
                "storage_repairs_total",
                "Times that damaged files of items were replaced.",
                &self.storage_repairs,
            ),
            ("storage_refilled_bytes_total", "Bytes of items fetched for repairs.", &self.refilled_bytes),
        ] {
            counter(out, name, help, &unlabelled(count.load(Ordering::Relaxed)));
        }
    }
}
