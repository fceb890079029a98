//! The metrics of version 0.1 under their former names, which have no prefix, for its dashboards and alerts.

use std::fmt::Write;

use super::exposition::PREFIX;

/// Complete: a new metric has one name.
const FORMER_NAMES: [&str; 28] = [
    "consumer_lag_milliseconds",
    "consumer_records_total",
    "log_bytes_total",
    "log_disk_bytes",
    "log_frames_total",
    "log_fsync_seconds",
    "log_full",
    "log_segments",
    "log_tail_bytes",
    "node_read_seconds",
    "node_write_seconds",
    "node_writes_rejected_total",
    "node_writes_unavailable_total",
    "node_writes_unknown_total",
    "raft_entries_total",
    "raft_entry_bytes_total",
    "raft_entry_changes_total",
    "raft_leaderships",
    "storage_items_bytes",
    "stream_bytes_total",
    "stream_lag_entries",
    "stream_records_total",
    "trigger_call_seconds",
    "trigger_calls_busy_total",
    "trigger_calls_failed_total",
    "trigger_lag_milliseconds",
    "trigger_records_discarded_total",
    "trigger_records_total",
];

/// Repeats those of the rendered metrics that 0.1 had, under their former names.
pub fn with_former_names(rendered: &str) -> String {
    let mut out = rendered.to_owned();
    let mut is_former = false;
    for line in rendered.lines() {
        if let Some(help) = line.strip_prefix("# HELP ").and_then(|rest| rest.strip_prefix(PREFIX)) {
            let name = help.split(' ').next().unwrap_or(help);
            is_former = FORMER_NAMES.contains(&name);
            if is_former {
                let _ = writeln!(out, "# HELP {name} Deprecated: use {PREFIX}{name}.");
            }
        } else if is_former {
            let _ = writeln!(out, "{}", line.replacen(PREFIX, "", 1));
        }
    }
    out
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::telemetry::{gauge, unlabelled};

    #[test]
    fn only_metrics_of_0_1_are_repeated_and_their_labels_stay() {
        let mut rendered = String::new();
        gauge(
            &mut rendered,
            "consumer_lag_milliseconds",
            "Lag.",
            &[(r#"{table="watertable_t"}"#.to_owned(), 7)],
        );
        gauge(&mut rendered, "cluster_nodes", "Nodes.", &unlabelled(3));
        let former = "\
            # HELP consumer_lag_milliseconds Deprecated: use watertable_consumer_lag_milliseconds.\n\
            # TYPE consumer_lag_milliseconds gauge\n\
            consumer_lag_milliseconds{table=\"watertable_t\"} 7\n";
        assert_eq!(with_former_names(&rendered), rendered + former);
    }
}
