//! Errors of the log, by what the caller does next.

use std::{io, path::PathBuf, sync::Arc};

use watertable_core::model::id::{GroupId, Position};
use watertable_platform::is_out_of_files;

/// Why a call to the log failed. Cheap to clone: one failure may answer many callers.
#[derive(Clone, Debug, thiserror::Error)]
pub enum Error {
    /// The requested entry is at or below the floor: read a snapshot, or answer that it was trimmed.
    #[error("entry {index} of group {group} is trimmed, the floor is at {floor}")]
    Trimmed {
        /// The group read.
        group: GroupId,
        /// The requested index.
        index: u64,
        /// The last position trimmed.
        floor: Position,
    },
    /// Unavailable: the disk is full, or too many files are open. Nothing happened, nothing acknowledged is lost, and
    /// reads go on. Writes do too as soon as there is space.
    #[error("the disk of {dir} is full, or too many files are open")]
    Full {
        /// The log's directory.
        dir: PathBuf,
    },
    /// Unavailable: the log was closed before this was written.
    #[error("the log is closed")]
    Closed,
    /// Fatal: a write or sync failed, and nothing after it can be trusted. Stop the process.
    #[error("the log could not {doing} {file}; stop this process")]
    Fatal {
        /// The operation that failed, as a verb.
        doing: &'static str,
        /// The file.
        file: PathBuf,
        /// The cause.
        source: Arc<io::Error>,
    },
    /// Stored bytes are not what was written. A log that is open can be [mended](crate::Log::mend).
    #[error("{what} in {file} at byte {offset}{}", of_group(*group))]
    Corrupt {
        /// The damaged file.
        file: PathBuf,
        /// Offset of the damage, bytes.
        offset: u64,
        /// The group affected, if it is known.
        group: Option<GroupId>,
        /// What is wrong.
        what: &'static str,
    },
    /// Another process, or another `Log` of this one, has the directory open.
    #[error("{dir} is in use by another process")]
    Locked {
        /// The log's directory.
        dir: PathBuf,
    },
    /// A file is not a segment of this program or of this version, or has the name or lane of another segment.
    #[error("{file} is not a log segment this version can use: {what}")]
    WrongDirectory {
        /// The file that should not be there.
        file: PathBuf,
        /// What is wrong with it.
        what: &'static str,
    },
    /// An I/O error while opening or reading. It did no harm.
    #[error("the log could not {doing} {file}")]
    Io {
        /// The operation that failed, as a verb.
        doing: &'static str,
        /// The file.
        file: PathBuf,
        /// The cause.
        source: Arc<io::Error>,
    },
}

fn of_group(group: Option<GroupId>) -> String {
    group.map_or_else(String::new, |group| format!(" (group {group})"))
}

impl Error {
    /// Whether stored bytes could not be read, so that a repair may help.
    pub fn is_unreadable(&self) -> bool {
        matches!(self, Self::Corrupt { .. } | Self::Io { doing: "read", .. })
    }

    /// Whether the process must stop: nothing the log says from now on can be trusted.
    #[cfg(test)]
    pub(crate) fn is_fatal(&self) -> bool {
        matches!(self, Self::Fatal { .. } | Self::Corrupt { .. })
    }

    /// Whether the operation did not happen and may be tried again later.
    #[cfg(test)]
    pub(crate) fn is_unavailable(&self) -> bool {
        matches!(self, Self::Full { .. } | Self::Closed)
    }

    /// For `map_err`: an I/O error while opening or reading.
    pub(super) fn io(doing: &'static str, file: impl Into<PathBuf>) -> impl FnOnce(io::Error) -> Self {
        move |source| Self::Io { doing, file: file.into(), source: Arc::new(source) }
    }

    /// For `map_err`: an I/O error of the writer. Fatal, unless the disk is full or too many files are open.
    pub(super) fn writing(doing: &'static str, file: impl Into<PathBuf>) -> impl FnOnce(io::Error) -> Self {
        move |source| {
            let file = file.into();
            if is_full(&source) {
                let dir = file.parent().map(PathBuf::from).unwrap_or_default();
                return Self::Full { dir };
            }
            Self::Fatal { doing, file, source: Arc::new(source) }
        }
    }

    /// For `map_err`: a failed sync, always fatal.
    pub(super) fn syncing(file: impl Into<PathBuf>) -> impl FnOnce(io::Error) -> Self {
        move |source| Self::Fatal { doing: "sync", file: file.into(), source: Arc::new(source) }
    }
}

/// Whether an I/O error means that the disk is full or too many files are open. Both are temporary and harm no data.
fn is_full(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded)
        || is_out_of_files(error)
}
