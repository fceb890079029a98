//! Data directories of earlier versions, in `golden`: one for each format so far (`model::format`), as a killed node
//! left it. A node opens each of them, shows its contents, and takes writes.
//!
//! Each has the table `orders` (key `id`, `at`; 2 partitions) with six writes of `a`, one of which is deleted again,
//! and two of `b`; its consumer `shipping`, which has acknowledged the first seven records; a paused trigger; and the
//! table `former`, whose stream is off. Since format 4, `orders` has the global index `by-total` and the local one
//! `dearest`. Since format 5, a transaction over both partitions was committed. In format 6,
//! `shipping` has acknowledged its records in a transaction. Those of format 7 have no such acknowledgement, but audit
//! events, a resource policy, sizes of item collections and a deleted table; one of them is encrypted.

use std::{fs, path::Path, process::Command};

use watertable::client::{Client, Options};

use crate::support::cluster::{Cluster, Node, run_in, until};

const GOLDEN: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/e2e/golden");

/// Runs a command of the program, which must succeed; returns its output.
fn told(root: &Path, node: &Node, arguments: &[&str]) -> String {
    let endpoint = format!("http://{}", node.address);
    let (status, said) = run_in(root, &[arguments, &["--endpoint", &endpoint, "--output", "json"]].concat());
    assert!(status.success(), "{arguments:?}: {said}");
    said
}

fn count(text: &str, part: &str) -> usize {
    text.matches(part).count()
}

async fn ready(node: &Node) {
    let client = Client::connect(vec![node.address.clone()], Options::default()).expect("a good address");
    let orders = "orders".parse().expect("a name");
    until("the node is ready", async || client.describe_table(&orders).await.ok()).await;
}

fn shows_all(root: &Path, node: &Node, writes: usize) {
    let items = told(root, node, &["item", "scan", "orders"]);
    assert_eq!(count(&items, "\"total\""), 7 + writes, "{items}");
    let described = told(root, node, &["table", "describe", "orders"]);
    for index in ["by-total", "dearest"].into_iter().filter(|index| described.contains(index)) {
        let entries = told(root, node, &["item", "scan", "orders", "--index", index]);
        assert_eq!(count(&entries, "\"total\""), 7 + writes, "{index}: {entries}");
    }
    let records = told(root, node, &["stream", "tail", "orders", "--from", "trim-horizon", "--until-idle"]);
    assert_eq!((count(&records, "INSERT"), count(&records, "REMOVE")), (8 + writes, 1), "{records}");
    let former = told(root, node, &["stream", "list"]);
    assert_eq!(count(&former, "table/former/stream/"), 1, "{former}");
    let triggers = told(root, node, &["trigger", "list"]);
    assert_eq!(count(&triggers, "http://127.0.0.1:9/"), 1, "{triggers}");
}

#[tokio::test]
async fn what_earlier_versions_have_stored_is_read_and_goes_on() {
    let cluster = Cluster::start(1).await;
    let mut stored: Vec<_> =
        fs::read_dir(GOLDEN).expect("a folder").map(|it| it.expect("a file").path()).collect();
    stored.sort();
    assert!(stored.len() >= 2, "{stored:?}");
    for archive in stored {
        println!("{}", archive.display());
        let mut node = cluster.stranger();
        let _ = fs::remove_dir_all(&node.data); // it does not exist the first time
        fs::create_dir(&node.data).expect("a folder");
        let mut unpack = Command::new("tar");
        unpack.arg("-xzf").arg(&archive).arg("--strip-components=1").arg("-C").arg(&node.data);
        assert!(unpack.status().expect("tar runs").success());
        let root = cluster.root();
        let key = format!("command:echo {}", "5".repeat(64));
        let is_encrypted = node.data.join("encryption.json").exists();
        let flags: &[&str] = if is_encrypted { &["--encryption-key", &key] } else { &[] };
        node.start(flags);
        ready(&node).await;
        shows_all(root, &node, 0);
        let rest = told(root, &node, &["consumer", "read", "orders", "shipping", "--until-idle"]);
        assert_eq!(count(&rest, "INSERT"), 2, "{rest}");
        told(root, &node, &["item", "put", "orders", r#"{"id":"c","at":1,"total":1}"#]);
        // After a restart, the node reads the old data together with what this version has written.
        node.kill();
        node.start(flags);
        ready(&node).await;
        shows_all(root, &node, 1);
        node.kill();
    }
}
