//! For each mutant, the run that catches it and the invariant that does so: one per line in `killers.jsonl`.
//!
//! As in the corpus, runs are kept as plans. A change to the generators of plans then leaves them as they are.

use std::{collections::BTreeMap, fs, path::Path};

use anyhow::Context;
use serde::{Deserialize, Serialize};

use crate::plan::{Plan, same_race};

/// The file, in the workspace.
pub const FILE: &str = "simulation/killers.jsonl";

/// The seeds of variations lie above those that people choose.
const VARIED_ROUNDS: u64 = 1_000_000;

/// One line of the file.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Killer {
    pub mutant: String,
    /// The invariant that fails first with the mutant.
    pub invariant: String,
    pub plan: Plan,
}

impl Killer {
    /// The plan with the same clients and faults, but with other delays and another order of tasks. Variation 0 is the plan itself.
    pub fn varied(&self, variation: u64) -> Plan {
        // The remainder of a seed decides on encryption, and on the window of a race.
        let seed = if variation == 0 {
            self.plan.seed
        } else {
            same_race(self.plan.seed, VARIED_ROUNDS + variation)
        };
        Plan { seed, ..self.plan.clone() }
    }
}

/// The plan that `MUTANT` or `MUTANT+VARIATION` names.
pub fn plan(killers: &BTreeMap<String, Killer>, name: &str) -> anyhow::Result<Plan> {
    let (mutant, variation) = name.split_once('+').unwrap_or((name, "0"));
    let killer = killers.get(mutant).with_context(|| format!("{FILE} has no plan for `{mutant}`"))?;
    Ok(killer.varied(variation.parse().with_context(|| format!("`{variation}` is not a number"))?))
}

/// All killers, by the names of their mutants.
pub fn read(workspace: &Path) -> anyhow::Result<BTreeMap<String, Killer>> {
    let text = fs::read_to_string(workspace.join(FILE)).context(FILE)?;
    let parse = |(at, line): (usize, &str)| {
        let killer: Killer =
            serde_json::from_str(line).with_context(|| format!("{FILE}, line {}", at + 1))?;
        Ok((killer.mutant.clone(), killer))
    };
    text.lines().enumerate().map(parse).collect()
}

/// Adds a killer to the file, or replaces that of the same mutant.
pub fn record(workspace: &Path, killer: Killer) -> anyhow::Result<()> {
    let mut killers = read(workspace)?;
    killers.insert(killer.mutant.clone(), killer);
    let mut text = String::new();
    for killer in killers.values() {
        text += &serde_json::to_string(killer)?;
        text.push('\n');
    }
    fs::write(workspace.join(FILE), text).context(FILE)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{plan::Scenario, runner::mutant};

    #[test]
    fn a_variation_changes_only_the_seed_and_keeps_its_parity() {
        let stored = Plan::from_seed(7, Scenario::Short);
        let killer =
            Killer { mutant: "bug".to_owned(), invariant: "gapless".to_owned(), plan: stored.clone() };
        let killers = [("bug".to_owned(), killer)].into();
        assert_eq!(plan(&killers, "bug").unwrap(), stored);
        let varied = plan(&killers, "bug+2").unwrap();
        assert!(varied.seed != 7 && varied.seed % 2 == 1);
        assert_eq!(Plan { seed: 7, ..varied }, stored);
    }

    /// If this fails, run `simulation mutants --only NAME --record`, or remove the line of a mutant that is gone.
    #[test]
    fn every_mutant_has_a_killer_with_an_expected_invariant_or_names_a_test() {
        let root = Path::new(env!("CARGO_MANIFEST_DIR")).parent().unwrap();
        let mut killers = read(root).unwrap();
        for mutant in mutant::read_all(&root.join(mutant::FOLDER), &[]).unwrap() {
            let invariant = killers.remove(&mutant.name).map(|killer| killer.invariant);
            assert_eq!(invariant.is_none(), mutant.test.is_some(), "{}", mutant.name);
            assert!(
                invariant.is_none_or(|invariant| mutant.expected.contains(&invariant)),
                "{}",
                mutant.name
            );
        }
        assert_eq!(killers.keys().next(), None);
    }

    #[test]
    fn a_new_killer_replaces_only_that_of_its_mutant() {
        let workspace = tempfile::tempdir().unwrap();
        fs::create_dir(workspace.path().join("simulation")).unwrap();
        fs::write(workspace.path().join(FILE), "").unwrap();
        for (mutant, seed) in [("b", 1), ("a", 2), ("b", 3)] {
            let plan = Plan::from_seed(seed, Scenario::Short);
            record(
                workspace.path(),
                Killer { mutant: mutant.to_owned(), invariant: "gapless".to_owned(), plan },
            )
            .unwrap();
        }
        let seeds: Vec<u64> =
            read(workspace.path()).unwrap().values().map(|killer| killer.plan.seed).collect();
        assert_eq!(seeds, [2, 3]);
    }
}
