//! Finds the shards that are to be read, and reads them all at once.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use futures::{StreamExt, stream::FuturesUnordered};
use serde_json::json;
use tokio::time::{Instant, sleep};

use super::{Follower, POLL, Stop, View, shard::Progress};
use crate::sdk::{self, Sdk, text};

/// How often all shards are listed, while none has ended.
const LISTING_INTERVAL: Duration = Duration::from_secs(10);
/// After this many empty pages in a row, an open shard is taken to have no more. DynamoDB gives no proof of that.
const IDLE_PAGES: u32 = 10;

pub(super) struct Listed {
    pub parent: Option<String>,
    is_closed: bool,
}

/// The status of a stream, and its shards.
pub(super) async fn list(streams: &Sdk, arn: &str) -> Result<(String, BTreeMap<String, Listed>), sdk::Fault> {
    let (mut request, mut shards) = (json!({ "StreamArn": arn }), BTreeMap::new());
    loop {
        let page = streams.call("DescribeStream", request.clone()).await?["StreamDescription"].take();
        for shard in sdk::list(&page["Shards"]) {
            let parent = shard["ParentShardId"].as_str().map(str::to_owned);
            let is_closed = shard["SequenceNumberRange"]["EndingSequenceNumber"].is_string();
            shards.insert(text(&shard["ShardId"]).to_owned(), Listed { parent, is_closed });
        }
        match page["LastEvaluatedShardId"].as_str() {
            Some(last) => request["ExclusiveStartShardId"] = last.into(),
            None => return Ok((text(&page["StreamStatus"]).to_owned(), shards)),
        }
    }
}

impl Follower<'_> {
    pub(super) async fn follow_shards(&self, until_idle: bool) -> Result<(), Stop> {
        let known = self.insist("shards", async || self.ledger.all::<Progress>("shard").await).await?;
        self.shards.replace(
            known.into_iter().map(|it| (it.id, View { progress: it.value, ..View::default() })).collect(),
        );
        let (found, mut ids) = tokio::sync::mpsc::channel(1);
        let discovering = async {
            let mut begun = BTreeSet::new();
            loop {
                // Before the listing: a shard that is added by it has not been read.
                let (was_idle, listed_at) = (until_idle && self.is_idle(), Instant::now());
                let is_off = self.insist("shards", async || self.discover().await).await?;
                let ids: Vec<String> = self.shards.borrow().keys().cloned().collect();
                begun.retain(|id| ids.binary_search(id).is_ok());
                for id in ids.into_iter().filter(|id| begun.insert(id.clone())) {
                    let _ = found.send(id).await; // the receiver lives as long as this
                }
                let is_done = self.copied_ms.get().is_some()
                    && self.shards.borrow().values().all(|it| it.progress.is_done());
                if is_off && is_done || was_idle && self.is_idle() {
                    return Ok(());
                }
                let ended = self.ended();
                sleep(POLL).await;
                while listed_at.elapsed() < LISTING_INTERVAL
                    && !until_idle
                    && !self.awaits_children()
                    && self.ended() == ended
                {
                    sleep(POLL / 5).await;
                }
            }
        };
        let reading = async {
            let (mut running, read) = (FuturesUnordered::new(), async |id: String| {
                self.insist(&id, async || self.read(&id).await).await
            });
            loop {
                tokio::select! {
                    Some(id) = ids.recv() => running.push(read(id)),
                    Some(ended) = running.next() => ended?,
                }
            }
        };
        tokio::select! {
            ended = discovering => ended,
            failed = reading => failed,
        }
    }

    fn ended(&self) -> usize {
        self.shards.borrow().values().filter(|view| view.progress.is_read).count()
    }

    fn awaits_children(&self) -> bool {
        let shards = self.shards.borrow();
        let parents: BTreeSet<&String> =
            shards.values().filter_map(|view| view.progress.parent.as_ref()).collect();
        shards.iter().any(|(id, view)| view.progress.is_read && !parents.contains(id))
    }

    fn is_idle(&self) -> bool {
        let is_idle = |it: &View| {
            it.progress.is_done()
                || !it.is_closed && it.is_level && it.empty_pages >= IDLE_PAGES && it.progress.is_applied()
        };
        self.copied_ms.get().is_some()
            && !self.awaits_children()
            && self.shards.borrow().values().all(is_idle)
    }

    /// Adds the new shards, and forgets those that are gone. Returns whether the stream is off.
    async fn discover(&self) -> Result<bool, Stop> {
        let (status, listed) = match list(&self.source.streams, &self.state.stream_arn).await {
            Err(fault) if fault.is_not_found() => return Err(self.gap("its stream is gone")),
            listed => listed?,
        };
        let lineage = |id| {
            std::iter::successors(Some(id), |id: &&String| listed.get(*id)?.parent.as_ref())
                .take(listed.len() + 1)
        };
        let older: BTreeSet<&String> =
            self.state.leaves.iter().flat_map(|leaf| lineage(leaf).skip(1)).collect();
        let is_old = self.source.streams.now_ms() > self.state.began_ms + self.state.retention_ms;
        let mut ids: Vec<&String> = listed
            .keys()
            .chain(self.state.leaves.iter().filter(|_| self.shards.borrow().is_empty()))
            .collect();
        ids.sort_by_cached_key(|id| lineage(id).count());
        for id in ids.into_iter().filter(|id| !older.contains(id)) {
            let (parent, is_closed) =
                listed.get(id).map_or((None, true), |it| (it.parent.clone(), it.is_closed));
            if let Some(view) = self.shards.borrow_mut().get_mut(id) {
                view.is_closed = is_closed;
                continue;
            }
            let inherited = parent.as_ref().and_then(|parent| self.shards.borrow().get(parent).cloned());
            // What is left of an older shard. If records were lost, an open one shows that.
            if is_closed && is_old && inherited.is_none() && !self.state.leaves.contains(id) {
                continue;
            }
            // Shards may roll over sooner than they count as idle. A child has to be read all the same.
            let empty_pages = inherited.as_ref().map_or(0, |it| it.empty_pages.min(IDLE_PAGES - 1));
            let (read_ms, is_level) =
                inherited.map_or((self.state.began_ms, false), |it| (it.progress.applied_ms, it.is_level));
            let mut stored = self.ledger.get::<Progress>("shard", id).await?;
            if stored.version == 0 {
                self.ledger
                    .commit(
                        &mut stored,
                        Progress { parent, read_ms, applied_ms: read_ms, ..Progress::default() },
                        &[],
                    )
                    .await?;
            }
            self.shards
                .borrow_mut()
                .insert(id.clone(), View { progress: stored.value, is_closed, is_level, empty_pages });
        }
        let gone: Vec<String> = {
            let shards = self.shards.borrow();
            let parents = shards
                .values()
                .filter(|view| view.progress.is_read)
                .filter_map(|view| view.progress.parent.clone());
            // The oldest first, so that no shard loses sight of an ancestor that is not done.
            let is_first = |it: &Progress| {
                it.is_done() && it.parent.as_ref().is_none_or(|parent| !shards.contains_key(parent))
            };
            parents
                .filter(|id| {
                    !listed.contains_key(id) && shards.get(id).is_some_and(|it| is_first(&it.progress))
                })
                .collect()
        };
        for id in gone {
            self.ledger.forget("shard", &id).await?;
            self.shards.borrow_mut().remove(&id);
        }
        Ok(status == "DISABLED")
    }
}
