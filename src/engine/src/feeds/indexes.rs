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

use std::{
    collections::BTreeMap,
    sync::{Arc, Weak},
    time::Duration,
};

use bytes::Bytes;
use futures::future::join_all;
use tokio::time::{Instant, timeout};
use watertable_core::{
    catalog::{Catalog, Command, IndexCommand},
    model::{
        HashRange, IndexSchema,
        id::{GroupId, TableId},
    },
    partition::{Change, Feed, Followed, Origin, Space, moves, stored_in, table_and_hash},
};

use super::{Error, Feeds};
use crate::node::{CopyRequest, Progress, Replica};

/// How often to look for indexes that nobody feeds, while there are any.
const TICK: Duration = Duration::from_secs(1);
/// How long to wait before trying again what failed.
const RETRY: Duration = Duration::from_millis(50);
/// While a partition is busy, its changes are sent only this often, or when a query waits for them. A round costs each
/// partition of the index a commit, however little it carries.
const GATHER: Duration = Duration::from_millis(250);
/// It is busy if it has logged this many entries a second, in the last [`BUSY`].
const BUSY_RATE: f64 = 40.0;
const BUSY: Duration = Duration::from_secs(2);
/// How many entries are sent at once, about: a whole log entry is never divided.
const ENTRIES: usize = 512;
/// How many bytes of them.
const BYTES: usize = 1024 * 1024;
/// How many items are copied at once.
const PAGE_ITEMS: usize = 256;
/// How long a page may keep other indexes from being copied.
const TURN: Duration = Duration::from_millis(500);
/// How long an index that has nothing to follow may delay the trimming of the log. An index with more than [`FEW`]
/// partitions may delay it for longer, but for at most half the time that records are kept.
const IDLE: Duration = Duration::from_secs(20);
/// See [`IDLE`].
const FEW: usize = 8;

/// Starts feeding the indexes of the partitions led here, until the node stops.
pub(super) async fn run(node: Feeds) {
    let mut running: BTreeMap<(GroupId, TableId), Weak<()>> = BTreeMap::new();
    loop {
        running.retain(|_, here| here.strong_count() > 0);
        let mut has_indexes = false;
        for replica in node.replicas() {
            let indexes = replica.published.borrow().indexing.indexes.clone();
            for (index, schema) in indexes.global() {
                has_indexes = true;
                let key = (replica.group.id(), index);
                if replica.serves() && !running.contains_key(&key) {
                    let here = Arc::new(());
                    running.insert(key, Arc::downgrade(&here));
                    node.spawn("index", feed(node.clone(), replica.clone(), (index, schema.clone()), here));
                }
            }
        }
        let pause = if has_indexes { TICK } else { Duration::MAX };
        let _ = timeout(pause, node.indexes_begun()).await;
    }
}

/// Feeds an index from a partition led here, until that is over. Dropping `_here` tells `run` so.
async fn feed(node: Feeds, replica: Arc<Replica>, (index, schema): (TableId, IndexSchema), _here: Arc<()>) {
    let source = replica.group.id();
    // Until the index says how far it has followed, it counts as level: writes go on for a while.
    let level = replica.applied_index();
    node.index_follows(source, index, Some(Progress { level, stored: 0 }));
    while let Some(mut feeder) = Feeder::begin(&node, &replica, index, &schema) {
        match feeder.run().await {
            Ok(()) => break,
            Err(error) => {
                tracing::debug!(%error, %source, %index, "could not feed an index; will try again");
                tokio::time::sleep(RETRY).await;
            }
        }
    }
    node.index_follows(source, index, None);
}

/// Feeds one index from one partition.
struct Feeder<'a> {
    node: &'a Feeds,
    replica: &'a Arc<Replica>,
    term: u64,
    index: TableId,
    schema: &'a IndexSchema,
    targets: Vec<Target>,
    /// The last log entry whose changes are in all targets, or on their way.
    seen: u64,
    /// How long a target may store nothing: see [`IDLE`].
    idle: Duration,
}

/// A partition of the index.
struct Target {
    group: GroupId,
    range: HashRange,
    at: Option<Followed>,
    /// Since when it has stored nothing.
    idle: Instant,
    /// Entries to be sent to it.
    waiting: Vec<(Bytes, Option<Bytes>)>,
    bytes: usize,
}

impl Target {
    fn index(&self) -> u64 {
        self.at.as_ref().map_or(0, |at| at.index)
    }

    fn is_whole(&self) -> bool {
        self.at.as_ref().is_some_and(|at| at.is_whole)
    }
}

impl<'a> Feeder<'a> {
    /// `None`: this node no longer leads the partition, or the index was deleted.
    fn begin(
        node: &'a Feeds,
        replica: &'a Arc<Replica>,
        index: TableId,
        schema: &'a IndexSchema,
    ) -> Option<Self> {
        let (term, catalog) = (replica.served_term()?, node.catalog());
        let target = |partition: &watertable_core::catalog::Partition| Target {
            group: partition.group,
            range: partition.range,
            at: None,
            idle: Instant::now(),
            waiting: Vec::new(),
            bytes: 0,
        };
        let place = catalog.tables.get(&index)?;
        let partitions = place.partitions.iter().filter_map(|group| catalog.partitions.get(group));
        let targets: Vec<Target> = partitions.map(target).collect();
        let idle = IDLE * (targets.len() / FEW).max(1) as u32;
        Some(Self {
            node,
            replica,
            term,
            index,
            schema,
            targets,
            seen: 0,
            idle: idle.min(Duration::from_millis(place.retention_ms / 2)),
        })
    }

    fn is_over(&self, catalog: &Catalog) -> bool {
        self.replica.served_term() != Some(self.term) || !catalog.tables.contains_key(&self.index)
    }

    async fn run(&mut self) -> Result<(), Error> {
        let since = self.replica.published.borrow().indexing.since.get(&self.index).copied();
        let since = since.ok_or_else(Error::no_leader)?;
        let source = self.replica.group.id();
        let found =
            join_all(self.targets.iter().map(|target| self.node.followed(target.group, source))).await;
        for (target, found) in self.targets.iter_mut().zip(found) {
            target.at = found?;
        }
        let followed = self.targets.iter().map(|target| target.index().max(since));
        self.seen = followed.min().unwrap_or(since);
        let mut published = self.replica.published.clone();
        let (mut was_whole, mut is_busy, mut counted) = (false, false, (Instant::now(), self.seen));
        loop {
            if self.is_over(&self.node.catalog()) {
                return Ok(());
            }
            let (begun, wanted) = (Instant::now(), self.node.indexes_wanted());
            let applied = published.borrow_and_update().applied.map_or(0, |applied| applied.index);
            self.follow(applied).await?;
            let is_whole = self.targets.iter().all(Target::is_whole);
            if !is_whole {
                self.copy(since).await?;
                continue;
            }
            if !was_whole {
                self.tell_whole().await?;
                was_whole = true;
            }
            if self
                .targets
                .iter()
                .any(|target| target.idle.elapsed() > self.idle && target.index() < self.seen)
            {
                self.touch().await?;
            }
            self.tell();
            if counted.0.elapsed() >= BUSY {
                is_busy = self.seen.saturating_sub(counted.1) as f64
                    >= BUSY_RATE * counted.0.elapsed().as_secs_f64();
                counted = (Instant::now(), self.seen);
            }
            if is_busy && begun.elapsed() < GATHER {
                // All feeders send at the same moments, so that their entries share syncs and messages.
                let past = Duration::from_millis(self.node.now_ms() % GATHER.as_millis() as u64);
                let _ = timeout(GATHER - past, wanted).await;
            }
            if self.seen < published.borrow().applied.map_or(0, |applied| applied.index) {
                continue;
            }
            match timeout(self.idle, published.changed()).await {
                Ok(Ok(())) => {}
                Ok(Err(_)) => return Ok(()),
                Err(_) => {} // some target may have been idle for too long
            }
        }
    }

    /// Sends the changes of the log up to an entry.
    async fn follow(&mut self, applied: u64) -> Result<(), Error> {
        let mut added = 0;
        while self.seen < applied {
            let entries =
                self.node.logged_changes(self.replica.group.id(), self.seen + 1, applied + 1).await?;
            let Some((last, _)) = entries.last() else { return Ok(()) };
            let last = *last;
            for (at, changes) in entries {
                for change in changes {
                    self.add(at, &change)?;
                    added += 1;
                    if added % Feed::BURST == 0 {
                        tokio::task::yield_now().await;
                    }
                }
                self.seen = at;
                let is_full = |target: &Target| target.waiting.len() >= ENTRIES || target.bytes >= BYTES;
                if at == last || self.targets.iter().any(is_full) {
                    self.send(false).await?;
                }
            }
        }
        Ok(())
    }

    /// Adds what a change does to the index to what is to be sent.
    fn add(&mut self, at: u64, change: &Change) -> Result<(), Error> {
        let corrupt =
            |error: watertable_core::model::Corrupt| Error::internal("a change does not decode", &error);
        let new = change.new_image();
        let (old, new) =
            moves(self.schema, &change.key, (change.old.as_deref(), new.as_deref())).map_err(corrupt)?;
        if old == new {
            return Ok(());
        }
        let gone = old.filter(|old| new.as_ref().is_none_or(|new| new.key != old.key));
        let changes =
            gone.map(|old| (old.key, None)).into_iter().chain(new.map(|new| (new.key, Some(new.item))));
        for (key, item) in changes {
            self.put(&key, item, |target| target.index() < at);
        }
        Ok(())
    }

    /// Adds an index entry to what is to be sent to its partition, if that needs it.
    fn put(&mut self, key: &[u8], item: Option<Bytes>, needs: impl Fn(&Target) -> bool) {
        let key = stored_in(Space::Items, self.index, key);
        let hash = table_and_hash(&key).map_or(0, |(_, hash)| hash);
        let target = self.targets.iter_mut().find(|target| target.range.contains(hash));
        if let Some(target) = target.filter(|target| needs(target)) {
            target.bytes += key.len() + item.as_ref().map_or(0, Bytes::len);
            target.waiting.push((key, item));
        }
    }

    /// Sends what waits; `to_all`: also to those for which there is nothing.
    async fn send(&mut self, to_all: bool) -> Result<(), Error> {
        let seen = self.seen;
        let next = |at: &Option<Followed>| match at {
            Some(at) => Followed { index: at.index.max(seen), ..at.clone() },
            None => Followed { index: seen, ..Followed::default() },
        };
        self.send_on(next, |target| to_all || !target.waiting.is_empty()).await
    }

    /// Sends what waits to the chosen targets; `next`: how far each has followed after it.
    async fn send_on(
        &mut self,
        next: impl Fn(&Option<Followed>) -> Followed,
        is_chosen: impl Fn(&Target) -> bool,
    ) -> Result<(), Error> {
        let source = self.replica.group.id();
        let sent = self.targets.iter_mut().filter(|target| is_chosen(target)).map(|target| {
            let followed = next(&target.at);
            let origin = Origin { source, followed: followed.clone() };
            let entries = std::mem::take(&mut target.waiting);
            target.bytes = 0;
            let feed = Feed { origin, behind: target.at.clone(), entries };
            let node = self.node;
            async move {
                let at = node.feed(target.group, feed).await?;
                if at.as_ref() != Some(&followed) {
                    return Err(Error::Unavailable("the index has followed its table otherwise".to_owned()));
                }
                (target.at, target.idle) = (at, Instant::now());
                Ok(())
            }
        });
        join_all(sent).await.into_iter().collect()
    }

    /// Tells all targets how far they have followed, though there was nothing for them.
    async fn touch(&mut self) -> Result<(), Error> {
        self.send(true).await?;
        self.tell();
        Ok(())
    }

    /// Copies the next page of older items to the targets that lack them. A node copies one page at a time, and then rests
    /// as long as that took: copying must not crowd out clients.
    async fn copy(&mut self, since: u64) -> Result<(), Error> {
        let node = self.node;
        let turn = node.own.copying.lock().await;
        if self.is_over(&node.catalog()) {
            return Ok(());
        }
        let began = Instant::now();
        let mut copied = std::pin::pin!(self.copy_page(since));
        match timeout(TURN, &mut copied).await {
            Ok(copied) => copied?,
            // A partition of the index does not answer: other indexes need not wait for it.
            Err(_) => {
                drop(turn);
                return copied.await;
            }
        }
        tokio::time::sleep(began.elapsed()).await;
        Ok(())
    }

    async fn copy_page(&mut self, since: u64) -> Result<(), Error> {
        let lacking = self.targets.iter().filter(|target| !target.is_whole());
        let copied = |target: &Target| target.at.as_ref().and_then(|at| at.copied.clone());
        let behind = lacking.map(copied).min().flatten();
        let request = CopyRequest { behind, items_max: PAGE_ITEMS, at_least: since.max(self.seen) };
        let page = self.node.copy_here(self.replica, request).await?;
        for (stored_key, item) in &page.items {
            let entry = moves(self.schema, stored_key, (None, Some(item)));
            let entry = entry.map_err(|error| Error::internal("an item does not decode", &error))?.1;
            if let Some(entry) = entry {
                let lacks =
                    |target: &Target| !target.is_whole() && copied(target).is_none_or(|at| at < *stored_key);
                self.put(&entry.key, Some(entry.item), lacks);
            }
        }
        let last = page.items.last().map(|(key, _)| key.clone());
        let (seen, is_last) = (self.seen, page.is_last);
        let next = |at: &Option<Followed>| {
            let index = at.as_ref().map_or(seen, |at| at.index);
            let copied = at.as_ref().and_then(|at| at.copied.clone()).max(last.clone());
            Followed { index, copied: copied.filter(|_| !is_last), is_whole: is_last }
        };
        self.send_on(next, |target| !target.is_whole()).await
    }

    /// Tells the catalog that all older items of this partition are in the index, if it waits for them.
    async fn tell_whole(&self) -> Result<(), Error> {
        let (index, source) = (self.index, self.replica.group.id());
        let catalog = self.node.catalog();
        let of = catalog.tables.get(&index).and_then(|index| catalog.tables.get(&index.index_of?));
        if of.is_some_and(|table| table.indexes.values().any(|it| it.missing.contains(&source))) {
            self.node.command(Command::Index(IndexCommand::Copied { index, source })).await?;
        }
        Ok(())
    }

    /// Notes how far the index has followed, for the trimmer and for queries.
    fn tell(&self) {
        let stored = self.targets.iter().map(Target::index).min().unwrap_or(self.seen);
        let progress = Progress { level: self.seen, stored };
        self.node.index_follows(self.replica.group.id(), self.index, Some(progress));
    }
}
