//! The commands on the pages run as they are written, with three changes: their addresses are replaced, clients get a
//! timeout that outlasts elections, and a benchmark runs for only a second, with few keys.
//!
//! Every command in a `sh` block must succeed, except for those of [`OTHER_TOOLS`]. A `text` block is the output of the
//! command before it. A `log` block is an excerpt of that output, in which numbers may differ from run to run.
//! `tests/manual` runs the examples in Python, and compares their output.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{Read, Write};
use std::net::TcpStream;
use std::process::{Child, Command, Stdio};

use tempfile::TempDir;

use super::markdown::Page;
use crate::support::address::{Reservation, reserve};
use crate::support::cluster::{PATIENCE, until};
use crate::support::program;

const HOST: &str = "127.0.0.1:";
const DEFAULT_ADDRESS: &str = "127.0.0.1:8000";
/// Commands that build the program, or need an installed client or interpreter.
const OTHER_TOOLS: [&str; 5] =
    ["watertable run ", "cargo install ", "cargo test", "cargo run --release -p simulation ", "aws "];

/// A reader's terminals: one folder, the exported variables, and the servers that were left running.
struct Terminal {
    servers: Vec<Child>,
    variables: BTreeMap<String, String>,
    /// By the port on the page.
    addresses: BTreeMap<String, Reservation>,
    folder: TempDir,
}

impl Terminal {
    fn new() -> Self {
        let folder = TempDir::with_prefix("watertable-docs-").expect("a temporary folder");
        Self { servers: Vec::new(), variables: BTreeMap::new(), addresses: BTreeMap::new(), folder }
    }

    /// Runs the commands of a page, in order.
    async fn follow(&mut self, path: &str) {
        let mut output = None;
        let mut previous_language = String::new();
        for block in Page::read(path).code {
            let is_after_python = previous_language == "python";
            previous_language.clone_from(&block.language);
            match block.language.as_str() {
                "sh" => {
                    let text = block.text.replace("\\\n", "");
                    for line in text.lines().filter(|line| !line.is_empty()) {
                        output = self.enter(line).await.or(output);
                    }
                }
                "log" => {
                    let output = output.as_deref().expect("a command comes before its output");
                    assert!(
                        is_excerpt(&block.text, output),
                        "{path} shows\n{}\nbut the output is\n{output}",
                        block.text
                    );
                }
                "text" if is_after_python => {}
                "text" => assert_eq!(output.as_deref().map(str::trim), Some(block.text.as_str()), "{path}"),
                _ => {}
            }
        }
        assert!(output.is_some(), "{path} has no commands");
    }

    /// Returns the command's standard output, if it is one that runs to its end.
    async fn enter(&mut self, line: &str) -> Option<String> {
        let (line, _comment) = line.split_once("  # ").unwrap_or((line, ""));
        let line = self.replace_addresses(&line.trim().replace("cargo run -- ", "watertable "));
        let line = shorten_benchmark(line);
        if let Some(assignments) = line.strip_prefix("export ") {
            let pairs = assignments.split(' ').map(|pair| pair.split_once('=').expect("NAME=VALUE"));
            self.variables.extend(pairs.map(|(name, value)| (name.to_owned(), value.to_owned())));
        } else if let Some(name) = line.strip_prefix("unset ") {
            self.variables.remove(name);
        } else if line.starts_with("watertable serve") || line.starts_with("watertable proxy") {
            self.start_server(line).await;
        } else if !OTHER_TOOLS.iter().any(|tool| line.starts_with(tool)) {
            let line = match line.strip_prefix("watertable ") {
                Some(arguments) => format!("watertable --timeout {} {arguments}", program::CALL_TIMEOUT),
                None => line,
            };
            let output = program::run_within(3 * PATIENCE, &mut self.shell(&line), "");
            assert!(output.status.success(), "{line}\n{}\n{}{}", output.status, output.stdout, output.stderr);
            return Some(output.stdout);
        }
        None
    }

    /// Starts a command that keeps running, and waits until it takes requests.
    async fn start_server(&mut self, mut line: String) {
        if !line.contains("--listen ") {
            line = format!("{line} --listen {}", self.replace_addresses(DEFAULT_ADDRESS));
        }
        let address = line.split(' ').skip_while(|word| *word != "--listen").nth(1).expect("an address");
        let log = self.folder.path().join(format!("server-{}.log", self.servers.len()));
        let mut command = self.shell(&line);
        command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(File::create(&log).expect("a log file"));
        self.servers.push(command.spawn().expect("the shell starts"));
        let server = self.servers.last_mut().expect("it was just added");
        until(&format!("`{line}` being ready"), async || {
            if let Some(status) = server.try_wait().expect("a child") {
                panic!("{line}\n{status}\n{}", fs::read_to_string(&log).unwrap_or_default());
            }
            is_ready(address).then_some(())
        })
        .await;
    }

    /// The shell is replaced by the command, so that killing the child ends the command.
    fn shell(&mut self, line: &str) -> Command {
        let watertable = program::path();
        let programs = watertable.parent().expect("the program is in a folder");
        let mut command = program::command("sh");
        command.args(["-c", &format!("PATH=\"$0:$PATH\"; exec {line}")]).arg(programs);
        command.current_dir(self.folder.path()).env("TMPDIR", self.folder.path());
        command.env("WATERTABLE_ENDPOINT", self.replace_addresses(DEFAULT_ADDRESS)).envs(&self.variables);
        command
    }

    /// Gives each loopback address in a text a reserved port, always the same one.
    fn replace_addresses(&mut self, text: &str) -> String {
        let mut parts = text.split(HOST);
        let mut replaced = parts.next().unwrap_or_default().to_owned();
        for part in parts {
            let rest = part.trim_start_matches(|letter: char| letter.is_ascii_digit());
            let port = &part[..part.len() - rest.len()];
            replaced += &self.addresses.entry(port.to_owned()).or_insert_with(reserve).address;
            replaced += rest;
        }
        replaced
    }
}

impl Drop for Terminal {
    fn drop(&mut self) {
        for server in &mut self.servers {
            let _ = server.kill(); // it may have ended already
            let _ = server.wait();
        }
    }
}

fn shorten_benchmark(line: String) -> String {
    if !line.starts_with("watertable bench ") {
        return line;
    }
    let mut words: Vec<&str> = line.split(' ').collect();
    // An unoptimized program takes minutes to prepare millions of keys.
    for (flag, small_value) in [("--duration", "1s"), ("--keys", "1000")] {
        if let Some(position) = words.iter().position(|word| *word == flag) {
            words[position + 1] = small_value;
        }
    }
    words.join(" ")
}

/// Whether each line of the excerpt is a line of the output, in the same order. A line `...` stands for lines that are
/// left out. Numbers and the spaces that align them may differ.
fn is_excerpt(excerpt: &str, output: &str) -> bool {
    let mut remaining = output.lines().map(without_numbers);
    let mut expected = excerpt.lines().filter(|line| line.trim() != "...").map(without_numbers);
    expected.all(|line| remaining.any(|printed| printed == line))
}

fn without_numbers(line: &str) -> String {
    line.chars().filter(|letter| !letter.is_ascii_digit() && *letter != ' ').collect()
}

#[test]
fn an_excerpt_may_differ_only_in_numbers_and_left_out_lines() {
    let output = "start\n 9.5 s  Killing node 2\nmore\n  1200 writes\n";
    assert!(is_excerpt("10.1 s  Killing node 3\n...\n   980 writes", output));
    assert!(!is_excerpt("10.1 s  Stopping node 3", output));
    assert!(!is_excerpt("980 writes\n10.1 s  Killing node 3", output));
}

fn is_ready(address: &str) -> bool {
    let ask = || -> std::io::Result<String> {
        let mut stream = TcpStream::connect(address)?;
        stream.set_read_timeout(Some(PATIENCE))?;
        write!(stream, "GET /ready HTTP/1.1\r\nHost: {address}\r\nConnection: close\r\n\r\n")?;
        let mut response = String::new();
        stream.read_to_string(&mut response)?;
        Ok(response)
    };
    ask().is_ok_and(|response| response.starts_with("HTTP/1.1 200"))
}

#[tokio::test]
async fn the_commands_of_the_readme_run() {
    Terminal::new().follow("README.md").await;
}

#[tokio::test]
async fn the_commands_of_getting_started_and_of_the_pages_that_build_on_it_run() {
    let mut terminal = Terminal::new();
    terminal.follow("docs/getting-started.md").await;
    for page in ["indexes", "time-to-live", "transactions", "streams", "consumers", "import-export"] {
        terminal.follow(&format!("docs/{page}.md")).await;
    }
}
