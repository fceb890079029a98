//! Tests both ends of a stream of calls.

use std::pin::pin;

use bytes::Bytes;
use futures::{FutureExt, future::join_all};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;

use super::*;

fn request(operation: impl Into<Bytes>) -> CallRequest {
    CallRequest { operation: operation.into(), ..CallRequest::default() }
}

fn echo(call: CallRequest) -> Option<CallResponse> {
    Some(CallResponse { result: call.operation, ..CallResponse::default() })
}

async fn result(call: Call) -> Option<Bytes> {
    Some(call.response().await?.result)
}

fn ids(message: &CallRequests) -> Vec<u64> {
    message.calls.iter().map(|call| call.id).collect()
}

#[tokio::test]
async fn simultaneous_calls_share_a_message_and_each_gets_its_own_result() {
    let (calls, guard) = Calls::new();
    let made = ["a", "b", "c"].map(|name| calls.call(&request(name)).expect("it is open"));
    let message = pin!(calls.outbound()).next().await.expect("it is open");
    assert_eq!(ids(&message), [1, 2, 3]);
    let inbound = stream::iter([Ok(message)]).chain(stream::pending());
    let echo = |call| async { echo(call) }.boxed();
    let mut responses =
        pin!(serve_calls(inbound, echo)).next().await.expect("it is open").expect("none fails");
    responses.responses.reverse();
    guard.on_responses(responses);
    assert_eq!(join_all(made.map(result)).await, ["a", "b", "c"].map(|name| Some(name.into())));
}

#[tokio::test]
async fn an_abandoned_call_is_not_sent_or_is_cancelled() {
    let (calls, _guard) = Calls::new();
    let mut outbound = pin!(calls.outbound());
    let [early, late] = ["early", "late"].map(|name| calls.call(&request(name)).expect("it is open"));
    drop(early);
    let message = outbound.next().await.expect("it is open");
    assert_eq!((ids(&message), message.cancelled), (vec![2], vec![]));
    drop(late);
    let message = outbound.next().await.expect("it is open");
    assert_eq!((ids(&message), message.cancelled), (vec![], vec![2]));
}

#[tokio::test]
async fn calls_stop_running_when_they_are_cancelled_or_the_stream_ends() {
    let (send, inbound) = mpsc::channel(2);
    let (started, mut running) = mpsc::channel(2);
    let never = move |_| {
        let (alive, ended) = oneshot::channel::<()>();
        started.try_send(ended).expect("the queue is not full");
        std::future::pending().inspect(|_| drop(alive)).boxed()
    };
    // Nobody takes responses, as on a network that is congested.
    let serving = serve_calls(ReceiverStream::new(inbound), never);
    let calling = async {
        let calls = [1, 2].map(|id| CallRequest { id, ..request("") }).into();
        send.send(Ok(CallRequests { calls, cancelled: vec![] })).await.expect("it is open");
        let (first, mut second) = (running.recv().await.unwrap(), running.recv().await.unwrap());
        send.send(Ok(CallRequests { calls: vec![], cancelled: vec![1] })).await.expect("it is open");
        first.await.expect_err("it is dropped");
        assert_eq!(second.try_recv(), Err(oneshot::error::TryRecvError::Empty), "the other still runs");
        drop(serving);
        second.await.expect_err("it is dropped");
    };
    tokio::time::timeout(std::time::Duration::from_secs(60), calling).await.expect("the calls end");
}

#[tokio::test]
async fn a_call_that_panics_has_no_result_and_the_others_have_theirs() {
    let (calls, guard) = Calls::new();
    let made = ["bad", "good"].map(|name| calls.call(&request(name)).expect("it is open"));
    let echo = |call: CallRequest| {
        let execution = async move {
            assert!(call.operation != "bad", "a bug");
            echo(call)
        };
        execution.boxed()
    };
    let serving = serve_calls(Box::pin(calls.outbound().map(Ok)), echo);
    tokio::select! {
        () = serving.for_each(async |responses| guard.on_responses(responses.unwrap())) => panic!("the stream has ended"),
        results = join_all(made.map(result)) => assert_eq!(results, [None, Some("good".into())]),
    }
}

#[tokio::test]
async fn a_broken_stream_ends_its_calls_and_takes_no_more() {
    let (calls, guard) = Calls::new();
    let call = calls.call(&request("a")).expect("it is open");
    drop(guard);
    assert_eq!(result(call).await, None);
    assert!(calls.call(&request("b")).is_none());
    assert!(pin!(calls.outbound()).next().await.is_none());
}

#[tokio::test]
async fn calls_and_messages_are_bounded() {
    let (calls, _guard) = Calls::new();
    assert!(calls.call(&request(vec![0; REQUEST_BYTES_MAX + 1])).is_none());
    let largest = request(vec![0; REQUEST_BYTES_MAX]);
    let made: Vec<Call> = std::iter::from_fn(|| calls.call(&largest)).take(2 * CALLS_MAX).collect();
    assert_eq!(made.len(), CALLS_MAX);
    let counts = calls.outbound().take(2).map(|message| message.calls.len());
    assert_eq!(counts.collect::<Vec<_>>().await, [MESSAGE_BYTES / REQUEST_BYTES_MAX; 2]);
}

#[tokio::test(start_paused = true)]
async fn large_responses_do_not_pile_up_for_calls_that_are_cancelled() {
    let calls = (1..=20).map(|id| CallRequest { id, ..request(vec![0; QUEUED_BYTES_MAX]) }).collect();
    let messages = [
        CallRequests { calls, cancelled: vec![] },
        CallRequests {
            calls: vec![CallRequest { id: 21, ..request("small") }],
            cancelled: (1..=20).collect(),
        },
    ];
    // All calls have ended before the second message arrives.
    let inbound = stream::iter(messages)
        .then(|message| tokio::time::sleep(Duration::from_secs(1)).map(|()| Ok(message)));
    let serving =
        serve_calls(Box::pin(inbound.chain(stream::pending())), |call| async { echo(call) }.boxed());
    // The network takes nothing until then. Time is paused, so this ends when nothing else can run.
    tokio::time::sleep(Duration::from_secs(3)).await;
    let sent = serving.take_until(tokio::time::sleep(Duration::from_secs(1)));
    let sent = sent.flat_map(|message| stream::iter(message.unwrap().responses)).map(|response| response.id);
    assert_eq!(sent.collect::<Vec<_>>().await, [1, 21]);
}
