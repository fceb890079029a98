//! Refuses a pool that gives each transaction another session, as PgBouncer does in transaction mode.
//!
//! A sink's advisory locks and timeouts belong to its session. In such a pool, other clients would get them.

use std::time::Duration;

use tokio::time::timeout;
use tokio_postgres::{Client, SimpleQueryMessage};

use super::Connection;
use crate::{Address, Error};

/// A full pool in session mode lets the second connection wait.
const PROBE_TIMEOUT: Duration = Duration::from_secs(2);

/// Errors: `Invalid` if a second connection can take the session of the first. If none can be made, nothing is known.
pub(super) async fn refuse_shared_sessions(first: &Connection, address: &Address) -> Result<(), Error> {
    let own = session_of(&first.client).await?;
    let probe = async {
        let second = Connection::open(address).await?;
        // The pool gives out the session that was used last, or else each in turn.
        let is_taken = session_of(&second.client).await? == own;
        Ok::<_, Error>(is_taken || session_of(&first.client).await? != own)
    };
    match timeout(PROBE_TIMEOUT, probe).await {
        Ok(Ok(true)) => Err(Error::Invalid(format!(
            "{address} shares its sessions among clients, as PgBouncer does in transaction mode. A sink needs a session of its \
             own: connect directly, or through a pool in session mode"
        ))),
        Ok(Ok(false) | Err(_)) | Err(_) => Ok(()),
    }
}

/// Names the server's process. It prepares no statement, which such a pool would lose.
async fn session_of(client: &Client) -> Result<Option<String>, Error> {
    let messages =
        client.simple_query("SELECT pg_backend_pid() || ' ' || pg_postmaster_start_time()").await?;
    Ok(messages.iter().find_map(|message| match message {
        SimpleQueryMessage::Row(row) => row.get(0).map(str::to_owned),
        _ => None,
    }))
}
