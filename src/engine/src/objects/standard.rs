//! The stores of the crate `object_store`.

use std::{ops::Range, sync::Arc, time::Duration};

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

struct Standard {
    store: Box<dyn ObjectStore>,
    /// Whether it lists objects in the order of their paths.
    is_sorted: bool,
}

/// Whether a text is a path, or empty.
pub fn is_valid_path(text: &str) -> bool {
    Path::parse(text).is_ok_and(|path| path.as_ref() == text)
}

/// An empty store in memory.
pub fn in_memory() -> Store {
    Arc::new(Standard { store: Box::new(InMemory::new()), is_sorted: true })
}

/// Opens a store, without touching it. Errors: the settings are wrong.
pub fn open(location: &Location, s3: &S3Settings, connector: &Arc<dyn Connector>) -> Result<Store, String> {
    let store: Box<dyn ObjectStore> = match location {
        Location::Directory(directory) => {
            let files = LocalFileSystem::new().with_fsync(true);
            Box::new(PrefixStore::new(
                files,
                resolved(directory).map_err(|why| format!("{location}: {why}"))?,
            ))
        }
        Location::S3(bucket, prefix) => {
            let prefix = Path::parse(prefix).map_err(|error| error.to_string())?;
            Box::new(PrefixStore::new(s3::open(bucket, s3, connector)?, prefix))
        }
    };
    Ok(Arc::new(Standard { store, is_sorted: matches!(location, Location::S3(..)) }))
}

/// The whole path of a directory that may not exist yet.
fn resolved(directory: &std::path::Path) -> Result<Path, Box<dyn std::error::Error>> {
    let absolute = std::path::absolute(directory)?;
    let existing = absolute.ancestors().find(|path| path.exists()).unwrap_or(&absolute);
    Ok(Path::from_absolute_path(existing.canonicalize()?.join(absolute.strip_prefix(existing)?))?)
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
        run(path, self.store.put(&parse(path)?, content.into())).await.map(drop)
    }

    async fn get(&self, path: &str, range: Option<Range<u64>>) -> Result<Bytes, Error> {
        let (parsed, options) =
            (parse(path)?, GetOptions { range: range.map(Into::into), ..GetOptions::default() });
        run(path, async { self.store.get_opts(&parsed, options).await?.bytes().await }).await
    }

    async fn list(&self, folder: &str, after: &str) -> Result<Vec<Object>, Error> {
        let listing = match (parse(folder)?, after) {
            (folder, "") => self.store.list(Some(&folder)),
            (folder, after) => self.store.list_with_offset(Some(&folder), &parse(after)?),
        };
        let objects = listing.map_ok(|it| Object { path: it.location.to_string(), bytes: it.size });
        let objects = objects.take(if self.is_sorted { PAGE_OBJECTS } else { usize::MAX });
        let mut objects: Vec<Object> = run(folder, objects.try_collect()).await?;
        objects.sort_unstable();
        Ok(objects)
    }

    async fn folders(&self) -> Result<Vec<String>, Error> {
        let listing = run("", self.store.list_with_delimiter(None)).await?;
        Ok(listing.common_prefixes.iter().map(ToString::to_string).collect())
    }

    async fn delete(&self, paths: Vec<String>) -> Result<(), Error> {
        let paths = paths.iter().map(|path| parse(path).map(Ok)).collect::<Result<Vec<_>, _>>()?;
        let deleted = self.store.delete_stream(stream::iter(paths).boxed()).map(|result| match result {
            Err(object_store::Error::NotFound { .. }) => Ok(()),
            result => result.map(drop),
        });
        run("", deleted.try_collect()).await
    }
}
