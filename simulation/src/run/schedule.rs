//! Decides when the faults of a plan begin and end, and when writers have their bursts.

use std::collections::BTreeMap;

use crate::plan::{Blow, Fault, FaultKind, Plan};

/// A burst of writes begins so many heartbeats before a fault, and lasts for so many after its begin and after its end. That
/// is longer than an election.
const BURST_BEFORE: u64 = 4;
const BURST_AFTER_BEGIN: u64 = 16;
const BURST_AFTER_END: u64 = 6;

/// A fault that begins now.
#[derive(Debug, PartialEq, Eq)]
pub struct Begun {
    pub fault: Fault,
    /// Whether it hits a leader whose trim is in flight.
    pub hits_trim: bool,
}

/// The faults that have not ended. Times are ms since the faults began.
pub struct Schedule {
    heartbeat_ms: u64,
    /// The last is the next.
    to_come: Vec<Fault>,
    /// Blows that wait for a trim, each with its duration. The first is the next.
    lurking: Vec<(Blow, u64)>,
    /// By their ends. Of two that end together, the one that began later ends first.
    to_end: BTreeMap<(u64, usize), Fault>,
    /// How many faults have not begun.
    left: usize,
    burst_until_ms: u64,
}

impl Schedule {
    pub fn new(plan: &Plan) -> Self {
        Self {
            heartbeat_ms: plan.heartbeat_ms,
            to_come: plan.faults.iter().rev().cloned().collect(),
            lurking: Vec::new(),
            to_end: BTreeMap::new(),
            left: plan.faults.len(),
            burst_until_ms: 0,
        }
    }

    /// The next fault that begins now. `trimming_leader` finds a node that has appended a trim which is not committed yet.
    pub fn next_to_begin(
        &mut self,
        at_ms: u64,
        trimming_leader: impl FnOnce() -> Option<usize>,
    ) -> Option<Begun> {
        while let Some(fault) = self.to_come.pop_if(|fault| fault.at_ms <= at_ms) {
            match fault.kind {
                FaultKind::AtTrim(blow) => self.lurking.push((blow, fault.for_ms)),
                _ => return Some(self.begin(at_ms, fault, false)),
            }
        }
        let (blow, for_ms) = *self.lurking.first()?;
        let kind = blow.against(trimming_leader()?);
        self.lurking.remove(0);
        Some(self.begin(at_ms, Fault { at_ms, for_ms, kind }, true))
    }

    fn begin(&mut self, at_ms: u64, fault: Fault, hits_trim: bool) -> Begun {
        self.left -= 1;
        self.to_end.insert((at_ms + fault.for_ms, self.left), fault.clone());
        self.extend_burst(at_ms, BURST_AFTER_BEGIN);
        Begun { fault, hits_trim }
    }

    /// The next fault that ends now.
    pub fn next_to_end(&mut self, at_ms: u64) -> Option<Fault> {
        let fault = self.to_end.first_entry().filter(|entry| entry.key().0 <= at_ms)?.remove();
        self.extend_burst(at_ms, BURST_AFTER_END);
        Some(fault)
    }

    fn extend_burst(&mut self, at_ms: u64, heartbeats: u64) {
        self.burst_until_ms = self.burst_until_ms.max(at_ms + heartbeats * self.heartbeat_ms);
    }

    /// Whether a fault is about to begin, or one has just begun or ended.
    pub fn is_burst(&self, at_ms: u64) -> bool {
        let soon_ms = at_ms + BURST_BEFORE * self.heartbeat_ms;
        at_ms < self.burst_until_ms
            || !self.lurking.is_empty()
            || self.to_come.last().is_some_and(|fault| fault.at_ms <= soon_ms)
    }

    /// The faults that have begun and not ended.
    pub fn into_lasting(self) -> impl Iterator<Item = Fault> {
        self.to_end.into_values()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::plan::Scenario;

    fn schedule(kind: FaultKind) -> Schedule {
        let faults = vec![Fault { at_ms: 10_000, for_ms: 5_000, kind }];
        Schedule::new(&Plan { faults, ..Plan::from_seed(0, Scenario::Short) })
    }

    #[test]
    fn writes_come_in_bursts_around_the_begin_and_the_end_of_a_fault() {
        let mut schedule = schedule(FaultKind::Kill { node: 1 });
        let mut bursts = Vec::new();
        for at_ms in (9_000..17_000).step_by(500) {
            schedule.next_to_begin(at_ms, || unreachable!("nothing waits for a trim"));
            schedule.next_to_end(at_ms);
            bursts.extend(schedule.is_burst(at_ms).then_some(at_ms));
        }
        assert_eq!(bursts, [10_000, 10_500, 11_000, 11_500, 15_000, 15_500]);
        assert!(self::schedule(FaultKind::Join).is_burst(9_600));
    }

    #[test]
    fn a_blow_waits_for_a_trim_and_lasts_from_then_on() {
        let mut schedule = schedule(FaultKind::AtTrim(Blow::Kill));
        assert_eq!(schedule.next_to_begin(9_000, || Some(2)), None);
        assert_eq!(schedule.next_to_begin(10_000, || None), None);
        let fault = Fault { at_ms: 12_000, for_ms: 5_000, kind: FaultKind::Kill { node: 2 } };
        let begun = schedule.next_to_begin(12_000, || Some(2));
        assert_eq!(begun, Some(Begun { fault: fault.clone(), hits_trim: true }));
        assert_eq!([16_999, 17_000].map(|at_ms| schedule.next_to_end(at_ms)), [None, Some(fault)]);
    }
}
