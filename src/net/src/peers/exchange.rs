//! The serving end of a stream between two nodes.

use futures::{
    FutureExt, Stream, StreamExt,
    future::BoxFuture,
    stream::{self, FuturesUnordered},
};
use tokio::task::unconstrained;
use tonic::Status;
use watertable_wire::rpc::wire::peer::{Frame, Message, message::Body};

use crate::threads::after_ready_tasks;

/// The id of a message whose sender expects no response. It gets one only if that is known at once, as to a ping.
pub(crate) const NOTIFICATION_ID: u64 = 0;

/// How to respond to a message.
pub enum MessageResponse {
    /// No response.
    Nothing,
    /// This body, at once.
    Now(Body),
    /// This body, later.
    Later(BoxFuture<'static, Body>),
}

/// Responds to the messages of `inbound`. `handle` is called for each in order of arrival. The future it may return is
/// polled once immediately, so that what it first puts into a queue is queued in that order too, and then runs
/// alongside the others. All messages ready to be sent go out as one frame.
pub fn serve_messages(
    inbound: impl Stream<Item = Result<Frame, Status>> + Send + Unpin + 'static,
    handle: impl FnMut(u64, Body) -> MessageResponse + Send + 'static,
) -> impl Stream<Item = Result<Frame, Status>> + Send + 'static {
    let exchange = Exchange { inbound, handle, pending: FuturesUnordered::new() };
    stream::unfold(exchange, |mut exchange| async move {
        let frame = exchange.next_frame().await?;
        Some((Ok(frame), exchange))
    })
}

struct Exchange<I, H> {
    inbound: I,
    handle: H,
    pending: FuturesUnordered<BoxFuture<'static, Option<Message>>>,
}

impl<I, H> Exchange<I, H>
where
    I: Stream<Item = Result<Frame, Status>> + Unpin,
    H: FnMut(u64, Body) -> MessageResponse,
{
    /// The next frame to send; `None` once the other end is gone. Pending responses are then dropped.
    async fn next_frame(&mut self) -> Option<Frame> {
        let mut messages = Vec::new();
        loop {
            tokio::select! {
                biased;
                frame = self.inbound.next() => match frame {
                    Some(Ok(frame)) => self.on_frame(frame, &mut messages),
                    Some(Err(_)) | None => return None, // nobody would receive the responses
                },
                Some(message) = self.pending.next(), if !self.pending.is_empty() => messages.extend(message),
            }
            if !messages.is_empty() && !self.pending.is_empty() {
                after_ready_tasks().await; // groups that are ready to run may add their responses
            }
            while let Some(Some(message)) = self.pending.next().now_or_never() {
                messages.extend(message);
            }
            if !messages.is_empty() {
                return Some(Frame { messages });
            }
        }
    }

    fn on_frame(&mut self, frame: Frame, messages: &mut Vec<Message>) {
        for Message { group, id, body } in frame.messages {
            let Some(body) = body else { continue };
            match (self.handle)(group, body) {
                MessageResponse::Nothing => {}
                MessageResponse::Now(body) => messages.push(Message { group, id, body: Some(body) }),
                MessageResponse::Later(response) => {
                    let mut response = response
                        .map(move |body| {
                            (id != NOTIFICATION_ID).then_some(Message { group, id, body: Some(body) })
                        })
                        .boxed();
                    // Unconstrained: once a tokio task has used up its budget, every queue seems full until the task
                    // yields. A message that waited for that would be queued after later ones.
                    match unconstrained(&mut response).now_or_never() {
                        Some(message) => messages.extend(message),
                        None => self.pending.push(response),
                    }
                }
            }
        }
    }
}

#[cfg(test)]
#[path = "exchange_test.rs"]
mod tests;
