//! TLS as libpq's parameters ask for it. Source: PostgreSQL's manual, "SSL Support".

use std::{
    path::{Path, PathBuf},
    sync::Arc,
};

use tokio_postgres::config::SslMode;
use tokio_rustls::rustls::{
    self, ClientConfig, DigitallySignedStruct, RootCertStore, SignatureScheme,
    client::{
        danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier},
        verify_server_cert_signed_by_trust_anchor, verify_server_name,
    },
    crypto::{self, WebPkiSupportedAlgorithms},
    pki_types::{CertificateDer, PrivateKeyDer, ServerName, UnixTime, pem::PemObject},
    server::ParsedCertificate,
    sign::{CertifiedKey, SingleCertAndKey},
};
use watertable_wire::rpc::tls_provider;

use super::certificates::Certificate;
use crate::{Address, Error};

pub(super) struct Tls {
    pub mode: SslMode,
    /// Whether a connection that fails with TLS is tried without.
    pub may_fall_back: bool,
    pub config: ClientConfig,
}

impl Tls {
    /// Takes the parameters about TLS out of an address. `must_verify`: whether it verifies the server if they name no mode.
    pub(super) fn take_from(address: &mut Address, must_verify: bool) -> Result<Self, Error> {
        let file = address.parameters.remove("sslrootcert");
        let demands_tls = address.ca.is_some();
        let has_authorities = file.is_some() || demands_tls;
        let name = address.parameters.remove("sslmode");
        let name =
            name.as_deref().unwrap_or(if has_authorities || must_verify { "verify-full" } else { "prefer" });
        let mode = match name {
            "disable" | "allow" | "prefer" if demands_tls => {
                return Err(Error::Invalid(format!("--to-ca demands TLS, but sslmode is {name}")));
            }
            "disable" => SslMode::Disable,
            "allow" | "prefer" => SslMode::Prefer,
            "require" | "verify-ca" | "verify-full" => SslMode::Require,
            _ => {
                return Err(Error::Invalid(
                    "sslmode is disable, prefer, require, verify-ca or verify-full".to_owned(),
                ));
            }
        };
        let file = file.map(PathBuf::from).or_else(|| default_file(address, "root.crt"));
        address.ca = address.ca.take().or(file.filter(|file| file != Path::new("system")));
        // Like libpq, `require` verifies the chain if the default file of authorities exists.
        let has_default_authorities = name == "require" && address.ca.is_some();
        let verifies = has_authorities || has_default_authorities || name.starts_with("verify");
        let provider = tls_provider();
        let verifier = Verifier {
            roots: verifies
                .then(|| address.authorities())
                .transpose()?
                .map(|authorities| authorities.roots()),
            checks_name: name == "verify-full",
            algorithms: provider.signature_verification_algorithms,
        };
        let builder = ClientConfig::builder_with_provider(provider).with_safe_default_protocol_versions();
        let builder = builder.expect("a provider supports TLS 1.2 or 1.3");
        let builder = builder.dangerous().with_custom_certificate_verifier(Arc::new(verifier));
        let names_identity = ["sslcert", "sslkey"].iter().any(|name| address.parameters.contains_key(*name));
        let identity = match client_identity(address) {
            // The default files may be meant for another server. This server says so if it needs a certificate.
            Err(_) if !names_identity || mode == SslMode::Disable => None,
            identity => identity?,
        };
        let mut config = match identity {
            Some(identity) => builder.with_client_cert_resolver(Arc::new(SingleCertAndKey::from(identity))),
            None => builder.with_no_client_auth(),
        };
        config.enable_sni = address.parameters.remove("sslsni").is_none_or(|value| value != "0");
        Ok(Self { mode, may_fall_back: mode == SslMode::Prefer && !verifies, config })
    }
}

/// A file in the directory in which libpq looks by default, if it exists.
fn default_file(address: &Address, name: &str) -> Option<PathBuf> {
    Some(address.home.as_ref()?.join(".postgresql").join(name)).filter(|path| path.exists())
}

fn client_identity(address: &mut Address) -> Result<Option<CertifiedKey>, Error> {
    let mut file = |parameter, default| {
        address.parameters.remove(parameter).map(PathBuf::from).or_else(|| default_file(address, default))
    };
    let key_file = file("sslkey", "postgresql.key");
    let Some(certificate_file) = file("sslcert", "postgresql.crt") else { return Ok(None) };
    let key_file = key_file.unwrap_or_else(|| certificate_file.clone());
    let invalid =
        |path: &Path, why: &dyn std::fmt::Display| Error::Invalid(format!("{}: {why}", path.display()));
    let read = |path: &Path| std::fs::read(path).map_err(|error| invalid(path, &error));

    let chain: Vec<_> = CertificateDer::pem_slice_iter(&read(&certificate_file)?).flatten().collect();
    if chain.is_empty() {
        return Err(invalid(&certificate_file, &"it has no certificate in PEM"));
    }
    let key = PrivateKeyDer::from_pem_slice(&read(&key_file)?);
    let key = key.map_err(|_| {
        invalid(&key_file, &"it has no private key in PEM without a password: name one with sslkey")
    })?;
    let key = tls_provider().key_provider.load_private_key(key);
    let key = key.map_err(|error| invalid(&key_file, &error))?;
    // The library's own constructor would parse the certificate, and refuse one of version 1.
    Ok(Some(CertifiedKey::new(chain, key)))
}

/// Checks as much of a certificate as `sslmode` says.
#[derive(Debug)]
struct Verifier {
    roots: Option<Arc<RootCertStore>>,
    checks_name: bool,
    algorithms: WebPkiSupportedAlgorithms,
}

impl ServerCertVerifier for Verifier {
    fn verify_server_cert(
        &self,
        der: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        _: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        let Some(roots) = &self.roots else { return Ok(ServerCertVerified::assertion()) };
        let certificate = Certificate::parse(der)?;
        let has_name = if certificate.is_unfit_for_the_web() {
            certificate.verify_chain(intermediates, &roots.roots, now, self.algorithms)?;
            certificate.has_name(name)
        } else {
            let parsed = ParsedCertificate::try_from(der)?;
            verify_server_cert_signed_by_trust_anchor(
                &parsed,
                roots,
                intermediates,
                now,
                self.algorithms.all,
            )?;
            verify_server_name(&parsed, name).is_ok() || certificate.has_name(name)
        };
        if self.checks_name && !has_name {
            return Err(rustls::CertificateError::NotValidForName.into());
        }
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        der: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        let of_scheme = self.algorithms.mapping.iter().find(|(scheme, _)| *scheme == signature.scheme);
        let algorithms = of_scheme.map_or(&[][..], |(_, algorithms)| algorithms);
        Certificate::parse(der)?.verify_signed(algorithms, message, signature.signature())?;
        Ok(HandshakeSignatureValid::assertion())
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        der: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        let key = Certificate::parse(der)?.public_key()?;
        crypto::verify_tls13_signature_with_raw_key(message, &key, signature, &self.algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.algorithms.supported_schemes()
    }
}
