//! Brings a cluster of a release before 0.5 to the [oldest format that is served](format::SERVED_MIN).
//!
//! Until then a node runs only the catalog's group: it starts no replica, answers no client, and sends the catalog no command that
//! an older format would apply by other rules. So no other code has to ask for these formats.
//!
//! The format rises once all members know it, and a member that is down would hold it back for ever. But no node talks to one
//! that knows less, so such a member can only come back with a newer program. The catalog's leader says so for it.

use std::time::Duration;

use watertable_core::{
    catalog::{Catalog, Command},
    model::{format, id::NodeId},
};

use super::{Error, Node};

const RETRY_DELAY: Duration = Duration::from_millis(100);

/// Runs until the cluster has the format.
pub(super) async fn run(node: Node) {
    while !is_served(&node.catalog()) {
        if node.leads_catalog() {
            for member in outdated_members(&node.catalog()) {
                let raise = Command::SetNodeFormat { node: member, format: format::SERVED_MIN };
                if let Err(error) = node.command(raise).await {
                    tracing::debug!(%error, "could not raise the cluster's format; retrying");
                }
            }
        }
        node.wait_for_catalog(RETRY_DELAY, |catalog| is_served(catalog)).await;
    }
}

/// Whether nodes may do more than run this catalog's group.
pub(super) fn is_served(catalog: &Catalog) -> bool {
    catalog.format >= format::SERVED_MIN
}

/// Whether this is the catalog of an earlier release, and not just one that is still empty.
pub(super) fn is_under_way(catalog: &Catalog) -> bool {
    !catalog.nodes.is_empty() && !is_served(catalog)
}

/// Whether a command is on the way to the served format, or comes after that.
pub(super) fn allows(catalog: &Catalog, command: &Command) -> bool {
    is_served(catalog)
        || matches!(command, Command::Bootstrap { .. } | Command::Move { .. } | Command::SetNodeFormat { .. })
}

pub(super) fn unfinished() -> Error {
    Error::unavailable(
        "the cluster is not ready. If it is being upgraded from a version before 0.5, stop all nodes, and start them with this one",
    )
}

fn outdated_members(catalog: &Catalog) -> Vec<NodeId> {
    let is_outdated = |member: &NodeId| catalog.formats.get(member) < Some(&format::SERVED_MIN);
    catalog.nodes.keys().copied().filter(is_outdated).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_member_that_is_down_does_not_hold_the_format_back() {
        let mut catalog = Catalog::default();
        let address = |node: u8| format!("node-{node}:8000");
        let cluster_id = "old".to_owned();
        catalog.apply(Command::Bootstrap {
            cluster_id,
            secret: [0; 32],
            address: address(1),
            zone: String::new(),
            format: 7,
        });
        let join = Command::Join { address: address(2), zone: String::new(), nonce: 2, format: 7 };
        catalog.apply(join.clone());
        catalog.apply(Command::SetNodeFormat { node: NodeId(1), format: format::NEWEST });
        assert!(!allows(&catalog, &join));
        assert_eq!(outdated_members(&catalog), [NodeId(2)]);

        let raise = Command::SetNodeFormat { node: NodeId(2), format: format::SERVED_MIN };
        assert!(allows(&catalog, &raise));
        catalog.apply(raise);
        assert!(allows(&catalog, &join));
    }
}
