//! Runs the short plans in `plans/` on simulated clusters. They are small enough for an unoptimized build.
//!
//! Each test also demands that its plan did what it is there for. Otherwise a change could leave a plan that passes
//! because nothing happens in it.

#![expect(clippy::unwrap_used, reason = "these are tests")]

use std::{path::Path, process::Command};

use serde_json::Value;

/// The outcome of a plan, which has passed; `None`: the simulator does not run on this system.
fn simulate(plan: &str) -> Option<Value> {
    if !cfg!(target_os = "linux") {
        // The test harness would hide `eprintln!`.
        let skipped = format!("skipped {plan}: the simulator runs only on Linux\n");
        std::io::Write::write_all(&mut std::io::stderr(), skipped.as_bytes()).unwrap();
        return None;
    }
    let file = Path::new(env!("CARGO_MANIFEST_DIR")).join("plans").join(plan);
    let program = env!("CARGO_BIN_EXE_simulation");
    let mut simulator = Command::new(program);
    let ended = simulator.args(["one", "--plan"]).arg(&file).env_remove("SIMULATION_LOG").output().unwrap();
    let replay = format!("to see every event: {program} replay {}", file.display());
    assert!(ended.status.success(), "{}\n{replay}", String::from_utf8_lossy(&ended.stderr));
    let outcome: Value = serde_json::from_slice(&ended.stdout).unwrap();
    assert!(outcome["violation"].is_null(), "{:#}\n{replay}", outcome["violation"]);
    Some(outcome)
}

fn assert_exercised(outcome: &Value, marks: &[&str]) {
    let is_missing = |mark: &&&str| outcome["marks"][**mark].as_u64().unwrap_or(0) == 0;
    let missing: Vec<_> = marks.iter().filter(is_missing).collect();
    assert!(missing.is_empty(), "the run never had {missing:?}: {:#}", outcome["marks"]);
}

#[test]
fn records_expire_and_are_erased_in_time_although_a_leader_loses_power_during_a_trim() {
    let Some(outcome) = simulate("trimming.json") else { return };
    assert_exercised(
        &outcome,
        &[
            "fault: power_loss",
            "path: a fault hit a trim in flight",
            "path: a replica got a snapshot",
            "path: a record was read by GetRecords",
            "path: all records were trimmed and erased",
            "invariant: retention",
            "invariant: erased",
            "invariant: true_gaps",
            "invariant: caught_up",
        ],
    );
}

#[test]
fn a_function_that_is_down_for_longer_than_the_retention_gets_every_record() {
    let Some(outcome) = simulate("backlog.json") else { return };
    assert_exercised(
        &outcome,
        &[
            "fault: power_loss",
            "path: a record was delivered after its retention",
            "path: a trimmed place was refused",
            "path: all records were trimmed and erased",
            "invariant: delivered",
        ],
    );
}

#[test]
fn readers_get_every_record_in_order_across_a_split_and_a_network_partition() {
    let Some(outcome) = simulate("split.json") else { return };
    assert_exercised(
        &outcome,
        &[
            "fault: isolate_leader",
            "path: a split was complete",
            "invariant: exactly_one",
            "invariant: order_per_key",
            "invariant: resumed",
            "invariant: delivered",
            "invariant: caught_up",
        ],
    );
}

#[test]
fn no_id_is_issued_twice_and_lost_positions_are_refused_after_a_recovery() {
    let Some(outcome) = simulate("recovery.json") else { return };
    assert_exercised(
        &outcome,
        &[
            "fault: majority_lost",
            "path: a lost position was refused",
            "path: a surviving position was accepted",
            "invariant: one_history",
        ],
    );
}

#[test]
fn nothing_acknowledged_is_lost_in_crashes_and_the_same_plan_gives_the_same_run() {
    let Some(outcome) = simulate("crashes.json") else { return };
    assert_exercised(
        &outcome,
        &[
            "fault: kill_leader",
            "fault: power_loss_of_all",
            "fault: items_fail",
            "invariant: exactly_one",
            "invariant: linearizable",
        ],
    );
    assert!(outcome["trace_lines"].as_u64() > Some(100), "the trace has events to compare");
    assert_eq!(simulate("crashes.json"), Some(outcome));
}
