//! Merges the small chunks of this cluster's histories, once they are old enough.

use std::collections::BTreeMap;

use tokio::time::sleep;
use watertable_archive::merge;
use watertable_core::{
    archive::{ChunkName, Place, runs},
    catalog::Catalog,
    model::id::{GroupId, HistoryId},
};
use watertable_objects::{Error, PAGE_OBJECTS, Store};

use super::{OBJECT_BYTES, RETRY_DELAY};
use crate::node::Node;

type Key = (HistoryId, GroupId);

pub(super) async fn run(node: &Node) {
    // The last chunk of each log in which nothing is left to merge.
    let mut done: BTreeMap<Key, u64> = BTreeMap::new();
    loop {
        let Some(store) = node.marked_store() else {
            sleep(node.archive().settings.interval.max(RETRY_DELAY)).await;
            continue;
        };
        let catalog = node.catalog();
        done.retain(|key, _| catalog.archive.progress.contains_key(key));
        for (key, progress) in catalog.archive.progress.iter().filter(|((id, _), _)| is_own(&catalog, *id)) {
            let chunked = progress.log.chunked;
            if chunked > progress.log.start && done.get(key) != Some(&chunked) {
                match merge_log(node, &store, &catalog, *key).await {
                    Ok(is_done) => done.extend(is_done.then_some((*key, chunked))),
                    // It was deleted meanwhile, or an audit says more.
                    Err(Error::Missing(_) | Error::Damaged(..) | Error::Key(..)) => {}
                    Err(error) => node.archive().note_failure(&error),
                }
            }
        }
        sleep(node.archive().settings.merge_after).await;
    }
}

fn is_own(catalog: &Catalog, id: HistoryId) -> bool {
    catalog.archive.histories.get(&id).is_some_and(|history| history.folder == catalog.archive.folder)
}

/// Returns whether all chunks were old enough.
async fn merge_log(node: &Node, store: &Store, catalog: &Catalog, (id, group): Key) -> Result<bool, Error> {
    let archive = &catalog.archive;
    let place = Place::new(&archive.folder, id, group);
    let from = place.chunks_from(archive.kept_after(id, group).unwrap_or(0) + 1);
    let objects = store.list_after(&place.log(), &from).await?;
    let mut listed: Vec<(ChunkName, u64)> =
        objects.iter().filter_map(|it| Some((ChunkName::parse(&it.path)?, it.bytes))).collect();
    let count = listed.len();
    let before_ms = node.now_ms().saturating_sub(node.archive().settings.merge_after.as_millis() as u64);
    listed.retain(|(name, _)| {
        name.stamp_ms < before_ms && name.last <= archive.progress[&(id, group)].log.chunked
    });
    for run in runs(&listed) {
        let mut rest = &run[..];
        while rest.len() > 1 && has_current_key(node, &place, rest).await? {
            let Some((merged, count)) = merge(store, &place, rest, OBJECT_BYTES).await? else {
                rest = &rest[1..];
                continue;
            };
            if !is_own(&node.catalog(), id) {
                return Ok(false);
            }
            let replaced = listed.iter().filter(|(name, _)| merged.replaces(name));
            let paths: Vec<String> = replaced.map(|(name, _)| place.chunk(*name)).collect();
            for page in paths.chunks(PAGE_OBJECTS) {
                store.delete(page.to_vec()).await?;
            }
            tracing::debug!(group = group.0, count, "merged chunks");
            rest = &rest[count..];
        }
    }
    Ok(listed.len() == count)
}

/// Audits rely on keys that change seldom along a log, so the chunks of a former key stay as they are.
async fn has_current_key(node: &Node, place: &Place, run: &[ChunkName]) -> Result<bool, Error> {
    let keys = node.archive().keys.as_ref().filter(|keys| !keys.former.is_empty());
    let Some(keys) = keys.filter(|_| node.catalog().archive.home.is_none()) else { return Ok(true) };
    for name in [run[0], run[run.len() - 1]] {
        if keys.flaw_of(&place.chunk(name)).await?.is_some() {
            return Ok(false);
        }
    }
    Ok(true)
}
