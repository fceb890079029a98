//! Reads all of an archive, and says what can be restored from it.

use std::ops::RangeInclusive;

use futures::{FutureExt, StreamExt, TryStreamExt, future::LocalBoxFuture, stream};
use watertable_core::{
    archive::{Place, Share, changes_of, items_of},
    catalog::archive::{Archive, Backup, ManifestKind, Recipe, RecordId, Span},
    model::{TableName, id::HistoryId},
};
use watertable_objects::{Error, Store};
use watertable_runtime::Environment;

use super::{
    Reading,
    listing::{chunks_of, read_chunk, read_manifest, read_service},
};

/// How many backups or windows are checked at once, and how many objects of a window are read at once.
const TABLES_MAX: usize = 4;
const READS_MAX: usize = 16;
const INCOMPLETE: &str = "its copy in the archive is not complete";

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
    pub items: Result<u64, String>,
}

struct Verifier<'a> {
    store: &'a Store,
    environment: &'a Environment,
    on_object: &'a dyn Fn(),
}

/// Checks all backups and windows; calls `on_object` for each object that is read. Errors: the store cannot be listed.
///
/// The future is boxed, so that the checks are compiled in this package, and not in the caller's.
pub fn verify<'a>(
    store: &'a Store,
    environment: &'a Environment,
    on_object: &'a dyn Fn(),
) -> LocalBoxFuture<'a, Result<Vec<Finding>, Error>> {
    Box::pin(verify_folders(store, environment, on_object))
}

async fn verify_folders(
    store: &Store,
    environment: &Environment,
    on_object: &dyn Fn(),
) -> Result<Vec<Finding>, Error> {
    let (verifier, mut findings) = (Verifier { store, environment, on_object }, Vec::new());
    for folder in store.folders().await? {
        let mut archive = Archive::default();
        let mut checked = Vec::new();
        for kind in ManifestKind::ALL {
            match read_manifest(store, &folder, kind).await {
                Ok(manifest) => manifest.records.into_iter().for_each(|record| archive.adopt(record)),
                Err(error) => checked.push((Subject::Manifest, Err(error.to_string()))),
            }
        }
        if let Err(error) = read_service(store, &folder).await {
            checked.push((Subject::Manifest, Err(error.to_string())));
        }
        let backups = archive.backups.iter().map(|(id, backup)| verifier.backup(*id, backup).boxed_local());
        let windows = archive.histories.keys().map(|id| verifier.window(&archive, *id).boxed_local());
        checked.extend(stream::iter(backups.chain(windows)).buffered(TABLES_MAX).collect::<Vec<_>>().await);
        findings.extend(checked.into_iter().map(|(subject, items)| Finding {
            folder: folder.clone(),
            subject,
            items,
        }));
    }
    Ok(findings)
}

impl Verifier<'_> {
    async fn backup(&self, id: RecordId, backup: &Backup) -> (Subject, Result<u64, String>) {
        let items = match backup.cut.recipe.as_ref().zip(backup.cut.time_ms) {
            Some((recipe, time_ms)) => self.count(recipe, time_ms).await.map_err(|error| error.to_string()),
            None => Err(INCOMPLETE.to_owned()),
        };
        (Subject::Backup(backup.definition.name.clone(), id, backup.name.clone()), items)
    }

    async fn window(&self, archive: &Archive, id: HistoryId) -> (Subject, Result<u64, String>) {
        let history = &archive.histories[&id];
        let subject = |times| Subject::Window(history.definition.name.clone(), times);
        let window = archive.window(id, 0);
        let latest = window.as_ref().and_then(|it| archive.recipe(id, *it.end(), *it.end()));
        let Some((window, recipe)) = window.zip(latest) else {
            return (subject(history.began_ms..=history.began_ms), Err(INCOMPLETE.to_owned()));
        };
        let items = async {
            self.read_history(archive, id, &recipe).await?;
            self.count(&recipe, *window.end()).await
        };
        (subject(window.clone()), items.await.map_err(|error| error.to_string()))
    }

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
            let chunks =
                chunks_of(self.store, &place, span, |_| false).await?.into_iter().map(async |(_, name)| {
                    let content = read_chunk(self.store, &place, name).await?;
                    reading
                        .with_object(&place.chunk(name), content, |it| changes_of(it, 0..=u64::MAX).map(drop))
                        .await
                });
            self.read_all(chunks).await?;
            let pages =
                progress.bases.iter().flat_map(|base| (0..base.pages).map(|page| place.page(base, page)));
            let pages = pages.map(async |path| {
                let content = self.store.get(&path, None).await?;
                reading.with_object(&path, content, |it| items_of(it).map(drop)).await
            });
            self.read_all(pages).await?;
        }
        Ok(())
    }

    async fn read_all(
        &self,
        reads: impl Iterator<Item: Future<Output = Result<(), Error>>>,
    ) -> Result<(), Error> {
        stream::iter(reads).buffer_unordered(READS_MAX).map_ok(|()| (self.on_object)()).try_collect().await
    }
}
