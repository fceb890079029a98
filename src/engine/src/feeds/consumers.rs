//! Consumers: joining them, and removing members that are gone.
//!
//! A program joins by a call to a node, which runs a `member` for it. A member that disappears without leaving is
//! removed by its own node, if that no longer serves it, or by the catalog's leader, if the node is gone.

pub(super) mod acknowledgement;
pub(super) mod held;
pub(super) mod member;
pub(super) mod position;
pub(super) mod token;

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use tokio::{sync::mpsc, time::Instant};
use watertable_core::{
    catalog::{
        Catalog, Command, Consumer, ConsumerCommand, ConsumerKey, ConsumerStart, Join, Outcome, Place,
        ShardKey, ShardStart, StartAsked, StreamStatus, Streams, Table,
    },
    delivery::Filter,
    expression::ast::Projection,
    model::{
        StreamViewType, TableName,
        id::{NodeId, TableId},
    },
    stream::{Cursor, ShardId, Start, StreamArn},
};

use self::{
    member::{Delivered, Said},
    position::TablePosition,
};
use super::{
    Error, Feeds,
    progress::{consumer_in, place_of},
};

/// Longest name of a consumer, bytes. Our own limit.
pub const CONSUMER_NAME_BYTES_MAX: usize = 255;
/// Messages queued in each direction between a program and its member.
const MESSAGES_MAX: usize = 16;
/// How often to look for members that are gone.
const TICK: Duration = Duration::from_millis(500);
/// How long a node may be silent before its members are removed.
const SILENCE_MAX: Duration = Duration::from_secs(2);
/// How often to measure how far consumers are behind, and to forget obsolete readers.
const LOOK: Duration = Duration::from_secs(5);

/// A program's request to join a consumer.
#[derive(Debug)]
pub struct OpenConsumer {
    /// The table.
    pub table: TableName,
    /// The consumer's name.
    pub name: String,
    /// Where the consumer starts if it does not exist yet.
    pub start: ConsumerStart,
    /// With the start `Position`: the position. It also moves an existing consumer, which must have no members.
    pub position: Option<String>,
    /// Which records the program wants.
    pub filter: Filter,
    /// Which attributes of their images it wants; absent: all.
    pub projection: Option<Projection>,
    /// How many records it may be sent at first.
    pub credit: u32,
    /// Whether it wants a position with every batch.
    pub positions: bool,
    /// Whether its transactions acknowledge batches.
    pub transactions: bool,
}

/// A program's connection to its member. Dropping either half ends the membership.
#[derive(Debug)]
pub struct Membership {
    /// Messages from the program.
    pub said: mpsc::Sender<Said>,
    /// Messages to the program. After an error, there are no more.
    pub told: mpsc::Receiver<Result<Delivered, Error>>,
}

/// Lists a member as served by this node, until dropped. So a member is also removed if its client abandons the call
/// while the member is joining.
pub(super) struct Seat {
    node: Feeds,
    pub member: u64,
}

impl Seat {
    fn take(node: &Feeds, member: u64) -> Self {
        node.own.members().insert(member);
        Self { node: node.clone(), member }
    }
}

impl Drop for Seat {
    fn drop(&mut self) {
        self.node.own.members().remove(&self.member);
    }
}

/// How far a consumer is behind in the shards that this node leads.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Behind {
    /// Age of the oldest unacknowledged record, ms; 0: there is none.
    pub oldest_ms: u64,
    /// Whether a warning was logged that records are about to be trimmed.
    warned: bool,
}

impl Feeds {
    /// A consumer and its table.
    pub async fn consumer(&self, table: &TableName, name: &str) -> Result<(Consumer, Table), Error> {
        self.look_up(|catalog| {
            let of = catalog.table_read_by(table, name).ok_or_else(Error::no_table)?;
            let found = catalog.consumers.get(&(of.id, name.to_owned()));
            let missing = || format!("Requested resource not found: Table {table} has no consumer {name}");
            found.map(|found| (found.clone(), of.clone())).ok_or_else(|| Error::NotFound(missing()))
        })
        .await
    }

    /// A consumer's places in all shards, as text that clients can start from.
    pub fn position(&self, table: TableId, consumer: &Consumer) -> String {
        let places = consumer.shards.iter().map(|(shard, consumed)| (*shard, consumed.place.clone()));
        let position = TablePosition { table, places: places.collect() };
        position.seal(&self.catalog().secret)
    }

    /// Deletes a consumer; its members' calls end.
    pub async fn delete_consumer(&self, table: &TableName, name: &str) -> Result<(), Error> {
        self.catch_up().await?; // the table may just have been replaced by another one of its name
        let id = self.consumer(table, name).await?.1.id;
        self.command(Command::Consumer(ConsumerCommand::Delete { key: (id, name.to_owned()) })).await?;
        Ok(())
    }

    /// Joins a consumer, and creates it if it does not exist.
    pub async fn open_consumer(&self, asked: OpenConsumer) -> Result<Membership, Error> {
        if asked.name.is_empty() || asked.name.len() > CONSUMER_NAME_BYTES_MAX {
            let why = format!("a consumer's name has 1 to {CONSUMER_NAME_BYTES_MAX} bytes");
            return Err(Error::Invalid(why));
        }
        if asked.transactions {
            self.refuse_older()?;
        }
        self.catch_up().await?; // the consumer, or its table, may just have been deleted at another node
        let table =
            self.catalog().table_read_by(&asked.table, &asked.name).cloned().ok_or_else(Error::no_table)?;
        let exists = self.catalog().consumers.contains_key(&(table.id, asked.name.clone()));
        let (streams, places) = if exists && asked.start != ConsumerStart::Position {
            (None, BTreeMap::new())
        } else {
            let (streams, places) = self.starting(&table, &asked).await?;
            (Some(streams), places)
        };
        let member = self.random();
        // Listed here before the catalog knows the member, so that `gone` never reports it.
        let seat = Seat::take(self, member);
        let join = Join {
            table: asked.table.clone(),
            name: asked.name.clone(),
            member,
            node: self.id(),
            streams,
            start: asked.start,
            places,
            now_ms: self.now_ms(),
            transactions: asked.transactions,
        };
        let joined = self.command(Command::Consumer(ConsumerCommand::Join(Box::new(join)))).await;
        let (table, created) = match joined {
            Ok(Outcome::Joined { table, created }) => (table, created),
            Ok(_) => return Err(Error::Internal),
            Err(error) => return Err(error),
        };
        let (said, hears) = mpsc::channel(MESSAGES_MAX);
        let (tells, told) = mpsc::channel(MESSAGES_MAX);
        let run =
            member::run(self.clone(), (table, asked.name.clone()), (seat, created), asked, hears, tells);
        self.spawn("consumer", run);
        Ok(Membership { said, told })
    }

    /// The streams of a new consumer, and where it starts in their shards.
    async fn starting(
        &self,
        table: &Table,
        asked: &OpenConsumer,
    ) -> Result<(Streams, BTreeMap<ShardKey, Place>), Error> {
        if asked.start == ConsumerStart::Position {
            return self.positioned(table, asked);
        }
        let (streams, _, view_type) = self.streams_for(&asked.table, None).await?;
        let shows_both = view_type == Some(StreamViewType::NewAndOldImages);
        if asked.filter.needs_both_images() && !shows_both {
            let why = "a filter that asks what has \"changed\" needs a stream with the view type NEW_AND_OLD_IMAGES";
            return Err(Error::Invalid(why.to_owned()));
        }
        let is_copied = asked.start == ConsumerStart::Snapshot;
        let start = match asked.start {
            ConsumerStart::TrimHorizon => return Ok((streams, self.horizons(table, streams).await?)),
            ConsumerStart::Timestamp(ms) => StartAsked::Timestamp(ms),
            // A snapshot needs all changes from now on: they may concern items already copied.
            ConsumerStart::Latest | ConsumerStart::Snapshot | ConsumerStart::Position => StartAsked::Latest,
        };
        let is_enabling = |stream| table.stream_status(stream) == StreamStatus::Enabling;
        if is_copied && table.latest_stream().is_some_and(is_enabling) {
            // A shard created later would start without a copy of the items that existed before it.
            return Err(Error::Unavailable("the stream is still being turned on".to_owned()));
        }
        let starts = self.starts(table, streams, start).await?;
        let place = |start| {
            let next = match start {
                ShardStart::Horizon => None,
                ShardStart::At(cursor) => Some(cursor),
            };
            if is_copied { Place::Copying { behind: None, next } } else { Place::At(next) }
        };
        Ok((streams, starts.into_iter().map(|(shard, start)| (shard, place(start))).collect()))
    }

    /// The current positions of the oldest records. With a fixed position, records trimmed before they are read are
    /// noticed as a gap; with "the trim horizon" they would not be.
    async fn horizons(&self, table: &Table, streams: Streams) -> Result<BTreeMap<ShardKey, Place>, Error> {
        let mut places = BTreeMap::new();
        for stream in table.streams.iter().filter(|stream| streams.contains(stream.stream_ms)) {
            for group in stream.shards.keys() {
                let horizon = match self.locate_on_leader(*group, stream.stream_ms, Start::TrimHorizon).await
                {
                    Ok(cursor) => Some(cursor),
                    Err(Error::Trimmed) => None, // closed and completely trimmed
                    Err(error) => return Err(error),
                };
                places.insert((stream.stream_ms, *group), Place::At(horizon));
            }
        }
        Ok(places)
    }

    fn positioned(
        &self,
        table: &Table,
        asked: &OpenConsumer,
    ) -> Result<(Streams, BTreeMap<ShardKey, Place>), Error> {
        let text = asked.position.as_deref().unwrap_or_default();
        let position = TablePosition::open(text, &self.catalog().secret)
            .ok_or_else(|| Error::Invalid("the position is none of this cluster's".to_owned()))?;
        if position.table != table.id {
            return Err(Error::Invalid("the position belongs to another table".to_owned()));
        }
        let first_ms = position.places.keys().map(|(stream_ms, _)| *stream_ms).min();
        Ok((Streams::Since(first_ms.unwrap_or(0)), position.places))
    }

    /// How far each consumer is behind in the shards led here: Prometheus labels and milliseconds. A deleted table and
    /// a new one of its name have the same labels, so the larger lag stands for both.
    pub(super) fn consumer_lags(&self) -> Vec<(String, u64)> {
        let catalog = self.catalog();
        let mut lags: BTreeMap<String, u64> = BTreeMap::new();
        for ((table, name), behind) in self.own.behind().iter() {
            let Some(table) = catalog.tables.get(table) else { continue };
            let table = table.label(self.is_encrypted());
            let name = name.replace('\\', "\\\\").replace('"', "\\\"").replace('\n', "\\n");
            let lag = lags.entry(format!("{{consumer=\"{name}\",table=\"{table}\"}}")).or_default();
            *lag = behind.oldest_ms.max(*lag);
        }
        lags.into_iter().collect()
    }
}

/// Removes members that are gone, measures how far consumers are behind, and forgets obsolete readers. Runs until the
/// node stops.
pub(super) async fn run(node: Feeds) {
    let mut silent: BTreeMap<NodeId, Instant> = BTreeMap::new();
    let mut look = Instant::now();
    loop {
        tokio::time::sleep(TICK).await;
        let catalog = node.catalog();
        for (key, member) in gone(&node, &catalog, &mut silent) {
            tracing::info!(consumer = %key.1, member, "a member of a consumer is gone");
            let leave = ConsumerCommand::Leave { key, member, places: Vec::new() };
            if let Err(error) = node.command(Command::Consumer(leave)).await {
                tracing::debug!(%error, "could not remove a member of a consumer; will try again");
            }
        }
        if look <= Instant::now() {
            look_behind(&node, &catalog).await;
            node.forget_readers().await;
            look = Instant::now() + LOOK;
        }
    }
}

/// The members to remove: those of this node that it does not serve, and, if this node leads the catalog, those of
/// nodes that have been silent for `SILENCE_MAX`.
fn gone(node: &Feeds, catalog: &Catalog, silent: &mut BTreeMap<NodeId, Instant>) -> Vec<(ConsumerKey, u64)> {
    let here = node.own.members().clone();
    let leads = node.leads_catalog();
    let nodes: BTreeSet<NodeId> =
        catalog.consumers.values().flat_map(|it| it.members.values().map(|member| member.node)).collect();
    let is_silent = |it: &NodeId| *it != node.id() && !node.is_alive(*it);
    silent.retain(|silent, _| nodes.contains(silent) && is_silent(silent));
    for lost in nodes.into_iter().filter(is_silent) {
        silent.entry(lost).or_insert_with(Instant::now);
    }
    let mut gone = Vec::new();
    for (key, consumer) in &*catalog.consumers {
        for (id, member) in &consumer.members {
            let is_gone = if member.node == node.id() {
                !here.contains(id)
            } else {
                leads && silent.get(&member.node).is_some_and(|since| since.elapsed() >= SILENCE_MAX)
            };
            if is_gone {
                gone.push((key.clone(), *id));
            }
        }
    }
    gone
}

/// Measures how far consumers are behind in the shards led here, and logs a warning before one loses records.
async fn look_behind(node: &Feeds, catalog: &Catalog) {
    let mut ages: BTreeMap<ConsumerKey, u64> = BTreeMap::new();
    for (key, consumer) in &*catalog.consumers {
        let Some(table) = catalog.tables.get(&key.0) else { continue };
        for ((stream_ms, group), consumed) in &consumer.shards {
            if consumed.place == Place::Done {
                continue;
            }
            let Some(replica) = node.running(*group).filter(|replica| replica.serves()) else { continue };
            let reader = consumer_in(key, *stream_ms, consumed.epoch);
            let kept = replica.readers.borrow().get(reader).and_then(place_of::<Place>);
            let next = match kept.as_ref().max(Some(&consumed.place)) {
                Some(Place::At(next) | Place::Copying { next, .. }) => *next,
                Some(Place::Done) | None => continue,
            };
            let arn = StreamArn { table: table.name.clone(), stream_ms: *stream_ms };
            let shard = ShardId { created_ms: *stream_ms, group: *group };
            let age_ms = age_ms(node, &arn, shard, next).await;
            let oldest = ages.entry(key.clone()).or_default();
            *oldest = age_ms.unwrap_or(0).max(*oldest);
        }
    }
    let mut behind = node.own.behind();
    behind.retain(|key, _| ages.contains_key(key));
    for (key, oldest_ms) in ages {
        let Some(table) = catalog.tables.get(&key.0) else { continue };
        let known = behind.entry(key.clone()).or_default();
        known.oldest_ms = oldest_ms;
        let at_risk = is_at_risk(oldest_ms, table.retention_ms);
        if at_risk && !known.warned {
            tracing::warn!(consumer = %key.1, table = %table.label(node.is_encrypted()), oldest_ms, "a consumer is behind by half of the retention: it may soon lose records");
        }
        known.warned = at_risk;
    }
}

/// Whether a consumer risks losing records: its oldest unacknowledged record is older than half the retention.
pub fn is_at_risk(oldest_ms: u64, retention_ms: u64) -> bool {
    oldest_ms > retention_ms / 2
}

/// The age of the oldest record at or after a place in a shard, ms; `None` if there is none or it cannot be read.
async fn age_ms(node: &Feeds, arn: &StreamArn, shard: ShardId, next: Option<Cursor>) -> Option<u64> {
    let read = match node.records(arn, shard, next, 1, 0).await {
        Err(Error::Trimmed) => node.records(arn, shard, None, 1, 0).await,
        read => read,
    };
    let oldest = read.ok()?.records.first()?.created_ms;
    Some(node.now_ms().saturating_sub(oldest))
}
