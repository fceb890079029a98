//! Consensus: the only module that uses `openraft`.
//!
//! A `Group` is this node's member of one Raft group. It stores entries in the node's shared log (`LogStore`),
//! applies them to a `StateMachine`, and exchanges messages with the other members through `peers`.
//!
//! How openraft is used, and why:
//! - *Leader ids are terms only* (`leader_id_std`), so a log id is a [`Position`](watertable_core::model::id::Position), and an
//!   entry's term identifies the leader that evaluated it.
//! - *Proposals are fenced*: `Group::propose` names the term in which the entry was evaluated. If the leader has
//!   changed since, openraft refuses the entry before appending it. A refusal means *it did not happen*; every later
//!   failure means *unknown*.
//! - *A partition applies an entry only once it is durable on this node.* openraft may apply an entry that only a
//!   quorum of others has made durable. The item store would then be ahead of this node's log, and a crash could lose
//!   the stream record of a change that the items show.
//! - *Snapshots are presented at the floor of the log* (the last position trimmed), although their items are newer.
//!   openraft never snapshots a partition by itself. After installing a snapshot, a replica receives everything above
//!   the floor by ordinary replication, and skips what its items already contain. So it ends up with exact items *and*
//!   the whole retained stream. The replica that needs a snapshot pulls it, chunk by chunk (`snapshot`).
//! - *openraft holds the ids of entries, not their content* (`log_reader`). So neither a replay nor a follower that is behind takes
//!   memory in proportion to the log. Followers get entries as fast as the way to their node carries them (`pacing`).
//! - *Idle groups sleep*: they stop ticking on all replicas and cost nothing. A request wakes a group, and so does the
//!   death of its leader's node (`sleep`).
//! - *Commit notifications* are sent only to followers that serve reads (`commits`).
//! - *The slower follower gets its entries in batches*, while commits do not need it and nobody reads from it (`lazy`).
//! - *A member whose log is level may be far from having applied it.* Until it has, it is not caught up (`backlog`).
//! - *Slow disks make slow elections*, which must not be cut short by the next (`backoff`).
//! - *Of two members that stand at the same moment, one gives way* (`rival`).
//! - *Leases.* A leader serves a strong read at once if a quorum has acknowledged it within the lease; otherwise it
//!   first confirms its leadership by a round of heartbeats. Followers refuse votes within the lease, so no other
//!   leader can exist during it. This relies on clocks running at the same rate, not on their showing the same time.
//!   Acknowledgements are counted here, not by openraft (`lease`).
//! - *A member may have forgotten its log*: its replica was moved away, deleted, and moved back. Raft does not allow for
//!   that, so such a member is *fenced* until its log has reached an entry that was committed after it left. Meanwhile it
//!   stands for no election, and refuses candidates and leaders that lack this entry. None of them could succeed had it
//!   forgotten nothing.
//! - *A member may have lost the end of its log*, if its last write is damaged. The log knows how far it was, and the member is
//!   fenced at that entry. So it votes as it would with the whole log. The leader just sends the entries again.
//! - *A member that cannot read some of its data should not lead* (`damaged`).
//! - *Groups share their wake-ups*: they tick at the same moments (`runtime`), and appends wait for those of other groups
//!   that are ready to run.
//!
//! Deliberately absent: evaluation, streams, placement, and snapshots built by openraft.

#![cfg_attr(not(test), warn(unreachable_pub))]

mod backlog;
mod backoff;
mod calls;
mod channel;
mod commits;
mod damaged;
mod group;
mod lazy;
mod leadership;
mod lease;
mod log_reader;
mod log_store;
mod machine;
mod network;
mod pacing;
mod partition_machine;
mod protocol;
mod rival;
mod runtime;
mod sleep;
mod snapshot;
mod status;
mod throttle;
mod type_config;

pub use calls::SharedCalls;
pub use commits::Missed;
pub use group::{Group, GroupConfig, PendingProposal, ProposeError, Timing};
pub use leadership::Leadership;
pub use log_store::{LogStore, restore_lost_votes};
pub use machine::{Children, LogPoint, Payload, StateMachine};
pub use partition_machine::{
    DigestRequest, OnDigest, PartitionMachine, PartitionState, are_items_ahead, read_flushed_state,
    read_partition_state, read_present_state,
};
pub use snapshot::{Header, SnapshotReceiver, SnapshotSender, Spool, next_snapshot_chunk};
pub use status::{Role, Status};
pub use throttle::Throttle;
pub use type_config::{LoggedMembers, Members, Proposal};
