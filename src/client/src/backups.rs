//! Backups, point-in-time recovery, and restores.

use std::time::Duration;

use watertable_core::model::TableName;
use watertable_wire::rpc::wire::v1;

use super::{Client, Error, Method, call::Target};
pub use watertable_wire::rpc::wire::v1::{
    Backup, BackupStatus, ListBackupsResponse as BackupList, ListRecoveryWindowsResponse as WindowList,
    PlanRestoreRequest as RestoreQuery, PlannedTable, RecoveryWindow, Restore, RestorePlan, RestoreStatus,
    RestoreTableFromBackupRequest as BackupRestore, RestoreTableToPointInTimeRequest as MomentRestore,
    UnplannedTable,
};

impl Client {
    /// Backs up a table as it is now. A large one is still being copied when this returns: see [`Self::describe_backup`].
    pub async fn create_backup(&self, table: &TableName, name: &str) -> Result<Backup, Error> {
        let request = v1::CreateBackupRequest { table_name: table.to_string(), backup_name: name.to_owned() };
        self.call(Method::CREATE_BACKUP, Target::Any, &request).await
    }

    /// Describes a backup. Errors: `Rejected` if it does not exist (`Error::is_not_found`).
    pub async fn describe_backup(&self, arn: &str) -> Result<Backup, Error> {
        self.call(
            Method::DESCRIBE_BACKUP,
            Target::Any,
            &v1::DescribeBackupRequest { backup_arn: arn.to_owned() },
        )
        .await
    }

    /// All backups, or those of the tables that have had a name, oldest first.
    pub async fn list_backups(&self, table: Option<&TableName>) -> Result<Vec<Backup>, Error> {
        Ok(self.backup_list(table).await?.backups)
    }

    /// The same, with the reasons why some may be missing.
    pub async fn backup_list(&self, table: Option<&TableName>) -> Result<BackupList, Error> {
        let mut request =
            v1::ListBackupsRequest { table_name: table.map(ToString::to_string), ..Default::default() };
        let mut backups = Vec::new();
        loop {
            let page: v1::ListBackupsResponse =
                self.call(Method::LIST_BACKUPS, Target::Any, &request).await?;
            backups.extend(page.backups);
            request.exclusive_start_backup_arn = page.last_evaluated_backup_arn;
            if request.exclusive_start_backup_arn.is_none() {
                return Ok(BackupList {
                    backups,
                    last_evaluated_backup_arn: None,
                    unreadable: page.unreadable,
                });
            }
        }
    }

    /// Deletes a backup. Errors: `Rejected` if it does not exist, or is being restored.
    pub async fn delete_backup(&self, arn: &str) -> Result<Backup, Error> {
        self.call(Method::DELETE_BACKUP, Target::Any, &v1::DeleteBackupRequest { backup_arn: arn.to_owned() })
            .await
    }

    /// Turns a table's point-in-time recovery on, for a period of up to 35 days, or off. Off forgets its window.
    pub async fn set_recovery(
        &self,
        table: &TableName,
        period: Option<Duration>,
    ) -> Result<Option<RecoveryWindow>, Error> {
        let period_ms =
            period.map_or(0, |period| u64::try_from(period.as_millis()).unwrap_or(u64::MAX).max(1));
        let request = v1::UpdateContinuousBackupsRequest {
            table_name: table.to_string(),
            enabled: period.is_some(),
            period_ms,
        };
        let answer: v1::UpdateContinuousBackupsResponse =
            self.call(Method::UPDATE_CONTINUOUS_BACKUPS, Target::Any, &request).await?;
        Ok(answer.window)
    }

    /// The times to which tables can be restored, by name and the newest first.
    pub async fn recovery_windows(&self, table: Option<&TableName>) -> Result<Vec<RecoveryWindow>, Error> {
        Ok(self.window_list(table).await?.windows)
    }

    /// The same, with the reasons why some may be missing.
    pub async fn window_list(&self, table: Option<&TableName>) -> Result<WindowList, Error> {
        let request = v1::ListRecoveryWindowsRequest { table_name: table.map(ToString::to_string) };
        self.call(Method::LIST_RECOVERY_WINDOWS, Target::Any, &request).await
    }

    /// What a restore would bring back. Errors: `Rejected` if that is in doubt, with the candidates.
    pub async fn plan_restore(&self, query: &RestoreQuery) -> Result<RestorePlan, Error> {
        self.call(Method::PLAN_RESTORE, Target::Any, query).await
    }

    /// Gives up the exports of a table and the import into it, or only the one with an id. Returns their ARNs.
    pub async fn cancel_jobs(&self, table: &TableName, id: Option<&str>) -> Result<Vec<String>, Error> {
        let request = v1::CancelJobsRequest { table_name: table.to_string(), job_id: id.map(str::to_owned) };
        let response: v1::CancelJobsResponse = self.call(Method::CANCEL_JOBS, Target::Any, &request).await?;
        Ok(response.arns)
    }

    /// Begins to restore a backup into a new table: see [`Self::describe_restore`].
    pub async fn restore_backup(&self, restore: &BackupRestore) -> Result<Restore, Error> {
        self.call(Method::RESTORE_TABLE_FROM_BACKUP, Target::Any, restore).await
    }

    /// Begins to restore a moment into a new table: see [`Self::describe_restore`].
    pub async fn restore_moment(&self, restore: &MomentRestore) -> Result<Restore, Error> {
        self.call(Method::RESTORE_TABLE_TO_POINT_IN_TIME, Target::Any, restore).await
    }

    /// The latest restore into a table.
    pub async fn describe_restore(&self, target: &TableName) -> Result<Restore, Error> {
        let request = v1::DescribeRestoreRequest { target_table_name: target.to_string() };
        self.call(Method::DESCRIBE_RESTORE, Target::Any, &request).await
    }

    /// The restores of the last 90 days, newest first.
    pub async fn list_restores(&self) -> Result<Vec<Restore>, Error> {
        let answer: v1::ListRestoresResponse = self.call(Method::LIST_RESTORES, Target::Any, &()).await?;
        Ok(answer.restores)
    }

    /// Gives up the restore or the import into a table, and removes the table.
    pub async fn cancel_restore(&self, target: &TableName) -> Result<(), Error> {
        let request = v1::CancelRestoreRequest { target_table_name: target.to_string() };
        self.call(Method::CANCEL_RESTORE, Target::Any, &request).await
    }

    /// Begins a new folder in the archive. What the old one has then counts as another cluster's.
    pub async fn reset_archive(&self) -> Result<(), Error> {
        self.call(Method::RESET_ARCHIVE, Target::Any, &()).await
    }
}
