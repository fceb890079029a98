//! Calls to another node that share one long-lived stream.
//!
//! A gRPC call of its own costs both nodes more than reading or writing an item does. On the stream, the calls that are
//! made at the same moment travel in one message, and so do their answers. Each is still performed and answered by
//! itself, and is cancelled when its caller stops waiting.

use std::{
    collections::{HashMap, VecDeque},
    sync::{Arc, Mutex, MutexGuard, PoisonError},
};

use bytes::Bytes;
use futures::{Stream, StreamExt, future::BoxFuture, stream};
use tokio::{
    sync::{Notify, oneshot},
    task::{AbortHandle, JoinSet, yield_now},
};
use tonic::Status;

use super::wire::peer::{CallRequest, CallRequests, CallResponse, CallResponses};

/// Most calls that are unanswered on one stream.
const CALLS_MAX: usize = 4096;
/// The largest operation that a stream takes, bytes. A larger one would hold up the calls behind it.
const OPERATION_BYTES_MAX: usize = 64 * 1024;
/// A message is sent once its operations or results have this many bytes.
const MESSAGE_BYTES: usize = 256 * 1024;

/// The calling end of a stream; by default, of a closed one. Cheap to clone.
#[derive(Clone, Default)]
pub(super) struct Calls(Arc<Shared>);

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
    /// Calls that are not sent yet, by rising id.
    unsent: VecDeque<CallRequest>,
    /// Calls that were sent, and given up since the last message.
    cancelled: Vec<u64>,
    unanswered: HashMap<u64, oneshot::Sender<Bytes>>,
}

/// Keeps a stream open. Dropping it ends all unanswered calls without a result.
pub(super) struct Open(Calls);

/// A call on a stream. Dropping it cancels the call.
pub struct Call {
    calls: Calls,
    id: u64,
    result: oneshot::Receiver<Bytes>,
}

impl Calls {
    fn state(&self) -> MutexGuard<'_, State> {
        self.0.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// A stream that takes calls until its [`Open`] is dropped.
    pub fn new() -> (Self, Open) {
        let calls = Self::default();
        calls.state().is_open = true;
        (calls.clone(), Open(calls))
    }

    /// Queues a call. `None`: the stream is not open, is full, or the operation is too large; nothing was sent.
    pub fn call(&self, request: &CallRequest) -> Option<Call> {
        let mut state = self.state();
        let is_full = state.unanswered.len() + state.cancelled.len() >= CALLS_MAX;
        if !state.is_open || is_full || request.operation.len() > OPERATION_BYTES_MAX {
            return None;
        }
        state.last_id += 1;
        let (id, (sender, result)) = (state.last_id, oneshot::channel());
        state.unanswered.insert(id, sender);
        state.unsent.push_back(CallRequest { id, ..request.clone() });
        drop(state);
        self.0.changed.notify_one();
        Some(Call { calls: self.clone(), id, result })
    }

    /// The messages to send. They end when the stream is closed.
    pub fn outbound(&self) -> impl Stream<Item = CallRequests> + Send + 'static {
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

impl Open {
    /// Hands results to their callers.
    pub fn receive(&self, message: CallResponses) {
        let mut state = self.0.state();
        for CallResponse { id, result } in message.responses {
            if let Some(caller) = state.unanswered.remove(&id) {
                let _ = caller.send(result); // it may be giving up at this moment
            }
        }
    }
}

impl Drop for Open {
    fn drop(&mut self) {
        *self.0.state() = State::default();
        self.0.0.changed.notify_one();
    }
}

impl Call {
    /// Waits for the result. `None`: the stream broke, and the call may have been performed.
    pub async fn result(mut self) -> Option<Bytes> {
        (&mut self.result).await.ok()
    }
}

impl Drop for Call {
    fn drop(&mut self) {
        let mut state = self.calls.state();
        if state.unanswered.remove(&self.id).is_none() {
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

/// A call that is being performed. An error ends the stream.
type Performed = BoxFuture<'static, Result<Bytes, Status>>;

/// The answering end of a stream: performs each call of `inbound` in a task of its own. When `inbound` ends, or the result
/// is dropped, the calls that still run are cancelled.
pub fn answer_calls(
    inbound: impl Stream<Item = Result<CallRequests, Status>> + Send + Unpin + 'static,
    perform: impl Fn(CallRequest) -> Performed + Send + 'static,
) -> impl Stream<Item = Result<CallResponses, Status>> + Send + 'static {
    let answering = Answering { inbound, perform, tasks: JoinSet::new(), running: HashMap::new() };
    stream::try_unfold(answering, |mut answering| async move {
        Ok(answering.next_message().await?.map(|message| (message, answering)))
    })
}

struct Answering<I, P> {
    inbound: I,
    perform: P,
    tasks: JoinSet<Result<CallResponse, Status>>,
    running: HashMap<u64, AbortHandle>,
}

impl<I, P> Answering<I, P>
where
    I: Stream<Item = Result<CallRequests, Status>> + Unpin,
    P: Fn(CallRequest) -> Performed,
{
    /// The next results to send; `None` once the other end is gone.
    async fn next_message(&mut self) -> Result<Option<CallResponses>, Status> {
        let (mut responses, mut bytes) = (Vec::new(), 0);
        while responses.is_empty() {
            let mut ended = tokio::select! {
                biased;
                message = self.inbound.next() => match message.transpose()? {
                    Some(message) => {
                        self.take(message);
                        continue;
                    }
                    None => return Ok(None),
                },
                ended = self.tasks.join_next(), if !self.tasks.is_empty() => ended,
            };
            yield_now().await; // tasks that are ready to run may end, too
            while let Some(outcome) = ended {
                match outcome {
                    Ok(response) => {
                        let response = response?;
                        self.running.remove(&response.id);
                        bytes += response.result.len();
                        responses.push(response);
                    }
                    Err(error) if error.is_cancelled() => {}
                    Err(_) => return Err(Status::internal("a call panicked")),
                }
                ended = if bytes < MESSAGE_BYTES { self.tasks.try_join_next() } else { None };
            }
        }
        Ok(Some(CallResponses { responses }))
    }

    fn take(&mut self, message: CallRequests) {
        for call in message.calls {
            let (id, performed) = (call.id, (self.perform)(call));
            let task = self.tasks.spawn(async move { Ok(CallResponse { id, result: performed.await? }) });
            self.running.insert(id, task);
        }
        for task in message.cancelled.iter().filter_map(|id| self.running.remove(id)) {
            task.abort();
        }
    }
}

#[cfg(test)]
#[path = "calls_test.rs"]
mod tests;
