//! This version restores from the archives that earlier ones wrote. To record one, after a change of its format:
//!
//! ```sh
//! WATERTABLE_RECORD=backups-2.tar cargo test --test e2e released::backups
//! ```

use std::{path::Path, process::Command};

use serde_json::{Value, json};

use super::{
    deployment::key_in,
    golden::{GOLDEN, Program, entries, file_name, releases_since},
    recorder::variable,
};
use crate::support::{
    cluster::Cluster,
    program::{command, run},
};

/// Each table is from a cluster of its own; the second one's archive is encrypted.
const TABLES: [&str; 2] = ["plain", "sealed"];
const KEY: &str = "0123456789abcdef0123456789abcdef0123456789abcdef0123456789abcdef";

/// The archive in a release's folder.
const OF_RELEASE: &str = "backups.tar.gz";
/// A second archive in a release's folder, since 0.5.
const SERVICE_OF_RELEASE: &str = "service.tar.gz";
/// The recorder puts this file into that archive. It has the access key that a restore brings back.
const ACCESS_KEY_FILE: &str = "access-key";

struct Archived(Cluster);

impl Archived {
    async fn start(program: &Program, archive: &Path, is_encrypted: bool) -> Self {
        let mut cluster = Cluster::unstarted(1).await;
        cluster.nodes[0].program.clone_from(&program.path);
        let key = cluster.root().join("key");
        std::fs::write(&key, KEY).expect("it is written");
        let (archive, key) = (archive.display().to_string(), format!("file:{}", key.display()));
        let flags = ["--archive", &archive, "--archive-key", &key, "--former-archive-key", "none"];
        cluster.nodes[0].start(&flags[..if is_encrypted { 6 } else { 2 }]);
        cluster.ready().await;
        Self(cluster)
    }

    fn run(&self, line: &str) -> Vec<Value> {
        let line = format!("{line} --output json --timeout 30s --endpoint {}", self.0.nodes[0].address);
        let output = run(command(&self.0.nodes[0].program).args(line.split(' ')), "");
        assert!(output.status.success(), "{line}: {output:?}");
        serde_json::Deserializer::from_str(&output.stdout).into_iter().map_while(Result::ok).collect()
    }

    fn ids(&self, table: &str, index: Option<&str>) -> String {
        let request = json!({ "TableName": table, "IndexName": index }).to_string();
        let (_, page) = self.0.nodes[0].dynamodb("Scan", &request);
        let items = page["Items"].as_array().unwrap_or_else(|| panic!("{page}")).iter();
        let mut ids: Vec<&str> = items.filter_map(|item| item["id"]["S"].as_str()).collect();
        ids.sort_unstable();
        ids.concat()
    }
}

/// A base, chunks before and after a split, a transaction across partitions, and two backups.
async fn record(program: &Program, archive: &Path) {
    for table in TABLES {
        let node = Archived::start(program, archive, table == "sealed").await;
        let put = |id: &str| node.run(&format!(r#"item put {table} {{"id":"{id}","kind":"x"}}"#));
        node.run(&format!("table create {table} --key id:S --index by_kind=kind:S --stream NEW_IMAGE"));
        put("a");
        put("b");
        node.run(&format!("backup enable {table}"));
        put("c");
        node.run(&format!("backup create {table} {table}-early"));
        node.run(&format!("table split {table} --partitions 4"));
        let item = |id| json!({ "id": { "S": id }, "kind": { "S": "x" } });
        let puts = ["d", "e", "f", "g"].map(|id| json!({ "Put": { "TableName": table, "Item": item(id) } }));
        let (status, _) =
            node.0.nodes[0].dynamodb("TransactWriteItems", &json!({ "TransactItems": puts }).to_string());
        assert_eq!(status, 200);
        node.run(&format!(r#"item delete {table} {{"id":"a"}}"#));
        node.run(&format!("backup create {table} {table}-late"));
    }
}

/// What the archive has since 0.5: a vector index, a trigger and a consumer for which a change is due, and an access key.
async fn record_service(program: &Program, archive: &Path) {
    let node = Archived::start(program, archive, true).await;
    node.run("table create served --key id:S --stream NEW_IMAGE --vector-index near=vector:2");
    node.run("backup enable served");
    node.run("trigger create served http://127.0.0.1:8/ --name mailer --paused --from trim-horizon");
    node.run("consumer read served auditor --from trim-horizon --until-idle");
    node.run(r#"item put served {"id":"due","vector":[1,2]}"#);
    let key = key_in(&node.run("key create reports").remove(0));
    node.run(&format!("backup create served served-late --access-key {key}"));
    std::fs::write(archive.join(ACCESS_KEY_FILE), key).expect("it is written");
}

async fn restore_service(archive: &Path) {
    let key = std::fs::read_to_string(archive.join(ACCESS_KEY_FILE)).expect("the key is recorded");
    let node = Archived::start(&Program::present(), archive, true).await;
    node.run("restore --all --with-triggers --with-keys");
    let run = |line: &str| node.run(&format!("{line} --access-key {key}")).remove(0);
    assert_eq!(run("key list")[0]["name"], "reports");
    assert_eq!(run("trigger describe mailer")["tableName"], "served");
    assert_eq!(run("consumer read served auditor --limit 1")["keys"]["id"], "due");
    assert_eq!(run("item search served [1,2] --index near")["item"]["id"], "due");
}

async fn restore(archive: &Path) {
    let node = Archived::start(&Program::present(), archive, true).await;
    for table in TABLES {
        let window = node.run(&format!("backup list {table}")).remove(0)["windows"][0].clone();
        let earliest = window["earliestMs"].as_f64().expect("a time") / 1000.0;
        let request = json!({ "SourceTableName": table, "TargetTableName": format!("{table}0"), "RestoreDateTime": earliest });
        assert_eq!(node.0.nodes[0].dynamodb("RestoreTableToPointInTime", &request.to_string()).0, 200);
        node.run(&format!("restore --backup {table}-early --suffix 1"));
        node.run(&format!("restore --backup {table}-late --suffix 2"));
        node.run(&format!("restore --all --from {}", window["folder"].as_str().expect("a name")));
        let restored = ["0", "1", "2", ""].map(|suffix| node.ids(&format!("{table}{suffix}"), None));
        assert_eq!(restored, ["ab", "abc", "bcdefg", "bcdefg"]);
        assert_eq!(node.ids(table, Some("by_kind")), "bcdefg");
    }
}

fn tar(action: &str, file: &Path, folder: &Path) {
    let mut tar = Command::new("tar");
    let output =
        run(tar.args(["--owner=0", "--group=0", action]).arg(file).arg("-C").arg(folder).arg("."), "");
    assert!(output.status.success(), "{output:?}");
}

pub async fn record_release(program: &Program, release: &Path) {
    let file = release.join(OF_RELEASE);
    if !file.exists() {
        let folder = tempfile::tempdir().expect("a temporary folder");
        record(program, folder.path()).await;
        tar("-czf", &file, folder.path());
    }
    let file = release.join(SERVICE_OF_RELEASE);
    if program.version >= (0, 5) && !file.exists() {
        let folder = tempfile::tempdir().expect("a temporary folder");
        record_service(program, folder.path()).await;
        tar("-czf", &file, folder.path());
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn every_recorded_service_is_restored() {
    for release in releases_since((0, 5)) {
        let folder = tempfile::tempdir().expect("a temporary folder");
        tar("-xf", &release.join(SERVICE_OF_RELEASE), folder.path());
        restore_service(folder.path()).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn an_archive_of_this_version_is_restored() {
    let folder = tempfile::tempdir().expect("a temporary folder");
    record(&Program::present(), folder.path()).await;
    if let Some(file) = variable("WATERTABLE_RECORD").map(|name| Path::new(GOLDEN).join(name)) {
        assert!(!file.exists(), "a golden file is never replaced");
        tar("-cf", &file, folder.path());
    }
    restore(folder.path()).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn every_recorded_archive_is_restored() {
    let mut files = entries(GOLDEN);
    files.retain(|path| file_name(path).starts_with("backups-"));
    assert!(!files.is_empty());
    files.extend(releases_since((0, 3)).iter().map(|release| release.join(OF_RELEASE)));
    for file in files {
        let folder = tempfile::tempdir().expect("a temporary folder");
        tar("-xf", &file, folder.path());
        restore(folder.path()).await;
    }
}
