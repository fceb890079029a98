//! Corrects the files of a store that does not open.
//!
//! fjall needs a few small parts of every file to open at all, such as the metadata and the top-level index. One flipped bit
//! there would cost the node all its items.
//!
//! A lost sector is restored from the file's [parity](super::parity). Without parity, one wrong byte can still be corrected, because
//! these parts have checksums of 128 bits. Every other value of every byte is tried, and a value that makes the checksum match is
//! the original one.
//!
//! | the wrong byte is in                   | what confirms the correction                         |
//! |----------------------------------------|------------------------------------------------------|
//! | `current`, which names the list        | the number and the checksum of a list                |
//! | a block                                | the checksums in the block's header                  |
//! | the table of contents, or the trailer  | the checksum in the trailer                          |
//! | the rest of the list of files          | the checksum in `current`                            |
//! | the rest of the end of any other file  | the checksum of the whole file, which the list holds |

use std::{
    collections::HashSet,
    fs::{self, OpenOptions},
    io,
    ops::Range,
    os::unix::fs::FileExt,
    path::Path,
};

use bytes::Buf;
use lsm_tree::{
    coding::Decode,
    file::{BLOBS_FOLDER, CURRENT_VERSION_FILE, MAGIC_BYTES, TABLES_FOLDER},
    table::block::Header,
};
use xxhash_rust::xxh3::{Xxh3Default, xxh3_128};

use super::{
    files::{
        KEYSPACES, VERSION, check_file, checksums_in, children, current_list, parse_pointer, replace_file,
    },
    parity::Record,
};
use crate::sectors::is_lack_of_room;

/// A file is read into memory whole. A larger one is left as it is.
const FILE_BYTES_MAX: u64 = 256 * 1024 * 1024;
/// The time of a search grows with the square of the length. So all values are tried only in a part up to this length.
const ANY_VALUE_BYTES_MAX: usize = 8 * 1024;
/// In a longer part, up to this length, only single bits are tried.
const ONE_BIT_BYTES_MAX: usize = 128 * 1024;
/// How much of the end of a file is searched. That is enough for the metadata, with two keys, and for the table of contents.
const TAIL_BYTES: usize = 8 * 1024;
/// How much of the end of a file is enough for the table of contents and the trailer.
const CONTENTS_BYTES: usize = 1024;
/// A search in a block takes about a second if it finds nothing. After this many, the damage is too heavy to search more blocks.
const FAILED_SEARCHES_MAX: u32 = 16;
/// The content of the file `version`, in the stores of all releases.
const KNOWN_VERSION: &[u8] = b"FJL\x03";
/// The content that a later release may write. No single bit turns the known version into one of these.
const LATER_VERSIONS: [&[u8]; 3] = [b"FJL\x04", b"FJL\x05", b"FJL\x06"];
/// If `current` has a number that is up to this much above that of the newest list, the list is missing. Other numbers are garbage.
const MISSING_LISTS_MAX: u64 = 1 << 20;
/// The beginning of a file's trailer: a magic number, the format's version, and the kind of checksum.
const TRAILER_MAGIC: &[u8] = b"SFA!\x01\x00";
/// The rest of a trailer is the checksum (16 bytes), the offset (8) and the length (8) of the table of contents.
const TRAILER_BYTES: usize = TRAILER_MAGIC.len() + 32;

/// What the correction of a store has achieved.
#[derive(Default)]
pub(crate) struct Correction {
    pub has_changed_files: bool,
    /// The error of a correction that may succeed once the disk has more free space.
    pub lack_of_room: Option<io::Error>,
}

/// Corrects what it can in the store at `path`, which must not be open.
pub(crate) fn correct_store(path: &Path) -> Correction {
    tracing::info!(path = %path.display(), "the item store does not open; checking its files");
    let mut corrector = Corrector::new(path);
    if let Err(error) = corrector.restore_version() {
        corrector.note_failure(&path.join(VERSION), error);
    }
    for keyspace in children(&path.join(KEYSPACES)).unwrap_or_default() {
        if let Err(error) = corrector.correct_keyspace(&keyspace) {
            corrector.note_failure(&keyspace, error);
        }
    }
    corrector.correction
}

/// Restores the lost sectors that have parity, in a store that is known to be damaged, and is not open. A repair that follows then
/// needs fewer items from other nodes, or none.
pub(crate) fn restore_store(path: &Path) {
    let mut corrector = Corrector::new(path);
    for keyspace in children(&path.join(KEYSPACES)).unwrap_or_default() {
        if let Err(error) = corrector.restore_listed_files(&keyspace) {
            corrector.note_failure(&keyspace, error);
        }
    }
}

/// What a file holds.
#[derive(Clone, Copy)]
enum Kind {
    List,
    Table,
    Blob,
}

struct Corrector<'a> {
    store: &'a Path,
    failed_searches: u32,
    correction: Correction,
}

impl<'a> Corrector<'a> {
    fn new(store: &'a Path) -> Self {
        Self { store, failed_searches: 0, correction: Correction::default() }
    }

    fn note_failure(&mut self, path: &Path, error: io::Error) {
        tracing::warn!(%error, path = %path.display(), "could not check or correct a part of the item store");
        if is_lack_of_room(&error) {
            self.correction.lack_of_room = Some(error);
        }
    }

    fn restore_version(&mut self) -> io::Result<()> {
        let path = self.store.join(VERSION);
        let found = read_unless_bad_sector(&path)?;
        if found == KNOWN_VERSION || LATER_VERSIONS.contains(&&found[..]) {
            return Ok(());
        }
        self.overwrite(&path, KNOWN_VERSION)
    }

    fn correct_keyspace(&mut self, keyspace: &Path) -> io::Result<()> {
        self.restore_pointer(keyspace)?;
        self.correct_pointer(keyspace)?;
        let Some(list) = current_list(keyspace)? else { return Ok(()) };
        self.correct_file(&list.path, Kind::List, &HashSet::from([list.checksum]))?;

        let checksums = checksums_in(&list.path)?;
        for (folder, kind) in [(TABLES_FOLDER, Kind::Table), (BLOBS_FOLDER, Kind::Blob)] {
            for file in children(&keyspace.join(folder))? {
                if let Err(error) = self.correct_file(&file, kind, &checksums) {
                    self.note_failure(&file, error);
                }
            }
        }
        Ok(())
    }

    /// Makes `current` name the newest list, if that list has a parity record. A list gets a record only once `current` has named it.
    fn restore_pointer(&mut self, keyspace: &Path) -> io::Result<()> {
        let named = current_list(keyspace).ok().flatten();
        if named.is_some_and(|list| check_file(&list.path, list.checksum).is_ok()) {
            return Ok(());
        }
        let Some(newest) = children(keyspace)?.iter().filter_map(|file| list_number(file)).max() else {
            return Ok(());
        };
        let list = keyspace.join(format!("v{newest}"));
        let Some(record) = Record::load(self.store, &list) else { return Ok(()) };
        self.restore_sectors(&list, &HashSet::from([record.checksum]))?;

        let pointer = keyspace.join(CURRENT_VERSION_FILE);
        let found = parse_pointer(&read_unless_bad_sector(&pointer)?);
        // An older list would bring back old items.
        let missing_lists = newest + 1..=newest + MISSING_LISTS_MAX;
        let names_missing_list = found
            .is_some_and(|(number, checksum)| missing_lists.contains(&number) && checksum != record.checksum);
        if names_missing_list || found == Some((newest, record.checksum)) {
            return Ok(());
        }
        // The last byte says that the checksum is an XXH3.
        self.overwrite(&pointer, &[&newest.to_le_bytes()[..], &record.checksum.to_le_bytes(), &[0]].concat())
    }

    /// Restores the lost sectors of a file, if its parity record is of a file with one of the `checksums`.
    fn restore_sectors(&mut self, path: &Path, checksums: &HashSet<u128>) -> io::Result<()> {
        let record = Record::load(self.store, path).filter(|record| checksums.contains(&record.checksum));
        let Some(record) = record else { return Ok(()) };
        self.correction.has_changed_files |= record.restore(self.store, path)?;
        Ok(())
    }

    /// Restores the lost sectors of the tables and blob files in a keyspace's list.
    fn restore_listed_files(&mut self, keyspace: &Path) -> io::Result<()> {
        let Some(list) = current_list(keyspace)? else { return Ok(()) };
        let checksums = checksums_in(&list.path)?;
        for folder in [TABLES_FOLDER, BLOBS_FOLDER] {
            for file in children(&keyspace.join(folder))? {
                self.restore_sectors(&file, &checksums)?;
            }
        }
        Ok(())
    }

    /// Corrects `current`, if only one of its bytes differs from the number and the checksum of a list.
    fn correct_pointer(&mut self, keyspace: &Path) -> io::Result<()> {
        let pointer = keyspace.join(CURRENT_VERSION_FILE);
        for list in children(keyspace)? {
            let Some(number) = list_number(&list) else { continue };
            let checksum = xxh3_128(&fs::read(&list)?);
            self.correct_beginning(&pointer, &[&number.to_le_bytes()[..], &checksum.to_le_bytes()].concat())?;
        }
        Ok(())
    }

    /// Makes a small file begin with `expected`, if only one byte differs.
    fn correct_beginning(&mut self, path: &Path, expected: &[u8]) -> io::Result<()> {
        let found = fs::read(path)?;
        let Some(found) = found.get(..expected.len()) else { return Ok(()) };
        let wrong: Vec<usize> = (0..found.len()).filter(|at| found[*at] != expected[*at]).collect();
        match wrong[..] {
            [offset] => self.write_byte(path, offset, expected[offset]),
            _ => Ok(()),
        }
    }

    /// Corrects a list, a table or a blob file. An intact file has one of the `checksums`.
    fn correct_file(&mut self, path: &Path, kind: Kind, checksums: &HashSet<u128>) -> io::Result<()> {
        self.restore_sectors(path, checksums)?;
        if fs::metadata(path)?.len() > FILE_BYTES_MAX {
            return Ok(());
        }
        let mut bytes = fs::read(path)?;
        let is_intact = |bytes: &[u8]| checksums.contains(&xxh3_128(bytes));
        if is_intact(&bytes) {
            return Ok(());
        }
        let tail_start = bytes.len().saturating_sub(TAIL_BYTES);
        let mut corrected = Vec::from_iter(correct_contents(&mut bytes));
        let unchecked_start = match kind {
            Kind::List => 0,
            Kind::Table => self.correct_blocks(&mut bytes, 0, &mut corrected).max(tail_start),
            // The only block of a blob file is its metadata.
            Kind::Blob => self.correct_blocks(&mut bytes, tail_start, &mut corrected),
        };
        // A file without a table of contents is one that a crash has left unfinished, or is heavily damaged.
        if has_intact_contents(&bytes) && !is_intact(&bytes) {
            corrected.extend(correct_tail(&mut bytes, unchecked_start, checksums));
        }
        for offset in corrected {
            self.write_byte(path, offset, bytes[offset])?;
        }
        Ok(())
    }

    /// Corrects the blocks from `start` on, and adds the offsets of wrong bytes to `corrected`. Returns the offset of the first
    /// byte that is in no block.
    fn correct_blocks(&mut self, bytes: &mut [u8], mut start: usize, corrected: &mut Vec<usize>) -> usize {
        let mut first_gap = None;
        while start < bytes.len() {
            let Some((header, data)) = block_at(bytes, start, corrected) else {
                first_gap.get_or_insert(start);
                // More blocks follow after another section of the file, and after a lost sector.
                start = next_header(bytes, start + 1);
                continue;
            };
            let matches_header = |data: &[u8]| xxh3_128(data) == header.checksum.into_u128();
            if !matches_header(&bytes[data.clone()]) && self.failed_searches < FAILED_SEARCHES_MAX {
                match correct_one_byte(&mut bytes[data.clone()], &matches_header) {
                    Some(offset) => corrected.push(data.start + offset),
                    None => self.failed_searches += 1,
                }
            }
            start = data.end;
        }
        first_gap.unwrap_or(bytes.len())
    }

    /// Replaces the content of a damaged file that is smaller than a sector.
    fn overwrite(&mut self, path: &Path, content: &[u8]) -> io::Result<()> {
        replace_file(self.store, path, |file| file.write_all(content))?;
        self.correction.has_changed_files = true;
        tracing::warn!(file = %path.display(), "restored a file of the item store; check the disk");
        Ok(())
    }

    /// A crash cannot tear a write of one byte.
    fn write_byte(&mut self, path: &Path, offset: usize, byte: u8) -> io::Result<()> {
        let file = OpenOptions::new().write(true).open(path)?;
        file.write_all_at(&[byte], offset as u64)?;
        file.sync_all()?;
        self.correction.has_changed_files = true;
        tracing::warn!(file = %path.display(), offset, "corrected a wrong byte in the item store; check the disk");
        Ok(())
    }
}

/// The content of a small file. A bad sector gives no bytes.
fn read_unless_bad_sector(path: &Path) -> io::Result<Vec<u8>> {
    match fs::read(path) {
        Err(error) if watertable_platform::is_bad_sector(&error) => Ok(Vec::new()),
        result => result,
    }
}

/// The number of a list of files, which is named `v<number>`.
fn list_number(path: &Path) -> Option<u64> {
    path.file_name()?.to_str()?.strip_prefix('v')?.parse().ok()
}

/// Whether the bytes end with a table of contents and a trailer that match.
fn has_intact_contents(file: &[u8]) -> bool {
    let Some((before, trailer)) = file.split_last_chunk::<TRAILER_BYTES>() else { return false };
    let Some(mut fields) = trailer.strip_prefix(TRAILER_MAGIC) else { return false };
    let checksum = fields.get_u128_le();
    let offset = fields.get_u64_le();
    let length = fields.get_u64_le();
    let contents = usize::try_from(offset).ok().and_then(|offset| before.get(offset..));
    contents.is_some_and(|contents| contents.len() as u64 == length && xxh3_128(contents) == checksum)
}

/// Corrects the table of contents or the trailer of a file. Returns the offset of the wrong byte.
fn correct_contents(bytes: &mut [u8]) -> Option<usize> {
    if has_intact_contents(bytes) {
        return None;
    }
    let end = bytes.len().saturating_sub(CONTENTS_BYTES)..bytes.len();
    correct_one_byte_in(bytes, end, &has_intact_contents)
}

/// Corrects a byte from `start` on, so that the whole file has one of the `checksums`. Returns the offset of that byte.
fn correct_tail(bytes: &mut [u8], start: usize, checksums: &HashSet<u128>) -> Option<usize> {
    let (head, tail) = bytes.split_at_mut(start);
    let mut after_head = Xxh3Default::new();
    after_head.update(head);
    let completes_file = |tail: &[u8]| {
        let mut hasher = after_head.clone();
        hasher.update(tail);
        checksums.contains(&hasher.digest128())
    };
    correct_one_byte(tail, &completes_file).map(|offset| start + offset)
}

/// The offset of the first header of a block from `start` on, or the end of the file. One byte of the magic number may be wrong.
fn next_header(bytes: &[u8], start: usize) -> usize {
    let is_magic =
        |found: &[u8]| found.iter().zip(MAGIC_BYTES).filter(|(found, magic)| **found != *magic).count() <= 1;
    let distance = bytes[start..].windows(MAGIC_BYTES.len()).position(is_magic);
    distance.map_or(bytes.len(), |distance| start + distance)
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
    correct_one_byte_in(bytes, 0..bytes.len(), is_right)
}

/// The same, where the wrong byte is known to have one of these `offsets`.
fn correct_one_byte_in(
    bytes: &mut [u8],
    offsets: Range<usize>,
    is_right: &dyn Fn(&[u8]) -> bool,
) -> Option<usize> {
    let length = offsets.len();
    // Single bits come first, because they are the usual damage.
    let one_bit = (1..=u8::MAX).filter(|bits| bits.is_power_of_two() && length <= ONE_BIT_BYTES_MAX);
    let more_bits = (1..=u8::MAX).filter(|bits| !bits.is_power_of_two() && length <= ANY_VALUE_BYTES_MAX);
    for wrong_bits in one_bit.chain(more_bits) {
        for offset in offsets.clone() {
            bytes[offset] ^= wrong_bits;
            if is_right(bytes) {
                return Some(offset);
            }
            bytes[offset] ^= wrong_bits;
        }
    }
    None
}
