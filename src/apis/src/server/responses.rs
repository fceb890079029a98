//! Responses on their way to clients. What a client has not taken counts against the node's [`ResponseMemory`].
//!
//! While that is used up, large reads wait. So that clients which take nothing cannot hold up the others, their responses are then
//! *cut off*, as if the connection had broken. A reader of a stream is told that it is throttled, and resumes when it is ready. The
//! response of a write is never cut off: its outcome would be unknown.
//!
//! The connection gets a large message in copied slices. So it holds little of a response, and each slice shows progress.

use std::{
    collections::BTreeMap,
    pin::Pin,
    sync::{
        Arc, Weak,
        atomic::{AtomicU64, Ordering},
    },
    task::{Context, Poll, ready},
    time::Duration,
};

use axum::body::{Body, Bytes, HttpBody};
use bytes::Buf;
use h2::Reason;
use hyper::body::{Frame, SizeHint};
use parking_lot::Mutex;
use tokio::time::Instant;
use watertable_engine::node::{Charge, ResponseMemory};

pub(super) const SLICE_BYTES: usize = 64 * 1024;
/// A client that has taken nothing for this long is stalled. It is less than a read waits for memory.
const STALL_TIME: Duration = Duration::from_secs(3);
/// The same while the memory is overdrawn, and all reads wait.
const URGENT_STALL_TIME: Duration = Duration::from_millis(500);
/// How often stalled clients are looked for while the memory is used up.
const CHECK_INTERVAL: Duration = Duration::from_millis(100);

/// The calls that read a stream for any length of time.
const READERS: [&str; 2] = ["/watertable.v1.Streams/Subscribe", "/watertable.v1.Consumers/Consume"];

type Polled = Poll<Option<Result<Frame<Bytes>, axum::Error>>>;

/// The responses that may hold much memory: those with a large message, or with several.
pub(super) struct Responses {
    memory: ResponseMemory,
    write_memory: ResponseMemory,
    last_id: AtomicU64,
    tracked: Mutex<BTreeMap<u64, Weak<Tracked>>>,
}

/// The body of a response.
pub(super) struct ResponseBody {
    responses: Arc<Responses>,
    /// Empty once it is tracked.
    body: Body,
    has_had_data: bool,
    /// What it ends with if it is cut off. `None`: it is the response of a write.
    reset: Option<Reason>,
    tracked: Option<Arc<Tracked>>,
}

struct Tracked {
    id: u64,
    /// `None`: it was cut off.
    unsent: Mutex<Option<Unsent>>,
}

struct Unsent {
    body: Body,
    /// The rest of its last message.
    rest: Bytes,
    charge: Charge,
    /// When the connection took its last slice. `None`: it has asked for more since.
    taken_at: Option<Instant>,
}

/// How the response to a request ends if it is cut off. gRPC's libraries report the first as `RESOURCE_EXHAUSTED`. For any other call,
/// that code would mean that nothing has happened.
pub(super) fn reset_for(path: &str) -> Reason {
    if READERS.contains(&path) { Reason::ENHANCE_YOUR_CALM } else { Reason::INTERNAL_ERROR }
}

impl Responses {
    pub(super) fn new(memory: ResponseMemory, write_memory: ResponseMemory) -> Arc<Self> {
        Arc::new(Self { memory, write_memory, last_id: AtomicU64::new(0), tracked: Mutex::default() })
    }

    pub(super) fn body(self: &Arc<Self>, body: Body, reset: Option<Reason>) -> ResponseBody {
        ResponseBody { responses: self.clone(), body, has_had_data: false, reset, tracked: None }
    }

    /// Makes room whenever the memory is used up. Never returns.
    pub(super) async fn cut_off_stalled(self: Arc<Self>) {
        loop {
            self.memory.until_exhausted_is(true).await;
            self.make_room(Instant::now());
            tokio::time::sleep(CHECK_INTERVAL).await;
        }
    }

    /// Begins with the client that has taken nothing for the longest time.
    fn make_room(&self, now: Instant) {
        let tracked: Vec<Arc<Tracked>> = self.tracked.lock().values().filter_map(Weak::upgrade).collect();
        let taken_at = |tracked: &Tracked| tracked.unsent.lock().as_ref()?.taken_at;
        let mut waiting: Vec<_> =
            tracked.iter().filter_map(|tracked| Some((taken_at(tracked)?, tracked))).collect();
        waiting.sort_by_key(|(taken_at, _)| *taken_at);
        for (taken_at, tracked) in waiting {
            let stall_time = if self.memory.is_overdrawn() { URGENT_STALL_TIME } else { STALL_TIME };
            if !self.memory.is_exhausted() || now - taken_at < stall_time {
                break;
            }
            tracing::debug!(silence = ?(now - taken_at), "cut off a response that its client does not take");
            let unsent = tracked.unsent.lock().take();
            drop(unsent);
        }
    }

    fn track(&self, body: Body, may_cut_off: bool) -> Arc<Tracked> {
        let memory = if may_cut_off { &self.memory } else { &self.write_memory };
        let id = self.last_id.fetch_add(1, Ordering::Relaxed);
        let unsent = Unsent { body, rest: Bytes::new(), charge: memory.charge(0), taken_at: None };
        let tracked = Arc::new(Tracked { id, unsent: Mutex::new(Some(unsent)) });
        if may_cut_off {
            self.tracked.lock().insert(id, Arc::downgrade(&tracked));
        }
        tracked
    }
}

impl Unsent {
    fn poll_frame(&mut self, context: &mut Context<'_>) -> Polled {
        self.taken_at = None;
        if !self.rest.is_empty() {
            return Poll::Ready(Some(Ok(self.next_slice())));
        }
        let frame = ready!(Pin::new(&mut self.body).poll_frame(context));
        Poll::Ready(
            frame.map(|frame| Ok(frame?.into_data().map_or_else(|other| other, |data| self.begin(data)))),
        )
    }

    /// Returns the first slice of a message.
    fn begin(&mut self, message: Bytes) -> Frame<Bytes> {
        if message.len() <= SLICE_BYTES {
            self.taken_at = Some(Instant::now());
            return Frame::data(message);
        }
        self.charge.resize(message.len());
        self.rest = message;
        self.next_slice()
    }

    fn next_slice(&mut self) -> Frame<Bytes> {
        let slice = Bytes::copy_from_slice(&self.rest[..self.rest.len().min(SLICE_BYTES)]);
        self.rest.advance(slice.len());
        if self.rest.is_empty() {
            self.rest = Bytes::new(); // frees the message
            self.charge.resize(0);
        }
        self.taken_at = Some(Instant::now());
        Frame::data(slice)
    }
}

impl ResponseBody {
    fn poll_untracked(&mut self, context: &mut Context<'_>) -> Polled {
        let message = match ready!(Pin::new(&mut self.body).poll_frame(context)) {
            Some(Ok(frame)) if frame.is_data() => frame.into_data().expect("it is data"),
            other => return Poll::Ready(other),
        };
        let is_first = !std::mem::replace(&mut self.has_had_data, true);
        if is_first && message.len() <= SLICE_BYTES {
            return Poll::Ready(Some(Ok(Frame::data(message))));
        }
        let tracked = self.responses.track(std::mem::take(&mut self.body), self.reset.is_some());
        let tracked = self.tracked.insert(tracked);
        let slice = tracked.unsent.lock().as_mut().expect("it waits for no client yet").begin(message);
        Poll::Ready(Some(Ok(slice)))
    }
}

impl HttpBody for ResponseBody {
    type Data = Bytes;
    type Error = axum::Error;

    fn poll_frame(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Polled {
        let Some(tracked) = &self.tracked else { return self.poll_untracked(context) };
        match &mut *tracked.unsent.lock() {
            Some(unsent) => unsent.poll_frame(context),
            None => {
                let reset = self.reset.expect("the response of a write is never cut off");
                Poll::Ready(Some(Err(axum::Error::new(h2::Error::from(reset)))))
            }
        }
    }

    fn is_end_stream(&self) -> bool {
        let Some(tracked) = &self.tracked else { return self.body.is_end_stream() };
        tracked
            .unsent
            .lock()
            .as_ref()
            .is_some_and(|unsent| unsent.rest.is_empty() && unsent.body.is_end_stream())
    }

    /// It matters only before the first frame.
    fn size_hint(&self) -> SizeHint {
        if self.tracked.is_some() { SizeHint::default() } else { self.body.size_hint() }
    }
}

impl Drop for ResponseBody {
    fn drop(&mut self) {
        if let Some(tracked) = &self.tracked {
            self.responses.tracked.lock().remove(&tracked.id);
        }
    }
}

#[cfg(test)]
mod tests {
    use http_body_util::BodyExt;
    use tokio::task::JoinSet;

    use super::*;

    const MESSAGE_BYTES: usize = 10 * SLICE_BYTES + 1;

    fn with_memory(bytes: usize) -> Arc<Responses> {
        Responses::new(ResponseMemory::new(bytes), ResponseMemory::new(bytes))
    }

    fn cutting_off(responses: &Arc<Responses>) -> JoinSet<()> {
        JoinSet::from_iter([responses.clone().cut_off_stalled()])
    }

    /// A response of which the client has taken one slice.
    async fn begun(responses: &Arc<Responses>) -> ResponseBody {
        let mut body = responses.body(Body::from(vec![7; MESSAGE_BYTES]), Some(Reason::INTERNAL_ERROR));
        body.frame().await.unwrap().unwrap();
        body
    }

    async fn is_whole(body: ResponseBody) -> bool {
        body.collect().await.is_ok_and(|rest| rest.to_bytes() == vec![7; MESSAGE_BYTES - SLICE_BYTES])
    }

    #[tokio::test(start_paused = true)]
    async fn a_stalled_client_is_cut_off_only_if_its_memory_is_needed() {
        let responses = with_memory(3 * MESSAGE_BYTES);
        let _cutting = cutting_off(&responses);
        let oldest = begun(&responses).await;
        tokio::time::sleep(STALL_TIME).await;
        let older = begun(&responses).await;
        tokio::time::sleep(10 * STALL_TIME).await;
        assert_eq!(responses.memory.used(), 2 * MESSAGE_BYTES);

        let new = begun(&responses).await;
        responses.memory.until_room().await;
        assert_eq!([is_whole(oldest).await, is_whole(older).await, is_whole(new).await], [false, true, true]);
        assert_eq!((responses.memory.used(), responses.tracked.lock().len()), (0, 0));
    }

    #[tokio::test(start_paused = true)]
    async fn a_slow_client_is_served_but_may_pause_less_while_the_memory_is_overdrawn() {
        let responses = with_memory(MESSAGE_BYTES);
        let _cutting = cutting_off(&responses);
        let mut slow = begun(&responses).await;
        for _ in 0..5 {
            tokio::time::sleep(STALL_TIME / 2).await;
            slow.frame().await.unwrap().expect("it makes progress");
        }
        let _others = responses.memory.charge(MESSAGE_BYTES);
        tokio::time::sleep(URGENT_STALL_TIME / 2).await;
        slow.frame().await.unwrap().expect("it makes progress");
        tokio::time::sleep(URGENT_STALL_TIME + 2 * CHECK_INTERVAL).await;
        assert!(slow.frame().await.unwrap().is_err());
    }

    #[tokio::test(start_paused = true)]
    async fn the_response_of_a_write_is_never_cut_off() {
        let responses = with_memory(MESSAGE_BYTES);
        let _cutting = cutting_off(&responses);
        let mut of_write = responses.body(Body::from(vec![7; MESSAGE_BYTES]), None);
        of_write.frame().await.unwrap().unwrap();
        let _others = responses.memory.charge(2 * MESSAGE_BYTES);
        tokio::time::sleep(10 * STALL_TIME).await;
        assert_eq!(responses.write_memory.used(), MESSAGE_BYTES);
        assert!(is_whole(of_write).await);
        assert_eq!(responses.write_memory.used(), 0);
    }

    #[tokio::test(start_paused = true)]
    async fn only_a_reader_of_a_stream_is_told_that_it_is_throttled() {
        let responses = with_memory(1);
        let _cutting = cutting_off(&responses);
        let calls = [
            ("/watertable.v1.Streams/Subscribe", Reason::ENHANCE_YOUR_CALM),
            ("/watertable.v1.Items/GetItem", Reason::INTERNAL_ERROR),
        ];
        for (path, reason) in calls {
            let mut body = responses.body(Body::from(vec![7; MESSAGE_BYTES]), Some(reset_for(path)));
            body.frame().await.unwrap().unwrap();
            tokio::time::sleep(STALL_TIME).await;
            let error = body.frame().await.unwrap().unwrap_err().into_inner();
            assert_eq!(error.downcast::<h2::Error>().unwrap().reason(), Some(reason));
        }
    }
}
