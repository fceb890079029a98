//! Blocking work on the stores, done on the calling thread without holding up the other tasks of the runtime.

use std::sync::atomic::{AtomicBool, Ordering};

use tokio::runtime::{Handle, RuntimeFlavor};
use watertable_platform::memory_bytes;

/// Does work that may block. On a multi-threaded runtime, the other tasks of this thread continue on other threads
/// meanwhile. A simulation has only one thread.
pub fn aside<T>(work: impl FnOnce() -> T) -> T {
    match Handle::try_current().map(|runtime| runtime.runtime_flavor()) {
        Ok(RuntimeFlavor::MultiThread) => tokio::task::block_in_place(work),
        _ => work(),
    }
}

/// Decides which reads are done aside. That costs several microseconds, more than reading from memory. So it is done
/// only while the data are so large that the system cannot keep most of them in memory.
pub(super) struct Reads {
    memory_bytes: u64,
    from_disk: AtomicBool,
}

impl Reads {
    /// For data of this size.
    pub(crate) fn new(size_bytes: u64) -> Self {
        let reads = Self { memory_bytes: memory_bytes(), from_disk: AtomicBool::new(false) };
        reads.measured(size_bytes);
        reads
    }

    /// Notes the present size of the data.
    pub(crate) fn measured(&self, size_bytes: u64) {
        self.from_disk.store(size_bytes > self.memory_bytes / 2, Ordering::Relaxed);
    }

    /// Does a read.
    pub(crate) fn read<T>(&self, work: impl FnOnce() -> T) -> T {
        if self.from_disk.load(Ordering::Relaxed) { aside(work) } else { work() }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_data_that_outgrow_the_memory_are_read_aside() {
        let reads = Reads::new(0);
        let is_aside = |size| {
            reads.measured(size);
            reads.from_disk.load(Ordering::Relaxed)
        };
        assert!(!is_aside(reads.memory_bytes / 2));
        assert!(is_aside(reads.memory_bytes));
        assert_eq!(reads.read(|| 7), 7, "also outside of a runtime");
    }
}
