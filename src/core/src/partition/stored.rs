//! A stored item: its version (8 bytes, little-endian), then the item in its canonical encoding.

use bytes::{BufMut, Bytes, BytesMut};
use serde::{Serialize, de::DeserializeOwned};

use crate::model::{Corrupt, format};

const VERSION_BYTES: usize = 8;

/// The encoded item within a stored one.
pub fn stored_item(stored: &Bytes) -> Bytes {
    stored.slice(VERSION_BYTES.min(stored.len())..)
}

/// The version and the encoded item.
pub(super) fn split(stored: &[u8]) -> Result<(u64, &[u8]), Corrupt> {
    let Some((version, item)) = stored.split_first_chunk::<VERSION_BYTES>() else {
        return Err(Corrupt { what: "a stored item without version", offset: 0 });
    };
    Ok((u64::from_le_bytes(*version), item))
}

pub(super) fn stored(version: u64, item: &[u8]) -> Bytes {
    let mut bytes = BytesMut::with_capacity(VERSION_BYTES + item.len());
    bytes.put_u64_le(version);
    bytes.put_slice(item);
    bytes.freeze()
}

/// Encodes a lock or a decision as a stored value.
pub(super) fn encode_value(value: &impl Serialize) -> Bytes {
    stored(1, &format::encode(value))
}

pub(super) fn decode_value<T: DeserializeOwned>(stored: &Bytes) -> Result<T, Corrupt> {
    format::decode(&stored_item(stored)).map_err(|_| corrupt())
}

pub(super) fn corrupt() -> Corrupt {
    Corrupt { what: "a lock or a decision that does not decode", offset: 0 }
}
