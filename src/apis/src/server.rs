//! Assembles a running node: the node, its feeds and its APIs, on one port. `serve`, `demo` and the simulator all
//! start it here.
//!
//! - Connections and requests are limited in number, size and time (`connections`, `deadline`). Other nodes go first
//!   (`turns`).
//! - Responses that clients have not taken share one budget of memory (`responses`).
//! - Every request is authenticated before it is routed (`access`). `OPEN` lists what needs no key.
//! - `/` serves the DynamoDB protocol and the JSON calls (`endpoint`).
//! - `/ready`, `/health` and `/metrics` (`probes`) and the console are HTTP on that port. gRPC's health service says
//!   what `/ready` says (`grpc_health`).

mod access;
mod catch_up;
mod cluster_id;
mod connections;
mod deadline;
mod discovery;
mod endpoint;
mod grpc_health;
mod invocation;
mod probes;
mod refused;
mod responses;
mod services;
mod turns;

use std::sync::Arc;

use futures::future::BoxFuture;
use watertable_engine::{
    backups, controller,
    feeds::Feeds,
    guard::Guard,
    node::{self, Node, Settings, StartError, StartedNode},
};
use watertable_runtime::Environment;

use crate::{console, grpc, lambda};

/// Starts a node that serves clients and other nodes.
pub fn start(settings: Settings, environment: Environment) -> BoxFuture<'static, Result<Node, StartError>> {
    Box::pin(run(settings, environment))
}

async fn run(settings: Settings, environment: Environment) -> Result<Node, StartError> {
    let timing = settings.timing;
    let StartedNode { node, connections } = node::start(settings, environment).await?;
    controller::start(&node, timing);
    backups::start(&node);
    let feeds = Feeds::start(node.clone());
    let services = grpc::routes();
    let json = grpc::Json::new(services.clone());
    let probes = Arc::new(probes::Probes::new(feeds.clone()));
    let services = services.add_service(grpc_health::start(&node, probes.clone()));
    let services = services.add_service(node.peer_service()).into_axum_router();
    let router = probes::routes(services, probes.clone()).merge(console::routes());
    let guard = Guard::start(feeds);
    let endpoint = endpoint::Endpoint { guard: guard.clone(), json };
    let router = endpoint.clone().routes(lambda::routes(router, guard));
    node.spawn("server", connections::run(connections, connections::Port::new(endpoint, router, probes)));
    Ok(node)
}
