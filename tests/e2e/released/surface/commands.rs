//! The exit codes of a session of commands, and the members and types of their JSON.
//!
//! The recorder runs `session.txt`. The test runs the commands that are in a release's recording, so the session may
//! change from release to release.

use std::collections::BTreeSet;
use std::fs;

use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::{Lines, OLDEST};
use crate::released::compare::VOLATILE;
use crate::released::deployment::{Deployment, documents, key_in, text};
use crate::released::golden::{Program, file_name, parse_version, read_json, releases_since};

/// The files that the commands read.
const FILES: [(&str, &str); 4] = [
    (
        "books.jsonl",
        "{\"isbn\":\"1\",\"title\":\"Emma\",\"pages\":474}\n{\"isbn\":\"2\",\"title\":\"Ulysses\"}\n",
    ),
    ("typed.jsonl", "{\"isbn\":{\"S\":\"3\"},\"tags\":{\"SS\":[\"new\"]}}\n"),
    ("broken.jsonl", "{\"isbn\":\"4\"}\nnot JSON\n"),
    ("books.csv", "isbn,title\n5,Walden\n"),
];

#[derive(Serialize, Deserialize)]
pub struct Step {
    command: String,
    exit_code: i32,
    /// Like `.shards[].done: boolean`.
    output: Lines,
}

pub async fn record(program: &Program) -> Vec<Step> {
    let applies = |line: &'static str| match line.split_once(": ") {
        Some((condition, command)) if condition.starts_with("since ") => {
            (program.version >= parse_version(&condition[6..])).then_some(command)
        }
        Some((condition, command)) if condition.starts_with("not in ") => {
            (program.version != parse_version(&condition[7..])).then_some(command)
        }
        _ => Some(line),
    };
    let lines = include_str!("session.txt").lines().filter(|line| !line.is_empty() && !line.starts_with('#'));
    run(program, lines.filter_map(applies)).await
}

async fn run(program: &Program, commands: impl Iterator<Item = &str>) -> Vec<Step> {
    let mut nodes = Deployment::new(program, 1, &[]).await;
    nodes.start().await;
    for (name, contents) in FILES {
        fs::write(nodes.cluster.root().join(name), contents).expect("a file");
    }
    let (mut steps, mut trigger, mut key) = (Vec::new(), String::new(), String::new());
    for command in commands {
        let ended = nodes.run(&command.replace("$TRIGGER", &trigger).replace("$KEY", &key));
        println!("{command}: {} {}", ended.status, ended.stderr);
        let mut output = Lines::new();
        for document in documents(&ended.stdout) {
            describe(&document, "", &mut output);
            if command.starts_with("trigger create") {
                trigger = text(&document["triggerId"]).to_owned();
            } else if command.starts_with("key create") {
                key = text(&document["accessKeyId"]).to_owned();
                nodes.key.get_or_insert(key_in(&document));
            }
        }
        if command.starts_with("bench") {
            // Its figures are null if a busy machine completes no request in time.
            output = output.iter().map(|line| line.trim_end_matches(": number").to_owned()).collect();
        }
        let exit_code = ended.status.code().expect("no signal ended it");
        steps.push(Step { command: command.to_owned(), exit_code, output });
    }
    steps
}

fn describe(value: &Value, path: &str, lines: &mut Lines) {
    let kind = match value {
        Value::Null => return,
        Value::Bool(_) => "boolean",
        Value::Number(_) => "number",
        Value::String(_) => "string",
        Value::Array(elements) => {
            elements.iter().for_each(|element| describe(element, &format!("{path}[]"), lines));
            "array"
        }
        Value::Object(members) => {
            for (name, member) in members {
                let path = format!("{path}.{name}");
                if member.is_null() || VOLATILE.contains(&name.as_str()) {
                    lines.insert(path);
                } else {
                    describe(member, &path, lines);
                }
            }
            "object"
        }
    };
    lines.insert(format!("{path}: {kind}"));
}

/// A recorded command after the upgrade steps of the changelog.
fn upgraded(command: &str) -> String {
    let needs_consent = ["table delete ", "stream disable "].iter().any(|start| command.starts_with(start));
    if needs_consent && !command.contains("--yes") { format!("{command} --yes") } else { command.to_owned() }
}

/// Runs the recorded commands, whose exit codes must be the same. Returns what their output lacks.
async fn replay(release: &str, recorded: &[Step]) -> BTreeSet<(usize, String)> {
    let commands: Vec<String> = recorded.iter().map(|step| upgraded(&step.command)).collect();
    let present = run(&Program::present(), commands.iter().map(String::as_str)).await;
    let mut missing = BTreeSet::new();
    for (at, (old, new)) in recorded.iter().zip(&present).enumerate() {
        assert_eq!(new.exit_code, old.exit_code, "the exit code of {release}'s {}", old.command);
        // A member that was recorded without a type may have any.
        let members: Vec<_> = new.output.iter().filter_map(|line| line.split(": ").next()).collect();
        let lines = old.output.difference(&new.output).filter(|line| !members.contains(&line.as_str()));
        missing.extend(lines.map(|line| (at, format!("{release}: {}: {line}", old.command))));
    }
    missing
}

#[tokio::test(flavor = "multi_thread")]
async fn released_commands_keep_their_exit_codes_and_json() {
    let mut lost = Vec::new();
    for release in releases_since(OLDEST) {
        let recorded: Vec<Step> = read_json(&release.join("surface/commands.json"));
        let mut missing = replay(file_name(&release), &recorded).await;
        // A node leaves out what it cannot measure in time. A member that was removed is missing in every session.
        for _ in 0..2 {
            if !missing.is_empty() {
                missing = &missing & &replay(file_name(&release), &recorded).await;
            }
        }
        lost.extend(missing.into_iter().map(|(_, line)| line));
    }
    assert!(lost.is_empty(), "missing since its release:\n{}", lost.join("\n"));
}
