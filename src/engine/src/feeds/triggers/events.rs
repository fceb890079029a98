//! Turns changes and copied items into the events that a trigger's function receives.

use watertable_core::{
    delivery::{CopyProgress, Filter, Identity, ItemPage, LaneRecord, RecordFormat, Subject},
    model::{Corrupt, StreamViewType, id::GroupId},
    partition::{item_key, lane_of},
    stream::{Cursor, Mark, Record, RecordBuilder, SequenceNumber, event_id},
};

use crate::node::{CopyPage, LoggedChange, project};

/// How the changes of one shard become events.
pub(crate) struct Events {
    /// Which records pass.
    pub filter: Filter,
    /// How changes become records.
    pub projection: RecordBuilder,
    /// The stream that events name as their source.
    pub stream_arn: String,
    pub format: RecordFormat,
}

impl Events {
    /// Passes the stored key and the event of each change that passes the filter to `offer`. Errors: the cursor of the
    /// first change that does not decode, and why; the changes before it were offered.
    pub(crate) fn read(
        &self,
        changes: Vec<LoggedChange>,
        mut offer: impl FnMut(&[u8], LaneRecord),
    ) -> Result<(), (Cursor, Corrupt)> {
        for change in changes {
            let cursor = Cursor { index: change.index, ordinal: change.ordinal };
            let key = change.key.clone();
            if let Some(parcel) = self.parcel(change).map_err(|error| (cursor, error))? {
                offer(&key, parcel);
            }
        }
        Ok(())
    }

    /// Makes the events of copied items. Errors: an item does not decode.
    pub(crate) fn items(
        &self,
        page: CopyPage,
        copy: &CopyProgress,
        lanes: usize,
        now_ms: u64,
    ) -> Result<ItemPage, Corrupt> {
        let mut keys = Vec::with_capacity(page.items.len());
        let mut records = Vec::new();
        for ((key, item), ordinal) in page.items.into_iter().zip(0..) {
            let era = page.mark.map(|mark| mark.era).unwrap_or_default();
            let number = self.projection.numbering.number_at(Mark { index: page.index, era }, ordinal);
            let record = self.projection.copied(number, now_ms, item_key(&key), item)?;
            let record = Record { event_id: copy.event_id(item_key(&key)), ..record };
            let event = self.event(&record, StreamViewType::NewImage)?;
            records.extend(event.map(|event| (lane_of(&key, lanes), event)));
            keys.push(key);
        }
        Ok(ItemPage { index: page.index, keys, records, is_last: page.is_last })
    }

    fn parcel(&self, change: LoggedChange) -> Result<Option<LaneRecord>, Corrupt> {
        self.event(&project(&self.projection, change)?, self.projection.view_type)
    }

    /// `None`: the record does not pass the filter.
    fn event(&self, record: &Record, view_type: StreamViewType) -> Result<Option<LaneRecord>, Corrupt> {
        let stream_arn = self.stream_arn.as_str();
        let identity = record.is_expiry.then_some(Identity::TIME_TO_LIVE);
        if !self.filter.matches(&Subject { record, view_type, stream_arn, identity })? {
            return Ok(None);
        }
        let event = self.format.event(record, view_type, stream_arn)?;
        Ok(Some(LaneRecord {
            number: record.sequence_number,
            created_ms: record.created_ms,
            event,
            is_copy: record.is_copy,
            unique_id: unique_id(record.event_id, self.projection.group, record.sequence_number),
        }))
    }
}

/// See [`LaneRecord::unique_id`]. An event id from before format 17 follows from the position alone.
pub(super) fn unique_id(id: u128, group: GroupId, number: SequenceNumber) -> Option<u128> {
    (id != event_id(group, Cursor::at(number), None)).then_some(id)
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;
    use watertable_core::model::{
        AttributeName, AttributeValue, Item, KeyAttribute, KeySchema, KeyType, codec,
    };

    #[test]
    fn only_a_salted_event_id_tells_more_than_the_sequence_number() {
        let number = SequenceNumber { generation: 0, index: 4, ordinal: 1, partition: Some(7) };
        let id = |salt| event_id(GroupId(7), Cursor::at(number), salt);
        assert_eq!(unique_id(id(None), GroupId(7), number), None);
        assert_eq!(unique_id(id(Some(9)), GroupId(7), number), Some(id(Some(9))));
    }

    #[test]
    fn reading_stops_at_a_change_that_does_not_decode() {
        let name = AttributeName::parse("id").expect("valid");
        let item = Item::from_iter([(name.clone(), AttributeValue::S("Fred".into()))]);
        let key_schema = KeySchema { partition: KeyAttribute { name, kind: KeyType::S }, sort: None };
        let mut encoded = Vec::new();
        codec::encode_item(&item, &mut encoded);
        let key = [&[0; 8], key_schema.key_of_item(&item).expect("a key").as_bytes()].concat();
        let change = |index, new: &[u8]| LoggedChange {
            index,
            ordinal: 0,
            now_ms: 99,
            key: key.clone().into(),
            existed: false,
            old: None,
            new: Some(Bytes::copy_from_slice(new)),
            is_expiry: false,
            transaction: None,
            committed_ms: None,
            salt: None,
            era: Default::default(),
            writer: None,
            event_id: None,
        };
        let view_type = StreamViewType::NewImage;
        let events = Events {
            filter: Filter::default(),
            projection: RecordBuilder {
                group: GroupId(7),
                numbering: watertable_core::stream::Numbering::new(GroupId(7), 0),
                view_type,
                key_schema,
            },
            stream_arn: "arn".to_owned(),
            format: RecordFormat::Lambda,
        };
        let mut offered = Vec::new();
        let changes =
            vec![change(4, &encoded), change(5, &encoded[..encoded.len() - 1]), change(6, &encoded)];
        let read = events.read(changes, |_, parcel| offered.push(parcel.number.index));
        assert_eq!(read.map_err(|(cursor, _)| cursor.index), Err(5));
        assert_eq!(offered, [4]);
    }
}
