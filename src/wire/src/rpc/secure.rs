//! Connections with TLS, from the side that opens them.

use std::{io, sync::Arc};

use futures::future::BoxFuture;
use tokio_rustls::{
    TlsConnector,
    rustls::{
        self, CertificateError, ClientConfig, ConfigBuilder, RootCertStore, WantsVerifier,
        client::ResolvesClientCert,
        crypto::{CryptoProvider, aws_lc_rs},
        pki_types::{CertificateDer, PrivateKeyDer, ServerName, pem::PemObject},
    },
};

use super::{Connector, Io, host_of};

/// The cryptography for TLS. A program that uses the Rust client may have installed its own; the default is that of rustls.
pub fn tls_provider() -> Arc<CryptoProvider> {
    CryptoProvider::get_default().cloned().unwrap_or_else(|| Arc::new(aws_lc_rs::default_provider()))
}

/// Begins the configuration of a TLS client, for TLS 1.2 and 1.3.
pub fn tls_client_builder() -> ConfigBuilder<ClientConfig, WantsVerifier> {
    let builder = ClientConfig::builder_with_provider(tls_provider());
    builder.with_safe_default_protocol_versions().expect("a provider supports TLS 1.2 or 1.3")
}

/// The certificate authorities that a client trusts.
#[derive(Clone, Debug)]
pub struct Authorities(Arc<RootCertStore>);

impl Authorities {
    /// Those that this machine trusts, or those in the file that `SSL_CERT_FILE` names. Unreadable ones are skipped.
    pub fn of_machine() -> Self {
        let found = rustls_native_certs::load_native_certs();
        for error in &found.errors {
            tracing::warn!(%error, "certificates of this machine cannot be read");
        }
        Self::of(found.certs)
    }

    /// Those in a PEM file; `None` if it has no certificate.
    pub fn from_pem(pem: &[u8]) -> Option<Self> {
        let pem = pem.strip_prefix("\u{feff}".as_bytes()).unwrap_or(pem);
        let found = CertificateDer::pem_slice_iter(pem).collect::<Result<_, _>>().ok()?;
        Some(Self::of(found)).filter(|found| !found.0.is_empty())
    }

    /// These and some more.
    pub fn with(self, more: &Self) -> Self {
        Self(Arc::new(self.0.roots.iter().chain(&more.0.roots).cloned().collect()))
    }

    /// For a library that makes its own connections.
    pub fn roots(&self) -> Arc<RootCertStore> {
        self.0.clone()
    }

    fn of(certificates: Vec<CertificateDer<'static>>) -> Self {
        let mut roots = RootCertStore::empty();
        roots.add_parsable_certificates(certificates);
        Self(Arc::new(roots))
    }
}

/// A certificate that a client shows, with its private key.
#[derive(Clone, Debug)]
pub struct ClientIdentity(Arc<dyn ResolvesClientCert>);

impl ClientIdentity {
    /// Reads a certificate, its chain and its key from PEM. Errors: what is wrong with them.
    pub fn from_pem(pem: &str) -> Result<Self, String> {
        let pem = pem.replace('\u{feff}', "");
        let chain: Vec<_> = CertificateDer::pem_slice_iter(pem.as_bytes())
            .collect::<Result<_, _>>()
            .map_err(|_| "it is not valid PEM")?;
        if chain.is_empty() {
            return Err("it has no certificate".to_owned());
        }
        let key = PrivateKeyDer::from_pem_slice(pem.as_bytes())
            .map_err(|_| "it has no private key without a password")?;
        let config = tls_client_builder()
            .with_root_certificates(RootCertStore::empty())
            .with_client_auth_cert(chain, key)
            .map_err(|error| format!("its key cannot be used with its certificate: {error}"))?;
        Ok(Self(config.client_auth_cert_resolver))
    }
}

/// Adds TLS to the connections of another connector.
#[derive(Clone)]
pub struct SecureConnector {
    /// Makes the connections.
    pub below: Arc<dyn Connector>,
    /// Whom to trust, and which certificate to show.
    pub config: Arc<ClientConfig>,
    /// The name that the other end must have; `None`: the host in its address.
    pub name: Option<&'static str>,
}

impl SecureConnector {
    /// Trusts these authorities, and asks for this protocol (ALPN).
    pub fn new(below: Arc<dyn Connector>, authorities: Authorities, protocol: &str) -> Self {
        let mut config = tls_client_builder().with_root_certificates(authorities.0).with_no_client_auth();
        config.alpn_protocols = vec![protocol.into()];
        Self { below, config: Arc::new(config), name: None }
    }

    /// The same connector, but it shows a certificate to the servers that ask for one.
    pub fn showing(&self, identity: ClientIdentity) -> Self {
        let mut config = ClientConfig::clone(&self.config);
        config.client_auth_cert_resolver = identity.0;
        // A resumed session would have the identity with which it began.
        config.resumption = rustls::client::Resumption::disabled();
        Self { config: Arc::new(config), ..self.clone() }
    }
}

impl Connector for SecureConnector {
    fn connect(&self, address: String) -> BoxFuture<'static, io::Result<Io>> {
        let name = ServerName::try_from(self.name.unwrap_or(host_of(&address)).to_owned());
        let (tls, connecting) = (TlsConnector::from(self.config.clone()), self.below.connect(address));
        Box::pin(async move {
            let secured = tls.connect(name.map_err(io::Error::other)?, connecting.await?).await;
            secured
                .map(Io::new)
                .map_err(|error| io::Error::new(error.kind(), format!("TLS failed{}: {error}", hint(&error))))
        })
    }
}

/// The usual cause of a failed handshake, in parentheses.
fn hint(error: &io::Error) -> &'static str {
    match error.get_ref().and_then(|cause| cause.downcast_ref()) {
        Some(rustls::Error::InvalidMessage(_)) => " (the other end seems to have no TLS)",
        Some(rustls::Error::InvalidCertificate(CertificateError::UnknownIssuer)) => {
            " (its authority is not trusted here: see --ca, or SSL_CERT_FILE)"
        }
        _ => "",
    }
}

/// Whether no connection was made because the other end has no TLS, or a certificate that is not trusted.
pub fn is_of_tls(status: &tonic::Status) -> bool {
    let mut causes = std::iter::successors(std::error::Error::source(status), |cause| cause.source());
    causes.any(|cause| {
        cause.downcast_ref::<io::Error>().is_some_and(|it| it.kind() == io::ErrorKind::InvalidData)
    })
}
