//! Keeps a copy of a table. It needs only DynamoDB's protocol, of the source and of the destination.
//!
//! ```text
//!   source ─ Scan ────────────────────────────────────────────────────► copy        `scan`
//!          └ GetRecords ─► spool, until the scan and the parent are done ─► copy    `shard`, `lineage`
//! ```
//!
//! Invariants:
//! - Each write is in a transaction with its own progress, on the condition that this has not moved (`ledger`). So it counts
//!   once, and any number of processes is safe. The lease only keeps them from doing the same work.
//! - Records are applied after the whole scan, and a shard's after its parent's. So an item ends as its last record says.
//! - What may have been missed ends the follower.

mod compare;
mod ledger;
mod lineage;
mod scan;
mod setup;
mod shard;

use std::{
    cell::{Cell, RefCell},
    collections::BTreeMap,
    num::NonZero,
    time::Duration,
};

use serde::{Deserialize, Serialize};
use tokio::{
    sync::Semaphore,
    time::{Instant, sleep},
};

use self::ledger::Stored;
pub(crate) use self::{
    compare::compare,
    ledger::Ledger,
    setup::{State, open, promote},
};
use crate::sdk::{Fault, Sdk};

/// The pause between two looks at what waits. DynamoDB Streams allows five calls a second for a shard.
const POLL: Duration = Duration::from_millis(250);
const BEAT: Duration = Duration::from_secs(1);
/// A lease that has not been renewed for this long is taken over.
const LEASE: Duration = Duration::from_secs(5);
/// How many pages of the source are in memory at once.
const PAGES_MAX: usize = 16;
/// The most shards in a report, which must fit into an item.
const REPORTED_MAX: usize = 100;

/// Why work ends.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Stop {
    /// Another process has moved the progress.
    #[error("another follower has gone on")]
    Overtaken,
    /// It is tried again.
    #[error("{0}")]
    Passing(String),
    #[error("the copy has been promoted")]
    Promoted,
    #[error("{0}")]
    Fatal(String),
}

impl From<Fault> for Stop {
    fn from(fault: Fault) -> Self {
        if let Fault::Refused { .. } = fault {
            Self::Fatal(fault.to_string())
        } else {
            Self::Passing(fault.to_string())
        }
    }
}

/// The two services of the source.
pub(crate) struct Source {
    pub tables: Sdk,
    pub streams: Sdk,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "SCREAMING_SNAKE_CASE")]
pub(crate) enum Phase {
    #[default]
    Copying,
    /// The changes that were made during the scan are being applied.
    CatchingUp,
    Following,
}

/// How far a follower is.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(crate) struct Report {
    /// When it was made, by the destination's clock.
    pub at_ms: u64,
    pub phase: Phase,
    pub items: u64,
    pub items_expected: u64,
    pub records: u64,
    /// That of the shard which is furthest behind.
    pub lag_ms: u64,
    /// Those with the most lag.
    pub shard_lag_ms: BTreeMap<String, u64>,
    /// What is being retried, by shard or segment.
    pub errors: BTreeMap<String, String>,
}

/// What this process knows of a shard.
#[derive(Clone, Debug, Default)]
struct View {
    progress: shard::Progress,
    /// By the last listing.
    is_closed: bool,
    /// Empty pages since the last record of any shard.
    empty_pages: u32,
    /// Whether it has come to the end of the scan.
    is_level: bool,
}

pub(crate) struct Follower<'a> {
    source: &'a Source,
    ledger: &'a Ledger,
    state: State,
    /// Most items a second of the scan, and when the next may be read.
    rate: Option<NonZero<u32>>,
    scan_at: Cell<Instant>,
    pages: Semaphore,
    /// When this process saw the scan complete, by the source's clock.
    copied_ms: Cell<Option<u64>>,
    items: RefCell<BTreeMap<u32, u64>>,
    records: Cell<u64>,
    shards: RefCell<BTreeMap<String, View>>,
    /// Iterators from before the scan. They spare the reading of older records.
    iterators: RefCell<BTreeMap<String, String>>,
    errors: RefCell<BTreeMap<String, String>>,
}

impl<'a> Follower<'a> {
    pub(crate) fn new(
        source: &'a Source,
        ledger: &'a Ledger,
        state: State,
        rate: Option<NonZero<u32>>,
    ) -> Self {
        let (copied_ms, items, records, shards, errors) = Default::default();
        let (iterators, pages, scan_at) =
            (state.iterators.clone().into(), Semaphore::new(PAGES_MAX), Instant::now().into());
        Self {
            source,
            ledger,
            state,
            rate,
            scan_at,
            pages,
            copied_ms,
            items,
            records,
            shards,
            iterators,
            errors,
        }
    }

    /// Repeats work until it succeeds, or cannot.
    async fn insist<T>(&self, name: &str, work: impl AsyncFn() -> Result<T, Stop>) -> Result<T, Stop> {
        loop {
            match work().await {
                Err(Stop::Passing(why)) => drop(self.errors.borrow_mut().insert(name.to_owned(), why)),
                Err(Stop::Overtaken) => {}
                result => return result.inspect(|_| self.succeed(name)),
            }
            sleep(POLL).await;
        }
    }

    fn succeed(&self, name: &str) {
        self.errors.borrow_mut().remove(name);
    }

    /// Copies and follows. Returns once the stream is off and read to its end; with `until_idle`, also when it has no more.
    pub(crate) async fn work(&self, until_idle: bool) -> Result<(), Stop> {
        tokio::try_join!(self.copy(), self.follow_shards(until_idle)).map(drop)
    }

    /// Works while it has the lease, and stands by otherwise. `tell` gets a report every second; `None`: it stands by.
    pub(crate) async fn run(&self, tell: impl Fn(Option<&Report>)) -> Stop {
        loop {
            let turn = async {
                let lease = self.insist("lease", async || self.take_lease(&tell).await).await?;
                tokio::select! {
                    ended = self.work(false) => ended.and(Err(self.gap("its stream is off"))),
                    lost = self.keep_lease(lease, &tell) => lost,
                }
            };
            match turn.await {
                Ok(()) | Err(Stop::Overtaken) => {}
                Err(stop) => return stop,
            }
        }
    }

    fn gap(&self, why: &str) -> Stop {
        let (State { table, .. }, copy) = (&self.state, &self.ledger.copy);
        Stop::Fatal(format!(
            "changes of {table} can no longer be followed: {why}. `watertable follow promote {copy} --now` keeps the copy as \
             it is; for a new one, delete the table {copy} first"
        ))
    }

    async fn take_lease(&self, tell: impl Fn(Option<&Report>)) -> Result<Stored<Report>, Stop> {
        let (mut seen, mut since) = (0, Instant::now());
        loop {
            let mut lease = self.ledger.get::<Report>("lease", "lease").await?;
            if lease.version != seen {
                (seen, since) = (lease.version, Instant::now());
            }
            if lease.version == 0 || since.elapsed() > LEASE {
                let report = Report { at_ms: self.ledger.sdk.now_ms(), ..lease.value.clone() };
                return self.ledger.commit(&mut lease, report, &[]).await.map(|()| lease);
            }
            tell(None);
            sleep(BEAT).await;
        }
    }

    async fn keep_lease(
        &self,
        mut lease: Stored<Report>,
        tell: impl Fn(Option<&Report>),
    ) -> Result<(), Stop> {
        loop {
            sleep(BEAT).await;
            let report = self.report();
            tell(Some(&report));
            match self.ledger.commit(&mut lease, report, &[]).await {
                Ok(()) => self.succeed("lease"),
                Err(Stop::Passing(why)) => drop(self.errors.borrow_mut().insert("lease".to_owned(), why)),
                Err(stop) => return Err(stop),
            }
        }
    }

    pub(crate) fn report(&self) -> Report {
        let (shards, now_ms) = (self.shards.borrow(), self.source.streams.now_ms());
        let open = || shards.iter().filter(|(_, view)| !view.progress.is_done());
        let mut lags: Vec<_> =
            open().map(|(id, view)| (id.clone(), now_ms.saturating_sub(view.progress.applied_ms))).collect();
        lags.sort_by_key(|(_, lag_ms)| std::cmp::Reverse(*lag_ms));
        let phase = match self.copied_ms.get() {
            None => Phase::Copying,
            Some(_) if !shards.is_empty() && open().all(|(_, view)| view.is_level) => Phase::Following,
            Some(_) => Phase::CatchingUp,
        };
        Report {
            at_ms: self.ledger.sdk.now_ms(),
            phase,
            items: self.items.borrow().values().sum(),
            items_expected: self.state.items,
            records: self.records.get(),
            lag_ms: lags.first().map_or(0, |(_, lag_ms)| *lag_ms),
            shard_lag_ms: lags.into_iter().take(REPORTED_MAX).collect(),
            errors: self.errors.borrow().clone().into_iter().take(REPORTED_MAX).collect(),
        }
    }
}
