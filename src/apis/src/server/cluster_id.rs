//! Names the node's cluster in answers, and refuses calls that are meant for another one.

use axum::{
    body::Body,
    http::{HeaderMap, HeaderName, HeaderValue, Response},
};
use tonic::Status;
use watertable_wire::rpc::{CLUSTER_HEADER, continues_cluster};

static HEADER: HeaderName = HeaderName::from_static(CLUSTER_HEADER);

/// The id of this node's cluster.
pub(super) struct ClusterId {
    id: String,
    header: Option<HeaderValue>,
}

impl ClusterId {
    pub(super) fn new(id: &str) -> Self {
        Self { id: id.to_owned(), header: HeaderValue::from_str(id).ok() }
    }

    /// The answer to a gRPC call, if that is meant for another cluster.
    pub(super) fn refusal(&self, request: &HeaderMap) -> Option<Response<Body>> {
        let meant = request.get(&HEADER)?.to_str().unwrap_or_default();
        let why = || format!("this node belongs to another cluster, {}: nothing happened", self.id);
        (!continues_cluster(&self.id, meant)).then(|| Status::unavailable(why()).into_http())
    }

    pub(super) fn name_in(&self, response: &mut HeaderMap) {
        if let Some(id) = &self.header {
            response.insert(&HEADER, id.clone());
        }
    }
}
