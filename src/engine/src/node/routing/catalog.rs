//! Requests to the catalog's leader, and lookups in this node's copy of the catalog.

use std::{sync::Arc, time::Duration};

use futures::future::BoxFuture;
use tokio::time::{Instant, timeout_at};
use watertable_core::{
    catalog::{Catalog, Command, IndexCommand, Outcome, Refusal, VectorCommand, archive::ArchiveCommand},
    model::id::GroupId,
};

use super::{
    attempts::{Attempts, REQUEST_TIMEOUT, RETRY_DELAY, RETRY_WINDOW},
    request::GetCatalogIndex,
    wire::{Request, ResultOf},
};
use crate::node::upgrade;
use crate::node::{CatalogMachine, Error, Node};

/// A request to the catalog's leader.
pub(crate) trait CatalogRequest: Request {
    /// Runs on the node that leads the catalog in `term`.
    fn handle(self, node: &Node, term: u64) -> impl Future<Output = ResultOf<Self>> + Send;
}

/// Executes a request if this node leads the catalog, without retries.
pub(super) async fn execute<R: CatalogRequest>(node: &Node, _: GroupId, request: R) -> ResultOf<R> {
    let term = node.shared.catalog_group.leadership().led_term().ok_or_else(no_catalog_leader)?;
    request.handle(node, term).await
}

pub(super) fn no_catalog_leader() -> Error {
    Error::unavailable("the catalog has no leader at the moment")
}

fn creates_table(command: &Command) -> bool {
    matches!(
        command,
        Command::CreateTable { .. }
            | Command::Index(
                IndexCommand::CreateTable { .. } | IndexCommand::Vector(VectorCommand::CreateTable { .. })
            )
            | Command::Archive {
                command: ArchiveCommand::CreateTable(_) | ArchiveCommand::StartJob { table: Some(_), .. },
                ..
            }
    )
}

/// Responds with the outcome, and the index of the command's entry.
impl CatalogRequest for Command {
    async fn handle(self, node: &Node, _: u64) -> Result<(Outcome, u64), Error> {
        if creates_table(&self) && node.lacks_voters() {
            return Err(Error::unavailable("the new nodes do not vote in the catalog yet"));
        }
        // A node with a slow disk gets no new replicas, but what it has is not lost.
        let absent =
            if matches!(self, Command::Member(_)) { node.dead_nodes() } else { node.nodes_out_of_service() };
        let command = Command::WithLiveness { absent, command: Box::new(self) };
        match CatalogMachine::propose(&node.shared.catalog_group, &command).await? {
            // Nothing was done, and a retry may soon succeed.
            (Outcome::Refused(refusal @ Refusal::NotBootstrapped), _) => Err(refusal.into()),
            applied => Ok(applied),
        }
    }
}

impl CatalogRequest for GetCatalogIndex {
    async fn handle(self, node: &Node, term: u64) -> Result<u64, Error> {
        let applied = node.shared.catalog_group.read_index().await.ok_or_else(no_catalog_leader)?;
        debug_assert!(applied.term >= term, "entries of former leaders may not be applied yet");
        Ok(applied.index)
    }
}

impl Node {
    /// Executes a command on the catalog.
    pub async fn command(&self, command: Command) -> Result<Outcome, Error> {
        if !upgrade::allows(&self.catalog(), &command) {
            return Err(upgrade::unfinished());
        }
        // Retries are safe: a command contains all its inputs, and one that would change something twice is refused.
        match self.send_to_catalog(command, REQUEST_TIMEOUT).await? {
            (Outcome::Refused(refusal), _) => Err(refusal.into()),
            (outcome, index) => {
                // If this times out, other nodes may see the change before this one.
                self.wait_for_catalog_index(index).await;
                Ok(outcome)
            }
        }
    }

    /// Looks something up in the catalog. This node's copy may be stale, so what is missing is looked up again in a
    /// copy as new as the leader's: "not found" is returned only if it is true for the cluster.
    pub(crate) async fn look_up<T>(
        &self,
        find: impl Fn(&Arc<Catalog>) -> Result<T, Error>,
    ) -> Result<T, Error> {
        self.ensure_catalog_synced().await?;
        match find(&self.catalog()) {
            Err(Error::NotFound(_)) => {
                self.catch_up().await?;
                find(&self.catalog())
            }
            result => result,
        }
    }

    /// Returns once this node's copy of the catalog has been as new as the leader's since the node started; from then
    /// on it follows closely. The copy that a node finds on its disk may be long out of date.
    pub async fn ensure_catalog_synced(&self) -> Result<(), Error> {
        if *self.shared.catalog_synced.borrow() {
            return Ok(());
        }
        self.catch_up().await?;
        self.shared.catalog_synced.send_replace(true);
        Ok(())
    }

    /// Returns once this node's copy of the catalog holds everything acknowledged before the call.
    pub(crate) async fn catch_up(&self) -> Result<(), Error> {
        let cause = match self.send_to_catalog(GetCatalogIndex, RETRY_WINDOW).await {
            Ok(index) if self.wait_for_catalog_index(index).await => return self.ensure_served().await,
            Ok(index) => format!("entry {index} is not applied yet"),
            Err(Error::Unavailable(cause)) => cause,
            Err(Error::Unknown) => "its leader did not respond".to_owned(),
            Err(error) => error.to_string(),
        };
        if upgrade::is_under_way(&self.catalog()) {
            return Err(upgrade::unfinished());
        }
        Err(Error::unavailable(format!("this node's copy of the catalog may be out of date: {cause}")))
    }

    /// Waits a moment for a cluster that is being founded or upgraded.
    async fn ensure_served(&self) -> Result<(), Error> {
        self.wait_for_catalog(RETRY_WINDOW, |catalog| upgrade::is_served(catalog)).await;
        upgrade::is_served(&self.catalog()).then_some(()).ok_or_else(upgrade::unfinished)
    }

    /// Sends a request to the catalog's leader; retries while it is certain that nothing was done.
    pub(in crate::node) fn send_to_catalog<R: CatalogRequest>(
        &self,
        request: R,
        timeout: Duration,
    ) -> BoxFuture<'_, ResultOf<R>> {
        let deadline = Instant::now() + timeout;
        Box::pin(async move {
            let mut attempts = Attempts::for_command(Instant::now(), deadline);
            loop {
                let result = match self.catalog_leader() {
                    Some(leader) if leader != self.id() => {
                        self.call(leader, GroupId::CATALOG, request.clone(), deadline).await
                    }
                    // Without a quorum, a logged command would wait forever.
                    _ => timeout_at(deadline, execute(self, GroupId::CATALOG, request.clone()))
                        .await
                        .unwrap_or(Err(Error::Unknown)),
                };
                match result {
                    Ok(response) => return Ok(response),
                    Err(error) => attempts.on_failure(error, Instant::now())?,
                }
                tokio::time::sleep(RETRY_DELAY).await;
            }
        })
    }

    /// Waits for up to a second until this node's copy of the catalog has applied an entry; returns whether it has.
    async fn wait_for_catalog_index(&self, index: u64) -> bool {
        let mut catalog = self.shared.catalog.clone();
        let deadline = Instant::now() + Duration::from_secs(1);
        loop {
            catalog.mark_unchanged();
            let applied = self.shared.catalog_group.status().applied;
            if applied.is_some_and(|applied| applied.index >= index) {
                return true;
            }
            if Instant::now() >= deadline {
                return false;
            }
            if let Ok(Err(_)) =
                timeout_at(deadline.min(Instant::now() + RETRY_DELAY), catalog.changed()).await
            {
                return false; // the catalog has failed here, and the node is about to stop
            }
        }
    }
}
