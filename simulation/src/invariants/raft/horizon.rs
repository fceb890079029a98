//! No record is trimmed too early: when the trim horizon moves, the newest record below it is at least as old as the
//! table's retention, whatever the clocks do within their bound. (AWS: 24 hours.)
//!
//! Ages are in true time. No log had a new entry when it was last looked at, but nodes that were down were not looked
//! at: so an entry counts as made at the oldest of the last looks at the nodes that are up.
//!
//! Of the entries found in one look, which all count as equally old, only the newest with changes is remembered. It
//! stands for the others, unless the horizon stops among them.

use std::{collections::BTreeMap, time::Duration};

use watertable_core::{model::id::GroupId, partition::ShardState};

use super::{Sight, index, name};
use crate::verdict::{Marks, Violation};

/// The error in measuring the offset between two clocks, and the clocks' drift.
const CLOCKS: Duration = Duration::from_secs(2);

/// When entries were made, and how far each member has trimmed.
#[derive(Default)]
pub struct Horizons {
    /// How much too early a record may go: the trimmer may learn late that a clock was set.
    excused: Duration,
    /// The retentions of a table that changes its own, ms. The shorter counts, because a member may see a trim before the
    /// change, or after it; `retention` judges such a table exactly.
    changing_ms: Vec<u64>,
    /// When each member's log was last looked at.
    looked: BTreeMap<(usize, GroupId), Duration>,
    /// The highest index found in any log of a group.
    found: BTreeMap<GroupId, u64>,
    /// Entries with changes, by index, and the earliest time they can have been made.
    made: BTreeMap<GroupId, BTreeMap<u64, Duration>>,
    known: BTreeMap<(usize, GroupId), Known>,
}

#[derive(Default)]
struct Known {
    trimmed: u64,
    shards: Vec<ShardState>,
}

impl Horizons {
    /// `clocks_set`: the sum of all changes to clocks in the run.
    pub fn new(clocks_set: Duration, changing_ms: Vec<u64>) -> Self {
        Self { excused: 2 * clocks_set + CLOCKS, changing_ms, ..Self::default() }
    }

    /// Judges a look.
    pub fn look(&mut self, sight: &Sight<'_>, marks: &mut Marks) -> Result<(), Violation> {
        marks.add("invariant: horizon", 0);
        let now = sight.world.sim.elapsed();
        self.find(sight);
        let looked = sight.members().filter(|(_, member)| member.published.is_some());
        self.looked.extend(looked.map(|(node, member)| ((node, member.group), now)));
        for (node, member) in sight.members() {
            let Some(published) = &member.published else { continue };
            let trimmed = published.trimmed.unwrap_or(0);
            let fresh = Known { trimmed, shards: published.shards.clone() };
            let known = self.known.insert((node, member.group), fresh).unwrap_or_default();
            if trimmed <= known.trimmed || member.retention_ms == 0 {
                continue;
            }
            let Some(made) = self.made.get(&member.group) else { continue };
            let newest = |shard: &ShardState| {
                let last = shard.closed.map_or(trimmed, |closed| trimmed.min(closed - 1));
                let first = known.trimmed.max(shard.opened) + 1;
                (first <= last).then(|| made.range(first..=last).next_back()).flatten()
            };
            let shards = known.shards.iter().chain(&published.shards);
            let Some((newest, made)) = shards.filter_map(newest).max() else { continue };
            marks.hit("invariant: horizon");
            let shorter_ms =
                self.changing_ms.iter().min().filter(|_| self.changing_ms.contains(&member.retention_ms));
            let kept = Duration::from_millis(*shorter_ms.unwrap_or(&member.retention_ms));
            if now - *made + self.excused < kept {
                let what = format!(
                    "group {} gave up entry {newest} on {} after {:?}: its table keeps records for {kept:?}",
                    member.group,
                    name(node),
                    now - *made,
                );
                return Err(Violation::new("horizon", what));
            }
        }
        Ok(())
    }

    /// Remembers the entries that no earlier look has found.
    fn find(&mut self, sight: &Sight<'_>) {
        let mut absent: BTreeMap<GroupId, Duration> = BTreeMap::new();
        for (node, member) in sight.members() {
            let looked = self.looked.get(&(node, member.group)).copied().unwrap_or_default();
            absent.entry(member.group).and_modify(|oldest| *oldest = looked.min(*oldest)).or_insert(looked);
        }
        for (node, member) in sight.members().filter(|(_, member)| member.published.is_some()) {
            let (found, last) = (self.found.entry(member.group).or_default(), index(member.last));
            if *found < last {
                let newest = sight.newest_change(node, member.group, (*found + 1, last));
                let made = self.made.entry(member.group).or_default();
                newest.map(|at| made.insert(at, absent[&member.group]));
                *found = last;
            }
        }
    }
}
