//! Buckets of S3, or of a server with its protocol.

use std::{fmt, path::PathBuf, str::FromStr, sync::Arc, time::Duration};

use async_trait::async_trait;
use futures::TryFutureExt;
use http_body_util::{BodyExt, Full};
use object_store::{
    ClientOptions, CredentialProvider, RetryConfig,
    aws::{AmazonS3, AmazonS3Builder, AmazonS3ConfigKey, AwsCredential, Checksum},
    client::{self, HttpConnector, HttpErrorKind, HttpRequest, HttpResponse, HttpResponseBody, HttpService},
};
use serde::{Deserialize, Serialize};
use watertable_net::http_client::{HttpClient, HttpError};
use watertable_wire::rpc::Connector;

/// How long one request may take.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(60);
/// The largest object that is read at once: a manifest.
const ANSWER_BYTES_MAX: usize = 256 << 20;
/// The variables by which AWS tells a container its role.
const ROLE_VARIABLES: [&str; 6] = [
    "AWS_WEB_IDENTITY_TOKEN_FILE",
    "AWS_ROLE_ARN",
    "AWS_ROLE_SESSION_NAME",
    "AWS_CONTAINER_CREDENTIALS_RELATIVE_URI",
    "AWS_CONTAINER_CREDENTIALS_FULL_URI",
    "AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE",
];

/// How S3 is reached.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct S3Settings {
    /// The address of the server; absent: AWS.
    pub endpoint: Option<String>,
    /// Its region.
    pub region: String,
    /// Where the credentials come from.
    pub credentials: S3Credentials,
}

/// Where credentials come from. As text: `env`, `file:PATH` or `role`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub enum S3Credentials {
    /// `AWS_ACCESS_KEY_ID`, `AWS_SECRET_ACCESS_KEY` and `AWS_SESSION_TOKEN`.
    #[default]
    Variables,
    /// A file with `ID:SECRET`. It is read for every request, so that it can be replaced.
    File(PathBuf),
    /// The role of the container or the machine at AWS.
    Role,
}

impl FromStr for S3Credentials {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        match (text, text.strip_prefix("file:")) {
            ("env", _) => Ok(Self::Variables),
            ("role", _) => Ok(Self::Role),
            (_, Some(path)) => Ok(Self::File(path.into())),
            _ => Err("credentials for S3 come from env, file:PATH or role".to_owned()),
        }
    }
}

impl TryFrom<String> for S3Credentials {
    type Error = String;

    fn try_from(text: String) -> Result<Self, String> {
        text.parse()
    }
}

impl From<S3Credentials> for String {
    fn from(credentials: S3Credentials) -> Self {
        match credentials {
            S3Credentials::Variables => "env".to_owned(),
            S3Credentials::File(path) => format!("file:{}", path.display()),
            S3Credentials::Role => "role".to_owned(),
        }
    }
}

#[expect(clippy::disallowed_methods, reason = "here the world comes in")]
fn variable(name: &str) -> Option<String> {
    std::env::var(name).ok().filter(|value| !value.is_empty())
}

/// How a server is asked to encrypt objects.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ServerEncryption {
    /// With a key of its own.
    Aes256,
    /// With this key of its key management service, or the default one.
    Kms(Option<String>),
}

/// Which parts of the protocol a client uses.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Features {
    /// Checksums, which a bucket with Object Lock demands, and `DeleteObjects`.
    Preferred,
    /// Only what every server has.
    Plain,
}

fn with_features(
    builder: AmazonS3Builder,
    features: Features,
    encryption: Option<&ServerEncryption>,
) -> Result<AmazonS3Builder, String> {
    let builder = match features {
        Features::Preferred => builder.with_checksum_algorithm(Checksum::SHA256),
        Features::Plain => builder.with_disable_bulk_delete(true),
    };
    let kind =
        "aws_server_side_encryption".parse::<AmazonS3ConfigKey>().map_err(|error| error.to_string())?;
    Ok(match encryption {
        None => builder,
        Some(ServerEncryption::Aes256) => builder.with_config(kind, "AES256"),
        Some(ServerEncryption::Kms(None)) => builder.with_config(kind, "aws:kms"),
        Some(ServerEncryption::Kms(Some(key))) => builder.with_sse_kms_encryption(key),
    })
}

pub(super) fn open(
    bucket: &str,
    settings: &S3Settings,
    connector: &Arc<dyn Connector>,
    features: Features,
    encryption: Option<&ServerEncryption>,
) -> Result<AmazonS3, String> {
    // Callers repeat what has failed, and say so meanwhile.
    let retry =
        RetryConfig { max_retries: 2, retry_timeout: Duration::from_secs(10), ..RetryConfig::default() };
    let mut builder = AmazonS3Builder::new()
        .with_bucket_name(bucket)
        .with_region(&settings.region)
        .with_retry(retry)
        .with_http_connector(Transport(HttpClient::new(connector.clone())));
    if let Some(endpoint) = &settings.endpoint {
        let uri = endpoint
            .parse::<hyper::Uri>()
            .ok()
            .filter(|uri| matches!(uri.scheme_str(), Some("http" | "https")));
        uri.ok_or("--s3-endpoint is http://HOST:PORT or https://HOST:PORT")?;
        builder = builder.with_endpoint(endpoint);
    }
    // Without any credentials, the builder would ask the cloud's metadata address.
    builder = match &settings.credentials {
        S3Credentials::Variables => {
            let (id, secret) = variable("AWS_ACCESS_KEY_ID").zip(variable("AWS_SECRET_ACCESS_KEY")).ok_or(
                "S3 needs credentials: set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, or give --s3-credentials",
            )?;
            let builder = builder.with_access_key_id(id).with_secret_access_key(secret);
            variable("AWS_SESSION_TOKEN").into_iter().fold(builder, AmazonS3Builder::with_token)
        }
        S3Credentials::File(path) => {
            let file = CredentialsFile(path.clone());
            file.parse(std::fs::read_to_string(path))?;
            builder.with_credentials(Arc::new(file))
        }
        S3Credentials::Role => ROLE_VARIABLES.into_iter().fold(builder, |builder, name| {
            match name.to_ascii_lowercase().parse::<AmazonS3ConfigKey>().ok().zip(variable(name)) {
                Some((key, value)) => builder.with_config(key, value),
                None => builder,
            }
        }),
    };
    with_features(builder, features, encryption)?.build().map_err(|error| error.to_string())
}

#[derive(Debug)]
struct CredentialsFile(PathBuf);

impl CredentialsFile {
    fn parse(&self, text: std::io::Result<String>) -> Result<AwsCredential, String> {
        let text = text.map_err(|error| format!("no credentials for S3 in {}: {error}", self.0.display()))?;
        let parts =
            text.trim().split_once(':').filter(|_| text.trim().bytes().all(|byte| byte.is_ascii_graphic()));
        let (id, secret) = parts.ok_or_else(|| format!("{} must contain ID:SECRET", self.0.display()))?;
        Ok(AwsCredential { key_id: id.to_owned(), secret_key: secret.to_owned(), token: None })
    }
}

#[async_trait]
impl CredentialProvider for CredentialsFile {
    type Credential = AwsCredential;

    async fn get_credential(&self) -> object_store::Result<Arc<AwsCredential>> {
        let parsed = self.parse(tokio::fs::read_to_string(&self.0).await);
        parsed.map(Arc::new).map_err(|why| object_store::Error::Generic { store: "S3", source: why.into() })
    }
}

/// Sends the requests of `object_store` with our own client.
#[derive(Clone)]
struct Transport(HttpClient);

impl fmt::Debug for Transport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Transport")
    }
}

impl HttpConnector for Transport {
    fn connect(&self, _: &ClientOptions) -> object_store::Result<client::HttpClient> {
        Ok(client::HttpClient::new(self.clone()))
    }
}

#[async_trait]
impl HttpService for Transport {
    async fn call(&self, request: HttpRequest) -> Result<HttpResponse, client::HttpError> {
        let (parts, body) = request.into_parts();
        let request = hyper::Request::from_parts(parts, Full::new(body.collect().await?.to_bytes()));
        let answer = tokio::time::timeout(REQUEST_TIMEOUT, self.0.exchange(request, ANSWER_BYTES_MAX));
        let answer =
            answer.unwrap_or_else(|_| Err(HttpError::TimedOut(REQUEST_TIMEOUT))).await.map_err(|error| {
                let kind = match error {
                    HttpError::Unreachable(_) => HttpErrorKind::Connect,
                    HttpError::TimedOut(_) => HttpErrorKind::Timeout,
                    HttpError::Broken(_) => HttpErrorKind::Interrupted,
                };
                client::HttpError::new(kind, std::io::Error::other(format!("it {error}")))
            })?;
        let mut response = HttpResponse::new(HttpResponseBody::from(answer.body));
        *response.status_mut() = answer.status.try_into().unwrap_or(hyper::StatusCode::BAD_GATEWAY);
        *response.headers_mut() = answer.headers;
        Ok(response)
    }
}
