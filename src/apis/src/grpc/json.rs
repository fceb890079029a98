//! The operations of `watertable.v1` in JSON, for the console and for scripts. The descriptors of the messages translate
//! between both, by protobuf's JSON mapping, so an operation has no code of its own here. Unlike in that mapping, 64-bit
//! integers are numbers, and members with default values are present.

use axum::{Router, body::Body};
use bytes::{BufMut, Bytes, BytesMut};
use futures::StreamExt;
use http_body_util::BodyExt;
use hyper::{Request, header};
use prost::Message;
use prost_reflect::{DynamicMessage, MessageDescriptor, MethodDescriptor, SerializeOptions};
use serde_json::{Deserializer, Serializer};
use tonic::{Code, Status, service::Routes};
use tower::ServiceExt;
use watertable_engine::{guard::Guarded, node::Error};
use watertable_wire::rpc::{
    DESCRIBED,
    wire::v1::{access_keys_server, items_server, statements_server, streams_server, transactions_server},
};

use super::{error, search};

const PACKAGE: &str = "watertable.v1.";
/// Before each message: whether it is compressed, and its length. Source: gRPC over HTTP2, "Length-Prefixed-Message".
const PREFIX_BYTES: usize = 5;

/// Most bytes of a request. Read, it takes many times that.
const REQUEST_BYTES_MAX: usize = 128 * 1024;
/// Larger responses are translated on other threads.
const HEAVY_BYTES_MIN: usize = 64 * 1024;

/// The services, to be called in JSON.
#[derive(Clone)]
pub(crate) struct Json {
    services: Router,
}

/// Finds an operation by its name: `watertable.v1.Triggers.CreateTrigger`. Subscriptions and consumers are not available in
/// JSON, nor are items, which DynamoDB's protocol has in its own JSON, nor changes of keys and members.
pub(crate) fn operation(name: &str) -> Option<MethodDescriptor> {
    let (service, method) = name.rsplit_once('.')?;
    let is_left_out = [
        access_keys_server::SERVICE_NAME,
        items_server::SERVICE_NAME,
        statements_server::SERVICE_NAME,
        transactions_server::SERVICE_NAME,
    ]
    .contains(&service);
    if !service.starts_with(PACKAGE)
        || is_left_out
        || [
            "RemoveNode",
            "UpdatePlanner",
            "RecoverPartition",
            "CreateInvitation",
            "RotateSecret",
            "StartScrub",
            "ReportSink",
            "ResetArchive",
        ]
        .contains(&method)
    {
        return None;
    }
    let service = DESCRIBED.get_service_by_name(service)?;
    service.methods().find(|it| it.name() == method && !it.is_client_streaming() && !it.is_server_streaming())
}

/// Finds one of the operations that respond with a line of JSON for each message.
pub(crate) fn streamed_operation(name: &str) -> Option<MethodDescriptor> {
    let method =
        name.strip_prefix("watertable.v1.Streams.").filter(|it| matches!(*it, "PlanUndo" | "Undo"))?;
    DESCRIBED.get_service_by_name(streams_server::SERVICE_NAME)?.methods().find(|it| it.name() == method)
}

fn from_json(operation: &MethodDescriptor, request: &[u8]) -> Result<DynamicMessage, Error> {
    check_length(request)?;
    let mut reader = Deserializer::from_slice(request);
    let read = DynamicMessage::deserialize(operation.input(), &mut reader);
    let read = read.and_then(|message| reader.end().map(|()| message));
    read.map_err(|error| Error::Invalid(format!("invalid request: {error}")))
}

impl Json {
    /// Begins a [`streamed_operation`]. An error after the first line is a last line with the member `error`.
    pub(crate) async fn stream(
        caller: &Guarded,
        operation: &MethodDescriptor,
        request: &[u8],
    ) -> Result<Body, Error> {
        let request = from_json(operation, request)?.transcode_to();
        let request = request.map_err(|error| Error::Invalid(format!("invalid request: {error}")))?;
        let reports = search::undo(caller, request, operation.name() == "Undo").await?;
        let kind = operation.output();
        Ok(Body::from_stream(reports.map(move |report| {
            let mut line = match report {
                Ok(report) => to_json(kind.clone(), report.encode_to_vec().into())?,
                Err(status) => serde_json::json!({ "error": status.message() }).to_string().into_bytes(),
            };
            line.push(b'\n');
            Ok::<_, Error>(line)
        })))
    }

    /// JSON for these services of a node.
    pub(crate) fn new(services: Routes) -> Self {
        Self { services: services.into_axum_router() }
    }

    /// Does an operation.
    pub(crate) async fn call(
        &self,
        caller: &Guarded,
        operation: &MethodDescriptor,
        request: &[u8],
    ) -> Result<Vec<u8>, Error> {
        let request = from_json(operation, request)?;
        let path = format!("/{}/{}", operation.parent_service().full_name(), operation.name());
        let response = self.exchange(caller, &path, &request.encode_to_vec()).await;
        let response = response.map_err(|status| error::of(&status))?;
        let kind = operation.output();
        if response.len() < HEAVY_BYTES_MIN {
            return to_json(kind, response);
        }
        caller.aside(async { to_json(kind, response) }).await?
    }

    /// Calls the service as a gRPC client does, within the process.
    pub(super) async fn exchange(
        &self,
        caller: &Guarded,
        path: &str,
        message: &[u8],
    ) -> Result<Bytes, Status> {
        let length = message.len();
        let mut body = BytesMut::with_capacity(PREFIX_BYTES + length);
        body.put_u8(0);
        body.put_u32(u32::try_from(length).map_err(|_| Status::out_of_range("the request is too large"))?);
        body.put_slice(message);
        let request =
            Request::post(path).extension(caller.clone()).header(header::CONTENT_TYPE, "application/grpc");
        let request = request.body(Body::from(body.freeze())).expect("names make a path");
        let Ok(response) = self.services.clone().oneshot(request).await;
        let (head, body) = response.into_parts();
        check_status(&head.headers)?;
        let body = body.collect().await.map_err(|error| Status::internal(error.to_string()))?;
        body.trailers().map_or(Ok(()), check_status)?;
        let mut response = body.to_bytes();
        if response.len() < PREFIX_BYTES {
            return Err(Status::internal("a response without a message"));
        }
        Ok(response.split_off(PREFIX_BYTES))
    }
}

/// Refuses a request that is too long.
fn check_length(request: &[u8]) -> Result<(), Error> {
    if request.len() > REQUEST_BYTES_MAX {
        return Err(Error::Invalid(format!("the request is longer than {REQUEST_BYTES_MAX} bytes")));
    }
    Ok(())
}

/// Writes a response as JSON.
fn to_json(kind: MessageDescriptor, response: Bytes) -> Result<Vec<u8>, Error> {
    let response = DynamicMessage::decode(kind, response);
    let response = response.map_err(|error| Error::internal("a response does not decode", &error))?;
    let options = SerializeOptions::new().skip_default_fields(false).stringify_64_bit_integers(false);
    let mut json = Vec::new();
    let written = response.serialize_with_options(&mut Serializer::new(&mut json), &options);
    written.map_err(|error| Error::internal("could not write a response as JSON", &error))?;
    Ok(json)
}

/// The status in headers or trailers, if the call failed.
fn check_status(headers: &hyper::HeaderMap) -> Result<(), Status> {
    match Status::from_header_map(headers) {
        Some(status) if status.code() != Code::Ok => Err(status),
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn operations_are_found_by_name() {
        for name in ["Triggers.CreateTrigger", "Tables.DescribePartitions", "Streams.GetRecords"] {
            assert!(operation(&format!("{PACKAGE}{name}")).is_some(), "{name}");
        }
        for name in [
            "watertable.v1.Triggers.Missing",
            "watertable.v1.Streams.Subscribe",
            "watertable.v1.Consumers.Consume",
            "watertable.v1.AccessKeys.ListAccessKeys",
            "watertable.v1.Cluster.RemoveNode",
            "watertable.v1.Items.PutItem",
            "watertable.peer.v1.Peer.Call",
            "watertable.v1.",
            "Triggers.CreateTrigger",
            "",
        ] {
            assert!(operation(name).is_none(), "{name}");
        }
    }
}
