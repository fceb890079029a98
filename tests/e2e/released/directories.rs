//! This version opens the data directories of every release: it gives the same answers, continues, and survives a kill.
//!
//! `cargo test` opens the directories of the newest release. The tests of older releases are marked as slow.

use std::path::Path;

use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::compare::assert_kept;
use super::deployment::{Deployment, list};
use super::golden::{GOLDEN, Program, newest_release, older_releases_since, read_json};
use super::populate::Saved;
use super::{answers, archive, resume};
use crate::support::cluster::{Node, until};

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
            assert_answers(&format!("node {}", entry + 1), &self.answers, nodes).await;
        }
        let mut events = answers::audit_events(nodes);
        events.truncate(self.audit_events.len());
        assert_kept("audit events", &self.audit_events.clone().into(), &events.into());
    }
}

/// Asserts that the entry node gives the `earlier` answers.
///
/// A partition's first replica is its preferred leader, which the planner may change from the moment that the nodes run.
/// So the replicas may have another order, but only if the planner has logged that it replaced the earlier one.
async fn assert_answers(what: &str, earlier: &Value, nodes: &Deployment) {
    let mut present = answers::collect(nodes).await;
    let log: String = nodes.cluster.nodes.iter().map(Node::log).collect();
    let sorted = |replicas: &Value| {
        let mut ids: Vec<_> = list(replicas).iter().filter_map(Value::as_u64).collect();
        ids.sort_unstable();
        ids
    };
    for (request, answer) in present.as_object_mut().expect("an object") {
        let partitions = answer.get_mut("partitions").and_then(Value::as_array_mut);
        for (at, partition) in partitions.into_iter().flatten().enumerate() {
            let replicas = &earlier[request]["partitions"][at]["replicas"];
            let from = replicas.to_string().replace(',', ", ");
            let step = format!("assigning a partition group={} from={from}", partition["group"]);
            if log.contains(&step) && sorted(replicas) == sorted(&partition["replicas"]) {
                partition["replicas"] = replicas.clone();
            }
        }
    }
    assert_kept(what, earlier, &present);
}

/// After a kill, the nodes read the recorded data together with what this version has added.
pub async fn assert_survives_kill(nodes: &mut Deployment) {
    nodes.wait_until_level().await;
    let before = answers::collect(nodes).await;
    nodes.kill();
    nodes.start().await;
    assert_answers("after a kill", &before, nodes).await;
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
async fn a_node_of_the_newest_release_is_upgraded() {
    upgrade(&newest_release(), "node", "node").await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn a_node_with_sled_and_a_cut_catalog_log_is_upgraded() {
    upgrade(&newest_release(), "sled", "sled").await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn an_encrypted_node_is_upgraded() {
    upgrade(&newest_release(), "encrypted", "encrypted").await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn three_nodes_of_the_newest_release_are_upgraded() {
    upgrade(&newest_release(), "cluster", "cluster").await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn a_node_of_every_older_release_is_upgraded() {
    for release in older_releases_since((0, 1)) {
        upgrade(&release, "node", "node").await;
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn an_older_node_with_sled_and_a_cut_catalog_log_is_upgraded() {
    for release in older_releases_since((0, 1)) {
        upgrade(&release, "sled", "sled").await;
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn an_older_encrypted_node_is_upgraded() {
    for release in older_releases_since((0, 2)) {
        upgrade(&release, "encrypted", "encrypted").await;
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn three_nodes_of_every_older_release_are_upgraded() {
    for release in older_releases_since((0, 1)) {
        upgrade(&release, "cluster", "cluster").await;
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn a_member_that_stays_down_does_not_hold_up_the_upgrade_of_any_older_release() {
    for release in older_releases_since((0, 1)) {
        let recording: Recording = read_json(&release.join("cluster.json"));
        let mut nodes = recording.unpack(&release.join("cluster.tar.gz"), &Program::present()).await;
        nodes.configure();
        nodes.cluster.nodes[..2].iter_mut().for_each(|node| node.start(&[]));
        let command = "cluster splits on";
        until("the cluster serving", async || nodes.run(command).status.success().then_some(())).await;
        nodes.cluster.nodes[2].start(&[]);
        nodes.wait_until_level().await;
    }
}

/// In 0.2's cluster, the first node is the preferred leader of too many partitions.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn three_nodes_of_0_2_give_the_same_answers_after_the_planner_has_balanced_them() {
    let release = Path::new(GOLDEN).join("0.2");
    let recording: Recording = read_json(&release.join("cluster.json"));
    let mut nodes = recording.unpack(&release.join("cluster.tar.gz"), &Program::present()).await;
    nodes.start().await;
    let has_planned = |node: &Node| node.log().contains("assigning a partition");
    until("a step of the planner", async || nodes.cluster.nodes.iter().any(has_planned).then_some(())).await;
    nodes.command("cluster plan --wait");
    nodes.wait_until_level().await;
    assert_answers("after the plan", &recording.answers, &nodes).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn a_node_of_0_1_is_upgraded_after_0_2_has_failed_to_start_on_it() {
    upgrade(&Path::new(GOLDEN).join("0.1"), "node-after-0.2", "node").await;
}

/// The failed start has given only the first node a secret.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn three_nodes_of_0_1_are_upgraded_after_0_2_has_failed_to_start_on_them() {
    upgrade(&Path::new(GOLDEN).join("0.1"), "cluster-after-0.2", "cluster").await;
}
