//! Feeds global indexes: the leader of each of a table's partitions sends the changes in its log to the partitions of the
//! index.
//!
//! An index that is added to an existing table first gets the older items, copied page by page, and between two pages the
//! changes made meanwhile. A page may show some items as they became only through later changes. These changes follow, and
//! each replaces what the one before it has left, so the index ends up right.
//!
//! Each partition of the index stores how far it has followed this source (`partition::Followed`), and refuses changes
//! that do not continue it. The table's log is kept until every partition of the index has followed it. So partitions that
//! get no changes are regularly sent the position in the log.
//!
//! The children of a split source begin once the index has all changes of their parent. The children of a split partition
//! of the index inherit its positions.

use std::{
    collections::BTreeMap,
    sync::{Arc, Weak},
    time::Duration,
};

use bytes::Bytes;
use futures::future::join_all;
use tokio::{
    sync::Mutex,
    time::{Instant, timeout},
};
use watertable_core::{
    catalog::{Catalog, Command, IndexCommand, Partition, ShardPosition},
    model::{
        HashRange, IndexSchema,
        id::{GroupId, TableId},
    },
    partition::{
        Change, IndexFeedBatch, IndexFeedOrigin, IndexFeedPosition, Space, index_entries, stored_in,
        table_and_hash,
    },
    stream::Cursor,
};

use super::{Error, Feeds};
use crate::node::log_reader::{LogReader, Page, PageRequest, Source};
use crate::node::{CopyRequest, IndexProgress, Node, Replica, note_blocked_feed};

/// How often to look for indexes that nobody feeds, while there are any.
const TICK: Duration = Duration::from_secs(1);
/// How long to wait before a retry.
const RETRY_DELAY: Duration = Duration::from_millis(50);
/// While a partition is busy, its changes are sent only this often, unless the index is being read. A round costs each
/// partition of the index a commit, however little it carries.
const BATCH_INTERVAL: Duration = Duration::from_millis(250);
/// It is busy if it has logged this many entries a second, in the last [`BUSY_WINDOW`].
const BUSY_RATE: f64 = 40.0;
const BUSY_WINDOW: Duration = Duration::from_secs(2);
/// How many entries are sent at once, about: a whole log entry is never divided.
const BATCH_ENTRIES: usize = 512;
/// How many bytes of them.
const BATCH_BYTES: usize = 1024 * 1024;
/// How many items are copied at once.
const PAGE_ITEMS: usize = 256;
/// How long a page may keep other indexes from being copied.
const COPY_LOCK_TIMEOUT: Duration = Duration::from_millis(500);
/// How long an index that has nothing to follow may delay the trimming of the log. An index with many partitions
/// may delay it for longer, but for at most half the retention.
const IDLE_MAX: Duration = Duration::from_secs(20);
/// An index gets [`IDLE_MAX`] for every this many partitions.
const PARTITIONS_PER_IDLE: usize = 8;

/// Starts feeding the indexes of the partitions led here, until the node stops.
pub(super) async fn run(feeds: Feeds) {
    let node = &feeds.node;
    let mut running: BTreeMap<(GroupId, TableId), Weak<()>> = BTreeMap::new();
    loop {
        running.retain(|_, alive| alive.strong_count() > 0);
        let mut has_indexes = false;
        for replica in node.replicas() {
            let indexes = replica.state.borrow().indexing.indexes.clone();
            if indexes.global().next().is_none() || is_finished(&node.catalog(), replica.group.id()) {
                continue;
            }
            for (index, schema) in indexes.global() {
                has_indexes = true;
                let key = (replica.group.id(), index);
                if replica.is_serving() && !running.contains_key(&key) {
                    let alive = Arc::new(());
                    running.insert(key, Arc::downgrade(&alive));
                    node.spawn("index", feed(feeds.clone(), replica.clone(), index, schema.clone(), alive));
                }
            }
        }
        let pause = if has_indexes { TICK } else { Duration::MAX };
        let _ = timeout(pause, node.indexes_changed()).await;
    }
}

/// Feeds an index from a partition led here, until that is over. Dropping `_alive` tells `run` so.
async fn feed(feeds: Feeds, replica: Arc<Replica>, index: TableId, schema: IndexSchema, _alive: Arc<()>) {
    let (node, source) = (&feeds.node, replica.group.id());
    // Until the index says how far it has followed, it counts as caught up: writes go on for a while.
    let level = replica.applied_index();
    node.set_index_progress(
        source,
        index,
        Some(IndexProgress { applied: level, stored: 0, is_backfilled: false }),
    );
    let is_due = |catalog: &Arc<Catalog>| {
        catalog.partitions.get(&source).is_none_or(|it| !catalog.depends_on_parent(it))
    };
    while replica.is_serving() && !is_due(&node.catalog()) {
        node.wait_for_catalog(TICK, is_due).await;
    }
    while let Some(mut feeder) = Feeder::new(&feeds, &replica, index, &schema).filter(|it| !it.is_over()) {
        match feeder.run().await {
            Ok(()) => break,
            Err(error) => {
                tracing::debug!(%error, %source, %index, "could not feed an index; retrying");
                tokio::time::sleep(RETRY_DELAY).await;
            }
        }
    }
    node.set_index_progress(source, index, None);
}

/// Whether a source is split, and the indexes have all its changes.
fn is_finished(catalog: &Catalog, source: GroupId) -> bool {
    catalog.partitions.get(&source).is_none_or(Partition::is_split_complete)
}

/// Whole log entries up to `last`, with their indexes. Unlike a shard, they exist without a stream.
struct Entries<'a> {
    node: &'a Node,
    group: GroupId,
    last: u64,
    /// The index that needs the entries.
    index: TableId,
}

impl Source for Entries<'_> {
    type Record = (u64, Vec<Change>);

    async fn fetch(&self, request: PageRequest) -> Result<Page<Self::Record>, Error> {
        let first = request.cursor.map_or(0, |cursor| cursor.index);
        let read = self.node.logged_changes(self.group, first, self.last + 1).await;
        if matches!(read, Err(Error::Damaged)) {
            note_blocked_feed(self.node, self.group, self.index);
        }
        let records = read?;
        let index = records.last().map_or(first, |(index, _)| index + 1);
        Ok(Page { records, next: Some(Cursor { index, ordinal: 0 }), mark: None })
    }
}

/// Feeds one index from one partition.
struct Feeder<'a> {
    node: &'a Node,
    copying: &'a Mutex<()>,
    replica: &'a Arc<Replica>,
    term: u64,
    index: TableId,
    schema: &'a IndexSchema,
    targets: Vec<Target>,
    /// The last log entry whose changes are in all targets, or on their way.
    seen: u64,
    /// How long a target may store nothing: see [`IDLE_MAX`].
    idle_max: Duration,
}

/// A partition of the index.
struct Target {
    group: GroupId,
    range: HashRange,
    /// How far it has followed; absent: it has nothing of this source.
    at: Option<IndexFeedPosition>,
    /// The same, as it has stored it. A child's items are in the index before it has sent anything.
    stored: Option<IndexFeedPosition>,
    /// When it last stored its position.
    stored_at: Instant,
    /// Entries to be sent to it.
    queued: Vec<(Bytes, Option<Bytes>)>,
    bytes: usize,
}

impl Target {
    fn index(&self) -> u64 {
        self.at.as_ref().map_or(0, |at| at.index)
    }

    fn is_whole(&self) -> bool {
        self.at.as_ref().is_some_and(|at| at.is_backfilled)
    }
}

impl<'a> Feeder<'a> {
    /// `None`: this node no longer leads the partition, or the index was deleted.
    fn new(
        feeds: &'a Feeds,
        replica: &'a Arc<Replica>,
        index: TableId,
        schema: &'a IndexSchema,
    ) -> Option<Self> {
        let (term, catalog) = (replica.served_term()?, feeds.node.catalog());
        let target = |partition: &Partition| Target {
            group: partition.group,
            range: partition.range,
            at: None,
            stored: None,
            stored_at: Instant::now(),
            queued: Vec::new(),
            bytes: 0,
        };
        let table = catalog.tables.get(&index)?;
        let partitions = table.partitions.iter().filter_map(|group| catalog.partitions.get(group));
        let targets: Vec<Target> = partitions.map(target).collect();
        let idle_max = IDLE_MAX * (targets.len() / PARTITIONS_PER_IDLE).max(1) as u32;
        Some(Self {
            node: &feeds.node,
            copying: &feeds.state.copying,
            replica,
            term,
            index,
            schema,
            targets,
            seen: 0,
            idle_max: idle_max.min(Duration::from_millis(table.retention_ms / 2)),
        })
    }

    fn is_over(&self) -> bool {
        let catalog = self.node.catalog();
        self.replica.served_term() != Some(self.term)
            || !catalog.tables.contains_key(&self.index)
            || is_finished(&catalog, self.replica.group.id())
    }

    async fn run(&mut self) -> Result<(), Error> {
        let since = self.replica.state.borrow().indexing.since.get(&self.index).copied();
        let since = since.ok_or_else(|| Error::Unavailable("the index is not in the log yet".to_owned()))?;
        let source = self.replica.group.id();
        let responses =
            join_all(self.targets.iter().map(|target| self.node.followed(target.group, source))).await;
        let is_inherited = self.replica.state.borrow().birth.is_some_and(|birth| birth.index == since);
        let inherited =
            is_inherited.then_some(IndexFeedPosition { index: since, copied: None, is_backfilled: true });
        for (target, response) in self.targets.iter_mut().zip(responses) {
            target.stored = response?;
            target.at = target.stored.clone().or(inherited.clone());
        }
        let followed = self.targets.iter().map(|target| target.index().max(since));
        self.seen = followed.min().unwrap_or(since);
        let mut published = self.replica.state.clone();
        let (mut was_whole, mut is_busy) = (false, false);
        let (mut window_start, mut window_index) = (Instant::now(), self.seen);
        loop {
            if self.is_over() {
                return Ok(());
            }
            let started = Instant::now();
            let applied = published.borrow_and_update().applied.map_or(0, |applied| applied.index);
            self.follow(applied).await?;
            let is_whole = self.targets.iter().all(Target::is_whole);
            if !is_whole {
                self.copy(since).await?;
                continue;
            }
            if !was_whole {
                self.report_copied().await?;
                was_whole = true;
            }
            if self
                .targets
                .iter()
                .any(|target| target.stored_at.elapsed() > self.idle_max && target.index() < self.seen)
            {
                self.send(true).await?;
            }
            self.publish_progress();
            if window_start.elapsed() >= BUSY_WINDOW {
                is_busy = self.seen.saturating_sub(window_index) as f64
                    >= BUSY_RATE * window_start.elapsed().as_secs_f64();
                (window_start, window_index) = (Instant::now(), self.seen);
            }
            if is_busy && published.borrow().sealed.is_none() && started.elapsed() < BATCH_INTERVAL {
                // All feeders send at the same moments, so that their entries share syncs and messages.
                let past = Duration::from_millis(self.node.now_ms() % BATCH_INTERVAL.as_millis() as u64);
                let _ = timeout(BATCH_INTERVAL - past, self.node.index_reads().until_read(self.index)).await;
            }
            if self.seen < published.borrow().applied.map_or(0, |applied| applied.index) {
                continue;
            }
            match timeout(self.idle_max, published.changed()).await {
                Ok(Ok(())) => {}
                Ok(Err(_)) => return Ok(()),
                Err(_) => {} // some target may have been idle for too long
            }
        }
    }

    /// Sends the changes of the log up to an entry.
    async fn follow(&mut self, applied: u64) -> Result<(), Error> {
        let mut added = 0;
        let source =
            Entries { node: self.node, group: self.replica.group.id(), last: applied, index: self.index };
        let mut reader = LogReader::new(ShardPosition::after_entry(self.seen));
        while self.seen < applied {
            // The error makes the feeder pause. It would otherwise read a damaged entry again and again at full speed.
            let entries = reader.next(&source, usize::MAX).await?;
            let entries =
                entries.ok_or_else(|| Error::unavailable("the log cannot be read at the moment"))?;
            let Some(&(last, _)) = entries.last() else { return Ok(()) };
            for (at, changes) in entries {
                for change in changes {
                    self.add(at, &change)?;
                    added += 1;
                    if added % IndexFeedBatch::BURST == 0 {
                        tokio::task::yield_now().await;
                    }
                }
                self.seen = at;
                let is_full =
                    |target: &Target| target.queued.len() >= BATCH_ENTRIES || target.bytes >= BATCH_BYTES;
                if at == last || self.targets.iter().any(is_full) {
                    self.send(false).await?;
                }
            }
        }
        Ok(())
    }

    /// Queues the index entries that a change adds or removes.
    fn add(&mut self, at: u64, change: &Change) -> Result<(), Error> {
        let new = change.new_image();
        let (old, new) = index_entries(self.schema, &change.key, change.old.as_deref(), new.as_deref())
            .map_err(|error| Error::internal("a change does not decode", &error))?;
        if old == new {
            return Ok(());
        }
        let removed = old.filter(|old| new.as_ref().is_none_or(|new| new.key != old.key));
        let changes =
            removed.map(|old| (old.key, None)).into_iter().chain(new.map(|new| (new.key, Some(new.item))));
        for (key, item) in changes {
            self.put(&key, item, |target| target.index() < at);
        }
        Ok(())
    }

    /// Queues an index entry for its partition, if that needs it.
    fn put(&mut self, key: &[u8], item: Option<Bytes>, needs: impl Fn(&Target) -> bool) {
        let key = stored_in(Space::Items, self.index, key);
        let hash = table_and_hash(&key).map_or(0, |(_, hash)| hash);
        let target = self.targets.iter_mut().find(|target| target.range.contains(hash));
        if let Some(target) = target.filter(|target| needs(target)) {
            target.bytes += key.len() + item.as_ref().map_or(0, Bytes::len);
            target.queued.push((key, item));
        }
    }

    /// Sends the queued entries. With `to_all`, targets without any are sent the new position.
    async fn send(&mut self, to_all: bool) -> Result<(), Error> {
        let seen = self.seen;
        let next = |at: &Option<IndexFeedPosition>| match at {
            Some(at) => IndexFeedPosition { index: at.index.max(seen), ..at.clone() },
            None => IndexFeedPosition { index: seen, ..IndexFeedPosition::default() },
        };
        self.send_to(next, |target| to_all || !target.queued.is_empty()).await
    }

    /// Sends the queued entries to the chosen targets. `next` returns the position of each afterwards.
    async fn send_to(
        &mut self,
        next: impl Fn(&Option<IndexFeedPosition>) -> IndexFeedPosition,
        is_chosen: impl Fn(&Target) -> bool,
    ) -> Result<(), Error> {
        let source = self.replica.group.id();
        let sent = self.targets.iter_mut().filter(|target| is_chosen(target)).map(|target| {
            let followed = next(&target.at);
            let origin = IndexFeedOrigin { source, position: followed.clone() };
            let entries = std::mem::take(&mut target.queued);
            target.bytes = 0;
            let feed = IndexFeedBatch { origin, after: target.stored.clone(), entries };
            let node = self.node;
            async move {
                let at = node.send(target.group, feed).await?;
                if at.as_ref() != Some(&followed) {
                    return Err(Error::Unavailable("the index is at an unexpected position".to_owned()));
                }
                (target.at, target.stored, target.stored_at) = (at.clone(), at, Instant::now());
                Ok(())
            }
        });
        join_all(sent).await.into_iter().collect()
    }

    /// Copies the next page of older items to the targets that lack them. A node copies one page at a time, and then rests
    /// as long as that took: copying must not crowd out clients.
    async fn copy(&mut self, since: u64) -> Result<(), Error> {
        let guard = self.copying.lock().await;
        if self.is_over() {
            return Ok(());
        }
        let started = Instant::now();
        let mut copied = std::pin::pin!(self.copy_page(since));
        match timeout(COPY_LOCK_TIMEOUT, &mut copied).await {
            Ok(copied) => copied?,
            // A partition of the index does not respond: other indexes need not wait for it.
            Err(_) => {
                drop(guard);
                return copied.await;
            }
        }
        tokio::time::sleep(started.elapsed()).await;
        Ok(())
    }

    async fn copy_page(&mut self, since: u64) -> Result<(), Error> {
        let lacking = self.targets.iter().filter(|target| !target.is_whole());
        let copied = |target: &Target| target.at.as_ref().and_then(|at| at.copied.clone());
        let after = lacking.map(copied).min().flatten();
        let request = CopyRequest { after, items_max: PAGE_ITEMS, min_index: since.max(self.seen) };
        let page = self.node.copy_local_items(self.replica, request).await?;
        for (stored_key, item) in &page.items {
            let entry = index_entries(self.schema, stored_key, None, Some(item));
            let (_, entry) = entry.map_err(|error| Error::internal("an item does not decode", &error))?;
            if let Some(entry) = entry {
                let lacks =
                    |target: &Target| !target.is_whole() && copied(target).is_none_or(|at| at < *stored_key);
                self.put(&entry.key, Some(entry.item), lacks);
            }
        }
        let last = page.items.last().map(|(key, _)| key.clone());
        let (seen, is_last) = (self.seen, page.is_last);
        let next = |at: &Option<IndexFeedPosition>| {
            let index = at.as_ref().map_or(seen, |at| at.index);
            let copied = at.as_ref().and_then(|at| at.copied.clone()).max(last.clone());
            IndexFeedPosition { index, copied: copied.filter(|_| !is_last), is_backfilled: is_last }
        };
        self.send_to(next, |target| !target.is_whole()).await
    }

    /// Tells the catalog that all older items of this partition are in the index, if it waits for them.
    async fn report_copied(&self) -> Result<(), Error> {
        let (index, source) = (self.index, self.replica.group.id());
        let catalog = self.node.catalog();
        let base = catalog.tables.get(&index).and_then(|index| catalog.tables.get(&index.index_of?));
        if base.is_some_and(|table| table.indexes.values().any(|it| it.missing.contains(&source))) {
            self.node.command(Command::Index(IndexCommand::Copied { index, source })).await?;
        }
        Ok(())
    }

    /// Publishes how far the index has followed, for the trimmer and for queries.
    fn publish_progress(&self) {
        let stored = self.targets.iter().map(Target::index).min().unwrap_or(self.seen);
        let progress = IndexProgress { applied: self.seen, stored, is_backfilled: true };
        self.node.set_index_progress(self.replica.group.id(), self.index, Some(progress));
    }
}
