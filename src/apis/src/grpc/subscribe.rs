//! Subscriptions: push the records of all shards of a stream to a client.
//!
//! A shard is read after its parent, so the records of each item are in order. Clients stop when all shards that they know
//! have ended, so each child has a response before its parent's end. They also take an empty response to mean that a shard
//! has nothing more for now. So a child that existed when the subscription began is announced by its first page.

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex, PoisonError},
    time::Duration,
};

use futures::future::BoxFuture;
use tokio::sync::{mpsc, oneshot};
use tonic::Status;
use watertable_core::{
    catalog::{ShardPosition, StreamStatus},
    stream::{Cursor, ShardId, StreamArn},
};
use watertable_engine::{
    feeds::LogReader,
    guard::Guarded,
    node::{Error, ShardView},
    operations::streams::{self, IteratorStart, start_cursor},
};
use watertable_wire::rpc::wire::v1;

use super::{error::status, streams::record_out};

/// Most pages queued for a subscriber, over all its shards. If it does not read, reading of the shards stops.
const PAGES_MAX: usize = 4;
/// Most records in a page. Larger pages are no faster, and hold up the node's other tasks for longer.
const PAGE_RECORDS_MAX: usize = 250;
/// How often to check whether a stream has been turned on, or a shard has children.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

pub(super) type Pushed = Result<v1::SubscribeResponse, Status>;

/// Where a subscription starts in a shard.
fn start_in<'a>(
    request: &'a v1::SubscribeRequest,
    shard: &ShardView,
    is_oldest: bool,
) -> Result<IteratorStart<'a>, Error> {
    let positions =
        request.resume.iter().filter_map(|it| Some((ShardId::parse(&it.shard_id)?, &it.sequence_number)));
    // A position in a shard that has rolled over and is trimmed shows whether records were missed since.
    let counts =
        |id: &ShardId| *id == shard.id || (is_oldest && id.group == shard.id.group && *id < shard.id);
    if let Some((_, number)) = positions.filter(|(id, _)| counts(id)).max_by_key(|(id, _)| *id) {
        return Ok(IteratorStart::After(number));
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
    let (mut starts, mut oldest) = (BTreeMap::new(), Vec::new());
    for shard in &view.shards {
        // They are sorted, and a parent comes before its children.
        let is_oldest = shard.parent.is_none_or(|parent| !starts.contains_key(&parent));
        starts.insert(
            shard.id,
            start_cursor(caller, &arn, shard.id, start_in(&request, shard, is_oldest)?).await?,
        );
        oldest.extend(is_oldest.then_some(*shard));
    }
    let (pages, receiver) = mpsc::channel(PAGES_MAX);
    let subscription =
        Arc::new(Subscription { caller: caller.clone(), arn, starts: Mutex::new(starts), pages });
    for shard in oldest {
        subscription.follow(shard, None);
    }
    Ok(receiver)
}

/// What the tasks of a subscription's shards share.
struct Subscription {
    caller: Guarded,
    arn: StreamArn,
    /// Where to start in the shards that existed at the beginning, until they are begun.
    starts: Mutex<BTreeMap<ShardId, Option<Cursor>>>,
    pages: mpsc::Sender<Pushed>,
}

/// The handshake between a child and its parent: the child is announced, then the parent ends.
struct Succession {
    /// Dropped once the child is announced.
    announced: oneshot::Sender<()>,
    /// Closed once the parent's end is sent.
    parent_ended: oneshot::Receiver<()>,
}

impl Subscription {
    /// Starts the task that pushes the records of a shard.
    fn follow(self: &Arc<Self>, shard: ShardView, succession: Option<Succession>) {
        let this = self.clone();
        let task: BoxFuture<'static, ()> = Box::pin(async move {
            // It is kept until an error is sent: the parent's end must not overtake that.
            let mut succession = succession;
            if let Err(error) = this.push(shard, &mut succession).await {
                let _ = this.pages.send(Err(status(&error))).await; // the subscriber may be gone
            }
        });
        self.caller.spawn("subscription", task);
    }

    /// Pushes the records of one shard, and has its children followed. Returns early if the subscriber is gone.
    async fn push(
        self: &Arc<Self>,
        shard: ShardView,
        succession: &mut Option<Succession>,
    ) -> Result<(), Error> {
        let start = self.starts.lock().unwrap_or_else(PoisonError::into_inner).remove(&shard.id);
        if start.is_none() {
            self.send(shard.id, Vec::new(), false, succession).await;
        }
        let mut reader = LogReader::new(ShardPosition::At(start.unwrap_or(Some(Cursor::at(shard.starting)))));
        let last = loop {
            let read = tokio::select! {
                read = streams::poll(&self.caller, &self.arn, shard.id, &mut reader, PAGE_RECORDS_MAX) => read?,
                () = self.pages.closed() => return Ok(()),
            };
            let Some(records) = read else { continue };
            let records = records.into_iter().map(record_out).collect();
            if reader.position().is_done() {
                break records;
            }
            self.send(shard.id, records, false, succession).await;
        };
        let children = self.children(shard.id).await?;
        if children.is_empty() && succession.is_none() {
            self.send(shard.id, last, true, succession).await;
            return Ok(());
        }
        if !last.is_empty() || succession.is_some() {
            self.send(shard.id, last, false, succession).await;
        }
        let mut waiting = Vec::new();
        for child in children {
            let ((announced, is_announced), (ended, parent_ended)) =
                (oneshot::channel(), oneshot::channel::<()>());
            self.follow(child, Some(Succession { announced, parent_ended }));
            waiting.push((is_announced, ended));
        }
        for (is_announced, _) in &mut waiting {
            let _ = is_announced.await; // nothing is ever sent
        }
        self.send(shard.id, Vec::new(), true, succession).await;
        Ok(())
    }

    /// Sends a response. After a child's first, it waits for the parent's end.
    async fn send(
        &self,
        shard: ShardId,
        records: Vec<v1::Record>,
        shard_end: bool,
        succession: &mut Option<Succession>,
    ) {
        let response = v1::SubscribeResponse { shard_id: shard.to_string(), records, shard_end };
        let _ = self.pages.send(Ok(response)).await; // the next read notices if the subscriber is gone
        if let Some(Succession { announced, parent_ended }) = succession.take() {
            drop(announced);
            let _ = parent_ended.await; // nothing is ever sent
        }
    }

    /// The children of a shard that has ended, once this node's catalog knows of the end.
    async fn children(&self, parent: ShardId) -> Result<Vec<ShardView>, Error> {
        while !self.pages.is_closed() {
            let mut view = match streams::view(&self.caller, &self.arn).await {
                Err(Error::NotFound(_)) => break,
                view => view?,
            };
            if view.shards.iter().all(|shard| shard.id != parent || shard.ending.is_some()) {
                view.shards.retain(|shard| shard.parent == Some(parent));
                let are_trimmed = view.shards.is_empty() && view.status == StreamStatus::Enabled;
                return if are_trimmed { Err(Error::Trimmed) } else { Ok(view.shards) };
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        Ok(Vec::new())
    }
}
