//! Runs restores, exports and imports, a few at a time, and reports how far they are.

use std::{collections::BTreeSet, time::Duration};

use futures::{StreamExt, stream::FuturesUnordered};
use tokio::time::sleep;
use watertable_core::catalog::{
    Catalog,
    archive::{ArchiveCommand, Job, RecordId, Task},
};

use super::{export, import, readers, restore, run::Run};
use crate::node::Node;

const REPORT_INTERVAL: Duration = Duration::from_millis(500);

/// Runs jobs for ever.
pub(super) async fn run(node: &Node) {
    let (mut catalog, mut started, mut running) =
        (node.watch_catalog(), BTreeSet::new(), FuturesUnordered::new());
    let mut known = Catalog::default().archive.jobs;
    loop {
        let current = catalog.borrow_and_update().clone();
        if !current.archive.jobs.is_same(&known) {
            for id in current.archive.jobs_due(&started) {
                if started.insert(id) {
                    running.push(Box::pin(supervise(node, id, current.archive.jobs[&id].clone())));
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
    let run = Run::new(node, id, &job);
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
        if let Task::Restore(restore) = &job.task {
            result = Box::pin(readers::restore(run, restore)).await;
        }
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
