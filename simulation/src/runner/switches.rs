//! All mutants in one program: a function that mutants change gets all their bodies, and a variable of the environment
//! decides which one runs. So one build serves all of them. (Untch, Offutt and Harrold 1993, "mutant schemata".)

use std::{
    collections::{BTreeMap, BTreeSet},
    ops::Range,
    path::{Path, PathBuf},
};

use anyhow::Context;
use syn::{Block, ImplItemFn, ItemFn, Signature, visit::Visit};

use crate::runner::mutant::{Mutant, Replacement, Sources};

/// The variable with the name of the mutant that is on.
pub const VARIABLE: &str = "MUTANT";

/// The file that lists the mutants of a program, one on each line. It is empty except in the copy that has the mutants.
const LIST_FILE: &str = "simulation/src/runner/built_in_mutants.txt";
const BUILT_IN: &str = include_str!("built_in_mutants.txt");

/// Errors: the environment asks for a mutant that this program does not have. Its runs would pass, and prove nothing.
#[expect(
    clippy::disallowed_methods,
    reason = "the variable chooses the program's code, before any run begins"
)]
pub fn check_variable() -> anyhow::Result<()> {
    check_name(&std::env::var(VARIABLE).unwrap_or_default(), BUILT_IN)
}

fn check_name(name: &str, built_in: &str) -> anyhow::Result<()> {
    anyhow::ensure!(
        name.is_empty() || built_in.lines().any(|line| line == name),
        "{VARIABLE} is {name}, but this program was built without such a mutant: see `simulation mutants --help`"
    );
    Ok(())
}

/// The mutants of one program.
#[derive(Default)]
pub struct Switches {
    files: BTreeMap<PathBuf, Functions>,
}

/// The bodies that mutants give to the functions of a file, with their names: by where the real body begins and ends.
type Functions = BTreeMap<(usize, usize), Vec<(String, String)>>;

/// Lines of a merged file, and the mutants that may be to blame if they do not compile.
type Blame<'a> = (Range<usize>, Vec<&'a str>);

impl Switches {
    /// Adds a mutant. Errors: it does not fit, or changes more than the bodies of functions.
    pub fn add(&mut self, mutant: &Mutant, sources: &Sources) -> anyhow::Result<()> {
        let mut by_body = BTreeMap::<_, Vec<_>>::new();
        for replacement in mutant.locate(sources)? {
            let text = sources.text(&replacement.file);
            let body = bodies(text).into_iter().find(|body| is_within(&replacement, body, text));
            let body =
                body.with_context(|| format!("{}: it changes more than a function's body", mutant.name))?;
            by_body.entry((replacement.file.clone(), (body.start, body.end))).or_default().push(replacement);
        }
        for ((file, (start, end)), replacements) in by_body {
            let mutated = &sources.apply(&replacements)[&file];
            let body = &mutated[start..mutated.len() - (sources.text(&file).len() - end)];
            let functions = self.files.entry(file).or_default();
            functions.entry((start, end)).or_default().push((mutant.name.clone(), body.to_owned()));
        }
        Ok(())
    }

    /// The files that differ from the product's.
    pub fn merged(&self, sources: &Sources) -> BTreeMap<PathBuf, String> {
        let bodies = self.files.values().flat_map(BTreeMap::values).flatten();
        let list: String = bodies.flat_map(|(name, _)| [name.as_str(), "\n"]).collect();
        let merged = self.files.keys().map(|file| (file.clone(), self.merge(file, sources).0));
        merged.chain([(LIST_FILE.into(), list)]).collect()
    }

    /// The mutants that a compiler's errors, `path:line:column: …`, are about.
    pub fn blamed(&self, errors: &str, sources: &Sources) -> BTreeSet<&str> {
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
        broken
    }

    fn merge(&self, file: &Path, sources: &Sources) -> (String, Vec<Blame<'_>>) {
        let before = sources.text(file);
        let mut merged = String::new();
        let mut blames = Vec::new();
        // Lines are numbered from 1.
        let mut line = 1;
        let mut write = |text: &str, blamed| {
            let from = line;
            line += text.matches('\n').count();
            merged.push_str(text);
            blames.push((from..line, blamed));
        };
        let mut written = 0;
        for ((start, end), mutated) in &self.files[file] {
            write(&format!("{}{{\n", &before[written..*start]), Vec::new());
            for (name, body) in mutated {
                write(&format!("if {} {body} else\n", is_on(name)), vec![name.as_str()]);
            }
            // The branches may not agree in type. Then the error is here, and any of them may be the reason.
            let all = mutated.iter().map(|(name, _)| name.as_str()).collect();
            write(&format!("{} }}\n", &before[*start..*end]), all);
            written = *end;
        }
        write(&before[written..], Vec::new());
        (merged, blames)
    }
}

/// An expression that says whether a mutant is on. It needs no import, and so fits in every package.
fn is_on(name: &str) -> String {
    format!(
        "{{ static ON: ::std::sync::OnceLock<bool> = ::std::sync::OnceLock::new(); \
         *ON.get_or_init(|| ::std::env::var({VARIABLE:?}).is_ok_and(|it| it == {name:?})) }}"
    )
}

/// Whether a replacement changes only this body. It may begin before it or end after it, if it repeats what is there.
fn is_within(Replacement { range, new, .. }: &Replacement, body: &Range<usize>, text: &str) -> bool {
    range.start < body.end
        && body.start < range.end
        && (range.start > body.start || new.starts_with(&text[range.start..=body.start]))
        && (range.end < body.end || new.ends_with(&text[body.end - 1..range.end]))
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

    const FILE: &str = "src/a.rs";
    const BEFORE: &str = "use a::b;
impl Even for u64 {
    fn is_even(&self) -> bool { self % 2 == 0 }
}
async fn half(of: u64) -> u64 {
    of / 2
}
";

    fn sources() -> Sources {
        Sources::new([(FILE.into(), BEFORE.to_owned())])
    }

    /// The mutants are named by their numbers, from 0.
    fn switches(edits: &[(&str, &str)]) -> anyhow::Result<Switches> {
        let mut switches = Switches::default();
        for (number, (old, new)) in edits.iter().enumerate() {
            let text = format!(
                "bug = ''\nexpected = ['panic']\nscenario = 'short'\nedit = [{{ old = {old:?}, new = {new:?} }}]"
            );
            switches.add(&Mutant::parse(&number.to_string(), &text)?, &sources())?;
        }
        Ok(switches)
    }

    #[test]
    fn a_function_has_all_its_bodies_and_chooses_one() {
        let edits = [("% 2", "% 3"), ("bool { self % 2 == 0", "bool { true"), ("0 }\n}", "1 }\n}")];
        let merged = switches(&edits).expect("they fit").merged(&sources());
        let [third, always, odd] = ["0", "1", "2"].map(is_on);
        let branches = format!(
            "-> bool {{
if {third} {{ self % 3 == 0 }} else
if {always} {{ true }} else
if {odd} {{ self % 2 == 1 }} else
{{ self % 2 == 0 }} }}
"
        );
        assert_eq!(merged[Path::new(FILE)], BEFORE.replace("-> bool { self % 2 == 0 }", &branches));
    }

    #[test]
    fn only_a_mutant_of_the_program_can_be_switched_on() {
        let merged = switches(&[("% 2", "% 3")]).expect("it fits").merged(&sources());
        let list = &merged[Path::new(LIST_FILE)];
        assert_eq!(["", "0", "1"].map(|name| check_name(name, list).is_ok()), [true, true, false]);
    }

    #[test]
    fn what_is_outside_of_bodies_is_refused() {
        for edit in [("use a::b;", ""), ("u64) -> u64 {", "u32) -> u64 {"), ("0 } } async", "0 } }")] {
            let error = switches(&[edit]).err().expect("it is refused").to_string();
            assert_eq!(error, "0: it changes more than a function's body");
        }
    }

    #[test]
    fn errors_of_the_compiler_are_traced_to_their_mutants() {
        let switches =
            switches(&[("% 2", "% None"), ("== 0", "== 1"), ("of / 2", "of / 3")]).expect("they fit");
        let blamed = |errors| Vec::from_iter(switches.blamed(errors, &sources()));
        assert_eq!(blamed("src/b.rs:4:20: error[E0308]: mismatched types"), [""; 0]);
        assert_eq!(blamed("cargo: 101: src/a.rs:4:20: error[E0308]: mismatched types"), ["0"]);
        assert_eq!(blamed("src/a.rs:6:1: error: the branches differ"), ["0", "1"]);
    }
}
