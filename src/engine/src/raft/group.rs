//! This node's member of a Raft group.

use std::{
    collections::BTreeSet,
    io,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering},
    },
    time::Duration,
};

use bytes::Bytes;
use futures::future::BoxFuture;
use openraft::{
    ChangeMembers, Config, EmptyNode, Raft, ReadPolicy, ServerState, SnapshotPolicy,
    async_runtime::watch::WatchReceiver,
    errors::{ClientWriteError, Fatal, ForwardReason, RaftError},
    impls::OneshotResponder,
    raft::{ClientWriteResult, VoteRequest},
    type_config::alias::SnapshotOf,
    vote::leader_id_std::CommittedLeaderId,
};
use tokio::{sync::oneshot, time::Instant};
use watertable_core::model::id::{GroupId, NodeId, Position};
use watertable_wire::rpc::wire::peer::{self, message::Body};

use super::{
    commits::Reads,
    leadership::Leadership,
    lease::{Answered, Monotonic, Sent},
    log_store::LogStore,
    machine::{Machine, stored},
    network::Networks,
    protocol,
    sleep::Sleep,
    snapshot::{Received, Sending, Spool},
    status::{Role, Status},
    type_config::{Outcome, Proposal, SnapshotMeta, TypeConfig, log_id, position, vote},
};
use crate::peers::{Answer, Peers};

/// Timing of a group.
#[derive(Clone, Copy, Debug)]
pub struct Options {
    /// How often an idle leader sends heartbeats.
    pub heartbeat: Duration,
    /// The shortest time without a leader after which a follower stands for election.
    pub election_min: Duration,
    /// The longest such time. It is also the leader's lease: for this long after a heartbeat, followers refuse to vote.
    pub election_max: Duration,
}

impl Default for Options {
    fn default() -> Self {
        Self {
            heartbeat: Duration::from_millis(100),
            election_min: Duration::from_millis(400),
            election_max: Duration::from_millis(750),
        }
    }
}

/// How long a proposal waits for a quorum to renew the lease.
const LEASE_PATIENCE: Duration = Duration::from_millis(500);
/// How long to wait for a change of members. It may still happen later.
const MEMBERSHIP_PATIENCE: Duration = Duration::from_secs(5);
/// Delay before the error if a proposal found no quorum, so that a caller that retries does not spin.
const LEASE_PAUSE: Duration = Duration::from_millis(20);

/// No node: ids begin at 1.
const NOBODY: u64 = 0;

/// What [`Group::start`] needs.
pub struct Start {
    /// The group.
    pub group: GroupId,
    /// Connections to the other nodes.
    pub peers: Peers,
    /// The group's part of the log.
    pub log_store: LogStore,
    /// The state machine.
    pub machine: Machine,
    /// Its timing.
    pub options: Options,
    /// A clock that keeps running while the computer sleeps.
    pub monotonic: Monotonic,
    /// How long a member that has never voted waits before it may stand for election.
    pub patience: Duration,
}

/// Why a proposal was not applied.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ProposeError {
    /// Refused before it reached the log: it did not happen. This node no longer leads in that term, or found no quorum
    /// to confirm that it does.
    #[error("this node no longer leads the group in that term")]
    Refused,
    /// Refused before it reached the log: it did not happen. The leader had not heard from a quorum within its lease.
    /// It may still lead: a read barrier confirms that.
    #[error("this node may no longer lead the group")]
    Uncertain,
    /// It may have happened, or may still happen.
    #[error("leadership was lost while the entry was in flight")]
    Unknown,
}

/// A member of a group. Cheap to clone.
#[derive(Clone)]
pub struct Group {
    id: GroupId,
    pub(super) raft: Raft<TypeConfig, Machine>,
    pub(super) peers: Peers,
    pub(super) sleep: Arc<Sleep>,
    /// The newest term in which this member has asked another one to take over. From then on the others may vote for
    /// that one at any time, so the lease of that term is void, whatever a quorum acknowledges.
    handed_over: Arc<AtomicU64>,
    pub(super) leadership: Leadership,
    answered: Answered,
    /// How many replicas are receiving a snapshot from this one.
    offers: Arc<AtomicUsize>,
    pub(super) is_steady: Arc<AtomicBool>,
    pub(super) reads: Arc<Reads>,
    lease_ms: u64,
    /// The time from which this member may vote. Before a restart it may have promised a leader not to vote for others
    /// within the lease. That promise is not stored, so the member waits for one lease.
    votes_from: Instant,
    /// The time from which it may stand for election: a little later, and not at the same time as members that
    /// restarted with it.
    stands_from: Instant,
}

/// An extra delay before standing for election. It differs between the members of a group, so that members started at
/// the same time do not stand at the same time.
fn stagger(node: u64, group: GroupId, options: Options) -> Duration {
    let spread = options.election_max.saturating_sub(options.election_min).max(Duration::from_millis(1));
    let place =
        node.wrapping_mul(0x9E37_79B9_7F4A_7C15).wrapping_add(group.0.wrapping_mul(0xD1B5_4A32_D192_ED03));
    spread.mul_f64((place >> 40) as f64 / (1u64 << 24) as f64)
}

/// A proposal that is not yet applied.
pub struct Proposed(oneshot::Receiver<ClientWriteResult<TypeConfig>>);

impl Proposed {
    /// Waits until the entry is applied; returns its position and outcome. May be called again if it was cancelled.
    pub async fn landed(&mut self) -> Result<(Position, Outcome), ProposeError> {
        match (&mut self.0).await {
            Ok(Ok(written)) => Ok((position(&written.log_id), written.data)),
            Ok(Err(ClientWriteError::ForwardToLeader(forward))) => Err(refused_because(forward.reason)),
            Ok(Err(_)) | Err(_) => Err(ProposeError::Unknown),
        }
    }
}

fn refused_because(reason: ForwardReason) -> ProposeError {
    match reason {
        ForwardReason::LeaseExpired => ProposeError::Uncertain,
        _ => ProposeError::Refused,
    }
}

impl Group {
    /// Starts this node's member.
    pub fn start(start: Start) -> BoxFuture<'static, io::Result<Self>> {
        Box::pin(Self::run(start))
    }

    async fn run(start: Start) -> io::Result<Self> {
        let millis = |duration: Duration| u64::try_from(duration.as_millis()).unwrap_or(u64::MAX);
        let options = start.options;
        let catalog = start.group == GroupId::CATALOG;
        // Thousands may start with their node. They are woken as they are needed, and the others a few at a time.
        let is_asleep = !catalog && start.log_store.has_voted();
        let config = Config {
            enable_tick: !is_asleep,
            cluster_name: format!("group {}", start.group),
            heartbeat_interval: millis(options.heartbeat),
            heartbeat_min_interval: Some(millis(options.heartbeat / 2)), // an entry does as well
            election_timeout_min: millis(options.election_min),
            election_timeout_max: millis(options.election_max),
            replication_lag_threshold: u64::MAX,
            // The catalog is small: its snapshot is of the last entry applied. Partitions: see the module documentation.
            snapshot_policy: if catalog {
                SnapshotPolicy::LogsSinceLast(1000)
            } else {
                SnapshotPolicy::Never
            },
            max_in_snapshot_log_to_keep: if catalog { 1000 } else { 0 },
            purge_batch_size: 1,
            max_payload_entries: 64,
            enable_pre_vote: Some(true),
            // A leader that comes back in its old term would serve before it has applied what it logged in it, and
            // could log something else where its followers hold what it had not synced. It stands for election.
            enable_leader_restore: Some(false),
            enable_elect: false,         // `admit`
            log_stage_capacity: Some(1), // statistics that are not kept: their room would be taken all the same
            ..Config::default()
        };
        let config = Arc::new(config.validate().map_err(io::Error::other)?);
        let node = start.peers.me().node.0;
        let answered = Answered::new(start.monotonic);
        let (offers, is_steady) = (Arc::<AtomicUsize>::default(), Arc::<AtomicBool>::default());
        let networks = Networks {
            peers: start.peers.clone(),
            group: start.group,
            answered: answered.clone(),
            offers: offers.clone(),
            is_steady: is_steady.clone(),
        };
        let now = Instant::now();
        let (votes_from, stands_from) = if start.log_store.has_voted() {
            let bar = now + options.election_max;
            (bar, bar + stagger(node, start.group, options))
        } else {
            (now, now + start.patience)
        };
        let raft = Raft::new(node, config, networks, start.log_store, start.machine).await;
        let raft = raft.map_err(io::Error::other)?;
        let lease_ms = millis(options.election_max.saturating_sub(options.heartbeat));
        Ok(Self {
            id: start.group,
            leadership: Leadership(raft.server_metrics()),
            raft,
            peers: start.peers,
            sleep: Arc::new(Sleep::new(is_asleep, options.election_max * 2)),
            handed_over: Arc::default(),
            answered,
            offers,
            is_steady,
            reads: Arc::default(),
            lease_ms,
            votes_from,
            stands_from,
        })
    }

    /// Its id.
    pub fn id(&self) -> GroupId {
        self.id
    }

    /// Waits until this member may stand for election, then allows it.
    pub async fn admit(self) {
        tokio::time::sleep_until(self.stands_from).await;
        self.raft.runtime_config().elect(true);
    }

    /// Stands for election at once if a quorum would vote for it. For a group's only member, or the first of a new one.
    pub async fn stand(&self) {
        self.wake();
        let _ = self.raft.trigger().elect(true).await; // fails only while stopping
    }

    /// Proposes an entry that was evaluated in `term`. When this returns, the entry is queued behind all earlier ones.
    pub async fn propose(&self, term: u64, entry: Bytes) -> Result<Proposed, ProposeError> {
        self.wake();
        // openraft refuses entries from a leader whose lease has run out, as it has in a group that slept. A round of
        // heartbeats to a quorum renews it.
        if !self.holds_lease() {
            let round = self.raft.get_read_linearizer(ReadPolicy::ReadIndex);
            if !matches!(tokio::time::timeout(LEASE_PATIENCE, round).await, Ok(Ok(_))) {
                tokio::time::sleep(LEASE_PAUSE).await;
                return Err(ProposeError::Refused);
            }
        }
        let (responder, proposed) = OneshotResponder::new_pair();
        let leader = CommittedLeaderId::new(term);
        let queued = self.raft.write(Proposal(entry)).with_leader(leader).responder(responder).await;
        queued.map_err(|_| ProposeError::Refused)?;
        Ok(Proposed(proposed))
    }

    /// Proposes an entry that is valid in any term, so needs no fence; waits for its outcome.
    pub async fn command(&self, proposal: Proposal) -> Result<(Position, Outcome), ProposeError> {
        self.wake();
        match self.raft.client_write(proposal).await {
            Ok(written) => Ok((position(&written.log_id), written.data)),
            Err(RaftError::APIError(ClientWriteError::ForwardToLeader(forward))) => {
                Err(refused_because(forward.reason))
            }
            Err(_) => Err(ProposeError::Unknown),
        }
    }

    /// Index of the last entry that this member knows to be committed.
    pub fn committed_index(&self) -> Option<u64> {
        let metrics = self.raft.data_metrics();
        let metrics = metrics.borrow_watched();
        let committed = metrics.cluster_committed.as_ref().max(metrics.local_committed.as_ref());
        committed.map(|at| at.index)
    }

    /// Whether a quorum has acknowledged this leader within its lease: then nothing is acknowledged by another one.
    pub fn holds_lease(&self) -> bool {
        !self.is_handing_over()
            && self.votes()
            && self.is_confirmed(|sent| self.answered.now_ms() < sent.at_ms + self.lease_ms) == Some(true)
    }

    /// Whether this member is a voter. A leader that is not a voter has removed itself from the group; openraft then
    /// transfers its leadership without notice.
    fn votes(&self) -> bool {
        let metrics = self.leadership.0.borrow_watched();
        metrics.membership_config.membership().get_joint_config().iter().any(|it| it.contains(&metrics.id))
    }

    /// Whether a majority has answered a message for which `counts` holds; `None` if this member does not lead.
    fn is_confirmed(&self, counts: impl Fn(Sent) -> bool) -> Option<bool> {
        let term = self.leadership.led_term()?;
        let metrics = self.leadership.0.borrow_watched();
        let voters = metrics.membership_config.membership().get_joint_config();
        Some(self.answered.by_majorities((term, metrics.id), voters, counts))
    }

    /// Whether this member leads but refuses every write, because it has asked another one to take over.
    pub fn is_handing_over(&self) -> bool {
        self.leadership.led_term().is_some_and(|term| term <= self.handed_over.load(Ordering::Acquire))
    }

    /// Returns `true` once every write acknowledged before the call is applied here and this member is confirmed to
    /// have led during the call; `false` if that fails.
    pub async fn read_barrier(&self) -> bool {
        self.holds_lease() || self.read_index().await.is_some()
    }

    /// Like [`read_barrier`](Self::read_barrier), but always asks a quorum. Also waits for what earlier leaders logged.
    /// Returns the last entry that is applied then.
    pub async fn read_index(&self) -> Option<Position> {
        self.wake();
        let (asked, mut further) = (self.answered.next(), self.answered.further());
        let linearizer = self.raft.get_read_linearizer(ReadPolicy::ReadIndex).await.ok()?;
        let confirmed = async {
            loop {
                match self.is_confirmed(|sent| sent.number >= asked) {
                    Some(false) if further.changed().await.is_ok() => {}
                    told => return told == Some(true),
                }
            }
        };
        if tokio::time::timeout(LEASE_PATIENCE, confirmed).await != Ok(true) {
            return None;
        }
        linearizer.await_ready(&self.raft).await.ok()?.applied().map(position)
    }

    /// Watches who leads.
    pub fn leadership(&self) -> Leadership {
        Leadership(self.raft.server_metrics())
    }

    /// The state of the group, as this member knows it.
    pub fn status(&self) -> Status {
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow_watched();
        let role = match metrics.state {
            ServerState::Leader => Role::Leader,
            ServerState::Follower => Role::Follower,
            ServerState::Candidate => Role::Candidate,
            ServerState::Learner => Role::Learner,
            ServerState::Shutdown => Role::Stopped,
        };
        let matched = metrics.replication.iter().flatten();
        let voters = metrics.membership_config.membership().get_joint_config();
        Status {
            role: if metrics.running_state.is_ok() { role } else { Role::Stopped },
            term: metrics.current_term,
            saved_term: metrics.vote.leader_id.term,
            leader: metrics.current_leader.map(NodeId),
            last_index: metrics.last_log_index,
            applied: metrics.last_applied.as_ref().map(position),
            voters: voters.iter().flatten().copied().map(NodeId).collect(),
            majorities: voters.iter().map(|voters| voters.iter().copied().map(NodeId).collect()).collect(),
            matched: matched.map(|(node, at)| (NodeId(*node), at.as_ref().map(|at| at.index))).collect(),
        }
    }

    /// Whether a replica is receiving a snapshot from this one: the log above the snapshot must be kept.
    pub fn is_offering(&self) -> bool {
        self.offers.load(Ordering::Acquire) > 0
    }

    /// The fatal error that stopped this member, if there was one. `None` if it was stopped on purpose, for example
    /// because its table was deleted.
    pub fn failure(&self) -> Option<String> {
        let metrics = self.raft.metrics();
        let running = metrics.borrow_watched().running_state.clone();
        running.err().filter(|fatal| !matches!(fatal, Fatal::Stopped)).map(|fatal| fatal.to_string())
    }

    /// Adds a learner. Returns `true` once the membership is committed; `false` after an error, or after 5 seconds:
    /// then it may still happen.
    pub async fn add_learner(&self, node: NodeId) -> bool {
        self.wake();
        let added = self.raft.add_learner(node.0, EmptyNode {}, false);
        matches!(tokio::time::timeout(MEMBERSHIP_PATIENCE, added).await, Ok(Ok(_)))
    }

    /// Changes the voters; returns like [`add_learner`](Self::add_learner). A removed voter does not stay as a learner.
    pub async fn set_voters(&self, voters: &BTreeSet<NodeId>) -> bool {
        self.wake();
        let voters: BTreeSet<u64> = voters.iter().map(|node| node.0).collect();
        let changed = self.raft.change_membership(voters, false);
        matches!(tokio::time::timeout(MEMBERSHIP_PATIENCE, changed).await, Ok(Ok(_)))
    }

    /// Removes a learner; returns like [`add_learner`](Self::add_learner).
    pub async fn remove_learner(&self, node: NodeId) -> bool {
        self.wake();
        let removed = self.raft.change_membership(ChangeMembers::RemoveNodes([node.0].into()), false);
        matches!(tokio::time::timeout(MEMBERSHIP_PATIENCE, removed).await, Ok(Ok(_)))
    }

    /// Finishes a change of voters that an earlier leader left unfinished; returns like
    /// [`add_learner`](Self::add_learner).
    pub async fn finish_voters(&self) -> bool {
        self.wake();
        let finished = self.raft.change_membership(ChangeMembers::AddVoterIds(BTreeSet::new()), false);
        matches!(tokio::time::timeout(MEMBERSHIP_PATIENCE, finished).await, Ok(Ok(_)))
    }

    /// Transfers leadership to another member, if this one leads. Until that member leads, or this one [stands
    /// down](Self::stand_down), no member accepts writes.
    pub async fn transfer(&self, to: NodeId) {
        self.wake();
        let Some(term) = self.leadership().led_term() else { return };
        self.handed_over.fetch_max(term, Ordering::AcqRel); // first: see the field
        let _ = self.raft.trigger().transfer_leader(to.0).await; // fails only while stopping
    }

    /// Gives up leadership without naming a successor: moves to the next term and votes for no node in it. Every member
    /// stands for election after the usual time without a leader.
    pub async fn stand_down(&self) {
        self.wake();
        let Some(term) = self.leadership().led_term() else { return };
        self.handed_over.fetch_max(term, Ordering::AcqRel);
        let last = log_id(Position::new(term + 1, u64::MAX)); // must look at least as long as this member's log
        let vote = vote(term + 1, NOBODY, false);
        let request = VoteRequest { vote, last_log_id: Some(last), leadership_transfer: true };
        let _ = self.raft.vote(request).await; // fails only while stopping
    }

    /// Presents the next snapshot at `floor`, and cuts the log there. The items must already be flushed up to there.
    pub async fn set_floor(&self, floor: Position) -> bool {
        let set = self.raft.with_state_machine(move |machine| {
            Box::pin(async move {
                match machine {
                    Machine::Partition(machine) => machine.set_floor(floor),
                    Machine::Catalog(_) => {}
                }
            })
        });
        set.await.is_ok() && self.raft.trigger().snapshot().await.is_ok()
    }

    /// For the catalog: stores it durably, and cuts the log at `index` or at the last entry applied. The cut may not reach
    /// that far before this is called again.
    pub async fn cut(&self, index: u64) {
        let flushed =
            self.raft.with_state_machine(|machine| Box::pin(async move { machine.flush_catalog() }));
        if let Ok(Some(applied)) = flushed.await {
            // These fail only while stopping.
            let _ = self.raft.trigger().snapshot().await;
            let _ = self.raft.trigger().purge_log(index.min(applied.index)).await;
        }
    }

    /// A consistent view of this replica, to be sent to another.
    pub async fn sending(&self) -> io::Result<Sending> {
        let sending = self.raft.with_state_machine(|machine| Box::pin(async move { machine.sending() }));
        sending.await.map_err(io::Error::other)?
    }

    /// Installs a snapshot offered by the leader of `vote`; returns this member's own vote.
    pub async fn install(&self, vote: Option<peer::VoteState>, spool: Spool) -> io::Result<peer::VoteState> {
        let Some(at) = spool.header.at else {
            return Err(io::Error::other("the snapshot is of an empty group"));
        };
        let last_membership = stored(&spool.header.membership);
        let meta = SnapshotMeta { last_log_id: Some(log_id(at)), last_membership };
        let snapshot = SnapshotOf::<TypeConfig, Received> { meta, snapshot: Received::Spool(spool) };
        let installed = self.raft.install_full_snapshot(protocol::vote_in(vote), snapshot).await;
        installed.map(|answer| protocol::vote_out(&answer.vote)).map_err(io::Error::other)
    }

    /// Answers a message of another member. `full`: this node has no room for entries.
    pub fn handle(&self, body: Body, full: bool) -> Answer {
        let raft = self.raft.clone();
        match body {
            Body::Append(append) => {
                if full && !append.entries.is_empty() {
                    return refused("the disk is full");
                }
                let Ok(request) = protocol::append_in(append) else {
                    return refused("an entry does not decode");
                };
                let (member, is_heartbeat) = (self.clone(), request.entries.is_empty());
                // The catalog is read all the time.
                let last = request.entries.last().filter(|_| self.id != GroupId::CATALOG);
                let is_unread = last.is_some_and(|last| self.reads.append(last.log_id.index));
                Answer::Later(Box::pin(async move {
                    let answer = match raft.append_entries(request).await {
                        Ok(answer) => Body::AppendAnswer(protocol::append_answer_out(answer, is_unread)),
                        Err(error) => refusal(&error),
                    };
                    // Only now: after a long sleep the first tick would find no recent leader, and stand for election
                    // against the one that sent this message.
                    member.hear_leader(|quiet| quiet.filter(|_| is_heartbeat));
                    answer
                }))
            }
            Body::Vote(vote) => {
                if !vote.leadership_transfer && Instant::now() < self.votes_from {
                    return refused(
                        "this member has just started: a lease that it granted before may still be valid",
                    );
                }
                let pre_vote = vote.pre_vote;
                let request = protocol::request_vote_in(vote);
                if pre_vote && self.defends_leader(NodeId(request.vote.leader_id.voted_for)) {
                    tracing::debug!(group = self.id.0, "refused a pre-vote: the node of the leader is alive");
                    return refused("the node of the leader is alive");
                }
                let member = self.clone();
                Answer::Later(Box::pin(async move {
                    let answer =
                        if pre_vote { raft.pre_vote(request).await } else { raft.vote(request).await };
                    member.wake();
                    match answer {
                        Ok(answer) => Body::VoteAnswer(protocol::vote_answer_out(&answer)),
                        Err(error) => refusal(&error),
                    }
                }))
            }
            Body::Transfer(transfer) => {
                self.wake();
                let request = protocol::transfer_in(transfer);
                Answer::Later(Box::pin(async move {
                    match raft.handle_transfer_leader(request).await {
                        Ok(answer) => Body::TransferAnswer(protocol::transfer_answer_out(answer)),
                        Err(error) => refusal(&error),
                    }
                }))
            }
            Body::Quiet(quiet) => {
                self.hear_leader(|_| Some(Position::new(quiet.term, quiet.index)));
                Answer::Nothing
            }
            Body::Hello(_)
            | Body::Ping(_)
            | Body::AppendAnswer(_)
            | Body::VoteAnswer(_)
            | Body::TransferAnswer(_)
            | Body::Refused(_) => Answer::Nothing,
        }
    }

    /// Stops the member.
    pub async fn stop(&self) {
        if let Err(error) = self.raft.shutdown().await {
            tracing::warn!(group = self.id.0, %error, "a group did not stop cleanly");
        }
    }
}

fn refused(reason: &str) -> Answer {
    Answer::Now(Body::Refused(peer::Refused { reason: reason.to_owned() }))
}

fn refusal(error: &dyn std::fmt::Display) -> Body {
    Body::Refused(peer::Refused { reason: error.to_string() })
}

#[cfg(test)]
#[path = "group_test.rs"]
mod tests;
