//! Runs restores, exports and imports, a few at a time, and reports how far they are.

use std::{
    collections::BTreeSet,
    sync::{Mutex, PoisonError},
    time::Duration,
};

use futures::{StreamExt, stream::FuturesUnordered};
use tokio::time::sleep;
use watertable_archive::{Items, Snapshot};
use watertable_core::catalog::{
    Catalog,
    archive::{ArchiveCommand, Failure, Job, JobProgress, RecordId, Task},
};
use watertable_objects::{self as objects, Store};
use xxhash_rust::xxh3::xxh3_64;

use super::{RETRY_DELAY, export, import, restore};
use crate::node::{Error, Node};

const RUNNING_MAX: usize = 2;
const REPORT_INTERVAL: Duration = Duration::from_millis(500);
/// How often an object is asked for before it counts as missing or damaged: a store that has just started may not find it.
const ATTEMPTS_MAX: u32 = 6;

/// What a running job uses.
pub(super) struct Run<'a> {
    pub node: &'a Node,
    pub id: RecordId,
    progress: Mutex<JobProgress>,
}

impl Run<'_> {
    pub(super) fn progress(&self) -> JobProgress {
        *self.progress.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn advance(&self, change: impl FnOnce(&mut JobProgress)) {
        change(&mut self.progress.lock().unwrap_or_else(PoisonError::into_inner));
    }

    /// A number that is the same in every attempt of this job, and that clients cannot guess.
    pub(super) fn seed(&self) -> u64 {
        xxh3_64(&[&self.node.catalog().secret[..], self.id.to_string().as_bytes()].concat())
    }

    /// The archive. Errors: this node has none.
    pub(super) fn store(&self) -> Result<Store, Failure> {
        self.node
            .archive_store()
            .map_err(|error| Failure::internal(format!("node {}: {error}", self.node.id())))
    }

    /// A bucket that the operator has named.
    pub(super) fn bucket(&self, name: &str) -> Result<Store, Failure> {
        let message = || {
            format!("The specified bucket does not exist: node {} has no --bucket {name}=...", self.node.id())
        };
        self.node
            .archive()
            .settings
            .buckets
            .get(name)
            .cloned()
            .ok_or_else(|| Failure::new("S3NoSuchBucket", message()))
    }

    /// Looks at the result of a request to a store. `None`: repeat it; this has waited. A store that is down is waited for.
    /// `failures`: counts those that waiting does not cure.
    async fn check<T>(
        &self,
        failures: &mut u32,
        result: Result<T, objects::Error>,
    ) -> Result<Option<T>, Failure> {
        let error = match result {
            Ok(value) => return Ok(Some(value)),
            Err(error) => error,
        };
        *failures += u32::from(!matches!(error, objects::Error::Unavailable(_)));
        match error {
            objects::Error::NoBucket(_) if *failures >= 2 => {
                return Err(Failure::new("S3NoSuchBucket", error.to_string()));
            }
            objects::Error::Denied(_) if *failures >= 2 => {
                return Err(Failure::new("S3AccessDenied", error.to_string()));
            }
            _ if *failures >= ATTEMPTS_MAX => return Err(Failure::internal(error.to_string())),
            objects::Error::Unavailable(_) => self.node.archive().note_failure(&error),
            _ => {}
        }
        sleep(RETRY_DELAY).await;
        Ok(None)
    }

    /// Repeats a request to a store until it succeeds, or is hopeless.
    pub(super) async fn patiently<T, F>(&self, request: impl Fn() -> F) -> Result<T, Failure>
    where
        F: Future<Output = Result<T, objects::Error>>,
    {
        let mut failures = 0;
        loop {
            if let Some(value) = self.check(&mut failures, request().await).await? {
                return Ok(value);
            }
        }
    }

    /// [`Snapshot::next`], as patiently.
    pub(super) async fn next_items(&self, snapshot: &mut Snapshot<'_>) -> Result<Option<Items>, Failure> {
        let mut failures = 0;
        loop {
            if let Some(items) = self.check(&mut failures, snapshot.next().await).await? {
                return Ok(items);
            }
        }
    }

    /// Repeats a step in the cluster until it succeeds.
    pub(super) async fn persistently<T, F: Future<Output = Result<T, Error>>>(
        &self,
        step: impl Fn() -> F,
    ) -> T {
        loop {
            match step().await {
                Ok(value) => return value,
                Err(error) => tracing::debug!(job = %self.id, %error, "a job waits"),
            }
            sleep(RETRY_DELAY / 5).await;
        }
    }

    /// Tells the catalog how far the job is.
    pub(super) async fn report(&self) {
        self.persistently(|| {
            self.node.archive_command(ArchiveCommand::UpdateJob { id: self.id, progress: self.progress() })
        })
        .await;
    }
}

/// Runs jobs for ever.
pub(super) async fn run(node: &Node) {
    let (mut catalog, mut started, mut running) =
        (node.watch_catalog(), BTreeSet::new(), FuturesUnordered::new());
    let mut known = Catalog::default().archive.jobs;
    loop {
        let current = catalog.borrow_and_update().clone();
        if !current.archive.jobs.is_same(&known) {
            let is_ready = |job: &Job| job.task.cut().is_none_or(|cut| cut.recipe.is_some());
            for (id, job) in current.archive.running_jobs().filter(|(_, job)| is_ready(job)) {
                if running.len() < RUNNING_MAX && started.insert(id) {
                    running.push(Box::pin(supervise(node, id, job.clone())));
                }
            }
            known = current.archive.jobs.clone();
        }
        tokio::select! {
            changed = catalog.changed() => if changed.is_err() { return },
            Some(id) = running.next() => {
                started.remove(&id);
                known = Default::default();
            }
        }
    }
}

/// Runs a job until the catalog says that it has ended: it may be cancelled.
async fn supervise(node: &Node, id: RecordId, job: Job) -> RecordId {
    let run = Run { node, id, progress: Mutex::new(job.progress) };
    let reporting = async {
        loop {
            sleep(REPORT_INTERVAL).await;
            if node.catalog().archive.jobs.get(&id).is_some_and(|job| job.progress != run.progress()) {
                run.report().await;
            }
        }
    };
    let mut catalog = node.watch_catalog();
    let ended = async {
        drop(catalog.wait_for(|it| it.archive.jobs.get(&id).is_none_or(|job| job.end.is_some())).await)
    };
    tokio::select! {
        biased;
        () = ended => {}
        () = execute(&run, &job) => {}
        () = reporting => {}
    }
    id
}

async fn execute(run: &Run<'_>, job: &Job) {
    let (node, id) = (run.node, run.id);
    let mut result = match &job.task {
        task if task.target().is_some_and(|target| target.is_filled) => Ok(()),
        Task::Restore(restore) => Box::pin(restore::run(run, restore)).await,
        Task::Export(export) => Box::pin(export::run(run, export, &job.echo)).await,
        Task::Import(import) => Box::pin(import::run(run, import)).await,
    };
    run.report().await;
    if let Some(target) = job.task.target().filter(|_| result.is_ok()) {
        run.persistently(|| node.archive_command(ArchiveCommand::Filled(id))).await;
        let marked = async || {
            node.catch_up().await?;
            node.mark_table(target.definition.table, true).await
        };
        run.persistently(marked).await;
        if run.progress().errors > 0 {
            result = Err(import::bad_items());
        }
    }
    if let Err(failure) = &result {
        tracing::warn!(job = %id, code = failure.code, "a restore, export or import has failed");
    }
    run.persistently(|| node.archive_command(ArchiveCommand::EndJob { id, failure: result.clone().err() }))
        .await;
}
