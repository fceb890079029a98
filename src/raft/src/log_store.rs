//! openraft's log storage, on top of the node's log.

use std::{
    io,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
};

use openraft::{
    EntryPayload, LogState, OptionalSend,
    storage::{IOFlushed, RaftLogStorage},
};
use tokio::{
    sync::{oneshot, watch},
    time::Instant,
};
use watertable_core::model::id::{GroupId, NodeId, Position};
use watertable_log::{Lane, Log};
use watertable_net::threads::after_ready_tasks;
use watertable_storage::aside;

use super::backoff::Backoff;
use super::log_reader::LogReader;
use super::type_config::{
    Entry, LogId, Members, Proposal, TypeConfig, Vote, decode_vote, encode_entry, encode_vote, log_id,
    position, vote,
};

/// Saves the votes again that were lost with the end of the log. No group may have started yet. Errors: the disk is full.
pub async fn restore_lost_votes(log: &Log) -> io::Result<()> {
    for (group, lost) in log.lost_votes() {
        let Some(lost) = lost else { continue };
        let saved = log.state(group).and_then(|state| state.vote);
        if saved.map(|saved| decode_vote(&saved)).transpose()? < Some(decode_vote(&lost)?) {
            let log_store = LogStore::new(log.clone(), group);
            log_store.submit_and_wait(|log, done| log.save_vote(group, lost, done)).await?;
        }
    }
    Ok(())
}

/// One group's part of the log.
pub struct LogStore {
    reader: LogReader,
    /// Index of the last durable entry.
    durable: watch::Sender<Option<u64>>,
    pub(super) backoff: Backoff,
}

impl LogStore {
    /// Opens the part of `group`.
    pub fn new(log: Log, group: GroupId) -> Self {
        let last = log.state(group).and_then(|state| state.last).map(|last| last.index);
        let submitted_end = Arc::new(AtomicU64::new(last.map_or(0, |last| last + 1)));
        Self {
            reader: LogReader { log, group, submitted_end },
            durable: watch::Sender::new(last),
            backoff: Backoff::default(),
        }
    }

    /// Watches the index of the last durable entry.
    pub(super) fn durable(&self) -> watch::Receiver<Option<u64>> {
        self.durable.subscribe()
    }

    pub(super) fn reader(&self) -> LogReader {
        self.reader.clone()
    }

    /// See [`Log::lost_end`].
    pub fn lost_end(&self) -> Option<Position> {
        self.reader.log.lost_end(self.reader.group)
    }

    /// Whether the log holds nothing of the group, except perhaps a vote.
    pub fn is_empty(&self) -> bool {
        let state = self.reader.log.state(self.reader.group);
        state.is_none_or(|state| state.last.is_none() && state.floor.is_none())
    }

    /// Whether this node has voted in the group, in this run or an earlier one.
    pub fn has_voted(&self) -> bool {
        self.reader.log.state(self.reader.group).is_some_and(|state| state.vote.is_some())
    }

    /// Writes the first entry of a new group, its membership, and returns once it is durable. Every initial member
    /// writes the same entry, even if it has voted since, so no leader can have a different one. Errors: the disk is
    /// full; nothing was written.
    pub async fn bootstrap(&self, voters: &[NodeId]) -> io::Result<()> {
        assert!(self.is_empty(), "only a group without entries can be bootstrapped");
        let members = Members::of_voters(voters);
        let entry = encode_entry(&EntryPayload::Membership(members.membership()));
        let (group, first) = (self.reader.group, vec![(Position::new(0, 0), entry)]);
        self.submit_and_wait(|log, done| log.append(group, first, done)).await?;
        self.durable.send_replace(Some(0));
        self.reader.submitted_end.store(1, Ordering::Release);
        Ok(())
    }

    /// Makes the log know the group, without an entry, and returns once that is durable.
    pub async fn create(&self) -> io::Result<()> {
        self.submit_and_wait(|log, done| log.set_lane(self.reader.group, Lane::Stream, done)).await
    }

    /// Begins an empty log after `at`, and returns once that is durable. A log that has begun stays as it is.
    pub async fn begin_after(&self, at: Position) -> io::Result<()> {
        if !self.is_empty() {
            // The log's state includes what an earlier call submitted, even if that call failed.
            self.submit_and_wait(Log::sync).await?;
        }
        // Asked again: a full disk resets the state to what is durable.
        if self.is_empty() {
            self.submit_and_wait(|log, done| log.trim(self.reader.group, at, done)).await?;
        }
        Ok(())
    }

    /// Makes this node the only voter of a group, in a new term, and appends the `proposals` for that term. For use when
    /// the other members are lost for good: entries that only they had are lost, and every entry in this log counts as
    /// committed.
    pub async fn force_single_voter(
        &self,
        node: NodeId,
        proposals: impl FnOnce(u64) -> Vec<Proposal>,
    ) -> io::Result<()> {
        let group = self.reader.group;
        let state = self.reader.log.state(group);
        let state = state.ok_or_else(|| io::Error::other(format!("there is no log of group {group}")))?;
        let voted = state.vote.map(|bytes| decode_vote(&bytes)).transpose()?;
        let last = state.last.max(state.floor);
        let term = voted.map_or(0, |vote| vote.leader_id.term).max(last.map_or(0, |last| last.term)) + 1;
        // The log then looks as if this node had been elected in that term.
        let elected = encode_vote(&vote(term, node.0, true));
        self.submit_and_wait(|log, done| log.save_vote(group, elected, done)).await?;
        let members = Members::of_voters(&[node]);
        let payloads = std::iter::once(EntryPayload::Membership(members.membership()))
            .chain(proposals(term).into_iter().map(EntryPayload::Normal));
        let indexes = last.map_or(0, |last| last.index + 1)..;
        let entries = indexes.zip(payloads);
        let entries =
            entries.map(|(index, payload)| (Position::new(term, index), encode_entry(&payload))).collect();
        self.submit_and_wait(|log, done| log.append(group, entries, done)).await
    }

    /// The index after which the log continues; 0 if it is empty.
    pub fn last_index(&self) -> u64 {
        let state = self.reader.log.state(self.reader.group);
        state.and_then(|state| state.last.max(state.floor)).map_or(0, |last| last.index)
    }

    /// Drops all entries, so that the log continues after `at`.
    pub async fn restart_at(&self, at: Position) -> io::Result<()> {
        let group = self.reader.group;
        let floor = self.reader.log.state(group).and_then(|state| state.floor);
        self.submit_and_wait(|log, done| log.truncate(group, floor, done)).await?;
        self.submit_and_wait(|log, done| log.trim(group, at, done)).await
    }

    /// Trims the log up to a committed entry above its floor, which this log may lack. The group must not be running.
    ///
    /// Later entries stay, because a majority may rely on them. They go only if this log has another entry at that index: they
    /// can then never be committed.
    pub async fn skip_to_committed(&self, committed: Position) -> io::Result<()> {
        let LogReader { log, group, .. } = &self.reader;
        let term_of = |index| log.term_of(*group, index).map_err(io::Error::other);
        if term_of(committed.index)?.is_some_and(|term| term != committed.term) {
            let before = committed.index - 1;
            let kept = term_of(before)?.map(|term| Position::new(term, before));
            self.submit_and_wait(|log, done| log.truncate(*group, kept, done)).await?;
        }
        self.submit_and_wait(|log, done| log.trim(*group, committed, done)).await
    }

    /// Submits work to the log, which blocks while its queue is full.
    fn submit<'a, T>(&'a self, work: impl FnOnce(&'a Log) -> T) -> T {
        let log = &self.reader.log;
        if log.is_busy() { aside(|| work(log)) } else { work(log) }
    }

    async fn submit_and_wait(&self, submit: impl FnOnce(&Log, watertable_log::Done)) -> io::Result<()> {
        let (sender, done) = oneshot::channel();
        let on_done = Box::new(move |result| {
            let _ = sender.send(result); // the group may be shutting down
        });
        self.submit(|log| submit(log, on_done));
        done.await.map_err(|_| io::Error::other("the log was closed"))?.map_err(io::Error::other)
    }
}

impl RaftLogStorage<TypeConfig> for LogStore {
    type LogReader = LogReader;

    async fn get_log_state(&mut self) -> Result<LogState<TypeConfig>, io::Error> {
        let state = self.reader.log.state(self.reader.group);
        let (floor, last) = state.map_or((None, None), |state| (state.floor, state.last));
        Ok(LogState { last_purged_log_id: floor.map(log_id), last_log_id: last.map(log_id) })
    }

    async fn get_log_reader(&mut self) -> Self::LogReader {
        self.reader.clone()
    }

    async fn save_vote(&mut self, vote: &Vote) -> Result<(), io::Error> {
        let bytes = encode_vote(vote);
        let group = self.reader.group;
        let began = Instant::now();
        self.submit_and_wait(|log, done| log.save_vote(group, bytes, done)).await?;
        self.backoff.record(vote.leader_id.term, began.elapsed());
        Ok(())
    }

    async fn append<I>(&mut self, entries: I, callback: IOFlushed<TypeConfig>) -> Result<(), io::Error>
    where
        I: IntoIterator<Item = Entry> + OptionalSend,
        I::IntoIter: OptionalSend,
    {
        let entries: Vec<_> = entries
            .into_iter()
            .map(|entry| (position(&entry.log_id), encode_entry(&entry.payload)))
            .collect();
        let Some(last) = entries.last().map(|(at, _)| at.index) else {
            callback.io_completed(Ok(()));
            return Ok(());
        };
        let durable = self.durable.clone();
        let done = move |result: Result<(), watertable_log::Error>| {
            if result.is_ok() {
                durable.send_replace(Some(last));
            }
            callback.io_completed(result.map_err(io::Error::other));
        };
        let deferred = self.submit(|log| log.append_deferred(self.reader.group, entries, Box::new(done)));
        // From here on the log has them, or has refused them.
        self.reader.submitted_end.store(last + 1, Ordering::Release);
        after_ready_tasks().await; // groups that are ready to append share the sync
        drop(deferred);
        Ok(())
    }

    async fn truncate_after(&mut self, last: Option<LogId>) -> Result<(), io::Error> {
        let group = self.reader.group;
        let after = last.as_ref().map(position);
        self.reader.submitted_end.fetch_min(after.map_or(0, |after| after.index + 1), Ordering::AcqRel);
        self.submit_and_wait(|log, done| log.truncate(group, after, done)).await?;
        self.durable.send_if_modified(|durable| {
            let shortened = *durable > after.map(|at| at.index);
            if shortened {
                *durable = after.map(|at| at.index);
            }
            shortened
        });
        Ok(())
    }

    async fn purge(&mut self, upto: LogId) -> Result<(), io::Error> {
        let group = self.reader.group;
        let upto = position(&upto);
        self.submit_and_wait(|log, done| log.trim(group, upto, done)).await?;
        self.durable.send_if_modified(|durable| {
            let moved = *durable < Some(upto.index);
            if moved {
                *durable = Some(upto.index);
            }
            moved
        });
        Ok(())
    }
}

#[cfg(test)]
#[path = "log_store_test.rs"]
mod tests;
