//! Runs openraft's own test suite for log stores on our log. The state machine is a minimal one, because the suite
//! applies entries that were never logged, which ours refuses.

use std::io;

use futures::{Stream, TryStreamExt};
use openraft::{
    OptionalSend, RaftSnapshotBuilder, StorageError,
    entry::RaftPayload,
    storage::{EntryResponder, RaftStateMachine},
    testing::log::{StoreBuilder, Suite},
    type_config::alias::SnapshotOf,
};
use tempfile::TempDir;
use watertable_core::model::id::Position;
use watertable_log::{MemoryFiles, Options, StdFiles, Writing};

use super::*;
use crate::type_config::{SnapshotMeta, StoredMembership};

#[derive(Clone, Default)]
struct MinimalMachine {
    applied: Option<LogId>,
    membership: StoredMembership,
    snapshot: Option<SnapshotMeta>,
}

impl MinimalMachine {
    fn meta(&self) -> SnapshotMeta {
        SnapshotMeta { last_log_id: self.applied, last_membership: self.membership.clone() }
    }
}

impl RaftSnapshotBuilder<TypeConfig> for MinimalMachine {
    type SnapshotData = ();

    async fn build_snapshot(&mut self) -> Result<SnapshotOf<TypeConfig, ()>, io::Error> {
        Ok(SnapshotOf::<TypeConfig, ()> { meta: self.meta(), snapshot: () })
    }
}

impl RaftStateMachine<TypeConfig> for MinimalMachine {
    type SnapshotBuilder = Self;
    type SnapshotData = ();

    async fn applied_state(&mut self) -> Result<(Option<LogId>, StoredMembership), io::Error> {
        Ok((self.applied, self.membership.clone()))
    }

    async fn apply<S>(&mut self, mut entries: S) -> Result<(), io::Error>
    where
        S: Stream<Item = Result<EntryResponder<TypeConfig>, io::Error>> + Unpin + OptionalSend,
    {
        while let Some((entry, responder)) = entries.try_next().await? {
            self.applied = Some(entry.log_id);
            if let Some(membership) = entry.payload.get_membership() {
                self.membership = StoredMembership::new(self.applied, membership);
            }
            if let Some(responder) = responder {
                responder.send(bytes::Bytes::new());
            }
        }
        Ok(())
    }

    async fn get_snapshot_builder(&mut self) -> Self::SnapshotBuilder {
        self.snapshot = Some(self.meta());
        self.clone()
    }

    async fn install_snapshot(&mut self, meta: &SnapshotMeta, (): ()) -> Result<(), io::Error> {
        (self.applied, self.membership) = (meta.last_log_id, meta.last_membership.clone());
        self.snapshot = Some(meta.clone());
        Ok(())
    }

    async fn get_current_snapshot(&mut self) -> Result<Option<SnapshotOf<TypeConfig, ()>>, io::Error> {
        let meta = self.snapshot.clone();
        Ok(meta.map(|meta| SnapshotOf::<TypeConfig, ()> { meta, snapshot: () }))
    }
}

/// The suite starts logs at any index, but our log starts at 0 or after a floor. So this wrapper sets a floor where
/// necessary and hides it from the suite, which expects none. In those cases the wrapper passes the suite, not the
/// store alone.
struct FlooredStore(LogStore);

impl RaftLogStorage<TypeConfig> for FlooredStore {
    type LogReader = LogReader;

    async fn get_log_state(&mut self) -> Result<LogState<TypeConfig>, io::Error> {
        let mut state = self.0.get_log_state().await?;
        let is_synthetic = |at: &LogId| {
            at.committed_leader_id().term == 0
                && self
                    .0
                    .reader
                    .log
                    .state(self.0.reader.group)
                    .is_some_and(|state| state.first_index > at.index)
                && at.index > 0
                && state.last_log_id != Some(*at)
        };
        if state.last_purged_log_id.as_ref().is_some_and(is_synthetic) {
            state.last_purged_log_id = None;
        }
        Ok(state)
    }

    async fn get_log_reader(&mut self) -> Self::LogReader {
        self.0.get_log_reader().await
    }

    async fn save_vote(&mut self, vote: &Vote) -> Result<(), io::Error> {
        self.0.save_vote(vote).await
    }

    async fn append<I>(&mut self, entries: I, callback: IOFlushed<TypeConfig>) -> Result<(), io::Error>
    where
        I: IntoIterator<Item = Entry> + OptionalSend,
        I::IntoIter: OptionalSend,
    {
        let entries: Vec<Entry> = entries.into_iter().collect();
        let first = entries.first().map_or(0, |entry| entry.log_id.index);
        let state = self.0.reader.log.state(self.0.reader.group);
        if first > 0 && state.and_then(|state| state.last).is_none() {
            self.0.purge(log_id(Position::new(0, first - 1))).await?;
        }
        self.0.append(entries, callback).await
    }

    async fn truncate_after(&mut self, last: Option<LogId>) -> Result<(), io::Error> {
        self.0.truncate_after(last).await
    }

    async fn purge(&mut self, upto: LogId) -> Result<(), io::Error> {
        self.0.purge(upto).await
    }
}

struct Builder;

impl StoreBuilder<TypeConfig, FlooredStore, MinimalMachine, TempDir> for Builder {
    async fn build(&self) -> Result<(TempDir, FlooredStore, MinimalMachine), StorageError<TypeConfig>> {
        let directory = tempfile::tempdir().expect("a directory");
        let options = Options { segment_bytes: 1 << 20, ..Options::default() };
        let log = Log::open(std::sync::Arc::new(StdFiles), directory.path(), options).expect("a log");
        let log_store = LogStore::new(log, GroupId(1));
        Ok((directory, FlooredStore(log_store), MinimalMachine::default()))
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn openrafts_suite_passes() {
    Suite::test_all(Builder).await.expect("the suite passes");
}

#[tokio::test]
async fn a_log_has_not_begun_if_its_sync_failed() {
    let files = MemoryFiles::new();
    let options = Options { segment_bytes: 1 << 20, writing: Writing::Inline, ..Options::default() };
    let log = Log::open(Arc::new(files.clone()), "/log", options).expect("a log");
    let begin = async |group, at| LogStore::new(log.clone(), GroupId(group)).begin_after(at).await;
    let at = Position::new(1, 7);
    begin(1, at).await.expect("it begins");
    begin(1, Position::new(1, 9)).await.expect("it has begun");
    assert_eq!(log.state(GroupId(1)).and_then(|state| state.floor), Some(at));

    files.fail_sync(files.syncs());
    assert!(begin(2, at).await.is_err());
    assert!(begin(2, at).await.is_err(), "a retry fails, too");
}

#[tokio::test]
async fn skipping_to_a_committed_entry_keeps_the_later_entries_unless_they_conflict() {
    let last_after_skip = async |committed: Position| {
        let options = Options { segment_bytes: 1 << 20, writing: Writing::Inline, ..Options::default() };
        let log = Log::open(Arc::new(MemoryFiles::new()), "/log", options).expect("a log");
        let store = LogStore::new(log.clone(), GroupId(1));
        let entry = |index| (Position::new(1, index), encode_entry(&EntryPayload::Blank));
        let append = |log: &Log, done| log.append(GroupId(1), (0..=5).map(entry).collect(), done);
        store.submit_and_wait(append).await.expect("they are stored");
        store.skip_to_committed(committed).await.expect("it is trimmed");
        assert_eq!(log.state(GroupId(1)).and_then(|state| state.floor), Some(committed));
        store.last_index()
    };
    assert_eq!(last_after_skip(Position::new(1, 3)).await, 5);
    assert_eq!(last_after_skip(Position::new(2, 3)).await, 3);
    assert_eq!(last_after_skip(Position::new(2, 9)).await, 9);
}
