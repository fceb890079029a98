//! One call of a function, and how it can end.

use axum::http::HeaderValue;
use bytes::Bytes;
use serde_json::{Value, json};

/// The largest event or result, bytes: a little more than Lambda's 6 MB, which triggers keep to.
pub(crate) const PAYLOAD_BYTES_MAX: usize = 8 << 20;

/// What a trigger sends.
#[derive(Clone, Debug, Default)]
pub(crate) struct Call {
    pub event: Bytes,
    /// The name of its batch. Calls with the same name never overlap.
    pub batch: Option<HeaderValue>,
    /// JSON, as the Runtime API passes it on.
    pub client_context: Option<HeaderValue>,
    /// The alias by which the function was called.
    pub qualifier: Option<String>,
}

/// How a call has ended.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// The handler has returned this.
    Returned(Bytes),
    /// The handler has run and failed, with this error in Lambda's format.
    Failed(Bytes),
    /// The handler has not been called.
    Refused(Refusal),
}

/// Why a handler was not called.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Refusal {
    /// No child was free in time.
    Full,
    /// Its children do not start, for this reason.
    Broken(String),
    /// The host is stopping.
    Stopping,
}

/// An error in the format of Lambda's runtimes.
pub(crate) fn error_document(kind: &str, message: &str) -> Bytes {
    json!({ "errorType": kind, "errorMessage": message }).to_string().into()
}

/// Such an error in one line, for people.
pub fn describe_error(document: &[u8]) -> String {
    const CHARS_MAX: usize = 1000;
    let value: Value = serde_json::from_slice(document).unwrap_or_default();
    let text = match (value["errorType"].as_str(), value["errorMessage"].as_str()) {
        (Some(kind), Some(message)) => format!("{kind}: {message}"),
        _ => String::from_utf8_lossy(document).into_owned(),
    };
    text.chars().take(CHARS_MAX).collect()
}
