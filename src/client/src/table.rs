//! Descriptions of tables, and their wire format.

use watertable_core::model::{
    AttributeName, HashRange, KeyAttribute, KeySchema, KeyType, TableName,
    id::{GroupId, NodeId},
};
use watertable_wire::rpc::wire::v1;

use super::{Index, StreamViewType, TableIndex, TableStatus, error::Error};

/// A table to be created.
#[derive(Clone, Debug)]
pub struct NewTable {
    /// Its name.
    pub name: TableName,
    /// Its key schema.
    pub key: KeySchema,
    /// Its secondary indexes.
    pub indexes: Vec<Index>,
    /// What its stream shows, if the table is created with one.
    pub stream: Option<StreamViewType>,
    /// Number of partitions; 0: the cluster's default.
    pub partitions: u32,
    /// How long stream records are kept, in milliseconds; 0: 24 hours.
    pub retention_ms: u64,
}

/// Everything about a table.
#[derive(Clone, Debug)]
pub struct Table {
    /// Its name.
    pub name: TableName,
    /// Unique for ever, unlike the name.
    pub id: String,
    /// Its ARN.
    pub arn: String,
    /// Whether it is being created, in use, changing or being deleted.
    pub status: TableStatus,
    /// Its key schema.
    pub key: KeySchema,
    /// When it was created, milliseconds since 1970.
    pub created_ms: u64,
    /// What its stream shows, if it is on.
    pub stream: Option<StreamViewType>,
    /// The ARN of the newest stream, even if that is off.
    pub latest_stream_arn: Option<String>,
    /// The label of the newest stream.
    pub latest_stream_label: Option<String>,
    /// Its secondary indexes: the local ones first, in the order of their creation.
    pub indexes: Vec<TableIndex>,
    /// Its vector indexes, in the order of their creation.
    pub vector_indexes: Vec<super::TableVectorIndex>,
    /// The attribute with the time at which an item is deleted, if its items expire.
    pub time_to_live: Option<AttributeName>,
    /// Its partitions, ordered by hash.
    pub partitions: Vec<Partition>,
    /// How many partitions of it and of its global indexes are being split.
    pub splits_pending: u32,
    /// How long stream records are kept, in milliseconds.
    pub retention_ms: u64,
    /// How long the records are kept that a trigger or a consumer has not read, in milliseconds.
    pub backlog_ms: u64,
    /// Whether its records say who made each change.
    pub records_writers: bool,
    /// Whether it has [local reads](crate::Client::set_local_reads).
    pub has_local_reads: bool,
}

/// One partition of a table.
#[derive(Clone, Debug)]
pub struct Partition {
    /// Its Raft group.
    pub group: GroupId,
    /// Its range of hashes.
    pub range: HashRange,
    /// The nodes that have a replica.
    pub replicas: Vec<NodeId>,
    /// The leader, if known.
    pub leader: Option<NodeId>,
    /// The address of the leader, "host:port", if known.
    pub leader_address: Option<String>,
}

impl Table {
    pub(super) fn from_wire(table: v1::TableDescription) -> Result<Self, Error> {
        let status = table.status();
        let stream = table.stream.as_ref().filter(|stream| stream.enabled).map(|stream| stream.view_type());
        let key = table.key_schema.ok_or_else(|| Error::malformed("a table without key schema"))?;
        let time_to_live = table.time_to_live.filter(|expiry| expiry.enabled);
        let time_to_live =
            time_to_live.map(|expiry| AttributeName::parse(&expiry.attribute_name)).transpose();
        let vector_indexes = table.vector_indexes.into_iter().map(super::TableVectorIndex::from_wire);
        Ok(Self {
            vector_indexes: vector_indexes.collect::<Result<_, _>>()?,
            name: TableName::parse(&table.table_name).map_err(Error::malformed)?,
            id: table.table_id,
            arn: table.table_arn,
            status,
            key: key_from_wire(key)?,
            created_ms: table.created_ms,
            stream,
            latest_stream_arn: table.latest_stream_arn,
            latest_stream_label: table.latest_stream_label,
            indexes: table.indexes.into_iter().map(TableIndex::from_wire).collect::<Result<_, _>>()?,
            splits_pending: table.splits_pending,
            time_to_live: time_to_live.map_err(Error::malformed)?,
            partitions: table.partitions.into_iter().map(Partition::from_wire).collect(),
            retention_ms: table.retention_ms,
            backlog_ms: table.backlog_ms,
            records_writers: table.record_writers,
            has_local_reads: table.local_reads,
        })
    }
}

impl Partition {
    fn from_wire(partition: v1::Partition) -> Self {
        Self {
            group: GroupId(partition.group_id),
            range: HashRange { first: partition.first_hash, last: partition.last_hash },
            replicas: partition.replicas.into_iter().map(NodeId).collect(),
            leader: (partition.leader != 0).then_some(NodeId(partition.leader)),
            leader_address: Some(partition.leader_address).filter(|address| !address.is_empty()),
        }
    }
}

pub(super) fn key_from_wire(key: v1::KeySchema) -> Result<KeySchema, Error> {
    let partition =
        key.partition_key.ok_or_else(|| Error::malformed("a key schema without partition key"))?;
    Ok(KeySchema {
        partition: attribute_from_wire(partition)?,
        sort: key.sort_key.map(attribute_from_wire).transpose()?,
    })
}

pub(super) fn attribute_from_wire(attribute: v1::KeyAttribute) -> Result<KeyAttribute, Error> {
    let kind = match attribute.r#type() {
        v1::ScalarType::S => KeyType::S,
        v1::ScalarType::N => KeyType::N,
        v1::ScalarType::B => KeyType::B,
        v1::ScalarType::Unspecified => return Err(Error::malformed("a key attribute without type")),
    };
    Ok(KeyAttribute { name: AttributeName::parse(&attribute.name).map_err(Error::malformed)?, kind })
}

pub(super) fn attribute_to_wire(attribute: &KeyAttribute) -> v1::KeyAttribute {
    let kind = match attribute.kind {
        KeyType::S => v1::ScalarType::S,
        KeyType::N => v1::ScalarType::N,
        KeyType::B => v1::ScalarType::B,
    };
    v1::KeyAttribute { name: attribute.name.to_string(), r#type: kind.into() }
}

pub(super) fn key_to_wire(key: &KeySchema) -> v1::KeySchema {
    v1::KeySchema {
        partition_key: Some(attribute_to_wire(&key.partition)),
        sort_key: key.sort.as_ref().map(attribute_to_wire),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn key_schemas_survive_the_wire() {
        let attribute =
            |text, kind| KeyAttribute { name: AttributeName::parse(text).expect("a good name"), kind };
        for key in [
            KeySchema { partition: attribute("id", KeyType::S), sort: None },
            KeySchema { partition: attribute("id", KeyType::B), sort: Some(attribute("at", KeyType::N)) },
        ] {
            assert_eq!(key_from_wire(key_to_wire(&key)).expect("what was written"), key);
        }
    }

    #[test]
    fn a_description_without_key_is_no_description() {
        let error = Table::from_wire(v1::TableDescription::default()).expect_err("no key");
        assert_eq!(error.kind(), super::super::Kind::Fatal);
    }
}
