//! Parity for the ends of fjall's files, so that a lost sector does not keep the store from opening.
//!
//! fjall opens only if it can read the end of every file: the metadata, the trailer and the top-level index. The states of the
//! partitions come just before the index. A lost sector there would make all other items of the node unreadable, too.
//!
//! So each file has a *parity record* in the folder `parity`. Its content is:
//!
//! | bytes     | field                                                                        |
//! |-----------|------------------------------------------------------------------------------|
//! | 16        | the XXH3 of the whole file, by which fjall's lists know the file             |
//! | 8, 8      | where the covered range begins, and the file's length                        |
//! | 2 sectors | the inverted XOR of the range's even sectors, and that of its odd sectors    |
//! | 8 each    | the XXH3 of each sector of the range, which tells which sector is lost       |
//! | 16        | the XXH3 of the record up to here                                            |
//!
//! Numbers are little-endian. Records are never synced. A record that is missing or damaged is written again after the next start.

pub(super) mod writer;

use std::{
    collections::BTreeMap,
    fs::{self, File},
    io::{self, Write},
    ops::Range,
    os::unix::fs::FileExt,
    path::{Path, PathBuf},
};

use bytes::{Buf, BufMut};
use xxhash_rust::xxh3::{xxh3_64, xxh3_128};

use super::files::{ListedFile, check_file, replace_file};
use crate::{
    error::Damage,
    sectors::{check_room_for_copy, write_in_place},
    space::FreeBytes,
};

const FOLDER: &str = "parity";
const SECTOR_BYTES: usize = 4096;
/// Sectors take turns in two groups, so that damage across the border of two sectors can be restored.
const GROUPS: usize = 2;
/// A record covers all that follows a file's items, and this much before. The states of the partitions sort after the items.
const STATES_BYTES: u64 = 512 * 1024;

type Sector = [u8; SECTOR_BYTES];

/// The parity record of one file.
pub(super) struct Record {
    /// The checksum of the whole file.
    pub checksum: u128,
    /// From the beginning of a sector to the end of the file.
    covered: Range<u64>,
    parities: [Sector; GROUPS],
    sector_checksums: Vec<u64>,
}

/// Where the record of a file is. The record of `keyspaces/1/tables/7` is `parity/keyspaces.1.tables.7`.
fn record_path(store: &Path, file: &Path) -> PathBuf {
    let relative = file.strip_prefix(store).expect("the file belongs to the store");
    store.join(FOLDER).join(relative.to_string_lossy().replace('/', "."))
}

impl Record {
    /// Reads the end of a file.
    fn compute(listed: &ListedFile) -> io::Result<Self> {
        let file = File::open(&listed.path)?;
        let length = file.metadata()?.len();
        let start = listed.index_offset.unwrap_or(length).min(length).saturating_sub(STATES_BYTES);
        let sector_start = start - start % SECTOR_BYTES as u64;
        let mut record = Self {
            checksum: listed.checksum,
            covered: sector_start..length,
            parities: [[u8::MAX; SECTOR_BYTES]; GROUPS],
            sector_checksums: Vec::new(),
        };
        for number in 0..sector_count(&record.covered) {
            let sector = record.read_sector(&file, record.offset_of(number))?;
            record.sector_checksums.push(xxh3_64(&sector));
            xor(&mut record.parities[number % GROUPS], &sector);
        }
        Ok(record)
    }

    /// The record of a file of the store, unless that record is missing or damaged.
    pub(super) fn load(store: &Path, file: &Path) -> Option<Self> {
        let bytes = fs::read(record_path(store, file)).ok()?;
        let (mut fields, own_checksum) = bytes.split_last_chunk()?;
        if xxh3_128(fields) != u128::from_le_bytes(*own_checksum) {
            return None;
        }
        let checksum = fields.try_get_u128_le().ok()?;
        let start = fields.try_get_u64_le().ok()?;
        let end = fields.try_get_u64_le().ok()?;
        let mut parities = [[0; SECTOR_BYTES]; GROUPS];
        fields.try_copy_to_slice(parities.as_flattened_mut()).ok()?;
        let sector_checksums = (0..sector_count(&(start..end))).map(|_| fields.try_get_u64_le().ok());
        let sector_checksums = sector_checksums.collect::<Option<_>>()?;
        Some(Self { checksum, covered: start..end, parities, sector_checksums })
    }

    fn encode(&self) -> Vec<u8> {
        let mut bytes = Vec::new();
        bytes.put_u128_le(self.checksum);
        bytes.put_u64_le(self.covered.start);
        bytes.put_u64_le(self.covered.end);
        bytes.put_slice(self.parities.as_flattened());
        for checksum in &self.sector_checksums {
            bytes.put_u64_le(*checksum);
        }
        bytes.put_u128_le(xxh3_128(&bytes));
        bytes
    }

    /// The offset of a covered sector.
    fn offset_of(&self, number: usize) -> u64 {
        self.covered.start + (number * SECTOR_BYTES) as u64
    }

    /// The last sector of a file may be short.
    fn length_at(&self, offset: u64) -> usize {
        (self.covered.end - offset).min(SECTOR_BYTES as u64) as usize
    }

    /// A short sector is filled up with zeros.
    fn read_sector(&self, file: &File, offset: u64) -> io::Result<Sector> {
        let mut sector = [0; SECTOR_BYTES];
        file.read_exact_at(&mut sector[..self.length_at(offset)], offset)?;
        Ok(sector)
    }

    /// Restores the lost sectors of a file of the store, as far as the parity allows. Returns whether it has changed the file.
    pub(super) fn restore(&self, store: &Path, path: &Path) -> io::Result<bool> {
        let file = File::open(path)?;
        let rebuilt: BTreeMap<u64, Sector> =
            (0..GROUPS).filter_map(|group| self.rebuild_lost_sector(&file, group)).collect();
        // The record may have been computed from a byte that was wrong then, and has been corrected since.
        if rebuilt.is_empty() || check_file(path, self.checksum).is_ok() {
            return Ok(false);
        }
        let sectors: Vec<(u64, &[u8])> =
            rebuilt.iter().map(|(offset, sector)| (*offset, &sector[..self.length_at(*offset)])).collect();
        if write_in_place(path, &sectors).is_err() {
            check_room_for_copy(self.covered.end, FreeBytes::of(store).get())?;
            replace_file(store, path, |copy| self.write_restored(&file, &rebuilt, copy))?;
        }
        for offset in rebuilt.keys() {
            tracing::warn!(file = %path.display(), offset, "restored a sector of the item store; check the disk");
        }
        Ok(true)
    }

    /// Copies a whole file, with the `rebuilt` sectors in place of the lost ones.
    fn write_restored(
        &self,
        file: &File,
        rebuilt: &BTreeMap<u64, Sector>,
        copy: &mut dyn Write,
    ) -> io::Result<()> {
        for offset in (0..self.covered.end).step_by(SECTOR_BYTES) {
            let sector = match rebuilt.get(&offset) {
                Some(sector) => *sector,
                None => self.read_unless_lost(file, offset)?,
            };
            copy.write_all(&sector[..self.length_at(offset)])?;
        }
        Ok(())
    }

    /// A sector that cannot be read gives zeros. These fail the checksums of their blocks, so the damage stays known.
    fn read_unless_lost(&self, file: &File, offset: u64) -> io::Result<Sector> {
        match self.read_sector(file, offset) {
            Err(error) if Damage::explains_read(&error) => Ok([0; SECTOR_BYTES]),
            read => read,
        }
    }

    /// The offset and the original content of a group's lost sector. `None`: the group has lost no sector, or more than one.
    fn rebuild_lost_sector(&self, file: &File, group: usize) -> Option<(u64, Sector)> {
        let mut rebuilt = self.parities[group].map(|byte| !byte);
        let mut lost = Vec::new();
        for number in (group..self.sector_checksums.len()).step_by(GROUPS) {
            match self.read_sector(file, self.offset_of(number)) {
                Ok(sector) if xxh3_64(&sector) == self.sector_checksums[number] => xor(&mut rebuilt, &sector),
                Ok(_) | Err(_) => lost.push(number),
            }
        }
        let [number] = lost[..] else { return None };
        assert_eq!(xxh3_64(&rebuilt), self.sector_checksums[number], "the parity is of these sectors");
        Some((self.offset_of(number), rebuilt))
    }
}

fn sector_count(covered: &Range<u64>) -> usize {
    (covered.end - covered.start).div_ceil(SECTOR_BYTES as u64) as usize
}

fn xor(sum: &mut Sector, sector: &Sector) {
    for (sum, byte) in sum.iter_mut().zip(sector) {
        *sum ^= byte;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Overwrites some ranges of a file that is larger than its covered end. Returns whether its record restores the file.
    fn is_restored(lost: &[Range<usize>]) -> bool {
        let store = tempfile::tempdir().unwrap();
        let path = store.path().join("file");
        let intact: Vec<u8> = (0..LENGTH).map(|offset| (offset % 251) as u8).collect();
        fs::write(&path, &intact).unwrap();
        let listed =
            ListedFile { path: path.clone(), checksum: xxh3_128(&intact), index_offset: Some(800_000) };
        fs::create_dir(store.path().join(FOLDER)).unwrap();
        fs::write(record_path(store.path(), &path), Record::compute(&listed).unwrap().encode()).unwrap();
        let mut damaged = intact.clone();
        for range in lost {
            damaged[range.clone()].fill(0);
        }
        fs::write(&path, &damaged).unwrap();

        Record::load(store.path(), &path).unwrap().restore(store.path(), &path).unwrap();
        let found = fs::read(&path).unwrap();
        assert!(found == intact || found == damaged);
        found == intact
    }

    const LENGTH: usize = 1_000_000;

    #[test]
    fn any_4096_bytes_near_the_end_are_restored() {
        for distance in [0, 1, 576, 4096, 10_000, 700_000] {
            let lost = LENGTH - distance - SECTOR_BYTES..LENGTH - distance;
            assert!(is_restored(&[lost]), "{distance}");
        }
    }

    #[test]
    fn two_lost_sectors_of_one_group_are_left_as_they_are() {
        let first = 900_000;
        let second = first + GROUPS * SECTOR_BYTES;
        assert!(!is_restored(&[first..first + 10, second..second + 10]));
    }
}
