//! What a scrub has found, and how the digests of a partition's replicas are judged.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::{
    ClusterView, Finding, Severity,
    findings::{finding, listed},
};
use crate::{
    model::id::{GroupId, NodeId},
    stream::label_of,
};

/// What a node reports about its scrubs.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ScrubReport {
    /// The time between two passes, ms; 0: it scrubs only on request.
    pub interval_ms: u64,
    /// When the next pass is due, ms since 1970. This stays in the past until that pass has ended.
    pub due_ms: Option<u64>,
    /// The last pass that has ended.
    pub last: Option<ScrubPass>,
    /// The pass that is under way.
    pub running: Option<ScrubPass>,
}

/// One pass of one node: over its own files, and over the partitions whose preferred leader it is.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ScrubPass {
    /// Counts the node's passes, from 1.
    pub number: u64,
    /// When it began, ms since 1970.
    pub began_ms: u64,
    /// When it ended, ms since 1970; 0 while it is under way.
    pub ended_ms: u64,
    /// How much of the node's files it has read.
    pub read_bytes: u64,
    /// About how large those files are.
    pub total_bytes: u64,
    /// How many partitions it is to compare.
    pub partitions: u64,
    /// How many of them it is done with, whatever the result.
    pub finished_partitions: u64,
    /// How many damaged files it has found.
    pub damaged_files: u64,
    /// The replicas that differed from the majority, or could not read their items.
    pub bad_replicas: BTreeSet<(GroupId, NodeId)>,
    /// The partitions whose replicas differ, while no majority agrees.
    pub undecided: BTreeSet<GroupId>,
    /// The partitions of which some replica gave no digest.
    pub unchecked: BTreeSet<GroupId>,
}

impl ScrubPass {
    /// How many faults it has found.
    pub fn problems(&self) -> u64 {
        self.damaged_files + (self.bad_replicas.len() + self.undecided.len()) as u64
    }
}

/// Returns the replicas whose digests differ from that of a majority of all `replicas`. `None`: the digests differ, and no majority
/// agrees, so nobody knows which is right.
pub fn dissenters(digests: &BTreeMap<NodeId, u128>, replicas: usize) -> Option<BTreeSet<NodeId>> {
    let count = |digest: &u128| digests.values().filter(|other| *other == digest).count();
    if digests.values().all(|digest| count(digest) == digests.len()) {
        return Some(BTreeSet::new());
    }
    let right = digests.values().find(|digest| 2 * count(digest) > replicas)?;
    Some(digests.iter().filter(|(_, digest)| *digest != right).map(|(node, _)| *node).collect())
}

pub(super) fn findings(view: &ClusterView) -> Vec<Finding> {
    let reports: Vec<(NodeId, &ScrubReport)> =
        view.reports.iter().map(|(node, report)| (*node, &report.scrub)).collect();
    let passes: Vec<&ScrubPass> = reports.iter().filter_map(|(_, report)| report.last.as_ref()).collect();
    let mut findings = Vec::new();

    let undecided: Vec<String> =
        passes.iter().flat_map(|pass| &pass.undecided).map(GroupId::to_string).collect();
    if !undecided.is_empty() {
        let text = format!(
            "The replicas of partition {} have different items, and no majority agrees.",
            listed(undecided)
        );
        findings.push(finding(Severity::Critical, text, "See \"Replicas that differ\" in docs/recovery.md."));
    }

    let is_overdue =
        |report: &ScrubReport| report.due_ms.is_some_and(|due_ms| view.now_ms > due_ms + report.interval_ms);
    let overdue = reports.iter().filter(|(_, report)| is_overdue(report));
    let overdue: Vec<String> = overdue.map(|(node, _)| format!("node {node}")).collect();
    if !overdue.is_empty() {
        let text = format!("The scrub of {} is overdue.", listed(overdue));
        let advice = "Run `watertable cluster scrub`. If passes take longer than --scrub-every, raise --scrub-rate-mib.";
        findings.push(finding(Severity::Warning, text, advice));
    }

    findings.extend(summary(&passes, reports.len()));
    findings
}

/// Describes the last passes of some nodes, of so many that have reported.
fn summary(passes: &[&ScrubPass], nodes: usize) -> Option<Finding> {
    let ended_ms = passes.iter().map(|pass| pass.ended_ms).min()?;
    let problems: u64 = passes.iter().map(|pass| pass.problems()).sum();
    let unchecked: usize = passes.iter().map(|pass| pass.unchecked.len()).sum();
    let scope =
        if passes.len() < nodes { format!(" of {} of {nodes} nodes", passes.len()) } else { String::new() };
    let found = match problems {
        0 if unchecked > 0 => "no damage in what it could check".to_owned(),
        0 => "no damage".to_owned(),
        1 => "1 fault".to_owned(),
        count => format!("{count} faults"),
    };
    let mut text = format!("The last scrub{scope} ended at {}Z, and found {found}.", label_of(ended_ms));
    if unchecked > 0 {
        text += &format!(" The scrub was incomplete: it did not compare {unchecked} of the partitions.");
    }
    if problems > 0 {
        text += " Any fault that is not repaired yet is listed as a warning or a problem.";
    }
    let advice = if problems + unchecked as u64 > 0 {
        "`watertable cluster scrub --last` has the details."
    } else {
        ""
    };
    Some(finding(Severity::Note, text, advice))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::health::NodeReport;

    fn judged(digests: &[u128], replicas: usize) -> Option<Vec<u64>> {
        let digests = (1..).map(NodeId).zip(digests.iter().copied()).collect();
        dissenters(&digests, replicas).map(|nodes| nodes.iter().map(|node| node.0).collect())
    }

    #[test]
    fn only_a_majority_of_all_replicas_overrules_one() {
        assert_eq!(judged(&[7, 7, 7], 3), Some(vec![]));
        assert_eq!(judged(&[7, 8, 7], 3), Some(vec![2]));
        assert_eq!(judged(&[7], 3), Some(vec![]));
        assert_eq!(judged(&[7, 8], 3), None);
        assert_eq!(judged(&[7, 8, 9], 3), None);
    }

    #[test]
    fn an_undecided_partition_is_a_problem_and_a_late_pass_a_warning() {
        let severities = |now_ms, last| {
            let scrub = ScrubReport { interval_ms: 100, due_ms: Some(1000), last, running: None };
            let reports = [(NodeId(1), NodeReport { scrub, ..NodeReport::default() })].into();
            let view = ClusterView { now_ms, reports, ..ClusterView::default() };
            Vec::from_iter(findings(&view).iter().map(|finding| finding.severity))
        };
        assert_eq!(severities(1100, None), []);
        assert_eq!(severities(1101, Some(ScrubPass::default())), [Severity::Warning, Severity::Note]);
        let undecided = ScrubPass { undecided: [GroupId(7)].into(), ..ScrubPass::default() };
        assert_eq!(severities(0, Some(undecided)), [Severity::Critical, Severity::Note]);
    }
}
