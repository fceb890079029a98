//! Looks for the objects that a history needs: whether they are there, and which keys they need.
//!
//! Listings show what is missing. Keys are read from the headers of a few objects: a key changes seldom, so the chunks between two
//! with the same key have it too. Only the objects that the caller selects are read whole.

use std::collections::{BTreeMap, BTreeSet};

use futures::{StreamExt, TryStreamExt, stream};
use watertable_core::{
    archive::{ChunkName, Place, holes, log_part},
    catalog::archive::{Flaw, FlawKind, Holding, Holdings, Part, bounded},
    model::id::{GroupId, HistoryId},
};
use watertable_objects::{Error, Object, Store};

use super::envelope::KeyReader;

/// How many partitions are audited at once, and how many objects of each are read at once.
const PARTITIONS_MAX: usize = 4;
const READS_MAX: usize = 2;

/// Audits histories.
#[derive(Clone, Copy)]
pub struct Auditor<'a> {
    /// The archive.
    pub store: &'a Store,
    /// Absent if its key cannot change.
    pub keys: Option<&'a KeyReader>,
    /// Whether an object is to be read whole. It is asked of each once.
    pub reads: &'a (dyn Fn(&Object) -> bool + Sync),
}

/// An object that is there.
struct Found {
    object: Object,
    part: Part,
}

impl Auditor<'_> {
    /// The flaws of a history's objects. Errors: the store has failed, so nothing is known.
    pub async fn audit(self, history: HistoryId, holdings: &Holdings) -> Result<Vec<Flaw>, Error> {
        let audits: Vec<_> = (holdings.partitions.iter())
            .map(|(group, holding)| {
                self.audit_partition(Place::new(&holdings.folder, history, *group), *group, holding)
            })
            .collect();
        Ok(bounded(stream::iter(audits).buffered(PARTITIONS_MAX).try_concat().await?))
    }

    async fn audit_partition(
        self,
        place: Place,
        group: GroupId,
        holding: &Holding,
    ) -> Result<Vec<Flaw>, Error> {
        let mut flaws = Vec::new();
        let mut note = |path, part, kind| flaws.push(Flaw { group, part, path, kind });
        let stored = self.list_chunks(&place, holding).await?;
        let listed: Vec<ChunkName> = stored.iter().map(|(name, _)| *name).collect();
        for part in holding.spans.iter().flat_map(|span| holes(&listed, *span)) {
            if let Part::Log { last, .. } = part {
                note(place.missing_chunk(last), part, FlawKind::Missing);
            }
        }
        let needed = stored.into_iter().filter(|(name, _)| {
            holding.spans.iter().any(|(after, last)| name.last > *after && name.first <= *last)
        });
        let (chunks, mut objects): (Vec<ChunkName>, Vec<Found>) = needed
            .map(|(name, object)| (name, Found { object, part: log_part(&listed, name.first, name.last) }))
            .unzip();
        let starts = holding
            .spans
            .iter()
            .map(|(after, _)| *after)
            .chain(holding.bases.keys().map(|(start, _)| *start));
        let samples = starts.map(|after| chunks.partition_point(|name| name.last <= after)).collect();
        for (first, last, kind) in self.key_runs(&objects, samples).await? {
            note(
                objects[first].object.path.clone(),
                log_part(&listed, chunks[first].first, chunks[last].last),
                kind,
            );
        }
        let pages = self.list_pages(&place, holding).await?;
        for base in holding.bases.values() {
            let part = Part::Base(base.start);
            let paths = (0..base.pages).map(|page| place.page(base, page));
            if let Some(missing) = paths.clone().find(|path| !pages.contains_key(path)) {
                note(missing, part, FlawKind::Missing);
                continue;
            }
            // One process has written all its pages.
            if let Some(first) = paths.clone().next()
                && let Some(kind) = self.key_flaw(&first).await?
            {
                note(first, part, kind);
            }
            objects.extend(paths.map(|path| Found { object: Object { bytes: pages[&path], path }, part }));
        }
        objects.retain(|found| (self.reads)(&found.object));
        let reads: Vec<_> = objects.into_iter().map(|object| self.read(group, object)).collect();
        let unreadable: Vec<Option<Flaw>> = stream::iter(reads).buffered(READS_MAX).try_collect().await?;
        flaws.extend(unreadable.into_iter().flatten());
        Ok(flaws)
    }

    /// The chunks from the first that is needed on.
    async fn list_chunks(self, place: &Place, holding: &Holding) -> Result<Vec<(ChunkName, Object)>, Error> {
        let Some((after, _)) = holding.spans.first() else { return Ok(Vec::new()) };
        let objects = self.store.list_after(&place.log(), &place.chunks_from(after + 1)).await?;
        Ok(objects.into_iter().filter_map(|it| Some((ChunkName::parse(&it.path)?, it))).collect())
    }

    /// The sizes of the pages, by their paths.
    async fn list_pages(self, place: &Place, holding: &Holding) -> Result<BTreeMap<String, u64>, Error> {
        if holding.bases.values().all(|base| base.pages == 0) {
            return Ok(BTreeMap::new());
        }
        Ok(self.store.list_all(&place.bases()).await?.into_iter().map(|it| (it.path, it.bytes)).collect())
    }

    async fn key_flaw(self, path: &str) -> Result<Option<FlawKind>, Error> {
        let Some(keys) = self.keys else { return Ok(None) };
        match keys.flaw_of(path).await {
            Err(Error::Denied(why) | Error::Refused(why)) => Ok(Some(FlawKind::Damaged(why))),
            flaw => flaw,
        }
    }

    /// The runs of chunks with the same flaw in their headers, by the positions of their first and last. Reads both ends and the
    /// `samples`, and bisects between neighbours that differ.
    async fn key_runs(
        self,
        chunks: &[Found],
        samples: BTreeSet<usize>,
    ) -> Result<Vec<(usize, usize, FlawKind)>, Error> {
        let mut due: Vec<usize> = samples.into_iter().chain([0, chunks.len().saturating_sub(1)]).collect();
        let mut known: BTreeMap<usize, Option<FlawKind>> = BTreeMap::new();
        while !due.is_empty() {
            for at in std::mem::take(&mut due) {
                if at < chunks.len() && !known.contains_key(&at) {
                    known.insert(at, self.key_flaw(&chunks[at].object.path).await?);
                }
            }
            let pairs = known.iter().zip(known.iter().skip(1));
            let differing =
                pairs.filter(|((one, before), (other, after))| before != after && *one + 1 < **other);
            due.extend(differing.map(|((one, _), (other, _))| one.midpoint(*other)));
        }
        let known: Vec<(usize, Option<FlawKind>)> = known.into_iter().collect();
        let runs = known.chunk_by(|(_, one), (_, other)| one == other);
        Ok(runs.filter_map(|run| Some((run[0].0, run[run.len() - 1].0, run[0].1.clone()?))).collect())
    }

    async fn read(
        self,
        group: GroupId,
        Found { object: Object { path, .. }, part }: Found,
    ) -> Result<Option<Flaw>, Error> {
        let kind = match self.store.get(&path, None).await {
            Ok(_) => None,
            Err(Error::Damaged(_, why) | Error::Denied(why) | Error::Refused(why)) => {
                Some(FlawKind::Damaged(why))
            }
            Err(Error::Key(_, why)) => {
                Some(self.key_flaw(&path).await?.unwrap_or(FlawKind::Damaged(format!("it {why}"))))
            }
            // One that is missing now was listed a moment ago. It may have been merged: the next audit tells.
            Err(error) => return Err(error),
        };
        Ok(kind.map(|kind| Flaw { group, part, path, kind }))
    }
}

#[cfg(test)]
#[path = "audit_test.rs"]
mod tests;
