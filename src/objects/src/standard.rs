//! The stores of the crate `object_store`.

use std::{fs, io, ops::Range, path::PathBuf, sync::Arc, time::Duration};

use async_trait::async_trait;
use bytes::Bytes;
use futures::{StreamExt, TryStreamExt, stream};
use object_store::{
    GetOptions, ObjectStore, ObjectStoreExt, local::LocalFileSystem, memory::InMemory, path::Path,
    prefix::PrefixStore,
};
use watertable_wire::rpc::Connector;

use super::{Error, Location, Object, Objects, PAGE_OBJECTS, S3Settings, Store, s3};

/// How long anything may take, with its retries. A file system on the network may hang, too.
const TIMEOUT: Duration = Duration::from_secs(120);

enum Standard {
    /// It may not exist before the first object does.
    Directory(PathBuf),
    /// A store that lists objects in the order of their paths.
    Sorted(Arc<dyn ObjectStore>),
}

/// Whether a text is a path, or empty.
pub fn is_valid_path(text: &str) -> bool {
    Path::parse(text).is_ok_and(|path| path.as_ref() == text)
}

/// An empty store in memory.
pub fn in_memory() -> Store {
    Arc::new(Standard::Sorted(Arc::new(InMemory::new())))
}

/// Opens a store, without touching it. Errors: the settings are wrong.
pub fn open(location: &Location, s3: &S3Settings, connector: &Arc<dyn Connector>) -> Result<Store, String> {
    Ok(Arc::new(match location {
        Location::Directory(directory) => Standard::Directory(directory.clone()),
        Location::S3(bucket, prefix) => {
            let prefix = Path::parse(prefix).map_err(|error| error.to_string())?;
            Standard::Sorted(Arc::new(PrefixStore::new(s3::open(bucket, s3, connector)?, prefix)))
        }
    }))
}

/// The store in a directory. One that does not exist is created durably if `is_needed`, and else is empty.
fn open_directory(directory: &std::path::Path, is_needed: bool) -> io::Result<Arc<dyn ObjectStore>> {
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

impl Standard {
    #[expect(
        clippy::disallowed_methods,
        reason = "`object_store` does the same; simulation has no directory"
    )]
    async fn store(&self, is_needed: bool) -> object_store::Result<Arc<dyn ObjectStore>> {
        match self {
            Self::Sorted(store) => Ok(store.clone()),
            Self::Directory(directory) => {
                let directory = directory.clone();
                let opened =
                    tokio::task::spawn_blocking(move || open_directory(&directory, is_needed)).await?;
                opened.map_err(|error| object_store::Error::Generic {
                    store: "directory",
                    source: error.into(),
                })
            }
        }
    }
}

fn parse(path: &str) -> Result<Path, Error> {
    Path::parse(path).map_err(|error| Error::Denied(error.to_string()))
}

/// Runs a request for the object or folder `path`.
async fn run<T>(path: &str, request: impl Future<Output = object_store::Result<T>>) -> Result<T, Error> {
    let late = |_| Error::Unavailable(format!("the store has not answered within {} s", TIMEOUT.as_secs()));
    tokio::time::timeout(TIMEOUT, request).await.map_err(late)?.map_err(|error| {
        let text = error.to_string();
        // S3 explains itself in XML, of which the code says all.
        let code =
            text.split_once("<Code>").and_then(|(_, rest)| rest.split_once("</Code>")).map(|(code, _)| code);
        let cause = std::iter::successors(Some(&error as &dyn std::error::Error), |it| it.source()).last();
        let cause = code.map_or_else(|| cause.map(ToString::to_string).unwrap_or_default(), str::to_owned);
        match error {
            _ if code == Some("NoSuchBucket") => Error::NoBucket("the bucket does not exist".to_owned()),
            object_store::Error::NotFound { .. } => Error::Missing(path.to_owned()),
            _ if text.contains("403 Forbidden")
                || text.contains("401 Unauthorized")
                || text.contains("os error 13") =>
            {
                Error::Denied(format!("the store denies access: {cause}"))
            }
            _ => Error::Unavailable(format!("the store has failed: {cause}")),
        }
    })
}

#[async_trait]
impl Objects for Standard {
    async fn put(&self, path: &str, content: Bytes) -> Result<(), Error> {
        let parsed = parse(path)?;
        run(path, async { self.store(true).await?.put(&parsed, content.into()).await }).await.map(drop)
    }

    async fn get(&self, path: &str, range: Option<Range<u64>>) -> Result<Bytes, Error> {
        let (parsed, options) =
            (parse(path)?, GetOptions { range: range.map(Into::into), ..GetOptions::default() });
        run(path, async { self.store(false).await?.get_opts(&parsed, options).await?.bytes().await }).await
    }

    async fn list(&self, folder: &str, after: &str) -> Result<Vec<Object>, Error> {
        let store = run(folder, self.store(false)).await?;
        let listing = match (parse(folder)?, after) {
            (folder, "") => store.list(Some(&folder)),
            (folder, after) => store.list_with_offset(Some(&folder), &parse(after)?),
        };
        let objects = listing.map_ok(|it| Object { path: it.location.to_string(), bytes: it.size });
        let objects = objects.take(if matches!(self, Self::Sorted(_)) { PAGE_OBJECTS } else { usize::MAX });
        let mut objects: Vec<Object> = run(folder, objects.try_collect()).await?;
        objects.sort_unstable();
        Ok(objects)
    }

    async fn folders(&self) -> Result<Vec<String>, Error> {
        let listing = run("", async { self.store(false).await?.list_with_delimiter(None).await }).await?;
        Ok(listing.common_prefixes.iter().map(ToString::to_string).collect())
    }

    async fn delete(&self, paths: Vec<String>) -> Result<(), Error> {
        let paths = paths.iter().map(|path| parse(path).map(Ok)).collect::<Result<Vec<_>, _>>()?;
        let store = run("", self.store(false)).await?;
        let deleted = store.delete_stream(stream::iter(paths).boxed()).map(|result| match result {
            Err(object_store::Error::NotFound { .. }) => Ok(()),
            result => result.map(drop),
        });
        run("", deleted.try_collect()).await
    }
}
