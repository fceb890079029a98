//! Stores of named objects: a directory, a bucket of S3, or memory. The archive is one, and so is each bucket for exports and
//! imports.
//!
//! Paths have segments that are separated by `/`. None is empty, `.` or `..`, so a path cannot lead out of its store.

#![cfg_attr(not(test), warn(unreachable_pub))]

mod bucket;
mod directory;
mod failure;
mod layered;
mod read_only;
mod s3;
mod standard;

use std::{fmt, ops::Range, path::PathBuf, str::FromStr, sync::Arc};

use async_trait::async_trait;
use bytes::Bytes;
use serde::{Deserialize, Serialize};

pub use bucket::{Bucket, open_archive};
pub use layered::Layered;
pub use read_only::read_only;
pub use s3::{S3Settings, ServerEncryption};
pub use standard::{in_memory, is_valid_path};

/// How many objects are listed at once, at least.
pub const PAGE_OBJECTS: usize = 1000;

/// A store. An object is written whole or not at all, and is durable once that has succeeded.
#[async_trait]
pub trait Objects: Send + Sync {
    /// Writes an object, in place of any other.
    async fn put(&self, path: &str, content: Bytes) -> Result<(), Error>;

    /// Reads an object, or some of its bytes.
    async fn get(&self, path: &str, range: Option<Range<u64>>) -> Result<Bytes, Error>;

    /// The objects anywhere below a folder whose paths sort after `after`, in order: all of them, or the first
    /// [`PAGE_OBJECTS`] or more.
    async fn list(&self, folder: &str, after: &str) -> Result<Vec<Object>, Error>;

    /// Like [`list`](Self::list), for the objects whose paths begin with a text.
    async fn list_by_prefix(&self, prefix: &str, after: &str) -> Result<Vec<Object>, Error> {
        list_in_folder_of(self, prefix, after).await
    }

    /// The folders at the top.
    async fn folders(&self) -> Result<Vec<String>, Error>;

    /// Deletes those of the objects that exist.
    async fn delete(&self, paths: Vec<String>) -> Result<(), Error>;
}

/// [`Objects::list_by_prefix`] for a store that lists only whole folders.
async fn list_in_folder_of(
    store: &(impl Objects + ?Sized),
    prefix: &str,
    after: &str,
) -> Result<Vec<Object>, Error> {
    let folder = prefix.rsplit_once('/').map_or("", |(folder, _)| folder);
    let mut after = after.to_owned();
    let mut found = Vec::new();
    loop {
        let page = store.list(folder, &after).await?;
        let may_precede = |last: &&Object| last.path.starts_with(prefix) || *last.path < *prefix;
        let next = page.last().filter(|_| page.len() >= PAGE_OBJECTS).filter(may_precede).cloned();
        found.extend(page.into_iter().filter(|object| object.path.starts_with(prefix)));
        match next.filter(|_| found.len() < PAGE_OBJECTS) {
            Some(last) => after = last.path,
            None => return Ok(found),
        }
    }
}

/// A store that is shared.
pub type Store = Arc<dyn Objects>;

impl fmt::Debug for dyn Objects {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("(objects)")
    }
}

impl dyn Objects {
    /// All objects below a folder.
    pub async fn list_all(&self, folder: &str) -> Result<Vec<Object>, Error> {
        self.list_after(folder, "").await
    }

    /// All objects below a folder whose paths sort after `after`.
    pub async fn list_after(&self, folder: &str, after: &str) -> Result<Vec<Object>, Error> {
        let mut all: Vec<Object> = Vec::new();
        loop {
            let page = self.list(folder, all.last().map_or(after, |last| &last.path)).await?;
            let is_last = page.len() < PAGE_OBJECTS;
            all.extend(page);
            if is_last {
                return Ok(all);
            }
        }
    }
}

/// An object in a listing.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Object {
    /// Its whole path.
    pub path: String,
    /// Its size.
    pub bytes: u64,
}

/// Why a store has not done something.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error, Serialize, Deserialize)]
pub enum Error {
    /// There is no object with this path.
    #[error("the object {0} is missing")]
    Missing(String),
    /// The object with this path is not what was written, for this reason.
    #[error("the object {0} is damaged: {1}")]
    Damaged(String, String),
    /// The keys at hand do not fit the object with this path.
    #[error("the object {0} {1}")]
    Key(String, String),
    /// There is no such bucket.
    #[error("{0}")]
    NoBucket(String),
    /// The store refuses the credentials, or they do not allow this request.
    #[error("{0}")]
    Denied(String),
    /// The store refuses this request, and will do so again. Since format 13.
    #[error("{0}")]
    Refused(String),
    /// *Unknown*: a write may have happened. Trying again may help.
    #[error("{0}")]
    Unavailable(String),
}

/// Where a store is. As text: a directory, or `s3://BUCKET/PREFIX`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub enum Location {
    /// On a file system.
    Directory(PathBuf),
    /// A bucket, and a folder in it or nothing.
    S3(String, String),
}

impl FromStr for Location {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let Some((scheme, rest)) = text.split_once("://") else {
            return if text.is_empty() {
                Err("a directory has a name".to_owned())
            } else {
                Ok(Self::Directory(text.into()))
            };
        };
        let (bucket, prefix) =
            rest.trim_end_matches('/').split_once('/').unwrap_or((rest.trim_end_matches('/'), ""));
        let is_name = |byte: u8| byte.is_ascii_alphanumeric() || b"._-".contains(&byte);
        if scheme != "s3" || bucket.is_empty() || !bucket.bytes().all(is_name) || !is_valid_path(prefix) {
            return Err(
                "give a directory, or s3://BUCKET/PREFIX; the address of a server goes into --s3-endpoint"
                    .to_owned(),
            );
        }
        Ok(Self::S3(bucket.to_owned(), prefix.to_owned()))
    }
}

impl fmt::Display for Location {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Directory(path) => path.display().fmt(f),
            Self::S3(bucket, prefix) => write!(f, "s3://{bucket}/{prefix}"),
        }
    }
}

impl TryFrom<String> for Location {
    type Error = String;

    fn try_from(text: String) -> Result<Self, String> {
        text.parse()
    }
}

impl From<Location> for String {
    fn from(location: Location) -> Self {
        location.to_string()
    }
}
