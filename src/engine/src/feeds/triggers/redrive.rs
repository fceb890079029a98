//! What becomes of the records in a failure table: they are listed, delivered again, or dismissed.
//!
//! A client redrives page by page, and the node does all the rest. A page holds the trigger's one turn for redrives, so no record is
//! sent by two clients. It runs in a task of its own, so a record that the function has accepted is deleted even if the client is gone.

use std::{collections::VecDeque, time::Duration};

use tokio::{sync::oneshot, time::Instant};
use watertable_core::{
    catalog::{Trigger, TriggerCommand},
    delivery::{BATCH_BYTES_MAX, CallFailure, CallLimit, Destination, LaneRecord, Verdict},
    model::{TableName, id::TriggerId},
    stream::ShardId,
};

use super::{
    events,
    failures::{self, FailedRecord},
    turn,
};
use crate::feeds::{Error, Feeds};

/// A page begins no further call after this time, once it has settled a record. So the client can show progress.
const PAGE_TIME: Duration = Duration::from_secs(2);

/// Which failed records a page of a redrive covers.
pub struct RedrivePage {
    /// Their ids; none: all records.
    pub ids: Vec<String>,
    /// Only those after this id.
    pub after: Option<String>,
    /// At most so many.
    pub limit: usize,
}

/// The result of a page.
#[derive(Clone, Debug, Default)]
pub struct RedriveResult {
    /// How many were delivered; they are deleted from the failure table.
    pub delivered: usize,
    /// How many failed again; they stay in the table.
    pub failed: usize,
    /// The id of the last record that was settled; present if the redrive is to go on after it.
    pub last: Option<String>,
    /// The first error.
    pub error: Option<String>,
}

impl Feeds {
    /// The table that has a trigger's failed records; `None`: it is implied, and not created yet. Errors: the trigger has none.
    fn failure_table(&self, trigger: &Trigger) -> Result<Option<TableName>, Error> {
        let catalog = self.node.catalog();
        let source = &catalog.tables.get(&trigger.table).ok_or_else(Error::no_table)?.name;
        let Some(Destination::Table(table)) = trigger.destination(source) else {
            let why = "this trigger does not store failed records: its on-failure destination is not a table";
            return Err(Error::Invalid(why.to_owned()));
        };
        let is_missing = table == Trigger::implied_failure_table(source) && catalog.table(&table).is_none();
        Ok((!is_missing).then_some(table))
    }

    /// Lists a trigger's records in its failure table after an id, oldest first, and says whether there are more.
    pub(crate) async fn failures(
        &self,
        id: TriggerId,
        after: Option<&str>,
        limit: usize,
    ) -> Result<(Vec<FailedRecord>, bool), Error> {
        let trigger = self.trigger(id).await?;
        let Some(table) = self.failure_table(&trigger)? else { return Ok((Vec::new(), false)) };
        failures::list(&self.node, &table, &trigger, after, limit).await
    }

    /// Deletes records from a trigger's failure table. Errors: `NotFound` if one is not there.
    pub(crate) async fn dismiss_failures(&self, id: TriggerId, mut ids: Vec<String>) -> Result<(), Error> {
        let trigger = self.trigger(id).await?;
        let no_records =
            || Error::NotFound("Requested resource not found: the trigger has no failed records".to_owned());
        let table = self.failure_table(&trigger)?.ok_or_else(no_records)?;
        ids.sort();
        ids.dedup();
        while let (found, _) = failures::find(&self.node, &table, &trigger, &ids).await?
            && let Some(last) = found.last()
        {
            failures::delete(&self.node, &table, &found).await?;
            ids.retain(|id| *id > last.failure_id);
        }
        Ok(())
    }

    /// Calls a trigger's function again with failed records, and deletes those that it accepts from the failure table.
    pub(crate) async fn redrive_trigger(
        &self,
        id: TriggerId,
        page: RedrivePage,
    ) -> Result<RedriveResult, Error> {
        let turn = turn::acquire(self, Some(CallLimit::of_redrives(id))).await;
        let (sender, result) = oneshot::channel();
        let feeds = self.clone();
        self.node.spawn("redrive", async move {
            let _ = sender.send(feeds.redrive_page(id, page).await); // the client may be gone
            drop(turn);
        });
        result.await.unwrap_or(Err(Error::Unknown))
    }

    async fn redrive_page(&self, id: TriggerId, page: RedrivePage) -> Result<RedriveResult, Error> {
        let started = Instant::now();
        let trigger = self.trigger(id).await?;
        let mut result = RedriveResult::default();
        let Some(table) = self.failure_table(&trigger)? else { return Ok(result) };
        let (records, has_more) = self.select(&trigger, &table, page).await?;

        let mut batches = batches_of(&records, trigger.settings.batch_size as usize);
        while let Some(batch) = batches.pop_front() {
            let shard = ShardId::parse(&batch[0].shard_id);
            let events = batch.iter().map(|failed| redriven_event(failed, shard)).collect::<Option<_>>();
            let (accepted, error) = match self.call_again(&trigger, shard, events).await {
                Verdict::Delivered { .. } => (batch.len(), None),
                Verdict::FailedFrom { number, .. } => {
                    let before = batch.iter().take_while(|failed| failed.number != Some(number)).count();
                    (before, Some(format!("the function reports a failure at {number}")))
                }
                Verdict::Failed(failure) => (0, Some(failure.error)),
                Verdict::Busy(failure) => {
                    // The function is down, so the other records would fare no better.
                    result.failed += batch.len();
                    return Ok(RedriveResult { last: None, error: Some(failure.error), ..result });
                }
            };
            let (delivered, rest) = batch.split_at(accepted);
            failures::delete(&self.node, &table, delivered).await?;
            result.delivered += delivered.len();
            let mut settled = delivered.last();
            match rest {
                [] => {}
                [bad] => {
                    result.failed += 1;
                    result.error = result.error.or(error);
                    settled = Some(bad);
                }
                _ => {
                    let (first, second) = rest.split_at(rest.len() / 2);
                    batches.push_front(second);
                    batches.push_front(first);
                }
            }
            if let Some(settled) = settled {
                result.last = Some(settled.failure_id.clone());
            }
            // A record that a trigger and its predecessor both have appears twice, and the next page would skip the second.
            let is_at_border =
                batches.front().is_none_or(|next| Some(&next[0].failure_id) > result.last.as_ref());
            if result.last.is_some() && is_at_border && started.elapsed() >= PAGE_TIME {
                break;
            }
        }
        result.last.take_if(|_| batches.is_empty() && !has_more);
        if result.delivered > 0 && result.failed == 0 {
            self.clear_trouble(trigger).await;
        }
        Ok(result)
    }

    async fn call_again(
        &self,
        trigger: &Trigger,
        shard: Option<ShardId>,
        events: Option<Vec<LaneRecord>>,
    ) -> Verdict {
        match events {
            Some(events) => self.call_once(trigger, shard, events).await,
            None => Verdict::Failed(CallFailure::new("an item of the failure table is not a record")),
        }
    }

    /// The records of a page, and whether more follow.
    async fn select(
        &self,
        trigger: &Trigger,
        table: &TableName,
        RedrivePage { mut ids, after, limit }: RedrivePage,
    ) -> Result<(Vec<FailedRecord>, bool), Error> {
        if ids.is_empty() {
            return failures::list(&self.node, table, trigger, after.as_deref(), limit).await;
        }
        ids.sort();
        ids.dedup();
        ids.retain(|id| Some(id) > after.as_ref());
        let page = &ids[..limit.min(ids.len())];
        let (records, has_more) = failures::find(&self.node, table, trigger, page).await?;
        Ok((records, has_more || page.len() < ids.len()))
    }

    /// The function has accepted records, so the trigger no longer counts as failing.
    async fn clear_trouble(&self, trigger: Trigger) {
        let id = trigger.id;
        let shards = self.with_progress(trigger).await.shards;
        // The clock of the node that discarded them may be ahead.
        let troubles = shards.values().filter_map(|shard| Some(shard.trouble.as_ref()?.at_ms + 1));
        let now_ms = troubles.max().max(Some(self.node.now_ms())).unwrap_or_default();
        if let Err(error) = self.change_trigger(TriggerCommand::Redriven { id, now_ms }).await {
            tracing::debug!(%error, trigger = %id, "could not clear the trigger's last error");
        }
    }
}

/// Cuts records into batches that are not empty, each of one shard.
fn batches_of(mut records: &[FailedRecord], batch_size: usize) -> VecDeque<&[FailedRecord]> {
    let mut batches = VecDeque::new();
    while let Some(first) = records.first() {
        let mut bytes = 0;
        let fits = |failed: &&FailedRecord| {
            bytes += failed.record.len();
            failed.shard_id == first.shard_id && bytes <= BATCH_BYTES_MAX
        };
        let (batch, rest) = records.split_at(records.iter().take(batch_size).take_while(fits).count().max(1));
        batches.push_back(batch);
        records = rest;
    }
    batches
}

/// A failed record as the function gets it again. `None`: somebody has changed its item in the failure table.
fn redriven_event(failed: &FailedRecord, shard: Option<ShardId>) -> Option<LaneRecord> {
    let number = failed.number?;
    Some(LaneRecord {
        number,
        created_ms: 0,
        event: marked(&failed.record)?.into(),
        is_copy: failed.is_copy(),
        unique_id: failed.event_id().and_then(|id| events::unique_id(id, shard?.group, number)),
    })
}

/// Adds the member that says that a record is redriven. A newer change of its key may have arrived before it.
fn marked(record: &str) -> Option<String> {
    let members = record.strip_prefix('{')?;
    // Lambda's format and the plain one spell their members differently.
    let is_plain = serde_json::from_str::<serde_json::Value>(record).ok()?.get("eventId").is_some();
    let mark = if is_plain { "isRedriven" } else { "redriven" };
    Some(format!("{{\"{mark}\":true,{members}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_redriven_record_is_marked_in_the_spelling_of_its_format() {
        assert_eq!(marked(r#"{"eventID":"1"}"#).as_deref(), Some(r#"{"redriven":true,"eventID":"1"}"#));
        assert_eq!(marked(r#"{"eventId":"1"}"#).as_deref(), Some(r#"{"isRedriven":true,"eventId":"1"}"#));
        assert_eq!(marked(r#"{"eventId":"#), None);
    }
}
