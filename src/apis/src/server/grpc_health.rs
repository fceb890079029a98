//! gRPC's standard health service. It says what `/ready` says, for the node and for each of its services.

use std::{sync::Arc, time::Duration};

use futures::{StreamExt, stream::BoxStream};
use tokio::sync::{Notify, watch};
use tokio_stream::wrappers::WatchStream;
use tonic::{Request, Response, Status};
use tonic_health::pb::{
    HealthCheckRequest, HealthCheckResponse,
    health_check_response::ServingStatus,
    health_server::{Health, HealthServer},
};
use watertable_engine::node::Node;

use super::probes::Probes;
use crate::grpc::SERVICES;

/// How often readiness is judged while somebody watches it.
const INTERVAL: Duration = Duration::from_millis(250);

/// Judges readiness only on request: a node that was ever asked takes longer to stop, to warn those who ask.
pub(super) struct Service {
    probes: Arc<Probes>,
    is_ready: watch::Sender<bool>,
    watched: Notify,
}

/// The service, with one task for all who watch.
pub(super) fn start(node: &Node, probes: Arc<Probes>) -> HealthServer<Service> {
    let service = Arc::new(Service { probes, is_ready: watch::Sender::new(false), watched: Notify::new() });
    node.spawn("health", service.clone().inform_watchers());
    HealthServer::from_arc(service)
}

impl Service {
    async fn inform_watchers(self: Arc<Self>) {
        loop {
            self.watched.notified().await;
            while self.is_ready.receiver_count() > 0 {
                self.refresh().await;
                tokio::time::sleep(INTERVAL).await;
            }
        }
    }

    async fn refresh(&self) -> bool {
        let is_ready = self.probes.is_ready().await;
        self.is_ready.send_if_modified(|known| std::mem::replace(known, is_ready) != is_ready);
        is_ready
    }
}

#[tonic::async_trait]
impl Health for Service {
    type WatchStream = BoxStream<'static, Result<HealthCheckResponse, Status>>;

    async fn check(
        &self,
        request: Request<HealthCheckRequest>,
    ) -> Result<Response<HealthCheckResponse>, Status> {
        refuse_unknown(request.get_ref())?;
        Ok(Response::new(response(self.refresh().await)))
    }

    async fn watch(
        &self,
        request: Request<HealthCheckRequest>,
    ) -> Result<Response<Self::WatchStream>, Status> {
        refuse_unknown(request.get_ref())?;
        self.refresh().await;
        let changes = WatchStream::new(self.is_ready.subscribe());
        self.watched.notify_one();
        Ok(Response::new(changes.map(response).map(Ok).boxed()))
    }
}

fn refuse_unknown(request: &HealthCheckRequest) -> Result<(), Status> {
    match SERVICES.contains(&request.service.as_str()) {
        true => Ok(()),
        false => Err(Status::not_found("service not registered")),
    }
}

fn response(is_ready: bool) -> HealthCheckResponse {
    let status = if is_ready { ServingStatus::Serving } else { ServingStatus::NotServing };
    HealthCheckResponse { status: status.into() }
}
