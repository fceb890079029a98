//! Tests of the rules.

use super::*;

fn rules_broken(files: &[(&str, &str)], long_functions: &[(&str, &str, usize)]) -> Vec<Rule> {
    let tree = files.iter().map(|(path, text)| ((*path).to_owned(), (*text).to_owned())).collect();
    check(&tree, long_functions).into_iter().map(|finding| finding.rule).collect()
}

/// Files that each break one rule and no other.
fn bad_examples() -> Vec<(Rule, &'static str, String)> {
    let lines = |line: &str, count: usize| format!("{line}\n").repeat(count);
    let one = |rule, path, text: &str| (rule, path, text.to_owned());
    vec![
        one(Rule::Import, "src/model.rs", "//! D.\nuse crate::partition::View;"),
        one(Rule::Import, "src/stream.rs", "//! D.\nuse crate::{model::Item, catalog::{Table, Node}};"),
        one(Rule::Import, "src/log.rs", "//! D.\nuse crate::model::Item;"),
        one(Rule::Import, "src/grpc.rs", "//! D.\nfn f() { let a = crate::raft::Role::Leader; }"),
        one(Rule::Import, "src/rpc.rs", "//! D.\nuse super::log::Log;"),
        one(Rule::Import, "src/raft.rs", "//! D.\nuse crate\n::node::Node;".replace("\n:", ":").as_str()),
        one(Rule::UnknownModule, "src/attic.rs", "//! D.\n"),
        one(Rule::Pure, "src/model.rs", "//! D.\nasync fn f() {}"),
        one(Rule::Pure, "src/stream.rs", "//! D.\nuse std::{fmt, fs::File};"),
        one(Rule::Pure, "src/catalog.rs", "//! D.\nuse std::time::Instant;"),
        one(Rule::Openraft, "src/node.rs", "//! D.\nuse openraft::Raft;"),
        one(Rule::Openraft, "src/cli.rs", "//! D.\nuse openraft_rt_tokio::X;"),
        (
            Rule::FunctionLength,
            "src/node.rs",
            format!("//! D.\nfn f() {{\n{}}}\n", lines("a();", FUNCTION_LINES_MAX - 1)),
        ),
        one(Rule::Name, "tests/util.rs", ""),
        one(Rule::Name, "simulation/src/mod.rs", ""),
        one(Rule::ModuleDocs, "src/storage.rs", "use std::fmt;"),
        one(Rule::Owner, "build.rs", concat!("// TO", "DO: later")),
        one(Rule::Owner, "build.rs", concat!("// TO", "DO(): later")),
        one(Rule::Unfinished, "build.rs", concat!("fn f() { tod", "o!() }")),
        one(Rule::Unfinished, "build.rs", concat!("/* FIX", "ME */")),
        one(Rule::Unwrap, "src/grpc.rs", "//! D.\nfn f() { g().unwrap(); }\n#[cfg(test)]\nmod tests { }"),
        one(Rule::Sleep, "tests/e2e/main.rs", "fn f() { thread::sleep(SECOND); }"),
        one(Rule::Sleep, "tests/e2e/main.rs", "fn f() { tokio::time::sleep(S).await; // until done\n }"),
        one(Rule::Sleep, "tests/e2e/main.rs", "fn pause() { sleep(S); }"),
        one(Rule::Sleep, "tests/e2e/support/cluster.rs", "fn pause() {}\nfn f() { sleep_until(T); }"),
        one(
            Rule::Sleep,
            "tests/a.rs",
            "#[tokio::test(start_paused = true)]\nasync fn f() { thread::sleep(S); }",
        ),
        one(
            Rule::Sleep,
            "tests/a.rs",
            "#[tokio::test(start_paused = true)]\nasync fn f() {}\n#[tokio::test]\nasync fn g() { sleep(S).await; }",
        ),
        one(
            Rule::Sleep,
            "src/log.rs",
            "//! D.\n#[cfg(test)]\nmod tests {\n fn f() { thread::sleep(SECOND); }\n}",
        ),
        one(
            Rule::Blocking,
            "src/node.rs",
            "//! D.\nfn f() { aside(|| items.flush()); }\nfn g() { items.flush(); }",
        ),
        one(Rule::Foreign, "deploy/README.md", concat!("Kept in /wor", "k/main.")),
        one(Rule::Foreign, "src/main.rs", concat!("//! D.\n// see Issue", " #1\n")),
        one(Rule::Registry, "Cargo.lock", "source = \"registry+https://mirror.example/index\""),
    ]
}

#[test]
fn every_rule_finds_its_bad_example_and_nothing_else() {
    let mut shown = BTreeSet::new();
    for (rule, path, text) in bad_examples() {
        let broken = rules_broken(&[(path, &text)], &[]);
        assert_eq!(broken, [rule], "in {path}:\n{text}");
        shown.insert(rule);
    }
    assert_eq!(
        rules_broken(&[("src/log/a.rs", "//! D.")], &[]),
        [Rule::ModuleDocs],
        "a module needs its root file"
    );
    shown.insert(Rule::Ratchet); // it needs a list of functions: see the next test
    let all: BTreeSet<Rule> = Rule::ALL.iter().copied().collect();
    assert_eq!(shown, all, "each rule has its bad example");
}

#[test]
fn the_list_of_long_functions_only_shrinks() {
    let text = |lines: usize| format!("//! D.\nfn f() {{\n{}}}\n", "a();\n".repeat(lines - 2));
    let broken = |lines: usize, listed: usize| {
        rules_broken(&[("src/node.rs", &text(lines))], &[("src/node.rs", "f", listed)])
    };
    assert_eq!(broken(80, 80), []);
    assert_eq!(broken(81, 80), [Rule::FunctionLength]);
    assert_eq!(broken(79, 80), [Rule::Ratchet]);
    assert_eq!(broken(70, 70), [Rule::Ratchet]);
    assert_eq!(rules_broken(&[], &[("src/node.rs", "gone", 80)]), [Rule::Ratchet]);
}

#[test]
fn what_is_right_is_not_found() {
    let root = r##"//! A module that says "use crate::node" and async.
use crate::{expression::{self, ast}, model::{Item, key::ItemKey as Key}};
/* nested /* use crate::api; */ async */
mod apply;
#[cfg(test)]
mod contract;
fn quote<'a>(text: &'a str) -> char {
    let _raw = r#"async " crate::node .unwrap()"#;
    let _text = "an escaped \" async";
    '"'
}
fn after() {} // TODO(anna): say more
#[cfg(test)]
mod tests {
    use crate::node::Node;
    fn f() { g().unwrap(); }
    #[tokio::test(start_paused = true)]
    async fn paused() {
        tokio::time::sleep(HOUR).await;
    }
    #[tokio::test]
    async fn other() {}
}
"##;
    let inside = "//! Inside.\nuse super::View;\nuse crate::partition::Batch;\nuse std::{fmt, collections::BTreeMap};\n";
    let contract = "//! Tests.\nuse crate::storage::MemoryItems;\nasync fn f() { g().unwrap(); }\n";
    let files = [
        ("src/partition.rs", root),
        ("src/partition/apply.rs", inside),
        ("src/partition/contract.rs", contract),
        ("tests/e2e/support/cluster.rs", "fn pause() {\n sleep(SHORT);\n}"),
        ("tests/paused.rs", "fn later() { sleep(S) }\n#[tokio::test(start_paused = true)]\nasync fn f() {}"),
        ("src/partition/scripts/put.txt", "put a\n"),
    ];
    assert_eq!(rules_broken(&files, &[]), []);
}

#[test]
fn a_finding_says_where_what_and_what_to_do() {
    let text = "//! D.\n\nuse crate::{\n    model::Item,\n    partition::View,\n};".to_owned();
    let tree = Tree::from([("src/stream.rs".to_owned(), text)]);
    let findings: Vec<String> = check(&tree, &[]).iter().map(Finding::to_string).collect();
    let advice = Rule::Import.advice();
    assert_eq!(
        findings,
        [format!("src/stream.rs:3: stream imports crate::partition::View [Import]; {advice}")]
    );
}

#[test]
fn all_markdown_of_the_top_folder_is_read_and_no_build_output() {
    let root = tempfile::tempdir().expect("a temporary folder");
    let read = ["CHANGELOG.md", "Cargo.toml", "docs/a.md", "tests/a/b.py"];
    let unread = ["notes.txt", "target/a.md", "tests/fuzz/target/a.rs", "proto/a/node_modules/b/c.js"];
    for path in read.iter().chain(&unread).map(|name| root.path().join(name)) {
        std::fs::create_dir_all(path.parent().expect("it has a folder")).expect("a folder");
        std::fs::write(path, "text").expect("it is written");
    }
    assert_eq!(read_tree(root.path()).into_keys().collect::<Vec<_>>(), read);
}
