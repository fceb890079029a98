//! Restores the triggers and consumers of a table, with the changes that were still due for them. `core::undelivered` decides
//! which changes those are; this reads the chunks for it, and logs the changes in the new table's stream.

use std::{collections::BTreeMap, sync::Arc};

use bytes::Bytes;
use futures::future::join_all;
use tokio::time::sleep;
use watertable_archive::{chunks_of, read_chunk, read_service};
use watertable_core::{
    archive::{ChunkName, Place},
    catalog::{
        Catalog, StreamStatus,
        archive::{
            ArchiveCommand, Failure, Readers, Recipe, Restore, RestoredReaders, Service, ServiceRestore, Span,
        },
        default_backlog_ms,
    },
    delivery::Destination,
    model::{
        Corrupt, TableName,
        id::{GroupId, TableId},
        limits::{ENTRY_BYTES_MAX, ENTRY_CHANGES_MAX},
    },
    partition::{DueChange, DueChanges},
    undelivered::{ArchivedLog, Scope, Search, archived_logs},
};
use watertable_objects as objects;

use super::{RETRY_DELAY, run::Run};
use crate::node::{Error, LogDue, Node};

const OLD_ARCHIVE: &str = "triggers and consumers are not restored: the archive was written by a version before 0.5, which did not keep them";

/// The triggers, consumers and access keys in a folder; `None`: it was written before format 17.
pub(crate) async fn service_in(node: &Node, folder: &str) -> Result<Option<Service>, objects::Error> {
    let catalog = node.catalog();
    if folder == catalog.archive.folder {
        return Ok(Some(catalog.service()));
    }
    read_service(&node.archive_store()?, folder).await
}

/// The same for the triggers and consumers of one table.
pub(crate) async fn readers_in(
    node: &Node,
    folder: &str,
    table: TableId,
) -> Result<Option<Readers>, objects::Error> {
    let catalog = node.catalog();
    if folder == catalog.archive.folder {
        return Ok(Some(catalog.archived_readers(table)));
    }
    let service = service_in(node, folder).await?;
    Ok(service.map(|mut service| service.readers.remove(&table).unwrap_or_default()))
}

/// The last step of a restore: restores the readers if that was requested, and names those that are not restored.
pub(super) async fn restore(run: &Run<'_>, restore: &Restore) -> Result<(), Failure> {
    let Some(service) = restore.service.as_ref().filter(|service| !service.is_complete) else {
        return Ok(());
    };
    let Some((recipe, time_ms)) = restore.cut.recipe.as_ref().zip(restore.cut.time_ms) else { return Ok(()) };
    let only_note = |note: String| RestoredReaders { notes: vec![note], ..RestoredReaders::default() };
    let archived = run.in_archive(|| readers_in(run.node, &recipe.folder, service.source)).await;
    let of_deleted = archived.iter().flatten().flat_map(|archived| archived.notes_on_deleted(time_ms));
    let of_secrets =
        archived.iter().flatten().filter(|_| service.with_triggers).flat_map(Readers::notes_on_secrets);
    let more_notes: Vec<String> = of_deleted.chain(of_secrets).collect();
    let mut readers = match archived {
        Err(failure) if service.with_triggers => return Err(failure),
        Err(failure) => only_note(format!(
            "any triggers and consumers are not restored, and cannot be listed: {}",
            failure.message
        )),
        Ok(None) => only_note(OLD_ARCHIVE.to_owned()),
        Ok(Some(archived)) if archived.is_empty() => RestoredReaders::default(),
        Ok(Some(archived)) if !service.with_triggers => archived.left_behind("that needs --with-triggers"),
        Ok(Some(archived)) => match scope(run, restore, service, time_ms) {
            None => archived.left_behind("the table had no stream at that moment"),
            Some(scope) => {
                let archived = with_failure_tables(archived, &service.failure_table_suffix)?;
                Replay { run, store: run.store()?, recipe, scope }.run(archived).await?
            }
        },
    };
    readers.notes.extend(more_notes);
    // A restore of a point in time brings the failure tables along, but a backup has only its own table.
    if restore.backup.is_some() {
        readers.notes.extend(notes_on_failure_tables(&run.node.catalog(), &readers));
    }
    let command = ArchiveCommand::RestoreReaders { id: run.id, readers: Box::new(readers) };
    run.persistently(|| run.node.archive_command(command.clone())).await;
    Ok(())
}

/// Names the triggers whose failure tables do not exist.
fn notes_on_failure_tables(catalog: &Catalog, readers: &RestoredReaders) -> Vec<String> {
    let mut notes = Vec::new();
    for (trigger, _) in &readers.triggers {
        if let Some(Destination::Table(table)) = &trigger.settings.on_failure
            && catalog.table(table).is_none()
        {
            notes.push(format!(
                "the failure table {table} does not exist: restore or create it before you resume trigger {}",
                trigger.name_or_id()
            ));
        }
    }
    notes
}

/// `None`: the table had no stream at the moment.
fn scope(run: &Run<'_>, restore: &Restore, service: &ServiceRestore, time_ms: u64) -> Option<Scope> {
    let definition = &restore.target.definition;
    let (_, stream_ms) = definition.stream?;
    let archived = run.node.catalog().archive.restorable(restore.cut.history);
    let latest_ms = archived.map_or(u64::MAX, |times| *times.end()).min(run.id.ms);
    // The tables of one restore share a moment, and each was archived last at its own time.
    let slack_ms = 2 * run.node.archive().settings.interval.as_millis() as u64;
    Some(Scope {
        source: service.source,
        target: definition.table,
        stream_ms,
        time_ms,
        retention_ms: default_backlog_ms(definition.retention_ms),
        is_latest: latest_ms <= time_ms + slack_ms,
    })
}

fn with_failure_tables(mut readers: Readers, suffix: &str) -> Result<Readers, Failure> {
    let renamed = |table: &TableName| TableName::parse(&format!("{table}{suffix}"));
    readers.rename_failure_tables(renamed).map_err(|error| Failure::internal(error.to_string()))?;
    Ok(readers)
}

/// Why an attempt to log the due changes has ended early.
enum Stop {
    /// An entry may or may not have been logged. Only a new attempt is sure to have each change once.
    Unknown,
    Failed(Failure),
}

impl From<Failure> for Stop {
    fn from(failure: Failure) -> Self {
        Self::Failed(failure)
    }
}

/// The work on one table.
struct Replay<'a> {
    run: &'a Run<'a>,
    store: objects::Store,
    recipe: &'a Recipe,
    scope: Scope,
}

impl Replay<'_> {
    async fn run(&self, archived: Readers) -> Result<RestoredReaders, Failure> {
        let node = self.run.node;
        let logs = self.logs();
        let mut search = Search::new(self.scope, archived, &logs);
        for log in logs.iter().rev() {
            search = self.read_backward(search, log.span.group).await?;
        }
        let search = Arc::new(search);
        let stream_ms = self.enabled_stream().await?;
        loop {
            let attempt = node.random();
            match self.log_all(&search, &logs, stream_ms, attempt).await {
                Ok(()) => return Ok(search.restored(&logs, attempt)),
                Err(Stop::Failed(failure)) => return Err(failure),
                Err(Stop::Unknown) => sleep(RETRY_DELAY).await,
            }
        }
    }

    fn logs(&self) -> Vec<ArchivedLog> {
        archived_logs(&self.run.node.catalog().archive, self.recipe.history)
    }

    fn place(&self, group: GroupId) -> Place {
        Place::new(&self.recipe.folder, self.recipe.history, group)
    }

    /// Waits until all partitions of the new table have opened their shards. Returns the stream.
    async fn enabled_stream(&self) -> Result<u64, Failure> {
        let enabled = |catalog: &Catalog| {
            let table = catalog.tables.get(&self.scope.target)?;
            let stream = table.latest_stream()?;
            (table.stream_status(stream) == StreamStatus::Enabled).then_some(stream.stream_ms)
        };
        let mut catalog = self.run.node.watch_catalog();
        let stream_ms = catalog
            .wait_for(|catalog| enabled(catalog).is_some())
            .await
            .ok()
            .and_then(|catalog| enabled(&catalog));
        stream_ms.ok_or_else(|| Failure::internal("the node is stopping"))
    }

    /// The chunks of a log from an index up to the moment, each with the index after which it counts.
    async fn chunks(&self, group: GroupId, first: u64) -> Result<Vec<(u64, ChunkName)>, Failure> {
        let place = self.place(group);
        let list = async || {
            // The oldest chunks may expire meanwhile, so each attempt asks again which are kept.
            let Some(log) = self.logs().into_iter().find(|log| log.span.group == group) else {
                return Ok(Vec::new());
            };
            let span = Span { after: log.span.after.max(first.saturating_sub(1)), ..log.span };
            chunks_of(&self.store, &place, span, |chunk| chunk.covered_ms >= self.scope.time_ms).await
        };
        self.run.in_archive(list).await
    }

    /// Reads a chunk, and has `work` look at it on another thread.
    async fn read<T: Send + 'static>(
        &self,
        group: GroupId,
        name: ChunkName,
        work: impl FnOnce(Bytes) -> Result<T, Corrupt> + Send + 'static,
    ) -> Result<T, Failure> {
        let place = self.place(group);
        let chunk = self.run.in_archive(|| read_chunk(&self.store, &place, name)).await?;
        let result = self.run.node.environment().blocking(move || work(chunk)).await;
        let result = result.map_err(|error| Failure::internal(error.to_string()))?;
        result.map_err(|error| Failure::internal(format!("{} is damaged: {error}", place.chunk(name))))
    }

    async fn read_backward(&self, mut search: Search, group: GroupId) -> Result<Search, Failure> {
        let Some(first) = search.first_needed(group) else { return Ok(search) };
        for (after, name) in self.chunks(group, first).await?.into_iter().rev() {
            if search.first_needed(group).is_none_or(|first| name.last < first) {
                break;
            }
            let work =
                move |chunk| search.read_backward(group, chunk, after + 1..=name.last).map(|()| search);
            search = self.read(group, name, work).await?;
        }
        Ok(search)
    }

    /// Logs all due changes. The changes of one item stay in order, because parents come first, and each chunk is logged before
    /// the next.
    async fn log_all(
        &self,
        search: &Arc<Search>,
        logs: &[ArchivedLog],
        stream_ms: u64,
        attempt: u64,
    ) -> Result<(), Stop> {
        for group in logs.iter().map(|log| log.span.group) {
            let Some(first) = search.first_needed(group) else { continue };
            for (after, name) in self.chunks(group, first).await? {
                let search = search.clone();
                let work = move |chunk| search.due_in(group, chunk, after + 1..=name.last);
                let changes = self.read(group, name, work).await?;
                log_changes(self.run.node, changes, stream_ms, attempt).await?;
            }
        }
        Ok(())
    }
}

/// Logs changes in the partitions of their keys, in order for each key. Waits for partitions that are unavailable.
async fn log_changes(
    node: &Node,
    mut changes: Vec<DueChange>,
    stream_ms: u64,
    attempt: u64,
) -> Result<(), Stop> {
    while !changes.is_empty() {
        let mut by_partition: BTreeMap<GroupId, Vec<DueChange>> = BTreeMap::new();
        for change in changes.drain(..) {
            let group =
                node.partition_of(&change.key).map_err(|error| Failure::internal(error.to_string()))?;
            by_partition.entry(group).or_default().push(change);
        }
        let sent =
            by_partition.into_iter().map(|(group, changes)| log_in(node, group, changes, stream_ms, attempt));
        for rest in join_all(sent).await {
            changes.extend(rest?);
        }
        if !changes.is_empty() {
            sleep(RETRY_DELAY / 5).await;
        }
    }
    Ok(())
}

/// Logs changes in one partition, entry after entry. Returns those that are left because the partition is unavailable or split.
async fn log_in(
    node: &Node,
    group: GroupId,
    mut changes: Vec<DueChange>,
    stream_ms: u64,
    attempt: u64,
) -> Result<Vec<DueChange>, Stop> {
    while !changes.is_empty() {
        let count = entry_len(&changes);
        let due = DueChanges { attempt, changes: changes[..count].to_vec() };
        match node.send_once(group, LogDue { stream_ms, due }).await {
            Ok(()) => drop(changes.drain(..count)),
            Err(error) if error.is_unavailable() => break,
            Err(Error::Unknown) => return Err(Stop::Unknown),
            Err(error) => return Err(Failure::internal(error.to_string()).into()),
        }
    }
    Ok(changes)
}

/// How many of the first changes go into one entry: at least one.
fn entry_len(changes: &[DueChange]) -> usize {
    let mut bytes = 0;
    let fits = |change: &&DueChange| {
        bytes += change.bytes();
        bytes <= ENTRY_BYTES_MAX / 2
    };
    changes.iter().take(ENTRY_CHANGES_MAX).take_while(fits).count().max(1)
}
