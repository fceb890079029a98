//! Turns records and copied items into what a destination writes. Both take the same path, so a key has one spelling.

use std::sync::Arc;

use base64::{Engine, engine::general_purpose::STANDARD};
use bytes::Bytes;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use watertable_core::{
    delivery::{Filter, Identity, RecordFormat, Subject},
    model::{
        AttributeValue, Corrupt, Item, KeyAttribute, KeySchema, KeyType, Number, StreamViewType, TraceParent,
        Writer, codec,
        id::{TransactionId, TransactionInfo},
        json::write_plain_item,
        lookup::Entries,
    },
    stream::{Cursor, EventName, Record, SequenceNumber},
};
use watertable_wire::rpc::{item::Item as WireItem, wire::v1};
use xxhash_rust::xxh3::xxh3_128;

use crate::{Error, Kind, Selection, definition::Table, shape};

const MALFORMED: Corrupt = Corrupt { what: "a record without its key or its numbers", offset: 0 };

/// The values of an item's key as text: numbers in their canonical form, and binary data in base64.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub(crate) struct Key(pub Vec<String>);

pub(crate) fn key_attributes(schema: &KeySchema) -> impl Iterator<Item = &KeyAttribute> {
    [&schema.partition].into_iter().chain(&schema.sort)
}

impl Key {
    /// The key of an encoded item.
    pub(crate) fn of(schema: &KeySchema, item: &[u8]) -> Result<Self, Corrupt> {
        let texts = schema.names().map(|name| {
            match codec::decode_value(Entries::of_item(item).find(name.as_str())?.ok_or(MALFORMED)?)? {
                AttributeValue::S(text) => Ok(text),
                AttributeValue::N(number) => Ok(number.to_string()),
                AttributeValue::B(bytes) => Ok(STANDARD.encode(bytes)),
                _ => Err(MALFORMED),
            }
        });
        texts.collect::<Result<_, _>>().map(Self)
    }

    /// `None` if no item can have this key.
    pub(crate) fn to_item(&self, schema: &KeySchema) -> Option<Item> {
        let values = key_attributes(schema).zip(&self.0).map(|(attribute, text)| {
            let value = match attribute.kind {
                KeyType::S => AttributeValue::S(text.clone()),
                KeyType::N => AttributeValue::N(Number::parse(text).ok()?),
                KeyType::B => AttributeValue::B(STANDARD.decode(text).ok()?.into()),
            };
            Some((attribute.name.clone(), value))
        });
        let item = values.collect::<Option<Item>>().filter(|key| schema.key_of_key(key).is_ok())?;
        (Self::of(schema, &codec::encoded(&item)).ok()? == *self).then_some(item)
    }

    /// As plain JSON, for people.
    pub(crate) fn show(&self, schema: &KeySchema) -> String {
        let json = self.to_item(schema).and_then(|key| plain(&codec::encoded(&key)).ok());
        json.unwrap_or_else(|| format!("{:?}", self.0))
    }

    /// The key that is [shown](Self::show) so.
    pub(crate) fn parse(schema: &KeySchema, json: &str) -> Option<Self> {
        let members: Value = serde_json::from_str(json).ok()?;
        let texts = schema.names().map(|name| match &members[name.as_str()] {
            Value::String(text) => Some(text.clone()),
            Value::Number(number) => Some(Number::parse(&number.to_string()).ok()?.to_string()),
            _ => None,
        });
        texts.collect::<Option<_>>().map(Self)
    }
}

/// A write to a destination.
#[derive(Clone, Debug)]
pub(crate) struct Change {
    pub key: Key,
    /// The item or the message, in JSON. Absent: a mirror is not to have the item.
    pub body: Option<String>,
    /// When it counts, ms since 1970. Absent: it is a copied item.
    pub time_ms: Option<u64>,
    /// It rises for each key, also across splits.
    pub version: Cursor,
    pub event_id: u128,
}

impl Change {
    /// The memory that it takes.
    pub(crate) fn bytes(&self) -> usize {
        let texts = self.key.0.iter().chain(&self.body).map(|text| size_of::<String>() + text.capacity());
        size_of::<Self>() + texts.sum::<usize>()
    }
}

fn plain(item: &[u8]) -> Result<String, Corrupt> {
    let mut json = Vec::with_capacity(item.len() + 16);
    write_plain_item(item, &mut json)?;
    String::from_utf8(json).map_err(|_| MALFORMED)
}

/// Makes the changes of one table.
pub(crate) struct Converter {
    key: KeySchema,
    selection: Selection,
    filter: Filter,
    /// The form of messages; absent for a mirror.
    format: Option<RecordFormat>,
    view_type: StreamViewType,
}

impl Converter {
    pub(crate) fn new(kind: Kind, table: &Table, view_type: StreamViewType) -> Result<Self, Error> {
        shape::check(table)?;
        let filter =
            Filter::parse(&table.selection.filters).map_err(|error| Error::Invalid(error.to_string()))?;
        if filter.needs_both_images() && view_type != StreamViewType::NewAndOldImages {
            return Err(Error::Invalid(format!(
                "the filter needs both images in the stream of {}",
                table.name
            )));
        }
        let format = (!kind.is_mirror()).then_some(table.selection.format);
        Ok(Self { key: table.key.clone(), selection: table.selection.clone(), filter, format, view_type })
    }

    /// Whether a batch leaves the destination without changes that it needs.
    pub(crate) fn has_gap(&self, batch: &v1::ConsumedBatch) -> bool {
        let lacks_item = |it: &v1::Record| it.event_name() != v1::EventName::Remove && it.new_image.is_none();
        batch.gap || batch.recovered || (self.format.is_none() && batch.records.iter().any(lacks_item))
    }

    /// `now_ms` is the time that the messages of copied items show.
    pub(crate) fn changes(&self, batch: &v1::ConsumedBatch, now_ms: u64) -> Result<Vec<Change>, Corrupt> {
        let mut changes = Vec::new();
        for record in &batch.records {
            changes.extend(self.change(&record_in(record).ok_or(MALFORMED)?, &batch.stream_arn)?);
        }
        let number = SequenceNumber::parse(batch.copied_after());
        for item in &batch.copied {
            let record = self.insertion(bytes_of(item), number.ok_or(MALFORMED)?, now_ms)?;
            let change = self.change(&record, &batch.stream_arn)?.filter(|change| change.body.is_some());
            changes.extend(change.map(|change| Change { time_ms: None, ..change }));
        }
        Ok(changes)
    }

    /// What a mirror is to have of an item.
    pub(crate) fn mirrored(&self, item: &Item) -> Result<Change, Corrupt> {
        let number = SequenceNumber { generation: 0, index: 0, ordinal: 0, partition: None };
        self.change(&self.insertion(codec::encoded(item), number, 0)?, "")?.ok_or(MALFORMED)
    }

    fn change(&self, record: &Record, stream_arn: &str) -> Result<Option<Change>, Corrupt> {
        let identity = record.is_expiry.then_some(Identity::TIME_TO_LIVE);
        let matches =
            self.filter.matches(&Subject { record, view_type: self.view_type, stream_arn, identity })?;
        let body = match self.format {
            None => {
                let item = record.new_image.as_ref().filter(|_| matches);
                item.map(|item| plain(&shape::item(&self.selection, item)?)).transpose()?
            }
            Some(_) if !matches => return Ok(None),
            Some(format) => {
                let event =
                    format.event(&shape::record(&self.selection, record)?, self.view_type, stream_arn)?;
                Some(String::from_utf8_lossy(&event).into_owned())
            }
        };
        let body = match &self.selection.nul_replacement {
            Some(replacement) => body.map(|json| shape::replace_nuls(json, replacement)).transpose()?,
            None => body,
        };
        Ok(Some(Change {
            key: Key::of(&self.key, &record.keys)?,
            body,
            time_ms: Some(record.committed_ms),
            version: Cursor { index: record.sequence_number.index, ordinal: record.sequence_number.ordinal },
            event_id: record.event_id,
        }))
    }

    /// The record that stands for a copied item.
    fn insertion(
        &self,
        item: Bytes,
        sequence_number: SequenceNumber,
        now_ms: u64,
    ) -> Result<Record, Corrupt> {
        let mut keys = Vec::new();
        for entry in Entries::of_item(&item) {
            let entry = entry?;
            if self.key.names().any(|name| name.as_str().as_bytes() == entry.name) {
                keys.extend_from_slice(entry.whole);
            }
        }
        let is_shown = self.format.is_some();
        Ok(Record {
            sequence_number,
            // Another cluster may have another item with this key at this index.
            event_id: xxh3_128(&[&item[..], &sequence_number.index.to_le_bytes()].concat()),
            event_name: EventName::Insert,
            created_ms: now_ms,
            committed_ms: now_ms,
            size_bytes: if is_shown {
                codec::item_size_encoded(&keys)? + codec::item_size_encoded(&item)?
            } else {
                0
            },
            keys: keys.into(),
            new_image: Some(item),
            old_image: None,
            is_expiry: false,
            transaction: None,
            writer: None,
            is_copy: true,
        })
    }
}

fn bytes_of(item: &WireItem) -> Bytes {
    Bytes::copy_from_slice(item.as_bytes())
}

fn record_in(record: &v1::Record) -> Option<Record> {
    let id = |digits: &str| u128::from_str_radix(digits, 16).ok();
    let transaction = |it: &v1::TransactionOfRecord| {
        Some(TransactionInfo { transaction: TransactionId(id(&it.id)?), changes: it.changes })
    };
    Some(Record {
        sequence_number: SequenceNumber::parse(&record.sequence_number)?,
        event_id: id(&record.event_id)?,
        event_name: match record.event_name() {
            v1::EventName::Insert => EventName::Insert,
            v1::EventName::Modify => EventName::Modify,
            v1::EventName::Remove => EventName::Remove,
            v1::EventName::Unspecified => return None,
        },
        created_ms: record.created_ms,
        committed_ms: record.committed_ms,
        keys: bytes_of(record.keys.as_ref()?),
        new_image: record.new_image.as_ref().map(bytes_of),
        old_image: record.old_image.as_ref().map(bytes_of),
        size_bytes: record.size_bytes.try_into().ok()?,
        is_expiry: record.is_expiry,
        transaction: record.transaction.as_ref().and_then(transaction),
        writer: record.writer.as_ref().map(|writer| {
            let traceparent = writer.traceparent.as_deref().and_then(TraceParent::parse);
            Arc::new(Writer { name: writer.name.clone(), traceparent })
        }),
        is_copy: false,
    })
}
