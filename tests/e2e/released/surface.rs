//! What scripts, dashboards and generated clients depend on may grow, but nothing that a release's manual shows may go or change.
//!
//! Each module describes a part of a program as a set of lines. A release's lines are in `golden/VERSION/surface`, and
//! this version must have them all.

mod commands;
mod configuration;
mod flags;
mod http;
mod protos;

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;

use super::golden::{Program, file_name, read, releases_since, write_json};

/// The oldest release whose programs must keep working.
const OLDEST: (u32, u32) = (0, 5);

type Lines = BTreeSet<String>;

pub async fn record(program: &Program, checkout: &Path, folder: &Path) {
    if folder.exists() || program.version < OLDEST {
        return;
    }
    let (session, http) = (commands::record(program).await, http::describe(program).await);
    let files = [
        ("configuration.txt", configuration::describe(checkout)),
        ("flags.txt", flags::describe(program)),
        ("metrics.txt", http.metrics),
        ("protos.txt", protos::describe_checkout(program, checkout)),
        ("routes.txt", http.routes),
    ];
    fs::create_dir(folder).expect("a folder");
    write_json(&folder.join("commands.json"), &session);
    for (name, lines) in files {
        fs::write(folder.join(name), lines.into_iter().map(|line| line + "\n").collect::<String>())
            .expect("a file");
    }
}

/// Asserts that `is_kept` holds for every line that any release has in the file `name`.
#[track_caller]
fn assert_all_kept(name: &str, is_kept: impl Fn(&str) -> bool) {
    let mut lost = Vec::new();
    for release in releases_since(OLDEST) {
        let recorded = read(&release.join("surface").join(name));
        assert!(!recorded.is_empty(), "{name} of {} is empty", file_name(&release));
        let lines = recorded.lines().filter(|line| !is_kept(line));
        lost.extend(lines.map(|line| format!("{}: {line}", file_name(&release))));
    }
    assert!(lost.is_empty(), "removed or changed since its release ({name}):\n{}", lost.join("\n"));
}
