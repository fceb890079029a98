//! Backups, point-in-time recovery, and restores.

use watertable_core::{
    catalog::archive::{End, Job, ManifestKind, RecordId, Task},
    model::{TableName, id::HistoryId, limits::ARCHIVE_RETENTION_MS},
};
use watertable_engine::{
    guard::Guarded,
    node::Error,
    operations::{
        backups::{self, BackupFilter, BackupView, Window},
        exports,
        restores::{self, Extras, RestoreSource},
        sources::{self, PlannedTable, RestorePlan, SourceRequest},
        tables::parse_name,
    },
};
use watertable_wire::rpc::wire::v1::{self, backups_server};

use super::services::unary_service;

fn backup_out(view: BackupView) -> v1::Backup {
    let status = match (&view.backup.failure, view.backup.is_stored) {
        (Some(_), _) => v1::BackupStatus::Failed,
        (None, true) => v1::BackupStatus::Available,
        (None, false) => v1::BackupStatus::Creating,
    };
    v1::Backup {
        backup_arn: view.arn(),
        backup_name: view.backup.name,
        table_name: view.backup.definition.name.to_string(),
        status: status.into(),
        failure: view.backup.failure,
        created_ms: view.id.ms,
        expires_ms: view.backup.expires_ms,
        items: view.size.items,
        bytes: view.size.bytes,
        items_left: view.items_left,
        folder: view.backup.folder,
        own: view.is_own,
        waits_for: view.waits_for,
    }
}

fn window_id_out(id: HistoryId) -> String {
    format!("{:016x}", id.0)
}

fn window_id_in(id: Option<String>) -> Result<Option<HistoryId>, Error> {
    let window = id.map(|id| u64::from_str_radix(&id, 16).map(HistoryId)).transpose();
    window.map_err(|_| Error::Invalid("window_id is not that of a window".to_owned()))
}

fn window_out(
    Window { id, history, times_ms, is_ready, is_stored, is_own, size, flaw }: Window,
) -> v1::RecoveryWindow {
    v1::RecoveryWindow {
        window_id: window_id_out(id),
        table_name: history.definition.name.to_string(),
        earliest_ms: *times_ms.start(),
        latest_ms: *times_ms.end(),
        period_ms: history.recovery.map_or(0, |recovery| recovery.period_ms),
        ready: is_ready,
        stored: is_stored.map(|is_stored| is_stored && is_ready),
        deleted: matches!(history.end, Some(End::Deleting | End::Deleted)),
        interrupted: history.end == Some(End::Interrupted) || flaw.is_some(),
        items: size.items,
        folder: history.folder,
        own: is_own,
        flaw,
    }
}

fn restore_out(caller: &Guarded, (id, job): (RecordId, Job)) -> v1::Restore {
    let Task::Restore(restore) = &job.task else { return v1::Restore::default() };
    let status = match (&job.end, job.failure()) {
        (None, _) => v1::RestoreStatus::InProgress,
        (Some(_), None) => v1::RestoreStatus::Completed,
        (Some(_), Some(_)) => v1::RestoreStatus::Failed,
    };
    let service = restore.service.clone().unwrap_or_default();
    v1::Restore {
        target_table_name: restore.target.definition.name.to_string(),
        source_table_name: restore.source.to_string(),
        backup_arn: restore.backup.map(|backup| backup.arn(&restore.source, "backup")),
        time_ms: restore.time_ms().unwrap_or(0),
        status: status.into(),
        failure: job.failure().map(|failure| failure.message.clone()),
        started_ms: id.ms,
        ended_ms: job.end.as_ref().map(|end| end.at_ms),
        items: job.progress.items,
        items_expected: restore.items,
        waits_for: restores::waits_for(caller, id, &job),
        window_id: window_id_out(restore.cut.history),
        with_triggers: service.with_triggers,
        triggers: service.triggers,
        consumers: service.consumers,
        notes: service.notes,
    }
}

async fn create(caller: &Guarded, request: v1::CreateBackupRequest) -> Result<v1::Backup, Error> {
    backups::create(caller, &request.table_name, request.backup_name).await.map(backup_out)
}

async fn describe(caller: &Guarded, request: v1::DescribeBackupRequest) -> Result<v1::Backup, Error> {
    backups::find(caller, &request.backup_arn).await.map(backup_out)
}

async fn list(caller: &Guarded, request: v1::ListBackupsRequest) -> Result<v1::ListBackupsResponse, Error> {
    let filter = BackupFilter {
        table: request.table_name.as_deref().map(parse_name).transpose()?,
        times_ms: 0..u64::MAX,
        has_user: true,
        has_system: true,
        after: request.exclusive_start_backup_arn,
        limit: request.limit,
    };
    let (views, last_evaluated_backup_arn) = backups::list(caller, filter).await?;
    Ok(v1::ListBackupsResponse {
        backups: views.into_iter().map(backup_out).collect(),
        last_evaluated_backup_arn,
        unreadable: backups::unreadable(caller, ManifestKind::Backups),
    })
}

async fn delete(caller: &Guarded, request: v1::DeleteBackupRequest) -> Result<v1::Backup, Error> {
    backups::delete(caller, &request.backup_arn).await.map(backup_out)
}

async fn update(
    caller: &Guarded,
    request: v1::UpdateContinuousBackupsRequest,
) -> Result<v1::UpdateContinuousBackupsResponse, Error> {
    let period_ms = request.enabled.then_some(if request.period_ms == 0 {
        ARCHIVE_RETENTION_MS
    } else {
        request.period_ms
    });
    let window = backups::set_recovery(caller, &request.table_name, period_ms).await?;
    Ok(v1::UpdateContinuousBackupsResponse { window: window.map(window_out) })
}

async fn windows(
    caller: &Guarded,
    request: v1::ListRecoveryWindowsRequest,
) -> Result<v1::ListRecoveryWindowsResponse, Error> {
    let table = request.table_name.as_deref().map(parse_name).transpose()?;
    let windows = backups::windows(caller, table.as_ref()).await?;
    Ok(v1::ListRecoveryWindowsResponse {
        windows: windows.into_iter().map(window_out).collect(),
        unreadable: backups::unreadable(caller, ManifestKind::Tables),
        refusal: backups::require_archive(caller, "backups").err().map(|error| error.to_string()),
    })
}

async fn plan(caller: &Guarded, request: v1::PlanRestoreRequest) -> Result<v1::RestorePlan, Error> {
    let request = SourceRequest {
        tables: request.table_names,
        time_ms: request.time_ms,
        from: request.from,
        window: window_id_in(request.window_id)?,
        keeps_names: request.keeps_names,
        prefers_successor: request.prefers_successor,
    };
    let mut plan = sources::plan(caller, request).await?;
    sources::describe_service(caller, &mut plan).await;
    let RestorePlan {
        cluster,
        is_own,
        tables,
        left_out,
        passed_over,
        without_backup,
        access_keys,
        unarchived_access_keys,
    } = plan;
    let planned = |table: PlannedTable| v1::PlannedTable {
        table_name: table.name.to_string(),
        window_id: window_id_out(table.window),
        folder: table.folder,
        time_ms: table.time_ms,
        items: table.items,
        note: table.note,
        triggers: table.triggers,
        consumers: table.consumers,
        failure_tables: table.failure_tables.iter().map(ToString::to_string).collect(),
    };
    let unplanned =
        |(name, reason): (TableName, String)| v1::UnplannedTable { table_name: name.to_string(), reason };
    Ok(v1::RestorePlan {
        cluster,
        own: is_own,
        tables: tables.into_iter().map(planned).collect(),
        left_out: left_out.into_iter().map(unplanned).collect(),
        passed_over: passed_over.into_iter().map(unplanned).collect(),
        without_backup: without_backup.iter().map(ToString::to_string).collect(),
        access_keys,
        unarchived_access_keys,
    })
}

async fn restore(
    caller: &Guarded,
    source: RestoreSource,
    target: &str,
    extras: Extras,
) -> Result<v1::Restore, Error> {
    let (id, job, _) = restores::start(caller, restores::plan(caller, source, target, extras).await?).await?;
    Ok(restore_out(caller, (id, job)))
}

async fn restore_backup(
    caller: &Guarded,
    request: v1::RestoreTableFromBackupRequest,
) -> Result<v1::Restore, Error> {
    let v1::RestoreTableFromBackupRequest { with_settings, with_triggers, failure_table_suffix, .. } =
        request;
    let extras = Extras { with_policy: true, with_settings, with_triggers, failure_table_suffix };
    restore(caller, RestoreSource::Backup(request.backup_arn), &request.target_table_name, extras).await
}

async fn restore_moment(
    caller: &Guarded,
    request: v1::RestoreTableToPointInTimeRequest,
) -> Result<v1::Restore, Error> {
    let window = window_id_in(request.window_id)?;
    let source = RestoreSource::Moment { table: request.source_table_name, time_ms: request.time_ms, window };
    let v1::RestoreTableToPointInTimeRequest { with_settings, with_triggers, failure_table_suffix, .. } =
        request;
    let extras = Extras { with_policy: true, with_settings, with_triggers, failure_table_suffix };
    restore(caller, source, &request.target_table_name, extras).await
}

async fn describe_restore(
    caller: &Guarded,
    request: v1::DescribeRestoreRequest,
) -> Result<v1::Restore, Error> {
    restores::find(caller, &request.target_table_name).await.map(|found| restore_out(caller, found))
}

async fn list_restores(
    caller: &Guarded,
    _: v1::ListRestoresRequest,
) -> Result<v1::ListRestoresResponse, Error> {
    Ok(v1::ListRestoresResponse {
        restores: restores::list(caller).await?.into_iter().map(|found| restore_out(caller, found)).collect(),
    })
}

async fn cancel(
    caller: &Guarded,
    request: v1::CancelRestoreRequest,
) -> Result<v1::CancelRestoreResponse, Error> {
    restores::cancel(caller, &request.target_table_name).await.map(|()| v1::CancelRestoreResponse {})
}

async fn cancel_jobs(
    caller: &Guarded,
    request: v1::CancelJobsRequest,
) -> Result<v1::CancelJobsResponse, Error> {
    let id = request.job_id.map(|id| id.parse()).transpose();
    let id = id.map_err(|()| {
        Error::Invalid("job_id is not the end of the ARN of an export or an import".to_owned())
    })?;
    Ok(v1::CancelJobsResponse { arns: exports::cancel(caller, &request.table_name, id).await? })
}

async fn reset(caller: &Guarded, _: v1::ResetArchiveRequest) -> Result<v1::ResetArchiveResponse, Error> {
    backups::reset(caller).await.map(|()| v1::ResetArchiveResponse {})
}

unary_service! { backups_server::Backups:
    create_backup(CreateBackupRequest) -> Backup = create;
    describe_backup(DescribeBackupRequest) -> Backup = describe;
    list_backups(ListBackupsRequest) -> ListBackupsResponse = list;
    delete_backup(DeleteBackupRequest) -> Backup = delete;
    update_continuous_backups(UpdateContinuousBackupsRequest) -> UpdateContinuousBackupsResponse = update;
    list_recovery_windows(ListRecoveryWindowsRequest) -> ListRecoveryWindowsResponse = windows;
    restore_table_from_backup(RestoreTableFromBackupRequest) -> Restore = restore_backup;
    restore_table_to_point_in_time(RestoreTableToPointInTimeRequest) -> Restore = restore_moment;
    describe_restore(DescribeRestoreRequest) -> Restore = describe_restore;
    list_restores(ListRestoresRequest) -> ListRestoresResponse = list_restores;
    cancel_restore(CancelRestoreRequest) -> CancelRestoreResponse = cancel;
    plan_restore(PlanRestoreRequest) -> RestorePlan = plan;
    cancel_jobs(CancelJobsRequest) -> CancelJobsResponse = cancel_jobs;
    reset_archive(ResetArchiveRequest) -> ResetArchiveResponse = reset;
}
