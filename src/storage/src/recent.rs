//! Commits that are not yet in a table: sorted in memory, newest first.
//!
//! Commits go into the one open run. A view seals it, so that what the view sees does not change. Sealed runs of
//! similar size are merged, so there are about log2 of the number of entries. A view merges only small ones, because reads
//! and commits wait for it; the store's thread merges the others. What is being written to tables stays readable here
//! until the tables are visible.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::iter::Peekable;
use std::ops::{Bound, ControlFlow};
use std::sync::Arc;

use bytes::Bytes;
use watertable_core::partition::Visit;

use super::batch::{Bounds, SCALE, Writes, directed};

/// A run with this many entries is large.
const LARGE_ENTRIES: usize = 1024 / SCALE;
/// With this many sealed runs, a view merges large ones, too: the store's thread is busy, and every read looks into all.
const RUNS_MAX: usize = 32;

/// Values by key; `None` deletes. Never changed once it is shared.
type Run = BTreeMap<Key, Option<Bytes>>;

/// A key, ordered as its bytes are. A search compares the heads, which lie in the tree itself: following a pointer to
/// each key on the way would miss the processor's cache.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
struct Key {
    /// The first 16 bytes, filled up with zeros: in the key of an item, its table and most of its hash.
    head: [u64; 2],
    bytes: Bytes,
}

impl From<Bytes> for Key {
    fn from(bytes: Bytes) -> Self {
        let mut head = [0; 16];
        let length = bytes.len().min(head.len());
        head[..length].copy_from_slice(&bytes[..length]);
        let head = u128::from_be_bytes(head);
        Self { head: [(head >> 64) as u64, head as u64], bytes }
    }
}

/// Runs, newest first.
#[derive(Clone, Default)]
pub(super) struct Runs(Vec<Arc<Run>>);

/// The newest value of a key.
pub(super) enum Value<'a, V> {
    Recent(&'a [u8]),
    /// In the tables.
    Below(V),
}

/// All commits that are not yet in a table.
#[derive(Default)]
pub(super) struct Recent {
    open: Run,
    sealed: Runs,
    /// Being written to tables.
    leaving: Runs,
    bytes: usize,
    leaving_bytes: usize,
}

impl Recent {
    /// Adds a commit.
    pub(crate) fn add(&mut self, writes: Writes) {
        let size = |(key, value): (&Bytes, &Option<Bytes>)| key.len() + value.as_ref().map_or(0, Bytes::len);
        self.bytes += writes.iter().map(size).sum::<usize>();
        // Not `append`, which rebuilds the run: it is made for two maps of similar size.
        self.open.extend(writes.into_iter().map(|(key, value)| (key.into(), value)));
    }

    /// About how many bytes wait to be written to tables.
    pub(crate) fn waiting_bytes(&self) -> usize {
        self.bytes
    }

    /// About how many bytes there are in all, with those being written to tables.
    pub(crate) fn bytes(&self) -> usize {
        self.bytes + self.leaving_bytes
    }

    /// About how many keys there are in all.
    pub(crate) fn keys(&self) -> usize {
        self.open.len() + self.sealed.0.iter().chain(&self.leaving.0).map(|run| run.len()).sum::<usize>()
    }

    /// Looks up a key: `None` if it is not here, `Some(None)` if it was deleted.
    pub(crate) fn get(&self, key: &[u8]) -> Option<Option<Bytes>> {
        let key = Bytes::copy_from_slice(key).into();
        self.open.get(&key).cloned().or_else(|| self.sealed.find(&key)).or_else(|| self.leaving.find(&key))
    }

    /// A view of everything here.
    pub(crate) fn view(&mut self) -> Runs {
        self.seal();
        Runs(self.sealed.0.iter().chain(&self.leaving.0).cloned().collect())
    }

    fn seal(&mut self) {
        if self.open.is_empty() {
            return;
        }
        let mut run = std::mem::take(&mut self.open);
        let runs = &mut self.sealed.0;
        let merged_max = if runs.len() < RUNS_MAX { LARGE_ENTRIES } else { usize::MAX };
        while run.len() < merged_max
            && runs.first().is_some_and(|older| older.len() < merged_max.min(2 * run.len()))
        {
            let older = runs.remove(0);
            let mut merged = Arc::unwrap_or_clone(older);
            merged.extend(run);
            run = merged;
        }
        runs.insert(0, Arc::new(run));
    }

    /// The large runs that are due to be merged, if any are.
    pub(crate) fn unmerged(&self) -> Option<Runs> {
        let runs = &self.sealed.0[self.sealed.0.iter().position(|run| run.len() >= LARGE_ENTRIES)?..];
        let mut entries = 0;
        let due = runs.iter().take_while(|run| {
            let is_due = entries == 0 || run.len() < 2 * entries;
            entries += run.len();
            is_due
        });
        let due = due.count();
        (due > 1).then(|| Runs(runs[..due].to_vec()))
    }

    /// Replaces what [`unmerged`](Self::unmerged) returned by its [merge](Runs::merged). Does nothing if a view has merged
    /// those runs meanwhile; it merges the newest first.
    pub(crate) fn replace(&mut self, unmerged: &Runs, merged: &Runs) {
        if let Some(at) = self.sealed.0.iter().position(|run| Arc::ptr_eq(run, &unmerged.0[0])) {
            self.sealed.0.splice(at..at + unmerged.0.len(), merged.0.iter().cloned());
        }
    }

    /// Returns everything that waits, to be written to tables. It stays readable here until [`left`](Self::left).
    pub(crate) fn leave(&mut self) -> Runs {
        assert!(self.leaving.0.is_empty(), "one group of runs leaves at a time");
        self.seal();
        self.leaving = std::mem::take(&mut self.sealed);
        self.leaving_bytes = std::mem::take(&mut self.bytes);
        self.leaving.clone()
    }

    /// Removes what [`leave`](Self::leave) returned: the tables are visible. Returns it, to be freed by the caller.
    pub(crate) fn left(&mut self) -> Runs {
        self.leaving_bytes = 0;
        std::mem::take(&mut self.leaving)
    }

    /// Keeps what [`leave`](Self::leave) returned: the tables could not be written.
    pub(crate) fn stay(&mut self) {
        self.sealed.0.append(&mut self.leaving.0);
        self.bytes += std::mem::take(&mut self.leaving_bytes);
    }
}

impl Runs {
    /// Looks up a key, like [`Recent::get`].
    pub(crate) fn get(&self, key: &[u8]) -> Option<Option<Bytes>> {
        self.find(&Bytes::copy_from_slice(key).into())
    }

    fn find(&self, key: &Key) -> Option<Option<Bytes>> {
        self.0.iter().find_map(|run| run.get(key).cloned())
    }

    /// Visits the newest value of each key of a range that is not deleted. `below` holds older values, sorted in the
    /// order of the visit.
    pub(crate) fn merge<E, V: AsRef<[u8]>>(
        &self,
        bounds: &Bounds,
        reverse: bool,
        below: impl Iterator<Item = Result<(V, V), E>>,
        visit: &mut Visit<'_>,
    ) -> Result<(), E> {
        self.merge_unread(bounds, reverse, below, |key, value| match value {
            Value::Recent(value) => Ok(visit(key, value)),
            Value::Below(value) => Ok(visit(key, value.as_ref())),
        })
    }

    /// The same for older values that are costly to read: only the visit does that, so those that were replaced are never read.
    pub(crate) fn merge_unread<E, K: AsRef<[u8]>, V>(
        &self,
        bounds: &Bounds,
        reverse: bool,
        below: impl Iterator<Item = Result<(K, V), E>>,
        mut visit: impl FnMut(&[u8], Value<'_, V>) -> Result<ControlFlow<()>, E>,
    ) -> Result<(), E> {
        let bound = |end: &Bound<Bytes>| end.clone().map(Key::from);
        let mut runs: Vec<_> = self
            .0
            .iter()
            .map(|run| run.range((bound(&bounds.0), bound(&bounds.1))))
            .map(|range| directed(range, reverse).map(|(key, value)| (&key.bytes, value)).peekable())
            .collect();
        let mut below = below.peekable();
        loop {
            below.next_if(Result::is_err).transpose()?;
            let found = below.peek().and_then(|pair| Some(pair.as_ref().ok()?.0.as_ref()));
            let first = |a: &[u8], b: &[u8]| if reverse { a > b } else { a < b };
            let mut next: Option<&[u8]> = None;
            for run in &mut runs {
                if let Some((key, _)) = run.peek()
                    && next.is_none_or(|next| first(key, next))
                {
                    next = Some(key);
                }
            }
            let flow = match (next, found) {
                (None, None) => return Ok(()),
                (Some(key), found) if found.is_none_or(|found| !first(found, key)) => {
                    let stale = found == Some(key);
                    let flow = match advance(&mut runs, key) {
                        Some(value) => visit(key, Value::Recent(value))?,
                        None => ControlFlow::Continue(()),
                    };
                    if stale {
                        below.next();
                    }
                    flow
                }
                _ => match below.next() {
                    Some(Ok((key, value))) => visit(key.as_ref(), Value::Below(value))?,
                    _ => unreachable!("there was a value a moment ago"),
                },
            };
            if flow.is_break() {
                return Ok(());
            }
        }
    }

    /// The size of all keys and values.
    pub(crate) fn bytes(&self) -> usize {
        let entries = self.0.iter().flat_map(|run| run.iter());
        entries.map(|(key, value)| key.bytes.len() + value.as_ref().map_or(0, Bytes::len)).sum()
    }

    /// The same as one run.
    pub(crate) fn merged(&self) -> Self {
        let mut entries = Vec::new();
        let Ok(()) = self.for_each(|key, value| {
            entries.push((Key::from(key.clone()), value.cloned()));
            Ok::<_, Infallible>(())
        });
        Self(vec![Arc::new(entries.into_iter().collect())])
    }

    /// Calls `each` with the newest value of each key, in order; `None` if it was deleted.
    pub(crate) fn for_each<'a, E>(
        &'a self,
        mut each: impl FnMut(&'a Bytes, Option<&'a Bytes>) -> Result<(), E>,
    ) -> Result<(), E> {
        let mut runs: Vec<_> = self.0.iter().map(|run| run.iter().peekable()).collect();
        while let Some(key) = runs.iter_mut().filter_map(|run| run.peek().map(|(key, _)| *key)).min() {
            let mut newest = None;
            for run in &mut runs {
                if let Some((_, value)) = run.next_if(|(other, _)| *other == key) {
                    newest = newest.or(Some(value));
                }
            }
            each(&key.bytes, newest.expect("the key came from one of the runs").as_ref())?;
        }
        Ok(())
    }
}

/// Moves all runs past a key, and returns its newest value unless it was deleted.
fn advance<'a>(
    runs: &mut [Peekable<impl Iterator<Item = (&'a Bytes, &'a Option<Bytes>)>>],
    key: &[u8],
) -> Option<&'a Bytes> {
    let mut newest = None;
    for run in runs {
        if let Some((_, value)) = run.next_if(|(other, _)| other[..] == *key) {
            newest = newest.or(Some(value));
        }
    }
    newest.expect("the key came from one of the runs").as_ref()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn lengths(recent: &Recent) -> Vec<usize> {
        recent.sealed.0.iter().map(|run| run.len()).collect()
    }

    /// Commits a value for some keys, and opens a view.
    fn commit(recent: &mut Recent, keys: std::ops::Range<usize>, value: Option<&'static str>) {
        recent.add(keys.map(|key| (key.to_string().into(), value.map(Bytes::from))).collect());
        recent.view();
    }

    #[test]
    fn keys_are_ordered_as_their_bytes() {
        let keys: [&[u8]; 8] = [b"", &[0], &[0; 16], &[0; 17], &[0, 1], &[1], &[1; 16], &[1; 20]];
        assert!(keys.is_sorted());
        assert!(keys.map(|key| Key::from(Bytes::from_static(key))).is_sorted_by(|a, b| a < b));
    }

    #[test]
    fn views_merge_small_runs_and_leave_large_ones_to_be_merged_beside_them() {
        const LARGE: usize = LARGE_ENTRIES;
        let mut recent = Recent::default();
        commit(&mut recent, 0..LARGE, Some("old"));
        commit(&mut recent, 0..1, None);
        commit(&mut recent, 1..2, None);
        assert!(recent.unmerged().is_none());
        commit(&mut recent, 1..LARGE + 1, Some("new"));
        assert_eq!(lengths(&recent), [LARGE, 2, LARGE]);
        let unmerged = recent.unmerged().expect("two large runs are of similar size");
        commit(&mut recent, 2..3, Some("meanwhile"));
        recent.replace(&unmerged, &unmerged.merged());
        assert_eq!(lengths(&recent), [1, LARGE + 1]);
        let values = ["0", "1", "2"].map(|key| recent.get(key.as_bytes()).expect("it is here"));
        assert_eq!(values, [None, Some("new".into()), Some("meanwhile".into())]);
    }

    #[test]
    fn views_merge_large_runs_if_nobody_else_does() {
        let mut recent = Recent::default();
        let more =
            |recent: &mut Recent, at| commit(recent, at * LARGE_ENTRIES..(at + 1) * LARGE_ENTRIES, None);
        (0..RUNS_MAX).for_each(|at| more(&mut recent, at));
        let unmerged = recent.unmerged().expect("there are many");
        more(&mut recent, RUNS_MAX);
        recent.replace(&unmerged, &unmerged.merged());
        assert_eq!(lengths(&recent), [(RUNS_MAX + 1) * LARGE_ENTRIES]);
    }
}
