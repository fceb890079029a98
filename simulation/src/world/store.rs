//! The store of the archive, which all machines share. It can fail, be slow, and lose responses.

use std::{ops::Range, sync::Mutex, time::Duration};

use async_trait::async_trait;
use bytes::Bytes;
use watertable_objects::{self as objects, Error, Object, Objects, Store};

use crate::{entropy::Random, plan::StoreFault, world::machine::lock};

/// The longest that a request or a response takes while nothing is wrong, ms.
const LATENCY_MS: u64 = 10;

/// A store with faults.
pub struct FaultyStore {
    objects: Store,
    state: Mutex<(Random, Vec<StoreFault>)>,
}

impl FaultyStore {
    /// An empty store.
    pub fn new(seed: u64) -> Self {
        Self { objects: objects::in_memory(), state: Mutex::new((Random::new(seed, "store"), Vec::new())) }
    }

    /// Begins a fault.
    pub fn begin(&self, fault: StoreFault) {
        lock(&self.state).1.push(fault);
    }

    /// Ends a fault.
    pub fn end(&self, fault: StoreFault) {
        lock(&self.state).1.retain(|it| *it != fault);
    }

    /// The way of a request, or of a response.
    async fn travel(&self) -> Result<(), Error> {
        let (delay_ms, is_lost) = {
            let (random, faults) = &mut *lock(&self.state);
            let longest_ms = faults.iter().map(|it| it.delay_ms).fold(LATENCY_MS, u64::max);
            (random.between(0, longest_ms), faults.iter().any(|it| random.percent(it.lost_percent)))
        };
        tokio::time::sleep(Duration::from_millis(delay_ms)).await;
        if is_lost {
            tracing::debug!("a message of the store is lost");
            return Err(Error::Unavailable("the store has not answered".to_owned()));
        }
        Ok(())
    }

    async fn serve<T>(&self, request: impl Future<Output = Result<T, Error>>) -> Result<T, Error> {
        self.travel().await?;
        let response = request.await;
        self.travel().await?;
        response
    }
}

#[async_trait]
impl Objects for FaultyStore {
    async fn put(&self, path: &str, content: Bytes) -> Result<(), Error> {
        tracing::debug!(path, "an object is put");
        self.serve(self.objects.put(path, content)).await
    }

    async fn get(&self, path: &str, range: Option<Range<u64>>) -> Result<Bytes, Error> {
        self.serve(self.objects.get(path, range)).await
    }

    async fn list(&self, folder: &str, after: &str) -> Result<Vec<Object>, Error> {
        self.serve(self.objects.list(folder, after)).await
    }

    async fn folders(&self) -> Result<Vec<String>, Error> {
        self.serve(self.objects.folders()).await
    }

    async fn delete(&self, paths: Vec<String>) -> Result<(), Error> {
        paths.iter().for_each(|path| tracing::debug!(path, "an object is deleted"));
        self.serve(self.objects.delete(paths)).await
    }
}
