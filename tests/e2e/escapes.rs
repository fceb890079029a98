//! Control characters in users' text reach no terminal.

use std::fs;
use std::process::Stdio;

use serde_json::{Value, json};

use crate::support::cluster::{Cluster, run_in};
use crate::support::program::{patient, run};

const HOSTILE: &str = "a\x1b[31m\x07\x7f\u{9b}\u{202e}\u{2066}\r\t\nforged";

#[track_caller]
fn assert_harmless(text: &str) {
    let is_raw =
        |letter: char| (letter.is_control() && letter != '\n') || "\u{202e}\u{2066}".contains(letter);
    assert!(!text.contains(is_raw) && !text.contains("\nforged"), "{text:?}");
    assert!(text.contains(r"\u202e"), "the text is shown: {text}");
}

#[tokio::test]
async fn commands_escape_names_and_values_and_json_means_the_same() {
    let cluster = Cluster::start(1).await;
    let endpoint = ["--endpoint", &cluster.nodes[0].address];
    let said = |code: i32, arguments: &[&str]| {
        let (status, said) = run_in(cluster.root(), &[arguments, &endpoint].concat());
        assert_eq!(status.code(), Some(code), "{arguments:?}: {said}");
        said
    };
    said(0, &["table", "create", "odd", "--key", "id:S", "--stream", "NEW_AND_OLD_IMAGES"]);
    let (key, item) = (json!({ "id": HOSTILE }).to_string(), json!({ "id": HOSTILE, HOSTILE: HOSTILE }));
    said(0, &["item", "put", "odd", &key]);
    said(0, &["item", "put", "odd", &item.to_string()]);
    let (get, scan) = (["item", "get", "odd", &key], ["item", "scan", "odd"]);
    let select = ["sql", "SELECT * FROM odd"];
    for command in [&get[..], &scan, &select] {
        assert_harmless(&said(0, command));
        let json = said(0, &[command, &["--output", "json"]].concat());
        assert_harmless(&json);
        assert_eq!(serde_json::from_str::<Value>(&json).expect("JSON"), item);
    }
    assert_harmless(&said(0, &["table", "ttl", "odd", HOSTILE]));
    let tail = ["stream", "tail", "odd", "--from", "trim-horizon", "--limit", "2"];
    for command in [&tail[..], &["table", "describe", "odd"]] {
        assert_harmless(&said(0, command));
        assert_harmless(&said(0, &[command, &["--output", "json"]].concat()));
    }
    assert_harmless(&said(0, &[&scan[..], &["--limit", "1"]].concat()));
    assert_harmless(&said(2, &["item", "put", "odd", &json!({ HOSTILE: 1 }).to_string(), "--dynamodb-json"]));
    assert_harmless(&said(2, &["stream", "tail", "odd", "--from", HOSTILE]));

    let export = ["export", "--table", "odd", "--plain"];
    let piped = patient().args(export).args(endpoint).stdin(Stdio::null()).output().expect("it runs");
    assert_harmless(&String::from_utf8_lossy(&piped.stdout));
    assert_eq!(serde_json::from_slice::<Value>(&piped.stdout).expect("JSON"), item);
    let file = cluster.root().join("odd.json");
    said(0, &[&export[..], &[file.to_str().expect("a plain path")]].concat());
    let redirected = run(patient().args(export).args(endpoint), "").stdout;
    assert_eq!(
        [fs::read_to_string(file).expect("the export"), redirected],
        [(); 2].map(|()| format!("{item}\n"))
    );
}
