//! `simulation demo`: one written run of the scenario `retention`, summed up for people.

use std::{
    fmt::Write as _,
    io::{self, IsTerminal, Write},
};

use anyhow::Context;
use clap::Args;

use super::{Output, replay_seed};
use crate::{
    history::show::duration,
    plan::{Plan, Role, Scenario},
    run::Shown,
    runner::process,
    verdict::{Event, Happening, Marks, Outcome, Records, Violation},
};

/// The plan of the demo, and its file in the workspace.
const PLAN: &str = include_str!("../../plans/demo.json");
const PLAN_FILE: &str = "simulation/plans/demo.json";

/// What must happen between the first trim and the last. A change to the product must not make the demo mild unnoticed.
const DEMANDED: [(Happening, &str); 5] = [
    (Happening::LeaderCrash, "crash of a leader"),
    (Happening::PowerLoss, "power loss"),
    (Happening::Partition, "network partition"),
    (Happening::ClockFault, "clock fault"),
    (Happening::Snapshot, "snapshot"),
];

/// How many checks stand in one line of the report.
const CHECKS_PER_LINE: usize = 3;

/// Run a day and a half under faults, and say what happened and what was checked. Exit code 1: something was wrong.
#[derive(Debug, Args)]
#[command(after_help = "Examples:\n  simulation demo --seed 17\n  simulation demo --output json")]
pub struct Demo {
    /// Run this seed of the scenario `retention` instead of the written plan.
    #[arg(long)]
    seed: Option<u64>,
    /// How the report looks.
    #[arg(long, default_value = "table")]
    output: Output,
}

impl Demo {
    pub fn run(self) -> anyhow::Result<bool> {
        let (plan, replay) = match self.seed {
            Some(seed) => {
                (Plan::from_seed(seed, Scenario::Retention), replay_seed(seed, Scenario::Retention))
            }
            None => (serde_json::from_str(PLAN).context(PLAN_FILE)?, super::replay_file(PLAN_FILE.as_ref())),
        };
        let shown = if io::stderr().is_terminal() { Shown::Hours } else { Shown::Nothing };
        let mut outcome = process::run(plan.clone(), shown)?;
        if shown == Shown::Hours {
            eprintln!();
        }
        if self.seed.is_none() && outcome.violation.is_none() {
            outcome.violation = lacking(&outcome.timeline);
        }
        let mut out = io::stdout().lock();
        match self.output {
            Output::Table => write!(out, "{}", summary(&plan, &outcome, &replay)?)?,
            Output::Json => writeln!(out, "{}", serde_json::to_string(&outcome)?)?,
        }
        out.flush()?;
        Ok(outcome.violation.is_none())
    }
}

/// Reports the first thing that is [`DEMANDED`], but did not happen while records expired.
fn lacking(timeline: &[Event]) -> Option<Violation> {
    let from_first = timeline.iter().skip_while(|event| !event.happenings.contains(&Happening::FirstTrim));
    let expiring: Vec<&Event> =
        from_first.take_while(|event| !event.happenings.contains(&Happening::LastTrim)).collect();
    let has_happened = |happening| expiring.iter().any(|event| event.happenings.contains(happening));
    let (_, name) = DEMANDED.iter().find(|(happening, _)| !has_happened(happening))?;
    Some(Violation::new("demo", format!("the run had no {name} while records expired")))
}

fn summary(plan: &Plan, outcome: &Outcome, replay: &str) -> Result<String, std::fmt::Error> {
    let mut text = String::new();
    let simulated = duration(outcome.simulated_ms);
    writeln!(
        text,
        "Simulated {simulated} on {} nodes, with {} requests for items.\n",
        plan.nodes, outcome.operations
    )?;
    for Event { at_ms, text: what, .. } in &outcome.timeline {
        writeln!(text, "  {:>2}:{:02}  {what}", at_ms / 3_600_000, at_ms / 60_000 % 60)?;
    }
    if outcome.violation.is_none() {
        write!(text, "\n{}", records(plan, &outcome.records))?;
    }
    let violated = outcome.violation.as_ref().map(|violation| violation.invariant.as_str());
    let held: Vec<_> = judged(&outcome.marks).filter(|(name, _)| Some(*name) != violated).collect();
    writeln!(text, "\nThese checks held, each for so many facts:")?;
    for line in held.chunks(CHECKS_PER_LINE) {
        let checks: Vec<String> = line.iter().map(|(name, facts)| format!("{name:<20} {facts:>7}")).collect();
        writeln!(text, "  {}", checks.join("    "))?;
    }
    match &outcome.violation {
        None => writeln!(text, "\nPassed: all {} checks that had something to judge held.", held.len())?,
        Some(Violation { invariant, what }) => {
            writeln!(text, "\nFAILED: {invariant}: {what}")?;
            writeln!(text, "The run ends at the first violation. To see every event:\n  {replay}")?;
        }
    }
    Ok(text)
}

fn records(plan: &Plan, records: &Records) -> String {
    let Records { committed, shards, received, trimmed, trimmed_at_ms, gaps } = records;
    let ages = trimmed_at_ms
        .map(|(least, most)| format!(", at ages from {} to {}", duration(least), duration(most)));
    let has_trigger = plan.actors.iter().any(|actor| matches!(actor.role, Role::Function(_)));
    let grace = if has_trigger { ", and a twentieth more with a trigger" } else { "" };
    format!(
        "Records  {committed} in {shards} shards; readers got them {received} times, and were told of a gap {gaps} times\n\
         Trimmed  {trimmed}{}; the retention is {}{grace}\n",
        ages.unwrap_or_default(),
        duration(plan.tables[0].retention_ms),
    )
}

/// The invariants that had something to judge, each with the number of facts.
fn judged(marks: &Marks) -> impl Iterator<Item = (&str, u64)> {
    let hit = marks.0.iter().filter(|(_, count)| **count > 0);
    hit.filter_map(|(mark, count)| Some((mark.strip_prefix("invariant: ")?, *count)))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn event(happening: Happening) -> Event {
        Event { at_ms: 90_060_000, happenings: [happening].into(), text: "it happens".to_owned() }
    }

    #[test]
    fn each_demanded_event_must_come_between_the_first_trim_and_the_last() {
        let mut timeline = vec![event(Happening::FirstTrim)];
        timeline.extend(DEMANDED.map(|(happening, _)| event(happening)));
        timeline.push(event(Happening::LastTrim));
        assert_eq!(lacking(&timeline), None);
        timeline.swap(5, 6);
        assert!(lacking(&timeline).unwrap().what.contains("no snapshot"));
        timeline.swap(0, 1);
        assert!(lacking(&timeline).unwrap().what.contains("no crash of a leader"));
        assert!(lacking(&[]).is_some());
    }

    #[test]
    fn the_summary_claims_only_what_was_judged() {
        let marks = [("invariant: exactly_one", 7), ("invariant: gapless", 3), ("invariant: lag", 0)];
        let mut outcome = Outcome {
            marks: Marks(marks.map(|(mark, count)| (mark.to_owned(), count)).into()),
            records: Records {
                trimmed: 3,
                trimmed_at_ms: Some((86_400_000, 86_700_000)),
                ..Records::default()
            },
            timeline: vec![event(Happening::Snapshot)],
            ..Outcome::default()
        };
        let plan = serde_json::from_str(PLAN).unwrap();
        let text = summary(&plan, &outcome, "").unwrap();
        for part in ["25:01  it happens", "3, at ages from 24 h to 24 h 5 min", "exactly_one", "all 2 checks"]
        {
            assert!(text.contains(part), "{part}: {text}");
        }
        assert!(!text.contains("lag"), "{text}");
        outcome.violation = Some(Violation::new("gapless", "k7 is odd"));
        let text = summary(&plan, &outcome, "").unwrap();
        assert!(text.contains("FAILED: gapless: k7 is odd") && !text.contains("Passed"), "{text}");
        assert_eq!(text.matches("gapless").count(), 1, "{text}");
    }
}
