//! Records which entries a leader has logged, but could not commit.
//!
//! A leader that is cut off keeps such entries at the end of its log. The other replicas elect a new leader, and commit other
//! changes at the same indexes. If the cut-off replica is later the survivor of a recovery, its entries take effect. A reader whose
//! position is among these indexes has then seen another history, and would skip records.
//!
//! So the log must be [forked](watertable_core::catalog::Fork) before these entries, and not at its end. Raft does not store the
//! commit index. The node therefore writes that index to a file whenever a commit stalls, which is well before the others can elect
//! a leader.

use std::{collections::BTreeMap, io, path::Path, time::Duration};

use parking_lot::{Mutex, MutexGuard};
use watertable_core::model::id::GroupId;
use watertable_runtime::{Environment, is_damaged_file, read_json, write_json};

use super::Node;

const FILE: &str = "unconfirmed.json";

/// For each group whose log ends with unconfirmed entries: the index of the last committed entry.
type CommitIndexes = BTreeMap<GroupId, u64>;

/// The unconfirmed entries of a node's logs.
pub(crate) struct Unconfirmed(Mutex<CommitIndexes>);

impl Unconfirmed {
    pub(crate) fn load(environment: &Environment, data: &Path) -> io::Result<Self> {
        let stored = read_json(&*environment.files, &data.join(FILE))?;
        Ok(Self(Mutex::new(stored.unwrap_or_default())))
    }

    /// The same for a start. Only a recovery needs the content, so a damaged file is emptied.
    pub(crate) fn load_or_reset(environment: &Environment, data: &Path) -> io::Result<Self> {
        match Self::load(environment, data) {
            Err(error) if is_damaged_file(&error) => {
                tracing::warn!(%error, "unconfirmed.json is damaged, and is written again; check the disk");
                write_json(&*environment.files, data, FILE, &CommitIndexes::new())?;
                Ok(Self(Mutex::default()))
            }
            loaded => loaded,
        }
    }

    /// The index after which a recovery forks a log, given the last entry that the replica has applied and the last that it has.
    pub(crate) fn fork_index(&self, group: GroupId, applied: u64, last_index: u64) -> u64 {
        match self.indexes().get(&group) {
            Some(committed) if *committed >= applied => last_index.min(*committed),
            // The commit has gone on since the file was written.
            Some(_) | None => last_index,
        }
    }

    fn indexes(&self) -> MutexGuard<'_, CommitIndexes> {
        self.0.lock()
    }
}

/// What one check sees of a replica.
#[derive(Clone, Copy)]
struct Progress {
    /// The term in which the replica serves as the leader.
    served_term: Option<u64>,
    committed: u64,
    last_index: u64,
    last_term: u64,
}

/// What the previous check saw of a replica that leads, or has led until recently.
#[derive(Clone, Copy)]
struct Watched {
    term: u64,
    /// The commit index, if the log had later entries of `term`.
    waiting_at: Option<u64>,
}

/// Finds the leaders whose commit index stands still behind the end of their log.
#[derive(Default)]
struct StallWatch(BTreeMap<GroupId, Watched>);

impl StallWatch {
    /// Returns the groups that have waited for the same commit at this check and at the previous one.
    fn check(&mut self, replicas: impl Iterator<Item = (GroupId, Progress)>) -> CommitIndexes {
        let before = std::mem::take(&mut self.0);
        let mut stalled = CommitIndexes::new();
        for (group, progress) in replicas {
            let earlier = before.get(&group);
            // A leader may notice that it is cut off, and stop serving, between two checks.
            let Some(term) = progress.served_term.or(earlier.map(|earlier| earlier.term)) else { continue };
            let is_waiting = progress.last_term == term && progress.last_index > progress.committed;
            let waiting_at = is_waiting.then_some(progress.committed);
            if is_waiting && earlier.is_some_and(|earlier| earlier.waiting_at == waiting_at) {
                stalled.insert(group, progress.committed);
            }
            if is_waiting || progress.served_term.is_some() {
                self.0.insert(group, Watched { term, waiting_at });
            }
        }
        stalled
    }
}

/// Keeps the file up to date until the node stops.
pub(super) async fn run(node: Node, interval: Duration) {
    let mut ticks = tokio::time::interval(interval);
    ticks.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    let mut watch = StallWatch::default();
    let mut stored = node.shared.unconfirmed.indexes().clone();
    loop {
        ticks.tick().await;
        let mut indexes = still_unconfirmed(&node);
        indexes.extend(watch.check(progress_of_awake(&node)));
        node.shared.unconfirmed.indexes().clone_from(&indexes);
        if indexes == stored {
            continue;
        }
        match store(&node, indexes.clone()).await {
            Ok(()) => stored = indexes,
            Err(error) => tracing::debug!(%error, "could not record the unconfirmed entries"),
        }
    }
}

/// The recorded groups that have committed nothing since.
fn still_unconfirmed(node: &Node) -> CommitIndexes {
    let recorded = node.shared.unconfirmed.indexes().clone();
    let is_unconfirmed = |(group, index): &(GroupId, u64)| {
        let committed = node.replica(*group).and_then(|replica| replica.group.committed_index());
        node.log().state(*group).is_some() && committed <= Some(*index)
    };
    recorded.into_iter().filter(is_unconfirmed).collect()
}

fn progress_of_awake(node: &Node) -> impl Iterator<Item = (GroupId, Progress)> {
    let awake = node.replicas_where(|replica| !replica.group.is_asleep());
    awake.into_iter().filter_map(|replica| {
        let group = replica.group.id();
        let last = node.log().state(group)?.last?;
        let progress = Progress {
            served_term: replica.served_term(),
            committed: replica.group.committed_index()?,
            last_index: last.index,
            last_term: last.term,
        };
        Some((group, progress))
    })
}

async fn store(node: &Node, indexes: CommitIndexes) -> io::Result<()> {
    let files = node.environment().files.clone();
    let data = node.shared.data.clone();
    node.environment().blocking(move || write_json(&*files, &data, FILE, &indexes)).await.flatten()
}

#[cfg(test)]
mod tests {
    use super::*;

    const GROUP: GroupId = GroupId(7);

    /// The results of consecutive checks, each of which sees a served term, a commit index, and the term of entry 9.
    fn results<const N: usize>(checks: [(Option<u64>, u64, u64); N]) -> [Option<u64>; N] {
        let mut watch = StallWatch::default();
        checks.map(|(served_term, committed, last_term)| {
            let progress = Progress { served_term, committed, last_index: 9, last_term };
            watch.check([(GROUP, progress)].into_iter()).get(&GROUP).copied()
        })
    }

    #[test]
    fn a_leader_is_stalled_only_if_its_commit_index_stands_still_behind_its_log() {
        let commits = [5, 6, 6, 9, 9].map(|committed| (Some(2), committed, 2));
        assert_eq!(results(commits), [None, None, Some(6), None, None]);
    }

    #[test]
    fn a_leader_that_has_stopped_serving_is_still_watched() {
        assert_eq!(results([(Some(2), 9, 2), (None, 8, 2), (None, 8, 2)]), [None, None, Some(8)]);
    }

    #[test]
    fn the_entries_of_another_leader_are_not_unconfirmed() {
        assert_eq!(results([(None, 8, 2), (None, 8, 2)]), [None, None]);
        assert_eq!(results([(Some(2), 8, 2), (None, 8, 3)]), [None, None]);
    }

    #[test]
    fn a_log_is_forked_before_its_unconfirmed_entries() {
        let unconfirmed = Unconfirmed(Mutex::new([(GROUP, 6)].into()));
        assert_eq!(unconfirmed.fork_index(GROUP, 6, 9), 6);
        assert_eq!(unconfirmed.fork_index(GROUP, 7, 9), 9, "the record is outdated");
        assert_eq!(unconfirmed.fork_index(GROUP, 2, 5), 5, "the log has lost its end");
        assert_eq!(unconfirmed.fork_index(GroupId(8), 6, 9), 9);
    }
}
