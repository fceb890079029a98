//! Finds the items that have changed in a period, for incremental exports.
//!
//! They are held in memory until their old images are found. If they are too many, half of the keys are left to another pass.

use std::collections::BTreeMap;

use bytes::Bytes;
use futures::{StreamExt, stream};
use watertable_core::{
    archive::{Share, changes_of},
    catalog::archive::Piece,
};
use watertable_objects::Error;

use super::{Reading, snapshot::is_within};

/// The most memory for changed items, counting [`OVERHEAD_BYTES`] for each.
const BYTES_MAX: usize = 64 << 20;
const OVERHEAD_BYTES: usize = 192;
/// How many chunks are read at once.
const READS_MAX: usize = 8;

/// The last change of an item.
pub struct LastChange {
    /// The item's key.
    pub key: Bytes,
    /// When it changed, ms since 1970.
    pub time_ms: u64,
    /// The encoded item; `None` if it was deleted.
    pub new: Option<Bytes>,
}

impl LastChange {
    fn bytes(&self) -> usize {
        OVERHEAD_BYTES + self.key.len() + self.new.as_ref().map_or(0, Bytes::len)
    }
}

/// The changed items among a share of the keys.
pub struct Increment {
    /// The keys that it covers.
    pub share: Share,
    /// By the digests of their keys.
    pub changes: BTreeMap<u128, LastChange>,
    /// The shares that were left out.
    pub later: Vec<Share>,
    bytes: usize,
}

impl Increment {
    /// Reads the changes of a piece after `since_ms`, up to `time_ms`.
    pub async fn read(
        reading: Reading<'_>,
        piece: &Piece,
        (since_ms, time_ms): (u64, u64),
        share: Share,
    ) -> Result<Self, Error> {
        let mut increment = Self { share, changes: BTreeMap::new(), later: Vec::new(), bytes: 0 };
        let (chunks, _) = reading.chunks(piece, time_ms).await?;
        // No change counts later than its entry's stamp.
        let chunks: Vec<_> = chunks.into_iter().filter(|chunk| chunk.name.stamp_ms > since_ms).collect();
        let reads: Vec<_> = chunks.iter().map(|chunk| chunk.clone().read(reading.store)).collect();
        let mut contents = stream::iter(reads).buffered(READS_MAX).zip(stream::iter(chunks));
        while let Some((content, chunk)) = contents.next().await {
            let content = content?;
            let path = chunk.path();
            let ranges = piece.ranges.clone();
            let add = move |content| {
                for change in changes_of(content, chunk.indexes)? {
                    if (since_ms + 1..=time_ms).contains(&change.time_ms) && is_within(&ranges, &change.key) {
                        increment.add(&change.key, change.time_ms, change.new.as_deref());
                    }
                }
                Ok(increment)
            };
            increment = reading.with_object(&path, content, add).await?;
        }
        Ok(increment)
    }

    fn add(&mut self, key: &[u8], time_ms: u64, new: Option<&[u8]>) {
        let Some(digest) = self.share.digest(key) else { return };
        // As parts of their chunks, they would keep far more memory.
        let change =
            LastChange { key: Bytes::copy_from_slice(key), time_ms, new: new.map(Bytes::copy_from_slice) };
        self.bytes += change.bytes();
        self.bytes -= self.changes.insert(digest, change).map_or(0, |replaced| replaced.bytes());
        while self.bytes > BYTES_MAX {
            self.later.push(self.share.halve());
            self.changes.retain(|digest, _| self.share.contains(*digest));
            self.bytes = self.changes.values().map(LastChange::bytes).sum();
        }
    }
}
