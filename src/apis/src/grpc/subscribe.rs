//! Subscriptions: push the records of all shards of a stream to a client.
//!
//! A shard is read after its parent, so the records of each item are in order. Clients stop when all shards that they know
//! have ended, so each child has a response before its parent's end. They also take an empty response to mean that a shard
//! has nothing more for now. So a child is announced by its first page, or by its own end.

use std::sync::Arc;

use futures::{StreamExt, future::BoxFuture, stream::BoxStream};
use tokio::{
    sync::{Mutex, mpsc, oneshot, watch},
    time::Instant,
};
use tokio_stream::wrappers::ReceiverStream;
use tonic::Status;
use watertable_core::{
    catalog::{Positions, ShardPosition},
    stream::{Cursor, Mark, Record, SequenceNumber, ShardId, Start, StreamArn},
};
use watertable_engine::{
    feeds::LogReader,
    guard::Guarded,
    node::{
        CUT_OFF_CHECK_INTERVAL, Error, NextShard, PositionMarks, ReadTimeline, SMALL_PAGE_BYTES,
        SubscriptionStart,
    },
    operations::{streams, subscriptions},
};
use watertable_wire::rpc::wire::v1;

use super::{
    error::ending_status,
    page_turns::{PageTurns, Turn},
    streams::record_out,
};

/// Most responses queued for a subscriber, over all its shards. If it does not read, reading of the shards stops.
const PAGES_MAX: usize = 4;
/// Most records in a page. Larger pages are no faster, and hold up the node's other tasks for longer.
const PAGE_RECORDS_MAX: usize = 250;

pub(super) type Pushed = Result<v1::SubscribeResponse, Status>;
/// A response, with its turn if it is large.
type Queued = (Pushed, Option<Turn>);

fn start_in(request: &v1::SubscribeRequest) -> Result<Start, Error> {
    match (request.start(), request.timestamp_ms) {
        (v1::ShardIteratorType::TrimHorizon, None) => Ok(Start::TrimHorizon),
        (v1::ShardIteratorType::Latest, None) => Ok(Start::Latest),
        (v1::ShardIteratorType::AtTimestamp, Some(ms)) => Ok(Start::Timestamp(ms)),
        // A client that names every shard needs no start.
        (v1::ShardIteratorType::Unspecified, None) if !request.resume.is_empty() => Ok(Start::TrimHorizon),
        _ => Err(Error::Invalid(
            "start must be TRIM_HORIZON or LATEST, or AT_TIMESTAMP with a timestamp_ms".to_owned(),
        )),
    }
}

fn position_out((shard, number): (ShardId, SequenceNumber)) -> v1::ShardPosition {
    v1::ShardPosition { shard_id: shard.to_string(), sequence_number: number.to_string() }
}

/// Begins a subscription; it ends when the receiver is dropped or all shards are closed and read.
pub(super) async fn subscribe(
    caller: &Guarded,
    request: v1::SubscribeRequest,
) -> Result<BoxStream<'static, Pushed>, Error> {
    let arn = match (request.stream_arn.as_str(), request.table_name.as_str()) {
        (arn, "") => streams::authorize(caller, arn)?,
        ("", name) => streams::latest(caller, name).await?,
        _ => return Err(Error::Invalid("give either stream_arn or table_name".to_owned())),
    };
    let resume =
        request.resume.iter().map(|it| (it.shard_id.as_str(), it.sequence_number.as_str())).collect();
    let SubscriptionStart { positions, marks, placed, trimmed, roots, timeline } =
        subscriptions::begin(caller, &arn, start_in(&request)?, resume).await?;
    let times = subscriptions::ResolvedTimes::new(caller, &arn, request.resolved_interval_ms)?;
    let opening = v1::SubscribeResponse {
        starts: placed.into_iter().map(position_out).collect(),
        superseded: trimmed.iter().map(ToString::to_string).collect(),
        root_shard_ids: roots.iter().map(|root| root.id.to_string()).collect(),
        ..Default::default()
    };
    let (pages, receiver) = mpsc::channel(PAGES_MAX);
    let sent = times.map(|times| {
        let (sent, watched) = watch::channel(subscriptions::Sent::new());
        caller.spawn("resolved times", push_times(times, watched, pages.clone()));
        sent
    });
    let subscription = Arc::new(Subscription {
        caller: caller.clone(),
        arn,
        positions,
        marks,
        timeline,
        opening: Mutex::new(opening),
        pages,
        turns: PageTurns::new(subscriptions::memory(caller)),
        sent,
    });
    for root in roots {
        subscription.follow(root, None);
    }
    Ok(ReceiverStream::new(receiver).map(|(pushed, _turn)| pushed).boxed())
}

/// Pushes resolved times, until the tasks of all shards have ended.
async fn push_times(
    mut times: subscriptions::ResolvedTimes,
    mut sent: watch::Receiver<subscriptions::Sent>,
    pages: mpsc::Sender<Queued>,
) {
    while let resolved_ms @ Some(_) = times.next(&mut sent).await {
        let response = v1::SubscribeResponse { resolved_ms, ..Default::default() };
        let _ = pages.send((Ok(response), None)).await; // the subscriber may be gone
    }
}

/// What the tasks of a subscription's shards share.
struct Subscription {
    caller: Guarded,
    arn: StreamArn,
    /// Where it began.
    positions: Positions,
    marks: PositionMarks,
    timeline: ReadTimeline,
    /// What only the first response says. Locked until that is queued.
    opening: Mutex<v1::SubscribeResponse>,
    pages: mpsc::Sender<Queued>,
    turns: PageTurns,
    /// Present if the subscriber wants resolved times.
    sent: Option<watch::Sender<subscriptions::Sent>>,
}

/// The handshake between a child and its parent: the child is announced, then the parent ends.
struct Succession {
    /// Dropped once the child is announced.
    announced: oneshot::Sender<()>,
    /// Closed once the parent's end is sent.
    parent_ended: oneshot::Receiver<()>,
}

/// The task that pushes the records of one shard.
struct ShardTask {
    subscription: Arc<Subscription>,
    id: ShardId,
    /// See [`NextShard::is_passed`].
    is_passed: bool,
    /// Where it reads next; `None`: at the trim horizon, wherever that is.
    cursor: Option<Cursor>,
    /// See [`NextShard::mark`].
    mark: Option<Mark>,
    /// Its start for the client, and its parent's handshake; both until its first response.
    start: Option<SequenceNumber>,
    succession: Option<Succession>,
    /// While the shard is unavailable: when to check whether to go on waiting for it.
    check_at: Option<Instant>,
    /// Whether its next page is likely to be large.
    is_behind: bool,
    /// That of the page which it has read and not sent.
    turn: Option<Turn>,
}

impl Subscription {
    /// Starts the task that pushes the records of a shard.
    fn follow(self: &Arc<Self>, shard: NextShard, succession: Option<Succession>) {
        let (cursor, start) = shard.start.unzip();
        let mut task = ShardTask {
            subscription: self.clone(),
            id: shard.id,
            is_passed: shard.is_passed,
            cursor,
            mark: shard.mark,
            start,
            succession,
            check_at: None,
            is_behind: true,
            turn: None,
        };
        let task: BoxFuture<'static, ()> = Box::pin(async move {
            // The handshake is kept until an error is sent: the parent's end must not overtake that.
            if let Err(error) = task.push().await {
                let _ = task.subscription.pages.send((Err(ending_status(&error)), None)).await; // the subscriber may be gone
            }
        });
        self.caller.spawn("subscription", task);
    }
}

impl ShardTask {
    /// Pushes the records of the shard, and has its children followed. Returns early if the subscriber is gone.
    async fn push(&mut self) -> Result<(), Error> {
        let subscription = self.subscription.clone();
        let Subscription { caller, arn, positions, marks, pages, sent, .. } = &*subscription;
        let mut reader = LogReader::new(ShardPosition::At(self.cursor));
        reader.note(self.mark);
        if sent.is_some() {
            reader.wake_at_any_entry();
        }
        let last = loop {
            let read = tokio::select! {
                read = self.read(&mut reader) => read,
                () = pages.closed() => return Ok(()),
            };
            let records = match read {
                // The shard is trimmed and forgotten. Its successors tell whether records were missed.
                Err(Error::NotFound(_)) => break Vec::new(),
                Err(Error::Trimmed) if self.is_passed => break Vec::new(),
                Ok(None) => {
                    self.on_unavailable()?;
                    continue;
                }
                read => read?.unwrap_or_default(),
            };
            self.check_at = None;
            if self.cursor.is_none() && records.is_empty() {
                self.start = reader
                    .position()
                    .cursor()
                    .map(|it| subscriptions::number_before(caller, arn, self.id, it, reader.mark()));
            }
            let after = records.last().map(|record| Cursor::after(record.sequence_number));
            self.cursor = reader.position().cursor().or(after).or(self.cursor);
            let records = records.into_iter().map(record_out).collect();
            if reader.position().is_done() {
                break records;
            }
            self.send(v1::SubscribeResponse { records, ..Default::default() }).await;
            if let Some((sent, cursor)) = sent.as_ref().zip(self.cursor) {
                sent.send_modify(|sent| _ = sent.insert(self.id.group, cursor));
            }
        };
        let children = loop {
            match subscriptions::next_shards(caller, arn, positions, marks, self.id, self.cursor).await {
                Ok(None) if pages.is_closed() => return Ok(()),
                Ok(None) => match self.on_unavailable() {
                    Ok(()) => tokio::time::sleep(subscriptions::POLL_INTERVAL).await,
                    Err(error) => break Err(error),
                },
                children => break children.map(Option::unwrap_or_default),
            }
        };
        let mut response = v1::SubscribeResponse { records: last, ..Default::default() };
        let is_last = children.as_ref().is_ok_and(Vec::is_empty) && self.succession.is_none();
        if !is_last && !response.records.is_empty() {
            self.send(std::mem::take(&mut response)).await;
        }
        let mut waiting = Vec::new();
        for child in children? {
            let (announced, is_announced) = oneshot::channel();
            let (ended, parent_ended) = oneshot::channel::<()>();
            subscription.follow(child, Some(Succession { announced, parent_ended }));
            waiting.push((is_announced, ended));
        }
        for (is_announced, _) in &mut waiting {
            let _ = is_announced.await; // nothing is ever sent
        }
        let is_superseded = !waiting.is_empty();
        let superseded = is_superseded.then(|| self.id.to_string()).into_iter().collect();
        self.send(v1::SubscribeResponse { shard_end: true, superseded, ..response }).await;
        Ok(())
    }

    /// Reads the next page, and takes a turn for it if it is large.
    async fn read(&mut self, reader: &mut LogReader) -> Result<Option<Vec<Record>>, Error> {
        let Subscription { caller, arn, timeline, turns, .. } = &*self.subscription;
        loop {
            let before = reader.position().clone();
            let read = subscriptions::poll(caller, arn, self.id, *timeline, reader, PAGE_RECORDS_MAX);
            let (page, turn) = if self.is_behind { turns.read(read).await } else { (read.await, None) };
            let page = page?;
            let bytes: usize = page.iter().flatten().map(|record| record.size_bytes).sum();
            self.is_behind = bytes >= SMALL_PAGE_BYTES;
            if !self.is_behind {
                return Ok(page);
            }
            let turn = turn.or_else(|| turns.try_take()).filter(|_| turns.has_room());
            self.turn = turn.map(|turn| turn.holding(bytes));
            if self.turn.is_some() {
                return Ok(page);
            }
            drop(page);
            reader.seek(before);
            turns.until_room().await;
        }
    }

    /// Errors: the subscription must end, so that the client tries another node. Never at once: the other shards may have records
    /// here, and there may be no other node.
    fn on_unavailable(&mut self) -> Result<(), Error> {
        let now = Instant::now();
        if now < *self.check_at.get_or_insert(now + CUT_OFF_CHECK_INTERVAL) {
            return Ok(());
        }
        self.check_at = Some(now + CUT_OFF_CHECK_INTERVAL);
        subscriptions::ensure_worth_waiting(&self.subscription.caller, &self.subscription.arn, self.id)
    }

    /// Sends a response. After a child's first, it waits for the parent's end.
    async fn send(&mut self, mut response: v1::SubscribeResponse) {
        response.shard_id = self.id.to_string();
        let mut opening = self.subscription.opening.lock().await;
        response.root_shard_ids = std::mem::take(&mut opening.root_shard_ids);
        response.superseded.append(&mut opening.superseded);
        response.starts = std::mem::take(&mut opening.starts);
        let start = self.start.take().filter(|_| response.records.is_empty());
        response.starts.extend(start.map(|number| position_out((self.id, number))));
        let _ = self.subscription.pages.send((Ok(response), self.turn.take())).await; // the next read notices if the subscriber is gone
        drop(opening);
        if let Some(Succession { announced, parent_ended }) = self.succession.take() {
            drop(announced);
            let _ = parent_ended.await; // nothing is ever sent
        }
    }
}
