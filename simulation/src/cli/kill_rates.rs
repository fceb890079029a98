//! `simulation mutants --kill-rates`: how many seeds catch each of the central mutants.
//!
//! A recorded run shows that a bug can be found. A rate shows how likely it is that fresh seeds find such a bug.

use std::{
    collections::BTreeMap,
    io::{self, Write},
};

use comfy_table::{Table, presets::NOTHING};
use serde::Serialize;

use crate::runner::child::scenario_name;
use crate::runner::mutant::Mutant;

/// What some seeds did with one mutant.
#[derive(Debug, Serialize)]
pub struct KillRate {
    mutant: String,
    scenario: String,
    seeds: u64,
    /// How many seeds failed with the mutant and pass without it, by the invariant that failed.
    kills: BTreeMap<String, u64>,
    /// How many seeds also fail without the mutant.
    pub fail_anyway: u64,
}

impl KillRate {
    pub fn new(mutant: &Mutant) -> Self {
        let scenario = scenario_name(mutant.scenario);
        Self { mutant: mutant.name.clone(), scenario, seeds: 0, kills: BTreeMap::new(), fail_anyway: 0 }
    }

    /// Counts a seed. `invariant`: what failed with the mutant.
    pub fn count(&mut self, invariant: Option<String>, fails_anyway: bool) {
        self.seeds += 1;
        self.fail_anyway += u64::from(fails_anyway);
        if let Some(invariant) = invariant.filter(|_| !fails_anyway) {
            *self.kills.entry(invariant).or_default() += 1;
        }
    }

    /// Its row in the table.
    pub fn row(&self) -> [String; 4] {
        let by: Vec<String> =
            self.kills.iter().map(|(invariant, count)| format!("{invariant} ({count})")).collect();
        let killed = format!("{} of {}", self.kills.values().sum::<u64>(), self.seeds);
        [self.mutant.clone(), self.scenario.clone(), killed, by.join(", ")]
    }
}

pub fn print_table(rates: &[KillRate]) -> io::Result<()> {
    let mut table = Table::new();
    table.load_style(NOTHING);
    table.set_header(["MUTANT", "SCENARIO", "KILLED BY SEEDS", "INVARIANTS"]);
    table.add_rows(rates.iter().map(KillRate::row));
    let mut out = io::stdout().lock();
    table.lines().try_for_each(|line| writeln!(out, "{}", line.trim()))?;
    out.flush()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_seed_that_fails_without_the_mutant_is_no_kill() {
        let mutant = "a".to_owned();
        let scenario = "short".to_owned();
        let mut rate = KillRate { mutant, scenario, seeds: 0, kills: BTreeMap::new(), fail_anyway: 0 };
        for (invariant, fails_anyway) in [(Some("gapless"), false), (Some("gapless"), true), (None, false)] {
            rate.count(invariant.map(str::to_owned), fails_anyway);
        }
        assert_eq!(rate.row(), ["a", "short", "1 of 3", "gapless (1)"]);
    }
}
