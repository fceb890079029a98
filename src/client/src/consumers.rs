//! Consumers: taking part in one, across interruptions.
//!
//! When its connection breaks, a [`Consumption`] opens again at another node. Unacknowledged records are then handed
//! out again, to this or another member. Acknowledgements of earlier deliveries are ignored. An exclusive member does
//! not open again: only its program knows where to start.
//!
//! A member pulls each batch when its program asks for the next event. An exclusive member, which loses no shard to another, is
//! pushed its batches instead.

use std::sync::Arc;

use futures::future::BoxFuture;
use parking_lot::Mutex;
use prost::Message;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::Status;
use watertable_core::model::{Item, TableName};
use watertable_wire::rpc::wire::v1::{self, consume_request, consume_response};

use super::{
    Client, Record,
    call::Target,
    consumer_call::{Arrival, ConsumerCall},
    error::{Error, Kind},
    items::decode,
    method::{Intent, Method},
    pool::Node,
    reopening::Reopening,
    retry::Failure,
};

pub use v1::{
    Consumer, ConsumerDelivery, ConsumerMember, ConsumerShard, ConsumerStart, OpenConsumer,
    consumer_shard::Phase as ConsumerPhase,
};

/// Capacity of the queue of requests to the node.
const REQUESTS_MAX: usize = 64;

/// Membership of this program in a consumer. Dropping it ends the membership: its shards go to the other members.
pub struct Consumption {
    reopening: Reopening,
    open: OpenConsumer,
    link: Option<ConsumerCall>,
    /// It outlives a read that times out: otherwise a program with short timeouts could never join again. The mutex only keeps
    /// this type `Sync`.
    opening: Mutex<Option<Opening>>,
    /// How often the call was opened.
    opened: u64,
    /// Whether the node ended the last call without an error.
    was_ended: bool,
}

/// What a member receives.
#[derive(Clone, Debug)]
pub enum Consumed {
    /// The member takes part, for the first time or again after an interruption.
    Opened {
        /// The id of the member.
        member_id: u64,
        /// Whether this call created the consumer.
        created: bool,
    },
    /// A shard was assigned to the member.
    Assigned(String),
    /// A shard was taken from the member.
    Revoked(String),
    /// Records, or items if the consumer started with a copy of the table.
    Batch(ConsumedBatch),
}

/// Records of one shard, in order, or copied items. If both are empty, the shard was read to the end of its log.
#[derive(Clone, Debug)]
pub struct ConsumedBatch {
    /// The shard.
    pub shard_id: String,
    /// The changes.
    pub records: Vec<Record>,
    /// Copied items, as they were when they were copied.
    pub copied: Vec<Item>,
    /// Whether the copy of the shard's partition ends with this batch.
    pub copy_end: bool,
    /// Whether the shard is closed and ends with this batch.
    pub shard_end: bool,
    /// Whether the consumer may have missed changes before this batch: they were trimmed before they could be sent, or
    /// the stream of the table was off for a while. It is also set if a recovery has lost changes that the
    /// consumer is known to have got.
    pub gap: bool,
    /// Whether the shard's partition was recovered since the last batch. Changes that the consumer had got may be lost, so
    /// a copy that the program keeps may differ from the table.
    pub recovered: bool,
    /// Whether these records are older than half the retention of the stream.
    pub at_risk: bool,
    /// The position of the consumer after this batch, if `OpenConsumer::positions` asked for it.
    pub position: Option<String>,
    /// A resolved time, ms since 1970, if `OpenConsumer::resolved_interval_millis` asked for them: every change with a
    /// [`Record::committed_ms`] up to it has been handed out here, or is acknowledged. Such a batch has no shard and no records.
    pub resolved_ms: Option<u64>,
    /// How often this member has been handed these records, from 1. Only [`Client::process`] hands them out again.
    pub attempt: u32,
    pub(super) acknowledgement: Option<String>,
    number: u64,
    opened: u64,
}

impl ConsumedBatch {
    fn from_wire(batch: v1::ConsumedBatch, opened: u64) -> Result<Self, Error> {
        let copied = batch.copied.iter().map(decode);
        Ok(Self {
            shard_id: batch.shard_id,
            records: batch.records.into_iter().map(Record::from_wire).collect::<Result<_, _>>()?,
            copied: copied.collect::<Result<_, _>>()?,
            copy_end: batch.copy_end,
            shard_end: batch.shard_end,
            gap: batch.gap,
            recovered: batch.recovered,
            at_risk: batch.at_risk,
            position: batch.position,
            resolved_ms: batch.resolved.map(|resolved| resolved.time_millis),
            attempt: batch.attempt.max(1),
            acknowledgement: batch.acknowledgement,
            number: batch.batch,
            opened,
        })
    }
}

impl Client {
    /// Joins a consumer. `open.credit` is how many records may be handed out without being acknowledged. Errors: those
    /// of opening the call; later ones are returned by `next`.
    ///
    /// An acknowledgement covers all earlier batches of its shard, also one that the program has failed to process.
    /// [`process`](Self::process) retries such a batch.
    pub async fn consume(&self, mut open: OpenConsumer) -> Result<Consumption, Error> {
        if open.delivery() == ConsumerDelivery::Unspecified && !open.exclusive {
            open.set_delivery(ConsumerDelivery::Pull);
        }
        let mut consumption = Consumption {
            reopening: Reopening::new(self),
            open,
            link: None,
            opening: Mutex::default(),
            opened: 0,
            was_ended: false,
        };
        consumption.ensure_open().await?;
        Ok(consumption)
    }

    /// Describes a consumer, with its lag. Errors: `Rejected` if it does not exist (`Error::is_not_found`).
    pub async fn consumer(&self, table: &TableName, name: &str) -> Result<Consumer, Error> {
        let request = v1::GetConsumerRequest { table_name: table.to_string(), name: name.to_owned() };
        self.call(Method::GET_CONSUMER, Target::Any, &request).await
    }

    /// The consumers of one table or of all tables, ordered by table and name.
    pub async fn list_consumers(&self, table: Option<&TableName>) -> Result<Vec<Consumer>, Error> {
        let table_name = table.map(ToString::to_string).unwrap_or_default();
        let request = v1::ListConsumersRequest { count_records: false, table_name };
        let answer: v1::ListConsumersResponse =
            self.call(Method::LIST_CONSUMERS, Target::Any, &request).await?;
        Ok(answer.consumers)
    }

    /// Moves a consumer that has no members, within its table's newest stream: to `TrimHorizon`, to `Latest`, or with
    /// `AtTimestamp` to a time in ms since 1970.
    pub async fn rewind_consumer(
        &self,
        table: &TableName,
        name: &str,
        start: ConsumerStart,
        timestamp_millis: Option<u64>,
    ) -> Result<Consumer, Error> {
        let request = v1::RewindConsumerRequest {
            table_name: table.to_string(),
            name: name.to_owned(),
            start: start.into(),
            timestamp_millis,
        };
        self.call(Method::REWIND_CONSUMER, Target::Any, &request).await
    }

    /// Stores what a sink says of itself with its consumer.
    pub async fn report_sink(
        &self,
        table: &TableName,
        name: &str,
        report: v1::SinkReport,
    ) -> Result<(), Error> {
        let request = v1::ReportSinkRequest {
            table_name: table.to_string(),
            name: name.to_owned(),
            report: Some(report),
            retry_count: None,
        };
        let _: v1::ReportSinkResponse = self.call(Method::REPORT_SINK, Target::Any, &request).await?;
        Ok(())
    }

    /// Tells the cluster how often a sink has committed items of its failure table. Returns the highest count that the cluster has
    /// been told. Without a `count`, it only asks.
    pub async fn count_sink_retries(
        &self,
        table: &TableName,
        name: &str,
        count: Option<u64>,
    ) -> Result<Option<u64>, Error> {
        let request = v1::ReportSinkRequest {
            table_name: table.to_string(),
            name: name.to_owned(),
            report: None,
            retry_count: count,
        };
        let response: v1::ReportSinkResponse = self.call(Method::REPORT_SINK, Target::Any, &request).await?;
        Ok(response.retry_count)
    }

    /// Deletes a consumer.
    pub async fn delete_consumer(&self, table: &TableName, name: &str) -> Result<(), Error> {
        let request = v1::DeleteConsumerRequest { table_name: table.to_string(), name: name.to_owned() };
        self.call(Method::DELETE_CONSUMER, Target::Any, &request).await
    }

    /// The consumers of one table or of all, with the number of records that wait in each shard.
    pub async fn list_consumers_with_counts(
        &self,
        table: Option<&TableName>,
    ) -> Result<Vec<Consumer>, Error> {
        let table_name = table.map(ToString::to_string).unwrap_or_default();
        let request = v1::ListConsumersRequest { table_name, count_records: true };
        let answer: v1::ListConsumersResponse =
            self.call(Method::LIST_CONSUMERS, Target::Any, &request).await?;
        Ok(answer.consumers)
    }

    /// Changes which records a consumer is to get: those that match one of the patterns, or all if there is none.
    pub async fn set_consumer_filters(
        &self,
        table: &TableName,
        name: &str,
        patterns: Vec<String>,
    ) -> Result<Consumer, Error> {
        let filters = Some(v1::update_consumer_request::Filters { patterns });
        let request = v1::UpdateConsumerRequest {
            table_name: table.to_string(),
            name: name.to_owned(),
            filters,
            dismiss_loss: false,
        };
        self.call(Method::UPDATE_CONSUMER, Target::Any, &request).await
    }

    /// Forgets that a consumer has lost records.
    pub async fn dismiss_consumer_loss(&self, table: &TableName, name: &str) -> Result<Consumer, Error> {
        let request = v1::UpdateConsumerRequest {
            table_name: table.to_string(),
            name: name.to_owned(),
            filters: None,
            dismiss_loss: true,
        };
        self.call(Method::UPDATE_CONSUMER, Target::Any, &request).await
    }
}

impl Consumption {
    /// The next event. `None`: the table is deleted and everything was read. Errors: `Rejected` if the consumer is
    /// deleted; `Unavailable` if no node has answered within the client's deadline. Calling it again tries again.
    ///
    /// Dropping the future loses no event, so it can be given a timeout.
    pub async fn next(&mut self) -> Result<Option<Consumed>, Error> {
        let Some(response) = self.next_undecoded().await? else { return Ok(None) };
        if let Some(link) = &mut self.link {
            link.track_credit(&response);
        }
        Ok(Some(match response {
            consume_response::Response::Opened(v1::ConsumerOpened { member_id, created, .. }) => {
                Consumed::Opened { member_id, created }
            }
            consume_response::Response::Assigned(shard) => Consumed::Assigned(shard.shard_id),
            consume_response::Response::Revoked(shard) => Consumed::Revoked(shard.shard_id),
            consume_response::Response::Batch(batch) => Consumed::Batch(self.decode(batch)?),
        }))
    }

    /// Decodes a batch that the current call has brought.
    pub(super) fn decode(&self, batch: v1::ConsumedBatch) -> Result<ConsumedBatch, Error> {
        ConsumedBatch::from_wire(batch, self.opened)
    }

    /// Like `next`, but returns the node's message. Answer it with [`send`](Self::send).
    pub async fn next_undecoded(&mut self) -> Result<Option<consume_response::Response>, Error> {
        loop {
            match self.ensure_open().await {
                // The node had ended the call because the table is gone.
                Err(error) if self.was_ended && error.is_not_found() => return Ok(None),
                opened => opened?,
            }
            let Some(link) = &mut self.link else { continue };
            let failure = match link.receive().await {
                Arrival::Message(response) => {
                    self.reopening.heard_from(&link.node);
                    self.was_ended = false;
                    // The consumer exists now. Opening again must continue at its position, not at the requested start.
                    (self.open.start, self.open.position, self.open.timestamp_millis) = (0, None, None);
                    let Some(response) = response else { continue };
                    return Ok(Some(response));
                }
                Arrival::Malformed(error) => return Err(Error::malformed(error)),
                // A node that shuts down may end the call as if all were read. Opening again shows whether it was.
                Arrival::End => {
                    self.was_ended = true;
                    Failure::from(Status::unavailable("the call was ended by the node"))
                }
                Arrival::Broken(status) => Failure::from(status),
            };
            if let Some(link) = self.link.take() {
                if self.open.exclusive {
                    return Err(failure.into_error(Intent::Read));
                }
                self.reopening.broke(link.node, failure).await?;
            }
        }
    }

    /// Acknowledges a batch and all batches before it of the same shard. Gives credit for as many new records.
    pub async fn acknowledge(&mut self, batch: &ConsumedBatch) {
        self.processed(batch, false).await;
    }

    /// The same, for a batch that a transaction has acknowledged ([`Transaction::acknowledge`](super::Transaction)).
    pub async fn committed(&mut self, batch: &ConsumedBatch) {
        self.processed(batch, true).await;
    }

    async fn processed(&mut self, batch: &ConsumedBatch, committed: bool) {
        let has_content = !batch.records.is_empty()
            || !batch.copied.is_empty()
            || batch.gap
            || batch.recovered
            || batch.copy_end;
        if let Some(link) = self.link_of(batch).filter(|_| has_content) {
            link.acknowledge(v1::Acknowledge {
                shard_id: batch.shard_id.clone(),
                batch: batch.number,
                committed,
            })
            .await;
        }
    }

    /// Gives a batch of a sequential member back, so that its records come again.
    pub(super) async fn retry(&mut self, batch: &ConsumedBatch) {
        if let Some(link) = self.link_of(batch).filter(|_| batch.resolved_ms.is_none()) {
            let retry = v1::RetryBatch { shard_id: batch.shard_id.clone(), batch: batch.number };
            link.send(consume_request::Request::Retry(retry)).await;
        }
    }

    /// The number of the call that is open, if one is.
    pub(super) fn call_number(&self) -> Option<u64> {
        self.link.as_ref().map(|_| self.opened)
    }

    /// The call that has brought a batch, unless it has ended.
    fn link_of(&mut self, batch: &ConsumedBatch) -> Option<&mut ConsumerCall> {
        self.link.as_mut().filter(|_| batch.opened == self.opened)
    }

    /// Ends the membership and waits until the acknowledgements have arrived.
    pub async fn close(mut self) {
        self.leave().await;
    }

    /// Like `close`, but the next read joins again.
    pub(super) async fn leave(&mut self) {
        let Some(link) = self.link.take() else { return };
        // Do not wait for ever for a node that does not answer.
        let _ = tokio::time::timeout(self.reopening.client.shared.options.deadline, link.close()).await;
    }

    /// Sends a message to the node, unless the call is broken.
    pub async fn send(&mut self, request: consume_request::Request) {
        if let Some(link) = &mut self.link {
            link.send(request).await;
        }
    }

    /// Opens the call, unless it is open.
    async fn ensure_open(&mut self) -> Result<(), Error> {
        while self.link.is_none() {
            if self.open.exclusive && self.opened > 0 {
                return Err(Error::local(
                    Kind::Unavailable,
                    "the exclusive member was interrupted: join again",
                ));
            }
            let opening = self.opening.get_mut();
            let opened = opening.get_or_insert_with(|| open_call(&self.reopening, &self.open)).await;
            *opening = None;
            match opened {
                Ok(call) => {
                    self.opened += 1;
                    self.link = Some(call);
                }
                Err((node, failure)) => self.reopening.refused(node, failure).await?,
            }
        }
        Ok(())
    }
}

/// An attempt to open the call. Errors: the node, and why it has failed there.
type Opening = BoxFuture<'static, Result<ConsumerCall, (Arc<Node>, Failure)>>;

fn open_call(reopening: &Reopening, open: &OpenConsumer) -> Opening {
    let client = reopening.client.clone();
    let node = reopening.node();
    let (requests, outgoing) = mpsc::channel(REQUESTS_MAX);
    let request = v1::ConsumeRequest { request: Some(consume_request::Request::Open(open.clone())) };
    requests.try_send(request.encode_to_vec().into()).expect("an empty queue has room");
    Box::pin(async move {
        match client.open(&node, Method::CONSUME, ReceiverStream::new(outgoing)).await {
            Ok(responses) => Ok(ConsumerCall::new(node, requests, responses)),
            Err(failure) => Err((node, failure)),
        }
    })
}
