//! Large values, which fjall keeps in *blob files*. A table has only a pointer to each, so merges do not copy them.
//!
//! Like the tables, they are read without fjall's lock (`levels`). A blob in fjall's format 3, little-endian:
//!
//! | bytes | field |
//! |---|---|
//! | 4 | `BLOB` |
//! | 16 | XXH3 of the key and the stored value |
//! | 8 | sequence number |
//! | 2, 4, 4 | lengths of the key, the value and the stored value |
//! | rest | the key, and the stored value: one LZ4 block |

use std::{collections::BTreeMap, fs::File, os::unix::fs::FileExt, sync::Arc};

use ::fjall::{AbstractTree, CompressionType, Keyspace, KvSeparationOptions};
use bytes::Buf;
use lsm_tree::{BlobFile, Error, Result, Slice, coding::Decode};
use xxhash_rust::xxh3::xxh3_128;

use super::levels::in_file;
use crate::batch::SCALE;

/// A value of this size fills a block by itself, so a query needs a read for it wherever it is.
const VALUE_BYTES_MIN: u32 = 4 * 1024;
/// Target size of a file.
pub(crate) const FILE_BYTES: u64 = 16 * 1024 * 1024 / SCALE as u64;
const HEADER_BYTES: usize = 38;
/// LZ4 shrinks nothing by more than this factor.
const RATIO_MAX: usize = 255;

/// fjall moves no blobs by itself: see `relocation`.
pub(crate) fn options() -> KvSeparationOptions {
    KvSeparationOptions::default()
        .separation_threshold(VALUE_BYTES_MIN)
        .compression(CompressionType::Lz4)
        .file_target_size(FILE_BYTES)
        .age_cutoff(0.0)
}

/// Uses up the numbers of deleted files whose garbage fjall still counts, as it does after dropping a range. When it opens, it
/// numbers on from the highest file that exists. A new file would inherit that count, and be deleted while it is still needed.
/// Returns whether there were any: each leaves empty files.
pub(crate) fn skip_used_numbers(keyspace: &Keyspace) -> ::fjall::Result<bool> {
    let version = keyspace.tree.current_version();
    let next = version.blob_files.list_ids().max().map_or(0, |number| number + 1);
    let unused = version.gc_stats().keys().max().map_or(0, |number| number + 1);
    for _ in next..unused {
        keyspace.start_ingestion()?;
    }
    Ok(next < unused)
}

/// The blob files as of one moment. They stay as long as it does.
pub(crate) struct Blobs {
    pub tree: lsm_tree::TreeId,
    pub cache: Arc<lsm_tree::Cache>,
    pub open_files: Arc<lsm_tree::DescriptorTable>,
    pub files: BTreeMap<u64, BlobFile>,
    /// The size of their stored values.
    pub bytes: u64,
}

/// The number of a blob's file, and the size of its stored value.
pub(crate) struct Location {
    pub file: u64,
    pub bytes: usize,
}

impl Blobs {
    /// The value that the pointer at `key` leads to.
    pub(crate) fn get(&self, key: &[u8], mut pointer: &[u8]) -> Result<Slice> {
        let handle = Decode::decode_from(&mut pointer)?;
        if let Some(value) = self.cache.get_blob(self.tree, &handle) {
            return Ok(value);
        }
        let mut blob = vec![0; HEADER_BYTES + key.len() + handle.on_disk_size as usize];
        let path = self.files.get(&handle.blob_file_id).ok_or(Error::Unrecoverable)?.path();
        let mut read = || {
            self.open(handle.blob_file_id)?.read_exact_at(&mut blob, handle.offset)?;
            decode(key, &blob).ok_or(Error::InvalidHeader("a damaged blob"))
        };
        let value = Slice::from(read().map_err(|error| in_file(path, error))?);
        self.cache.insert_blob(self.tree, &handle, value.clone());
        Ok(value)
    }

    /// Where a pointer leads.
    pub(crate) fn locate(&self, mut pointer: &[u8]) -> Result<Location> {
        let handle = Decode::decode_from(&mut pointer)?;
        let _ = || self.cache.get_blob(self.tree, &handle); // gives it its type, which fjall does not export
        Ok(Location { file: handle.blob_file_id, bytes: handle.on_disk_size as usize })
    }

    fn open(&self, number: u64) -> Result<Arc<File>> {
        let id = (self.tree, number).into();
        if let Some(file) = self.open_files.access_for_blob_file(&id) {
            return Ok(file);
        }
        let file = Arc::new(File::open(self.files.get(&number).ok_or(Error::Unrecoverable)?.path())?);
        self.open_files.insert_for_blob_file(id, file.clone());
        Ok(file)
    }
}

fn decode(key: &[u8], blob: &[u8]) -> Option<Vec<u8>> {
    let (header, body) = blob.split_at(HEADER_BYTES);
    let mut header = header.strip_prefix(b"BLOB")?;
    let checksum = header.get_u128_le();
    header.advance(8 + 2);
    let length = header.get_u32_le() as usize;
    if checksum != xxh3_128(body) || length > body.len() * RATIO_MAX {
        return None;
    }
    lz4_flex::block::decompress(body.strip_prefix(key)?, length).ok().filter(|value| value.len() == length)
}
