//! The interface of a replicated state machine, and its adapter to openraft.

use std::{
    collections::VecDeque,
    io,
    ops::Range,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
};

use bytes::Bytes;
use futures::{Stream, TryStreamExt};
use openraft::{
    EntryPayload, OptionalSend, RaftSnapshotBuilder,
    storage::{ApplyResponder, EntryResponder, RaftStateMachine},
};
use tokio::sync::watch;
use watertable_core::model::{
    HashRange,
    id::{GroupId, NodeId, Position},
};
use watertable_core::partition::entry::uncompressed_len;

use super::{
    log_reader::{LogReader, STUBS_MAX},
    snapshot::{Snapshot, SnapshotData, SnapshotSender, Spool},
    type_config::{
        LogId, LoggedMembers, Members, Proposal, SnapshotMeta, StoredMembership, TypeConfig, decode_entry,
        log_id, position, stored_membership,
    },
};

/// A batch is committed once its entries exceed this many bytes. Other groups run between batches.
const BATCH_BYTES: usize = 1024 * 1024;

/// The state that a group replicates: a partition, or the catalog. An error in `apply`, `commit` or `import` stops the
/// group.
pub trait StateMachine: Send + Sync {
    /// The last entry applied.
    fn applied(&self) -> LogPoint;

    /// Applies an entry in memory. Returns the encoded response for its proposer.
    fn apply(&mut self, at: Position, payload: Payload) -> io::Result<Bytes>;

    /// Stores the applied entries, not necessarily durably, and makes them visible to readers.
    fn commit(&mut self) -> io::Result<()>;

    /// Allows the next snapshot to be presented at `floor`, if the machine does not choose the position itself.
    fn set_floor(&mut self, _floor: Position) {}

    /// Where the next snapshot is presented. Once it is taken, the log may be trimmed up to there.
    fn snapshot_point(&self) -> LogPoint;

    /// Makes the state durable up to the snapshot point, if it is not yet. Returns `false` if that failed.
    fn prepare_snapshot(&mut self) -> bool {
        true
    }

    /// Opens a consistent view of the state, to be sent to another replica.
    fn export(&self) -> io::Result<SnapshotSender>;

    /// Replaces the whole state with a snapshot.
    fn import(&mut self, spool: &Spool) -> io::Result<()>;

    /// Gives the items of a sealed partition to its children, whose logs must exist. Does nothing if it has none to give.
    fn hand_over(&mut self, _children: &Children) -> io::Result<()> {
        Ok(())
    }
}

/// The groups that take over from a sealed partition.
pub struct Children {
    /// Each group, with its hashes.
    pub ranges: Vec<(GroupId, HashRange)>,
    /// Their first voters.
    pub voters: Vec<NodeId>,
}

/// A position in a log, and the membership in effect there.
pub struct LogPoint {
    /// `None`: before the first entry.
    pub at: Option<Position>,
    /// The membership.
    pub membership: LoggedMembers,
}

/// The content of a log entry.
pub enum Payload {
    /// The first entry of a leader's term.
    Blank,
    /// A change of the group's members.
    Membership(Members),
    /// A proposal for the state machine.
    Proposal(Bytes),
}

impl Payload {
    /// Decodes an entry as the log stores it.
    pub fn decode(at: Position, bytes: Bytes) -> io::Result<Self> {
        Ok(Self::of(decode_entry(at, bytes)?.payload))
    }

    fn of(payload: <TypeConfig as openraft::RaftTypeConfig>::Payload) -> Self {
        match payload {
            EntryPayload::Blank => Self::Blank,
            EntryPayload::Membership(membership) => Self::Membership(Members::of(&membership)),
            EntryPayload::Normal(Proposal(bytes)) => Self::Proposal(bytes),
        }
    }
}

/// Runs a [`StateMachine`] for openraft.
pub(super) struct Adapter {
    pub machine: Box<dyn StateMachine>,
    pub log: LogReader,
    /// The index of the last entry that is durable on this node. If present, no later entry is applied.
    pub durable: Option<watch::Receiver<Option<u64>>>,
    /// Set once the member has stopped. openraft does not wait for its state machine then, and the replica may be removed next.
    pub has_stopped: Arc<AtomicBool>,
}

/// Those who wait for the results of entries, in the order of their indexes.
type Proposers = VecDeque<(u64, ApplyResponder<TypeConfig>)>;

impl Adapter {
    /// The first part of a range that may be applied. Waits until there is one.
    async fn durable_part(&mut self, range: Range<u64>) -> io::Result<Range<u64>> {
        let Some(durable) = &mut self.durable else { return Ok(range) };
        let synced = durable.wait_for(|durable| *durable >= Some(range.start)).await;
        let last = synced.map_err(|_| io::Error::other("the log was closed"))?.expect("it is past an index");
        Ok(range.start..range.end.min(last + 1))
    }

    /// Applies and commits the first entries of a range. Returns the index after them.
    async fn apply_batch(&mut self, mut range: Range<u64>, proposers: &mut Proposers) -> io::Result<u64> {
        let mut responses = Vec::new();
        let mut batch_bytes = 0;
        while !range.is_empty() && batch_bytes < BATCH_BYTES {
            for entry in self.log.read_patiently(range.clone()).await? {
                let at = position(&entry.log_id);
                assert_eq!(at.index, range.start, "entries are applied in order");
                if let EntryPayload::Normal(Proposal(bytes)) = &entry.payload {
                    batch_bytes += uncompressed_len(bytes);
                }
                let response = self.machine.apply(at, Payload::of(entry.payload))?;
                let proposer = proposers.pop_front_if(|(index, _)| *index == at.index);
                responses.extend(proposer.map(|(_, responder)| (responder, response)));
                range.start += 1;
                // Compressed entries may be far larger than their chunk.
                if batch_bytes >= 4 * BATCH_BYTES {
                    break;
                }
            }
        }
        self.machine.commit()?;
        for (responder, response) in responses {
            responder.send(response);
        }
        Ok(range.start)
    }

    fn snapshot(&self) -> Option<Snapshot> {
        let LogPoint { at, membership } = self.machine.snapshot_point();
        let meta =
            SnapshotMeta { last_log_id: Some(log_id(at?)), last_membership: stored_membership(&membership) };
        Some(Snapshot { meta, snapshot: SnapshotData::MetadataOnly })
    }
}

/// Hands openraft the metadata of a snapshot.
pub(super) struct SnapshotBuilder(Option<Snapshot>);

impl RaftSnapshotBuilder<TypeConfig> for SnapshotBuilder {
    type SnapshotData = SnapshotData;

    async fn build_snapshot(&mut self) -> io::Result<Snapshot> {
        self.0.take().ok_or_else(|| io::Error::other("no snapshot is available yet"))
    }
}

impl RaftStateMachine<TypeConfig> for Adapter {
    type SnapshotData = SnapshotData;
    type SnapshotBuilder = SnapshotBuilder;

    async fn applied_state(&mut self) -> io::Result<(Option<LogId>, StoredMembership)> {
        let LogPoint { at, membership } = self.machine.applied();
        Ok((at.map(log_id), stored_membership(&membership)))
    }

    async fn apply<S>(&mut self, mut stubs: S) -> io::Result<()>
    where
        S: Stream<Item = io::Result<EntryResponder<TypeConfig>>> + Unpin + OptionalSend,
    {
        let mut proposers = Proposers::new();
        let mut named: Option<Range<u64>> = None;
        while let Some((stub, responder)) = stubs.try_next().await? {
            let index = stub.log_id.index;
            named.get_or_insert(index..index).end = index + 1;
            proposers.extend(responder.map(|responder| (index, responder)));
        }
        let Some(mut range) = named else { return Ok(()) };
        if range.end - range.start >= STUBS_MAX as u64 {
            range.start = self.machine.applied().at.map_or(0, |at| at.index + 1);
        }
        loop {
            let durable = self.durable_part(range.clone()).await?;
            if self.has_stopped.load(Ordering::Acquire) {
                return Ok(());
            }
            range.start = self.apply_batch(durable, &mut proposers).await?;
            if range.is_empty() {
                return Ok(());
            }
            tokio::task::yield_now().await;
        }
    }

    async fn get_snapshot_builder(&mut self) -> SnapshotBuilder {
        SnapshotBuilder(if self.machine.prepare_snapshot() { self.snapshot() } else { None })
    }

    async fn install_snapshot(&mut self, meta: &SnapshotMeta, snapshot: SnapshotData) -> io::Result<()> {
        let SnapshotData::Spool(spool) = snapshot else {
            return Err(io::Error::other(
                "the items of this replica are lost: they must come from another one",
            ));
        };
        let (at, expected) = (spool.header.at, meta.last_log_id);
        assert!(at.map(log_id) == expected, "a snapshot at {at:?} is installed as one at {expected:?}");
        self.machine.import(&spool)
    }

    async fn get_current_snapshot(&mut self) -> io::Result<Option<Snapshot>> {
        Ok(self.snapshot())
    }
}
