//! The two files with a node's encrypted keys. Without those keys, all other files of the node are lost.
//!
//! `encryption.json` cannot have a checksum, because releases up to 0.5 refuse unknown fields. `encryption.spare.json` is a copy
//! with a checksum. Those releases do not update the copy, so `encryption.json` counts if its keys were rewritten since.

use std::{
    io,
    path::{Path, PathBuf},
};

use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use watertable_encryption::{Needed, Wrapped};
use watertable_log::Files;

use super::{
    Envelope, Environment,
    identity::{is_damaged_file, read, write},
};

pub(super) const FILE: &str = "encryption.json";
const SPARE_FILE: &str = "encryption.spare.json";
pub(super) const LOCK: &str = "encryption.lock";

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

/// Of an intact spare copy and the main file, the one that has the current keys.
fn choose(spare: Stored, files: &dyn Files, data: &Path) -> io::Result<Stored> {
    match read::<Stored>(files, &data.join(FILE)) {
        Ok(Some(main)) if main.keys.is_rewrite_of(&spare.keys) => Ok(main),
        Err(error) if !is_damaged_file(&error) => Err(error),
        Ok(_) | Err(_) => Ok(spare),
    }
}

/// The keys of a data directory; `None` if it is not encrypted.
pub(super) fn load(files: &dyn Files, data: &Path) -> io::Result<Option<Stored>> {
    match read_spare(files, data) {
        Some(spare) => choose(spare, files, data).map(Some),
        None => read(files, &data.join(FILE)),
    }
}

/// Replaces both files. After a crash between the two writes, the earlier keys in `FILE` still count.
pub(super) fn save(files: &dyn Files, data: &Path, stored: &Stored) -> io::Result<()> {
    let spare = Spare { stored: stored.clone(), checksum: crc32c::crc32c(&stored.to_json()) };
    write(files, data, SPARE_FILE, &spare)?;
    write(files, data, FILE, stored)
}

/// Writes the files again, unless both hold `stored`. Returns whether it has written them.
pub(super) fn restore(files: &dyn Files, data: &Path, stored: &Stored) -> io::Result<bool> {
    let is_right = |found: Option<Stored>| found.is_some_and(|found| found.to_json() == stored.to_json());
    let is_main_intact = is_right(read(files, &data.join(FILE)).ok().flatten());
    if is_main_intact && is_right(read_spare(files, data)) {
        return Ok(false);
    }
    save(files, data, stored)?;
    if !is_main_intact {
        tracing::warn!("{FILE} was damaged, and is written again; check the disk");
    }
    Ok(true)
}

/// The key files of a running, encrypted node. All methods block.
pub struct KeyFiles {
    environment: Environment,
    data: PathBuf,
    /// What the files have held last. It stands in for a damaged spare copy.
    last_known: Mutex<Stored>,
}

impl KeyFiles {
    /// `None`: the node is not encrypted.
    pub fn open(data: &Path, environment: &Environment) -> io::Result<Option<Self>> {
        if environment.encryption.is_none() {
            return Ok(None);
        }
        let stored = load(&*environment.files, data)?.ok_or(io::ErrorKind::NotFound)?;
        Ok(Some(Self {
            environment: environment.clone(),
            data: data.to_owned(),
            last_known: Mutex::new(stored),
        }))
    }

    /// Removes the keys of all other tables and partitions from the disk.
    pub fn prune(&self, tables: &Needed, groups: &Needed) -> io::Result<()> {
        let encryption = self.environment.encryption.as_ref().expect("only an encrypted node has key files");
        self.with_current_keys(|files, stored| {
            encryption.prune(&mut stored.keys, tables, groups);
            save(files, &self.data, stored)
        })
    }

    /// Writes damaged files again. Returns whether a file was damaged.
    pub fn restore(&self) -> io::Result<bool> {
        self.with_current_keys(|files, stored| restore(files, &self.data, stored))
    }

    /// Reads the files first, because another process may have rotated the master key.
    fn with_current_keys<T>(
        &self,
        work: impl FnOnce(&dyn Files, &mut Stored) -> io::Result<T>,
    ) -> io::Result<T> {
        let files = &*self.environment.files;
        let mut last_known = self.last_known.lock();
        let _lock = files.lock(&self.data.join(LOCK))?;
        let spare = read_spare(files, &self.data).unwrap_or_else(|| last_known.clone());
        *last_known = choose(spare, files, &self.data)?;
        work(files, &mut last_known)
    }
}
