//! The queue of one connection for messages, and the requests that wait for their responses on it.

use std::{collections::HashMap, sync::Arc};

use parking_lot::Mutex;
use prost::Message as _;
use tokio::sync::{mpsc, oneshot};
use watertable_wire::rpc::wire::peer::{Frame, Message, message::Body};

use super::exchange::NOTIFICATION_ID;
use crate::threads::after_ready_tasks;

/// Maximum number of messages that may wait for one connection; more are refused.
const QUEUE_MESSAGES_MAX: usize = 4096;
/// A frame is sent once it has this many messages, or bytes.
const FRAME_MESSAGES_MAX: usize = 256;
const FRAME_BYTES: usize = 1024 * 1024;

/// The end at which messages are queued.
pub(super) struct Route {
    queue: mpsc::Sender<Message>,
    waiting: Mutex<HashMap<u64, oneshot::Sender<Body>>>,
}

/// The end from which the connection takes the messages. When it is dropped, all waiting requests fail.
pub(super) struct Outbox {
    route: Arc<Route>,
    queued: mpsc::Receiver<Message>,
    /// Messages that were taken from the queue for the next frame.
    taken: Vec<Message>,
}

impl Route {
    pub(super) fn new() -> (Arc<Self>, Outbox) {
        let (queue, queued) = mpsc::channel(QUEUE_MESSAGES_MAX);
        let route = Arc::new(Self { queue, waiting: Mutex::default() });
        (route.clone(), Outbox { route, queued, taken: Vec::new() })
    }

    /// Whether its connection still takes messages.
    pub(super) fn is_open(&self) -> bool {
        !self.queue.is_closed()
    }

    /// Queues a message that has no response. Returns `false` if the queue is full or closed.
    pub(super) fn send(&self, message: Message) -> bool {
        self.queue.try_send(message).is_ok()
    }

    /// Queues a request. `None`: the queue is full or closed.
    pub(super) fn request(&self, message: Message) -> Option<oneshot::Receiver<Body>> {
        let id = message.id;
        let (sender, response) = oneshot::channel();
        self.waiting.lock().insert(id, sender);
        if !self.send(message) {
            self.forget(id);
            return None;
        }
        Some(response)
    }

    /// Stops waiting for the response to a request.
    pub(super) fn forget(&self, id: u64) {
        self.waiting.lock().remove(&id);
    }

    pub(super) fn on_response(&self, id: u64, body: Body) {
        let waiting = self.waiting.lock().remove(&id);
        if let Some(waiting) = waiting {
            let _ = waiting.send(body); // the caller may have given up
        }
    }
}

impl Outbox {
    /// Waits for messages, and returns them as one frame. Requests that nobody waits for any more are left out. Cancel safe.
    pub(super) async fn next_frame(&mut self) -> Frame {
        loop {
            self.take_messages().await;
            let waiting = self.route.waiting.lock();
            self.taken.retain(|message| message.id == NOTIFICATION_ID || waiting.contains_key(&message.id));
            if !self.taken.is_empty() {
                return Frame { messages: std::mem::take(&mut self.taken) };
            }
        }
    }

    async fn take_messages(&mut self) {
        if self.taken.is_empty() {
            let first = self.queued.recv().await;
            self.taken.push(first.expect("the route has a sender"));
        }
        after_ready_tasks().await; // groups that are ready to run may add their messages
        let mut bytes: usize = self.taken.iter().map(Message::encoded_len).sum();
        while self.taken.len() < FRAME_MESSAGES_MAX
            && bytes < FRAME_BYTES
            && let Ok(message) = self.queued.try_recv()
        {
            bytes += message.encoded_len();
            self.taken.push(message);
        }
    }

    /// Drops the queued messages, and fails all waiting requests.
    pub(super) fn clear(&mut self) {
        self.route.waiting.lock().clear();
        self.taken.clear();
        while self.queued.try_recv().is_ok() {}
    }
}

impl Drop for Outbox {
    fn drop(&mut self) {
        // First, so that no request begins to wait after the others have failed.
        self.queued.close();
        self.clear();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_request_that_nobody_waits_for_is_not_sent() {
        let (route, mut outbox) = Route::new();
        let message = |id| Message { group: 1, id, body: None };
        let _responses = [1, 2].map(|id| route.request(message(id)));
        route.send(message(NOTIFICATION_ID));
        route.forget(1);
        assert_eq!(outbox.next_frame().await.messages, [message(2), message(NOTIFICATION_ID)]);
    }
}
