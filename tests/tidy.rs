//! Tests the structure and style of the repository: which module may import which, which modules are pure, how long
//! functions may be, and which words are forbidden. It reads the sources as text; rules that need types are in
//! `clippy.toml`.
//!
//! Each rule has a bad example (`tidy/examples.rs`), and a test fails if the rule does not find it: a check that
//! cannot fail is a defect.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::path::Path;

use source::Source;

#[path = "tidy/examples.rs"]
mod examples;
#[path = "tidy/source.rs"]
mod source;

// ---------------------------------------------------------------------------------------------------------------------
// What the rules allow.

/// The top-level modules from the lowest layer to the highest, and what each may import besides itself. Imports go strictly
/// downward; modules of the same layer do not import each other.
const LAYERS: &[(&str, &str)] = &[
    ("model", ""),
    ("expression", "model"),
    ("partiql", "model"),
    ("partition", "model expression"),
    ("stream", "model"),
    ("access", "stream"),
    ("delivery", "model stream"),
    ("catalog", "model stream delivery access"),
    ("encryption", "model"),
    ("platform", ""),
    ("log", "model::id encryption platform"),
    ("storage", "model partition encryption platform"),
    ("rpc", "model expression partition stream catalog"),
    ("tls", "catalog rpc"),
    ("raft", "model expression partition stream catalog encryption log storage rpc"),
    ("runtime", "model encryption log storage rpc access tls platform"),
    ("health", "model stream catalog"),
    ("import", "model"),
    ("telemetry", "model platform"),
    (
        "node",
        "model expression partition stream delivery catalog log storage rpc raft runtime health access encryption tls telemetry",
    ),
    ("controller", "model catalog rpc partition storage raft health node runtime tls"),
    ("recovery", "model partition stream catalog log raft runtime storage node"),
    ("feeds", "model expression partition stream delivery catalog rpc runtime node telemetry"),
    ("guard", "model stream access catalog rpc tls node feeds"),
    (
        "operations",
        "model expression partiql partition stream delivery catalog health node feeds access rpc tls guard telemetry import",
    ),
    (
        "grpc",
        "model expression partition stream delivery catalog health rpc node feeds operations access guard telemetry",
    ),
    (
        "dynamodb",
        "model access expression partition stream delivery catalog rpc node feeds operations grpc guard import",
    ),
    ("console", ""),
    (
        "server",
        "model access catalog rpc runtime health node controller feeds operations dynamodb grpc console tls guard telemetry",
    ),
    ("client", "model stream access rpc"),
    ("config", "rpc runtime tls"),
    ("terminal", "model stream client import"),
    ("bench", "model rpc client terminal"),
    (
        "cli",
        "model partiql partition stream delivery rpc runtime node recovery feeds server client config terminal bench tls import catalog",
    ),
    ("lib", ""),
    ("main", ""),
];

/// Roots of packages: lists of modules.
const PACKAGES: &[&str] = &["core", "wire", "engine", "apis", "commands"];

/// Exceptions from the table above: file, import, reason.
const IMPORTS_ALLOWED: &[(&str, &str, &str)] = &[
    ("src/cli/serve.rs", "storage", "`serve` puts a node together, and the engine is configured"),
    ("src/cli/serve.rs", "raft", "`serve` puts a node together, and its timing is the default"),
];

/// Modules without side effects: time, randomness and ids are arguments.
const PURE: &[&str] =
    &["model", "access", "expression", "partition", "stream", "delivery", "catalog", "health"];
/// Words that must not occur in the code of a pure module.
const IMPURE_WORDS: &[&str] = &[
    "async",
    "await",
    "tokio",
    "Instant",
    "SystemTime",
    "rand",
    "tracing",
    "sled",
    "fjall",
    "openraft",
    "tonic",
];
/// Parts of the standard library that a pure module must not use.
const IMPURE_STD: &[&str] = &["std::fs", "std::net", "std::thread", "std::env", "std::process"];

const FUNCTION_LINES_MAX: usize = 70;

/// Functions that may be longer: file, name, lines. The numbers may only fall, and must fall when a function shrinks.
const LONG_FUNCTIONS: &[(&str, &str, usize)] = &[];

/// File names that say nothing about the contents.
const NAMES_REFUSED: &[&str] =
    &["util", "utils", "helper", "helpers", "common", "misc", "type", "types", "mod"];

/// Text that is not about the product. The words are split, so that this file does not contain them.
const FOREIGN: &[&str] = &[
    concat!("issue", " #"),
    concat!("pull request", " #"),
    concat!("this ", "session"),
    concat!("previous ", "session"),
    concat!("/wor", "k/"),
    concat!("/tm", "p/"),
    concat!("/hom", "e/"),
];

/// Modules whose code runs on the threads that also carry Raft's heartbeats.
const ON_THE_RUNTIME: &[&str] =
    &["raft", "node", "controller", "feeds", "guard", "operations", "grpc", "dynamodb", "server"];
/// Calls that wait for the disk or for another thread.
const BLOCKING: &[&str] = &[
    ".import_begin(",
    ".import_chunk(",
    ".import_finish(",
    "items.remove(",
    "items.flush(",
    "items.condemn(",
    "thread::sleep(",
    "std::fs",
    "Condvar",
    "blocking_recv(",
    "block_on(",
];

/// The only test code that may sleep on the real clock, between two checks of a condition: file, function.
const POLLING: &[(&str, &str)] = &[
    ("tests/e2e/support/cluster.rs", "pause"),
    ("tests/e2e/support/program.rs", "wait_for_exit"),
    ("src/log/polling.rs", "until"),
];

/// What is read: these folders and files of the top folder, and its Markdown.
const TOP_FOLDERS: &[&str] = &["src", "tests", "simulation", "proto", "deploy", "docs", ".ci"];
const TOP_FILES: &[&str] = &["Cargo.toml", "Cargo.lock", "clippy.toml"];
/// Folders that tools write, at any depth.
const BUILD_OUTPUT: &[&str] =
    &["target", "node_modules", "dist", "__pycache__", ".venv", ".mypy_cache", ".ruff_cache"];

/// The registry of all dependencies. The address of a mirror does not belong in the lock file.
const REGISTRY: &str = "registry+https://github.com/rust-lang/crates.io-index";

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Rule {
    Import,
    UnknownModule,
    Pure,
    Openraft,
    FunctionLength,
    Ratchet,
    Name,
    ModuleDocs,
    Owner,
    Unfinished,
    Unwrap,
    Sleep,
    Blocking,
    Foreign,
    Registry,
}

impl Rule {
    const ALL: &[Self] = &[
        Self::Import,
        Self::UnknownModule,
        Self::Pure,
        Self::Openraft,
        Self::FunctionLength,
        Self::Ratchet,
        Self::Name,
        Self::ModuleDocs,
        Self::Owner,
        Self::Unfinished,
        Self::Unwrap,
        Self::Sleep,
        Self::Blocking,
        Self::Foreign,
        Self::Registry,
    ];

    /// How to fix a violation.
    fn advice(self) -> &'static str {
        match self {
            Self::Import => {
                "move what is needed down, or define a port here; LAYERS in tests/tidy.rs says who may"
            }
            Self::UnknownModule => "give the module its layer in LAYERS in tests/tidy.rs",
            Self::Pure => "pass it as an argument; IO lives in log, storage, rpc and above",
            Self::Openraft => "say it in src/raft and offer it there in our own words",
            Self::FunctionLength => "split it where a step has a name",
            Self::Ratchet => "lower or drop the entry in LONG_FUNCTIONS: it may only shrink",
            Self::Name => "name it after the thing in it",
            Self::ModuleDocs => {
                "begin with `//!`: what the module is for, its invariants, what is deliberately absent"
            }
            Self::Owner => "write TODO(name), or do it",
            Self::Unfinished => "finish it or leave it out",
            Self::Unwrap => "return the error, or `expect(\"why this cannot be\")`",
            Self::Sleep => "wait for a condition with `until`, or pause the clock (`start_paused = true`)",
            Self::Blocking => "do it in `Environment::blocking` or `storage::aside`",
            Self::Foreign => "the repository speaks of the product alone",
            Self::Registry => "resolve against the public registry",
        }
    }
}

struct Finding {
    path: String,
    line: usize,
    rule: Rule,
    what: String,
}

impl fmt::Display for Finding {
    fn fmt(&self, to: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { path, line, rule, what } = self;
        write!(to, "{path}:{line}: {what} [{rule:?}]; {}", rule.advice())
    }
}

/// Files by their path from the root of the repository.
type Tree = BTreeMap<String, String>;

#[test]
fn the_repository_follows_its_rules() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR"));
    let tree = read_tree(root);
    for file in TOP_FILES.iter().chain(&["README.md"]) {
        assert!(tree.contains_key(*file), "{file} was not found in {}", root.display());
    }
    assert!(tree.contains_key("src/model.rs"), "the sources were not found below {}", root.display());
    let findings = check(&tree, LONG_FUNCTIONS);
    let list: String = findings.iter().map(|finding| format!("\n  {finding}")).collect();
    assert!(findings.is_empty(), "{} untidy places:{list}", findings.len());
}

fn read_tree(root: &Path) -> Tree {
    let mut tree = Tree::new();
    for entry in std::fs::read_dir(root).expect("the top folder can be read").flatten() {
        let name = entry.file_name().to_string_lossy().into_owned();
        if TOP_FOLDERS.contains(&name.as_str()) || TOP_FILES.contains(&name.as_str()) || name.ends_with(".md")
        {
            read_into(&mut tree, root, &entry.path());
        }
    }
    tree
}

/// Adds a text file, or those below a folder.
fn read_into(tree: &mut Tree, root: &Path, path: &Path) {
    if !path.is_dir() {
        let name = path.strip_prefix(root).expect("it is below the root").to_string_lossy().into_owned();
        tree.extend(std::fs::read_to_string(path).map(|text| (name, text)));
    } else if !BUILD_OUTPUT.iter().any(|name| path.ends_with(name)) {
        for entry in std::fs::read_dir(path).expect("a folder can be read").flatten() {
            read_into(tree, root, &entry.path());
        }
    }
}

// ---------------------------------------------------------------------------------------------------------------------
// The rules.

fn check(tree: &Tree, long_functions: &[(&str, &str, usize)]) -> Vec<Finding> {
    let mut findings = Vec::new();
    let rust = tree.iter().filter(|(path, _)| path.ends_with(".rs"));
    let mut sources: Vec<Source<'_>> = rust.map(|(path, text)| Source::new(path, text)).collect();
    let test_files: BTreeSet<String> = sources
        .iter()
        .flat_map(|source| {
            let parent = source.path.trim_end_matches(".rs");
            source.test_modules.iter().map(move |module| format!("{parent}/{module}.rs"))
        })
        .collect();
    for source in &mut sources {
        if test_files.contains(source.path) {
            source.test.fill(true);
        }
        imports(source, &mut findings);
        purity(source, &mut findings);
        lengths(source, long_functions, &mut findings);
        unfinished(source, &mut findings);
        sleeps(source, &mut findings);
        blocks(source, &mut findings);
    }
    ratchet(&sources, long_functions, &mut findings);
    module_docs(tree, &mut findings);
    for (path, text) in tree {
        names(path, &mut findings);
        words(path, text, &mut findings);
    }
    findings.sort_by(|a, b| (&a.path, a.line, a.rule).cmp(&(&b.path, b.line, b.rule)));
    findings.dedup_by(|a, b| (&a.path, a.line, a.rule) == (&b.path, b.line, b.rule));
    findings
}

fn find(findings: &mut Vec<Finding>, path: &str, line: usize, rule: Rule, what: impl Into<String>) {
    findings.push(Finding { path: path.to_owned(), line, rule, what: what.into() });
}

fn is_within(path: &str, place: &str) -> bool {
    path == place || path.strip_prefix(place).is_some_and(|rest| rest.starts_with("::"))
}

fn imports(source: &Source<'_>, findings: &mut Vec<Finding>) {
    let Some(module) = source.module().filter(|module| !PACKAGES.contains(module)) else { return };
    let Some((_, below)) = LAYERS.iter().find(|(name, _)| *name == module) else {
        return find(
            findings,
            source.path,
            1,
            Rule::UnknownModule,
            format!("the module {module} has no layer"),
        );
    };
    let up = if source.is_module_root() { "super" } else { "super::super" };
    for (line, path) in source.paths("crate").into_iter().chain(source.paths(up)) {
        let mut places = below.split_whitespace().chain([module]);
        let allowed =
            IMPORTS_ALLOWED.iter().any(|(file, place, _)| *file == source.path && is_within(&path, place));
        if !allowed && !places.any(|place| is_within(&path, place)) {
            find(findings, source.path, line, Rule::Import, format!("{module} imports crate::{path}"));
        }
    }
}

fn purity(source: &Source<'_>, findings: &mut Vec<Finding>) {
    let pure = source.module().filter(|module| PURE.contains(module));
    for (line, word) in source.words() {
        if let Some(module) = pure.filter(|_| IMPURE_WORDS.contains(&word)) {
            find(findings, source.path, line, Rule::Pure, format!("{module} is pure and says `{word}`"));
        }
        if word.starts_with("openraft") && source.module().is_some_and(|module| module != "raft") {
            find(findings, source.path, line, Rule::Openraft, format!("`{word}` outside of src/raft"));
        }
    }
    for (line, path) in pure.map(|_| source.paths("std")).unwrap_or_default() {
        if IMPURE_STD.iter().any(|place| is_within(&format!("std::{path}"), place)) {
            find(findings, source.path, line, Rule::Pure, format!("a pure module uses std::{path}"));
        }
    }
}

fn lengths(source: &Source<'_>, long_functions: &[(&str, &str, usize)], findings: &mut Vec<Finding>) {
    for (line, name, length) in source.functions() {
        let known = long_functions.iter().find(|(file, known, _)| *file == source.path && *known == name);
        let allowed = known.map_or(FUNCTION_LINES_MAX, |(_, _, lines)| *lines);
        if length > allowed {
            let what = format!("{name} has {length} lines, {allowed} are allowed");
            find(findings, source.path, line, Rule::FunctionLength, what);
        }
    }
}

fn ratchet(sources: &[Source<'_>], long_functions: &[(&str, &str, usize)], findings: &mut Vec<Finding>) {
    for (path, name, lines) in long_functions {
        let functions = sources.iter().find(|source| source.path == *path).map(Source::functions);
        let longest =
            functions.into_iter().flatten().filter(|function| function.1 == *name).map(|f| f.2).max();
        if longest.is_none_or(|length| length < *lines || length <= FUNCTION_LINES_MAX) {
            let what = format!("{name} is listed with {lines} lines and has {}", longest.unwrap_or(0));
            find(findings, path, 1, Rule::Ratchet, what);
        }
    }
}

fn unfinished(source: &Source<'_>, findings: &mut Vec<Finding>) {
    for (at, line) in source.code.lines().enumerate() {
        for word in [concat!("db", "g!"), concat!("tod", "o!"), "unimplemented!"] {
            if line.contains(word) {
                find(findings, source.path, at + 1, Rule::Unfinished, format!("`{word}` in code"));
            }
        }
        if line.contains(".unwrap()") && !source.test[at] {
            find(findings, source.path, at + 1, Rule::Unwrap, "`.unwrap()` outside of tests");
        }
    }
    for (at, line) in source.comments.lines().enumerate() {
        if line.contains(concat!("FIX", "ME")) {
            find(findings, source.path, at + 1, Rule::Unfinished, concat!("FIX", "ME"));
        }
        for (from, word) in line.match_indices(concat!("TO", "DO")) {
            let owner = line[from + word.len()..].strip_prefix('(').and_then(|rest| rest.split(')').next());
            if owner.is_none_or(|owner| owner.trim().is_empty()) {
                find(findings, source.path, at + 1, Rule::Owner, format!("{word} without an owner"));
            }
        }
    }
}

fn sleeps(source: &Source<'_>, findings: &mut Vec<Finding>) {
    if source.path.starts_with("tests/bench/") {
        return; // benchmarks measure time
    }
    let lines: Vec<&str> = source.code.lines().collect();
    let is_paused = |attribute: &&str| attribute.contains("start_paused = true");
    let attributes: Vec<&str> = lines.iter().copied().filter(|line| line.contains("#[tokio::test")).collect();
    // Then the functions that these tests call have a paused clock, too.
    let are_all_paused = !attributes.is_empty() && attributes.iter().all(is_paused);
    for (at, line) in lines.iter().enumerate().filter(|(at, _)| source.test[*at]) {
        if !line.replace("asleep(", "").contains("sleep(") && !line.contains("sleep_until(") {
            continue;
        }
        let (first_line, name) = source.function_around(at + 1).unwrap_or((1, ""));
        let above = lines[..first_line - 1].iter().copied().rev();
        let is_in_paused_test =
            above.take_while(|line| line.trim().starts_with("#[")).any(|line| is_paused(&line));
        let is_simulated = (is_in_paused_test || are_all_paused) && !line.contains("thread::sleep(");
        if !is_simulated && !POLLING.contains(&(source.path, name)) {
            find(findings, source.path, at + 1, Rule::Sleep, "a test sleeps");
        }
    }
}

fn blocks(source: &Source<'_>, findings: &mut Vec<Finding>) {
    if !source.module().is_some_and(|module| ON_THE_RUNTIME.contains(&module)) {
        return;
    }
    let lines: Vec<&str> = source.code.lines().collect();
    for (at, line) in lines.iter().enumerate().filter(|(at, _)| !source.test[*at]) {
        let Some(call) = BLOCKING.iter().find(|call| line.contains(**call)) else { continue };
        let functions = source.functions().into_iter().map(|(line, _, length)| (line - 1, length));
        let start = functions.filter(|(start, length)| (*start..start + length).contains(&at)).map(|it| it.0);
        let before = &lines[start.max().unwrap_or(at)..=at];
        // A function that is itself called `block_on` is found where it is called.
        let excuses = ["aside(", "blocking(", "fn block_on<"];
        if !before.iter().any(|line| excuses.iter().any(|excuse| line.contains(excuse))) {
            find(findings, source.path, at + 1, Rule::Blocking, format!("`{call}` may block the runtime"));
        }
    }
}

fn module_docs(tree: &Tree, findings: &mut Vec<Finding>) {
    for (path, text) in tree {
        let Some(inside) = path.strip_prefix("src/").filter(|path| path.ends_with(".rs")) else { continue };
        let root = inside.split_once('/').map_or(path.clone(), |(module, _)| format!("src/{module}.rs"));
        if !tree.contains_key(&root) {
            find(
                findings,
                path,
                1,
                Rule::ModuleDocs,
                format!("a module without a root file: there is no {root}"),
            );
        }
        if !text.starts_with("//! ") {
            find(findings, path, 1, Rule::ModuleDocs, "it does not say what it is for");
        }
    }
}

fn names(path: &str, findings: &mut Vec<Finding>) {
    let file = path.rsplit('/').next().unwrap_or(path);
    let stem = file.split('.').next().unwrap_or(file);
    if file.ends_with(".rs") && NAMES_REFUSED.contains(&stem) {
        find(findings, path, 1, Rule::Name, format!("a file named {stem}"));
    }
}

fn words(path: &str, text: &str, findings: &mut Vec<Finding>) {
    for (at, line) in text.lines().enumerate() {
        let lower = line.to_lowercase();
        if let Some(word) = FOREIGN.iter().find(|word| lower.contains(**word)) {
            find(findings, path, at + 1, Rule::Foreign, format!("it says `{word}`"));
        }
        if path == "Cargo.lock" && line.starts_with("source = ") && !line.contains(REGISTRY) {
            find(findings, path, at + 1, Rule::Registry, line);
        }
    }
}
