//! Checks and prepares fjall's files where fjall does not.
//!
//! - fjall cannot continue a creation that was cut off. So a new store gets its name only when it is complete.
//! - fjall needs some empty files, which a copy of the directory may lack. They are made again.
//! - fjall stores checksums of its lists of tables and of whole files, but never compares them. A wrong list gives wrong items.

use std::{
    collections::HashSet,
    fs::{self, File},
    io::{self, BufWriter, Read, Write},
    path::{Path, PathBuf},
};

use lsm_tree::file::{CURRENT_VERSION_FILE, TABLES_FOLDER};
use xxhash_rust::xxh3::Xxh3Default;

use crate::{
    Error,
    directory::{Temporary, sync_names},
    error::{Damage, io},
};

pub(super) const KEYSPACES: &str = "keyspaces";
/// fjall creates this file last, and takes a directory without it for a new store.
pub(super) const VERSION: &str = "version";
/// A file that is being restored. fjall ignores it.
const REPLACEMENT: &str = "replacement";
const READ_BYTES: usize = 256 * 1024;

/// Makes sure that `path` holds a store that fjall can open, or fails. `create` makes an empty store in a directory, and closes it.
pub(super) fn prepare(path: &Path, create: impl FnOnce(&Path) -> Result<(), Error>) -> Result<(), Error> {
    drop(Temporary(path.join(REPLACEMENT)));
    let keyspaces = children(&path.join(KEYSPACES)).map_err(io("open"))?;
    let mut filled = Vec::new();
    for keyspace in &keyspaces {
        if !children(&keyspace.join(TABLES_FOLDER)).map_err(io("open"))?.is_empty() {
            filled.push(keyspace);
        }
    }
    if filled.is_empty() && !path.join(VERSION).try_exists().map_err(io("open"))? {
        return create_whole(path, create);
    }
    // fjall takes a keyspace without these files for one that was never finished, and deletes it.
    for keyspace in filled {
        require(&path.join(VERSION))?;
        // Keyspace 0 has the names of the others.
        require(&path.join(KEYSPACES).join("0").join(CURRENT_VERSION_FILE))?;
        require(&keyspace.join(CURRENT_VERSION_FILE))?;
    }
    // fjall would take a bad sector in this file for a failure of the whole disk.
    let version = path.join(VERSION);
    if version.exists() {
        fs::read(&version).map_err(|error| unreadable(&version, error))?;
    }
    check_lists(path)?;
    restore_empty_files(path).map_err(io("open"))
}

fn create_whole(path: &Path, create: impl FnOnce(&Path) -> Result<(), Error>) -> Result<(), Error> {
    let fresh = path.with_added_extension("new");
    for unfinished in [path, &fresh] {
        if unfinished.exists() {
            fs::remove_dir_all(unfinished).map_err(io("create its files"))?;
        }
    }
    create(&fresh)?;
    let renamed = sync_tree(&fresh).and_then(|()| fs::rename(&fresh, path));
    renamed.and_then(|()| sync_names(path)).map_err(io("create its files"))
}

/// Gives a file of the store the content that `write` produces, durably and whole or not at all. The content goes into a new file,
/// because a bad sector may stay bad when it is written.
pub(super) fn replace_file(
    store: &Path,
    path: &Path,
    write: impl FnOnce(&mut dyn Write) -> io::Result<()>,
) -> io::Result<()> {
    let fresh = Temporary(store.join(REPLACEMENT));
    let mut copy = BufWriter::new(File::create(&fresh.0)?);
    write(&mut copy)?;
    copy.into_inner()?.sync_all()?;
    fs::rename(&fresh.0, path)?;
    sync_names(path)
}

fn sync_tree(path: &Path) -> io::Result<()> {
    for child in children(path)? {
        sync_tree(&child)?;
    }
    File::open(path)?.sync_all()
}

/// Without a journal, fjall numbers new writes from 0 again, and they lose against older ones.
fn restore_empty_files(path: &Path) -> io::Result<()> {
    let is_journal = |file: &PathBuf| file.extension().is_some_and(|extension| extension == "jnl");
    if !children(path)?.iter().any(is_journal) {
        File::create(path.join("0.jnl"))?;
    }
    if !path.join("lock").try_exists()? {
        File::create(path.join("lock"))?;
    }
    Ok(())
}

/// Compares the list of tables of each keyspace with its checksum. fjall must not change its tables meanwhile.
pub(super) fn check_lists(path: &Path) -> Result<(), Error> {
    for keyspace in children(&path.join(KEYSPACES)).map_err(io("check its files"))? {
        let pointer = keyspace.join(CURRENT_VERSION_FILE);
        if !pointer.exists() {
            continue;
        }
        let bytes = fs::read(&pointer).map_err(|error| unreadable(&pointer, error))?;
        let (number, checksum) = parse_pointer(&bytes).ok_or_else(|| damaged(&pointer, "is too short"))?;
        check_file(&keyspace.join(format!("v{number}")), checksum)?;
    }
    Ok(())
}

/// A file that a start of fjall reads.
#[derive(Clone, PartialEq, Eq)]
pub(crate) struct ListedFile {
    pub path: PathBuf,
    /// The XXH3 of the whole file.
    pub checksum: u128,
    /// Where the index of a table begins. `None`: the file has no index, or is tiny.
    pub index_offset: Option<u64>,
}

/// The checksums of the files in a list. Any 16 bytes count as a checksum, which saves parsing the list. They cannot match a file
/// by chance.
pub(super) fn checksums_in(list: &Path) -> io::Result<HashSet<u128>> {
    Ok(fs::read(list)?.array_windows().map(|bytes| u128::from_le_bytes(*bytes)).collect())
}

/// The list of a keyspace, as `current` names it. `None`: `current` is too short.
pub(super) fn current_list(keyspace: &Path) -> io::Result<Option<ListedFile>> {
    let pointer = parse_pointer(&fs::read(keyspace.join(CURRENT_VERSION_FILE))?);
    let list = |(number, checksum)| ListedFile {
        path: keyspace.join(format!("v{number}")),
        checksum,
        index_offset: None,
    };
    Ok(pointer.map(list))
}

/// The files of keyspace 0, which has the names of the others. fjall does not show these files, and does not change them while
/// the store is open. A table that does not match the list is left out.
pub(super) fn files_of_names(store: &Path) -> io::Result<Vec<ListedFile>> {
    let keyspace = store.join(KEYSPACES).join("0");
    let Some(list) = current_list(&keyspace)? else { return Ok(Vec::new()) };
    let checksums = checksums_in(&list.path)?;
    let mut files = vec![list];
    for path in children(&keyspace.join(TABLES_FOLDER))? {
        let checksum = read_whole(&path).ok().map(|(_, checksum)| checksum);
        if let Some(checksum) = checksum.filter(|checksum| checksums.contains(checksum)) {
            files.push(ListedFile { path, checksum, index_offset: None });
        }
    }
    Ok(files)
}

/// Decodes the file `current`: the number of the list (8 bytes), and its XXH3 (16 bytes), both little-endian.
pub(super) fn parse_pointer(bytes: &[u8]) -> Option<(u64, u128)> {
    let (number, rest) = bytes.split_first_chunk()?;
    Some((u64::from_le_bytes(*number), u128::from_le_bytes(*rest.first_chunk()?)))
}

/// Compares a file with its checksum. Returns its size.
pub(super) fn check_file(path: &Path, checksum: u128) -> Result<u64, Error> {
    let (bytes, found) = read_whole(path).map_err(|error| unreadable(path, error))?;
    if found == checksum { Ok(bytes) } else { Err(damaged(path, "does not match its checksum")) }
}

/// Returns the size of a file and its XXH3.
fn read_whole(path: &Path) -> io::Result<(u64, u128)> {
    let mut file = File::open(path)?;
    let mut hasher = Xxh3Default::new();
    let mut buffer = vec![0; READ_BYTES];
    let mut bytes = 0;
    loop {
        let length = file.read(&mut buffer)?;
        if length == 0 {
            return Ok((bytes, hasher.digest128()));
        }
        hasher.update(&buffer[..length]);
        bytes += length as u64;
    }
}

/// Names the file behind an error of fjall, if one can be found. fjall's errors name no file, and do not tell a failed read
/// from a failed write.
pub(super) fn explain(path: &Path, error: Error) -> Error {
    let found = match &error {
        Error::Io { source, .. } if watertable_platform::is_bad_sector(source) => {
            find_file(&path.join(KEYSPACES), &|file| {
                let error = read_whole(file).err().filter(watertable_platform::is_bad_sector)?;
                Some(unreadable(file, error))
            })
        }
        Error::Corrupt { doing: "open", source: Damage::Fjall(_) } => {
            find_file(&path.join(KEYSPACES), &|file| {
                let is_empty = file.metadata().is_ok_and(|metadata| metadata.len() == 0);
                is_empty.then(|| damaged(file, "is empty"))
            })
        }
        _ => None,
    };
    found.unwrap_or(error)
}

fn find_file(path: &Path, check: &dyn Fn(&Path) -> Option<Error>) -> Option<Error> {
    if !path.is_dir() {
        return check(path);
    }
    children(path).ok()?.iter().find_map(|child| find_file(child, check))
}

/// What a directory holds; nothing if it is a file or does not exist.
pub(super) fn children(path: &Path) -> io::Result<Vec<PathBuf>> {
    if !path.is_dir() {
        return Ok(Vec::new());
    }
    fs::read_dir(path)?.map(|entry| Ok(entry?.path())).collect()
}

fn require(path: &Path) -> Result<(), Error> {
    fs::metadata(path).map(drop).map_err(|error| unreadable(path, error))
}

fn unreadable(path: &Path, source: io::Error) -> Error {
    if Damage::explains_read(&source) {
        return damaged(path, &format!("cannot be read: {source}"));
    }
    Error::Io { doing: "check its files", source }
}

pub(super) fn damaged(path: &Path, what: &str) -> Error {
    Error::Corrupt {
        doing: "read its files",
        source: Damage::File { path: path.into(), what: what.to_owned() },
    }
}
