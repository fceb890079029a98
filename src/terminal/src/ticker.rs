//! The line in which a command that runs for long shows its state.

use std::{
    io::{self, IsTerminal},
    time::Duration,
};

use indicatif::ProgressBar;
use tokio::time::Instant;

use super::{Output, eprintln, escape::escape, output::progress};

/// How often a line is printed where there is no terminal.
const LINE_INTERVAL: Duration = Duration::from_secs(10);

/// Shows what goes on: in place at a terminal, and otherwise now and then.
pub struct Ticker {
    bar: ProgressBar,
    /// What the last line began with, and when it was printed.
    last: Option<(String, Instant)>,
}

impl Ticker {
    /// A ticker that shows nothing yet.
    pub fn new(output: Output) -> Self {
        Self { bar: progress(output, 0, "{msg}"), last: None }
    }

    /// Takes the line away while something else is printed.
    pub fn suspend<T>(&self, print: impl FnOnce() -> T) -> T {
        self.bar.suspend(print)
    }

    /// A line that differs from the last before its colon is shown at once.
    pub fn show(&mut self, line: &str) {
        let topic = line.split(':').next().unwrap_or_default();
        if io::stderr().is_terminal() {
            self.bar.set_message(escape(line).into_owned());
        } else if self.last.as_ref().is_none_or(|(last, at)| last != topic || at.elapsed() >= LINE_INTERVAL) {
            self.last = Some((topic.to_owned(), Instant::now()));
            eprintln!("{line}");
        }
    }
}

impl Drop for Ticker {
    fn drop(&mut self) {
        self.bar.finish_and_clear();
    }
}

/// Formats milliseconds as seconds, with one decimal.
pub fn seconds(ms: u64) -> String {
    format!("{:.1} s", ms as f64 / 1000.0)
}
