//! Makes a failing plan smaller, as long as it fails in the same way.

use std::{
    collections::BTreeSet,
    sync::atomic::{AtomicBool, AtomicUsize, Ordering},
    time::{Duration, Instant},
};

use anyhow::{Context, bail};
use xxhash_rust::xxh3::xxh3_128;

use crate::{
    plan::Plan,
    runner::{
        child::{self, Failure, Work, now},
        ddmin::{Minimal, Tried, ddmin},
        pool,
    },
};

/// The least timeout for smaller plans, however fast the first run was.
const TIMEOUT_MIN: Duration = Duration::from_secs(10);
/// The timeout for smaller plans, as a multiple of the time of the first run.
const TIMEOUT_TIMES: u32 = 4;

/// The limits of the search.
#[derive(Clone, Copy, Debug)]
pub struct Limits {
    /// Child processes at once.
    pub jobs: usize,
    /// After this time a run counts as one that does not end.
    pub timeout: Duration,
    /// When to stop the search.
    pub until: Instant,
}

/// The result of the search.
#[derive(Debug)]
pub struct Shrunk {
    /// The smallest plan that fails in the same way.
    pub plan: Plan,
    /// How the first run failed.
    pub before: Failure,
    /// How the smallest plan failed when it was run once more; `None`: not in the same way.
    pub after: Option<Failure>,
    /// Number of runs.
    pub runs: u64,
    /// Whether everything was tried before the time was over.
    pub complete: bool,
}

/// Shrinks a plan. Calls `progress` with the smallest plan so far and the number of runs.
pub fn shrink(plan: &Plan, limits: Limits, progress: impl Fn(&Plan, u64)) -> anyhow::Result<Shrunk> {
    let first = child::run(Work::Plan(plan), limits.timeout)?;
    let Some(before) = first.failure else {
        bail!("this plan does not fail: there is nothing to shrink");
    };
    let mut tester = Tester {
        timeout: match before.violation.invariant.as_str() {
            "timeout" => limits.timeout,
            _ => limits.timeout.min((first.took * TIMEOUT_TIMES).max(TIMEOUT_MIN)),
        },
        wanted: before.clone(),
        limits,
        tried: BTreeSet::from([fingerprint(plan)?]),
        runs: 1,
    };
    let (plan, complete) = search(plan.clone(), &mut tester, progress)?;
    let last = child::run(Work::Plan(&plan), limits.timeout)?.failure;
    let after = last.filter(|failure| failure.is_like(&before));
    Ok(Shrunk { plan, before, after, runs: tester.runs + 1, complete })
}

/// Removes pieces, then simplifies the rest, and repeats this until neither helps.
fn search(
    mut plan: Plan,
    tester: &mut Tester,
    progress: impl Fn(&Plan, u64),
) -> anyhow::Result<(Plan, bool)> {
    loop {
        let mut smallest = plan.clone();
        let Minimal { complete, .. } = ddmin(plan.pieces(), |candidates| {
            let plans: Vec<Plan> = candidates.iter().map(|left_out| plan.without(left_out)).collect();
            let tried = tester.first_failing(&plans)?;
            if let Tried::Fails(at) = tried {
                smallest = plans[at].clone();
            }
            progress(&smallest, tester.runs);
            anyhow::Ok(tried)
        })?;
        plan = smallest;
        if !complete {
            return Ok((plan, false));
        }
        let mut became_simpler = false;
        loop {
            let mut plans = plan.simpler();
            match tester.first_failing(&plans)? {
                Tried::Fails(at) => plan = plans.swap_remove(at),
                Tried::NoneFails => break,
                Tried::Stopped => return Ok((plan, false)),
            }
            became_simpler = true;
            progress(&plan, tester.runs);
        }
        if !became_simpler {
            return Ok((plan, true));
        }
    }
}

/// Runs plans, and skips those that were tried before.
struct Tester {
    wanted: Failure,
    timeout: Duration,
    limits: Limits,
    /// Plans that did not fail in the same way, and those on the way to the smallest. Returning to one of these would
    /// never end.
    tried: BTreeSet<u128>,
    runs: u64,
}

impl Tester {
    /// Runs the plans in parallel. Returns the first in order that fails, not the first to end, so that the search is
    /// repeatable.
    fn first_failing(&mut self, plans: &[Plan]) -> anyhow::Result<Tried> {
        let fingerprints = plans.iter().map(fingerprint).collect::<anyhow::Result<Vec<u128>>>()?;
        let mut untried = (0..plans.len()).filter(|at| !self.tried.contains(&fingerprints[*at]));
        let first = AtomicUsize::new(usize::MAX);
        let stopped = AtomicBool::new(false);
        let until = self.limits.until;
        let next = || {
            if first.load(Ordering::SeqCst) != usize::MAX {
                // All plans before that one are already running.
                return None;
            }
            let at = untried.next()?;
            if now() >= until {
                stopped.store(true, Ordering::SeqCst);
                return None;
            }
            Some(at)
        };
        let (timeout, wanted) = (self.timeout, &self.wanted);
        let work = |at: usize| -> anyhow::Result<(usize, bool)> {
            let failure = child::run(Work::Plan(&plans[at]), timeout)?.failure;
            let fails = failure.is_some_and(|failure| failure.is_like(wanted));
            if fails {
                first.fetch_min(at, Ordering::SeqCst);
            }
            Ok((at, fails))
        };
        let mut ended = Vec::new();
        pool::each(self.limits.jobs, next, work, |result| ended.push(result))?;
        for (at, fails) in ended {
            self.runs += 1;
            if !fails {
                self.tried.insert(fingerprints[at]);
            }
        }
        let first = first.into_inner();
        if first < plans.len() {
            self.tried.insert(fingerprints[first]);
            return Ok(Tried::Fails(first));
        }
        Ok(if stopped.into_inner() { Tried::Stopped } else { Tried::NoneFails })
    }
}

fn fingerprint(plan: &Plan) -> anyhow::Result<u128> {
    let text = serde_json::to_vec(plan).context("writing a plan")?;
    Ok(xxh3_128(&text))
}
