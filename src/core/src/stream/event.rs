//! A record as the JSON that AWS's clients know: an element of a GetRecords answer, and of the event that a function
//! is called with.

use super::{REGION, Record};
use crate::model::{Corrupt, StreamViewType, json::Object};

/// The `eventVersion` of every record.
pub const EVENT_VERSION: &str = "1.1";
/// The `eventSource` of every record.
pub const EVENT_SOURCE: &str = "aws:dynamodb";

/// Writes who deleted an expired item: the service. AWS names the two members differently in GetRecords and in events.
pub fn write_identity(
    record: &Record,
    [principal, kind]: [&str; 2],
    object: &mut Object<'_>,
) -> Result<(), Corrupt> {
    if !record.is_expiry {
        return Ok(());
    }
    object.object("userIdentity", |object| {
        object.text(principal, "dynamodb.amazonaws.com");
        object.text(kind, "Service");
        Ok(())
    })
}

impl Record {
    /// Writes the member `writer`, if the record names one. AWS has no such member.
    pub fn write_writer(&self, object: &mut Object<'_>) -> Result<(), Corrupt> {
        let Some(writer) = &self.writer else { return Ok(()) };
        object.object("writer", |object| {
            object.text("name", &writer.name);
            if let Some(traceparent) = writer.traceparent {
                object.text("traceparent", &traceparent.to_string());
            }
            Ok(())
        })
    }

    /// Writes the members of the record. Sources: Amazon DynamoDB Streams API Reference, "Record", "StreamRecord".
    /// Errors: `Corrupt` if an image does not decode.
    pub fn write_event(&self, view_type: StreamViewType, object: &mut Object<'_>) -> Result<(), Corrupt> {
        object.text("eventID", &self.event_id_text());
        object.text("eventName", self.event_name.name());
        object.text("eventVersion", EVENT_VERSION);
        object.text("eventSource", EVENT_SOURCE);
        object.text("awsRegion", REGION);
        self.write_writer(object)?;
        if self.is_copy {
            object.boolean("copied", true);
        }
        object.object("dynamodb", |object| {
            object.unsigned("ApproximateCreationDateTime", self.created_ms / 1000);
            object.item("Keys", &self.keys)?;
            if let Some(image) = &self.new_image {
                object.item("NewImage", image)?;
            }
            if let Some(image) = &self.old_image {
                object.item("OldImage", image)?;
            }
            object.text("SequenceNumber", &self.sequence_number.to_string());
            object.unsigned("SizeBytes", self.size_bytes as u64);
            object.text("StreamViewType", view_type.name());
            Ok(())
        })
    }
}
