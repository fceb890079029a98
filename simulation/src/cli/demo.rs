//! `simulation demo`: one run of the scenario `retention`, summed up for people.

use std::io::{self, IsTerminal, Write};

use clap::Args;

use super::{Output, replay_seed};
use crate::{
    plan::{Plan, Role, Scenario},
    run::Shown,
    runner::process,
    verdict::{Marks, Outcome, Records},
};

/// Run a day and a half under faults, and say what happened and what was checked. Exit code 1: something was wrong.
#[derive(Debug, Args)]
#[command(after_help = "Examples:\n  simulation demo --seed 17\n  simulation demo --output json")]
pub struct Demo {
    /// Decides everything that happens.
    #[arg(long, default_value = "3")]
    seed: u64,
    /// How the report looks.
    #[arg(long, default_value = "table")]
    output: Output,
}

impl Demo {
    pub fn run(self) -> anyhow::Result<bool> {
        let plan = Plan::from_seed(self.seed, Scenario::Retention);
        let shown = if io::stderr().is_terminal() { Shown::Hours } else { Shown::Nothing };
        let outcome = process::run(plan.clone(), shown)?;
        if shown == Shown::Hours {
            eprintln!();
        }
        let mut out = io::stdout().lock();
        match self.output {
            Output::Table => write!(out, "{}", summary(&plan, &outcome))?,
            Output::Json => writeln!(out, "{}", serde_json::to_string(&outcome)?)?,
        }
        out.flush()?;
        Ok(outcome.violation.is_none())
    }
}

fn summary(plan: &Plan, outcome: &Outcome) -> String {
    let faults: Vec<_> = hit(&outcome.marks, "fault: ")
        .map(|(name, count)| format!("{} ({count})", name.replace('_', " ")))
        .collect();
    let start = format!(
        "Simulated  {} on {} nodes, with {} requests for items (seed {})\nFaults     {}\n",
        time(outcome.simulated_ms),
        plan.nodes,
        outcome.operations,
        plan.seed,
        if faults.is_empty() { "none".to_owned() } else { faults.join(", ") },
    );
    if let Some(violation) = &outcome.violation {
        let replay = replay_seed(plan.seed, plan.scenario);
        return format!(
            "{start}VIOLATED   {}: {}\n           {replay}\n",
            violation.invariant, violation.what
        );
    }
    let Records { committed, shards, received, trimmed, trimmed_at_ms, gaps } = outcome.records;
    let ages = trimmed_at_ms.map(|(least, most)| format!(", at ages from {} to {}", time(least), time(most)));
    let has_trigger = plan.actors.iter().any(|actor| matches!(actor.role, Role::Function(_)));
    let grace = if has_trigger { ", and a twentieth more with a trigger" } else { "" };
    let count =
        |invariant: &str| outcome.marks.0.get(&format!("invariant: {invariant}")).copied().unwrap_or(0);
    format!(
        "{start}\
         Records    {committed} in {shards} shards; readers got them {received} times, and were told of a gap {gaps} times\n\
         Trimmed    {trimmed}{}; the retention is {}{grace}\n\
         Checked    one record for each write ({} facts), the order of each key ({}), no silent gap ({}), retention ({})\n\
         Verdict    all {} invariants that had something to judge held\n",
        ages.unwrap_or_default(),
        time(plan.tables[0].retention_ms),
        count("exactly_one"),
        count("order_per_key"),
        count("gapless") + count("resumed") + count("delivered"),
        count("retention"),
        hit(&outcome.marks, "invariant: ").count(),
    )
}

/// The marks with a prefix that were hit, without it.
fn hit<'a>(marks: &'a Marks, prefix: &'a str) -> impl Iterator<Item = (&'a str, u64)> {
    marks
        .0
        .iter()
        .filter(|(_, count)| **count > 0)
        .filter_map(move |(mark, count)| Some((mark.strip_prefix(prefix)?, *count)))
}

/// To the nearest minute.
fn time(ms: u64) -> String {
    match (ms + 30_000) / 60_000 {
        minutes if minutes % 60 == 0 => format!("{} h", minutes / 60),
        minutes => format!("{} h {} min", minutes / 60, minutes % 60),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::verdict::Violation;

    #[test]
    fn the_summary_claims_only_what_was_judged() {
        let marks = [("fault: power_loss", 2), ("invariant: exactly_one", 7), ("invariant: lag", 0)];
        let mut outcome = Outcome {
            violation: None,
            marks: Marks(marks.map(|(mark, count)| (mark.to_owned(), count)).into()),
            trace_hash: 0,
            trace_lines: 0,
            simulated_ms: 0,
            operations: 0,
            records: Records {
                trimmed: 3,
                trimmed_at_ms: Some((86_400_000, 86_700_000)),
                ..Records::default()
            },
        };
        let plan = Plan::from_seed(0, Scenario::Retention);
        let text = summary(&plan, &outcome);
        for part in ["power loss (2)", "3, at ages from 24 h to 24 h 5 min", "(7 facts)", "all 1 invariants"]
        {
            assert!(text.contains(part), "{part}: {text}");
        }
        outcome.violation = Some(Violation::new("gapless", "k7 is odd"));
        let text = summary(&plan, &outcome);
        assert!(text.contains("gapless: k7 is odd") && !text.contains("held"), "{text}");
    }
}
