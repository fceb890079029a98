//! Triggers as AWS Lambda's event source mappings.

use std::collections::BTreeMap;

use futures::future::join_all;
use watertable_core::{
    catalog::{StartingPosition, Trigger},
    stream::StreamArn,
};

use super::triggers;
use crate::{guard::Guarded, node::Error};

pub struct Mapping {
    pub trigger: Trigger,
    /// The ARN of the stream that feeds it.
    pub source: Option<String>,
    pub last_result: String,
    pub is_table_deleted: bool,
}

/// Describes a trigger that an operation has returned.
pub fn describe(caller: &Guarded, trigger: Trigger) -> Mapping {
    let catalog = caller.node().catalog();
    let source = triggers::source(&catalog, &trigger).map(|arn| arn.to_string());
    let is_table_deleted = catalog.has_lost_table(&trigger);
    Mapping { source, is_table_deleted, last_result: triggers::last_result(&catalog, &trigger), trigger }
}

/// The address below which functions are found by name: `--function-endpoint`.
pub fn function_endpoint(caller: &Guarded) -> Option<&str> {
    caller.node().function_endpoint()
}

pub async fn get(caller: &Guarded, id: &str) -> Result<Mapping, Error> {
    let trigger = triggers::find(caller, id).await?;
    Ok(describe(caller, caller.feeds().with_progress(trigger).await))
}

/// Deletes a mapping. Returns it as it was before.
pub async fn delete(caller: &Guarded, id: &str) -> Result<Mapping, Error> {
    let mapping = describe(caller, triggers::find(caller, id).await?);
    caller.feeds().delete_trigger(mapping.trigger.id).await.map(|()| mapping)
}

/// Has a mapping that was [found](triggers::find) go on with a later stream of its table, after the rest of its present one.
pub async fn continue_with(caller: &Guarded, trigger: &Trigger, stream: &StreamArn) -> Result<(), Error> {
    caller.feeds().continue_mapping(trigger.id, stream.stream_ms).await
}

/// Moves a mapping that was [found](triggers::find) back to the oldest record.
pub async fn rewind(caller: &Guarded, trigger: &Trigger) -> Result<(), Error> {
    triggers::rewind(caller, &trigger.id.to_string(), StartingPosition::TrimHorizon).await.map(drop)
}

/// Sets or, with `None`, removes tags of a trigger that was [found](triggers::find).
pub async fn tag(
    caller: &Guarded,
    trigger: &Trigger,
    tags: BTreeMap<String, Option<String>>,
) -> Result<(), Error> {
    caller.feeds().tag_trigger(trigger.id, tags).await.map(drop)
}

/// The first `limit` mappings that the caller may see and that pass the filters, and whether there are more.
pub async fn list(
    caller: &Guarded,
    source: Option<&str>,
    filter: impl Fn(&Trigger) -> bool,
    limit: usize,
) -> Result<(Vec<Mapping>, bool), Error> {
    caller.node().ensure_catalog_synced().await?;
    let catalog = caller.node().catalog();
    let mut matching = catalog.triggers.values().filter(|trigger| {
        let arn = triggers::source(&catalog, trigger).map(|arn| arn.to_string());
        (source.is_none() || arn.as_deref() == source)
            && triggers::authorize_source(caller, trigger).is_ok()
            && filter(trigger)
    });
    let page: Vec<Trigger> = matching.by_ref().take(limit).cloned().collect();
    let has_more = matching.next().is_some();
    let page = join_all(page.into_iter().map(|trigger| caller.feeds().with_progress(trigger))).await;
    Ok((page.into_iter().map(|trigger| describe(caller, trigger)).collect(), has_more))
}
