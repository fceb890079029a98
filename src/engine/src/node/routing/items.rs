//! Reads and writes items by their stored keys.

use std::{collections::BTreeMap, iter, ops::Bound, sync::Arc, time::Duration};

use bytes::Bytes;
use futures::future::{BoxFuture, join_all};
use tokio::time::{Instant, timeout_at};
use watertable_core::{
    catalog::Table,
    expression::{ast::Projection, sharing::Leaves},
    model::id::{CallId, GroupId, TableId},
    partition::{
        self, CallAttempt, IndexSize, ItemWriteOutput, KeyRange, Page, PageLimits, ProjectedItem, Write,
        part_of, table_and_hash,
    },
};
use watertable_storage::{self as storage, Items};

use super::{
    attempts::{Attempts, RETRY_DELAY, RETRY_WINDOW, caller_deadline},
    client_reads::{self, ClientRead},
    damaged_pages,
    page_round::PageRound,
    partition::has_other_holders,
    partition::{PartitionRequest, ReadFrom},
    request::{CountItems, GetItems, GetLocalIndexSizes, ItemPageRequest, WriteItems},
};
use crate::node::{Error, Node, note_write, replica::handle::Replica};

/// A page that ends within these limits costs about as much as handing it to another thread, and is read like single items.
const SHORT_PAGE: PageLimits = PageLimits { items_max: 100, bytes_max: 128 * 1024 };

/// How often a request that waits checks whether another node has taken over.
pub(super) const STALL_CHECK_INTERVAL: Duration = Duration::from_millis(500);

/// The stored key at which a range begins or ends; empty if it is unbounded.
pub(super) fn key_of(bound: &Bound<Bytes>) -> &[u8] {
    match bound {
        Bound::Included(key) | Bound::Excluded(key) => key,
        Bound::Unbounded => &[],
    }
}

/// Whether a range of stored keys has only one partition key.
fn is_query((from, to): &KeyRange) -> bool {
    table_and_hash(key_of(from)) == table_and_hash(key_of(to))
}

pub(crate) fn parse_key(key: &[u8]) -> Result<(TableId, u64), Error> {
    table_and_hash(key).ok_or_else(|| Error::internal("could not route a request", &"malformed stored key"))
}

impl PartitionRequest for WriteItems {
    const IS_READ: bool = false;

    async fn handle(
        self,
        node: &Node,
        replica: &Replica,
    ) -> Result<Vec<Result<ItemWriteOutput, Error>>, Error> {
        node.ensure_leader(replica)?;
        let Self(writes) = self;
        node.prefetch(replica.table, || writes.iter().map(|write| write.key.clone()).collect()).await;
        let arrived = Instant::now();
        let queued: Vec<_> = writes.into_iter().map(|write| replica.write(write, arrived)).collect();
        let results = queued.into_iter().map(|queued| async { queued?.await.unwrap_or(Err(Error::Unknown)) });
        Ok(join_all(results).await)
    }
}

impl ClientRead for GetItems {
    fn with_consistency(self, consistent: bool) -> Self {
        Self { consistent, ..self }
    }
}

impl PartitionRequest for GetItems {
    fn read_from(&self) -> ReadFrom {
        ReadFrom::for_consistency(self.consistent)
    }

    fn for_any_replica(&self) -> Option<Self> {
        Some(self.clone().with_consistency(false))
    }

    async fn handle(self, node: &Node, replica: &Replica) -> Result<Vec<Option<ProjectedItem>>, Error> {
        node.ensure_readable(replica, self.consistent).await?;
        self.keys.iter().for_each(|key| replica.load.record_key(key));
        replica.ensure_in_range(&self.keys)?;
        let read = node.read_short(replica.table, move |store| -> Result<_, _> {
            self.keys.iter().map(|key| partition::find(store, key, self.projection.as_ref())).collect()
        });
        replica.read_items(&[], read).await?.map_err(Error::unreadable_items)
    }
}

impl ItemPageRequest {
    /// Whether its page has little more than one item can have.
    pub(super) fn is_short(&self) -> bool {
        self.limits.bytes_max <= SHORT_PAGE.bytes_max && self.select.fetch.is_none()
    }
}

impl ClientRead for ItemPageRequest {
    fn with_consistency(self, consistent: bool) -> Self {
        Self { consistent, ..self }
    }
}

impl PartitionRequest for ItemPageRequest {
    fn read_from(&self) -> ReadFrom {
        ReadFrom::for_consistency(self.consistent)
    }

    fn for_any_replica(&self) -> Option<Self> {
        Some(self.clone().with_consistency(false))
    }

    async fn handle(self, node: &Node, replica: &Replica) -> Result<Page, Error> {
        if part_of(&self.range, replica.range).is_none_or(|part| part != self.range) {
            return Err(Error::Moved);
        }
        let is_query = is_query(&self.range);
        let ItemPageRequest { range: (from, to), reverse, limits, select, consistent } = self;
        node.ensure_readable(replica, consistent).await?;
        if is_query {
            replica.load.record_key(key_of(&from));
        }
        let may_be_short = select.filter.is_none()
            && select.fetch.is_none()
            && (is_query || limits.items_max <= SHORT_PAGE.items_max);
        let read = Arc::new(move |items: &dyn Items, limits| {
            let (from, to) = (from.as_ref().map(Bytes::as_ref), to.as_ref().map(Bytes::as_ref));
            match &select.fetch {
                None => partition::page(items, from, to, reverse, limits, &select),
                // Index entries and their items must be read as of the same moment.
                Some(_) => {
                    let view = items.view().map_err(partition::Error::View)?;
                    partition::page(&*view, from, to, reverse, limits, &select)
                }
            }
        });
        let page = async {
            if may_be_short {
                let short_limits = PageLimits {
                    items_max: limits.items_max.min(SHORT_PAGE.items_max),
                    bytes_max: limits.bytes_max.min(SHORT_PAGE.bytes_max),
                };
                let read = read.clone();
                let short = node.read_short(replica.table, move |items| read(items, short_limits)).await?;
                // The long read deals with errors.
                if let Ok(short) = short
                    && (short.last_key.is_none()
                        || short.scanned >= limits.items_max
                        || short.bytes >= limits.bytes_max)
                {
                    return Ok(short);
                }
            }
            let is_only_replica = !has_other_holders(node, replica.group.id());
            let classify = move |error: partition::Error<storage::Error>| match error {
                // `Damaged` would end the request, although this range may be intact.
                partition::Error::View(error) if is_only_replica && error.is_interrupted() => {
                    Error::unavailable("the item store is being opened again after a failed read")
                }
                error => Error::unreadable_items(error),
            };
            let read_to_damage = move |items: &dyn Items| match read(items, limits).map_err(classify) {
                Err(Error::Damaged) => damaged_pages::shorter_page(limits, |limits| read(items, limits).ok())
                    .ok_or(Error::Damaged),
                page => page,
            };
            node.read_page(replica.table, read_to_damage).await?
        };
        replica.read_items(&[], page).await
    }
}

impl PartitionRequest for CountItems {
    fn read_from(&self) -> ReadFrom {
        ReadFrom::AnyReplica
    }

    async fn handle(self, node: &Node, replica: &Replica) -> Result<(u64, u64), Error> {
        node.ensure_readable(replica, false).await?;
        let IndexSize { items, bytes } = replica.state.borrow().size();
        Ok((items, bytes))
    }
}

impl PartitionRequest for GetLocalIndexSizes {
    fn read_from(&self) -> ReadFrom {
        ReadFrom::AnyReplica
    }

    async fn handle(self, node: &Node, replica: &Replica) -> Result<BTreeMap<u8, IndexSize>, Error> {
        node.ensure_readable(replica, false).await?;
        Ok(replica
            .state
            .borrow()
            .indexing
            .sizes
            .iter()
            .map(|(number, size)| (*number, size.clamped()))
            .collect())
    }
}

impl Node {
    /// The partition that a stored key belongs to now.
    pub(crate) fn partition_of(&self, stored_key: &[u8]) -> Result<GroupId, Error> {
        self.find_partition(stored_key, |table| table.deleted_ms.is_none())
    }

    /// The same for finishing transactions, which goes on for a while after a table is deleted.
    pub(crate) fn partition_of_locks(&self, stored_key: &[u8]) -> Result<GroupId, Error> {
        self.find_partition(stored_key, |table| table.deleted_ms.is_none() || table.is_draining())
    }

    fn find_partition(&self, stored_key: &[u8], counts: fn(&Table) -> bool) -> Result<GroupId, Error> {
        let (id, hash) = parse_key(stored_key)?;
        let catalog = self.catalog();
        let table = catalog.tables.get(&id).filter(|table| counts(table));
        let partition = catalog.partition_of(table.ok_or_else(Error::no_table)?, hash);
        Ok(partition.ok_or_else(|| Error::internal("no partition of a table covers a key", &id.0))?.group)
    }

    /// The number of items in a table, and their bytes as DynamoDB counts them; may be slightly out of date.
    pub(crate) async fn count(&self, table: &Table) -> Result<(u64, u64), Error> {
        let (mut items, mut bytes) = (0, 0);
        for response in join_all(table.partitions.iter().map(|group| self.send(*group, CountItems))).await {
            let (more_items, more_bytes) = response?;
            items += more_items;
            bytes += more_bytes;
        }
        Ok((items, bytes))
    }

    /// The sizes of a table's local and vector indexes, by the numbers of their spaces; may be slightly out of date.
    pub(crate) async fn local_index_sizes(&self, table: &Table) -> Result<BTreeMap<u8, IndexSize>, Error> {
        let mut sizes: BTreeMap<u8, IndexSize> = BTreeMap::new();
        if table.indexes_in_order(true).is_empty() && table.vector_indexes.is_empty() {
            return Ok(sizes);
        }
        let requests = table.partitions.iter().map(|group| self.send(*group, GetLocalIndexSizes));
        for response in join_all(requests).await {
            for (number, IndexSize { items, bytes }) in response? {
                let size = sizes.entry(number).or_default();
                size.items += items;
                size.bytes += bytes;
            }
        }
        Ok(sizes)
    }

    /// Writes one item.
    pub(crate) async fn write(&self, write: Write) -> Result<ItemWriteOutput, Error> {
        let started = Instant::now();
        let result = self.write_with_retries(write, started).await;
        note_write();
        self.shared.metrics.record_write(started.elapsed(), &result);
        result
    }

    /// Writes several items, each independently; returns the results in their order. Writes to one partition can share
    /// an entry.
    pub(crate) async fn write_many(&self, writes: Vec<Write>) -> Vec<Result<ItemWriteOutput, Error>> {
        let started = Instant::now();
        let results = join_all(writes.into_iter().map(|write| self.write_with_retries(write, started))).await;
        note_write();
        for result in &results {
            self.shared.metrics.record_write(started.elapsed(), result);
        }
        results
    }

    /// The same, but if only some writes are throttled, these are tried again for a while. Under lasting overload, a large batch
    /// would otherwise never pass whole.
    pub(crate) async fn write_many_despite_throttling(
        &self,
        writes: Vec<Write>,
    ) -> Vec<Result<ItemWriteOutput, Error>> {
        let latest = Instant::now() + 2 * RETRY_WINDOW;
        let until = caller_deadline().map_or(latest, |caller| caller.min(latest));
        let mut results = self.write_many(writes.clone()).await;
        loop {
            let is_throttled = |at: &usize| matches!(results[*at], Err(Error::Overloaded));
            let throttled: Vec<usize> = (0..writes.len()).filter(is_throttled).collect();
            if throttled.is_empty() || throttled.len() == writes.len() || Instant::now() >= until {
                return results;
            }
            tokio::time::sleep(RETRY_DELAY).await;
            let again = self.write_many(throttled.iter().map(|at| writes[*at].clone()).collect()).await;
            throttled.into_iter().zip(again).for_each(|(at, result)| results[at] = result);
        }
    }

    /// Retries a write that did not happen, and also one that may have happened: the next leader recognises the id of
    /// its call, and does not apply it twice.
    async fn write_with_retries(&self, mut write: Write, started: Instant) -> Result<ItemWriteOutput, Error> {
        let _permit = match self.admit_writes(std::slice::from_mut(&mut write)).await {
            // Only the leader may respond: it may not have applied the write yet, and would miss it in a consistent read.
            Err(Error::Overloaded) if self.has_applied(&write) => None,
            admitted => Some(admitted?),
        };
        self.shared.pulse.steady().await;
        let mut attempts = Attempts::for_write(started);
        let id = write.call.map_or_else(|| CallId(self.random_id()), |call| call.id);
        let mut arrived = started;
        loop {
            write.call = Some(CallAttempt { id, tried_ms: attempts.tried_ms(Instant::now()) });
            let result = match self.partition_of(&write.key) {
                Ok(group) => self.write_once(group, write.clone(), arrived, attempts.deadline).await,
                Err(_) if attempts.may_have_succeeded() => return Err(Error::Unknown),
                Err(error) => return Err(error),
            };
            match result {
                Ok(response) => return Ok(response),
                Err(error) => attempts.on_failure(error, Instant::now())?,
            }
            tokio::time::sleep(RETRY_DELAY).await;
            arrived = Instant::now(); // to wait for a leader is no sign of overload
        }
    }

    /// Whether this node's replica has applied an earlier attempt of a write.
    fn has_applied(&self, write: &Write) -> bool {
        let replica = self.partition_of(&write.key).ok().and_then(|group| self.running_replica(group));
        replica.zip(write.call).is_some_and(|(replica, call)| replica.calls.lock().find(call.id).is_some())
    }

    async fn write_once(
        &self,
        group: GroupId,
        write: Write,
        arrived: Instant,
        deadline: Instant,
    ) -> Result<ItemWriteOutput, Error> {
        let Some(replica) = self.replica(group).filter(|replica| self.serves_here(replica)) else {
            let mut results =
                self.forward(group, ReadFrom::Leader, WriteItems(vec![write]), deadline).await?;
            return results.pop().unwrap_or(Err(Error::Unknown));
        };
        let arrived = arrived + self.prefetch(replica.table, || vec![write.key.clone()]).await;
        // Once the write is queued, only its result says whether it happened.
        let mut queued = replica.write(write, arrived)?;
        loop {
            match timeout_at(deadline.min(Instant::now() + STALL_CHECK_INTERVAL), &mut queued).await {
                Ok(result) => return result.unwrap_or(Err(Error::Unknown)),
                Err(_) if Instant::now() >= deadline || self.is_superseded(&replica) => {
                    return Err(Error::Unknown);
                }
                Err(_) => {}
            }
        }
    }

    fn random_id(&self) -> u128 {
        u128::from(self.random()) << 64 | u128::from(self.random())
    }

    /// Reads an item, or the projected part of it.
    pub(crate) async fn get(
        &self,
        key: Bytes,
        projection: Option<Projection>,
        consistent: bool,
    ) -> Result<Option<ProjectedItem>, Error> {
        let started = Instant::now();
        let request = GetItems { keys: vec![key.clone()], projection, consistent };
        let mut items = client_reads::send(self, &key, request).await?;
        self.shared.metrics.record_read(started.elapsed());
        Ok(items.pop().flatten())
    }

    /// Reads a page of a table's items in a range of stored keys, which may lie in many partitions.
    pub(crate) async fn read(&self, read: ItemPageRequest) -> Result<Page, Error> {
        let started = Instant::now();
        // A part that was looked up before a split reaches a child only once this node's catalog knows the split.
        let page = loop {
            match self.read_parts(&self.split_by_partition(&read.range, read.reverse)?, &read).await {
                Err(Error::Moved) if started.elapsed() < RETRY_WINDOW => {}
                page => break page?,
            }
        };
        self.shared.metrics.record_read(started.elapsed());
        Ok(page)
    }

    /// Splits the range of keys by partition, in the order of reading.
    pub(super) fn split_by_partition(&self, keys: &KeyRange, reverse: bool) -> Result<Vec<KeyRange>, Error> {
        let (from, to) = keys;
        let (id, first) = parse_key(key_of(from))?;
        let last =
            table_and_hash(key_of(to)).filter(|(table, _)| *table == id).map_or(u64::MAX, |(_, hash)| hash);
        let catalog = self.catalog();
        let table = catalog.tables.get(&id).ok_or_else(Error::no_table)?;
        let partitions = table.partitions.iter().filter_map(|group| catalog.partitions.get(group));
        let mut hashes: Vec<_> = partitions
            .map(|partition| partition.range)
            .filter(|range| range.first <= last && first <= range.last)
            .collect();
        hashes.sort_by_key(|range| range.first);
        if reverse {
            hashes.reverse();
        }
        Ok(hashes.into_iter().filter_map(|hashes| part_of(keys, hashes)).collect())
    }

    /// Reads parts in order into one page. While they hold few items, it reads several at once.
    async fn read_parts(&self, parts: &[KeyRange], read: &ItemPageRequest) -> Result<Page, Error> {
        let PageLimits { items_max, bytes_max } = read.limits;
        let mut page = Page::default();
        let mut next = 0;
        let mut empty_partitions = 0;
        let mut has_overshot = false;
        let expression_bytes = if parts.len() > 2 { read.select.clone().message_bytes() } else { 0 };
        // The rest of a partition says little about the others.
        let partial = usize::from(matches!(read.range, (Bound::Excluded(_), _)));
        while next < parts.len() {
            let whole_partitions = if has_overshot { 0 } else { next.saturating_sub(partial) };
            let round =
                PageRound::after(&page, whole_partitions, empty_partitions, read.limits, expression_bytes);
            let limits = iter::once(round.room).chain(iter::repeat(round.ahead)).take(round.reads);
            let reads =
                parts[next..].iter().zip(limits).map(|(part, limits)| self.read_part(part, limits, read));
            for (at, read) in join_all(reads).await.into_iter().enumerate() {
                let read = read?;
                let fits = read.scanned < items_max - page.scanned && read.bytes < bytes_max - page.bytes;
                has_overshot = at > 0 && (!fits || read.last_key.is_some());
                if has_overshot {
                    break; // read it again, alone and with exactly the room that is left
                }
                next += 1;
                empty_partitions = if read.scanned == 0 { empty_partitions + 1 } else { 0 };
                page.append(read);
                if page.last_key.is_some() {
                    return Ok(page);
                }
            }
        }
        Ok(page)
    }

    async fn read_part(
        &self,
        range: &KeyRange,
        limits: PageLimits,
        read: &ItemPageRequest,
    ) -> Result<Page, Error> {
        let (from, _) = range;
        let request = || ItemPageRequest { range: range.clone(), limits, ..read.clone() };
        let mut page = self.send_page(request()).await?;
        while page.ends_at_damage
            && let Some(rest) = damaged_pages::rest_of(&request(), &page)
        {
            let reading: BoxFuture<'_, _> = Box::pin(client_reads::send(self, key_of(from), rest));
            page.append(reading.await?);
        }
        Ok(page)
    }

    /// Reads a page of one partition. Most queries find few items, and a call for a long page costs more than reading those. So a
    /// query that another node serves first asks for a short page. If that is not all, the page is read again as a whole.
    async fn send_page(&self, request: ItemPageRequest) -> Result<Page, Error> {
        let (from, _) = request.range.clone();
        let key = key_of(&from);
        let leads = || {
            let replica = self.partition_of(key).ok().and_then(|group| self.running_replica(group));
            replica.is_some_and(|replica| replica.is_serving())
        };
        if is_query(&request.range) && request.select.fetch.is_none() && !request.is_short() && !leads() {
            let limits = PageLimits { bytes_max: SHORT_PAGE.bytes_max, ..request.limits };
            let short = client_reads::send(self, key, ItemPageRequest { limits, ..request.clone() }).await?;
            if short.bytes < limits.bytes_max {
                return Ok(short);
            }
        }
        client_reads::send(self, key, request).await
    }
}
