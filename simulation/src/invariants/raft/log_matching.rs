//! Index and term identify an entry: if two logs have an entry with the same index and term, the entry is the same, and
//! so is everything before it. (Ongaro and Ousterhout 2014, figure 3: log matching.) For the second half, an entry's
//! hash is compared together with the term of its predecessor: by induction, the logs are equal up to there.

use std::collections::BTreeMap;

use watertable_core::model::id::{GroupId, Position};

use super::{Hashed, Sight, index, name};
use crate::verdict::{Marks, Violation};

/// The hash of each entry and the term of the one before it, and how far each log was looked at.
#[derive(Default)]
pub struct Entries {
    named: BTreeMap<(GroupId, u64, u64), (u64, u64, usize)>,
    seen: BTreeMap<(usize, GroupId), Position>,
}

impl Entries {
    /// Judges a look.
    pub fn look(&mut self, sight: &Sight<'_>, marks: &mut Marks) -> Result<(), Violation> {
        marks.add("invariant: log_matching", 0);
        for (node, member) in sight.members() {
            let Some(last) = member.last else { continue };
            let before = self.seen.insert((node, member.group), last);
            if before == Some(last) {
                continue;
            }
            // Applied entries do not change. Later ones may have been cut off and replaced.
            let applied = index(member.status.applied);
            let from = before.map_or(0, |before| before.index.min(applied));
            self.judge(sight, node, member.group, (from, last.index), marks)?;
        }
        Ok(())
    }

    fn judge(
        &mut self,
        sight: &Sight<'_>,
        node: usize,
        group: GroupId,
        (from, last): (u64, u64),
        marks: &mut Marks,
    ) -> Result<(), Violation> {
        let mut previous: Option<(u64, Hashed)> = None;
        for (at, (term, hash)) in sight.entries(node, group, from, last) {
            if let Some((_, (before, _))) = previous {
                marks.hit("invariant: log_matching");
                let (known, known_before, first) =
                    *self.named.entry((group, at, term)).or_insert((hash, before, node));
                if (known, known_before) != (hash, before) || before > term {
                    let what = format!(
                        "entry {at} of term {term} of group {group} is {hash:x} behind term {before} on {}, {known:x} \
                         behind term {known_before} on {}",
                        name(node),
                        name(first)
                    );
                    return Err(Violation::new("log_matching", what));
                }
            }
            previous = Some((at, (term, hash)));
        }
        Ok(())
    }
}
