//! Connects as libpq does for the same URL, and tells which errors pass.

use std::{error::Error as _, time::Duration};

use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use tokio::{task::JoinSet, time::timeout};
use tokio_postgres::{
    Client, Config,
    config::{Host, SslMode},
    error::{Severity, SqlState},
};
use tokio_postgres_rustls::MakeRustlsConnect;

use super::{passfile, passwords, sql, tls::Tls};
use crate::{Address, Error, destination::is_of_tls};

const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
/// How long a machine may be silent. A statement may take any time.
const SILENCE_MAX: Duration = Duration::from_secs(30);
pub(super) const DEFAULT_PORT: u16 = 5432;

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
        let mut given = address.clone();
        let mut tls = Tls::take_from(&mut address, false)?;
        let mut config = config_of(&mut address)?;
        // Whoever names a mode has chosen how far the server is trusted.
        let guards_password = !given.parameters.contains_key("sslmode") && config.get_password() != Some(b"");
        if guards_password && !passwords::is_local(&config) {
            tls = Tls::take_from(&mut given, true)?;
        } else if guards_password && tls.may_fall_back {
            passwords::refuse_clear_text(&config).await?;
        }
        let time_limit = CONNECT_TIMEOUT * (1 + config.get_hosts().len() as u32);
        let late = |_| Error::Unavailable(format!("{address} does not answer"));
        let (client, driver) = timeout(time_limit, connect(&mut config, tls)).await.map_err(late)??;
        // Nothing is prepared, because it is not yet known whether the session is this client's own.
        let row = client
            .query_typed_one("SELECT current_schema()::text, set_config('TimeZone', 'UTC', false)", &[])
            .await?;
        let missing = || Error::Invalid("the user has no schema: add ?schema=NAME to the URL".to_owned());
        let schema = schema.or(row.try_get(0)?).ok_or_else(missing)?;
        Ok(Self { client, schema: sql::identifier(&schema), _driver: driver })
    }
}

async fn connect(config: &mut Config, tls: Tls) -> Result<(Client, JoinSet<()>), tokio_postgres::Error> {
    let connector = MakeRustlsConnect::new(tls.config);
    // No server offers TLS on a Unix socket, so libpq ignores `sslmode` there.
    let is_local = config.get_hosts().iter().all(|host| matches!(host, Host::Unix(_)));
    let mode = if is_local { SslMode::Disable } else { tls.mode };
    let (client, connection) = match config.ssl_mode(mode).connect(connector.clone()).await {
        // The server may offer TLS, and yet admit this user only without it.
        Err(error)
            if tls.may_fall_back
                && (is_of_tls(&error)
                    || error.code() == Some(&SqlState::INVALID_AUTHORIZATION_SPECIFICATION)) =>
        {
            config.ssl_mode(SslMode::Disable).connect(connector).await.map_err(|_| error)?
        }
        connected => connected?,
    };
    let mut driver = JoinSet::new();
    driver.spawn(async move { _ = connection.await }); // the client's next call fails, too
    Ok((client, driver))
}

/// Takes out or translates the parameters of libpq that the library does not know.
fn translate_parameters(address: &mut Address) -> Result<(), Error> {
    for without_effect in ["sslcompression", "fallback_application_name", "client_encoding"] {
        address.parameters.remove(without_effect);
    }
    if address.parameters.remove("gssencmode").is_some_and(|mode| mode == "require") {
        return Err(Error::Invalid("gssencmode=require is not supported: use TLS".to_owned()));
    }
    if let Some(count) = address.parameters.remove("keepalives_count") {
        address.parameters.insert("keepalives_retries".to_owned(), count);
    }
    if let Some(wanted) = address.parameters.get_mut("target_session_attrs") {
        let known = match wanted.as_str() {
            "primary" => "read-write",
            "standby" => "read-only",
            "prefer-standby" => "any",
            other => other,
        };
        *wanted = known.to_owned();
    }
    Ok(())
}

fn config_of(address: &mut Address) -> Result<Config, Error> {
    translate_parameters(address)?;
    let passfile = address.parameters.remove("passfile");
    let encode = |text| utf8_percent_encode(text, NON_ALPHANUMERIC);
    let mut url =
        format!("postgres://{}/{}?application_name=watertable-sink", address.hosts, encode(&address.path));
    url.extend(address.parameters.iter().map(|(name, value)| format!("&{}={}", encode(name), encode(value))));
    let mut config: Config =
        url.parse().map_err(|error| Error::Invalid(format!("the destination's URL: {}", cause(&error))))?;
    if let Some(user) = &address.user {
        config.user(user);
    }
    let password =
        address.password.clone().or_else(|| password_in(&passfile?, &config, address.login.as_deref()));
    // With an empty password, it is the server that says that one is needed.
    config.password(password.unwrap_or_default());
    config.connect_timeout(CONNECT_TIMEOUT).tcp_user_timeout(SILENCE_MAX);
    config.keepalives_idle(SILENCE_MAX / 3).keepalives_interval(SILENCE_MAX / 3);
    Ok(config)
}

/// The password that a password file has for the first host. `login`: the name of the user who runs this process.
fn password_in(path: &str, config: &Config, login: Option<&str>) -> Option<String> {
    let host = match config.get_hosts().first()? {
        Host::Tcp(name) => name,
        Host::Unix(_) => "localhost",
    };
    let port = config.get_ports().first().copied().unwrap_or(DEFAULT_PORT).to_string();
    let user = config.get_user().or(login)?;
    passfile::look_up(&passfile::read(path)?, [host, &port, config.get_dbname().unwrap_or(user), user])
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
        let mut text = format!("PostgreSQL: {}", cause(&error));
        // The server does not say what it has in common with this client.
        if is_of_tls(&error) && text.contains("HandshakeFailure") {
            text += ". The server needs TLS 1.2 or 1.3, and a key that is RSA, Ed25519, P-256, P-384, or with TLS 1.3 P-521. \
                 Its ssl_ecdh_curve must not be secp521r1";
        }
        if text.contains("server did not use channel binding") {
            text += ". Channel binding needs TLS, and a server's certificate that is not signed by ECDSA with SHA-512";
        }
        // The server ends a session that it does not admit: for its password, its rights, or the state of its database.
        let is_shut_out =
            error.as_db_error().is_some_and(|said| said.parsed_severity() == Some(Severity::Fatal));
        let is_denied = is_shut_out || error.code() == Some(&SqlState::INSUFFICIENT_PRIVILEGE);
        match (passes, is_denied) {
            (true, _) => Self::Unavailable(text),
            (false, true) => Self::Denied(text),
            (false, false) => Self::Stopped(text),
        }
    }
}
