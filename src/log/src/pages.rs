//! Writes a segment in whole pages, and past the system's cache where the file system allows it.
//!
//! What is written is seldom read from the file soon: readers that keep up find it in the tail. Putting it into the cache,
//! after the zeros that came before it, took an eighth of the CPU time of a busy node. Reads still go through the cache, for
//! its read-ahead; the system drops from it what is overwritten here.
//!
//! A page that is written again begins with the same bytes as before. So a crash cannot harm frames that were durable, as
//! long as the disk writes a sector wholly or not at all. Writing through the cache relies on that, too.

use std::{io, path::Path, sync::Arc};

use super::files::{File, Files};

/// Direct writes begin and end at multiples of this, in the file and in memory.
pub(super) const PAGE_BYTES: u64 = 4096;
const PAGE: usize = PAGE_BYTES as usize;
/// Most bytes that are given to the system at once, besides the rest of their first and last page.
const STEP_BYTES: usize = 1 << 20;
/// The same for zeros, which commits should not have to wait for.
const ZEROS_BYTES: usize = 256 << 10;

/// See above.
pub(super) struct Pages {
    cached: Arc<dyn File>,
    direct: Option<Arc<dyn File>>,
    /// Has aligned room for a step, which begins with the last page that was written.
    memory: Vec<u8>,
    /// Where the last write ended, if `memory` has its last page.
    end: Option<u64>,
}

impl Pages {
    /// For the open file at `path`.
    pub(crate) fn open(files: &dyn Files, file: &Arc<dyn File>, path: &Path) -> Self {
        let memory = vec![0; STEP_BYTES + 2 * PAGE];
        Self { cached: file.clone(), direct: files.open_direct(path), memory, end: None }
    }

    /// Writes `bytes` at `offset`, and zeros behind them up to the end of their last page.
    pub(crate) fn write(&mut self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        let mut steps = (offset..).step_by(STEP_BYTES).zip(bytes.chunks(STEP_BYTES));
        steps.try_for_each(|(offset, bytes)| self.step(offset, bytes))
    }

    /// Writes zeros over the pages that begin in `from..to`.
    pub(crate) fn zero(&mut self, from: u64, to: u64) -> io::Result<()> {
        self.end = None;
        aligned(&mut self.memory)[..ZEROS_BYTES].fill(0);
        let mut steps = (from.next_multiple_of(PAGE_BYTES)..to).step_by(ZEROS_BYTES);
        steps
            .try_for_each(|at| self.put(at, ZEROS_BYTES.min((to - at) as usize).next_multiple_of(PAGE), true))
    }

    fn step(&mut self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        let before = (offset % PAGE_BYTES) as usize;
        let end = before + bytes.len();
        let length = end.next_multiple_of(PAGE);
        // What else is in the first page is known only if it was written here.
        let is_known = self.end.take() == Some(offset) || before == 0;
        let pages = aligned(&mut self.memory);
        pages[before..end].copy_from_slice(bytes);
        pages[end..length].fill(0);
        self.put(offset, length, is_known)?;
        aligned(&mut self.memory).copy_within(end - end % PAGE..end, 0);
        self.end = (is_known || end >= PAGE).then_some(offset + bytes.len() as u64);
        Ok(())
    }

    /// Writes so many bytes of memory to the page of `offset`; what is before `offset` only if it `is_known`.
    fn put(&mut self, offset: u64, length: usize, is_known: bool) -> io::Result<()> {
        let (pages, before) = (&aligned(&mut self.memory)[..length], offset % PAGE_BYTES);
        if let Some(direct) = self.direct.as_ref().filter(|_| is_known) {
            match direct.write_at(offset - before, pages) {
                // Some file systems say only now that they cannot do it.
                Err(error) if error.kind() == io::ErrorKind::InvalidInput => self.direct = None,
                written => return written,
            }
        }
        self.cached.write_at(offset, &pages[before as usize..])
    }
}

/// The part of `memory` that begins at a page.
fn aligned(memory: &mut [u8]) -> &mut [u8] {
    let skipped = memory.as_ptr().addr().wrapping_neg() % PAGE;
    &mut memory[skipped..]
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::{MemoryFiles, StdFiles};

    fn contents(file: &dyn File) -> io::Result<Vec<u8>> {
        let mut bytes = vec![0; file.length()? as usize];
        file.read_at(0, &mut bytes).map(|()| bytes)
    }

    /// Each write goes on behind the last one, unless it has an offset of its own.
    fn check(files: &dyn Files, path: &Path, writes: &[(Option<usize>, usize)]) -> io::Result<()> {
        let file = files.create(path)?;
        let (mut expected, mut end) = (b"a header".to_vec(), 8);
        file.write_at(0, &expected)?;
        let mut pages = Pages::open(files, &file, path);
        for (number, (offset, length)) in (1..).zip(writes) {
            let offset = offset.unwrap_or(end);
            end = offset + length;
            pages.write(offset as u64, &vec![number; *length])?;
            expected.resize(expected.len().max(end.next_multiple_of(PAGE)), 0);
            expected[offset..end].fill(number);
            expected[end..end.next_multiple_of(PAGE)].fill(0);
            assert!(contents(&*file)? == expected, "after write {number}"); // and the file is in the cache again
        }
        Ok(())
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(32))]
        #[test]
        fn a_write_keeps_what_is_before_it_and_clears_the_rest_of_its_page(writes in prop::collection::vec(
            (prop::option::weighted(0.3, 0..5 * PAGE), prop_oneof![4 => 1..2 * PAGE, 2 => Just(PAGE - 8), 1 => Just(STEP_BYTES + 9)]),
            1..6,
        )) {
            check(&StdFiles, &tempfile::tempdir()?.path().join("segment"), &writes)?;
        }
    }

    #[test]
    fn zeros_spare_the_page_that_is_in_use() -> io::Result<()> {
        let (files, path) = (MemoryFiles::new(), Path::new("/log/segment"));
        files.create_dir(Path::new("/log"))?;
        let file = files.create(path)?;
        file.write_at(0, &[7; 3 * PAGE])?;
        Pages::open(&files, &file, path).zero(100, 2 * PAGE_BYTES)?;
        assert!(contents(&*file)? == [[7; PAGE], [0; PAGE], [7; PAGE]].concat());
        Ok(())
    }
}
