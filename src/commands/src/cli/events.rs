//! Events for a function that a command calls itself, written and answered as those of triggers are.

use bytes::Bytes;
use watertable_client::{Record, StreamViewType};
use watertable_core::{
    delivery::{FunctionResponse, InvokeProtocol, Reports, ResponseContext, Verdict, event_of},
    model::{self, Item, codec::encode_item},
    stream as streams,
};

use super::{Error, view};

/// The event for a batch of the stream with this view type and ARN.
pub(super) fn event(batch: &[Record], view: StreamViewType, arn: &str) -> Result<Vec<u8>, Error> {
    use model::StreamViewType::{KeysOnly, NewAndOldImages, NewImage, OldImage};
    let views = [KeysOnly, NewImage, OldImage, NewAndOldImages];
    let view = views.into_iter().find(|known| known.name() == view::view_name(view));
    let written = |record| event_of(&as_stored(record)?, view?, arn).ok();
    let records: Option<Vec<Bytes>> = batch.iter().map(written).collect();
    let records = records.ok_or_else(|| Error::Node("a record cannot be read".to_owned()))?;
    Ok([b"{\"Records\":[", &records.join(&b',')[..], b"]}"].concat())
}

/// Interprets what a function has returned. Errors: how many records it has accepted, and why no more.
pub(super) fn judge(body: Bytes, batch: &[Record], reports: Reports) -> Result<(), (usize, String)> {
    let place_of = |name: &str| batch.iter().position(|record| record.sequence_number.as_str() == name);
    let number_of = |name: &str| place_of(name).and_then(|_| streams::SequenceNumber::parse(name));
    let response = FunctionResponse { status: 200, function_error: None, has_error_type: false, body };
    let context = ResponseContext {
        protocol: InvokeProtocol::Lambda,
        reports,
        wants_state: false,
        number_of: &number_of,
    };
    match response.verdict(context) {
        Verdict::Delivered { .. } => Ok(()),
        // The batch may have the records of several shards, so the lowest number need not be the first that has failed.
        Verdict::FailedFrom { .. } => {
            let place = first_failure(&response.body, place_of).expect("the report was understood");
            Err((
                place,
                format!("the program reports a failure at {}", batch[place].sequence_number.as_str()),
            ))
        }
        Verdict::Failed(failure) | Verdict::Busy(failure) => Err((0, failure.error)),
    }
}

fn first_failure(report: &[u8], place_of: impl Fn(&str) -> Option<usize>) -> Option<usize> {
    let report: serde_json::Value = serde_json::from_slice(report).ok()?;
    let failures = report["batchItemFailures"].as_array()?;
    failures.iter().filter_map(|failure| place_of(failure["itemIdentifier"].as_str()?)).min()
}

/// A record as the node has it.
fn as_stored(record: &Record) -> Option<streams::Record> {
    let encoded = |item: &Item| {
        let mut bytes = Vec::new();
        encode_item(item, &mut bytes);
        Bytes::from(bytes)
    };
    let names = [streams::EventName::Insert, streams::EventName::Modify, streams::EventName::Remove];
    Some(streams::Record {
        sequence_number: streams::SequenceNumber::parse(record.sequence_number.as_str())?,
        event_id: u128::from_str_radix(&record.event_id, 16).ok()?,
        event_name: names.into_iter().find(|it| record.event_name.as_str_name().ends_with(it.name()))?,
        created_ms: record.created_ms,
        committed_ms: record.committed_ms,
        keys: encoded(&record.keys),
        new_image: record.new_image.as_ref().map(encoded),
        old_image: record.old_image.as_ref().map(encoded),
        size_bytes: record.size_bytes.try_into().ok()?,
        is_expiry: record.is_expiry,
        transaction: None, // no event has it
        writer: record.writer.as_ref().map(|writer| {
            let traceparent = writer.traceparent.as_deref().and_then(model::TraceParent::parse);
            model::Writer { name: writer.name.clone(), traceparent }.into()
        }),
        is_copy: false,
    })
}
