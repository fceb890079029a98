//! openraft's type parameters, and the encoding of log entries. Other files use only concrete types.
//!
//! Byte 0 of a stored entry: 0x00 is Raft's blank entry, 0xfe a membership ([`Members`]; 0xff in version 0.1). Any
//! other value is the first byte of a proposal, which is stored unchanged.

use std::{collections::BTreeSet, fmt, io};

use bytes::Bytes;
use openraft::{
    ChangeMembers, EmptyNode, EntryPayload, Membership, OptionalSend, RaftTypeConfig,
    impls::OneshotResponder, vote::leader_id_std,
};
use serde::{Deserialize, Serialize};
use watertable_core::model::{format, format1, id::Position};

/// The types of all our groups.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct TypeConfig;

impl RaftTypeConfig for TypeConfig {
    type AsyncRuntime = super::runtime::Runtime;
    type Batch<T>
        = openraft::impls::InlineBatch<T>
    where
        T: OptionalSend + 'static;
    type D = Proposal;
    type Entry = openraft::Entry<leader_id_std::CommittedLeaderId<u64>, Self::Payload>;
    type ErrorSource = openraft::impls::BoxedErrorSource;
    type LeaderId = leader_id_std::LeaderId<u64, u64>;
    type Membership = Membership<u64, EmptyNode>;
    type MembershipEdit = ChangeMembers<u64, EmptyNode>;
    type Node = EmptyNode;
    type NodeId = u64;
    type Payload = EntryPayload<Proposal, Self::Membership>;
    type R = Bytes;
    type Responder<T>
        = OneshotResponder<Self, T>
    where
        T: OptionalSend + 'static;
    type Term = u64;
    type Vote = openraft::Vote<Self::LeaderId>;
}

pub(super) type LogId = openraft::type_config::alias::LogIdOf<TypeConfig>;
pub(super) type Entry = openraft::type_config::alias::EntryOf<TypeConfig>;
pub(super) type Vote = openraft::type_config::alias::VoteOf<TypeConfig>;
pub(super) type StoredMembership = openraft::type_config::alias::StoredMembershipOf<TypeConfig>;
pub(super) type SnapshotMeta = openraft::type_config::alias::SnapshotMetaOf<TypeConfig>;

/// A proposal: an entry encoded by the group's state machine. Its first byte is not 0x00, 0xfe or 0xff.
#[derive(Clone, PartialEq, Eq)]
pub struct Proposal(pub Bytes);

impl fmt::Debug for Proposal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Proposal({} bytes)", self.0.len())
    }
}

impl fmt::Display for Proposal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Debug::fmt(self, f)
    }
}

const BLANK: u8 = 0x00;
const MEMBERSHIP: u8 = 0xfe;
/// Memberships of version 0.1.
const OLD_MEMBERSHIP: u8 = 0xff;

/// A membership as stored.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Members {
    /// The sets of voters: two during a change of voters, otherwise one.
    pub(super) configs: Vec<BTreeSet<u64>>,
    /// Voters and learners.
    pub(super) nodes: BTreeSet<u64>,
}

/// A membership, after the position of the entry that set it. A tuple, because that is how it is stored.
pub type LoggedMembers = (Option<Position>, Members);

impl Members {
    /// These voters, and no learners.
    pub(super) fn of_voters(voters: &[watertable_core::model::id::NodeId]) -> Self {
        let nodes: BTreeSet<u64> = voters.iter().map(|node| node.0).collect();
        Self { configs: vec![nodes.clone()], nodes }
    }

    pub(super) fn of(membership: &Membership<u64, EmptyNode>) -> Self {
        let configs = membership.get_joint_config().clone();
        Self { configs, nodes: membership.nodes().map(|(node, _)| *node).collect() }
    }

    pub(super) fn membership(&self) -> Membership<u64, EmptyNode> {
        let nodes: std::collections::BTreeMap<u64, EmptyNode> =
            self.nodes.iter().map(|node| (*node, EmptyNode {})).collect();
        Membership::new(self.configs.clone(), nodes)
            .expect("a stored membership was valid when it was proposed")
    }
}

pub(super) fn stored_membership(logged: &LoggedMembers) -> StoredMembership {
    let (since, members) = logged;
    if members.configs.is_empty() {
        return StoredMembership::default();
    }
    StoredMembership::new(since.map(log_id), members.membership())
}

pub(super) fn log_id(position: Position) -> LogId {
    LogId::new(leader_id_std::CommittedLeaderId::new(position.term), position.index)
}

pub(super) fn position(log_id: &LogId) -> Position {
    Position::new(log_id.committed_leader_id().term, log_id.index)
}

/// The size of what an entry proposes.
pub(super) fn payload_bytes(entry: &Entry) -> usize {
    match &entry.payload {
        EntryPayload::Normal(Proposal(bytes)) => bytes.len(),
        EntryPayload::Blank | EntryPayload::Membership(_) => 0,
    }
}

/// Encodes an entry for storage.
pub(super) fn encode_entry(payload: &EntryPayload<Proposal, Membership<u64, EmptyNode>>) -> Bytes {
    match payload {
        EntryPayload::Blank => Bytes::from_static(&[BLANK]),
        EntryPayload::Normal(Proposal(bytes)) => bytes.clone(),
        EntryPayload::Membership(membership) => {
            let mut bytes = vec![MEMBERSHIP];
            bytes.extend(format::encode(&Members::of(membership)));
            bytes.into()
        }
    }
}

/// Decodes a stored entry.
pub(super) fn decode_entry(at: Position, bytes: Bytes) -> io::Result<Entry> {
    let payload = match bytes.first() {
        Some(&BLANK) => EntryPayload::Blank,
        Some(&MEMBERSHIP) => EntryPayload::Membership(format::decode::<Members>(&bytes[1..])?.membership()),
        Some(&OLD_MEMBERSHIP) => {
            EntryPayload::Membership(format1::members::<Members>(&bytes[1..])?.membership())
        }
        Some(_) => EntryPayload::Normal(Proposal(bytes)),
        None => return Err(io::Error::new(io::ErrorKind::InvalidData, format!("entry {at} is empty"))),
    };
    Ok(Entry { log_id: log_id(at), payload })
}

/// A vote as stored: term, node, committed.
pub(super) fn encode_vote(vote: &Vote) -> Bytes {
    let parts = (vote.leader_id.term, vote.leader_id.voted_for, vote.committed);
    postcard::to_vec(&parts).expect("numbers serialize").into()
}

pub(super) fn decode_vote(bytes: &[u8]) -> io::Result<Vote> {
    let (term, node, committed): (u64, u64, bool) =
        postcard::from_bytes(bytes).map_err(|error| io::Error::new(io::ErrorKind::InvalidData, error))?;
    Ok(vote(term, node, committed))
}

pub(super) fn vote(term: u64, node: u64, committed: bool) -> Vote {
    if committed { Vote::new_committed(term, node) } else { Vote::new(term, node) }
}
