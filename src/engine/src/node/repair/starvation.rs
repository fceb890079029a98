//! A store is *starved* if its damaged files take no more writes, so that those pile up in memory. A B-tree must read a page to write
//! to it, and an LSM tree must merge its tables.
//!
//! The node then refuses writes in the same way as on a full disk. Clients and operators must still learn the real cause.

use std::sync::{
    Arc,
    atomic::{AtomicBool, Ordering},
};

use watertable_storage::{Items, Trouble};

use crate::node::Node;

/// Whether a store fails to write its files, for another reason than a lack of space.
pub(super) fn cannot_store(store: &dyn Items) -> bool {
    store.trouble().is_some_and(|trouble| trouble != Trouble::Full)
}

pub(crate) fn is_starved(store: &dyn Items) -> bool {
    cannot_store(store) && store.is_behind() && store.repair().has_damaged_files()
}

/// Whether starvation is the reason why the node's log counts as full. The log stays full for a moment after the starvation has ended.
#[derive(Clone, Default)]
pub(crate) struct Starvation(Arc<AtomicBool>);

impl Starvation {
    pub(crate) fn of(node: &Node) -> Self {
        node.shared.repairs.starvation.clone()
    }

    pub(crate) fn set(&self, explains_full_log: bool) {
        self.0.store(explains_full_log, Ordering::Release);
    }

    pub(crate) fn explains_full_log(&self) -> bool {
        self.0.load(Ordering::Acquire)
    }
}
