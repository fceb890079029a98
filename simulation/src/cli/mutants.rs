//! `simulation mutants`: checks that the simulator notices when the product is wrong.

use std::{
    collections::BTreeSet,
    fs,
    path::{Path, PathBuf},
    sync::atomic::{AtomicBool, Ordering},
};

use anyhow::{Context, ensure};
use clap::{Args, ValueEnum};

use super::{Children, Job, Output, mutants_report::Report, progress};
use crate::{
    plan::Scenario,
    runner::{
        child::{self, Failure, Program, Work, now, scenario_name},
        mutant::{self, Catch, End, Mutant, Tried},
        pool,
        scratch::{Scratch, Workspace},
        seeds::Seeds,
        switches::Switches,
    },
};

/// The folder of the mutants in the workspace.
const FOLDER: &str = "simulation/mutants";
/// Seeds that must pass without a mutant. Otherwise a failure with a mutant means nothing.
const SEEDS_WITHOUT: usize = 5;

/// Break the product on purpose, one way at a time, in a copy of the workspace, and run seeds until one shows it. Most
/// mutants are built together into one program; those that change more than a function's body need builds of their own.
/// What the workspace holds now is copied, committed or not; the mutants are in `simulation/mutants`. Exit code 1:
/// a mutant was not caught within the seeds; 2: one does not fit or does not compile, or seeds fail without any.
#[derive(Debug, Args)]
#[command(after_help = "Examples:\n  simulation mutants --seeds 0..200\n  \
                  simulation mutants --only raft-lease-too-long --only log-vote-not-synced\n  \
                  simulation mutants --jobs 1 --output json")]
pub struct Mutants {
    /// Only this one; may be given several times.
    #[arg(long, value_name = "NAME")]
    only: Vec<String>,
    /// Which seeds are run until one fails, in the scenario that it needs: `A..B`, `A..=B` or `N`.
    #[arg(long, value_name = "A..B", default_value = "0..200")]
    seeds: Seeds,
    #[command(flatten)]
    children: Children,
    /// Where the copy is made, built and kept [default: `mutants` in cargo's target directory].
    #[arg(long, value_name = "DIRECTORY")]
    scratch: Option<PathBuf>,
    /// How the report looks; JSON is a line for each mutant as soon as it is done.
    #[arg(long, default_value = "table")]
    output: Output,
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
        let mutants = mutant::read_all(&workspace.root.join(FOLDER), &self.only)?;
        ensure!(!mutants.is_empty(), "there is no mutant in {FOLDER}");
        let directory = self.scratch.clone().unwrap_or_else(|| workspace.target.join("mutants"));
        let scratch = Scratch::make(&workspace.root, &directory)?;
        let sources = scratch.sources();
        let unfit: Vec<_> =
            mutants.iter().filter_map(|mutant| Some(mutant.locate(&sources).err()?.to_string())).collect();
        ensure!(unfit.is_empty(), "not every mutant fits the product any more:\n{}", unfit.join("\n"));

        let template = "{bar:30} {pos}/{len} mutants, {elapsed} {msg}";
        let bar = progress(self.output == Output::Table, mutants.len() as u64, template)?;
        bar.set_message("building all in one");
        let (without, together) = self.build_together(&scratch, &mutants, &directory.join("together"))?;
        bar.set_message("running without any");
        self.must_pass(&without, &mutants)?;
        let started = now();
        let mut report = Report::default();
        for (number, mutant) in mutants.into_iter().enumerate() {
            bar.set_message(mutant.name.clone());
            let switched = together.contains(&number).then_some(number);
            let tried = self.try_one(&scratch, &mutant, switched, &without)?;
            bar.suspend(|| eprintln!("{}", tried.line()));
            if self.output == Output::Json {
                tried.print_json()?;
            }
            bar.inc(1);
            report.add(&mutant, tried);
        }
        bar.finish_and_clear();
        report.seconds = (now() - started).as_secs_f64();
        if self.output == Output::Table {
            report.print_table()?;
        }
        report.verdict()
    }

    /// Builds one program with all mutants that can be switched on and off, and copies it to `kept`, where no later build
    /// replaces it. Returns it with all switched off, and the numbers of the mutants in it.
    fn build_together(
        &self,
        scratch: &Scratch,
        mutants: &[Mutant],
        kept: &Path,
    ) -> anyhow::Result<(Program, BTreeSet<usize>)> {
        let (mut switches, sources) = (Switches::default(), scratch.sources());
        for (number, mutant) in mutants.iter().enumerate() {
            switches.add(number, &mutant.locate(&sources)?, &sources);
        }
        let program = loop {
            scratch.write(&switches.merged(&sources))?;
            match scratch.build(self.children.jobs()) {
                Ok(program) => break program,
                Err(error) if switches.remove_broken(&error.to_string(), &sources) => {}
                Err(error) => return Err(error.context("without any mutant")),
            }
        };
        fs::copy(&program, kept).with_context(|| format!("keeping {}", kept.display()))?;
        scratch.restore()?;
        Ok((Program { path: kept.to_owned(), mutant: None }, switches.numbers()))
    }

    fn must_pass(&self, without: &Program, mutants: &[Mutant]) -> anyhow::Result<()> {
        let needed = Scenario::value_variants().iter().copied();
        let needed = needed.filter(|needed| mutants.iter().any(|mutant| mutant.scenario == *needed));
        let seeds = || self.seeds.iter().take(SEEDS_WITHOUT);
        let mut runs = needed.flat_map(|scenario| seeds().map(move |seed| (scenario, seed)));
        let work = |(scenario, seed)| {
            let ended = child::run_in(without, Work::Seed(seed, scenario), self.children.timeout(scenario))?;
            let Some(failure) = ended.failure else { return Ok(()) };
            let name = format!("{} {seed}", scenario_name(scenario));
            anyhow::bail!("{name} fails without any mutant, so a failure means nothing: {}", failure.line())
        };
        pool::each(self.children.jobs(), || runs.next(), work, |()| {})
    }

    /// `switched` is its number if it is in the program `without` any.
    fn try_one(
        &self,
        scratch: &Scratch,
        mutant: &Mutant,
        switched: Option<usize>,
        without: &Program,
    ) -> anyhow::Result<Tried> {
        let started = now();
        let built = match switched {
            Some(_) => Ok(without.path.clone()),
            None => {
                let sources = scratch.sources();
                scratch.write(&sources.apply(&mutant.locate(&sources)?))?;
                let built = scratch.build(self.children.jobs());
                scratch.restore()?;
                built
            }
        };
        let mut tried = Tried {
            mutant: mutant.name.clone(),
            end: End::Missed,
            seeds: 0,
            fail_anyway: 0,
            build_seconds: (now() - started).as_secs_f64(),
            seconds: 0.0,
        };
        match built {
            Ok(path) => self.search(mutant, &Program { path, mutant: switched }, without, &mut tried)?,
            Err(error) => tried.end = End::Broken(format!("{error:#}")),
        }
        tried.seconds = (now() - started).as_secs_f64();
        Ok(tried)
    }

    /// Runs the corpus, then seeds, until a run fails that passes without the mutant.
    fn search(
        &self,
        mutant: &Mutant,
        program: &Program,
        without: &Program,
        tried: &mut Tried,
    ) -> anyhow::Result<()> {
        let scenario = mutant.scenario;
        let known = Job::corpus()?.into_iter().filter(|known| known.scenario() == scenario);
        let mut jobs = known.chain(self.seeds.iter().map(|seed| Job::Seed(seed, scenario)));
        let caught = AtomicBool::new(false);
        let next = || (!caught.load(Ordering::Relaxed)).then(|| jobs.next()).flatten();
        let work = |job: Job| {
            let timeout = self.children.timeout(scenario);
            let failure = child::run_in(program, job.work(), timeout)?.failure;
            let failed = failure.is_some();
            let anyway = failed && child::run_in(without, job.work(), timeout)?.failure.is_some();
            if failed && !anyway {
                caught.store(true, Ordering::Relaxed);
            }
            anyhow::Ok(Ran { run: job.name(), failure, anyway })
        };
        pool::each(self.children.jobs(), next, work, |ran| {
            if let End::Caught(_) = tried.end {
                return;
            }
            tried.seeds += 1;
            tried.fail_anyway += u64::from(ran.anyway);
            if let Some(failure) = ran.failure.filter(|_| !ran.anyway) {
                tried.end = End::Caught(Catch::new(mutant, ran.run, failure));
            }
        })
    }
}
