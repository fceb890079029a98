//! Reads the items that a table had at a moment, each once, in no order.

use std::ops::RangeInclusive;

use bytes::Bytes;
use futures::{StreamExt, future::BoxFuture, stream::FuturesOrdered};
use watertable_core::{
    archive::{ChunkName, Place, Share, Sieve, TimedChange, changes_of, items_of},
    catalog::archive::{Piece, Recipe},
    model::{Corrupt, HashRange},
};
use watertable_objects::{Error, Store};
use watertable_runtime::Environment;

use super::{
    envelope::interrupted,
    listing::{chunks_of, read_chunk},
};

/// How many changed keys are remembered at once. Their set takes 34 MiB.
const KEYS_MAX: usize = 1_800_000;
/// How many objects are read ahead, and how many large ones. None has much more than 4 MiB.
const AHEAD_MAX: usize = 24;
const LARGE_AHEAD_MAX: usize = 4;
/// A chunk with fewer entries is likely to be small.
const FEW_ENTRIES: u64 = 256;

/// Item keys and encoded items.
pub type Items = Vec<(Bytes, Bytes)>;

/// Where the objects of a recipe are read.
#[derive(Clone, Copy)]
pub struct Reading<'a> {
    /// The archive.
    pub store: &'a Store,
    /// Has the keys of an encrypted archive, and threads for decoding.
    pub environment: &'a Environment,
    /// Which objects to read.
    pub recipe: &'a Recipe,
}

/// A chunk, and the indexes of it that count.
#[derive(Clone)]
pub(super) struct Chunk {
    pub place: Place,
    pub name: ChunkName,
    pub indexes: RangeInclusive<u64>,
}

/// What is taken from an object.
#[derive(Clone)]
enum Step {
    /// The old images of later changes, up to this index.
    Undo(Chunk, u64),
    /// The new images of changes, the last first.
    Redo(Chunk),
    /// The items of the page with this path.
    Page(String),
}

/// A reader of the items of one piece.
pub struct Snapshot<'a> {
    reading: Reading<'a>,
    ranges: &'a [HashRange],
    time_ms: u64,
    steps: Vec<Step>,
    next: usize,
    /// The objects of the steps from `next` on that are being read.
    ahead: FuturesOrdered<BoxFuture<'a, Result<Bytes, Error>>>,
    sieve: Option<Sieve>,
}

impl Chunk {
    pub(super) fn path(&self) -> String {
        self.place.chunk(self.name)
    }

    pub(super) async fn read(self, store: &Store) -> Result<Bytes, Error> {
        read_chunk(store, &self.place, self.name).await
    }
}

impl Step {
    fn path(&self) -> String {
        match self {
            Self::Undo(chunk, _) | Self::Redo(chunk) => chunk.path(),
            Self::Page(path) => path.clone(),
        }
    }

    /// Its share of [`AHEAD_MAX`]. Pages are large, and so may be chunks with many entries.
    fn weight(&self) -> usize {
        match self {
            Self::Undo(chunk, _) | Self::Redo(chunk) if chunk.name.last - chunk.name.first < FEW_ENTRIES => 1,
            Self::Undo(..) | Self::Redo(_) | Self::Page(_) => AHEAD_MAX / LARGE_AHEAD_MAX,
        }
    }

    async fn read(self, store: &Store) -> Result<Bytes, Error> {
        match self {
            Self::Undo(chunk, _) | Self::Redo(chunk) => chunk.read(store).await,
            Self::Page(path) => store.get(&path, None).await,
        }
    }
}

pub(super) fn is_within(ranges: &[HashRange], key: &[u8]) -> bool {
    key.first_chunk().is_some_and(|hash| ranges.iter().any(|range| range.contains(u64::from_be_bytes(*hash))))
}

impl<'a> Reading<'a> {
    /// The chunks with the changes of a piece up to a time, oldest first. The
    /// number says how many of them, from the front, have changes that were made during the copy.
    pub(super) async fn chunks(&self, piece: &Piece, time_ms: u64) -> Result<(Vec<Chunk>, usize), Error> {
        let (mut all, mut during_copy) = (Vec::new(), None);
        for span in &piece.spans {
            let place = Place::new(&self.recipe.folder, self.recipe.history, span.group);
            let until = piece.base.undo_until;
            let chunks =
                chunks_of(self.store, &place, *span, |it| it.covered_ms >= time_ms && it.last >= until)
                    .await?;
            during_copy.get_or_insert(chunks.iter().filter(|(after, _)| *after < until).count());
            all.extend(chunks.into_iter().map(|(after, name)| Chunk {
                place: place.clone(),
                name,
                indexes: after + 1..=name.last.min(span.last),
            }));
        }
        Ok((all, during_copy.unwrap_or(0)))
    }

    /// Begins to read those items of a piece whose keys are in a share.
    pub async fn snapshot(self, piece: &'a Piece, time_ms: u64, share: Share) -> Result<Snapshot<'a>, Error> {
        let (chunks, during_copy) = self.chunks(piece, time_ms).await?;
        let undo = chunks[..during_copy].iter().map(|chunk| Step::Undo(chunk.clone(), piece.base.undo_until));
        let redo = chunks.iter().rev().cloned().map(Step::Redo);
        let place = Place::new(&self.recipe.folder, self.recipe.history, piece.spans[0].group);
        let pages = (0..piece.base.pages).map(|page| Step::Page(place.page(&piece.base, page)));
        let (steps, sieve) = (undo.chain(redo).chain(pages).collect(), Some(Sieve::new(share, KEYS_MAX)));
        Ok(Snapshot {
            reading: self,
            ranges: &piece.ranges,
            time_ms,
            steps,
            next: 0,
            ahead: FuturesOrdered::new(),
            sieve,
        })
    }

    /// Reads an object, and works on it where that may take a while.
    pub(super) async fn with_object<T: Send + 'static>(
        &self,
        path: &str,
        content: Bytes,
        work: impl FnOnce(Bytes) -> Result<T, Corrupt> + Send + 'static,
    ) -> Result<T, Error> {
        let result = self.environment.blocking(move || work(content)).await.map_err(interrupted)?;
        result.map_err(|corrupt| Error::Damaged(path.to_owned(), corrupt.to_string()))
    }
}

impl Snapshot<'_> {
    /// The items from the next object, which may be none; `None` at the end. If the store has failed, call it again.
    pub async fn next(&mut self) -> Result<Option<Items>, Error> {
        if self.next == self.steps.len() && self.sieve.as_mut().is_some_and(Sieve::next_pass) {
            self.next = 0;
        }
        self.read_ahead();
        let Some(content) = self.ahead.next().await else { return Ok(None) };
        let content = content.inspect_err(|_| self.ahead = FuturesOrdered::new())?;
        let step = self.steps[self.next].clone();
        let path = step.path();
        let broken = || Error::Damaged(path.clone(), "it could not be read before".to_owned());
        let mut sieve = self.sieve.take().ok_or_else(broken)?;
        let (ranges, time_ms) = (self.ranges.to_vec(), self.time_ms);
        let sift = move |content| Ok((sift(content, step, &ranges, time_ms, &mut sieve)?, sieve));
        let (items, sieve) = self
            .reading
            .with_object(&path, content, sift)
            .await
            .inspect_err(|_| self.ahead = FuturesOrdered::new())?;
        (self.sieve, self.next) = (Some(sieve), self.next + 1);
        Ok(Some(items))
    }

    fn read_ahead(&mut self) {
        let mut weight = 0;
        for (at, step) in self.steps[self.next..].iter().enumerate() {
            weight += step.weight();
            if weight > AHEAD_MAX {
                break;
            }
            if at == self.ahead.len() {
                self.ahead.push_back(Box::pin(step.clone().read(self.reading.store)));
            }
        }
    }
}

fn sift(
    content: Bytes,
    step: Step,
    ranges: &[HashRange],
    time_ms: u64,
    sieve: &mut Sieve,
) -> Result<Items, Corrupt> {
    let mut is_first =
        |change: &TimedChange| is_within(ranges, &change.key) && sieve.takes_change(&change.key);
    match step {
        Step::Undo(chunk, until) => {
            let mut items = Items::new();
            for change in changes_of(content, chunk.indexes)? {
                if change.index <= until && change.time_ms > time_ms && is_first(&change) {
                    let old =
                        change.old.ok_or(Corrupt { what: "a change without its old image", offset: 0 })?;
                    items.extend(old.map(|old| (change.key, old)));
                }
            }
            Ok(items)
        }
        Step::Redo(chunk) => {
            let changes = changes_of(content, chunk.indexes)?.into_iter().rev();
            let last = changes.filter(|change| change.time_ms <= time_ms && is_first(change));
            Ok(last.filter_map(|change| Some((change.key, change.new?))).collect())
        }
        Step::Page(_) => {
            let mut items = items_of(content)?;
            items.retain(|(key, _)| is_within(ranges, key) && sieve.takes_item(key));
            Ok(items)
        }
    }
}
