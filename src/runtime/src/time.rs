//! The time a node uses, although the clocks of machines are sometimes wrong.
//!
//! A node keeps its own time. It starts at the time of the machine's clock and then advances with a monotonic clock;
//! small differences to the machine's clock are corrected slowly. A machine's clock that is suddenly far off is
//! followed only once it is confirmed: most other nodes already use the same time, or the jump has lasted and the
//! clocks of most other nodes do not contradict it. So a time server that is wrong for a while neither trims a stream
//! nor stamps a log.
//!
//! A machine may also be switched on with a wrong clock. It is then unknown how long it was off, and the age of data is
//! judged as if it had not been off at all, until the clock is confirmed (by another node, or because the machine keeps it
//! synchronised with a time server) or it has lasted.

/// A clock that is off by more than this has jumped, ms.
const OFF_MS_MAX: u64 = 10_000;
/// A jump that has lasted this long is followed, ms.
const LASTING_MS: u64 = 15 * 60 * 1000;
/// How long after its first look at the clocks a node assumes that its own clock is wrong if most other nodes agree on
/// another time, ms. A node that has run for longer has stamped logs by its clock: nodes that join later from one image
/// with a wrong clock must not overrule it.
const MEETING_MS: u64 = 60 * 1000;
/// A small difference is corrected by at most this part (1/10) of the time that passes.
const FOLLOWING_PART: u64 = 10;

/// The time and clock of another live node.
#[derive(Clone, Copy, Debug)]
pub struct Other {
    /// The other node's time minus this node's, ms.
    pub time_ms: i64,
    /// The clock of the other machine minus this node's time, ms.
    pub clock_ms: i64,
}

/// A jump of the machine's clock.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Jump {
    /// The machine's clock minus the node's time, ms.
    pub by_ms: i64,
    /// Since when the jump has lasted without being refuted, by the monotonic clock, ms.
    since_ms: u64,
    /// Whether the clocks of most other nodes agree with this node's time.
    pub is_refuted: bool,
}

/// See the top of this file.
#[derive(Debug)]
pub(super) struct NodeTime {
    /// The node's time minus the monotonic clock, ms.
    ahead_ms: i64,
    looked_ms: u64,
    /// When the node started, by the monotonic clock.
    began_ms: u64,
    /// When the node first looked at the clocks, by the monotonic one.
    first_look_ms: Option<u64>,
    /// When the node last stopped, ms since 1970; absent if it never ran before, or once its clock is confirmed.
    stopped_ms: Option<u64>,
    jump: Option<Jump>,
}

impl NodeTime {
    /// The time of a node that starts; `stopped_ms`: when it last stopped, if it ran before.
    pub(crate) fn new(clock_ms: u64, monotonic_ms: u64, stopped_ms: Option<u64>) -> Self {
        Self {
            ahead_ms: less(clock_ms, monotonic_ms),
            looked_ms: monotonic_ms,
            began_ms: monotonic_ms,
            first_look_ms: None,
            stopped_ms,
            jump: None,
        }
    }

    /// The node's time minus the monotonic clock, ms.
    pub(crate) fn ahead_ms(&self) -> i64 {
        self.ahead_ms
    }

    /// The time that has certainly been reached, minus the monotonic clock, ms: never later than the node's time.
    pub(crate) fn certain_ahead_ms(&self) -> i64 {
        self.stopped_ms.map_or(self.ahead_ms, |stopped_ms| less(stopped_ms, self.began_ms).min(self.ahead_ms))
    }

    /// Notes that the machine's clock is synchronised with a time server.
    pub(crate) fn confirm(&mut self) {
        if self.jump.is_none() {
            self.stopped_ms = None;
        }
    }

    /// The jump of the machine's clock that is not followed, if there is one.
    pub(crate) fn jump(&self) -> Option<Jump> {
        self.jump
    }

    /// Compares the clocks and corrects the node's time: slowly, or at once; then it returns by how many ms.
    pub(crate) fn look(&mut self, clock_ms: u64, monotonic_ms: u64, others: &[Other]) -> Option<i64> {
        let gone_by_ms = monotonic_ms.saturating_sub(self.looked_ms);
        self.looked_ms = monotonic_ms;
        self.first_look_ms.get_or_insert(monotonic_ms);
        let agreeing = others.iter().filter(|other| is_near(other.time_ms, 0)).count();
        if monotonic_ms.saturating_sub(self.began_ms) >= LASTING_MS
            || (agreeing > 0 && 2 * agreeing >= others.len())
        {
            self.stopped_ms = None;
        }
        let off_ms = less(clock_ms, monotonic_ms).saturating_sub(self.ahead_ms);
        if is_near(off_ms, 0) {
            self.jump = None;
            if let Some(by_ms) = self.others_time(monotonic_ms, others) {
                self.ahead_ms += by_ms;
                return Some(by_ms);
            }
            let most_ms = (gone_by_ms / FOLLOWING_PART).cast_signed();
            self.ahead_ms += off_ms.clamp(-most_ms, most_ms);
            return None;
        }
        let most = |says: &dyn Fn(&Other) -> bool| {
            2 * others.iter().filter(|other| says(other)).count() > others.len()
        };
        let known = self.jump.filter(|jump| is_near(jump.by_ms, off_ms));
        let is_refuted = most(&|other| is_near(other.clock_ms, 0));
        let jump = Jump {
            by_ms: known.map_or(off_ms, |jump| jump.by_ms),
            since_ms: known.filter(|_| !is_refuted).map_or(monotonic_ms, |jump| jump.since_ms),
            is_refuted,
        };
        let has_lasted = monotonic_ms.saturating_sub(jump.since_ms) >= LASTING_MS;
        if has_lasted || most(&|other| is_near(other.time_ms, off_ms)) {
            self.jump = None;
            self.ahead_ms += off_ms;
            return Some(off_ms);
        }
        self.jump = Some(jump);
        None
    }

    /// The time that most other nodes agree on minus this new node's, ms, if it is far off.
    fn others_time(&self, monotonic_ms: u64, others: &[Other]) -> Option<i64> {
        let first_look_ms = self.first_look_ms.unwrap_or(monotonic_ms);
        if others.is_empty() || monotonic_ms.saturating_sub(first_look_ms) > MEETING_MS {
            return None;
        }
        let agree = |one: &&Other| {
            let near = others.iter().filter(|other| is_near(other.time_ms, one.time_ms));
            2 * near.count() > others.len() + 1
        };
        others.iter().find(agree).map(|other| other.time_ms).filter(|time_ms| !is_near(*time_ms, 0))
    }
}

fn less(one_ms: u64, other_ms: u64) -> i64 {
    one_ms.cast_signed().saturating_sub(other_ms.cast_signed())
}

fn is_near(one_ms: i64, other_ms: i64) -> bool {
    one_ms.abs_diff(other_ms) <= OFF_MS_MAX
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: u64 = 1000;
    const HOUR: i64 = 3_600_000;
    /// When tests begin, ms since 1970.
    const BEGAN: u64 = 1_800_000_000_000;

    const NOTHING: [i64; 0] = [];

    /// A machine: how long it runs, and how far its clock is off.
    struct Machine {
        time: NodeTime,
        up_ms: u64,
        off_ms: i64,
    }

    impl Machine {
        fn new(off_ms: i64) -> Self {
            Self { time: NodeTime::new(BEGAN.strict_add_signed(off_ms), 0, None), up_ms: 0, off_ms }
        }

        /// Looks at the clocks every second for `seconds`; returns the jumps that were followed.
        fn run(&mut self, seconds: u64, others: &[Other]) -> Vec<i64> {
            let look = |_| {
                self.up_ms += SECOND;
                let clock_ms = (BEGAN + self.up_ms).strict_add_signed(self.off_ms);
                self.time.look(clock_ms, self.up_ms, others)
            };
            (0..seconds).filter_map(look).collect()
        }

        /// How far the node's time is off.
        fn is_off_ms(&self) -> i64 {
            self.time.ahead_ms() - BEGAN.cast_signed()
        }
    }

    #[test]
    fn a_clock_that_is_a_little_off_is_followed_slowly() {
        let mut machine = Machine::new(0);
        machine.off_ms = 9000;
        machine.run(10, &[]);
        assert_eq!(machine.is_off_ms(), 1000);
        machine.run(80, &[]);
        assert_eq!((machine.is_off_ms(), machine.time.jump()), (9000, None));
        machine.off_ms = 8990;
        machine.run(1, &[]);
        assert_eq!(machine.is_off_ms(), 8990);
    }

    #[test]
    fn a_jump_that_does_not_last_is_not_followed() {
        let mut machine = Machine::new(0);
        for off_ms in [2 * HOUR, 0, 10 * 365 * 24 * HOUR, -HOUR, 0] {
            machine.off_ms = off_ms;
            assert_eq!(machine.run(14 * 60, &[]), NOTHING);
            assert_eq!(machine.time.jump().map_or(0, |jump| jump.by_ms), off_ms);
            assert_eq!(machine.is_off_ms(), 0);
        }
    }

    #[test]
    fn alone_a_jump_is_followed_once_it_has_lasted() {
        let mut machine = Machine::new(0);
        machine.off_ms = -HOUR;
        assert_eq!(machine.run(15 * 60 + 1, &[]), [-HOUR]);
        assert_eq!((machine.is_off_ms(), machine.time.jump()), (-HOUR, None));
    }

    #[test]
    fn a_clock_that_runs_away_is_never_followed_far() {
        let mut machine = Machine::new(0);
        for _ in 0..3600 {
            machine.off_ms += 1000; // it runs twice as fast as it should
            machine.run(1, &[]);
        }
        assert!(machine.time.jump().is_some());
        assert!(machine.is_off_ms() < 10_000, "{}", machine.is_off_ms());
    }

    #[test]
    fn what_most_others_go_by_is_followed_at_once() {
        let right = Other { time_ms: HOUR, clock_ms: HOUR };
        let wrong = Other { time_ms: 0, clock_ms: 0 };
        let mut machine = Machine::new(-HOUR); // started with a wrong clock, which is then corrected
        machine.off_ms = 0;
        assert_eq!(machine.run(1, &[right, wrong]), NOTHING);
        assert_eq!(machine.run(1, &[right, wrong, right]), [HOUR]);
    }

    #[test]
    fn a_node_that_starts_with_a_wrong_clock_goes_by_the_time_of_the_others() {
        let (right, other) = (Other { time_ms: -HOUR, clock_ms: -HOUR }, Other { time_ms: 0, clock_ms: 0 });
        let mut machine = Machine::new(HOUR);
        assert_eq!(machine.run(1, &[right]), NOTHING, "it could as well be the other one that is wrong");
        assert_eq!(machine.run(1, &[right, right]), [-HOUR]);
        assert_eq!(machine.run(3600, &[other, other]), NOTHING);
        assert_eq!(machine.is_off_ms(), 0);
        // Two nodes that start later with the same wrong clock do not mislead it.
        let mut machine = Machine::new(0);
        machine.run(61, &[other]);
        assert_eq!(machine.run(60, &[right, right]), NOTHING);
        // Nor do they mislead a node that was alone until then.
        let mut machine = Machine::new(0);
        machine.run(3600, &[]);
        assert_eq!(machine.run(60, &[right, right]), NOTHING);
    }

    #[test]
    fn how_long_a_machine_was_off_is_believed_once_it_is_confirmed() {
        let other = Other { time_ms: 0, clock_ms: 0 };
        let started = || {
            let mut machine = Machine::new(2 * HOUR);
            machine.time = NodeTime::new(BEGAN + 2 * HOUR.unsigned_abs(), 0, Some(BEGAN));
            machine
        };
        let certain_ms = |machine: &Machine| machine.time.certain_ahead_ms() - BEGAN.cast_signed();
        let mut machine = started();
        machine.run(14 * 60, &[]);
        assert_eq!((machine.is_off_ms(), certain_ms(&machine)), (2 * HOUR, 0));
        machine.run(61, &[]);
        assert_eq!(certain_ms(&machine), 2 * HOUR, "it has lasted");
        let mut machine = started();
        machine.run(1, &[other]);
        assert_eq!(certain_ms(&machine), 2 * HOUR, "another node says so");
        let mut machine = started();
        machine.time.confirm();
        assert_eq!(certain_ms(&machine), 2 * HOUR, "a time server says so");
        let mut machine = started();
        machine.off_ms = 0; // a time server has just corrected it
        machine.run(1, &[]);
        machine.time.confirm();
        assert_eq!(certain_ms(&machine), 0, "it was wrong when the node started");
    }

    #[test]
    fn one_wrong_clock_of_many_is_never_followed() {
        let other = Other { time_ms: 100, clock_ms: -100 };
        let mut machine = Machine::new(0);
        machine.off_ms = HOUR;
        assert_eq!(machine.run(3600, &[other, other]), NOTHING);
        assert!(machine.time.jump().expect("a jump").is_refuted);
        // The others are gone: the jump has to last from now on.
        assert_eq!(machine.run(14 * 60, &[]), NOTHING);
        assert_eq!(machine.run(2 * 60, &[]), [HOUR]);
    }

    #[test]
    fn when_all_clocks_jump_together_it_has_to_last() {
        let other = Other { time_ms: 0, clock_ms: HOUR };
        let mut machine = Machine::new(0);
        machine.off_ms = HOUR;
        assert_eq!(machine.run(15 * 60, &[other, other]), NOTHING);
        assert!(!machine.time.jump().expect("a jump").is_refuted);
        assert_eq!(machine.run(1, &[other, other]), [HOUR]);
    }
}
