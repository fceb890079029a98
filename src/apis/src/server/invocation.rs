//! Reads the headers by which AWS's SDKs name a call and count its attempts.
//!
//! | SDK | id of the call | attempt |
//! |---|---|---|
//! | most | `amz-sdk-invocation-id` | `amz-sdk-request: attempt=NUMBER; max=…` |
//! | older ones for Java | `amz-sdk-invocation-id` | `amz-sdk-retry: RETRIES/DELAY/CAPACITY` |
//! | PHP, up to 3.391 at least | `aws-sdk-invocation-id` | `aws-sdk-retry: RETRIES/DELAY` |

use axum::http::{HeaderMap, HeaderName, HeaderValue};

// A name that is given as text is parsed at every use.
static INVOCATION_IDS: [HeaderName; 2] =
    [HeaderName::from_static("amz-sdk-invocation-id"), HeaderName::from_static("aws-sdk-invocation-id")];
static ATTEMPT: HeaderName = HeaderName::from_static("amz-sdk-request");
static RETRIES: [HeaderName; 2] =
    [HeaderName::from_static("amz-sdk-retry"), HeaderName::from_static("aws-sdk-retry")];

/// An SDK's invocation id, and its number of this attempt, from 1.
pub(super) fn named_attempt(headers: &HeaderMap) -> Option<(&HeaderValue, u32)> {
    let id = INVOCATION_IDS.iter().find_map(|name| headers.get(name))?;
    let after_retries = || retries(headers).map(|retries| retries.saturating_add(1));
    Some((id, attempt(headers).or_else(after_retries).unwrap_or(1)))
}

fn attempt(headers: &HeaderMap) -> Option<u32> {
    let mut parts = headers.get(&ATTEMPT)?.to_str().ok()?.split(';');
    parts.find_map(|part| part.trim().strip_prefix("attempt=")?.parse().ok())
}

fn retries(headers: &HeaderMap) -> Option<u32> {
    let value = RETRIES.iter().find_map(|name| headers.get(name))?;
    value.to_str().ok()?.split('/').next()?.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn number_of(pairs: &[(&'static str, &'static str)]) -> Option<u32> {
        let mut headers = HeaderMap::new();
        for (name, value) in pairs {
            headers.insert(*name, HeaderValue::from_static(value));
        }
        named_attempt(&headers).map(|(id, number)| {
            assert_eq!(id, "call");
            number
        })
    }

    #[test]
    fn every_form_of_the_headers_gives_the_call_and_its_attempt() {
        let usual = ("amz-sdk-invocation-id", "call");
        let php = ("aws-sdk-invocation-id", "call");
        assert_eq!(
            number_of(&[usual, ("amz-sdk-request", "ttl=20260101T000000Z; attempt=3; max=4")]),
            Some(3)
        );
        assert_eq!(number_of(&[usual, ("amz-sdk-retry", "2/25/490")]), Some(3));
        assert_eq!(number_of(&[php, ("aws-sdk-retry", "0/0")]), Some(1));
        assert_eq!(number_of(&[php, ("aws-sdk-retry", "2/50")]), Some(3));
        assert_eq!(number_of(&[php, ("aws-sdk-retry", "many")]), Some(1));
        assert_eq!(number_of(&[usual]), Some(1));
        assert_eq!(number_of(&[("amz-sdk-request", "attempt=2")]), None);
    }
}
