//! Everything a node uses of the outside world, in one struct. This is the production version; the simulator has its
//! own.

use std::{
    io,
    path::{Path, PathBuf},
    sync::Arc,
    time::{SystemTime, UNIX_EPOCH},
};

use crate::movable::MovableStream;
use futures::{
    StreamExt,
    future::BoxFuture,
    stream::{self, BoxStream},
};
use tokio::net::TcpListener;
use watertable_core::partition::Observer;
use watertable_encryption::Encryption;
use watertable_log::{Files, MemoryFiles, StdFiles, Writing};
use watertable_net::threads::GroupThreads;
use watertable_platform as platform;
use watertable_storage::{self as storage, CatalogStore, Engine, Items, MemoryItems};
use watertable_wire::rpc::{Connector, Io, Remote, TcpConnector};

/// The stores a node keeps besides its log.
pub struct Stores {
    /// The items.
    pub items: Arc<dyn Items>,
    /// The catalog.
    pub catalog: CatalogStore,
    /// Where a damaged item store was put, if one was found.
    pub quarantined: Option<PathBuf>,
}

/// A listening socket.
pub struct Listening {
    /// Where it listens, "host:port".
    pub address: String,
    /// The connections made to it.
    pub connections: BoxStream<'static, io::Result<Io>>,
}

/// Opens the stores below a directory, which may be encrypted.
pub(crate) type OpenStores =
    Arc<dyn Fn(&Path, Option<&Encryption>) -> Result<Stores, storage::Error> + Send + Sync>;
/// Listens at an address.
pub(crate) type Listen = Arc<dyn Fn(String) -> BoxFuture<'static, io::Result<Listening>> + Send + Sync>;
/// Returns a time in milliseconds.
pub type Milliseconds = Arc<dyn Fn() -> u64 + Send + Sync>;
/// A piece of blocking work.
pub type Work = Box<dyn FnOnce() + Send>;

/// The outside world, as a node uses it.
#[derive(Clone)]
pub struct Environment {
    /// The time since 1970. In a running node this is the node's own time (`clock`), not the machine's.
    pub clock: Milliseconds,
    /// Whether the machine keeps its clock synchronised with a time server.
    pub is_clock_synchronised: Arc<dyn Fn() -> bool + Send + Sync>,
    /// A clock that is never set, and also runs while the machine sleeps. It starts at any value.
    pub monotonic: Milliseconds,
    /// Random numbers.
    pub random: Arc<dyn Fn() -> u64 + Send + Sync>,
    /// The disk that holds the log and snapshots in transit.
    pub files: Arc<dyn Files>,
    /// Whether that is the machine's disk, so that other files can be made there, too.
    pub has_disk: bool,
    /// Whether the node runs in a process of a real machine, whose use of CPU and memory can be measured.
    pub is_measured: bool,
    /// Encrypts what is stored. Known once the data directory is.
    pub encryption: Option<Encryption>,
    /// Where and when the log is written.
    pub writing: Writing,
    /// The stores.
    pub stores: OpenStores,
    /// Connects to other nodes.
    pub connector: Arc<dyn Connector>,
    /// Accepts connections from clients and other nodes.
    pub listen: Listen,
    /// Maximum number of accepted connections.
    pub connections_max: usize,
    /// The threads on which the tasks of Raft groups run.
    pub group_threads: GroupThreads,
    /// Runs blocking work: on a worker thread; inline in simulation.
    pub blocking: Arc<dyn Fn(Work) + Send + Sync>,
    /// The same for work that waits for a flush of the item store. A simulation puts it off while that store stalls.
    pub flushing: Arc<dyn Fn(Work) + Send + Sync>,
    /// Sees every entry that a replica of a partition applies. Only the simulator has one.
    pub observer: Option<Observer>,
}

impl Environment {
    /// The real world, with items in `engine` (`None`: the one that suits), of which about `cache_bytes` are cached.
    pub fn production(engine: Option<Engine>, cache_bytes: u64) -> Self {
        platform::keep_files_private(); // they contain secrets
        Self {
            clock: Arc::new(unix_ms),
            is_clock_synchronised: Arc::new(is_clock_synchronised),
            monotonic: Arc::new(platform::monotonic_ms),
            random: Arc::new(random),
            files: Arc::new(StdFiles),
            has_disk: true,
            is_measured: true,
            encryption: None,
            writing: Writing::Threads,
            stores: Arc::new(move |path, encryption| {
                let opened = storage::open(engine, &path.join("items"), cache_bytes, encryption)?;
                let catalog = CatalogStore::open(&path.join("catalog"), encryption)?;
                Ok(Stores { items: opened.items, catalog, quarantined: opened.quarantined })
            }),
            connector: Arc::new(TcpConnector),
            listen: Arc::new(|address| Box::pin(listen(address))),
            connections_max: usize::try_from(platform::raise_files_max() / 2)
                .unwrap_or(usize::MAX)
                .min(CONNECTIONS_MAX),
            group_threads: GroupThreads::default(),
            blocking: Arc::new(spawn_blocking),
            flushing: Arc::new(spawn_blocking),
            observer: None,
        }
    }

    /// The real world without a disk: all data is gone when the process ends.
    pub fn in_memory() -> Self {
        Self {
            files: Arc::new(MemoryFiles::new()),
            has_disk: false,
            stores: Arc::new(|_, _| {
                Ok(Stores {
                    items: MemoryItems::new().items(),
                    catalog: CatalogStore::memory(),
                    quarantined: None,
                })
            }),
            ..Self::production(None, 0)
        }
    }

    /// Runs `work` where it may block, and returns its result. Fails if the work panics.
    pub async fn blocking<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> io::Result<T> {
        run_with(&*self.blocking, work).await
    }

    /// Like [`blocking`](Self::blocking), for work that flushes the item store.
    pub async fn flushing<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> io::Result<T> {
        run_with(&*self.flushing, work).await
    }

    /// Now, ms since 1970.
    pub fn now_ms(&self) -> u64 {
        (self.clock)()
    }
}

async fn run_with<T: Send + 'static>(
    run: &(dyn Fn(Work) + Send + Sync),
    work: impl FnOnce() -> T + Send + 'static,
) -> io::Result<T> {
    let (sender, result) = tokio::sync::oneshot::channel();
    run(Box::new(move || {
        let _ = sender.send(work()); // the caller may be gone
    }));
    result.await.map_err(|_| io::Error::other("the work panicked"))
}

/// Maximum number of accepted connections, however many files may be open: each takes memory, too. Below this,
/// connections may take half of the files; the rest is for the log, the stores and calls to other nodes.
const CONNECTIONS_MAX: usize = 10_000;

#[expect(clippy::disallowed_methods, reason = "here the world comes in")]
fn unix_ms() -> u64 {
    let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    u64::try_from(since.as_millis()).unwrap_or(u64::MAX)
}

/// Whether the kernel's clock is synchronised, and is the one that this process sees.
fn is_clock_synchronised() -> bool {
    platform::synchronised_seconds().is_some_and(|seconds| seconds.abs_diff(unix_ms() / 1000) <= 1)
}

#[expect(clippy::disallowed_methods, reason = "here the world comes in")]
fn random() -> u64 {
    rand::random()
}

#[expect(clippy::disallowed_methods, reason = "here the world comes in")]
fn spawn_blocking(work: Work) {
    tokio::task::spawn_blocking(work);
}

async fn listen(address: String) -> io::Result<Listening> {
    let listener = TcpListener::bind(address).await?;
    let address = listener.local_addr()?.to_string();
    let connections = stream::unfold(listener, |listener| async move {
        let accepted = listener.accept().await.map(|(stream, remote)| {
            // If the connection is closed already, the first read reports it.
            let _ = stream.set_nodelay(true);
            let remote = Remote::new(remote, stream.local_addr().ok());
            Io::from(MovableStream::new(stream), remote)
        });
        Some((accepted, listener))
    });
    Ok(Listening { address, connections: connections.boxed() })
}
