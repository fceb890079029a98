//! Runs that once revealed a fault or a mutant, one per line in `corpus.jsonl`. They run before any seeds.
//!
//! They are kept as plans, not as seeds: changes to the simulator change what a seed decides, but not a plan.

use anyhow::{Context, ensure};
use serde::Deserialize;

use crate::plan::Plan;

/// The corpus at the time the simulator was built.
const TEXT: &str = include_str!("../../corpus.jsonl");

/// One line of the corpus.
#[derive(Clone, Debug, PartialEq, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Entry {
    /// The fault that the run revealed.
    pub showed: String,
    /// The plan of the run.
    pub plan: Plan,
}

/// All entries, in the order of their lines.
pub fn entries() -> anyhow::Result<Vec<Entry>> {
    parse(TEXT)
}

/// The plan on a line, counted from 1.
pub fn plan(line: usize) -> anyhow::Result<Plan> {
    let mut entries = entries()?;
    ensure!((1..=entries.len()).contains(&line), "the corpus has lines 1 to {}, not {line}", entries.len());
    Ok(entries.swap_remove(line - 1).plan)
}

fn parse(text: &str) -> anyhow::Result<Vec<Entry>> {
    let lines = text.lines().enumerate();
    lines
        .map(|(at, line)| {
            let place = || format!("corpus.jsonl, line {}", at + 1);
            let entry: Entry = serde_json::from_str(line).with_context(place)?;
            ensure!(!entry.showed.is_empty(), "{}: it does not say what it showed", place());
            Ok(entry)
        })
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::plan::Scenario;

    fn line(showed: &str, seed: u64) -> String {
        let plan = serde_json::to_string(&Plan::from_seed(seed, Scenario::Short)).expect("it can be written");
        format!("{{\"showed\": \"{showed}\", \"plan\": {plan}}}\n")
    }

    #[test]
    fn the_corpus_itself_is_well_formed() {
        let entries = entries().expect("it is well formed");
        assert!(!entries.is_empty());
        assert_eq!(plan(entries.len()).expect("it is the last"), entries[entries.len() - 1].plan);
        assert!(plan(0).is_err() && plan(entries.len() + 1).is_err());
    }

    #[test]
    fn lines_are_read_in_order() {
        let entries = parse(&(line("a", 1) + &line("b", 2))).expect("they are well formed");
        let read: Vec<_> = entries.iter().map(|entry| (entry.showed.as_str(), entry.plan.seed)).collect();
        assert_eq!(read, [("a", 1), ("b", 2)]);
    }

    #[test]
    fn a_malformed_line_is_named_with_its_number() {
        for bad in ["", "{}", "short 17 # lost", &line("", 1)] {
            let error = format!("{:#}", parse(&(line("a", 1) + bad.trim_end() + "\n")).expect_err(bad));
            assert!(error.starts_with("corpus.jsonl, line 2: "), "{error}");
        }
    }
}
