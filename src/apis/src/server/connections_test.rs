//! Which connections are closed when there are too many.

use watertable_engine::node::AdmissionControl;

use super::*;

fn guests(max: usize) -> Guests {
    Guests { max, open: Mutex::default() }
}

/// The ids of the connections that were not closed.
fn ids(guests: &Guests) -> Vec<u64> {
    guests.open.lock().guests.keys().copied().collect()
}

/// A request that has come whole.
fn begin_request(guest: &Arc<Guest>) -> Arc<Busy> {
    let busy = guest.begin(false);
    busy.wait();
    busy
}

/// A request that is answered successfully.
fn serve(guest: &Arc<Guest>) {
    drop(begin_request(guest));
    guest.is_served.store(true, Ordering::Relaxed);
}

#[tokio::test(start_paused = true)]
async fn whoever_sends_half_a_request_or_is_refused_goes_before_those_who_are_served() {
    let guests = guests(3);
    let served = guests.enter(Instant::now());
    serve(&served);
    let half = guests.enter(Instant::now());
    let _never_whole = half.begin(false);
    let refused = guests.enter(Instant::now());
    drop(begin_request(&refused));
    tokio::time::advance(2 * FRESH).await;
    serve(&guests.enter(Instant::now()));
    assert_eq!(ids(&guests), [0, 2, 3], "half a request waits for no response");
    guests.enter(Instant::now());
    assert_eq!(ids(&guests), [0, 3, 4]);
}

#[tokio::test(start_paused = true)]
async fn the_silent_go_first_then_the_longest_idle_and_nodes_never() {
    let guests = guests(4);
    let node = guests.enter(Instant::now());
    drop(node.begin(true));
    let idle = guests.enter(Instant::now());
    serve(&idle);
    let active = guests.enter(Instant::now());
    let handle = begin_request(&active);
    guests.enter(Instant::now());
    tokio::time::advance(2 * FRESH).await;

    let fifth = guests.enter(Instant::now());
    assert_eq!(ids(&guests), [0, 1, 2, 4], "the silent one is gone");
    let sixth = guests.enter(Instant::now());
    assert_eq!(ids(&guests), [0, 2, 4, 5], "the idle one is gone, the newest may be a node");
    assert!(!fifth.is_surplus && !sixth.is_surplus);
    let requests = [begin_request(&fifth), begin_request(&sixth)];
    assert!(guests.enter(Instant::now()).is_surplus, "all others wait for responses");
    assert!(!guests.enter(Instant::now()).is_surplus, "the one before waits for nothing");
    assert_eq!(ids(&guests).len(), 5);
    drop((handle, requests));
}

#[tokio::test(start_paused = true)]
async fn whoever_asks_for_nothing_in_time_is_overdue() {
    let guests = guests(1);
    let silent = guests.enter(Instant::now());
    let active = guests.enter(Instant::now());
    drop(begin_request(&active));
    let wait_overdue =
        async |guest: &Guest| tokio::time::timeout(2 * FIRST_REQUEST, guest.is_overdue()).await;
    assert!(wait_overdue(&silent).await.is_ok());
    assert!(wait_overdue(&active).await.is_err());
}

#[tokio::test]
async fn the_bytes_of_a_body_are_taken_from_the_budget_as_they_come() {
    let bodies = AdmissionControl::with_memory(1000);
    let _others = bodies.reserve(900).expect("it fits");
    let read = async |bytes: usize| {
        let share = bodies.reserve(0).expect("a head fits");
        let body =
            RequestBody { body: Body::from(vec![0; bytes]), share: Some(share), busy: None, caller: None };
        axum::body::to_bytes(Body::new(body), usize::MAX).await
    };
    assert!(read(101).await.is_err());
    assert!(read(100).await.is_ok());
    assert!(read(100).await.is_ok(), "it was given back");
}

#[tokio::test(start_paused = true)]
async fn many_that_come_at_once_and_are_silent_send_nobody_away() {
    let guests = guests(100);
    let idle = guests.enter(Instant::now());
    serve(&idle);
    for _ in 0..1000 {
        assert!(!guests.enter(Instant::now()).is_surplus);
    }
    assert_eq!(ids(&guests)[0], 0, "it has made a request");
}
