//! While a node runs, its term never goes back (Ongaro and Ousterhout 2014, figure 2: terms increase monotonically),
//! nor do its applied index, the floor of its log, and the trim horizon, which is replicated and only moves forward.
//! The same holds for the term in which the catalog knows the leader of a partition.
//!
//! A trim has happened once it is on the disk. Until then a full disk can refuse it, and its caller gets an error. So the floor that
//! must not go back is the durable one, and the floor that callers see is never below it.
//!
//! In a crash, all of them may go back a little: a term may not have been saved yet, and items not flushed. But a term
//! that was reported as saved is never lost: the member may have voted in it. And a replica that has gone back answers no
//! reads until it has caught up (`Replica::is_level`): a client that asks one node never sees an item get older.
//!
//! A replica that was deleted after a move, and is moved back, begins anew. But it, too, shows nothing older than before.

use std::collections::BTreeMap;

use watertable_core::model::id::GroupId;

use super::{Sight, index, name};
use crate::verdict::{Marks, Violation};

#[derive(Clone, Copy, Default)]
struct Seen {
    /// The number of the look.
    look: u64,
    life: u64,
    term: u64,
    /// The term of the leader in the catalog of the node.
    reported: u64,
    applied: u64,
    floor: u64,
    trimmed: u64,
    /// The newest applied index that the node may have shown to readers, across crashes.
    shown: u64,
}

/// The newest state seen of each member.
#[derive(Default)]
pub struct Newest {
    seen: BTreeMap<(usize, GroupId), Seen>,
    looks: u64,
}

impl Newest {
    /// Judges a look.
    pub fn look(&mut self, sight: &Sight<'_>, marks: &mut Marks) -> Result<(), Violation> {
        self.looks += 1;
        for (node, member) in sight.members() {
            let applied = member.published.as_ref().map_or(0, |published| index(published.applied));
            let before = self.seen.get(&(node, member.group)).copied().unwrap_or_default();
            let catalog = sight.world.machines[node].node().map(|node| node.catalog());
            let partition = catalog.as_ref().and_then(|catalog| catalog.partitions.get(&member.group));
            let leader = partition.and_then(|partition| partition.leader);
            let id = sight.world.machines[node].node().map(|node| node.id());
            // A move to this node may be called off between two looks, after its replica has started.
            let was_absent = before.look + 1 < self.looks;
            let is_incoming = partition.zip(id).is_some_and(|(it, id)| {
                it.is_incoming(id) || (was_absent && it.is_outgoing(id) && !it.holders().contains(&id))
            });
            if is_incoming {
                sight.world.machines[node].forget_saved_term(member.group);
            }

            let now = Seen {
                look: self.looks,
                life: sight.world.machines[node].life(),
                term: member.status.term,
                reported: leader.map_or(0, |(_, term)| term),
                applied: index(member.status.applied),
                floor: index(member.durable_floor),
                trimmed: member.published.as_ref().and_then(|published| published.trimmed).unwrap_or(0),
                shown: if member.is_readable { applied } else { before.shown },
            };
            self.seen.insert((node, member.group), now);
            marks.hit("invariant: monotonic");
            let same_life = before.life == now.life && !is_incoming;
            let saved = sight.world.machines[node].saved_term(member.group);
            let went_back = [
                // A member that is starting has no term yet.
                ("saved term", saved, now.term, now.term > 0),
                ("term", before.term, now.term, same_life),
                ("term in the catalog", before.reported, now.reported, same_life && leader.is_some()),
                ("applied index", before.applied, now.applied, same_life),
                ("floor", before.floor, now.floor, same_life),
                ("floor that callers see", now.floor, index(member.floor), true),
                ("trim horizon", before.trimmed, now.trimmed, same_life),
                ("shown state", before.shown, now.shown, true),
            ];
            for (what, was, is, judged) in went_back {
                if judged && is < was {
                    let what = format!(
                        "the {what} of group {} on {} went from {was} to {is}",
                        member.group,
                        name(node)
                    );
                    return Err(Violation::new("monotonic", what));
                }
            }
        }
        Ok(())
    }
}
