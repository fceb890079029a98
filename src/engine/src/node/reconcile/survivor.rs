//! Brings back one partition that has lost its majority, while the cluster runs.
//!
//! The catalog names one surviving replica and makes all others obsolete. The survivor logs that it is the only voter, as
//! `recovery` does for a whole node, and the planner then gives the partition new replicas. The lost replicas are a majority
//! of the old members, and could elect a leader if they came back. So no node listens to an obsolete replica.

mod plan;

use std::io;

use watertable_core::{
    catalog::{Command, MoveCommand, Partition},
    model::id::{GroupId, NodeId},
};
use watertable_raft::{LogStore, PartitionMachine, StateMachine};

pub use self::plan::PartitionRecovery;
use crate::node::{Error, Node};

/// Makes this node's replica the only voter, and leaves it stopped. Returns `false` if that must be tried again.
pub(super) async fn continue_alone(node: &Node, partition: &Partition) -> io::Result<bool> {
    let group = partition.group;
    if node.running_replica(group).is_none() {
        return Ok(false); // it may have to rebuild its items first
    }
    // After a crash, too, this node must know whom not to listen to.
    if !node.catalog_group().flush().await {
        return Ok(false);
    }
    let running = node.shared.replicas.write().remove(&group);
    if let Some(replica) = running {
        replica.shutdown().await;
    }
    let log_store = LogStore::new(node.log().clone(), group);
    let mut machine = PartitionMachine::open(
        group,
        partition.table,
        partition.range,
        node.items().clone(),
        node.log().clone(),
    )?;
    let applied = machine.applied().at.map_or(0, |at| at.index);
    if let Some(at) = machine.skip_to_items()? {
        log_store.restart_at(at).await?;
    }
    let fork_index = node.shared.unconfirmed.fork_index(group, applied, log_store.last_index());
    if !note_fork(node, group, fork_index).await {
        return Ok(false);
    }
    log_store.force_single_voter(node.id(), |_| Vec::new()).await?;
    tracing::warn!(group = group.0, "the partition continues with this replica alone");
    Ok(true)
}

/// Has the catalog note where the log forks, before any reader can see an entry after that. Returns whether it has.
async fn note_fork(node: &Node, group: GroupId, last_index: u64) -> bool {
    let fork = MoveCommand::Fork { last_indexes: [(group, last_index)].into(), now_ms: node.now_ms() };
    if let Err(error) = node.command(Command::Moves(fork)).await {
        tracing::debug!(%error, group = group.0, "could not note where a recovered log forks; retrying");
        return false;
    }
    node.catch_up().await.is_ok() && node.catalog_group().flush().await
}

impl Node {
    /// Whether a node is to delete its replica of a group.
    pub(in crate::node) fn is_obsolete(&self, group: GroupId, node: NodeId) -> bool {
        self.shared
            .catalog
            .borrow()
            .partitions
            .get(&group)
            .is_some_and(|it| it.placement.obsolete.contains_key(&node))
    }

    /// Finds the replica with which a partition could continue. Errors: most of its nodes are alive.
    pub(crate) async fn survey_partition(&self, group: GroupId) -> Result<PartitionRecovery, Error> {
        self.catch_up().await?;
        let missing = || Error::NotFound(format!("there is no partition {group}"));
        let partition = self.catalog().partitions.get(&group).cloned().ok_or_else(missing)?;
        let inventories = self.inventories(true).await;
        if let Some(silent) =
            self.catalog().nodes.keys().find(|it| self.is_alive(**it) && !inventories.contains_key(it))
        {
            return Err(Error::unavailable(format!("node {silent} is alive, but did not say what it has")));
        }
        let has_majority =
            |nodes: &[NodeId]| 2 * nodes.iter().filter(|it| self.is_alive(**it)).count() > nodes.len();
        if has_majority(partition.holders()) && has_majority(&partition.replicas) {
            return Err(self.refuse_recovery(group).await);
        }
        PartitionRecovery::plan(&self.catalog(), &inventories, partition)
    }

    /// Why a partition is not recovered while most of its nodes are alive.
    async fn refuse_recovery(&self, group: GroupId) -> Error {
        let groups = self.health(true).await.groups;
        let waits = groups.iter().any(|it| it.group == group && !it.is_writable() && !it.lost.is_empty());
        Error::Invalid(if waits {
            format!(
                "replicas of partition {group} wait for their items, and a recovery would discard their logs: see \
                 `watertable cluster status`, and \"Corruption\" in docs/recovery.md"
            )
        } else {
            format!("most replicas of partition {group} are alive: it needs no recovery")
        })
    }

    /// Begins the recovery.
    pub(crate) async fn recover_partition(&self, recovery: &PartitionRecovery) -> Result<(), Error> {
        let survivor = recovery.survivor.map(|(node, _)| node);
        let partitions = recovery.unborn.iter().chain([&recovery.partition]);
        if let Some(survivor) = survivor
            && !recovery.unborn.is_empty()
        {
            // If only the children were given up, a lost node that returns would take the items from the parent, too.
            let groups = partitions.map(|partition| (partition.group, partition.placement.epoch)).collect();
            let recover = MoveCommand::RecoverLineage { groups, survivor, now_ms: self.now_ms() };
            return self.command(Command::Moves(recover)).await.map(drop);
        }
        for partition in partitions {
            let recover = MoveCommand::Recover {
                group: partition.group,
                epoch: partition.placement.epoch,
                survivor,
                now_ms: self.now_ms(),
            };
            self.command(Command::Moves(recover)).await?;
        }
        Ok(())
    }
}
