//! Decides how far one archived trigger or consumer was, from its record in the manifest and its checkpoints in the chunks.

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
};

use super::{
    Scope,
    findings::{Findings, Gap},
};
use crate::{
    catalog::{
        Consumer, ConsumerShard, ConsumerStart, ShardKey, ShardPosition, ShardProgress, StartingPosition,
        Trigger,
        archive::{ArchivedShard, RestoredReaders, Resumption},
    },
    model::{format, id::TableId},
    partition::{Checkpoint, DueChange, lane_of},
    stream::{CLOCK_OFFSET_MS_MAX, Cursor},
};

/// An archived reader, and what the first pass has found about it.
#[derive(Debug)]
pub(super) struct Reader {
    kind: Kind,
    /// For each shard, the checkpoint that was stored at the moment.
    checkpoints: BTreeMap<ShardKey, Checkpoint>,
    /// The shards that it had finished, because it had begun a later one.
    finished: BTreeSet<ShardKey>,
    /// For each shard, the last of its records that had expired.
    expired: BTreeMap<ShardKey, Expired>,
}

#[derive(Debug)]
enum Kind {
    Trigger(Box<Trigger>),
    Consumer(String, Box<Consumer>),
}

#[derive(Clone, Copy, Debug)]
struct Expired {
    cursor: Cursor,
    /// Whether the chunks would have the checkpoint of a reader that got this record.
    has_checkpoints: bool,
}

/// Where a reader was in a shard that it had not finished.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Position {
    /// The next record of each lane. A consumer has one lane.
    lanes: Vec<Cursor>,
    /// Changes before this time are not due, ms since 1970. It stands in for a start whose position is not known any more.
    since_ms: u64,
    /// The first record that the reader is known to have waited for. A reader that starts with the oldest record has none.
    awaited: Option<Cursor>,
    /// See [`Resumption::copy_salt`].
    copy_salt: Option<u64>,
    /// The changes that the reader will not get, and that it had not been told of.
    gap: Option<Gap>,
    /// Whether the beginning of the shard stands in for a position that is not known any more.
    is_unknown: bool,
}

impl Position {
    /// The cursor of the slowest lane.
    pub(super) fn slowest(&self) -> Cursor {
        self.lanes.iter().copied().min().unwrap_or_default()
    }

    /// Whether the reader had not got a change.
    pub(super) fn lacks(&self, cursor: Cursor, change: &DueChange) -> bool {
        let next = self.lanes[lane_of(&change.key, self.lanes.len())];
        next <= cursor && self.since_ms <= change.committed_ms
    }
}

impl fmt::Display for Reader {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.kind {
            Kind::Trigger(trigger) => write!(f, "trigger {}", trigger.name_or_id()),
            Kind::Consumer(name, _) => write!(f, "consumer {name}"),
        }
    }
}

impl Reader {
    pub(super) fn of_trigger(trigger: Trigger) -> Self {
        Self::new(Kind::Trigger(Box::new(trigger)))
    }

    pub(super) fn of_consumer(name: String, consumer: Consumer) -> Self {
        Self::new(Kind::Consumer(name, Box::new(consumer)))
    }

    fn new(kind: Kind) -> Self {
        Self { kind, checkpoints: BTreeMap::new(), finished: BTreeSet::new(), expired: BTreeMap::new() }
    }

    /// Why it cannot be restored; `None`: it can.
    pub(super) fn obstacle(&self, scope: Scope) -> Option<&'static str> {
        let streams = match &self.kind {
            // Its transactions are not in the restored tables, and its start is not known any more.
            Kind::Consumer(_, consumer) if consumer.transactions && consumer.created_ms > scope.time_ms => {
                return Some("it acknowledges in transactions, and was created after that moment");
            }
            Kind::Consumer(_, consumer) => consumer.streams,
            Kind::Trigger(trigger) => trigger.streams,
        };
        let reads_another = streams.last_ms().is_some() && !streams.contains(scope.stream_ms);
        reads_another.then_some("it reads only a stream that was not on at that moment")
    }

    /// The id of its checkpoints in a shard, without the salt; `None`: it does not read the shard.
    pub(super) fn checkpoint_id(&self, table: TableId, shard: ShardKey) -> Option<u128> {
        match &self.kind {
            Kind::Trigger(trigger) => trigger.shards.contains_key(&shard).then_some(trigger.id.0),
            Kind::Consumer(name, consumer) => {
                Some(ConsumerShard::reader_id(table, name, consumer.shards.get(&shard)?.epoch))
            }
        }
    }

    /// Whether it could see a change that an earlier restore has logged.
    pub(super) fn admits(&self, change: &DueChange, attempt: u64) -> bool {
        let ticket = match &self.kind {
            Kind::Trigger(trigger) => trigger.due,
            Kind::Consumer(_, consumer) => consumer.due,
        };
        ticket.is_some_and(|ticket| change.is_for(ticket, attempt))
    }

    /// Sums up its positions in the shards that it had not finished. `doubt`: see [`Findings::doubt`].
    pub(super) fn findings(
        &self,
        positions: &[(ShardKey, Position)],
        doubt: Option<String>,
        scope: Scope,
    ) -> Findings {
        let gap = positions.iter().find_map(|(_, position)| position.gap);
        let copy_salt = positions.iter().find_map(|(_, position)| position.copy_salt);
        let Kind::Consumer(_, consumer) = &self.kind else {
            return Findings { is_consumer: false, gap, doubt, copy_salt };
        };
        let has_unknown_position = positions.iter().any(|(_, position)| position.is_unknown);
        Findings {
            is_consumer: true,
            gap: gap.or(consumer.has_missed_stream.then_some(Gap::Expired)),
            doubt,
            copy_salt: copy_salt.or(may_lack_copy(consumer, has_unknown_position, scope).then_some(0)),
        }
    }

    pub(super) fn has_checkpoint(&self, shard: ShardKey) -> bool {
        self.checkpoints.contains_key(&shard)
    }

    /// Notes a checkpoint that was logged before all that it knows. `earlier`: the shards that come before its shard.
    pub(super) fn note_checkpoint(
        &mut self,
        shard: ShardKey,
        checkpoint: &Checkpoint,
        earlier: Vec<ShardKey>,
    ) {
        // A partition ignores a checkpoint whose version is lower than that of the stored one.
        let counts = self.checkpoints.get(&shard).is_none_or(|later| later.version() < checkpoint.version());
        if counts {
            self.checkpoints.insert(shard, checkpoint.clone());
        }
        // A trigger that was rewound since must read the earlier shards again.
        let is_outdated = match &self.kind {
            Kind::Trigger(trigger) => {
                trigger.shards.get(&shard).is_some_and(|listed| checkpoint.epoch < listed.epoch)
            }
            Kind::Consumer(..) => false,
        };
        if !is_outdated {
            self.finished.extend(earlier);
        }
    }

    /// Notes an expired record that was logged before all that it knows.
    pub(super) fn note_expired(&mut self, shard: ShardKey, cursor: Cursor, has_checkpoints: bool) {
        self.expired.entry(shard).or_insert(Expired { cursor, has_checkpoints });
    }

    /// The time before which it wanted no change, by the start that was requested for it; ms since 1970.
    fn start_ms(&self) -> u64 {
        match &self.kind {
            Kind::Trigger(trigger) => match trigger.start {
                StartingPosition::TrimHorizon => 0,
                StartingPosition::Timestamp(time_ms) => time_ms,
                StartingPosition::Latest | StartingPosition::Snapshot => trigger.created_ms,
            },
            Kind::Consumer(_, consumer) => match consumer.start {
                ConsumerStart::TrimHorizon | ConsumerStart::Position => 0,
                ConsumerStart::Timestamp(time_ms) => time_ms,
                ConsumerStart::Latest | ConsumerStart::Snapshot => consumer.created_ms,
            },
        }
    }

    /// `None`: it had finished the shard, or does not read it.
    pub(super) fn position(&self, key: ShardKey, shard: &ArchivedShard, scope: Scope) -> Option<Position> {
        if self.finished.contains(&key) {
            return None;
        }
        let first = Cursor::after_entry(shard.opened);
        let since_ms = self.start_ms().max(key.stream_ms).saturating_sub(CLOCK_OFFSET_MS_MAX);
        let unread = Position {
            lanes: vec![first],
            since_ms,
            awaited: None,
            copy_salt: None,
            gap: None,
            is_unknown: false,
        };
        let checkpoint = self.checkpoints.get(&key);
        let mut position = match &self.kind {
            Kind::Trigger(trigger) => trigger_position(trigger.shards.get(&key)?, checkpoint, unread)?,
            Kind::Consumer(_, consumer) => {
                // The restored tables have exactly the transactions up to the moment, and the chunks have all of them.
                let trusts_manifest = scope.is_latest && !consumer.transactions;
                let mut position =
                    consumer_position(consumer.shards.get(&key)?, checkpoint, unread, trusts_manifest)?;
                // The first batch of such a shard would have told of the pause.
                let is_later_stream =
                    consumer.streams.first_ms() < key.stream_ms && key.stream_ms <= scope.stream_ms;
                if shard.follows_pause && is_later_stream && position.slowest() == first {
                    position.gap.get_or_insert(Gap::StreamWasOff);
                }
                position
            }
        };
        let expired =
            self.expired.get(&key).filter(|expired| expired.has_checkpoints || checkpoint.is_some());
        if expired.zip(position.awaited).is_some_and(|(expired, awaited)| awaited <= expired.cursor) {
            position.gap = Some(Gap::Expired);
        }
        Some(position)
    }

    /// Adds it to the readers that are restored.
    pub(super) fn add_to(&self, restored: &mut RestoredReaders, resumption: Resumption) {
        match &self.kind {
            Kind::Trigger(trigger) => {
                restored
                    .triggers
                    .push((Trigger { shards: BTreeMap::new(), ..(**trigger).clone() }, resumption));
            }
            Kind::Consumer(name, consumer) => {
                let consumer = Consumer { shards: BTreeMap::new(), ..(**consumer).clone() };
                restored.consumers.push((name.clone(), consumer, resumption));
            }
        }
    }
}

/// A trigger's position in a shard. `listed`: its progress in the manifest. `unread`: the position of a reader that has read
/// nothing of the shard.
fn trigger_position(
    listed: &ShardProgress,
    checkpoint: Option<&Checkpoint>,
    unread: Position,
) -> Option<Position> {
    // A checkpoint of a lower epoch is from before a rewind.
    let current = checkpoint.filter(|checkpoint| checkpoint.epoch >= listed.epoch);
    let logged: Option<ShardProgress> =
        current.and_then(|checkpoint| format::decode(&checkpoint.position).ok());
    if logged.is_none() && listed.is_done {
        // It has finished the shard only after the moment.
        return Some(unread);
    }
    let progress = logged.as_ref().unwrap_or(listed);
    if progress.is_done {
        return None;
    }
    let first = unread.slowest();
    let mut lanes: Vec<Cursor> = progress.lanes.iter().map(|lane| lane.next.unwrap_or(first)).collect();
    if lanes.is_empty() {
        lanes.push(first);
    }
    let copy_salt = progress.copy.as_ref().map(|copy| copy.salt);
    Some(Position { lanes, since_ms: 0, awaited: progress.cursor(), copy_salt, gap: None, is_unknown: false })
}

/// The same for a consumer. The manifest has its position at the last change of owner, which the log may lack. But that
/// position may also be from after the moment.
fn consumer_position(
    listed: &ConsumerShard,
    checkpoint: Option<&Checkpoint>,
    unread: Position,
    trusts_manifest: bool,
) -> Option<Position> {
    let logged: Option<ShardPosition> =
        checkpoint.and_then(|checkpoint| format::decode(&checkpoint.position).ok());
    let is_current = checkpoint.is_some_and(|checkpoint| checkpoint.epoch >= listed.epoch);
    let has_moved = listed.had_previous_owner() || listed.position.is_done();
    let may_be_later = !trusts_manifest && logged.is_none() && has_moved;
    let position = match logged {
        Some(logged) if !trusts_manifest || (is_current && !listed.position.is_done()) => logged,
        Some(logged) => logged.max(listed.position.clone()),
        None => listed.position.clone(),
    };
    let awaited = position.cursor();
    let copy_salt = matches!(position, ShardPosition::Copying { .. }).then_some(0);
    let is_done = position.is_done();
    let has_gap =
        awaited == Some(Cursor::AFTER_GAP) || ConsumerShard { position, ..listed.clone() }.owes_fork_gap();
    let gap = has_gap.then_some(Gap::Expired);
    if may_be_later {
        return Some(Position { awaited, copy_salt, gap, is_unknown: true, ..unread });
    }
    let lanes = vec![awaited.unwrap_or(unread.slowest())];
    (!is_done).then_some(Position { lanes, since_ms: 0, awaited, copy_salt, gap, is_unknown: false })
}

/// Whether a consumer that started from a snapshot may have finished its copy only after the moment. The manifest then no longer
/// shows the copy.
fn may_lack_copy(consumer: &Consumer, has_unknown_position: bool, scope: Scope) -> bool {
    let began_later = consumer.created_ms > scope.time_ms;
    // An older consumer without a checkpoint may simply have had nothing to read.
    let began_recently = consumer.created_ms > scope.horizon_ms();
    consumer.start == ConsumerStart::Snapshot && (began_later || (has_unknown_position && began_recently))
}
