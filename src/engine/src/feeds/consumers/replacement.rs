//! A program that resumes a consumer at its saved position replaces the consumer's members.
//!
//! One of them may be the program's own member from before a failure, which has not been noticed as lost yet. If a replaced
//! program is still running, it gets a final error. Otherwise the two programs would replace each other again and again.

use std::{sync::Arc, time::Duration};

use tokio::{sync::watch, time::timeout};
use watertable_core::catalog::{Catalog, Command, Consumer, ConsumerCommand, ConsumerKey, ConsumerShard};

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

/// Tells whether a member that was removed has a successor. A successor begins a new incarnation of the consumer.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Succession {
    /// The incarnation that the member's own join has begun, if that join has created or repositioned the consumer.
    own: u32,
    /// The consumer's incarnation as the member saw it last; 0: it has seen none.
    last_seen: u32,
}

impl Succession {
    /// `before_join`: the consumer's incarnation before the member joined. The member needs that value because a
    /// successor can remove the member before the member has seen itself in the catalog.
    pub(super) fn new(member: u64, before_join: Option<u32>) -> Self {
        let own = ConsumerShard::incarnation(ConsumerShard::first_epoch(member));
        Self { own, last_seen: before_join.unwrap_or(0) }
    }

    /// Remembers the incarnation of a consumer that still lists the member.
    pub(super) fn observe(&mut self, incarnation: Option<u32>) {
        self.last_seen = incarnation.unwrap_or(self.last_seen);
    }

    fn is_begun_by_successor(self, incarnation: u32) -> bool {
        incarnation != self.own && incarnation != self.last_seen
    }

    /// Whether a successor has joined, or joins within `SUCCESSOR_TIMEOUT`.
    pub(super) async fn is_replaced(
        self,
        catalog: &mut watch::Receiver<Arc<Catalog>>,
        key: &ConsumerKey,
    ) -> bool {
        let has_successor = |catalog: &Arc<Catalog>| {
            let current = catalog.consumers.get(key).and_then(Consumer::incarnation);
            current.is_some_and(|current| self.is_begun_by_successor(current))
        };
        matches!(timeout(SUCCESSOR_TIMEOUT, catalog.wait_for(has_successor)).await, Ok(Ok(_)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MEMBER: u64 = 7;
    const OWN: u32 = 7;
    const EARLIER: u32 = 3;
    const LATER: u32 = 9;

    #[test]
    fn a_member_that_never_saw_itself_in_the_catalog_recognizes_a_successor() {
        for before_join in [None, Some(EARLIER)] {
            let succession = Succession::new(MEMBER, before_join);
            assert!(succession.is_begun_by_successor(LATER), "{before_join:?}");
        }
    }

    #[test]
    fn neither_the_own_join_nor_an_outdated_catalog_shows_a_successor() {
        let succession = Succession::new(MEMBER, Some(EARLIER));
        assert!(!succession.is_begun_by_successor(OWN));
        assert!(!succession.is_begun_by_successor(EARLIER));
    }

    #[test]
    fn a_program_that_repositioned_the_consumer_before_the_join_is_no_successor() {
        let mut succession = Succession::new(MEMBER, Some(EARLIER));
        succession.observe(Some(LATER));
        succession.observe(None);
        assert!(!succession.is_begun_by_successor(LATER));
    }
}
