//! Connects as libpq does for the same URL, and tells which errors pass.

use std::{error::Error as _, sync::Arc, time::Duration};

use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use tokio::{task::JoinSet, time::timeout};
use tokio_postgres::{Client, Config, config::SslMode, error::SqlState};
use tokio_postgres_rustls::MakeRustlsConnect;
use tokio_rustls::rustls::{
    self, ClientConfig, DigitallySignedStruct, RootCertStore, SignatureScheme,
    client::{
        danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier},
        verify_server_cert_signed_by_trust_anchor, verify_server_name,
    },
    crypto::{self, WebPkiSupportedAlgorithms},
    pki_types::{CertificateDer, ServerName, UnixTime},
    server::ParsedCertificate,
};

use super::sql;
use crate::{Address, Error, destination::is_of_tls};

const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
/// How long a machine may be silent. A statement may take any time.
const SILENCE_MAX: Duration = Duration::from_secs(30);

pub(crate) struct Connection {
    pub(super) client: Client,
    /// As an identifier.
    pub(super) schema: String,
    _driver: JoinSet<()>,
}

impl Connection {
    pub(crate) async fn open(address: &Address) -> Result<Self, Error> {
        let mut address = address.clone();
        let schema = address.parameters.remove("schema");
        schema.as_deref().map_or(Ok(()), sql::check_name)?;
        let (mode, verifier) = tls_of(&mut address)?;
        let tls = ClientConfig::builder().dangerous().with_custom_certificate_verifier(Arc::new(verifier));
        let mut config = config_of(&address)?;
        let time_limit = CONNECT_TIMEOUT * (1 + config.get_hosts().len() as u32);
        let connecting = config.ssl_mode(mode).connect(MakeRustlsConnect::new(tls.with_no_client_auth()));
        let late = |_| Error::Unavailable(format!("{address} does not answer"));
        let (client, connection) = timeout(time_limit, connecting).await.map_err(late)??;
        let mut driver = JoinSet::new();
        driver.spawn(async move { _ = connection.await }); // the client's next call fails, too
        let row = client
            .query_one("SELECT current_schema()::text, set_config('TimeZone', 'UTC', false)", &[])
            .await?;
        let missing = || Error::Invalid("the user has no schema: add ?schema=NAME to the URL".to_owned());
        let schema = schema.or(row.try_get(0)?).ok_or_else(missing)?;
        Ok(Self { client, schema: sql::identifier(&schema), _driver: driver })
    }
}

fn config_of(address: &Address) -> Result<Config, Error> {
    let encode = |text| utf8_percent_encode(text, NON_ALPHANUMERIC);
    let mut url =
        format!("postgres://{}/{}?application_name=watertable-sink", address.hosts, encode(&address.path));
    url.extend(address.parameters.iter().map(|(name, value)| format!("&{}={}", encode(name), encode(value))));
    let mut config: Config =
        url.parse().map_err(|error| Error::Invalid(format!("the destination's URL: {}", cause(&error))))?;
    if let Some(user) = &address.user {
        config.user(user);
    }
    // With an empty password, it is the server that says that one is needed.
    config.password(address.password.as_deref().unwrap_or_default());
    config.connect_timeout(CONNECT_TIMEOUT).tcp_user_timeout(SILENCE_MAX);
    config.keepalives_idle(SILENCE_MAX / 3).keepalives_interval(SILENCE_MAX / 3);
    Ok(config)
}

/// Takes the parameters that the library does not know. Source: PostgreSQL's manual, "SSL Support".
fn tls_of(address: &mut Address) -> Result<(SslMode, Verifier), Error> {
    let file = address.parameters.remove("sslrootcert");
    let demands_tls = address.ca.is_some();
    let has_authorities = file.is_some() || demands_tls;
    address.ca = address.ca.take().or(file.filter(|file| file != "system").map(Into::into));
    let name = address.parameters.remove("sslmode");
    let name = name.as_deref().unwrap_or(if has_authorities { "verify-full" } else { "prefer" });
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
    let authorities =
        (has_authorities || name.starts_with("verify")).then(|| address.authorities()).transpose()?;
    let algorithms = crypto::ring::default_provider().signature_verification_algorithms;
    Ok((
        mode,
        Verifier { roots: authorities.map(|it| it.roots()), checks_name: name == "verify-full", algorithms },
    ))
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
        certificate: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        _: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        if let Some(roots) = &self.roots {
            let parsed = ParsedCertificate::try_from(certificate)?;
            verify_server_cert_signed_by_trust_anchor(
                &parsed,
                roots,
                intermediates,
                now,
                self.algorithms.all,
            )?;
            if self.checks_name {
                verify_server_name(&parsed, name)?;
            }
        }
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        crypto::verify_tls12_signature(message, certificate, signature, &self.algorithms)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        crypto::verify_tls13_signature(message, certificate, signature, &self.algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.algorithms.supported_schemes()
    }
}

/// What the server has said, or what went wrong on the way.
pub(super) fn cause(error: &tokio_postgres::Error) -> String {
    match (error.as_db_error(), error.source()) {
        (Some(said), _) => {
            said.message().to_owned() + &said.detail().map(|it| format!(" ({it})")).unwrap_or_default()
        }
        (None, Some(source)) => format!("{error}: {source}"),
        (None, None) => error.to_string(),
    }
}

impl From<tokio_postgres::Error> for Error {
    fn from(error: tokio_postgres::Error) -> Self {
        // Connections, standbys, deadlocks, resources, locks, shutdowns and disks. Source: the manual's appendix "Error Codes".
        const PASSING: [&str; 7] = ["08", "25", "40", "53", "55P03", "57", "58"];
        let passes = match (error.code(), error.source()) {
            // The next session makes the table again.
            (Some(&SqlState::UNDEFINED_TABLE), _) => true,
            (Some(code), _) => PASSING.iter().any(|class| code.code().starts_with(class)),
            (None, Some(source)) => source.is::<std::io::Error>() && !is_of_tls(&error),
            (None, None) => true,
        };
        let text = format!("PostgreSQL: {}", cause(&error));
        if passes { Self::Unavailable(text) } else { Self::Stopped(text) }
    }
}
