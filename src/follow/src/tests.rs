//! The machines against a model. Whenever a status or a promotion succeeds, what it says must be true.

mod model;
mod seeded;
mod world;

use self::{
    model::{KEYS, RETENTION_MS, Stream},
    world::{Outcome, Program, World},
};
use crate::{Comparison, Difference, Error, Follower, Origin, Promotion, Proof, Side, Status};

/// A table with an item for each key, whose follower has caught up.
struct Story {
    world: World,
    origin: Origin,
    follower: u64,
}

impl Story {
    fn new(is_confirming: bool) -> Self {
        let mut world = World::new(1, is_confirming);
        (0..KEYS).for_each(|key| world.model.write(key, Some(0), false, 0));
        let (origin, iterators) = world.model.begin();
        let follower = world.start(Program::Follower(Follower::new(origin.clone(), iterators, None).into()));
        let mut story = Self { world, origin, follower };
        story.world.run(10_000);
        assert_eq!(story.status(), Status::CaughtUp);
        story
    }

    fn status(&self) -> Status {
        self.world.report().status(self.world.model.now_ms)
    }

    fn restart(&mut self) {
        self.follower =
            self.world.start(Program::Follower(Follower::new(self.origin.clone(), [].into(), None).into()));
    }

    fn promote(&mut self, meanwhile: impl FnMut(&mut World)) -> Option<Outcome> {
        let promotion = self
            .world
            .start(Program::Promotion(Promotion::new(self.origin.clone(), Side::Source, None).into()));
        self.world.finish(promotion, 120_000, meanwhile)
    }

    #[track_caller]
    fn assert_promoted(&mut self, by: Proof) {
        let outcome = self.promote(|_| {});
        assert!(matches!(outcome, Some(Outcome::Proved(proof)) if proof == by), "{outcome:?}");
        assert_eq!(self.world.model.copy, self.world.model.source);
    }
}

#[test]
fn a_promotion_says_how_it_knows() {
    for (is_confirming, is_off, proof) in
        [(true, false, Proof::Confirmed), (false, true, Proof::StreamEnded), (false, false, Proof::Compared)]
    {
        let mut story = Story::new(is_confirming);
        story.world.model.write(1, Some(1), false, 100);
        story.world.model.write(2, None, false, 5);
        if is_off {
            story.world.model.turn_off();
        }
        story.assert_promoted(proof);
    }
}

#[test]
fn after_a_recovery_of_the_source_only_a_comparison_proves_the_copy() {
    let mut story = Story::new(true);
    story.world.model.timeline += 1;
    story.assert_promoted(Proof::Compared);

    let mut story = Story::new(true);
    story.world.model.timeline += 1;
    story.world.model.source.pop_first().expect("an item whose insertion the recovery loses");
    assert!(matches!(story.promote(|_| {}), Some(Outcome::Failed(Error::Differs(_)))));
}

#[test]
fn a_promotion_waits_for_writers_but_not_for_expiries() {
    for is_confirming in [false, true] {
        let write = |world: &mut World| {
            if world.model.now_ms.is_multiple_of(3000) {
                world.model.write(1, Some(world.model.now_ms), false, 0);
            }
        };
        assert!(Story::new(is_confirming).promote(write).is_none());
        let expire = |world: &mut World| {
            if let Some(key) =
                world.model.source.keys().next().copied().filter(|_| world.model.now_ms.is_multiple_of(500))
            {
                world.model.write(key, None, true, 0);
            }
        };
        let mut story = Story::new(is_confirming);
        assert!(
            matches!(story.promote(expire), Some(Outcome::Proved(_))) && !story.world.model.source.is_empty()
        );
    }
}

#[test]
fn the_proof_of_a_promotion_that_was_interrupted_is_void() {
    let mut story = Story::new(true);
    story.assert_promoted(Proof::Confirmed);
    story.world.model.write(1, Some(1), false, 0);
    story.world.run(crate::RELEASE_TIMEOUT.as_millis() as u64);
    assert_eq!(story.world.model.copy[&1], 0, "no follower goes on while the promotion may");
    story.assert_promoted(Proof::Confirmed);
    story.world.run(60_000);
    assert_eq!(story.status(), Status::CaughtUp);
}

#[test]
fn a_copy_whose_stream_was_replaced_is_promoted_only_if_it_is_equal() {
    let mut story = Story::new(true);
    story.world.model.turn_off();
    story.world.model.write(1, Some(1), false, 0);
    story.world.model.stream = Stream::Replaced;
    let ended = story.world.finish(story.follower, 20_000, |_| {});
    assert!(
        matches!(&ended, Some(Outcome::Failed(Error::Ended(why))) if why.contains("replaced")),
        "{ended:?}"
    );
    assert_eq!(story.status(), Status::Stopped);
    assert!(
        matches!(story.promote(|_| {}), Some(Outcome::Failed(Error::Differs(compared))) if compared.differences.len() == 1)
    );
    story.world.model.write(1, Some(0), false, 0);
    story.assert_promoted(Proof::Compared);
}

#[test]
fn a_copy_that_is_cut_off_or_meets_old_records_has_not_caught_up() {
    let mut story = Story::new(false);
    story.world.pause(story.follower, 120_000);
    for value in 1..=10 {
        story.world.model.write(1, Some(value), false, 40);
        story.world.run(5000);
    }
    while story.status() != Status::Stopped {
        story.world.step();
    }
    while story.status() != Status::CaughtUp {
        story.world.step();
    }
    assert_eq!(story.world.model.copy, story.world.model.source);
}

#[test]
fn a_trimmed_record_that_was_applied_is_no_gap() {
    let mut story = Story::new(false);
    story.world.model.write(1, Some(1), false, 0);
    story.world.run(RETENTION_MS / 2);
    story.world.kill(story.follower);
    story.world.model.now_ms += RETENTION_MS * 3 / 4;
    story.world.model.write(1, Some(2), false, 0);
    story.restart();
    story.world.run(30_000);
    assert_eq!((story.status(), story.world.model.copy[&1]), (Status::CaughtUp, 2));
    assert!(
        story.world.report().may_have_gap,
        "only empty pages have said that nothing followed that record"
    );

    story.world.kill(story.follower);
    story.world.model.write(1, Some(3), false, 0);
    story.world.model.now_ms += RETENTION_MS * 5 / 4;
    story.restart();
    let ended = story.world.finish(story.follower, 20_000, |_| {});
    assert!(
        matches!(&ended, Some(Outcome::Failed(Error::Ended(why))) if why.contains("trimmed")),
        "{ended:?}"
    );
}

#[test]
fn a_pause_counts_from_the_last_page_even_if_too_few_were_empty_for_an_estimate() {
    let mut story = Story::new(false);
    story.world.model.write(1, Some(1), false, 0);
    story.world.run(5_000);
    story.world.model.now_ms += RETENTION_MS / 2;
    story.world.run(3_000);
    story.world.kill(story.follower);
    story.world.model.now_ms += RETENTION_MS * 3 / 4;
    story.world.model.write(1, Some(2), false, 0);
    story.restart();
    story.world.run(30_000);
    assert_eq!((story.status(), story.world.model.copy[&1]), (Status::CaughtUp, 2));
}

#[test]
fn a_follower_that_was_behind_goes_on_after_a_short_pause() {
    for does_roll_over in [false, true] {
        let mut story = Story::new(false);
        story.world.kill(story.follower);
        story.world.model.write(1, Some(1), false, 0);
        if does_roll_over {
            // The empty pages before this write keep the follower from reaching the shard's end.
            story.world.model.write(1, Some(3), false, 20);
            story.world.model.roll(1, &[0]);
        }
        story.world.model.now_ms += RETENTION_MS * 3 / 4;
        story.restart();
        while story.world.model.copy[&1] != 1 {
            story.world.step();
        }
        story.world.kill(story.follower);

        story.world.model.now_ms += RETENTION_MS / 2;
        story.world.model.write(1, Some(2), false, 0);
        story.restart();
        story.world.run(60_000);
        assert_eq!((story.status(), story.world.model.copy[&1]), (Status::CaughtUp, 2), "{does_roll_over}");
        assert!(story.world.report().may_have_gap, "nothing proves that no other record was trimmed");
        story.assert_promoted(Proof::Compared);
    }
}

#[test]
fn a_record_that_is_trimmed_behind_empty_pages_keeps_an_ended_stream_from_being_a_proof() {
    let mut story = Story::new(false);
    story.world.model.write(1, Some(1), false, 100_000);
    story.world.run(RETENTION_MS / 2);
    story.world.kill(story.follower);
    story.world.model.now_ms += RETENTION_MS * 3 / 4;
    story.world.model.turn_off();
    assert!(matches!(story.promote(|_| {}), Some(Outcome::Failed(Error::Differs(_)))));
}

#[test]
fn an_idle_source_is_called_little_also_while_a_child_is_late() {
    for is_confirming in [false, true] {
        let mut story = Story::new(is_confirming);
        story.world.pages = 0;
        story.world.run(100_000);
        assert!(story.world.pages <= 2 * 110, "{} pages of two shards", story.world.pages);
        story.world.model.roll(0, &[60_000]);
        story.world.listings = 0;
        story.world.run(60_000);
        assert!(story.world.listings <= 15, "{} listings", story.world.listings);
    }
}

#[test]
fn a_comparison_tells_what_changes_from_what_differs_and_scans_the_source_once() {
    let mut story = Story::new(false);
    let compare = |story: &mut Story, meanwhile: fn(&mut World)| {
        let comparison = story.world.start(Program::Comparison(Comparison::new(Side::Source, None).into()));
        let Some(Outcome::Compared(compared)) = story.world.finish(comparison, 60_000, meanwhile) else {
            panic!("it has not ended")
        };
        compared
    };
    assert_eq!((compare(&mut story, |_| {}).source_items, story.world.model.source_lookups), (KEYS, 0));
    let busy = |world: &mut World| world.model.write(9, Some(world.model.now_ms), false, 0);
    let compared = compare(&mut story, busy);
    assert_eq!((compared.differences.len(), compared.changing), (0, 1));
    let promoted =
        story.world.start(Program::Comparison(Comparison::without_follower(Side::Source, None).into()));
    let outcome = story.world.finish(promoted, 60_000, busy);
    assert!(matches!(outcome, Some(Outcome::Compared(compared)) if compared.differences.len() == 1));

    story.world.model.copy.remove(&1);
    story.world.model.copy.insert(2, 7);
    story.world.model.source.remove(&3);
    let differences = Vec::from_iter(compare(&mut story, busy).differences.into_values());
    assert_eq!(differences, [Difference::Missing, Difference::Different, Difference::Extra]);
    story.world.kill(story.follower);
    story.world.run(1000);
    assert_eq!(
        compare(&mut story, busy).differences.len(),
        4,
        "without a follower, the busy item is outdated"
    );
}
