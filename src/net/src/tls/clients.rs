//! The certificate that a node shows to clients.

use std::{
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use rcgen::{
    BasicConstraints, CertificateParams, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair,
    KeyUsagePurpose,
};
use tokio_rustls::rustls::{
    self, ServerConfig,
    pki_types::{
        CertificateDer, PrivateKeyDer,
        pem::{self, PemObject},
    },
};
use watertable_core::catalog::{Authority, SecretText};
use watertable_wire::rpc::tls_provider;

use super::Validity;

const DAY: Duration = Duration::from_secs(24 * 60 * 60);
/// For how many days a certificate that a node makes is valid. Browsers refuse those for years.
const VALID_DAYS: u32 = 90;

/// Where the certificate for clients comes from.
#[derive(Clone, Debug)]
pub enum CertificateSource {
    /// The node makes it. Clients must trust the authority in `ca.pem` of any data directory.
    Own,
    /// PEM files.
    Files {
        /// The certificate, followed by those of intermediate authorities.
        chain: PathBuf,
        /// Its private key.
        key: PathBuf,
    },
}

/// Why there is no certificate.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// A file is missing, or not PEM.
    #[error("no {what} in {}: {source}", path.display())]
    File {
        /// What was looked for.
        what: &'static str,
        /// The file.
        path: PathBuf,
        /// The cause.
        source: pem::Error,
    },
    /// Certificate and key do not fit each other, or are of an unknown kind.
    #[error("the certificate cannot be used with this key: {0}")]
    Unfit(#[from] rustls::Error),
    /// It cannot be made.
    #[error("cannot make a certificate: {0}")]
    Make(#[from] rcgen::Error),
}

/// A certificate with its key.
#[derive(Clone)]
pub struct Certificate {
    pub(super) chain: Vec<CertificateDer<'static>>,
    pub(super) config: Arc<ServerConfig>,
    /// `None` if no certificate of the chain has dates that can be read.
    pub(super) validity: Option<Validity>,
}

impl Certificate {
    /// Reads PEM files, which may be the same one. Blocks.
    pub fn read(chain: &Path, key: &Path) -> Result<Self, Error> {
        let missing = |what, path: &Path, source| Error::File { what, path: path.to_owned(), source };
        let found: Result<Vec<_>, _> = CertificateDer::pem_file_iter(chain).and_then(Iterator::collect);
        let found =
            found.and_then(|found| if found.is_empty() { Err(pem::Error::NoItemsFound) } else { Ok(found) });
        Self::new(
            found.map_err(|source| missing("certificate", chain, source))?,
            PrivateKeyDer::from_pem_file(key)
                .map_err(|source| missing("private key (--tls-key)", key, source))?,
        )
    }

    /// Makes one for a host and for this machine's loopback addresses.
    pub fn issue(authority: &Authority, host: &str, now_ms: u64) -> Result<Self, Error> {
        let issuer = Issuer::new(authority_named(&authority.name), KeyPair::from_pem(&authority.key.0)?);
        let mut own = CertificateParams::new([host, "localhost", "127.0.0.1", "::1"].map(str::to_owned))?;
        let now = rcgen::date_time_ymd(1970, 1, 1) + Duration::from_millis(now_ms);
        (own.not_before, own.not_after) = (now - DAY, now + DAY * VALID_DAYS);
        own.distinguished_name.push(DnType::CommonName, "Watertable");
        own.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth];
        own.use_authority_key_identifier_extension = true;
        let key = KeyPair::generate()?;
        Self::new(
            vec![own.signed_by(&key, &issuer)?.into()],
            PrivateKeyDer::Pkcs8(key.serialize_der().into()),
        )
    }

    fn new(chain: Vec<CertificateDer<'static>>, key: PrivateKeyDer<'static>) -> Result<Self, Error> {
        let builder =
            ServerConfig::builder_with_provider(tls_provider()).with_safe_default_protocol_versions()?;
        let mut config = builder.with_no_client_auth().with_single_cert(chain.clone(), key)?;
        config.alpn_protocols = vec![b"h2".into(), b"http/1.1".into()];
        let validity = Validity::of_chain(&chain);
        Ok(Self { chain, config: Arc::new(config), validity })
    }
}

/// Makes an authority for certificates that clients see. It is not that of the nodes: browsers do not accept Ed25519, and
/// clients should not need a new file whenever the cluster's secret is rotated.
pub fn new_authority(name: String) -> Result<Authority, Error> {
    let key = KeyPair::generate()?;
    let certificate = authority_named(&name).self_signed(&key)?.pem();
    Ok(Authority { name, certificate, key: SecretText(key.serialize_pem()) })
}

pub(super) fn authority_named(name: &str) -> CertificateParams {
    let mut authority = CertificateParams::default();
    authority.distinguished_name.push(DnType::CommonName, name);
    authority.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
    authority.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
    authority
}
