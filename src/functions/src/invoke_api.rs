//! The address that triggers call: the part of Lambda's Invoke API that they use, with health checks and metrics.
//!
//! An error with `X-Amzn-ErrorType` tells a trigger that the function has not run.

use std::{sync::Arc, time::Duration};

use axum::{
    Router,
    body::{Body, HttpBody, to_bytes},
    extract::{Path, State},
    http::{HeaderMap, HeaderValue, StatusCode, Uri, header::ORIGIN},
    response::{IntoResponse, Response},
    routing::{get, post},
};
use base64::{Engine, engine::general_purpose::STANDARD};
use serde_json::json;
use tokio::{sync::Semaphore, time::timeout};
use watertable_core::delivery::signature;

use crate::{
    call::{Call, Outcome, PAYLOAD_BYTES_MAX, Refusal},
    host::Handle,
    metrics::{self, Figures},
    now_ms,
};

/// The most bytes of events that are in memory. Further calls wait unread.
const EVENTS_BYTES_MAX: usize = 16 * PAYLOAD_BYTES_MAX;
/// How long an event may wait for its memory.
const MEMORY_TIMEOUT: Duration = Duration::from_secs(2);
/// How long it may then take to arrive.
const READ_TIMEOUT: Duration = Duration::from_secs(60);

/// Whose calls are taken.
#[derive(Clone)]
pub struct Admission {
    /// The id of the cluster. A trigger of another one may still have this address.
    pub cluster: String,
    /// From it follows the [secret](Self::secret_of) with which calls must be signed. Without it, those of any program are taken, but not
    /// those of a web page: that is for the loopback address.
    pub secret: Option<String>,
}

impl Admission {
    /// The secret that a function's triggers need. Each has its own, because a signature does not cover the address.
    pub fn secret_of(&self, function: &str) -> Option<String> {
        self.secret.as_ref().map(|secret| signature::derive(secret, function))
    }

    /// Errors: why the call is not taken.
    fn check(&self, function: &str, headers: &HeaderMap, event: &[u8]) -> Result<(), &'static str> {
        if headers.get("x-watertable-cluster").is_some_and(|cluster| *cluster != self.cluster) {
            return Err("this process runs the functions of another cluster");
        }
        let Some(secret) = self.secret_of(function) else {
            return if headers.contains_key(ORIGIN) {
                Err("a web page may not call a function")
            } else {
                Ok(())
            };
        };
        let given = headers.get(signature::HEADER).and_then(|given| given.to_str().ok());
        signature::verify(&secret, given.ok_or("the call is not signed")?, now_ms(), event)
    }
}

/// The path at which a function is called.
pub fn path_of(function: &str) -> String {
    format!("/2015-03-31/functions/{function}/invocations")
}

struct Shared {
    pools: Handle,
    admission: Admission,
    /// In bytes.
    memory: Semaphore,
}

impl Handle {
    /// What the host's address serves.
    pub fn router(&self, admission: Admission) -> Router {
        let shared = Shared { pools: self.clone(), admission, memory: Semaphore::new(EVENTS_BYTES_MAX) };
        Router::new()
            .route(&path_of("{function}"), post(invoke))
            .route("/health", get("alive\n"))
            .route("/ready", get(ready))
            .route(
                "/metrics",
                get(async |State(shared): State<Arc<Shared>>| metrics::render(&shared.pools.figures())),
            )
            .with_state(Arc::new(shared))
    }
}

/// It names no error: anybody may ask.
async fn ready(State(shared): State<Arc<Shared>>) -> (StatusCode, String) {
    let functions = shared.pools.figures();
    // A child that has crashed on a record says nothing about the others.
    let is_unready =
        |figures: &Figures| figures.children == 0 && (figures.start_error.is_some() || !figures.has_started);
    if shared.pools.is_forsaken() {
        return (StatusCode::SERVICE_UNAVAILABLE, "no trigger calls this process any more\n".to_owned());
    }
    match functions.iter().find(|(_, figures)| is_unready(figures)) {
        Some((name, _)) => (StatusCode::SERVICE_UNAVAILABLE, format!("{name} has not started\n")),
        None if functions.is_empty() => (StatusCode::SERVICE_UNAVAILABLE, "no function runs\n".to_owned()),
        None => (StatusCode::OK, "ready\n".to_owned()),
    }
}

async fn invoke(
    State(shared): State<Arc<Shared>>,
    Path(function): Path<String>,
    uri: Uri,
    headers: HeaderMap,
    body: Body,
) -> Response {
    let bytes = body.size_hint().upper().map_or(PAYLOAD_BYTES_MAX, |bytes| bytes as usize);
    if bytes > PAYLOAD_BYTES_MAX {
        return refuse(StatusCode::PAYLOAD_TOO_LARGE, "RequestTooLargeException", "the event is too large");
    }
    let read = async {
        let memory = timeout(MEMORY_TIMEOUT, shared.memory.acquire_many(bytes as u32)).await.ok()?.ok()?;
        let event = timeout(READ_TIMEOUT, to_bytes(body, bytes)).await.ok()?.ok()?;
        Some((event, memory))
    };
    let Some((event, _memory)) = read.await else {
        return refuse(
            StatusCode::TOO_MANY_REQUESTS,
            "TooManyRequestsException",
            "the event was not read in time",
        );
    };
    if let Err(why) = shared.admission.check(&function, &headers, &event) {
        return refuse(StatusCode::FORBIDDEN, "AccessDeniedException", why);
    }
    let Some(pool) = shared.pools.pool(&function) else {
        return refuse(
            StatusCode::NOT_FOUND,
            "ResourceNotFoundException",
            "this process does not run that function",
        );
    };
    let call = Call {
        event,
        batch: headers.get("x-watertable-batch").cloned(),
        client_context: client_context(&headers),
        qualifier: uri.query().and_then(|query| query.strip_prefix("Qualifier=")).map(str::to_owned),
    };
    respond(pool.call(call).await)
}

/// The Invoke API has it in base64, and the Runtime API as it is.
fn client_context(headers: &HeaderMap) -> Option<HeaderValue> {
    let json = STANDARD.decode(headers.get("x-amz-client-context")?).ok()?;
    HeaderValue::from_bytes(&json).ok()
}

fn respond(outcome: Outcome) -> Response {
    match outcome {
        Outcome::Returned(result) => result.into_response(),
        Outcome::Failed(error) => ([("x-amz-function-error", "Unhandled")], error).into_response(),
        Outcome::Refused(Refusal::Full) => refuse(
            StatusCode::TOO_MANY_REQUESTS,
            "TooManyRequestsException",
            "no process of the function is free",
        ),
        Outcome::Refused(Refusal::Broken(why)) => refuse(
            StatusCode::SERVICE_UNAVAILABLE,
            "ResourceNotReadyException",
            &format!("it does not start: {why}"),
        ),
        Outcome::Refused(Refusal::Stopping) => {
            refuse(StatusCode::SERVICE_UNAVAILABLE, "ServiceException", "the function's host is stopping")
        }
    }
}

fn refuse(status: StatusCode, kind: &'static str, message: &str) -> Response {
    (status, [("x-amzn-errortype", kind)], json!({ "message": message }).to_string()).into_response()
}
