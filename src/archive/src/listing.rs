//! Finds chunks and manifests in a store.

use bytes::Bytes;
use watertable_core::{
    archive::{ChunkName, Place, chain, manifests_path, service_path},
    catalog::archive::{Manifest, ManifestKind, Service, Span, is_folder},
    model::format,
};
use watertable_objects::{Error, Object, PAGE_OBJECTS, Store};

/// The first chunks that end at an index or later, and whether these are all.
pub async fn list_chunks(store: &Store, place: &Place, index: u64) -> Result<(Vec<ChunkName>, bool), Error> {
    let objects = store.list(&place.log(), &place.chunks_from(index)).await?;
    Ok((objects.iter().filter_map(|it| ChunkName::parse(&it.path)).collect(), objects.len() < PAGE_OBJECTS))
}

/// The chunks of a span, each with the index after which it counts; see [`chain`]. Errors: one is missing.
pub async fn chunks_of(
    store: &Store,
    place: &Place,
    span: Span,
    is_enough: impl Fn(&ChunkName) -> bool,
) -> Result<Vec<(u64, ChunkName)>, Error> {
    let (mut listed, mut is_all) = (Vec::<ChunkName>::new(), false);
    loop {
        match chain(&listed, span, &is_enough) {
            Ok(chain) => return Ok(chain),
            Err((_, last)) if is_all => return Err(Error::Missing(place.missing_chunk(last))),
            Err(_) => {}
        }
        let after =
            listed.last().map_or_else(|| place.chunks_from(span.after + 1), |last| place.chunk(*last));
        let (objects, count) = (store.list(&place.log(), &after).await?, listed.len());
        listed.extend(objects.iter().filter_map(|it| ChunkName::parse(&it.path)));
        is_all = objects.len() < PAGE_OBJECTS || listed.len() == count;
    }
}

/// Reads the chunk with a name. If that has been merged since it was listed, reads the one that has replaced it.
pub async fn read_chunk(store: &Store, place: &Place, name: ChunkName) -> Result<Bytes, Error> {
    match store.get(&place.chunk(name), None).await {
        Err(missing @ Error::Missing(_)) => {
            let (later, _) = list_chunks(store, place, name.last).await?;
            store
                .get(&place.chunk(later.into_iter().find(|it| it.replaces(&name)).ok_or(missing)?), None)
                .await
        }
        content => content,
    }
}

/// The versions and paths of the manifests below a path, the oldest first.
pub async fn manifest_versions(store: &Store, path: &str) -> Result<Vec<(u64, String)>, Error> {
    let objects = store.list_all(path).await?.into_iter();
    Ok(objects.filter_map(|it| Some((it.path.rsplit('/').next()?.parse().ok()?, it.path))).collect())
}

/// Whether a cluster has written chunks or pages to a folder. It does so only after its first manifests.
async fn has_histories(store: &Store, folder: &str) -> Result<bool, Error> {
    let is_of_history = |object: &Object| object.path.split('/').count() > 3;
    Ok(is_folder(folder) && store.list(folder, "").await?.iter().any(is_of_history))
}

/// The newest manifest of a folder; an empty one if it has just been begun, or is no cluster's.
pub async fn read_manifest(store: &Store, folder: &str, kind: ManifestKind) -> Result<Manifest, Error> {
    let mut objects = manifest_versions(store, &manifests_path(folder, kind)).await?;
    if objects.is_empty() && has_histories(store, folder).await? {
        objects = manifest_versions(store, &manifests_path(folder, kind)).await?;
        if objects.is_empty() {
            let why = "it has no manifest, though its folder has tables".to_owned();
            return Err(Error::Damaged(manifests_path(folder, kind), why));
        }
    }
    let Some((newest, content)) = read_newest(store, objects).await? else { return Ok(Manifest::default()) };
    format::decode(&content).map_err(|error| Error::Damaged(newest, error.to_string()))
}

/// The triggers, consumers and access keys in a folder; `None`: it was written before format 17.
pub async fn read_service(store: &Store, folder: &str) -> Result<Option<Service>, Error> {
    let objects = manifest_versions(store, &service_path(folder)).await?;
    let Some((newest, content)) = read_newest(store, objects).await? else { return Ok(None) };
    format::decode(&content).map(Some).map_err(|error| Error::Damaged(newest, error.to_string()))
}

/// The path and the content of the last of some manifests.
async fn read_newest(
    store: &Store,
    mut objects: Vec<(u64, String)>,
) -> Result<Option<(String, Bytes)>, Error> {
    let Some((_, newest)) = objects.pop() else { return Ok(None) };
    let content = store.get(&newest, None).await.map_err(|error| match error {
        Error::Damaged(path, why) if !objects.is_empty() => {
            Error::Damaged(path, format!("{why}. If it is deleted, the manifest before it counts"))
        }
        error => error,
    })?;
    Ok(Some((newest, content)))
}
