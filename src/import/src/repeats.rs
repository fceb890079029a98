//! Finds two rows with the same key, in bounded memory. The later one would silently replace the earlier one.
//!
//! The first keys are kept in memory, so their repeats are found before they are written. The others go to temporary files, one for
//! each range of hashes, and are compared at the end.

use std::{
    collections::HashMap,
    fs::File,
    io::{self, BufReader, BufWriter, Read, Seek, Write},
};

use xxhash_rust::xxh3::xxh3_128;

use super::Entry;

const ADVICE: &str =
    "if the table needs a sort key, delete it and load with --sort; --last-wins keeps the last row";

/// As many as fit a hash table of 2^19 slots, which takes 17 MiB.
const KEYS_IN_MEMORY_MAX: usize = 450_000;
/// While a file is compared, it takes 32 bytes for each of its keys: 32 MB for a load of 100 million.
const FILES: usize = 100;

/// The lines of two rows with the same key.
#[derive(Debug, PartialEq, Eq)]
struct Repeat {
    earlier: u64,
    later: u64,
}

/// The keys of the rows so far. All errors of its methods are those of temporary files.
pub struct Repeats {
    /// The line of each key, by its hash.
    lines: HashMap<u128, u64>,
    lines_max: usize,
    /// Each has pairs of a hash and a line. Empty until memory is full.
    files: Vec<BufWriter<File>>,
}

impl Default for Repeats {
    fn default() -> Self {
        Self { lines: HashMap::new(), lines_max: KEYS_IN_MEMORY_MAX, files: Vec::new() }
    }
}

impl Repeats {
    /// Notes an entry, and makes it a bad one if it is known to repeat a key. After a deletion, a key may come again.
    pub fn check(&mut self, entry: &mut Entry) -> io::Result<()> {
        let Ok(change) = &entry.change else { return Ok(()) };
        let Some(key) = change.key.as_ref().filter(|_| !change.is_exported) else { return Ok(()) };
        let hash = xxh3_128(key.as_bytes());
        if change.is_deletion {
            self.lines.remove(&hash);
        } else if let Some(repeat) = self.put_hash(hash, entry.origin.place.line)? {
            entry.change = Err(format!("line {} has the same key; {ADVICE}", repeat.earlier));
        }
        Ok(())
    }

    /// Describes a repeat among the keys that did not fit into memory.
    pub fn finish(self) -> io::Result<Option<String>> {
        let repeat = self.late_repeat()?;
        Ok(repeat.map(|Repeat { earlier, later }| {
            format!("lines {earlier} and {later} have the same key, so one replaces the other; {ADVICE}")
        }))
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

    fn late_repeat(self) -> io::Result<Option<Repeat>> {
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
        let mut repeats = Repeats { lines_max: 2, ..Repeats::default() };
        let at_once = hashes.iter().zip(1..).find_map(|(hash, line)| repeats.put_hash(*hash, line).unwrap());
        (at_once, repeats.late_repeat().unwrap())
    }

    #[test]
    fn a_repeat_is_found_whether_or_not_its_key_fits_into_memory() {
        assert_eq!(repeats_of(&[1, 2, 3, 103, 4]), (None, None));
        assert_eq!(repeats_of(&[1, 2, 3, 2]), (Some(Repeat { earlier: 2, later: 4 }), None));
        assert_eq!(repeats_of(&[1, 2, 3, 103, 3]), (None, Some(Repeat { earlier: 3, later: 5 })));
    }
}
