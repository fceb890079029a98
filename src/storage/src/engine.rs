//! The engines that an operator can choose.

use std::fmt;
use std::str::FromStr;

/// The storage engine of the items.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Engine {
    /// A log-structured merge tree.
    #[default]
    Fjall,
    /// A copy-on-write B+ tree: the only one that encrypts, and it always does.
    Redb,
    /// A B+ tree on a log.
    Sled,
    /// A map in memory: for tests and demonstrations, empty at every start.
    Memory,
}

impl Engine {
    pub(super) fn name(self) -> &'static str {
        match self {
            Self::Fjall => "fjall",
            Self::Redb => "redb",
            Self::Sled => "sled",
            Self::Memory => "memory",
        }
    }
}

impl fmt::Display for Engine {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

impl FromStr for Engine {
    type Err = UnknownEngine;

    fn from_str(text: &str) -> Result<Self, UnknownEngine> {
        [Self::Fjall, Self::Redb, Self::Sled, Self::Memory]
            .into_iter()
            .find(|engine| engine.name() == text)
            .ok_or_else(|| UnknownEngine(text.to_owned()))
    }
}

/// The text is not the name of an engine.
#[derive(Debug, thiserror::Error)]
#[error("`{0}` is no storage engine: say fjall, redb, sled or memory")]
pub struct UnknownEngine(String);
