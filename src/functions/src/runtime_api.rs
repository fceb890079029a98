//! Lambda's Runtime API, from which a child takes its calls. Each child has a port of its own, which identifies it.
//!
//! Source: AWS Lambda Developer Guide, "Using the Lambda runtime API for custom runtimes".

use std::{io, net::SocketAddr, sync::Arc};

use axum::{
    Router,
    extract::{DefaultBodyLimit, Path, State, rejection::BytesRejection},
    http::{HeaderMap, HeaderValue, StatusCode, header::CONTENT_TYPE},
    response::{IntoResponse, Response},
    routing::{get, post},
    serve::ListenerExt,
};
use bytes::Bytes;
use parking_lot::Mutex;
use tokio::{
    net::TcpListener,
    sync::{mpsc, oneshot},
    task::JoinSet,
};

use crate::call::{Call, Outcome, PAYLOAD_BYTES_MAX, error_document};

/// What a child says.
pub(crate) enum Message {
    /// It waits for its next call.
    Next(oneshot::Sender<Invocation>),
    /// It has ended its current call.
    Answer(Outcome),
    /// It could not load its handler.
    InitError(Bytes),
}

/// A call as a child gets it.
pub(crate) struct Invocation {
    pub id: Arc<str>,
    pub deadline_ms: u64,
    pub function_arn: String,
    pub call: Call,
}

/// The server of one child. Dropping it closes the port.
pub(crate) struct RuntimeApi {
    pub address: SocketAddr,
    messages: mpsc::Receiver<Message>,
    _server: JoinSet<io::Result<()>>,
}

struct Shared {
    messages: mpsc::Sender<Message>,
    /// The call that may be answered, once.
    current: Mutex<Option<Arc<str>>>,
}

impl RuntimeApi {
    pub(crate) async fn start() -> io::Result<Self> {
        let listener = TcpListener::bind("127.0.0.1:0").await?;
        let address = listener.local_addr()?;
        let listener = listener.tap_io(|connection| drop(connection.set_nodelay(true)));
        let (sender, messages) = mpsc::channel(1);
        let router = Router::new()
            .route("/2018-06-01/runtime/invocation/next", get(next))
            .route("/2018-06-01/runtime/invocation/{id}/response", post(response))
            .route("/2018-06-01/runtime/invocation/{id}/error", post(error))
            .route("/2018-06-01/runtime/init/error", post(init_error))
            .layer(DefaultBodyLimit::max(PAYLOAD_BYTES_MAX))
            .with_state(Arc::new(Shared { messages: sender, current: Mutex::default() }));
        let mut server = JoinSet::new();
        server.spawn(axum::serve(listener, router).into_future());
        Ok(Self { address, messages, _server: server })
    }

    /// Cancel safe.
    pub(crate) async fn message(&mut self) -> Message {
        self.messages.recv().await.expect("the server never ends")
    }
}

async fn next(State(shared): State<Arc<Shared>>) -> Response {
    let (sender, invocation) = oneshot::channel();
    let _ = shared.messages.send(Message::Next(sender)).await; // the child is being ended, which the next step finds
    let Ok(Invocation { id, deadline_ms, function_arn, call }) = invocation.await else {
        return refusal(StatusCode::GONE, "Runtime.Ended", "this process gets no more calls");
    };
    let text = |text: &str| HeaderValue::from_str(text).expect("names and numbers make a header");
    let mut headers = HeaderMap::new();
    headers.insert(CONTENT_TYPE, text("application/json"));
    headers.insert("lambda-runtime-aws-request-id", text(&id));
    headers.insert("lambda-runtime-deadline-ms", deadline_ms.into());
    headers.insert("lambda-runtime-invoked-function-arn", text(&function_arn));
    if let Some(context) = call.client_context {
        headers.insert("lambda-runtime-client-context", context);
    }
    *shared.current.lock() = Some(id);
    (headers, call.event).into_response()
}

type Body = Result<Bytes, BytesRejection>;

async fn response(State(shared): State<Arc<Shared>>, Path(id): Path<String>, body: Body) -> Response {
    answer(&shared, &id, body.map(Outcome::Returned)).await
}

async fn error(State(shared): State<Arc<Shared>>, Path(id): Path<String>, body: Body) -> Response {
    answer(&shared, &id, body.map(Outcome::Failed)).await
}

async fn answer(shared: &Shared, id: &str, outcome: Result<Outcome, BytesRejection>) -> Response {
    if shared.current.lock().take_if(|current| **current == *id).is_none() {
        return refusal(StatusCode::BAD_REQUEST, "InvalidRequestID", "this call is not under way");
    }
    let unreadable = |why: BytesRejection| error_document("Function.ResponseSizeTooLarge", &why.body_text());
    let outcome = outcome.unwrap_or_else(|why| Outcome::Failed(unreadable(why)));
    accept(shared, Message::Answer(outcome)).await
}

async fn init_error(State(shared): State<Arc<Shared>>, body: Bytes) -> Response {
    accept(&shared, Message::InitError(body)).await
}

async fn accept(shared: &Shared, message: Message) -> Response {
    match shared.messages.send(message).await {
        Ok(()) => (StatusCode::ACCEPTED, r#"{"status":"OK"}"#).into_response(),
        Err(_) => refusal(StatusCode::GONE, "Runtime.Ended", "the answer is too late"),
    }
}

fn refusal(status: StatusCode, kind: &str, message: &str) -> Response {
    (status, error_document(kind, message)).into_response()
}
