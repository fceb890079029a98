//! Restores in the DynamoDB protocol, with their overrides.

use watertable_core::{
    catalog::{
        Billing, IndexCapacity, NewIndex, TableStatus,
        archive::{Definition, Restore, Task},
    },
    model::{Corrupt, json::Object},
    stream::table_arn,
};
use watertable_engine::{
    guard::Guarded,
    node::Error,
    operations::{
        indexes::{Definitions, IndexSpec, check_all},
        restores::{self, RestoreSource},
    },
};

use super::{
    backups::time_ms,
    indexes::{Changing, global, local},
    items::{Response, flag},
    json::{Boolean, List, Timestamp},
    options::{check_maximum, encryption, maximum, throughput},
    requests::{
        GlobalSecondaryIndex, LocalSecondaryIndex, OnDemandThroughput, ProvisionedThroughput,
        SSESpecification,
    },
    shape::{
        Shaped,
        constraints::{BackupArn, BillingMode, TableArn, TableName},
        given, optional_word, structure,
        violations::{invalid, missing},
    },
    tables::described,
    vector_indexes::{self, VectorIndex},
};

structure! {
    /// The request of both restores. Each has some of the first members.
    RestoreTable {
    target: "TargetTableName" required Shaped<TableName>,
    backup: "BackupArn" optional Shaped<BackupArn>,
    source_arn: "SourceTableArn" optional Shaped<TableArn>,
    source_name: "SourceTableName" optional Shaped<TableName>,
    is_latest: "UseLatestRestorableTime" optional Boolean,
    time: "RestoreDateTime" optional Timestamp,
    billing_mode: "BillingModeOverride" optional Shaped<BillingMode>,
    global_indexes: "GlobalSecondaryIndexOverride" optional List<GlobalSecondaryIndex>,
    local_indexes: "LocalSecondaryIndexOverride" optional List<LocalSecondaryIndex>,
    throughput: "ProvisionedThroughputOverride" optional ProvisionedThroughput,
    on_demand_throughput: "OnDemandThroughputOverride" optional OnDemandThroughput,
    encryption: "SSESpecificationOverride" optional SSESpecification,
    vector_indexes: "VectorIndexOverride" optional List<VectorIndex>,
}}

fn invalid_request(why: &str) -> Error {
    invalid(format!("Invalid Request: {why}"))
}

pub(super) async fn from_backup(caller: &Guarded, mut request: RestoreTable) -> Response {
    let arn = request.backup.take().ok_or_else(|| missing("backupArn"))?.0.0;
    restore(caller, RestoreSource::Backup(arn), request).await
}

pub(super) async fn to_point_in_time(caller: &Guarded, mut request: RestoreTable) -> Response {
    let table = match (request.source_arn.take(), request.source_name.take()) {
        (Some(arn), None) => arn.0.0,
        (None, Some(name)) => name.0.0,
        _ => return Err(invalid("Must provide exactly one of: sourceTableArn, sourceTableName").into()),
    };
    let time_ms = request.time.take().map(time_ms);
    if time_ms.is_some() == flag(request.is_latest.take()) {
        let why = "Either one of RestoreDateTime or UseLatestRestorableTime must be specified, but not both";
        return Err(invalid_request(why).into());
    }
    restore(caller, RestoreSource::Moment { table, time_ms, window: None }, request).await
}

async fn restore(caller: &Guarded, source: RestoreSource, mut request: RestoreTable) -> Response {
    let mut planned =
        restores::plan(caller, source, &given(request.target.take()).0.0, restores::Extras::default())
            .await?;
    apply_overrides(request, &mut planned.restore.target.definition)?;
    let (_, job, table) = restores::start(caller, planned).await?;
    let restore = if let Task::Restore(restore) = &job.task { Some(restore) } else { None };
    described(caller, "TableDescription", &table, TableStatus::Creating, &Changing::new(), restore).await
}

fn apply_overrides(request: RestoreTable, table: &mut Definition) -> Result<(), Error> {
    let options = &mut table.options;
    options.billing = match (optional_word(&request.billing_mode), request.throughput, options.billing) {
        (Some("PROVISIONED"), Some(given), _) | (None, Some(given), Billing::Provisioned(_)) => {
            Billing::Provisioned(throughput(given)?)
        }
        (Some("PROVISIONED"), None, _) => {
            return Err(invalid_request(
                "Must override ProvisionedThroughput if BillingMode is overridden to PROVISIONED",
            ));
        }
        (_, Some(_), _) => {
            return Err(invalid_request(
                "Cannot override ProvisionedThroughput unless BillingMode is PROVISIONED",
            ));
        }
        (Some(_), None, _) => Billing::OnDemand,
        (None, None, recorded) => recorded,
    };
    let is_provisioned = options.billing != Billing::OnDemand;
    let requested = maximum(request.on_demand_throughput).map(check_maximum).transpose()?;
    options.on_demand_throughput = requested.or(options.on_demand_throughput).filter(|_| !is_provisioned);
    options.encryption = request.encryption.map(encryption).transpose()?.or(options.encryption.take());
    let locals = request.local_indexes.map(|list| list.0.into_iter().map(local).collect());
    let with_own = |index: GlobalSecondaryIndex| {
        let has_throughput = index.throughput.is_some();
        global(index, is_provisioned && has_throughput)
    };
    let globals = request.global_indexes.map(|list| list.0.into_iter().map(with_own).collect());
    table.indexes = [kept_indexes(table, locals, true)?, kept_indexes(table, globals, false)?].concat();
    for index in table.indexes.iter_mut().filter(|index| !index.is_local) {
        index.throughput = index.throughput.filter(|_| is_provisioned);
        index.capacity =
            IndexCapacity { on_demand: index.capacity.on_demand.filter(|_| !is_provisioned), warm: None };
        if is_provisioned && index.throughput.is_none() {
            return Err(invalid_request(&format!(
                "Must specify provisioned throughput for index {}",
                index.name
            )));
        }
    }
    if let Some(requested) = request.vector_indexes {
        table.vector_indexes = vector_indexes::kept(table, requested)?;
    }
    let mut names = std::collections::BTreeSet::new();
    match table.indexes.iter().find(|index| !names.insert(&index.name)) {
        Some(index) => Err(invalid_request(&format!("Duplicate index name: {}", index.name))),
        None => Ok(()),
    }
}

/// The indexes of one kind: all that were recorded, or the requested ones. Each of those must be like a recorded one.
fn kept_indexes(
    table: &Definition,
    requested: Option<Vec<IndexSpec>>,
    is_local: bool,
) -> Result<Vec<NewIndex>, Error> {
    let recorded = || table.indexes.iter().filter(|index| index.is_local == is_local);
    let Some(requested) = requested else { return Ok(recorded().cloned().collect()) };
    let keys = recorded().flat_map(|index| index.schema.partition.iter().chain(&index.schema.sort));
    let defined: Definitions = keys.map(|key| (key.name.to_string(), key.kind)).collect();
    let unknown = |name: &str| {
        invalid_request(&format!(
            "Index {name} does not match a secondary index that existed in the source table and cannot be created during the \
             restore operation"
        ))
    };
    if let Some(index) =
        requested.iter().find(|index| index.keys.iter().any(|(name, _)| !defined.contains_key(name)))
    {
        return Err(unknown(&index.name));
    }
    let like_recorded = |index: NewIndex| {
        let like = recorded().find(|it| it.schema == index.schema).ok_or_else(|| unknown(&index.name))?;
        Ok(NewIndex { throughput: index.throughput.or(like.throughput), ..index })
    };
    check_all(requested, &table.key_schema, &defined)?.into_iter().map(like_recorded).collect()
}

pub(super) fn summary_out(object: &mut Object<'_>, restore: &Restore) -> Result<(), Corrupt> {
    object.object("RestoreSummary", |object| {
        restore.backup.inspect(|id| object.text("SourceBackupArn", &id.arn(&restore.source, "backup")));
        object.text("SourceTableArn", &table_arn(&restore.source));
        object.time("RestoreDateTime", restore.backup.map(|id| id.ms).or(restore.time_ms()).unwrap_or(0));
        object.boolean("RestoreInProgress", true);
        Ok(())
    })
}
