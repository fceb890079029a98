//! `repaired`: while each item and each entry has a good copy, the cluster ends with all its copies good.
//!
//! - Once the faults are over, the nodes get to a scrub that finds nothing, and that compares all replicas.
//! - Each node can then read all its items, and all entries of its logs. `replicas_equal` compares the items.
//! - After the next scrub, a node no longer serves an item that differs silently.
//! - No scrub finds a difference that there is not.
//!
//! That clients get no wrong answer meanwhile is judged by the other invariants.

use std::path::Path;

use serde::Deserialize;
use watertable_core::health::ScrubPass;

use crate::{
    verdict::{Marks, Violation},
    world::{World, machine::Machine},
};

const NAME: &str = "repaired";

/// The last pass that a machine's node has stored.
pub fn last_pass(machine: &Machine) -> Option<ScrubPass> {
    #[derive(Deserialize)]
    struct Stored {
        last: Option<ScrubPass>,
    }
    let read = || watertable_runtime::read_json::<Stored>(&machine.files, Path::new("/data/scrub.json"));
    machine.files.reading_well(read).ok()??.last
}

/// Whether a pass has compared all replicas, and found nothing.
pub fn is_clean(pass: &ScrubPass) -> bool {
    pass.problems() == 0 && pass.unchecked.is_empty()
}

/// Judges how often scrubs have found replicas to differ, before any item was falsified.
pub fn check_no_false_alarm(differences: u64) -> Result<(), Violation> {
    if differences == 0 {
        return Ok(());
    }
    Err(Violation::new(NAME, "a scrub has found replicas that differ, but no item was falsified".to_owned()))
}

/// Judges the falsified item, after each node has scrubbed once.
pub fn check_falsified(world: &World, marks: &mut Marks) -> Result<(), Violation> {
    let Some(falsified) = &world.damage.falsified else { return Ok(()) };
    marks.hit("invariant: repaired");
    let machine = &world.machines[falsified.machine];
    if machine.items.items().get(&falsified.key).is_ok_and(|value| value == falsified.value) {
        let what =
            format!("after a scrub, {} still serves a wrong item at {:?}", machine.name, falsified.key);
        return Err(Violation::new(NAME, what));
    }
    Ok(())
}

/// Judges all disks, after scrubs have found nothing.
pub fn check(world: &World, marks: &mut Marks) -> Result<(), Violation> {
    for machine in &world.machines {
        let Some(node) = machine.node() else { continue };
        let wrong =
            |what: String| Violation::new(NAME, format!("after a clean scrub, {} {what}", machine.name));
        if machine.items.has_broken_items() || machine.items.items().is_damaged() {
            return Err(wrong("has unreadable items".to_owned()));
        }
        for member in node.inspect() {
            let first = member.floor.map_or(0, |floor| floor.index + 1);
            let end = member.last.map_or(0, |last| last.index + 1);
            if first >= end {
                continue;
            }
            marks.hit("invariant: repaired");
            if let Err(error) = machine.files.reading_well(|| node.log_entries(member.group, first, end)) {
                return Err(wrong(format!("cannot read the log of group {}: {error}", member.group)));
            }
        }
    }
    Ok(())
}
