//! Fills new vector indexes and clears deleted ones in the partitions led here, and reports finished backfills to the catalog.

use std::{sync::Arc, time::Duration};

use futures::{StreamExt, stream};
use tokio::time::timeout;
use watertable_core::catalog::{Catalog, VectorCommand};

use crate::node::{Error, Node, Replica};

/// How often the partitions are checked while none has work.
const TICK: Duration = Duration::from_secs(1);
/// How many partitions take a step at once.
const STEPS_AT_ONCE: usize = 4;
/// How long a partition without a quorum can hold up the others.
const STEP_TIMEOUT: Duration = Duration::from_secs(2);
/// After so many rounds in a row in which no step succeeds, the log gets a warning.
const FAILED_ROUNDS_MAX: u32 = 30;

/// Runs until the node stops.
pub(super) async fn run(node: Node) {
    let mut failed_rounds = 0;
    loop {
        let catalog = node.catalog();
        let has_work = |replica: &Replica| needs_step(replica) || due_report(&catalog, replica).is_some();
        let busy = node.replicas_where(|replica| replica.serves_items() && has_work(replica));
        let steps: Vec<_> = busy.into_iter().map(|replica| advance(&node, replica)).collect();
        let outcomes: Vec<Result<(), Error>> =
            stream::iter(steps).buffer_unordered(STEPS_AT_ONCE).collect().await;
        if outcomes.iter().any(Result::is_ok) {
            failed_rounds = 0;
            continue;
        }
        if let Some(Err(error)) = outcomes.first() {
            failed_rounds += 1;
            if failed_rounds % FAILED_ROUNDS_MAX == 0 {
                tracing::warn!(%error, "a vector index is not being filled or cleared; retrying");
            }
        }
        tokio::time::sleep(TICK).await;
    }
}

fn needs_step(replica: &Replica) -> bool {
    !replica.state.borrow().indexing.vector_work.is_empty()
}

/// The report that the catalog lacks, if this partition has finished a backfill.
fn due_report(catalog: &Catalog, replica: &Replica) -> Option<VectorCommand> {
    let state = replica.state.borrow();
    if state.indexing.indexes.vectors.is_empty() {
        return None;
    }
    let partition = replica.group.id();
    let mut indexes = catalog.tables.get(&replica.table)?.vector_indexes.values();
    let filled = indexes
        .find(|known| known.missing.contains(&partition) && state.indexing.has_filled(&known.index))?;
    Some(VectorCommand::Filled { table: replica.table, revision: filled.index.revision, partition })
}

/// Sends a report, or takes a step.
async fn advance(node: &Node, replica: Arc<Replica>) -> Result<(), Error> {
    let work = async {
        match due_report(&node.catalog(), &replica) {
            Some(report) => node.command(report.into()).await.map(drop),
            None => replica.take_vector_step().await,
        }
    };
    let result = timeout(STEP_TIMEOUT, work).await.unwrap_or(Err(Error::Unknown));
    if let Err(error) = &result {
        tracing::debug!(%error, group = replica.group.id().0, "could not go on with a vector index; retrying");
    }
    result
}
