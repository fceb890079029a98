//! Writes the parity records of new files, and deletes those of obsolete files, on a thread of its own.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs, io,
    path::{Path, PathBuf},
    sync::mpsc::{Receiver, RecvTimeoutError, SyncSender, sync_channel},
    thread::JoinHandle,
    time::Duration,
};

use lsm_tree::file::{CURRENT_VERSION_FILE, TABLES_FOLDER};
use xxhash_rust::xxh3::xxh3_128;

use super::{FOLDER, Record, record_path};
use crate::fjall::{
    files::{KEYSPACES, children, parse_pointer},
    levels::Published,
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
    /// `levels`: the files of the keyspace that has the items.
    pub(crate) fn start(store: &Path, levels: Published) -> io::Result<Self> {
        let (stop, stopped) = sync_channel(1);
        let records = Records { store: store.to_owned(), levels, handled: BTreeMap::new(), version: None };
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
    levels: Published,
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
        let version = self.levels.get().version;
        if self.version == Some(version) {
            return Ok(());
        }
        let files = self.files_in_use()?;
        self.delete_others(&files)?;
        let mut read_bytes = 0;
        for (file, checksum) in files {
            if read_bytes >= STEP_BYTES {
                return Ok(());
            }
            if self.handled.get(&file) != Some(&checksum) {
                read_bytes += self.cover(&file, checksum)?;
                self.handled.insert(file, checksum);
            }
        }
        self.version = Some(version);
        Ok(())
    }

    /// All files that a start reads, with their checksums. The lists come first, and then the newest tables.
    fn files_in_use(&self) -> io::Result<Vec<(PathBuf, u128)>> {
        let keyspaces = self.store.join(KEYSPACES);
        let mut files = Vec::new();
        for keyspace in children(&keyspaces)? {
            let pointer = parse_pointer(&fs::read(keyspace.join(CURRENT_VERSION_FILE))?);
            files.extend(pointer.map(|(number, checksum)| (keyspace.join(format!("v{number}")), checksum)));
        }
        // Keyspace 0 has the names of the others. fjall does not show its tables, which are tiny.
        for table in children(&keyspaces.join("0").join(TABLES_FOLDER))? {
            let checksum = xxh3_128(&fs::read(&table)?);
            files.push((table, checksum));
        }
        let levels = self.levels.get();
        let tables = levels.tables().map(|table| (table.path.as_path(), table.checksum()));
        let blobs = levels.blob_files().map(|file| (file.path(), file.checksum()));
        for (path, checksum) in tables.chain(blobs) {
            files.push((self.in_store(path), checksum.into_u128()));
        }
        Ok(files)
    }

    /// fjall makes its paths absolute, while the path of the store may be relative.
    fn in_store(&self, file: &Path) -> PathBuf {
        // A file is at `keyspaces/<number>/<folder>/<name>`.
        let store = file.ancestors().nth(4).expect("a file is four levels below its store");
        self.store.join(file.strip_prefix(store).expect("an ancestor is a prefix"))
    }

    /// Deletes the records of all files but these. The parity of a small file shows its items, which may have been deleted.
    fn delete_others(&mut self, files: &[(PathBuf, u128)]) -> io::Result<()> {
        let needed: BTreeSet<PathBuf> =
            files.iter().map(|(file, _)| record_path(&self.store, file)).collect();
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
    fn cover(&self, file: &Path, checksum: u128) -> io::Result<u64> {
        if Record::load(&self.store, file).is_some_and(|record| record.checksum == checksum) {
            return Ok(0);
        }
        // A file that cannot be read has just become obsolete, or is damaged. The other files still need their records.
        let Ok(record) = Record::compute(file, checksum) else { return Ok(0) };
        fs::write(record_path(&self.store, file), record.encode())?;
        Ok(record.covered.end - record.covered.start)
    }
}
