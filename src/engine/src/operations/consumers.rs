//! Describes consumers to clients.

use std::time::Duration;

use futures::future::join_all;
use tokio::time::Instant;
use watertable_core::{
    access::ItemAccess,
    catalog::{
        Catalog, ConsumerKey, ConsumerShard, ConsumerStart, ShardKey, ShardPosition, SinkReport,
        StartingPosition, Table,
    },
    model::{TableName, id::NodeId},
    partition::DueTicket,
    stream::{Cursor, SequenceNumber, ShardId, StreamArn},
};

use super::tables;
use crate::{
    feeds::{Lag, Membership, OpenConsumer, is_at_risk},
    guard::{Guarded, Verb},
    node::Error,
};

/// In how many shards records are counted at once, and for how long further ones are begun.
pub(super) const COUNTS_AT_ONCE: usize = 8;
const COUNT_TIMEOUT: Duration = Duration::from_secs(1);

/// A consumer and its current progress.
pub struct ConsumerDescription {
    pub name: String,
    pub table_name: String,
    pub start: ConsumerStart,
    pub created_ms: u64,
    pub members: Vec<MemberDescription>,
    pub shards: Vec<ConsumerShardDescription>,
    /// The shards that wait until their ancestors are finished.
    pub later_shards: Vec<ConsumerShardDescription>,
    /// Age of the oldest record that is not acknowledged, ms; 0: all are.
    pub lag_ms: u64,
    pub at_risk: bool,
    /// Whether records that are not acknowledged are gone.
    pub has_gap: bool,
    /// When it last went past records that were gone, ms since 1970, unless that is dismissed.
    pub lost_ms: Option<u64>,
    /// How long its unread records are kept, ms.
    pub backlog_ms: u64,
    /// The patterns of the records that it is to get; none: all.
    pub filters: Vec<String>,
    pub position: String,
    pub sink: Option<SinkReport>,
}

/// A member.
pub struct MemberDescription {
    pub id: u64,
    pub node: NodeId,
    pub since_ms: u64,
    /// How many shards it has.
    pub shards: usize,
}

/// The progress of a consumer in a shard.
pub struct ConsumerShardDescription {
    pub stream: StreamArn,
    pub id: ShardId,
    pub member: Option<u64>,
    pub phase: Phase,
    /// Everything before it is acknowledged; `None`: nothing is.
    pub number: Option<SequenceNumber>,
    pub lag: Lag,
    /// After [`count_records`]: how many are not acknowledged, and whether that is an estimate.
    pub lag_records: Option<(u64, bool)>,
    due: Option<DueTicket>,
}

/// What the consumer is doing in a shard.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Phase {
    Copy,
    Stream,
    Done,
}

/// Authorizes taking part in a consumer of a table. To be sent a copy of the table is to scan it.
pub fn authorize_member(caller: &Guarded, table: &TableName, copies: bool) -> Result<(), Error> {
    caller.authorize_table(table)?;
    caller.authorize_records(table)?;
    if copies { authorize_copy(caller, table) } else { Ok(()) }
}

/// Authorizes a start from a snapshot, which reads all items of a table.
pub(super) fn authorize_copy(caller: &Guarded, table: &TableName) -> Result<(), Error> {
    let scan = || Some(ItemAccess { is_scan: true, select: Some("ALL_ATTRIBUTES"), ..ItemAccess::default() });
    caller.authorize_items(Verb::Scan, table, None, &scan)
}

/// Joins a consumer as a member.
pub async fn open(caller: &Guarded, request: OpenConsumer) -> Result<Membership, Error> {
    authorize_member(caller, &request.table, request.start == ConsumerStart::Snapshot)?;
    // A program that saves its own position may be ahead of the stored one. A member without credit only moves the consumer.
    if request.start == ConsumerStart::Position && request.credit == 0 && !request.positions {
        keep_loss(caller, &request.table, &request.name).await?;
    }
    caller.feeds().open_consumer(request).await
}

/// Notes a consumer's gap as a loss, because it is about to be moved. That ends the gap, but the loss is to stay visible.
async fn keep_loss(caller: &Guarded, table: &TableName, name: &str) -> Result<(), Error> {
    let key = match key_of(caller, table, name).await {
        Err(Error::NotFound(_)) => return Ok(()),
        key => key?,
    };
    if describe(caller, &key).await.is_some_and(|described| described.has_gap) {
        caller.feeds().note_consumer_loss(key).await?;
    }
    Ok(())
}

/// A consumer of a table.
pub async fn get(caller: &Guarded, table: &str, name: &str) -> Result<ConsumerDescription, Error> {
    let (_, table) = caller.feeds().consumer(&tables::authorize(caller, table)?, name).await?;
    let key = (table.id, name.to_owned());
    let deleted = || Error::NotFound(format!("the consumer {name} was deleted"));
    describe(caller, &key).await.ok_or_else(deleted)
}

/// The consumers of a table; of all tables if `table` is empty.
pub async fn list(caller: &Guarded, table: &str) -> Result<Vec<ConsumerDescription>, Error> {
    let only = if table.is_empty() {
        caller.authorize_cluster()?;
        None
    } else {
        Some(tables::find(caller, &tables::parse_name(table)?).await?.id)
    };
    caller.node().ensure_catalog_synced().await?;
    let catalog = caller.node().catalog();
    let wanted = catalog.consumers.keys().filter(|(table, _)| only.is_none_or(|only| only == *table));
    let described = wanted.map(|key| describe(caller, key));
    let mut listed: Vec<ConsumerDescription> = join_all(described).await.into_iter().flatten().collect();
    listed.sort_by(|one, other| (&one.table_name, &one.name).cmp(&(&other.table_name, &other.name)));
    Ok(listed)
}

/// Adds the lags in records.
pub async fn count_records(caller: &Guarded, consumers: &mut [ConsumerDescription]) {
    let shards = consumers.iter_mut().flat_map(|it| it.shards.iter_mut().chain(&mut it.later_shards));
    let mut shards: Vec<_> = shards.filter(|shard| shard.lag.age_ms.is_some()).collect();
    let started = Instant::now();
    for some in shards.chunks_mut(COUNTS_AT_ONCE) {
        let counts = some.iter_mut().map(|shard| async move {
            if shard.lag.age_ms == Some(0) {
                shard.lag_records = Some((0, false));
            } else if started.elapsed() < COUNT_TIMEOUT {
                let cursor = shard.number.filter(|_| !shard.lag.has_gap).map(Cursor::at);
                shard.lag_records =
                    Lag::count(caller.node(), &shard.stream, shard.id.into(), cursor, shard.due).await;
            }
        });
        join_all(counts).await;
    }
}

/// Moves a consumer that has no members.
pub async fn rewind(
    caller: &Guarded,
    table: &str,
    name: &str,
    start: StartingPosition,
) -> Result<ConsumerDescription, Error> {
    caller.set_audit_resource(format!("consumer/{name}"));
    let table_name = tables::parse_name(table)?;
    authorize_member(caller, &table_name, false)?;
    keep_loss(caller, &table_name, name).await?;
    caller.feeds().rewind_consumer(&table_name, name, start).await?;
    get(caller, table, name).await
}

/// Changes which records a consumer is to get, and forgets its loss if `dismisses_loss`.
pub async fn update(
    caller: &Guarded,
    table: &str,
    name: &str,
    patterns: Option<Vec<String>>,
    dismisses_loss: bool,
) -> Result<ConsumerDescription, Error> {
    caller.set_audit_resource(format!("consumer/{name}"));
    let table_name = tables::parse_name(table)?;
    authorize_member(caller, &table_name, false)?;
    let key = key_of(caller, &table_name, name).await?;
    if let Some(patterns) = patterns {
        caller.feeds().set_consumer_filters(key.clone(), &patterns).await?;
    }
    // The consumer of a deleted table goes with its loss.
    let mut described = get(caller, table, name).await?;
    if dismisses_loss {
        caller.feeds().dismiss_consumer_loss(key).await?;
        described.lost_ms = None;
    }
    Ok(described)
}

async fn key_of(caller: &Guarded, table: &TableName, name: &str) -> Result<ConsumerKey, Error> {
    caller.node().catch_up().await?; // the table may just have been replaced by another one of its name
    let (_, table) = caller.feeds().consumer(table, name).await?;
    Ok((table.id, name.to_owned()))
}

/// Stores what a sink says of itself. Returns the highest count of retries that the sink has reported.
pub async fn report_sink(
    caller: &Guarded,
    table: &str,
    name: &str,
    report: Option<SinkReport>,
    retry_count: Option<u64>,
) -> Result<Option<u64>, Error> {
    let table_name = tables::parse_name(table)?;
    authorize_member(caller, &table_name, false)?;
    if let Some(report) = report {
        caller.feeds().report_sink(&table_name, name, report).await?;
    }
    caller.feeds().count_sink_retries(&table_name, name, retry_count).await
}

/// Deletes a consumer.
pub async fn delete(caller: &Guarded, table: &str, name: &str) -> Result<(), Error> {
    caller.set_audit_resource(format!("consumer/{name}"));
    caller.feeds().delete_consumer(&tables::authorize(caller, table)?, name).await
}

/// Describes a consumer; `None` if it no longer exists.
async fn describe(caller: &Guarded, key: &ConsumerKey) -> Option<ConsumerDescription> {
    let described = describe_from_local_catalog(caller, key, false).await?;
    if !described.has_gap {
        return Some(described);
    }
    // Only the catalog stores that a shard is finished. An old copy of the catalog can therefore show a gap in a shard that
    // the consumer has read to its end.
    let is_catalog_outdated = caller.node().catch_up().await.is_err();
    describe_from_local_catalog(caller, key, is_catalog_outdated).await
}

/// If `is_catalog_outdated`, a shard that seems to have a gap is shown with an unknown lag instead.
async fn describe_from_local_catalog(
    caller: &Guarded,
    key: &ConsumerKey,
    is_catalog_outdated: bool,
) -> Option<ConsumerDescription> {
    let catalog = &caller.node().catalog();
    let (id, name) = key;
    let table = catalog.tables.get(id)?;
    let consumer = catalog.consumers.get(key)?.clone();
    let (consumer, outdated) = &caller.feeds().with_positions(key, consumer).await;
    let shards = consumer.all_shards(table);
    let shards = join_all(shards.iter().map(async |(shard, assigned)| {
        let mut described = describe_shard(caller, catalog, table, *shard, assigned, consumer.due).await;
        described.lag = described.lag.unless_outdated(is_catalog_outdated || outdated.contains(shard));
        described
    }));
    let shards = shards.await;
    let owned = |member: &u64| consumer.shards.values().filter(|it| it.owner == Some(*member)).count();
    let members = consumer.members.iter().map(|(id, member)| MemberDescription {
        id: *id,
        node: member.node,
        since_ms: member.since_ms,
        shards: owned(id),
    });
    let lag_ms = shards.iter().filter_map(|shard| shard.lag.age_ms).max().unwrap_or(0);
    // A consumer that has ended gets no later batch, which would end this gap. Its loss remains.
    let has_missed_stream = consumer.has_missed_stream && !consumer.has_ended(table);
    let has_gap = has_missed_stream || shards.iter().any(|shard| shard.lag.has_gap);
    let (shards, later_shards) =
        shards.into_iter().partition(|it| consumer.shards.contains_key(&it.id.into()));
    Some(ConsumerDescription {
        name: name.clone(),
        table_name: table.name.to_string(),
        start: consumer.start,
        created_ms: consumer.created_ms,
        members: members.collect(),
        lag_ms,
        at_risk: has_gap || is_at_risk(table, lag_ms),
        has_gap,
        lost_ms: consumer.lost_ms,
        backlog_ms: table.backlog_ms(),
        // A pattern may quote values of items.
        filters: consumer
            .filters
            .clone()
            .filter(|_| caller.authorize_records(&table.name).is_ok())
            .unwrap_or_default(),
        // During a copy, it contains keys of items.
        position: match caller.authorize_records(&table.name) {
            Ok(()) => caller.feeds().position(table, consumer).await,
            Err(_) => String::new(),
        },
        shards,
        later_shards,
        // A problem may quote an item.
        sink: consumer.sink.clone().map(|report| match caller.authorize_records(&table.name) {
            Err(_) if !report.problem.is_empty() => {
                SinkReport { problem: "see the sink's output".to_owned(), ..report }
            }
            _ => report,
        }),
    })
}

async fn describe_shard(
    caller: &Guarded,
    catalog: &Catalog,
    table: &Table,
    shard: ShardKey,
    assigned: &ConsumerShard,
    due: Option<DueTicket>,
) -> ConsumerShardDescription {
    let ShardKey { stream_ms, group } = shard;
    let stream = StreamArn { table: table.name.clone(), stream_ms };
    let id = shard.id();
    let (phase, next) = match &assigned.position {
        ShardPosition::Copying { next, .. } => (Phase::Copy, *next),
        ShardPosition::At(next) => (Phase::Stream, *next),
        ShardPosition::Done | ShardPosition::DoneCopying { .. } => (Phase::Done, None),
    };
    let number = next.map(|at| catalog.numbering(stream_ms, group).of_cursor(at));
    let lag = if phase == Phase::Done {
        Lag::NONE
    } else {
        Lag::measure(caller.node(), table, shard, next, due).await
    };
    ConsumerShardDescription {
        stream,
        id,
        member: assigned.owner,
        phase,
        number,
        lag,
        lag_records: None,
        due,
    }
}
