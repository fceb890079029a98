//! Consumers: joining them, and removing members that are gone.
//!
//! A program joins by a call to a node, which runs a `member` for it. A member that disappears without leaving is
//! removed by its own node, if that no longer serves it, or by the catalog's leader, if the node is gone.

pub(super) mod acknowledgement;
pub(super) mod demand;
mod idle;
mod in_flight;
pub(super) mod member;
pub(super) mod owned;
pub(super) mod position;
mod replacement;
pub(super) mod resolved;
mod turns;

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use futures::{StreamExt, stream};
use tokio::{sync::mpsc, time::Instant};
use watertable_core::{
    catalog::{
        Catalog, Command, Consumer, ConsumerCommand, ConsumerKey, ConsumerStart, Join, Outcome, ShardKey,
        ShardPosition, ShardStart, SinkReport, StartingPosition, Streams, Table,
    },
    delivery::Filter,
    expression::ast::Projection,
    model::{TableName, format, id::NodeId},
    stream::Cursor,
};

use self::{
    demand::Delivery,
    member::{ExclusiveStart, Member, MemberEvent, MemberRequest},
    position::TablePosition,
    replacement::Succession,
};
use super::{
    Error, Feeds, Lag, check_interval, is_at_risk,
    progress::{checkpoint_holder, consumer_reader, decode_position},
    triggers::{Placement, check_filter, find_streams},
};
use crate::node::{LOOKUPS_MAX, Marks, ReadTimeline};

/// Longest name of a consumer, bytes. Our own limit.
pub(crate) const CONSUMER_NAME_BYTES_MAX: usize = 255;
/// Longest text in a sink's report, bytes. Our own limit.
const REPORT_TEXT_BYTES_MAX: usize = 1000;
/// Messages queued in each direction between a program and its member.
const MESSAGES_MAX: usize = 16;
/// How often to look for members that are gone.
const TICK: Duration = Duration::from_millis(500);
/// How long a node may be silent before its members are removed.
const SILENCE_MAX: Duration = Duration::from_secs(2);
/// How often to measure how far consumers are behind, and to forget obsolete readers.
const MEASURE_INTERVAL: Duration = Duration::from_secs(5);

type Positions = BTreeMap<ShardKey, ShardPosition>;

/// A program's request to join a consumer.
#[derive(Debug)]
pub struct OpenConsumer {
    /// The table.
    pub table: TableName,
    /// The consumer's name.
    pub name: String,
    /// Where the consumer starts if it does not exist yet.
    pub start: ConsumerStart,
    /// With the start `Position`: the position. It also moves an existing consumer. That must have no members, unless the
    /// program wants `positions`: then it replaces them.
    pub position: Option<String>,
    /// Which records the program wants.
    pub filter: Filter,
    /// The patterns of that filter.
    pub patterns: Vec<String>,
    /// Which attributes of their images it wants; absent: all.
    pub projection: Option<Projection>,
    /// How many records it may be sent at first.
    pub credit: u32,
    /// Whether it wants a position with every batch.
    pub positions: bool,
    /// Whether its transactions acknowledge batches.
    pub transactions: bool,
    /// How often it wants a resolved time, ms; 0: never.
    pub resolved_interval_ms: u32,
    /// See [`Join::is_exclusive`].
    pub is_exclusive: bool,
    /// See [`Join::is_guest`].
    pub is_guest: bool,
    /// When it is sent batches.
    pub delivery: Delivery,
    /// Whether it wants to know when the consumer has caught up.
    pub until_idle: bool,
}

/// A program's connection to its member. Dropping either half ends the membership.
#[derive(Debug)]
pub struct Membership {
    /// Messages from the program.
    pub requests: mpsc::Sender<MemberRequest>,
    /// Messages to the program. After an error, there are no more.
    pub events: mpsc::Receiver<Result<MemberEvent, Error>>,
}

/// Lists a member as served by this node, until dropped. So a member is also removed if its client abandons the call
/// while the member is joining.
struct Registration {
    feeds: Feeds,
    member: u64,
}

impl Registration {
    fn new(feeds: &Feeds, member: u64) -> Self {
        feeds.state.members.lock().insert(member);
        Self { feeds: feeds.clone(), member }
    }
}

impl Drop for Registration {
    fn drop(&mut self) {
        self.feeds.state.members.lock().remove(&self.member);
    }
}

/// How far a consumer is behind in the shards that this node leads.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct MeasuredLag {
    /// Age of the oldest unacknowledged record, ms; 0: there is none. At least the retention if some are trimmed.
    pub oldest_ms: u64,
    /// Whether unacknowledged records are trimmed.
    has_gap: bool,
    /// Whether a warning was logged that records are about to be trimmed.
    warned: bool,
}

impl Feeds {
    /// A consumer and its table.
    pub(crate) async fn consumer(&self, table: &TableName, name: &str) -> Result<(Consumer, Table), Error> {
        let missing = || format!("Requested resource not found: Table {table} has no consumer {name}");
        let lookup = self.node.look_up(|catalog| {
            let source = catalog.table_with_consumer(table, name).or_else(|| catalog.table(table));
            let source = source.ok_or_else(Error::no_table)?;
            let found = catalog.consumers.get(&(source.id, name.to_owned()));
            found.map(|found| (found.clone(), source.clone())).ok_or_else(|| Error::NotFound(missing()))
        });
        lookup.await
    }

    /// A consumer's positions in all shards, as text that clients can start from.
    pub(crate) async fn position(&self, table: &Table, consumer: &Consumer) -> String {
        let positions = consumer.shards.iter().map(|(shard, assigned)| (*shard, assigned.position.clone()));
        let position = TablePosition { table: table.id, positions: positions.collect() };
        let marks = position.find_marks(&self.node).await;
        position.seal(table.timeline(), &marks, &self.node.catalog())
    }

    /// Deletes a consumer; its members' calls end.
    pub(crate) async fn delete_consumer(&self, table: &TableName, name: &str) -> Result<(), Error> {
        self.node.catch_up().await?; // the table may just have been replaced by another one of its name
        let (_, table) = self.consumer(table, name).await?;
        let now_ms = Some(self.node.now_ms());
        let delete = ConsumerCommand::Delete { key: (table.id, name.to_owned()), now_ms };
        self.node.command(Command::Consumer(delete)).await.map(drop)
    }

    /// Notes that a consumer has lost records.
    pub(crate) async fn note_consumer_loss(&self, key: ConsumerKey) -> Result<(), Error> {
        if self.node.catalog().format < format::BACKLOGS {
            return Ok(());
        }
        let lost = ConsumerCommand::Lost { key, now_ms: self.node.now_ms() };
        self.node.command(Command::Consumer(lost)).await.map(drop)
    }

    /// Forgets that a consumer has lost records.
    pub(crate) async fn dismiss_consumer_loss(&self, key: ConsumerKey) -> Result<(), Error> {
        self.node.require_format(format::BACKLOGS, "dismissals of losses")?;
        self.node.command(Command::Consumer(ConsumerCommand::DismissLoss { key })).await.map(drop)
    }

    /// Changes which records the members of a consumer must get.
    pub(crate) async fn set_consumer_filters(
        &self,
        key: ConsumerKey,
        patterns: &[String],
    ) -> Result<(), Error> {
        self.node.require_format(format::BACKLOGS, "filters of consumers")?;
        Filter::parse(patterns).map_err(|error| Error::Invalid(error.to_string()))?;
        let set = ConsumerCommand::SetFilters { key, filters: canonical(patterns) };
        self.node.command(Command::Consumer(set)).await.map(drop)
    }

    /// Stores what a sink says of itself, unless the catalog has that already.
    pub(crate) async fn report_sink(
        &self,
        table: &TableName,
        name: &str,
        report: SinkReport,
    ) -> Result<(), Error> {
        if report.destination.len().max(report.problem.len()) > REPORT_TEXT_BYTES_MAX {
            return Err(Error::Invalid(format!(
                "a text of a sink's report has at most {REPORT_TEXT_BYTES_MAX} bytes"
            )));
        }
        self.node.catch_up().await?;
        let (consumer, table) = self.consumer(table, name).await?;
        if consumer.sink.as_ref() == Some(&report) {
            return Ok(());
        }
        let command = ConsumerCommand::ReportSink { key: (table.id, name.to_owned()), report };
        self.node.command(Command::Consumer(command)).await.map(drop)
    }

    /// Raises a sink's count of retries to `count`. Returns the stored count.
    pub(crate) async fn count_sink_retries(
        &self,
        table: &TableName,
        name: &str,
        count: Option<u64>,
    ) -> Result<Option<u64>, Error> {
        self.node.catch_up().await?;
        let (consumer, table) = self.consumer(table, name).await?;
        let stored = consumer.sink_retry_count;
        if let Some(count) = count.filter(|count| Some(*count) > stored) {
            let command = ConsumerCommand::CountSinkRetries { key: (table.id, name.to_owned()), count };
            self.node.command(Command::Consumer(command)).await?;
        }
        Ok(stored.max(count))
    }

    /// Moves a consumer within its table's newest stream: a member joins at the new position, and leaves.
    pub(crate) async fn rewind_consumer(
        &self,
        table: &TableName,
        name: &str,
        start: StartingPosition,
    ) -> Result<(), Error> {
        self.node.catch_up().await?;
        let (consumer, table) = self.consumer(table, name).await?;
        if table.deleted_ms.is_some() {
            return Err(Error::no_table()); // a new table may have its name
        }
        let (streams, ..) = find_streams(&self.node.catalog(), &table.name, None)?;
        let is_earlier = |shard: &ShardKey| shard.stream_ms < streams.first_ms();
        if start != StartingPosition::Latest && consumer.readable_shards(&table).iter().any(is_earlier) {
            let why = "has not finished an earlier stream of its table, and would skip the rest of that: read it first";
            return Err(Error::InUse(format!("{name} {why}")));
        }
        let starts = self.starts(&table, streams, start, Placement::Rewind).await?;
        let member = self.node.random();
        let _registration = Registration::new(self, member);
        let join = Join {
            table: table.name.clone(),
            name: name.to_owned(),
            member,
            node: self.node.id(),
            streams: Some(streams),
            start: ConsumerStart::Position,
            positions: starts
                .into_iter()
                .map(|(shard, start)| (shard, ShardPosition::At(start.cursor())))
                .collect(),
            now_ms: self.node.now_ms(),
            transactions: false,
            is_exclusive: false,
            is_guest: false,
            filters: None,
            has_projection: false,
        };
        self.node.command(Command::Consumer(ConsumerCommand::Join(Box::new(join)))).await?;
        let leave =
            ConsumerCommand::Leave { key: (table.id, name.to_owned()), member, positions: Vec::new() };
        let _ = self.node.command(Command::Consumer(leave)).await; // otherwise it is removed as a lost member
        Ok(())
    }

    /// Joins a consumer, and creates it if it does not exist.
    pub(crate) async fn open_consumer(&self, options: OpenConsumer) -> Result<Membership, Error> {
        if options.name.is_empty() || options.name.len() > CONSUMER_NAME_BYTES_MAX {
            let why = format!("a consumer's name has 1 to {CONSUMER_NAME_BYTES_MAX} bytes");
            return Err(Error::Invalid(why));
        }
        let is_sequential = options.delivery == Delivery::Sequential;
        if is_sequential && options.credit == 0 {
            return Err(Error::Invalid(
                "credit is the most records in a batch, and must be at least 1".to_owned(),
            ));
        }
        if options.until_idle && !is_sequential {
            return Err(Error::Invalid("until_idle needs the delivery SEQUENTIAL".to_owned()));
        }
        let interval = check_interval(options.resolved_interval_ms)?;
        if self.node.is_sidelined(self.node.id()) {
            // The member would soon be removed, after it has taken shards from the others.
            return Err(Error::unavailable("this node's disk hangs or is slow: use another node"));
        }
        self.node.catch_up().await?; // the consumer, or its table, may just have been deleted at another node
        let catalog = self.node.catalog();
        let table = catalog.table_read_by(&options.table, &options.name).ok_or_else(Error::no_table)?;
        if table.archiving.filled_by.is_some() {
            // A new consumer would take the place of the one that the restore is about to bring back.
            return Err(Error::unavailable("the table is being restored or imported"));
        }
        let timeline = ReadTimeline::of(table);
        let before_join = catalog.consumers.get(&(table.id, options.name.clone()));
        let exists = before_join.is_some();
        let (streams, positions) =
            if exists && !options.is_exclusive && options.start != ConsumerStart::Position {
                (None, BTreeMap::new())
            } else {
                let (streams, positions) = self.initial_positions(table, &options).await?;
                (Some(streams), positions)
            };
        let position = TablePosition { table: table.id, positions: positions.clone() };
        let marks = if options.is_exclusive { position.find_marks(&self.node).await } else { Marks::new() };
        let start = options.is_exclusive.then(|| ExclusiveStart {
            position: position.seal(timeline.timeline(), &marks, &catalog),
            timeline: format!("{}/{}/{}", catalog.cluster_id, table.id.0, table.recoveries),
            recoveries: table.recoveries,
        });
        if options.positions && options.start == ConsumerStart::Position {
            replacement::remove_members(&self.node, &catalog, &(table.id, options.name.clone())).await?;
        }
        // A member that joins without credit may only be moving or creating the consumer.
        let reads =
            catalog.format >= format::BACKLOGS && (options.credit > 0 || !options.patterns.is_empty());
        let member = self.node.random();
        // Listed here before the catalog knows the member, so that `lost_members` never reports it.
        let registration = Registration::new(self, member);
        let join = Join {
            table: options.table.clone(),
            name: options.name.clone(),
            member,
            node: self.node.id(),
            streams,
            start: options.start,
            positions,
            now_ms: self.node.now_ms(),
            transactions: options.transactions,
            is_exclusive: options.is_exclusive,
            is_guest: options.is_guest && reads,
            filters: reads.then(|| canonical(&options.patterns)),
            has_projection: options.projection.is_some() && reads,
        };
        let outcome = self.node.command(Command::Consumer(ConsumerCommand::Join(Box::new(join)))).await?;
        let Outcome::Joined { table, created } = outcome else {
            return Err(Error::internal("could not join a consumer", &"unexpected outcome"));
        };
        let (requests, inbox) = mpsc::channel(MESSAGES_MAX);
        let (outbox, events) = mpsc::channel(MESSAGES_MAX);
        let succession = Succession::new(member, before_join.and_then(Consumer::incarnation));
        let member = Member::new(registration, table, timeline, created, start, interval, options);
        self.node.spawn("consumer", member.run(succession, inbox, outbox));
        Ok(Membership { requests, events })
    }

    /// The streams of a new consumer, and where it starts in their shards.
    async fn initial_positions(
        &self,
        table: &Table,
        options: &OpenConsumer,
    ) -> Result<(Streams, Positions), Error> {
        if options.start == ConsumerStart::Position {
            return self.saved_positions(table, options).await;
        }
        let (streams, _, view_type) =
            self.node.look_up(|catalog| find_streams(catalog, &options.table, None)).await?;
        check_filter(&options.filter, view_type)?;
        let start = match options.start {
            ConsumerStart::TrimHorizon => StartingPosition::TrimHorizon,
            ConsumerStart::Timestamp(ms) => StartingPosition::Timestamp(ms),
            ConsumerStart::Snapshot => StartingPosition::Snapshot,
            ConsumerStart::Latest | ConsumerStart::Position => StartingPosition::Latest,
        };
        let starts = self.starts(table, streams, start, Placement::New).await?;
        let position = |start: ShardStart| match start {
            ShardStart::Copy { from, .. } => ShardPosition::Copying { after: None, next: from },
            ShardStart::Horizon | ShardStart::At(_) => ShardPosition::At(start.cursor()),
        };
        Ok((streams, starts.into_iter().map(|(shard, start)| (shard, position(start))).collect()))
    }

    async fn saved_positions(
        &self,
        table: &Table,
        options: &OpenConsumer,
    ) -> Result<(Streams, Positions), Error> {
        let text = options.position.as_deref().unwrap_or_default();
        let catalog = self.node.catalog();
        let (issued_in, marks, position) = TablePosition::open(text, &catalog.secret).ok_or_else(|| {
            Error::Invalid("this is not a consumer's position, or it is from another cluster".to_owned())
        })?;
        if position.table != table.id {
            return Err(Error::Invalid("the position belongs to another table".to_owned()));
        }
        let first_ms = position.positions.keys().map(|shard| shard.stream_ms).min();
        let streams = Streams::Since(first_ms.unwrap_or(0));
        if !position.is_lost(issued_in, &catalog, table) {
            self.node.ensure_all_kept(table.id, &marks).await?;
            return Ok((streams, position.among(table, streams)));
        }
        if !options.is_exclusive {
            return Err(Error::LostPosition);
        }
        // An exclusive member learns the table's timeline only by joining, and then makes a new copy.
        let after_gap =
            streams.shards(table).map(|shard| (shard, ShardPosition::At(Some(Cursor::AFTER_GAP))));
        Ok((streams, after_gap.collect()))
    }

    /// How far each consumer is behind in the shards led here: Prometheus labels and milliseconds.
    pub(super) fn consumer_lags(&self) -> Vec<(String, u64)> {
        self.labelled_consumers(
            self.state.lags.lock().iter().map(|(key, measured)| (key, measured.oldest_ms)),
        )
    }

    /// Whether each consumer has a loss that is not dismissed: labels, and 1 or 0. The catalog's leader lists them. A consumer
    /// without members has not come to its gap yet, so the node that has measured the gap lists that.
    pub(super) fn consumer_losses(&self) -> Vec<(String, u64)> {
        let catalog = self.node.catalog();
        let consumers = catalog.consumers.iter().filter(|_| self.node.leads_catalog());
        let noted = consumers.map(|(key, consumer)| (key, u64::from(consumer.lost_ms.is_some())));
        let lags = self.state.lags.lock();
        let measured = lags.iter().filter(|(_, measured)| measured.has_gap).map(|(key, _)| (key, 1));
        self.labelled_consumers(noted.chain(measured))
    }

    /// Replaces the keys of consumers by their Prometheus labels. A deleted table and a new one of its name have the same labels,
    /// so the larger value stands for both.
    fn labelled_consumers<'a>(
        &self,
        values: impl Iterator<Item = (&'a ConsumerKey, u64)>,
    ) -> Vec<(String, u64)> {
        let catalog = self.node.catalog();
        let mut labelled: BTreeMap<String, u64> = BTreeMap::new();
        for ((table, name), value) in values {
            let Some(table) = catalog.tables.get(table) else { continue };
            let table = table.label(self.node.is_encrypted());
            let name = name.replace('\\', "\\\\").replace('"', "\\\"").replace('\n', "\\n");
            let largest = labelled.entry(format!("{{consumer=\"{name}\",table=\"{table}\"}}")).or_default();
            *largest = value.max(*largest);
        }
        labelled.into_iter().collect()
    }
}

/// Patterns in a form that does not depend on how a program's library writes JSON.
fn canonical(patterns: &[String]) -> Vec<String> {
    let rewritten = |pattern: &String| {
        serde_json::from_str::<serde_json::Value>(pattern)
            .map_or_else(|_| pattern.clone(), |value| value.to_string())
    };
    patterns.iter().map(rewritten).collect()
}

/// Removes members that are gone, measures how far consumers are behind, and forgets obsolete readers. Runs until the
/// node stops.
pub(super) async fn run(feeds: Feeds) {
    let mut silent: BTreeMap<NodeId, Instant> = BTreeMap::new();
    let mut measure_at = Instant::now();
    loop {
        tokio::time::sleep(TICK).await;
        let catalog = feeds.node.catalog();
        for (key, member) in lost_members(&feeds, &catalog, &mut silent) {
            let (_, name) = &key;
            tracing::info!(consumer = %name, member, "a member of a consumer is gone");
            let leave = ConsumerCommand::Leave { key, member, positions: Vec::new() };
            if let Err(error) = feeds.node.command(Command::Consumer(leave)).await {
                tracing::debug!(%error, "could not remove a member of a consumer; retrying");
            }
        }
        if measure_at <= Instant::now() {
            measure_lags(&feeds, &catalog).await;
            feeds.forget_readers().await;
            measure_at = Instant::now() + MEASURE_INTERVAL;
        }
    }
}

/// The members to remove: those of this node that it does not serve, and, if this node leads the catalog, those of
/// nodes that have been silent or sidelined for `SILENCE_MAX`.
fn lost_members(
    feeds: &Feeds,
    catalog: &Catalog,
    silent: &mut BTreeMap<NodeId, Instant>,
) -> Vec<(ConsumerKey, u64)> {
    let local = feeds.state.members.lock().clone();
    let leads = feeds.node.leads_catalog();
    let nodes: BTreeSet<NodeId> =
        catalog.consumers.values().flat_map(|it| it.members.values().map(|member| member.node)).collect();
    // A node whose disk hangs may be unable to say that its members have left.
    let is_silent =
        |it: &NodeId| *it != feeds.node.id() && (!feeds.node.is_alive(*it) || feeds.node.is_sidelined(*it));
    silent.retain(|silent, _| nodes.contains(silent) && is_silent(silent));
    for node in nodes.into_iter().filter(is_silent) {
        silent.entry(node).or_insert_with(Instant::now);
    }
    let mut lost = Vec::new();
    for (key, consumer) in catalog.consumers.iter() {
        for (id, member) in &consumer.members {
            let is_lost = if member.node == feeds.node.id() {
                !local.contains(id)
            } else {
                leads && silent.get(&member.node).is_some_and(|since| since.elapsed() >= SILENCE_MAX)
            };
            if is_lost {
                lost.push((key.clone(), *id));
            }
        }
    }
    lost
}

/// Measures how far consumers are behind in the shards led here, and logs a warning before one loses records.
async fn measure_lags(feeds: &Feeds, catalog: &Catalog) {
    let mut unfinished = Vec::new();
    for (key @ (table, _), consumer) in catalog.consumers.iter() {
        let Some(table) = catalog.tables.get(table) else { continue };
        for (shard, assigned) in consumer.all_shards(table) {
            let holder = feeds.node.running_replica(checkpoint_holder(catalog, shard.group));
            let Some(replica) = holder.filter(|replica| replica.is_serving()) else { continue };
            let reader = consumer_reader(catalog, key, shard, assigned.epoch);
            let stored = replica.readers.borrow().get(reader).and_then(decode_position::<ShardPosition>);
            let position =
                stored.as_ref().map_or(&assigned.position, |stored| stored.max(&assigned.position));
            if !position.is_done() {
                let cursor = position.cursor();
                unfinished.push(async move {
                    (key, table, Lag::measure(&feeds.node, table, shard, cursor, consumer.due).await)
                });
            }
        }
    }
    let mut measured = stream::iter(unfinished).buffer_unordered(LOOKUPS_MAX);
    let mut ages: BTreeMap<ConsumerKey, u64> = BTreeMap::new();
    let mut with_gaps = BTreeSet::new();
    while let Some((key, table, lag)) = measured.next().await {
        let last_ms = || feeds.state.lags.lock().get(key).map_or(0, |last| last.oldest_ms);
        let age_ms = lag.age_ms.unwrap_or_else(last_ms).max(if lag.has_gap { table.retention_ms } else { 0 });
        let oldest = ages.entry(key.clone()).or_default();
        *oldest = age_ms.max(*oldest);
        with_gaps.extend(lag.has_gap.then_some(key));
    }
    let mut lags = feeds.state.lags.lock();
    lags.retain(|key, _| ages.contains_key(key));
    for (key, oldest_ms) in ages {
        let (table, name) = &key;
        let Some(table) = catalog.tables.get(table) else { continue };
        let known = lags.entry(key.clone()).or_default();
        known.oldest_ms = oldest_ms;
        known.has_gap = with_gaps.contains(&key);
        let at_risk = is_at_risk(table, oldest_ms);
        if at_risk && !known.warned {
            tracing::warn!(consumer = %name, table = %table.label(feeds.node.is_encrypted()), oldest_ms, "a consumer is behind by half of the retention");
        }
        known.warned = at_risk;
    }
}
