//! Where the operator's master key comes from: a file, a variable, a command, or a key management service. It never reaches
//! the data directory in the clear.

use std::{fmt, io, path::Path, str::FromStr, time::Duration};

use base64::{Engine, engine::general_purpose::STANDARD};
use hyper::{
    Uri,
    header::{HeaderName, HeaderValue},
};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use tokio::{process::Command, time::timeout};

use super::{
    Environment, MasterKeys,
    data_key::{Envelope, envelope_of},
};
use crate::{
    access::{Credentials, Unsigned},
    encryption::MasterKey,
    rpc::HttpClient,
};

/// How long a command or a service may take.
const PATIENCE: Duration = Duration::from_secs(60);

/// Where a master key comes from. As text: `file:PATH`, `env:NAME`, `command:PROGRAM ARGUMENTS` or `kms:URL#KEY`.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub enum KeySource {
    /// A file that contains it.
    File(String),
    /// An environment variable.
    Variable(String),
    /// What a program prints. Run by the shell.
    Command(String),
    /// The endpoint of a service with the API of AWS KMS, and the id of a key there.
    Kms(String, String),
}

/// Why there is no master key.
#[derive(Debug, thiserror::Error)]
pub enum KeySourceError {
    /// The text names no source. It is not repeated here, as it may be the key itself.
    #[error("the source of a master key is file:PATH, env:NAME, command:PROGRAM or kms:URL#KEY")]
    Unknown,
    /// The source does not give one.
    #[error("no master key from {0:?}: {1}")]
    Failed(KeySource, io::Error),
}

impl FromStr for KeySource {
    type Err = KeySourceError;

    fn from_str(text: &str) -> Result<Self, KeySourceError> {
        let (kind, rest) =
            text.split_once(':').filter(|(_, rest)| !rest.is_empty()).ok_or(KeySourceError::Unknown)?;
        match (kind, rest.split_once('#')) {
            ("file", _) => Ok(Self::File(rest.to_owned())),
            ("env", _) => Ok(Self::Variable(rest.to_owned())),
            ("command", _) => Ok(Self::Command(rest.to_owned())),
            ("kms", Some((url, key))) => Ok(Self::Kms(url.to_owned(), key.to_owned())),
            _ => Err(KeySourceError::Unknown),
        }
    }
}

impl TryFrom<String> for KeySource {
    type Error = KeySourceError;

    fn try_from(text: String) -> Result<Self, KeySourceError> {
        text.parse()
    }
}

impl From<KeySource> for String {
    fn from(source: KeySource) -> Self {
        match source {
            KeySource::File(path) => format!("file:{path}"),
            KeySource::Variable(name) => format!("env:{name}"),
            KeySource::Command(command) => format!("command:{command}"),
            KeySource::Kms(url, key) => format!("kms:{url}#{key}"),
        }
    }
}

impl fmt::Debug for KeySource {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Command(_) => f.write_str("the command"), // its arguments may be secrets
            _ => f.write_str(&String::from(self.clone())),
        }
    }
}

impl KeySource {
    /// Gets the master key of a data directory; with `former`, also the one that it replaces.
    pub async fn keys(
        &self,
        former: Option<&Self>,
        data: &Path,
        environment: &Environment,
    ) -> Result<MasterKeys, KeySourceError> {
        let read = async |source: &Self| {
            source
                .read(data, environment)
                .await
                .map_err(|error| KeySourceError::Failed(source.clone(), error))
        };
        let (current, envelope) = read(self).await?;
        let former = match former {
            Some(former) => Some(read(former).await?.0),
            None => None,
        };
        Ok(MasterKeys { current, former, envelope })
    }

    async fn read(
        &self,
        data: &Path,
        environment: &Environment,
    ) -> io::Result<(MasterKey, Option<Envelope>)> {
        let text = match self {
            Self::File(path) => tokio::fs::read_to_string(path).await?,
            Self::Variable(name) => variable(name)?,
            Self::Command(command) => {
                let output =
                    timeout(PATIENCE, Command::new("sh").args(["-c", command]).kill_on_drop(true).output());
                let output = output.await??;
                if !output.status.success() {
                    let said = String::from_utf8_lossy(&output.stderr);
                    return Err(io::Error::other(format!("{}: {}", output.status, said.trim())));
                }
                String::from_utf8_lossy(&output.stdout).into_owned()
            }
            Self::Kms(url, key_id) => {
                let stored = envelope_of(data, environment)?.filter(|stored| stored.key_id == *key_id);
                let (operation, request) = match &stored {
                    Some(stored) => {
                        ("Decrypt", json!({ "KeyId": key_id, "CiphertextBlob": stored.ciphertext }))
                    }
                    None => ("GenerateDataKey", json!({ "KeyId": key_id, "KeySpec": "AES_256" })),
                };
                let answer = call_kms(url, operation, &request, environment).await?;
                let made = || {
                    Some(Envelope {
                        key_id: key_id.clone(),
                        ciphertext: answer["CiphertextBlob"].as_str()?.to_owned(),
                    })
                };
                let key =
                    answer["Plaintext"].as_str().and_then(|key| STANDARD.decode(key).ok()?.try_into().ok());
                let found =
                    key.zip(stored.or_else(made)).map(|(key, envelope)| (MasterKey(key), Some(envelope)));
                return found.ok_or_else(|| {
                    io::Error::other(format!("the answer to {operation} has no key of 32 bytes"))
                });
            }
        };
        Ok((text.parse().map_err(io::Error::other)?, None))
    }
}

#[expect(clippy::disallowed_methods, reason = "here the world comes in")]
fn variable(name: &str) -> io::Result<String> {
    std::env::var(name).map_err(|_| io::Error::other(format!("the variable {name} is not set")))
}

/// Calls an operation of AWS KMS, with the credentials and the region in AWS's usual variables.
async fn call_kms(
    url: &str,
    operation: &str,
    request: &Value,
    environment: &Environment,
) -> io::Result<Value> {
    let uri: Uri = url.parse().map_err(io::Error::other)?;
    let credentials = format!("{}:{}", variable("AWS_ACCESS_KEY_ID")?, variable("AWS_SECRET_ACCESS_KEY")?);
    let credentials: Credentials = credentials.parse().map_err(io::Error::other)?;
    let (region, token) = (variable("AWS_REGION")?, variable("AWS_SESSION_TOKEN").ok());
    let (target, body) = (format!("TrentService.{operation}"), request.to_string());
    let mut headers: Vec<_> = token.iter().map(|token| ("x-amz-security-token", token.as_str())).collect();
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
    let (date, authorization) = credentials.sign_request(&unsigned, environment.now_ms());
    headers.extend([
        ("host", host),
        ("x-amz-date", &date),
        ("authorization", &authorization),
        ("content-type", "application/x-amz-json-1.1"),
    ]);
    let typed =
        |(name, value)| HeaderValue::from_str(value).map(|value| (HeaderName::from_static(name), value));
    let headers: Vec<_> =
        headers.into_iter().map(typed).collect::<Result<_, _>>().map_err(io::Error::other)?;
    let answer =
        HttpClient::new(environment.connector.clone()).post(url, &headers, body.into(), PATIENCE).await;
    let answer = answer.map_err(|error| io::Error::other(format!("the service {error}")))?;
    if answer.status != 200 {
        let said = String::from_utf8_lossy(&answer.body);
        return Err(io::Error::other(format!(
            "{operation} was answered with {}: {said:.300}",
            answer.status
        )));
    }
    Ok(serde_json::from_slice(&answer.body)?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn keys_come_from_files_and_commands_and_are_in_no_error() {
        let digits = "5".repeat(64);
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(file.path(), format!("{digits}\n")).unwrap();
        let environment = Environment::production(None, 0);
        let read =
            async |text: &str| text.parse::<KeySource>()?.keys(None, Path::new(""), &environment).await;
        for source in [format!("file:{}", file.path().display()), format!("command:echo {digits}")] {
            assert_eq!(read(&source).await.unwrap().current, MasterKey([0x55; 32]));
        }
        for (text, wrong) in [
            (digits.as_str(), "the source of a master key is file:PATH"),
            ("file:/no/such/file", "no master key from file:/no/such/file: No such file"),
            ("env:NO_SUCH_VARIABLE", "the variable NO_SUCH_VARIABLE is not set"),
            ("command:echo sorry >&2; exit 3", "exit status: 3: sorry"),
            ("command:echo 5555", "no master key from the command: a master key is 64"),
        ] {
            let error = read(text).await.unwrap_err().to_string();
            assert!(error.contains(wrong) && !error.contains("5555"), "{error}");
        }
    }
}
