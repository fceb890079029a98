//! Connections to services. Those with TLS honour `HTTPS_PROXY`, `NO_PROXY` and `AWS_CA_BUNDLE`.

use std::{io, sync::Arc};

use futures::future::BoxFuture;
use hyper::Uri;
use hyper_util::client::proxy::matcher::Matcher;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use watertable_net::http_client::HttpClient;
use watertable_wire::rpc::{Authorities, Connector, Io, SecureConnector, TcpConnector};

use crate::Settings;

/// The longest response of a proxy to `CONNECT`.
const HEAD_BYTES_MAX: usize = 16 * 1024;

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
        let tunnel = Arc::new(Tunnel { below: connector.clone(), proxies });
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

/// Connects through a proxy, where one applies. Source: RFC 9110, section 9.3.6.
struct Tunnel {
    below: Arc<dyn Connector>,
    proxies: Matcher,
}

impl Connector for Tunnel {
    fn connect(&self, address: String) -> BoxFuture<'static, io::Result<Io>> {
        let proxy =
            format!("https://{address}").parse::<Uri>().ok().and_then(|uri| self.proxies.intercept(&uri));
        let Some(proxy) = proxy else { return self.below.connect(address) };
        let at =
            format!("{}:{}", proxy.uri().host().unwrap_or_default(), proxy.uri().port_u16().unwrap_or(80));
        let connecting = self.below.connect(at.clone());
        let authorization = proxy.basic_auth().and_then(|value| value.to_str().ok());
        let authorization =
            authorization.map(|value| format!("Proxy-Authorization: {value}\r\n")).unwrap_or_default();
        let is_plain = proxy.uri().scheme_str() == Some("http");
        let open = async move {
            if !is_plain {
                return Err(io::Error::other("its address must begin with http://"));
            }
            let mut io = connecting.await?;
            io.write_all(
                format!("CONNECT {address} HTTP/1.1\r\nHost: {address}\r\n{authorization}\r\n").as_bytes(),
            )
            .await?;
            // Byte by byte: what follows belongs to the tunnel.
            let mut head = Vec::new();
            while !head.ends_with(b"\r\n\r\n") && head.len() < HEAD_BYTES_MAX {
                head.push(io.read_u8().await?);
            }
            let head = String::from_utf8_lossy(&head);
            match head.split(' ').nth(1) {
                Some(status) if status.starts_with('2') => Ok(io),
                _ => Err(io::Error::other(format!(
                    "it responds {:?}",
                    head.lines().next().unwrap_or_default()
                ))),
            }
        };
        Box::pin(
            async move { open.await.map_err(|error| io::Error::other(format!("the proxy {at}: {error}"))) },
        )
    }
}
