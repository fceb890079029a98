//! What a client signs its calls with.

use std::{fmt, str::FromStr};

use base16ct::HexDisplay;
use hmac::Mac;
use sha2::{Digest, Sha256};

use super::signature::{self, ALGORITHM, Scope, TERMINATOR};
use super::timestamp::Timestamp;

/// An access key with its secret. As text: `ID:SECRET`.
#[derive(Clone, PartialEq, Eq)]
pub struct Credentials {
    id: String,
    secret: String,
}

/// Why a text is not valid credentials.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("an access key is given as ID:SECRET, in letters, digits and signs of ASCII")]
pub struct CredentialsError;

/// A request to be signed.
pub struct Unsigned<'a> {
    /// The region of its service.
    pub region: &'a str,
    /// Its service.
    pub service: &'a str,
    /// Its HTTP method.
    pub method: &'a str,
    /// Its path, and after `?` its query; both in canonical form.
    pub path: &'a str,
    /// The value of its header `host`.
    pub host: &'a str,
    /// Further headers to sign: in lower case, sorted, and after `x-amz-date` in the alphabet.
    pub headers: &'a [(&'a str, &'a str)],
    /// Its body; `None`: that is not signed.
    pub body: Option<&'a [u8]>,
}

impl Credentials {
    /// The id and the secret.
    pub fn reveal(&self) -> (&str, &str) {
        (&self.id, &self.secret)
    }

    /// Signs a gRPC call. Returns the values of the headers `x-amz-date` and `authorization`. `host`: the address of the
    /// node, as "host:port". A signature is valid for 15 minutes, for this path and host.
    pub fn sign(&self, path: &str, host: &str, now_ms: u64) -> (String, String) {
        let request = Unsigned {
            region: "any",
            service: signature::GRPC,
            method: "POST",
            path,
            host,
            headers: &[],
            body: None,
        };
        self.sign_request(&request, now_ms)
    }

    /// Signs any request; returns the same as [`sign`](Self::sign).
    pub fn sign_request(&self, request: &Unsigned<'_>, now_ms: u64) -> (String, String) {
        let Unsigned { region, service, method, path, host, headers, body } = request;
        let date = Timestamp::of_ms(now_ms);
        let (mut lines, mut names) =
            (format!("host:{host}\nx-amz-date:{date}\n"), "host;x-amz-date".to_owned());
        for (name, value) in *headers {
            lines.extend([name, ":", value, "\n"]);
            names.extend([";", name]);
        }
        let hash = body.map(|body| format!("{:x}", HexDisplay(&Sha256::digest(body))));
        let hash = hash.as_deref().unwrap_or(signature::UNSIGNED);
        let (path, query) = path.split_once('?').unwrap_or((path, ""));
        let canonical = format!("{method}\n{path}\n{query}\n{lines}\n{names}\n{hash}");
        let (key_id, day) = (&self.id, date.day());
        let scope = Scope { key_id, date: day, region, service, terminator: TERMINATOR };
        let code = signature::sign(&self.secret, &scope, &date, canonical.as_bytes()).finalize().into_bytes();
        let code = HexDisplay(&code);
        let credential = format!("{key_id}/{day}/{region}/{service}/{TERMINATOR}");
        let signed =
            format!("{ALGORITHM} Credential={credential}, SignedHeaders={names}, Signature={code:x}");
        (date.to_string(), signed)
    }
}

impl FromStr for Credentials {
    type Err = CredentialsError;

    fn from_str(text: &str) -> Result<Self, CredentialsError> {
        let (id, secret) = text.split_once(':').ok_or(CredentialsError)?;
        // A slash or a comma in the id would end it where the signature is read.
        let is_id =
            !id.is_empty() && id.bytes().all(|byte| byte.is_ascii_graphic() && !b"/,=".contains(&byte));
        let is_secret = !secret.is_empty() && secret.bytes().all(|byte| byte.is_ascii_graphic());
        if !is_id || !is_secret {
            return Err(CredentialsError);
        }
        Ok(Self { id: id.to_owned(), secret: secret.to_owned() })
    }
}

impl fmt::Debug for Credentials {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Credentials").field("id", &self.id).finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use http::{HeaderMap, HeaderValue};

    use super::*;

    const PATH: &str = "/watertable.v1.Items/PutItem";
    const NOW_MS: u64 = 1_797_000_000_000;

    #[test]
    fn a_signed_call_is_verified_and_a_changed_one_is_not() {
        let credentials: Credentials = "WTKEY:a/secret+with=signs".parse().expect("good");
        let (date, authorization) = credentials.sign(PATH, "10.0.0.1:8000", NOW_MS);
        let verify = |path: &str, host: &str, secret, after_ms| {
            let mut headers = HeaderMap::new();
            for (name, value) in [("host", host), ("x-amz-date", &date), ("authorization", &authorization)] {
                headers.insert(name, HeaderValue::from_str(value).expect("ASCII"));
            }
            signature::verify(
                &signature::Request::of_call(path, &headers),
                |_| Some(secret),
                NOW_MS + after_ms,
            )
        };
        let right = "a/secret+with=signs";
        assert_eq!(verify(PATH, "10.0.0.1:8000", right, 60_000), Ok("WTKEY".to_owned()));
        let wrong = |verified| matches!(verified, Err(signature::Fault::Invalid(_)));
        assert!(wrong(verify("/watertable.v1.Items/DeleteItem", "10.0.0.1:8000", right, 0)));
        assert!(wrong(verify(PATH, "10.0.0.2:8000", right, 0)));
        assert!(wrong(verify(PATH, "10.0.0.1:8000", "another", 0)));
        assert!(wrong(verify(PATH, "10.0.0.1:8000", right, 16 * 60_000)), "it is too old");
    }

    #[test]
    fn the_secret_is_not_shown() {
        let credentials: Credentials = "WTKEY:hidden".parse().expect("good");
        assert!(!format!("{credentials:?}").contains("hidden"));
        for text in ["", "id", "id:", ":secret", "a/b:secret", "id:two words", "ü:secret"] {
            assert_eq!(text.parse::<Credentials>(), Err(CredentialsError), "{text}");
        }
    }
}
