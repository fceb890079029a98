//! The two files with a node's encrypted keys. Without those keys, all other files of the node are lost.
//!
//! `encryption.json` cannot have a checksum, because releases up to 0.5 refuse unknown fields. `encryption.spare.json` is a copy
//! with a checksum. Those releases do not update the copy, so the copy counts only if `encryption.json` is damaged.

use std::{io, path::Path};

use serde::{Deserialize, Serialize};
use watertable_encryption::Wrapped;
use watertable_log::Files;

use super::{
    Envelope,
    identity::{is_damaged_file, read, write},
};

pub(super) const FILE: &str = "encryption.json";
const SPARE_FILE: &str = "encryption.spare.json";
/// A change of the keys encrypts them with a new nonce, and so changes far more bytes than this.
const DAMAGED_BYTES_MAX: usize = 8;

/// The content of `FILE`.
#[derive(Clone, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Stored {
    pub keys: Wrapped,
    pub envelope: Option<Envelope>,
}

impl Stored {
    fn to_json(&self) -> Vec<u8> {
        serde_json::to_vec(self).expect("it consists of texts")
    }

    /// Whether `self` is `original` with a few wrong bytes at most.
    fn resembles(&self, original: &Self) -> bool {
        let found = self.to_json();
        let expected = original.to_json();
        let differing_bytes = found.iter().zip(&expected).filter(|(one, other)| one != other).count();
        found.len() == expected.len() && differing_bytes <= DAMAGED_BYTES_MAX
    }
}

/// The content of `SPARE_FILE`.
#[derive(Serialize, Deserialize)]
struct Spare {
    stored: Stored,
    /// The CRC-32C of `stored`, as compact JSON.
    checksum: u32,
}

/// The spare copy, unless it is missing or damaged.
fn read_spare(files: &dyn Files, data: &Path) -> Option<Stored> {
    let spare: Spare = read(files, &data.join(SPARE_FILE)).ok()??;
    (crc32c::crc32c(&spare.stored.to_json()) == spare.checksum).then_some(spare.stored)
}

/// The keys of a data directory; `None` if it is not encrypted.
pub(super) fn load(files: &dyn Files, data: &Path) -> io::Result<Option<Stored>> {
    let main = read::<Stored>(files, &data.join(FILE));
    match (main, read_spare(files, data)) {
        (Err(error), Some(spare)) if is_damaged_file(&error) => Ok(Some(spare)),
        (Ok(Some(main)), Some(spare)) if main.resembles(&spare) => Ok(Some(spare)),
        (main, _) => main,
    }
}

/// Replaces both files. After a crash between the two writes, the earlier keys in `FILE` still count.
pub(super) fn save(files: &dyn Files, data: &Path, stored: &Stored) -> io::Result<()> {
    let spare = Spare { stored: stored.clone(), checksum: crc32c::crc32c(&stored.to_json()) };
    write(files, data, SPARE_FILE, &spare)?;
    write(files, data, FILE, stored)
}

/// Writes the files of an encrypted directory again, unless both are intact and equal. Returns whether it has written them.
pub(super) fn restore(files: &dyn Files, data: &Path) -> io::Result<bool> {
    let spare = read_spare(files, data);
    let stored = load(files, data)?.or_else(|| spare.clone()).ok_or(io::ErrorKind::NotFound)?;
    let is_right = |found: Option<Stored>| found.is_some_and(|found| found.to_json() == stored.to_json());
    let is_main_intact = is_right(read(files, &data.join(FILE)).ok().flatten());
    if is_main_intact && is_right(spare) {
        return Ok(false);
    }
    save(files, data, &stored)?;
    if !is_main_intact {
        tracing::warn!("{FILE} was damaged, and is restored from {SPARE_FILE}; check the disk");
    }
    Ok(true)
}
