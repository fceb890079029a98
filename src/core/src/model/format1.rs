//! Converts what version 0.1 stored: format 1, which is postcard, without names or counts of fields.
//!
//! A value is read into a frozen copy of the type that wrote it (`frozen`), and encoded again by the names of its fields
//! and variants. That is format 2, whose names never change (`format`). So this module knows none of today's types, and no
//! change to them can break it.

use serde::{Serialize, de::DeserializeOwned};

use super::format::{self, Unreadable};

mod frozen;

/// Whether a stored catalog or state of a partition is in format 1. Both begin with an `Option`, so with byte 0 or 1, where
/// later formats have their number.
pub fn is_format_1(stored: &[u8]) -> bool {
    stored.first().is_some_and(|first| *first < format::OLDEST)
}

/// Reads the whole catalog, with the last entry applied and the members of its group.
pub fn catalog<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, Unreadable> {
    convert::<frozen::PersistedCatalog, T>(bytes)
}

/// Reads a command in the catalog's log.
pub fn command<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, Unreadable> {
    convert::<frozen::Command, T>(bytes)
}

/// Reads the state that is stored with a partition's items.
pub fn partition_state<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, Unreadable> {
    convert::<frozen::PersistedPartition, T>(bytes)
}

/// Reads a control entry in a partition's log.
pub fn control<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, Unreadable> {
    convert::<frozen::Control, T>(bytes)
}

/// Reads a membership in any log.
pub fn members<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, Unreadable> {
    convert::<frozen::Members, T>(bytes)
}

fn convert<Frozen: DeserializeOwned + Serialize, T: DeserializeOwned>(bytes: &[u8]) -> Result<T, Unreadable> {
    match postcard::take_from_bytes::<Frozen>(bytes) {
        Ok((value, [])) => format::decode(&format::encode(&value)),
        Ok((_, rest)) => Err(Unreadable::Unknown(format!("{} bytes follow a value of format 1", rest.len()))),
        Err(error) => Err(Unreadable::Unknown(format!("{error} (format 1)"))),
    }
}
