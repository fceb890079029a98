//! An ordered map whose clones share all that has not changed.
//!
//! Every change of the catalog clones it for its readers, and they ask what has changed. With 100,000 partitions, neither
//! may touch every entry. So the entries are in chunks: a change copies one chunk and the list of chunks, and a comparison
//! skips the chunks that both maps share. The libraries that offer such a comparison have licences that we do not use.

use std::{borrow::Borrow, cmp::Ordering, collections::BTreeMap, fmt, ops::Index, sync::Arc};

use serde::{Deserialize, Deserializer, Serialize, Serializer};

/// A chunk with more entries is halved.
const CHUNK_LEN_MAX: usize = 256;

/// Entries in the order of their keys; never empty.
type Chunk<K, V> = Arc<Vec<(K, Arc<V>)>>;

/// A persistent ordered map, serialized like a `BTreeMap`.
#[derive(Clone)]
pub struct Map<K, V> {
    chunks: Arc<Vec<Chunk<K, V>>>,
    len: usize,
}

impl<K, V> Map<K, V> {
    /// Whether one is a clone of the other, and neither has been changed since.
    pub fn is_same(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.chunks, &other.chunks)
    }

    /// The number of entries.
    pub fn len(&self) -> usize {
        self.len
    }

    /// Whether there are no entries.
    pub fn is_empty(&self) -> bool {
        self.len == 0
    }

    /// The entries, in the order of their keys.
    pub fn iter(&self) -> impl DoubleEndedIterator<Item = (&K, &V)> + Clone {
        self.chunks.iter().flat_map(|chunk| chunk.iter()).map(|(key, value)| (key, &**value))
    }

    /// The keys, in order.
    pub fn keys(&self) -> impl DoubleEndedIterator<Item = &K> + Clone {
        self.iter().map(|(key, _)| key)
    }

    /// The values, in the order of their keys.
    pub fn values(&self) -> impl DoubleEndedIterator<Item = &V> + Clone {
        self.iter().map(|(_, value)| value)
    }

    /// The chunk that has a key or would get it, and the result of searching that chunk.
    fn search<Q: Ord + ?Sized>(&self, key: &Q) -> (usize, Result<usize, usize>)
    where
        K: Borrow<Q>,
    {
        let at = self.chunks.partition_point(|chunk| chunk[0].0.borrow() <= key).saturating_sub(1);
        let search = |chunk: &Chunk<K, V>| chunk.binary_search_by(|(other, _)| other.borrow().cmp(key));
        (at, self.chunks.get(at).map_or(Err(0), search))
    }

    /// The value of a key.
    pub fn get<Q: Ord + ?Sized>(&self, key: &Q) -> Option<&V>
    where
        K: Borrow<Q>,
    {
        let (chunk, entry) = self.search(key);
        entry.ok().map(|entry| &*self.chunks[chunk][entry].1)
    }

    /// Whether a key has a value.
    pub fn contains_key<Q: Ord + ?Sized>(&self, key: &Q) -> bool
    where
        K: Borrow<Q>,
    {
        self.get(key).is_some()
    }
}

impl<K: Ord + Clone, V: Clone> Map<K, V> {
    fn chunk_mut(&mut self, chunk: usize) -> &mut Vec<(K, Arc<V>)> {
        Arc::make_mut(&mut Arc::make_mut(&mut self.chunks)[chunk])
    }

    /// The value of a key, to be changed.
    pub fn get_mut<Q: Ord + ?Sized>(&mut self, key: &Q) -> Option<&mut V>
    where
        K: Borrow<Q>,
    {
        let (chunk, entry) = self.search(key);
        entry.ok().map(|entry| Arc::make_mut(&mut self.chunk_mut(chunk)[entry].1))
    }

    /// All values, to be changed. This copies them.
    pub fn values_mut(&mut self) -> impl Iterator<Item = &mut V> {
        let chunks = Arc::make_mut(&mut self.chunks).iter_mut();
        chunks.flat_map(|chunk| Arc::make_mut(chunk).iter_mut()).map(|(_, value)| Arc::make_mut(value))
    }

    /// Sets the value of a key.
    pub fn insert(&mut self, key: K, value: V) {
        match self.search(&key) {
            (chunk, Ok(entry)) => return self.chunk_mut(chunk)[entry].1 = value.into(),
            _ if self.is_empty() => self.chunks = vec![vec![(key, value.into())].into()].into(),
            (chunk, Err(entry)) => {
                let entries = self.chunk_mut(chunk);
                entries.insert(entry, (key, value.into()));
                if entries.len() > CHUNK_LEN_MAX {
                    let upper = entries.split_off(CHUNK_LEN_MAX / 2);
                    Arc::make_mut(&mut self.chunks).insert(chunk + 1, upper.into());
                }
            }
        }
        self.len += 1;
    }

    /// Removes a key, and returns its value.
    pub fn remove<Q: Ord + ?Sized>(&mut self, key: &Q) -> Option<V>
    where
        K: Borrow<Q>,
    {
        let (chunk, entry) = self.search(key);
        let entry = entry.ok()?;
        let (_, value) = self.chunk_mut(chunk).remove(entry);
        if self.chunks[chunk].is_empty() {
            Arc::make_mut(&mut self.chunks).remove(chunk);
        }
        self.len -= 1;
        Some(Arc::unwrap_or_clone(value))
    }

    /// Removes the entries that `keep` rejects.
    pub fn retain(&mut self, mut keep: impl FnMut(&K, &V) -> bool) {
        for (key, _) in self.clone().iter().filter(|(key, value)| !keep(key, value)) {
            self.remove(key);
        }
    }
}

impl<K: Ord, V: PartialEq> Map<K, V> {
    /// The keys whose values differ from those in `before`, each with its value here; `None`: it was removed.
    pub fn changes_since<'a>(&'a self, before: &'a Self) -> Vec<(&'a K, Option<&'a V>)> {
        if self.is_same(before) {
            return Vec::new();
        }
        let mut changes = Vec::new();
        let (mut new, mut old) = (Vec::new(), Vec::new());
        for pair in merge(self.chunks.iter(), before.chunks.iter(), |chunk| &chunk[0].0) {
            if !matches!(pair, (Some(new), Some(old)) if Arc::ptr_eq(new, old)) {
                new.extend(pair.0.into_iter().flat_map(|chunk| chunk.iter()));
                old.extend(pair.1.into_iter().flat_map(|chunk| chunk.iter()));
            }
        }
        for pair in merge(new.into_iter(), old.into_iter(), |(key, _)| key) {
            match pair {
                (Some((_, new)), Some((_, old))) if Arc::ptr_eq(new, old) || new == old => {}
                (Some((key, new)), _) => changes.push((key, Some(&**new))),
                (None, old) => changes.extend(old.map(|(key, _)| (key, None))),
            }
        }
        changes
    }
}

/// Goes through two sorted sequences, and pairs the elements that have the same key.
fn merge<'a, T: 'a, K: Ord + 'a>(
    left: impl Iterator<Item = &'a T>,
    right: impl Iterator<Item = &'a T>,
    key: fn(&T) -> &K,
) -> impl Iterator<Item = (Option<&'a T>, Option<&'a T>)> {
    let (mut left, mut right) = (left.peekable(), right.peekable());
    std::iter::from_fn(move || {
        let order = match (left.peek(), right.peek()) {
            (Some(left), Some(right)) => key(left).cmp(key(right)),
            (Some(_), None) => Ordering::Less,
            (None, Some(_)) => Ordering::Greater,
            (None, None) => return None,
        };
        Some((left.next_if(|_| order.is_le()), right.next_if(|_| order.is_ge())))
    })
}

impl<K, V> Default for Map<K, V> {
    fn default() -> Self {
        Self { chunks: Arc::default(), len: 0 }
    }
}

impl<K: PartialEq, V: PartialEq> PartialEq for Map<K, V> {
    fn eq(&self, other: &Self) -> bool {
        self.is_same(other) || self.iter().eq(other.iter())
    }
}

impl<K: Eq, V: Eq> Eq for Map<K, V> {}

impl<K: fmt::Debug, V: fmt::Debug> fmt::Debug for Map<K, V> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_map().entries(self.iter()).finish()
    }
}

impl<K: Borrow<Q>, Q: Ord + ?Sized, V> Index<&Q> for Map<K, V> {
    type Output = V;

    fn index(&self, key: &Q) -> &V {
        self.get(key).expect("the map has the key")
    }
}

impl<K: Serialize, V: Serialize> Serialize for Map<K, V> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_map(self.iter().collect::<Vec<_>>()) // MessagePack needs the length first
    }
}

impl<'de, K: Ord + Clone + Deserialize<'de>, V: Clone + Deserialize<'de>> Deserialize<'de> for Map<K, V> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let mut map = Self::default();
        BTreeMap::deserialize(deserializer)?.into_iter().for_each(|(key, value)| map.insert(key, value));
        Ok(map)
    }
}

#[cfg(test)]
#[path = "map_test.rs"]
mod tests;
