//! Backups and the setting of point-in-time recovery in the DynamoDB protocol.

use watertable_core::{
    catalog::{Billing, IndexCapacity, Throughput, archive::Definition},
    model::{Corrupt, json::Object, limits::ARCHIVE_RETENTION_MS},
    stream::table_arn,
};
use watertable_engine::{
    guard::Guarded,
    operations::{
        backups::{self, BackupFilter, BackupView, Window},
        tables::parse_name,
    },
};

use super::{
    indexes::{index_out, key_schema_out},
    items::{Response, respond, small},
    json::{Boolean, Timestamp},
    options::{encryption_out, maximum_out, table_maximum_out, units_out},
    requests::OfTable,
    shape::{
        Shaped,
        constraints::{
            BackupArn, BackupName, BackupTypeFilter, BackupsInputLimit, RecoveryPeriodInDays, TableArn,
        },
        given, optional_word, structure,
        violations::{invalid, invalid_parameter},
    },
};

const DAY_MS: u64 = 24 * 60 * 60 * 1000;

structure! { CreateBackup {
    table_name: "TableName" required Shaped<TableArn>,
    name: "BackupName" required Shaped<BackupName>,
}}

structure! { OfBackup {
    arn: "BackupArn" required Shaped<BackupArn>,
}}

structure! { ListBackups {
    table_name: "TableName" optional Shaped<TableArn>,
    limit: "Limit" optional Shaped<BackupsInputLimit>,
    from: "TimeRangeLowerBound" optional Timestamp,
    to: "TimeRangeUpperBound" optional Timestamp,
    start: "ExclusiveStartBackupArn" optional Shaped<BackupArn>,
    kind: "BackupType" optional Shaped<BackupTypeFilter>,
}}

structure! { UpdateContinuousBackups {
    table_name: "TableName" required Shaped<TableArn>,
    specification: "PointInTimeRecoverySpecification" required PointInTimeRecoverySpecification,
}}

structure! { PointInTimeRecoverySpecification {
    enabled: "PointInTimeRecoveryEnabled" required Boolean,
    days: "RecoveryPeriodInDays" optional Shaped<RecoveryPeriodInDays>,
}}

pub(super) fn time_ms(Timestamp(ms): Timestamp) -> u64 {
    ms
}

/// DynamoDB has no status for a backup that has failed.
fn status_of(view: &BackupView) -> &'static str {
    match (&view.backup.failure, view.backup.is_stored) {
        (Some(_), _) => "DELETED",
        (None, true) => "AVAILABLE",
        (None, false) => "CREATING",
    }
}

fn details_out(object: &mut Object<'_>, view: &BackupView, status: &str) {
    object.text("BackupArn", &view.arn());
    object.text("BackupName", &view.backup.name);
    object.unsigned("BackupSizeBytes", view.size.bytes);
    object.text("BackupStatus", status);
    object.text("BackupType", if view.backup.expires_ms.is_some() { "SYSTEM" } else { "USER" });
    object.time("BackupCreationDateTime", view.id.ms);
    view.backup.expires_ms.inspect(|ms| object.time("BackupExpiryDateTime", *ms));
}

fn table_out(object: &mut Object<'_>, table: &Definition) {
    object.text("TableName", table.name.as_str());
    object.text("TableId", &table.uuid);
    object.text("TableArn", &table_arn(&table.name));
}

fn throughput_out(object: &mut Object<'_>, throughput: Option<Throughput>) -> Result<(), Corrupt> {
    object.object("ProvisionedThroughput", |object| {
        units_out(object, throughput.unwrap_or_default(), ["ReadCapacityUnits", "WriteCapacityUnits"]);
        Ok(())
    })
}

fn features_out(object: &mut Object<'_>, table: &Definition) -> Result<(), Corrupt> {
    for (member, is_local) in [("LocalSecondaryIndexes", true), ("GlobalSecondaryIndexes", false)] {
        let indexes: Vec<_> = table.indexes.iter().filter(|index| index.is_local == is_local).collect();
        if indexes.is_empty() {
            continue;
        }
        object.objects(member, indexes, |object, index| {
            let IndexCapacity { on_demand, .. } = index.capacity;
            object.text("IndexName", &index.name);
            index_out(object, &index.schema)?;
            if is_local {
                Ok(())
            } else {
                throughput_out(object, index.throughput).and_then(|()| maximum_out(object, on_demand))
            }
        })?;
    }
    if !table.vector_indexes.is_empty() {
        object.objects("VectorIndexes", &table.vector_indexes, |object, index| {
            super::vector_indexes::definition_out(object, &index.name, &index.schema)
        })?;
    }
    if let Some((view_type, _)) = table.stream {
        object.object("StreamDescription", |object| {
            object.boolean("StreamEnabled", true);
            object.text("StreamViewType", view_type.name());
            Ok(())
        })?;
    }
    if let Some(attribute) = &table.expiry {
        object.object("TimeToLiveDescription", |object| {
            object.text("TimeToLiveStatus", "ENABLED");
            object.text("AttributeName", attribute.as_str());
            Ok(())
        })?;
    }
    encryption_out(object, &table.options)
}

fn described(view: &BackupView, status: &str) -> Response {
    let table = &view.backup.definition;
    respond(|object| {
        object.object("BackupDescription", |object| {
            object.object("BackupDetails", |object| {
                details_out(object, view, status);
                Ok(())
            })?;
            object.object("SourceTableDetails", |object| {
                table_out(object, table);
                object.unsigned("TableSizeBytes", view.size.bytes);
                object.unsigned("ItemCount", view.size.items);
                key_schema_out(object, [&table.key_schema.partition], &table.key_schema.sort)?;
                object.time("TableCreationDateTime", table.created_ms);
                let is_on_demand = table.options.billing == Billing::OnDemand;
                object.text("BillingMode", if is_on_demand { "PAY_PER_REQUEST" } else { "PROVISIONED" });
                throughput_out(object, table.options.billing.provisioned())?;
                table_maximum_out(object, &table.options)
            })?;
            object.object("SourceTableFeatureDetails", |object| features_out(object, table))
        })
    })
}

pub(super) async fn create(caller: &Guarded, request: CreateBackup) -> Response {
    let view = backups::create(caller, &given(request.table_name).0.0, given(request.name).0.0).await?;
    respond(|object| {
        object.object("BackupDetails", |object| {
            details_out(object, &view, "CREATING"); // as in DynamoDB, whatever it is by now
            Ok(())
        })
    })
}

pub(super) async fn describe(caller: &Guarded, request: OfBackup) -> Response {
    let view = backups::find(caller, &given(request.arn).0.0).await?;
    described(&view, status_of(&view))
}

pub(super) async fn delete(caller: &Guarded, request: OfBackup) -> Response {
    described(&backups::delete(caller, &given(request.arn).0.0).await?, "DELETED")
}

pub(super) async fn list(caller: &Guarded, request: ListBackups) -> Response {
    let times_ms = request.from.map_or(0, time_ms)..request.to.map_or(u64::MAX, time_ms);
    if times_ms.start > times_ms.end {
        return Err(
            invalid_parameter("Time range lower bound must be less than or equal to upper bound").into()
        );
    }
    let kind = optional_word(&request.kind).unwrap_or("USER");
    let filter = BackupFilter {
        table: optional_word(&request.table_name).map(parse_name).transpose()?,
        times_ms,
        has_user: matches!(kind, "USER" | "ALL"),
        has_system: matches!(kind, "SYSTEM" | "ALL"),
        after: request.start.map(|start| start.0.0),
        limit: small(&request.limit).unwrap_or(0),
    };
    let (views, last) = backups::list(caller, filter).await?;
    respond(|object| {
        object.objects("BackupSummaries", &views, |object, view| {
            table_out(object, &view.backup.definition);
            details_out(object, view, status_of(view));
            Ok(())
        })?;
        last.inspect(|last| object.text("LastEvaluatedBackupArn", last));
        Ok(())
    })
}

fn continuous_out(window: Option<Window>) -> Response {
    respond(|object| {
        object.object("ContinuousBackupsDescription", |object| {
            object.text("ContinuousBackupsStatus", "ENABLED");
            object.object("PointInTimeRecoveryDescription", |object| {
                object
                    .text("PointInTimeRecoveryStatus", if window.is_some() { "ENABLED" } else { "DISABLED" });
                let Some(Window { history, times_ms, .. }) = &window else { return Ok(()) };
                object.unsigned(
                    "RecoveryPeriodInDays",
                    history.recovery.map_or(0, |it| it.period_ms.div_ceil(DAY_MS)),
                );
                // Some SDKs send times back in whole seconds.
                let earliest_ms = times_ms.start().next_multiple_of(1000);
                object.time("EarliestRestorableDateTime", earliest_ms);
                object.time("LatestRestorableDateTime", earliest_ms.max(*times_ms.end()));
                Ok(())
            })
        })
    })
}

pub(super) async fn describe_continuous(caller: &Guarded, request: OfTable) -> Response {
    continuous_out(backups::recovery(caller, &given(request.table_name).0.0).await?)
}

pub(super) async fn update_continuous(caller: &Guarded, request: UpdateContinuousBackups) -> Response {
    let PointInTimeRecoverySpecification { enabled, days } = given(request.specification);
    let period_ms = match (given(enabled).0, small(&days)) {
        (true, days) => Some(days.map_or(ARCHIVE_RETENTION_MS, |days| u64::from(days) * DAY_MS)),
        (false, None) => None,
        (false, Some(_)) => {
            let why =
                "Invalid Request: Cannot specify RecoveryPeriodInDays when disabling point-in-time recovery.";
            return Err(invalid(why).into());
        }
    };
    continuous_out(backups::set_recovery(caller, &given(request.table_name).0.0, period_ms).await?)
}
