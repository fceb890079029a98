//! How a node reaches the archive, and what it knows of its condition.
//!
//! A single node without a shared store keeps the archive in its data directory, and is then its *home*. Nodes that join it
//! send their requests there. Once the home has a shared store, it moves all objects to that.

pub(super) mod partitions;
pub(super) mod remote;

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::Duration,
};

use tokio::{sync::watch, time::Instant};
use watertable_archive::{Keys, wrapped};
use watertable_core::{
    catalog::{Command, Outcome, archive::ArchiveCommand},
    health::ArchiveReport,
    model::limits::RETENTION_MS,
};
use watertable_objects::{self as objects, Layered, Store};
use watertable_runtime::Environment;

use self::remote::Remote;
use super::{Error, Node, routing::request::GetCondition, shards::offload::ChunkCache};
use crate::telemetry::{duration_gauge, gauge, unlabelled};

/// How long a failure of the store is reported. What has failed is repeated sooner.
const FAILURE_SHOWN: Duration = Duration::from_secs(10);

/// The settings of a node's archive.
#[derive(Clone, Debug)]
pub struct ArchiveSettings {
    /// The store that all nodes share, and its keys.
    pub shared: Option<(Store, Keys)>,
    /// The store in the data directory.
    pub local: Store,
    /// The buckets that exports and imports may name.
    pub buckets: BTreeMap<String, Store>,
    /// How often changes are archived.
    pub interval: Duration,
    /// The most log that is kept only because it is not archived yet, bytes.
    pub backlog_bytes: u64,
    /// How long the records of a stream stay on the disks. A longer retention is served from the archive.
    pub local_retention: Duration,
}

impl Default for ArchiveSettings {
    fn default() -> Self {
        Self {
            shared: None,
            local: objects::in_memory(),
            buckets: BTreeMap::new(),
            interval: Duration::from_secs(30),
            backlog_bytes: 8 << 30,
            local_retention: Duration::from_millis(RETENTION_MS),
        }
    }
}

/// The archive of a running node.
pub(crate) struct ArchiveAccess {
    pub settings: ArchiveSettings,
    shared: Option<Store>,
    local: Store,
    /// The folder whose marker was last looked for, and what came of it.
    pub marker: watch::Sender<(String, Result<(), objects::Error>)>,
    /// The folder that was this cluster's when this node last looked for others.
    pub discovered: tokio::sync::Mutex<Option<String>>,
    condition: Mutex<Condition>,
    pub(super) chunks: ChunkCache,
}

#[derive(Default)]
struct Condition {
    failure: Option<(String, Instant)>,
    /// Why the records of another cluster cannot be read.
    unreadable: Option<String>,
    backlog_bytes: u64,
}

impl ArchiveAccess {
    pub(super) fn new(settings: ArchiveSettings, environment: &Environment) -> Self {
        let own_keys =
            Keys { current: environment.encryption.as_ref().map(|it| it.archive_key()), former: Vec::new() };
        Self {
            shared: settings.shared.clone().map(|(store, keys)| wrapped(store, keys, environment)),
            local: wrapped(settings.local.clone(), own_keys, environment),
            settings,
            marker: watch::Sender::new((String::new(), Ok(()))),
            discovered: Default::default(),
            condition: Default::default(),
            chunks: Default::default(),
        }
    }

    fn condition(&self) -> MutexGuard<'_, Condition> {
        self.condition.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Notes a failure, for the status.
    pub(crate) fn note_failure(&self, error: &objects::Error) {
        tracing::debug!(%error, "the archive has failed; retrying");
        self.condition().failure = Some((error.to_string(), Instant::now()));
    }

    pub(crate) fn set_unreadable(&self, why: Option<String>) {
        self.condition().unreadable = why;
    }

    pub(crate) fn set_backlog(&self, bytes: u64) {
        self.condition().backlog_bytes = bytes;
    }

    /// Both stores of a home that has got a shared one.
    pub(crate) fn layered(&self) -> Option<Layered> {
        Some(Layered { old: self.local.clone(), new: self.shared.clone()? })
    }
}

impl Node {
    pub(crate) fn archive(&self) -> &ArchiveAccess {
        &self.shared.archive
    }

    /// The store of the archive. Errors: this node has none.
    pub(crate) fn archive_store(&self) -> Result<Store, objects::Error> {
        let (catalog, access) = (self.catalog(), self.archive());
        match (catalog.archive.home, &access.shared) {
            (Some(home), _) if home != self.id() => Ok(Arc::new(Remote { node: self.clone(), home })),
            (Some(_), _) => Ok(access.layered().map_or_else(|| access.local.clone(), |both| Arc::new(both))),
            (None, Some(shared)) => Ok(shared.clone()),
            (None, None) if catalog.archive.folder.is_empty() && catalog.nodes.len() == 1 => {
                Ok(access.local.clone())
            }
            (None, None) => Err(objects::Error::NoBucket("it was started without --archive".to_owned())),
        }
    }

    /// The store, if it is known to have this cluster's folder.
    pub(crate) fn marked_store(&self) -> Option<Store> {
        let (folder, found) = &*self.archive().marker.borrow();
        self.archive_store()
            .ok()
            .filter(|_| found.is_ok() && !folder.is_empty() && *folder == self.catalog().archive.folder)
    }

    /// Executes a command about the archive.
    pub(crate) async fn archive_command(&self, command: ArchiveCommand) -> Result<Outcome, Error> {
        self.command(Command::Archive { command, now_ms: self.now_ms() }).await
    }

    /// Whether all nodes are alive, and have a shared store.
    pub(crate) async fn have_all_shared_stores(&self) -> bool {
        let reports = self.broadcast(GetCondition).await;
        reports.iter().filter(|(_, report)| report.archive.is_shared).count() == self.catalog().nodes.len()
    }

    pub(super) fn archive_report(&self) -> ArchiveReport {
        let (access, own) = (self.archive(), self.catalog().archive.folder.clone());
        let (condition, (folder, marker)) = (access.condition(), &*access.marker.borrow());
        let marker = marker.as_ref().err().filter(|_| *folder == own);
        let failure = condition.failure.as_ref().filter(|(_, at)| at.elapsed() < FAILURE_SHOWN);
        ArchiveReport {
            is_shared: access.shared.is_some(),
            failure: marker.map(ToString::to_string).or_else(|| failure.map(|(text, _)| text.clone())),
            is_another: matches!(marker, Some(objects::Error::Missing(_))),
            unreadable: condition.unreadable.clone(),
        }
    }

    pub(super) fn render_archive_metrics(&self, out: &mut String) {
        let (catalog, now_ms) = (self.catalog(), self.now_ms());
        let lags =
            catalog.archive.open_histories().filter(|_| self.leads_catalog()).filter_map(|(id, history)| {
                let table =
                    catalog.tables.get(&history.definition.table).filter(|it| it.deleted_ms.is_none())?;
                Some((
                    format!("{{table=\"{}\"}}", table.label(self.is_encrypted())),
                    catalog.archive.lag_ms(id, now_ms),
                ))
            });
        let help = "Age of the newest moment that the archive has of a table, from the catalog's leader.";
        duration_gauge(out, "archive_lag", help, &lags.collect::<Vec<_>>());
        let is_failing = catalog.archive.has_own_records() && self.archive_report().failure.is_some();
        gauge(
            out,
            "archive_failing",
            "1 while this node cannot use the archive.",
            &unlabelled(u64::from(is_failing)),
        );
        let help = "Log that this node keeps only because it is not archived yet.";
        gauge(out, "archive_backlog_bytes", help, &unlabelled(self.archive().condition().backlog_bytes));
    }
}
