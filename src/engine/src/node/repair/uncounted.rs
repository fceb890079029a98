//! Decides whether the only replica of a partition can do without the keys that damage hides in a space without a count.
//!
//! Nothing can prove that such a space is complete, and no other replica can supply its keys. So its hole may end only if nothing
//! needs the hidden keys.

use std::time::Duration;

use watertable_core::{
    catalog::Partition,
    partition::{DECISION_RETENTION_MS, Space},
};

use super::refill;
use crate::node::Node;

/// Who may need the hidden keys of a partition.
#[derive(Clone, Copy)]
struct Needs {
    has_time_to_live: bool,
    has_local_indexes: bool,
    /// Whether any partition of the cluster may have a lock. A lock's transaction may be decided in any other partition.
    may_have_locks: bool,
    /// No hidden key is younger than this.
    min_age: Duration,
}

impl Needs {
    /// Errors: why the hidden keys of a space are needed, and what ends that.
    fn check(self, space: Space) -> Result<(), &'static str> {
        let decision_retention = Duration::from_millis(DECISION_RETENTION_MS);
        match space {
            // The keys of a former time to live are only waiting to be deleted.
            Space::Expiry if self.has_time_to_live => Err(
                "it may have lost expiry times: turn its table's time to live off until the repair has ended",
            ),
            Space::Collections if self.has_local_indexes => Err("it may have lost sizes of item collections"),
            Space::Decisions if self.min_age < decision_retention => {
                Err("it may have lost decisions of transactions, which are needed for 10 minutes")
            }
            Space::Decisions if self.may_have_locks => {
                Err("it may have lost decisions of transactions, and a locked item may need one")
            }
            _ => Ok(()),
        }
    }
}

/// Errors: why the partition needs the hidden keys of a space. `copy_age`: how long the store's copy has got all writes.
pub(super) async fn check_unneeded(
    node: &Node,
    partition: &Partition,
    space: Space,
    copy_age: Duration,
) -> Result<(), String> {
    let catalog = node.catalog();
    let table = catalog.tables.get(&partition.table).ok_or("its table is gone")?;
    let needs = Needs {
        has_time_to_live: table.expiry.is_some(),
        has_local_indexes: !table.indexes_in_order(true).is_empty(),
        may_have_locks: catalog.nodes.len() > 1,
        min_age: copy_age,
    };
    needs.check(space)?;
    if space != Space::Decisions {
        return Ok(());
    }
    // This reads the state of every partition, so it comes last.
    let may_have_locks = has_locks(node).await?;
    Ok(Needs { may_have_locks, ..needs }.check(space)?)
}

async fn has_locks(node: &Node) -> Result<bool, String> {
    let view = node.items().view().map_err(|error| error.to_string())?;
    let catalog = node.catalog();
    let search = move || {
        for group in catalog.partitions.keys() {
            let state = refill::stored_state(&*view, *group)?;
            if state.locks > 0 && !state.is_hollow {
                return Ok(true);
            }
        }
        Ok(false)
    };
    node.run_blocking(search).await.flatten().map_err(|error| error.to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_kind_of_hidden_key_is_needed_only_by_its_own_feature() {
        let needed = |needs: Needs| Vec::from_iter(Space::all().filter(|space| needs.check(*space).is_err()));
        let none = Needs {
            has_time_to_live: false,
            has_local_indexes: false,
            may_have_locks: false,
            min_age: Duration::from_secs(600),
        };
        assert_eq!(needed(none), []);
        assert_eq!(needed(Needs { has_time_to_live: true, ..none }), [Space::Expiry]);
        assert_eq!(needed(Needs { has_local_indexes: true, ..none }), [Space::Collections]);
        assert_eq!(needed(Needs { may_have_locks: true, ..none }), [Space::Decisions]);
        assert_eq!(needed(Needs { min_age: Duration::from_secs(599), ..none }), [Space::Decisions]);
    }
}
