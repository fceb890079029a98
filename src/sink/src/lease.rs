//! Progress in a destination that has neither locks nor transactions, but can replace a value if it has not changed.
//!
//! Each table's value names the process that holds it, which writes it again every second. Another takes over once it has seen
//! no change for [`TIMEOUT`], so clocks need not agree.

use std::{cell::Cell, time::Duration};

use serde::{Deserialize, Serialize};
use tokio::{sync::Mutex, time::Instant};

use crate::{Error, definition::Table, destination::Context, progress::Progress};

const TIMEOUT: Duration = Duration::from_secs(8);
/// A process writes nothing without having renewed its leases within this time.
pub(crate) const RENEWAL_MAX: Duration = Duration::from_secs(4);

/// Keeps a value for each table.
pub(crate) trait Store {
    type Revision: Copy + PartialEq;

    async fn load(&self, table: &Table) -> Result<Option<(Self::Revision, Lease)>, Error>;

    /// Errors: [`Error::replaced`] if the value has another revision.
    async fn save(
        &self,
        table: &Table,
        over: Option<Self::Revision>,
        lease: &Lease,
    ) -> Result<Self::Revision, Error>;
}

/// The stored value.
#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct Lease {
    holder: Option<String>,
    pub progress: String,
}

pub(crate) struct Leases<'a, S: Store> {
    pub store: S,
    context: Context<'a>,
    /// Locked while they are saved: each save needs the revision of the one before.
    held: Mutex<Vec<(Option<S::Revision>, Lease)>>,
    /// The revisions that others held at the last look.
    watched: Cell<Vec<S::Revision>>,
    /// When these last changed; once the leases are held, when their last renewal began.
    renewed: Cell<Instant>,
}

impl<'a, S: Store> Leases<'a, S> {
    pub(crate) fn new(store: S, context: Context<'a>) -> Self {
        Self {
            store,
            context,
            held: Mutex::default(),
            watched: Cell::default(),
            renewed: Cell::new(Instant::now()),
        }
    }

    /// A table's progress, also while another process holds it.
    pub(crate) async fn load(&self, table: usize) -> Result<Option<Progress>, Error> {
        let stored = self.store.load(&self.context.tables[table]).await?;
        stored.map(|(_, lease)| Progress::decode(&lease.progress)).transpose()
    }

    /// See `Destination::acquire`.
    pub(crate) async fn acquire(&self) -> Result<Option<Vec<Progress>>, Error> {
        let mut found = Vec::new();
        for table in self.context.tables {
            let (revision, lease) = self.store.load(table).await?.unzip();
            found.push((
                revision,
                lease.unwrap_or(Lease { holder: None, progress: Progress::new(table).encode() }),
            ));
        }
        let is_foreign = |lease: &Lease| lease.holder.as_ref().is_some_and(|it| it != self.context.process);
        let foreign: Vec<_> =
            found.iter().filter(|(_, it)| is_foreign(it)).filter_map(|(it, _)| *it).collect();
        if self.watched.replace(foreign.clone()) != foreign {
            self.renewed.set(Instant::now());
        }
        if !foreign.is_empty() && self.renewed.get().elapsed() < TIMEOUT {
            return Ok(None);
        }
        let progress =
            found.iter().map(|(_, lease)| Progress::decode(&lease.progress)).collect::<Result<_, _>>()?;
        *self.held.lock().await = found;
        self.save(|_, lease| lease.holder = Some(self.context.process.to_owned())).await?;
        Ok(Some(progress))
    }

    /// To be called before each write: a process that was paused may have been replaced.
    pub(crate) async fn ensure_held(&self) -> Result<(), Error> {
        if self.renewed.get().elapsed() < RENEWAL_MAX { Ok(()) } else { self.renew().await }
    }

    pub(crate) async fn renew(&self) -> Result<(), Error> {
        self.save(|_, _| {}).await
    }

    pub(crate) async fn commit(&self, progress: &[Progress]) -> Result<(), Error> {
        self.save(|table, lease| lease.progress = progress[table].encode()).await
    }

    /// Reads the values anew, because a save may have been cut off.
    pub(crate) async fn release(&self) -> Result<(), Error> {
        for table in self.context.tables {
            if let Some((revision, lease)) = self.store.load(table).await?
                && lease.holder.as_deref() == Some(self.context.process)
            {
                self.store.save(table, Some(revision), &Lease { holder: None, ..lease }).await?;
            }
        }
        Ok(())
    }

    async fn save(&self, change: impl Fn(usize, &mut Lease)) -> Result<(), Error> {
        let mut held = self.held.lock().await;
        let began = Instant::now();
        for (table, (revision, lease)) in held.iter_mut().enumerate() {
            change(table, lease);
            *revision = Some(self.store.save(&self.context.tables[table], *revision, lease).await?);
        }
        self.renewed.set(began);
        Ok(())
    }
}
