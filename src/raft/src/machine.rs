//! The interface of a replicated state machine, and its adapter to openraft.

use std::io;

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
    snapshot::{Snapshot, SnapshotData, SnapshotSender, Spool},
    type_config::{
        LogId, LoggedMembers, Members, Proposal, SnapshotMeta, StoredMembership, TypeConfig, decode_entry,
        log_id, position, stored_membership,
    },
};

/// A batch is committed once its entries exceed this many bytes.
const BATCH_BYTES: usize = 4 * 1024 * 1024;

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
    /// The index of the last entry that is durable on this node. If present, no later entry is applied.
    pub durable: Option<watch::Receiver<Option<u64>>>,
}

impl Adapter {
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

    async fn apply<S>(&mut self, mut entries: S) -> io::Result<()>
    where
        S: Stream<Item = io::Result<EntryResponder<TypeConfig>>> + Unpin + OptionalSend,
    {
        let (mut responses, mut batch_bytes) = (Vec::new(), 0);
        loop {
            let next = entries.try_next().await?;
            if next.is_none() || batch_bytes > BATCH_BYTES {
                self.machine.commit()?;
                batch_bytes = 0;
                for (responder, response) in responses.drain(..) {
                    ApplyResponder::send(responder, response);
                }
            }
            let Some((entry, responder)) = next else { return Ok(()) };
            let at = position(&entry.log_id);
            if let Some(durable) = &mut self.durable
                && *durable.borrow() < Some(at.index)
            {
                let synced = durable.wait_for(|durable| *durable >= Some(at.index)).await;
                synced.map_err(|_| io::Error::other("the log was closed"))?;
            }
            if let EntryPayload::Normal(Proposal(bytes)) = &entry.payload {
                batch_bytes += uncompressed_len(bytes);
            }
            let response = self.machine.apply(at, Payload::of(entry.payload))?;
            responses.extend(responder.map(|responder| (responder, response)));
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
