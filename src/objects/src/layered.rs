//! Two stores that look like one, while the objects move from the old one to the new one.

use std::ops::Range;

use async_trait::async_trait;
use bytes::Bytes;

use super::{Error, Object, Objects, PAGE_OBJECTS, Store};

/// An object is written to `new` before it is deleted from `old`. So readers look in `old` first.
pub struct Layered {
    /// The store that the objects move from.
    pub old: Store,
    /// The store that they move to.
    pub new: Store,
}

#[async_trait]
impl Objects for Layered {
    async fn put(&self, path: &str, content: Bytes) -> Result<(), Error> {
        self.new.put(path, content).await
    }

    async fn get(&self, path: &str, range: Option<Range<u64>>) -> Result<Bytes, Error> {
        match self.old.get(path, range.clone()).await {
            // If both stores are one, the object may have been written again with the new one's key.
            Err(Error::Missing(_) | Error::Key(..)) => self.new.get(path, range).await,
            found => found,
        }
    }

    async fn list(&self, folder: &str, after: &str) -> Result<Vec<Object>, Error> {
        let mut objects = self.old.list(folder, after).await?;
        objects.extend(self.new.list(folder, after).await?);
        objects.sort_unstable();
        objects.dedup_by(|one, other| one.path == other.path);
        objects.truncate(PAGE_OBJECTS); // beyond that, one of the listings may have ended early
        Ok(objects)
    }

    async fn folders(&self) -> Result<Vec<String>, Error> {
        let mut folders = self.old.folders().await?;
        folders.extend(self.new.folders().await?);
        folders.sort_unstable();
        folders.dedup();
        Ok(folders)
    }

    async fn delete(&self, paths: Vec<String>) -> Result<(), Error> {
        self.old.delete(paths.clone()).await?;
        self.new.delete(paths).await
    }
}
