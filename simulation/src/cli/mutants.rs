//! `simulation mutants`: checks that the simulator notices when the product is wrong.

use std::{
    collections::BTreeMap,
    io::{self, Write},
    path::{Path, PathBuf},
    sync::atomic::{AtomicBool, Ordering},
};

use anyhow::ensure;
use clap::Args;
use parking_lot::Mutex;

use super::{
    Children, Job, KILLER, Output,
    kill_rates::{self, KillRate},
    mutants_report::Report,
    progress,
};
use crate::{
    plan::{Scenario, same_race},
    runner::{
        child::{self, Ended, Failure, Program, now},
        journal::Journal,
        killers::{self, Killer},
        mutant::{self, Catch, End, FOLDER, Mutant, Tried, UnitTest},
        pool,
        scratch::{Scratch, Workspace},
        seeds::Seeds,
        switches::Switches,
    },
};

/// The recorded runs, by the names of their mutants.
type Killers = BTreeMap<String, Killer>;

/// Break the product on purpose, one way at a time, in a copy of the workspace, and see that a run shows it: the one that
/// `simulation/killers.jsonl` has, or else a plan of the corpus or a seed. What the workspace holds now is copied,
/// committed or not; the mutants are in `simulation/mutants`. Exit code 1: a mutant was not caught by an invariant that it expects, or a run fails without
/// any; 2: one does not fit or does not compile.
#[derive(Debug, Args)]
#[command(after_help = "Examples:\n  simulation mutants\n  \
                  simulation mutants --only raft-lease-too-long --seeds 0..1000 --record\n  \
                  simulation mutants --kill-rates --seeds 7000..7020\n  \
                  simulation mutants --journal mutants.jsonl --output json")]
pub struct Mutants {
    /// Only this one; may be given several times.
    #[arg(long, value_name = "NAME")]
    only: Vec<String>,
    /// The seeds to search, in a mutant's scenario, if its recorded run does not catch it: `A..B`, `A..=B` or `N`.
    #[arg(long, value_name = "A..B", default_value = "0..200")]
    seeds: Seeds,
    /// Record the runs that catch the mutants.
    #[arg(long)]
    record: bool,
    /// Instead, run all of the seeds with each central mutant, or with those of `--only`, and count how many catch it.
    #[arg(long, conflicts_with_all = ["record", "journal"])]
    kill_rates: bool,
    /// Note each result in this file, and take those that are there without trying the mutants again.
    #[arg(long, value_name = "FILE")]
    journal: Option<PathBuf>,
    #[command(flatten)]
    children: Children,
    /// Where the copy is made, built and kept [default: `mutants` in cargo's target directory].
    #[arg(long, value_name = "DIRECTORY")]
    scratch: Option<PathBuf>,
    /// How the report looks; JSON is a line for each mutant as soon as it is done.
    #[arg(long, default_value = "table")]
    output: Output,
    /// Whether each plan that was tried without a mutant has passed.
    #[arg(skip)]
    passing: Mutex<BTreeMap<String, bool>>,
}

/// What trying a mutant takes.
struct Tools {
    scratch: Scratch,
    /// The program with all mutants, none of them on.
    without: Program,
    journal: Journal<Tried>,
}

/// A run with a mutant.
struct Ran {
    run: String,
    failure: Option<Failure>,
    /// Whether it also fails without the mutant.
    anyway: bool,
}

impl Mutants {
    pub fn run(self) -> anyhow::Result<bool> {
        let workspace = Workspace::here()?;
        let folder = workspace.root.join(FOLDER);
        let mutants = mutant::read_all(&folder, &self.only)?;
        ensure!(!mutants.is_empty(), "there is no mutant in {FOLDER}");
        let killers = killers::read(&workspace.root)?;
        let directory = self.scratch.clone().unwrap_or_else(|| workspace.target.join("mutants"));
        let scratch = Scratch::make(&workspace.root, &directory)?;
        eprintln!("building one program with all mutants, in {}", directory.display());
        // With `--only`, too: then the last build stays valid.
        let without = self.build(&scratch, &mutant::read_all(&folder, &[])?)?;
        if self.kill_rates {
            return self.count_kills(&mutants, &without);
        }
        let journal = Journal::open(self.journal.as_deref(), &without)?;
        let tools = Tools { scratch, without, journal };

        let template = "{bar:30} {pos}/{len} mutants, {elapsed}";
        let bar = progress(self.output == Output::Table, mutants.len() as u64, template)?;
        let at_once = self.children.jobs().min(mutants.len());
        let mut left = mutants.iter();
        let work = |mutant| {
            let tried = self.try_one(mutant, &killers, &tools, self.children.jobs() / at_once)?;
            anyhow::Ok((mutant, tried))
        };
        let started = now();
        let mut report = Report::default();
        let mut shown = Ok(());
        pool::each(
            at_once,
            || left.next(),
            work,
            |(mutant, tried): (&Mutant, Tried)| {
                bar.suspend(|| eprintln!("{}", tried.line()));
                bar.inc(1);
                if shown.is_ok() {
                    shown = self.show(&workspace.root, &killers, &tried);
                }
                report.add(mutant, tried, killers.get(&mutant.name).filter(|_| !self.record));
            },
        )?;
        shown?;
        bar.finish_and_clear();
        report.seconds = (now() - started).as_secs_f64();
        if self.output == Output::Table {
            report.print_table()?;
        }
        Ok(report.is_good())
    }

    /// Records and prints a result, as far as the flags ask for it.
    fn show(&self, root: &Path, killers: &Killers, tried: &Tried) -> anyhow::Result<()> {
        if let End::Caught(catch @ Catch { expected: true, .. }) = &tried.end
            && self.record
        {
            let plan = match catch.run.strip_prefix(KILLER) {
                Some(name) => killers::plan(killers, name)?,
                None => Job::named(&catch.run)?.into_plan(),
            };
            killers::record(
                root,
                Killer { mutant: tried.mutant.clone(), invariant: catch.invariant.clone(), plan },
            )?;
        }
        if self.output == Output::Json {
            tried.print_json()?;
        }
        Ok(())
    }

    /// Builds one program with these mutants. Returns it with all of them off.
    fn build(&self, scratch: &Scratch, mutants: &[Mutant]) -> anyhow::Result<Program> {
        let sources = scratch.sources();
        let mut switches = Switches::default();
        let unfit = mutants.iter().filter_map(|mutant| switches.add(mutant, &sources).err());
        let unfit: Vec<String> = unfit.map(|error| error.to_string()).collect();
        ensure!(unfit.is_empty(), "not every mutant fits the product any more:\n{}", unfit.join("\n"));
        scratch.write(&switches.merged(&sources))?;
        let path = scratch.build(self.children.jobs()).map_err(|error| {
            let blamed = Vec::from_iter(switches.blamed(&error.to_string(), &sources));
            error.context(format!("the build failed, in these mutants: [{}]", blamed.join(", ")))
        })?;
        Ok(Program { path, mutant: String::new() })
    }

    fn try_one(
        &self,
        mutant: &Mutant,
        killers: &Killers,
        tools: &Tools,
        at_once: usize,
    ) -> anyhow::Result<Tried> {
        // Unit tests are no part of the program, so its journal says nothing of them.
        if let Some(test) = &mutant.test {
            return self.test(&tools.scratch, mutant, test);
        }
        // A miss counts only for the seeds that were searched.
        let key = format!("{} {}", mutant.name, self.seeds);
        if let Some(tried) = tools.journal.earlier(&key) {
            return Ok(tried.clone());
        }
        let tried = self.search(mutant, killers.get(&mutant.name), &tools.without, at_once)?;
        tools.journal.note(&key, &tried)?;
        Ok(tried)
    }

    fn test(&self, scratch: &Scratch, mutant: &Mutant, test: &UnitTest) -> anyhow::Result<Tried> {
        let started = now();
        let passes = |mutant| scratch.test(test, mutant, self.children.jobs());
        ensure!(passes("")?, "{} fails without any mutant", test.name);
        let end = if passes(&mutant.name)? { End::Missed } else { End::Tested(test.name.clone()) };
        let seconds = (now() - started).as_secs_f64();
        Ok(Tried { mutant: mutant.name.clone(), end, seeds: 1, fail_anyway: 0, seconds })
    }

    /// Runs the mutant's killer, and then searches until a run fails that passes without the mutant. The search alternates between
    /// variations of the killer and other runs: first other seeds of the same race, then the corpus and seeds.
    fn search(
        &self,
        mutant: &Mutant,
        killer: Option<&Killer>,
        without: &Program,
        at_once: usize,
    ) -> anyhow::Result<Tried> {
        let started = now();
        let with = Program { mutant: mutant.name.clone(), ..without.clone() };
        let caught = AtomicBool::new(false);
        let work = |job: Job| {
            let ran = self.run_with(&with, without, &job)?;
            caught.fetch_or(ran.failure.is_some() && !ran.anyway, Ordering::Relaxed);
            anyhow::Ok(ran)
        };
        let mut tried =
            Tried { mutant: mutant.name.clone(), end: End::Missed, seeds: 0, fail_anyway: 0, seconds: 0.0 };
        let mut count = |Ran { run, failure, anyway }| {
            if anyway {
                eprintln!("{run} fails without any mutant");
            }
            tried.seeds += 1;
            tried.fail_anyway += u64::from(anyway);
            if let (End::Missed, false, Some(failure)) = (&tried.end, anyway, failure) {
                tried.end = End::Caught(Catch::new(mutant, run, failure));
            }
        };
        if let Some(killer) = killer {
            count(work(Job::Known(format!("{KILLER}{}", mutant.name), killer.plan.clone().into()))?);
        }
        let race =
            killer.filter(|killer| killer.plan.scenario == Scenario::Races).map(|killer| killer.plan.seed);
        let same_race =
            race.into_iter().flat_map(|seed| self.seeds.iter().map(move |round| same_race(seed, round)));
        let mut known = Job::corpus()?.into_iter().filter(|known| known.scenario() == mutant.scenario);
        // In turn: the corpus's plans are quick, but lack what the simulator has learnt since.
        let others = self
            .seeds
            .iter()
            .flat_map(|seed| known.next().into_iter().chain([Job::Seed(seed, mutant.scenario)]));
        let others = same_race.map(|seed| Job::Seed(seed, Scenario::Races)).chain(others);
        let variation = |number: u64| {
            Some(Job::Known(format!("{KILLER}{}+{number}", mutant.name), killer?.varied(number).into()))
        };
        let mut jobs =
            (1..).zip(others).flat_map(|(number, other)| variation(number).into_iter().chain([other]));
        let next = || (!caught.load(Ordering::Relaxed)).then(|| jobs.next()).flatten();
        pool::each(at_once, next, work, count)?;
        Ok(Tried { seconds: (now() - started).as_secs_f64(), ..tried })
    }

    /// Runs a job with a mutant, and if that fails, without it, too.
    fn run_with(&self, with: &Program, without: &Program, job: &Job) -> anyhow::Result<Ran> {
        let timeout = self.children.timeout(job.scenario());
        let Ended { outcome, mut failure, .. } = child::run_in(with, job.work(), timeout)?;
        // Without a verdict, the machine may have been too slow, or have killed the process.
        if outcome.is_none() {
            let first = failure.filter(|first| first.violation.invariant != "timeout");
            let again = first.as_ref().map(|_| child::run_in(with, job.work(), timeout)).transpose()?;
            let again = again.and_then(|again| again.failure);
            failure = again.filter(|again| first.is_some_and(|first| first.is_like(again)));
        }
        let anyway = failure.is_some() && !self.passes(without, job)?;
        Ok(Ran { run: job.name(), failure, anyway })
    }

    /// Whether a job passes without any mutant. Many mutants share their runs, so each plan is run only once for that.
    fn passes(&self, without: &Program, job: &Job) -> anyhow::Result<bool> {
        let key = match job {
            Job::Known(_, plan) => serde_json::to_string(plan)?,
            Job::Seed(..) => job.name(),
        };
        if let Some(passes) = self.passing.lock().get(&key) {
            return Ok(*passes);
        }
        let passes =
            child::run_in(without, job.work(), self.children.timeout(job.scenario()))?.failure.is_none();
        self.passing.lock().insert(key, passes);
        Ok(passes)
    }

    /// Prints how many of the seeds catch each mutant. Returns whether no seed fails without a mutant.
    fn count_kills(&self, mutants: &[Mutant], without: &Program) -> anyhow::Result<bool> {
        let mut rates = Vec::new();
        for mutant in mutants.iter().filter(|mutant| mutant.central || !self.only.is_empty()) {
            let with = Program { mutant: mutant.name.clone(), ..without.clone() };
            let mut rate = KillRate::new(mutant);
            let mut jobs = self.seeds.iter().map(|seed| Job::Seed(seed, mutant.scenario));
            let count =
                |ran: Ran| rate.count(ran.failure.map(|failure| failure.violation.invariant), ran.anyway);
            pool::each(
                self.children.jobs(),
                || jobs.next(),
                |job| self.run_with(&with, without, &job),
                count,
            )?;
            match self.output {
                Output::Table => eprintln!("{}", rate.row().join(": ")),
                Output::Json => writeln!(io::stdout(), "{}", serde_json::to_string(&rate)?)?,
            }
            rates.push(rate);
        }
        if self.output == Output::Table {
            kill_rates::print_table(&rates)?;
        }
        Ok(rates.iter().all(|rate| rate.fail_anyway == 0))
    }
}
