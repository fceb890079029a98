//! Seeded runs: writers, rollovers, splits, late children, empty pages, failures, two followers, kills, pauses and trimming, and
//! then a promotion. `FOLLOW_SEEDS=FIRST..END` names other seeds.

use std::collections::BTreeMap;

use super::{
    model::{KEYS, RETENTION_MS, Stream},
    world::{Outcome, Program, STEP_MS, World},
};
use crate::{Error, Follower, Origin, Promotion, Proof, Side, Status};

struct Run {
    world: World,
    origin: Origin,
    followers: [u64; 2],
    /// The most empty pages before a record.
    empty_pages_max: u64,
    /// Whether a change may have no record that can be read.
    is_lossy: bool,
    /// When the copy was last judged, by the time of the report.
    judged_ms: u64,
}

impl Run {
    fn follower(&mut self) -> u64 {
        self.world.start(Program::Follower(Follower::new(self.origin.clone(), [].into(), None).into()))
    }

    /// Few values, so that an item often returns to one that it has had.
    fn write(&mut self, is_expiry: bool) {
        let random = &mut self.world.random;
        let keys = if random.percent(30) { 2 } else { KEYS };
        let key = random.below(keys);
        let value = Some(random.below(4)).filter(|value| *value > 0 && !is_expiry);
        let empty_pages = if random.percent(5) { random.below(self.empty_pages_max + 1) } else { 0 };
        self.world.model.write(key, value, is_expiry, empty_pages);
    }

    fn disturb(&mut self) {
        let World { random, model, .. } = &mut self.world;
        let which = random.below(2) as usize;
        match random.below(2000) {
            0..8 => {
                let delays_ms: Vec<u64> =
                    (0..=random.below(2)).map(|_| random.below(4).pow(3) * 500).collect();
                model.roll(random.below(KEYS), &delays_ms);
            }
            8..10 => {
                self.world.kill(self.followers[which]);
                self.followers[which] = self.follower();
            }
            10..12 => {
                let ms = random.below(15_000);
                self.world.pause(self.followers[which], ms);
            }
            _ => {}
        }
    }

    /// No follower runs for a long time.
    fn skip(&mut self) {
        self.followers.into_iter().for_each(|follower| self.world.kill(follower));
        let ms = self.world.random.below(RETENTION_MS * 5 / 4) / STEP_MS * STEP_MS;
        self.is_lossy |= ms > RETENTION_MS / 4;
        self.world.run(20_000);
        self.world.model.now_ms += ms;
        self.followers = [self.follower(), self.follower()];
    }

    /// A confirmed lag is true in any case. Returns whether the status has claimed one.
    fn judge_status(&mut self) -> bool {
        let report = self.world.report();
        if report.at_ms == std::mem::replace(&mut self.judged_ms, report.at_ms)
            || report.status(self.world.model.now_ms) != Status::CaughtUp
        {
            return false;
        }
        assert!(!report.confirmed || self.world.model.is_confirming);
        if report.confirmed {
            assert_eq!(self.world.model.outdated_since(report.complete_ms()), None, "{report:?}");
        }
        report.confirmed
    }
}

/// Returns what has happened.
fn run(seed: u64) -> Vec<String> {
    let mut world = World::new(seed, seed.is_multiple_of(3));
    world.failing_percent = [0, 3, 15][world.random.below(3) as usize];
    let empty_pages_max = [0, 8, 90, 2000][world.random.below(4) as usize];
    let mut run = Run {
        world,
        origin: Origin::default(),
        followers: [0; 2],
        empty_pages_max,
        is_lossy: false,
        judged_ms: 0,
    };
    let mut happened = Vec::new();
    (0..100).for_each(|_| run.write(false));
    run.world.model.roll(0, &[0, 2000 * (seed % 2)]);
    run.world.run(1000);
    let iterators;
    (run.origin, iterators) = run.world.model.begin();
    let rate = (5 * (seed % 4) as u32).try_into().ok();
    run.followers = [
        run.world.start(Program::Follower(Follower::new(run.origin.clone(), iterators, rate).into())),
        run.follower(),
    ];
    for _ in 0..1 + seed % 5 {
        for _ in 0..run.world.random.below(400) {
            if run.world.random.percent(15) {
                run.write(false);
            }
            run.disturb();
            run.world.step();
            if run.judge_status() {
                happened.push("a confirmed status".to_owned());
            }
        }
        if run.world.random.percent(25) {
            run.skip();
        }
    }
    happened.push(promote(&mut run));
    happened
}

fn promote(run: &mut Run) -> String {
    match run.world.random.below(6) {
        0 | 1 => run.world.model.turn_off(),
        2 => {
            run.world.model.turn_off();
            (0..run.world.random.below(3)).for_each(|_| run.write(false));
            run.world.model.stream = Stream::Replaced;
            run.is_lossy = true;
        }
        _ => {}
    }
    run.world.step();
    let began_ms = run.world.model.now_ms;
    let expires = run.world.model.stream == Stream::On && run.world.random.percent(40);
    let start = |run: &mut Run| {
        run.world.start(Program::Promotion(Promotion::new(run.origin.clone(), Side::Source, None).into()))
    };
    let mut promotion = start(run);
    for step in 0..100_000 {
        if expires && step < 2000 && run.world.random.percent(3) {
            run.write(true);
        }
        if step < 1000 {
            run.disturb();
            if run.world.random.below(1000) == 0 {
                run.world.kill(promotion);
                promotion = start(run);
            }
        }
        run.world.step();
        match run.world.outcomes.remove(&promotion) {
            None => {}
            Some(Outcome::Proved(proof)) => {
                // What is still under way must change nothing that matters.
                run.world.run(20_000);
                assert_eq!(run.world.model.outdated_since(began_ms), None, "{proof:?}");
                assert!(proof != Proof::StreamEnded || matches!(run.world.model.stream, Stream::Off(_)));
                return format!("{proof:?}");
            }
            Some(Outcome::Failed(Error::Differs(_))) => {
                assert!(run.is_lossy || run.empty_pages_max > 8, "nothing was lost");
                return "Differs".to_owned();
            }
            Some(outcome) => panic!("{outcome:?}"),
        }
    }
    panic!("the promotion has not ended: {:?}", run.world.report());
}

#[test]
#[expect(clippy::disallowed_methods, reason = "a test may be told its seeds")]
fn what_a_status_or_a_promotion_says_is_true() {
    let given = std::env::var("FOLLOW_SEEDS").ok();
    let (first, end) = given.as_deref().unwrap_or("0..200").split_once("..").expect("FIRST..END");
    let mut counts = BTreeMap::<String, u64>::new();
    for seed in first.parse().unwrap()..end.parse().unwrap() {
        let happened =
            std::panic::catch_unwind(|| run(seed)).unwrap_or_else(|_| panic!("seed {seed} has failed"));
        happened.into_iter().for_each(|what| *counts.entry(what).or_default() += 1);
    }
    println!("{counts:?}");
    assert!(given.is_some() || counts.len() == 5, "not all outcomes occur: {counts:?}");
}
