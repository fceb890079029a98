//! Restores: each makes a new table, from a backup or from a moment in a table's window.

use std::time::Duration;

use watertable_core::{
    catalog::{
        Billing, Catalog, FOLLOWER_TAG, Options, ResourcePolicy, Table,
        archive::{
            ArchiveCommand, ArchiveFault, Cut, Definition, Failure, Job, Readers, RecordId, Restore,
            ServiceRestore, Target, Task,
        },
    },
    model::{TableName, format, id::HistoryId, limits::RETENTION_MS},
};
use watertable_objects as objects;

use super::{
    backups::{self, new_id, open_archive},
    invalid,
    sources::{self, SourceRequest},
    tables, triggers,
};
use crate::{
    backups::readers_in,
    guard::Guarded,
    node::{Error, Node},
};

/// How long a request waits for its job. Programs look right after the response, and then sleep for 20 seconds.
const JOB_TIMEOUT: Duration = Duration::from_secs(1);
/// What a caller must be allowed to do with the new table. Source: Amazon DynamoDB Developer Guide, "Using IAM with DynamoDB
/// backup and restore".
const TARGET_ACTIONS: [&str; 7] =
    ["Scan", "Query", "GetItem", "PutItem", "UpdateItem", "DeleteItem", "BatchWriteItem"];

const REVIVED_STREAM: &str = "the stream was off at that time. It is on in the restored table, so that triggers and consumers get \
                              the changes that were still due";

/// What is restored.
pub enum RestoreSource {
    /// By its ARN.
    Backup(String),
    /// Without a time, the latest. Without a window, the one that is beyond doubt.
    Moment { table: String, time_ms: Option<u64>, window: Option<HistoryId> },
}

/// What a restore brings besides the items and the indexes.
#[derive(Default)]
pub struct Extras {
    /// The table's resource policy, which DynamoDB leaves behind. One with a Deny always comes along, because a key that it
    /// denies could otherwise read the new table.
    pub with_policy: bool,
    /// The stream, time to live, tags, policies and the other settings that DynamoDB leaves behind.
    pub with_settings: bool,
    /// The triggers and consumers, and with them the settings.
    pub with_triggers: bool,
    /// See [`ServiceRestore::failure_table_suffix`].
    pub failure_table_suffix: String,
}

/// A restore that is checked, and has not begun. A protocol may change the definition of its target.
pub struct PlannedRestore {
    pub restore: Restore,
    partitions: usize,
}

/// Removes the table's policy from a definition, and returns the last one that its source is known to have had. With an older
/// one, a key that has lost its rights since would get them back.
fn take_latest_policy(
    catalog: &Catalog,
    history: HistoryId,
    definition: &mut Definition,
) -> Option<ResourcePolicy> {
    let of_moment = definition.options.policies.remove(&None);
    let table =
        catalog.tables.get(&definition.table).filter(|table| catalog.uuid(table.id) == definition.uuid);
    let archived = catalog.archive.histories.get(&history).map(|history| &history.definition.options);
    let latest = table.map(|table| &table.options).or(archived);
    latest.map_or(of_moment, |options| options.policies.get(&None).cloned())
}

/// Finds what is to be restored.
pub async fn plan(
    caller: &Guarded,
    source: RestoreSource,
    target: &str,
    extras: Extras,
) -> Result<PlannedRestore, Error> {
    let Extras { with_policy, with_settings, with_triggers, failure_table_suffix } = extras;
    let target = TableName::parse(target)?;
    let mut requested_ms = None;
    let (mut definition, folder, backup, cut, partitions, items) = match source {
        RestoreSource::Backup(arn) => {
            let found = backups::find(caller, &arn).await?;
            let pieces = found.backup.cut.recipe.iter().flat_map(|recipe| &recipe.pieces);
            let partitions = pieces.map(|piece| piece.ranges.len()).sum();
            (
                found.backup.definition,
                found.backup.folder,
                Some(found.id),
                found.backup.cut,
                partitions,
                found.size.items,
            )
        }
        RestoreSource::Moment { table, time_ms, window } => {
            let keeps_names = tables::parse_name(&table)? == target;
            let request = SourceRequest {
                tables: vec![table.clone()],
                time_ms,
                from: None,
                window,
                keeps_names,
                prefers_successor: false,
            };
            let chosen = sources::plan(caller, request)
                .await?
                .tables
                .pop()
                .ok_or_else(|| ArchiveFault::no_table(&table))?;
            let catalog = caller.node().catalog();
            let history = catalog
                .archive
                .histories
                .get(&chosen.window)
                .ok_or_else(|| ArchiveFault::no_table(&table))?;
            let stamp_ms = history.landmark_at(chosen.time_ms).map(|landmark| landmark.stamp_ms);
            requested_ms = stamp_ms.map(|_| chosen.time_ms);
            let time_ms = Some(stamp_ms.unwrap_or(chosen.time_ms));
            let cut = Cut { history: chosen.window, time_ms, since_ms: None, recipe: None };
            (
                history.definition_at(chosen.time_ms),
                chosen.folder,
                None,
                cut,
                history.leaves().count(),
                chosen.items,
            )
        }
    };
    let source = std::mem::replace(&mut definition.name, target);
    let mut service = ServiceRestore {
        source: definition.table,
        with_triggers,
        failure_table_suffix,
        ..ServiceRestore::default()
    };
    let policy = take_latest_policy(&caller.node().catalog(), cut.history, &mut definition)
        .filter(|latest| with_policy || with_settings || with_triggers || latest.policy.has_denial());
    if !with_settings && !with_triggers {
        service.notes.extend(definition.note_on_settings());
        let Options { billing, on_demand_throughput, encryption, .. } = definition.options;
        definition.options = Options { billing, on_demand_throughput, encryption, ..Options::default() };
        definition.retention_ms = definition.retention_ms.min(RETENTION_MS);
        (definition.stream, definition.expiry, definition.period_ms, definition.has_long_streams) =
            Default::default();
    }
    definition
        .options
        .policies
        .extend(policy.map(|policy| (None, policy.for_other_table(&source, &definition.name))));
    if definition.options.has_local_reads {
        caller.node().require_format(format::FRESH_READS, "restores of tables with local reads")?;
    }
    definition.options.tags.remove(FOLLOWER_TAG); // nothing would follow into the new table
    let mut actions = TARGET_ACTIONS.to_vec();
    actions.extend((!definition.options.tags.is_empty()).then_some("TagResource"));
    actions.extend((!definition.options.policies.is_empty()).then_some("PutResourcePolicy"));
    actions
        .iter()
        .try_for_each(|action| caller.authorize_action(&format!("dynamodb:{action}"), &definition.name))?;
    if with_triggers {
        caller.authorize_creating_triggers()?;
        let readers = readers_in(caller.node(), &folder, service.source).await.map_err(archive_error)?;
        let readers = readers.unwrap_or_default();
        if definition.stream.is_none() {
            definition.stream = readers.stream_to_revive(cut.time_ms.unwrap_or(u64::MAX));
            service.was_stream_off = definition.stream.is_some();
            service.notes.extend(service.was_stream_off.then(|| REVIVED_STREAM.to_owned()));
        }
        authorize_readers(caller, readers, &service, [&source, &definition.name])?;
    }
    let service = Some(service);
    let target = Target { definition, is_filled: false };
    let restore = Restore { source, backup, cut, target, items, requested_ms, service };
    Ok(PlannedRestore { restore, partitions: partitions.max(1) })
}

/// A caller that restores triggers must be allowed to use their destinations, and to read the records that they are still to get.
fn authorize_readers(
    caller: &Guarded,
    mut readers: Readers,
    service: &ServiceRestore,
    tables: [&TableName; 2],
) -> Result<(), Error> {
    readers.rename_failure_tables(|table| {
        TableName::parse(&format!("{table}{}", service.failure_table_suffix))
    })?;
    let [_, target] = tables;
    for trigger in &readers.triggers {
        triggers::authorize_destination(caller, target, &trigger.settings)?;
    }
    tables.into_iter().try_for_each(|table| caller.authorize_records(table))
}

/// The error of a request that could not read the archive.
pub(super) fn archive_error(error: objects::Error) -> Error {
    let message = format!("the archive cannot be read: {error}");
    // A manifest is missing if its cluster has just written newer ones.
    let may_pass = matches!(error, objects::Error::Unavailable(_) | objects::Error::Missing(_));
    if may_pass {
        Error::unavailable(message)
    } else {
        ArchiveFault::RecoveryUnavailable.with(message).into()
    }
}

/// Begins a restore. Returns it and its table as they were at the beginning.
pub async fn start(caller: &Guarded, planned: PlannedRestore) -> Result<(RecordId, Job, Table), Error> {
    let PlannedRestore { restore, partitions } = planned;
    let (node, definition) = (caller.node(), &restore.target.definition);
    if definition.period_ms.is_some() || definition.has_long_streams {
        open_archive(caller, "restores with settings").await?;
    }
    node.archive_store()
        .map_err(|why| invalid(format!("node {} cannot use the archive: {why}", node.id())))?;
    let (id, job, table) = start_job(node, Job::new(Task::Restore(restore)), partitions).await?;
    Ok((id, job, table.ok_or(Error::Unknown)?))
}

/// Begins a job, and creates the table that it fills. A small job has ended when this returns.
pub(super) async fn start_job(
    node: &Node,
    job: Job,
    partitions: usize,
) -> Result<(RecordId, Job, Option<Table>), Error> {
    let (id, token, is_export) = (new_id(node), job.token.clone(), job.is_export());
    let create = |definition: &Definition| {
        let tables = 1 + definition.indexes.iter().filter(|index| !index.is_local).count();
        node.catalog().check_room(partitions * tables)?;
        let mut definition = definition.clone();
        definition.options.on_demand_ms = (definition.options.billing == Billing::OnDemand).then_some(id.ms);
        Ok::<_, Error>(Box::new(definition.create(partitions as u32, id.ms)))
    };
    if let Some(target) = job.task.target() {
        node.require_encryption(target.definition.options.encryption.as_ref()).await?;
        node.require_own_cluster().await?;
    }
    let table = job.task.target().map(|target| create(&target.definition)).transpose()?;
    node.archive_command(ArchiveCommand::StartJob { id, job: job.into(), table }).await?;
    let catalog = node.catalog();
    let id = catalog.archive.job_with_token(token.as_ref(), is_export)?.unwrap_or(id);
    let job = catalog.archive.jobs.get(&id).ok_or(Error::Unknown)?;
    let table = job.task.target().and_then(|target| catalog.tables.get(&target.definition.table));
    node.wait_for_catalog(JOB_TIMEOUT, |it| it.archive.jobs.get(&id).is_none_or(|job| job.end.is_some()))
        .await;
    Ok((id, job.clone(), table.cloned()))
}

/// The restore that fills a table that an operation has returned.
pub fn of_table(caller: &Guarded, table: &Table) -> Option<Restore> {
    let catalog = caller.node().catalog();
    if let Task::Restore(restore) = &catalog.archive.jobs.get(&table.archiving.filled_by?)?.task {
        Some(restore.clone())
    } else {
        None
    }
}

/// The latest restore into a table of this name.
pub async fn find(caller: &Guarded, target: &str) -> Result<(RecordId, Job), Error> {
    let name = tables::authorize(caller, target)?;
    let is_it =
        |job: &Job| matches!(&job.task, Task::Restore(restore) if restore.target.definition.name == name);
    caller.node().catch_up().await?;
    let catalog = caller.node().catalog();
    let found = catalog
        .archive
        .jobs
        .iter()
        .filter(|(_, job)| is_it(job))
        .max_by_key(|(_, job)| job.task.target().map(|it| it.definition.table));
    found
        .map(|(id, job)| (*id, job.clone()))
        .ok_or_else(|| Error::NotFound(format!("nothing was restored into a table {name}")))
}

/// What a restore that has not ended waits for; `None`: it is at work.
pub fn waits_for(caller: &Guarded, id: RecordId, job: &Job) -> Option<String> {
    let (node, catalog) = (caller.node(), caller.node().catalog());
    let cut = job.task.cut().filter(|_| job.end.is_none())?;
    if cut.recipe.is_none() {
        return Some(backups::waits_for(node, &catalog, cut));
    }
    let is_due = job.progress.items > 0 || catalog.archive.jobs_due(&Default::default()).contains(&id);
    node.archive_failure().or_else(|| (!is_due).then(|| "other restores to end".to_owned()))
}

/// The restores that are listed, newest first.
pub async fn list(caller: &Guarded) -> Result<Vec<(RecordId, Job)>, Error> {
    caller.node().catch_up().await?;
    let catalog = caller.node().catalog();
    let restores = catalog.archive.jobs.iter().rev().filter(|(_, job)| matches!(job.task, Task::Restore(_)));
    Ok(restores.map(|(id, job)| (*id, job.clone())).collect())
}

/// Gives up a restore or an import, and removes its table.
pub async fn cancel(caller: &Guarded, target: &str) -> Result<(), Error> {
    let table = tables::describe(caller, &tables::parse_name(target)?).await?;
    let id = table
        .archiving
        .filled_by
        .ok_or_else(|| Error::NotFound(format!("{} is not being restored", table.name)))?;
    let failure = Some(Failure::cancelled());
    caller.node().archive_command(ArchiveCommand::EndJob { id, failure }).await?;
    let has_ended = caller.node().catalog().tables.contains_key(&table.id);
    if has_ended {
        Err(Error::NotFound(format!("{} has been restored meanwhile", table.name)))
    } else {
        Ok(())
    }
}
