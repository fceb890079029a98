//! Mutants: deliberate bugs of the product, each a file in `mutants/`, and the results of running them.
//!
//! A mutant names no file and no line: each edit's `old` is searched in all sources, without regard to white space, and must
//! occur exactly once. So it survives moves, reformatting, and edits nearby.

use std::{
    collections::BTreeMap,
    fs,
    ops::Range,
    path::{Path, PathBuf},
};

use anyhow::{Context, bail, ensure};
use clap::ValueEnum;
use serde::{Deserialize, Deserializer, Serialize, de};

use crate::{plan::Scenario, runner::child::Failure};

/// The folder of the mutants in the workspace.
pub const FOLDER: &str = "simulation/mutants";

/// One deliberate bug.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Mutant {
    /// That of its file.
    #[serde(skip)]
    pub name: String,
    /// What is wrong, in one sentence.
    pub bug: String,
    /// The invariants that may notice: one of them should fail first.
    pub expected: Vec<String>,
    /// The scenario in which its seeds run.
    #[serde(deserialize_with = "scenario")]
    pub scenario: Scenario,
    /// Whether it breaks a central promise: order, completeness or retention. `--kill-rates` measures those.
    #[serde(default)]
    pub central: bool,
    /// The test that catches it, if no run of the simulator is known to.
    pub test: Option<UnitTest>,
    #[serde(rename = "edit")]
    pub edits: Vec<Edit>,
}

/// A test in the library of a package.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct UnitTest {
    pub package: String,
    /// With its modules.
    pub name: String,
}

/// Replaces a text of the product.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Edit {
    old: String,
    new: String,
}

/// A replacement in a file of the product.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Replacement {
    pub file: PathBuf,
    pub range: Range<usize>,
    pub new: String,
}

/// The Rust files of the product, each also without its white space.
pub struct Sources(BTreeMap<PathBuf, (String, String)>);

impl Sources {
    pub fn new(files: impl IntoIterator<Item = (PathBuf, String)>) -> Self {
        Self(files.into_iter().map(|(path, text)| (path, (squeeze(&text), text))).collect())
    }

    pub fn text(&self, file: &Path) -> &str {
        &self.0[file].1
    }

    /// The files that replacements change.
    pub fn apply(&self, replacements: &[Replacement]) -> BTreeMap<PathBuf, String> {
        let mut last_first: Vec<_> = replacements.iter().collect();
        last_first.sort_by_key(|replacement| std::cmp::Reverse(replacement.range.start));
        let mut files = BTreeMap::new();
        for Replacement { file, range, new } in last_first {
            files
                .entry(file.clone())
                .or_insert_with(|| self.text(file).to_owned())
                .replace_range(range.clone(), new);
        }
        files
    }
}

fn squeeze(text: &str) -> String {
    text.split_ascii_whitespace().collect()
}

fn scenario<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Scenario, D::Error> {
    Scenario::from_str(&String::deserialize(deserializer)?, false).map_err(de::Error::custom)
}

impl Mutant {
    pub(super) fn parse(name: &str, text: &str) -> anyhow::Result<Self> {
        let mutant: Self = toml::from_str(text)?;
        ensure!(!mutant.expected.is_empty(), "it expects no invariant to notice");
        ensure!(
            mutant.edits.iter().any(|edit| squeeze(&edit.old) != squeeze(&edit.new)),
            "it changes nothing"
        );
        Ok(Self { name: name.to_owned(), ..mutant })
    }

    /// Finds the places of its edits.
    pub fn locate(&self, sources: &Sources) -> anyhow::Result<Vec<Replacement>> {
        let locate = |Edit { old, new }: &Edit| {
            let wanted = squeeze(old);
            let found = sources.0.iter().flat_map(|(file, (squeezed, text))| {
                squeezed.match_indices(&wanted).map(move |(at, _)| (file, text, at))
            });
            let found: Vec<_> = found.collect();
            let [(file, text, at)] = found[..] else {
                bail!("{}: the product has this {} times, not once: {}", self.name, found.len(), old.trim());
            };
            let offsets = text.bytes().enumerate().filter(|(_, byte)| !byte.is_ascii_whitespace());
            let offsets: Vec<_> = offsets.map(|(offset, _)| offset).skip(at).take(wanted.len()).collect();
            // The line break ends a comment in the new text.
            let new = format!("{}{}", new.trim(), if new.contains("//") { "\n" } else { "" });
            Ok(Replacement { file: file.clone(), range: offsets[0]..offsets[offsets.len() - 1] + 1, new })
        };
        self.edits.iter().map(locate).collect()
    }
}

/// Reads the mutants of a folder, sorted by name. If `only` has names: only these, in this order.
pub fn read_all(folder: &Path, only: &[String]) -> anyhow::Result<Vec<Mutant>> {
    let mut names = Vec::new();
    for file in fs::read_dir(folder).with_context(|| format!("looking into {}", folder.display()))? {
        let file = file?.file_name();
        names.extend(file.to_str().and_then(|file| file.strip_suffix(".toml")).map(str::to_owned));
    }
    names.sort_unstable();
    if let Some(unknown) = only.iter().find(|name| !names.contains(name)) {
        bail!("there is no mutant `{unknown}` in {}", folder.display());
    }
    let names = if only.is_empty() { &names } else { only };
    names.iter().map(|name| read(folder, name)).collect()
}

fn read(folder: &Path, name: &str) -> anyhow::Result<Mutant> {
    let file = folder.join(format!("{name}.toml"));
    let text = fs::read_to_string(&file).with_context(|| format!("reading {}", file.display()))?;
    Mutant::parse(name, &text).with_context(|| file.display().to_string())
}

/// The result of trying one mutant.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Tried {
    pub mutant: String,
    pub end: End,
    /// Runs that ended until it was caught, or all runs.
    pub seeds: u64,
    /// How many of these also fail without the mutant, and so prove nothing.
    pub fail_anyway: u64,
    pub seconds: f64,
}

/// How trying a mutant ended.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum End {
    /// A run failed that passes without the mutant.
    Caught(Catch),
    /// So did this unit test.
    Tested(String),
    /// Nothing failed that passes without the mutant.
    Missed,
}

/// The run that caught a mutant.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Catch {
    /// `short 17`, `corpus:7` for a line of the corpus, or `killer:NAME` for the recorded plan.
    pub run: String,
    /// What noticed: an invariant, `panic` or `timeout`.
    pub invariant: String,
    /// Whether this was one of the expected invariants.
    pub expected: bool,
    pub what: String,
}

impl Catch {
    pub fn new(mutant: &Mutant, run: String, failure: Failure) -> Self {
        let invariant = failure.violation.invariant;
        Self { run, expected: mutant.expected.contains(&invariant), invariant, what: failure.violation.what }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::verdict::Violation;

    const TEXT: &str = r#"
        bug = "Reads are old."
        expected = ["strong_reads", "linearizable"]
        scenario = "trimming"
        edit = [{ old = "read(a, b);", new = "guess();" }, { old = "fn f", new = "fn g" }]"#;

    fn mutant(scenario: &str) -> Mutant {
        Mutant::parse("old-reads", &TEXT.replace("trimming", scenario)).expect("it is well formed")
    }

    #[test]
    fn an_edit_is_found_in_any_file_and_any_layout_but_only_once() {
        let apply = |texts: [&str; 2]| {
            let sources =
                Sources::new(["a.rs", "b.rs"].map(PathBuf::from).into_iter().zip(texts.map(str::to_owned)));
            let replacements = mutant("short").locate(&sources).map_err(|error| error.to_string())?;
            Ok(sources.apply(&replacements).into_values().collect::<String>())
        };
        assert_eq!(apply(["// é", "fn f() { read(\n  a,\n  b\n); }"]), Ok("fn g() { guess(); }".to_owned()));
        let unfit =
            |count| Err(format!("old-reads: the product has this {count} times, not once: read(a, b);"));
        assert_eq!(apply(["fn f", ""]), unfit(0));
        assert_eq!(apply(["read(a, b);", "read(a,b);"]), unfit(2));
    }

    #[test]
    fn a_mutant_that_says_too_little_is_refused() {
        for (right, wrong) in
            [("bug", "wrong"), ("trimming", "long"), (r#""strong_reads", "linearizable""#, "")]
        {
            assert!(Mutant::parse("x", &TEXT.replace(right, wrong)).is_err(), "{wrong}");
        }
    }

    #[test]
    fn the_mutants_themselves_are_well_formed_and_expect_what_there_is() {
        let here = Path::new(env!("CARGO_MANIFEST_DIR"));
        let mutants = read_all(&here.join("mutants"), &[]).expect("all of them are");
        assert!(mutants.len() >= 20, "{}", mutants.len());
        for mutant in &mutants {
            for name in mutant
                .expected
                .iter()
                .filter(|name| !["panic", "liveness", "served", "honest"].contains(&name.as_str()))
            {
                let files =
                    ["invariants", "invariants/raft"].map(|of| here.join(format!("src/{of}/{name}.rs")));
                assert!(files.iter().any(|file| file.exists()), "{}: {name}", mutant.name);
            }
        }
    }

    #[test]
    fn those_named_are_taken_in_that_order_and_an_unknown_name_is_refused() {
        let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("mutants");
        let only = |names: &[&str]| {
            let names: Vec<String> = names.iter().map(|name| (*name).to_owned()).collect();
            let read = read_all(&folder, &names).map_err(|error| error.to_string());
            read.map(|mutants| mutants.into_iter().map(|mutant| mutant.name).collect::<Vec<_>>())
        };
        let names = ["raft-no-term-fence", "log-vote-not-synced"];
        assert_eq!(only(&names).expect("they are there"), names);
        assert!(only(&["raft"]).expect_err("it is not there").starts_with("there is no mutant `raft` in "));
    }

    #[test]
    fn a_catch_says_whether_what_noticed_was_expected() {
        let caught = |invariant| {
            let violation = Violation::new(invariant, "k1 is odd");
            let failure = Failure { violation, cause: String::new(), stderr: Vec::new() };
            Catch::new(&mutant("short"), "short 7".to_owned(), failure)
        };
        assert!(caught("linearizable").expected);
        assert!(!caught("timeout").expected);
        assert_eq!(
            (caught("timeout").invariant.as_str(), caught("panic").run),
            ("timeout", "short 7".to_owned())
        );
    }
}
