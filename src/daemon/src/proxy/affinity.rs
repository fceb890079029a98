//! Keeps each client of the proxy with one node, so that it does not alternate between replicas in a table with local reads.

use std::{
    hash::{BuildHasher, RandomState},
    net::{IpAddr, Ipv4Addr},
};

/// Clients share this many slots, so that any number of them takes no more memory.
const SLOTS: usize = 65_536;

/// Which node each client uses. A client is an address, because an SDK spreads its requests over many connections.
pub(super) struct Affinity {
    hasher: RandomState,
    slots: Vec<Option<usize>>,
    /// Starts at random: otherwise all proxies that have one client would choose the same node.
    turn: usize,
}

impl Affinity {
    pub(crate) fn new() -> Self {
        let hasher = RandomState::new();
        Self { turn: hasher.hash_one(()) as usize % SLOTS, hasher, slots: vec![None; SLOTS] }
    }

    /// The client's node if that is among the `ready` ones, or else the next of those, with which it then stays.
    pub(crate) fn node_for(&mut self, client: IpAddr, ready: &[usize]) -> Option<usize> {
        // One program may reach `localhost` by both versions of IP.
        let client = client.to_canonical();
        let client = if client.is_loopback() { Ipv4Addr::LOCALHOST.into() } else { client };
        let slot = &mut self.slots[self.hasher.hash_one(client) as usize % SLOTS];
        if !slot.is_some_and(|node| ready.contains(&node)) {
            self.turn = self.turn.wrapping_add(1);
            *slot = Some(ready[self.turn.checked_rem(ready.len())?]);
        }
        *slot
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn a_client_moves_only_when_its_node_is_not_ready() {
        let mut affinity = Affinity::new();
        let mut node_for = |client: &str, ready: &[usize]| affinity.node_for(client.parse().unwrap(), ready);
        assert_eq!(node_for("127.0.0.1", &[1]), Some(1));
        for client in ["127.0.0.1", "::1", "::ffff:127.0.0.1"] {
            assert_eq!(node_for(client, &[0, 1, 2]), Some(1), "{client}");
        }
        assert_eq!(node_for("127.0.0.1", &[]), None);
        assert_eq!(node_for("127.0.0.1", &[0, 1]), Some(1));
        assert_eq!(node_for("127.0.0.1", &[2]), Some(2));
        assert_eq!(node_for("127.0.0.1", &[0, 1, 2]), Some(2), "it does not go back");
    }

    #[test]
    fn clients_are_spread_over_the_nodes() {
        let mut affinity = Affinity::new();
        let node_for = |host| affinity.node_for([192, 0, 2, host].into(), &[0, 1, 2]);
        assert_eq!((0..30).filter_map(node_for).collect::<BTreeSet<_>>(), [0, 1, 2].into());
    }
}
