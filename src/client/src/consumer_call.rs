//! One call of `Consumers.Consume`: pulls batches, returns their credit, and drops those of revoked shards.
//!
//! Dropping any future of this module loses no message in either direction.

use std::{collections::VecDeque, sync::Arc};

use bytes::Bytes;
use futures::FutureExt;
use prost::{DecodeError, Message};
use tokio::sync::mpsc;
use tonic::{Status, Streaming};
use watertable_wire::rpc::wire::v1::{self, consume_request::Request, consume_response::Response};

use super::{credit::HeldCredit, pool::Node};

/// Most messages that are read ahead to find revocations.
const LOOK_AHEAD_MAX: usize = 1024;

/// What a read of the call brings.
#[expect(
    clippy::large_enum_variant,
    reason = "nearly all arrivals are messages, so a box would save nothing"
)]
pub(super) enum Arrival {
    /// `None`: a message of a kind that this version does not know.
    Message(Option<Response>),
    Malformed(DecodeError),
    /// The node has ended the call without an error.
    End,
    Broken(Status),
}

pub(super) struct ConsumerCall {
    pub node: Arc<Node>,
    requests: mpsc::Sender<Bytes>,
    responses: Streaming<Bytes>,
    /// Requests that wait for room in `requests`.
    unsent: VecDeque<Request>,
    /// What has arrived and is not handed out yet.
    arrived: VecDeque<Arrival>,
    /// Whether the node waits for a pull before each batch.
    is_pulled: bool,
    /// Whether a pull is not answered yet.
    is_pulling: bool,
    held: HeldCredit,
}

impl ConsumerCall {
    pub(super) fn new(node: Arc<Node>, requests: mpsc::Sender<Bytes>, responses: Streaming<Bytes>) -> Self {
        Self {
            node,
            requests,
            responses,
            unsent: VecDeque::new(),
            arrived: VecDeque::new(),
            is_pulled: false,
            is_pulling: false,
            held: HeldCredit::default(),
        }
    }

    pub(super) async fn send(&mut self, request: Request) {
        self.unsent.push_back(request);
        self.flush().await;
    }

    async fn flush(&mut self) {
        while !self.unsent.is_empty() {
            // If the connection is broken, the next read notices.
            let Ok(permit) = self.requests.reserve().await else { return self.unsent.clear() };
            let request = v1::ConsumeRequest { request: self.unsent.pop_front() };
            permit.send(request.encode_to_vec().into());
        }
    }

    /// Has the credit of a message's batch given back with its acknowledgement, or when its shard is revoked.
    pub(super) fn track_credit(&mut self, response: &Response) {
        match response {
            Response::Batch(batch) => self.held.hold(&batch.shard_id, batch.batch, credit_of(batch)),
            Response::Revoked(shard) => {
                let credit = self.held.release(&shard.shard_id, u64::MAX);
                self.give_credit(credit);
            }
            Response::Opened(_) | Response::Assigned(_) => {}
        }
    }

    pub(super) async fn acknowledge(&mut self, acknowledge: v1::Acknowledge) {
        let credit = self.held.release(&acknowledge.shard_id, acknowledge.batch);
        self.unsent.push_back(Request::Acknowledge(acknowledge));
        self.give_credit(credit);
        self.flush().await;
    }

    fn give_credit(&mut self, records: u32) {
        if records > 0 {
            self.unsent.push_back(Request::Credit(records));
        }
    }

    pub(super) async fn receive(&mut self) -> Arrival {
        loop {
            if self.arrived.is_empty() {
                if self.is_pulled && !self.is_pulling {
                    self.unsent.push_back(Request::Pull(1));
                    self.is_pulling = true;
                }
                self.flush().await;
                let read = self.responses.message().await;
                self.on_read(read);
            }
            if self.is_pulled {
                self.look_ahead();
            }
            if let Some(arrival) = self.arrived.pop_front() {
                return arrival;
            }
        }
    }

    /// Reads what has arrived already: a revocation may wait behind a batch.
    fn look_ahead(&mut self) {
        while self.arrived.len() < LOOK_AHEAD_MAX
            && matches!(self.arrived.back(), Some(Arrival::Message(_)))
            && let Some(read) = self.responses.message().now_or_never()
        {
            self.on_read(read);
        }
    }

    fn on_read(&mut self, read: Result<Option<Bytes>, Status>) {
        let arrival = match read.map(|bytes| bytes.map(v1::ConsumeResponse::decode)) {
            Ok(Some(Ok(message))) => Arrival::Message(message.response),
            Ok(Some(Err(error))) => Arrival::Malformed(error),
            Ok(None) => Arrival::End,
            Err(status) => Arrival::Broken(status),
        };
        match &arrival {
            Arrival::Message(Some(Response::Opened(opened))) => {
                self.is_pulled = opened.delivery() == v1::ConsumerDelivery::Pull;
            }
            Arrival::Message(Some(Response::Batch(_))) => self.is_pulling = false,
            Arrival::Message(Some(Response::Revoked(shard))) => self.drop_batches(&shard.shard_id),
            _ => {}
        }
        self.arrived.push_back(arrival);
    }

    /// Drops the waiting batches of a revoked shard, and the resolved times that count on them.
    fn drop_batches(&mut self, shard_id: &str) {
        let mut credit = 0;
        self.arrived.retain(|arrival| {
            let Arrival::Message(Some(Response::Batch(batch))) = arrival else { return true };
            let is_dropped = batch.shard_id == shard_id || batch.resolved.is_some();
            if is_dropped {
                credit += credit_of(batch);
            }
            !is_dropped
        });
        self.give_credit(credit);
    }

    /// Ends the client's side, and returns once the node has ended its own.
    pub(super) async fn close(mut self) {
        self.flush().await;
        let Self { requests, mut responses, .. } = self;
        drop(requests);
        while let Ok(Some(_)) = responses.message().await {}
    }
}

fn credit_of(batch: &v1::ConsumedBatch) -> u32 {
    u32::try_from(batch.records.len() + batch.copied.len()).unwrap_or(u32::MAX)
}
