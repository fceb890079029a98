//! Tests of when a member has failed, how it gives up leadership, and when it sleeps.

use watertable_core::model::{HashRange, id::TableId};
use watertable_log::{self as log, Log, MemoryFiles, Writing};
use watertable_net::peers::{Clocks, LocalNode};
use watertable_storage::MemoryItems;
use watertable_wire::rpc::{Secret, TcpConnector};

use super::*;
use crate::{PartitionMachine, type_config::Entry};

const ME: NodeId = NodeId(1);
const TIMEOUT: Duration = Duration::from_secs(10);

/// The only member of a group.
async fn single_member(disk: &MemoryFiles) -> Group {
    member_of(&[ME], disk).await
}

/// A member of a new group, on a node that reaches no other.
async fn member_of(voters: &[NodeId], disk: &MemoryFiles) -> Group {
    fenced_member_of(voters, disk, None).await
}

async fn fenced_member_of(voters: &[NodeId], disk: &MemoryFiles, fence: Option<Position>) -> Group {
    member_in(voters, open_log(disk), fence).await
}

fn open_log(disk: &MemoryFiles) -> Log {
    let options =
        log::Options { segment_bytes: 1 << 20, writing: Writing::Inline, ..log::Options::default() };
    Log::open(Arc::new(disk.clone()), "log", options).expect("a log")
}

async fn member_in(voters: &[NodeId], log: Log, fence: Option<Position>) -> Group {
    let group = GroupId(7);
    let log_store = LogStore::new(log.clone(), group);
    if !log_store.has_voted() {
        log_store.bootstrap(voters).await.expect("bootstrapped");
    }

    let items = MemoryItems::new().items();
    let machine = PartitionMachine::open(group, TableId(1), HashRange::FULL, items, log).expect("a machine");
    let secrets = tokio::sync::watch::Sender::new(Secret::of([0; 4]).into());
    let me = LocalNode { cluster_id: String::new(), node: ME, address: String::new(), secrets };
    let config = GroupConfig {
        group,
        peers: Peers::new(
            me,
            Arc::new(TcpConnector),
            Clocks { wall: Arc::new(|| 0), monotonic: Arc::new(|| 0) },
            Duration::from_secs(1),
            Default::default(),
        ),
        log_store,
        machine: Box::new(machine),
        timing: Timing::default(),
        election_delay: Duration::ZERO,
        monotonic: Arc::new(|| 0),
        fence,
        throttle: Throttle::new(1 << 20).into(),
    };
    Group::start(config).await.expect("a member")
}

async fn until(what: &str, condition: impl Fn() -> bool) {
    let polling = async {
        while !condition() {
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
    };
    tokio::time::timeout(TIMEOUT, polling).await.unwrap_or_else(|_| panic!("{what}"));
}

#[tokio::test(start_paused = true)]
async fn a_stopped_member_has_not_failed() {
    let member = single_member(&MemoryFiles::new()).await;
    member.campaign().await;
    until("it leads", || member.status().role == Role::Leader).await;
    member.stop().await;
    until("it has stopped", || member.status().role == Role::Stopped).await;
    assert_eq!(member.failure(), None);
}

#[tokio::test(start_paused = true)]
async fn a_member_that_openraft_has_stopped_without_a_cause_has_failed() {
    let member = single_member(&MemoryFiles::new()).await;
    member.raft.shutdown().await.expect("it stops");
    until("it has failed", || member.failure().is_some()).await;
}

#[tokio::test(start_paused = true)]
async fn a_member_that_cannot_write_has_failed() {
    let disk = MemoryFiles::new();
    let member = single_member(&disk).await;
    disk.fail_sync(disk.syncs());
    member.campaign().await;
    until("it has failed", || member.failure().is_some()).await;
}

#[tokio::test(start_paused = true)]
async fn a_transfer_ends_the_lease_and_stepping_down_ends_the_transfer() {
    let member = single_member(&MemoryFiles::new()).await;
    member.campaign().await;
    until("it leads", || member.holds_lease()).await;
    let term = member.status().term;
    member.transfer_leadership(NodeId(2)).await; // there is no such member: nobody takes over
    assert!(!member.holds_lease(), "others may vote for another one from now on");
    assert!(member.is_transferring_leadership());
    let entry = Bytes::from_static(b"\x01");
    assert!(matches!(member.propose(term, entry).await, Err(ProposeError::Refused)));

    member.step_down().await;
    member.clone().enable_elections().await;
    until("it leads in another term", || member.holds_lease() && member.status().term > term).await;
    assert!(!member.is_transferring_leadership());
}

/// Sends a follower a message of node 2, which leads in term 1: entry `index`, or a heartbeat after it.
async fn append(follower: &Group, index: u64, is_heartbeat: bool, committed: u64) -> peer::AppendAnswer {
    let at = |index: u64| log_id(Position::new(index.min(1), index));
    let entry = Entry { log_id: at(index), payload: openraft::EntryPayload::Blank };
    let (previous, entries) = if is_heartbeat { (index, Vec::new()) } else { (index - 1, vec![entry]) };
    let request = openraft::raft::AppendEntriesRequest {
        vote: vote(1, 2, true),
        prev_log_id: Some(at(previous)),
        entries,
        leader_commit: Some(at(committed)),
    };
    let MessageResponse::Later(response) =
        follower.on_message(Body::Append(protocol::append_to_wire(request)), false)
    else {
        panic!("the message is refused")
    };
    let Body::AppendAnswer(response) = response.await else { panic!("the member has failed") };
    assert_eq!(response.result, Some(peer::append_answer::Result::Success(true)));
    response
}

#[tokio::test(start_paused = true)]
async fn a_follower_reports_a_backlog_until_it_has_applied_it() {
    let follower = member_of(&[ME, NodeId(2), NodeId(3)], &MemoryFiles::new()).await;
    let (resume, paused) = oneshot::channel::<()>();
    let pause = follower.raft.external_state_machine_request(|_| Box::pin(async move { drop(paused.await) }));
    pause.await.expect("it runs");
    for index in 1..=30 {
        let has_backlog = append(&follower, index, false, index).await.has_backlog;
        assert!(index > 16 || !has_backlog, "{index} entries are no backlog");
    }
    assert!(append(&follower, 30, true, 30).await.has_backlog);

    drop(resume);
    until("it has applied them", || follower.status().applied == Some(Position::new(1, 30))).await;
    assert!(!append(&follower, 30, true, 30).await.has_backlog);
}

#[tokio::test(start_paused = true)]
async fn a_follower_sleeps_once_it_has_applied_all_and_only_an_entry_wakes_it() {
    let follower = member_of(&[ME, NodeId(2), NodeId(3)], &MemoryFiles::new()).await;
    append(&follower, 1, false, 0).await;
    follower.on_message(Body::Quiet(peer::Quiet { term: 1, index: 1 }), false);
    follower.sleep_if_leader_asleep();
    assert!(!follower.is_asleep(), "it does not know yet that the entry is committed");

    append(&follower, 1, true, 1).await;
    until("it sleeps", || {
        follower.sleep_if_leader_asleep();
        follower.is_asleep()
    })
    .await;
    append(&follower, 1, true, 1).await;
    assert!(follower.is_asleep(), "a heartbeat was still on its way");
    assert!(follower.lacks_leader(), "node 2 is not alive");

    append(&follower, 2, false, 1).await;
    follower.sleep_if_leader_asleep();
    assert!(!follower.is_asleep());
}

#[tokio::test(start_paused = true)]
async fn a_restarted_follower_does_not_vote_while_its_leader_may_hold_a_lease() {
    let voters = [ME, NodeId(2), NodeId(3)];
    let log = open_log(&MemoryFiles::new());
    let follower = member_in(&voters, log.clone(), None).await;
    append(&follower, 1, false, 0).await;
    follower.stop().await;

    let restarted = member_in(&voters, log, None).await;
    let is_refused = || {
        let request = VoteRequest {
            vote: vote(2, 3, false),
            last_log_id: Some(log_id(Position::new(1, 1))),
            leadership_transfer_from: None,
        };
        let body = Body::Vote(protocol::vote_request_to_wire(request, false));
        matches!(restarted.on_message(body, false), MessageResponse::Now(Body::Refused(_)))
    };
    assert!(is_refused());
    tokio::time::advance(Timing::default().election_max).await;
    assert!(!is_refused());
}

#[tokio::test(start_paused = true)]
async fn a_fenced_member_does_not_elect_itself_by_an_old_membership() {
    let member = fenced_member_of(&[ME], &MemoryFiles::new(), Some(Position::new(1, 2))).await;
    member.campaign().await;
    let elections = tokio::time::timeout(TIMEOUT, member.clone().enable_elections());
    assert!(elections.await.is_err() && member.status().role != Role::Leader);
    append(&member, 1, false, 0).await;
    append(&member, 2, false, 0).await;
    tokio::time::timeout(TIMEOUT, member.clone().enable_elections()).await.expect("the fence is reached");
    until("it leads once its log has reached the fence", || member.status().role == Role::Leader).await;
}

#[tokio::test(start_paused = true)]
async fn a_fenced_member_refuses_candidates_and_leaders_from_before_the_fence() {
    let fence = Position::new(2, 9);
    let member = fenced_member_of(&[ME, NodeId(2), NodeId(3)], &MemoryFiles::new(), Some(fence)).await;
    let is_refused = |body| matches!(member.on_message(body, false), MessageResponse::Now(Body::Refused(_)));
    let candidate = |last| {
        let request = VoteRequest {
            vote: vote(7, 2, false),
            last_log_id: Some(log_id(last)),
            leadership_transfer_from: None,
        };
        Body::Vote(protocol::vote_request_to_wire(request, false))
    };
    assert!(is_refused(candidate(Position::new(2, 8))) && is_refused(candidate(Position::new(1, 50))));
    assert!(!is_refused(candidate(fence)));
    let heartbeat = |term| {
        let (vote, entries) = (vote(term, 2, true), Vec::new());
        let request =
            openraft::raft::AppendEntriesRequest { vote, prev_log_id: None, entries, leader_commit: None };
        Body::Append(protocol::append_to_wire(request))
    };
    assert!(is_refused(heartbeat(1)) && !is_refused(heartbeat(2)));
}

/// Whether a member grants its vote to node 3, which says that a leader has asked it to stand in this term.
async fn grants_transfer(member: &Group, term: u64) -> bool {
    let request = peer::Vote {
        vote: Some(protocol::vote_to_wire(&vote(term, 3, false))),
        last: Some(peer::LogPosition { term: 1, index: 1 }),
        pre_vote: false,
        leadership_transfer: true,
    };
    let MessageResponse::Later(response) = member.on_message(Body::Vote(request), false) else {
        return false;
    };
    matches!(response.await, Body::VoteAnswer(answer) if answer.granted)
}

#[tokio::test(start_paused = true)]
async fn a_transfer_overrides_only_the_lease_of_the_leader_that_began_it() {
    let follower = member_of(&[ME, NodeId(2), NodeId(3)], &MemoryFiles::new()).await;
    append(&follower, 1, false, 0).await;
    until("it follows", || follower.leadership().leader() == Some(NodeId(2))).await;
    assert!(!grants_transfer(&follower, 3).await, "the leader of term 1 still trusts its lease");
    assert!(grants_transfer(&follower, 2).await);
}

#[tokio::test(start_paused = true)]
async fn a_follower_stands_for_election_only_while_it_is_awake() {
    let follower = member_of(&[ME], &MemoryFiles::new()).await;
    append(&follower, 1, false, 1).await;
    let elections = follower.clone().run_elections();
    let story = async {
        until("it sleeps", || {
            follower.on_message(Body::Quiet(peer::Quiet { term: 1, index: 1 }), false);
            follower.is_asleep()
        })
        .await;
        tokio::time::sleep(TIMEOUT).await;
        assert_eq!(follower.status().term, 1);
        follower.wake();
        until("it leads", || follower.status().role == Role::Leader).await;
        follower.stop().await;
    };
    tokio::join!(elections, story);
}
