//! What the archive knows of a table besides its items.

use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::xxh3_128;

use crate::{
    catalog::{Catalog, Command, IndexCommand, NewIndex, NewVectorIndex, Options, Table},
    model::{AttributeName, KeySchema, StreamViewType, TableName, id::TableId, limits::RETENTION_MS},
};

/// A table's definition.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Definition {
    pub table: TableId,
    pub uuid: String,
    pub name: TableName,
    pub created_ms: u64,
    pub key_schema: KeySchema,
    /// The local ones first, each kind in the order of creation.
    pub indexes: Vec<NewIndex>,
    /// In the order of creation. Since format 17.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub vector_indexes: Vec<NewVectorIndex>,
    pub options: Options,
    /// The stream that is on, and when it was requested.
    pub stream: Option<(StreamViewType, u64)>,
    pub retention_ms: u64,
    pub has_long_streams: bool,
    pub expiry: Option<AttributeName>,
    /// The period of its point-in-time recovery.
    pub period_ms: Option<u64>,
}

/// A number of items, and their bytes as DynamoDB counts them.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Size {
    pub items: u64,
    pub bytes: u64,
}

impl std::iter::Sum for Size {
    fn sum<I: Iterator<Item = Self>>(sizes: I) -> Self {
        sizes.fold(Self::default(), |sum, it| Self {
            items: sum.items + it.items,
            bytes: sum.bytes + it.bytes,
        })
    }
}

impl Definition {
    /// The command that creates an empty table like this one, without a stream and time to live.
    pub fn create(&self, partitions: u32, now_ms: u64) -> Command {
        let mut options = self.options.clone();
        options.policies.retain(|stream_ms, _| stream_ms.is_none());
        let table = Command::CreateTable {
            name: self.name.clone(),
            key_schema: self.key_schema.clone(),
            partitions,
            stream: None,
            retention_ms: self.retention_ms,
            options,
            now_ms,
        };
        Command::Index(IndexCommand::CreateTable { table: Box::new(table), indexes: self.indexes.clone() })
            .with_vector_indexes(self.vector_indexes.clone())
    }

    /// Names the settings that a restore without settings leaves behind; `None`: the table has none of them.
    pub fn note_on_settings(&self) -> Option<String> {
        let options = &self.options;
        let settings = [
            (self.stream.is_some(), "the stream"),
            (self.retention_ms > RETENTION_MS, "the long retention"),
            (options.records_writers, "the recording of writers"),
            (options.has_local_reads, "local reads"),
            (self.expiry.is_some(), "time to live"),
            (self.period_ms.is_some(), "point-in-time recovery"),
            (!options.tags.is_empty(), "tags"),
            (!options.policies.is_empty(), "the policy of the stream"),
            (options.deletion_protected, "deletion protection"),
            (options.class.is_some(), "the table class"),
        ];
        let names: Vec<&str> =
            settings.into_iter().filter_map(|(is_set, name)| is_set.then_some(name)).collect();
        (!names.is_empty())
            .then(|| format!("these settings are not restored without --with-settings: {}", names.join(", ")))
    }
}

impl Catalog {
    /// A table's id as a UUID.
    pub fn uuid(&self, table: TableId) -> String {
        let hash = xxh3_128(format!("{} {table}", self.cluster_id).as_bytes());
        // Version 8, variant 10 (RFC 9562): the rest is ours to choose.
        let hash = hash & !(0xF << 76) & !(0b11 << 62) | 8 << 76 | 0b10 << 62;
        let text = format!("{hash:032x}");
        format!("{}-{}-{}-{}-{}", &text[..8], &text[8..12], &text[12..16], &text[16..20], &text[20..])
    }

    /// The definition of a table, as it is now or was when it was deleted.
    pub fn definition(&self, table: &Table) -> Definition {
        let indexes = [true, false].into_iter().flat_map(|is_local| {
            table.indexes_in_order(is_local).into_iter().map(move |(name, index)| NewIndex {
                name: name.to_owned(),
                schema: index.schema.clone(),
                is_local,
                throughput: index.throughput,
                capacity: index.capacity,
            })
        });
        let vector_indexes = table.vector_indexes_in_order().into_iter();
        let vector_indexes = vector_indexes
            .map(|(name, known)| NewVectorIndex { name: name.clone(), schema: known.index.schema.clone() });
        let stream = table.latest_stream().filter(|stream| stream.ended_ms == table.deleted_ms);
        Definition {
            table: table.id,
            uuid: self.uuid(table.id),
            name: table.name.clone(),
            created_ms: table.created_ms,
            key_schema: table.key_schema.clone(),
            indexes: indexes.collect(),
            vector_indexes: vector_indexes.collect(),
            options: table.options.clone(),
            stream: stream.map(|stream| (stream.view_type, stream.stream_ms)),
            retention_ms: table.retention_ms,
            has_long_streams: table.archiving.has_long_streams,
            expiry: table.expiry.as_ref().map(|(attribute, _)| attribute.clone()),
            period_ms: table.archiving.recovery.map(|recovery| recovery.period_ms),
        }
    }
}
