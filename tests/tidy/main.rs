//! Checks the rules that Clippy cannot: which module may import which, that `core` is pure, and that nothing blocks the
//! threads that carry Raft. [`variants`] checks the formats. It reads the sources as text.

mod source;
mod variants;

use std::{fs, path::Path};

use source::Source;

/// The modules, and what each may import. Cargo keeps the packages in order; this keeps the modules. A module is either a
/// whole package, or at the top of one of [`PACKAGES_OF_MODULES`]. Every module may import `backoff`.
const LAYERS: &[(&str, &str)] = &[
    ("backoff", ""),
    ("distance", ""),
    ("model", "distance"),
    ("expression", "model"),
    ("partiql", "model expression"),
    ("stream", "model"),
    ("partition", "model expression stream::Rollover"),
    ("access", "stream"),
    ("delivery", "model stream"),
    ("search", "model stream delivery"),
    ("undo", "model stream"),
    ("catalog", "model stream delivery access"),
    ("undelivered", "model stream partition delivery catalog archive"),
    ("encryption", "model"),
    ("platform", ""),
    ("log", "model::id encryption platform"),
    ("storage", "model partition undo encryption platform"),
    ("rpc", "model expression partition stream catalog"),
    ("threads", "model::id"),
    ("proof", "rpc"),
    ("peers", "model rpc threads proof"),
    ("http_client", "rpc"),
    ("tls", "catalog rpc"),
    ("raft", "model expression partition stream encryption log storage rpc peers threads"),
    ("sdk", "access rpc http_client"),
    ("runtime", "model partition::Observer encryption log storage rpc access tls platform sdk threads proof"),
    ("objects", "rpc http_client sdk"),
    ("archive", "model partition catalog encryption objects runtime"),
    ("health", "model stream catalog"),
    ("planner", "model catalog"),
    ("import", "model partition::check_put partition::check_vectors catalog::archive"),
    ("telemetry", "model platform"),
    (
        "node",
        "model expression partition stream delivery catalog log storage rpc raft runtime health planner access encryption tls telemetry peers http_client archive objects search platform threads proof",
    ),
    ("controller", "model catalog planner rpc partition storage raft health node runtime tls peers"),
    ("recovery", "model partition stream catalog log raft rpc runtime storage node"),
    ("feeds", "model expression partition stream delivery catalog rpc runtime node telemetry http_client"),
    (
        "backups",
        "model expression partition stream catalog log raft node archive objects import undelivered delivery",
    ),
    ("guard", "model stream access catalog rpc tls node feeds"),
    (
        "operations",
        "model expression partiql partition stream delivery catalog health planner node feeds access rpc tls guard telemetry import backups objects search undo",
    ),
    (
        "grpc",
        "model expression partition stream delivery catalog health planner rpc node feeds operations access guard telemetry search undo",
    ),
    (
        "dynamodb",
        "model access expression partition stream delivery catalog rpc node feeds operations guard import aws",
    ),
    ("lambda", "model access stream delivery catalog node feeds operations guard aws"),
    ("aws", "model partition access rpc catalog node guard"),
    ("console", ""),
    (
        "server",
        "model access catalog rpc runtime health node controller feeds operations aws dynamodb lambda grpc console tls guard telemetry backups peers",
    ),
    ("client", "model stream access rpc"),
    ("config", "rpc runtime tls objects sdk"),
    ("terminal", "model stream delivery client import"),
    ("template", ""),
    ("functions", "delivery platform"),
    ("follow", "model catalog::FOLLOWER_TAG sdk"),
    ("sink", "model stream delivery rpc client http_client"),
    ("bench", "model rpc client terminal platform"),
    ("bulk", "model partiql stream rpc client import terminal"),
    ("daemon", "rpc terminal"),
    (
        "cli",
        "model partiql partition stream delivery rpc runtime node recovery feeds server client config terminal bench bulk daemon tls catalog storage raft http_client archive objects sdk template functions follow sink threads proof access::Policy access::User",
    ),
];

/// The modules of the simulator. Each may import those before it.
const SIMULATOR: &str =
    "entropy verdict plan history oracle world actors invariants trace run runner cli main";

/// The packages that hold several modules.
const PACKAGES_OF_MODULES: &[&str] = &["core", "wire", "net", "engine", "apis", "commands"];

/// The package without side effects: time, randomness and ids are arguments. Its manifest keeps out the libraries that have
/// some, which leaves the standard library.
const PURE: &str = "core";
const IMPURE_WORDS: &[&str] = &["async", "await", "Instant", "SystemTime"];
const IMPURE_STD: &[&str] = &["fs", "net", "thread", "env", "process"];

/// Modules whose code runs on the threads that also carry Raft's heartbeats.
const ON_THE_RUNTIME: &[&str] = &[
    "peers",
    "raft",
    "node",
    "controller",
    "feeds",
    "guard",
    "operations",
    "grpc",
    "aws",
    "dynamodb",
    "lambda",
    "server",
];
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

/// The Rust files below a folder, by their paths from the repository's root.
fn source_files(folder: &str) -> Vec<String> {
    let root = Path::new(env!("CARGO_MANIFEST_DIR"));
    let mut folders = vec![root.join(folder)];
    let mut files = Vec::new();
    while let Some(folder) = folders.pop() {
        for path in fs::read_dir(folder).expect("a folder").map(|entry| entry.expect("an entry").path()) {
            let name = path.strip_prefix(root).expect("it is below the root").to_string_lossy().into_owned();
            if path.is_dir() {
                folders.push(path);
            } else if name.ends_with(".rs") {
                files.push(name);
            }
        }
    }
    files
}

#[test]
fn the_sources_follow_the_rules() {
    let files = [source_files("src"), source_files("simulation/src")].concat();
    assert!(files.len() > 100, "the sources were not found");
    let read = |name: &String| fs::read_to_string(Path::new(env!("CARGO_MANIFEST_DIR")).join(name)).unwrap();
    let findings: Vec<String> = files.iter().flat_map(|name| check(name, &read(name))).collect();
    assert!(findings.is_empty(), "{}", findings.join("\n"));
}

/// What is wrong with a file, such as `src/engine/src/node/start.rs`.
fn check(path: &str, text: &str) -> Vec<String> {
    let parts: Vec<_> = path.trim_end_matches(".rs").split('/').collect();
    if let ["simulation", "src", module, ..] = parts[..] {
        let findings = simulator_imports(&Source::new(text), module).into_iter();
        return findings.map(|(line, what)| format!("{path}:{line}: {what}")).collect();
    }
    let ["src", package, "src", top, ..] = parts[..] else { return Vec::new() };
    let module = if PACKAGES_OF_MODULES.contains(&package) { top } else { package };
    let is_test = |part: &&str| part.ends_with("_test") || ["tests", "contract", "samples"].contains(part);
    if module == "lib" || parts.iter().any(is_test) {
        return Vec::new();
    }
    let source = Source::new(text);
    let mut paths = paths_in_other_packages(&source);
    if PACKAGES_OF_MODULES.contains(&package) {
        let up_to_root = vec!["super"; parts.len() - 3].join("::");
        paths.extend(["crate", &up_to_root].into_iter().flat_map(|root| source.paths(root)));
    }
    let mut findings = imports(&source, module, paths);
    if package == PURE {
        findings.extend(impurities(&source));
    }
    if ON_THE_RUNTIME.contains(&module) {
        findings.extend(blocking_calls(&source));
    }
    findings.into_iter().map(|(line, what)| format!("{path}:{line}: {what}")).collect()
}

fn simulator_imports(source: &Source, module: &str) -> Vec<(usize, String)> {
    let place = |path: &str| SIMULATOR.split(' ').position(|it| is_within(path, it));
    let Some(own) = place(module) else {
        return vec![(1, format!("give the module {module} its place in SIMULATOR"))];
    };
    let upwards = source.paths("crate").into_iter().filter(|(_, path)| place(path) > Some(own));
    upwards.map(|(line, path)| (line, format!("{module} may not import {path}"))).collect()
}

fn is_within(path: &str, module: &str) -> bool {
    path.strip_prefix(module).is_some_and(|rest| rest.is_empty() || rest.starts_with("::"))
}

/// What a file names in our other packages, from the module on, with the lines.
fn paths_in_other_packages(source: &Source) -> Vec<(usize, String)> {
    let packages = source.words().filter_map(|(line, word)| Some((line, word.strip_prefix("watertable_")?)));
    let whole = packages.filter(|(_, package)| !PACKAGES_OF_MODULES.contains(package));
    let within =
        PACKAGES_OF_MODULES.iter().flat_map(|package| source.paths(&format!("watertable_{package}")));
    whole.map(|(line, package)| (line, package.to_owned())).chain(within).collect()
}

fn imports(source: &Source, module: &str, paths: Vec<(usize, String)>) -> Vec<(usize, String)> {
    let Some((_, allowed)) = LAYERS.iter().find(|(name, _)| *name == module) else {
        return vec![(1, format!("give the module {module} its place in LAYERS"))];
    };
    let is_allowed = |path: &str| {
        allowed.split_whitespace().chain([module, "backoff"]).any(|outer| is_within(path, outer))
    };
    let mut findings: Vec<_> = paths
        .into_iter()
        .filter(|(_, path)| !is_allowed(path))
        .map(|(line, path)| {
            (line, format!("{module} may not import {path}: move what it needs to a lower layer"))
        })
        .collect();
    let openraft = source.words().filter(|(_, word)| word.starts_with("openraft") && module != "raft");
    findings.extend(openraft.map(|(line, _)| (line, "only raft may use openraft".to_owned())));
    findings
}

fn impurities(source: &Source) -> Vec<(usize, String)> {
    let words = source
        .words()
        .filter(|(_, word)| IMPURE_WORDS.contains(word))
        .map(|(line, word)| (line, word.to_owned()));
    let paths = source
        .paths("std")
        .into_iter()
        .filter(|(_, path)| IMPURE_STD.iter().any(|outer| is_within(path, outer)));
    words
        .chain(paths)
        .map(|(line, what)| (line, format!("{PURE} may not use {what}: pass its result as an argument")))
        .collect()
}

fn blocking_calls(source: &Source) -> Vec<(usize, String)> {
    let lines: Vec<_> = source.code.lines().collect();
    let blocks = |(at, line): (usize, &&str)| {
        let call = BLOCKING.iter().find(|call| line.contains(**call))?;
        let function = lines[..=at].iter().rposition(|line| line.contains("fn ")).unwrap_or(at);
        // A function that is itself called `block_on` is found where it is called.
        let is_excused = |line: &&str| {
            ["aside(", "blocking(", "flushing(", "fn block_on<"].iter().any(|wrapper| line.contains(wrapper))
        };
        let advice =
            format!("`{call}` may block the runtime: call it in `Environment::blocking` or `storage::aside`");
        (!lines[function..=at].iter().any(is_excused)).then_some((at + 1, advice))
    };
    lines.iter().enumerate().filter_map(blocks).collect()
}

#[test]
fn each_rule_finds_its_fault() {
    for (file, text, finding) in [
        ("core/src/model", "use crate::partition::View;", "may not import partition::View"),
        (
            "core/src/stream/a",
            "use super::super::{model::Item, catalog::Table};",
            "may not import catalog::Table",
        ),
        ("log/src/lib", "use watertable_core::model::{Item, id::NodeId};", "may not import model::Item"),
        ("apis/src/dynamodb/a", "fn f() { crate::grpc::routes() }", "may not import grpc::routes"),
        ("storage/src/a", "use watertable_log as log;", "may not import log"),
        ("engine/src/feeds/a", "use watertable_raft::{Group, Role};", "may not import raft"),
        ("attic/src/lib", "", "LAYERS"),
        ("raft/src/a", "fn f() { std::thread::sleep(d) }", "may block"),
        ("engine/src/node", "use openraft::Raft;", "only raft"),
        ("engine/src/attic", "", "LAYERS"),
        ("core/src/model", "async fn f() {}", "may not use async"),
        ("core/src/stream", "use std::{fmt, fs::File};", "may not use fs::File"),
        (
            "engine/src/node/a",
            "fn f() { blocking(g) }\nfn g() { items.flush() }",
            ":2: `items.flush(` may block",
        ),
    ] {
        let findings = check(&format!("src/{file}.rs"), text);
        assert!(matches!(&findings[..], [only] if only.contains(finding)), "{text}: {findings:?}");
    }
    let findings = check("simulation/src/world/a.rs", "use crate::{actors::stage, plan::Plan};");
    assert_eq!(findings, ["simulation/src/world/a.rs:1: world may not import actors::stage"]);
}

#[test]
fn comments_literals_and_tests_are_not_code() {
    let text = "// async\nconst A: &str = r#\"\"crate::catalog\"#; const B: char = '\"';\n#[cfg(test)]\nmod tests { async fn f() {} }";
    assert_eq!(check("src/core/src/model.rs", text), [""; 0]);
    assert_eq!(check("src/engine/src/node.rs", "fn f() { blocking(|| items.flush()) }"), [""; 0]);
}
