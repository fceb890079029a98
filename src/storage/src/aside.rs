//! Blocking work on the stores, done on the calling thread without holding up the other tasks of the runtime.

use std::cell::Cell;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};

use tokio::runtime::{Handle, RuntimeFlavor};
use watertable_platform::{blocks_read_by_thread, memory_bytes};

/// Does work that may block. On a multi-threaded runtime, the other tasks of this thread continue on other threads
/// meanwhile. A simulation has only one thread.
pub fn aside<T>(work: impl FnOnce() -> T) -> T {
    match Handle::try_current().map(|runtime| runtime.runtime_flavor()) {
        Ok(RuntimeFlavor::MultiThread) => tokio::task::block_in_place(work),
        _ => work(),
    }
}

/// One in this many reads of a thread is checked for whether it has waited for the disk. That takes two system calls.
const SAMPLE_READS: u32 = 16;
/// After one that has, reads are done aside until this many in a row have not.
const WARM_READS: u32 = 4096;

thread_local! {
    static READS: Cell<u32> = const { Cell::new(0) };
}

/// Decides which reads are done aside. That costs several microseconds, more than reading from memory. So it is done
/// only while the store is *cold*: reads have lately gone to the disk, or the data are so large that the system cannot
/// keep most of them in memory.
pub(super) struct Reads {
    memory_bytes: u64,
    is_large: AtomicBool,
    /// How many more reads must come from memory.
    cold_reads: AtomicU32,
    blocks_read: fn() -> u64,
}

impl Reads {
    /// For data of this size.
    pub(crate) fn new(size_bytes: u64) -> Self {
        let reads = Self {
            memory_bytes: memory_bytes(),
            is_large: AtomicBool::new(false),
            cold_reads: AtomicU32::new(0),
            blocks_read: blocks_read_by_thread,
        };
        reads.measured(size_bytes);
        reads
    }

    /// For data that are never on a disk. It does not look at the machine, which would make a simulation depend on that.
    pub(crate) fn from_memory() -> Self {
        Self {
            memory_bytes: u64::MAX,
            is_large: AtomicBool::new(false),
            cold_reads: AtomicU32::new(0),
            blocks_read: || 0,
        }
    }

    /// Notes the present size of the data.
    pub(crate) fn measured(&self, size_bytes: u64) {
        self.is_large.store(size_bytes > self.memory_bytes / 2, Ordering::Relaxed);
    }

    /// Whether reads are done aside at present.
    pub(crate) fn is_cold(&self) -> bool {
        self.is_large.load(Ordering::Relaxed) || self.cold_reads.load(Ordering::Relaxed) > 0
    }

    /// Does a read.
    pub(crate) fn read<T>(&self, work: impl FnOnce() -> T) -> T {
        let is_cold = self.is_cold();
        let is_checked = is_cold || READS.replace(READS.get().wrapping_add(1)).is_multiple_of(SAMPLE_READS);
        let before = is_checked.then(self.blocks_read);
        let result = if is_cold { aside(work) } else { work() };
        match before {
            Some(before) if (self.blocks_read)() > before => {
                self.cold_reads.store(WARM_READS, Ordering::Relaxed)
            }
            Some(_) => {
                self.cold_reads.update(Ordering::Relaxed, Ordering::Relaxed, |left| left.saturating_sub(1));
            }
            None => {}
        }
        result
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn data_that_outgrow_the_memory_are_read_aside() {
        let reads = Reads::new(0);
        let is_aside = |size| {
            reads.measured(size);
            reads.is_cold()
        };
        assert!(!is_aside(reads.memory_bytes / 2));
        assert!(is_aside(reads.memory_bytes));
        assert_eq!(reads.read(|| 7), 7, "also outside of a runtime");
    }

    #[test]
    fn so_are_small_data_while_their_reads_go_to_the_disk() {
        thread_local!(static BLOCKS: Cell<u64> = const { Cell::new(0) });
        let reads = Reads { blocks_read: || BLOCKS.get(), ..Reads::new(0) };
        let is_cold_after = |count, blocks| {
            (0..count).for_each(|_| reads.read(|| BLOCKS.set(BLOCKS.get() + blocks)));
            reads.is_cold()
        };
        assert!(!is_cold_after(SAMPLE_READS, 0));
        assert!(is_cold_after(SAMPLE_READS, 1));
        assert!(is_cold_after(WARM_READS - 1, 0));
        assert!(!is_cold_after(1, 0));
    }
}
