//! Where a delivery finds its progress, and when and where it stores that progress.

use tokio::time::{Duration, Instant};
use watertable_core::{
    catalog::{Claim, Command, Outcome, ProgressReport, ShardKey, ShardProgress, TriggerCommand},
    model::id::TriggerId,
    partition::Control,
};

use crate::{
    feeds::{
        Error,
        progress::{encode_checkpoint, trigger_reader},
    },
    node::{Node, Replica},
};

/// How soon progress is stored after a call, unless the next batch stores it. If the node dies before, the call is made
/// again. Storing at once would double the entries that a trigger adds to the log.
const CHECKPOINT_DELAY: Duration = Duration::from_secs(1);
/// How soon progress is stored if the function wanted none of the records read.
const FILTERED_CHECKPOINT_DELAY: Duration = Duration::from_secs(5);

/// The trigger's current settings, and its position in a shard by the catalog. First makes sure that this node's catalog
/// is not outdated.
pub(super) async fn claim(node: &Node, id: TriggerId, shard: ShardKey) -> Result<Claim, Error> {
    let known = || node.catalog().triggers.get(&id).and_then(|trigger| trigger.claim(shard));
    node.ensure_catalog_synced().await?;
    if known().is_none() {
        node.catch_up().await?;
    }
    if let Some(known) = known() {
        return Ok(known);
    }
    // The catalog does not list this shard for the trigger yet.
    let command = Command::Trigger(TriggerCommand::Claim { id, shard, node: node.id() });
    match node.command(command).await? {
        Outcome::Claimed(claim) => Ok(*claim),
        _ => Err(Error::internal("could not claim a shard", &"unexpected outcome")),
    }
}

/// The start of the current [`CHECKPOINT_DELAY`] interval, by the clock. All triggers of a partition store their
/// progress in the same rhythm, so that it shares one log entry.
pub(super) fn tick(node: &Node) -> Instant {
    let now = Instant::now();
    let since_tick_ms = node.certain_ms() % CHECKPOINT_DELAY.as_millis() as u64;
    now.checked_sub(Duration::from_millis(since_tick_ms)).unwrap_or(now)
}

/// Stores the progress of a trigger. A finished shard is also reported to the catalog, even if the log rejects the
/// progress, so that the partition's next shard can start.
pub(super) async fn store_checkpoint(
    node: &Node,
    replica: &Replica,
    id: TriggerId,
    shard: ShardKey,
    progress: ShardProgress,
) -> Result<ShardProgress, Error> {
    let checkpoint =
        (trigger_reader(&node.catalog(), id, shard), Some(encode_checkpoint(progress.epoch, &progress)));
    let stored = replica.propose_control(Control::Progress(vec![checkpoint])).await;
    if !progress.is_done {
        stored?;
    } else {
        let report = ProgressReport { id, shard, progress: progress.clone() };
        node.command(Command::Trigger(TriggerCommand::Progress(vec![report]))).await?;
    }
    Ok(progress)
}

/// How soon progress must be stored; `None`: it is not worth a log entry. Passing entries without changes is not:
/// stored progress is such an entry itself, so each would cause the next.
pub(super) fn store_delay(
    stored: &ShardProgress,
    current: &ShardProgress,
    has_read: bool,
) -> Option<Duration> {
    let tries = |progress: &ShardProgress| -> Vec<_> {
        progress.lanes.iter().map(|lane| lane.pending.clone()).collect()
    };
    if stored.trouble != current.trouble {
        return Some(Duration::ZERO); // before the batch is tried again
    }
    let has_called = (stored.delivered_ms, stored.is_done, tries(stored))
        != (current.delivered_ms, current.is_done, tries(current));
    match has_called || stored.copy != current.copy {
        true => Some(CHECKPOINT_DELAY),
        false => (has_read && stored != current).then_some(FILTERED_CHECKPOINT_DELAY),
    }
}

#[cfg(test)]
mod tests {
    use watertable_core::{catalog::Trouble, delivery::LaneProgress, stream::Cursor};

    use super::*;

    #[test]
    fn a_checkpoint_does_not_cause_another_one() {
        let at = |index| LaneProgress::at(Some(Cursor { index, ordinal: 0 }));
        let progress = |index| ShardProgress { lanes: vec![at(index)], ..ShardProgress::default() };
        let stored = progress(7);
        let passed_by = progress(9);
        assert_eq!(store_delay(&stored, &passed_by, false), None);
        assert_eq!(
            store_delay(&stored, &passed_by, true),
            Some(FILTERED_CHECKPOINT_DELAY),
            "the filter dropped all changes"
        );
        let delivered = ShardProgress { delivered_ms: Some(1), ..progress(9) };
        assert_eq!(store_delay(&stored, &delivered, true), Some(CHECKPOINT_DELAY));
        let failed = ShardProgress { trouble: Some(Trouble::new("no".to_owned(), 1)), ..progress(7) };
        assert_eq!(store_delay(&stored, &failed, true), Some(Duration::ZERO), "before it is tried again");
    }
}
