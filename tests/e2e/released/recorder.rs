//! Writes the files in `golden`. To record a release, build it in a checkout of its own, then run:
//!
//! ```text
//! WATERTABLE_RECORD=/path/to/checkout WATERTABLE_RECORD_PROGRAM=/path/to/checkout/target/debug/watertable \
//!     cargo test --test e2e released::recorder -- --ignored
//! ```
//!
//! - `WATERTABLE_RECORD=format` instead writes `format-N` with this version, after `format::NEWEST` has risen.
//! - `WATERTABLE_RECORD_FAILED_UPGRADE=PROGRAM` also records the directories that a later version has failed to open.
//! - Without these variables, the test records this version into a temporary folder, so the recorder keeps working.
//!
//! Files that exist are never replaced.

use std::fs;
use std::path::Path;
use std::process::Command;

use serde_json::Value;
use watertable::model::format::NEWEST;

use super::deployment::Deployment;
use super::directories::{Recording, upgrade};
use super::golden::{GOLDEN, Program, read_json, write_json};
use super::populate::{cut_catalog_log, flush_audit_events, populate};
use super::{answers, archive, backups, formats, surface};
use crate::support::program::run;

/// A kind of deployment that is recorded for each release.
struct Setup {
    name: &'static str,
    nodes: usize,
    flags: &'static [&'static str],
    /// Where the log is not cut, the test decodes the release's commands to the catalog.
    cuts_catalog_log: bool,
    since: (u32, u32),
}

const ENCRYPTION: &[&str] =
    &["--encryption-key", "command:echo 5555555555555555555555555555555555555555555555555555555555555555"];

const NODE: Setup = Setup { name: "node", nodes: 1, flags: &[], cuts_catalog_log: false, since: (0, 1) };
const CLUSTER: Setup = Setup { name: "cluster", nodes: 3, ..NODE };
const SLED: Setup = Setup { name: "sled", flags: &["--engine", "sled"], cuts_catalog_log: true, ..NODE };
const ENCRYPTED: Setup = Setup { name: "encrypted", flags: ENCRYPTION, since: (0, 2), ..NODE };

#[expect(clippy::disallowed_methods, reason = "a test has no arguments")]
pub fn variable(name: &str) -> Option<String> {
    std::env::var(name).ok()
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn what_is_recorded_can_be_replayed() {
    match variable("WATERTABLE_RECORD").as_deref() {
        None => {
            let folder = tempfile::tempdir().expect("a temporary folder");
            record_directories(&Program::present(), &NODE, folder.path(), "node").await;
            upgrade(folder.path(), "node", "node").await;
        }
        Some("format") => {
            record_directories(&Program::present(), &NODE, Path::new(GOLDEN), &format!("format-{NEWEST}"))
                .await;
        }
        Some(checkout) => {
            let program = variable("WATERTABLE_RECORD_PROGRAM").expect("WATERTABLE_RECORD_PROGRAM is set");
            record_release(&Program::at(program), Path::new(checkout)).await;
        }
    }
}

async fn record_release(program: &Program, checkout: &Path) {
    let folder = Path::new(GOLDEN).join(program.name());
    fs::create_dir_all(&folder).expect("a folder");
    for setup in [NODE, SLED, ENCRYPTED, CLUSTER].iter().filter(|setup| program.version >= setup.since) {
        record_directories(program, setup, &folder, setup.name).await;
    }
    if let Some(later) = variable("WATERTABLE_RECORD_FAILED_UPGRADE").map(Program::at) {
        for setup in [NODE, CLUSTER] {
            record_failed_upgrade(&later, &folder, setup.name).await;
        }
    }
    if program.version >= (0, 2) {
        for name in formats::archives() {
            record_answers_of_format(program, &name).await;
        }
    }
    if program.version >= (0, 3) {
        backups::record_release(program, &folder).await;
    }
    surface::record(program, checkout, &folder.join("surface")).await;
}

async fn record_directories(program: &Program, setup: &Setup, folder: &Path, name: &str) {
    let (archive, json) = (folder.join(format!("{name}.tar.gz")), folder.join(format!("{name}.json")));
    if json.exists() {
        return;
    }
    let flags: Vec<String> = setup.flags.iter().map(ToString::to_string).collect();
    let mut nodes = Deployment::new(program, setup.nodes, &flags).await;
    nodes.start().await;
    let saved = populate(&mut nodes).await;
    if setup.cuts_catalog_log {
        cut_catalog_log(&nodes).await;
    }
    if program.version >= (0, 2) {
        flush_audit_events(&nodes).await;
    }
    if program.version >= (0, 3) {
        // Otherwise the planner could change the order of replicas between the answers and the kill.
        nodes.command("cluster plan --wait");
    }
    nodes.wait_until_level().await;
    let (audit_events, answers) = (answers::audit_events(&nodes), answers::collect(&nodes).await);
    nodes.kill();
    let recording = Recording {
        answered_by: program.name(),
        killed_ms: nodes.shim.now_ms(),
        nodes: setup.nodes,
        flags,
        key: nodes.key.clone(),
        saved: Some(saved),
        answers,
        audit_events,
    };
    archive::pack(&nodes.cluster.nodes, &archive);
    drop(nodes);
    // An answer that the release itself does not repeat after a restart must not be demanded of later versions.
    recording.start_and_compare(&mut recording.unpack(&archive, program).await).await;
    write_json(&json, &recording);
}

async fn record_failed_upgrade(later: &Program, folder: &Path, name: &str) {
    let archive = folder.join(format!("{name}-after-{}.tar.gz", later.name()));
    if archive.exists() {
        return;
    }
    let recording: Recording = read_json(&folder.join(format!("{name}.json")));
    let mut nodes = recording.unpack(&folder.join(format!("{name}.tar.gz")), later).await;
    nodes.configure();
    for node in &nodes.cluster.nodes {
        let (status, log) = node.run_to_end(&[]);
        assert!(!status.success(), "{log}");
    }
    archive::pack(&nodes.cluster.nodes, &archive);
}

/// Asks a release what is in a directory that an unreleased build has written.
async fn record_answers_of_format(program: &Program, name: &str) {
    let [archive, json] =
        ["tar.gz", "json"].map(|extension| Path::new(GOLDEN).join(format!("{name}.{extension}")));
    if json.exists() {
        return;
    }
    let noted = run(Command::new("tar").arg("-xzOf").arg(&archive).args(["--wildcards", "*/time.json"]), "");
    let flags = if name.ends_with("encrypted") { ENCRYPTION } else { &[] };
    let mut recording = Recording {
        answered_by: program.name(),
        // A node notes its time every ten seconds.
        killed_ms: noted.stdout.parse::<u64>().expect("a time") + 10_000,
        nodes: 1,
        flags: flags.iter().map(ToString::to_string).collect(),
        key: None,
        saved: None,
        answers: Value::Null,
        audit_events: Vec::new(),
    };
    let mut nodes = recording.unpack(&archive, program).await;
    nodes.start().await;
    (recording.audit_events, recording.answers) =
        (answers::audit_events(&nodes), answers::collect(&nodes).await);
    write_json(&json, &recording);
}
