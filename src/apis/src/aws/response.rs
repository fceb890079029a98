//! Responses of AWS's JSON protocol, with the checksum that DynamoDB adds.

use axum::{
    body::Body,
    http::{HeaderName, HeaderValue, Response, StatusCode, header},
};
use watertable_core::model::json::Object;

use super::{compression::Encoding, error::Fault, request::CONTENT_TYPE};

/// Smaller responses are not compressed.
const COMPRESSED_BYTES_MIN: usize = 4 * 1024;
static CHECKSUM: HeaderName = HeaderName::from_static("x-amz-crc32");
static RETRY_AFTER: HeaderName = HeaderName::from_static("x-amz-retry-after");
/// The pause that an SDK is asked to make after a 503. By itself it uses up its attempts within a fifth of a second.
const RETRY_AFTER_MS: u32 = 2000;

/// Marks the response to a request that was unavailable or throttled.
#[derive(Clone, Copy)]
pub(crate) struct Unavailable;

/// `encoding`: the compression that the client accepts.
pub(crate) fn respond(encoding: Option<Encoding>, result: Result<Vec<u8>, Fault>) -> Response<Body> {
    if let Err(Fault::TooLarge) = result {
        // DynamoDB's response to this one fault is empty.
        let response =
            Response::builder().status(StatusCode::PAYLOAD_TOO_LARGE).header(header::CONNECTION, "close");
        return response.body(Body::empty()).expect("the head is valid");
    }
    let is_unavailable = matches!(&result, Err(Fault::Node(error)) if error.is_unavailable());
    let (status, body) = match result {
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
    if is_unavailable {
        response.extensions_mut().insert(Unavailable);
    }
    let headers = response.headers_mut();
    headers.insert(header::CONTENT_TYPE, HeaderValue::from_static(CONTENT_TYPE));
    if status == StatusCode::SERVICE_UNAVAILABLE {
        headers.insert(&RETRY_AFTER, HeaderValue::from(RETRY_AFTER_MS));
    }
    let body = match encoding.filter(|_| body.len() > COMPRESSED_BYTES_MIN) {
        None => body,
        Some(encoding) => {
            let compressed = encoding.compress(&body);
            headers.insert(header::CONTENT_ENCODING, HeaderValue::from_static(encoding.name()));
            compressed
        }
    };
    // The checksum covers the bytes as sent: clients check it before they decompress.
    headers.insert(&CHECKSUM, HeaderValue::from(crc32fast::hash(&body)));
    *response.body_mut() = Body::from(body);
    response
}

#[cfg(test)]
mod tests {
    use watertable_engine::node::Error;

    use super::*;

    #[test]
    fn only_a_503_asks_for_a_pause() {
        let pause = |error| respond(None, Err(Fault::Node(error))).headers().get(&RETRY_AFTER).cloned();
        assert_eq!(pause(Error::DiskFull), Some(HeaderValue::from(2000)));
        assert_eq!(pause(Error::Overloaded), None);
    }
}
