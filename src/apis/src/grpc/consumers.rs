//! `watertable.v1.Consumers`: converts between proto and the messages of members.

use std::pin::Pin;

use futures::{Stream, StreamExt};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Request, Status, Streaming};
use watertable_core::{
    catalog::{ConsumerStart, SinkReport, StartingPosition},
    delivery::Filter,
    stream::{ShardId, StreamArn},
};
use watertable_engine::{
    feeds::{ConsumedBatch, Delivery, MemberEvent, MemberRequest, OpenConsumer, ResolvedTime},
    guard::Guarded,
    node::Error,
    operations::{
        consumers::{self, ConsumerDescription, ConsumerShardDescription, Phase},
        parameters::{self, Parameters},
        tables,
    },
};
use watertable_wire::rpc::{
    item::Item,
    wire::v1::{self, consume_request, consume_response, consumer_shard, consumers_server},
};

use super::{
    error::{ending_status, status},
    pushed::pushing,
    services::{Reply, Services, caller_of, reply},
    streams::record_out,
};

fn start_in(open: &v1::OpenConsumer) -> Result<ConsumerStart, Error> {
    use v1::ConsumerStart::{AtTimestamp, Latest, Position, Snapshot, TrimHorizon, Unspecified};
    let start = v1::ConsumerStart::try_from(open.start);
    match (start, open.timestamp_millis, &open.position) {
        (Ok(Unspecified | TrimHorizon), None, None) => Ok(ConsumerStart::TrimHorizon),
        (Ok(Latest), None, None) => Ok(ConsumerStart::Latest),
        (Ok(Snapshot), None, None) => Ok(ConsumerStart::Snapshot),
        (Ok(AtTimestamp), Some(ms), None) => Ok(ConsumerStart::Timestamp(ms)),
        (Ok(Position), None, Some(_)) => Ok(ConsumerStart::Position),
        _ => Err(Error::Invalid(
            "start must be TRIM_HORIZON, LATEST or SNAPSHOT with neither timestamp_millis nor position, AT_TIMESTAMP \
             with a timestamp_millis alone, or POSITION with a position alone"
                .to_owned(),
        )),
    }
}

fn start_out(start: ConsumerStart) -> v1::ConsumerStart {
    match start {
        ConsumerStart::TrimHorizon => v1::ConsumerStart::TrimHorizon,
        ConsumerStart::Latest => v1::ConsumerStart::Latest,
        ConsumerStart::Timestamp(_) => v1::ConsumerStart::AtTimestamp,
        ConsumerStart::Snapshot => v1::ConsumerStart::Snapshot,
        ConsumerStart::Position => v1::ConsumerStart::Position,
    }
}

fn delivery_in(delivery: i32) -> Result<Delivery, Error> {
    match v1::ConsumerDelivery::try_from(delivery) {
        Ok(v1::ConsumerDelivery::Unspecified) => Ok(Delivery::Push),
        Ok(v1::ConsumerDelivery::Pull) => Ok(Delivery::Pull),
        Ok(v1::ConsumerDelivery::Sequential) => Ok(Delivery::Sequential),
        Err(_) => Err(Error::Invalid(format!("this node does not know the delivery {delivery}"))),
    }
}

fn delivery_out(delivery: Delivery) -> v1::ConsumerDelivery {
    match delivery {
        Delivery::Push => v1::ConsumerDelivery::Unspecified,
        Delivery::Pull => v1::ConsumerDelivery::Pull,
        Delivery::Sequential => v1::ConsumerDelivery::Sequential,
    }
}

fn shard_in(shard_id: &str) -> Result<ShardId, Error> {
    ShardId::parse(shard_id).ok_or_else(|| Error::Invalid(format!("invalid shard_id: {shard_id}")))
}

fn request_in(request: v1::ConsumeRequest) -> Result<MemberRequest, Error> {
    match request.request {
        Some(consume_request::Request::Credit(more)) => Ok(MemberRequest::Credit(more)),
        Some(consume_request::Request::Acknowledge(v1::Acknowledge { shard_id, batch, committed })) => {
            let shard = shard_in(&shard_id)?;
            Ok(if committed {
                MemberRequest::Committed(shard, batch)
            } else {
                MemberRequest::Acknowledge(shard, batch)
            })
        }
        Some(consume_request::Request::Pull(batches)) => Ok(MemberRequest::Pull(batches)),
        Some(consume_request::Request::Retry(v1::RetryBatch { shard_id, batch })) => {
            Ok(MemberRequest::Retry(shard_in(&shard_id)?, batch))
        }
        Some(consume_request::Request::Advance(token)) => Ok(MemberRequest::Advance(token)),
        Some(consume_request::Request::ResolvedIntervalMillis(interval_ms)) => {
            Ok(MemberRequest::ResolvedInterval(interval_ms))
        }
        Some(consume_request::Request::Open(_)) => {
            Err(Error::Invalid("only the first message may be an open request".to_owned()))
        }
        None => Err(Error::Invalid("the message has no request".to_owned())),
    }
}

fn response_out(delivered: MemberEvent) -> v1::ConsumeResponse {
    let shard = |stream: &StreamArn, shard: ShardId| v1::ConsumedShard {
        stream_arn: stream.to_string(),
        shard_id: shard.to_string(),
    };
    let response = match delivered {
        MemberEvent::Opened { member, created, start, delivery } => {
            let (position, timeline) = start.map(|start| (start.position, start.timeline)).unzip();
            consume_response::Response::Opened(v1::ConsumerOpened {
                member_id: member,
                created,
                position,
                timeline,
                delivery: delivery_out(delivery).into(),
                accepts_intervals: true,
            })
        }
        MemberEvent::Assigned(stream, id) => consume_response::Response::Assigned(shard(&stream, id)),
        MemberEvent::Revoked(stream, id) => consume_response::Response::Revoked(shard(&stream, id)),
        MemberEvent::Batch(batch) => consume_response::Response::Batch(batch_out(*batch)),
        MemberEvent::Idle { has_gap } => consume_response::Response::Batch(v1::ConsumedBatch {
            idle: true,
            gap: has_gap,
            ..Default::default()
        }),
        MemberEvent::Resolved(ResolvedTime { time_ms, token }, position) => {
            let resolved = Some(v1::ResolvedTime { time_millis: time_ms, token });
            consume_response::Response::Batch(v1::ConsumedBatch { resolved, position, ..Default::default() })
        }
    };
    v1::ConsumeResponse { response: Some(response) }
}

fn batch_out(batch: ConsumedBatch) -> v1::ConsumedBatch {
    let copied_after =
        batch.records.first().filter(|_| batch.is_copy).map(|it| it.sequence_number.to_string());
    let (records, copied) = if batch.is_copy {
        let items = batch.records.into_iter().filter_map(|record| record.new_image);
        (Vec::new(), items.map(Item::from_encoded).collect())
    } else {
        (batch.records.into_iter().map(record_out).collect(), Vec::new())
    };
    v1::ConsumedBatch {
        stream_arn: batch.stream.to_string(),
        shard_id: batch.shard.to_string(),
        batch: batch.number,
        records,
        copied,
        copy_end: batch.copy_ends,
        shard_end: batch.shard_ends,
        gap: batch.has_gap,
        recovered: batch.was_recovered,
        at_risk: batch.at_risk,
        position: batch.position,
        acknowledgement: batch.acknowledgement,
        resolved: None,
        copied_after,
        attempt: batch.attempt,
        idle: false,
    }
}

fn shard_out(shard: ConsumerShardDescription) -> v1::ConsumerShard {
    let phase = match shard.phase {
        Phase::Copy => consumer_shard::Phase::Copy,
        Phase::Stream => consumer_shard::Phase::Stream,
        Phase::Done => consumer_shard::Phase::Done,
    };
    v1::ConsumerShard {
        stream_arn: shard.stream.to_string(),
        shard_id: shard.id.to_string(),
        member_id: shard.member,
        phase: phase.into(),
        sequence_number: shard.number.map(|number| number.to_string()),
        lag_millis: shard.lag.age_ms,
        lag_records: shard.lag_records.map(|(count, _)| count),
        lag_records_estimated: shard.lag_records.is_some_and(|(_, is_estimate)| is_estimate),
        gap: shard.lag.has_gap,
    }
}

fn consumer_out(consumer: ConsumerDescription) -> v1::Consumer {
    let members = consumer.members.into_iter().map(|member| v1::ConsumerMember {
        member_id: member.id,
        node_id: member.node.0,
        since_millis: member.since_ms,
        shards: u32::try_from(member.shards).unwrap_or(u32::MAX),
    });
    v1::Consumer {
        name: consumer.name,
        table_name: consumer.table_name,
        start: start_out(consumer.start).into(),
        created_millis: consumer.created_ms,
        members: members.collect(),
        shards: consumer.shards.into_iter().map(shard_out).collect(),
        later_shards: consumer.later_shards.into_iter().map(shard_out).collect(),
        lag_millis: consumer.lag_ms,
        at_risk: consumer.at_risk,
        gap: consumer.has_gap,
        lost_millis: consumer.lost_ms,
        backlog_millis: consumer.backlog_ms,
        filters: consumer.filters,
        position: consumer.position,
        sink: consumer.sink.map(|report| v1::SinkReport {
            destination: report.destination,
            behind_since_millis: report.behind_since_ms,
            problem: report.problem,
        }),
    }
}

fn open_in(caller: &Guarded, open: v1::OpenConsumer) -> Result<OpenConsumer, Error> {
    let start = start_in(&open)?;
    let projection = Some(open.projection_expression).filter(|text| !text.is_empty());
    let names = Some(open.expression_attribute_names).filter(|names| !names.is_empty());
    let given = Parameters { names, projection, ..Parameters::default() }.given();
    let projection = parameters::parse(given, caller)?.projection();
    let patterns = Filter::parse(&open.filters);
    Ok(OpenConsumer {
        table: tables::parse_name(&open.table_name)?,
        name: open.name,
        start,
        position: open.position,
        filter: patterns.map_err(|error| Error::Invalid(error.to_string()))?,
        patterns: open.filters,
        projection,
        credit: open.credit,
        positions: open.positions,
        transactions: open.transactions,
        resolved_interval_ms: open.resolved_interval_millis,
        is_exclusive: open.exclusive,
        is_guest: open.guest,
        delivery: delivery_in(open.delivery)?,
        until_idle: open.until_idle,
    })
}

async fn join(caller: Guarded, mut requests: Streaming<v1::ConsumeRequest>) -> Result<Responses, Status> {
    let first = requests.message().await?.and_then(|first| first.request);
    let Some(consume_request::Request::Open(open)) = first else {
        return Err(status(&Error::Invalid("the first message must be an open request".to_owned())));
    };
    let open = open_in(&caller, open).map_err(|error| status(&error))?;
    let table = open.table.clone();
    let membership = consumers::open(&caller, open).await.map_err(|error| status(&error))?;
    let (errors, error_receiver) = mpsc::channel(1);
    caller.spawn("consumer requests", listen(caller.clone(), requests, membership.requests, errors));
    let responses = ReceiverStream::new(membership.events);
    let responses = responses.map(move |delivered| {
        let copies = matches!(&delivered, Ok(MemberEvent::Batch(batch)) if batch.is_copy);
        consumers::authorize_member(&caller, &table, copies)
            .and(delivered)
            .map(response_out)
            .map_err(|error| ending_status(&error))
    });
    Ok(Box::pin(futures::stream::select(responses, ReceiverStream::new(error_receiver))))
}

type Responses = Pin<Box<dyn Stream<Item = Result<v1::ConsumeResponse, Status>> + Send>>;

/// Forwards a program's messages to its member, until either is gone, a message is invalid, or it must use another node.
async fn listen(
    caller: Guarded,
    mut requests: Streaming<v1::ConsumeRequest>,
    member: mpsc::Sender<MemberRequest>,
    errors: mpsc::Sender<Result<v1::ConsumeResponse, Status>>,
) {
    loop {
        let request = tokio::select! {
            request = requests.message() => request,
            () = member.closed() => return,
            error = caller.until_sent_away() => return drop(errors.send(Err(status(&error))).await),
        };
        let Ok(Some(request)) = request else { return };
        match request_in(request) {
            Ok(message) => {
                if member.send(message).await.is_err() {
                    return;
                }
            }
            Err(error) => {
                let _ = errors.send(Err(status(&error))).await; // the member may be gone
                return;
            }
        }
    }
}

#[tonic::async_trait]
impl consumers_server::Consumers for Services {
    type ConsumeStream = Responses;

    async fn consume(&self, request: Request<Streaming<v1::ConsumeRequest>>) -> Reply<Self::ConsumeStream> {
        join(caller_of(&request)?, request.into_inner()).await.map(pushing)
    }

    async fn get_consumer(&self, request: Request<v1::GetConsumerRequest>) -> Reply<v1::Consumer> {
        let caller = caller_of(&request)?;
        let v1::GetConsumerRequest { table_name, name } = request.into_inner();
        reply(consumers::get(&caller, &table_name, &name).await.map(consumer_out))
    }

    async fn list_consumers(
        &self,
        request: Request<v1::ListConsumersRequest>,
    ) -> Reply<v1::ListConsumersResponse> {
        let (caller, request) = (caller_of(&request)?, request.into_inner());
        let mut listed =
            consumers::list(&caller, &request.table_name).await.map_err(|error| status(&error))?;
        if request.count_records {
            consumers::count_records(&caller, &mut listed).await;
        }
        reply(Ok(v1::ListConsumersResponse { consumers: listed.into_iter().map(consumer_out).collect() }))
    }

    async fn rewind_consumer(&self, request: Request<v1::RewindConsumerRequest>) -> Reply<v1::Consumer> {
        let (caller, request) = (caller_of(&request)?, request.into_inner());
        let start = match (request.start(), request.timestamp_millis) {
            (v1::ConsumerStart::TrimHorizon, None) => StartingPosition::TrimHorizon,
            (v1::ConsumerStart::Latest, None) => StartingPosition::Latest,
            (v1::ConsumerStart::AtTimestamp, Some(ms)) => StartingPosition::Timestamp(ms),
            _ => {
                let why = "start must be TRIM_HORIZON or LATEST, or AT_TIMESTAMP with a timestamp_millis";
                return reply(Err(Error::Invalid(why.to_owned())));
            }
        };
        reply(consumers::rewind(&caller, &request.table_name, &request.name, start).await.map(consumer_out))
    }

    async fn update_consumer(&self, request: Request<v1::UpdateConsumerRequest>) -> Reply<v1::Consumer> {
        let caller = caller_of(&request)?;
        let v1::UpdateConsumerRequest { table_name, name, filters, dismiss_loss } = request.into_inner();
        let patterns = filters.map(|filters| filters.patterns);
        reply(consumers::update(&caller, &table_name, &name, patterns, dismiss_loss).await.map(consumer_out))
    }

    async fn report_sink(&self, request: Request<v1::ReportSinkRequest>) -> Reply<v1::ReportSinkResponse> {
        let caller = caller_of(&request)?;
        let v1::ReportSinkRequest { table_name, name, report, retry_count } = request.into_inner();
        let report = report.map(|v1::SinkReport { destination, behind_since_millis, problem }| SinkReport {
            destination,
            behind_since_ms: behind_since_millis,
            problem,
        });
        let stored = consumers::report_sink(&caller, &table_name, &name, report, retry_count).await;
        reply(stored.map(|retry_count| v1::ReportSinkResponse { retry_count }))
    }

    async fn delete_consumer(
        &self,
        request: Request<v1::DeleteConsumerRequest>,
    ) -> Reply<v1::DeleteConsumerResponse> {
        let caller = caller_of(&request)?;
        let v1::DeleteConsumerRequest { table_name, name } = request.into_inner();
        let deleted = consumers::delete(&caller, &table_name, &name).await;
        reply(deleted.map(|()| v1::DeleteConsumerResponse {}))
    }
}
