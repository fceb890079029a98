//! Errors of commands, and their exit codes.

use std::io;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use watertable_client as client;
use watertable_import as import;

use super::escape::{escape, escape_lines, print_to_stderr};

/// Why a command failed. The exit code says which kind of error it was; see `terminal`.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The cluster rejected the request or could not be reached.
    #[error(transparent)]
    Client(#[from] client::Error),
    /// The arguments or the data are invalid.
    #[error("{0}")]
    Invalid(String),
    /// The configuration file is invalid. The text quotes it, in several lines.
    #[error("{0}")]
    Configuration(String),
    /// The answer is no: not found, not equal.
    #[error("{0}")]
    Negative(String),
    /// A file could not be read.
    #[error("{}: {source}", path.display())]
    File {
        /// The file.
        path: PathBuf,
        /// Why.
        source: io::Error,
    },
    /// The answer could not be written.
    #[error("standard output: {0}")]
    Output(#[from] io::Error),
    /// A call in one of AWS's protocols did not happen.
    #[error("{0}")]
    Unavailable(String),
    /// It may have happened.
    #[error("{0}")]
    Unknown(String),
    /// A node could not run.
    #[error("{0}")]
    Node(String),
}

impl From<import::Error> for Error {
    fn from(import::Error { path, source }: import::Error) -> Self {
        Self::File { path, source }
    }
}

impl Error {
    /// Adds the name of a file to an error.
    pub fn of_file(path: &Path) -> impl FnOnce(io::Error) -> Self + '_ {
        |source| Self::File { path: path.to_owned(), source }
    }

    /// The program's exit code.
    pub fn exit_code(&self) -> u8 {
        match self {
            Self::Client(error) if error.lacks_records() => 3,
            Self::Client(error) => match error.kind() {
                client::Kind::Rejected => 1,
                client::Kind::Invalid => 2,
                client::Kind::Unavailable => 3,
                client::Kind::Unknown | client::Kind::Fatal => 4,
            },
            Self::Negative(_) | Self::Node(_) => 1,
            Self::Invalid(_) | Self::Configuration(_) | Self::File { .. } => 2,
            Self::Unavailable(_) => 3,
            Self::Output(_) | Self::Unknown(_) => 4,
        }
    }

    fn is_reader_gone(&self) -> bool {
        matches!(self, Self::Output(error) if error.kind() == io::ErrorKind::BrokenPipe)
    }
}

/// Prints the error, if there is one, and returns the program's exit code.
pub fn exit_code(outcome: Result<(), Error>) -> ExitCode {
    match outcome {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) if error.is_reader_gone() => ExitCode::SUCCESS,
        Err(error) => {
            let escape = if matches!(error, Error::Configuration(_)) { escape_lines } else { escape };
            print_to_stderr(&format!("error: {}", escape(&error.to_string())));
            if let Error::Client(client::Error::Unknown(_)) | Error::Unknown(_) = error {
                print_to_stderr("The write may have happened, or may still happen.");
            }
            ExitCode::from(error.exit_code())
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn exit_codes() {
        assert_eq!(Error::Negative("no such item".into()).exit_code(), 1);
        assert_eq!(Error::Invalid("nonsense".into()).exit_code(), 2);
        assert_eq!(Error::File { path: "a".into(), source: io::Error::other("gone") }.exit_code(), 2);
        let gone = Error::Output(io::ErrorKind::BrokenPipe.into());
        assert!(gone.is_reader_gone());
    }
}
