//! Sends snapshots from one replica to another. The receiver pulls checksummed chunks into a spool file, and imports
//! them once the snapshot is complete.

use std::{
    collections::VecDeque,
    io,
    ops::{Bound, ControlFlow},
    path::PathBuf,
    sync::Arc,
};

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use watertable_core::{
    model::{
        format,
        id::{GroupId, Position},
    },
    partition::Span,
};
use watertable_encryption::Sealer;
use watertable_log::{File, Files};
use watertable_storage::{self as storage, ItemsView};
use watertable_wire::rpc::wire::peer::{SnapshotChunk, StoredItem};

use super::type_config::{LoggedMembers, TypeConfig};

/// Bytes of items per chunk, roughly.
const CHUNK_BYTES: usize = 512 * 1024;

/// Describes a snapshot: its group, position, membership and state.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Header {
    /// The group.
    pub group: GroupId,
    /// The position at which it is presented: the floor of the sender's log (see [`raft`](super)), or for the catalog
    /// the last entry applied.
    pub at: Option<Position>,
    /// The membership at that position.
    pub membership: LoggedMembers,
    /// The state stored with the items; for the catalog, the whole catalog.
    pub state: Bytes,
}

pub(super) type Snapshot = openraft::type_config::alias::SnapshotOf<TypeConfig, SnapshotData>;

/// What openraft passes as snapshot data.
#[expect(clippy::large_enum_variant, reason = "there is one for each snapshot")]
pub(super) enum SnapshotData {
    /// No data: a replica that needs the items pulls them.
    MetadataOnly,
    /// A complete snapshot, in a file.
    Spool(Spool),
}

/// A snapshot being sent.
pub struct SnapshotSender {
    header: Header,
    view: Option<Arc<dyn ItemsView>>,
    /// The ranges of keys that are left to send; the first one begins after the last key sent.
    remaining: VecDeque<(Bound<Bytes>, Option<Bytes>)>,
    checksum: u32,
    started: bool,
    done: bool,
}

impl SnapshotSender {
    /// A snapshot of `header` and of the items of `view` in `ranges`.
    pub fn new(header: Header, view: Option<Arc<dyn ItemsView>>, ranges: Vec<Span>) -> Self {
        let remaining = ranges.into_iter().map(|(from, to)| (Bound::Included(from), to)).collect();
        Self { header, view, remaining, checksum: 0, started: false, done: false }
    }
}

/// The next chunk of a snapshot; `None` after the last. Reads from disk, so must not run on an async thread.
pub fn next_snapshot_chunk(sender: &mut SnapshotSender) -> Result<Option<SnapshotChunk>, storage::Error> {
    if sender.done {
        return Ok(None);
    }
    let mut chunk = SnapshotChunk::default();
    if !sender.started {
        sender.started = true;
        chunk.header = format::encode(&sender.header).into();
    }
    let mut bytes = 0;
    while let Some(view) = &sender.view
        && let Some((from, to)) = sender.remaining.front_mut()
        && bytes < CHUNK_BYTES
    {
        let end = to.as_ref().map_or(Bound::Unbounded, |to| Bound::Excluded(&to[..]));
        view.range(from.as_ref().map(|from| &from[..]), end, false, &mut |key, value| {
            bytes += key.len() + value.len();
            chunk
                .items
                .push(StoredItem { key: Bytes::copy_from_slice(key), value: Bytes::copy_from_slice(value) });
            if bytes < CHUNK_BYTES { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
        })?;
        match chunk.items.last().filter(|_| bytes >= CHUNK_BYTES) {
            Some(last) => *from = Bound::Excluded(last.key.clone()),
            None => drop(sender.remaining.pop_front()),
        }
    }
    sender.done = sender.view.is_none() || sender.remaining.is_empty();
    sender.checksum = checksum(sender.checksum, &chunk);
    chunk.checksum = sender.checksum;
    chunk.last = sender.done;
    Ok(Some(chunk))
}

fn checksum(mut sum: u32, chunk: &SnapshotChunk) -> u32 {
    sum = crc32c::crc32c_append(sum, &chunk.header);
    for item in &chunk.items {
        sum = crc32c::crc32c_append(sum, &item.key);
        sum = crc32c::crc32c_append(sum, &item.value);
    }
    sum
}

/// A complete snapshot in a file. Dropping it deletes the file.
///
/// Layout of the file: for each chunk its length (4 bytes, little-endian), then its key-value pairs in postcard, sealed if
/// the node's data are encrypted.
pub struct Spool {
    /// What the snapshot contains, apart from the items.
    pub header: Header,
    file: SpoolFile,
    bytes: u64,
}

struct SpoolFile {
    files: Arc<dyn Files>,
    path: PathBuf,
    file: Arc<dyn File>,
    sealer: Option<Sealer>,
}

impl Drop for SpoolFile {
    fn drop(&mut self) {
        if let Err(error) = self.files.remove(&self.path) {
            tracing::warn!(%error, path = %self.path.display(), "could not delete a snapshot file");
        }
    }
}

/// Receives the chunks of one snapshot.
pub struct SnapshotReceiver {
    header: Option<Header>,
    file: SpoolFile,
    bytes: u64,
    checksum: u32,
    done: bool,
}

impl SnapshotReceiver {
    /// Creates the file at `path`, replacing any old one. `sealer` encrypts it.
    pub fn new(files: Arc<dyn Files>, path: PathBuf, sealer: Option<Sealer>) -> io::Result<Self> {
        if files.open(&path).is_ok() {
            files.remove(&path)?;
        }
        let file = files.create(&path)?;
        let file = SpoolFile { files, path, file, sealer };
        Ok(Self { header: None, file, bytes: 0, checksum: 0, done: false })
    }

    /// Checks a chunk and writes it to disk. After an error the transfer must start over.
    pub fn push(&mut self, chunk: &SnapshotChunk) -> io::Result<()> {
        let invalid = |what: &str| io::Error::new(io::ErrorKind::InvalidData, what.to_owned());
        self.checksum = checksum(self.checksum, chunk);
        if self.checksum != chunk.checksum {
            return Err(invalid("a snapshot chunk arrived damaged"));
        }
        if self.header.is_none() {
            self.header = Some(format::decode(&chunk.header)?);
        }
        let pairs: Vec<(&[u8], &[u8])> =
            chunk.items.iter().map(|item| (&item.key[..], &item.value[..])).collect();
        let mut body = postcard::to_vec(&pairs).map_err(|_| invalid("a snapshot chunk does not encode"))?;
        if let Some(sealer) = &self.file.sealer {
            let end = sealer.seal(&self.bytes.to_le_bytes(), &mut body);
            body.extend_from_slice(&end);
        }
        let length = u32::try_from(body.len()).map_err(|_| invalid("a snapshot chunk is too large"))?;
        self.file.file.write_at(self.bytes, &length.to_le_bytes())?;
        self.file.file.write_at(self.bytes + 4, &body)?;
        self.bytes += 4 + u64::from(length);
        self.done = chunk.last;
        Ok(())
    }

    /// The complete snapshot. Errors: the last chunk is missing.
    pub fn finish(self) -> io::Result<Spool> {
        match self.header {
            Some(header) if self.done => Ok(Spool { header, file: self.file, bytes: self.bytes }),
            _ => Err(io::Error::new(io::ErrorKind::UnexpectedEof, "the snapshot ended early")),
        }
    }
}

impl Spool {
    /// Reads the chunks from disk and calls `on_chunk` with the items of each.
    pub(super) fn for_each_chunk(
        &self,
        mut on_chunk: impl FnMut(Vec<(Bytes, Bytes)>) -> Result<(), storage::Error>,
    ) -> io::Result<()> {
        let mut at = 0;
        while at < self.bytes {
            let mut length = [0; 4];
            self.file.file.read_at(at, &mut length)?;
            let length = u32::from_le_bytes(length);
            let mut body = vec![0; length as usize];
            self.file.file.read_at(at + 4, &mut body)?;
            let invalid = |what: String| io::Error::new(io::ErrorKind::InvalidData, what);
            if let Some(sealer) = &self.file.sealer {
                let opened = sealer.open(&at.to_le_bytes(), &mut body);
                body.truncate(opened.ok_or_else(|| invalid("a snapshot does not decrypt".to_owned()))?);
            }
            let pairs: Vec<(&[u8], &[u8])> =
                postcard::from_bytes(&body).map_err(|error| invalid(error.to_string()))?;
            let owned = pairs
                .into_iter()
                .map(|(key, value)| (Bytes::copy_from_slice(key), Bytes::copy_from_slice(value)))
                .collect();
            on_chunk(owned).map_err(io::Error::other)?;
            at += 4 + u64::from(length);
        }
        Ok(())
    }
}
