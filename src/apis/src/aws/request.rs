//! Reads and authenticates a signed request, over HTTP/1.1 or h2c.
//!
//! A client without permission must not cause costly work: the head is checked before the body is read, and the signature
//! before the body is decompressed.
//!
//! A body is read to its end even if the request is rejected: otherwise a client that is still sending would see a
//! reset connection instead of the response.

use std::time::Duration;

use axum::{
    body::{Body, HttpBody},
    http::{HeaderMap, header, request::Parts},
};
use bytes::{Bytes, BytesMut};
use futures::StreamExt;
use tokio::time::timeout;
use watertable_core::{access::signature, model::limits::REQUEST_BYTES_MAX};
use watertable_engine::{
    guard::Principal,
    node::{Error, Node, Reservation},
};
use watertable_wire::rpc::Remote;

use super::{compression::is_compressed, cors, error::Fault};

/// The content type of AWS's JSON protocol.
pub(crate) const CONTENT_TYPE: &str = "application/x-amz-json-1.0";
/// Maximum bytes of all headers together, and of the query.
pub(crate) const HEADERS_BYTES_MAX: usize = 16 * 1024;
/// Largest body of a rejected request that is still read, so that its syntax can be checked.
pub(crate) const SMALL_BYTES_MAX: usize = 16 * 1024;
/// How long a client may take to send a body.
const BODY_TIMEOUT: Duration = Duration::from_secs(60);
/// The same for a request that is already rejected.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(5);
/// Maximum bytes that are read of a body that is too large.
const DRAIN_BYTES_MAX: usize = 8 * REQUEST_BYTES_MAX;
const BROKEN: Fault = Fault::Serialization(None);

/// A request that is rejected before its signature is verified.
pub(crate) struct Rejection {
    pub fault: Fault,
    /// Its body, if that is small and the head is the reason; otherwise empty.
    pub body: Bytes,
}

impl From<Fault> for Rejection {
    fn from(fault: Fault) -> Self {
        Self { fault, body: Bytes::new() }
    }
}

pub(crate) fn remote(parts: &Parts) -> Remote {
    parts.extensions.get().copied().unwrap_or_default()
}

/// Whether the headers say that the body is JSON.
pub(crate) fn has_json(headers: &HeaderMap) -> bool {
    let kind = headers.get(header::CONTENT_TYPE).and_then(|kind| kind.to_str().ok()).unwrap_or_default();
    let kind = kind.split(';').next().unwrap_or_default().trim();
    kind.eq_ignore_ascii_case(CONTENT_TYPE) || kind.eq_ignore_ascii_case("application/json")
}

/// Reads the body of a request if its head passes all checks; otherwise only a small body. `known`: whether the API
/// has the operation.
pub(crate) async fn read(
    node: &Node,
    service: &'static str,
    known: Result<(), Fault>,
    parts: &Parts,
    body: Body,
) -> Result<Bytes, Rejection> {
    let length =
        parts.headers.get(header::CONTENT_LENGTH).and_then(|length| length.to_str().ok()?.parse().ok());
    if length.is_some_and(|length: usize| length > REQUEST_BYTES_MAX) {
        drain(parts, body).await;
        return Err(Fault::TooLarge.into()); // for any caller, as in DynamoDB
    }
    if let Err(fault) = check_head(node, service, known, parts).await {
        let is_small = length.is_some_and(|length| length <= SMALL_BYTES_MAX);
        if !is_small || is_compressed(&parts.headers) {
            drain(parts, body).await;
            return Err(fault.into());
        }
        let body = timeout(DRAIN_TIMEOUT, receive(body)).await.unwrap_or(Err(BROKEN))?;
        return Err(Rejection { fault, body });
    }
    let header_bytes = parts.headers.iter().map(|(name, value)| name.as_str().len() + value.len() + 4);
    let header_bytes: usize = header_bytes.sum();
    let received = timeout(BODY_TIMEOUT, receive(body)).await.unwrap_or(Err(BROKEN))?;
    if header_bytes > HEADERS_BYTES_MAX { Err(Fault::HeadersTooLarge.into()) } else { Ok(received) }
}

/// Checks by the head alone whether the operation exists and the client may use this endpoint.
async fn check_head(
    node: &Node,
    service: &'static str,
    known: Result<(), Fault>,
    parts: &Parts,
) -> Result<(), Fault> {
    known?;
    // After a restart, the access keys in this node's catalog may be out of date.
    node.ensure_catalog_synced().await?;
    let catalog = node.catalog();
    let signed = signed(service, parts, &[]);
    if catalog.access_keys.is_empty() {
        admit_without_keys(node, parts)?;
        return signature::accept_any(&signed).map_err(Fault::Auth);
    }
    if !cors::allows(node, &parts.headers) {
        return Err(Fault::ForeignPage);
    }
    let is_known = |id: &str| catalog.access_keys.get(id).is_some_and(|key| !key.is_disabled);
    signature::check_head(&signed, is_known, node.machine_ms()).map_err(Fault::Auth)
}

/// While there are no access keys: allows only clients on this machine, and of web pages only allowed ones.
fn admit_without_keys(node: &Node, parts: &Parts) -> Result<(), Fault> {
    if !remote(parts).is_local {
        return Err(Fault::NotLocal);
    }
    if cors::allows(node, &parts.headers) { Ok(()) } else { Err(Fault::ForeignPage) }
}

/// Verifies the signature of a request with an accepted head. Without access keys, only checks the client again.
pub(crate) fn verify(
    node: &Node,
    service: &'static str,
    parts: &Parts,
    received: &[u8],
) -> Result<Principal, Fault> {
    let catalog = node.catalog();
    if catalog.access_keys.is_empty() {
        // The last key may have been deleted since the head was checked.
        return admit_without_keys(node, parts).map(|()| Principal::Local);
    }
    Principal::from_signature(&signed(service, parts, received), &catalog, node.machine_ms())
        .map_err(Fault::Auth)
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

/// Reads and discards the body of a rejected request, so that the client can read the response; gives up if that takes
/// too long. Releases the request's share of memory first, as nothing is kept.
pub(crate) async fn drain(parts: &Parts, body: Body) {
    if let Some(share) = parts.extensions.get::<Reservation>() {
        share.release();
    }
    let mut chunks = body.into_data_stream();
    let mut bytes = 0;
    let drained = async {
        while let Some(Ok(chunk)) = chunks.next().await {
            bytes += chunk.len();
            if bytes > DRAIN_BYTES_MAX {
                return;
            }
        }
    };
    let _ = timeout(DRAIN_TIMEOUT, drained).await; // the response is the same after a timeout
}

/// The fault for a body that did not arrive. If it broke off or its chunks are invalid, it counts as invalid JSON.
fn broken(error: axum::Error) -> Fault {
    let source = error.into_inner();
    let status = source.downcast_ref::<tonic::Status>().map(tonic::Status::code);
    if status == Some(tonic::Code::ResourceExhausted) { Error::Overloaded.into() } else { BROKEN }
}

async fn receive(body: Body) -> Result<Bytes, Fault> {
    let mut chunks = body.into_data_stream();
    let mut whole = Bytes::new();
    let mut more = BytesMut::new();
    let mut bytes = 0;
    // The length says where a body ends. Waiting for the end of the stream would take the connection's task another turn.
    while !chunks.is_end_stream()
        && let Some(chunk) = chunks.next().await
    {
        let chunk = chunk.map_err(broken)?;
        bytes += chunk.len();
        if bytes > DRAIN_BYTES_MAX {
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
