//! Master keys from a service with the API of AWS KMS. The data directory keeps its key in an [`Envelope`], which only the
//! service can open.
//!
//! If the configured name no longer opens the envelope, it is an alias that was moved. The envelope is then opened without a
//! name, since it says itself which key made it, and replaced by one of the alias's new key.

use std::{io, time::Duration};

use base64::{Engine, engine::general_purpose::STANDARD};
use hyper::{
    Uri,
    header::{HeaderName, HeaderValue},
};
use serde_json::{Value, json};
use watertable_core::access::{Credentials, Unsigned};
use watertable_encryption::MasterKey;
use watertable_net::http_client::HttpClient;

use super::{
    Envelope, Environment, MasterKeys,
    master_key::{Failure, variable},
};

/// How long one call may take.
const TIMEOUT: Duration = Duration::from_secs(15);
/// The errors that pass, whatever status they come with.
const TRANSIENT: [&str; 4] =
    ["ThrottlingException", "KMSInternalException", "DependencyTimeoutException", "KeyUnavailableException"];

/// A key of a service.
pub(super) struct Kms<'a> {
    pub url: &'a str,
    /// Its id, its ARN, or an alias.
    pub key_id: &'a str,
    pub environment: &'a Environment,
}

impl Kms<'_> {
    /// The master key in the `stored` envelope if that is of this key; otherwise a new one. `has_former`: the operator has
    /// named another source for the key of the data directory.
    pub(crate) async fn keys(
        &self,
        stored: Option<&Envelope>,
        has_former: bool,
    ) -> Result<MasterKeys, Failure> {
        let Some(stored) = stored else { return self.generate().await };
        let unchanged = |current| MasterKeys {
            current,
            former: None,
            envelope: Some(Envelope { key_id: self.key_id.to_owned(), ..stored.clone() }),
        };
        let refusal = match self.decrypt(stored).await {
            Ok(key) => return Ok(unchanged(key)),
            Err(Failure::Permanent(refusal)) => refusal,
            Err(transient) => return Err(transient),
        };
        if stored.key_id != self.key_id {
            return self.generate().await;
        }
        let former = match self.decrypt_by_any_key(stored).await {
            Ok(former) => former,
            Err(Failure::Permanent(_)) if has_former => return self.generate().await,
            Err(Failure::Permanent(error)) => {
                return Err(
                    io::Error::other(format!("{refusal}; without the name of the key, {error}")).into()
                );
            }
            Err(transient) => return Err(transient),
        };
        match self.generate().await {
            Ok(keys) => Ok(MasterKeys { former: Some(former), ..keys }),
            Err(error) => {
                tracing::warn!(%error, key = self.key_id, "could not change to the alias's new key: the former one is still needed");
                Ok(unchanged(former))
            }
        }
    }

    /// The master key in an envelope, if that is of this key or was made under this name.
    pub(crate) async fn former(&self, stored: &Envelope) -> Result<Option<MasterKey>, Failure> {
        match self.decrypt(stored).await {
            Err(Failure::Permanent(_)) if stored.key_id == self.key_id => {
                self.decrypt_by_any_key(stored).await.map(Some)
            }
            Err(Failure::Permanent(error)) => {
                tracing::warn!(%error, key = self.key_id, "the former key does not open the data directory");
                Ok(None)
            }
            opened => opened.map(Some),
        }
    }

    async fn generate(&self) -> Result<MasterKeys, Failure> {
        let answer =
            self.call("GenerateDataKey", &json!({ "KeyId": self.key_id, "KeySpec": "AES_256" })).await?;
        let ciphertext = answer["CiphertextBlob"].as_str();
        let ciphertext =
            ciphertext.ok_or_else(|| io::Error::other("the answer has no CiphertextBlob"))?.to_owned();
        let envelope = Envelope { key_id: self.key_id.to_owned(), ciphertext };
        // A node that may make keys but not decrypt them would find out at its next start, when it is too late.
        Ok(MasterKeys { current: self.decrypt(&envelope).await?, former: None, envelope: Some(envelope) })
    }

    async fn decrypt(&self, envelope: &Envelope) -> Result<MasterKey, Failure> {
        let request = json!({ "KeyId": self.key_id, "CiphertextBlob": envelope.ciphertext });
        let answer = self.call("Decrypt", &request).await?;
        // A service that does not say which key it has used may have ignored the name.
        if envelope.key_id != self.key_id && !answer["KeyId"].is_string() {
            return Err(io::Error::other(format!(
                "the data directory is encrypted with {}",
                envelope.key_id
            ))
            .into());
        }
        Ok(key_in(&answer)?)
    }

    async fn decrypt_by_any_key(&self, envelope: &Envelope) -> Result<MasterKey, Failure> {
        Ok(key_in(&self.call("Decrypt", &json!({ "CiphertextBlob": envelope.ciphertext })).await?)?)
    }

    async fn call(&self, operation: &str, request: &Value) -> Result<Value, Failure> {
        let body = request.to_string();
        let headers = self.signed_headers(operation, &body)?;
        let http = HttpClient::new(self.environment.connector.clone());
        let answer = http.post(self.url, &headers, body.into(), TIMEOUT).await;
        let answer =
            answer.map_err(|error| Failure::Transient(io::Error::other(format!("the service {error}"))))?;
        let parsed = serde_json::from_slice::<Value>(&answer.body);
        if answer.status == 200 {
            return Ok(parsed.map_err(io::Error::from)?);
        }
        let said = String::from_utf8_lossy(&answer.body);
        let error = io::Error::other(format!("{operation} was answered with {}: {said:.300}", answer.status));
        let parsed = parsed.unwrap_or_default();
        let kind = parsed["__type"].as_str().and_then(|kind| kind.rsplit('#').next()).unwrap_or_default();
        let is_transient = matches!(answer.status, 408 | 429 | 500..) || TRANSIENT.contains(&kind);
        Err(if is_transient { Failure::Transient(error) } else { Failure::Permanent(error) })
    }

    /// The headers of a call, signed with the credentials and the region in AWS's usual variables.
    fn signed_headers(&self, operation: &str, body: &str) -> io::Result<Vec<(HeaderName, HeaderValue)>> {
        let uri: Uri = self.url.parse().map_err(io::Error::other)?;
        if !matches!(uri.scheme_str(), Some("http" | "https")) {
            return Err(io::Error::other("the URL must begin with https:// or http://"));
        }
        let credentials =
            format!("{}:{}", variable("AWS_ACCESS_KEY_ID")?, variable("AWS_SECRET_ACCESS_KEY")?);
        let credentials: Credentials = credentials.parse().map_err(io::Error::other)?;
        let (region, token) = (variable("AWS_REGION")?, variable("AWS_SESSION_TOKEN").ok());
        let target = format!("TrentService.{operation}");
        let mut headers: Vec<_> =
            token.iter().map(|token| ("x-amz-security-token", token.as_str())).collect();
        headers.push(("x-amz-target", &target));
        let host = uri.authority().map_or("", |authority| authority.as_str());
        let unsigned = Unsigned {
            region: &region,
            service: "kms",
            method: "POST",
            path: uri.path(),
            host,
            headers: &headers,
            body: Some(body.as_bytes()),
        };
        let (date, authorization) = credentials.sign_request(&unsigned, self.environment.now_ms());
        headers.extend([
            ("host", host),
            ("x-amz-date", &date),
            ("authorization", &authorization),
            ("content-type", "application/x-amz-json-1.1"),
        ]);
        let typed =
            |(name, value)| HeaderValue::from_str(value).map(|value| (HeaderName::from_static(name), value));
        headers.into_iter().map(typed).collect::<Result<_, _>>().map_err(io::Error::other)
    }
}

fn key_in(answer: &Value) -> io::Result<MasterKey> {
    let key = answer["Plaintext"].as_str().and_then(|key| STANDARD.decode(key).ok()?.try_into().ok());
    key.map(MasterKey).ok_or_else(|| io::Error::other("the answer to Decrypt has no key of 32 bytes"))
}
