//! Moves an archive from one store to another.
//!
//! Invariant: an object is deleted only after its copy has been read back, and a probe has shown that their folders are not one.
//! Two locations can be the same place: through a link, a second mount, or a bucket that is mounted as a directory.

use std::collections::BTreeMap;

use bytes::Bytes;
use watertable_core::{archive::marker_path, catalog::archive::cluster_of};
use watertable_objects::{Error, Layered, Store};

/// Moves a cluster's objects, and copies those of others. `own`: its folder. `nonce`: a random number.
pub async fn move_all(Layered { old, new }: &Layered, own: &str, nonce: u64) -> Result<(), Error> {
    for folder in old.folders().await? {
        let mut paths: Vec<String> = old.list_all(&folder).await?.into_iter().map(|it| it.path).collect();
        let marker = marker_path(&folder);
        let is_own = cluster_of(&folder) == cluster_of(own);
        if !is_own && !paths.contains(&marker) {
            continue;
        }
        // A directory takes the other objects of a folder only after one at its top.
        paths.sort_by_key(|path| *path != marker);
        let mut shared: BTreeMap<String, bool> = BTreeMap::new();
        for path in paths {
            let parent = path.rsplit_once('/').map_or("", |(parent, _)| parent);
            if path[parent.len()..].starts_with("/probe-") {
                // It is of a move that was interrupted.
                old.delete(is_own.then_some(path).into_iter().collect()).await?;
                continue;
            }
            if !is_own {
                copy_one(old, new, &path).await?;
                continue;
            }
            let is_shared = match shared.get(parent) {
                Some(is_shared) => *is_shared,
                None => are_one(old, new, &format!("{parent}/probe-{nonce:016x}")).await?,
            };
            shared.insert(parent.to_owned(), is_shared);
            move_one(old, new, path, is_shared).await?;
        }
    }
    Ok(())
}

/// Whether a store has an object, be it readable or not.
async fn has(store: &Store, path: &str) -> Result<bool, Error> {
    match store.get(path, None).await {
        Err(Error::Missing(_)) => Ok(false),
        Ok(_) | Err(Error::Key(..) | Error::Damaged(..)) => Ok(true),
        Err(error) => Err(error),
    }
}

/// Whether an object that is put into one store shows in the other.
async fn are_one(old: &Store, new: &Store, probe: &str) -> Result<bool, Error> {
    let mut are_one = false;
    for (direction, (written, read)) in [(new, old), (old, new)].into_iter().enumerate() {
        let path = format!("{probe}-{direction}");
        written.put(&path, Bytes::new()).await?;
        let found = has(read, &path).await;
        written.delete(vec![path]).await?;
        are_one |= found?;
    }
    Ok(are_one)
}

/// Copies an object of another cluster, which may still use it.
async fn copy_one(old: &Store, new: &Store, path: &str) -> Result<(), Error> {
    if has(new, path).await? {
        return Ok(());
    }
    match old.get(path, None).await {
        Ok(content) => new.put(path, content).await,
        Err(Error::Missing(_) | Error::Key(..) | Error::Damaged(..)) => Ok(()),
        Err(error) => Err(error),
    }
}

async fn move_one(old: &Store, new: &Store, path: String, is_shared: bool) -> Result<(), Error> {
    if is_shared && new.get(&path, None).await.is_ok() {
        return Ok(());
    }
    // In a shared folder, this gives the object the new store's key.
    let content = match old.get(&path, None).await {
        Err(Error::Missing(_)) => return Ok(()),
        content => content?,
    };
    new.put(&path, content.clone()).await?;
    if new.get(&path, None).await? != content {
        return Err(Error::Damaged(path, "its copy differs".to_owned()));
    }
    if is_shared { Ok(()) } else { old.delete(vec![path]).await }
}

#[cfg(test)]
mod tests {
    use watertable_encryption::MasterKey;
    use watertable_objects::in_memory;
    use watertable_runtime::Environment;

    use super::*;
    use crate::{Keys, wrapped};

    #[tokio::test]
    async fn objects_are_deleted_only_from_another_store() {
        let paths = ["c-1/1/2/log/3", "c-1/cluster"];
        for (is_one, key) in [(false, None), (true, None), (true, Some(MasterKey([1; 32]).into()))] {
            let raw = in_memory();
            let environment = Environment::in_memory();
            let target = if is_one { raw.clone() } else { in_memory() };
            let new = wrapped(target, Keys { current: key, former: Vec::new() }, &environment);
            let both = Layered { old: wrapped(raw.clone(), Keys::default(), &environment), new };
            for path in paths {
                both.old.put(path, path.into()).await.unwrap();
            }
            move_all(&both, "c-1", 7).await.unwrap();
            for path in paths {
                assert_eq!(both.new.get(path, None).await, Ok(path.into()));
            }
            assert_eq!(raw.list_all("").await.unwrap().len(), if is_one { paths.len() } else { 0 });
        }
    }

    #[tokio::test]
    async fn the_folders_of_others_stay() {
        let both = Layered { old: in_memory(), new: in_memory() };
        for path in ["d-1/1/2/log/3", "d-1/cluster", "photos/cat"] {
            both.old.put(path, path.into()).await.unwrap();
        }
        move_all(&both, "c-1", 7).await.unwrap();
        assert_eq!(both.old.list_all("").await.unwrap().len(), 3);
        assert_eq!(both.new.folders().await.unwrap(), ["d-1"]);
    }
}
