//! This version opens the data directories of every release: it gives the same answers, continues, and survives a kill.

use std::path::Path;

use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::compare::assert_kept;
use super::deployment::Deployment;
use super::golden::{GOLDEN, Program, read_json, releases, releases_since};
use super::populate::Saved;
use super::{answers, archive, resume};

/// The JSON file beside an archive.
#[derive(Serialize, Deserialize)]
pub struct Recording {
    /// The version that gave the answers.
    pub answered_by: String,
    /// When the nodes were killed, in ms since 1970.
    pub killed_ms: u64,
    pub nodes: usize,
    /// Flags of `serve`.
    pub flags: Vec<String>,
    /// The administrator's access key.
    pub key: Option<String>,
    /// Absent if `populate` has not written the directory.
    pub saved: Option<Saved>,
    pub answers: Value,
    /// Apart from the answers, because every request that changes something adds to them.
    pub audit_events: Vec<Value>,
}

impl Recording {
    /// Nodes that have the archive's directories and its time; not started.
    pub async fn unpack(&self, archive: &Path, program: &Program) -> Deployment {
        println!("{}", archive.display());
        let mut nodes = Deployment::new(program, self.nodes, &self.flags).await;
        archive::unpack(archive, &nodes.cluster.nodes);
        nodes.key.clone_from(&self.key);
        nodes.shim.set_clock(self.killed_ms);
        nodes
    }

    /// Starts the nodes, each of which must give the recorded answers.
    pub async fn start_and_compare(&self, nodes: &mut Deployment) {
        nodes.start().await;
        for entry in (0..self.nodes).rev() {
            nodes.entry = entry;
            assert_kept(&format!("node {}", entry + 1), &self.answers, &answers::collect(nodes).await);
        }
        let mut events = answers::audit_events(nodes);
        events.truncate(self.audit_events.len());
        assert_kept("audit events", &self.audit_events.clone().into(), &events.into());
    }
}

/// After a kill, the nodes read the recorded data together with what this version has added.
pub async fn assert_survives_kill(nodes: &mut Deployment) {
    nodes.wait_until_level().await;
    let before = answers::collect(nodes).await;
    nodes.kill();
    nodes.start().await;
    assert_kept("after a kill", &before, &answers::collect(nodes).await);
}

/// Upgrades the directories in `NAME.tar.gz`, whose contents `RECORDING.json` describes.
pub async fn upgrade(folder: &Path, name: &str, recording: &str) {
    let recording: Recording = read_json(&folder.join(format!("{recording}.json")));
    let saved = recording.saved.as_ref().expect("`populate` wrote the directory");
    let mut nodes = recording.unpack(&folder.join(format!("{name}.tar.gz")), &Program::present()).await;
    recording.start_and_compare(&mut nodes).await;
    resume::resume(&mut nodes, saved).await;
    assert_survives_kill(&mut nodes).await;
    if let Some(expiry_ms) = saved.expiry_ms.filter(|_| recording.nodes == 1) {
        resume::expire(&mut nodes, expiry_ms).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_of_every_release_is_upgraded() {
    for release in releases() {
        upgrade(&release, "node", "node").await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_with_sled_and_a_cut_catalog_log_is_upgraded() {
    for release in releases() {
        upgrade(&release, "sled", "sled").await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn an_encrypted_node_is_upgraded() {
    for release in releases_since((0, 2)) {
        upgrade(&release, "encrypted", "encrypted").await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn three_nodes_of_every_release_are_upgraded() {
    for release in releases() {
        upgrade(&release, "cluster", "cluster").await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_of_0_1_is_upgraded_after_0_2_has_failed_to_start_on_it() {
    upgrade(&Path::new(GOLDEN).join("0.1"), "node-after-0.2", "node").await;
}

/// The failed start has given only the first node a secret.
#[tokio::test(flavor = "multi_thread")]
async fn three_nodes_of_0_1_are_upgraded_after_0_2_has_failed_to_start_on_them() {
    upgrade(&Path::new(GOLDEN).join("0.1"), "cluster-after-0.2", "cluster").await;
}
