//! Reads all of an archive, and says what can be restored from it.

use std::ops::RangeInclusive;

use watertable_core::{
    archive::{Place, Share, changes_of, items_of},
    catalog::archive::{Archive, ManifestKind, Recipe, RecordId, Span},
    model::{TableName, id::HistoryId},
};
use watertable_objects::{Error, Store};
use watertable_runtime::Environment;

use super::{
    Reading,
    listing::{chunks_of, read_manifest},
};

/// What was checked.
#[derive(Debug)]
pub enum Subject {
    /// The manifests of a cluster.
    Manifest,
    /// A backup: its table, its id and its name.
    Backup(TableName, RecordId, String),
    /// A table with point-in-time recovery, and the times to which it reaches.
    Window(TableName, RangeInclusive<u64>),
}

/// The result of a check.
#[derive(Debug)]
pub struct Finding {
    /// The folder of the cluster.
    pub folder: String,
    /// What was checked.
    pub subject: Subject,
    /// How many items a restore gives, at the latest time; or why it fails.
    pub items: Result<u64, Error>,
}

struct Verifier<'a> {
    store: &'a Store,
    environment: &'a Environment,
    on_object: &'a dyn Fn(),
}

/// Checks all backups and windows; calls `on_object` for each object that is read. Errors: the store cannot be listed.
pub async fn verify(
    store: &Store,
    environment: &Environment,
    on_object: &dyn Fn(),
) -> Result<Vec<Finding>, Error> {
    let (verifier, mut findings) = (Verifier { store, environment, on_object }, Vec::new());
    for folder in store.folders().await? {
        let mut archive = Archive::default();
        let mut note = |subject, items| findings.push(Finding { folder: folder.clone(), subject, items });
        for kind in ManifestKind::ALL {
            match read_manifest(store, &folder, kind).await {
                Ok(manifest) => manifest.records.into_iter().for_each(|record| archive.adopt(record)),
                Err(error) => note(Subject::Manifest, Err(error)),
            }
        }
        for (id, backup) in archive.backups.iter() {
            let Some((recipe, time_ms)) = backup.cut.recipe.as_ref().zip(backup.cut.time_ms) else {
                continue;
            };
            let subject = Subject::Backup(backup.definition.name.clone(), *id, backup.name.clone());
            note(subject, verifier.count(recipe, time_ms).await);
        }
        for (id, history) in archive.histories.iter() {
            let Some(window) = archive.window(*id, 0) else { continue };
            let Some(recipe) = archive.recipe(*id, *window.end(), *window.end()) else { continue };
            let items = async {
                verifier.read_history(&archive, *id, &recipe).await?;
                verifier.count(&recipe, *window.end()).await
            };
            note(Subject::Window(history.definition.name.clone(), window.clone()), items.await);
        }
    }
    Ok(findings)
}

impl Verifier<'_> {
    /// Restores a table into nothing.
    async fn count(&self, recipe: &Recipe, time_ms: u64) -> Result<u64, Error> {
        let (reading, mut count) = (Reading { store: self.store, environment: self.environment, recipe }, 0);
        for piece in &recipe.pieces {
            let mut snapshot =
                reading.snapshot(piece, time_ms, Share::all((self.environment.random)())).await?;
            while let Some(items) = snapshot.next().await? {
                (self.on_object)();
                count += items.len() as u64;
            }
        }
        Ok(count)
    }

    /// Reads every object that some moment of a history needs.
    async fn read_history(&self, archive: &Archive, id: HistoryId, recipe: &Recipe) -> Result<(), Error> {
        let reading = Reading { store: self.store, environment: self.environment, recipe };
        for group in archive.histories[&id].members.keys().copied() {
            let Some(progress) = archive.progress.get(&(id, group)) else { continue };
            let place = Place::new(&recipe.folder, id, group);
            let after = archive.kept_after(id, group).unwrap_or(0).max(progress.log.start);
            let span = Span { group, after, last: progress.log.chunked };
            for (after, chunk) in chunks_of(self.store, &place, span, |_| false).await? {
                let path = place.chunk(chunk);
                let content = self.store.get(&path, None).await?;
                reading.with_object(&path, content, move |it| changes_of(it, after).map(drop)).await?;
                (self.on_object)();
            }
            for path in
                progress.bases.iter().flat_map(|base| (0..base.pages).map(|page| place.page(base, page)))
            {
                let content = self.store.get(&path, None).await?;
                reading.with_object(&path, content, |it| items_of(it).map(drop)).await?;
                (self.on_object)();
            }
        }
        Ok(())
    }
}
