//! Where the operator's master key comes from: a file, a variable, a command, or a key management service. It never reaches
//! the data directory in the clear.

use std::{fmt, io, path::Path, process::Output, str::FromStr, time::Duration};

use serde::{Deserialize, Serialize};
use tokio::{
    process::Command,
    time::{Instant, sleep, timeout},
};
use watertable_core::backoff::Backoff;
use watertable_encryption::{ArchiveKey, MasterKey};

use watertable_sdk::CredentialSource;

use super::{
    Environment, MasterKeys,
    data_key::{Envelope, envelope_of},
    kms::Kms,
};

/// How long a command may take.
const COMMAND_TIMEOUT: Duration = Duration::from_secs(60);
/// The pauses after failures.
const BACKOFF: Backoff = Backoff::from_millis(100, 5000);

/// Where a master key comes from. As text: `file:PATH`, `env:NAME`, `command:PROGRAM ARGUMENTS` or `kms:URL#KEY`.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub enum KeySource {
    /// A file that contains it.
    File(String),
    /// An environment variable.
    Variable(String),
    /// What a program prints. Run by the shell, if there is one.
    Command(String),
    /// The endpoint of a service with the API of AWS KMS, and the id of a key there.
    Kms(String, String),
}

/// Why there is no master key.
#[derive(Debug, thiserror::Error)]
pub enum KeySourceError {
    /// The text names no source. It is not repeated here, as it may be the key itself.
    #[error("the source of a master key is file:PATH, env:NAME, command:PROGRAM or kms:URL#KEY")]
    Unknown,
    /// The source does not give one.
    #[error("no master key from {0:?}: {1}")]
    Failed(KeySource, io::Error),
    /// The source does not give one now, but may later.
    #[error("no master key from {0:?}: {1}")]
    Unavailable(KeySource, io::Error),
}

/// Why one attempt to get a key has failed.
#[derive(Debug, thiserror::Error)]
pub(super) enum Failure {
    /// Another attempt would end the same way.
    #[error(transparent)]
    Permanent(#[from] io::Error),
    /// Another attempt may succeed.
    #[error(transparent)]
    Transient(io::Error),
}

impl FromStr for KeySource {
    type Err = KeySourceError;

    fn from_str(text: &str) -> Result<Self, KeySourceError> {
        let (kind, rest) =
            text.split_once(':').filter(|(_, rest)| !rest.is_empty()).ok_or(KeySourceError::Unknown)?;
        match (kind, rest.split_once('#')) {
            ("file", _) => Ok(Self::File(rest.to_owned())),
            ("env", _) => Ok(Self::Variable(rest.to_owned())),
            ("command", _) => Ok(Self::Command(rest.to_owned())),
            ("kms", Some((url, key))) => Ok(Self::Kms(url.to_owned(), key.to_owned())),
            _ => Err(KeySourceError::Unknown),
        }
    }
}

impl TryFrom<String> for KeySource {
    type Error = KeySourceError;

    fn try_from(text: String) -> Result<Self, KeySourceError> {
        text.parse()
    }
}

impl From<KeySource> for String {
    fn from(source: KeySource) -> Self {
        match source {
            KeySource::File(path) => format!("file:{path}"),
            KeySource::Variable(name) => format!("env:{name}"),
            KeySource::Command(command) => format!("command:{command}"),
            KeySource::Kms(url, key) => format!("kms:{url}#{key}"),
        }
    }
}

impl fmt::Debug for KeySource {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Command(_) => f.write_str("the command"), // its arguments may be secrets
            _ => f.write_str(&String::from(self.clone())),
        }
    }
}

impl KeySource {
    /// Gets the master key of a data directory, and the one that it replaces: that of `former`, or that from before an alias
    /// was moved. Retries transient failures for `timeout`. `credentials`: those for a key management service.
    pub async fn keys(
        &self,
        former: Option<&Self>,
        credentials: &CredentialSource,
        data: &Path,
        environment: &Environment,
        timeout: Duration,
    ) -> Result<MasterKeys, KeySourceError> {
        let stored =
            envelope_of(data, environment).map_err(|error| KeySourceError::Failed(self.clone(), error))?;
        let (stored, deadline) = (stored.as_ref(), Instant::now() + timeout);
        let mut keys =
            self.retry(deadline, || self.current(stored, former.is_some(), credentials, environment)).await?;
        if let Some(former) = former.filter(|_| keys.former.is_none()) {
            keys.former = former.retry(deadline, || former.former(stored, credentials, environment)).await?;
        }
        Ok(keys)
    }

    /// Gets the key of an archive. A key management service would make up a new one, which only this node would have.
    pub async fn archive_key(
        &self,
        environment: &Environment,
        timeout: Duration,
    ) -> Result<ArchiveKey, KeySourceError> {
        if let Self::Kms(..) = self {
            let why =
                io::Error::other("the key of an archive comes from file:PATH, env:NAME or command:PROGRAM");
            return Err(KeySourceError::Failed(self.clone(), why));
        }
        let credentials = &CredentialSource::default();
        let keys = self
            .retry(Instant::now() + timeout, || self.current(None, false, credentials, environment))
            .await?;
        Ok(keys.current.into())
    }

    async fn retry<T, F: Future<Output = Result<T, Failure>>>(
        &self,
        deadline: Instant,
        attempt: impl Fn() -> F,
    ) -> Result<T, KeySourceError> {
        let mut pause = BACKOFF.first;
        loop {
            match attempt().await {
                Ok(found) => return Ok(found),
                Err(Failure::Permanent(error)) => return Err(KeySourceError::Failed(self.clone(), error)),
                Err(Failure::Transient(error)) if Instant::now() >= deadline => {
                    return Err(KeySourceError::Unavailable(self.clone(), error));
                }
                Err(Failure::Transient(error)) => {
                    tracing::warn!(source = ?self, %error, "could not get the master key; retrying");
                }
            }
            sleep(pause).await;
            pause = BACKOFF.after(pause);
        }
    }

    async fn current(
        &self,
        stored: Option<&Envelope>,
        has_former: bool,
        credentials: &CredentialSource,
        environment: &Environment,
    ) -> Result<MasterKeys, Failure> {
        let text = match self {
            Self::File(path) => tokio::fs::read_to_string(path).await?,
            Self::Variable(name) => variable(name)?,
            Self::Command(command) => printed_by(command).await?,
            Self::Kms(url, key_id) => {
                return Kms::new(url, key_id, credentials, environment)?.keys(stored, has_former).await;
            }
        };
        Ok(MasterKeys { current: text.parse().map_err(io::Error::other)?, former: None, envelope: None })
    }

    /// The key of a source that is being replaced. A service has none once the data directory has got the new key.
    async fn former(
        &self,
        stored: Option<&Envelope>,
        credentials: &CredentialSource,
        environment: &Environment,
    ) -> Result<Option<MasterKey>, Failure> {
        match (self, stored) {
            (Self::Kms(url, key_id), Some(stored)) => {
                Kms::new(url, key_id, credentials, environment)?.former(stored).await
            }
            (Self::Kms(..), None) => Ok(None),
            _ => Ok(Some(self.current(None, false, credentials, environment).await?.current)),
        }
    }
}

/// What a command prints. Without a shell, as in the container image, the command is a program and its arguments.
async fn printed_by(command: &str) -> Result<String, Failure> {
    let ran = async {
        match run("sh", &["-c".to_owned(), command.to_owned()]).await {
            Err(error) if error.kind() == io::ErrorKind::NotFound => run_without_shell(command).await,
            ran => ran,
        }
    };
    let output = timeout(COMMAND_TIMEOUT, ran).await.map_err(|late| Failure::Transient(late.into()))??;
    let said = String::from_utf8_lossy(&output.stderr);
    let error = || io::Error::other(format!("{}: {}", output.status, said.trim()));
    match output.status.code() {
        Some(0) => Ok(String::from_utf8_lossy(&output.stdout).into_owned()),
        // The shell cannot execute the program, or find it.
        Some(126 | 127) => Err(Failure::Permanent(error())),
        _ => Err(Failure::Transient(error())),
    }
}

async fn run_without_shell(command: &str) -> io::Result<Output> {
    let words = shlex::split(command).unwrap_or_default();
    let is_operator = |word: &String| ["|", "||", "&&", ";", "<", ">"].contains(&word.as_str());
    match words.split_first() {
        Some((program, arguments)) if !words.iter().any(is_operator) => run(program, arguments).await,
        _ => Err(io::Error::other("there is no shell here, so it must be one program with its arguments")),
    }
}

async fn run(program: &str, arguments: &[String]) -> io::Result<Output> {
    Command::new(program).args(arguments).kill_on_drop(true).output().await
}

#[expect(clippy::disallowed_methods, reason = "here the world comes in")]
fn variable(name: &str) -> io::Result<String> {
    std::env::var(name).map_err(|_| io::Error::other(format!("the variable {name} is not set")))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn keys_come_from_files_and_commands_and_are_in_no_error() {
        let digits = "5".repeat(64);
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(file.path(), format!("{digits}\n")).unwrap();
        let environment = Environment::production(None, 0);
        let read = async |text: &str| {
            text.parse::<KeySource>()?
                .keys(None, &CredentialSource::Role, Path::new(""), &environment, Duration::ZERO)
                .await
        };
        for source in [format!("file:{}", file.path().display()), format!("command:echo {digits}")] {
            assert_eq!(read(&source).await.unwrap().current, MasterKey([0x55; 32]));
        }
        for (text, wrong) in [
            (digits.as_str(), "the source of a master key is file:PATH"),
            ("file:/no/such/file", "no master key from file:/no/such/file: No such file"),
            ("env:NO_SUCH_VARIABLE", "the variable NO_SUCH_VARIABLE is not set"),
            ("command:echo sorry >&2; exit 3", "exit status: 3: sorry"),
            ("command:echo 5555", "no master key from the command: a master key is 64"),
        ] {
            let error = read(text).await.unwrap_err().to_string();
            assert!(error.contains(wrong) && !error.contains("5555"), "{error}");
        }
    }
}
