//! Tables, and turning their streams on and off.

use watertable_core::{
    catalog::{Options, Table, TableStatus},
    model::{AttributeName, KeyAttribute, KeySchema, KeyType, StreamViewType, TableName},
    planner::Usage,
    stream::{StreamArn, table_arn},
};
use watertable_engine::{
    guard::Guarded,
    node::Error,
    operations::{
        indexes::measure,
        retention,
        tables::{self, PartitionView},
    },
};
use watertable_wire::rpc::wire::v1::{self, tables_server};

use super::{
    indexes::{add_index, indexes_in, indexes_out, measured_out, remove_index},
    services::unary_service,
};

fn view_type_in(view_type: i32) -> Result<StreamViewType, Error> {
    match v1::StreamViewType::try_from(view_type) {
        Ok(v1::StreamViewType::KeysOnly) => Ok(StreamViewType::KeysOnly),
        Ok(v1::StreamViewType::NewImage) => Ok(StreamViewType::NewImage),
        Ok(v1::StreamViewType::OldImage) => Ok(StreamViewType::OldImage),
        Ok(v1::StreamViewType::NewAndOldImages) => Ok(StreamViewType::NewAndOldImages),
        Ok(v1::StreamViewType::Unspecified) => {
            Err(Error::Invalid("a stream that is turned on needs a view_type".to_owned()))
        }
        Err(_) => Err(Error::Invalid(format!("view_type has no value {view_type}"))),
    }
}

pub(super) fn view_type_out(view_type: StreamViewType) -> v1::StreamViewType {
    match view_type {
        StreamViewType::KeysOnly => v1::StreamViewType::KeysOnly,
        StreamViewType::NewImage => v1::StreamViewType::NewImage,
        StreamViewType::OldImage => v1::StreamViewType::OldImage,
        StreamViewType::NewAndOldImages => v1::StreamViewType::NewAndOldImages,
    }
}

fn specification_in(specification: &v1::StreamSpecification) -> Result<Option<StreamViewType>, Error> {
    if specification.enabled {
        return view_type_in(specification.view_type).map(Some);
    }
    if specification.view_type != 0 {
        return Err(Error::Invalid("view_type must not be given where a stream is turned off".to_owned()));
    }
    Ok(None)
}

pub(super) fn key_attribute_in(key: v1::KeyAttribute) -> Result<KeyAttribute, Error> {
    let kind = match v1::ScalarType::try_from(key.r#type) {
        Ok(v1::ScalarType::S) => KeyType::S,
        Ok(v1::ScalarType::N) => KeyType::N,
        Ok(v1::ScalarType::B) => KeyType::B,
        Ok(v1::ScalarType::Unspecified) | Err(_) => {
            return Err(Error::Invalid(format!("the type of key attribute {} must be S, N or B", key.name)));
        }
    };
    Ok(KeyAttribute { name: AttributeName::parse(&key.name)?, kind })
}

fn key_schema_in(schema: Option<v1::KeySchema>) -> Result<KeySchema, Error> {
    let missing = || Error::Invalid("key_schema needs a partition_key".to_owned());
    let schema = schema.ok_or_else(missing)?;
    let partition = key_attribute_in(schema.partition_key.ok_or_else(missing)?)?;
    Ok(KeySchema { partition, sort: schema.sort_key.map(key_attribute_in).transpose()? })
}

pub(super) fn key_attribute_out(key: &KeyAttribute) -> v1::KeyAttribute {
    let kind = match key.kind {
        KeyType::S => v1::ScalarType::S,
        KeyType::N => v1::ScalarType::N,
        KeyType::B => v1::ScalarType::B,
    };
    v1::KeyAttribute { name: key.name.to_string(), r#type: kind.into() }
}

pub(super) fn key_schema_out(schema: &KeySchema) -> v1::KeySchema {
    v1::KeySchema {
        partition_key: Some(key_attribute_out(&schema.partition)),
        sort_key: schema.sort.as_ref().map(key_attribute_out),
    }
}

fn partition_out(PartitionView { partition, leader, leader_address }: PartitionView) -> v1::Partition {
    v1::Partition {
        group_id: partition.group.0,
        first_hash: partition.range.first,
        last_hash: partition.range.last,
        replicas: partition.replicas.iter().map(|node| node.0).collect(),
        leader: leader.map_or(0, |leader| leader.0),
        leader_address: leader_address.unwrap_or_default(),
    }
}

pub(super) fn table_out(caller: &Guarded, table: &Table) -> v1::TableDescription {
    let status = match tables::status(caller, table) {
        TableStatus::Creating => v1::TableStatus::Creating,
        TableStatus::Active => v1::TableStatus::Active,
        TableStatus::Updating => v1::TableStatus::Updating,
        TableStatus::Deleting => v1::TableStatus::Deleting,
    };
    let latest = table.latest_stream();
    let arn = |stream_ms| StreamArn { table: table.name.clone(), stream_ms }.to_string();
    let on = latest.filter(|stream| tables::is_on(table.stream_status(stream)));

    v1::TableDescription {
        table_name: table.name.to_string(),
        table_id: tables::uuid(caller, table),
        status: status.into(),
        key_schema: Some(key_schema_out(&table.key_schema)),
        created_ms: table.created_ms,
        stream: on.map(|stream| v1::StreamSpecification {
            enabled: true,
            view_type: view_type_out(stream.view_type).into(),
        }),
        latest_stream_arn: latest.map(|stream| arn(stream.stream_ms)),
        latest_stream_label: latest.map(|stream| watertable_core::stream::label_of(stream.stream_ms)),
        partitions: tables::partition_views(caller, table).into_iter().map(partition_out).collect(),
        retention_ms: table.retention_ms,
        backlog_ms: table.backlog_ms(),
        table_arn: table_arn(&table.name),
        indexes: indexes_out(table),
        vector_indexes: super::vectors::indexes_out(table, &Default::default()),
        record_writers: table.options.records_writers,
        local_reads: table.options.has_local_reads,
        timeline: table.timeline().0,
        splits_pending: u32::try_from(tables::splits_pending(caller, table)).unwrap_or(u32::MAX),
        time_to_live: table.expiry.as_ref().map(|(attribute, _)| v1::TimeToLiveSpecification {
            enabled: true,
            attribute_name: attribute.to_string(),
        }),
    }
}

async fn create(caller: &Guarded, request: v1::CreateTableRequest) -> Result<v1::CreateTableResponse, Error> {
    let key_schema = key_schema_in(request.key_schema)?;
    let indexes = indexes_in(request.indexes, &key_schema)?;
    let new = tables::NewTable {
        name: request.table_name,
        vector_indexes: super::vectors::indexes_in(request.vector_indexes, &key_schema, &indexes)?,
        indexes,
        key_schema,
        stream: request.stream.as_ref().map(specification_in).transpose()?.flatten(),
        partitions: request.partitions,
        retention_ms: request.retention_ms,
        options: Options { records_writers: request.record_writers, ..Options::default() },
    };
    let table = tables::create(caller, new).await?;
    Ok(v1::CreateTableResponse { table: Some(table_out(caller, &table)) })
}

async fn describe(
    caller: &Guarded,
    request: v1::DescribeTableRequest,
) -> Result<v1::DescribeTableResponse, Error> {
    let name = TableName::parse(&request.table_name)?;
    let table = tables::describe(caller, &name).await?;
    let mut described = table_out(caller, &table);
    let has_indexes = !table.indexes.is_empty() || !table.vector_indexes.is_empty();
    if request.measure_indexes && has_indexes {
        let measured = measure(caller, &table).await;
        measured_out(&mut described.indexes, &measured);
        described.vector_indexes = super::vectors::indexes_out(&table, &measured);
    }
    Ok(v1::DescribeTableResponse { table: Some(described) })
}

async fn update(caller: &Guarded, request: v1::UpdateTableRequest) -> Result<v1::UpdateTableResponse, Error> {
    let v1::UpdateTableRequest {
        table_name: name,
        stream,
        time_to_live,
        retention,
        record_writers,
        local_reads,
    } = request;
    let changes_more = stream.is_some() || time_to_live.is_some() || retention.is_some();
    let switched = match (record_writers, local_reads) {
        (None, None) => None,
        (Some(is_on), None) if !changes_more => Some(tables::record_writers(caller, &name, is_on).await?),
        (None, Some(is_on)) if !changes_more => Some(tables::set_local_reads(caller, &name, is_on).await?),
        (Some(_), _) => {
            return Err(Error::Invalid("an update of record_writers changes nothing else".to_owned()));
        }
        (None, Some(_)) => {
            return Err(Error::Invalid("an update of local_reads changes nothing else".to_owned()));
        }
    };
    if let Some(table) = switched {
        return Ok(v1::UpdateTableResponse {
            table: Some(table_out(caller, &table)),
            retention_change: None,
        });
    }
    let (table, retention_change) = match (stream, time_to_live, retention) {
        (Some(stream), None, None) => {
            (tables::update_stream(caller, &name, specification_in(&stream)?).await?, None)
        }
        (None, Some(time_to_live), None) => (expire(caller, &name, time_to_live).await?, None),
        (None, None, Some(new)) => {
            let wanted = retention::Retention { retention_ms: new.retention_ms, backlog_ms: new.backlog_ms };
            let (table, change) = retention::update(caller, &name, wanted, new.dry_run).await?;
            (table, Some(retention_change_out(change, new.retention_ms)))
        }
        (None, None, None) | (Some(_), Some(_), None) => {
            return Err(Error::Invalid("an update needs either stream or time_to_live".to_owned()));
        }
        (_, _, Some(_)) => {
            return Err(Error::Invalid("an update of the retention changes nothing else".to_owned()));
        }
    };
    Ok(v1::UpdateTableResponse { table: Some(table_out(caller, &table)), retention_change })
}

fn retention_change_out(change: retention::RetentionChange, retention_ms: u64) -> v1::RetentionChange {
    let (trimmed_from_ms, trimmed_until_ms) = change.trims.unzip();
    v1::RetentionChange {
        previous_retention_ms: change.previous_ms,
        existing_retention_ms: retention_ms,
        backlog_ms: change.backlog_ms,
        trimmed_from_ms,
        trimmed_until_ms,
        consumers: change.consumers,
        trigger_ids: change.triggers,
        complete: change.is_complete,
    }
}

async fn expire(caller: &Guarded, name: &str, change: v1::TimeToLiveSpecification) -> Result<Table, Error> {
    let table = tables::find(caller, &tables::parse_name(name)?).await?;
    let attribute = match table.expiry {
        Some((attribute, _)) if !change.enabled && change.attribute_name.is_empty() => attribute,
        None if !change.enabled => {
            return Err(Error::Invalid("TimeToLive is already disabled".to_owned()));
        }
        Some(_) | None => AttributeName::parse(&change.attribute_name)?,
    };
    tables::expire(caller, name, attribute, change.enabled).await
}

async fn partitions(
    caller: &Guarded,
    request: v1::DescribePartitionsRequest,
) -> Result<v1::DescribePartitionsResponse, Error> {
    let (table, described) = tables::partitions(caller, &request.table_name).await?;
    let usage = tables::usage(caller, &table).await;
    let partitions = described.into_iter().map(|(view, shards)| {
        let partition = &view.partition;
        let Usage { item_bytes, log_bytes, load, .. } =
            usage.get(&partition.group).copied().unwrap_or_default();
        v1::PartitionDescription {
            term: partition.leader.map_or(0, |(_, term)| term),
            item_bytes,
            log_bytes,
            load,
            splitting: partition.is_splitting(),
            incoming: partition
                .replicas
                .iter()
                .filter(|node| partition.is_incoming(**node))
                .map(|node| node.0)
                .collect(),
            outgoing: partition
                .placement
                .moving
                .iter()
                .flat_map(|it| &it.outgoing)
                .map(|node| node.0)
                .collect(),
            partition: Some(partition_out(view)),
            shards: shards
                .into_iter()
                .map(|shard| v1::PartitionShard {
                    stream_arn: shard.stream.to_string(),
                    shard_id: shard.id.to_string(),
                    open: shard.is_open,
                    oldest_ms: shard.oldest_ms,
                })
                .collect(),
        }
    });
    Ok(v1::DescribePartitionsResponse { partitions: partitions.collect(), retention_ms: table.retention_ms })
}

async fn split(caller: &Guarded, request: v1::SplitTableRequest) -> Result<v1::SplitTableResponse, Error> {
    let count =
        tables::split(caller, &request.table_name, Some(request.partitions).filter(|count| *count > 0))
            .await?;
    Ok(v1::SplitTableResponse { partitions: u32::try_from(count).unwrap_or(u32::MAX) })
}

async fn list(caller: &Guarded, request: v1::ListTablesRequest) -> Result<v1::ListTablesResponse, Error> {
    let start = request.exclusive_start_table_name.as_deref();
    let (table_names, last_evaluated_table_name) = tables::list(caller, start, request.limit).await?;
    Ok(v1::ListTablesResponse { table_names, last_evaluated_table_name })
}

async fn delete(caller: &Guarded, request: v1::DeleteTableRequest) -> Result<v1::DeleteTableResponse, Error> {
    let table = table_out(caller, &tables::delete(caller, &request.table_name).await?);
    let table = v1::TableDescription { status: v1::TableStatus::Deleting.into(), ..table };
    Ok(v1::DeleteTableResponse { table: Some(table) })
}

unary_service! {
    tables_server::Tables:
    create_table(CreateTableRequest) -> CreateTableResponse = create;
    describe_table(DescribeTableRequest) -> DescribeTableResponse = describe;
    describe_partitions(DescribePartitionsRequest) -> DescribePartitionsResponse = partitions;
    list_tables(ListTablesRequest) -> ListTablesResponse = list;
    update_table(UpdateTableRequest) -> UpdateTableResponse = update;
    create_index(CreateIndexRequest) -> CreateIndexResponse = add_index;
    delete_index(DeleteIndexRequest) -> DeleteIndexResponse = remove_index;
    split_table(SplitTableRequest) -> SplitTableResponse = split;
    delete_table(DeleteTableRequest) -> DeleteTableResponse = delete;
}
