//! Consumers: their members, which member owns which shard, and how far the shards are read.
//!
//! A shard of a consumer has one owner and one epoch at a time; reports from other members or of other epochs are
//! ignored. The catalog assigns shards to members from replicated state: evenly, and moving as few as possible. While
//! its owner is a member, a shard moves to its *assignee* only after the owner has released it
//! ([`ConsumerCommand::Release`]), so that acknowledged records are not delivered again.
//!
//! The progress of a consumer in a shard is kept in the log of the shard's partition (`partition::Checkpoints`). The
//! catalog knows the progress at the last change of owner, and which shards are done.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::xxh3_128;

use super::{Catalog, Outcome, Refusal, ShardKey, ShardPosition, Streams, Table, archive::DeletedReader};
use crate::delivery::covers;
use crate::model::{
    TableName, format,
    id::{DueTicket, NodeId, TableId},
};
use crate::stream::Cursor;

/// Most consumers of one table. Our limit.
pub(crate) const CONSUMERS_PER_TABLE_MAX: usize = 50;
/// Most members of one consumer. Our limit.
pub(crate) const MEMBERS_MAX: usize = 256;
/// The lower half of the epoch of a shard that its first owner has finished.
pub(super) const ENDED_BY_FIRST_OWNER: u32 = 2;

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
    pub shards: BTreeMap<ShardKey, ConsumerShard>,
    /// Whether transactions of members, present or former, acknowledge records.
    #[serde(default)]
    pub transactions: bool,
    /// Whether a stream was removed that it had not finished, and no member has had a later shard since. Since format 12.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub has_missed_stream: bool,
    /// If it was restored: its ticket for the changes that were still due. Since format 17.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub due: Option<DueTicket>,
    /// If it is that of a sink: what the sink has last said of itself. Since format 17.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub sink: Option<SinkReport>,
    /// If it is that of a sink: how often the sink has committed items of its failure table. Since format 17.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub sink_retry_count: Option<u64>,
    /// When it last went past records that were gone, ms since 1970. It stays until the user dismisses it. Since format 18.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub lost_ms: Option<u64>,
    /// The patterns of the records that it is to get; none: all records. Absent: no member has joined since format 18.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub filters: Option<Vec<String>>,
    /// Whether its last program got all attributes. Since format 18.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub wants_all_attributes: bool,
}

/// What a sink says of itself. It acknowledges records before it has written them.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SinkReport {
    /// Where it writes.
    pub destination: String,
    /// While it is behind: the destination may lack the changes after this time, ms since 1970.
    pub behind_since_ms: Option<u64>,
    /// Why it waits, or has stopped; empty: it works.
    pub problem: String,
}

/// The requested start of a consumer. Where it really starts is in [`Join::positions`].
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
    /// See [`Join::is_exclusive`].
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_exclusive: bool,
}

/// The state of a shard in a consumer.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ConsumerShard {
    /// Its lower half rises with every change of owner. Its upper half is random, and new each time the consumer is
    /// created or repositioned.
    pub epoch: u64,
    /// The member that owns the shard.
    pub owner: Option<u64>,
    /// The member that should own it.
    #[serde(rename = "heir")]
    pub assignee: Option<u64>,
    /// How far it was acknowledged at the last change of owner; it may be further now.
    #[serde(rename = "place")]
    pub position: ShardPosition,
    /// The place at which it must be told of a gap: the fork to which a recovery has moved it back, or the beginning of a
    /// restored stream. Since format 17.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub gap_at: Option<Cursor>,
    /// The fork of a recovery that it must be told of, because it may have passed that fork. Since format 17.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub recovered_at: Option<Cursor>,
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
        #[serde(rename = "places")]
        positions: Vec<(ShardKey, u64, ShardPosition)>,
    },
    /// A member releases a shard that another member should own.
    Release(ConsumerProgress),
    /// Stores the progress of members.
    Progress(Vec<ConsumerProgress>),
    /// Finishes a closed shard that no member owns, and in which nothing is left. Since format 12.
    Finish {
        /// The consumer.
        key: ConsumerKey,
        /// The shard.
        shard: ShardKey,
        /// Its epoch when that was found.
        epoch: u64,
    },
    /// Stores the report of a sink. Since format 17.
    ReportSink {
        /// The sink's consumer.
        key: ConsumerKey,
        /// The report.
        report: SinkReport,
    },
    /// Raises [`Consumer::sink_retry_count`]. Since format 17.
    CountSinkRetries {
        /// The sink's consumer.
        key: ConsumerKey,
        /// The count. A lower one than the stored count changes nothing.
        count: u64,
    },
    /// A member is about to go past records that are trimmed. Since format 18, like the two following.
    Lost {
        /// The consumer.
        key: ConsumerKey,
        /// Now, ms since 1970.
        now_ms: u64,
    },
    /// The user has seen the consumer's loss.
    DismissLoss {
        /// The consumer.
        key: ConsumerKey,
    },
    /// Changes [`Consumer::filters`]. Members that have joined keep theirs.
    SetFilters {
        /// The consumer.
        key: ConsumerKey,
        /// The patterns.
        filters: Vec<String>,
    },
    /// Deletes a consumer.
    Delete {
        /// The consumer.
        key: ConsumerKey,
        /// Now, ms since 1970; absent before format 17.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        now_ms: Option<u64>,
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
    /// That start as a position in each existing shard; other shards are read from their beginnings.
    #[serde(rename = "places")]
    pub positions: BTreeMap<ShardKey, ShardPosition>,
    /// Now, ms since 1970.
    pub now_ms: u64,
    /// Whether the member's transactions acknowledge records.
    #[serde(default)]
    pub transactions: bool,
    /// Whether the member replaces all others, moves the consumer to its start, and stays alone. Since format 14.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_exclusive: bool,
    /// Whether the member may be only a look at the consumer, and so leaves its filters as they are. Since format 18.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_guest: bool,
    /// The patterns of the records that the member gets. Absent: it reads no record, or the format is older than 18.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub filters: Option<Vec<String>>,
    /// Whether the member gets only some attributes. Since format 18.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub has_projection: bool,
}

/// A member's progress in a shard.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ConsumerProgress {
    /// The consumer.
    pub key: ConsumerKey,
    /// The shard.
    pub shard: ShardKey,
    /// The reporting member. Distinguishes this consumer from a deleted one of the same name.
    pub member: u64,
    /// The shard's epoch, as the member knows it.
    pub epoch: u64,
    /// How far the shard is acknowledged.
    #[serde(rename = "place")]
    pub position: ShardPosition,
    /// The last acknowledged batch, if transactions acknowledge them; else 0.
    #[serde(default)]
    pub number: u64,
}

impl Consumer {
    /// The shards to read now.
    pub fn readable_shards(&self, table: &Table) -> Vec<ShardKey> {
        self.streams.readable(table, |shard| self.is_done(shard))
    }

    /// Differs each time the consumer is created or repositioned. `None`: it has no shards.
    pub fn incarnation(&self) -> Option<u32> {
        self.shards.values().next().map(|state| ConsumerShard::incarnation(state.epoch))
    }

    pub(super) fn is_done(&self, shard: ShardKey) -> bool {
        self.shards.get(&shard).is_some_and(|it| it.position.is_done())
    }

    /// Its state in all shards of its streams, also in those that it has not begun.
    pub fn all_shards(&self, table: &Table) -> BTreeMap<ShardKey, ConsumerShard> {
        let state = |shard| self.shards.get(&shard).cloned().unwrap_or_else(|| self.begin(table, shard, 0));
        self.streams.shards(table).map(|shard| (shard, state(shard))).collect()
    }

    /// The state of a shard that the consumer has not begun. It continues the copy of the shard before it, if there is one.
    fn begin(&self, table: &Table, shard: ShardKey, incarnation: u64) -> ConsumerShard {
        let known = table.stream(shard.stream_ms).and_then(|stream| stream.shards.get(&shard.group));
        let position = known.map_or(ShardPosition::At(None), |it| ShardPosition::after_entry(it.opened));
        let initial = ConsumerShard {
            epoch: incarnation,
            owner: None,
            assignee: None,
            position,
            gap_at: None,
            recovered_at: None,
        };
        match table.state_before(shard, &self.shards) {
            Some(ConsumerShard { position: ShardPosition::DoneCopying { after }, epoch, .. }) => {
                ConsumerShard {
                    // That shard's epoch rose once more when it ended. If it had several owners, an earlier one may have been
                    // sent items beyond `after`.
                    epoch: incarnation + u64::from(*epoch as u32 > ENDED_BY_FIRST_OWNER),
                    position: ShardPosition::Copying {
                        after: after.clone(),
                        next: initial.position.cursor(),
                    },
                    ..initial
                }
            }
            Some(_) | None => initial,
        }
    }

    /// Whether a member with these patterns gets every record that the consumer is to get. Any other member would acknowledge
    /// records that nobody has seen.
    fn admits(&self, patterns: &[String], is_guest: bool) -> bool {
        match &self.filters {
            Some(own) => covers(patterns, own),
            None => patterns.is_empty() || !is_guest,
        }
    }

    /// Whether the table is deleted and all its shards are completely read.
    pub fn has_ended(&self, table: &Table) -> bool {
        table.deleted_ms.is_some() && self.readable_shards(table).is_empty()
    }

    /// Assigns the shards to members: evenly, and moving as few as possible.
    fn assign(&mut self, table: &Table) {
        let readable: BTreeSet<ShardKey> = self.readable_shards(table).into_iter().collect();
        // All shards of a consumer have the same upper half of the epoch, new shards too.
        let incarnation = self.shards.values().next().map_or(0, |state| state.epoch >> 32 << 32);
        for shard in &readable {
            if !self.shards.contains_key(shard) {
                self.shards.insert(*shard, self.begin(table, *shard, incarnation));
            }
        }
        let mut assigned: BTreeMap<u64, Vec<ShardKey>> =
            self.members.keys().map(|member| (*member, Vec::new())).collect();
        let mut unassigned = Vec::new();
        for (shard, state) in &self.shards {
            let assignee =
                state.assignee.filter(|assignee| readable.contains(shard) && assigned.contains_key(assignee));
            match assignee.and_then(|assignee| assigned.get_mut(&assignee)) {
                Some(shards) => shards.push(*shard),
                None if readable.contains(shard) => unassigned.push(*shard),
                None => {}
            }
        }
        rebalance(&mut assigned, unassigned, readable.len());
        let pairs = assigned.iter().flat_map(|(member, shards)| shards.iter().map(|it| (*it, *member)));
        let assignees: BTreeMap<ShardKey, u64> = pairs.collect();
        for (shard, state) in &mut self.shards {
            state.assignee = assignees.get(shard).copied();
            let is_held = state.owner.is_some_and(|owner| self.members.contains_key(&owner));
            if !is_held || !readable.contains(shard) {
                state.hand_over();
            }
        }
        // The first batch of a later stream tells of the gap.
        self.has_missed_stream &= assignees.is_empty();
    }
}

/// Gives every member its share. Members with too many shards first give up their newest ones; then all unassigned
/// shards go to the members that have the fewest.
fn rebalance(assigned: &mut BTreeMap<u64, Vec<ShardKey>>, mut unassigned: Vec<ShardKey>, count: usize) {
    if assigned.is_empty() {
        return;
    }
    let (share, mut larger) = (count / assigned.len(), count % assigned.len());
    for shards in assigned.values_mut() {
        // As many members as there are shards left over may have one more than the others.
        let quota = if shards.len() > share && larger > 0 { share + 1 } else { share };
        larger -= usize::from(quota > share);
        unassigned.extend(shards.split_off(quota.min(shards.len())));
    }
    for shard in unassigned {
        if let Some(least) = assigned.values_mut().min_by_key(|shards| shards.len()) {
            least.push(shard);
        }
    }
}

impl ConsumerShard {
    /// The first epoch of the incarnation that a member begins when it creates or repositions a consumer.
    pub fn first_epoch(member: u64) -> u64 {
        member << 32
    }

    /// The upper half of an epoch. It differs each time the consumer is created or repositioned.
    pub fn incarnation(epoch: u64) -> u32 {
        (epoch >> 32) as u32
    }

    /// The id under which a consumer stores its checkpoints, without the [salt](Catalog::reader_salt). It changes if the consumer
    /// is deleted and created again, or moved to a position.
    pub fn reader_id(table: TableId, name: &str, epoch: u64) -> u128 {
        let incarnation = Self::incarnation(epoch).to_le_bytes();
        xxh3_128(&[&table.0.to_le_bytes()[..], &incarnation, name.as_bytes()].concat())
    }

    /// Whether the shard had an owner before the present one, which may have been sent more than it acknowledged.
    pub fn had_previous_owner(&self) -> bool {
        self.epoch as u32 > 1
    }

    /// Makes the assignee the owner, unless it is already.
    fn hand_over(&mut self) {
        if self.owner != self.assignee {
            self.owner = self.assignee;
            self.epoch += 1;
        }
    }
}

impl Catalog {
    pub(super) fn change_consumer(&mut self, command: ConsumerCommand) -> Result<Outcome, Refusal> {
        match command {
            ConsumerCommand::Join(join) => self.join_consumer(*join),
            ConsumerCommand::Leave { key, member, positions } => {
                for (shard, epoch, position) in positions {
                    let key = key.clone();
                    self.store_position(ConsumerProgress { key, shard, member, epoch, position, number: 0 });
                }
                if let Some(consumer) = self.consumers.get_mut(&key) {
                    consumer.members.remove(&member);
                }
                self.assign_consumer(&key);
                Ok(Outcome::Done)
            }
            ConsumerCommand::Release(report) => {
                let (key, shard) = (report.key.clone(), report.shard);
                if self.store_position(report)
                    && let Some(state) = self.consumers.get_mut(&key).and_then(|it| it.shards.get_mut(&shard))
                {
                    state.hand_over();
                }
                self.assign_consumer(&key);
                Ok(Outcome::Done)
            }
            ConsumerCommand::Progress(reports) => {
                for report in reports {
                    let (key, is_done) = (report.key.clone(), report.position.is_done());
                    if self.store_position(report) && is_done {
                        self.assign_consumer(&key);
                    }
                }
                Ok(Outcome::Done)
            }
            ConsumerCommand::Finish { key, shard, epoch } => {
                let state = self.consumers.get_mut(&key).and_then(|it| it.shards.get_mut(&shard));
                if let Some(state) = state.filter(|it| it.owner.is_none() && it.epoch == epoch) {
                    state.position = ShardPosition::Done;
                    self.assign_consumer(&key);
                }
                Ok(Outcome::Done)
            }
            ConsumerCommand::ReportSink { key, report } => {
                let Some(consumer) = self.consumers.get_mut(&key) else { return Err(self.no_consumer(&key)) };
                consumer.sink = Some(report);
                Ok(Outcome::Done)
            }
            ConsumerCommand::CountSinkRetries { key, count } => {
                let Some(consumer) = self.consumers.get_mut(&key) else { return Err(self.no_consumer(&key)) };
                consumer.sink_retry_count = consumer.sink_retry_count.max(Some(count));
                Ok(Outcome::Done)
            }
            ConsumerCommand::Lost { key, now_ms } => {
                let Some(consumer) = self.consumers.get_mut(&key) else { return Err(self.no_consumer(&key)) };
                consumer.lost_ms = consumer.lost_ms.max(Some(now_ms));
                Ok(Outcome::Done)
            }
            ConsumerCommand::DismissLoss { key } => {
                let Some(consumer) = self.consumers.get_mut(&key) else { return Err(self.no_consumer(&key)) };
                consumer.lost_ms = None;
                Ok(Outcome::Done)
            }
            ConsumerCommand::SetFilters { key, filters } => {
                let Some(consumer) = self.consumers.get_mut(&key) else { return Err(self.no_consumer(&key)) };
                consumer.filters = Some(filters);
                Ok(Outcome::Done)
            }
            ConsumerCommand::Delete { key, now_ms } => {
                let consumer = self.consumers.remove(&key).ok_or_else(|| self.no_consumer(&key))?;
                let (table, name) = key;
                // The archive keeps the readers that a table had at its deletion.
                let is_in_use = self.tables.get(&table).is_some_and(|table| table.deleted_ms.is_none());
                if let Some(deleted_ms) = now_ms.filter(|_| is_in_use) {
                    let label = format!("consumer {name}");
                    let reader = DeletedReader { label, created_ms: consumer.created_ms, deleted_ms };
                    self.note_deleted_reader(table, reader);
                }
                Ok(Outcome::Done)
            }
        }
    }

    /// Stores the progress of a shard. Returns whether the report came from its owner, in its present epoch.
    fn store_position(&mut self, report: ConsumerProgress) -> bool {
        let ConsumerProgress { key, shard, member, epoch, position, .. } = report;
        let state = self.consumers.get_mut(&key).and_then(|it| it.shards.get_mut(&shard));
        let state = state.filter(|it| it.owner == Some(member) && it.epoch == epoch);
        state.map(|state| state.position = position).is_some()
    }

    /// The table of this name, or a deleted one of this name that the consumer has not completely read.
    pub fn table_read_by(&self, table: &TableName, consumer: &str) -> Option<&Table> {
        let has_more = |it: &&Table| {
            let consumer = self.consumers.get(&(it.id, consumer.to_owned()));
            it.name == *table && consumer.is_some_and(|consumer| !consumer.has_ended(it))
        };
        self.table(table).or_else(|| self.tables.values().find(has_more))
    }

    /// The table whose consumer a user means: the present one of this name, or else the last deleted one that still has the
    /// consumer, with unread records or a loss.
    pub fn table_with_consumer(&self, table: &TableName, consumer: &str) -> Option<&Table> {
        let has_it = |it: &&Table| {
            let consumer = self.consumers.get(&(it.id, consumer.to_owned()));
            consumer.is_some_and(|consumer| !consumer.has_ended(it) || consumer.lost_ms.is_some())
        };
        let namesakes = || self.tables.values().filter(|it| it.name == *table).filter(has_it);
        self.table(table).filter(has_it).or_else(|| namesakes().max_by_key(|it| it.deleted_ms))
    }

    fn no_consumer(&self, key: &ConsumerKey) -> Refusal {
        let (table, name) = key;
        let table = self.tables.get(table).map(|table| table.name.to_string()).unwrap_or_default();
        Refusal::NoConsumer { table, name: name.clone() }
    }

    fn join_consumer(&mut self, join: Join) -> Result<Outcome, Refusal> {
        let Join {
            table,
            name,
            member,
            node,
            streams,
            start,
            positions,
            now_ms,
            transactions,
            is_exclusive,
            is_guest,
            filters,
            has_projection,
        } = join;
        let id = self.table_read_by(&table, &name).ok_or_else(|| Refusal::NoTable(table.clone()))?.id;
        let key = (id, name);
        let exists = self.consumers.contains_key(&key);
        if !exists && self.consumers.keys().filter(|(of, _)| *of == id).count() >= CONSUMERS_PER_TABLE_MAX {
            let why = format!("a table has at most {CONSUMERS_PER_TABLE_MAX} consumers");
            return Err(Refusal::Invalid(why));
        }
        if !exists {
            let streams = streams.ok_or_else(|| self.no_consumer(&key))?;
            let (members, shards) = (BTreeMap::new(), BTreeMap::new());
            let new = Consumer {
                streams,
                start,
                created_ms: now_ms,
                members,
                shards,
                transactions,
                has_missed_stream: false,
                due: None,
                sink: None,
                sink_retry_count: None,
                lost_ms: None,
                filters: None,
                wants_all_attributes: false,
            };
            self.consumers.insert(key.clone(), new);
        }
        let Some(consumer) = self.consumers.get_mut(&key) else { return Err(self.no_consumer(&key)) };
        if !is_exclusive
            && filters.as_ref().is_some_and(|filters| !consumer.admits(filters, is_guest && exists))
        {
            let (_, name) = &key;
            return Err(Refusal::Invalid(format!(
                "this filter is not that of consumer {name}, so it would acknowledge records that nobody has seen. To look at \
                 records, use `watertable stream tail {table} --filter`. To change what the consumer gets, use `watertable \
                 consumer filter {table} {name}`"
            )));
        }
        if is_guest && has_projection && consumer.wants_all_attributes {
            let (_, name) = &key;
            return Err(Refusal::Invalid(format!(
                "the programs of consumer {name} get all attributes, so this projection would acknowledge some that nobody has \
                 seen. To look at records, use `watertable stream tail {table}`"
            )));
        }
        if is_exclusive && consumer.members.contains_key(&member) {
            return Ok(Outcome::Joined { table: id, created: false }); // a repeated command
        } else if is_exclusive {
            consumer.members.clear();
        } else if consumer.members.values().any(|member| member.is_exclusive) {
            return Err(Refusal::Invalid("the consumer has an exclusive member, such as a sink".to_owned()));
        }
        if consumer.members.len() >= MEMBERS_MAX {
            return Err(Refusal::Invalid(format!("a consumer has at most {MEMBERS_MAX} members")));
        }
        if exists && start == ConsumerStart::Position && !consumer.members.is_empty() {
            let why = "the consumer has other members: its position can only be changed while it has none";
            return Err(Refusal::Invalid(why.to_owned()));
        }
        if !exists || is_exclusive || start == ConsumerStart::Position {
            let incarnation =
                if self.format >= format::PROGRESS { ConsumerShard::first_epoch(member) } else { 0 };
            // The program may have used items that were copied after its position, as if the shards had had other owners.
            let resumes = is_exclusive && start == ConsumerStart::Position;
            let epoch = incarnation + if resumes { u64::from(ENDED_BY_FIRST_OWNER) + 1 } else { 0 };
            let initial = |position| ConsumerShard {
                epoch,
                owner: None,
                assignee: None,
                position,
                gap_at: None,
                recovered_at: None,
            };
            consumer.shards =
                positions.into_iter().map(|(shard, position)| (shard, initial(position))).collect();
            consumer.streams = streams.unwrap_or(consumer.streams);
        }
        // From now on, the consumer is to get what this member gets.
        let is_program = filters.is_some() && !is_guest;
        if is_program {
            consumer.wants_all_attributes = !has_projection;
        }
        if is_exclusive || !exists || is_program {
            consumer.filters = filters;
        }
        consumer.transactions |= transactions;
        consumer.members.insert(member, Member { node, since_ms: now_ms, is_exclusive });
        self.assign_consumer(&key);
        Ok(Outcome::Joined { table: id, created: !exists })
    }

    fn assign_consumer(&mut self, key: &ConsumerKey) {
        let (table, _) = key;
        if let Some(consumer) = self.consumers.get_mut(key)
            && let Some(table) = self.tables.get(table)
        {
            consumer.assign(table);
        }
    }

    /// Assigns new shards, and removes the state of streams and tables that are gone.
    pub(super) fn follow_tables(&mut self, before: &Self) {
        let mut tables: BTreeSet<TableId> =
            self.tables.changes_since(&before.tables).into_iter().map(|(table, _)| *table).collect();
        tables.extend(
            self.consumers.changes_since(&before.consumers).into_iter().map(|((table, _), _)| *table),
        );
        // Older versions go through all consumers, and all nodes must get the same result.
        let is_affected = |(table, _): &&ConsumerKey| self.format < format::MOVES || tables.contains(table);
        for key in self.consumers.keys().filter(is_affected).cloned().collect::<Vec<_>>() {
            let (table, _) = &key;
            match (self.tables.get(table), self.consumers.get_mut(&key)) {
                (Some(table), Some(consumer)) => {
                    consumer.shards.retain(|shard, _| table.stream(shard.stream_ms).is_some());
                    consumer.assign(table);
                }
                _ => drop(self.consumers.remove(&key)),
            }
        }
    }
}

#[cfg(test)]
#[path = "consumer_test.rs"]
mod tests;
