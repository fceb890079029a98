//! Runs a profile's `credential_process`. AWS's provider for it hides the program's prompts, leaves the program running after a
//! timeout, needs a shell, and does not tell a missing program from one that has failed this time.

use std::{
    io,
    process::{Output, Stdio},
};

use chrono::DateTime;
use serde::Deserialize;
use tokio::process::Command;

use super::{
    CredentialsError::{self, Unavailable, Wrong},
    Session,
};

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Issued {
    access_key_id: String,
    secret_access_key: String,
    session_token: Option<String>,
    expiration: Option<String>,
}

pub(super) async fn fetch(command: &str) -> Result<Session, CredentialsError> {
    let failed = |why: String| format!("the credential_process has failed: {why}");
    let output = match run(&["sh", "-c", command].map(str::to_owned)).await {
        // The container image has no shell.
        Err(error) if error.kind() == io::ErrorKind::NotFound => {
            run(&shlex::split(command).unwrap_or_default()).await
        }
        ran => ran,
    };
    let output = output.map_err(|error| Wrong(failed(error.to_string())))?;
    match output.status.code() {
        Some(0) => parse(&output.stdout),
        // The shell cannot execute the program, or find it.
        Some(126 | 127) => Err(Wrong(failed(output.status.to_string()))),
        _ => Err(Unavailable(failed(output.status.to_string()))),
    }
}

async fn run(words: &[String]) -> io::Result<Output> {
    let (program, arguments) = words.split_first().ok_or(io::ErrorKind::InvalidInput)?;
    let child = Command::new(program).args(arguments).stdout(Stdio::piped()).kill_on_drop(true).spawn()?;
    child.wait_with_output().await
}

fn parse(json: &[u8]) -> Result<Session, CredentialsError> {
    // The parser's error is left out: it may quote a secret.
    let issued: Issued = serde_json::from_slice(json)
        .map_err(|_| Unavailable("the credential_process gave no keys".to_owned()))?;
    let expiry = issued.expiration.and_then(|text| DateTime::parse_from_rfc3339(&text).ok());
    let expires_ms = expiry.map(|time| time.timestamp_millis().max(0).cast_unsigned());
    Session::new(
        &issued.access_key_id,
        &issued.secret_access_key,
        issued.session_token.as_deref(),
        expires_ms,
    )
}
