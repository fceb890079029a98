//! Errors of the stores, grouped by what the caller does next.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::PathBuf;

use watertable_core::model::id::GroupId;

use super::Engine;

/// Why an operation on the item store failed.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The disk failed. What was written is unknown: stop the process. After a restart the log replays what is missing.
    #[error("item store: could not {doing}")]
    Io {
        /// What was being done.
        doing: &'static str,
        /// The system's error.
        source: std::io::Error,
    },

    /// The engine found its own files damaged, or the keys lie in a hole that such damage has left. Read another replica.
    /// [`Repair`](super::Repair) makes the store whole again.
    #[error("item store: could not {doing}, because its files are damaged")]
    Corrupt {
        /// What was being done.
        doing: &'static str,
        /// The engine's error.
        #[source]
        source: Damage,
    },

    /// The catalog's store does not open. It is never quarantined: an operator has to look.
    #[error(
        "the catalog's store in {path} {} (see \"A damaged log or catalog\" in docs/recovery.md)",
        if *is_damaged { "is damaged" } else { "does not open" }
    )]
    Catalog {
        /// The engine's directory.
        path: PathBuf,
        /// Whether its files are damaged. Otherwise the disk or the system has failed, and the files may be intact.
        is_damaged: bool,
        /// The engine's or the system's error.
        source: Box<dyn std::error::Error + Send + Sync>,
    },

    /// Another process has the store open. Do not touch it: refuse to start.
    #[error("item store: {path} is in use by another process")]
    Locked {
        /// The store.
        path: PathBuf,
    },

    /// The directory holds items of another engine, or of another version of this one. Refuse to start: the operator
    /// configures the former engine again, or removes the directory and lets the replicas rebuild it.
    #[error("item store: {path} was written by another engine or version")]
    Foreign {
        /// What was found.
        path: PathBuf,
    },

    /// The directory is to be encrypted, or is encrypted, and this engine cannot do that.
    #[error("the storage engine {engine} does not encrypt: leave the option out, or choose redb")]
    Plain {
        /// The engine.
        engine: Engine,
    },

    /// redb was chosen for a directory that is not encrypted.
    #[error("the storage engine redb is for encrypted data: leave the option out, or add --encryption-key")]
    NoKey,

    /// The view was open for so long that the notes of what changed since took too much memory. Open a new view and
    /// begin the read again.
    #[error("item store: the view has expired")]
    ViewExpired,

    /// A chunk or a finish for a group that has no import in progress (the process was restarted since, or
    /// the group was removed). Begin the import again.
    #[error("item store: group {group} has no import in progress")]
    NoImport {
        /// The group.
        group: GroupId,
    },

    /// A commit for a group whose import is not finished. Finish the import, or begin it again.
    #[error("item store: group {group} is being imported")]
    Importing {
        /// The group.
        group: GroupId,
    },

    /// A chunk holds an item outside the key range of its import: the sender's fault. Nothing of the chunk was stored.
    /// Begin the import again, from another replica.
    #[error("item store: an item imported for group {group} lies outside its key range")]
    Outside {
        /// The group.
        group: GroupId,
    },
}

impl Error {
    /// Whether a read has failed only because of another operation's failure. The same read may succeed on a new view.
    pub fn is_interrupted(&self) -> bool {
        matches!(self, Self::Io { source, .. } if source.kind() == std::io::ErrorKind::Interrupted)
    }
}

/// Takes an engine's panic for damage.
pub(crate) fn catch_damage<T>(
    doing: &'static str,
    work: impl FnOnce() -> Result<T, Error>,
) -> Result<T, Error> {
    catch_unwind(AssertUnwindSafe(work)).unwrap_or(Err(Error::Corrupt { doing, source: Damage::Panicked }))
}

/// How the damage was noticed.
#[derive(Debug, thiserror::Error)]
pub enum Damage {
    /// fjall reported it.
    #[error(transparent)]
    Fjall(::fjall::Error),
    /// redb reported it.
    #[error(transparent)]
    Redb(Box<::redb::Error>),
    /// sled reported it.
    #[error(transparent)]
    Sled(::sled::Error),
    /// The engine panicked while opening or reading its files: all do on some kinds of damage.
    #[error("the engine panicked")]
    Panicked,
    /// An earlier run of the process condemned the store.
    #[error("marked as damaged by an earlier run")]
    Condemned,
    /// The engine returned a key or value that this module does not write.
    #[error("unknown kind of key or value")]
    Alien,
    /// A file fails a check of our own.
    #[error("{path} {what}")]
    File {
        /// The file.
        path: PathBuf,
        /// What is wrong with the file, as the rest of a sentence.
        what: String,
    },
    /// The keys lie in a hole.
    #[error("the items are still to be fetched from another replica")]
    Hole,
}

impl Damage {
    /// Whether an error of the system means damage: files that are missing, too short or invalid. Any other error comes
    /// from the disk or the system, and the files may be intact.
    pub(super) fn explains(error: &std::io::Error) -> bool {
        use std::io::ErrorKind::{InvalidData, InvalidInput, NotFound, UnexpectedEof};
        // The engines seek back from the end of a file. In an empty file, that is an invalid argument.
        [InvalidData, InvalidInput, NotFound, UnexpectedEof].contains(&error.kind())
    }

    /// The same for an error that is known to come from a read. A bad sector is then damage, too.
    pub(super) fn explains_read(error: &std::io::Error) -> bool {
        Self::explains(error) || watertable_platform::is_bad_sector(error)
    }
}

pub(super) fn io(doing: &'static str) -> impl FnOnce(std::io::Error) -> Error {
    move |source| Error::Io { doing, source }
}
