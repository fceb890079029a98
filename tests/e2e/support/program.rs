//! Runs commands of the program to their end.
//!
//! ```text
//! let output = run(watertable().args(["load", "orders", "-"]).env("TZ", "UTC").current_dir(folder), "{}\n");
//! ```

use std::ffi::OsStr;
use std::fs::File;
use std::io::{Read, Seek, Write};
use std::path::PathBuf;
use std::process::{Child, Command, ExitStatus, Stdio};
use std::time::Duration;

use tokio::time::Instant;

use super::cluster::PATIENCE;

/// The program under test: the one that Cargo built for these tests, unless `WATERTABLE_E2E_PROGRAM` has the absolute path of
/// another build. The long tier uses that variable to test an optimized program.
#[expect(clippy::disallowed_methods, reason = "a setting of the tests, not of the product")]
pub fn path() -> PathBuf {
    match std::env::var_os("WATERTABLE_E2E_PROGRAM") {
        Some(path) => PathBuf::from(path),
        None => PathBuf::from(env!("CARGO_BIN_EXE_watertable")),
    }
}

/// A `--timeout` that outlasts elections, and ends before [`PATIENCE`].
pub const CALL_TIMEOUT: &str = "40s";

const POLL_INTERVAL: Duration = Duration::from_millis(5);

/// How a process ended, and what it printed.
#[derive(Debug)]
pub struct Output {
    pub status: ExitStatus,
    pub stdout: String,
    pub stderr: String,
}

/// A command that runs the program under test.
pub fn watertable() -> Command {
    command(path())
}

/// The same for a client, whose calls then outlast elections. A `--timeout` after the subcommand overrides this one.
pub fn patient() -> Command {
    let mut command = watertable();
    command.args(["--timeout", CALL_TIMEOUT]);
    command
}

/// A command that runs any program, without the endpoint, keys and tokens that the developer's shell may have set.
/// `WATERTABLE_LOG` is inherited: `WATERTABLE_LOG=debug cargo test ...` logs more.
#[expect(clippy::disallowed_methods, reason = "only to keep the variables from the child")]
pub fn command(program: impl AsRef<OsStr>) -> Command {
    let mut command = Command::new(program);
    for (name, _) in std::env::vars() {
        if name.starts_with("WATERTABLE_") && name != "WATERTABLE_LOG" {
            command.env_remove(name);
        }
    }
    command
}

/// Runs a command with `stdin` in a pipe. Panics if it does not end within [`PATIENCE`].
pub fn run(command: &mut Command, stdin: &str) -> Output {
    run_within(PATIENCE, command, stdin)
}

/// The same with another timeout.
pub fn run_within(timeout: Duration, command: &mut Command, stdin: &str) -> Output {
    // Files never fill up, and reading them does not wait for children that the process has left running.
    let [stdout, stderr] = [(); 2].map(|()| tempfile::tempfile().expect("a temporary file"));
    let share = |file: &File| file.try_clone().expect("a second descriptor");
    command.stdin(Stdio::piped()).stdout(share(&stdout)).stderr(share(&stderr));
    let mut child = command.spawn().unwrap_or_else(|error| panic!("{command:?} does not start: {error}"));
    let mut pipe = child.stdin.take().expect("it is piped");
    let status = std::thread::scope(|scope| {
        scope.spawn(move || _ = pipe.write_all(stdin.as_bytes())); // the process need not read it
        wait_for_exit(&mut child, timeout)
    });
    let [stdout, stderr] = [stdout, stderr].map(contents);
    let status =
        status.unwrap_or_else(|| panic!("{command:?} still ran after {timeout:?}:\n{stdout}{stderr}"));
    Output { status, stdout, stderr }
}

/// Returns `None` if the process had to be killed.
fn wait_for_exit(child: &mut Child, timeout: Duration) -> Option<ExitStatus> {
    let deadline = Instant::now() + timeout;
    while Instant::now() < deadline {
        if let Some(status) = child.try_wait().expect("a child") {
            return Some(status);
        }
        std::thread::sleep(POLL_INTERVAL);
    }
    let _ = child.kill(); // it may have ended just now
    child.wait().expect("a child can be waited for");
    None
}

fn contents(mut file: File) -> String {
    let mut bytes = Vec::new();
    file.rewind().and_then(|()| file.read_to_end(&mut bytes)).expect("the file can be read");
    String::from_utf8_lossy(&bytes).into_owned()
}
