//! Buckets of S3, or of a server with its protocol.

use std::{fmt, str::FromStr, sync::Arc, time::Duration};

use async_trait::async_trait;
use futures::TryFutureExt;
use http_body_util::{BodyExt, Full};
use object_store::{
    ClientOptions, CredentialProvider, RetryConfig,
    aws::{AmazonS3, AmazonS3Builder, AmazonS3ConfigKey, AwsCredential, Checksum},
    client::{self, HttpConnector, HttpErrorKind, HttpRequest, HttpResponse, HttpResponseBody, HttpService},
};
use watertable_net::http_client::{HttpClient, HttpError};
use watertable_sdk::{CredentialSource, Network, Provider, Settings, endpoints};
use watertable_wire::rpc::Connector;

/// How long one request may take.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(60);
/// The largest object that is read at once: a manifest.
const ANSWER_BYTES_MAX: usize = 256 << 20;
const BUCKET_MARK: &str = "{bucket}";

/// How S3 is reached.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct S3Settings {
    /// The address of the server; absent: AWS. If it has `{bucket}`, the bucket's name goes there, and not into the path.
    pub endpoint: Option<String>,
    /// Its region.
    pub region: String,
    /// Where the credentials come from.
    pub credentials: CredentialSource,
    /// For all objects, unless an export asks for another. Some buckets refuse a request without it.
    pub encryption: Option<ServerEncryption>,
}

/// How a server is asked to encrypt objects.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ServerEncryption {
    /// With a key of its own.
    Aes256,
    /// With this key of its key management service, or the default one.
    Kms(Option<String>),
}

impl FromStr for ServerEncryption {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        match (text, text.strip_prefix("kms:")) {
            ("aes256", _) => Ok(Self::Aes256),
            ("kms", _) => Ok(Self::Kms(None)),
            (_, Some(key)) if !key.is_empty() => Ok(Self::Kms(Some(key.to_owned()))),
            _ => Err(format!("--s3-encryption is aes256, kms or kms:KEY, and not `{text}`")),
        }
    }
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

/// The address of the server, and whether it names the bucket already.
fn endpoint_of(settings: &S3Settings, bucket: &str) -> Result<(String, bool), String> {
    let Some(pattern) = &settings.endpoint else {
        return Ok((endpoints::of_service("s3", &settings.region), false));
    };
    let endpoint = pattern.replace(BUCKET_MARK, bucket);
    let uri =
        endpoint.parse::<hyper::Uri>().ok().filter(|uri| matches!(uri.scheme_str(), Some("http" | "https")));
    uri.ok_or("--s3-endpoint is http://HOST:PORT or https://HOST:PORT")?;
    Ok((endpoint, pattern.contains(BUCKET_MARK)))
}

pub(super) fn open(
    bucket: &str,
    settings: &S3Settings,
    access: &Access,
    features: Features,
    encryption: Option<&ServerEncryption>,
) -> Result<AmazonS3, String> {
    // Callers repeat what has failed, and say so meanwhile.
    let retry =
        RetryConfig { max_retries: 2, retry_timeout: Duration::from_secs(10), ..RetryConfig::default() };
    let (endpoint, has_bucket) = endpoint_of(settings, bucket)?;
    let builder = AmazonS3Builder::new()
        .with_endpoint(endpoint)
        .with_virtual_hosted_style_request(has_bucket)
        .with_bucket_name(bucket)
        .with_region(&settings.region)
        .with_retry(retry)
        .with_credentials(Arc::new(Credentials(access.provider.clone())))
        .with_http_connector(Transport(access.network.http.clone()));
    let encryption = encryption.or(settings.encryption.as_ref());
    with_features(builder, features, encryption)?.build().map_err(|error| error.to_string())
}

/// The way to S3 and its credentials, which all clients of a bucket share.
#[derive(Clone)]
pub(super) struct Access {
    network: Network,
    provider: Arc<Provider>,
}

impl Access {
    /// Errors: the settings are wrong.
    pub(super) fn new(settings: &S3Settings, connector: &Arc<dyn Connector>) -> Result<Self, String> {
        let variables = Settings::of_process();
        let network = Network::new(connector.clone(), &variables)?;
        let provider = Provider::of_source(&settings.credentials, &variables, &network, &settings.region);
        let provider = provider
            .map_err(|why| format!("S3 needs credentials: {why}; --s3-credentials names another source"))?;
        Ok(Self { network, provider })
    }
}

#[derive(Debug)]
struct Credentials(Arc<Provider>);

#[async_trait]
impl CredentialProvider for Credentials {
    type Credential = AwsCredential;

    async fn get_credential(&self) -> object_store::Result<Arc<AwsCredential>> {
        let session = self
            .0
            .session()
            .await
            .map_err(|error| object_store::Error::Generic { store: "S3", source: error.into() })?;
        let (id, secret) = session.key.reveal();
        Ok(Arc::new(AwsCredential {
            key_id: id.to_owned(),
            secret_key: secret.to_owned(),
            token: session.token,
        }))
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_address_follows_the_region_and_may_name_the_bucket() {
        let address = |endpoint: Option<&str>, region: &str| {
            let credentials = "env".parse().unwrap();
            let endpoint = endpoint.map(str::to_owned);
            endpoint_of(
                &S3Settings { endpoint, region: region.to_owned(), credentials, encryption: None },
                "lake",
            )
        };
        assert_eq!(address(None, "cn-north-1"), Ok(("https://s3.cn-north-1.amazonaws.com.cn".into(), false)));
        assert_eq!(
            address(None, "eusc-de-east-1"),
            Ok(("https://s3.eusc-de-east-1.amazonaws.eu".into(), false))
        );
        assert_eq!(address(Some("https://s3.example"), "a"), Ok(("https://s3.example".into(), false)));
        assert_eq!(
            address(Some("https://{bucket}.s3.example"), "a"),
            Ok(("https://lake.s3.example".into(), true))
        );
        assert!(address(Some("s3.example"), "a").is_err());
    }
}
