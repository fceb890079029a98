//! Subscriptions: push the records of all shards of a stream to a client.

use std::time::Duration;

use tokio::sync::mpsc;
use tonic::Status;
use watertable_core::{
    catalog::{ShardPosition, StreamStatus},
    stream::{ShardId, StreamArn},
};
use watertable_engine::{
    feeds::LogReader,
    guard::Guarded,
    node::Error,
    operations::streams::{self, IteratorStart, start_cursor},
};
use watertable_wire::rpc::wire::v1;

use super::{error::status, streams::record_out};

/// Most pages queued for a subscriber, over all its shards. If it does not read, reading of the shards stops.
const PAGES_MAX: usize = 4;
/// Most records in a page. Larger pages are no faster, and hold up the node's other tasks for longer.
const PAGE_RECORDS_MAX: usize = 250;
/// How often to check whether a stream has been turned on.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

pub(super) type Pushed = Result<v1::SubscribeResponse, Status>;

/// Where a subscription starts in a shard.
fn start_in(request: &v1::SubscribeRequest, shard: ShardId) -> Result<IteratorStart<'_>, Error> {
    let id = shard.to_string();
    if let Some(position) = request.resume.iter().find(|position| position.shard_id == id) {
        return Ok(IteratorStart::After(&position.sequence_number));
    }
    match (request.start(), request.timestamp_ms) {
        (v1::ShardIteratorType::TrimHorizon, None) => Ok(IteratorStart::TrimHorizon),
        (v1::ShardIteratorType::Latest, None) => Ok(IteratorStart::Latest),
        (v1::ShardIteratorType::AtTimestamp, Some(ms)) => Ok(IteratorStart::Timestamp(ms)),
        _ => Err(Error::Invalid(
            "start must be TRIM_HORIZON or LATEST, or AT_TIMESTAMP with a timestamp_ms".to_owned(),
        )),
    }
}

/// Begins a subscription; it ends when the receiver is dropped or all shards are closed and read.
pub(super) async fn subscribe(
    caller: &Guarded,
    request: v1::SubscribeRequest,
) -> Result<mpsc::Receiver<Pushed>, Error> {
    let arn = match (request.stream_arn.as_str(), request.table_name.as_str()) {
        (arn, "") => streams::authorize(caller, arn)?,
        ("", name) => streams::latest(caller, name).await?,
        _ => return Err(Error::Invalid("give either stream_arn or table_name".to_owned())),
    };
    let mut view = streams::view(caller, &arn).await?;
    while view.status == StreamStatus::Enabling {
        tokio::time::sleep(POLL_INTERVAL).await;
        view = streams::view(caller, &arn).await?;
    }
    let (pages, receiver) = mpsc::channel(PAGES_MAX);
    for shard in view.shards {
        let cursor = start_cursor(caller, &arn, shard.id, start_in(&request, shard.id)?).await?;
        let reader = LogReader::new(ShardPosition::At(cursor));
        caller.spawn("subscription", push(caller.clone(), arn.clone(), shard.id, reader, pages.clone()));
    }
    Ok(receiver)
}

/// Pushes the records of one shard.
async fn push(
    caller: Guarded,
    arn: StreamArn,
    shard: ShardId,
    mut reader: LogReader,
    pages: mpsc::Sender<Pushed>,
) {
    let shard_id = shard.to_string();
    loop {
        let read = tokio::select! {
            read = streams::poll(&caller, &arn, shard, &mut reader, PAGE_RECORDS_MAX) => read,
            () = pages.closed() => return,
        };
        match read {
            Ok(Some(records)) => {
                let records: Vec<_> = records.into_iter().map(record_out).collect();
                let shard_end = *reader.position() == ShardPosition::Done;
                let response = v1::SubscribeResponse { shard_id: shard_id.clone(), records, shard_end };
                if pages.send(Ok(response)).await.is_err() || shard_end {
                    return;
                }
            }
            Ok(None) => {}
            Err(error) => {
                let _ = pages.send(Err(status(&error))).await; // the subscriber may be gone
                return;
            }
        }
    }
}
