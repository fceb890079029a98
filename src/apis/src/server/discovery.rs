//! Names the cluster's nodes to a gRPC client that asks, so that one address is enough for a client.

use axum::http::{HeaderMap, HeaderName, HeaderValue};
use watertable_core::{catalog::Catalog, model::id::NodeId};
use watertable_wire::rpc::NODES_HEADER;

static HEADER: HeaderName = HeaderName::from_static(NODES_HEADER);

/// A client needs only enough addresses to find one live node, and gRPC's libraries limit the size of headers.
const ADDRESSES_MAX: usize = 16;

pub(super) fn is_requested(request: &HeaderMap) -> bool {
    request.contains_key(&HEADER)
}

/// Adds the addresses to a response. They begin with the node after this one, so that the clients of different nodes fail over
/// to different ones.
pub(super) fn name_nodes_in(response: &mut HeaderMap, catalog: &Catalog, own: NodeId) {
    let (earlier, later): (Vec<_>, Vec<_>) = catalog.nodes.values().partition(|node| node.id <= own);
    let nodes = later.into_iter().chain(earlier).take(ADDRESSES_MAX);
    let addresses: Vec<&str> = nodes.map(|node| node.address.as_str()).collect();
    if let Ok(value) = HeaderValue::from_str(&addresses.join(",")) {
        response.insert(&HEADER, value);
    }
}
