//! The command line of the simulator.

mod costs;
mod demo;
mod kill_rates;
mod meta;
mod mutants;
mod mutants_report;
mod one;
mod plan;
mod replay;
mod report;
mod run;
mod scale;
mod shrink;

use std::{
    ffi::OsString,
    io::{self, IsTerminal},
    path::Path,
    process::ExitCode,
    time::Duration,
};

use anyhow::Context;
use clap::{Args, Parser, Subcommand, ValueEnum};
use indicatif::{ProgressBar, ProgressStyle};

use crate::{
    plan::{Plan, Scenario},
    runner::{
        child::{Work, scenario_name},
        corpus, killers, pool, process,
        scratch::Workspace,
    },
    trace::UNHEARD,
};

/// Runs whole clusters in one process, with faults; one seed decides everything.
#[derive(Debug, Parser)]
#[command(name = "simulation", version, arg_required_else_help = true)]
#[command(after_help = "Example:\n  simulation run --seeds 0..200")]
pub struct Arguments {
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Run a day and a half under faults, and say what happened and what was checked.
    Demo(demo::Demo),
    /// Run many seeds, each in a process of its own.
    Run(run::Run),
    /// Run one seed or plan here, and print its outcome as JSON; what `run` starts.
    #[command(hide = true)]
    One(one::One),
    /// Run one seed or plan here, and print its trace and verdict.
    Replay(replay::Replay),
    /// Run each seed twice, and compare the traces: prove that the seed decides everything.
    Meta(meta::Meta),
    /// Print what a seed decides.
    Plan(plan::Show),
    /// Make a plan that fails as small as possible.
    Shrink(shrink::Shrink),
    /// Break the product on purpose, in many ways, and prove that seeds show it.
    Mutants(mutants::Mutants),
    /// Count the instructions of hot paths, and compare them with the recorded ones.
    Costs(costs::Costs),
    /// Let a small and a large cluster lose a zone, and compare how they heal.
    Scale(scale::Scale),
}

/// Runs the command. Exit code 0: all is well; 1: a run failed, or too little was exercised; 2: the command could not
/// be carried out.
pub fn run(arguments: Arguments) -> ExitCode {
    let done = crate::runner::switches::check_variable().and_then(|()| match arguments.command {
        Command::Demo(demo) => demo.run(),
        Command::Run(run) => run.run(),
        Command::One(one) => one.run(),
        Command::Replay(replay) => replay.run(),
        Command::Meta(meta) => meta.run(),
        Command::Plan(plan) => plan.run(),
        Command::Shrink(shrink) => shrink.run(),
        Command::Mutants(mutants) => mutants.run(),
        Command::Costs(costs) => costs.run(),
        Command::Scale(scale) => scale.run(),
    });
    match done {
        Ok(true) => ExitCode::SUCCESS,
        Ok(false) => ExitCode::from(1),
        Err(error) if error.downcast_ref().is_some_and(is_unheard) => ExitCode::from(UNHEARD),
        Err(error) => {
            eprintln!("error: {error:#}");
            ExitCode::from(2)
        }
    }
}

/// Whether the reader of our output has closed it, as `head` does. That is no failure.
fn is_unheard(error: &io::Error) -> bool {
    error.kind() == io::ErrorKind::BrokenPipe
}

/// What every command that starts children is told.
#[derive(Clone, Copy, Debug, Args)]
struct Children {
    /// Runs at the same time [default: the cores].
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u16).range(1..))]
    jobs: Option<u16>,
    /// Seconds after which a run counts as one that does not end [default: 120, of the retention scenario 600].
    #[arg(long, value_name = "S", value_parser = seconds)]
    timeout: Option<Duration>,
}

impl Children {
    fn jobs(self) -> usize {
        self.jobs.map_or_else(pool::cores, usize::from)
    }

    fn timeout(self, scenario: Scenario) -> Duration {
        self.timeout.unwrap_or(match scenario {
            Scenario::Short
            | Scenario::Trimming
            | Scenario::Delivery
            | Scenario::Service
            | Scenario::Outages
            | Scenario::Links
            | Scenario::Transactions
            | Scenario::Archive
            | Scenario::Recovery
            | Scenario::Damage
            | Scenario::Leaders
            | Scenario::Races => Duration::from_secs(120),
            Scenario::Retention => Duration::from_secs(600),
        })
    }
}

/// How a report looks.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum Output {
    /// For people.
    Table,
    /// For programs.
    Json,
}

/// A seed, a file with a plan, or a stored plan.
#[derive(Debug, Args)]
struct Target {
    /// A seed, a file with a plan, `corpus:N` for line N of the corpus, or `killer:NAME` for the plan that catches a mutant.
    #[arg(value_name = "SEED|FILE|corpus:N|killer:NAME")]
    target: String,
    /// What the seed is run as [default: short]; a plan knows it.
    #[arg(long)]
    scenario: Option<Scenario>,
}

/// The prefix of targets that are lines of the corpus.
const CORPUS: &str = "corpus:";
/// The prefix of targets that are the recorded plans of mutants.
const KILLER: &str = "killer:";

impl Target {
    fn plan(&self) -> anyhow::Result<Plan> {
        if let Ok(seed) = self.target.parse() {
            return Ok(Plan::from_seed(seed, self.scenario.unwrap_or(Scenario::Short)));
        }
        anyhow::ensure!(self.scenario.is_none(), "--scenario is for seeds: a plan knows its own");
        if let Some(name) = self.target.strip_prefix(KILLER) {
            let workspace = Workspace::here().context("run this in the repository")?;
            return killers::plan(&killers::read(&workspace.root)?, name);
        }
        match self.target.strip_prefix(CORPUS) {
            Some(line) => corpus::plan(line.parse().with_context(|| format!("`{line}` is not a line"))?),
            None => process::plan_from_file(&self.target),
        }
    }
}

/// One run of many.
enum Job {
    /// A stored plan, with its name as a target.
    Known(String, Box<Plan>),
    /// A seed and its scenario.
    Seed(u64, Scenario),
}

impl Job {
    /// All lines of the corpus.
    fn corpus() -> anyhow::Result<Vec<Self>> {
        let lines = corpus::entries()?.into_iter().enumerate();
        Ok(lines.map(|(at, entry)| Self::Known(format!("{CORPUS}{}", at + 1), entry.plan.into())).collect())
    }

    /// The job that has this [name](Self::name).
    fn named(name: &str) -> anyhow::Result<Self> {
        if let Some(line) = name.strip_prefix(CORPUS) {
            return Ok(Self::Known(name.to_owned(), corpus::plan(line.parse()?)?.into()));
        }
        let (scenario, seed) =
            name.split_once(' ').context("it is neither `SCENARIO SEED` nor `corpus:N`")?;
        Ok(Self::Seed(seed.parse()?, Scenario::from_str(scenario, false).map_err(anyhow::Error::msg)?))
    }

    fn work(&self) -> Work<'_> {
        match self {
            Self::Known(_, plan) => Work::Plan(plan),
            Self::Seed(seed, scenario) => Work::Seed(*seed, *scenario),
        }
    }

    fn into_plan(self) -> Plan {
        match self {
            Self::Known(_, plan) => *plan,
            Self::Seed(seed, scenario) => Plan::from_seed(seed, scenario),
        }
    }

    fn scenario(&self) -> Scenario {
        match self {
            Self::Known(_, plan) => plan.scenario,
            Self::Seed(_, scenario) => *scenario,
        }
    }

    /// The name in reports.
    fn name(&self) -> String {
        match self {
            Self::Known(name, _) => name.clone(),
            Self::Seed(seed, scenario) => format!("{} {seed}", scenario_name(*scenario)),
        }
    }
}

fn seconds(text: &str) -> Result<Duration, String> {
    duration(text, 1.0)
}

fn minutes(text: &str) -> Result<Duration, String> {
    duration(text, 60.0)
}

/// Parses a number of units of `unit_s` seconds. The result must be more than 0 and at most a year.
fn duration(text: &str, unit_s: f64) -> Result<Duration, String> {
    let number: f64 = text.parse().map_err(|_| format!("`{text}` is not a number"))?;
    let seconds = number * unit_s;
    if !(seconds > 0.0 && seconds <= 365.0 * 24.0 * 3600.0) {
        return Err(format!("`{text}` must be more than 0 and less than a year"));
    }
    Ok(Duration::from_secs_f64(seconds))
}

/// The command that runs this seed again.
fn replay_seed(seed: u64, scenario: Scenario) -> String {
    format!("{} replay {seed} --scenario {}", program(), scenario_name(scenario))
}

/// The command that replays the stored plan with this name.
fn replay_known(name: &str) -> String {
    format!("{} replay {name}", program())
}

/// The command that replays this plan file.
fn replay_file(file: &Path) -> String {
    format!("{} replay {}", program(), quoted(&file.to_string_lossy()))
}

/// The name by which this program was called, quoted for a shell.
fn program() -> String {
    let name = std::env::args_os().next().unwrap_or_else(|| OsString::from("simulation"));
    quoted(&name.to_string_lossy())
}

/// Quotes a word for a shell, if it needs quotes.
fn quoted(word: &str) -> String {
    let plain = |byte: u8| byte.is_ascii_alphanumeric() || b"-_./=+:,@%".contains(&byte);
    if !word.is_empty() && word.bytes().all(plain) {
        return word.to_owned();
    }
    format!("'{}'", word.replace('\'', r"'\''"))
}

/// A progress bar on standard error, hidden unless that is a terminal. `length` 0: unknown.
fn progress(shown: bool, length: u64, template: &str) -> anyhow::Result<ProgressBar> {
    if !shown || !io::stderr().is_terminal() {
        return Ok(ProgressBar::hidden());
    }
    let bar = if length == 0 { ProgressBar::new_spinner() } else { ProgressBar::new(length) };
    bar.set_style(ProgressStyle::with_template(template).context("the template of a progress bar")?);
    bar.enable_steady_tick(Duration::from_millis(200));
    Ok(bar)
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory;

    use super::*;

    #[test]
    fn the_command_line_is_well_formed_and_every_command_shows_an_example() {
        let command = Arguments::command();
        command.clone().debug_assert();
        for command in command.get_subcommands() {
            let help = command.get_after_help().map(ToString::to_string).unwrap_or_default();
            let example = format!("\n  simulation {} ", command.get_name());
            assert!(help.contains(&example), "{}: {help:?}", command.get_name());
        }
    }

    #[test]
    fn examples_can_be_typed_as_they_stand() {
        for command in Arguments::command().get_subcommands() {
            let help = command.get_after_help().map(ToString::to_string).unwrap_or_default();
            for line in help.lines().filter(|line| line.starts_with("  simulation ")) {
                let parsed = Arguments::try_parse_from(line.split_whitespace());
                assert!(parsed.is_ok(), "{line}: {parsed:?}");
            }
        }
    }

    #[test]
    fn a_job_is_found_by_its_name() {
        for name in ["races 17", "corpus:3"] {
            assert_eq!(Job::named(name).expect(name).name(), name);
        }
        for name in ["17", "long 17", "races", "races -1", "corpus:0"] {
            assert!(Job::named(name).is_err(), "{name}");
        }
    }

    #[test]
    fn durations_are_more_than_nothing_and_end() {
        assert_eq!(minutes("1.5"), Ok(Duration::from_secs(90)));
        assert_eq!(seconds("120"), Ok(Duration::from_secs(120)));
        for text in ["0", "-1", "nan", "inf", "1e300", "x", ""] {
            assert!(minutes(text).is_err(), "{text}");
        }
    }

    #[test]
    fn words_are_quoted_only_if_a_shell_would_break_them() {
        assert_eq!(quoted("target/release/simulation"), "target/release/simulation");
        assert_eq!(quoted("my plan.json"), "'my plan.json'");
        assert_eq!(quoted("it's"), r"'it'\''s'");
        assert_eq!(quoted(""), "''");
    }
}
