//! Makes one chunk of many small ones. `watertable_core::archive::runs` chooses them.

use bytes::Bytes;
use futures::{StreamExt, stream};
use watertable_core::archive::{ChunkName, Place, entries_of, push_entry};
use watertable_objects::{Error, Store};

/// How many chunks are read at once.
const READS_MAX: usize = 8;

/// Writes a chunk with the entries of the first chunks of a run, up to about `bytes_max`, and reads it back. Returns its name
/// and their number, if that is more than one. Deletes nothing.
pub async fn merge(
    store: &Store,
    place: &Place,
    run: &[ChunkName],
    bytes_max: usize,
) -> Result<Option<(ChunkName, usize)>, Error> {
    let paths: Vec<String> = run.iter().map(|name| place.chunk(*name)).collect();
    let reads: Vec<_> = paths.iter().map(|path| store.get(path, None)).collect();
    let mut contents = stream::iter(reads).buffered(READS_MAX);
    let mut merged = Vec::new();
    let mut count = 0_usize;
    while let Some(content) = contents.next().await.transpose()? {
        if merged.len() + content.len() > bytes_max {
            break;
        }
        let after = count.checked_sub(1).map_or(0, |before| run[before].last);
        let entries =
            entries_of(content).map_err(|it| Error::Damaged(paths[count].clone(), it.to_string()))?;
        for (index, entry) in entries.into_iter().filter(|(index, _)| *index > after) {
            push_entry(&mut merged, index, &entry);
        }
        count += 1;
    }
    if count < 2 {
        return Ok(None);
    }
    let name = ChunkName { first: run[0].first, ..run[count - 1] };
    let path = place.chunk(name);
    let merged = Bytes::from(merged);
    store.put(&path, merged.clone()).await?;
    if store.get(&path, None).await? != merged {
        return Err(Error::Damaged(path, "it is not what was written".to_owned()));
    }
    Ok(Some((name, count)))
}

#[cfg(test)]
mod tests {
    use watertable_core::model::id::{GroupId, HistoryId};

    use super::*;

    #[tokio::test]
    async fn chunks_that_overlap_give_each_entry_once() {
        let store = watertable_objects::in_memory();
        let place = Place::new("f", HistoryId(1), GroupId(1));
        let run = [(1, 2), (2, 4), (5, 5), (6, 9)].map(|(first, last)| ChunkName {
            first,
            last,
            stamp_ms: last,
            covered_ms: last,
        });
        for name in run {
            let mut content = Vec::new();
            (name.first..=name.last).for_each(|index| push_entry(&mut content, index, b"12345678"));
            store.put(&place.chunk(name), content.into()).await.unwrap();
        }
        let (name, count) = merge(&store, &place, &run, 120).await.unwrap().unwrap();
        assert_eq!((name, count), (ChunkName { first: 1, ..run[2] }, 3));
        let entries = entries_of(store.get(&place.chunk(name), None).await.unwrap()).unwrap();
        assert_eq!(entries.iter().map(|(index, _)| *index).collect::<Vec<_>>(), [1, 2, 3, 4, 5]);
    }
}
