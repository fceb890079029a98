//! Calls to another node that share one long-lived stream.
//!
//! A gRPC call of its own costs both nodes more than reading or writing an item does. On the stream, the calls that are
//! made at the same moment travel in one message, and so do their responses. Each is still executed
//! independently, and is cancelled when its caller stops waiting.

use std::{
    collections::{HashMap, VecDeque},
    future::ready,
    panic::AssertUnwindSafe,
    sync::Arc,
    time::Duration,
};

use futures::{
    FutureExt, Stream, StreamExt,
    future::{BoxFuture, OptionFuture},
    stream,
};
use parking_lot::{Mutex, MutexGuard};
use tokio::{
    sync::{Notify, OwnedSemaphorePermit, Semaphore, mpsc, oneshot},
    task::{AbortHandle, JoinSet, yield_now},
    time::Instant,
};
use tonic::Status;
use watertable_wire::rpc::wire::peer::{CallRequest, CallRequests, CallResponse, CallResponses};

/// Maximum number of pending calls on one stream.
const CALLS_MAX: usize = 4096;
/// The largest request that a stream accepts, bytes. A larger one would delay the calls after it.
const REQUEST_BYTES_MAX: usize = 64 * 1024;
/// A message is sent once its requests or responses have this many bytes.
const MESSAGE_BYTES: usize = 256 * 1024;
/// A larger response needs a turn to be queued. It waits for that in the task of its call, so it is dropped if the call is cancelled.
const SMALL_RESPONSE_BYTES: usize = 4 * 1024;
/// The bytes of such responses that may be queued.
const QUEUED_BYTES_MAX: usize = 4 * MESSAGE_BYTES;
/// Most reads end without waiting, and in less time than a task of their own would take. So the calls of a message begin in the task
/// that has read it. After this time, the remaining calls get tasks at once, which other threads can run.
const INLINE_TIME_MAX: Duration = Duration::from_micros(200);

/// The calling end of a stream; by default, of a closed one. Cheap to clone.
#[derive(Clone, Default)]
pub(crate) struct Calls(Arc<Shared>);

#[derive(Default)]
struct Shared {
    state: Mutex<State>,
    /// Notified when there is something to send, or the stream is closed.
    changed: Notify,
}

#[derive(Default)]
struct State {
    is_open: bool,
    last_id: u64,
    /// Calls that are not sent yet, in ascending order of id.
    unsent: VecDeque<CallRequest>,
    /// Calls that were sent, and abandoned since the last message.
    cancelled: Vec<u64>,
    pending: HashMap<u64, oneshot::Sender<CallResponse>>,
}

/// Keeps a stream open. Dropping it ends all pending calls without a result.
pub(crate) struct StreamGuard {
    calls: Calls,
}

/// A call on a stream. Dropping it cancels the call.
pub struct Call {
    calls: Calls,
    id: u64,
    response: oneshot::Receiver<CallResponse>,
}

impl Calls {
    fn state(&self) -> MutexGuard<'_, State> {
        self.0.state.lock()
    }

    /// A stream that accepts calls until its [`StreamGuard`] is dropped.
    pub(crate) fn new() -> (Self, StreamGuard) {
        let calls = Self::default();
        calls.state().is_open = true;
        (calls.clone(), StreamGuard { calls })
    }

    pub(crate) fn is_open(&self) -> bool {
        self.state().is_open
    }

    /// Queues a call. `None`: the stream is not open, is full, or the request is too large; nothing was sent.
    pub(crate) fn call(&self, request: &CallRequest) -> Option<Call> {
        let mut state = self.state();
        let is_full = state.pending.len() + state.cancelled.len() >= CALLS_MAX;
        if !state.is_open || is_full || request.operation.len() > REQUEST_BYTES_MAX {
            return None;
        }
        state.last_id += 1;
        let (id, (sender, response)) = (state.last_id, oneshot::channel());
        state.pending.insert(id, sender);
        state.unsent.push_back(CallRequest { id, ..request.clone() });
        drop(state);
        self.0.changed.notify_one();
        Some(Call { calls: self.clone(), id, response })
    }

    /// The messages to send. They end when the stream is closed.
    pub(crate) fn outbound(&self) -> impl Stream<Item = CallRequests> + Send + 'static {
        stream::unfold(self.clone(), |calls| async move { Some((calls.next_message().await?, calls)) })
    }

    async fn next_message(&self) -> Option<CallRequests> {
        loop {
            self.0.changed.notified().await;
            yield_now().await; // tasks that are ready to run may add their calls
            let mut state = self.state();
            if !state.is_open {
                return None;
            }
            let (mut calls, mut bytes) = (Vec::new(), 0);
            while let Some(call) = state.unsent.pop_front_if(|_| bytes < MESSAGE_BYTES) {
                bytes += call.operation.len();
                calls.push(call);
            }
            if !state.unsent.is_empty() {
                self.0.changed.notify_one();
            }
            let cancelled = std::mem::take(&mut state.cancelled);
            if !calls.is_empty() || !cancelled.is_empty() {
                return Some(CallRequests { calls, cancelled });
            }
        }
    }
}

impl StreamGuard {
    /// Hands responses to their callers.
    pub(crate) fn on_responses(&self, message: CallResponses) {
        let mut state = self.calls.state();
        for response in message.responses {
            if let Some(caller) = state.pending.remove(&response.id) {
                let _ = caller.send(response); // it may be giving up at this moment
            }
        }
    }
}

impl Drop for StreamGuard {
    fn drop(&mut self) {
        *self.calls.state() = State::default();
        self.calls.0.changed.notify_one();
    }
}

impl Call {
    /// Waits for the response. `None`: the stream broke, or the other node has no result; the call may have been executed.
    pub async fn response(mut self) -> Option<CallResponse> {
        (&mut self.response).await.ok().filter(|response| !response.result.is_empty())
    }
}

impl Drop for Call {
    fn drop(&mut self) {
        let mut state = self.calls.state();
        if state.pending.remove(&self.id).is_none() {
            return;
        }
        match state.unsent.binary_search_by_key(&self.id, |call| call.id) {
            Ok(at) => drop(state.unsent.remove(at)),
            Err(_) => {
                state.cancelled.push(self.id);
                self.calls.0.changed.notify_one();
            }
        }
    }
}

/// A call that is being executed. `None`: it has no result.
pub(super) type Execution = BoxFuture<'static, Option<CallResponse>>;

/// The serving end of a stream: executes the calls of `inbound`, each in a task of its own once it has to wait. When `inbound` ends, or the result
/// is dropped, the calls that still run are cancelled.
pub fn serve_calls(
    inbound: impl Stream<Item = Result<CallRequests, Status>> + Send + Unpin + 'static,
    execute: impl Fn(CallRequest) -> Execution + Send + 'static,
) -> impl Stream<Item = Result<CallResponses, Status>> + Send + 'static {
    let inbound =
        inbound.take_while(|message| ready(message.is_ok())).filter_map(|message| ready(message.ok()));
    let (executing, responses) = self::execute(inbound, execute);
    // A task of its own, so that cancellations are read even while the network accepts no responses.
    let mut reader = JoinSet::new();
    reader.spawn(executing);
    responses.map(move |responses| {
        let _until_dropped = &reader;
        Ok(responses)
    })
}

/// The two halves of [`serve_calls`]: the future that starts and cancels the calls, and their responses.
pub(super) fn execute(
    inbound: impl Stream<Item = CallRequests> + Send + Unpin + 'static,
    execute: impl Fn(CallRequest) -> Execution + Send + 'static,
) -> (impl Future<Output = ()> + Send + 'static, impl Stream<Item = CallResponses> + Send + 'static) {
    let (sender, finished) = mpsc::channel(CALLS_MAX);
    let responses = stream::unfold(finished, |mut finished: mpsc::Receiver<Queued>| async move {
        let (first, _) = finished.recv().await?;
        yield_now().await; // tasks that are ready to run may add their responses
        let (mut bytes, mut responses) = (first.result.len(), vec![first]);
        while bytes < MESSAGE_BYTES
            && let Ok((response, _)) = finished.try_recv()
        {
            bytes += response.result.len();
            responses.push(response);
        }
        Some((CallResponses { responses }, finished))
    });
    let queue = ResponseQueue { sender, room: Arc::new(Semaphore::new(QUEUED_BYTES_MAX)) };
    (execute_all(inbound, execute, queue), responses)
}

/// A response, with its room if it is large.
type Queued = (CallResponse, Option<OwnedSemaphorePermit>);

/// The responses that wait for the network.
#[derive(Clone)]
struct ResponseQueue {
    sender: mpsc::Sender<Queued>,
    /// In bytes.
    room: Arc<Semaphore>,
}

impl ResponseQueue {
    /// The room that a response needs, if it needs any.
    fn room_for(response: &CallResponse) -> Option<u32> {
        let bytes = response.result.len();
        (bytes > SMALL_RESPONSE_BYTES).then_some(bytes.min(QUEUED_BYTES_MAX) as u32)
    }

    /// Errors: the response has to wait.
    fn try_push(&self, response: CallResponse) -> Result<(), CallResponse> {
        let room = Self::room_for(&response).map(|bytes| self.room.clone().try_acquire_many_owned(bytes));
        let Ok(room) = room.transpose() else { return Err(response) };
        self.sender.try_send((response, room)).map_err(|error| error.into_inner().0)
    }

    async fn push(&self, response: CallResponse) {
        let room = Self::room_for(&response).map(|bytes| self.room.clone().acquire_many_owned(bytes));
        let room = OptionFuture::from(room).await.transpose().expect("it is never closed");
        let _ = self.sender.send((response, room)).await; // the stream may end
    }
}

/// Starts and cancels calls until `inbound` ends. While `responses` is full, calls that have ended wait.
async fn execute_all(
    mut inbound: impl Stream<Item = CallRequests> + Unpin,
    execute: impl Fn(CallRequest) -> Execution,
    responses: ResponseQueue,
) {
    let (mut tasks, mut running) = (JoinSet::new(), HashMap::<u64, AbortHandle>::new());
    while let Some(message) = inbound.next().await {
        for id in std::iter::from_fn(|| tasks.try_join_next()).flatten() {
            running.remove(&id);
        }
        let received = Instant::now();
        for call in message.calls {
            let id = call.id;
            // A panic is a bug, but ends only this call.
            let execution = AssertUnwindSafe(execute(call)).catch_unwind();
            let mut execution =
                execution.map(move |ended| CallResponse { id, ..ended.ok().flatten().unwrap_or_default() });
            let is_inline = received.elapsed() < INLINE_TIME_MAX;
            let ended = if is_inline { (&mut execution).now_or_never() } else { None };
            let response = match ended.map(|response| responses.try_push(response)) {
                Some(Ok(())) => continue,
                Some(Err(waiting)) => ready(waiting).left_future(),
                None => execution.right_future(),
            };
            let responses = responses.clone();
            let task = tasks.spawn(async move {
                responses.push(response.await).await;
                id
            });
            running.insert(id, task);
        }
        for task in message.cancelled.iter().filter_map(|id| running.remove(id)) {
            task.abort();
        }
    }
}

#[cfg(test)]
#[path = "calls_test.rs"]
mod tests;
