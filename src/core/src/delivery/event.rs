//! The event that a function is called with, and the document that a destination gets about records that were given
//! up.
//!
//! Sources: AWS Lambda Developer Guide, "Using AWS Lambda with Amazon DynamoDB" (events, tumbling windows,
//! destinations); the documents have the form recorded from AWS.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::lane::{Batch, DiscardReason, LaneRecord};
use super::response::CallFailure;
use crate::model::{Corrupt, StreamViewType, json::Object};
use crate::stream::{Record, SequenceNumber, ShardId, StreamArn, label_of, write_identity};

/// The JSON of a record, for a function or in a message.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum RecordFormat {
    /// As AWS Lambda has it.
    #[default]
    Lambda,
    /// Flat, with items in plain JSON.
    Plain,
}

impl RecordFormat {
    /// Writes a record. Errors: `Corrupt` if an image does not decode.
    pub fn event(
        self,
        record: &Record,
        view_type: StreamViewType,
        stream_arn: &str,
    ) -> Result<Bytes, Corrupt> {
        if self == Self::Lambda {
            return event_of(record, view_type, stream_arn);
        }
        let mut out = Vec::with_capacity(512 + record.size_bytes);
        let mut object = Object::begin(&mut out);
        object.text("eventId", &record.event_id_text());
        object.text("eventName", record.event_name.name());
        object.text("table", stream_arn.split('/').nth(1).unwrap_or_default());
        object.text("sequenceNumber", &record.sequence_number.to_string());
        object.unsigned("committedMs", record.committed_ms);
        object.plain_item("keys", Some(&record.keys))?;
        object.plain_item("newImage", record.new_image.as_deref())?;
        object.plain_item("oldImage", record.old_image.as_deref())?;
        object.boolean("isExpiry", record.is_expiry);
        if record.is_copy {
            object.boolean("isCopy", true);
        }
        record.write_writer(&mut object)?;
        if let Some(info) = record.transaction {
            object.object("transaction", |object| {
                object.text("id", &info.transaction.to_string());
                object.unsigned("changes", info.changes.into());
                Ok(())
            })?;
        }
        object.end();
        out.shrink_to_fit(); // a waiting record counts with its length
        Ok(out.into())
    }
}

/// The record as an element of a function's event. Errors: `Corrupt` if an image does not decode.
pub fn event_of(record: &Record, view_type: StreamViewType, stream_arn: &str) -> Result<Bytes, Corrupt> {
    let images = [Some(&record.keys), record.new_image.as_ref(), record.old_image.as_ref()];
    let bytes: usize = images.into_iter().flatten().map(|image| image.len()).sum();
    let mut out = Vec::with_capacity(512 + bytes * 2);
    let mut object = Object::begin(&mut out);
    record.write_event(view_type, &mut object)?;
    write_identity(record, ["principalId", "type"], &mut object)?;
    object.text("eventSourceARN", stream_arn);
    object.end();
    out.shrink_to_fit(); // a waiting record counts with its length
    Ok(out.into())
}

impl Batch {
    /// The event a function is called with. Its records were written as JSON once, when they were read.
    pub fn event(&self, shard: ShardId, stream_arn: &str) -> Bytes {
        let bytes: usize = self.records.iter().map(|parcel| parcel.event.len() + 1).sum();
        let state = self.window.as_ref().map_or(0, |window| window.state.len());
        let mut out = Vec::with_capacity(bytes + state + 512);
        let mut object = Object::begin(&mut out);
        object.raw("Records", |out| records(&self.records, out));
        if let Some(window) = &self.window {
            let (start, end) = (time(window.start_ms), time(window.end_ms));
            let written = object.object("window", |object| {
                object.text("start", &start);
                object.text("end", &end);
                Ok(())
            });
            written.expect("no text is stored bytes");
            object.raw("state", |out| out.extend_from_slice(&window.state));
            object.text("shardId", &shard.to_string());
            object.text("eventSourceARN", stream_arn);
            object.boolean("isFinalInvokeForWindow", window.is_final);
            object.boolean("isWindowTerminatedEarly", window.is_early);
        }
        object.end();
        out.into()
    }

    /// The event of a pipe: only the list of the records. Source: Amazon EventBridge User Guide, "Pipes batching and concurrency".
    pub fn pipe_event(&self) -> Bytes {
        let mut out = Vec::new();
        records(&self.records, &mut out);
        out.into()
    }

    /// How a function may name its records. That of a pipe may also use their event ids.
    pub fn record_names(&self, is_pipe: bool) -> RecordNames {
        #[derive(Deserialize)]
        struct Named {
            #[serde(rename = "eventID")]
            event_id: String,
        }
        let named = |record: &LaneRecord| {
            Some((serde_json::from_slice::<Named>(&record.event).ok()?.event_id, record.number))
        };
        RecordNames {
            numbers: self.records.iter().map(|record| record.number).collect(),
            event_ids: self.records.iter().filter(|_| is_pipe).filter_map(named).collect(),
        }
    }
}

/// The names of a batch's records.
pub struct RecordNames {
    numbers: BTreeSet<SequenceNumber>,
    event_ids: BTreeMap<String, SequenceNumber>,
}

impl RecordNames {
    /// The record that a function has named, if the batch has it.
    pub fn number_of(&self, name: &str) -> Option<SequenceNumber> {
        let number = SequenceNumber::parse(name).filter(|number| self.numbers.contains(number));
        number.or_else(|| self.event_ids.get(name).copied())
    }
}

fn records(parcels: &[LaneRecord], out: &mut Vec<u8>) {
    out.push(b'[');
    for (index, parcel) in parcels.iter().enumerate() {
        if index > 0 {
            out.push(b',');
        }
        out.extend_from_slice(&parcel.event);
    }
    out.push(b']');
}

/// ISO 8601 in whole seconds, the form in windows and documents.
fn time(ms: u64) -> String {
    let label = label_of(ms);
    format!("{}Z", label.get(..19).unwrap_or(&label))
}

/// Records that were given up, and why.
#[derive(Debug)]
pub struct DiscardReport<'a> {
    /// The records.
    pub batch: &'a Batch,
    /// Why they were given up.
    pub condition: DiscardReason,
    /// The last failure of the function, if it was called.
    pub failure: Option<&'a CallFailure>,
    /// Their shard.
    pub shard: ShardId,
    /// Their stream.
    pub stream: &'a StreamArn,
    /// The address of the function.
    pub target: &'a str,
    /// The document's id.
    pub request_id: &'a str,
    /// Now, ms since 1970.
    pub now_ms: u64,
}

impl DiscardReport<'_> {
    /// The document for the destination: Lambda's, with the records added as in the documents that Lambda writes to
    /// S3.
    pub fn document(&self) -> Bytes {
        let mut out = Vec::with_capacity(1024);
        let mut object = Object::begin(&mut out);
        self.write(&mut object).expect("no text is stored bytes");
        object
            .object("payload", |object| {
                object.raw("Records", |out| records(&self.batch.records, out));
                Ok(())
            })
            .expect("no text is stored bytes");
        object.end();
        out.into()
    }

    fn write(&self, object: &mut Object<'_>) -> Result<(), Corrupt> {
        object.object("requestContext", |object| {
            object.text("requestId", self.request_id);
            object.text("functionArn", self.target);
            object.text("condition", self.condition.name());
            object.unsigned("approximateInvokeCount", self.batch.calls.into());
            Ok(())
        })?;
        object.object("responseContext", |object| {
            let Some(failure) = self.failure else { return Ok(()) };
            if let Some(status) = failure.status {
                object.unsigned("statusCode", status.into());
                object.text("executedVersion", "$LATEST");
            }
            match &failure.function_error {
                Some(kind) => object.text("functionError", kind),
                None => object.raw("functionError", |out| out.extend_from_slice(b"null")),
            }
            object.text("errorMessage", &failure.error);
            Ok(())
        })?;
        object.text("version", "1.0");
        object.text("timestamp", &format!("{}Z", label_of(self.now_ms)));
        let (Some(first), Some(last)) = (self.batch.records.first(), self.batch.records.last()) else {
            return Ok(());
        };
        object.object("DDBStreamBatchInfo", |object| {
            object.text("shardId", &self.shard.to_string());
            object.text("startSequenceNumber", &first.number.to_string());
            object.text("endSequenceNumber", &last.number.to_string());
            object.text("approximateArrivalOfFirstRecord", &time(first.created_ms));
            object.text("approximateArrivalOfLastRecord", &time(last.created_ms));
            object.unsigned("batchSize", self.batch.records.len() as u64);
            object.text("streamArn", &self.stream.to_string());
            Ok(())
        })
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;
    use crate::delivery::lane::WindowView;
    use crate::model::{TableName, id::GroupId};
    use crate::stream::SequenceNumber;

    fn parcel(index: u64) -> LaneRecord {
        let number = SequenceNumber { generation: 0, index, ordinal: 0, partition: Some(0) };
        LaneRecord {
            number,
            created_ms: 1_700_000_000_123 + index,
            event: format!("{{\"n\":{index}}}").into(),
            is_copy: false,
            unique_id: None,
        }
    }

    fn stream() -> StreamArn {
        StreamArn { table: TableName::parse("orders").expect("a name"), stream_ms: 1_699_999_999_000 }
    }

    fn shard() -> ShardId {
        ShardId { created_ms: 1_699_999_999_000, group: GroupId(3) }
    }

    fn read(bytes: &Bytes) -> Value {
        serde_json::from_slice(bytes).expect("JSON")
    }

    #[test]
    fn a_function_gets_records() {
        let batch = Batch { records: vec![parcel(1), parcel(2)], calls: 0, window: None };
        assert_eq!(&*batch.event(shard(), "arn"), br#"{"Records":[{"n":1},{"n":2}]}"#);
    }

    #[test]
    fn a_window_tells_what_it_is() {
        let window = WindowView {
            start_ms: 1_700_000_000_000,
            end_ms: 1_700_000_060_000,
            state: r#"{"sum":3}"#.into(),
            is_final: true,
            is_early: false,
        };
        let batch = Batch { records: Vec::new(), calls: 0, window: Some(window) };
        let expected = json!({
            "Records": [],
            "window": {"start": "2023-11-14T22:13:20Z", "end": "2023-11-14T22:14:20Z"},
            "state": {"sum": 3},
            "shardId": shard().to_string(),
            "eventSourceARN": "arn",
            "isFinalInvokeForWindow": true,
            "isWindowTerminatedEarly": false,
        });
        assert_eq!(read(&batch.event(shard(), "arn")), expected);
    }

    #[test]
    fn a_document_says_what_was_given_up_and_holds_it() {
        let batch = Batch { records: vec![parcel(1), parcel(2)], calls: 2, window: None };
        let failure = CallFailure {
            error: "KeyError: no".to_owned(),
            status: Some(200),
            function_error: Some("Unhandled".to_owned()),
            ..CallFailure::new("")
        };
        let given_up = DiscardReport {
            batch: &batch,
            condition: DiscardReason::RetryAttemptsExhausted,
            failure: Some(&failure),
            shard: shard(),
            stream: &stream(),
            target: "http://f",
            request_id: "id",
            now_ms: 1_700_000_005_000,
        };
        let expected = json!({
            "requestContext": {
                "requestId": "id", "functionArn": "http://f", "condition": "RetryAttemptsExhausted",
                "approximateInvokeCount": 2,
            },
            "responseContext": {
                "statusCode": 200, "executedVersion": "$LATEST", "functionError": "Unhandled", "errorMessage": "KeyError: no",
            },
            "version": "1.0",
            "timestamp": "2023-11-14T22:13:25.000Z",
            "DDBStreamBatchInfo": {
                "shardId": shard().to_string(),
                "startSequenceNumber": parcel(1).number.to_string(),
                "endSequenceNumber": parcel(2).number.to_string(),
                "approximateArrivalOfFirstRecord": "2023-11-14T22:13:20Z",
                "approximateArrivalOfLastRecord": "2023-11-14T22:13:20Z",
                "batchSize": 2,
                "streamArn": stream().to_string(),
            },
            "payload": {"Records": [{"n": 1}, {"n": 2}]},
        });
        assert_eq!(read(&given_up.document()), expected);
        let never = DiscardReport { failure: None, condition: DiscardReason::RecordAgeExceeded, ..given_up };
        assert_eq!(read(&never.document())["responseContext"], json!({}));
    }
}
