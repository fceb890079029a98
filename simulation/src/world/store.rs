//! The store of the archive, which all machines share. It can fail, be slow, and lose responses and objects.

use std::{
    ops::{Range, RangeInclusive},
    time::Duration,
};

use async_trait::async_trait;
use bytes::Bytes;
use parking_lot::Mutex;
use watertable_objects::{self as objects, Error, Object, Objects, Store};

use crate::{entropy::Random, plan::StoreFault};

/// The longest that a request or a response takes while nothing is wrong, ms.
const LATENCY_MS: u64 = 10;

/// A store with faults.
pub struct FaultyStore {
    objects: Store,
    state: Mutex<(Random, Vec<StoreFault>)>,
    /// Losses that happen before the next request, each with its percentage.
    losses: Mutex<Vec<(u64, Random)>>,
    /// The numbers of the keys that nodes are started with. The last is the current one.
    keys: Mutex<RangeInclusive<u64>>,
}

impl FaultyStore {
    /// An empty store.
    pub fn new(seed: u64) -> Self {
        Self {
            objects: objects::in_memory(),
            state: Mutex::new((Random::new(seed, "store"), Vec::new())),
            losses: Mutex::default(),
            keys: Mutex::new(0..=0),
        }
    }

    /// Loses some chunks and pages.
    pub fn lose(&self, percent: u64, seed: u64) {
        self.losses.lock().push((percent, Random::new(seed, "loss")));
    }

    /// Makes a new key the current one.
    pub fn change_key(&self, keeps_former: bool) {
        let mut keys = self.keys.lock();
        let next = keys.end() + 1;
        *keys = if keeps_former { *keys.start() } else { next }..=next;
    }

    /// The numbers of the keys that nodes are started with. The last is the current one.
    pub fn keys(&self) -> RangeInclusive<u64> {
        self.keys.lock().clone()
    }

    async fn suffer_losses(&self) -> Result<(), Error> {
        let losses = std::mem::take(&mut *self.losses.lock());
        for (percent, mut random) in losses {
            for folder in self.objects.folders().await? {
                let paths = self.objects.list_all(&folder).await?.into_iter().map(|object| object.path);
                let held = paths.filter(|path| path.contains("/log/") || path.contains("/base/"));
                let lost: Vec<String> = held.filter(|_| random.percent(percent)).collect();
                tracing::debug!(?lost, "objects are lost");
                self.objects.delete(lost).await?;
            }
        }
        Ok(())
    }

    /// Begins a fault.
    pub fn begin(&self, fault: StoreFault) {
        self.state.lock().1.push(fault);
    }

    /// Ends a fault.
    pub fn end(&self, fault: StoreFault) {
        self.state.lock().1.retain(|active| *active != fault);
    }

    /// The way of a request, or of a response.
    async fn travel(&self) -> Result<(), Error> {
        let (delay_ms, is_lost) = {
            let (random, faults) = &mut *self.state.lock();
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
        self.suffer_losses().await?;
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
