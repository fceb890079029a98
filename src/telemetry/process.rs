//! Metrics of the process. Source: `proc_pid_stat(5)`, `proc_pid_status(5)`.

use std::fs;

use super::{counter, gauge, unlabelled};

/// Linux counts the time of processes in hundredths of a second (`USER_HZ`).
const TICKS_PER_SECOND: f64 = 100.0;

/// Version, memory, CPU time and open files. What the system does not tell is left out. Reads files, so it may block.
pub fn render_process() -> String {
    let mut out = String::new();
    let version = format!("{{version=\"{}\"}}", env!("CARGO_PKG_VERSION"));
    gauge(&mut out, "build_info", "Always 1; the label is the version.", &[(version, 1)]);
    if let Some(bytes) = resident_bytes() {
        gauge(&mut out, "process_resident_memory_bytes", "Memory in use.", &unlabelled(bytes));
    }
    if let Some(seconds) = cpu_seconds() {
        counter(&mut out, "process_cpu_seconds_total", "CPU time, also in the kernel.", &unlabelled(seconds));
    }
    if let Ok(files) = fs::read_dir("/proc/self/fd") {
        gauge(&mut out, "process_open_fds", "Open files and connections.", &unlabelled(files.count()));
    }
    out
}

fn resident_bytes() -> Option<u64> {
    let status = fs::read_to_string("/proc/self/status").ok()?;
    let kib: u64 = status.split_once("VmRSS:")?.1.split_whitespace().next()?.parse().ok()?;
    Some(kib * 1024)
}

fn cpu_seconds() -> Option<f64> {
    let stat = fs::read_to_string("/proc/self/stat").ok()?;
    // Fields 14 and 15. Field 2 is a name in parentheses, which may contain anything.
    let ticks = stat.rsplit_once(')')?.1.split_whitespace().skip(11).take(2);
    ticks.map(|ticks| Some(ticks.parse::<f64>().ok()? / TICKS_PER_SECOND)).sum()
}
