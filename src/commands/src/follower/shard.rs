//! Reads one shard, and applies its records or spools them.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use serde_json::{Value, json, value::RawValue};
use tokio::time::sleep;

use super::{
    Follower, POLL, Stop,
    ledger::{Batch, Stored},
};
use crate::sdk::{Fault, parse, text};

/// Records that are this much older than the scan are left out. Their times are approximate.
const MARGIN_MS: u64 = 60_000;
/// An idle shard stores this often that it has been read.
const IDLE_MS: u64 = 60_000;
/// After a page with fewer records, the next is not asked for at once.
const FEW_RECORDS: usize = 500;

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(super) struct Progress {
    pub parent: Option<String>,
    /// The last record that was read.
    pub after: Option<String>,
    /// No record that is older than this is unread; and none is still to be applied. By the source's clock.
    pub read_ms: u64,
    pub applied_ms: u64,
    pub is_read: bool,
    /// How many batches were spooled, and how many of these are applied.
    pub spooled: u64,
    pub unspooled: u64,
}

impl Progress {
    pub(super) fn is_applied(&self) -> bool {
        self.unspooled == self.spooled
    }

    pub(super) fn is_done(&self) -> bool {
        self.is_read && self.is_applied()
    }
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Page<'a> {
    #[serde(borrow, default)]
    records: Vec<Record<'a>>,
    next_shard_iterator: Option<String>,
}

#[derive(Deserialize)]
struct Record<'a> {
    #[serde(rename = "eventName")]
    name: &'a str,
    #[serde(borrow)]
    dynamodb: Change<'a>,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Change<'a> {
    keys: BTreeMap<String, Value>,
    #[serde(borrow)]
    new_image: Option<&'a RawValue>,
    sequence_number: String,
    /// Seconds since 1970. Some imitations send a text.
    approximate_creation_date_time: Option<Value>,
}

impl Follower<'_> {
    fn lost(&self, id: &str, fault: Fault) -> Stop {
        match fault {
            _ if fault.is("ExpiredIteratorException") => Stop::Overtaken,
            _ if fault.is("TrimmedDataAccessException") || fault.is_not_found() => {
                self.gap(&format!("records of {id} are trimmed"))
            }
            _ => fault.into(),
        }
    }

    async fn iterator(&self, id: &str, progress: &Progress) -> Result<String, Stop> {
        let first = self.iterators.borrow_mut().remove(id);
        let mut request =
            json!({ "StreamArn": self.state.stream_arn, "ShardId": id, "ShardIteratorType": "TRIM_HORIZON" });
        match (&progress.after, first) {
            (None, Some(iterator)) => return Ok(iterator),
            (None, None) => {}
            (Some(after), _) => {
                (request["ShardIteratorType"], request["SequenceNumber"]) =
                    ("AFTER_SEQUENCE_NUMBER".into(), after.as_str().into())
            }
        }
        let answer = self
            .source
            .streams
            .call("GetShardIterator", request)
            .await
            .map_err(|fault| self.lost(id, fault))?;
        // The source would not say that the horizon has passed records that were never read.
        let parent_ms =
            progress.parent.as_ref().and_then(|id| Some(self.shards.borrow().get(id)?.progress.read_ms));
        let read_ms = progress.read_ms.max(parent_ms.unwrap_or(0));
        if progress.after.is_none() {
            let present_ms =
                super::setup::retention_ms(self.source, &self.state.table, &self.state.stream_arn).await;
            if self.source.streams.now_ms() > read_ms + self.state.retention_ms.min(present_ms) {
                return Err(self.gap(&format!("records of {id} may be trimmed")));
            }
        }
        Ok(text(&answer["ShardIterator"]).to_owned())
    }

    /// A parent without records of its own may be done before the shards above it.
    fn are_ancestors_done(&self, progress: &Progress) -> bool {
        let shards = self.shards.borrow();
        let parent = |of: &Progress| Some(&shards.get(of.parent.as_ref()?)?.progress);
        std::iter::successors(parent(progress), |it| parent(it)).take(shards.len()).all(Progress::is_done)
    }

    /// Works on a shard from its stored progress to its end.
    pub(super) async fn read(&self, id: &str) -> Result<(), Stop> {
        let (mut stored, mut iterator) = (self.ledger.get::<Progress>("shard", id).await?, None);
        loop {
            let progress = stored.value.clone();
            self.shards.borrow_mut().entry(id.to_owned()).and_modify(|view| {
                view.progress = Progress {
                    applied_ms: view.progress.applied_ms.max(progress.applied_ms),
                    ..progress.clone()
                };
            });
            let parent =
                progress.parent.as_ref().and_then(|id| Some(self.shards.borrow().get(id)?.progress.clone()));
            let may_apply = self.copied_ms.get().is_some() && self.are_ancestors_done(&progress);
            if progress.is_done() || stored.version == 0 {
                return Ok(());
            } else if may_apply && !progress.is_applied() {
                let _permit = self.pages.acquire().await;
                let (actions, unspooled) =
                    (self.ledger.unspool(id, progress.unspooled).await?, progress.unspooled + 1);
                let applied_ms =
                    if unspooled == progress.spooled { progress.read_ms } else { progress.applied_ms };
                self.ledger
                    .commit(&mut stored, Progress { unspooled, applied_ms, ..progress }, &actions)
                    .await?;
            } else if progress.is_read || parent.is_some_and(|parent| !parent.is_read) {
                sleep(POLL / 5).await;
            } else {
                let at = match iterator.take() {
                    Some(at) => at,
                    None => self.iterator(id, &progress).await?,
                };
                let count;
                (iterator, count) = self.read_page(&mut stored, at, may_apply).await?;
                if count < FEW_RECORDS && iterator.is_some() {
                    sleep(POLL).await;
                }
            }
            self.succeed(id);
        }
    }

    /// Returns the next iterator, and the number of records.
    async fn read_page(
        &self,
        stored: &mut Stored<Progress>,
        iterator: String,
        may_apply: bool,
    ) -> Result<(Option<String>, usize), Stop> {
        let (id, _permit, asked_ms) =
            (stored.id.clone(), self.pages.acquire().await, self.source.streams.now_ms());
        let answer = self
            .source
            .streams
            .call_raw("GetRecords", json!({ "ShardIterator": iterator }).to_string())
            .await;
        let answer = answer.map_err(|fault| self.lost(&id, fault))?;
        let Page { records, next_shard_iterator: next } = parse(&answer)?;
        let (mut progress, mut batch, mut keys) = (stored.value.clone(), Batch::default(), BTreeSet::new());
        for Record { name, dynamodb: change } in &records {
            let key = json!(change.keys).to_string();
            if batch.is_full() || keys.contains(&key) {
                progress = self.store(stored, progress, std::mem::take(&mut batch), may_apply).await?;
                keys.clear();
            }
            let time_ms = change
                .approximate_creation_date_time
                .as_ref()
                .and_then(Value::as_f64)
                .map(|it| (it * 1000.0) as u64);
            (progress.after, progress.read_ms) =
                (Some(change.sequence_number.clone()), progress.read_ms.max(time_ms.unwrap_or(0)));
            match change.new_image {
                _ if time_ms.is_some_and(|ms| ms + MARGIN_MS < self.state.began_ms) => continue,
                _ if *name == "REMOVE" => batch.push(&self.ledger.copy, false, &key),
                Some(item) => batch.push(&self.ledger.copy, true, item.get()),
                None => return Err(self.gap("a record has no new image")),
            }
            keys.insert(key);
        }
        // Only a missing iterator ends a shard. An empty page of an open one says that it is about level.
        progress.is_read = next.is_none();
        let is_level = records.is_empty()
            && next.is_some()
            && self.shards.borrow().get(&id).is_some_and(|view| !view.is_closed);
        progress.read_ms = progress.read_ms.max(if is_level { asked_ms } else { 0 });
        let (read_ms, is_due) = (
            progress.read_ms,
            progress.read_ms > stored.value.read_ms + IDLE_MS.min(self.state.retention_ms / 8),
        );
        if !records.is_empty() || progress.is_read || is_due {
            self.store(stored, progress, batch, may_apply).await?;
        }
        self.records.set(self.records.get() + records.len() as u64);
        if !records.is_empty() {
            self.shards.borrow_mut().values_mut().for_each(|view| view.empty_pages = 0);
        }
        self.shards.borrow_mut().entry(id).and_modify(|view| {
            view.empty_pages = if records.is_empty() && may_apply { view.empty_pages + 1 } else { 0 };
            if may_apply {
                view.progress.applied_ms = read_ms;
                view.is_level |= self.copied_ms.get().is_some_and(|copied_ms| read_ms >= copied_ms);
            }
        });
        Ok((next, records.len()))
    }

    async fn store(
        &self,
        stored: &mut Stored<Progress>,
        mut progress: Progress,
        batch: Batch,
        may_apply: bool,
    ) -> Result<Progress, Stop> {
        let mut actions = batch.actions;
        if may_apply {
            progress.applied_ms = progress.read_ms;
        } else if !actions.is_empty() {
            actions = self.ledger.spool(&stored.id, progress.spooled, &actions)?;
            progress.spooled += 1;
        }
        self.ledger.commit(stored, progress.clone(), &actions).await.map(|()| progress)
    }
}
