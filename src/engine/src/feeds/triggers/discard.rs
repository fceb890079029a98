//! Discards records that a function has not accepted, after their destination has taken them.

use std::time::Duration;

use watertable_core::{
    catalog::{Command, TriggerCommand},
    delivery::{Batch, CallFailure, DiscardReason, DiscardReport, shown_address},
    model::{format, id::TriggerId},
};
use xxhash_rust::xxh3::xxh3_64;

use super::function::Caller;
use crate::node::{Error, Node};

const RETRY_DELAY: Duration = Duration::from_millis(100);

/// Records to discard.
pub(super) struct Discard {
    pub batch: Batch,
    pub condition: DiscardReason,
    /// The last failure of the function with these records.
    pub failure: Option<CallFailure>,
    /// The id of the document about the records. It is the same in every attempt.
    pub request_id: String,
    /// The revision of the trigger whose settings have led to this.
    pub revision: u64,
}

impl Discard {
    /// Sends the records to the trigger's destination, if it has one. Errors: why the destination has not taken them.
    pub(super) async fn send(self, node: &Node, caller: &Caller) -> Result<(), String> {
        let count = self.batch.records.len();
        if self.condition == DiscardReason::RecordAgeExceeded && count > 0 {
            confirm_revision(node, caller.id, self.revision).await;
        }
        let report = DiscardReport {
            batch: &self.batch,
            condition: self.condition,
            failure: self.failure.as_ref(),
            shard: caller.shard,
            stream: &caller.stream,
            target: &shown_address(&caller.target),
            request_id: &self.request_id,
            now_ms: node.now_ms(),
        };
        if count > 0
            && let Err(error) = caller.send_to_destination(node, &report).await
        {
            tracing::warn!(error, trigger = %caller.id, "could not send failed records to the destination; retrying");
            return Err(error);
        }
        if caller.destination.is_none() {
            self.note_drop(node, caller)
                .await
                .map_err(|error| format!("their loss could not be noted: {error}"))?;
        }
        node.metrics().record_discarded(count);
        let condition = self.condition.name();
        tracing::warn!(trigger = %caller.id, records = count, condition, "gave up delivering records");
        Ok(())
    }

    /// Has the catalog count records that are kept nowhere, before the delivery moves on.
    async fn note_drop(&self, node: &Node, caller: &Caller) -> Result<(), Error> {
        let Some(last) = self.batch.records.last().filter(|_| node.catalog().format >= format::BACKLOGS)
        else {
            return Ok(());
        };
        let identity = format!("{} {} {} {:?}", caller.shard, caller.rewinds, last.number, last.unique_id);
        let dropped = TriggerCommand::Dropped {
            id: caller.id,
            batch: xxh3_64(identity.as_bytes()),
            records: self.batch.records.len() as u64,
            now_ms: node.now_ms(),
        };
        node.command(Command::Trigger(dropped)).await.map(drop)
    }
}

/// Returns once the catalog's leader has confirmed a trigger's revision: the retention or the maximum age of records may have
/// been raised while this node did not hear from it. Then this never returns, and the delivery starts again.
async fn confirm_revision(node: &Node, id: TriggerId, revision: u64) {
    while let Err(error) = node.catch_up().await {
        tracing::warn!(%error, trigger = %id, "old records are not discarded until the catalog responds");
        tokio::time::sleep(RETRY_DELAY).await;
    }
    if node.catalog().triggers.get(&id).is_none_or(|trigger| trigger.revision != revision) {
        std::future::pending().await
    }
}
