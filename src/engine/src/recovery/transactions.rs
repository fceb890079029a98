//! Finds the transactions across partitions of which a recovered node has only some steps.
//!
//! | The home | Another partition | After recovery |
//! |---|---|---|
//! | has committed | is locked | Completed, as after any crash |
//! | has committed | has no trace | Partial: what was to be written there is lost |
//! | has no decision | has finished | Partial: the home's changes are lost. Recovery logs the decision, for those that are locked |
//! | has no decision | is locked, and none has finished | Aborted, as after any crash |
//!
//! The logs are read twice: first for transactions that lack a step, then for what those have written.

use std::{
    collections::{BTreeMap, BTreeSet},
    io,
};

use bytes::Bytes;
use watertable_core::{
    catalog::Catalog,
    model::{
        Item, TableName,
        id::{GroupId, TransactionId},
    },
    partition::{
        DECISION_RETENTION_MS, Decision, Lock, SideEffects, Space, TransactionAttempt, decided_about_ms,
        entry::{Body, Entry},
        item_key, read_lock, table_and_hash,
    },
};

use super::replica::{OfflineReplica, owner};

/// How many transactions that lack a step are examined. It bounds the memory.
const SUSPECTS_MAX: usize = 100_000;

/// What becomes of the transactions that were under way where this node's partitions end.
#[derive(Clone, Debug, Default)]
pub struct Transactions {
    /// How many are completed, when the node starts.
    pub completed: usize,
    /// Those that stay partial, oldest first.
    pub partial: Vec<PartialTransaction>,
    /// Up to this time, ms since 1970, there may be more partial ones: the logs are incomplete, or there are too many.
    pub unlisted_until_ms: Option<u64>,
}

/// A committed transaction of which some changes are lost.
#[derive(Clone, Debug)]
pub struct PartialTransaction {
    /// The id that its stream records carry.
    pub id: TransactionId,
    /// When it was committed, ms since 1970. Only roughly, if no log has it any more.
    pub at_ms: u64,
    /// How many items it has changed.
    pub changes: u32,
    /// The items that have its change, as far as the logs show.
    pub kept: Vec<TableKey>,
    /// Items that lack it. Of a partition that has no trace of the transaction, only one item is known.
    pub lost: Vec<TableKey>,
}

/// Identifies an item.
#[derive(Clone, Debug)]
pub struct TableKey {
    /// The item's table.
    pub table: TableName,
    /// The item's key attributes.
    pub key: Item,
}

/// An entry that recovery adds to the log of a transaction's home.
pub(super) struct RecoveredCommit {
    pub now_ms: u64,
    pub side_effects: SideEffects,
}

/// What is known of a transaction that lacks a step. Keys are stored keys.
#[derive(Default)]
struct IncompleteTransaction {
    at_ms: u64,
    /// The number of its changes; known only if it was committed.
    changes: Option<u32>,
    /// The attempt, if its home has not committed it.
    undecided: Option<TransactionAttempt>,
    /// The locked items, and whether the transaction changes them.
    locked: BTreeMap<Bytes, bool>,
    written: Vec<Bytes>,
    lost: BTreeSet<Bytes>,
}

struct Analysis<'a> {
    catalog: &'a Catalog,
    replicas: &'a BTreeMap<GroupId, OfflineReplica>,
    suspects: BTreeMap<TransactionId, IncompleteTransaction>,
    unlisted_until_ms: Option<u64>,
}

/// Examines the replicas; `on_progress` is called twice for each. Also returns the entries that their logs need.
pub(super) fn analyze(
    catalog: &Catalog,
    replicas: &BTreeMap<GroupId, OfflineReplica>,
    on_progress: &dyn Fn(),
) -> io::Result<(Transactions, BTreeMap<GroupId, Vec<RecoveredCommit>>)> {
    let mut analysis = Analysis { catalog, replicas, suspects: BTreeMap::new(), unlisted_until_ms: None };
    let has_none = |it: &&OfflineReplica| {
        it.is_hollow || catalog.tables.get(&it.partition.table).is_none_or(|it| it.index_of.is_some())
    };
    let of_tables = || replicas.values().inspect(|_| on_progress()).filter(|replica| !has_none(replica));
    // Every partition has all steps of what is older than the end of the shortest.
    let oldest_ms = replicas.values().filter(|replica| !has_none(replica)).map(|it| it.now_ms).min();
    let oldest_ms = oldest_ms.unwrap_or(0);
    let since_ms = oldest_ms.saturating_sub(DECISION_RETENTION_MS);
    for replica in of_tables() {
        analysis.find_suspects(replica, oldest_ms, since_ms)?;
    }
    for replica in of_tables() {
        if !analysis.suspects.is_empty() {
            replica.for_each_entry_since(since_ms, |entry| analysis.collect_changes(entry))?;
        }
    }
    analysis.finish()
}

impl<'a> Analysis<'a> {
    /// The replica that has an item, if its table exists and this node has its partition.
    fn replica_of(&self, key: &[u8]) -> Option<&'a OfflineReplica> {
        let (table, hash) = table_and_hash(key)?;
        let table = self.catalog.tables.get(&table).filter(|table| table.deleted_ms.is_none())?;
        owner(self.catalog, self.replicas, self.catalog.partition_of(table, hash)?)
    }

    /// `None`: there are too many.
    fn suspect(&mut self, id: TransactionId, at_ms: u64) -> Option<&mut IncompleteTransaction> {
        if self.suspects.len() >= SUSPECTS_MAX && !self.suspects.contains_key(&id) {
            self.unlisted_until_ms = self.unlisted_until_ms.max(Some(at_ms));
            return None;
        }
        Some(
            self.suspects
                .entry(id)
                .or_insert_with(|| IncompleteTransaction { at_ms, ..IncompleteTransaction::default() }),
        )
    }

    fn find_suspects(&mut self, replica: &OfflineReplica, oldest_ms: u64, since_ms: u64) -> io::Result<()> {
        replica.for_each_in(Space::Locks, |key, stored| {
            let (key, lock) = read_lock(key, stored).map_err(io::Error::other)?;
            let is_committed = match self.replica_of(&lock.attempt.home) {
                Some(home) => home.traces().has_committed(&lock).map_err(io::Error::other)?,
                None => false,
            };
            if let Some(suspect) = self.suspect(lock.attempt.id, lock.since_ms) {
                suspect.locked.insert(key, lock.changes_item());
                suspect.undecided = (!is_committed).then_some(lock.attempt);
            }
            Ok(())
        })?;
        let mut has_taken_part = false;
        replica.for_each_in(Space::Decisions, |key, stored| {
            let decision = Decision::read(stored).map_err(io::Error::other)?;
            has_taken_part |= decision == Decision::Finished;
            self.on_decision(&decision, decided_about_ms(key).unwrap_or(replica.now_ms))
        })?;
        // Only the log shows what a partition has finished.
        let truncated_until_ms = replica
            .truncated_until_ms()?
            .filter(|truncated_until_ms| has_taken_part && *truncated_until_ms > oldest_ms);
        self.unlisted_until_ms = self.unlisted_until_ms.max(truncated_until_ms);
        let mut locks = BTreeMap::new();
        replica.for_each_entry_since(since_ms, |entry| self.on_entry(replica, entry, &mut locks))
    }

    /// `locks`: those of the replica before the entry, by the keys under which they are stored.
    fn on_entry(
        &mut self,
        replica: &OfflineReplica,
        entry: Entry,
        locks: &mut BTreeMap<Bytes, Lock>,
    ) -> io::Result<()> {
        let SideEffects { writes, parts, .. } = entry.side_effects;
        for (key, value) in writes {
            match value {
                Some(stored) if replica.has_key(Space::Decisions, &key) => {
                    self.on_decision(&Decision::read(&stored).map_err(io::Error::other)?, entry.now_ms)?;
                }
                Some(stored) if replica.has_key(Space::Locks, &key) => {
                    let (_, lock) = read_lock(&key, &stored).map_err(io::Error::other)?;
                    locks.insert(key, lock);
                }
                Some(_) => {}
                None => {
                    let is_finished =
                        |lock: &Lock| parts.iter().any(|part| part.transaction == lock.attempt.id);
                    locks.remove(&key).filter(is_finished).map_or(Ok(()), |lock| self.on_finish(lock))?;
                }
            }
        }
        Ok(())
    }

    /// A home has decided: the other partitions must have prepared.
    fn on_decision(&mut self, decision: &Decision, at_ms: u64) -> io::Result<()> {
        let Decision::Committed { by, changes, others, .. } = decision else { return Ok(()) };
        for key in others {
            let Some(other) = self.replica_of(key).map(OfflineReplica::traces) else { continue };
            if !other.is_beyond(at_ms)
                && !other.has_prepared(key, *by).map_err(io::Error::other)?
                && let Some(suspect) = self.suspect(*by, at_ms)
            {
                suspect.changes = Some(*changes);
                suspect.lost.insert(key.clone());
            }
        }
        Ok(())
    }

    /// A partition has done its part: the home must have committed.
    fn on_finish(&mut self, lock: Lock) -> io::Result<()> {
        let Some(home) = self.replica_of(&lock.attempt.home).map(OfflineReplica::traces) else {
            return Ok(());
        };
        if !home.is_beyond(lock.since_ms)
            && !home.has_committed(&lock).map_err(io::Error::other)?
            && let Some(suspect) = self.suspect(lock.attempt.id, lock.since_ms)
        {
            suspect.undecided = Some(lock.attempt);
        }
        Ok(())
    }

    fn collect_changes(&mut self, entry: Entry) -> io::Result<()> {
        let Body::Changes(changes) = entry.body else { return Ok(()) };
        for part in &entry.side_effects.parts {
            let Some(suspect) = self.suspects.get_mut(&part.transaction) else { continue };
            (suspect.changes, suspect.at_ms) = (Some(part.total), entry.now_ms);
            for change in changes.clone().skip(part.first as usize).take(part.count as usize) {
                suspect.written.push(Bytes::copy_from_slice(&change.map_err(io::Error::other)?.key));
            }
        }
        Ok(())
    }

    fn finish(mut self) -> io::Result<(Transactions, BTreeMap<GroupId, Vec<RecoveredCommit>>)> {
        let mut summary =
            Transactions { unlisted_until_ms: self.unlisted_until_ms, ..Transactions::default() };
        let mut commits: BTreeMap<GroupId, Vec<RecoveredCommit>> = BTreeMap::new();
        // One time for all, so that it never falls along a log.
        let now_ms = self.replicas.values().map(|replica| replica.now_ms).max().unwrap_or(0);
        for (id, suspect) in std::mem::take(&mut self.suspects) {
            let IncompleteTransaction { at_ms, changes, undecided, locked, mut written, mut lost } = suspect;
            let waiting = locked.iter().filter(|(_, changes)| **changes).map(|(key, _)| key.clone());
            if undecided.is_none() && lost.is_empty() {
                summary.completed += 1;
                continue;
            }
            let Some(changes) = changes else { continue }; // it is aborted
            match undecided.map(|attempt| (self.replica_of(&attempt.home), attempt)) {
                None => written.extend(waiting),
                Some((Some(home), attempt)) => {
                    written.extend(waiting);
                    if !locked.is_empty() {
                        let effects =
                            home.traces().commit(&attempt, changes, locked.keys().cloned().collect(), now_ms);
                        let commit =
                            RecoveredCommit { now_ms, side_effects: effects.map_err(io::Error::other)? };
                        commits.entry(home.partition.group).or_default().push(commit);
                    }
                    lost.insert(attempt.home);
                }
                Some((None, attempt)) => lost.extend(waiting.chain([attempt.home])),
            }
            if written.len() < changes as usize {
                let (written, lost) = (self.decode_keys(&written), self.decode_keys(&lost));
                summary.partial.push(PartialTransaction { id, at_ms, changes, kept: written, lost });
            } else if !locked.is_empty() {
                summary.completed += 1; // the steps that it lacks only checked conditions
            }
        }
        summary.partial.sort_by_key(|partial| partial.at_ms);
        Ok((summary, commits))
    }

    /// Decodes stored keys. Skips the items of deleted tables, and the keys that represent readers.
    fn decode_keys<'k>(&self, keys: impl IntoIterator<Item = &'k Bytes>) -> Vec<TableKey> {
        let decode = |key: &Bytes| {
            let table = self.catalog.tables.get(&table_and_hash(key)?.0)?;
            let key = table.key_schema.decode_key(item_key(key)).ok()?;
            table.deleted_ms.is_none().then(|| TableKey { table: table.name.clone(), key })
        };
        keys.into_iter().filter_map(decode).collect()
    }
}
