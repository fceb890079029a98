//! Connections to services. Those with TLS honour `HTTPS_PROXY`, `NO_PROXY` and `AWS_CA_BUNDLE`.

use std::{error::Error, io, sync::Arc};

use futures::{
    FutureExt, TryFutureExt,
    future::{BoxFuture, err},
};
use hyper::Uri;
use hyper_util::{
    client::{legacy::connect::proxy::Tunnel, proxy::matcher::Matcher},
    rt::TokioIo,
};
use tower::{ServiceExt, service_fn};
use watertable_net::http_client::HttpClient;
use watertable_wire::rpc::{Authorities, Connector, Io, SecureConnector, TcpConnector};

use crate::Settings;

/// The way to services. Cheap to clone.
#[derive(Clone)]
pub struct Network {
    /// Makes the requests.
    pub http: HttpClient,
}

impl Network {
    /// The way that the variables describe. Errors: they are wrong.
    pub fn new(connector: Arc<dyn Connector>, settings: &Settings) -> Result<Self, String> {
        let read = |path: &str| {
            let pem = std::fs::read(path).map_err(|error| format!("AWS_CA_BUNDLE: {path}: {error}"))?;
            Authorities::from_pem(&pem).ok_or_else(|| format!("AWS_CA_BUNDLE: {path} has no certificate"))
        };
        let bundle = settings.variable("AWS_CA_BUNDLE").map(read).transpose()?;
        let either = |name: &str| {
            settings
                .variable(&name.to_ascii_lowercase())
                .or(settings.variable(name))
                .unwrap_or_default()
                .to_owned()
        };
        let proxies = Matcher::builder().https(either("HTTPS_PROXY")).no(either("NO_PROXY")).build_lossy();
        let tunnel = Arc::new(ThroughProxy { below: connector.clone(), proxies });
        // The bundle adds to the machine's authorities: the same variable makes SDKs trust a cluster of Watertable.
        let secure = move || {
            let authorities = bundle.iter().fold(Authorities::of_machine(), Authorities::with);
            SecureConnector::new(tunnel.clone(), authorities, "http/1.1")
        };
        Ok(Self { http: HttpClient::with_tls(connector, Arc::new(secure)) })
    }

    /// The way to a cluster, without a proxy. `authorities`: always use TLS, and trust these.
    pub fn direct(authorities: Option<Authorities>) -> Self {
        let plain: Arc<dyn Connector> = Arc::new(TcpConnector);
        let Some(authorities) = authorities else { return Self { http: HttpClient::new(plain) } };
        let secure = SecureConnector::new(plain, authorities, "http/1.1");
        Self { http: HttpClient::with_tls(Arc::new(secure.clone()), Arc::new(move || secure.clone())) }
    }
}

/// Connects through a proxy, where one applies.
struct ThroughProxy {
    below: Arc<dyn Connector>,
    proxies: Matcher,
}

impl Connector for ThroughProxy {
    fn connect(&self, address: String) -> BoxFuture<'static, io::Result<Io>> {
        let Ok(target) = format!("https://{address}").parse::<Uri>() else {
            return self.below.connect(address);
        };
        let Some(proxy) = self.proxies.intercept(&target) else { return self.below.connect(address) };
        let at =
            format!("{}:{}", proxy.uri().host().unwrap_or_default(), proxy.uri().port_u16().unwrap_or(80));
        if proxy.uri().scheme_str() != Some("http") {
            return err(io::Error::other(format!("the proxy {at}: its address must begin with http://")))
                .boxed();
        }
        let below = self.below.clone();
        let dialled = at.clone();
        let dial = service_fn(move |_: Uri| below.connect(dialled.clone()).map_ok(TokioIo::new));
        let mut tunnel = Tunnel::new(proxy.uri().clone(), dial);
        if let Some(authorization) = proxy.basic_auth() {
            tunnel = tunnel.with_auth(authorization.clone());
        }
        let explain = move |error: &dyn Error| {
            let cause = error.source().unwrap_or(error);
            io::Error::other(format!("the proxy {at}: {cause}"))
        };
        tunnel.oneshot(target).map_ok(TokioIo::into_inner).map_err(move |error| explain(&error)).boxed()
    }
}
