//! AWS Signature Version 4: verifies requests, and signs gRPC calls.
//!
//! - Faults have DynamoDB's names and texts, and are found in its order: parts, date, `host`, algorithm, credential,
//!   key, body, signature. Clients correct their clocks by these texts, and conformance tests compare them.
//! - For an unknown key, nothing is computed whose cost grows with the body.
//! - The work is linear in the size of the request: a header listed twice as signed is signed once. Otherwise a large
//!   header listed a thousand times would be copied a thousand times.
//!
//! The client chooses which headers it signs; as in DynamoDB, only `host` is required. The body is always covered.
//!
//! Deliberately absent: session tokens (`X-Amz-Security-Token` is signed like any header or parameter, but has no other
//! effect); bodies that are signed in chunks or not at all; memory of past signatures: as with AWS, a request can be
//! replayed while its date is current.

use std::borrow::Cow;

use base16ct::HexDisplay;
use hmac::{Hmac, KeyInit, Mac};
use http::header::{AUTHORIZATION, DATE, HeaderMap, HeaderName};
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, percent_decode_str, percent_encode};
use sha2::{Digest, Sha256};
use thiserror::Error;

use super::timestamp::Timestamp;

pub(super) const ALGORITHM: &str = "AWS4-HMAC-SHA256";
/// The service in credentials for tables and streams.
pub const DYNAMODB: &str = "dynamodb";
/// The service in credentials for gRPC calls.
pub const GRPC: &str = "watertable";
/// Stands for the hash of a body that is not signed.
pub(super) const UNSIGNED: &str = "UNSIGNED-PAYLOAD";
pub(super) const TERMINATOR: &str = "aws4_request";
static AMZ_DATE: HeaderName = HeaderName::from_static("x-amz-date");
const CONTENT_HASH: &str = "x-amz-content-sha256";
/// Largest difference between the clocks of client and node; also how long a signature is valid.
const WINDOW_SECS: u64 = 15 * 60;
/// The longest lifetime of a presigned request.
const EXPIRES_SECS_MAX: u64 = 7 * 24 * 60 * 60;

/// A request, as it was received.
pub struct Request<'a> {
    /// The service that the credential must name.
    pub service: &'static str,
    /// The HTTP method.
    pub method: &'a str,
    /// The path, still percent-encoded.
    pub path: &'a str,
    /// The part after `?`, still percent-encoded; empty if there is none.
    pub query: &'a str,
    /// The headers, including `host`: over HTTP/2 the caller must add it from the authority.
    pub headers: &'a HeaderMap,
    /// The body as received, so possibly compressed. `None`: it is a stream, which is not signed.
    pub body: Option<&'a [u8]>,
}

impl<'a> Request<'a> {
    /// A gRPC call.
    pub fn of_call(path: &'a str, headers: &'a HeaderMap) -> Self {
        Self { service: GRPC, method: "POST", path, query: "", headers, body: None }
    }
}

/// Why a request is not authenticated. `Display` gives the message of the DynamoDB error.
#[derive(Debug, PartialEq, Eq, Error)]
pub enum Fault {
    /// The request is not signed.
    #[error("Request is missing Authentication Token")]
    MissingToken,
    /// A part of the signature is missing or cannot be read.
    #[error("{0}")]
    Incomplete(String),
    /// The signature is complete, but wrong, or not valid at this time or for this service.
    #[error("{0}")]
    Invalid(String),
    /// The access key does not exist.
    #[error("The security token included in the request is invalid.")]
    UnknownKey,
}

impl Fault {
    /// The name of the DynamoDB error.
    pub fn name(&self) -> &'static str {
        match self {
            Self::MissingToken => "MissingAuthenticationTokenException",
            Self::Incomplete(_) => "IncompleteSignatureException",
            Self::Invalid(_) => "InvalidSignatureException",
            Self::UnknownKey => "UnrecognizedClientException",
        }
    }

    /// The signature differs from the one computed with the secret.
    fn mismatch() -> Self {
        Self::Invalid(
            "The request signature we calculated does not match the signature you provided. Check your AWS Secret \
             Access Key and signing method. Consult the service documentation for details."
                .to_owned(),
        )
    }
}

/// Verifies the signature of a request; returns the id of its access key. `secret_of`: the secret of an access key.
pub fn verify<'k>(
    request: &Request<'_>,
    secret_of: impl FnOnce(&str) -> Option<&'k str>,
    now_ms: u64,
) -> Result<String, Fault> {
    let parameters = parameters(request.query);
    let claim = Claim::find(request, &parameters)?;
    let (date, signed_headers, scope) = claim.check(request.service, now_ms)?;
    let secret = secret_of(scope.key_id).ok_or(Fault::UnknownKey)?;

    let body_hash = body_hash(request, &signed_headers)?;
    let canonical =
        canonical_request(request, &parameters, &signed_headers, &body_hash).ok_or_else(Fault::mismatch)?;
    let signature = base16ct::mixed::decode_vec(&claim.signature).map_err(|_| Fault::mismatch())?;
    sign(secret, &scope, &date, &canonical).verify_slice(&signature).map_err(|_| Fault::mismatch())?;
    Ok(scope.key_id.to_owned())
}

/// Checks a request before its body has arrived: everything but the signature itself.
pub fn check_head(
    request: &Request<'_>,
    is_known: impl FnOnce(&str) -> bool,
    now_ms: u64,
) -> Result<(), Fault> {
    let claim = Claim::find(request, &parameters(request.query))?;
    let (_, _, scope) = claim.check(request.service, now_ms)?;
    if is_known(scope.key_id) { Ok(()) } else { Err(Fault::UnknownKey) }
}

/// Accepts a request with a complete signature and the right algorithm, without verifying it. For a node without access
/// keys: clients still sign, because their libraries do.
pub fn accept_any(request: &Request<'_>) -> Result<(), Fault> {
    Claim::find(request, &parameters(request.query))?.check_algorithm()
}

/// The key that signs the requests of one day, in one region, for one service. `date` is `yyyymmdd`.
pub(crate) fn signing_key(secret: &str, date: &str, region: &str, service: &str) -> [u8; 32] {
    let mut key: [u8; 32] = mac(format!("AWS4{secret}").as_bytes(), date).finalize().into_bytes().into();
    for part in [region, service, TERMINATOR] {
        key = mac(&key, part).finalize().into_bytes().into();
    }
    key
}

/// The authentication code that the signature must equal.
pub(super) fn sign(secret: &str, scope: &Scope<'_>, date: &Timestamp, canonical: &[u8]) -> Hmac<Sha256> {
    let Scope { date: day, region, service, terminator, .. } = scope;
    let digest = Sha256::digest(canonical);
    let hash = HexDisplay(&digest);
    let text = format!("{ALGORITHM}\n{date}\n{day}/{region}/{service}/{terminator}\n{hash:x}");
    mac(&signing_key(secret, day, region, service), &text)
}

fn mac(key: &[u8], text: &str) -> Hmac<Sha256> {
    let mut mac = Hmac::<Sha256>::new_from_slice(key).expect("HMAC takes a key of any length");
    mac.update(text.as_bytes());
    mac
}

/// What a request says about its signature; not verified yet.
struct Claim {
    algorithm: String,
    credential: String,
    /// Names separated by `;`.
    signed_headers: String,
    /// In hex.
    signature: String,
    date: Date,
    /// The lifetime of a presigned request, in seconds.
    expires: Option<String>,
}

/// When the request was signed, as it says itself.
enum Date {
    /// `X-Amz-Date`: only in ISO 8601's basic format.
    Amz(String),
    /// The header `Date`: in ISO 8601's basic format or in HTTP's format.
    Http(String),
}

impl Claim {
    /// Finds all parts of the claim, in the `Authorization` header or in the query.
    fn find(request: &Request<'_>, parameters: &[Parameter]) -> Result<Self, Fault> {
        match (header(request.headers, &AUTHORIZATION), parameter(parameters, "X-Amz-Algorithm")) {
            (Some(_), Some(_)) => Err(Fault::Invalid(
                "Found both 'X-Amz-Algorithm' as a query-string param and 'Authorization' as HTTP header."
                    .to_owned(),
            )),
            (Some(header), None) if header.starts_with("AWS4-") => Self::of_header(request.headers, &header),
            (None, Some(_)) => Self::of_query(parameters),
            (_, None) => Err(Fault::MissingToken),
        }
    }

    fn of_header(headers: &HeaderMap, authorization: &str) -> Result<Self, Fault> {
        let mut pieces = authorization.split(',').flat_map(str::split_ascii_whitespace);
        let algorithm = pieces.next().unwrap_or_default();
        let (mut credential, mut signature, mut signed_headers) = (None, None, None);
        for piece in pieces {
            let Some((name, value)) = piece.split_once('=') else {
                return Err(Fault::Incomplete(format!(
                    "'{piece}' not a valid key=value pair (missing equal-sign) in Authorization header: \
                     '{authorization}'."
                )));
            };
            match name {
                "Credential" => credential = Some(value).filter(|value| !value.is_empty()),
                "Signature" => signature = Some(value).filter(|value| !value.is_empty()),
                // Like DynamoDB, accept an empty list here. It is rejected later, because `host` is not in it.
                "SignedHeaders" => signed_headers = Some(value),
                _ => {}
            }
        }
        let date = header(headers, &AMZ_DATE).map(|date| Date::Amz(date.into()));
        let date = date.or_else(|| header(headers, &DATE).map(|date| Date::Http(date.into())));

        let mut missing = String::new();
        for (name, value) in
            [("Credential", credential), ("Signature", signature), ("SignedHeaders", signed_headers)]
        {
            if value.is_none() {
                missing += &format!("Authorization header requires '{name}' parameter. ");
            }
        }
        if date.is_none() {
            missing +=
                "Authorization header requires existence of either a 'X-Amz-Date' or a 'Date' header. ";
        }
        let (Some(credential), Some(signature), Some(signed_headers), Some(date)) =
            (credential, signature, signed_headers, date)
        else {
            return Err(Fault::Incomplete(format!("{missing}Authorization={authorization}")));
        };
        Ok(Self {
            algorithm: algorithm.to_owned(),
            credential: credential.to_owned(),
            signed_headers: signed_headers.to_owned(),
            signature: signature.to_owned(),
            date,
            expires: None,
        })
    }

    fn of_query(parameters: &[Parameter]) -> Result<Self, Fault> {
        let mut missing = String::new();
        let mut required = |name| {
            let value = parameter(parameters, name).unwrap_or_default();
            if value.is_empty() {
                missing += &format!("AWS query-string parameters must include '{name}'. ");
            }
            value
        };
        let claim = Self {
            algorithm: required("X-Amz-Algorithm"),
            credential: required("X-Amz-Credential"),
            signature: required("X-Amz-Signature"),
            signed_headers: required("X-Amz-SignedHeaders"),
            date: Date::Amz(required("X-Amz-Date")),
            expires: parameter(parameters, "X-Amz-Expires"),
        };
        if missing.is_empty() {
            Ok(claim)
        } else {
            Err(Fault::Incomplete(format!("{missing}Re-examine the query-string parameters.")))
        }
    }

    /// Checks everything but key and signature. Returns the date, the signed headers and the scope.
    fn check(&self, service: &str, now_ms: u64) -> Result<(Timestamp, Vec<String>, Scope<'_>), Fault> {
        let date = self.parse_date()?;
        check_window(&date, self.lifetime_secs()?, now_ms)?;
        let signed_headers = self.signed_headers();
        if !signed_headers.iter().any(|name| name == "host") {
            let message = "'Host' or ':authority' must be a 'SignedHeader' in the AWS Authorization.";
            return Err(Fault::Invalid(message.to_owned()));
        }
        self.check_algorithm()?;
        let scope = Scope::parse(&self.credential)?;
        scope.check(&date, service)?;
        Ok((date, signed_headers, scope))
    }

    fn parse_date(&self) -> Result<Timestamp, Fault> {
        let (text, date) = match &self.date {
            Date::Amz(text) => (text, Timestamp::parse_basic(text)),
            Date::Http(text) => (text, Timestamp::parse_basic(text).or_else(|| Timestamp::parse_http(text))),
        };
        date.ok_or_else(|| {
            Fault::Incomplete(format!(
                "Date must be in ISO-8601 'basic format'. Got '{text}'. See http://en.wikipedia.org/wiki/ISO_8601"
            ))
        })
    }

    /// How long after its date the signature is valid.
    fn lifetime_secs(&self) -> Result<u64, Fault> {
        let Some(text) = &self.expires else { return Ok(WINDOW_SECS) };
        let fault = |reason: &str| Fault::Incomplete(format!("X-Amz-Expires {reason}"));
        let secs: i64 = text.parse().map_err(|_| fault("should be a number"))?;
        let secs = u64::try_from(secs).map_err(|_| fault("must be non-negative"))?;
        if secs > EXPIRES_SECS_MAX {
            return Err(fault("must be less than a week (in seconds) that is 604800"));
        }
        Ok(secs)
    }

    fn check_algorithm(&self) -> Result<(), Fault> {
        if self.algorithm == ALGORITHM {
            return Ok(());
        }
        // The space at the end of this and other messages is AWS's, because it concatenates messages.
        let message =
            format!("Unsupported AWS 'algorithm': '{}' (only {ALGORITHM} for now). ", self.algorithm);
        Err(Fault::Incomplete(message))
    }

    /// The names of the signed headers in canonical form: lower case, sorted, without duplicates.
    fn signed_headers(&self) -> Vec<String> {
        let mut names: Vec<_> = self.signed_headers.split(';').map(str::to_ascii_lowercase).collect();
        names.sort_unstable();
        names.dedup();
        names
    }
}

/// The scope of a signing key: whose it is, and where and when it is valid.
pub(super) struct Scope<'a> {
    pub key_id: &'a str,
    pub date: &'a str,
    pub region: &'a str,
    pub service: &'a str,
    pub terminator: &'a str,
}

impl<'a> Scope<'a> {
    fn parse(credential: &'a str) -> Result<Self, Fault> {
        let mut parts = credential.trim_end_matches('/').split('/');
        let mut part = || parts.next();
        match (part(), part(), part(), part(), part(), part()) {
            (Some(key_id), Some(date), Some(region), Some(service), Some(terminator), None) => {
                Ok(Self { key_id, date, region, service, terminator })
            }
            _ => Err(Fault::Incomplete(format!(
                "Credential must have exactly 5 slash-delimited elements, e.g. keyid/date/region/service/term, got \
                 '{credential}'"
            ))),
        }
    }

    /// Checks everything but the key, and reports every fault. Any region is accepted, because a cluster has none.
    fn check(&self, signed_at: &Timestamp, service: &str) -> Result<(), Fault> {
        let mut faults = String::new();
        if self.region.is_empty() {
            faults += "Credential should be scoped to a valid region, not ''. ";
        }
        if self.service != service {
            faults += &format!("Credential should be scoped to correct service: '{service}'. ");
        }
        if self.terminator != TERMINATOR {
            let terminator = self.terminator;
            faults += &format!(
                "Credential should be scoped with a valid terminator: '{TERMINATOR}', not '{terminator}'. "
            );
        }
        let day = signed_at.day();
        if self.date != day {
            faults += &format!(
                "Date in Credential scope does not match YYYYMMDD from ISO-8601 version of date from HTTP: '{}' != \
                 '{day}', from '{signed_at}'.",
                self.date
            );
        }
        if faults.is_empty() { Ok(()) } else { Err(Fault::Invalid(faults)) }
    }
}

/// Checks that a signature is neither too old nor from the future.
fn check_window(date: &Timestamp, lifetime_secs: u64, now_ms: u64) -> Result<(), Fault> {
    let now = Timestamp::of_ms(now_ms);
    let oldest = Timestamp::of_ms(now_ms.saturating_sub(lifetime_secs * 1000));
    let newest = Timestamp::of_ms(now_ms.saturating_add(WINDOW_SECS * 1000));
    if *date < oldest {
        let lifetime = match lifetime_secs % 60 {
            0 => format!("{} min.", lifetime_secs / 60),
            _ => format!("{lifetime_secs} sec."),
        };
        Err(Fault::Invalid(format!(
            "Signature expired: {date} is now earlier than {oldest} ({now} - {lifetime})"
        )))
    } else if *date > newest {
        let window = WINDOW_SECS / 60;
        Err(Fault::Invalid(format!(
            "Signature not yet current: {date} is still later than {newest} ({now} + {window} min.)"
        )))
    } else {
        Ok(())
    }
}

/// The hash of the body in hex; in the client's spelling if the client signed the hash.
fn body_hash(request: &Request<'_>, signed_headers: &[String]) -> Result<String, Fault> {
    let Some(body) = request.body else { return Ok(UNSIGNED.to_owned()) };
    let declared = joined_values(request.headers, CONTENT_HASH)
        .map(|value| String::from_utf8_lossy(&value).into_owned())
        .unwrap_or_default();
    if declared == UNSIGNED || declared.starts_with("STREAMING-") {
        return Err(Fault::Invalid(format!(
            "'{declared}' is not a supported value of the '{CONTENT_HASH}' header: the payload must be signed whole."
        )));
    }
    let computed = format!("{:x}", HexDisplay(&Sha256::digest(body)));
    if !signed_headers.iter().any(|name| name == CONTENT_HASH) {
        Ok(computed)
    } else if declared.eq_ignore_ascii_case(&computed) {
        Ok(declared)
    } else {
        Err(Fault::Invalid(format!("The provided '{CONTENT_HASH}' header does not match what was computed.")))
    }
}

/// The text whose hash is signed; `None` if a signed header is missing.
///
/// | line(s) | |
/// |---|---|
/// | method | |
/// | path | normalized, percent-encoded once more than it came |
/// | query | decoded, encoded, sorted, without the signature |
/// | `name:value` for each signed header | names in lower case, sorted |
/// | empty | |
/// | names of signed headers | separated by `;` |
/// | hash of the body | in hex |
fn canonical_request(
    request: &Request<'_>,
    parameters: &[Parameter],
    signed_headers: &[String],
    body_hash: &str,
) -> Option<Vec<u8>> {
    let path = canonical_path(request.path);
    let query = canonical_query(parameters);
    let mut text = format!("{}\n{path}\n{query}\n", request.method).into_bytes();
    for name in signed_headers {
        text.extend_from_slice(name.as_bytes());
        text.push(b':');
        text.extend_from_slice(&joined_values(request.headers, name)?);
        text.push(b'\n');
    }
    text.extend_from_slice(format!("\n{}\n{body_hash}", signed_headers.join(";")).as_bytes());
    Some(text)
}

/// Removes empty and relative segments from a path, and percent-encodes the rest.
fn canonical_path(path: &str) -> String {
    let mut segments = Vec::new();
    for segment in path.split('/') {
        match segment {
            "" | "." => {}
            ".." => drop(segments.pop()),
            segment => segments.push(segment),
        }
    }
    let mut canonical = String::new();
    for segment in &segments {
        canonical.push('/');
        encode(segment.as_bytes(), &mut canonical);
    }
    if path.ends_with('/') || segments.is_empty() {
        canonical.push('/');
    }
    canonical
}

/// The parameters except the signature, encoded and sorted by name and value.
fn canonical_query(parameters: &[Parameter]) -> String {
    let encoded = |bytes: &[u8]| {
        let mut text = String::with_capacity(bytes.len());
        encode(bytes, &mut text);
        text
    };
    let mut pairs: Vec<_> = parameters
        .iter()
        .filter(|(name, _)| name != b"X-Amz-Signature")
        .map(|(name, value)| (encoded(name), encoded(value)))
        .collect();
    pairs.sort_unstable();
    let pairs: Vec<_> = pairs.iter().map(|(name, value)| format!("{name}={value}")).collect();
    pairs.join("&")
}

/// A parameter of the query: name and value, decoded.
type Parameter = (Vec<u8>, Vec<u8>);

fn parameters(query: &str) -> Vec<Parameter> {
    query
        .split('&')
        .filter(|pair| !pair.is_empty())
        .map(|pair| pair.split_once('=').unwrap_or((pair, "")))
        .map(|(name, value)| (decode(name), decode(value)))
        .collect()
}

/// The first parameter with this name in a query.
pub fn query_parameter(query: &str, name: &str) -> Option<String> {
    parameter(&parameters(query), name)
}

/// All values of a parameter of a percent-encoded query.
pub fn query_parameters(query: &str, name: &str) -> Vec<String> {
    let named = parameters(query).into_iter().filter(|(found, _)| found == name.as_bytes());
    named.map(|(_, value)| String::from_utf8_lossy(&value).into_owned()).collect()
}

/// Decodes a percent-encoded part of a path.
pub fn decode_path(text: &str) -> String {
    String::from_utf8_lossy(&decode(text)).into_owned()
}

/// The first parameter with this name.
fn parameter(parameters: &[Parameter], name: &str) -> Option<String> {
    let (_, value) = parameters.iter().find(|(found, _)| found == name.as_bytes())?;
    Some(String::from_utf8_lossy(value).into_owned())
}

/// The first header with this name; `None` if it is missing or empty.
fn header<'a>(headers: &'a HeaderMap, name: &HeaderName) -> Option<Cow<'a, str>> {
    let bytes = headers.get(name)?.as_bytes().trim_ascii();
    let value = str::from_utf8(bytes).map_or_else(|_| String::from_utf8_lossy(bytes), Cow::from);
    Some(value).filter(|value| !value.is_empty())
}

/// All values of a header as they are signed: trimmed, each run of white space replaced by one space, joined by commas.
fn joined_values(headers: &HeaderMap, name: &str) -> Option<Vec<u8>> {
    let values: Vec<_> = headers
        .get_all(name)
        .iter()
        .map(|value| {
            let words = value.as_bytes().split(u8::is_ascii_whitespace).filter(|word| !word.is_empty());
            words.collect::<Vec<_>>().join(&b' ')
        })
        .collect();
    (!values.is_empty()).then(|| values.join(&b','))
}

/// Percent-encodes all but the unreserved characters of RFC 3986.
fn encode(bytes: &[u8], into: &mut String) {
    const RESERVED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_').remove(b'~');
    into.extend(percent_encode(bytes, RESERVED));
}

/// Percent-decodes. Leaves `+` and invalid escapes unchanged.
fn decode(text: &str) -> Vec<u8> {
    percent_decode_str(text).collect()
}

#[cfg(test)]
#[path = "signature_test.rs"]
mod tests;
