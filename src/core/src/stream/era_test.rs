use proptest::prelude::*;

use crate::{
    model::{era::*, id::GroupId},
    stream::{Cursor, Numbering, SequenceNumber},
};

const NOW_MS: u64 = ORIGIN_MS + 1_000_000;

/// A new leader logs one entry of Raft's own, begins its era, and logs entries up to `last`.
fn lead(eras: &Eras, now_ms: u64, last: u64) -> Eras {
    let mut eras = eras.clone();
    eras.begin(eras.current().next(now_ms), eras.known_to + 2);
    eras.extend_to(last);
    eras
}

fn first_leader(last: u64) -> Eras {
    lead(&Eras::default(), NOW_MS, last)
}

#[test]
fn a_failover_keeps_every_mark() {
    let before = first_leader(10);
    let after = lead(&before, NOW_MS + 5, 20);
    // Entry 11 is Raft's own, and a reader passes it before the new era has begun.
    for index in 0..=11 {
        assert_eq!(after.fate(before.mark(index)), Fate::Kept, "{index}");
    }
    assert_eq!(before.fate(after.mark(11)), Fate::Unknown, "a replica that lags cannot judge");
}

#[test]
fn a_log_that_went_back_has_lost_exactly_the_later_marks() {
    let snapshot = first_leader(10);
    let lost = snapshot.known_through(30);
    let restored = lead(&snapshot, NOW_MS + 50, 20);
    let fates = [10, 11, 20, 21].map(|index| restored.fate(lost.mark(index)));
    assert_eq!(fates, [Fate::Kept, Fate::Lost, Fate::Lost, Fate::Unknown]);
}

#[test]
fn two_starts_from_one_snapshot_differ_within_a_step_of_the_clock() {
    let snapshot = first_leader(10);
    let lost = lead(&snapshot, NOW_MS + 100, 20);
    let restored = lead(&snapshot, NOW_MS + 110, 20);
    assert_eq!(lost.current().generation, restored.current().generation);
    assert_eq!(restored.fate(lost.mark(15)), Fate::Lost);
}

#[test]
fn a_position_from_before_eras_holds_up_to_the_first_era() {
    let mut eras = Eras::default();
    eras.begin(EraId::default().next(NOW_MS), 8);
    let fate = |index| eras.fate(Mark::before_eras(Cursor::after_entry(index)));
    assert_eq!([fate(7), fate(8)], [Fate::Kept, Fate::Lost]);
}

#[test]
fn a_trim_keeps_the_eras_of_bounds_and_of_readers_that_missed_nothing() {
    let all = (2..=5).fold(first_leader(10), |eras, n| lead(&eras, NOW_MS, 10 * n));
    let mut eras = all.clone();
    eras.forget(45, 35, &[5]);
    assert_eq!(eras.list.len(), 3);
    assert_eq!([5, 34, 45].map(|index| eras.at(index)), [5, 34, 45].map(|index| all.at(index)));
    assert_eq!(eras.fate(all.mark(25)), Fate::Kept, "a forgotten era is not taken for a lost one");
    assert_eq!(eras.fate(Mark { index: 35, ..all.mark(25) }), Fate::Lost);
}

#[test]
fn elections_in_an_idle_partition_leave_a_bounded_state_and_invalidate_nothing() {
    let first = first_leader(10);
    let mut eras = (6..2000).fold(first.clone(), |eras, n| lead(&eras, NOW_MS, 2 * n));
    eras.forget(eras.known_to, 9, &[]);
    assert_eq!(eras.list.len(), EMPTY_ERAS_MAX);
    assert_eq!(eras.fate(first.mark(9)), Fate::Kept);
}

#[test]
fn numbers_rise_into_the_first_era_also_as_text_and_fit_a_number_attribute() {
    let numbering = Numbering::new(GroupId(3), 0).with_eras(first_leader(10));
    let [old, new] = [1, 5].map(|index| numbering.number(index, 0).to_string());
    assert_eq!((old.len(), new.len()), (31, 38));
    assert!(old < new);
}

#[test]
fn numbers_after_a_recovery_exceed_those_of_lost_elections() {
    let survivor = first_leader(10);
    let lost = (2..50).fold(survivor.clone(), |eras, n| lead(&eras, NOW_MS, 10 * n));
    let numbering = Numbering::new(GroupId(3), 0);
    let last_lost = numbering.clone().with_eras(lost).number(490, 0);
    let recovered = numbering.with_forks(vec![10]).with_eras(lead(&survivor, NOW_MS, 20));
    assert!(recovered.number(13, 0) > last_lost);
}

proptest! {
    #[test]
    fn a_number_gives_its_mark_back(now_ms: u64, group: u64, generation in 0..100u32, is_of_0_1: bool) {
        let eras = lead(&Eras::default(), now_ms, 10);
        let numbering = match is_of_0_1 {
            true => Numbering::of_version_0_1(generation),
            false => Numbering::new(GroupId(group), generation),
        };
        let numbering = numbering.with_forks(vec![4]).with_eras(eras.clone());
        for index in [1, 3, 7] {
            let number = SequenceNumber::parse(&numbering.number(index, 2).to_string());
            let mark = numbering.mark_of(number.expect("a number parses")).expect("it is of this partition");
            prop_assert_eq!((mark.index, eras.fate(mark)), (index, Fate::Kept));
        }
    }
}
