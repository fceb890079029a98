//! A change as the stream shows it.

use std::sync::Arc;

use bytes::Bytes;
use xxhash_rust::xxh3::xxh3_128;

use super::{Cursor, Numbering, SequenceNumber};
use crate::model::{
    Corrupt, KeySchema, StreamViewType, Writer, codec,
    id::{GroupId, TransactionInfo},
};

/// What happened to the item.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum EventName {
    /// It was created.
    Insert,
    /// It was changed.
    Modify,
    /// It was deleted.
    Remove,
}

impl EventName {
    /// AWS's name for it.
    pub fn name(self) -> &'static str {
        match self {
            Self::Insert => "INSERT",
            Self::Modify => "MODIFY",
            Self::Remove => "REMOVE",
        }
    }
}

/// One record of a stream; items are encoded (`model::codec`).
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Record {
    /// Where its change is logged.
    pub sequence_number: SequenceNumber,
    /// Unique over all streams of all clusters, and the same whenever the record is read.
    pub event_id: u128,
    /// What happened.
    pub event_name: EventName,
    /// When it happened, ms since 1970.
    pub created_ms: u64,
    /// When it counts, ms since 1970: the same for all changes of a transaction, and never later than `created_ms`.
    pub committed_ms: u64,
    /// The key attributes.
    pub keys: Bytes,
    /// The item after the change, if the view type shows it and it exists.
    pub new_image: Option<Bytes>,
    /// The item before the change, if the view type shows it and it existed.
    pub old_image: Option<Bytes>,
    /// Size of keys and images, bytes: counted as for items, but without their overhead.
    pub size_bytes: usize,
    /// Whether the item was deleted because it had expired.
    pub is_expiry: bool,
    /// The transaction that the change belongs to.
    pub transaction: Option<TransactionInfo>,
    /// Who made the change, if the table asked for that at the time.
    pub writer: Option<Arc<Writer>>,
    /// Whether it stands for an item that was copied from the table, instead of a change.
    pub is_copy: bool,
}

impl Record {
    /// The id of the event as clients see it: 32 hexadecimal digits.
    pub fn event_id_text(&self) -> String {
        let digit = |at: usize| b"0123456789abcdef"[(self.event_id >> (124 - 4 * at)) as usize & 0xf];
        String::from_utf8(std::array::from_fn::<_, 32, _>(digit).into()).expect("digits are text")
    }
}

/// How the changes of one partition become records of one stream.
#[derive(Clone, Debug)]
pub struct RecordBuilder {
    /// The partition.
    pub group: GroupId,
    /// How its records are numbered.
    pub numbering: Numbering,
    /// What records show.
    pub view_type: StreamViewType,
    /// The key of the table.
    pub key_schema: KeySchema,
}

/// The event id of a change in a partition's log.
pub fn event_id(group: GroupId, cursor: Cursor, salt: Option<u64>) -> u128 {
    let mut place = [0; 28];
    place[..8].copy_from_slice(&group.0.to_le_bytes());
    place[8..16].copy_from_slice(&cursor.index.to_le_bytes());
    place[16..20].copy_from_slice(&cursor.ordinal.to_le_bytes());
    let Some(salt) = salt else {
        // Records from before format 17 keep their ids.
        return xxh3_128(&place[..20]);
    };
    place[20..].copy_from_slice(&salt.to_le_bytes());
    xxh3_128(&place)
}

impl RecordBuilder {
    /// The event id of the change at `cursor`, in an entry with this [salt](crate::partition::entry::Changes::salt).
    pub fn event_id(&self, cursor: Cursor, salt: Option<u64>) -> u128 {
        event_id(self.group, cursor, salt)
    }

    /// The record of the change at `cursor`. `key`: the item key; `existed`: whether the item existed
    /// before the change; `old`, `new`: encoded items, `new` absent if the change deleted it. Errors: `Corrupt` if
    /// one of them does not decode.
    pub fn record(
        &self,
        cursor: Cursor,
        created_ms: u64,
        key: &[u8],
        existed: bool,
        old: Option<Bytes>,
        new: Option<Bytes>,
    ) -> Result<Record, Corrupt> {
        let event_name = match (existed, new.is_some()) {
            (false, _) => EventName::Insert,
            (true, true) => EventName::Modify,
            (true, false) => EventName::Remove,
        };
        let keys = self.key_schema.encoded_key(key)?;
        let new_image = new.filter(|_| self.view_type.shows_new());
        let old_image = old.filter(|_| self.view_type.shows_old());
        let mut size_bytes = codec::item_size_encoded(&keys)?;
        for image in [&new_image, &old_image].into_iter().flatten() {
            size_bytes += codec::item_size_encoded(image)?;
        }
        Ok(Record {
            sequence_number: self.numbering.number(cursor.index, cursor.ordinal),
            event_id: self.event_id(cursor, None),
            event_name,
            created_ms,
            committed_ms: created_ms,
            keys,
            new_image,
            old_image,
            size_bytes,
            is_expiry: false,
            transaction: None,
            writer: None,
            is_copy: false,
        })
    }

    /// The record that stands for a copied item: an `INSERT` with the whole item, whatever the view type is. `key`: the item key.
    pub fn copied(
        &self,
        sequence_number: SequenceNumber,
        now_ms: u64,
        key: &[u8],
        item: Bytes,
    ) -> Result<Record, Corrupt> {
        let inserted =
            self.record(Cursor::at(sequence_number), now_ms, key, false, None, Some(item.clone()))?;
        let size_bytes = codec::item_size_encoded(&inserted.keys)? + codec::item_size_encoded(&item)?;
        Ok(Record { sequence_number, new_image: Some(item), size_bytes, is_copy: true, ..inserted })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::model::{AttributeName, AttributeValue, Item, KeyAttribute, KeyType};

    fn item(pairs: &[(&str, &str)]) -> (Item, Bytes) {
        let item: Item = pairs
            .iter()
            .map(|(name, value)| {
                (AttributeName::parse(name).expect("valid"), AttributeValue::S((*value).to_owned()))
            })
            .collect();
        let mut bytes = Vec::new();
        codec::encode_item(&item, &mut bytes);
        (item, bytes.into())
    }

    fn projection(view_type: StreamViewType) -> RecordBuilder {
        let partition = KeyAttribute { name: AttributeName::parse("id").expect("valid"), kind: KeyType::S };
        let key_schema = KeySchema { partition, sort: None };
        RecordBuilder { group: GroupId(7), numbering: Numbering::new(GroupId(7), 0), view_type, key_schema }
    }

    #[test]
    fn changes_at_the_same_place_differ_by_their_salts() {
        let builder = projection(StreamViewType::KeysOnly);
        let id = |salt| builder.event_id(Cursor { index: 4, ordinal: 2 }, salt);
        assert_ne!(id(Some(1)), id(Some(2)));
        assert_ne!(id(Some(0)), id(None));
        let former_place = [7_u64.to_le_bytes(), 4_u64.to_le_bytes()].concat();
        assert_eq!(id(None), xxh3_128(&[&former_place[..], &2_u32.to_le_bytes()].concat()));
    }

    /// The sizes were recorded from AWS.
    #[test]
    fn each_view_type_shows_what_it_says() {
        use StreamViewType::{KeysOnly, NewAndOldImages, NewImage, OldImage};
        let cursor = Cursor { index: 4, ordinal: 2 };
        let (key_item, before) = item(&[("id", "Fred")]);
        let (_, after) = item(&[("id", "Fred"), ("name", "Fred")]);
        for (view_type, new, old, size) in [
            (KeysOnly, false, false, 6),
            (NewImage, true, false, 20),
            (OldImage, false, true, 12),
            (NewAndOldImages, true, true, 26),
        ] {
            let projection = projection(view_type);
            let key = projection.key_schema.key_of_item(&key_item).expect("a key");
            let record = projection
                .record(cursor, 99, key.as_bytes(), true, Some(before.clone()), Some(after.clone()))
                .expect("a record");
            assert_eq!(record.event_name, EventName::Modify);
            assert_eq!(record.keys, before);
            assert_eq!(record.new_image, new.then(|| after.clone()));
            assert_eq!(record.old_image, old.then(|| before.clone()));
            assert_eq!(record.size_bytes, size, "{view_type}");
        }
        let projection = projection(NewAndOldImages);
        let key = projection.key_schema.key_of_item(&key_item).expect("a key");
        let record = |existed, old, new| {
            projection.record(cursor, 99, key.as_bytes(), existed, old, new).expect("a record")
        };
        let insert = record(false, None, Some(before.clone()));
        assert_eq!((insert.event_name, insert.size_bytes), (EventName::Insert, 12));
        let remove = record(true, Some(before), None);
        assert_eq!((remove.event_name, remove.event_id), (EventName::Remove, insert.event_id));
    }
}
