//! A store in a directory.

use std::{
    fs, io,
    ops::Range,
    path::{Path, PathBuf},
    sync::Arc,
};

use async_trait::async_trait;
use bytes::Bytes;
use object_store::{local::LocalFileSystem, memory::InMemory};

use super::{
    Error, Object, Objects,
    failure::run,
    standard::{self, Client},
};

pub(super) struct Directory {
    /// It may not exist before the first object does.
    pub path: PathBuf,
    /// Whether a folder at the top is created only by an object directly in it. A share that is not mounted then takes no others.
    pub guards_folders: bool,
}

/// The store in a directory. One that does not exist is created durably if `is_needed`, and else is empty.
fn open(directory: &Path, is_needed: bool) -> io::Result<Client> {
    if !directory.try_exists()? {
        if !is_needed {
            return Ok(Arc::new(InMemory::new()));
        }
        let directory = std::path::absolute(directory)?;
        let missing = directory.ancestors().take_while(|path| !path.exists()).count();
        fs::create_dir_all(&directory)?;
        for parent in directory.ancestors().skip(1).take(missing) {
            fs::File::open(parent)?.sync_all()?;
        }
    }
    Ok(Arc::new(LocalFileSystem::new_with_prefix(directory)?.with_fsync(true)))
}

impl Directory {
    /// Opens it anew for each request: a share may have been mounted since. `written`: the object that is to be put.
    #[expect(
        clippy::disallowed_methods,
        reason = "`object_store` does the same; simulation has no directory"
    )]
    async fn client(&self, written: Option<&str>) -> Result<Client, Error> {
        let directory = self.path.clone();
        let is_needed = written.is_some();
        let folder = written.filter(|_| self.guards_folders).and_then(|path| path.split_once('/'));
        let folder = folder.filter(|(_, rest)| rest.contains('/')).map(|(folder, _)| directory.join(folder));
        let opening = tokio::task::spawn_blocking(move || match folder {
            Some(folder) if !folder.try_exists()? => {
                Err(io::Error::other(format!("{} is not there: is its share mounted?", folder.display())))
            }
            Some(_) | None => open(&directory, is_needed),
        });
        let failed =
            |error: io::Error| object_store::Error::Generic { store: "directory", source: error.into() };
        run("", async { opening.await?.map_err(failed) }).await
    }
}

#[async_trait]
impl Objects for Directory {
    async fn put(&self, path: &str, content: Bytes) -> Result<(), Error> {
        standard::put(&self.client(Some(path)).await?, path, content).await
    }

    async fn get(&self, path: &str, range: Option<Range<u64>>) -> Result<Bytes, Error> {
        standard::get(&self.client(None).await?, path, range).await
    }

    async fn list(&self, folder: &str, after: &str) -> Result<Vec<Object>, Error> {
        standard::list_and_sort(&self.client(None).await?, folder, after).await
    }

    async fn folders(&self) -> Result<Vec<String>, Error> {
        standard::folders(&self.client(None).await?).await
    }

    async fn delete(&self, paths: Vec<String>) -> Result<(), Error> {
        standard::delete(&self.client(None).await?, &paths).await
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_path_that_can_never_be_written_is_refused() {
        let folder = tempfile::tempdir().unwrap();
        let store = Directory { path: folder.path().into(), guards_folders: false };
        store.put("file", Bytes::new()).await.unwrap();
        for path in ["file/below".to_owned(), format!("{}/below", "x".repeat(300))] {
            let result = store.put(&path, Bytes::new()).await;
            assert!(matches!(result, Err(Error::Refused(_))), "{result:?}");
        }
    }

    #[tokio::test]
    async fn a_bare_mount_point_takes_no_chunk() {
        let folder = tempfile::tempdir().unwrap();
        let store = Directory { path: folder.path().into(), guards_folders: true };
        assert!(matches!(store.put("a/log/1", Bytes::new()).await, Err(Error::Unavailable(_))));
        store.put("a/marker", Bytes::new()).await.unwrap();
        store.put("a/log/1", Bytes::new()).await.unwrap();
    }
}
