//! This node's member of a Raft group.

use std::{
    collections::BTreeSet,
    io,
    sync::{
        Arc, OnceLock,
        atomic::{AtomicBool, AtomicU64, Ordering},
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
    vote::leader_id_std::CommittedLeaderId,
};
use tokio::{
    sync::{oneshot, watch},
    time::Instant,
};
use watertable_core::model::id::{GroupId, NodeId, Position};
use watertable_net::peers::{MessageResponse, Peers};
use watertable_wire::rpc::wire::peer::{self, message::Body};

use super::{
    backlog::Backlogs,
    commits::ReadTracker,
    damaged::DamagedMembers,
    leadership::Leadership,
    lease::{AckTracker, MonotonicClock, SendStamp},
    log_reader::LogReader,
    log_store::LogStore,
    machine::{Adapter, Children, StateMachine},
    network::NetworkFactory,
    protocol::{self, Bounds},
    rival::{Candidate, Rival},
    sleep::Sleep,
    snapshot::{Snapshot, SnapshotData, SnapshotSender, Spool},
    status::{Role, Status},
    throttle::Throttle,
    type_config::{Proposal, SnapshotMeta, TypeConfig, log_id, position, stored_membership, vote},
};

/// Timing of a group.
#[derive(Clone, Copy, Debug)]
pub struct Timing {
    /// How often an idle leader sends heartbeats.
    pub heartbeat: Duration,
    /// The shortest time without a leader after which a follower stands for election.
    pub election_min: Duration,
    /// The longest such time. It is also the leader's lease: for this long after a heartbeat, followers refuse to vote.
    pub election_max: Duration,
}

impl Default for Timing {
    fn default() -> Self {
        Self {
            heartbeat: Duration::from_millis(100),
            election_min: Duration::from_millis(400),
            election_max: Duration::from_millis(750),
        }
    }
}

/// How long a proposal waits for a quorum to renew the lease.
const LEASE_TIMEOUT: Duration = Duration::from_millis(500);
/// How long to wait for a change of members. It may still happen later.
const MEMBERSHIP_TIMEOUT: Duration = Duration::from_secs(5);
/// Delay before a proposal that found no quorum fails, so that a caller that retries does not spin.
const NO_QUORUM_DELAY: Duration = Duration::from_millis(20);

/// No node: ids begin at 1.
const NO_NODE: u64 = 0;

const FENCED: &str = "the sender lacks a committed change of the members";

/// What [`Group::start`] needs.
pub struct GroupConfig {
    /// The group.
    pub group: GroupId,
    /// Connections to the other nodes.
    pub peers: Peers,
    /// The group's part of the log.
    pub log_store: LogStore,
    /// The state machine.
    pub machine: Box<dyn StateMachine>,
    /// Its timing.
    pub timing: Timing,
    /// A clock that keeps running while the computer sleeps.
    pub monotonic: MonotonicClock,
    /// How long a member that has never voted waits for a first leader before it may stand for election.
    pub election_delay: Duration,
    /// A committed entry: the member is fenced until its log has reached it (see [`raft`](super)).
    pub fence: Option<Position>,
    /// Limits the rate at which learners catch up.
    pub throttle: Arc<Throttle>,
}

/// Why a proposal was not applied.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ProposeError {
    /// It did not reach the log: this node no longer leads in that term, or no quorum confirmed that it does.
    #[error("this node no longer leads the group in that term")]
    Refused,
    /// It did not reach the log: the leader's lease had expired. It may still lead; a read barrier confirms that.
    #[error("this node may no longer lead the group")]
    LeaseExpired,
    /// It may have happened, or may still happen.
    #[error("leadership was lost while the entry was in flight")]
    Unknown,
}

/// A member of a group. Cheap to clone.
#[derive(Clone)]
pub struct Group {
    id: GroupId,
    pub(super) raft: Raft<TypeConfig, Adapter>,
    pub(super) peers: Peers,
    pub(super) sleep: Arc<Sleep>,
    /// The newest term in which this member has started a leadership transfer. From then on the others may vote for the
    /// target at any time, so the lease of that term is void, whatever a quorum acknowledges.
    transfer_term: Arc<AtomicU64>,
    pub(super) leadership: Leadership,
    acks: AckTracker,
    backlogs: Backlogs,
    damaged: DamagedMembers,
    rival: Rival,
    /// Has one receiver for each replica that is receiving a snapshot from this one.
    offers: watch::Sender<()>,
    pub(super) reads: Arc<ReadTracker>,
    /// Whether [`Group::stop`] was called.
    is_stopped_on_purpose: Arc<AtomicBool>,
    /// Whether that call has ended.
    has_stopped: Arc<AtomicBool>,
    lease_ms: u64,
    /// The time from which this member may vote. Before a restart it may have promised a leader not to vote for others
    /// within the lease. That promise is not stored, so the member waits for one lease.
    votes_from: Instant,
    /// The time from which it may stand for election: a little later, and not at the same time as members that
    /// restarted with it.
    campaigns_from: Instant,
    /// Until then it leaves the group's first election to another member.
    defers_until: Instant,
    fence: Option<Position>,
    log: LogReader,
    /// The index of the last durable entry.
    durable: watch::Receiver<Option<u64>>,
}

/// An extra delay before standing for election. It differs between the members of a group, so that members started at
/// the same time do not stand at the same time.
fn election_jitter(node: u64, group: GroupId, options: Timing) -> Duration {
    let spread = options.election_max.saturating_sub(options.election_min).max(Duration::from_millis(1));
    let hash =
        node.wrapping_mul(0x9E37_79B9_7F4A_7C15).wrapping_add(group.0.wrapping_mul(0xD1B5_4A32_D192_ED03));
    spread.mul_f64((hash >> 40) as f64 / (1u64 << 24) as f64)
}

fn millis(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}

fn raft_config(group: GroupId, options: Timing, is_asleep: bool) -> io::Result<Config> {
    let is_catalog = group == GroupId::CATALOG;
    let config = Config {
        enable_tick: !is_asleep,
        cluster_name: format!("group {group}"),
        heartbeat_interval: millis(options.heartbeat),
        heartbeat_min_interval: Some(millis(options.heartbeat / 2)), // an entry serves as a heartbeat
        election_timeout_min: millis(options.election_min),
        election_timeout_max: millis(options.election_max),
        replication_lag_threshold: u64::MAX,
        // The catalog is small: its snapshot is of the last entry applied. Partitions: see the module documentation.
        snapshot_policy: if is_catalog { SnapshotPolicy::LogsSinceLast(1000) } else { SnapshotPolicy::Never },
        max_in_snapshot_log_to_keep: if is_catalog { 1000 } else { 0 },
        purge_batch_size: 1,
        max_payload_entries: 64,
        enable_pre_vote: Some(true),
        // A follower whose last write is damaged has lost entries that it has acknowledged. What is committed stays so.
        allow_log_reversion: Some(true),
        // A former leader would campaign as soon as it starts, without a pre-vote and regardless of its fence.
        enable_leader_restore: Some(false),
        enable_elect: false,         // see `run_elections`
        log_stage_capacity: Some(1), // unused statistics, which would still be allocated
        ..Config::default()
    };
    config.validate().map_err(io::Error::other)
}

/// A proposal that is not yet applied.
pub struct PendingProposal(oneshot::Receiver<ClientWriteResult<TypeConfig>>);

impl PendingProposal {
    /// Waits until the entry is applied, and returns its position. Cancel safe.
    pub async fn applied(&mut self) -> Result<Position, ProposeError> {
        match (&mut self.0).await {
            Ok(Ok(written)) => Ok(position(&written.log_id)),
            Ok(Err(ClientWriteError::ForwardToLeader(forward))) => Err(propose_error(forward.reason)),
            Ok(Err(_)) | Err(_) => Err(ProposeError::Unknown),
        }
    }
}

/// openraft puts its operation and a type's name before an error of the log or the state machine. Neither helps an operator.
fn without_preamble(fatal: &str) -> &str {
    fatal.split_once("::Error: ").map_or(fatal, |(_, cause)| cause)
}

fn propose_error(reason: ForwardReason) -> ProposeError {
    match reason {
        ForwardReason::LeaseExpired => ProposeError::LeaseExpired,
        _ => ProposeError::Refused,
    }
}

impl Group {
    /// Starts this node's member. openraft's tasks run on the group's thread.
    pub fn start(config: GroupConfig) -> BoxFuture<'static, io::Result<Self>> {
        let threads = config.peers.threads().clone();
        Box::pin(threads.run(threads.thread_of(config.group), Box::pin(Self::open(config))))
    }

    async fn open(config: GroupConfig) -> io::Result<Self> {
        let options = config.timing;
        let is_catalog = config.group == GroupId::CATALOG;
        // Thousands of groups may start with their node. They are woken on demand, or else a few at a time.
        let is_asleep = !is_catalog && config.log_store.has_voted();
        let raft_config = Arc::new(raft_config(config.group, options, is_asleep)?);
        let node = config.peers.local_node().node.0;
        let acks = AckTracker::new(config.monotonic);
        let offers = watch::Sender::new(());
        let shared_leadership = Arc::<OnceLock<Leadership>>::default();
        let backlogs = Backlogs::default();
        let damaged = DamagedMembers::default();
        let fence = config.fence.max(config.log_store.lost_end());
        let rival = Rival::default();
        let network = NetworkFactory {
            log: config.log_store.reader(),
            throttle: config.throttle,
            leadership: shared_leadership.clone(),
            peers: config.peers.clone(),
            group: config.group,
            acks: acks.clone(),
            backlogs: backlogs.clone(),
            damaged: damaged.clone(),
            backoff: config.log_store.backoff.clone(),
            rival: rival.clone(),
            offers: offers.clone(),
            ranking: Default::default(),
        };
        let (now, jitter) = (Instant::now(), election_jitter(node, config.group, options));
        let (votes_from, campaigns_from, defers_until) = if config.log_store.has_voted() {
            let lease_end = now + options.election_max;
            (lease_end, lease_end + jitter, now)
        } else {
            (now, now, now + config.election_delay)
        };
        let (log, durable) = (config.log_store.reader(), config.log_store.durable());
        let has_stopped = Arc::<AtomicBool>::default();
        let machine = Adapter {
            machine: config.machine,
            log: log.clone(),
            durable: (!is_catalog).then(|| durable.clone()),
            has_stopped: has_stopped.clone(),
        };
        let raft = Raft::new(node, raft_config, network, config.log_store, machine).await;
        let raft = raft.map_err(|fatal| io::Error::other(without_preamble(&fatal.to_string())))?;
        backlogs.watch(raft.data_metrics());
        let lease_ms = millis(options.election_max.saturating_sub(options.heartbeat));
        Ok(Self {
            id: config.group,
            leadership: shared_leadership.get_or_init(|| Leadership::new(raft.server_metrics())).clone(),
            raft,
            fence,
            log,
            durable,
            peers: config.peers,
            sleep: Arc::new(Sleep::new(is_asleep, options.election_max * 2, jitter / 4)),
            transfer_term: Arc::default(),
            acks,
            backlogs,
            damaged,
            rival,
            offers,
            reads: Arc::default(),
            is_stopped_on_purpose: Arc::default(),
            has_stopped,
            lease_ms,
            votes_from,
            campaigns_from,
            defers_until,
        })
    }

    /// Its id.
    pub fn id(&self) -> GroupId {
        self.id
    }

    /// The fence, while this member's log has not reached it.
    fn active_fence(&self) -> Option<Position> {
        self.fence.filter(|fence| self.log.last() < Some(*fence))
    }

    /// Whether a leader may not know that this member has forgotten its log.
    fn is_fenced_off(&self, term: u64) -> bool {
        self.active_fence().is_some_and(|fence| term < fence.term)
    }

    /// Lets this member stand for election whenever it may, until it stops.
    pub async fn run_elections(self) {
        self.clone().enable_elections().await;
        self.resume_elections().await;
    }

    /// Waits until this member may stand for election for the first time, then allows it.
    async fn enable_elections(mut self) {
        tokio::time::sleep_until(self.campaigns_from).await;
        let mut leadership = self.leadership();
        let has_leader = async { while leadership.leader().is_none() && leadership.changed().await {} };
        let _ = tokio::time::timeout_at(self.defers_until, has_leader).await;
        while self.active_fence().is_some() {
            if self.durable.changed().await.is_err() {
                return; // it has stopped
            }
        }
        self.allow_elections();
    }

    /// Stands for election at once if a quorum would vote for it. For a group's only member, or the first of a new one.
    pub async fn campaign(&self) {
        if self.active_fence().is_some() {
            return;
        }
        self.wake();
        let _ = self.raft.trigger().elect(true).await; // fails only while stopping
    }

    /// Proposes an entry that was evaluated in `term`. When this returns, the entry is queued after all earlier ones.
    pub async fn propose(&self, term: u64, entry: Bytes) -> Result<PendingProposal, ProposeError> {
        self.wake();
        // openraft refuses entries from a leader whose lease has run out, as it has in a group that slept. A round of
        // heartbeats to a quorum renews it.
        if !self.holds_lease() {
            let renewal = self.raft.get_read_linearizer(ReadPolicy::ReadIndex);
            if !matches!(tokio::time::timeout(LEASE_TIMEOUT, renewal).await, Ok(Ok(_))) {
                tokio::time::sleep(NO_QUORUM_DELAY).await;
                return Err(ProposeError::Refused);
            }
        }
        let (responder, receiver) = OneshotResponder::new_pair();
        let leader = CommittedLeaderId::new(term);
        let queued = self.raft.write(Proposal(entry)).with_leader(leader).responder(responder).await;
        queued.map_err(|_| ProposeError::Refused)?;
        Ok(PendingProposal(receiver))
    }

    /// Proposes an entry that is valid in any term, so needs no fence. Returns its position and the state machine's
    /// response.
    pub async fn propose_unfenced(&self, proposal: Proposal) -> Result<(Position, Bytes), ProposeError> {
        self.wake();
        match self.raft.client_write(proposal).await {
            Ok(written) => Ok((position(&written.log_id), written.data)),
            Err(RaftError::APIError(ClientWriteError::ForwardToLeader(forward))) => {
                Err(propose_error(forward.reason))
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

    /// Whether a quorum has acknowledged this leader within its lease, so that no other leader can exist.
    pub fn holds_lease(&self) -> bool {
        !self.is_transferring_leadership()
            && self.is_voter()
            && self.is_confirmed(|sent| self.acks.now_ms() < sent.at_ms + self.lease_ms) == Some(true)
    }

    /// Whether this member is a voter. A leader that is not a voter has removed itself from the group; openraft then
    /// transfers its leadership without notice.
    fn is_voter(&self) -> bool {
        self.leadership.is_voter(self.peers.local_node().node.0)
    }

    /// Whether a majority has acknowledged a message for which `counts` holds; `None` if this member does not lead.
    fn is_confirmed(&self, counts: impl Fn(SendStamp) -> bool) -> Option<bool> {
        let term = self.leadership.led_term()?;
        let metrics = self.leadership.metrics.borrow_watched();
        let voters = metrics.membership_config.membership().get_joint_config();
        Some(self.acks.has_quorum(term, metrics.id, voters, counts))
    }

    /// Whether most voters are on nodes that are alive, as this node sees them.
    pub fn reaches_quorum(&self) -> bool {
        let metrics = self.leadership.metrics.borrow_watched();
        metrics.membership_config.membership().get_joint_config().iter().all(|voters| {
            2 * voters.iter().filter(|node| self.peers.is_alive(NodeId(**node))).count() > voters.len()
        })
    }

    /// Whether this member leads but refuses every write, because it is transferring its leadership.
    pub fn is_transferring_leadership(&self) -> bool {
        self.leadership.led_term().is_some_and(|term| term <= self.transfer_term.load(Ordering::Acquire))
    }

    /// Returns `true` once every write acknowledged before the call is applied here and this member is confirmed to
    /// have led during the call; `false` if that fails.
    pub async fn read_barrier(&self) -> bool {
        self.holds_lease() || self.read_index().await.is_some()
    }

    /// Like [`read_barrier`](Self::read_barrier), but always contacts a quorum, and also waits for the entries of
    /// earlier leaders. Returns the last entry applied.
    pub fn read_index(&self) -> BoxFuture<'_, Option<Position>> {
        Box::pin(self.confirm_with_quorum())
    }

    async fn confirm_with_quorum(&self) -> Option<Position> {
        self.wake();
        let (first_number, mut new_acks) = (self.acks.next(), self.acks.subscribe());
        let linearizer = self.raft.get_read_linearizer(ReadPolicy::ReadIndex).await.ok()?;
        let confirmed = async {
            loop {
                match self.is_confirmed(|sent| sent.number >= first_number) {
                    Some(false) if new_acks.changed().await.is_ok() => {}
                    result => return result == Some(true),
                }
            }
        };
        if tokio::time::timeout(LEASE_TIMEOUT, confirmed).await != Ok(true) {
            return None;
        }
        linearizer.await_ready(&self.raft).await.ok()?.applied().map(position)
    }

    /// Confirms that this member leads, and that the group has committed exactly these members, all of them voters.
    /// Returns a committed entry that is not before the last change of members.
    pub async fn confirm_members(&self, voters: &BTreeSet<NodeId>) -> Option<Position> {
        let applied = self.read_index().await?;
        let logged =
            self.raft.with_raft_state(|state| state.membership_state.effective().clone()).await.ok()?;
        let (members, voters) = (logged.membership(), || voters.iter().map(|node| node.0));
        let is_exact = members.get_joint_config().iter().all(|set| set.iter().copied().eq(voters()))
            && members.get_joint_config().len() == 1
            && members.non_write_voter_ids().next().is_none();
        (is_exact && logged.log_id().as_ref().map(position) <= Some(applied)).then_some(applied)
    }

    /// Watches who leads.
    pub fn leadership(&self) -> Leadership {
        Leadership::new(self.raft.server_metrics())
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
            backlogged: self.backlogs.followers().clone(),
            damaged: self.damaged.lock().clone(),
        }
    }

    /// Whether this member cannot read some of its items or entries.
    pub fn is_damaged(&self) -> bool {
        self.damaged.lock().contains(&self.peers.local_node().node)
    }

    /// Sets that. Returns whether it has changed.
    pub fn set_damaged(&self, is_damaged: bool) -> bool {
        self.damaged.record(self.peers.local_node().node, is_damaged)
    }

    /// Whether a replica is receiving a snapshot from this one: the log above the snapshot must be kept.
    pub fn is_sending_snapshot(&self) -> bool {
        self.offers.receiver_count() > 0
    }

    /// The fatal error that stopped this member, if there was one. `None` if it was stopped on purpose, for example
    /// because its table was deleted.
    pub fn failure(&self) -> Option<String> {
        let metrics = self.raft.metrics();
        let fatal = metrics.borrow_watched().running_state.clone().err()?;
        match fatal {
            Fatal::Stopped if self.is_stopped_on_purpose.load(Ordering::Acquire) => None,
            // openraft stops without a cause if it finds the state machine gone before it has got that machine's error.
            Fatal::Stopped => {
                Some(format!("the state machine of group {} has failed: the log has the cause", self.id))
            }
            fatal => Some(without_preamble(&fatal.to_string()).to_owned()),
        }
    }

    /// Adds a learner. Returns `true` once the membership is committed; `false` after an error, or after 5 seconds:
    /// then it may still happen.
    pub async fn add_learner(&self, node: NodeId) -> bool {
        self.change_membership(self.raft.add_learner(node.0, EmptyNode {}, false)).await
    }

    /// Changes the voters; returns like [`add_learner`](Self::add_learner). A removed voter does not stay as a learner.
    pub async fn set_voters(&self, voters: &BTreeSet<NodeId>) -> bool {
        let voters: BTreeSet<u64> = voters.iter().map(|node| node.0).collect();
        self.change_membership(self.raft.change_membership(voters, false)).await
    }

    /// Like [`set_voters`](Self::set_voters), but a removed voter stays as a learner.
    pub async fn swap_voters(&self, voters: &BTreeSet<NodeId>) -> bool {
        let voters: BTreeSet<u64> = voters.iter().map(|node| node.0).collect();
        self.change_membership(self.raft.change_membership(voters, true)).await
    }

    /// Removes a learner; returns like [`add_learner`](Self::add_learner).
    pub async fn remove_learner(&self, node: NodeId) -> bool {
        self.change_membership(
            self.raft.change_membership(ChangeMembers::RemoveNodes([node.0].into()), false),
        )
        .await
    }

    /// Finishes a change of voters that an earlier leader left unfinished; returns like
    /// [`add_learner`](Self::add_learner).
    pub async fn finish_voter_change(&self) -> bool {
        self.change_membership(
            self.raft.change_membership(ChangeMembers::AddVoterIds(BTreeSet::new()), false),
        )
        .await
    }

    async fn change_membership<T, E>(&self, change: impl Future<Output = Result<T, E>>) -> bool {
        // A leader that is no voter any more leads for another moment, in which openraft does not expect such a change.
        let me = NodeId(self.raft.metrics().borrow_watched().id);
        if !self.status().voters.contains(&me) {
            return false;
        }
        self.wake();
        matches!(tokio::time::timeout(MEMBERSHIP_TIMEOUT, change).await, Ok(Ok(_)))
    }

    /// Transfers leadership to another member, if this one leads. Until that member leads, or this one [steps
    /// down](Self::step_down), no member accepts writes.
    pub async fn transfer_leadership(&self, to: NodeId) {
        self.wake();
        let Some(term) = self.leadership().led_term() else { return };
        self.transfer_term.fetch_max(term, Ordering::AcqRel); // first: see the field
        let _ = self.raft.trigger().transfer_leader(to.0).await; // fails only while stopping
    }

    /// Gives up leadership without naming a successor: moves to the next term and votes for no node in it. Every member
    /// stands for election after the usual time without a leader.
    pub async fn step_down(&self) {
        self.wake();
        let Some(term) = self.leadership().led_term() else { return };
        self.transfer_term.fetch_max(term, Ordering::AcqRel);
        let last = log_id(Position::new(term + 1, u64::MAX)); // must look at least as long as this member's log
        let request = VoteRequest {
            vote: vote(term + 1, NO_NODE, false),
            last_log_id: Some(last),
            leadership_transfer_from: Some(vote(term, self.peers.local_node().node.0, true)),
        };
        let _ = self.raft.vote(request).await; // fails only while stopping
    }

    /// Presents the next snapshot at `floor`, and trims the log there. The items must already be flushed up to there.
    pub async fn set_floor(&self, floor: Position) -> bool {
        let is_forgotten = self.has_forgotten_purge(floor);
        let set = self
            .raft
            .with_state_machine(move |adapter| Box::pin(async move { adapter.machine.set_floor(floor) }));
        if set.await.is_err() {
            return false;
        }
        if is_forgotten {
            // Nothing reads these entries: the call above has waited for the former leader's replication to end, and a later
            // leader sends no entry whose purge is scheduled.
            self.log.trim(floor);
        }
        self.raft.trigger().snapshot().await.is_ok()
    }

    /// Whether openraft has scheduled a purge up to `floor`, and may never execute it.
    ///
    /// A leader postpones a purge while the entries are in flight to a follower. If it then loses its leadership, openraft
    /// tries again only with a newer snapshot, which an idle group never has.
    fn has_forgotten_purge(&self, floor: Position) -> bool {
        let snapshot = self.raft.data_metrics().borrow_watched().snapshot.as_ref().map(position);
        snapshot >= Some(floor) && self.status().role != Role::Leader
    }

    /// See [`StateMachine::hand_over`].
    pub async fn hand_over(&self, children: Children) -> io::Result<()> {
        let done =
            self.raft.with_state_machine(move |it| Box::pin(async move { it.machine.hand_over(&children) }));
        done.await.map_err(io::Error::other)?
    }

    /// For the catalog: stores it durably. Returns whether that was done.
    pub async fn flush(&self) -> bool {
        let flushed =
            self.raft.with_state_machine(|it| Box::pin(async move { it.machine.prepare_snapshot() }));
        flushed.await.unwrap_or(false)
    }

    /// For the catalog: stores it durably, and trims the log up to `index` or the last entry applied. It may take
    /// another call to trim that far.
    pub async fn trim_log(&self, index: u64) {
        let flushed = self.raft.with_state_machine(|Adapter { machine, .. }| {
            Box::pin(async move { machine.prepare_snapshot().then(|| machine.snapshot_point().at).flatten() })
        });
        if let Ok(Some(applied)) = flushed.await {
            // These fail only while stopping.
            let _ = self.raft.trigger().snapshot().await;
            let _ = self.raft.trigger().purge_log(index.min(applied.index)).await;
        }
    }

    /// Opens a snapshot of this replica, to be sent to another.
    pub async fn export_snapshot(&self) -> io::Result<SnapshotSender> {
        let sender =
            self.raft.with_state_machine(|adapter| Box::pin(async move { adapter.machine.export() }));
        sender.await.map_err(io::Error::other)?
    }

    /// Installs a snapshot offered by the leader of `vote`; returns this member's own vote.
    pub async fn install_snapshot(
        &self,
        vote: Option<peer::VoteState>,
        spool: Spool,
    ) -> io::Result<peer::VoteState> {
        let Some(at) = spool.header.at else {
            return Err(io::Error::other("the snapshot is of an empty group"));
        };
        if self.is_fenced_off(protocol::vote_from_wire(vote).leader_id.term) {
            return Err(io::Error::other(FENCED));
        }
        let last_membership = stored_membership(&spool.header.membership);
        let meta = SnapshotMeta { last_log_id: Some(log_id(at)), last_membership };
        let snapshot = Snapshot { meta, snapshot: SnapshotData::Spool(spool) };
        let installed = self.raft.install_full_snapshot(protocol::vote_from_wire(vote), snapshot).await;
        installed.map(|response| protocol::vote_to_wire(&response.vote)).map_err(io::Error::other)
    }

    /// Handles a message from another member.
    pub fn on_message(&self, body: Body, is_disk_full: bool) -> MessageResponse {
        match body {
            Body::Append(append) if is_disk_full && !append.entries.is_empty() => {
                MessageResponse::Now(refusal(&"the disk is full"))
            }
            Body::Append(append) => self.on_append(append),
            Body::Vote(vote) => self.on_vote(vote),
            Body::Transfer(transfer) => {
                self.wake();
                let (raft, request) = (self.raft.clone(), protocol::transfer_from_wire(transfer));
                MessageResponse::Later(Box::pin(async move {
                    match raft.handle_transfer_leader(request).await {
                        Ok(response) => Body::TransferAnswer(protocol::transfer_response_to_wire(response)),
                        Err(error) => refusal(&error),
                    }
                }))
            }
            Body::Quiet(quiet) => {
                self.on_leader_message(|_| Some(Position::new(quiet.term, quiet.index)));
                MessageResponse::Nothing
            }
            Body::Hello(_)
            | Body::Ping(_)
            | Body::Barrier(_)
            | Body::AppendAnswer(_)
            | Body::VoteAnswer(_)
            | Body::TransferAnswer(_)
            | Body::Refused(_) => MessageResponse::Nothing,
        }
    }

    fn on_append(&self, append: peer::Append) -> MessageResponse {
        let Ok(request) = protocol::append_from_wire(append) else {
            return MessageResponse::Now(refusal(&"could not decode an entry"));
        };
        if self.is_fenced_off(request.vote.leader_id.term) {
            return MessageResponse::Now(refusal(&FENCED));
        }
        let (member, is_heartbeat) = (self.clone(), request.entries.is_empty());
        // The catalog is read all the time.
        let last = request.entries.last().filter(|_| self.id != GroupId::CATALOG);
        let is_unread = last.is_some_and(|last| self.reads.on_append(last.log_id.index));
        let has_backlog = self.backlogs.has_own(); // before the append: a batch of new entries is none
        MessageResponse::Later(Box::pin(async move {
            let bounds = Bounds::of(&request);
            let response = match member.raft.append_entries(request).await {
                Ok(result) => {
                    let answer = protocol::append_result_to_wire(result, bounds);
                    let is_damaged = member.is_damaged();
                    Body::AppendAnswer(peer::AppendAnswer { is_unread, has_backlog, is_damaged, ..answer })
                }
                Err(error) => refusal(&error),
            };
            // Not before the append: after a long sleep, the member would find no recent leader, and start an
            // election against the sender of this message.
            member.on_leader_message(|asleep_at| asleep_at.filter(|_| is_heartbeat));
            response
        }))
    }

    fn on_vote(&self, vote: peer::Vote) -> MessageResponse {
        let (pre_vote, own) = (vote.pre_vote, self.leadership.metrics.borrow_watched().vote);
        let request = protocol::vote_request_from_wire(vote, own);
        if request.leadership_transfer_from.is_none() && Instant::now() < self.votes_from {
            return MessageResponse::Now(refusal(
                &"this member has just started: a lease that it granted before may still be valid",
            ));
        }
        if request.last_log_id.as_ref().map(position) < self.active_fence() {
            return MessageResponse::Now(refusal(&FENCED));
        }
        if pre_vote && self.defends_leader(NodeId(request.vote.leader_id.voted_for)) {
            tracing::debug!(group = self.id.0, "refused a pre-vote: the node of the leader is alive");
            return MessageResponse::Now(refusal(&"the node of the leader is alive"));
        }
        if pre_vote {
            self.rival.record(Candidate::of(&request));
        }
        let member = self.clone();
        MessageResponse::Later(Box::pin(async move {
            let response =
                if pre_vote { member.raft.pre_vote(request).await } else { member.raft.vote(request).await };
            member.wake();
            response.map_or_else(
                |error| refusal(&error),
                |response| Body::VoteAnswer(protocol::vote_response_to_wire(&response)),
            )
        }))
    }

    /// Stops the member.
    pub async fn stop(&self) {
        self.is_stopped_on_purpose.store(true, Ordering::Release);
        if let Err(error) = self.raft.shutdown().await {
            tracing::warn!(group = self.id.0, %error, "a group did not stop cleanly");
        }
        self.has_stopped.store(true, Ordering::Release);
    }
}

fn refusal(error: &dyn std::fmt::Display) -> Body {
    Body::Refused(peer::Refused { reason: error.to_string() })
}

#[cfg(test)]
#[path = "group_test.rs"]
mod tests;
