//! Every applied entry is in the logs of a majority of the voters. (Ongaro and Ousterhout 2014, 5.3: an entry is
//! committed once the leader that created it has replicated it on a majority.) A node that is down counts as having it:
//! if it has lost the entry, that is found only if it is up again when the entry is first seen applied.

use std::collections::{BTreeMap, BTreeSet};

use watertable_core::model::id::{GroupId, NodeId};

use super::{Committed, Sight, index, name};
use crate::verdict::{Marks, Violation};

/// The newest entry judged in each group.
#[derive(Default)]
pub struct Commits(BTreeMap<GroupId, Judged>);

struct Judged {
    index: u64,
    /// Which leader made it.
    term: u64,
    /// The sets of voters that each needed a majority then.
    majorities: Vec<BTreeSet<NodeId>>,
}

impl Commits {
    /// Judges a look by the newest applied entry of each group.
    pub fn look(
        &mut self,
        sight: &Sight<'_>,
        committed: &Committed,
        marks: &mut Marks,
    ) -> Result<(), Violation> {
        marks.add("invariant: quorum", 0);
        for (group, entries) in committed {
            let Some((last, hashed)) = entries.last_key_value() else { continue };
            let appliers = sight
                .members()
                .filter(|(_, member)| member.group == *group && index(member.status.applied) >= *last);
            let Some((_, applier)) = appliers.into_iter().next() else { continue };
            let majorities = &applier.status.majorities;
            let judged = Judged { index: *last, term: hashed.0, majorities: majorities.clone() };
            let Some(before) = self.0.insert(*group, judged) else { continue };
            // Other voters may have committed the entry: the previous ones, or those that a new leader knew of. It need not
            // have heard of a change that the previous leader began, and may have begun it again since.
            if before.index == *last || before.term != hashed.0 || before.majorities != *majorities {
                continue;
            }
            let lacks = |node: &usize| {
                let Some(member) = sight.look.get(node).and_then(|groups| groups.get(group)) else {
                    return false;
                };
                index(member.floor) < *last
                    && sight.entries(*node, *group, *last, *last).first().map(|(_, has)| has) != Some(hashed)
            };
            let machines = sight.world.machines.iter().enumerate();
            let lacking: BTreeMap<NodeId, usize> = machines
                .filter_map(|(number, machine)| Some((machine.node()?.id(), number)))
                .filter(|(_, number)| lacks(number))
                .collect();
            marks.hit("invariant: quorum");
            for voters in majorities {
                let without: Vec<_> =
                    voters.iter().filter_map(|voter| lacking.get(voter)).copied().map(name).collect();
                if without.len() * 2 >= voters.len().max(1) {
                    let what = format!(
                        "entry {last} of term {} of group {group} is applied, but of its {} voters {without:?} do not have it",
                        hashed.0,
                        voters.len()
                    );
                    return Err(Violation::new("quorum", what));
                }
            }
        }
        Ok(())
    }
}
