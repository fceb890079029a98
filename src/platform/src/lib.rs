//! All that differs between operating systems, and the system calls that the standard library lacks.
//!
//! `linux` and `apple` offer the same functions. `.ci/long apple` checks that the latter compiles.
//!
//! Syncs need no code here. On macOS `fsync` leaves data in the drive's cache, but the standard library's `sync_data` and
//! `sync_all` use `F_FULLFSYNC` there, and the log and all storage engines sync through those.

#![cfg_attr(not(test), warn(unreachable_pub))]
#![expect(unsafe_code, reason = "the standard library does not know these calls")]

#[cfg(target_vendor = "apple")]
mod apple;
#[cfg(target_os = "linux")]
mod linux;

use std::io;

#[cfg(target_vendor = "apple")]
use apple as system;
#[cfg(target_os = "linux")]
use linux as system;
pub use system::{
    anonymous_bytes_of, blocks_read_by_thread, drop_cached_pages, open_alarm, open_direct, process_usage,
    set_alarm, synchronised_seconds,
};

#[cfg(not(any(target_os = "linux", target_vendor = "apple")))]
compile_error!(
    "a node runs on Linux and macOS; without the feature `server`, this package is only the client"
);

/// What this process uses, as far as the system tells.
pub struct ProcessUsage {
    /// Memory in use.
    pub resident_bytes: Option<u64>,
    /// CPU time, also in the kernel.
    pub cpu_seconds: Option<f64>,
    /// Open files and connections.
    pub open_files: Option<usize>,
}

/// Makes all files that this process creates from now on private to its user.
pub fn keep_files_private() {
    // SAFETY: it takes a number, and cannot fail.
    unsafe { libc::umask(0o077) };
}

/// Kills all processes of a group, by the id of its leader. The caller must be that process's parent, and must not have reaped it.
pub fn kill_group(leader: u32) {
    assert!(leader > 1, "lower ids stand for other processes");
    // SAFETY: it takes numbers. It fails only if no process is left to kill.
    unsafe { libc::killpg(leader.cast_signed(), libc::SIGKILL) };
}

/// Raises the number of files that this process may have open as far as the system allows, and returns it.
pub fn raise_files_max() -> u64 {
    let mut limit = libc::rlimit { rlim_cur: 0, rlim_max: 0 };
    // SAFETY: `limit` is ours and writable.
    if unsafe { libc::getrlimit(libc::RLIMIT_NOFILE, &mut limit) } != 0 {
        return 1024; // what a process usually gets
    }
    let raised = libc::rlimit { rlim_cur: system::files_max(limit.rlim_max), ..limit };
    // SAFETY: `raised` outlives the call. A refusal changes nothing.
    if limit.rlim_cur < raised.rlim_cur && unsafe { libc::setrlimit(libc::RLIMIT_NOFILE, &raised) } == 0 {
        limit = raised;
    }
    limit.rlim_cur
}

/// Whether an error says that the process or the machine has too many files open.
pub fn is_out_of_files(error: &io::Error) -> bool {
    matches!(error.raw_os_error(), Some(libc::EMFILE | libc::ENFILE))
}

/// Whether the error of a read says that the disk cannot read those bytes, or that the file system has found them damaged.
pub fn is_bad_sector(error: &io::Error) -> bool {
    matches!(error.raw_os_error(), Some(libc::EIO | libc::EBADMSG))
}

/// Milliseconds since the machine was booted. Unlike the standard library's clock, it runs while the machine sleeps.
pub fn monotonic_ms() -> u64 {
    let mut now = libc::timespec { tv_sec: 0, tv_nsec: 0 };
    // SAFETY: `now` is writable, and outlives the call.
    let failed = unsafe { libc::clock_gettime(system::SINCE_BOOT, &raw mut now) };
    assert!(failed == 0, "this system has no clock that counts from its boot");
    now.tv_sec.cast_unsigned() * 1000 + now.tv_nsec.cast_unsigned() / 1_000_000
}

/// The memory of this machine, or less if the process's container or service has a limit. `u64::MAX` if it is unknown.
pub fn memory_bytes() -> u64 {
    // SAFETY: it takes a number, and returns one.
    let ask = |name| u64::try_from(unsafe { libc::sysconf(name) }).ok();
    let total = ask(libc::_SC_PHYS_PAGES).zip(ask(libc::_SC_PAGESIZE)).map(|(pages, bytes)| pages * bytes);
    total.into_iter().chain(system::memory_limit()).min().unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_system_tells_what_there_is_and_what_is_used() {
        assert!((1 << 20..1 << 50).contains(&memory_bytes()));
        let usage = process_usage();
        assert!(usage.cpu_seconds.is_some());
        assert!((3..raise_files_max()).contains(&(usage.open_files.unwrap() as u64)));
    }
}
