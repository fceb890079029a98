//! A store that cannot be changed.

use std::{ops::Range, sync::Arc};

use async_trait::async_trait;
use bytes::Bytes;

use super::{Error, Object, Objects, Store};

struct ReadOnly(Store);

/// The same objects, which can only be read.
pub fn read_only(store: Store) -> Store {
    Arc::new(ReadOnly(store))
}

fn denied() -> Error {
    Error::Denied("the store is open for reading only".to_owned())
}

#[async_trait]
impl Objects for ReadOnly {
    async fn put(&self, _: &str, _: Bytes) -> Result<(), Error> {
        Err(denied())
    }

    async fn get(&self, path: &str, range: Option<Range<u64>>) -> Result<Bytes, Error> {
        self.0.get(path, range).await
    }

    async fn list(&self, folder: &str, after: &str) -> Result<Vec<Object>, Error> {
        self.0.list(folder, after).await
    }

    async fn folders(&self) -> Result<Vec<String>, Error> {
        self.0.folders().await
    }

    async fn delete(&self, _: Vec<String>) -> Result<(), Error> {
        Err(denied())
    }
}
