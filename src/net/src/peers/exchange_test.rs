//! Tests that a busy stream keeps the order of its messages, and which get a response.

use std::sync::{
    Arc,
    atomic::{AtomicU64, Ordering},
};

use tokio::sync::mpsc;
use watertable_wire::rpc::wire::peer::Ping;

use super::*;

/// Messages in two frames: many more than a tokio task may receive or send before it has to yield (128).
const MESSAGES: u64 = 1000;

fn message(id: u64) -> Message {
    Message { group: 1, id: id + 1, body: Some(Body::Ping(Ping { now_ms: id, ..Ping::default() })) }
}

#[tokio::test]
async fn messages_are_handled_in_order_however_many_arrive_at_once() {
    let (queue, mut queued) = mpsc::channel(MESSAGES as usize);
    let inbound = stream::iter([
        Ok(Frame { messages: (0..MESSAGES / 2).map(message).collect() }),
        Ok(Frame { messages: (MESSAGES / 2..MESSAGES).map(message).collect() }),
    ]);
    let handled = Arc::new(AtomicU64::new(0));
    let counted = handled.clone();
    let responses = serve_messages(inbound.chain(stream::pending()), move |_, body| {
        let queue = queue.clone();
        let counted = counted.clone();
        MessageResponse::Later(
            async move {
                let Body::Ping(ping) = body else { unreachable!("only pings are sent") };
                queue.send(ping.now_ms).await.expect("the queue is open");
                // The response comes later, as if it waited for a disk.
                tokio::task::yield_now().await;
                counted.fetch_add(1, Ordering::Relaxed);
                Body::Ping(ping)
            }
            .boxed(),
        )
    });
    let received = responses.map(|frame| frame.expect("no response fails").messages.len() as u64);
    let mut received = Box::pin(received);
    let mut count = 0;
    while count < MESSAGES {
        count += received.next().await.expect("the stream is open");
    }
    assert_eq!(handled.load(Ordering::Relaxed), MESSAGES);
    let mut seen = Vec::new();
    queued.recv_many(&mut seen, MESSAGES as usize).await;
    let expected: Vec<u64> = (0..MESSAGES).collect();
    assert_eq!(seen, expected);
}

#[tokio::test]
async fn a_notification_is_handled_and_gets_no_response() {
    let frame = Frame { messages: vec![Message { id: NOTIFICATION_ID, ..message(7) }, message(8)] };
    let handled = Arc::new(AtomicU64::new(0));
    let counted = handled.clone();
    let responses = serve_messages(stream::iter([Ok(frame)]).chain(stream::pending()), move |_, body| {
        let counted = counted.clone();
        let later = tokio::task::yield_now().map(move |()| counted.fetch_add(1, Ordering::Relaxed));
        MessageResponse::Later(later.map(|_| body).boxed())
    });
    let received = Box::pin(responses).next().await.expect("the stream is open").expect("no response fails");
    assert_eq!(received.messages, [message(8)]);
    assert_eq!(handled.load(Ordering::Relaxed), 2);
}
