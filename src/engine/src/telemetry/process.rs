//! Metrics of the process.

use watertable_platform::process_usage;

use super::{counter, gauge, unlabelled};

/// Version, memory, CPU time and open files. What the system does not tell is left out. Reads files, so it may block.
pub(crate) fn render_process() -> String {
    let mut out = String::new();
    let version = format!("{{version=\"{}\"}}", env!("CARGO_PKG_VERSION"));
    gauge(&mut out, "build_info", "Always 1; the label is the version.", &[(version, 1)]);
    let usage = process_usage();
    if let Some(bytes) = usage.resident_bytes {
        gauge(&mut out, "process_resident_memory_bytes", "Memory in use.", &unlabelled(bytes));
    }
    if let Some(seconds) = usage.cpu_seconds {
        counter(&mut out, "process_cpu_seconds_total", "CPU time, also in the kernel.", &unlabelled(seconds));
    }
    if let Some(files) = usage.open_files {
        gauge(&mut out, "process_open_fds", "Open files and connections.", &unlabelled(files));
    }
    out
}
