//! Consumers: their members, which member owns which shard, and how far the shards are read.
//!
//! A shard of a consumer has one owner and one epoch at a time; reports from other members or of other epochs are
//! ignored. The catalog assigns shards to members from replicated state: evenly, and moving as few as possible. While
//! its owner is a member, a shard moves to its *heir* only after the owner has released it
//! ([`ConsumerCommand::Release`]), so that acknowledged records are not delivered again.
//!
//! The progress of a consumer in a shard is kept in the log of the shard's partition (`partition::Readers`). The
//! catalog knows the progress at the last change of owner, and which shards are done.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::{Catalog, Outcome, Refusal, ShardKey, Streams, Table};
use crate::model::{
    TableName, format,
    id::{NodeId, TableId},
};
use crate::stream::Cursor;

/// Most consumers of one table. Our limit.
pub const CONSUMERS_PER_TABLE_MAX: usize = 50;
/// Most members of one consumer. Our limit.
pub const MEMBERS_MAX: usize = 256;

/// The key of a consumer: its table and its name.
pub type ConsumerKey = (TableId, String);

/// Programs that share the records of a table's streams.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Consumer {
    /// The streams it reads.
    pub streams: Streams,
    /// The requested start; shown to users, not used.
    pub start: ConsumerStart,
    /// When it was created, ms since 1970.
    pub created_ms: u64,
    /// Its members, by their random ids.
    pub members: BTreeMap<u64, Member>,
    /// The state of its shards, as far as they are known.
    pub shards: BTreeMap<ShardKey, Consumed>,
    /// Whether transactions of members, present or former, acknowledge records.
    #[serde(default)]
    pub transactions: bool,
}

/// The requested start of a consumer. Where it really starts is in [`Join::places`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ConsumerStart {
    /// With the oldest records.
    TrimHorizon,
    /// With the changes after its creation.
    Latest,
    /// At a time, ms since 1970.
    Timestamp(u64),
    /// With a copy of the table, followed by the changes after it.
    Snapshot,
    /// At a given position.
    Position,
}

/// A program that has joined the consumer by calling a node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Member {
    /// The node that was called.
    pub node: NodeId,
    /// When it joined, ms since 1970.
    pub since_ms: u64,
}

/// The state of a shard in a consumer.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Consumed {
    /// Its lower half rises with every change of owner. Its upper half is random, and new each time the consumer is
    /// created or put to a position.
    pub epoch: u64,
    /// The member that owns the shard.
    pub owner: Option<u64>,
    /// The member that should own it.
    pub heir: Option<u64>,
    /// How far it was acknowledged at the last change of owner; it may be further now.
    pub place: Place,
}

/// A consumer's progress in a shard. Later places compare as greater.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Place {
    /// The partition's items are being copied in key order: those up to `behind` are copied, and their changes before
    /// `next` are read. Both absent: nothing is copied yet.
    Copying {
        /// The stored key of the last copied item.
        behind: Option<Bytes>,
        /// Where to continue reading the changes of copied items.
        next: Option<Cursor>,
    },
    /// Everything before this position is read. Absent: reading starts at the trim horizon, wherever that is then.
    At(Option<Cursor>),
    /// The shard is closed and completely read.
    Done,
}

impl Place {
    /// The start of a shard that was opened at this index. It is a log position and not the trim horizon, so that a
    /// reader notices if records were trimmed before it read them.
    pub fn beginning(opened: u64) -> Self {
        Self::At(Some(Cursor { index: opened + 1, ordinal: 0 }))
    }
}

/// A command about consumers.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ConsumerCommand {
    /// Adds a member. Creates the consumer if it does not exist.
    Join(Box<Join>),
    /// Removes a member, and stores what it had acknowledged.
    Leave {
        /// The consumer.
        key: ConsumerKey,
        /// The member.
        member: u64,
        /// Its shards, with their epochs and progress.
        places: Vec<(ShardKey, u64, Place)>,
    },
    /// A member releases a shard that another member should own.
    Release(ConsumedReport),
    /// Stores the progress of members.
    Progress(Vec<ConsumedReport>),
    /// Deletes a consumer.
    Delete {
        /// The consumer.
        key: ConsumerKey,
    },
}

/// A program's request to join a consumer.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Join {
    /// The table.
    pub table: TableName,
    /// The consumer's name.
    pub name: String,
    /// The member's id, random.
    pub member: u64,
    /// The node that was called.
    pub node: NodeId,
    /// The streams a new consumer reads; absent: the consumer must exist.
    pub streams: Option<Streams>,
    /// Where a new consumer starts.
    pub start: ConsumerStart,
    /// That start as a place in each existing shard; other shards are read from their beginnings.
    pub places: BTreeMap<ShardKey, Place>,
    /// Now, ms since 1970.
    pub now_ms: u64,
    /// Whether the member's transactions acknowledge records.
    #[serde(default)]
    pub transactions: bool,
}

/// A member's progress in a shard.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ConsumedReport {
    /// The consumer.
    pub key: ConsumerKey,
    /// The shard.
    pub shard: ShardKey,
    /// The reporting member. Distinguishes this consumer from a deleted one of the same name.
    pub member: u64,
    /// The shard's epoch, as the member knows it.
    pub epoch: u64,
    /// How far the shard is acknowledged.
    pub place: Place,
    /// The last acknowledged batch, if transactions acknowledge them; else 0.
    #[serde(default)]
    pub number: u64,
}

impl Consumer {
    /// The shards to read now: those that are not done, but whose predecessors in the same partition are.
    fn active(&self, table: &Table) -> Vec<ShardKey> {
        let is_done = |shard: &ShardKey| self.shards.get(shard).is_some_and(|it| it.place == Place::Done);
        let streams = table.streams.iter().filter(|stream| self.streams.contains(stream.stream_ms));
        let all: Vec<ShardKey> =
            streams.flat_map(|it| it.shards.keys().map(|group| (it.stream_ms, *group))).collect();
        let waits = |shard: &ShardKey| {
            all.iter().any(|other| other.1 == shard.1 && other.0 < shard.0 && !is_done(other))
        };
        all.iter().filter(|shard| !is_done(shard) && !waits(shard)).copied().collect()
    }

    /// Whether the table is deleted and all its shards are completely read.
    pub fn has_ended(&self, table: &Table) -> bool {
        table.deleted_ms.is_some() && self.active(table).is_empty()
    }

    /// Assigns the shards to members: evenly, and moving as few as possible.
    fn assign(&mut self, table: &Table) {
        let active: BTreeSet<ShardKey> = self.active(table).into_iter().collect();
        // All shards of a consumer have the same upper half of the epoch, new shards too.
        let placing = self.shards.values().next().map_or(0, |consumed| consumed.epoch >> 32 << 32);
        for shard in &active {
            let opened =
                table.stream(shard.0).and_then(|stream| stream.shards.get(&shard.1)).map(|it| it.opened);
            let place = opened.map_or(Place::At(None), Place::beginning);
            let begun = Consumed { epoch: placing, owner: None, heir: None, place };
            self.shards.entry(*shard).or_insert(begun);
        }
        let mut had: BTreeMap<u64, Vec<ShardKey>> =
            self.members.keys().map(|member| (*member, Vec::new())).collect();
        let mut nobodys = Vec::new();
        for (shard, consumed) in &self.shards {
            let meant = consumed.heir.filter(|heir| active.contains(shard) && had.contains_key(heir));
            match meant.and_then(|heir| had.get_mut(&heir)) {
                Some(shards) => shards.push(*shard),
                None if active.contains(shard) => nobodys.push(*shard),
                None => {}
            }
        }
        share_out(&mut had, nobodys, active.len());
        let heirs: BTreeMap<ShardKey, u64> =
            had.iter().flat_map(|(member, shards)| shards.iter().map(|shard| (*shard, *member))).collect();
        for (shard, consumed) in &mut self.shards {
            consumed.heir = heirs.get(shard).copied();
            let is_held = consumed.owner.is_some_and(|owner| self.members.contains_key(&owner));
            if !is_held || !active.contains(shard) {
                consumed.pass_on();
            }
        }
    }
}

/// Gives every member its share. Members with too many shards first give up their newest ones; then all unassigned
/// shards go to the members that have the fewest.
fn share_out(had: &mut BTreeMap<u64, Vec<ShardKey>>, mut nobodys: Vec<ShardKey>, count: usize) {
    if had.is_empty() {
        return;
    }
    let (share, mut larger) = (count / had.len(), count % had.len());
    for shards in had.values_mut() {
        // As many members as there are shards left over may have one more than the others.
        let mine = if shards.len() > share && larger > 0 { share + 1 } else { share };
        larger -= usize::from(mine > share);
        nobodys.extend(shards.split_off(mine.min(shards.len())));
    }
    for shard in nobodys {
        if let Some(least) = had.values_mut().min_by_key(|shards| shards.len()) {
            least.push(shard);
        }
    }
}

impl Consumed {
    /// The upper half of an epoch. It differs each time the consumer is created or put to a position.
    pub fn placing(epoch: u64) -> u32 {
        (epoch >> 32) as u32
    }

    /// Whether the shard had an owner before the present one, which may have been sent more than it acknowledged.
    pub fn is_passed_on(&self) -> bool {
        self.epoch as u32 > 1
    }

    /// Makes the heir the owner, unless it is already.
    fn pass_on(&mut self) {
        if self.owner != self.heir {
            self.owner = self.heir;
            self.epoch += 1;
        }
    }
}

impl Catalog {
    pub(super) fn change_consumer(&mut self, command: ConsumerCommand) -> Result<Outcome, Refusal> {
        match command {
            ConsumerCommand::Join(join) => self.join_consumer(*join),
            ConsumerCommand::Leave { key, member, places } => {
                for (shard, epoch, place) in places {
                    self.consume(ConsumedReport { key: key.clone(), shard, member, epoch, place, number: 0 });
                }
                if let Some(consumer) = self.consumers.get_mut(&key) {
                    consumer.members.remove(&member);
                }
                self.assign_consumer(&key);
                Ok(Outcome::Done)
            }
            ConsumerCommand::Release(report) => {
                let (key, shard) = (report.key.clone(), report.shard);
                if self.consume(report)
                    && let Some(consumed) =
                        self.consumers.get_mut(&key).and_then(|it| it.shards.get_mut(&shard))
                {
                    consumed.pass_on();
                }
                self.assign_consumer(&key);
                Ok(Outcome::Done)
            }
            ConsumerCommand::Progress(reports) => {
                for report in reports {
                    let (key, is_done) = (report.key.clone(), report.place == Place::Done);
                    if self.consume(report) && is_done {
                        self.assign_consumer(&key);
                    }
                }
                Ok(Outcome::Done)
            }
            ConsumerCommand::Delete { key } => {
                let gone = self.consumers.remove(&key);
                gone.map(|_| Outcome::Done).ok_or_else(|| self.no_consumer(&key))
            }
        }
    }

    /// Stores the progress of a shard. Returns whether the report came from its owner, in its present epoch.
    fn consume(&mut self, report: ConsumedReport) -> bool {
        let ConsumedReport { key, shard, member, epoch, place, .. } = report;
        let consumed = self.consumers.get_mut(&key).and_then(|it| it.shards.get_mut(&shard));
        let consumed = consumed.filter(|it| it.owner == Some(member) && it.epoch == epoch);
        consumed.map(|consumed| consumed.place = place).is_some()
    }

    /// The table of this name, or a deleted one of this name that the consumer has not completely read.
    pub fn table_read_by(&self, table: &TableName, consumer: &str) -> Option<&Table> {
        let has_more = |it: &&Table| {
            let consumer = self.consumers.get(&(it.id, consumer.to_owned()));
            it.name == *table && consumer.is_some_and(|consumer| !consumer.has_ended(it))
        };
        self.table(table).or_else(|| self.tables.values().find(has_more))
    }

    fn no_consumer(&self, (table, name): &ConsumerKey) -> Refusal {
        let table = self.tables.get(table).map(|table| table.name.to_string()).unwrap_or_default();
        Refusal::NoConsumer { table, name: name.clone() }
    }

    fn join_consumer(&mut self, join: Join) -> Result<Outcome, Refusal> {
        let Join { table, name, member, node, streams, start, places, now_ms, transactions } = join;
        let id = self.table_read_by(&table, &name).ok_or(Refusal::NoTable(table))?.id;
        let key = (id, name);
        let exists = self.consumers.contains_key(&key);
        if !exists && self.consumers.keys().filter(|(of, _)| *of == id).count() >= CONSUMERS_PER_TABLE_MAX {
            let why = format!("a table has at most {CONSUMERS_PER_TABLE_MAX} consumers");
            return Err(Refusal::Invalid(why));
        }
        if !exists {
            let streams = streams.ok_or_else(|| self.no_consumer(&key))?;
            let (members, shards) = (BTreeMap::new(), BTreeMap::new());
            let new = Consumer { streams, start, created_ms: now_ms, members, shards, transactions };
            self.consumers.insert(key.clone(), new);
        }
        let Some(consumer) = self.consumers.get_mut(&key) else { return Err(self.no_consumer(&key)) };
        if consumer.members.len() >= MEMBERS_MAX {
            return Err(Refusal::Invalid(format!("a consumer has at most {MEMBERS_MAX} members")));
        }
        if exists && start == ConsumerStart::Position && !consumer.members.is_empty() {
            let why = "the consumer has other members: its position can only be changed while it has none";
            return Err(Refusal::Invalid(why.to_owned()));
        }
        if !exists || start == ConsumerStart::Position {
            let placing = if self.format >= format::PROGRESS { member << 32 } else { 0 };
            let begun = |place| Consumed { epoch: placing, owner: None, heir: None, place };
            consumer.shards = places.into_iter().map(|(shard, place)| (shard, begun(place))).collect();
            consumer.streams = streams.unwrap_or(consumer.streams);
        }
        consumer.transactions |= transactions;
        consumer.members.insert(member, Member { node, since_ms: now_ms });
        self.assign_consumer(&key);
        Ok(Outcome::Joined { table: id, created: !exists })
    }

    fn assign_consumer(&mut self, key: &ConsumerKey) {
        if let Some(consumer) = self.consumers.get_mut(key)
            && let Some(table) = self.tables.get(&key.0)
        {
            consumer.assign(table);
        }
    }

    /// Assigns new shards, and removes the state of streams and tables that are gone.
    pub(super) fn follow_tables(&mut self) {
        if self.consumers.is_empty() {
            return; // mutable access would copy the map
        }
        let tables = &self.tables;
        self.consumers.retain(|(table, _), _| tables.contains_key(table));
        for ((table, _), consumer) in &mut *self.consumers {
            let Some(table) = tables.get(table) else { continue };
            consumer.shards.retain(|(stream_ms, _), _| table.stream(*stream_ms).is_some());
            consumer.assign(table);
        }
    }
}

#[cfg(test)]
#[path = "consumer_test.rs"]
mod tests;
