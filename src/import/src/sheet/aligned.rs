//! A zip file whose local headers have the times of its central directory.
//!
//! Some programs write two different times for one part. The `zip` crate refuses that, though it changes nothing in the
//! content. Source: PKWARE's APPNOTE.TXT, sections 4.3.7 and 4.3.12.

use std::{
    collections::BTreeMap,
    io::{self, BufReader, Read, Seek, SeekFrom},
};

use zip::ZipArchive;

/// Where the time and the date are in a local header, and in a header of the central directory.
const LOCAL_TIME_AT: u64 = 10;
const CENTRAL_TIME_AT: u64 = 12;
/// A workbook has far fewer parts.
const PARTS_MAX: usize = 10_000;

pub(super) struct Aligned<R> {
    file: R,
    position: u64,
    /// The bytes that are read instead of the file's, by their positions.
    patches: BTreeMap<u64, u8>,
}

impl<R: Read + Seek> Aligned<R> {
    pub(super) fn new(mut file: R) -> io::Result<Self> {
        let archive = ZipArchive::new(BufReader::new(&mut file))?;
        let headers = (0..archive.len().min(PARTS_MAX)).map(|index| {
            archive.by_index_data(index).map(|part| (part.header_start(), part.central_header_start()))
        });
        let headers: Vec<(u64, u64)> = headers.collect::<Result<_, _>>()?;
        let mut patches = BTreeMap::new();
        for (local, central) in headers {
            let mut time = [0; 4];
            file.seek(SeekFrom::Start(central + CENTRAL_TIME_AT))?;
            file.read_exact(&mut time)?;
            patches
                .extend((0..).zip(time).map(|(at, byte)| (local.saturating_add(LOCAL_TIME_AT + at), byte)));
        }
        file.rewind()?;
        Ok(Self { file, position: 0, patches })
    }
}

impl<R: Read> Read for Aligned<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let length = self.file.read(buffer)?;
        let start = self.position;
        self.position += length as u64;
        for (at, byte) in self.patches.range(start..self.position) {
            buffer[(at - start) as usize] = *byte;
        }
        Ok(length)
    }
}

impl<R: Seek> Seek for Aligned<R> {
    fn seek(&mut self, to: SeekFrom) -> io::Result<u64> {
        self.position = self.file.seek(to)?;
        Ok(self.position)
    }
}
