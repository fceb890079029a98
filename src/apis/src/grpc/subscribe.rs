//! Subscriptions: push the records of all shards of a stream to a client.

use std::time::Duration;

use tokio::sync::mpsc;
use tonic::Status;
use watertable_core::{
    catalog::StreamStatus,
    stream::{Cursor, ShardId, StreamArn},
};
use watertable_engine::{
    guard::Guarded,
    node::{Error, RecordsPage},
    operations::streams::{self, Ask, subscribe_at},
};
use watertable_wire::rpc::wire::v1;

use super::{error::status, streams::record_out};

/// Most pages queued for a subscriber, over all its shards. If it does not read, reading of the shards stops.
const PAGES_MAX: usize = 4;
/// How long to wait for new records before an empty page is sent, ms.
const WAIT_MS: u64 = 1000;
/// Most records in a page. Larger pages are no faster, and hold up the node's other tasks for longer.
const PAGE_RECORDS_MAX: usize = 250;
const RETRY: Duration = Duration::from_millis(50);

/// Where the shards of a subscription start.
pub(super) struct From {
    pub start: v1::ShardIteratorType,
    pub timestamp_ms: Option<u64>,
    pub resume: Vec<v1::ShardPosition>,
}

impl From {
    fn ask(&self, shard: ShardId) -> Result<Ask<'_>, Error> {
        let id = shard.to_string();
        if let Some(position) = self.resume.iter().find(|position| position.shard_id == id) {
            return Ok(Ask::After(&position.sequence_number));
        }
        match (self.start, self.timestamp_ms) {
            (v1::ShardIteratorType::TrimHorizon, None) => Ok(Ask::TrimHorizon),
            (v1::ShardIteratorType::Latest, None) => Ok(Ask::Latest),
            (v1::ShardIteratorType::AtTimestamp, Some(ms)) => Ok(Ask::Timestamp(ms)),
            _ => Err(Error::Invalid(
                "start must be TRIM_HORIZON or LATEST, or AT_TIMESTAMP with a timestamp_ms".to_owned(),
            )),
        }
    }
}

/// Begins a subscription; it ends when the receiver is dropped or all shards are closed and read.
pub(super) async fn subscribe(
    node: &Guarded,
    arn: StreamArn,
    from: From,
) -> Result<mpsc::Receiver<Result<v1::SubscribeResponse, Status>>, Error> {
    let mut view = streams::view(node, &arn).await?;
    while view.status == StreamStatus::Enabling {
        tokio::time::sleep(RETRY).await;
        view = streams::view(node, &arn).await?;
    }
    let (pages, receiver) = mpsc::channel(PAGES_MAX);
    for shard in view.shards {
        let cursor = subscribe_at(node, &arn, shard.id, from.ask(shard.id)?).await?;
        let follow = follow(node.clone(), arn.clone(), shard.id, cursor, pages.clone());
        node.spawn("subscription", follow);
    }
    Ok(receiver)
}

/// Pushes the records of one shard.
async fn follow(
    node: Guarded,
    arn: StreamArn,
    shard: ShardId,
    mut cursor: Option<Cursor>,
    pages: mpsc::Sender<Result<v1::SubscribeResponse, Status>>,
) {
    let shard_id = shard.to_string();
    let mut last_records = 1;
    loop {
        let wait_ms = if last_records == 0 { WAIT_MS } else { 0 };
        let read = tokio::select! {
            read = streams::poll(&node, &arn, shard, cursor, PAGE_RECORDS_MAX, wait_ms) => read,
            () = pages.closed() => return,
        };
        match read {
            Ok(RecordsPage { records, next, .. }) => {
                let records: Vec<_> = records.into_iter().map(record_out).collect();
                (last_records, cursor) = (records.len(), next);
                let shard_end = next.is_none();
                let response = v1::SubscribeResponse { shard_id: shard_id.clone(), records, shard_end };
                if pages.send(Ok(response)).await.is_err() || shard_end {
                    return;
                }
            }
            Err(error) if error.is_unavailable() => tokio::time::sleep(RETRY).await,
            Err(error) => {
                let _ = pages.send(Err(status(&error))).await; // the subscriber may be gone
                return;
            }
        }
    }
}
