//! `honest`: the cluster's status shows the warning that fits a fault. Any other warning is no answer, and neither is a
//! status call that fails.
//!
//! It is demanded in two cases:
//! - A fault has lasted for [`NOTICED`]. Every running node must then name it, whether or not writes fail.
//! - A partition has taken no write through a node for [`SILENCE_MAX`]. That node must have named one of the faults meanwhile.

use std::{sync::Arc, time::Duration};

use watertable_client::{Client, Options};
use watertable_wire::rpc::wire::v1::{Finding, Severity};

use super::{
    Cast,
    stage::{Shared, Stage},
};
use crate::{
    plan::FaultKind,
    world::{
        machine::{address, elapsed},
        network::Network,
    },
};

/// How long a fault may last before it must be named. A stalled item store takes longest to notice: five seconds.
const NOTICED: Duration = Duration::from_secs(9);
/// How long a node is then asked for it.
const ASKED: Duration = Duration::from_secs(3);
/// How long writes may fail while the status names no fault.
const SILENCE_MAX: Duration = Duration::from_secs(6);
/// The pause between two calls.
const PAUSE: Duration = Duration::from_millis(200);
/// Writes that take less than this are not always reported as slow, ms.
const SLOW_MS: u64 = 1_000;

/// A warning that `docs/guarantees.md` promises for a fault.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Warning {
    /// The nodes that it names.
    nodes: Vec<usize>,
    words: &'static str,
    /// Whether the fault is bad enough to be noticed although writes succeed.
    is_certain: bool,
}

impl Warning {
    fn of(fault: &FaultKind) -> Vec<Self> {
        let certain = |nodes, words| Self { nodes, words, is_certain: true };
        match *fault {
            FaultKind::Kill { node } => vec![certain(vec![node], "does not answer")],
            FaultKind::OneWay { from, to } => vec![certain(vec![from, to], "do not reach each other")],
            FaultKind::ItemsStall { node } => vec![certain(vec![node], "hangs or is slow")],
            FaultKind::ItemsFull { node } | FaultKind::DiskFull { node } => {
                vec![certain(vec![node], "is full")]
            }
            FaultKind::Stalls { ref nodes, stall_ms, .. } => {
                let slow = |node: &usize| Self {
                    is_certain: stall_ms >= SLOW_MS,
                    ..certain(vec![*node], "hangs or is slow")
                };
                nodes.iter().map(slow).collect()
            }
            // They change the cluster, and harm nothing.
            FaultKind::Moves { .. } | FaultKind::Splits { .. } => Vec::new(),
            _ => panic!("`honest` must be told which warning fits {fault:?}"),
        }
    }

    fn is_among(&self, findings: &[Finding]) -> bool {
        findings.iter().any(|finding| {
            finding.severity() != Severity::Note
                && finding.text.contains(self.words)
                && self.nodes.iter().all(|node| finding.text.contains(&format!("({})", address(*node))))
        })
    }
}

/// Asks one node for the cluster's status.
pub struct Inspector {
    shared: Shared,
    node: usize,
    client: Client,
}

impl Inspector {
    pub fn new(shared: &Shared, node: usize, seed: u64) -> Self {
        let options = Options { seed: Some(seed), deadline: ASKED, ..Options::default() };
        let client = Client::connect_over(Arc::new(Network), vec![address(node)], options);
        Self {
            shared: shared.clone(),
            node,
            client: client.expect("the address is good").without_discovery(),
        }
    }

    /// The findings, unless the node says that all is well or does not respond.
    async fn findings(&self) -> Vec<Finding> {
        let health = self.client.cluster_status().await.ok().and_then(|status| status.health);
        let findings =
            health.filter(|health| health.state != "ok").map_or(Vec::new(), |health| health.findings);
        tracing::debug!(node = self.node, ?findings, "the status");
        findings
    }

    fn is_down(&self) -> bool {
        self.shared.faults().iter().any(|(_, fault)| *fault == FaultKind::Kill { node: self.node })
    }

    /// The warnings for the faults that have lasted for some time.
    fn warnings(&self, age: Duration) -> Vec<Warning> {
        let faults = self.shared.faults();
        faults
            .iter()
            .filter(|(since, _)| *since + age <= elapsed())
            .flat_map(|(_, fault)| Warning::of(fault))
            .collect()
    }

    /// Demands a fitting warning while a write fails. The caller drops this once the write is done.
    pub async fn watch_failing_write(&self) {
        let mut silent_since = elapsed();
        loop {
            tokio::time::sleep(PAUSE).await;
            let findings = self.findings().await;
            let warnings = self.warnings(Duration::ZERO);
            // Without a fault, there is nothing to name: `served` judges such a write.
            if warnings.is_empty()
                || self.is_down()
                || warnings.iter().any(|warning| warning.is_among(&findings))
            {
                silent_since = elapsed();
            } else if elapsed() > silent_since + SILENCE_MAX {
                let node = self.node;
                let what = format!(
                    "writes through node {node} (from 0) fail since {silent_since:?}, but it shows none of {warnings:?}"
                );
                return self.shared.note_violation("honest", what);
            }
        }
    }

    /// Demands the warnings for all faults that are old enough.
    async fn inspect(&self) {
        let began = elapsed();
        let mut missing = self.warnings(NOTICED);
        missing.retain(|warning| warning.is_certain);
        if missing.is_empty() || self.is_down() {
            return;
        }
        loop {
            let findings = self.findings().await;
            let lasting = self.warnings(NOTICED);
            missing.retain(|warning| !warning.is_among(&findings) && lasting.contains(warning));
            if missing.is_empty() {
                return self.shared.history(|history| history.inspections += 1);
            }
            if elapsed() > began + ASKED {
                let what = format!("node {} (from 0) shows {findings:?}, but not {missing:?}", self.node);
                return self.shared.note_violation("honest", what);
            }
            tokio::time::sleep(PAUSE).await;
        }
    }
}

/// Asks one random node after another, until the faults are over.
pub async fn inspect_nodes(shared: Shared, seed: u64) {
    let mut cast = Cast::aside(&shared, seed, "inspector");
    while shared.stage() == Stage::Acting {
        let node = cast.random.below(shared.plan().nodes as u64) as usize;
        Inspector::new(&shared, node, cast.random.next()).inspect().await;
        cast.pause(1_000).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn is_named(fault: &FaultKind, severity: Severity, text: &str) -> bool {
        let finding = Finding { severity: severity.into(), text: text.to_owned(), ..Finding::default() };
        Warning::of(fault).iter().all(|warning| warning.is_among(std::slice::from_ref(&finding)))
    }

    #[test]
    fn only_the_warning_for_the_right_fault_of_the_right_node_counts() {
        let stall = FaultKind::ItemsStall { node: 1 };
        let hangs = |node| format!("The disk of node 7 ({}) hangs or is slow.", address(node));
        assert!(is_named(&stall, Severity::Warning, &hangs(1)));
        assert!(!is_named(&stall, Severity::Note, &hangs(1)));
        assert!(!is_named(&stall, Severity::Warning, &hangs(2)));
        assert!(!is_named(&FaultKind::Kill { node: 1 }, Severity::Warning, &hangs(1)));
        let throttled = format!("Requests are throttled on node 7 ({}).", address(1));
        assert!(!is_named(&stall, Severity::Warning, &throttled));
    }
}
