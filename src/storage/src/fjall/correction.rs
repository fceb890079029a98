//! Corrects single wrong bytes in the files of a store that does not open.
//!
//! fjall needs a few small parts of every file to open at all, such as the metadata and the top-level index. One flipped bit
//! there would cost the node all its items. These parts have checksums of 128 bits. So every other value of every byte is tried,
//! and a value that makes the checksum match is the original one.
//!
//! | the wrong byte is in              | what confirms the correction                         |
//! |-----------------------------------|------------------------------------------------------|
//! | `current`, which names the list   | the number and the checksum of a list                |
//! | the list of files                 | the checksum in `current`                            |
//! | a block of a table                | the checksums in the block's header                  |
//! | the end of a table or a blob file | the checksum of the whole file, which the list holds |

use std::{
    collections::HashSet,
    fs::{self, OpenOptions},
    io,
    ops::Range,
    os::unix::fs::FileExt,
    path::Path,
};

use lsm_tree::{
    coding::Decode,
    file::{BLOBS_FOLDER, CURRENT_VERSION_FILE, TABLES_FOLDER},
    table::block::Header,
};
use xxhash_rust::xxh3::{Xxh3Default, xxh3_128};

use super::files::{KEYSPACES, children, parse_pointer};

/// A file is read into memory whole. A larger one is left as it is.
const FILE_BYTES_MAX: u64 = 256 * 1024 * 1024;
/// The time of a search grows with the square of the length. So all values are tried only in a part up to this length.
const ANY_VALUE_BYTES_MAX: usize = 8 * 1024;
/// In a longer part, up to this length, only single bits are tried.
const ONE_BIT_BYTES_MAX: usize = 128 * 1024;
/// How much of the end of a file is searched. That is enough for the metadata, with two keys, and for the table of contents.
const TAIL_BYTES: usize = 8 * 1024;
/// A search that finds nothing takes about a second. After this many, the damage is too heavy to go on.
const FAILED_SEARCHES_MAX: u32 = 16;

/// Corrects what it can in the store at `path`, which must not be open. Returns whether it has changed a file.
pub(crate) fn correct_store(path: &Path) -> bool {
    tracing::info!(path = %path.display(), "the item store does not open; checking its files for wrong bytes");
    let mut corrector = Corrector::default();
    for keyspace in children(&path.join(KEYSPACES)).unwrap_or_default() {
        if let Err(error) = corrector.correct_keyspace(&keyspace) {
            tracing::warn!(%error, path = %keyspace.display(), "could not check all files of the item store");
        }
    }
    corrector.has_changed_files
}

#[derive(Default)]
struct Corrector {
    failed_searches: u32,
    has_changed_files: bool,
}

impl Corrector {
    fn correct_keyspace(&mut self, keyspace: &Path) -> io::Result<()> {
        self.correct_pointer(keyspace)?;
        let Some((number, checksum)) = parse_pointer(&fs::read(keyspace.join(CURRENT_VERSION_FILE))?) else {
            return Ok(());
        };
        let list = keyspace.join(format!("v{number}"));
        self.correct_file(&list, &HashSet::from([checksum]), ONE_BIT_BYTES_MAX)?;

        // Any 16 bytes of the list count as a checksum, which saves parsing it. They cannot match a file by chance.
        let listed = fs::read(&list)?;
        let checksums = listed.array_windows().map(|bytes| u128::from_le_bytes(*bytes)).collect();
        for folder in [TABLES_FOLDER, BLOBS_FOLDER] {
            for file in children(&keyspace.join(folder))? {
                if let Err(error) = self.correct_file(&file, &checksums, TAIL_BYTES) {
                    tracing::warn!(%error, file = %file.display(), "could not check a file of the item store");
                }
            }
        }
        Ok(())
    }

    /// Corrects `current`, if only one of its bytes differs from the number and the checksum of a list.
    fn correct_pointer(&mut self, keyspace: &Path) -> io::Result<()> {
        let pointer = keyspace.join(CURRENT_VERSION_FILE);
        let found = fs::read(&pointer)?;
        for list in children(keyspace)? {
            let Some(number) = list_number(&list) else { continue };
            let checksum = xxh3_128(&fs::read(&list)?);
            let expected = [&number.to_le_bytes()[..], &checksum.to_le_bytes()].concat();
            let Some(found) = found.get(..expected.len()) else { return Ok(()) };
            let wrong: Vec<usize> = (0..found.len()).filter(|at| found[*at] != expected[*at]).collect();
            if let [offset] = wrong[..] {
                return self.write_byte(&pointer, offset, expected[offset]);
            }
        }
        Ok(())
    }

    /// Corrects the blocks of a file, and then its last `tail_bytes`. An intact file has one of the `checksums`.
    fn correct_file(&mut self, path: &Path, checksums: &HashSet<u128>, tail_bytes: usize) -> io::Result<()> {
        if fs::metadata(path)?.len() > FILE_BYTES_MAX {
            return Ok(());
        }
        let mut bytes = fs::read(path)?;
        let is_intact = |bytes: &[u8]| checksums.contains(&xxh3_128(bytes));
        if is_intact(&bytes) {
            return Ok(());
        }
        let mut corrected = Vec::new();
        let blocks_end = self.correct_blocks(&mut bytes, &mut corrected);
        if !is_intact(&bytes) {
            let tail_start = blocks_end.max(bytes.len().saturating_sub(tail_bytes));
            corrected.extend(self.correct_tail(&mut bytes, tail_start, checksums));
        }
        for offset in corrected {
            self.write_byte(path, offset, bytes[offset])?;
        }
        Ok(())
    }

    /// Corrects the blocks with which a table begins, and adds the offsets of wrong bytes to `corrected`. Returns where they end.
    fn correct_blocks(&mut self, bytes: &mut [u8], corrected: &mut Vec<usize>) -> usize {
        let mut start = 0;
        while let Some((header, data)) = block_at(bytes, start, corrected) {
            let matches_header = |data: &[u8]| xxh3_128(data) == header.checksum.into_u128();
            if !matches_header(&bytes[data.clone()]) {
                let wrong = self.search(&mut bytes[data.clone()], &matches_header);
                corrected.extend(wrong.map(|offset| data.start + offset));
            }
            start = data.end;
        }
        start
    }

    /// Returns the offset of the wrong byte in the file.
    fn correct_tail(&mut self, bytes: &mut [u8], start: usize, checksums: &HashSet<u128>) -> Option<usize> {
        let (head, tail) = bytes.split_at_mut(start);
        let mut after_head = Xxh3Default::new();
        after_head.update(head);
        let completes_file = |tail: &[u8]| {
            let mut hasher = after_head.clone();
            hasher.update(tail);
            checksums.contains(&hasher.digest128())
        };
        self.search(tail, &completes_file).map(|offset| start + offset)
    }

    fn search(&mut self, bytes: &mut [u8], is_right: &dyn Fn(&[u8]) -> bool) -> Option<usize> {
        if self.failed_searches >= FAILED_SEARCHES_MAX {
            return None;
        }
        let offset = correct_one_byte(bytes, is_right);
        self.failed_searches += u32::from(offset.is_none());
        offset
    }

    /// A crash cannot tear a write of one byte.
    fn write_byte(&mut self, path: &Path, offset: usize, byte: u8) -> io::Result<()> {
        let file = OpenOptions::new().write(true).open(path)?;
        file.write_all_at(&[byte], offset as u64)?;
        file.sync_all()?;
        self.has_changed_files = true;
        tracing::warn!(file = %path.display(), offset, "corrected a wrong byte in the item store; check the disk");
        Ok(())
    }
}

/// The number of a list of files, which is named `v<number>`.
fn list_number(path: &Path) -> Option<u64> {
    path.file_name()?.to_str()?.strip_prefix('v')?.parse().ok()
}

/// The header of the block at `start`, and the range of its data. Adds the offset of a wrong byte of the header to `corrected`.
fn block_at(bytes: &mut [u8], start: usize, corrected: &mut Vec<usize>) -> Option<(Header, Range<usize>)> {
    let decode = |mut encoded: &[u8]| Header::decode_from(&mut encoded).ok();
    let data_start = start + Header::serialized_len();
    let encoded = bytes.get_mut(start..data_start)?;
    if decode(encoded).is_none() {
        let offset = correct_one_byte(encoded, &|encoded| decode(encoded).is_some())?;
        corrected.push(start + offset);
    }
    let header = decode(encoded)?;
    let data = data_start..data_start + header.data_length as usize;
    (data.end <= bytes.len()).then_some((header, data))
}

/// Changes one byte so that `is_right` holds, and returns its offset. If no such change is found, `bytes` stay as they were.
fn correct_one_byte(bytes: &mut [u8], is_right: &dyn Fn(&[u8]) -> bool) -> Option<usize> {
    let length = bytes.len();
    // Single bits come first, because they are the usual damage.
    let one_bit = (1..=u8::MAX).filter(|bits| bits.is_power_of_two() && length <= ONE_BIT_BYTES_MAX);
    let more_bits = (1..=u8::MAX).filter(|bits| !bits.is_power_of_two() && length <= ANY_VALUE_BYTES_MAX);
    for wrong_bits in one_bit.chain(more_bits) {
        for offset in 0..length {
            bytes[offset] ^= wrong_bits;
            if is_right(bytes) {
                return Some(offset);
            }
            bytes[offset] ^= wrong_bits;
        }
    }
    None
}
