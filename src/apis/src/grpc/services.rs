//! The services of `watertable.v1`, with reflection.

use tonic::{Request, Response, Status, service::Routes};
use watertable_core::model::limits::REQUEST_BYTES_MAX;
use watertable_engine::{guard::Guarded, node::Error};
use watertable_wire::rpc::wire::{
    DESCRIPTORS,
    v1::{
        access_keys_server, backups_server, cluster_server, consumers_server, items_server,
        statements_server, streams_server, tables_server, transactions_server, triggers_server,
    },
};

use super::error::status;

/// Largest response to one call, bytes.
const RESPONSE_BYTES_MAX: usize = 64 * 1024 * 1024;

/// The build generates the descriptors, so they decode.
const SOUND: &str = "descriptors decode";

/// The services whose health is reported; "" is the node as a whole.
pub(crate) const SERVICES: [&str; 11] = [
    "",
    items_server::SERVICE_NAME,
    tables_server::SERVICE_NAME,
    transactions_server::SERVICE_NAME,
    statements_server::SERVICE_NAME,
    streams_server::SERVICE_NAME,
    triggers_server::SERVICE_NAME,
    consumers_server::SERVICE_NAME,
    access_keys_server::SERVICE_NAME,
    cluster_server::SERVICE_NAME,
    backups_server::SERVICE_NAME,
];

/// All services but that of health, which `server` adds.
pub(crate) fn routes() -> Routes {
    let reflection = || {
        tonic_reflection::server::Builder::configure()
            .register_encoded_file_descriptor_set(DESCRIPTORS)
            .register_encoded_file_descriptor_set(tonic_health::pb::FILE_DESCRIPTOR_SET)
    };
    // A little more than the largest request, so that one above the limit gets the operation's own error.
    let request_bytes = REQUEST_BYTES_MAX + 64 * 1024;
    macro_rules! service {
        ($server:ty) => {
            <$server>::new(Services)
                .max_decoding_message_size(request_bytes)
                .max_encoding_message_size(RESPONSE_BYTES_MAX)
        };
    }
    Routes::new(reflection().build_v1().expect(SOUND))
        .add_service(reflection().build_v1alpha().expect(SOUND)) // what many tools still ask for
        .add_service(service!(items_server::ItemsServer<Services>))
        .add_service(service!(tables_server::TablesServer<Services>))
        .add_service(service!(transactions_server::TransactionsServer<Services>))
        .add_service(service!(statements_server::StatementsServer<Services>))
        .add_service(service!(streams_server::StreamsServer<Services>))
        .add_service(service!(triggers_server::TriggersServer<Services>))
        .add_service(service!(consumers_server::ConsumersServer<Services>))
        .add_service(service!(access_keys_server::AccessKeysServer<Services>))
        .add_service(service!(cluster_server::ClusterServer<Services>))
        .add_service(service!(backups_server::BackupsServer<Services>))
}

/// The services. They have no node of their own: each request carries its admitted caller.
pub(super) struct Services;

pub(super) fn caller_of<T>(request: &Request<T>) -> Result<Guarded, Status> {
    let caller = request.extensions().get::<Guarded>().cloned();
    caller.ok_or_else(|| Status::unauthenticated("the call has not passed the guard"))
}

pub(super) type Reply<T> = Result<Response<T>, Status>;

pub(super) fn reply<T>(result: Result<T, Error>) -> Reply<T> {
    result.map(Response::new).map_err(|error| status(&error))
}

/// Implements a service whose methods are all unary, each by a function of the caller and the message. `with` names a
/// function that takes one more argument from the head of the request.
macro_rules! unary_service {
    ($service:path: $($method:ident($request:ident) -> $response:ident = $handler:path $(, with $extract:path)?;)*) => {
        #[tonic::async_trait]
        impl $service for super::services::Services {
            $(async fn $method(&self, request: tonic::Request<v1::$request>) -> super::services::Reply<v1::$response> {
                let caller = super::services::caller_of(&request)?;
                super::services::reply($handler(&caller, $($extract(&request),)? request.into_inner()).await)
            })*
        }
    };
}
pub(super) use unary_service;
