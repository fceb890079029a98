//! Opens the store: one process at a time, one engine in a directory. A damaged store is quarantined.
//!
//! | in the directory            | what it is                                             |
//! |-----------------------------|--------------------------------------------------------|
//! | `lock`                      | held by the process that has the store open            |
//! | `fjall`, `redb`, `sled`     | the engine's files; only one of them                   |
//! | `sled`, an empty file       | `fjall` has blob files, which older versions misread   |
//! | `<engine>.damaged`          | the store was found damaged, and is still in use       |
//! | `<engine>.condemned`        | it is damaged, and is quarantined at the next open     |
//! | `<engine>.<n>`              | the new files of a salvage; renamed at the next open   |
//! | `<engine>.unfinished-<n>`   | those files are not complete, and do not count         |
//! | `<engine>.replaced-<n>`     | files that a salvage has replaced, while holes remain  |
//! | `<engine>.quarantined-<n>`  | a store that did not open; for a human to look at      |

use std::collections::BTreeSet;
use std::fs::File;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use watertable_core::model::id::GroupId;
use watertable_encryption::Encryption;

use super::directory::DirectoryLock;
use super::disk::Disk;
use super::engine::Engine;
use super::error::io;
use super::error::{Damage, catch_damage};
use super::fjall::{
    Fjall,
    correction::{correct_store, restore_store},
};
use super::redb::{Purpose, Redb};
use super::rounds::Rounds;
use super::sled::Sled;
use super::space::FreeBytes;
use super::store::Store;
use super::successors::{self, Directories};
use super::watch::{Watch, create_marker};
use super::{Error, Items, MemoryItems};

/// An open store.
pub struct Opened {
    /// The items.
    pub items: Arc<dyn Items>,
    /// Where the damaged store was moved to, if it was quarantined. `items` is then empty, every group must be imported
    /// again, and an operator should be informed.
    pub quarantined: Option<PathBuf>,
}

/// Opens the items in the directory `path`, which is created if missing. The read cache takes about `cache_bytes`.
/// Without an `engine`, that is the one that suits `encryption`.
///
/// If damage keeps fjall from opening, lost sectors and wrong bytes are corrected. A store that still does not open is quarantined,
/// with a warning, and an empty one opened in its place. A store that is in use by another process, or was written by
/// another engine, is refused and left unchanged.
pub fn open(
    engine: Option<Engine>,
    path: &Path,
    cache_bytes: u64,
    encryption: Option<&Encryption>,
) -> Result<Opened, Error> {
    let engine = engine.unwrap_or(if encryption.is_some() { Engine::Redb } else { Engine::default() });
    match engine {
        Engine::Memory => return Ok(Opened { items: MemoryItems::new().items(), quarantined: None }),
        Engine::Fjall | Engine::Sled if encryption.is_some() => return Err(Error::Plain { engine }),
        Engine::Fjall | Engine::Sled | Engine::Redb => {}
    }
    let lock = Arc::new(DirectoryLock::take(path)?);
    refuse_other(engine, path)?;
    successors::settle(engine, path).map_err(io("open"))?;
    let directory = path.join(engine.name());
    let condemned = condemned(engine, path);
    let attempt = if condemned.exists() && directory.exists() {
        Err(Error::Corrupt { doing: "open", source: Damage::Condemned })
    } else {
        if engine == Engine::Fjall && directory.with_extension("damaged").exists() {
            restore_store(&directory);
        }
        let open = || open_engine(engine, &directory, cache_bytes, encryption, &lock);
        match open() {
            Err(damage @ Error::Corrupt { .. }) if engine == Engine::Fjall => {
                open_corrected(&directory, damage, open)
            }
            attempt => attempt,
        }
    };
    let (items, quarantined) = match attempt {
        Ok(items) => (items, None),
        Err(error @ Error::Corrupt { .. }) => {
            let aside = put_aside(&directory).map_err(io("quarantine"))?;
            let why = &error as &dyn std::error::Error;
            tracing::warn!(error = why, path = %aside.display(), "item store quarantined");
            (open_engine(engine, &directory, cache_bytes, encryption, &lock)?, Some(aside))
        }
        Err(Error::Io { doing, source }) => {
            let source = std::io::Error::new(source.kind(), format!("{}: {source}", directory.display()));
            return Err(Error::Io { doing, source });
        }
        Err(error) => return Err(error),
    };
    if condemned.exists() {
        std::fs::remove_file(&condemned).map_err(io("quarantine"))?;
    }
    Ok(Opened { items, quarantined })
}

/// Corrects the files of a fjall store that `damage` keeps from opening, and tries again.
fn open_corrected(
    directory: &Path,
    damage: Error,
    open: impl FnOnce() -> Result<Arc<dyn Items>, Error>,
) -> Result<Arc<dyn Items>, Error> {
    let correction = correct_store(directory);
    let attempt = if correction.has_changed_files { open() } else { Err(damage) };
    match (attempt, correction.lack_of_room) {
        // The store may open once the disk has room, so it must not be quarantined.
        (Err(Error::Corrupt { .. }), Some(source)) => Err(Error::Io { doing: "restore a file", source }),
        (attempt, _) => attempt,
    }
}

/// Makes the next [`open`] quarantine the store. For a process that got [`Error::Corrupt`], before it stops.
pub(crate) fn condemn(engine: Engine, path: &Path) -> Result<(), Error> {
    create_marker(&condemned(engine, path)).map_err(io("condemn"))
}

/// Keeps the next [`open`] from quarantining a condemned store, which then counts as damaged. For a node whose peers are lost.
pub fn keep_condemned(path: &Path) -> Result<(), Error> {
    let markers = [Engine::Fjall, Engine::Redb, Engine::Sled].map(|engine| condemned(engine, path));
    for marker in markers.iter().filter(|marker| marker.exists()) {
        let damaged = marker.with_extension("damaged");
        // Creating it anew makes the renaming durable.
        std::fs::rename(marker, &damaged).and_then(|()| create_marker(&damaged)).map_err(io("open"))?;
    }
    Ok(())
}

fn condemned(engine: Engine, path: &Path) -> PathBuf {
    path.join(format!("{engine}.condemned"))
}

/// Refuses a directory with items of another engine: switching back and forth would otherwise bring back old items.
fn refuse_other(engine: Engine, path: &Path) -> Result<(), Error> {
    for other in [Engine::Fjall, Engine::Redb, Engine::Sled] {
        let other_path = path.join(other.name());
        if other != engine && other_path.is_dir() {
            return Err(Error::Foreign { path: other_path });
        }
    }
    Ok(())
}

/// Versions that know no blobs would take the pointers for values. They refuse a directory that has the name of another engine.
fn keep_older_versions_out(directory: &Path) -> std::io::Result<()> {
    create_marker(&directory.with_file_name(Engine::Sled.name()))
}

/// All that is needed to open an engine, except its directory.
struct EngineSettings {
    engine: Engine,
    cache_bytes: u64,
    encryption: Option<Encryption>,
    lock: Arc<DirectoryLock>,
}

impl EngineSettings {
    fn open(&self, directory: &Path) -> Result<Box<dyn Disk>, Error> {
        // The directory of an engine may be replaced, but that of the store stays.
        let free_bytes = FreeBytes::of(directory.parent().unwrap_or(directory));
        let lock = self.lock.clone();
        Ok(match self.engine {
            Engine::Fjall => {
                let fjall = Fjall::open(directory, self.cache_bytes, free_bytes)?;
                if fjall.has_blobs() {
                    keep_older_versions_out(directory).map_err(io("open"))?;
                }
                Box::new(Rounds::new(fjall, lock)?)
            }
            Engine::Redb => {
                let encryption = self.encryption.as_ref().ok_or(Error::NoKey)?;
                let redb = Redb::open(directory, self.cache_bytes, encryption, Purpose::Items, free_bytes)?;
                Box::new(Rounds::new(redb, lock)?)
            }
            Engine::Sled => Box::new(Sled::open(directory, self.cache_bytes, lock)?),
            Engine::Memory => unreachable!("items in memory have no directory"),
        })
    }
}

/// Opens an engine. All engines panic on some kinds of damage, so a panic counts as damage.
fn open_engine(
    engine: Engine,
    directory: &Path,
    cache_bytes: u64,
    encryption: Option<&Encryption>,
    lock: &Arc<DirectoryLock>,
) -> Result<Arc<dyn Items>, Error> {
    let marker = directory.with_extension("damaged");
    // A new store does not inherit the damage of a quarantined one.
    if marker.exists() && !directory.exists() {
        std::fs::remove_file(&marker).map_err(io("open"))?;
    }
    let damage = Watch::with_marker(marker);
    let open = |unreadable: &mut BTreeSet<GroupId>| {
        let settings =
            EngineSettings { engine, cache_bytes, encryption: encryption.cloned(), lock: lock.clone() };
        let disk = settings.open(directory)?;
        let path = directory.parent().map(Path::to_path_buf).unwrap_or_default();
        let has_replaced_files = successors::has_replaced(engine, &path).map_err(io("open"))?;
        let successors = Directories::new(engine, &path, Box::new(move |directory| settings.open(directory)));
        let mut store = Store::open(disk, Some(Box::new(move || condemn(engine, &path))), damage.clone())?;
        store = store.with_vector_cache(cache_bytes);
        // sled cannot read on behind a damaged page.
        if engine != Engine::Sled {
            store = store.with_successors(Box::new(successors), has_replaced_files);
        }
        store.recover(unreadable)?;
        // Check that the states of the groups are readable: without them a store is useless.
        for group in store.groups()? {
            store.state(group)?;
        }
        Ok(Arc::new(store) as Arc<dyn Items>)
    };
    // A recovery that meets damage may leave the engine unusable. So the engine is opened until its recovery meets no new damage.
    let mut unreadable = BTreeSet::new();
    loop {
        let known = unreadable.len();
        let opened = catch_damage("open", || open(&mut unreadable));
        if unreadable.len() == known {
            return opened;
        }
    }
}

/// Renames the engine's directory to the first free name.
fn put_aside(directory: &Path) -> std::io::Result<PathBuf> {
    let mut number = 1;
    let aside = loop {
        let aside = directory.with_extension(format!("quarantined-{number}"));
        if !aside.exists() {
            break aside;
        }
        number += 1;
    };
    std::fs::rename(directory, &aside)?;
    if let Some(parent) = directory.parent() {
        File::open(parent)?.sync_all()?;
    }
    Ok(aside)
}
