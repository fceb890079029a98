//! Exports to the operator's buckets, and imports from them.

use std::ops::RangeInclusive;

use watertable_core::{
    catalog::{
        Catalog, NewIndex, NewVectorIndex, Options,
        archive::{
            ArchiveCommand, ArchiveFault, Compression, Cut, Definition, Export, Failure, FileFormat, Import,
            Job, RecordId, Target, Task,
        },
    },
    model::{
        KeySchema, TableName, format,
        id::{HistoryId, TableId},
        limits::RETENTION_MS,
    },
    stream::table_in_arn,
};
use watertable_objects::is_valid_path;

use super::{
    backups::{current_catalog, parse_arn},
    cut_to_page, invalid, page_size,
    parameters::{self, Parameters},
    restores::start_job,
    sources::present_ms,
    tables,
};
use crate::{
    backups::{Selection, export_folder},
    guard::Guarded,
    node::Error,
};

/// The shortest period of an incremental export: 15 minutes, or this many intervals of the archive if that is less.
const PERIOD_MS_MIN: u64 = 15 * 60 * 1000;
const PERIOD_INTERVALS_MIN: u64 = 30;
/// The jobs in a page, unless the client asks for a number, and the most.
const PAGE_JOBS: u32 = 10;
const PAGE_JOBS_MAX: usize = 25;

/// What identifies a request, and what its descriptions repeat of it.
pub struct Echo {
    pub token: Option<(String, u64)>,
    pub members: String,
}

pub struct NewExport {
    pub table_arn: String,
    pub bucket: String,
    pub prefix: Option<String>,
    pub format: FileFormat,
    /// The moment of a full export, or the end of an incremental one; absent: now.
    pub time_ms: Option<u64>,
    /// The beginning of an incremental export.
    pub from_ms: Option<u64>,
    pub shows_old: bool,
    pub parameters: Option<Box<Parameters>>,
}

pub struct NewImport {
    pub bucket: String,
    pub prefix: String,
    pub format: FileFormat,
    pub compression: Compression,
    pub name: TableName,
    pub key_schema: KeySchema,
    pub indexes: Vec<NewIndex>,
    pub vector_indexes: Vec<NewVectorIndex>,
    pub options: Options,
}

/// The key of an export's summary.
pub fn manifest_key(id: RecordId, export: &Export) -> String {
    crate::backups::manifest_key(id, export)
}

fn check_folder(folder: &str) -> Result<(), Error> {
    let why =
        "Invalid Request: The parts of a prefix must not be empty, `.` or `..`, or have control characters";
    is_valid_path(folder).then_some(()).ok_or_else(|| invalid(why))
}

/// The job that a repeated request has begun.
async fn repeated(caller: &Guarded, echo: &Echo, is_export: bool) -> Result<Option<(RecordId, Job)>, Error> {
    let catalog = current_catalog(caller.node()).await?;
    let id = catalog.archive.job_with_token(echo.token.as_ref(), is_export)?;
    Ok(id.map(|id| (id, catalog.archive.jobs[&id].clone())))
}

async fn start(caller: &Guarded, task: Task, echo: Echo, partitions: u32) -> Result<(RecordId, Job), Error> {
    let job = Job { token: echo.token, echo: echo.members, ..Job::new(task) };
    start_job(caller.node(), job, partitions as usize).await.map(|(id, job, _)| (id, job))
}

/// Begins an export. Returns it as it was at its beginning.
pub async fn export(caller: &Guarded, new: NewExport, echo: Echo) -> Result<(RecordId, Job), Error> {
    let not_arn = || invalid("One or more parameter values were invalid: tableArn is not a valid ARN");
    let name = tables::authorize(caller, table_in_arn(&new.table_arn).ok_or_else(not_arn)?)?;
    check_folder(new.prefix.as_deref().unwrap_or_default().trim_matches('/'))?;
    let parsed = new.parameters.map(|given| parameters::parse(Some(given), caller)).transpose()?;
    if let Some(known) = repeated(caller, &echo, true).await? {
        return Ok(known);
    }
    let catalog = caller.node().catalog();
    let table = catalog.archivable(&name).map_err(|_| ArchiveFault::no_table(&new.table_arn))?;
    table.archiving.recovery.ok_or_else(|| recovery_is_off(&name))?;
    let select = parsed.map(|parsed| {
        let (key, bound) = (parsed.key_filter(), parsed.bind(&table.key_schema)?);
        let selection = Selection {
            conditions: key.into_iter().chain(bound.filter).collect(),
            projection: bound.projection,
        };
        Ok::<_, Error>(format::encode(&selection).into())
    });
    let select = select.transpose()?;
    let (cut, period_ms) = cut(caller, &name, table.id, new.from_ms, new.time_ms).await?;
    let NewExport { bucket, prefix, format, shows_old, .. } = new;
    let export = Export {
        source: catalog.definition(table),
        cut,
        period_ms,
        bucket,
        prefix,
        format,
        shows_old,
        select,
    };
    caller.authorize_bucket(&export.bucket, &export_folder(&export))?;
    start(caller, Task::Export(export), echo, 0).await
}

fn recovery_is_off(name: &TableName) -> Error {
    ArchiveFault::RecoveryUnavailable
        .with(format!("Point in time recovery is not enabled for table '{name}'"))
        .into()
}

/// The windows of a table of this cluster, the newest first. One that grows reaches to the present: a job waits for the archive.
fn windows_of(catalog: &Catalog, table: TableId, now_ms: u64) -> Vec<(HistoryId, RangeInclusive<u64>)> {
    let archive = &catalog.archive;
    let own = archive
        .histories
        .iter()
        .filter(|(_, it)| it.folder == archive.folder && it.definition.table == table);
    let window = |id: HistoryId| {
        let (first_ms, last_ms) = archive.window(id, now_ms)?.into_inner();
        Some((id, first_ms..=if archive.open_history(id).is_some() { now_ms.max(last_ms) } else { last_ms }))
    };
    let mut windows: Vec<_> = own.filter_map(|(id, _)| window(*id)).collect();
    windows.sort_by_key(|(id, _)| std::cmp::Reverse(archive.histories[id].began_ms));
    windows
}

/// The cut of an export, and the period of an incremental one.
async fn cut(
    caller: &Guarded,
    name: &TableName,
    table: TableId,
    from_ms: Option<u64>,
    to_ms: Option<u64>,
) -> Result<(Cut, Option<(u64, u64)>), Error> {
    let (node, catalog) = (caller.node(), caller.node().catalog());
    let wrong = |why: &str| Error::from(ArchiveFault::InvalidExportTime.with(why));
    let windows = windows_of(&catalog, table, node.now_ms());
    let newest = windows.first().ok_or_else(|| recovery_is_off(name))?.0;
    let has = |ms: Option<u64>, times: &RangeInclusive<u64>| ms.is_none_or(|ms| times.contains(&ms));
    let found = windows
        .iter()
        .find(|(id, times)| has(from_ms, times) && has(to_ms, times) && (to_ms.is_some() || *id == newest));
    let (history, times) = found.ok_or_else(|| wrong("Export Time is invalid"))?;
    if [from_ms, to_ms]
        .into_iter()
        .flatten()
        .any(|ms| catalog.archive.histories[history].landmark_at(ms).is_some())
    {
        return Err(wrong(
            "Export Time is invalid: a clock had run ahead, so only the present can be exported",
        ));
    }
    let time_ms = match to_ms {
        Some(to_ms) => to_ms - u64::from(from_ms.is_some()),
        None => present_ms(node, newest).await.unwrap_or_else(|archived_ms| archived_ms),
    };
    let period_ms = from_ms.map(|from_ms| (from_ms, time_ms + 1));
    let shortest_ms =
        PERIOD_MS_MIN.min(PERIOD_INTERVALS_MIN * node.archive().settings.interval.as_millis() as u64);
    let between = "Difference between export period from time and export period to time is";
    match period_ms.map(|(from_ms, to_ms)| to_ms.saturating_sub(from_ms)) {
        Some(ms) if ms < shortest_ms => return Err(wrong(&format!("{between} less than 15 minutes"))),
        Some(ms) if ms > RETENTION_MS => return Err(wrong(&format!("{between} more than 24 hours"))),
        Some(_) | None => {}
    }
    let since_ms = from_ms.map(|from_ms| (from_ms - 1).max(*times.start()));
    Ok((Cut { history: *history, time_ms: Some(time_ms), since_ms, recipe: None }, period_ms))
}

/// Begins an import. Returns it as it was at its beginning.
pub async fn import(caller: &Guarded, new: NewImport, echo: Echo) -> Result<(RecordId, Job), Error> {
    let NewImport { bucket, prefix, format, compression, name, key_schema, indexes, vector_indexes, options } =
        new;
    caller.authorize_table(&name)?;
    tables::check_key(&key_schema)?;
    check_folder(prefix.strip_suffix('/').unwrap_or(&prefix))?;
    if let Some(known) = repeated(caller, &echo, false).await? {
        return Ok(known);
    }
    let partitions = caller.node().default_partitions().max(options.partitions_wanted());
    let definition = Definition {
        table: TableId::default(),
        uuid: String::new(),
        name,
        created_ms: caller.now_ms(),
        key_schema,
        indexes,
        vector_indexes,
        options,
        stream: None,
        retention_ms: RETENTION_MS,
        has_long_streams: false,
        expiry: None,
        period_ms: None,
    };
    let importer = caller.importer();
    let import = Import {
        bucket,
        prefix,
        format,
        compression,
        target: Target { definition, is_filled: false },
        importer,
    };
    start(caller, Task::Import(import), echo, partitions).await
}

/// The table of an export or an import, if the job is of that kind.
pub fn table_of<'a>(job: &'a Job, kind: &str) -> Option<&'a Definition> {
    match (&job.task, kind) {
        (Task::Export(export), "export") => Some(&export.source),
        (Task::Import(import), "import") => Some(&import.target.definition),
        (Task::Export(_) | Task::Import(_) | Task::Restore(_), _) => None,
    }
}

/// Finds a job. `kind`: `export` or `import`.
pub async fn find(caller: &Guarded, arn: &str, kind: &str) -> Result<(RecordId, Job), Error> {
    let (table, id) = parse_arn(arn, kind)?;
    caller.authorize_record(&table, arn)?;
    caller.node().catch_up().await?;
    let catalog = caller.node().catalog();
    let found = id.and_then(|id| Some((id, catalog.archive.jobs.get(&id)?.clone())));
    let missing = || match kind {
        "export" => ArchiveFault::ExportNotFound.with(format!("Export not found: {arn}")).into(),
        _ => ArchiveFault::ImportNotFound.with(format!("The specified import was not found: {arn}")).into(),
    };
    found.filter(|(_, job)| table_of(job, kind).is_some_and(|it| it.name == table)).ok_or_else(missing)
}

/// Gives up the exports of a table and the import into it, or only the one with an id. Returns their ARNs.
pub async fn cancel(caller: &Guarded, table: &str, only: Option<RecordId>) -> Result<Vec<String>, Error> {
    let (node, name) = (caller.node(), tables::parse_name(table)?);
    node.catch_up().await?;
    let catalog = node.catalog();
    let running = catalog.archive.running_jobs().filter(|(id, _)| only.is_none_or(|only| only == *id));
    let kind_of = |job| {
        ["export", "import"].into_iter().find(|kind| table_of(job, kind).is_some_and(|it| it.name == name))
    };
    let jobs: Vec<(RecordId, &str)> = running.filter_map(|(id, job)| Some((id, kind_of(job)?))).collect();
    // An import takes its table with it.
    if jobs.iter().any(|(_, kind)| *kind == "import") {
        caller.authorize_action("dynamodb:DeleteTable", &name)?;
    }
    if jobs.is_empty() || jobs.iter().any(|(_, kind)| *kind == "export") {
        caller.authorize_table(&name)?;
    }
    let mut cancelled = Vec::new();
    for (id, kind) in jobs {
        node.archive_command(ArchiveCommand::EndJob { id, failure: Some(Failure::cancelled()) }).await?;
        let is_cancelled =
            node.catalog().archive.jobs.get(&id).and_then(Job::failure) == Some(&Failure::cancelled());
        cancelled.extend(is_cancelled.then(|| id.arn(&name, kind)));
    }
    if cancelled.is_empty() {
        return Err(Error::NotFound(format!("no such export of {name} or import into it is under way")));
    }
    Ok(cancelled)
}

/// A page of the jobs of a kind that are older than `before`, newest first, and the last of them if there are more.
pub async fn list(
    caller: &Guarded,
    kind: &str,
    table: Option<&str>,
    before: Option<RecordId>,
    limit: Option<u32>,
) -> Result<(Vec<(RecordId, Job)>, Option<RecordId>), Error> {
    let (limit, table) =
        (page_size(limit.unwrap_or(PAGE_JOBS), PAGE_JOBS_MAX)?, table.map(tables::parse_name).transpose()?);
    caller.node().catch_up().await?;
    let catalog = caller.node().catalog();
    let listed = catalog.archive.jobs.iter().rev().filter(|(id, job)| {
        before.is_none_or(|before| **id < before)
            && table_of(job, kind).is_some_and(|it| table.as_ref().is_none_or(|name| it.name == *name))
    });
    let mut jobs: Vec<_> = listed.take(limit + 1).map(|(id, job)| (*id, job.clone())).collect();
    let last = cut_to_page(&mut jobs, limit).map(|(id, _)| *id);
    Ok((jobs, last))
}
