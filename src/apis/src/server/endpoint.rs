//! The endpoint `/`: the DynamoDB protocol, Watertable's own operations in JSON (`X-Amz-Target:
//! watertable.v1.<service>.<operation>`), and the requests of browsers and load balancers.
//!
//! The checks have DynamoDB's order: size, JSON syntax, operation, signature, then kinds and constraints. Large bodies are
//! processed on other threads (`Node::aside`).

use axum::{
    Router,
    body::Body,
    extract::{Request, State},
    http::{HeaderMap, HeaderName, HeaderValue, Method, Response, StatusCode, header, request::Parts},
    response::{IntoResponse, Redirect},
    routing::any,
};
use bytes::Bytes;
use futures::future::BoxFuture;
use prost_reflect::MethodDescriptor;
use watertable_core::{access::signature::DYNAMODB, model::id::CallId};
use watertable_engine::{
    guard::{Guard, Guarded},
    node::Node,
    operations::batch::FirstAttempt,
};

use super::{invocation, services};
use crate::{
    aws::{
        compression::{accepted, decompress, is_compressed},
        cors,
        error::Fault,
        request::{HEADERS_BYTES_MAX, Rejection, SMALL_BYTES_MAX, drain, has_json, read, remote, verify},
        response::respond,
    },
    dynamodb,
    grpc::{self, Json},
};

/// Larger bodies, and all compressed ones, are processed on other threads.
const HEAVY_BYTES_MIN: usize = 128 * 1024;

// A name that is given as text is parsed at every use.
static TARGET: HeaderName = HeaderName::from_static("x-amz-target");
static REQUEST_ID: HeaderName = HeaderName::from_static("x-amzn-requestid");

#[derive(Clone)]
pub(super) struct Endpoint {
    pub guard: Guard,
    /// Watertable's own operations.
    pub json: Json,
}

impl Endpoint {
    /// Adds the endpoint to the routes of the port.
    pub(crate) fn routes(self, router: Router) -> Router {
        let handler = any(async |State(endpoint): State<Self>, request| endpoint.handle(request).await);
        let endpoint = Router::new().route("/", handler.clone()).route("/ping", handler).with_state(self);
        router.merge(endpoint).fallback(unknown_path)
    }

    pub(crate) fn handle(&self, request: Request) -> BoxFuture<'_, Response<Body>> {
        Box::pin(root(self, request))
    }
}

async fn unknown_path(request: Request) -> Response<Body> {
    let is_grpc = request
        .headers()
        .get(header::CONTENT_TYPE)
        .is_some_and(|kind| kind.as_bytes().starts_with(b"application/grpc"));
    if is_grpc {
        return tonic::Status::unimplemented("there is no such service").into_http();
    }
    not_found()
}

/// DynamoDB's response to a request that is not for its API.
pub(super) fn not_found() -> Response<Body> {
    plain(StatusCode::NOT_FOUND, "<UnknownOperationException/>\n")
}

fn plain(status: StatusCode, text: impl Into<Body>) -> Response<Body> {
    let mut response = Response::new(text.into());
    *response.status_mut() = status;
    response
}

/// Answers a load balancer: with `healthy` if the node is ready, otherwise with status 503.
pub(super) fn health(node: &Node, healthy: String) -> Response<Body> {
    if node.is_ready() {
        return plain(StatusCode::OK, healthy);
    }
    plain(
        StatusCode::SERVICE_UNAVAILABLE,
        "the node is not a member of its cluster yet, or finds no leader\n",
    )
}

async fn root(endpoint: &Endpoint, request: Request) -> Response<Body> {
    let node = endpoint.guard.node();
    let is_from_page =
        request.headers().contains_key(header::ORIGIN) && cors::allows(node, request.headers());
    let is_long = request.uri().query().is_some_and(|query| query.len() > HEADERS_BYTES_MAX);
    let mut response = match *request.method() {
        _ if is_long => plain(StatusCode::BAD_REQUEST, "The request line is too large\n"),
        Method::POST => post(endpoint, request).await,
        Method::GET if request.uri().path() == "/" && wants_page(request.headers()) => {
            Redirect::temporary("/console/").into_response()
        }
        Method::GET if let Some(service) = services::other(request.headers()) => {
            services::refuse(service, request.headers())
        }
        Method::GET | Method::HEAD => {
            let (parts, _) = request.into_parts();
            health(node, format!("healthy: {} ", host(&parts)))
        }
        Method::OPTIONS => preflight(request.headers(), is_from_page),
        _ => not_found(),
    };
    let headers = response.headers_mut();
    headers.insert(&REQUEST_ID, request_id(node));
    headers.insert(header::SERVER, HeaderValue::from_static("Server"));
    if is_from_page {
        headers.insert(header::ACCESS_CONTROL_ALLOW_ORIGIN, HeaderValue::from_static("*"));
        let exposed = HeaderValue::from_static("x-amzn-RequestId,x-amz-crc32,x-amzn-ErrorType,Date");
        headers.insert(header::ACCESS_CONTROL_EXPOSE_HEADERS, exposed);
    }
    response
}

/// Whether a person has opened the address in a browser. Java's HTTP client lists HTML among other types, but not XHTML.
fn wants_page(headers: &HeaderMap) -> bool {
    let accepted = headers.get(header::ACCEPT).and_then(|kinds| kinds.to_str().ok());
    accepted.is_some_and(|kinds| kinds == "text/html" || kinds.contains("application/xhtml+xml"))
}

/// The address at which the client reached this node.
fn host(parts: &Parts) -> &str {
    parts.headers.get(header::HOST).and_then(|host| host.to_str().ok()).unwrap_or_default()
}

/// A random id of 52 characters in base 32, like DynamoDB's.
fn request_id(node: &Node) -> HeaderValue {
    const ALPHABET: &[u8; 32] = b"ABCDEFGHIJKLMNOPQRSTUVWXYZ012345";
    let mut id = [0; 52];
    for part in id.chunks_mut(12) {
        let mut random = node.random();
        for character in part {
            *character = ALPHABET[(random % 32) as usize];
            random /= 32;
        }
    }
    HeaderValue::from_bytes(&id).expect("letters and digits make a header")
}

/// Answers a CORS preflight request. Source: Fetch Standard, "CORS-preflight fetch".
fn preflight(headers: &HeaderMap, is_allowed: bool) -> Response<Body> {
    let mut response = plain(StatusCode::OK, Body::empty());
    let pairs = [
        (header::ACCESS_CONTROL_REQUEST_METHOD, header::ACCESS_CONTROL_ALLOW_METHODS),
        (header::ACCESS_CONTROL_REQUEST_HEADERS, header::ACCESS_CONTROL_ALLOW_HEADERS),
    ];
    if is_allowed {
        for (from, to) in pairs {
            if let Some(value) = headers.get(from) {
                response.headers_mut().insert(to, value.clone());
            }
        }
        response.headers_mut().insert(header::ACCESS_CONTROL_MAX_AGE, HeaderValue::from_static("172800"));
    }
    response
}

/// Handles a request for an operation.
async fn post(endpoint: &Endpoint, request: Request) -> Response<Body> {
    let (node, (parts, body)) = (endpoint.guard.node(), request.into_parts());
    let known = check_target(target(&parts.headers));
    if let Some(service) = known.as_ref().err().and_then(|_| services::other(&parts.headers)) {
        return Box::pin(services::serve(&endpoint.guard, service, &parts, body)).await;
    }
    if parts.uri.path() != "/" || !has_json(&parts.headers) {
        drain(&parts, body).await;
        return not_found();
    }
    let encoding = accepted(&parts.headers);
    let result = match read(node, DYNAMODB, known, &parts, body).await {
        Ok(received) if let Some(operation) = grpc::streamed_operation(target(&parts.headers)) => {
            let streamed = Box::pin(stream(endpoint, &parts, &operation, &received)).await;
            return streamed.unwrap_or_else(|fault| respond(None, Err(fault)));
        }
        Ok(received) if received.len() > HEAVY_BYTES_MIN || is_compressed(&parts.headers) => {
            let endpoint = endpoint.clone();
            let work = async move { execute(&endpoint, &parts, received).await };
            Box::pin(node.offload(work)).await.unwrap_or_else(|error| Err(error.into()))
        }
        Ok(received) => execute(endpoint, &parts, received).await,
        Err(Rejection { fault, body }) => Err(first_fault(&parts.headers, &body, fault)),
    };
    if encoding.is_some() && result.as_ref().is_ok_and(|body| body.len() > HEAVY_BYTES_MIN) {
        let Some(permit) = node.try_admit_compression() else { return respond(None, result) };
        let compress = move || {
            let _permit = permit;
            respond(encoding, result)
        };
        let compressed = Box::pin(node.run_blocking(compress)).await;
        return compressed.unwrap_or_else(|error| respond(None, Err(error.into())));
    }
    respond(encoding, result)
}

fn check_target(target: &str) -> Result<(), Fault> {
    let exists = dynamodb::exists(target)
        || grpc::operation(target).is_some()
        || grpc::streamed_operation(target).is_some();
    if exists {
        return Ok(());
    }
    Err(dynamodb::alternative(target)
        .map_or_else(|| Fault::UnknownOperation(target.to_owned()), Fault::Absent))
}

/// Verifies the signature of a request and executes its operation.
async fn execute(endpoint: &Endpoint, parts: &Parts, received: Bytes) -> Result<Vec<u8>, Fault> {
    let principal = verify(endpoint.guard.node(), DYNAMODB, parts, &received)
        .map_err(|fault| first_fault(&parts.headers, &received, fault))?;
    let call = call_of(parts, &received);
    let body = decompress(parts, received)?;
    let target = target(&parts.headers);
    let operation = target.rsplit('.').next().unwrap_or_default();
    let caller = endpoint.guard.admit(principal, remote(parts), operation)?.traced_by(&parts.headers);
    let call = call.map(|(call, attempt)| (caller.scope_call_id(call), attempt));
    let result = dynamodb::execute(&caller, target, host(parts), call, &body)
        .unwrap_or_else(|| Box::pin(execute_own(&endpoint.json, &caller, target, &body)))
        .await;
    caller.record_status(result.as_ref().map_or_else(|fault| fault.exception().status, |_| 200));
    result
}

/// The same for an operation that responds line by line.
async fn stream(
    endpoint: &Endpoint,
    parts: &Parts,
    operation: &MethodDescriptor,
    received: &[u8],
) -> Result<Response<Body>, Fault> {
    let principal = verify(endpoint.guard.node(), DYNAMODB, parts, received)?;
    let caller = endpoint.guard.admit(principal, remote(parts), operation.name())?.traced_by(&parts.headers);
    let lines = Json::stream(&caller, operation, received).await.map_err(Fault::from);
    let lines = lines.inspect_err(|fault| caller.record_status(fault.exception().status))?;
    Ok(([(header::CONTENT_TYPE, "application/x-ndjson")], lines).into_response())
}

/// Executes one of Watertable's own operations.
async fn execute_own(json: &Json, caller: &Guarded, target: &str, body: &[u8]) -> Result<Vec<u8>, Fault> {
    let operation = grpc::operation(target).ok_or_else(|| Fault::UnknownOperation(target.to_owned()))?;
    Ok(json.call(caller, &operation, body).await?)
}

pub(super) fn target(headers: &HeaderMap) -> &str {
    headers.get(&TARGET).and_then(|target| target.to_str().ok()).unwrap_or_default()
}

/// The id of the call that a request is an attempt of, and the number of the attempt, from 1. AWS's SDKs send the same
/// invocation id and body with every attempt. The body is part of our id, because a recorded request may be replayed with
/// another body.
fn call_of(parts: &Parts, body: &[u8]) -> Option<(CallId, u32)> {
    let (name, number) = invocation::named_attempt(&parts.headers)?;
    let is_first = parts.extensions.get::<FirstAttempt>().is_some();
    Some((CallId::of(name.as_bytes(), body), if is_first { 1 } else { number }))
}

/// The fault to report for a rejected request. DynamoDB reports invalid JSON first, but not a missing body; so do we, if
/// the check is cheap.
fn first_fault(headers: &HeaderMap, body: &[u8], fault: Fault) -> Fault {
    let is_cheap = (1..=SMALL_BYTES_MAX).contains(&body.len()) && !is_compressed(headers);
    if is_cheap { dynamodb::check_json(body).err().unwrap_or(fault) } else { fault }
}
