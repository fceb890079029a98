//! Linux. Sources: `adjtimex(2)`, `cgroups(7)`, `getrusage(2)`, `posix_fadvise(2)`, `proc_pid_stat(5)`, `proc_pid_status(5)`,
//! `timerfd_create(2)`.

use std::{
    fs::{self, File},
    io,
    os::{
        fd::{AsRawFd, FromRawFd, OwnedFd},
        unix::fs::OpenOptionsExt,
    },
    path::Path,
    time::Duration,
};

use super::ProcessUsage;

pub(super) const SINCE_BOOT: libc::clockid_t = libc::CLOCK_BOOTTIME;

/// Linux counts the time of processes in hundredths of a second (`USER_HZ`).
const TICKS_PER_SECOND: f64 = 100.0;

/// Opens a file for writes that bypass the system's cache, if its file system allows that.
pub fn open_direct(path: &Path) -> Option<File> {
    File::options().write(true).custom_flags(libc::O_DIRECT).open(path).ok()
}

/// Asks the system to drop the synced pages of a file from its cache, so that the next reads come from the disk.
pub fn drop_cached_pages(file: &File) {
    // SAFETY: the call takes no pointers. A refusal changes nothing.
    unsafe { libc::posix_fadvise(file.as_raw_fd(), 0, 0, libc::POSIX_FADV_DONTNEED) };
}

/// A timer that is precise to microseconds, and becomes readable when it expires. `None`: the system has none.
pub fn open_alarm() -> Option<OwnedFd> {
    // SAFETY: the call takes no pointers.
    let fd = unsafe { libc::timerfd_create(libc::CLOCK_MONOTONIC, libc::TFD_NONBLOCK | libc::TFD_CLOEXEC) };
    // SAFETY: the descriptor is new, so nothing else owns it.
    (fd >= 0).then(|| unsafe { OwnedFd::from_raw_fd(fd) })
}

/// Has a timer of [`open_alarm`] expire after this time. Until then, it is not readable.
pub fn set_alarm(alarm: &OwnedFd, after: Duration) -> io::Result<()> {
    // A time of zero would turn the timer off.
    let after = after.max(Duration::from_nanos(1));
    // SAFETY: the structure holds nothing but numbers, and zeros ask for no repetition.
    let mut setting: libc::itimerspec = unsafe { std::mem::zeroed() };
    setting.it_value.tv_sec = after.as_secs().try_into().map_err(io::Error::other)?;
    setting.it_value.tv_nsec = after.subsec_nanos().into();
    // SAFETY: `setting` outlives the call, and the former setting may be null.
    let result =
        unsafe { libc::timerfd_settime(alarm.as_raw_fd(), 0, &raw const setting, std::ptr::null_mut()) };
    if result == 0 { Ok(()) } else { Err(io::Error::last_os_error()) }
}

/// The kernel's seconds since 1970, if its clock is synchronised. Whoever sets the clock by hand ends its synchronisation.
pub fn synchronised_seconds() -> Option<u64> {
    // SAFETY: the structure holds nothing but numbers, and zeros ask for no change.
    let mut clock: libc::timex = unsafe { std::mem::zeroed() };
    // SAFETY: `clock` is writable, and outlives the call.
    let state = unsafe { libc::adjtimex(&raw mut clock) };
    (state >= 0 && state != libc::TIME_ERROR).then(|| clock.time.tv_sec.cast_unsigned())
}

/// How many blocks this thread has read from disks, not from the system's cache.
pub fn blocks_read_by_thread() -> u64 {
    // SAFETY: the structure holds nothing but numbers.
    let mut usage: libc::rusage = unsafe { std::mem::zeroed() };
    // SAFETY: `usage` is writable, and outlives the call. A failure leaves it at zero.
    unsafe { libc::getrusage(libc::RUSAGE_THREAD, &raw mut usage) };
    u64::try_from(usage.ru_inblock).unwrap_or(0)
}

/// What this process uses. Reads files, so it may block.
pub fn process_usage() -> ProcessUsage {
    let open_files = fs::read_dir("/proc/self/fd").ok().map(Iterator::count);
    ProcessUsage { resident_bytes: resident_bytes(), cpu_seconds: cpu_seconds(), open_files }
}

fn resident_bytes() -> Option<u64> {
    status_bytes("self", "VmRSS:")
}

/// The memory that a process uses, apart from the files that it has mapped.
pub fn anonymous_bytes_of(process: u32) -> Option<u64> {
    status_bytes(&process.to_string(), "RssAnon:")
}

fn status_bytes(process: &str, field: &str) -> Option<u64> {
    let status = fs::read_to_string(format!("/proc/{process}/status")).ok()?;
    let kib: u64 = status.split_once(field)?.1.split_whitespace().next()?.parse().ok()?;
    Some(kib * 1024)
}

fn cpu_seconds() -> Option<f64> {
    let stat = fs::read_to_string("/proc/self/stat").ok()?;
    // Fields 14 and 15. Field 2 is a name in parentheses, which may contain anything.
    let ticks = stat.rsplit_once(')')?.1.split_whitespace().skip(11).take(2);
    ticks.map(|ticks| Some(ticks.parse::<f64>().ok()? / TICKS_PER_SECOND)).sum()
}

pub(super) fn files_max(hard_limit: u64) -> u64 {
    hard_limit
}

pub(super) fn memory_limit() -> Option<u64> {
    limit_of(&fs::read_to_string("/proc/self/cgroup").unwrap_or_default(), Path::new("/sys/fs/cgroup"))
}

/// The lowest limit of the control group that `membership` names, and of those above it.
fn limit_of(membership: &str, root: &Path) -> Option<u64> {
    let version_1 = membership.lines().find_map(|line| Some(line.split_once(":memory:/")?.1));
    let version_2 = membership.lines().find_map(|line| line.strip_prefix("0::/"));
    let file = |group: &Path| match version_1 {
        Some(_) => root.join("memory").join(group).join("memory.limit_in_bytes"),
        None => root.join(group).join("memory.max"),
    };
    let limit = |group: &Path| fs::read_to_string(file(group)).ok()?.trim().parse().ok();
    Path::new(version_1.or(version_2).unwrap_or_default()).ancestors().filter_map(limit).min()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_container_has_its_limit_in_version_1_too() {
        let root = tempfile::tempdir().unwrap();
        fs::create_dir(root.path().join("memory")).unwrap();
        fs::write(root.path().join("memory/memory.limit_in_bytes"), "7000\n").unwrap();
        assert_eq!(limit_of("5:cpu,cpuacct:/docker/a\n4:memory:/docker/a\n0::/\n", root.path()), Some(7000));
    }

    #[test]
    fn a_service_has_the_lowest_limit_above_it() {
        let root = tempfile::tempdir().unwrap();
        for (group, limit) in [("", "9000\n"), ("slice", "4000\n"), ("slice/service", "max\n")] {
            fs::create_dir_all(root.path().join(group)).unwrap();
            fs::write(root.path().join(group).join("memory.max"), limit).unwrap();
        }
        assert_eq!(limit_of("0::/slice/service\n", root.path()), Some(4000));
        assert_eq!(limit_of("0::/\n", root.path()), Some(9000), "a container sees its own group as the root");
    }
}
