//! Repairs the log: fetches unreadable entries from other replicas, and has the log rewrite their segment.

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use tokio::{sync::oneshot, time::Instant};
use watertable_core::model::id::{GroupId, NodeId, Position};
use watertable_log::{self as log, Done, Erasure, Inspection, Log, Patches, Unreadable};

use super::{FAILURES_MAX, FETCH_TIMEOUT, RETRY_PAUSE, donors};
use crate::node::{Error, Node};

/// About how many bytes of entries one response has.
const RESPONSE_BYTES: usize = 1024 * 1024;

/// Reads entries of a group's log as they are stored, whether or not its replica runs. The response may end early.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct GetEntries {
    from: u64,
    end: u64,
}

pub(in crate::node) async fn execute(
    node: &Node,
    group: GroupId,
    request: GetEntries,
) -> Result<Vec<(Position, Bytes)>, Error> {
    let log = node.log().clone();
    let read = node.run_blocking(move || log.read(group, request.from, request.end, RESPONSE_BYTES)).await?;
    read.map_err(|error| match error {
        log::Error::Trimmed { .. } => Error::Trimmed,
        error => Error::unreadable_log(error),
    })
}

/// Whether another node has trimmed an entry from its log.
pub(in crate::node) async fn has_trimmed(node: &Node, other: NodeId, group: GroupId, index: u64) -> bool {
    let request = GetEntries { from: index, end: index + 1 };
    node.call(other, group, request, Instant::now() + FETCH_TIMEOUT).await == Err(Error::Trimmed)
}

/// Repairs suspect segments until the node stops.
pub(super) async fn run(node: Node) {
    let repairs = &node.shared.repairs;
    loop {
        repairs.log_due.notified().await;
        let failures = repairs.state().log_failures;
        let mut has_failed = false;
        for sequence in node.log().suspect_segments() {
            let Err(reason) = repair(&node, sequence, failures == 0).await else { continue };
            has_failed = true;
            if failures == 0 || failures + 1 == FAILURES_MAX {
                tracing::warn!(sequence, reason, "could not repair a segment of the log; retrying");
            }
        }
        repairs.state().log_failures = if has_failed { failures.saturating_add(1) } else { 0 };
        node.log().set_beyond_repair(has_failed && node.catalog().nodes.len() == 1);
        if has_failed {
            // Each attempt reads the whole segment, and its entries may be missing everywhere for good.
            tokio::time::sleep(RETRY_PAUSE * failures.saturating_sub(FAILURES_MAX).clamp(1, 30)).await;
        }
    }
}

/// Errors: why the segment is still damaged.
async fn repair(node: &Node, sequence: u64, is_first_attempt: bool) -> Result<(), String> {
    let inspection = inspect(node, sequence).await?;
    let Some(damage) = &inspection.damage else { return Ok(()) };
    if is_first_attempt {
        tracing::error!(error = damage as &dyn std::error::Error, "the log is damaged");
    }
    if inspection.is_last {
        on_log(node, move |log, done| log.erase(Erasure::End(sequence), done)).await?;
    }
    let mut patches = Patches::default();
    for entries in &inspection.unreadable {
        fetch(node, entries, &mut patches).await?;
    }
    on_log(node, move |log, done| log.mend(sequence, patches, done)).await?;
    if let Some(damage) = inspect(node, sequence).await?.damage {
        return Err(damage.to_string());
    }
    node.metrics().record_log_repair();
    tracing::info!(sequence, "repaired a segment of the log");
    Ok(())
}

async fn inspect(node: &Node, sequence: u64) -> Result<Inspection, String> {
    let log = node.log().clone();
    node.environment().blocking(move || log.inspect(sequence)).await.map_err(|error| error.to_string())
}

/// Runs a call of the log that blocks, and waits for its result.
async fn on_log(node: &Node, call: impl FnOnce(&Log, Done) + Send + 'static) -> Result<(), String> {
    let log = node.log().clone();
    let (sender, result) = oneshot::channel();
    let done = Box::new(move |result| drop(sender.send(result)));
    node.environment().blocking(move || call(&log, done)).await.map_err(|error| error.to_string())?;
    result.await.map_err(|_| "the log has stopped".to_owned())?.map_err(|error| error.to_string())
}

/// Gets entries, each from any replica that can read it.
async fn fetch(node: &Node, wanted: &Unreadable, patches: &mut Patches) -> Result<(), String> {
    let mut rest = wanted.clone();
    while !rest.indexes.is_empty() {
        let entries = fetch_first(node, &rest).await;
        if entries.is_empty() {
            return Err(on_missing_entry(node, rest.group, rest.indexes.start).await);
        }
        node.shared.throttle.admit(entries.iter().map(|(_, entry)| entry.len()).sum()).await;
        rest.indexes.start += entries.len() as u64;
        for (at, entry) in entries {
            patches.insert(rest.group, at, entry);
        }
    }
    Ok(())
}

/// Gets an entry that this node's log has but cannot read; `None`: no replica sends it.
pub(in crate::node) async fn fetch_one(node: &Node, group: GroupId, index: u64) -> Option<Bytes> {
    let term = node.log().term_of(group, index).ok()??;
    let fetched = fetch_first(node, &Unreadable { group, term, indexes: index..index + 1 }).await;
    fetched.into_iter().next().map(|(_, entry)| entry)
}

/// Gets the first entries of a range from the first replica that has any. This node is asked first: it may still have them in memory.
async fn fetch_first(node: &Node, wanted: &Unreadable) -> Vec<(Position, Bytes)> {
    let from = wanted.indexes.start;
    for source in [node.id()].into_iter().chain(donors(node, wanted.group)) {
        // A read of many entries fails as a whole if a later one is damaged there.
        for end in [wanted.indexes.end, from + 1] {
            let request = GetEntries { from, end };
            let fetched = if source == node.id() {
                execute(node, wanted.group, request).await
            } else {
                node.call(source, wanted.group, request, Instant::now() + FETCH_TIMEOUT).await
            };
            let numbered = (from..end).zip(fetched.unwrap_or_default());
            let matching = numbered.take_while(|(index, (at, _))| *at == Position::new(wanted.term, *index));
            let entries: Vec<_> = matching.map(|(_, entry)| entry).collect();
            if !entries.is_empty() {
                return entries;
            }
        }
    }
    Vec::new()
}

/// Describes an entry that no replica has sent. The catalog needs no entry that it has applied, so its log is trimmed instead.
async fn on_missing_entry(node: &Node, group: GroupId, index: u64) -> String {
    if group == GroupId::CATALOG {
        node.catalog_group().trim_log(index).await;
    }
    format!("no other replica has sent entry {index} of group {group}")
}
