//! How a node reaches the archive, and what it knows of its condition.
//!
//! A single node without a shared store keeps the archive in its data directory, and is then its *home*. Nodes that join it
//! send their requests there. Once the home has a shared store, it moves all objects to that.

pub(super) mod partitions;
mod probe;
pub(super) mod remote;

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt::Display,
    sync::Arc,
    time::Duration,
};

use parking_lot::{Mutex, MutexGuard};
use tokio::{sync::watch, time::Instant};
use watertable_archive::{KeyReader, Keys, wrapped};
use watertable_core::{
    archive::marker_path,
    catalog::{
        Command, Outcome,
        archive::{ArchiveCommand, ManifestKind},
    },
    health::{ArchiveReport, unrestorable},
    model::{
        id::{HistoryId, NodeId},
        limits::RETENTION_MS,
    },
};
use watertable_objects::{self as objects, Bucket, Layered, Store};
use watertable_runtime::Environment;

use self::{probe::Probe, remote::Remote};
use super::{Error, Node, shards::offload::ChunkCache};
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
    pub buckets: BTreeMap<String, Bucket>,
    /// How often changes are archived.
    pub interval: Duration,
    /// The age at which small chunks are merged, and how often that is done.
    pub merge_after: Duration,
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
            merge_after: Duration::from_secs(3600),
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
    /// The keys of the shared store.
    pub keys: Option<KeyReader>,
    /// Held while this node looks for other clusters' records.
    pub discovering: tokio::sync::Mutex<()>,
    condition: Mutex<Condition>,
    pub(super) chunks: ChunkCache,
}

/// A look for other clusters' records, after which the catalog has all that can be read.
#[derive(Clone, Debug)]
pub(crate) struct Discovery {
    /// The folder that was this cluster's then.
    pub folder: String,
    /// The manifests that cannot be read, by their folders, and why.
    pub unreadable: BTreeMap<(String, ManifestKind), String>,
}

#[derive(Default)]
struct Condition {
    failure: Option<(String, Instant)>,
    bucket_failure: Option<(String, Instant)>,
    discovery: Option<Discovery>,
    /// Why the last look for other clusters' records was not completed.
    undiscovered: Option<String>,
    backlog_bytes: u64,
    /// The histories that jobs have failed on, with the objects that were to blame. The empty path stands for all.
    suspects: BTreeMap<HistoryId, BTreeSet<String>>,
    is_audited: bool,
    probe: Option<Probe>,
}

/// The text of a failure, while it is recent.
fn recent(failure: &Option<(String, Instant)>) -> Option<String> {
    failure.as_ref().filter(|(_, at)| at.elapsed() < FAILURE_SHOWN).map(|(text, _)| text.clone())
}

impl ArchiveAccess {
    pub(super) fn new(settings: ArchiveSettings, environment: &Environment) -> Self {
        let own_keys =
            Keys { current: environment.encryption.as_ref().map(|it| it.archive_key()), former: Vec::new() };
        Self {
            shared: settings.shared.clone().map(|(store, keys)| wrapped(store, keys, environment)),
            local: wrapped(settings.local.clone(), own_keys, environment),
            keys: settings.shared.as_ref().map(|(store, keys)| KeyReader::new(store.clone(), keys)),
            settings,
            marker: watch::Sender::new((String::new(), Ok(()))),
            discovering: Default::default(),
            condition: Default::default(),
            chunks: Default::default(),
        }
    }

    fn condition(&self) -> MutexGuard<'_, Condition> {
        self.condition.lock()
    }

    /// Notes a failure for the status, and logs the first of a series.
    pub(crate) fn note_failure(&self, error: &dyn Display) {
        if recent(&self.condition().failure.replace((error.to_string(), Instant::now()))).is_none() {
            tracing::warn!(%error, "the archive has failed; retrying");
        }
    }

    pub(crate) fn note_bucket_failure(&self, bucket: &str, error: &objects::Error) {
        self.condition().bucket_failure = Some((format!("bucket {bucket}: {error}"), Instant::now()));
    }

    /// The last look for other clusters' records that was completed.
    pub(crate) fn discovery(&self) -> Option<Discovery> {
        self.condition().discovery.clone()
    }

    pub(crate) fn set_discovery(&self, discovered: &Result<Discovery, Error>) {
        let mut condition = self.condition();
        condition.undiscovered = discovered.as_ref().err().map(ToString::to_string);
        condition.discovery = discovered.clone().ok().or(condition.discovery.take());
    }

    /// Has a history audited soon, after a job has failed on it.
    pub(crate) fn suspect(&self, history: HistoryId, error: &objects::Error) {
        use objects::Error::{Damaged, Denied, Key, Missing, NoBucket, Refused, Unavailable};
        let prefix = match error {
            Missing(path) | Damaged(path, _) | Key(path, _) => path,
            Denied(_) | Refused(_) => "",
            NoBucket(_) | Unavailable(_) => return,
        };
        self.condition().suspects.entry(history).or_default().insert(prefix.to_owned());
    }

    pub(crate) fn take_suspects(&self) -> BTreeMap<HistoryId, BTreeSet<String>> {
        std::mem::take(&mut self.condition().suspects)
    }

    pub(crate) fn set_audited(&self, is_audited: bool) {
        self.condition().is_audited = is_audited;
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

    /// Errors: the store does not have a folder, or does not say.
    pub(crate) async fn read_marker(&self, folder: &str) -> Result<(), objects::Error> {
        self.archive_store()?.get(&marker_path(folder), None).await.map(drop)
    }

    /// Executes a command about the archive.
    pub(crate) async fn archive_command(&self, command: ArchiveCommand) -> Result<Outcome, Error> {
        self.command(Command::Archive { command, now_ms: self.now_ms() }).await
    }

    /// Begins a new folder in place of `replaces`. `keeps_streams`: the store has that one.
    pub(crate) async fn reopen_archive(
        &self,
        replaces: String,
        home: Option<NodeId>,
        why: &str,
        keeps_streams: bool,
    ) -> Result<(), Error> {
        let command = ArchiveCommand::Reopen { replaces, home, why: why.to_owned(), keeps_streams };
        self.archive_command(command).await.map(drop)
    }

    /// Whether the catalog has the records of other clusters that the store had.
    pub(crate) fn has_discovered(&self) -> bool {
        self.archive().discovery().is_some_and(|it| it.folder == self.catalog().archive.folder)
    }

    /// Why the archive fails on some node, as far as this one has heard.
    pub(crate) fn archive_failure(&self) -> Option<String> {
        let of_others = || {
            let reports = self.shared.conditions.lock();
            reports.iter().find_map(|(node, report)| Some((*node, report.archive.failure.clone()?)))
        };
        let (node, failure) = self.archive_report().failure.map(|it| (self.id(), it)).or_else(of_others)?;
        Some(format!("the archive, which fails on node {node}: {failure}"))
    }

    /// Whether all nodes are alive, and encrypt a shared store with the same key.
    pub(crate) async fn have_all_one_key(&self) -> bool {
        let key = self.archive().keys.as_ref().map(|keys| keys.current).filter(|key| *key != 0);
        let reports = self.fresh_reports().await;
        let agreeing = reports.iter().filter(|(_, report)| key.is_some() && report.archive.key == key);
        agreeing.count() == self.catalog().nodes.len()
    }

    /// Whether all nodes are alive, and have a shared store.
    pub(crate) async fn have_all_shared_stores(&self) -> bool {
        let reports = self.fresh_reports().await;
        reports.iter().filter(|(_, report)| report.archive.is_shared).count() == self.catalog().nodes.len()
    }

    pub(super) fn archive_report(&self) -> ArchiveReport {
        let (access, own) = (self.archive(), self.catalog().archive.folder.clone());
        let (condition, (folder, marker)) = (access.condition(), &*access.marker.borrow());
        let marker = marker.as_ref().err().filter(|_| *folder == own);
        let unreadable = condition.discovery.as_ref().and_then(|it| it.unreadable.values().next().cloned());
        ArchiveReport {
            is_shared: access.shared.is_some(),
            failure: marker.map(ToString::to_string).or_else(|| recent(&condition.failure)),
            is_another: matches!(marker, Some(objects::Error::Missing(_))),
            unreadable: condition.undiscovered.clone().or(unreadable),
            bucket_failure: recent(&condition.bucket_failure),
            key: access.keys.as_ref().map(|keys| keys.current),
            former_keys: access.keys.iter().flat_map(|keys| keys.former.clone()).collect(),
            is_audited: condition.is_audited,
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
        let help =
            "Windows and backups of this cluster that cannot be restored whole, from the catalog's leader.";
        let count = if self.leads_catalog() { unrestorable(&catalog.archive, now_ms) } else { 0 };
        gauge(out, "archive_unrestorable", help, &unlabelled(count));
        let help = "Log that this node keeps only because it is not archived yet.";
        gauge(out, "archive_backlog_bytes", help, &unlabelled(self.archive().condition().backlog_bytes));
    }
}
