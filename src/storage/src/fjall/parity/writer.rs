//! Writes the parity records of new files, and deletes those of obsolete files, on a thread of its own.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs, io,
    path::PathBuf,
    sync::mpsc::{Receiver, RecvTimeoutError, SyncSender, sync_channel},
    thread::JoinHandle,
    time::Duration,
};

use ::fjall::Keyspace;
use xxhash_rust::xxh3::xxh3_128;

use super::{FOLDER, Record, record_path};
use crate::fjall::{
    files::{ListedFile, children},
    levels::{Levels, Published},
    store_of,
};

/// The pause between two steps.
const INTERVAL: Duration = Duration::from_secs(1);
/// A step ends once it has read this much. Without a limit, a large store that has no records yet would keep the disk busy.
const STEP_BYTES: u64 = 32 << 20;

/// The thread. Dropping it makes one more step, which covers the files of the last flush.
pub(crate) struct ParityWriter {
    stop: SyncSender<()>,
    thread: Option<JoinHandle<()>>,
}

impl ParityWriter {
    /// `levels` has the files of `keyspace`. `other_files` are those of the store that never change.
    pub(crate) fn start(
        keyspace: &Keyspace,
        levels: Published,
        other_files: Vec<ListedFile>,
    ) -> io::Result<Self> {
        let (stop, stopped) = sync_channel(1);
        let records = Records {
            store: store_of(keyspace).to_owned(),
            keyspace: keyspace.path().to_owned(),
            levels,
            other_files,
            handled: BTreeMap::new(),
            version: None,
        };
        let thread = std::thread::Builder::new().name("items-parity".to_owned());
        Ok(Self { stop, thread: Some(thread.spawn(move || records.run(&stopped))?) })
    }
}

impl Drop for ParityWriter {
    fn drop(&mut self) {
        let _ = self.stop.send(()); // fails only after a panic
        if self.thread.take().is_some_and(|thread| thread.join().is_err()) {
            tracing::error!("the thread that writes the parity of items panicked");
        }
    }
}

struct Records {
    store: PathBuf,
    keyspace: PathBuf,
    levels: Published,
    other_files: Vec<ListedFile>,
    /// The files that need no more work, with their checksums.
    handled: BTreeMap<PathBuf, u128>,
    /// The version of the list whose files were all handled.
    version: Option<u64>,
}

impl Records {
    fn run(mut self, stopped: &Receiver<()>) {
        loop {
            let is_stopping = stopped.recv_timeout(INTERVAL) != Err(RecvTimeoutError::Timeout);
            if let Err(error) = self.step() {
                // The disk may be full, or fjall has just replaced a list. The next step tries again.
                tracing::debug!(%error, "could not write the parity of the item store");
            }
            if is_stopping {
                return;
            }
        }
    }

    fn step(&mut self) -> io::Result<()> {
        let levels = self.levels.get();
        let version = levels.version;
        if self.version == Some(version) {
            return Ok(());
        }
        let files = self.files_in_use(&levels)?;
        // Obsolete files stay for as long as their list is held.
        drop(levels);
        self.delete_others(&files)?;
        let mut read_bytes = 0;
        for file in files {
            if read_bytes >= STEP_BYTES {
                return Ok(());
            }
            if self.handled.get(&file.path) != Some(&file.checksum) {
                read_bytes += self.cover(&file)?;
                self.handled.insert(file.path, file.checksum);
            }
        }
        self.version = Some(version);
        Ok(())
    }

    /// All files that a start reads. The small ones come first, and then the newest tables.
    fn files_in_use(&self, levels: &Levels) -> io::Result<Vec<ListedFile>> {
        let list = self.keyspace.join(format!("v{}", levels.version));
        // A list is read only once, while it is new. Later damage must not replace its record.
        let checksum = match self.handled.get(&list) {
            Some(checksum) => *checksum,
            None => xxh3_128(&fs::read(&list)?),
        };
        let mut files = vec![ListedFile { path: list, checksum, index_offset: None }];
        files.extend(self.other_files.iter().cloned());
        for table in levels.tables() {
            // This size is only that of the table's data blocks.
            let index_offset = Some(table.metadata.file_size);
            let checksum = table.checksum().into_u128();
            files.push(ListedFile { path: table.path.to_path_buf(), checksum, index_offset });
        }
        for blobs in levels.blob_files() {
            let checksum = blobs.checksum().into_u128();
            files.push(ListedFile { path: blobs.path().to_owned(), checksum, index_offset: None });
        }
        Ok(files)
    }

    /// Deletes the records of all files but these. The parity of a small file shows its items, which may have been deleted.
    fn delete_others(&mut self, files: &[ListedFile]) -> io::Result<()> {
        let needed: BTreeSet<PathBuf> =
            files.iter().map(|file| record_path(&self.store, &file.path)).collect();
        self.handled.retain(|file, _| needed.contains(&record_path(&self.store, file)));
        let folder = self.store.join(FOLDER);
        if !folder.try_exists()? {
            fs::create_dir(&folder)?;
        }
        for record in children(&folder)? {
            if !needed.contains(&record) {
                fs::remove_file(record)?;
            }
        }
        Ok(())
    }

    /// Writes the record of a file, unless the record exists. Returns how much of the file was read.
    fn cover(&self, file: &ListedFile) -> io::Result<u64> {
        if Record::load(&self.store, &file.path).is_some_and(|record| record.checksum == file.checksum) {
            return Ok(0);
        }
        // A file that cannot be read has just become obsolete, or is damaged. The other files still need their records.
        let Ok(record) = Record::compute(file) else { return Ok(0) };
        fs::write(record_path(&self.store, &file.path), record.encode())?;
        Ok(record.covered.end - record.covered.start)
    }
}
