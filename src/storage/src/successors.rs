//! Where the new files of a salvage go.
//!
//! An open engine knows its files by their paths, so its directory cannot be renamed. A successor therefore gets a directory with
//! a number, and keeps that name until the store is next opened. See `open` for the table of names.

use std::{
    fs::{self, File},
    io,
    path::{Path, PathBuf},
    sync::atomic::{AtomicU64, Ordering},
};

use super::{Engine, Error, disk::Disk, error::io, watch::create_marker};

/// Makes successors of an engine. There is at most one at a time.
pub(super) trait Successors: Send + Sync {
    /// Creates an empty successor. A crash discards it.
    fn create(&self) -> Result<Box<dyn Disk>, Error>;

    /// Deletes the files of the successor, which is closed.
    fn discard(&self) -> Result<(), Error>;

    /// From now on, the store opens with the successor's files. After an error, it may open with either files.
    fn adopt(&self) -> Result<(), Error>;

    /// Deletes the files of all engines before the adopted one. They are closed.
    fn delete_replaced(&self) -> Result<(), Error>;
}

/// Opens an engine in a directory.
pub(super) type OpenEngine = Box<dyn Fn(&Path) -> Result<Box<dyn Disk>, Error> + Send + Sync>;

/// Successors in directories beside the engine's.
pub(super) struct Directories {
    names: Names,
    open: OpenEngine,
    /// The number of the directory in use; 0: the one without a number.
    in_use: AtomicU64,
}

impl Directories {
    /// `path`: the store's directory, after [`settle`].
    pub(crate) fn new(engine: Engine, path: &Path, open: OpenEngine) -> Self {
        Self { names: Names { engine, path: path.to_owned() }, open, in_use: AtomicU64::new(0) }
    }

    fn next(&self) -> u64 {
        self.in_use.load(Ordering::Acquire) + 1
    }
}

impl Successors for Directories {
    fn create(&self) -> Result<Box<dyn Disk>, Error> {
        self.discard()?;
        create_marker(&self.names.unfinished(self.next())).map_err(io("create new files"))?;
        (self.open)(&self.names.directory(self.next()))
    }

    fn discard(&self) -> Result<(), Error> {
        self.names.discard(self.next()).map_err(io("delete unfinished files"))
    }

    fn adopt(&self) -> Result<(), Error> {
        let removed = fs::remove_file(self.names.unfinished(self.next()));
        self.in_use.fetch_add(1, Ordering::AcqRel);
        removed.and_then(|()| self.names.sync()).map_err(io("switch to new files"))
    }

    fn delete_replaced(&self) -> Result<(), Error> {
        let delete = || {
            for number in 0..self.in_use.load(Ordering::Acquire) {
                remove_directory(&self.names.directory(number))?;
            }
            for number in self.names.numbers(".replaced-")? {
                remove_directory(&self.names.replaced(number))?;
            }
            Ok(())
        };
        delete().map_err(io("delete replaced files"))
    }
}

/// Gives the newest complete directory the engine's name, and deletes unfinished ones. This may be cut off at any point.
pub(super) fn settle(engine: Engine, path: &Path) -> io::Result<()> {
    let names = Names { engine, path: path.to_owned() };
    for number in names.numbers(".unfinished-")? {
        names.discard(number)?;
    }
    let numbers = names.numbers(".")?;
    let Some((newest, older)) = numbers.split_last() else { return Ok(()) };
    for number in [0].iter().chain(older).filter(|number| names.directory(**number).exists()) {
        let free = names.numbers(".replaced-")?.last().map_or(1, |last| last + 1);
        fs::rename(names.directory(*number), names.replaced(free))?;
    }
    // An older directory that still had its number would count as the newest.
    names.sync()?;
    fs::rename(names.directory(*newest), names.directory(0))?;
    names.sync()
}

/// Whether a store's directory has files that a salvage has replaced, after [`settle`].
pub(super) fn has_replaced(engine: Engine, path: &Path) -> io::Result<bool> {
    Ok(!Names { engine, path: path.to_owned() }.numbers(".replaced-")?.is_empty())
}

struct Names {
    engine: Engine,
    path: PathBuf,
}

impl Names {
    fn directory(&self, number: u64) -> PathBuf {
        match number {
            0 => self.path.join(self.engine.name()),
            number => self.path.join(format!("{}.{number}", self.engine)),
        }
    }

    fn unfinished(&self, number: u64) -> PathBuf {
        self.path.join(format!("{}.unfinished-{number}", self.engine))
    }

    fn replaced(&self, number: u64) -> PathBuf {
        self.path.join(format!("{}.replaced-{number}", self.engine))
    }

    /// The numbers of all names that consist of the engine's name, `infix` and a number, in ascending order.
    fn numbers(&self, infix: &str) -> io::Result<Vec<u64>> {
        let prefix = format!("{}{infix}", self.engine);
        let mut numbers = Vec::new();
        for entry in fs::read_dir(&self.path)? {
            let name = entry?.file_name();
            numbers.extend(name.to_str().and_then(|name| name.strip_prefix(&prefix)?.parse::<u64>().ok()));
        }
        numbers.sort_unstable();
        Ok(numbers)
    }

    fn discard(&self, number: u64) -> io::Result<()> {
        let marker = self.unfinished(number);
        if !marker.try_exists()? {
            return Ok(());
        }
        remove_directory(&self.directory(number))?;
        remove_directory(&self.directory(number).with_added_extension("new"))?;
        // Without its marker, the directory would count as complete.
        self.sync()?;
        fs::remove_file(marker)
    }

    fn sync(&self) -> io::Result<()> {
        File::open(&self.path)?.sync_all()
    }
}

fn remove_directory(path: &Path) -> io::Result<()> {
    if path.try_exists()? { fs::remove_dir_all(path) } else { Ok(()) }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Makes directories that each hold their own name, settles them, and returns what each name then holds.
    fn settled(directories: &[&str], markers: &[&str]) -> Vec<(String, String)> {
        let store = tempfile::tempdir().unwrap();
        for name in directories {
            fs::create_dir(store.path().join(name)).unwrap();
            fs::write(store.path().join(name).join("was"), name).unwrap();
        }
        for name in markers {
            create_marker(&store.path().join(name)).unwrap();
        }
        settle(Engine::Fjall, store.path()).unwrap();
        let entries = fs::read_dir(store.path()).unwrap().map(Result::unwrap);
        let mut found: Vec<_> = entries
            .map(|entry| {
                (
                    entry.file_name().into_string().unwrap(),
                    fs::read_to_string(entry.path().join("was")).unwrap(),
                )
            })
            .collect();
        found.sort();
        found
    }

    fn pairs(pairs: &[(&str, &str)]) -> Vec<(String, String)> {
        pairs.iter().map(|(name, was)| (name.to_string(), was.to_string())).collect()
    }

    #[test]
    fn the_newest_complete_directory_is_opened() {
        assert_eq!(settled(&["fjall", "fjall.1"], &["fjall.unfinished-1"]), pairs(&[("fjall", "fjall")]));
        assert_eq!(settled(&["fjall.2", "fjall.3"], &["fjall.unfinished-3"]), pairs(&[("fjall", "fjall.2")]));
        assert_eq!(
            settled(&["fjall", "fjall.9", "fjall.10"], &[]),
            pairs(&[("fjall", "fjall.10"), ("fjall.replaced-1", "fjall"), ("fjall.replaced-2", "fjall.9")])
        );
    }
}
