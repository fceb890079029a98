//! The entries of a local index always agree with the items of the same replica: a change is applied to both at once.
//! So do the sizes of item collections.
//! Judged while the cluster runs, at whatever position each replica is, and at the end.

use std::{collections::BTreeMap, time::Duration};

use bytes::Bytes;
use watertable_core::{
    model::{id::GroupId, lookup},
    partition::{IndexLocation, Space, all_ranges, collection_bytes, collection_key, stored_item},
};

use super::{
    Sight, index,
    index_equals_table::{compare, judge_size},
    name,
    replicas_equal::dump,
};
use crate::verdict::{Marks, Violation};

const NAME: &str = "local_index";
/// How often to look: this reads all items.
const PAUSE: Duration = Duration::from_millis(500);

/// The position at which each replica was judged last.
#[derive(Default)]
pub struct Judged {
    at: BTreeMap<(usize, GroupId), u64>,
    next: Duration,
}

impl Judged {
    /// Judges a look, unless the last one was a moment ago.
    pub fn look(&mut self, sight: &Sight<'_>, marks: &mut Marks) -> Result<(), Violation> {
        let now = sight.world.sim.elapsed();
        if now < self.next {
            return Ok(());
        }
        self.next = now + PAUSE;
        for (node, member) in sight.members().filter(|(_, member)| !member.is_resting) {
            if sight.world.has_bad_items(node) {
                continue; // it is judged again once it is repaired, which `repaired` demands
            }
            let (Some(published), Some(table)) = (&member.published, member.table) else { continue };
            let applied = index(published.applied);
            let all = &published.indexing.indexes.all;
            let has_local = all.values().any(|index| matches!(index.place, IndexLocation::Local(_)));
            if !has_local
                || published.is_split()
                || self.at.insert((node, member.group), applied) == Some(applied)
            {
                continue;
            }
            let Some(machine) = sight.world.machines[node].node() else { continue };
            let Some(range) = machine.catalog().partitions.get(&member.group).map(|it| it.range) else {
                continue;
            };
            let ranges: BTreeMap<Space, _> = Space::all().zip(all_ranges(table, range)).collect();
            let stored = |space| {
                let (from, to) = &ranges[&space];
                dump(sight.world, node, (from, to.as_ref()))
            };
            let items = stored(Space::Items)?;
            let spaces = ranges.keys().filter(|space| matches!(space, Space::Items | Space::Local(_)));
            let members = spaces.map(|space| stored(*space)).collect::<Result<Vec<_>, _>>()?;
            judge_collections(&members, &stored(Space::Collections)?).map_err(|what| {
                Violation::new(NAME, format!("group {} on {} at {applied}: {what}", member.group, name(node)))
            })?;
            for (index_name, index) in &**all {
                let IndexLocation::Local(number) = index.place else { continue };
                let wrong = |what| {
                    let place = format!("group {} on {} at {applied}", member.group, name(node));
                    Violation::new(NAME, format!("index {index_name}, {place}: {what}"))
                };
                let size = compare(&index.schema, &items, &stored(Space::Local(number))?).map_err(wrong)?;
                marks.add("invariant: local_index", 1 + size.items);
                let counted = published.indexing.sizes.get(&number).copied().unwrap_or_default();
                if !published.is_estimated {
                    judge_size(counted, size).map_err(wrong)?;
                }
            }
        }
        Ok(())
    }
}

/// Compares the stored sizes of item collections with their items and entries.
fn judge_collections(
    members: &[BTreeMap<Bytes, Bytes>],
    sizes: &BTreeMap<Bytes, Bytes>,
) -> Result<(), String> {
    const SOUND: &str = "what is stored decodes";
    let mut expected: BTreeMap<Bytes, u64> = BTreeMap::new();
    for (key, stored) in members.iter().flatten() {
        *expected.entry(collection_key(key).expect(SOUND)).or_default() +=
            lookup::item_size(&stored_item(stored)).expect(SOUND) as u64;
    }
    let found =
        sizes.iter().map(|(key, size)| (key.clone(), collection_bytes(&stored_item(size)).expect(SOUND)));
    let found: BTreeMap<Bytes, u64> = found.collect();
    if found == expected {
        Ok(())
    } else {
        Err(format!("item collections have {expected:?} bytes, but are stored as {found:?}"))
    }
}
