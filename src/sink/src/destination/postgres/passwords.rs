//! Keeps a password from a server that is not verified. Source: PostgreSQL's manual, "Frontend/Backend Protocol".

use std::{io, time::Duration};

use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::TcpStream,
    time::timeout,
};
use tokio_postgres::{Config, config::Host};

use super::connection::DEFAULT_PORT;
use crate::{Error, address::is_loopback};

const PROTOCOL_3_0: u32 = 3 << 16;
/// The message AuthenticationCleartextPassword.
const CLEAR_TEXT_REQUEST: [u8; 9] = *b"R\0\0\0\x08\0\0\0\x03";
const ANSWER_TIMEOUT: Duration = Duration::from_secs(5);

/// Whether all servers are on this machine.
pub(super) fn is_local(config: &Config) -> bool {
    let is_local = |host: &Host| match host {
        Host::Tcp(name) => is_loopback(name),
        Host::Unix(_) => true,
    };
    config.get_hosts().iter().all(is_local)
        && config.get_hostaddrs().iter().all(|address| address.is_loopback())
}

/// Errors: a server at a port of this machine, where any user may listen, asks for the password itself and not for a proof of it.
///
/// The library answers whatever a server asks, so this asks first, on a connection of its own.
pub(super) async fn refuse_clear_text(config: &Config) -> Result<(), Error> {
    let ports = config.get_ports();
    for (at, host) in config.get_hosts().iter().enumerate() {
        let Host::Tcp(name) = host else { continue };
        let port = ports.get(at).or(ports.first()).copied().unwrap_or(DEFAULT_PORT);
        // The real connection reports any other failure.
        if let Ok(Ok(CLEAR_TEXT_REQUEST)) = timeout(ANSWER_TIMEOUT, first_answer(config, name, port)).await {
            return Err(Error::Stopped(format!(
                "the server at {name}:{port} asks for the password in the clear, and is not verified. Have it use scram-sha-256, \
                 or add ?sslmode=verify-full to the URL. If you trust it, add ?sslmode=prefer"
            )));
        }
    }
    Ok(())
}

/// The beginning of a server's answer to the message StartupMessage.
async fn first_answer(config: &Config, name: &str, port: u16) -> io::Result<[u8; 9]> {
    let user = config.get_user().unwrap_or_default();
    let parameters = format!("user\0{user}\0database\0{}\0\0", config.get_dbname().unwrap_or(user));
    let length = (8 + parameters.len()) as u32;
    let mut stream = TcpStream::connect((name, port)).await?;
    stream
        .write_all(&[&length.to_be_bytes(), &PROTOCOL_3_0.to_be_bytes(), parameters.as_bytes()].concat())
        .await?;
    let mut answer = [0; 9];
    stream.read_exact(&mut answer).await?;
    Ok(answer)
}
