//! Following a stream: all its shards, across interruptions.
//!
//! A subscription remembers the last record it handed out of each shard, or where the node says that it has started there.
//! When its connection breaks, it resumes at these positions at another node. It forgets shards that are finished.
//!
//! A subscription from LATEST begins only once a node has named its starts. So no clock decides where it resumes.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use prost::Message;
use tonic::{Status, Streaming};
use watertable_wire::rpc::wire::v1;

use super::error::Error;
use super::method::Method;
use super::pool::Node;
use super::reopening::Reopening;
use super::retry::Failure;
use super::{Client, Record, SequenceNumber, Start};

/// An event of a subscription.
#[derive(Clone, Debug)]
pub enum Delivery {
    /// The next records of a shard, in order; at least one.
    Records(Arc<str>, Vec<Record>),
    /// A shard was read to the current end of its log. Without a shard: there is a new [resolved time](Subscription::resolved_ms).
    Idle(Arc<str>),
    /// A shard is closed and was read to its end.
    ShardEnd(Arc<str>),
}

/// A subscription to a stream. Dropping it ends it.
pub struct Subscription {
    reopening: Reopening,
    arn: String,
    start: Start,
    /// The last record received of each shard, or the start there.
    positions: BTreeMap<String, String>,
    open: Option<(Arc<Node>, Streaming<Bytes>)>,
    /// The response that has named the starts of LATEST, until it is handed out.
    first: Option<v1::SubscribeResponse>,
    /// Records of one shard that `next` has received and not handed out yet.
    waiting: VecDeque<(Arc<str>, Record)>,
    /// The record before them.
    before_waiting: Option<SequenceNumber>,
    /// Shards that have not yet been read to the end of their logs.
    behind: BTreeSet<String>,
    /// Those that have; `None` once all have.
    drained: Option<BTreeSet<String>>,
    /// Known shards whose end has not been handed out.
    unended: BTreeSet<String>,
    resolved_interval_ms: u32,
    resolved_ms: Option<u64>,
}

impl Client {
    /// Follows a stream from `start` (TRIM_HORIZON, LATEST or a time). Shards in `resume` start behind the given
    /// sequence number. Errors: those of opening the subscription; later ones are returned by `next_delivery`.
    pub async fn subscribe(
        &self,
        stream_arn: &str,
        start: Start,
        resume: BTreeMap<String, SequenceNumber>,
    ) -> Result<Subscription, Error> {
        self.subscribe_resolved(stream_arn, start, resume, Duration::ZERO).await
    }

    /// The same, with a [resolved time](Subscription::resolved_ms) at this interval: from 50 ms to an hour.
    pub async fn subscribe_resolved(
        &self,
        stream_arn: &str,
        start: Start,
        resume: BTreeMap<String, SequenceNumber>,
        interval: Duration,
    ) -> Result<Subscription, Error> {
        let stream = self.describe_stream(stream_arn).await?;
        let shards: BTreeSet<String> = stream.shards.into_iter().map(|shard| shard.id).collect();
        let mut subscription = Subscription {
            reopening: Reopening::new(self),
            arn: stream_arn.to_owned(),
            start,
            positions: resume.into_iter().map(|(shard, number)| (shard, number.to_string())).collect(),
            open: None,
            first: None,
            waiting: VecDeque::new(),
            before_waiting: None,
            behind: shards.clone(),
            drained: Some(BTreeSet::new()),
            unended: shards,
            resolved_interval_ms: u32::try_from(interval.as_micros().div_ceil(1000)).unwrap_or(u32::MAX),
            resolved_ms: None,
        };
        subscription.ensure_open().await?;
        if let Start::Latest = subscription.start {
            subscription.learn_starts().await?;
        }
        Ok(subscription)
    }
}

impl Subscription {
    /// The next records, or the news that there are none at the moment. `None`: the stream is off and was read to its
    /// end. Errors: `Rejected` if the position was trimmed or the stream is gone; `Unavailable` if no node has answered
    /// for longer than the client's deadline. Calling it again tries again.
    pub async fn next_delivery(&mut self) -> Result<Option<Delivery>, Error> {
        let Some(response) = self.next_undecoded().await? else { return Ok(None) };
        let shard: Arc<str> = response.shard_id.as_str().into();
        if !response.records.is_empty() {
            let records = response.records.into_iter().map(Record::from_wire).collect::<Result<_, _>>()?;
            return Ok(Some(Delivery::Records(shard, records)));
        }
        Ok(Some(if response.shard_end { Delivery::ShardEnd(shard) } else { Delivery::Idle(shard) }))
    }

    /// The next record and its shard. `None`: the stream is off and was read to its end.
    pub async fn next(&mut self) -> Result<Option<(Arc<str>, Record)>, Error> {
        loop {
            if let Some(next) = self.waiting.pop_front() {
                self.before_waiting = Some(next.1.sequence_number.clone());
                return Ok(Some(next));
            }
            match self.next_delivery().await? {
                Some(Delivery::Records(shard, records)) => {
                    self.waiting.extend(records.into_iter().map(|record| (shard.clone(), record)));
                }
                Some(Delivery::Idle(_) | Delivery::ShardEnd(_)) => {}
                None => return Ok(None),
            }
        }
    }

    /// Like `next_delivery`, but leaves the items encoded, for callers that only count them.
    pub async fn next_undecoded(&mut self) -> Result<Option<v1::SubscribeResponse>, Error> {
        let response = match self.first.take() {
            None => self.receive().await?,
            first => first,
        };
        Ok(response.inspect(|response| self.note(response)))
    }

    /// Replaces LATEST by the positions that it stands for now.
    async fn learn_starts(&mut self) -> Result<(), Error> {
        // Resolved times come without a shard, and without starts.
        while self.first.as_ref().is_none_or(|response| response.shard_id.is_empty()) {
            let Some(response) = self.receive().await? else { break };
            self.note_starts(&response);
            self.first = Some(response);
        }
        // A shard that these positions do not cover has begun since.
        self.start = Start::TrimHorizon;
        Ok(())
    }

    async fn receive(&mut self) -> Result<Option<v1::SubscribeResponse>, Error> {
        loop {
            self.ensure_open().await?;
            let Some((node, stream)) = &mut self.open else { continue };
            let failure = match stream.message().await {
                Ok(Some(message)) => {
                    self.reopening.heard_from(node);
                    return v1::SubscribeResponse::decode(message).map(Some).map_err(Error::malformed);
                }
                // A node that shuts down may end the call as if everything were read. It is true only if every shard
                // has ended, or if a second subscription also ends without any message.
                Ok(None) if self.unended.is_empty() || self.reopening.is_broken() => return Ok(None),
                Ok(None) => Failure::from(Status::unavailable("the subscription was ended by the node")),
                Err(status) => Failure::from(status),
            };
            if let Some((node, _)) = self.open.take() {
                self.reopening.broke(node, failure).await?;
            }
        }
    }

    /// Whether every shard has said at least once that it has no more records. Then all records that existed at the start
    /// have been received.
    pub fn caught_up(&self) -> bool {
        self.drained.is_none()
    }

    /// The newest resolved time, ms since 1970: all records with a [`Record::committed_ms`] up to it have been handed out.
    pub fn resolved_ms(&self) -> Option<u64> {
        self.resolved_ms
    }

    /// The last record handed out of each unfinished shard, or the start there: pass it to `subscribe` as `resume`.
    pub fn positions(&self) -> BTreeMap<String, SequenceNumber> {
        let received = self
            .positions
            .iter()
            .map(|(shard, number)| (shard.clone(), SequenceNumber::new(number.as_str())));
        let unfinished = self.waiting.front().map(|(shard, _)| shard.to_string());
        let mut positions: BTreeMap<_, _> = received.collect();
        positions.extend(unfinished.zip(self.before_waiting.clone()));
        positions
    }

    fn note(&mut self, response: &v1::SubscribeResponse) {
        let shard = &response.shard_id;
        self.resolved_ms = response.resolved_ms.or(self.resolved_ms);
        self.note_starts(response);
        if let Some(last) = response.records.last() {
            match self.positions.get_mut(shard) {
                Some(position) => position.clone_from(&last.sequence_number),
                None => drop(self.positions.insert(shard.clone(), last.sequence_number.clone())),
            }
        }
        for finished in &response.superseded {
            self.positions.remove(finished);
        }
        if !response.root_shard_ids.is_empty() {
            self.unended = response.root_shard_ids.iter().cloned().collect();
            self.behind.clone_from(&self.unended);
            self.drained.iter_mut().for_each(BTreeSet::clear);
        }
        if response.shard_end {
            self.unended.remove(shard);
        } else if !shard.is_empty() && !self.unended.contains(shard) {
            self.unended.insert(shard.clone());
        }
        self.note_progress(response);
    }

    fn note_starts(&mut self, response: &v1::SubscribeResponse) {
        for start in &response.starts {
            self.positions.entry(start.shard_id.clone()).or_insert_with(|| start.sequence_number.clone());
        }
    }

    /// A child has its first response before its parent's end, so a lineage is behind until its newest shard is not.
    fn note_progress(&mut self, response: &v1::SubscribeResponse) {
        let Some(drained) = &mut self.drained else { return };
        let shard = &response.shard_id;
        if response.shard_end || response.records.is_empty() {
            self.behind.remove(shard);
            drained.insert(shard.clone());
        } else if !drained.contains(shard) {
            self.behind.insert(shard.clone());
        }
        if self.behind.is_empty() || (shard.is_empty() && response.records.is_empty()) {
            self.drained = None;
        }
    }

    /// Opens the subscription, unless it is open.
    async fn ensure_open(&mut self) -> Result<(), Error> {
        while self.open.is_none() {
            let node = self.reopening.node();
            let request = tokio_stream::once(self.request().encode_to_vec().into());
            match self.reopening.client.open(&node, Method::SUBSCRIBE, request).await {
                Ok(stream) => self.open = Some((node, stream)),
                Err(failure) => self.reopening.refused(node, failure).await?,
            }
        }
        Ok(())
    }

    fn request(&self) -> v1::SubscribeRequest {
        let positions = self.positions.iter();
        let resume = positions.map(|(shard, number)| v1::ShardPosition {
            shard_id: shard.clone(),
            sequence_number: number.clone(),
        });
        v1::SubscribeRequest {
            stream_arn: self.arn.clone(),
            table_name: String::new(),
            start: self.start.wire_type().into(),
            timestamp_ms: self.start.timestamp_ms(),
            resume: resume.collect(),
            resolved_interval_ms: self.resolved_interval_ms,
        }
    }
}
