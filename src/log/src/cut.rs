//! Cuts a lane at a damaged frame of its last segment, for a node whose peers cannot help: see [`Options::cuts_at_damage`].
//!
//! The frames from the damaged one on are discarded, although they were synced. Until the cut is [confirmed](Log::confirm_cut), it
//! exists only in memory, and a start without that option still refuses the log.
//!
//! [`Options::cuts_at_damage`]: crate::Options::cuts_at_damage

use std::{collections::BTreeMap, sync::atomic::Ordering};

use watertable_core::model::id::{GroupId, Position};

use super::{
    erase::is_last,
    error::Error,
    frame::{self, FRAME_ALIGN, Kind, align},
    group::Hard,
    handle::{Done, Log},
};

/// The damage at which a scan has stopped.
pub(super) struct Cut {
    /// The damage.
    pub error: Error,
    /// The floors that intact frames behind the damage have set. The segments below those floors may be gone by now.
    pub floors: BTreeMap<GroupId, Position>,
}

impl Cut {
    /// `rest`: the segment's bytes from the damaged frame on. `seed`: that of the segment.
    pub(crate) fn new(error: Error, mut rest: &[u8], seed: u32) -> Self {
        let mut floors = BTreeMap::new();
        while !rest.is_empty() {
            let mut step = FRAME_ALIGN;
            if let Some((head, length)) = frame::decode(rest, seed) {
                step = align(length as u64) as usize;
                if head.kind == Kind::Floor {
                    floors.insert(head.group, Position::new(head.term, head.index));
                }
            }
            rest = rest.get(step..).unwrap_or_default();
        }
        Self { error, floors }
    }
}

/// What is known of a group's state after the frames that were cut off.
pub(super) fn state_after(cuts: &[&Cut], group: GroupId) -> Hard {
    let floor = cuts.iter().filter_map(|cut| cut.floors.get(&group)).max().copied();
    Hard { floor, ..Hard::default() }
}

impl Log {
    /// The damage at which the log was cut when it was opened.
    pub fn cut(&self) -> Option<Error> {
        self.0.shared.cut.clone()
    }

    /// Makes a cut durable. Call it before any other write. It ends the last segment of each lane, so that no start reads the
    /// frames of these segments again.
    pub fn confirm_cut(&self, done: Done) {
        let shared = self.0.shared.clone();
        let mut sequences: Vec<u64> =
            shared.counters.lasts.iter().map(|last| last.load(Ordering::Acquire)).collect();
        sequences.retain(|sequence| *sequence > 0);
        shared.ending.lock().extend(&sequences);
        self.sync(Box::new(move |synced| {
            // Only a full disk keeps the writer from ending a segment.
            let has_ended = !sequences.iter().any(|sequence| is_last(&shared, *sequence));
            done(synced.and_then(|()| if has_ended { Ok(()) } else { Err(shared.full()) }));
        }));
    }
}
