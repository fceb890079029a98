//! Syncs the files in which sled keeps its pages of more than 128 KiB. sled itself never does.
//!
//! Syncing them with a flush would be too late. sled writes its log whenever a buffer is full, skips entries whose file is
//! missing when it recovers, and deletes the file of a page soon after the page has got a new one.

use std::{
    collections::BTreeSet,
    ffi::OsString,
    fs::{self, File},
    io,
    path::PathBuf,
    time::UNIX_EPOCH,
};

/// sled's directory `blobs`.
pub(crate) struct Blobs {
    path: PathBuf,
    directory: File,
    /// sled's log.
    log: File,
    synced: BTreeSet<OsString>,
    /// Synced since the last [`settle`](Self::settle), perhaps while another thread was still writing them.
    recent: BTreeSet<OsString>,
    /// Whether the last [`sync_new`](Self::sync_new) has succeeded.
    is_synced: bool,
}

impl Blobs {
    /// Syncs all files: a process that was killed may have left some unsynced.
    pub(crate) fn open(path: PathBuf, log: File) -> io::Result<Self> {
        let (synced, recent) = Default::default();
        let mut blobs = Self { directory: File::open(&path)?, path, log, synced, recent, is_synced: false };
        blobs.sync_new()?;
        blobs.recent.clear();
        Ok(blobs)
    }

    /// Whether there may be new files. Much cheaper than listing them.
    pub(crate) fn has_changed(&self) -> bool {
        let modified = self.directory.metadata().and_then(|metadata| metadata.modified());
        !self.is_synced || modified.ok() != Some(UNIX_EPOCH)
    }

    /// Makes new files durable, and the changes of names.
    pub(crate) fn sync_new(&mut self) -> io::Result<()> {
        if !self.has_changed() {
            return Ok(());
        }
        self.is_synced = false;
        // Two changes within a tick of the clock leave the same time, but none leaves this one. If it cannot be set, the
        // directory is listed every time.
        let _ = self.directory.set_modified(UNIX_EPOCH);
        let names = fs::read_dir(&self.path)?.map(|entry| Ok(entry?.file_name()));
        let names: BTreeSet<OsString> = names.collect::<io::Result<_>>()?;
        let new: Vec<OsString> = names.difference(&self.synced).cloned().collect();
        new.iter().try_for_each(|name| self.sync(name))?;
        // sled deletes a file once it has written its successor to the log, which it takes for durable without a sync.
        self.log.sync_all()?;
        self.directory.sync_all()?;
        self.recent.retain(|name| names.contains(name));
        self.recent.extend(new);
        (self.synced, self.is_synced) = (names, true);
        Ok(())
    }

    /// Syncs the recent files again. Call it when sled has finished writing them.
    pub(crate) fn settle(&mut self) -> io::Result<()> {
        self.recent.iter().try_for_each(|name| self.sync(name))?;
        self.recent.clear();
        Ok(())
    }

    fn sync(&self, name: &OsString) -> io::Result<()> {
        match File::open(self.path.join(name)) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()), // its page has been replaced
            file => file?.sync_all(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_new_file_is_noticed_however_soon_it_follows() -> io::Result<()> {
        let directory = tempfile::tempdir()?;
        let mut blobs = Blobs::open(directory.path().to_owned(), tempfile::tempfile()?)?;
        for number in 1..=20 {
            assert!(!blobs.has_changed());
            fs::write(directory.path().join(number.to_string()), b"a page")?;
            blobs.sync_new()?;
            assert_eq!(blobs.synced.len(), number);
        }
        fs::remove_file(directory.path().join("7"))?;
        blobs.settle()
    }
}
