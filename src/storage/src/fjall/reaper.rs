//! Frees fjall's obsolete tables and blob files, little by little, on a thread of its own.
//!
//! fjall deletes such files while it holds the lock that every read needs. Freeing a file takes the longer the larger it
//! is, and holds up the syncs of the log, too. But deleting the name of an open file takes no time. So the reaper keeps
//! every table alive until it has opened its file, and cuts the file down once the name is gone. After a crash, the file
//! system or fjall frees what is left.
//!
//! It also publishes the tables that merges have made (`levels`).

use std::{
    collections::{BTreeMap, VecDeque},
    fs::File,
    io,
    os::unix::fs::MetadataExt,
    path::{Path, PathBuf},
    sync::mpsc::{Receiver, RecvTimeoutError, SyncSender, sync_channel},
    thread::JoinHandle,
    time::Duration,
};

use ::fjall::Keyspace;
use lsm_tree::{BlobFile, Table};

use super::{blobs, levels::Published};

/// Pause between two looks at the tables while there is nothing to free.
const IDLE: Duration = Duration::from_millis(250);
/// Pause after each step.
const PAUSE: Duration = Duration::from_millis(75);
/// A step frees at least this much: 13 MiB a second.
const STEP_BYTES_MIN: u64 = 1 << 20;
/// And at least this part of what waits, so that the reaper keeps up with any load.
const STEP_DIVISOR: u64 = 384;
/// With less free space than this and what waits, files are freed whole.
const ROOM_BYTES_MIN: u64 = 2 << 30;
/// How many obsolete files are open at most.
const OPEN_MAX: usize = 8;

/// The thread. Dropping it frees the rest at once.
pub(crate) struct Reaper {
    stop: SyncSender<()>,
    thread: Option<JoinHandle<()>>,
}

impl Reaper {
    pub(crate) fn start(keyspace: Keyspace, levels: Published) -> io::Result<Self> {
        let (stop, stopped) = sync_channel(1);
        let thread = std::thread::Builder::new().name("items-reaper".to_owned());
        Ok(Self { stop, thread: Some(thread.spawn(move || run(&keyspace, &levels, &stopped))?) })
    }
}

impl Drop for Reaper {
    fn drop(&mut self) {
        let _ = self.stop.send(()); // fails only after a panic
        if self.thread.take().is_some_and(|thread| thread.join().is_err()) {
            tracing::error!("the thread that frees the files of items panicked");
        }
    }
}

fn run(keyspace: &Keyspace, levels: &Published, stopped: &Receiver<()>) {
    let mut live = BTreeMap::new();
    let mut seen = None;
    let mut obsolete = VecDeque::new();
    let mut open = Vec::new();
    loop {
        let now = levels.update(keyspace);
        if seen.replace(now.version) != Some(now.version) {
            let files =
                now.tables().cloned().map(Held::Table).chain(now.blob_files().cloned().map(Held::Blobs));
            let before =
                std::mem::replace(&mut live, files.map(|file| (file.path().to_owned(), file)).collect());
            obsolete.extend(before.into_values().filter(|file| !live.contains_key(file.path())));
        }
        drop(now);
        while open.len() < OPEN_MAX
            && let Some(file) = obsolete.pop_front()
        {
            open.extend(Obsolete::open(file.path())); // after an error, fjall frees the file at once
        }
        let waiting: u64 = obsolete.iter().map(Held::bytes).sum();
        let has_room =
            || fs2::available_space(keyspace.path()).is_ok_and(|free| free > ROOM_BYTES_MIN + waiting);
        let step =
            if open.is_empty() || has_room() { STEP_BYTES_MIN.max(waiting / STEP_DIVISOR) } else { u64::MAX };
        let freed = free(&mut open, step);
        if stopped.recv_timeout(if freed > 0 { PAUSE } else { IDLE }) != Err(RecvTimeoutError::Timeout) {
            return;
        }
    }
}

/// Keeps fjall from deleting a file.
enum Held {
    Table(Table),
    Blobs(BlobFile),
}

impl Held {
    fn path(&self) -> &Path {
        match self {
            Self::Table(table) => &table.path,
            Self::Blobs(file) => file.path(),
        }
    }

    /// About how large it is.
    fn bytes(&self) -> u64 {
        match self {
            Self::Table(table) => table.metadata.file_size,
            Self::Blobs(_) => blobs::FILE_BYTES,
        }
    }
}

/// A file that is no longer in the tree. Views may still read it.
struct Obsolete {
    path: PathBuf,
    file: File,
}

impl Obsolete {
    fn open(path: &Path) -> io::Result<Self> {
        Ok(Self { path: path.to_owned(), file: File::options().write(true).open(path)? })
    }

    /// Frees bytes if fjall has deleted the file, and takes them from `budget`. Returns whether there is more to do.
    fn shrink(&self, budget: &mut u64) -> io::Result<bool> {
        let metadata = self.file.metadata()?;
        if metadata.nlink() > 0 {
            // With another name only, it belongs to a backup.
            return self.path.try_exists();
        }
        let bytes = metadata.len().min(*budget);
        self.file.set_len(metadata.len() - bytes)?;
        *budget -= bytes;
        Ok(bytes < metadata.len())
    }
}

/// Frees up to `bytes`, and closes the files that are done. Returns how many bytes were freed.
fn free(open: &mut Vec<Obsolete>, bytes: u64) -> u64 {
    let mut budget = bytes;
    open.retain(|file| budget == 0 || file.shrink(&mut budget).unwrap_or(false)); // closing frees it, too
    bytes - budget
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    #[test]
    fn only_files_without_any_name_are_cut_down() -> io::Result<()> {
        let directory = tempfile::tempdir()?;
        let path = |name: &str| directory.path().join(name);
        let mut open = Vec::new();
        for name in ["in use", "saved", "deleted"] {
            fs::write(path(name), [7; 100])?;
            open.push(Obsolete::open(&path(name))?);
        }
        fs::hard_link(path("saved"), path("backup"))?;
        fs::remove_file(path("saved"))?;
        fs::remove_file(path("deleted"))?;
        assert_eq!([60, 60, 60].map(|bytes| free(&mut open, bytes)), [60, 40, 0]);
        assert_eq!(open.iter().map(|file| &file.path).collect::<Vec<_>>(), [&path("in use")]);
        assert_eq!([fs::read(path("in use"))?, fs::read(path("backup"))?], [[7; 100]; 2]);
        Ok(())
    }
}
