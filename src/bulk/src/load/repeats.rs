//! Finds two rows with the same key, in bounded memory. The later one would silently replace the earlier one.
//!
//! The first keys are kept in memory, so their repeats are found before they are written. The others go to temporary files, one for
//! each range of hashes, and are compared at the end.

use std::{
    collections::HashMap,
    fs::File,
    io::{self, BufReader, BufWriter, Read, Seek, Write},
};

use watertable_core::model::ItemKey;
use xxhash_rust::xxh3::xxh3_128;

/// As many as fit a hash table of 2^19 slots, which takes 17 MiB.
const KEYS_IN_MEMORY_MAX: usize = 450_000;
/// While a file is compared, it takes 32 bytes for each of its keys: 32 MB for a load of 100 million.
const FILES: usize = 100;

/// The lines of two rows with the same key.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Repeat {
    pub earlier: u64,
    pub later: u64,
}

pub(super) struct Repeats {
    /// The line of each key, by its hash.
    lines: HashMap<u128, u64>,
    lines_max: usize,
    /// Each has pairs of a hash and a line. Empty until memory is full.
    files: Vec<BufWriter<File>>,
}

impl Repeats {
    pub(super) fn new() -> Self {
        Self { lines: HashMap::new(), lines_max: KEYS_IN_MEMORY_MAX, files: Vec::new() }
    }

    /// Notes a row. Returns the repeat that it makes, if that is known now.
    pub(super) fn put(&mut self, key: &ItemKey, line: u64) -> io::Result<Option<Repeat>> {
        self.put_hash(xxh3_128(key.as_bytes()), line)
    }

    /// Notes a deletion: the key may come again.
    pub(super) fn delete(&mut self, key: &ItemKey) {
        self.lines.remove(&xxh3_128(key.as_bytes()));
    }

    fn put_hash(&mut self, hash: u128, line: u64) -> io::Result<Option<Repeat>> {
        if let Some(earlier) = self.lines.get(&hash) {
            return Ok(Some(Repeat { earlier: *earlier, later: line }));
        }
        if self.lines.len() < self.lines_max && self.files.is_empty() {
            self.lines.insert(hash, line);
            return Ok(None);
        }
        while self.files.len() < FILES {
            self.files.push(BufWriter::new(tempfile::tempfile()?));
        }
        let file = &mut self.files[(hash % FILES as u128) as usize];
        file.write_all(&hash.to_le_bytes())?;
        file.write_all(&line.to_le_bytes())?;
        Ok(None)
    }

    /// A repeat among the keys that did not fit into memory.
    pub(super) fn finish(self) -> io::Result<Option<Repeat>> {
        for file in self.files {
            let mut file = file.into_inner()?;
            let count = file.stream_position()? / (size_of::<u128>() + size_of::<u64>()) as u64;
            file.rewind()?;
            let mut file = BufReader::new(file);
            let mut rows = (0..count).map(|_| read_row(&mut file)).collect::<io::Result<Vec<_>>>()?;
            rows.sort_unstable();
            if let Some([(_, earlier), (_, later)]) =
                rows.array_windows().find(|[one, other]| one.0 == other.0)
            {
                return Ok(Some(Repeat { earlier: *earlier, later: *later }));
            }
        }
        Ok(None)
    }
}

fn read_row(file: &mut impl Read) -> io::Result<(u128, u64)> {
    let (mut hash, mut line) = ([0; size_of::<u128>()], [0; size_of::<u64>()]);
    file.read_exact(&mut hash)?;
    file.read_exact(&mut line)?;
    Ok((u128::from_le_bytes(hash), u64::from_le_bytes(line)))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The repeat that is found at once, and the one that is found at the end, if two keys fit into memory.
    fn repeats_of(hashes: &[u128]) -> (Option<Repeat>, Option<Repeat>) {
        let mut repeats = Repeats { lines_max: 2, ..Repeats::new() };
        let at_once = hashes.iter().zip(1..).find_map(|(hash, line)| repeats.put_hash(*hash, line).unwrap());
        (at_once, repeats.finish().unwrap())
    }

    #[test]
    fn a_repeat_is_found_whether_or_not_its_key_fits_into_memory() {
        assert_eq!(repeats_of(&[1, 2, 3, 103, 4]), (None, None));
        assert_eq!(repeats_of(&[1, 2, 3, 2]), (Some(Repeat { earlier: 2, later: 4 }), None));
        assert_eq!(repeats_of(&[1, 2, 3, 103, 3]), (None, Some(Repeat { earlier: 3, later: 5 })));
    }
}
