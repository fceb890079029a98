//! A program that resumes a consumer at its saved position replaces the consumer's members.
//!
//! One of them may be the program's own member from before a failure, which has not been noticed as lost yet. If a replaced
//! program is still running, it gets a final error. Otherwise the two programs would replace each other again and again.

use std::{sync::Arc, time::Duration};

use tokio::{sync::watch, time::timeout};
use watertable_core::catalog::{Catalog, Command, Consumer, ConsumerCommand, ConsumerKey};

use crate::node::{Error, Node};

/// How long a member that was removed waits for a successor to join.
const SUCCESSOR_TIMEOUT: Duration = Duration::from_secs(2);

/// Removes the members. An exclusive member stays, and the program is then refused.
pub(super) async fn remove_members(node: &Node, catalog: &Catalog, key: &ConsumerKey) -> Result<(), Error> {
    let members = catalog.consumers.get(key).into_iter().flat_map(|consumer| &consumer.members);
    let replaced: Vec<u64> = members.filter(|(_, member)| !member.is_exclusive).map(|(id, _)| *id).collect();
    for member in replaced {
        let leave = ConsumerCommand::Leave { key: key.clone(), member, positions: Vec::new() };
        node.command(Command::Consumer(leave)).await?;
    }
    Ok(())
}

/// Whether a member that was removed has a successor. `incarnation`: the consumer's, as the member knew it last.
pub(super) async fn is_replaced(
    catalog: &mut watch::Receiver<Arc<Catalog>>,
    key: &ConsumerKey,
    incarnation: Option<u32>,
) -> bool {
    let is_moved = |catalog: &Arc<Catalog>| {
        let current = catalog.consumers.get(key).and_then(Consumer::incarnation);
        incarnation.zip(current).is_some_and(|(known, current)| known != current)
    };
    matches!(timeout(SUCCESSOR_TIMEOUT, catalog.wait_for(is_moved)).await, Ok(Ok(_)))
}
