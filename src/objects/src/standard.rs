//! Stores in memory and in buckets, by the crate `object_store`.
//!
//! Servers with S3's protocol differ. Some demand checksums and others refuse them, some cannot delete many objects at once, and
//! some list in an order of their own. A store learns each of that from the first response that shows it.

use std::{
    ops::Range,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
};

use async_trait::async_trait;
use bytes::Bytes;
use futures::{StreamExt, TryStreamExt, future, stream};
use object_store::{
    GetOptions, ObjectMeta, ObjectStore, ObjectStoreExt,
    list::{PaginatedListOptions, PaginatedListStore},
    memory::InMemory,
    path::Path,
};

use super::{Error, Object, Objects, PAGE_OBJECTS, Store, failure::run, list_in_folder_of};

pub(super) type Client = Arc<dyn ObjectStore>;

pub(super) struct Standard {
    /// Sends checksums, and deletes many objects at once.
    preferred: Client,
    /// Does neither.
    plain: Client,
    /// Present if it is a bucket of S3.
    keys: Option<Keys>,
    refuses_checksums: AtomicBool,
    refuses_bulk_delete: AtomicBool,
    is_unsorted: AtomicBool,
}

/// Lists a bucket by any beginning of its keys. Its other objects may be millions, and have keys that are no paths.
pub(super) struct Keys {
    pub bucket: Arc<dyn PaginatedListStore>,
    /// What the keys of the store's objects begin with: a folder and a slash, or nothing.
    pub root: String,
}

impl Keys {
    /// At least `count` objects after a path, or all, in the server's order.
    async fn list(&self, prefix: &str, after: &str, count: usize) -> Result<Vec<Object>, Error> {
        let Self { bucket, root } = self;
        let key_prefix = format!("{root}{prefix}");
        let offset = (!after.is_empty()).then(|| format!("{root}{after}"));
        let mut options = PaginatedListOptions { offset, ..PaginatedListOptions::default() };
        let mut objects = Vec::new();
        loop {
            let page = run(prefix, bucket.list_paginated(Some(&key_prefix), options.clone())).await?;
            // The marker of the root's own folder has no path below it.
            objects.extend(page.result.objects.into_iter().filter_map(|meta| {
                Some(Object { path: meta.location.as_ref().strip_prefix(root)?.to_owned(), bytes: meta.size })
            }));
            options.page_token = page.page_token;
            if options.page_token.is_none() || objects.len() >= count {
                return Ok(objects);
            }
        }
    }
}

/// Whether a text is a path, or empty.
pub fn is_valid_path(text: &str) -> bool {
    Path::parse(text).is_ok_and(|path| path.as_ref() == text)
}

/// An empty store in memory.
pub fn in_memory() -> Store {
    let client: Client = Arc::new(InMemory::new());
    Arc::new(Standard::new(client.clone(), client, None))
}

fn parse(path: &str) -> Result<Path, Error> {
    Path::parse(path).map_err(|error| Error::Refused(error.to_string()))
}

pub(super) async fn put(client: &Client, path: &str, content: Bytes) -> Result<(), Error> {
    run(path, client.put(&parse(path)?, content.into())).await.map(drop)
}

pub(super) async fn get(client: &Client, path: &str, range: Option<Range<u64>>) -> Result<Bytes, Error> {
    let parsed = parse(path)?;
    let options = GetOptions { range: range.map(Into::into), ..GetOptions::default() };
    run(path, async { client.get_opts(&parsed, options).await?.bytes().await }).await
}

fn object_of(meta: ObjectMeta) -> Object {
    Object { path: meta.location.to_string(), bytes: meta.size }
}

/// All objects below a folder that sort after `after`, in whatever order the store lists them.
pub(super) async fn list_and_sort(client: &Client, folder: &str, after: &str) -> Result<Vec<Object>, Error> {
    let listing = client.list(Some(&parse(folder)?)).map_ok(object_of);
    let later = listing.try_filter(|object| future::ready(*object.path > *after));
    let mut objects: Vec<Object> = run(folder, later.try_collect()).await?;
    objects.sort_unstable();
    Ok(objects)
}

pub(super) async fn folders(client: &Client) -> Result<Vec<String>, Error> {
    let listing = run("", client.list_with_delimiter(None)).await?;
    Ok(listing.common_prefixes.iter().map(ToString::to_string).collect())
}

pub(super) async fn delete(client: &Client, paths: &[String]) -> Result<(), Error> {
    let paths = paths.iter().map(|path| parse(path).map(Ok)).collect::<Result<Vec<_>, _>>()?;
    let deleted = client.delete_stream(stream::iter(paths).boxed()).map(|result| match result {
        Err(object_store::Error::NotFound { .. }) => Ok(()),
        result => result.map(drop),
    });
    run("", deleted.try_collect()).await
}

impl Standard {
    pub(super) fn new(preferred: Client, plain: Client, keys: Option<Keys>) -> Self {
        let [refuses_checksums, refuses_bulk_delete, is_unsorted] = Default::default();
        Self { preferred, plain, keys, refuses_checksums, refuses_bulk_delete, is_unsorted }
    }

    /// Makes a request in one way and, if that is refused, in the other. `is_plain`: the way that has worked last.
    async fn either_way<'a, F: Future<Output = Result<(), Error>>>(
        &'a self,
        is_plain: &AtomicBool,
        request: impl Fn(&'a Client) -> F,
    ) -> Result<(), Error> {
        let client = |is_plain| if is_plain { &self.plain } else { &self.preferred };
        let was_plain = is_plain.load(Ordering::Relaxed);
        match request(client(was_plain)).await {
            Err(refusal @ Error::Refused(_)) => match request(client(!was_plain)).await {
                Err(Error::Refused(_)) => Err(refusal),
                result => result.inspect(|()| is_plain.store(!was_plain, Ordering::Relaxed)),
            },
            result => result,
        }
    }
}

#[async_trait]
impl Objects for Standard {
    async fn put(&self, path: &str, content: Bytes) -> Result<(), Error> {
        self.either_way(&self.refuses_checksums, |client| put(client, path, content.clone())).await
    }

    async fn get(&self, path: &str, range: Option<Range<u64>>) -> Result<Bytes, Error> {
        get(&self.plain, path, range).await
    }

    async fn list(&self, folder: &str, after: &str) -> Result<Vec<Object>, Error> {
        if !self.is_unsorted.load(Ordering::Relaxed) {
            let listing = match (parse(folder)?, after) {
                (folder, "") => self.plain.list(Some(&folder)),
                (folder, after) => self.plain.list_with_offset(Some(&folder), &parse(after)?),
            };
            // One more than a page, to see the order at its end.
            let page: Vec<Object> =
                run(folder, listing.map_ok(object_of).take(PAGE_OBJECTS + 1).try_collect()).await?;
            if page.is_sorted() && page.first().is_none_or(|first| *first.path > *after) {
                return Ok(page);
            }
            self.is_unsorted.store(true, Ordering::Relaxed);
        }
        list_and_sort(&self.plain, folder, after).await
    }

    async fn list_by_prefix(&self, prefix: &str, after: &str) -> Result<Vec<Object>, Error> {
        let Some(keys) = &self.keys else { return list_in_folder_of(self, prefix, after).await };
        let mut objects = Vec::new();
        if !self.is_unsorted.load(Ordering::Relaxed) {
            objects = keys.list(prefix, after, PAGE_OBJECTS + 2).await?;
            let is_sorted = objects.is_sorted() && objects.first().is_none_or(|first| *first.path >= *after);
            self.is_unsorted.fetch_or(!is_sorted, Ordering::Relaxed);
        }
        if self.is_unsorted.load(Ordering::Relaxed) {
            objects = keys.list(prefix, "", usize::MAX).await?;
            objects.sort_unstable();
        }
        // The marker of a folder has lost its slash.
        objects.retain(|object| *object.path > *after && object.path.starts_with(prefix));
        Ok(objects)
    }

    async fn folders(&self) -> Result<Vec<String>, Error> {
        folders(&self.plain).await
    }

    async fn delete(&self, paths: Vec<String>) -> Result<(), Error> {
        self.either_way(&self.refuses_bulk_delete, |client| delete(client, &paths)).await
    }
}
