//! Cluster ids, by which two clusters are told apart.
//!
//! A node names its cluster in the header [`CLUSTER_HEADER`] of its answers to gRPC calls and to `/ready`. A call may name the
//! cluster that it is meant for in the same header: a node of any other refuses it as unavailable, before it looks at keys.

use tonic::metadata::MetadataMap;

/// The header with a cluster's id.
pub const CLUSTER_HEADER: &str = "watertable-cluster";
/// An answer to `/ready` has this header if the node does not reach most nodes of its cluster.
pub const MINORITY_HEADER: &str = "watertable-minority";
/// A gRPC call with this header asks for the addresses of the cluster's nodes. If the call succeeds, its answer has them in the
/// same header, with commas between them. Since version 0.5.
pub const NODES_HEADER: &str = "watertable-nodes";
/// No cluster has this id. So a call that names it does nothing but learn the node's.
pub const NO_CLUSTER: &str = "none";

/// The id that a cluster gets when it is recovered. It extends the former id, so that the cluster's clients follow.
pub fn recovered_cluster_id(former: &str, random: u64) -> String {
    format!("{former}.{:08x}", random >> 32)
}

/// Whether the cluster `id` is the cluster `known`, or was recovered from it.
pub fn continues_cluster(id: &str, known: &str) -> bool {
    id.strip_prefix(known).is_some_and(|rest| rest.is_empty() || rest.starts_with('.'))
}

/// The cluster that an answer names. Nodes name it since version 0.4.
pub fn cluster_named_in(metadata: &MetadataMap) -> Option<&str> {
    metadata.get(CLUSTER_HEADER)?.to_str().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_recovered_cluster_continues_its_ancestors_and_no_other() {
        let once = recovered_cluster_id("abc", 1 << 32);
        let twice = recovered_cluster_id(&once, 2 << 32);
        let sibling = recovered_cluster_id("abc", 3 << 32);
        assert!(["abc", &once, &twice].iter().all(|known| continues_cluster(&twice, known)));
        for (id, known) in
            [("abc", &*once), (&sibling, &once), ("abcd", "abc"), ("abc", ""), ("abc", NO_CLUSTER)]
        {
            assert!(!continues_cluster(id, known), "{id} {known}");
        }
    }
}
