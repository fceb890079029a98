//! Consensus: the only module that uses `openraft`.
//!
//! A [`Group`] is this node's member of one Raft group. It keeps log entries in the node's shared log ([`LogStore`]),
//! applies them to the item store or the catalog ([`Machine`]), and exchanges messages with the other members over
//! `rpc` ([`Network`]).
//!
//! How openraft is used, and why:
//! - *Leader ids are terms only* (`leader_id_std`), so a log id is a [`Position`](watertable_core::model::id::Position), and an
//!   entry's term identifies the leader that evaluated it.
//! - *Proposals are fenced*: [`Group::propose`] names the term in which the entry was evaluated. If the leader has
//!   changed since, openraft refuses the entry before appending it. A refusal means *it did not happen*; every later
//!   failure means *unknown*.
//! - *Entries are applied only once they are durable on this node.* openraft may apply an entry that only a quorum of
//!   others has made durable. The item store would then be ahead of this node's log, and a crash could lose the stream
//!   record of a change that the items show.
//! - *The floor trick.* openraft never snapshots a partition by itself. A snapshot is presented as being at the floor
//!   of the log (the last position trimmed), though its items are newer. After installing it, a replica receives
//!   everything above the floor by ordinary replication and skips what its items already contain. So it ends with exact
//!   items *and* the whole retained stream. The replica that needs a snapshot pulls it, chunk by chunk (`snapshot`).
//! - *Quiet groups.* A group without work stops its ticks on all replicas ([`Group::sleep`]) and costs nothing. A call
//!   wakes it, and so does the death of the node that leads it (`sleep`).
//! - *A commit gets a message of its own* only if someone reads from the follower, and no entry follows soon (`commits`). Such a
//!   message is not answered.
//! - *Leases.* A leader serves a strong read at once if a quorum has acknowledged it within the lease; otherwise it
//!   first confirms its leadership by a round of heartbeats. Followers refuse votes within the lease, so no other
//!   leader can exist during it. This relies on clocks running at the same rate, not on their showing the same time.
//!   Acknowledgements are counted here, not by openraft (`lease`).
//! - *Groups share their wake-ups*: they tick at the same moments (`runtime`), and appends wait for those of other groups
//!   that are ready to run.
//!
//! Deliberately absent: evaluation, streams, placement, and snapshots built by openraft.

mod calls;
mod commits;
mod group;
mod leadership;
mod lease;
mod log_store;
mod machine;
mod network;
mod protocol;
mod runtime;
mod sleep;
mod snapshot;
mod status;
mod type_config;
mod watch;

pub use calls::KnownCalls;
pub use group::{Group, Options, ProposeError, Proposed, Start};
pub use leadership::Leadership;
pub use log_store::{LogReader, LogStore};
pub use machine::{CatalogMachine, Machine, PartitionMachine, Published, are_items_ahead, state_in};
pub use network::{Network, Networks};
pub use snapshot::{Receive, Received, Sending, Spool, send};
pub use status::{Role, Status};
pub use type_config::{Outcome, Proposal, TypeConfig, decode_entry, encode_entry};
