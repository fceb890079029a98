//! The progress of a trigger that starts from a snapshot.

use std::time::Duration;

use watertable_client::{Client, Trigger};

use crate::cli::{
    Error,
    output::{Output, progress},
};

const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// Whether items are still to be copied.
pub(super) fn is_running(trigger: &Trigger) -> bool {
    trigger.shards.iter().any(|shard| shard.copying)
}

/// How many items were copied; `None`: the trigger did not begin with a copy.
pub(super) fn copied_items(trigger: &Trigger) -> Option<u64> {
    trigger.shards.iter().filter_map(|shard| shard.copied_items).reduce(|sum, items| sum + items)
}

pub(super) fn summary(trigger: &Trigger) -> Option<String> {
    let items = copied_items(trigger)?;
    let shards = trigger.shards.iter().filter(|shard| shard.copying).count();
    Some(match shards {
        0 => format!("complete, {items} items copied"),
        1 => format!("{items} items copied so far, 1 partition left"),
        _ => format!("{items} items copied so far, {shards} partitions left"),
    })
}

/// Shows the progress until the copy is complete, and returns the trigger as it is then.
pub(super) async fn wait(output: Output, client: &Client, id: &str) -> Result<Trigger, Error> {
    let bar = progress(output, 0, "{spinner} {msg}");
    let mut shown_result = String::new();
    loop {
        let trigger = client.trigger(id).await?;
        // The shards of a new split may be missing from the description. The lag of their parent is unknown then.
        let is_known = trigger.shards.iter().all(|shard| shard.lag_millis.is_some());
        if is_known && !is_running(&trigger) {
            bar.finish_and_clear();
            let retries = trigger.settings.as_ref().and_then(|settings| settings.maximum_retry_attempts);
            let may_give_up = retries.is_some_and(|retries| retries >= 0);
            if may_give_up && trigger.last_result.starts_with("PROBLEM") {
                let result = trigger.last_result.escape_debug();
                return Err(Error::Negative(format!(
                    "the copy has ended, but the function has not accepted all of it: {result}"
                )));
            }
            if may_give_up && !shown_result.is_empty() {
                eprintln!(
                    "warning: the function has failed during the copy, so some items may have been given up"
                );
            }
            return Ok(trigger);
        }
        if !trigger.enabled {
            return Err(Error::Negative(format!("the trigger {id} was paused before its copy was complete")));
        }
        if trigger.last_result.starts_with("PROBLEM") && trigger.last_result != shown_result {
            bar.suspend(|| eprintln!("warning: {}", trigger.last_result.escape_debug()));
            shown_result.clone_from(&trigger.last_result);
        }
        bar.set_message(summary(&trigger).unwrap_or_default());
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}
