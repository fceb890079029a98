//! Gets credentials where a plan says. But for a file and a process, AWS's providers do that, over our network.

use std::{
    io,
    path::Path,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::{Duration, UNIX_EPOCH},
};

use aws_config::{
    Region, ecs::EcsCredentialsProvider, environment::EnvironmentVariableCredentialsProvider,
    imds::credentials::ImdsCredentialsProvider, profile::ProfileFileCredentialsProvider,
    provider_config::ProviderConfig, web_identity_token::WebIdentityTokenCredentialsProvider,
};
use aws_credential_types::provider::ProvideCredentials;
use aws_smithy_runtime_api::{
    box_error::BoxError,
    client::{
        http::{HttpConnector, HttpConnectorFuture, SharedHttpConnector, http_client_fn},
        orchestrator::{HttpRequest, HttpResponse},
        result::ConnectorError,
    },
};
use bytes::Bytes;
use futures::TryFutureExt;
use http_body_util::Full;
use hyper::Response;
use tokio::time::timeout;

use super::{
    CredentialsError::{self, Unavailable, Wrong},
    Finder, Session,
    plan::Plan,
    process,
};
use crate::{Network, causes};

/// A `credential_process` may wait for a person.
const FETCH_TIMEOUT: Duration = Duration::from_secs(120);
/// For a request whose provider sets no time.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(15);
const RESPONSE_BYTES_MAX: usize = 64 * 1024;
/// Errors of STS with status 400 that pass. Source: AWS STS API Reference.
const TRANSIENT: [&str; 2] = ["<Code>Throttling</Code>", "<Code>IDPCommunicationError</Code>"];

pub(super) async fn fetch(plan: Plan, finder: &Finder) -> Result<Session, CredentialsError> {
    let fetched = timeout(FETCH_TIMEOUT, follow(plan, finder)).await;
    fetched.map_err(|_| Unavailable("no credentials have come in time".to_owned()))?
}

async fn follow(plan: Plan, finder: &Finder) -> Result<Session, CredentialsError> {
    let had_outage = Arc::new(AtomicBool::new(false));
    // Providers keep the files that they have read, so each fetch has new ones.
    let config = config_of(finder, had_outage.clone());
    let provider: Box<dyn ProvideCredentials> = match plan {
        Plan::File(path) => return of_file(&path, tokio::fs::read_to_string(&path).await),
        Plan::Process(command) => return process::fetch(&command).await,
        Plan::Variables => Box::new(EnvironmentVariableCredentialsProvider::new()),
        Plan::WebIdentity => {
            Box::new(WebIdentityTokenCredentialsProvider::builder().configure(&config).build())
        }
        Plan::Profile(name) => {
            Box::new(ProfileFileCredentialsProvider::builder().configure(&config).profile_name(name).build())
        }
        Plan::Container => Box::new(EcsCredentialsProvider::builder().configure(&config).build()),
        Plan::Instance => Box::new(ImdsCredentialsProvider::builder().configure(&config).build()),
    };
    let found = provider.provide_credentials().await.map_err(|error| {
        let why = format!("no credentials: {}", causes(&error));
        if had_outage.load(Ordering::Relaxed) { Unavailable(why) } else { Wrong(why) }
    })?;
    let expiry = found.expiry().map(|time| time.duration_since(UNIX_EPOCH).unwrap_or_default());
    let expires_ms = expiry.map(|since| since.as_millis() as u64);
    Session::new(found.access_key_id(), found.secret_access_key(), found.session_token(), expires_ms)
}

/// The credentials in a file with `ID:SECRET`.
pub(super) fn of_file(path: &Path, text: io::Result<String>) -> Result<Session, CredentialsError> {
    let text = text.map_err(|error| Wrong(format!("no credentials in {}: {error}", path.display())))?;
    let key = text.trim().parse().map_err(|_| Wrong(format!("{} must contain ID:SECRET", path.display())))?;
    Ok(Session { key, token: None, expires_ms: None })
}

fn config_of(finder: &Finder, had_outage: Arc<AtomicBool>) -> ProviderConfig {
    let network = finder.network.clone();
    let barred_url = finder.barred_url.clone();
    let client = http_client_fn(move |settings, _| {
        SharedHttpConnector::new(Transport {
            network: network.clone(),
            timeout: settings.read_timeout().unwrap_or(REQUEST_TIMEOUT),
            barred_url: barred_url.clone(),
            had_outage: had_outage.clone(),
        })
    });
    ProviderConfig::without_region()
        .with_region(Some(Region::new(finder.region.clone())))
        .with_http_client(client)
}

/// Sends the requests of AWS's providers, with the proxy and the authorities of all others.
#[derive(Clone)]
struct Transport {
    network: Network,
    timeout: Duration,
    barred_url: Option<String>,
    /// Whether the last request has failed in a way that passes. The providers' errors do not tell that from a refusal.
    had_outage: Arc<AtomicBool>,
}

impl Transport {
    async fn exchange(self, request: HttpRequest) -> Result<HttpResponse, BoxError> {
        if self.barred_url.is_some_and(|url| request.uri().starts_with(&format!("{url}/"))) {
            let advice = "unset it, or name their service in AWS_ENDPOINT_URL_STS or AWS_ENDPOINT_URL_SSO";
            return Err(format!("AWS_ENDPOINT_URL would get the request for them: {advice}").into());
        }
        let request = request.try_into_http1x()?;
        let request = request.map(|body| Full::new(Bytes::copy_from_slice(body.bytes().unwrap_or_default())));
        self.had_outage.store(true, Ordering::Relaxed);
        let exchanged =
            timeout(self.timeout, self.network.http.exchange(request, RESPONSE_BYTES_MAX)).await?;
        let answer = exchanged.map_err(|error| format!("the service {error}"))?;
        let text = String::from_utf8_lossy(&answer.body);
        let is_transient = answer.status >= 429 || TRANSIENT.iter().any(|code| text.contains(code));
        self.had_outage.store(is_transient, Ordering::Relaxed);
        let mut response = Response::builder().status(answer.status).body(answer.body.into())?;
        *response.headers_mut() = answer.headers;
        Ok(response.try_into()?)
    }
}

impl HttpConnector for Transport {
    fn call(&self, request: HttpRequest) -> HttpConnectorFuture {
        HttpConnectorFuture::new(self.clone().exchange(request).map_err(ConnectorError::io))
    }
}

impl std::fmt::Debug for Transport {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter.debug_struct("Transport").finish_non_exhaustive()
    }
}
