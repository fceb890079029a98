//! Sends the requests of AWS's providers, with the proxy and the authorities of all others.

use std::{
    fmt,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use aws_smithy_runtime_api::{
    box_error::BoxError,
    client::{
        http::{HttpConnector, HttpConnectorFuture, SharedHttpClient, SharedHttpConnector, http_client_fn},
        orchestrator::{HttpRequest, HttpResponse},
        result::ConnectorError,
    },
};
use bytes::Bytes;
use futures::TryFutureExt;
use http_body_util::Full;
use hyper::Response;
use tokio::time::timeout;

use crate::{Network, Settings, endpoints};

/// For a request whose provider sets no time.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(15);
const RESPONSE_BYTES_MAX: usize = 64 * 1024;
/// Errors of STS with status 400 that pass. Source: AWS STS API Reference.
const TRANSIENT: [&str; 2] = ["<Code>Throttling</Code>", "<Code>IDPCommunicationError</Code>"];

/// The way to the service of one provider.
#[derive(Clone)]
pub(super) struct Transport {
    network: Network,
    timeout: Duration,
    /// Present if only an [issuer](is_issuer) may get the requests.
    guard: Option<Settings>,
    /// Whether the last request has failed in a way that passes. The providers' errors do not tell that from a refusal.
    had_outage: Arc<AtomicBool>,
}

impl Transport {
    pub(super) fn new(network: Network, guard: Option<Settings>) -> Self {
        Self { network, timeout: REQUEST_TIMEOUT, guard, had_outage: Arc::default() }
    }

    pub(super) fn client(&self) -> SharedHttpClient {
        let transport = self.clone();
        http_client_fn(move |settings, _| {
            let timeout = settings.read_timeout().unwrap_or(REQUEST_TIMEOUT);
            SharedHttpConnector::new(Self { timeout, ..transport.clone() })
        })
    }

    pub(super) fn had_outage(&self) -> bool {
        self.had_outage.load(Ordering::Relaxed)
    }

    async fn exchange(self, request: HttpRequest) -> Result<HttpResponse, BoxError> {
        if self.guard.is_some_and(|settings| !is_issuer(request.uri(), &settings)) {
            let advice = "unset it, or name their service in AWS_ENDPOINT_URL_STS or AWS_ENDPOINT_URL_SSO";
            let place = "AWS_ENDPOINT_URL or a profile's endpoint_url";
            return Err(format!("{place} would get the request for them: {advice}").into());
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

/// Whether an address is AWS's service for credentials, or one that a variable names as such. Users point the endpoint for all
/// services at a database, and AWS's providers would send it the token of a pod or of a person.
fn is_issuer(url: &str, settings: &Settings) -> bool {
    const VARIABLES: [&str; 3] =
        ["AWS_ENDPOINT_URL_STS", "AWS_ENDPOINT_URL_SSO", "AWS_ENDPOINT_URL_SSO_OIDC"];
    let mut named = VARIABLES.iter().filter_map(|name| settings.variable(name));
    let is_named = named.any(|named| url.starts_with(&format!("{}/", named.trim_end_matches('/'))));
    is_named || endpoints::issues_credentials(url)
}

impl HttpConnector for Transport {
    fn call(&self, request: HttpRequest) -> HttpConnectorFuture {
        HttpConnectorFuture::new(self.clone().exchange(request).map_err(ConnectorError::io))
    }
}

impl fmt::Debug for Transport {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.debug_struct("Transport").finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_an_issuer_gets_a_token() {
        let settings: Settings = [("AWS_ENDPOINT_URL_STS", "http://127.0.0.1:80/")].into_iter().collect();
        for (url, is_allowed) in [
            ("http://127.0.0.1:80/", true),
            ("https://sts.eu-west-1.amazonaws.com/", true),
            ("https://sts.cn-north-1.amazonaws.com.cn/", true),
            ("https://portal.sso.us-east-1.amazonaws.com/federation/credentials", true),
            ("https://oidc.us-east-1.amazonaws.com/token", true),
            ("http://127.0.0.1:8000/", false),
            ("http://sts.eu-west-1.amazonaws.com/", false),
            ("https://dynamodb.eu-west-1.amazonaws.com/", false),
            ("https://nodes-1.elb.eu-west-1.amazonaws.com/", false),
            ("https://sts.invalid/", false),
        ] {
            assert_eq!(is_issuer(url, &settings), is_allowed, "{url}");
        }
    }
}
