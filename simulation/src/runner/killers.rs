//! For each mutant, the run that catches it and the invariant that does so: one per line in `killers.jsonl`.
//!
//! As in the corpus, runs are kept as plans. A change to the generators of plans then leaves them as they are.

use std::{collections::BTreeMap, fs, path::Path};

use anyhow::Context;
use serde::{Deserialize, Serialize};

use crate::plan::Plan;

/// The file, in the workspace.
pub const FILE: &str = "simulation/killers.jsonl";

/// One line of the file.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Killer {
    pub mutant: String,
    /// The invariant that fails first with the mutant.
    pub invariant: String,
    pub plan: Plan,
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
