//! The DynamoDB protocol over HTTP/1.1 and h2c: sizes, encodings and signatures of requests, checksums of answers, and
//! the requests of browsers and load balancers.
//!
//! The checks have DynamoDB's order: size, JSON syntax, operation, signature, then kinds and constraints (`dispatch`).
//! But a client without permission must not cause costly work: the head is checked before the body is read, the
//! signature before the body is decompressed, and the JSON syntax of a rejected request only if its body is small.
//! Large bodies are processed on other threads (`Node::aside`).
//!
//! A body is read to its end even if the request is rejected: otherwise a client that is still sending would see a
//! reset connection instead of the answer.

use std::{io::Read, time::Duration};

use axum::{
    Router,
    body::{Body, HttpBody},
    extract::{Request, State},
    http::{HeaderMap, HeaderName, HeaderValue, Method, Response, StatusCode, header, request::Parts},
    response::{IntoResponse, Redirect},
    routing::any,
};
use bytes::{Bytes, BytesMut};
use flate2::{
    Compression,
    read::{GzEncoder, MultiGzDecoder, ZlibDecoder, ZlibEncoder},
};
use futures::{StreamExt, future::BoxFuture};
use tokio::time::timeout;
use watertable_core::{
    access::signature,
    model::{id::CallId, json::Object, limits::REQUEST_BYTES_MAX},
};
use watertable_engine::{
    guard::{Guard, Guarded, Principal},
    node::{Error, Node, Share},
};
use watertable_wire::rpc::Remote;

use super::{cors, dispatch, error::Fault, json};
use crate::grpc::Json;

/// The content type of DynamoDB's JSON.
const CONTENT_TYPE: &str = "application/x-amz-json-1.0";
/// Maximum bytes of all headers together, and of the query.
const HEADERS_BYTES_MAX: usize = 16 * 1024;
/// Largest body of a rejected request that is checked for JSON syntax.
const JUDGED_BYTES_MAX: usize = 16 * 1024;
/// Larger bodies, and all compressed ones, are processed on other threads.
const HEAVY_BYTES_MIN: usize = 128 * 1024;
/// Largest request to another service, which is parsed as a tree of many times its size. Ten of the longest filters fit.
const OTHER_BYTES_MAX: usize = 256 * 1024;
/// How long a client may take to send a body.
const BODY_DEADLINE: Duration = Duration::from_secs(60);
/// The same for a request that is already rejected.
const REFUSED_DEADLINE: Duration = Duration::from_secs(5);
/// Maximum bytes that are read of a body that is too large.
const REFUSED_BYTES_MAX: usize = 8 * REQUEST_BYTES_MAX;
/// Smaller answers are not compressed.
const COMPRESSED_BYTES_MIN: usize = 4 * 1024;

// A name that is given as text is parsed at every use.
static TARGET: HeaderName = HeaderName::from_static("x-amz-target");
static INVOCATION_ID: HeaderName = HeaderName::from_static("amz-sdk-invocation-id");
static ATTEMPT: HeaderName = HeaderName::from_static("amz-sdk-request");
static REQUEST_ID: HeaderName = HeaderName::from_static("x-amzn-requestid");
static CHECKSUM: HeaderName = HeaderName::from_static("x-amz-crc32");

/// The endpoint of the protocol.
#[derive(Clone)]
pub struct Endpoint {
    /// The node that answers.
    pub node: Guard,
    /// Watertable's own operations.
    pub own: Json,
}

impl Endpoint {
    /// Adds it to the routes of the port.
    pub fn routes(self, router: Router) -> Router {
        let answer = any(async |State(endpoint): State<Self>, request| endpoint.answer(request).await);
        let endpoint = Router::new().route("/", answer.clone()).route("/ping", answer).with_state(self);
        router.merge(endpoint).fallback(elsewhere)
    }

    /// Answers a request for one of its paths.
    pub fn answer(&self, request: Request) -> BoxFuture<'_, Response<Body>> {
        Box::pin(root(&self.node, &self.own, request))
    }
}

/// Answers requests to unknown paths.
async fn elsewhere(request: Request) -> Response<Body> {
    let is_grpc = request
        .headers()
        .get(header::CONTENT_TYPE)
        .is_some_and(|kind| kind.as_bytes().starts_with(b"application/grpc"));
    if is_grpc {
        return tonic::Status::unimplemented("there is no such service").into_http();
    }
    not_found()
}

/// DynamoDB's answer to a request that is not for its API.
pub(crate) fn not_found() -> Response<Body> {
    plain(StatusCode::NOT_FOUND, "<UnknownOperationException/>\n")
}

fn plain(status: StatusCode, text: impl Into<Body>) -> Response<Body> {
    let mut response = Response::new(text.into());
    *response.status_mut() = status;
    response
}

/// Answers a load balancer: with `healthy` if the node is ready, otherwise with status 503.
pub(crate) fn health(node: &Node, healthy: String) -> Response<Body> {
    if node.is_ready() {
        return plain(StatusCode::OK, healthy);
    }
    plain(
        StatusCode::SERVICE_UNAVAILABLE,
        "the node is not a member of its cluster yet, or finds no leader\n",
    )
}

async fn root(node: &Guard, own: &Json, request: Request) -> Response<Body> {
    let is_from_page = request.headers().contains_key(header::ORIGIN) && lets_in(node, request.headers());
    let is_long = request.uri().query().is_some_and(|query| query.len() > HEADERS_BYTES_MAX);
    let mut response = match *request.method() {
        _ if is_long => plain(StatusCode::BAD_REQUEST, "The request line is too large\n"),
        Method::POST => post(node, own, request).await,
        Method::GET if request.uri().path() == "/" && wants_page(request.headers()) => {
            Redirect::temporary("/console/").into_response()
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

/// Whether a request may use this node as far as web pages are concerned. If there are access keys, they alone decide.
pub(crate) fn lets_in(node: &Node, headers: &HeaderMap) -> bool {
    !node.catalog().access_keys.is_empty() || cors::is_welcome(headers, node.address(), node.cors())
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
fn preflight(asked: &HeaderMap, is_let_in: bool) -> Response<Body> {
    let mut response = plain(StatusCode::OK, Body::empty());
    let pairs = [
        (header::ACCESS_CONTROL_REQUEST_METHOD, header::ACCESS_CONTROL_ALLOW_METHODS),
        (header::ACCESS_CONTROL_REQUEST_HEADERS, header::ACCESS_CONTROL_ALLOW_HEADERS),
    ];
    if is_let_in {
        for (from, to) in pairs {
            if let Some(value) = asked.get(from) {
                response.headers_mut().insert(to, value.clone());
            }
        }
        response.headers_mut().insert(header::ACCESS_CONTROL_MAX_AGE, HeaderValue::from_static("172800"));
    }
    response
}

/// Answers a request for an operation.
async fn post(node: &Guard, own: &Json, request: Request) -> Response<Body> {
    let (parts, body) = request.into_parts();
    if parts.uri.path() != "/" || !has_json(&parts.headers) {
        drain(&parts, body).await;
        return not_found();
    }
    let packing = accepted(&parts.headers);
    let answered = match read(node, signature::DYNAMODB, &parts, body).await {
        Ok(received) if received.len() > HEAVY_BYTES_MIN || is_packed(&parts.headers) => {
            let (guard, own) = (node.clone(), own.clone());
            let work = async move { work(&guard, &own, &parts, received).await };
            Box::pin(node.aside(work)).await.unwrap_or_else(|error| Err(error.into()))
        }
        Ok(received) => work(node, own, &parts, received).await,
        Err(fault) => Err(fault),
    };
    respond(packing, answered)
}

/// Verifies the signature of a request and runs its operation.
async fn work(node: &Guard, own: &Json, parts: &Parts, received: Bytes) -> Result<Vec<u8>, Fault> {
    let principal = verify(node, signature::DYNAMODB, parts, &received)
        .map_err(|fault| judge(signature::DYNAMODB, &parts.headers, &received, fault))?;
    let call = call_of(&parts.headers, &received);
    let body = unpacked(parts, received)?;
    let target = target(&parts.headers);
    let node = node.admit(principal, remote(parts), dispatch::operation_name(target))?;
    let call = call.map(|(call, attempt)| (node.own_call(call), attempt));
    let answer = dispatch::run((&node, own), target, (host(parts), call), &body).await;
    node.answered(answer.as_ref().map_or_else(|fault| fault.exception().status, |_| 200));
    answer
}

fn remote(parts: &Parts) -> Remote {
    parts.extensions.get().copied().unwrap_or_default()
}

fn target(headers: &HeaderMap) -> &str {
    headers.get(&TARGET).and_then(|target| target.to_str().ok()).unwrap_or_default()
}

/// The id of the call that a request is an attempt of, and the number of the attempt, from 1. AWS's SDKs send the same
/// invocation id and body with every attempt. The body is part of our id, because a recorded request may be replayed with
/// another body.
fn call_of(headers: &HeaderMap, body: &[u8]) -> Option<(CallId, u32)> {
    let id = headers.get(&INVOCATION_ID).map(|name| CallId::of(name.as_bytes(), body))?;
    let attempt = headers.get(&ATTEMPT).and_then(|request| request.to_str().ok());
    let mut parts = attempt.unwrap_or_default().split(';').map(str::trim);
    let number = parts.find_map(|part| part.strip_prefix("attempt=")?.parse().ok());
    Some((id, number.unwrap_or(1)))
}

/// Whether the headers say that the body is JSON.
pub(crate) fn has_json(headers: &HeaderMap) -> bool {
    let kind = headers.get(header::CONTENT_TYPE).and_then(|kind| kind.to_str().ok()).unwrap_or_default();
    let kind = kind.split(';').next().unwrap_or_default().trim();
    kind.eq_ignore_ascii_case(CONTENT_TYPE) || kind.eq_ignore_ascii_case("application/json")
}

/// Whether the headers say that the body is compressed.
fn is_packed(headers: &HeaderMap) -> bool {
    headers.get(header::CONTENT_ENCODING).is_some_and(|name| !name.is_empty() && name != "identity")
}

/// The fault to answer a rejected request with. DynamoDB reports invalid JSON first, but not a missing body; so do we,
/// if the check is cheap.
fn judge(service: &str, headers: &HeaderMap, received: &[u8], refusal: Fault) -> Fault {
    let is_judged = (1..=JUDGED_BYTES_MAX).contains(&received.len()) && !is_packed(headers);
    if service != signature::DYNAMODB || !is_judged {
        return refusal;
    }
    dispatch::check_json(received).err().unwrap_or(refusal)
}

/// Reads the body of a request if its head passes all checks; otherwise only a small body, to check its syntax.
async fn read(node: &Node, service: &'static str, parts: &Parts, body: Body) -> Result<Bytes, Fault> {
    let length =
        parts.headers.get(header::CONTENT_LENGTH).and_then(|length| length.to_str().ok()?.parse().ok());
    if length.is_some_and(|length: usize| length > REQUEST_BYTES_MAX) {
        drain(parts, body).await;
        return Err(Fault::TooLarge); // whoever asks, as in DynamoDB
    }
    if let Some(refusal) = admit(node, service, parts).await.err() {
        let is_small = length.is_some_and(|length| length <= JUDGED_BYTES_MAX);
        if !is_small || is_packed(&parts.headers) {
            drain(parts, body).await;
            return Err(refusal);
        }
        let received = timeout(REFUSED_DEADLINE, receive(body)).await.unwrap_or(Err(BROKEN))?;
        return Err(judge(service, &parts.headers, &received, refusal));
    }
    let header_bytes = parts.headers.iter().map(|(name, value)| name.as_str().len() + value.len() + 4);
    let header_bytes: usize = header_bytes.sum();
    let received = timeout(BODY_DEADLINE, receive(body)).await.unwrap_or(Err(BROKEN))?;
    if header_bytes > HEADERS_BYTES_MAX { Err(Fault::HeadersTooLarge) } else { Ok(received) }
}

/// Checks by the head alone whether the operation exists and the client may use this endpoint.
async fn admit(node: &Node, service: &'static str, parts: &Parts) -> Result<(), Fault> {
    if service == signature::DYNAMODB && !dispatch::exists(target(&parts.headers)) {
        return Err(Fault::UnknownOperation(target(&parts.headers).to_owned()));
    }
    // After a restart, the access keys in this node's catalog may be out of date.
    node.settled().await?;
    let catalog = node.catalog();
    let signed = signed(service, parts, &[]);
    if catalog.access_keys.is_empty() {
        admit_without_keys(node, parts)?;
        return signature::accept_any(&signed).map_err(Fault::Auth);
    }
    let is_known = |id: &str| catalog.access_keys.get(id).is_some_and(|key| !key.is_disabled);
    signature::check_head(&signed, is_known, node.machine_ms()).map_err(Fault::Auth)
}

/// While there are no access keys: allows only clients on this machine, and of web pages only allowed ones.
fn admit_without_keys(node: &Node, parts: &Parts) -> Result<(), Fault> {
    if !remote(parts).is_local {
        return Err(Fault::NotLocal);
    }
    if lets_in(node, &parts.headers) { Ok(()) } else { Err(Fault::ForeignPage) }
}

/// Verifies the signature of a request with an accepted head. Without access keys, only checks the client again.
fn verify(node: &Node, service: &'static str, parts: &Parts, received: &[u8]) -> Result<Principal, Fault> {
    let catalog = node.catalog();
    if catalog.access_keys.is_empty() {
        // The last key may have been deleted since the head was checked.
        return admit_without_keys(node, parts).map(|()| Principal::Local);
    }
    Principal::of_signed(&signed(service, parts, received), &catalog, node.machine_ms()).map_err(Fault::Auth)
}

fn signed<'a>(service: &'static str, parts: &'a Parts, body: &'a [u8]) -> signature::Request<'a> {
    signature::Request {
        service,
        method: parts.method.as_str(),
        path: parts.uri.path(),
        query: parts.uri.query().unwrap_or_default(),
        headers: &parts.headers,
        body: Some(body),
    }
}

/// A request to another service than DynamoDB; its client is authenticated.
pub(crate) struct Admitted {
    pub node: Guarded,
    pub method: Method,
    pub path: String,
    /// Still percent-encoded; see [`signature::query_parameter`].
    pub query: String,
    pub body: Bytes,
}

/// Reads a request to another service and authenticates its client.
pub(crate) async fn admit_to(
    node: &Guard,
    (service, operation): (&'static str, &'static str),
    request: Request,
) -> Result<Admitted, Fault> {
    let (parts, body) = request.into_parts();
    let received = read(node, service, &parts, body).await?;
    let own = node.clone();
    let open = async move {
        let node = own.admit(verify(&own, service, &parts, &received)?, remote(&parts), operation)?;
        let body = unpacked(&parts, received)?;
        if body.len() > OTHER_BYTES_MAX {
            return Err(Fault::Plain(format!("the request is longer than {OTHER_BYTES_MAX} bytes")));
        }
        let (path, query) = (parts.uri.path().to_owned(), parts.uri.query().unwrap_or_default().to_owned());
        Ok(Admitted { node, method: parts.method, path, query, body })
    };
    node.aside(open).await?
}

/// Reads and discards the body of a rejected request, so that the client can read the answer; gives up if that takes
/// too long. Releases the request's share of memory first, as nothing is kept.
async fn drain(parts: &Parts, body: Body) {
    if let Some(share) = parts.extensions.get::<Share>() {
        share.release();
    }
    let mut chunks = body.into_data_stream();
    let mut bytes = 0;
    let drained = async {
        while let Some(Ok(chunk)) = chunks.next().await {
            bytes += chunk.len();
            if bytes > REFUSED_BYTES_MAX {
                return;
            }
        }
    };
    let _ = timeout(REFUSED_DEADLINE, drained).await; // the answer is the same after a timeout
}

/// Decompresses a body.
fn unpacked(parts: &Parts, received: Bytes) -> Result<Bytes, Fault> {
    let encoding =
        parts.headers.get(header::CONTENT_ENCODING).map(|name| name.as_bytes().to_ascii_lowercase());
    let unpacked = match encoding.as_deref() {
        None | Some(b"identity" | b"") => return Ok(received),
        Some(b"gzip" | b"x-gzip") => unpack(MultiGzDecoder::new(&*received))?,
        Some(b"deflate") => unpack(ZlibDecoder::new(&*received))?,
        Some(_) => return Err(Fault::Encoding),
    };
    if let Some(share) = parts.extensions.get::<Share>() {
        share.take(unpacked.len())?;
    }
    Ok(unpacked)
}

/// The fault for a body that did not arrive. If it broke off or its chunks are invalid, it counts as invalid JSON.
fn broken(error: axum::Error) -> Fault {
    let source = error.into_inner();
    let status = source.downcast_ref::<tonic::Status>().map(tonic::Status::code);
    if status == Some(tonic::Code::ResourceExhausted) { Error::Overloaded.into() } else { BROKEN }
}

const BROKEN: Fault = Fault::Body(json::Fault::Syntax);

async fn receive(body: Body) -> Result<Bytes, Fault> {
    let mut chunks = body.into_data_stream();
    let mut whole = Bytes::new();
    let mut more = BytesMut::new();
    let mut bytes = 0;
    // The length says where a body ends. Waiting to be told would take the connection's task another turn.
    while !chunks.is_end_stream()
        && let Some(chunk) = chunks.next().await
    {
        let chunk = chunk.map_err(broken)?;
        bytes += chunk.len();
        if bytes > REFUSED_BYTES_MAX {
            return Err(Fault::TooLarge);
        }
        if bytes > REQUEST_BYTES_MAX {
            more.clear();
        } else if bytes == chunk.len() {
            whole = chunk; // most bodies come in one piece
        } else {
            if more.is_empty() {
                more.extend_from_slice(&whole);
            }
            more.extend_from_slice(&chunk);
        }
    }
    match bytes {
        bytes if bytes > REQUEST_BYTES_MAX => Err(Fault::TooLarge),
        _ if more.is_empty() => Ok(whole),
        _ => Ok(more.freeze()),
    }
}

fn unpack(packed: impl Read) -> Result<Bytes, Fault> {
    let mut unpacked = Vec::new();
    let read = packed.take(REQUEST_BYTES_MAX as u64 + 1).read_to_end(&mut unpacked);
    read.map_err(|_| Fault::Encoding)?;
    match unpacked.len() {
        0 => Err(Fault::Encoding),
        bytes if bytes > REQUEST_BYTES_MAX => Err(Fault::TooLarge),
        _ => Ok(unpacked.into()),
    }
}

/// `packing`: the compression that the client accepts.
fn respond(packing: Option<Packing>, answered: Result<Vec<u8>, Fault>) -> Response<Body> {
    if let Err(Fault::TooLarge) = answered {
        // DynamoDB's answer to this one fault is empty.
        let response =
            Response::builder().status(StatusCode::PAYLOAD_TOO_LARGE).header(header::CONNECTION, "close");
        return response.body(Body::empty()).expect("the head is valid");
    }
    let (status, body) = match answered {
        Ok(body) => (StatusCode::OK, body),
        Err(fault) => {
            let exception = fault.exception();
            let status = StatusCode::from_u16(exception.status).expect("the table has statuses of HTTP");
            let mut body = Vec::new();
            let mut object = Object::begin(&mut body);
            object.text("__type", &format!("{}#{}", exception.namespace, exception.name));
            if let Some(message) = &exception.message {
                object.text(exception.message_member(), message);
            }
            if let Some(item) = exception.item
                && let Err(error) = object.item("Item", item)
            {
                tracing::error!(%error, "a stored item does not decode");
            }
            if let Err(error) = exception.reasons_out(&mut object) {
                tracing::error!(%error, "a stored item does not decode");
            }
            object.end();
            (status, body)
        }
    };
    let mut response = Response::new(Body::empty());
    *response.status_mut() = status;
    let headers = response.headers_mut();
    headers.insert(header::CONTENT_TYPE, HeaderValue::from_static(CONTENT_TYPE));
    let body = match packing.filter(|_| body.len() > COMPRESSED_BYTES_MIN) {
        None => body,
        Some(packing) => {
            let packed = packing.pack(&body);
            headers.insert(header::CONTENT_ENCODING, HeaderValue::from_static(packing.name()));
            packed
        }
    };
    // The checksum covers the bytes as sent: clients check it before they decompress.
    headers.insert(&CHECKSUM, HeaderValue::from(crc32fast::hash(&body)));
    *response.body_mut() = Body::from(body);
    response
}

/// How an answer is compressed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Packing {
    Gzip,
    Deflate,
}

impl Packing {
    fn name(self) -> &'static str {
        match self {
            Self::Gzip => "gzip",
            Self::Deflate => "deflate",
        }
    }

    fn pack(self, body: &[u8]) -> Vec<u8> {
        let mut packed = Vec::with_capacity(body.len() / 4);
        let level = Compression::fast();
        let read = match self {
            Self::Gzip => GzEncoder::new(body, level).read_to_end(&mut packed),
            Self::Deflate => ZlibEncoder::new(body, level).read_to_end(&mut packed),
        };
        read.expect("memory can be read");
        packed
    }
}

/// The best compression a client accepts. Source: RFC 9110, 12.5.3.
fn accepted(headers: &HeaderMap) -> Option<Packing> {
    let values = headers.get_all(header::ACCEPT_ENCODING).iter();
    let values = values.filter_map(|value| value.to_str().ok()).flat_map(|value| value.split(','));
    let mut best = None;
    for value in values {
        let (name, parameters) = value.split_once(';').unwrap_or((value, ""));
        let packing = match name.trim().to_ascii_lowercase().as_str() {
            "gzip" | "x-gzip" | "*" => Packing::Gzip,
            "deflate" => Packing::Deflate,
            _ => continue,
        };
        let quality = parameters.split(';').find_map(|parameter| parameter.trim().strip_prefix("q="));
        let quality = quality.map_or(Some(1.0), |quality| quality.trim().parse().ok());
        let quality: f32 = quality.unwrap_or(0.0);
        if quality > 0.0 && best.is_none_or(|(known, _)| quality > known) {
            best = Some((quality, packing));
        }
    }
    best.map(|(_, packing)| packing)
}

#[cfg(test)]
#[path = "http_test.rs"]
mod tests;
