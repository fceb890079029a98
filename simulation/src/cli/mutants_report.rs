//! The report on all mutants, for people and for programs.

use std::io::{self, Write};

use comfy_table::{CellAlignment, Table, presets::NOTHING};

use super::KILLER;
use crate::runner::{
    child::first_line,
    killers::Killer,
    mutant::{Catch, End, Mutant, Tried},
};

impl Tried {
    /// The result on one line.
    pub fn line(&self) -> String {
        let Self { mutant, seeds, seconds, .. } = self;
        match &self.end {
            End::Caught(Catch { run, invariant, expected, what }) => {
                let expected = if *expected { "" } else { " (not expected)" };
                let what = first_line(what);
                format!(
                    "caught: {mutant}: {run}, run {seeds}, {seconds:.0} s: \
                     {invariant}{expected}: {what}"
                )
            }
            End::Missed => format!("missed: {mutant}: {seeds} runs, {seconds:.0} s"),
            End::Tested(test) => format!("caught: {mutant}: the unit test {test}"),
        }
    }

    /// Prints the result as a line of JSON.
    pub fn print_json(&self) -> anyhow::Result<()> {
        let mut out = io::stdout().lock();
        serde_json::to_writer(&mut out, self)?;
        writeln!(out)?;
        Ok(out.flush()?)
    }
}

/// The results of all mutants.
#[derive(Debug, Default)]
pub struct Report {
    tried: Vec<Tried>,
    /// Name and bug of each mutant that was not caught.
    missed: Vec<(String, String)>,
    /// How many mutants were caught by another run or another invariant than the recorded one.
    outdated: usize,
    pub seconds: f64,
}

impl Report {
    /// `killer`: the run that is on record for the mutant.
    pub fn add(&mut self, mutant: &Mutant, tried: Tried, killer: Option<&Killer>) {
        if let (End::Caught(catch), Some(killer)) = (&tried.end, killer) {
            self.outdated += usize::from(
                catch.run.strip_prefix(KILLER) != Some(&killer.mutant) || catch.invariant != killer.invariant,
            );
        }
        if tried.end == End::Missed {
            self.missed.push((mutant.name.clone(), mutant.bug.clone()));
        }
        self.tried.insert(self.tried.partition_point(|other| other.mutant < tried.mutant), tried);
    }

    /// Whether all mutants were caught by an invariant that they expect, and no run failed without one.
    pub fn is_good(&self) -> bool {
        let is_unexpected = |tried: &Tried| matches!(tried.end, End::Caught(Catch { expected: false, .. }));
        self.missed.is_empty()
            && self.tried.iter().all(|tried| tried.fail_anyway == 0 && !is_unexpected(tried))
    }

    pub fn print_table(&self) -> anyhow::Result<()> {
        let mut out = io::stdout().lock();
        self.write_table(&mut out)?;
        Ok(out.flush()?)
    }

    fn write_table(&self, out: &mut impl Write) -> anyhow::Result<()> {
        let mut table = Table::new();
        table.load_style(NOTHING);
        table.set_header(["MUTANT", "CAUGHT BY", "EXPECTED", "IN", "RUNS", "SECONDS"]);
        for tried in &self.tried {
            let [by, expected, run] = match &tried.end {
                End::Caught(Catch { run, invariant, expected, .. }) => {
                    let expected = if *expected { "yes" } else { "no" };
                    [invariant.clone(), expected.to_owned(), run.clone()]
                }
                End::Missed => ["-", "-", "-"].map(str::to_owned),
                End::Tested(_) => ["a unit test", "yes", "-"].map(str::to_owned),
            };
            let (runs, seconds) = (tried.seeds.to_string(), format!("{:.0}", tried.seconds));
            table.add_row([tried.mutant.clone(), by, expected, run, runs, seconds]);
        }
        if let Some(first) = table.column_mut(0) {
            first.set_padding((0, 1));
        }
        for column in [4, 5] {
            if let Some(column) = table.column_mut(column) {
                column.set_cell_alignment(CellAlignment::Right);
            }
        }
        for line in table.lines() {
            writeln!(out, "{}", line.trim_end())?;
        }
        let catches = self.tried.iter().filter_map(|tried| match &tried.end {
            End::Caught(catch) => Some(catch.expected),
            End::Tested(_) => Some(true),
            End::Missed => None,
        });
        let catches: Vec<bool> = catches.collect();
        let expected = catches.iter().filter(|expected| **expected).count();
        let anyway: u64 = self.tried.iter().map(|tried| tried.fail_anyway).sum();
        writeln!(
            out,
            "\n{} of {} caught, {expected} by what was expected, in {:.0} s",
            catches.len(),
            self.tried.len(),
            self.seconds,
        )?;
        if anyway > 0 {
            writeln!(out, "{anyway} runs fail without any mutant, too")?;
        }
        if self.outdated > 0 {
            writeln!(
                out,
                "{} recorded runs no longer catch their mutants as recorded: use --record",
                self.outdated
            )?;
        }
        for (name, bug) in &self.missed {
            writeln!(out, "not caught: {name}: {bug}")?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::plan::{Plan, Scenario};

    fn tried(name: &str, end: End) -> Tried {
        let mutant = name.to_owned();
        Tried { mutant, end, seeds: 18, fail_anyway: 0, seconds: 31.4 }
    }

    fn caught() -> End {
        End::Caught(Catch {
            run: "short 17".to_owned(),
            invariant: "timeout".to_owned(),
            expected: false,
            what: "it did not end\nat all".to_owned(),
        })
    }

    fn report(ends: &[(&str, End)]) -> Report {
        let mut report = Report { seconds: 60.0, ..Report::default() };
        for (name, end) in ends {
            let mutant = Mutant {
                name: (*name).to_owned(),
                bug: "It is wrong.".to_owned(),
                expected: Vec::new(),
                scenario: Scenario::Short,
                central: false,
                test: None,
                edits: Vec::new(),
            };
            let plan = Plan::from_seed(3, Scenario::Short);
            let killer = Killer { mutant: mutant.name.clone(), invariant: "gapless".to_owned(), plan };
            report.add(&mutant, tried(name, end.clone()), Some(&killer));
        }
        report
    }

    #[test]
    fn what_came_of_one_is_one_line() {
        let line = tried("a", caught()).line();
        assert_eq!(line, "caught: a: short 17, run 18, 31 s: timeout (not expected): it did not end");
        assert_eq!(tried("a", End::Missed).line(), "missed: a: 18 runs, 31 s");
    }

    #[test]
    fn it_is_good_if_all_are_caught_as_expected_and_nothing_fails_without_them() {
        let End::Caught(unexpected) = caught() else { unreachable!() };
        let expected = End::Caught(Catch { expected: true, ..unexpected });
        assert!(report(&[("a", expected.clone()), ("b", End::Tested("t".to_owned()))]).is_good());
        assert!(!report(&[("a", expected.clone()), ("b", End::Missed)]).is_good());
        assert!(!report(&[("a", caught())]).is_good());
        let mut failing = report(&[("a", expected)]);
        failing.tried[0].fail_anyway = 1;
        assert!(!failing.is_good());
    }

    #[test]
    fn the_table_shows_what_caught_each_and_what_was_not_caught() {
        let mut text = Vec::new();
        let report = report(&[("long-name", caught()), ("b", End::Missed)]);
        report.write_table(&mut text).expect("memory does not fail");
        let expected = "MUTANT     CAUGHT BY  EXPECTED  IN        RUNS  SECONDS
b          -          -         -           18       31
long-name  timeout    no        short 17    18       31

1 of 2 caught, 0 by what was expected, in 60 s
1 recorded runs no longer catch their mutants as recorded: use --record
not caught: b: It is wrong.
";
        assert_eq!(String::from_utf8_lossy(&text), expected);
    }

    #[test]
    fn programs_read_how_it_ended_by_name() {
        let json = |end| serde_json::to_value(tried("a", end)).expect("it is JSON");
        assert_eq!(json(caught())["end"]["caught"]["run"], "short 17");
        assert_eq!(json(End::Missed)["end"], "missed");
    }
}
