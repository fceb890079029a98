//! All mutants in one program: a function that mutants change gets all their bodies, and a variable of the environment
//! decides which one runs. So one build serves all of them. (Untch, Offutt and Harrold 1993, "mutant schemata".)
//!
//! A mutant that changes anything but the bodies of functions is left out: it needs a build of its own.

use std::{
    collections::{BTreeMap, BTreeSet},
    ops::Range,
    path::{Path, PathBuf},
};

use syn::{Block, ImplItemFn, ItemFn, Signature, visit::Visit};

use crate::runner::mutant::{Replacement, Sources};

/// The variable with the number of the mutant that is on.
pub const VARIABLE: &str = "MUTANT";
/// The root of the package that all others import.
const ROOT: &str = "src/core/src/lib.rs";
/// What stands at its end in the program with all mutants.
const SWITCH: &str = "
extern crate self as watertable_core;
/// Whether this mutant is on.
pub fn mutant_is_on(number: usize) -> bool {
    static ON: std::sync::LazyLock<Option<usize>> =
        std::sync::LazyLock::new(|| std::env::var(\"MUTANT\").ok()?.parse().ok());
    *ON == Some(number)
}
";

/// The mutants of one program, by their numbers.
#[derive(Default)]
pub struct Switches {
    files: BTreeMap<PathBuf, Functions>,
}

/// The bodies that mutants give to the functions of a file, with their numbers: by where the real body begins and ends.
type Functions = BTreeMap<(usize, usize), Vec<(usize, String)>>;

/// Lines of a merged file, and the mutants that may be to blame if they do not compile.
type Blame = (Range<usize>, Vec<usize>);

impl Switches {
    /// Adds a mutant, unless it changes more than bodies of functions.
    pub fn add(&mut self, number: usize, replacements: &[Replacement], sources: &Sources) {
        let mut by_body = BTreeMap::<_, Vec<_>>::new();
        for replacement in replacements {
            let Replacement { file, range, new } = replacement;
            // An edit may begin in the function's head or end after its body, if it leaves those as they are.
            let old = &sources.text(file)[range.clone()];
            let same_start = old.bytes().zip(new.bytes()).take_while(|(old, new)| old == new).count();
            let Some(body) = bodies(sources.text(file)).into_iter().find(|body| {
                body.start < range.start + same_start.max(1)
                    && range.start < body.end
                    && range.end <= body.end
            }) else {
                return;
            };
            by_body.entry((file, (body.start, body.end))).or_default().push(replacement.clone());
        }
        for ((file, (start, end)), replacements) in by_body {
            let mutated = &sources.apply(&replacements)[file];
            let body = &mutated[start..mutated.len() - (sources.text(file).len() - end)];
            self.files
                .entry(file.clone())
                .or_default()
                .entry((start, end))
                .or_default()
                .push((number, body.to_owned()));
        }
    }

    /// The mutants in the program.
    pub fn numbers(&self) -> BTreeSet<usize> {
        self.files.values().flat_map(BTreeMap::values).flatten().map(|(number, _)| *number).collect()
    }

    /// The files that differ from the product's.
    pub fn merged(&self, sources: &Sources) -> BTreeMap<PathBuf, String> {
        let mut merged: BTreeMap<_, _> =
            self.files.keys().map(|file| (file.clone(), self.merge(file, sources).0)).collect();
        merged
            .entry(ROOT.into())
            .or_insert_with(|| sources.text(Path::new(ROOT)).to_owned())
            .push_str(SWITCH);
        merged
    }

    /// Removes the mutants that a compiler's errors, `path:line:column: …`, are about. Returns whether there were any.
    pub fn remove_broken(&mut self, errors: &str, sources: &Sources) -> bool {
        let mut broken = BTreeSet::new();
        for file in self.files.keys() {
            let at = format!("{}:", file.display());
            let numbers = errors.split(&at).skip(1).filter_map(|rest| rest.split(':').next()?.parse().ok());
            let lines: Vec<usize> = numbers.collect();
            for (range, blamed) in self.merge(file, sources).1 {
                if lines.iter().any(|line| range.contains(line)) {
                    broken.extend(blamed);
                }
            }
        }
        for bodies in self.files.values_mut().flat_map(BTreeMap::values_mut) {
            bodies.retain(|(number, _)| !broken.contains(number));
        }
        !broken.is_empty()
    }

    fn merge(&self, file: &Path, sources: &Sources) -> (String, Vec<Blame>) {
        let (before, mut merged, mut blames, mut written) =
            (sources.text(file), String::new(), Vec::new(), 0);
        // Lines are numbered from 1.
        let mut line = 1;
        let mut write = |text: &str, blamed: Vec<usize>| {
            let from = line;
            line += text.matches('\n').count();
            merged.push_str(text);
            blames.push((from..line, blamed));
        };
        for ((start, end), mutated) in self.files[file].iter().filter(|(_, mutated)| !mutated.is_empty()) {
            write(&format!("{}{{\n", &before[written..*start]), Vec::new());
            for (number, body) in mutated {
                write(&format!("if watertable_core::mutant_is_on({number}) {body} else\n"), vec![*number]);
            }
            // The branches may not agree in type. Then the error is here, and any of them may be the reason.
            write(
                &format!("{} }}\n", &before[*start..*end]),
                mutated.iter().map(|(number, _)| *number).collect(),
            );
            written = *end;
        }
        write(&before[written..], Vec::new());
        (merged, blames)
    }
}

/// Where the bodies of all outermost functions are, with their braces. Constant ones cannot ask which mutant is on.
fn bodies(text: &str) -> Vec<Range<usize>> {
    struct Bodies(Vec<Range<usize>>);
    impl Bodies {
        fn add(&mut self, signature: &Signature, body: &Block) {
            self.0.extend(signature.constness.is_none().then(|| body.brace_token.span.join().byte_range()));
        }
    }
    impl Visit<'_> for Bodies {
        fn visit_item_fn(&mut self, function: &ItemFn) {
            self.add(&function.sig, &function.block);
        }

        fn visit_impl_item_fn(&mut self, function: &ImplItemFn) {
            self.add(&function.sig, &function.block);
        }
    }
    let mut bodies = Bodies(Vec::new());
    bodies.visit_file(&syn::parse_file(text).expect("the product compiles"));
    bodies.0
}

#[cfg(test)]
mod tests {
    use super::*;

    const BEFORE: &str = "use a::b;
impl Even for u64 {
    fn is_even(&self) -> bool { self % 2 == 0 }
}
async fn half(of: u64) -> u64 {
    of / 2
}
";

    /// The numbers of the edits count from 0.
    fn switches(edits: &[(&str, &str)]) -> (Switches, Sources) {
        let sources = Sources::new([("src/a.rs".into(), BEFORE.to_owned()), (ROOT.into(), String::new())]);
        let mut switches = Switches::default();
        for (number, (old, new)) in edits.iter().enumerate() {
            let at = BEFORE.find(old).expect("it is there");
            let replacement =
                Replacement { file: "src/a.rs".into(), range: at..at + old.len(), new: (*new).to_owned() };
            switches.add(number, &[replacement], &sources);
        }
        (switches, sources)
    }

    #[test]
    fn a_function_has_all_its_bodies_and_chooses_one() {
        let (switches, sources) = switches(&[("% 2", "% 3"), ("bool { self % 2 == 0", "bool { true")]);
        let merged = switches.merged(&sources);
        let branches = "-> bool {
if watertable_core::mutant_is_on(0) { self % 3 == 0 } else
if watertable_core::mutant_is_on(1) { true } else
{ self % 2 == 0 } }
";
        assert_eq!(merged[Path::new("src/a.rs")], BEFORE.replace("-> bool { self % 2 == 0 }", branches));
        assert!(merged[Path::new(ROOT)].contains(&format!("\"{VARIABLE}\"")));
    }

    #[test]
    fn what_is_outside_of_bodies_needs_a_build_of_its_own() {
        let (switches, _) =
            switches(&[("use a::b;", ""), ("u64) -> u64 {", "u32) -> u64 {"), ("of / 2", "of")]);
        assert_eq!(switches.numbers(), [2].into());
    }

    #[test]
    fn only_the_mutants_that_do_not_compile_are_removed() {
        let (mut switches, sources) = switches(&[("% 2", "% None"), ("== 0", "== 1"), ("of / 2", "of / 3")]);
        assert!(!switches.remove_broken("src/b.rs:4:20: error[E0308]: mismatched types", &sources));
        assert!(
            switches.remove_broken("cargo: 101: src/a.rs:4:20: error[E0308]: mismatched types", &sources)
        );
        assert_eq!(switches.numbers(), [1, 2].into());
        assert!(switches.remove_broken("src/a.rs:5:1: error: the branches differ", &sources));
        assert_eq!(switches.numbers(), [2].into());
    }
}
