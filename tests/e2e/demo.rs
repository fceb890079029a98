//! The `demo` command as a script uses it. The README's test covers its output for people.

use std::fs;

use serde_json::Value;

use crate::support::cluster::{Cluster, PATIENCE};
use crate::support::program::{Output, run_within, watertable};

#[tokio::test]
#[ignore = "slow"]
async fn the_demo_prints_one_json_verdict_and_leaves_no_files() {
    // The demo starts three nodes, so it counts against the limit on clusters that run at a time.
    let cluster = Cluster::unstarted(0).await;
    let directory = cluster.root().join("demo");
    fs::create_dir(&directory).expect("a directory");
    let mut demo = watertable();
    demo.args(["demo", "--duration", "3s", "--output", "json"]);
    demo.env("TMPDIR", &directory).current_dir(&directory);

    let Output { status, stdout, stderr } = run_within(3 * PATIENCE, &mut demo, "");

    assert!(status.success(), "{stdout}{stderr}");
    let verdict: Value = serde_json::from_str(&stdout).expect("one JSON document and nothing else");
    assert_eq!(verdict["passed"], true, "{verdict}");
    // The 48 sign-ups at the start are not all.
    assert!(verdict["writes"]["acknowledged"].as_u64() > Some(48), "{verdict}");
    assert_eq!(verdict["function"]["received"], verdict["stream"]["records"], "{verdict}");
    assert_eq!(verdict["stream"]["duplicated"], 0, "{verdict}");
    assert_eq!(verdict["table"]["differences"], 0, "{verdict}");
    assert_eq!(verdict.get("endpoint"), None, "{verdict}");
    let left: Vec<_> = fs::read_dir(&directory).expect("a directory").collect();
    assert!(left.is_empty(), "{left:?}");
}
