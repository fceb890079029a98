//! `simulation costs`: counts the instructions of hot paths. Unlike seconds, they are the same in every run.

use std::{
    collections::BTreeMap,
    fs,
    io::Write,
    process::{Command, Stdio},
};

use anyhow::{Context, ensure};
use clap::Args;

use super::{Output, progress};
use crate::{
    plan::Plan,
    runner::{pool, scratch::Workspace},
    verdict::Outcome,
};

/// The recorded costs, in the workspace.
const FILE: &str = "simulation/costs.json";
/// By how much a cost may exceed the recorded one.
const GROWTH_PERCENT_MAX: u64 = 5;

/// Count the instructions per call of a few hot paths with valgrind, and compare them with `simulation/costs.json`. They
/// include three nodes, the client and the simulator, as built by the profile `simulation`. Exit code 1: a path has grown by
/// more than 5 %.
#[derive(Debug, Args)]
#[command(after_help = "Examples:\n  simulation costs\n  simulation costs --record")]
pub struct Costs {
    /// Record the costs instead of judging them: after a gain, or a loss that the commit explains.
    #[arg(long)]
    record: bool,
    /// How the report looks.
    #[arg(long, default_value = "table")]
    output: Output,
}

impl Costs {
    pub fn run(self) -> anyhow::Result<bool> {
        let file = Workspace::here()?.root.join(FILE);
        let costs = self.measure()?;
        if self.record {
            fs::write(&file, serde_json::to_string_pretty(&costs)? + "\n").context(FILE)?;
        }
        let recorded: BTreeMap<String, u64> = serde_json::from_slice(&fs::read(&file).context(FILE)?)?;
        let mut have_held = true;
        for (path, cost) in costs {
            let recorded =
                *recorded.get(path).with_context(|| format!("{path} is not in {FILE}: use --record"))?;
            have_held &= !has_grown(recorded, cost);
            match self.output {
                Output::Json => println!(
                    "{}",
                    serde_json::json!({"path": path, "instructions": cost, "recorded": recorded})
                ),
                Output::Table => {
                    let percent = 100.0 * (cost as f64 / recorded as f64 - 1.0);
                    println!("{path:24}{cost:>9} instructions per call, {percent:+.1} %");
                }
            }
        }
        if !have_held {
            eprintln!(
                "a path has grown by more than {GROWTH_PERCENT_MAX} %: undo that, or say why and use --record"
            );
        }
        Ok(have_held)
    }

    /// The instructions per call of each path, without those that an idle cluster takes, too.
    fn measure(&self) -> anyhow::Result<BTreeMap<&'static str, u64>> {
        let paths = Plan::hot_paths();
        let bar =
            progress(self.output == Output::Table, paths.len() as u64 + 1, "{bar:30} {pos}/{len} runs")?;
        let mut plans =
            paths.into_iter().map(|(path, plan)| (Some(path), plan)).chain([(None, Plan::idle())]);
        let mut counted = BTreeMap::new();
        let work = |(path, plan)| anyhow::Ok((path, count(&plan)?));
        pool::each(
            pool::cores(),
            || plans.next(),
            work,
            |(path, counts)| {
                bar.inc(1);
                counted.insert(path, counts);
            },
        )?;
        bar.finish_and_clear();
        let (idle, _) = counted[&None];
        let per_call = |(path, (instructions, calls)): (Option<_>, (u64, u64))| {
            Some((path?, (instructions - idle) / calls))
        };
        Ok(counted.into_iter().filter_map(per_call).collect())
    }
}

fn has_grown(recorded: u64, cost: u64) -> bool {
    cost * 100 > recorded * (100 + GROWTH_PERCENT_MAX)
}

/// Runs a plan. Returns its instructions, and its calls.
fn count(plan: &Plan) -> anyhow::Result<(u64, u64)> {
    let mut valgrind = Command::new("valgrind");
    valgrind.args(["--tool=cachegrind", "--cache-sim=no", "--cachegrind-out-file=/dev/null"]);
    valgrind.arg(std::env::current_exe()?).args(["one", "--plan", "-"]);
    valgrind.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
    let mut child = valgrind.spawn().context("starting valgrind")?;
    child.stdin.take().expect("it is piped").write_all(&serde_json::to_vec(plan)?)?;
    let ended = child.wait_with_output()?;
    let said = String::from_utf8_lossy(&ended.stderr);
    let outcome: Outcome =
        serde_json::from_slice(&ended.stdout).with_context(|| format!("a run has failed: {said}"))?;
    ensure!(outcome.violation.is_none(), "a run has failed: {:?}", outcome.violation);
    Ok((
        instructions_in(&said).with_context(|| format!("valgrind has not counted: {said}"))?,
        outcome.operations,
    ))
}

/// Reads valgrind's summary.
fn instructions_in(said: &str) -> Option<u64> {
    let (_, count) = said.lines().find_map(|line| line.split_once(" refs:"))?;
    count.trim().replace(',', "").parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn more_than_five_percent_are_growth() {
        assert_eq!([500, 1_050, 1_051].map(|cost| has_grown(1_000, cost)), [false, false, true]);
    }

    #[test]
    fn the_count_is_found_in_the_summary() {
        assert_eq!(instructions_in("==7== Command: one\n==7== I   refs:      1,509,594\n"), Some(1_509_594));
        assert_eq!(instructions_in("valgrind: command not found"), None);
    }
}
