//! macOS.

use std::{
    fs::{self, File},
    path::Path,
};

use super::ProcessUsage;

/// Here this clock also counts while the machine sleeps.
pub(super) const SINCE_BOOT: libc::clockid_t = libc::CLOCK_MONOTONIC_RAW;

/// `OPEN_MAX`. The hard limit is usually infinite, which `setrlimit` may refuse as a soft one.
const OPEN_MAX: u64 = 10_240;

/// Opens a file for writes that bypass the system's cache: never, here.
pub fn open_direct(_: &Path) -> Option<File> {
    None
}

/// Asks the system to drop the synced pages of a file from its cache. macOS has no such call.
pub fn drop_cached_pages(_: &File) {}

/// The kernel's seconds since 1970, if its clock is synchronised.
pub fn synchronised_seconds() -> Option<u64> {
    // SAFETY: the structure holds nothing but numbers.
    let mut clock: libc::ntptimeval = unsafe { std::mem::zeroed() };
    // SAFETY: `clock` is writable, and outlives the call.
    let result = unsafe { libc::ntp_gettime(&raw mut clock) };
    (result >= 0 && clock.time_state != libc::TIME_ERROR).then(|| clock.time.tv_sec.cast_unsigned())
}

/// How many blocks this thread has read from disks: unknown, here.
pub fn blocks_read_by_thread() -> u64 {
    0
}

/// What this process uses. Reads a directory, so it may block.
pub fn process_usage() -> ProcessUsage {
    let open_files = fs::read_dir("/dev/fd").ok().map(Iterator::count);
    ProcessUsage { resident_bytes: None, cpu_seconds: cpu_seconds(), open_files }
}

fn cpu_seconds() -> Option<f64> {
    let mut used = libc::timespec { tv_sec: 0, tv_nsec: 0 };
    // SAFETY: `used` is writable, and outlives the call.
    let failed = unsafe { libc::clock_gettime(libc::CLOCK_PROCESS_CPUTIME_ID, &raw mut used) };
    (failed == 0).then(|| used.tv_sec as f64 + used.tv_nsec as f64 / 1e9)
}

pub(super) fn files_max(hard_limit: u64) -> u64 {
    hard_limit.min(OPEN_MAX)
}

pub(super) fn memory_limit() -> Option<u64> {
    None
}

/// This system has no timer that is a file.
pub fn open_alarm() -> Option<std::os::fd::OwnedFd> {
    None
}

/// Errors: always, because there is no such timer.
pub fn set_alarm(_: &std::os::fd::OwnedFd, _: std::time::Duration) -> std::io::Result<()> {
    Err(std::io::ErrorKind::Unsupported.into())
}

/// Not known here.
pub fn anonymous_bytes_of(_: u32) -> Option<u64> {
    None
}
