//! Encodes the responses of the calls that push records for any length of time.
//!
//! tonic would keep a buffer of the largest message's size until the call ends: megabytes for each reader that has ever been behind,
//! which no pool counts. So it gets an empty stream, and the server then puts the real one in its place ([`with_pushed_body`]).

use std::{
    convert::Infallible,
    pin::Pin,
    sync::Arc,
    task::{Context, Poll},
};

use axum::{
    body::{Body, Bytes, HttpBody},
    http::{HeaderMap, Response},
};
use futures::{StreamExt, stream::BoxStream};
use hyper::body::Frame;
use parking_lot::Mutex;
use prost::Message;
use tonic::Status;

/// Small messages that are ready leave together, up to this size.
const BATCH_BYTES: usize = 32 * 1024;
/// Whether a message is compressed, and its length. Source: "gRPC over HTTP2".
const PREFIX_BYTES: usize = 5;

type Messages<M> = BoxStream<'static, Result<M, Status>>;

/// The body on its way to the server, among the extensions of a response.
#[derive(Clone)]
struct PushedBody(Arc<Mutex<Option<Body>>>);

struct Encoder<M> {
    /// `None`: they have ended.
    messages: Option<Messages<M>>,
    /// How they have ended, until that is sent.
    status: Option<Status>,
}

/// The response for tonic.
pub(super) fn pushing<M: Message + 'static>(messages: Messages<M>) -> tonic::Response<Messages<M>> {
    let body = Body::new(Encoder { messages: Some(messages), status: None });
    let mut response = tonic::Response::new(futures::stream::empty().boxed());
    response.extensions_mut().insert(PushedBody(Arc::new(Mutex::new(Some(body)))));
    response
}

/// Gives a response of [`pushing`] its messages. Any other stays as it is.
pub(crate) fn with_pushed_body(mut response: Response<Body>) -> Response<Body> {
    if let Some(PushedBody(body)) = response.extensions_mut().remove() {
        *response.body_mut() = body.lock().take().expect("a response is sent once");
    }
    response
}

fn append(message: &impl Message, out: &mut Vec<u8>) {
    let length = message.encoded_len();
    out.reserve(PREFIX_BYTES + length);
    out.push(0);
    out.extend(u32::try_from(length).expect("a page has a few megabytes").to_be_bytes());
    message.encode(out).expect("a vector grows");
}

fn trailers_of(status: &Status) -> HeaderMap {
    let mut trailers = HeaderMap::new();
    status.add_header(&mut trailers).expect("its texts are encoded for headers");
    trailers
}

impl<M: Message> HttpBody for Encoder<M> {
    type Data = Bytes;
    type Error = Infallible;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Infallible>>> {
        let mut batch = Vec::new();
        while batch.len() < BATCH_BYTES
            && let Some(messages) = &mut self.messages
        {
            match messages.poll_next_unpin(context) {
                Poll::Ready(Some(Ok(message))) => append(&message, &mut batch),
                Poll::Ready(end) => {
                    self.status = Some(end.and_then(Result::err).unwrap_or_else(|| Status::ok("")));
                    self.messages = None;
                }
                Poll::Pending if batch.is_empty() => return Poll::Pending,
                Poll::Pending => break,
            }
        }
        if !batch.is_empty() {
            return Poll::Ready(Some(Ok(Frame::data(batch.into()))));
        }
        Poll::Ready(self.status.take().map(|status| Ok(Frame::trailers(trailers_of(&status)))))
    }

    fn is_end_stream(&self) -> bool {
        self.messages.is_none() && self.status.is_none()
    }
}
