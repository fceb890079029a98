//! Operations on tables in the DynamoDB protocol. Global tables are not supported: requests for them are rejected as a whole.

use watertable_core::{
    catalog::{Billing, Maximum, Options, OptionsChange, Table, TableStatus, archive::Restore},
    model::{AttributeName, Corrupt, json::Object},
    partition::IndexSize,
    stream::{StreamArn, label_of, table_arn},
};
use watertable_engine::{
    guard::Guarded,
    node::Error,
    operations::{
        policies, restores,
        tables::{self, NewTable},
    },
};

use super::{
    indexes::{self, Changing, Sizes},
    items::{Response, flag, respond, small},
    json::List,
    options::{
        Changes, billing, billing_out, check_maximum, check_maximum_fits, class, encryption, maximum,
        new_billing, options_out, provisioned_out, stream,
    },
    requests::{
        CreateTable, ListTables, Nothing, OfTable, TimeToLiveSpecification, UpdateTable, UpdateTimeToLive,
    },
    restores::summary_out,
    shape::{
        given, optional_word,
        violations::{invalid, invalid_parameter},
    },
    tags::tags,
    vector_indexes, warm,
};

/// Quotas of an account. Source: Amazon DynamoDB Developer Guide, "Service, account, and table quotas".
const ACCOUNT_UNITS_MAX: u64 = 80_000;
const TABLE_UNITS_MAX: u64 = 40_000;

// ---- requests

pub(super) fn refuse(what: &str, is_asked: bool) -> Result<(), Error> {
    if is_asked { Err(invalid_parameter(&format!("{what} are not available here"))) } else { Ok(()) }
}

pub(super) fn is_given<T>(list: &Option<List<T>>) -> bool {
    list.as_ref().is_some_and(|list| !list.0.is_empty())
}

// ---- responses

pub(super) fn status_name(status: TableStatus) -> &'static str {
    match status {
        TableStatus::Creating => "CREATING",
        TableStatus::Active => "ACTIVE",
        TableStatus::Updating => "UPDATING",
        TableStatus::Deleting => "DELETING",
    }
}

fn stream_out(object: &mut Object<'_>, table: &Table) -> Result<(), Corrupt> {
    let Some(latest) = table.latest_stream() else { return Ok(()) };
    if tables::is_on(table.stream_status(latest)) {
        object.object("StreamSpecification", |object| {
            object.boolean("StreamEnabled", true);
            object.text("StreamViewType", latest.view_type.name());
            Ok(())
        })?;
    }
    let arn = StreamArn { table: table.name.clone(), stream_ms: latest.stream_ms };
    object.text("LatestStreamLabel", &label_of(latest.stream_ms));
    object.text("LatestStreamArn", &arn.to_string());
    Ok(())
}

/// Describes a table with its current status.
async fn table_out(caller: &Guarded, name: &'static str, table: &Table) -> Response {
    let restore = restores::of_table(caller, table);
    described(caller, name, table, tables::status(caller, table), &Changing::new(), restore.as_ref()).await
}

/// Describes a table with this status. Sizes that are unknown at the moment are 0: the description may be the response to a
/// change that is made, whatever becomes of this.
pub(super) async fn described(
    caller: &Guarded,
    name: &'static str,
    table: &Table,
    status: TableStatus,
    changing: &Changing,
    restore: Option<&Restore>,
) -> Response {
    let IndexSize { items, bytes } = match status {
        TableStatus::Active | TableStatus::Updating => tables::size(caller, table).await.unwrap_or_default(),
        TableStatus::Creating | TableStatus::Deleting => IndexSize::default(),
    };
    let has_indexes = !table.indexes.is_empty() || !table.vector_indexes.is_empty();
    let sizes = match status == TableStatus::Active && has_indexes {
        true => tables::index_sizes(caller, table).await.unwrap_or_default(),
        false => Sizes::default(),
    };
    respond(|object| {
        object.object(name, |object| {
            indexes::definitions_out(object, table)?;
            object.text("TableName", table.name.as_str());
            indexes::key_schema_out(object, [&table.key_schema.partition], &table.key_schema.sort)?;
            object.text("TableStatus", status_name(status));
            object.time("CreationDateTime", table.created_ms);
            object.unsigned("TableSizeBytes", bytes);
            object.unsigned("ItemCount", items);
            object.text("TableArn", &table_arn(&table.name));
            object.text("TableId", &tables::uuid(caller, table));
            options_out(object, &table.options, caller.now_ms())?;
            indexes::indexes_out(object, table, &sizes, status, changing)?;
            vector_indexes::indexes_out(object, table, &sizes, status, changing)?;
            restore.map_or(Ok(()), |restore| summary_out(object, restore))?;
            stream_out(object, table)
        })
    })
}

// ---- the operations

pub(super) async fn create(caller: &Guarded, request: CreateTable) -> Response {
    let name = tables::parse_name(&given(request.table_name).0.0)?.to_string();
    refuse("Global tables", request.global_table_source.is_some() || request.global_table_mode.is_some())?;
    let policy = request.resource_policy.map(|text| policies::parse(caller, &text.0, false)).transpose()?;
    let billing = billing(optional_word(&request.billing_mode), request.throughput)?;
    let (key_schema, indexes, vector_indexes) = indexes::of_new_table(
        request.attribute_definitions,
        request.key_schema.map(|schema| schema.0.0),
        request.local_indexes,
        request.global_indexes,
        vector_indexes::specs(request.vector_indexes),
        billing != Billing::OnDemand,
    )?;
    let new = NewTable {
        name,
        key_schema,
        indexes,
        vector_indexes,
        stream: request.stream.map(|requested| stream(requested, true)).transpose()?.flatten(),
        partitions: 0,
        retention_ms: 0,
        options: Options {
            billing,
            class: class(optional_word(&request.class)),
            deletion_protected: flag(request.deletion_protected),
            on_demand_throughput: maximum(request.on_demand_throughput).map(check_maximum).transpose()?,
            warm_throughput: request
                .warm_throughput
                .map(|requested| warm::initial(&requested, billing.provisioned(), "table"))
                .transpose()?,
            encryption: request.encryption.map(encryption).transpose()?,
            tags: request.tags.map(tags).transpose()?.unwrap_or_default(),
            policies: policy.map(|policy| (None, policy)).into_iter().collect(),
            ..Options::default()
        },
    };
    check_maximum_fits(new.options.on_demand_throughput, billing)?;
    let table = tables::create(caller, new).await?;
    // The response says CREATING even if the table is active by the time it arrives.
    described(caller, "TableDescription", &table, TableStatus::Creating, &Changing::new(), None).await
}

pub(super) async fn update(caller: &Guarded, request: UpdateTable) -> Response {
    let name = given(request.table_name).0.0;
    let table_name = tables::parse_name(&name)?;
    let global =
        is_given(&request.replicas) || is_given(&request.witnesses) || request.disassociation.is_some();
    refuse("Global tables", global || request.consistency.is_some() || request.global_table_mode.is_some())?;
    let has_index_updates = request.global_indexes.is_some();
    let index_updates = request.global_indexes.map_or(Vec::new(), |updates| updates.0);
    let vector_updates = request.vector_indexes.map_or(Vec::new(), |updates| updates.0);
    let mode = optional_word(&request.billing_mode);
    let warm_throughput = request.warm_throughput.filter(|it| it.read.is_some() || it.write.is_some());
    let on_demand_throughput = maximum(request.on_demand_throughput);
    let changes = Changes {
        encryption: request.encryption.is_some(),
        class: request.class.is_some(),
        deletion_protection: request.deletion_protected.is_some(),
        warm_throughput: warm_throughput.is_some(),
        on_demand_throughput: on_demand_throughput.is_some(),
        billing: mode.is_some(),
        throughput: request.throughput.is_some() || mode == Some("PROVISIONED"),
        index_capacity: index_updates
            .iter()
            .filter_map(|update| update.update.as_ref())
            .any(indexes::is_change),
        stream: request.stream.is_some(),
        indexes: index_updates.iter().any(|update| update.create.is_some() || update.delete.is_some())
            || !vector_updates.is_empty(),
    };
    if has_index_updates && index_updates.is_empty() && (changes.check().is_ok() || request.stream.is_some())
    {
        return Err(invalid_parameter("List of GlobalSecondaryIndexUpdates is empty").into());
    }
    if index_updates.is_empty() || changes.count() > 0 {
        changes.check()?;
    }
    let stream = request.stream.map(|requested| stream(requested, false)).transpose()?;
    let now = tables::find(caller, &table_name).await?;
    let is = now.options.billing;
    let mut change = OptionsChange {
        billing: new_billing(is, mode, request.throughput)?,
        class: class(optional_word(&request.class)),
        deletion_protected: request.deletion_protected.map(|flag| flag.0),
        on_demand_throughput,
        warm_throughput: warm_throughput.map(|it| warm::of_table(&it, &now.options)).transpose()?,
        encryption: request.encryption.map(encryption).transpose()?,
        records_writers: None,
        has_local_reads: None,
    };
    check_maximum_fits(on_demand_throughput, change.billing.unwrap_or(is))?;
    if is == Billing::OnDemand && matches!(change.billing, Some(Billing::Provisioned(_))) {
        indexes::check_all_booked(&index_updates, &now)?;
        change.on_demand_throughput = Some(Maximum { read: Some(-1), write: Some(-1) });
    }
    if !index_updates.is_empty() || !vector_updates.is_empty() {
        let billing = change.billing.unwrap_or(is);
        let updated =
            indexes::of_update(index_updates, vector_updates, request.attribute_definitions, &now, billing)?;
        if !updated.is_empty() {
            let table = tables::change_indexes(caller, now.name.clone(), updated, change).await?;
            let (table, status, changing) = indexes::just_begun(now, table);
            return described(caller, "TableDescription", &table, status, &changing, None).await;
        }
        changes.check()?;
    }
    // The stream first: it may be refused, and then nothing has changed.
    let with_stream = match stream {
        Some(Some(view_type)) if request.replaces_stream.is_some_and(|flag| flag.0) => {
            Some(tables::replace_stream(caller, &name, view_type).await?)
        }
        Some(stream) => Some(tables::update_stream(caller, &name, stream).await?),
        None => None,
    };
    let table = match with_stream {
        Some(table) if change == OptionsChange::default() => table,
        Some(_) | None => tables::update_options(caller, &name, change).await?,
    };
    table_out(caller, "TableDescription", &table).await
}

pub(super) async fn delete(caller: &Guarded, request: OfTable) -> Response {
    let table = tables::delete(caller, &given(request.table_name).0.0).await?;
    respond(|object| {
        object.object("TableDescription", |object| {
            object.text("TableName", table.name.as_str());
            object.text("TableStatus", "DELETING");
            object.unsigned("TableSizeBytes", 0);
            object.unsigned("ItemCount", 0);
            object.text("TableArn", &table_arn(&table.name));
            object.text("TableId", &tables::uuid(caller, &table));
            provisioned_out(object, table.options.billing.provisioned())?;
            billing_out(object, &table.options)?;
            object.boolean("DeletionProtectionEnabled", table.options.deletion_protected);
            Ok(())
        })
    })
}

pub(super) async fn describe(caller: &Guarded, request: OfTable) -> Response {
    let table = tables::describe(caller, &tables::parse_name(&given(request.table_name).0.0)?).await?;
    table_out(caller, "Table", &table).await
}

pub(super) async fn list(caller: &Guarded, request: ListTables) -> Response {
    let limit = small(&request.limit).unwrap_or(0);
    let (names, last) = tables::list(caller, optional_word(&request.start), limit).await?;
    respond(|object| {
        object.texts("TableNames", names.iter().map(String::as_str));
        if let Some(last) = &last {
            object.text("LastEvaluatedTableName", last);
        }
        Ok(())
    })
}

pub(super) async fn time_to_live(caller: &Guarded, request: OfTable) -> Response {
    let table = tables::find(caller, &tables::parse_name(&given(request.table_name).0.0)?).await?;
    if tables::status(caller, &table) == TableStatus::Creating {
        return Err(invalid(
            "Cannot describe time to live while table is in CREATING state: Current table state is CREATING",
        )
        .into());
    }
    respond(|object| {
        object.object("TimeToLiveDescription", |object| {
            object.text("TimeToLiveStatus", if table.expiry.is_some() { "ENABLED" } else { "DISABLED" });
            if let Some((attribute, _)) = &table.expiry {
                object.text("AttributeName", attribute.as_str());
            }
            Ok(())
        })
    })
}

pub(super) async fn update_time_to_live(caller: &Guarded, request: UpdateTimeToLive) -> Response {
    let TimeToLiveSpecification { enabled, attribute } = given(request.specification);
    let (enabled, attribute) = (given(enabled).0, AttributeName::parse(&given(attribute).0.0)?);
    tables::expire(caller, &given(request.table_name).0.0, attribute.clone(), enabled).await?;
    respond(|object| {
        object.object("TimeToLiveSpecification", |object| {
            object.boolean("Enabled", enabled);
            object.text("AttributeName", attribute.as_str());
            Ok(())
        })
    })
}

pub(super) async fn limits(_: &Guarded, _: Nothing) -> Response {
    respond(|object| {
        object.unsigned("AccountMaxReadCapacityUnits", ACCOUNT_UNITS_MAX);
        object.unsigned("AccountMaxWriteCapacityUnits", ACCOUNT_UNITS_MAX);
        object.unsigned("TableMaxReadCapacityUnits", TABLE_UNITS_MAX);
        object.unsigned("TableMaxWriteCapacityUnits", TABLE_UNITS_MAX);
        Ok(())
    })
}

/// `host`: the address at which the client reached this node.
pub(super) fn endpoints(host: &str) -> Response {
    respond(|object| {
        object.objects("Endpoints", [host], |object, host| {
            object.text("Address", host);
            object.unsigned("CachePeriodInMinutes", 1440);
            Ok(())
        })
    })
}
